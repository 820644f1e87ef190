//! What a locker holds, and its renewals and releases.
//!
//! A renewal takes lost locks again, so it must not arrive after their release, nor a release after
//! a later request for the same lock. A locker therefore keeps to one session, in which a release
//! interrupts its earlier requests, and sends no renewal and begins no request while a release is
//! under way.

mod bulk;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_rpc::locks::{CONFIRMING, UNAWAITED};
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::{self, lock_request::Action, lock_response::Status};
use meridian_types::{KeyRange, Lock, LockerId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::bulk::Bulk;
use super::calls::{error_of, fitting, lock_response};
use super::promises::Promises;
use crate::client::Inner;
use crate::session::{Failure, Session};

/// A quarter of the lease, and less than the time for which a confirmation is certain.
const RENEW_EVERY: Duration = Duration::from_millis(1_500);
/// After a renewal that has failed. A new owner waits only briefly for the holders.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Leaves time for a further attempt within the lease.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Each release repeats the unconfirmed ones, so it is awaited if these have more locks.
const MAX_UNCONFIRMED: usize = 256;

/// The state of a locker, shared with its background tasks.
pub(crate) struct Holder {
    pub(super) client: Arc<Inner>,
    pub(super) id: LockerId,
    pub(super) deadlock_timeout: Mutex<Option<Duration>>,
    state: Mutex<State>,
    /// Locked while a release is under way.
    order: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// With whether each is firm.
    held: BTreeMap<Lock, bool>,
    /// Those of them whose loss it must notice.
    promises: Promises,
    /// A bulk locker has this instead of those two, from its first request on.
    bulk: Option<Box<Bulk>>,
    /// Locks and queued requests that are not wanted any more, but that owners may still have.
    abandoned: BTreeSet<Lock>,
    /// That of the last request.
    session: Weak<Session>,
    /// Runs while something is held.
    renewer: Option<AbortHandle>,
    /// How many renewals were sent.
    renewals: u64,
    /// The last one, or an unawaited request, may still reach an owner.
    is_renewing: bool,
}

/// The number of a locker's renewals at a moment when none was under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RenewalMark(u64);

/// Which locks a renewal names.
#[derive(Clone, Copy)]
enum Renewed {
    All,
    Promised,
}

impl State {
    fn holds(&self, lock: &Lock) -> bool {
        self.held.contains_key(lock) || self.bulk.as_ref().is_some_and(|bulk| bulk.locks.contains(lock))
    }

    fn holds_any(&self) -> bool {
        !self.held.is_empty() || self.bulk.as_ref().is_some_and(|bulk| !bulk.locks.is_empty())
    }

    fn has_abandoned(&self) -> bool {
        !self.abandoned.is_empty() || self.bulk.as_ref().is_some_and(|bulk| !bulk.abandoned.is_empty())
    }

    /// Returns the locks that are not promised: those that yield, and the firm ones.
    fn begin_renewal(&mut self) -> [Vec<Lock>; 2] {
        self.renewals += 1;
        self.is_renewing = true;
        [false, true].map(|is_firm| {
            let held = self.held.iter();
            let locks = held.filter(|(lock, firm)| **firm == is_firm && !self.promises.has(lock));
            locks.map(|(lock, _)| lock.clone()).collect()
        })
    }

    fn mark(&self) -> Option<RenewalMark> {
        (!self.is_renewing).then_some(RenewalMark(self.renewals))
    }

    fn on_removed(&mut self) {
        self.promises.retain(|lock| self.held.contains_key(lock));
        if !self.holds_any()
            && let Some(renewer) = self.renewer.take()
        {
            renewer.abort();
        }
    }
}

impl Holder {
    pub(super) fn new(client: Arc<Inner>, id: LockerId) -> Self {
        Self {
            client,
            id,
            deadlock_timeout: Mutex::default(),
            state: Mutex::default(),
            order: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn holds(&self, lock: &Lock) -> bool {
        self.state.lock().holds(lock)
    }

    pub(super) fn is_promised(&self, lock: &Lock) -> bool {
        let state = self.state.lock();
        state.promises.has(lock) || state.bulk.as_ref().is_some_and(|bulk| bulk.is_promised(lock))
    }

    pub(super) fn is_certain(&self) -> bool {
        let (state, now) = (self.state.lock(), Instant::now());
        state.promises.is_certain(now) && state.bulk.as_ref().is_none_or(|bulk| bulk.is_certain(now))
    }

    pub(crate) fn holds_any(&self) -> bool {
        self.state.lock().holds_any()
    }

    /// To be taken before a commit is sent. `None` while a renewal is under way.
    pub(crate) fn mark(&self) -> Option<RenewalMark> {
        self.state.lock().mark()
    }

    /// A commit that takes another route may overtake an unawaited request, so a release must
    /// follow it.
    pub(super) fn note_unawaited(&self) {
        self.state.lock().is_renewing = true;
    }

    /// Forgets the locks that a commit has ended, unless a renewal may have taken them again.
    pub(crate) fn forget(&self, keys: &KeyRange, before_commit: RenewalMark) {
        let mut state = self.state.lock();
        if state.mark() == Some(before_commit) {
            state.held.retain(|lock, _| !keys.contains(lock.key.as_ref()));
            state.on_removed();
        }
    }

    /// Waits until a request for these locks may be sent. Returns those that are not held.
    pub(super) async fn prepare_request(&self, locks: &[Lock]) -> Vec<Lock> {
        let _order = self.order.lock().await;
        let mut state = self.state.lock();
        let is_new = |lock: &&Lock| !state.holds(lock);
        let new: Vec<Lock> = locks.iter().filter(is_new).cloned().collect();
        for lock in &new {
            state.abandoned.remove(lock);
        }
        new
    }

    /// Records granted locks, and renews them from now on. `promised_at`: if they are promised,
    /// since when.
    pub(super) fn hold<'a>(
        self: &Arc<Self>,
        locks: impl Iterator<Item = &'a Lock>,
        is_firm: bool,
        promised_at: Option<Instant>,
    ) {
        let mut state = self.state.lock();
        for lock in locks {
            if let Some(bulk) = &mut state.bulk {
                bulk.hold(lock, promised_at);
                continue;
            }
            *state.held.entry(lock.clone()).or_default() |= is_firm;
            if let Some(at) = promised_at {
                state.promises.add(lock, at);
            }
        }
        if state.renewer.is_none() && state.holds_any() {
            let due = promised_at.unwrap_or_else(Instant::now) + RENEW_EVERY;
            state.renewer = Some(tokio::spawn(self.clone().keep_renewing(due)).abort_handle());
        }
    }

    /// Marks locks for the next release, whether they are held or only were asked for.
    pub(super) fn abandon(&self, locks: impl IntoIterator<Item = Lock>) {
        let mut state = self.state.lock();
        for lock in locks {
            state.held.remove(&lock);
            if let Some(bulk) = &mut state.bulk {
                bulk.locks.remove(&lock);
            }
            state.abandoned.insert(lock);
        }
        state.on_removed();
    }

    pub(super) fn abandon_held(&self, locks: &[Lock]) {
        let held: Vec<Lock> = locks.iter().filter(|lock| self.holds(lock)).cloned().collect();
        self.abandon(held);
    }

    pub(super) fn abandon_all(&self) {
        if self.id.is_bulk() {
            self.with_bulk(Bulk::abandon_all);
        }
        let held = std::mem::take(&mut self.state.lock().held);
        self.abandon(held.into_keys());
        self.state.lock().promises = Promises::default();
    }

    /// Without a runtime, the locks end with their lease.
    pub(super) fn release_in_background(self: &Arc<Self>) {
        if self.state.lock().has_abandoned()
            && let Ok(runtime) = Handle::try_current()
        {
            let holder = self.clone();
            runtime.spawn(async move { holder.release().await });
        }
    }

    /// Releases the abandoned locks. Those that fail stay for the next release, because the owner
    /// keeps them as long as the locker renews others.
    pub(super) async fn release(&self) {
        self.send_release(0).await;
    }

    /// Releases these locks, or all. Those of other regions stay abandoned, so an awaited release
    /// follows in the background: after the next renewal, or when the locker is dropped.
    pub(super) async fn release_unawaited(&self, locks: Option<&[Lock]>) {
        let (unconfirmed, held) = {
            let state = self.state.lock();
            (state.abandoned.len(), state.held.len())
        };
        match locks {
            Some(locks) => self.abandon_held(locks),
            None => self.abandon_all(),
        }
        if self.id.is_bulk() {
            // Its digest says nothing while a release is unconfirmed.
            self.send_release(0).await;
        } else if unconfirmed + held > 0 {
            let is_awaited = locks.is_some() && unconfirmed > MAX_UNCONFIRMED;
            self.send_release(if is_awaited { 0 } else { UNAWAITED }).await;
        }
    }

    async fn send_release(&self, wanted: u32) {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        let Ok(_order) = timeout_at(deadline, self.order.lock()).await else {
            return;
        };
        if self.id.is_bulk() {
            Box::pin(self.release_bulk(deadline)).await;
        }
        let locks: Vec<Lock> = self.state.lock().abandoned.iter().cloned().collect();
        for part in parts(&locks) {
            let request = v1::LockRequest {
                wanted,
                ..self.request(Action::Release, part.iter(), false)
            };
            let is_settled = match self.call(request, deadline).await {
                Ok(answer) => answer.taken.is_empty(),
                Err(failure) => !error_of(failure).1,
            };
            if is_settled {
                let mut state = self.state.lock();
                for lock in part {
                    state.abandoned.remove(lock);
                }
            }
        }
    }

    async fn keep_renewing(self: Arc<Self>, mut due: Instant) {
        loop {
            sleep_until(due).await;
            let began = Instant::now();
            let is_done = self.renew(Renewed::All).await;
            self.state.lock().is_renewing &= !is_done;
            due = began + if is_done { RENEW_EVERY } else { RETRY_AFTER };
            self.release_in_background();
        }
    }

    /// Whether it has held its promised locks without a gap.
    pub(super) async fn confirm(&self) -> bool {
        if self.id.is_bulk() {
            return Box::pin(self.confirm_bulk()).await;
        }
        let is_broken = || self.state.lock().promises.detect_loss(Instant::now());
        while !is_broken() && !self.state.lock().promises.is_empty() && !self.renew(Renewed::Promised).await {
            sleep(RETRY_AFTER).await;
        }
        !is_broken()
    }

    /// Returns whether all owners have answered.
    async fn renew(&self, renewed: Renewed) -> bool {
        self.try_renew(renewed).await.unwrap_or_else(|failure| {
            tracing::debug!(locker = ?self.id, ?failure, "locks were not renewed");
            self.leave_session();
            false
        })
    }

    async fn try_renew(&self, renewed: Renewed) -> Result<bool, Failure> {
        if self.id.is_bulk() {
            return Box::pin(self.renew_bulk()).await;
        }
        let session = self
            .session(Action::Renew, Instant::now() + RENEWAL_TIMEOUT)
            .await?;
        let order = self.order.lock().await;
        // The wait for a release does not count, or a range without an owner would end all locks.
        let asked_at = Instant::now();
        let deadline = asked_at + RENEWAL_TIMEOUT;
        let [yielding, firm] = match renewed {
            Renewed::All => self.state.lock().begin_renewal(),
            Renewed::Promised => Default::default(),
        };
        let promised = self.state.lock().promises.locks();
        let mut calls = Vec::new();
        for (locks, is_firm, wanted) in [
            (&promised, true, CONFIRMING),
            (&firm, true, 0),
            (&yielding, false, 0),
        ] {
            for part in parts(locks) {
                let renewal = Op::Lock(v1::LockRequest {
                    wanted,
                    ..self.request(Action::Renew, part.iter(), is_firm)
                });
                calls.push((part, wanted, session.start_call(0, deadline, renewal).await?));
            }
        }
        drop(order);
        let mut is_done = true;
        for (part, wanted, call) in calls {
            let answer = timeout_at(deadline, call).await.map_err(|_| Failure::Timeout)?;
            let answer = lock_response(answer.unwrap_or(Err(Failure::Timeout)))?;
            if answer.status() != Status::Done {
                is_done = false;
            } else if wanted == CONFIRMING {
                self.state
                    .lock()
                    .promises
                    .on_answer(part, &answer.taken, asked_at, Instant::now());
            }
        }
        Ok(is_done)
    }

    pub(super) fn request<'a>(
        &self,
        action: Action,
        locks: impl Iterator<Item = &'a Lock>,
        is_firm: bool,
    ) -> v1::LockRequest {
        v1::LockRequest {
            locker: Some(self.id.into()),
            action: action.into(),
            locks: locks.cloned().map(v1::Lock::from).collect(),
            is_firm,
            ..v1::LockRequest::default()
        }
    }

    /// Sends a request once.
    pub(super) async fn call(
        &self,
        request: v1::LockRequest,
        deadline: Instant,
    ) -> Result<v1::LockResponse, Failure> {
        let session = self.session(request.action(), deadline).await?;
        lock_response(session.call(0, deadline, Op::Lock(request)).await)
    }

    async fn session(&self, action: Action, deadline: Instant) -> Result<Arc<Session>, Failure> {
        let last = self.state.lock().session.upgrade();
        let is_usable = |session: &Arc<Session>| {
            !session.is_lost() && (action == Action::Release || !session.is_closing())
        };
        if let Some(session) = last.filter(is_usable) {
            return Ok(session);
        }
        let session = self.client.pool.session(deadline).await.map_err(Failure::Kv)?;
        self.state.lock().session = Arc::downgrade(&session);
        Ok(session)
    }

    /// Lets the next request choose its session again, after a call has failed in this one.
    pub(super) fn leave_session(&self) {
        self.state.lock().session = Weak::new();
    }
}

/// Splits locks into those of single requests.
fn parts(mut locks: &[Lock]) -> Vec<&[Lock]> {
    let mut parts = Vec::new();
    while let Some((part, rest)) = locks.split_at_checked(fitting(locks.iter()).max(1)) {
        parts.push(part);
        locks = rest;
    }
    parts
}

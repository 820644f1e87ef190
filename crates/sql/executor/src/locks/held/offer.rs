//! Ends the deadlocks that come only from the order of one statement's locks.
//!
//! Where that order may not be PostgreSQL's, a statement *offers* its further locks. It waits for
//! one lock at a time and keeps the others, until that closes a cycle. Owners report a cycle only
//! to its last member, which therefore *pleads* with the offering one before it reports 40P01:
//!
//! ```text
//! offering:  holds x, shows a sign, waits for y ─────> gives x up ─────> gets y, and begins again
//! last:      holds y, is refused x ─> finds the sign, pleads ─> gets x ─> commits
//! ```
//!
//! A cycle that outlasts the sign consists of locks that PostgreSQL would hold too. Signs and pleas
//! are locks on [a key](keys::offer) of the offering session, so owners know nothing of this.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures::channel::oneshot;
use futures::future::{Either, join, select};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Locker, Store};
use meridian_sql_types::SqlResult;
use meridian_sql_types::random::identifier;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Grant, KeyRange, Lock, LockMode, LockOutcome, LockRequest, LockWait, LockerId};

use super::{HeldLocks, State, Tenure, Waiting};
use crate::locks::lock_on;

/// The mode of a sign, and that of the try which finds one.
const SIGN: LockMode = LockMode::RowExclusive;
const FINDS_SIGN: LockMode = LockMode::Share;
/// The same for a plea.
const PLEA: LockMode = LockMode::AccessShare;
const FINDS_PLEA: LockMode = LockMode::AccessExclusive;

/// How often a waiting statement looks for a plea.
const POLL_MS: u64 = 200;
/// For how long its sign outlasts its locks, whose release is not awaited in other regions.
const LINGER_MS: u64 = 400;
/// Writers with the opposite order could starve a statement. After so many pleas it shows no sign.
const MAX_PLEAS: usize = 16;
/// So many locks are tried after a busy one, and then four times as many with each success.
/// Otherwise each busy row of a large statement would cost a try and a release of all later ones.
const FIRST_REACH: usize = 256;

/// The value of [`HeldLocks::offered_from`] while nothing is offered.
pub(super) const NO_OFFER: usize = usize::MAX;

/// The state of one request that offers locks.
pub(crate) struct Offer {
    /// The locks from this mark on are offered.
    mark: usize,
    /// Those before this one come from earlier requests, on which the statement has acted.
    own: usize,
    /// The snapshot of the statement.
    snapshot: u64,
    /// The promised locks of earlier requests that were given up, except packed ones.
    owed: Vec<Lock>,
    has_given_up: bool,
}

impl Offer {
    fn new(mark: usize, own: usize, snapshot: u64) -> Self {
        Self {
            mark,
            own,
            snapshot,
            owed: Vec::new(),
            has_given_up: false,
        }
    }
}

impl State {
    fn holds_since(&self, mark: usize) -> bool {
        self.held.values().any(|hold| hold.number >= mark)
            || self.bulk.iter().any(|bulk| bulk.has_grant_since(mark))
    }

    /// How many pleas the offer from this mark has met.
    fn pleas(&self, mark: usize) -> usize {
        let (offered_from, count) = self.pleas;
        if offered_from == mark { count } else { 0 }
    }
}

impl HeldLocks {
    /// Offers the locks that the running statement takes from now on.
    pub(crate) fn begin_offer(&self) {
        if self.offered_from.load(Relaxed) == NO_OFFER {
            self.offered_from.store(self.mark(), Relaxed);
        }
    }

    /// Comes before a request that a statement makes while it runs.
    pub(crate) fn note_request(&self) {
        if self.requested_from.load(Relaxed) == NO_OFFER {
            self.requested_from.store(self.mark(), Relaxed);
        }
    }

    /// Offers the locks of [such requests](Self::note_request), if it has made any.
    pub(crate) fn offer_requested(&self) {
        self.offered_from
            .fetch_min(self.requested_from.load(Relaxed), Relaxed);
    }

    /// Offers the packed locks that a [restarted](Self::restart_statement) statement has kept.
    pub fn offer_kept(&self) {
        let state = self.state.lock();
        if (state.bulk.iter()).any(|bulk| bulk.has_grant_since(state.restart_mark)) {
            self.offered_from.store(state.restart_mark, Relaxed);
        }
    }

    /// Comes between two runs, because a statement that has ended must keep its locks.
    pub fn end_offer(&self) {
        self.offered_from.store(NO_OFFER, Relaxed);
        self.requested_from.store(NO_OFFER, Relaxed);
    }

    /// What the next request of a statement with this snapshot offers, if anything.
    pub(crate) fn offer(&self, snapshot: u64) -> Option<Offer> {
        let mark = self.offered_from.load(Relaxed);
        (mark != NO_OFFER).then(|| Offer::new(mark, self.mark(), snapshot))
    }

    /// Like [`Self::take`] or, if it `packs`, [`Self::take_packed`], for a patient request. If it
    /// gives up locks of earlier requests, the statement is outdated. It still takes the promised
    /// ones again, since a routine goes on under them, and may have lasting effects. Packed ones
    /// return only with its next attempt.
    pub(crate) async fn take_offering(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        mut offer: Offer,
        packs: bool,
    ) -> SqlResult<Option<Grant>> {
        let promised = Waiting {
            tenure: Tenure::Promised,
            ..waiting
        };
        loop {
            offer.has_given_up = false;
            if !offer.owed.is_empty() {
                let owed = self.take_under(offer.owed.clone(), Vec::new(), promised, Some(&mut offer));
                if let Some(grant) = owed.await? {
                    self.note_outdated(grant.newest.0);
                }
                if offer.has_given_up {
                    continue;
                }
            }
            let (locks, watched, under) = (locks.clone(), watched.clone(), Some(&mut offer));
            let grant = match packs {
                true => Box::pin(self.take_packed_under(locks, watched, waiting, under)).await?,
                false => self.take_under(locks, watched, waiting, under).await?,
            };
            if !offer.has_given_up {
                return Ok(grant);
            }
        }
    }

    /// Like [`Self::take`], for a commit whose locks are not in the application's order. It offers
    /// them, but none of those that it had before.
    pub(super) async fn take_offered(
        &self,
        mut locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        mut waiting: Waiting,
    ) -> SqlResult<Option<Grant>> {
        if waiting.wait == LockWait::Together {
            waiting.wait = LockWait::Briefly;
        }
        locks = self.state.lock().missing(locks, waiting.tenure);
        if locks.len() < 2 {
            return self.take(locks, watched, waiting).await;
        }
        let offer = Offer::new(self.mark(), self.mark(), 0);
        Box::pin(self.take_offering(locks, watched, waiting, offer, false)).await
    }

    /// Takes locks in their order, and waits for each busy one by a request of its own, so that it
    /// can release the others meanwhile. Returns `None` once it has.
    pub(super) async fn take_singly(
        &self,
        mut locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        offer: &mut Offer,
    ) -> SqlResult<Option<Grant>> {
        let (mut whole, mut reach) = (Grant::default(), locks.len());
        while !offer.has_given_up {
            if locks.is_empty() {
                return Ok(Some(whole));
            }
            let later = locks.split_off(reach.min(locks.len()));
            let tried = self.try_first(&mut locks, watched.clone(), waiting).await?;
            whole.newest = whole.newest.max(tried.newest);
            reach = reach.saturating_mul(4);
            if !locks.is_empty() {
                let busy = vec![locks.remove(0)];
                let Some(grant) = self.wait_offering(&busy, watched.clone(), waiting, offer).await? else {
                    break;
                };
                self.state.lock().hold(busy, waiting.tenure);
                (whole.newest, reach) = (whole.newest.max(grant.newest), FIRST_REACH);
            }
            locks.extend(later);
        }
        if offer.has_given_up {
            // The awaited lock would be out of turn when the request begins again.
            self.release_undone(offer.mark, &BTreeSet::new()).await;
        }
        Ok(None)
    }

    /// Waits for one lock. After a plea it gives up the offered ones, and stays in the queue.
    async fn wait_offering(
        &self,
        busy: &[Lock],
        watched: Vec<KeyRange>,
        waiting: Waiting,
        offer: &mut Offer,
    ) -> SqlResult<Option<Grant>> {
        let has_offer = {
            let state = self.state.lock();
            state.holds_since(offer.mark) && state.pleas(offer.mark) < MAX_PLEAS
        };
        let (session, scope) = (self.id.session, identifier());
        let shows_sign = has_offer && !is_broken(Rule::GiveWay);
        let sign = shows_sign.then(|| self.store.locker(LockerId { session, scope }));
        let Some(sign) = sign.flatten() else {
            return self.request(busy, watched, waiting, true).await;
        };
        show(&*sign, session, SIGN).await?;
        let (end, mut ended) = oneshot::channel::<()>();
        let wait = async move {
            let grant = self.request(busy, watched, waiting, true).await;
            drop(end);
            grant
        };
        let answer = async move {
            let is_asked = {
                let plea = pin!(self.await_plea(&*sign));
                matches!(select(&mut ended, plea).await, Either::Right(_))
            };
            if is_asked {
                self.give_up_offered(offer).await;
                select(ended, self.store.sleep(LINGER_MS)).await;
            }
            drop(sign);
        };
        join(wait, answer).await.0
    }

    async fn await_plea(&self, sign: &dyn Locker) {
        loop {
            self.store.sleep(POLL_MS).await;
            match first_with(sign, &[self.id.session], FINDS_PLEA).await {
                Ok(Some(_)) => return,
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "cannot look for a plea to give up locks"),
            }
        }
    }

    async fn give_up_offered(&self, offer: &mut Offer) {
        {
            let state = &mut *self.state.lock();
            state.pleas = (offer.mark, state.pleas(offer.mark) + 1);
            let mut owed = Vec::from_iter(state.held.iter().filter(|(_, hold)| {
                hold.tenure == Tenure::Promised && (offer.mark..offer.own).contains(&hold.number)
            }));
            owed.sort_by_key(|(_, hold)| hold.number);
            offer.owed.extend(owed.into_iter().map(|(lock, _)| lock.clone()));
        }
        if offer.mark < offer.own {
            self.note_outdated(offer.snapshot + 1);
        }
        tracing::trace!(target: PATHS, path = "gave-way");
        offer.has_given_up = !is_broken(Rule::RetakenLocks);
        self.release_undone(offer.mark, &BTreeSet::new()).await;
    }
}

/// Asks a member of a cycle to give up its offer, until the result is dropped. `None`: none has
/// one. All ask the same member, because two that begin again together could meet again.
pub(super) async fn plead(store: &dyn Store, cycle: &[u64]) -> Option<Arc<dyn Locker>> {
    // The member may be the caller itself, and the locks of one session never conflict.
    let session = identifier().max(1);
    let locker = store.locker(LockerId { session, scope: 1 })?;
    let members = Vec::from_iter(BTreeSet::from_iter(cycle.iter().copied()));
    let asked = match first_with(&*locker, &members, FINDS_SIGN).await {
        Ok(member) => show(&*locker, member?, PLEA).await,
        Err(error) => Err(error),
    };
    let asked = asked.inspect_err(|error| tracing::warn!(%error, "cannot plead to end a deadlock"));
    asked.ok().map(|()| locker)
}

/// Shows a sign or a plea for a session. That waits at most for the release of a try.
async fn show(locker: &dyn Locker, session: u64, mode: LockMode) -> SqlResult<()> {
    let locks = vec![lock_on(keys::offer(session), mode)];
    locker.lock(request(locks, LockWait::Briefly)).await.map(drop)
}

/// The first of these sessions on whose key a try in this mode is refused.
async fn first_with(locker: &dyn Locker, sessions: &[u64], mode: LockMode) -> SqlResult<Option<u64>> {
    let locks = Vec::from_iter(sessions.iter().map(|id| lock_on(keys::offer(*id), mode)));
    let wait = LockWait::Never {
        wanted: locks.len(),
        unchanged_since: None,
    };
    let LockOutcome::Granted(grant) = locker.lock(request(locks.clone(), wait)).await? else {
        return Ok(None);
    };
    locker.unlock(locks).await;
    Ok(sessions.get(super::take::free_prefix(&grant.taken)).copied())
}

/// Its locks are not firm, so that a new owner grants them at once.
fn request(locks: Vec<Lock>, wait: LockWait) -> LockRequest {
    LockRequest {
        locks,
        watched: Vec::new(),
        wait,
        is_firm: false,
    }
}

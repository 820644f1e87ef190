//! The locks that a transaction or a session holds at the owners of their keys (R23).

mod ahead;
mod bulk;
pub(super) mod expiry;
mod guarded;
mod holders;
mod intermittent;
mod memory;
mod offer;
mod take;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::channel::oneshot;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{CommitOptions, Locker, Observer, Store, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use meridian_types::{Lock, LockMode, LockWait, LockerId};
use parking_lot::Mutex;

use self::bulk::Bulk;
use self::memory::PackedMemory;

/// How securely a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tenure {
    /// Its holder gives it up within a second, and before it waits for any other lock.
    Tentative,
    /// It yields to others after a second.
    Yielding,
    /// It never yields, but a fault may end it unnoticed.
    Firm,
    /// The client has asked for it: it is firm, and its loss fails the transaction (R23a).
    Promised,
}

/// How a request waits.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// What it does about the locks of others.
    pub wait: LockWait,
    /// That of its own locks.
    pub tenure: Tenure,
    /// It fails with 55P03 after this time; 0: never.
    pub timeout_ms: u64,
}

impl Waiting {
    /// For the locks that a client asks for.
    pub fn requested(context: &Context) -> Self {
        Self {
            tenure: Tenure::Promised,
            ..Self::of(context)
        }
    }

    /// For the locks that a commit needs. It holds none of a range while it waits for the others.
    pub fn for_commit(context: &Context, tenure: Tenure) -> Self {
        let timeout_ms = Self::of(context).timeout_ms;
        let wait = if timeout_ms > 0 {
            LockWait::Patiently
        } else {
            LockWait::Together
        };
        Self {
            wait,
            tenure,
            timeout_ms,
        }
    }

    /// For the locks that the engine takes by itself. By default they yield, because a program with
    /// optimistic transactions may leave one open while it waits for another.
    pub fn of(context: &Context) -> Self {
        let is_firm = super::has_firm_locks(context);
        let timeout_ms = context.settings.integer("lock_timeout").unsigned_abs();
        Self {
            wait: match is_firm || timeout_ms > 0 {
                true => LockWait::Patiently,
                false => LockWait::Briefly,
            },
            tenure: if is_firm { Tenure::Firm } else { Tenure::Yielding },
            timeout_ms,
        }
    }
}

/// Locks that end together. They outlive the runs of a transaction, and end when this is dropped.
pub struct HeldLocks {
    store: Arc<dyn Store>,
    id: LockerId,
    /// That of a client's session.
    pub(crate) observer: Option<Arc<dyn Observer>>,
    state: Mutex<State>,
    /// Locked while expired locks are released, which would also end a new grant of one of them.
    expiring: futures::lock::Mutex<()>,
    /// The mark from which the running statement [offers](Self::begin_offer) its locks.
    offered_from: AtomicUsize,
    /// The mark before the first request that this statement has made while it ran, if any.
    requested_from: AtomicUsize,
    /// What `txid_current` returns. Like the locks, it is the same in all runs.
    pub(crate) transaction_id: OnceLock<i64>,
    pub(crate) stamp: crate::stamps::OwnStamp,
    /// The sequences that it has used, and that PostgreSQL would have locked.
    pub(crate) used_sequences: Mutex<BTreeSet<Oid>>,
    /// The names that the running statement has generated for indexes, each with its table.
    pub generated_names: Mutex<Vec<(Oid, String)>>,
    /// The generated names that were locked by others. No later run generates them.
    pub busy_names: Mutex<BTreeSet<(Oid, String)>>,
    /// How many removal keys its statements have wanted, including those that were undone.
    pub(super) removals: AtomicUsize,
    /// How many locks its large changes have taken, including those that were undone.
    pub(super) of_large_changes: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// Made for the first request.
    locker: Option<Arc<dyn Locker>>,
    held: BTreeMap<Lock, Hold>,
    /// The further locks of a large transaction.
    bulk: Vec<Bulk>,
    memory: Option<Box<PackedMemory>>,
    next: usize,
    outdated: Option<u64>,
    /// The numbers of the locks that earlier attempts of the running statement have taken. Those
    /// that the present one asks for get a new number.
    spare: Range<usize>,
    /// The locks from this number on have overtaken writes of an autocommit statement.
    overtaking: Option<usize>,
    /// The mark of the last statement that ran again.
    restart_mark: usize,
    /// The mark of the last offer that has met a plea, and how many it has met.
    pleas: (usize, usize),
    /// How many waits have reached `lock_timeout` since then, and in the attempt before.
    timeouts: usize,
    earlier_timeouts: usize,
    /// The locks that were sent without awaiting the grant, in their order (R23b). No savepoint is
    /// older than they are.
    unconfirmed: Vec<Lock>,
    /// The locks that were granted for upcoming statements. While there are any, none is
    /// unconfirmed.
    ahead: BTreeSet<Lock>,
    /// Locks that were tried for such statements, and that owners may have granted.
    stray: Vec<Lock>,
    /// Whether it has ever held a tentative lock.
    had_tentative: bool,
    /// Dropping it stops the timer that ends the tentative locks.
    expiry: Option<oneshot::Sender<()>>,
}

#[derive(Clone, Copy)]
struct Hold {
    /// That of the request that took the lock.
    number: usize,
    tenure: Tenure,
}

impl Hold {
    /// Whether it spares a request with this tenure. Only a promise is worth asking again.
    fn serves(self, wanted: Tenure) -> bool {
        self.tenure == Tenure::Promised || wanted != Tenure::Promised
    }
}

/// Whether a mode excludes all that another excludes.
fn covers(stronger: LockMode, weaker: LockMode) -> bool {
    LockMode::ALL
        .into_iter()
        .all(|other| stronger.conflicts_with(other) || !weaker.conflicts_with(other))
}

impl State {
    /// Whether there is nothing to release or to forget.
    fn is_unused(&self) -> bool {
        self.locker.is_none()
            && self.held.is_empty()
            && self.bulk.is_empty()
            && self.memory.is_none()
            && self.unconfirmed.is_empty()
            && self.ahead.is_empty()
            && self.stray.is_empty()
    }

    /// Whether it holds a lock or a stronger one, and not as a spare one. That is older than the
    /// request, so no rollback to a savepoint releases it sooner.
    fn is_covered(&self, wanted: &Lock, tenure: Tenure) -> bool {
        // `pg_locks` shows each mode in which the client has asked for a table or advisory lock.
        let is_shown = tenure == Tenure::Promised && keys::index_of(&wanted.key.0).is_none();
        let of_key = self
            .held
            .range(wanted..)
            .take_while(|(held, _)| held.key == wanted.key);
        of_key
            .filter(|(_, hold)| !self.spare.contains(&hold.number) && hold.tenure >= tenure)
            .any(|(held, _)| held.mode == wanted.mode || !is_shown && covers(held.mode, wanted.mode))
            || self.bulk.iter().any(|bulk| bulk.covers(wanted, tenure))
    }

    fn spare_if(&mut self, is_spare: impl Fn(&Lock, Hold) -> bool) {
        if self.spare.is_empty() {
            self.next += 1;
            self.spare = self.next - 1..self.next;
        }
        for (lock, hold) in &mut self.held {
            if is_spare(lock, *hold) {
                hold.number = self.spare.start;
            }
        }
    }

    /// Whether it holds a lock that is requested.
    fn claim(&mut self, wanted: &Lock, tenure: Tenure) -> bool {
        let Some(hold) = self.held.get_mut(wanted) else {
            return false;
        };
        if self.spare.contains(&hold.number) {
            // A request that backs off releases what it has taken since its mark, and this too.
            hold.number = self.next;
            self.next += 1;
        }
        hold.serves(tenure)
    }
}

impl HeldLocks {
    /// No locks yet.
    pub fn new(store: Arc<dyn Store>, id: LockerId, observer: Option<Arc<dyn Observer>>) -> Self {
        Self {
            store,
            id,
            observer,
            state: Mutex::default(),
            expiring: futures::lock::Mutex::new(()),
            offered_from: AtomicUsize::new(offer::NO_OFFER),
            requested_from: AtomicUsize::new(offer::NO_OFFER),
            transaction_id: OnceLock::new(),
            stamp: crate::stamps::OwnStamp::default(),
            used_sequences: Mutex::default(),
            generated_names: Mutex::default(),
            busy_names: Mutex::default(),
            removals: AtomicUsize::new(0),
            of_large_changes: AtomicUsize::new(0),
        }
    }

    /// The session to which they belong.
    pub fn session(&self) -> u64 {
        self.id.session
    }

    /// Whether it holds this lock.
    pub fn has(&self, wanted: &Lock) -> bool {
        let state = self.state.lock();
        state.held.contains_key(wanted) || state.has_packed(wanted, Tenure::Firm)
    }

    /// Whether it holds this lock securely enough for a request with this tenure.
    pub(crate) fn has_for(&self, wanted: &Lock, tenure: Tenure) -> bool {
        let state = self.state.lock();
        state.held.get(wanted).is_some_and(|hold| hold.serves(tenure)) || state.has_packed(wanted, tenure)
    }

    /// Whether it had locked a key in any mode before the running statement.
    pub(crate) fn had_key(&self, key: &Bytes) -> bool {
        let (state, mark) = (self.state.lock(), self.requested_from.load(Relaxed));
        let is_earlier = |hold: &Hold| !state.spare.contains(&hold.number) && hold.number < mark;
        let mut locks = LockMode::ALL
            .into_iter()
            .map(|mode| super::lock_on(key.clone(), mode));
        locks.any(|lock| state.held.get(&lock).is_some_and(is_earlier) || state.unconfirmed.contains(&lock))
    }

    /// Leaves the locks that a statement still has to ask for.
    pub(crate) fn retain_uncovered(&self, locks: &mut Vec<Lock>, tenure: Tenure) {
        let state = self.state.lock();
        locks.retain(|wanted| !state.is_covered(wanted, tenure));
    }

    /// The locks that it has sent without learning whether they were granted.
    pub fn unconfirmed(&self) -> Vec<Lock> {
        self.state.lock().unconfirmed.clone()
    }

    /// Whether it holds a lock that the client has asked for.
    pub fn has_promised(&self) -> bool {
        let state = self.state.lock();
        state.held.values().any(|hold| hold.tenure == Tenure::Promised)
            || state
                .bulk
                .iter()
                .any(|bulk| bulk.tenure == Tenure::Promised && bulk.count > 0)
    }

    /// Whether it holds a row, or a table in a mode that excludes its writers.
    pub fn stops_writers(&self) -> bool {
        let stops = |lock: &Lock| lock.mode >= LockMode::Share && keys::storage(&lock.key.0).is_some();
        let state = self.state.lock();
        state.held.keys().any(stops) || state.bulk.iter().any(|bulk| bulk.count > 0)
    }

    /// Whether it holds a table in such a mode.
    pub fn locks_table(&self) -> bool {
        let is_table = |key: &Bytes| keys::storage(key).is_some_and(|at| *key == keys::table_version(at));
        let state = self.state.lock();
        (state.held.keys()).any(|lock| lock.mode.excludes_checks() && is_table(&lock.key.0))
    }

    /// The keys of its advisory locks.
    pub fn advisory_keys(&self) -> Vec<Bytes> {
        let state = self.state.lock();
        let promised = state
            .held
            .iter()
            .filter(|(_, hold)| hold.tenure == Tenure::Promised);
        let all = promised.map(|(held, _)| &held.key.0);
        all.filter(|key| keys::advisory_lock(key).is_some())
            .cloned()
            .collect()
    }

    /// Fails if it has lost a promised lock. Asks the owners only if their last answer is too old.
    pub async fn check(&self) -> SqlResult<()> {
        let is_certain = {
            let state = self.state.lock();
            state.locker.as_ref().is_none_or(|locker| locker.is_certain())
                && state.bulk.iter().all(|bulk| bulk.locker.is_certain())
        };
        if is_certain { Ok(()) } else { self.confirm().await }
    }

    /// The same, but it always asks the owners of promised locks.
    pub async fn confirm(&self) -> SqlResult<()> {
        let of_bulk: Vec<_> = self
            .state
            .lock()
            .bulk
            .iter()
            .map(|bulk| bulk.locker.clone())
            .collect();
        for locker in of_bulk {
            locker.confirm().await?;
        }
        let locker = self.state.lock().locker.clone();
        match locker {
            Some(locker) => locker.confirm().await,
            None => Ok(()),
        }
    }

    /// How many locks it may hold.
    pub fn count(&self) -> usize {
        let state = self.state.lock();
        state.held.len() + state.unconfirmed.len() + state.count_packed()
    }

    /// The same without packed ones, and those that only an earlier attempt of the running
    /// statement has asked for.
    pub fn count_claimed(&self) -> usize {
        let state = self.state.lock();
        let spare = match state.spare.is_empty() {
            true => 0,
            false => state
                .held
                .values()
                .filter(|hold| state.spare.contains(&hold.number))
                .count(),
        };
        state.held.len() + state.unconfirmed.len() - spare
    }

    /// Whether it holds a lock that a statement uses.
    pub(crate) fn claim(&self, wanted: &Lock, tenure: Tenure) -> bool {
        self.state.lock().claim(wanted, tenure)
    }

    /// A statement runs again. It keeps the locks since this mark, which it may no longer need,
    /// unless it has to wait for another one. With packed ones it keeps them in any case: giving up
    /// only the others would leave gaps in its order.
    pub fn restart_statement(&self, mark: usize) {
        let state = &mut *self.state.lock();
        (state.restart_mark, state.overtaking) = (mark, None);
        // The count of a first attempt includes other statements.
        let timeouts = std::mem::take(&mut state.timeouts);
        state.earlier_timeouts = if state.spare.is_empty() { 0 } else { timeouts };
        let has_packed = state.bulk.iter().any(|bulk| bulk.has_grant_since(mark));
        state.spare = if has_packed { 0..0 } else { mark..state.next };
    }

    /// Releases those that its last attempt has not asked for. Tentative ones are asked for once.
    pub async fn release_spare(&self) {
        let spare = std::mem::take(&mut self.state.lock().spare);
        if !spare.is_empty() {
            self.release_if(|_, hold| spare.contains(&hold.number) && hold.tenure != Tenure::Tentative)
                .await;
        }
    }

    /// A statement has locked something that was written at this timestamp, after its snapshot.
    pub fn note_outdated(&self, newest: u64) {
        let mut state = self.state.lock();
        state.outdated = state.outdated.max(Some(newest));
    }

    /// Whether [`Self::take_outdated`] would return a timestamp.
    pub fn is_outdated(&self) -> bool {
        self.state.lock().outdated.is_some()
    }

    /// The timestamp that a snapshot needs in order to show what was locked since the last call.
    pub fn take_outdated(&self) -> Option<u64> {
        self.state.lock().outdated.take()
    }

    /// What a savepoint keeps for [`Self::release_since`].
    pub fn mark(&self) -> usize {
        self.state.lock().next
    }

    /// Releases the locks that were first taken after a mark.
    pub async fn release_since(&self, mark: usize) {
        self.state.lock().spare = 0..0;
        self.release_undone(mark, &BTreeSet::new()).await;
    }

    /// The same within a statement, which keeps its spare locks, and the `kept` ones unless packed.
    pub async fn release_undone(&self, mark: usize, kept: &BTreeSet<Lock>) {
        self.release_ahead().await;
        self.release_packed(None, mark).await;
        self.release_if(|held, hold| hold.number >= mark && !kept.contains(held))
            .await;
    }

    /// Adds those locks to the spare ones instead, if the statement has any.
    pub fn make_spare(&self, mark: usize, kept: &BTreeSet<Lock>) {
        let State { held, spare, .. } = &mut *self.state.lock();
        if spare.start < spare.end {
            for (lock, hold) in held {
                if hold.number >= mark && !kept.contains(lock) {
                    hold.number = spare.start;
                }
            }
        }
    }

    /// Makes all locks spare that the client has not asked for, so that any wait gives them up.
    pub fn give_way(&self) {
        self.state
            .lock()
            .spare_if(|_, hold| hold.tenure != Tenure::Promised);
    }

    /// Its further locks come before those of earlier writes, for which the commit may wait.
    pub(super) fn note_overtaking(&self) {
        let state = &mut *self.state.lock();
        state.overtaking.get_or_insert(state.next);
    }

    /// Makes those on rows spare, before a commit that enforces them, and can restart instead.
    pub fn give_way_to_commit(&self) {
        let state = &mut *self.state.lock();
        if let Some(mark) = state.overtaking.take() {
            state.spare_if(|lock, hold| hold.number >= mark && keys::index_of(&lock.key.0).is_some());
            let stays = |(lock, hold): (&Lock, &Hold)| {
                hold.number >= mark
                    && keys::index_of(&lock.key.0).is_none()
                    && lock.mode != LockMode::RowShare
            };
            state.overtaking = state.held.iter().any(stays).then_some(mark);
        }
    }

    /// Whether it then still has a table or an advisory lock that has overtaken a write.
    pub fn is_overtaking(&self) -> bool {
        self.state.lock().overtaking.is_some()
    }

    /// Releases those of these locks that were first taken after a mark.
    pub async fn release(&self, locks: &[Lock], mark: usize) {
        self.release_packed(Some(locks), mark).await;
        let locks: BTreeSet<&Lock> = locks.iter().collect();
        self.release_if(|held, hold| hold.number >= mark && locks.contains(held))
            .await;
    }

    /// The same, except for those that the client has asked for.
    pub async fn release_unpromised(&self, locks: &[Lock], mark: usize) {
        let unpromised = locks.iter().filter(|held| !self.has_for(held, Tenure::Promised));
        let unpromised: Vec<Lock> = unpromised.cloned().collect();
        self.release(&unpromised, mark).await;
    }

    /// A lock that may have yielded has to be taken anew before it can be promised.
    async fn release_yielding(&self, locks: &[Lock]) {
        let yielding: Vec<Lock> = {
            let held = &self.state.lock().held;
            let yields = |wanted: &&Lock| {
                held.get(wanted)
                    .is_some_and(|hold| hold.tenure <= Tenure::Yielding)
            };
            locks.iter().filter(yields).cloned().collect()
        };
        if !yielding.is_empty() {
            self.release(&yielding, 0).await;
        }
    }

    async fn release_if(&self, is_released: impl Fn(&Lock, Hold) -> bool) {
        let (locker, released) = {
            let mut state = self.state.lock();
            let mut released = Vec::new();
            state.held.retain(|held, hold| {
                let ends = is_released(held, *hold);
                released.extend(ends.then(|| held.clone()));
                !ends
            });
            (state.locker.clone(), released)
        };
        if let Some(locker) = locker.filter(|_| !released.is_empty()) {
            locker.unlock(released).await;
        }
    }

    /// Releases all locks. Later requests of this node find them free. It keeps its locker, whose
    /// repeated release would end the locks of a new one with the same name.
    pub async fn release_all(&self) {
        let packed = {
            let mut state = self.state.lock();
            if state.is_unused() {
                return;
            }
            std::mem::take(&mut state.bulk)
        };
        for bulk in packed {
            bulk.locker.unlock_all().await;
        }
        if let Some(locker) = self.forget_all() {
            locker.unlock_all().await;
        }
    }

    /// Releases all locks in the background.
    pub fn abandon(&self) {
        self.forget_all();
        self.state.lock().locker = None;
    }

    fn forget_all(&self) -> Option<Arc<dyn Locker>> {
        let mut state = self.state.lock();
        state.held.clear();
        state.overtaking = None;
        state.bulk.clear();
        state.memory = None;
        state.unconfirmed.clear();
        state.ahead.clear();
        state.stray.clear();
        state.locker.clone()
    }

    /// The options with which a commit passes these locks.
    pub fn commit_options(&self) -> CommitOptions {
        CommitOptions {
            locker: self.state.lock().locker.clone(),
            observer: self.observer.clone(),
            ..CommitOptions::default()
        }
    }

    /// Lets the commit of a transaction pass these locks.
    pub fn prepare_commit(&self, txn: &dyn Transaction) {
        if let Some(validation) = txn.validation() {
            validation.set_commit_options(self.commit_options());
        }
    }
}

/// The error of a wait that has lasted for `lock_timeout`.
pub fn lock_timeout() -> SqlError {
    SqlError::new(
        state::LOCK_NOT_AVAILABLE,
        "canceling statement due to lock timeout",
    )
}

//! The locks that a transaction or a session holds at the owners of their keys (R23).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{CommitOptions, LockWatch, Locker, Observer, Store, Transaction, likeliest_key};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{Context, SqlError, SqlResult};
use meridian_types::{Grant, KeyRange, Lock, LockOutcome, LockRequest, LockWait, LockerId};
use parking_lot::Mutex;

/// How securely a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tenure {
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
    /// What `txid_current` returns. Like the locks, it is the same in all runs.
    pub(crate) transaction_id: OnceLock<i64>,
}

#[derive(Default)]
struct State {
    /// Made for the first request.
    locker: Option<Arc<dyn Locker>>,
    held: BTreeMap<Lock, Hold>,
    next: usize,
    outdated: Option<u64>,
    /// The numbers of the locks that earlier attempts of the running statement have taken. Those
    /// that the present one asks for get a new number.
    spare: Range<usize>,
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

impl State {
    /// Whether it holds a lock that is requested.
    fn claim(&mut self, wanted: &Lock, tenure: Tenure) -> bool {
        let Some(hold) = self.held.get_mut(wanted) else {
            return false;
        };
        if self.spare.contains(&hold.number) {
            hold.number = self.spare.end;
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
            transaction_id: OnceLock::new(),
        }
    }

    /// The session to which they belong.
    pub fn session(&self) -> u64 {
        self.id.session
    }

    /// Whether it holds this lock.
    pub fn has(&self, wanted: &Lock) -> bool {
        self.state.lock().held.contains_key(wanted)
    }

    /// Whether it holds this lock securely enough for a request with this tenure.
    pub(crate) fn has_for(&self, wanted: &Lock, tenure: Tenure) -> bool {
        self.state
            .lock()
            .held
            .get(wanted)
            .is_some_and(|hold| hold.serves(tenure))
    }

    /// Whether it holds a lock that the client has asked for.
    pub fn has_promised(&self) -> bool {
        let state = self.state.lock();
        state.held.values().any(|hold| hold.tenure == Tenure::Promised)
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
        let is_certain = self
            .state
            .lock()
            .locker
            .as_ref()
            .is_none_or(|locker| locker.is_certain());
        if is_certain { Ok(()) } else { self.confirm().await }
    }

    /// The same, but it always asks the owners of promised locks.
    pub async fn confirm(&self) -> SqlResult<()> {
        let locker = self.state.lock().locker.clone();
        match locker {
            Some(locker) => locker.confirm().await,
            None => Ok(()),
        }
    }

    /// How many locks it holds.
    pub fn count(&self) -> usize {
        self.state.lock().held.len()
    }

    /// Whether it holds a lock that a statement uses.
    pub(crate) fn claim(&self, wanted: &Lock, tenure: Tenure) -> bool {
        self.state.lock().claim(wanted, tenure)
    }

    /// A statement runs again. It keeps the locks since this mark, which it may no longer need.
    pub fn restart_statement(&self, mark: usize) {
        let state = &mut *self.state.lock();
        state.spare = mark..state.next;
        state.next += 1;
    }

    /// Releases those that its last attempt has not asked for.
    pub async fn release_spare(&self) {
        let spare = std::mem::take(&mut self.state.lock().spare);
        if !spare.is_empty() {
            self.release_if(|_, hold| spare.contains(&hold.number)).await;
        }
    }

    /// Takes locks. Sends nothing if it holds all of them. `None`: the cluster has no locks.
    pub async fn take(
        &self,
        mut locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Option<Grant>> {
        let may_skip = matches!(waiting.wait, LockWait::Never { .. });
        let tenure = waiting.tenure;
        let is_promised = tenure == Tenure::Promised;
        if is_promised {
            self.release_yielding(&locks).await;
        }
        let locker = {
            let mut state = self.state.lock();
            if !may_skip {
                let mut seen = BTreeSet::new();
                locks.retain(|wanted| !state.claim(wanted, tenure) && seen.insert(wanted.clone()));
            }
            if locks.is_empty() {
                return Ok(Some(Grant::default()));
            }
            if state.locker.is_none() {
                state.locker = self.store.locker(self.id);
            }
            state.locker.clone()
        };
        let Some(locker) = locker else { return Ok(None) };
        let request = LockRequest {
            locks: locks.clone(),
            watched,
            wait: waiting.wait,
            is_firm: tenure >= Tenure::Firm,
        };
        let timeout = async {
            match waiting.timeout_ms {
                millis @ 1.. if !may_skip => self.store.sleep(millis).await,
                _ => std::future::pending().await,
            }
        };
        let watch = LockWatch::new(self.observer.as_deref());
        let outcome = match select(
            watch.lock(&*locker, request, is_promised, waiting.timeout_ms),
            pin!(timeout),
        )
        .await
        {
            Either::Left((outcome, _)) => outcome?,
            Either::Right(_) => {
                watch.blame(likeliest_key(&locks));
                return Err(lock_timeout());
            }
        };
        drop(watch);
        let grant = match outcome {
            LockOutcome::Granted(grant) => grant,
            LockOutcome::Deadlock { cycle } => return Err(deadlock(&cycle)),
            // The transaction has seen a cluster version with locks.
            LockOutcome::Unsupported if is_promised => return Err(Refusal::UnknownVersion.error()),
            LockOutcome::Unsupported => return Ok(None),
        };
        if may_skip {
            locks = grant
                .taken
                .iter()
                .filter_map(|at| locks.get(*at))
                .cloned()
                .collect();
        }
        let state = &mut *self.state.lock();
        for taken in locks {
            if !state.claim(&taken, tenure) {
                let number = state.next;
                state.held.entry(taken).or_insert(Hold { number, tenure }).tenure = tenure;
            }
        }
        state.next += 1;
        Ok(Some(grant))
    }

    /// A statement has locked something that was written at this timestamp, after its snapshot.
    pub fn note_outdated(&self, newest: u64) {
        let mut state = self.state.lock();
        state.outdated = state.outdated.max(Some(newest));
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
        self.release_if(|_, hold| hold.number >= mark).await;
    }

    /// Releases those of these locks that were first taken after a mark.
    pub async fn release(&self, locks: &[Lock], mark: usize) {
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
                    .is_some_and(|hold| hold.tenure == Tenure::Yielding)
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

    /// Releases all locks. Others can take them when this returns.
    pub async fn release_all(&self) {
        if let Some(locker) = self.take_locker() {
            locker.unlock_all().await;
        }
    }

    /// Releases all locks in the background.
    pub fn abandon(&self) {
        self.take_locker();
    }

    fn take_locker(&self) -> Option<Arc<dyn Locker>> {
        let mut state = self.state.lock();
        state.held.clear();
        state.locker.take()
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

pub(crate) fn lock_timeout() -> SqlError {
    SqlError::new(
        state::LOCK_NOT_AVAILABLE,
        "canceling statement due to lock timeout",
    )
}

fn deadlock(cycle: &[u64]) -> SqlError {
    let edges = cycle.iter().zip(cycle.iter().cycle().skip(1));
    let lines: Vec<String> = edges
        .map(|(waiter, holder)| {
            let (waiter, holder) = (backend_pid(*waiter), backend_pid(*holder));
            format!("Process {waiter} waits for a lock; blocked by process {holder}.")
        })
        .collect();
    SqlError::new(state::DEADLOCK_DETECTED, "deadlock detected")
        .detail(lines.join("\n"))
        .hint("Run the transaction again. Transactions that lock rows in the same order do not deadlock.")
}

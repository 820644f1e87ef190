//! The locks of one range, and the queues for them (R23, R24).
//!
//! ```text
//! apply ──free──> held ──release, commit, or silence for a lease──> the next in the queue
//!   └──> a place in the queue ──> held; the wait is in `take_ended`, and the request is applied again
//!             └── closes a cycle ──> Deadlock
//! ```
//! Conflict checks never rely on a lock, so the table may be lost at any time, and a full table
//! grants without recording. A holder that must know of that asks for a confirmation (R23a).
//!
//! On a mirrored key (R36), only table locks are asked for. The renewal of any but a weak one is a
//! *copy* of what the key's owner has granted. Copies may overlap, and hold up no write.
//!
//! A [bystander](LockerId::bystander) waits only for the holders that came before it (R23c). Its
//! grant is noted so that its repeated request is done, but it never joins the holders of the key.
//!
//! The table has no clock: call [`LockTable::advance`] before anything else in a step.

mod bulk;
mod commits;
mod confirmations;
mod deadlock;
mod holders;
mod listing;
mod mirrors;
mod queues;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_types::{
    Grant, Key, KeySet, LOCK_LEASE, Lock, LockMode, LockWait, LockerId, PackedLocks, Timestamp, is_table_key,
};

pub use commits::CommitKeys;
pub use mirrors::{Reach, is_version_key};
pub use queues::OVERTAKEN_FOR;
pub use turns::{LONGEST_TURN_WAIT, MAX_TURN_KEYS};

use confirmations::Grace;
use holders::Holders;
use queues::{Requester, Wait};

/// The memory overhead of a lock or a queue entry.
const LOCK_OVERHEAD_BYTES: usize = 400;
/// A locker with more locks leaves a quarter of the table to the others.
const MANY_LOCKS: usize = 1_024;
/// Each request of a locker looks at all of its waits. A client has one at a time.
const MAX_WAITS: usize = 16;

/// What a locker asks of one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockerRequest {
    /// The locker. Its session is not 0.
    pub locker: LockerId,
    /// What to do with the locks.
    pub action: LockAction,
    /// The locks.
    pub locks: Vec<Lock>,
    /// Those that it takes never yield.
    pub is_firm: bool,
}

/// See [`LockerRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockAction {
    /// Takes the locks.
    Take(LockWait),
    /// Takes those again that were lost, unless another session has them. [`Grant::taken`] names
    /// those that it has skipped. For a bulk locker, [`Grant::newest`] is the
    /// [digest](PackedLocks::digest) of all its locks.
    Renew,
    /// Keeps those that the locker has held without a gap. [`Grant::taken`] names the others.
    Confirm,
    /// Ends the locks and the waits for them; all of the locker if none is named.
    Release,
    /// Only in a handover: the key of its one lock is an encoded page of packed locks.
    Adopt,
}

/// What became of a [`LockerRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockStep {
    /// It is done. The table does not know [`Grant::newest`].
    Done(Grant),
    /// It waits. When that wait is granted, apply the request again.
    Queued(WaitId),
    /// It has to wait, but there is no memory for a queue entry.
    Full,
    /// It would close this cycle of sessions, which begins with its own.
    Deadlock(Vec<u64>),
}

/// Numbers the waits of a table in the order of their arrival.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitId(u64);

/// A change of the table, for the checks of the simulation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockEvent {
    /// The holder or waiter.
    pub locker: LockerId,
    /// Its lock.
    pub lock: Lock,
    /// What happened.
    pub change: LockChange,
}

/// See [`LockEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockChange {
    /// It is queued.
    Queued,
    /// It has left the queue without the lock.
    Left,
    /// It holds the lock.
    Granted {
        /// The lock never yields.
        is_firm: bool,
        /// It was entitled to pass earlier waiters.
        is_ahead: bool,
    },
    /// The lock has let a request or a commit pass.
    Yielded,
    /// It does not hold the lock any more.
    Released,
    /// Its wait closes this cycle of sessions.
    Deadlock(Vec<u64>),
}

/// What one locker has in the table.
#[derive(Debug, Default)]
struct Locker {
    held: BTreeSet<Lock>,
    waits: Vec<WaitId>,
    expires: Duration,
    /// How many bytes it has packed while the range was full.
    overdraft: usize,
}

/// The locks of one range. Times count from any fixed moment.
///
/// Invariants: `holders` and `lockers` name the same locks, except for those of bystanders, and
/// `queues`, `waits` and `lockers` the same waits. No entry of a map is empty. Between calls,
/// `changed` is empty and no wait can be granted.
#[derive(Debug, Default)]
pub struct LockTable {
    holders: BTreeMap<Key, Holders>,
    queues: BTreeMap<Key, BTreeSet<(WaitId, LockMode)>>,
    waits: BTreeMap<WaitId, Wait>,
    lockers: BTreeMap<LockerId, Locker>,
    /// The locks of those of them that are bulk lockers.
    packed: BTreeMap<LockerId, PackedLocks>,
    expiries: BTreeSet<(Duration, LockerId)>,
    /// When something yields that holds up a wait.
    retries: BTreeSet<(Duration, WaitId)>,
    /// The keys whose queues may be able to move.
    changed: BTreeSet<Key>,
    ended: Vec<(WaitId, bool)>,
    events: Option<Vec<LockEvent>>,
    last_wait: WaitId,
    size_bytes: usize,
    limit_bytes: usize,
    /// The keys of the range. `None`: all.
    own: Option<KeySet>,
    grace: Option<Grace>,
    now: Duration,
}

impl LockTable {
    /// An empty table of about `limit_bytes`. With `records_events`, call [`Self::take_events`]
    /// after each step.
    pub fn new(limit_bytes: usize, records_events: bool) -> Self {
        Self {
            limit_bytes,
            events: records_events.then(Vec::new),
            ..Self::default()
        }
    }

    /// The table of a range with these keys.
    #[must_use]
    pub fn of_range(self, keys: KeySet) -> Self {
        Self {
            own: Some(keys),
            ..self
        }
    }

    /// Whether locks on this key are mirrors (R36).
    pub fn is_mirrored(&self, key: &Key) -> bool {
        self.own.as_ref().is_some_and(|own| !own.contains(&key.0))
    }

    /// Whether nothing is held or waited for, and no holder of a predecessor is expected.
    pub fn is_empty(&self) -> bool {
        self.lockers.is_empty() && self.grace.is_none()
    }

    /// Whether it may have granted locks without recording them. That begins near half the limit.
    pub fn is_short_of_memory(&self) -> bool {
        self.size_bytes > self.limit_bytes / 3 || !self.has_room_to_pack()
    }

    /// About how many bytes are in use. Packed locks have a limit of their own.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes + self.packed_bytes()
    }

    /// Sets the time: silent lockers lose everything, and locks yield.
    pub fn advance(&mut self, now: Duration) {
        self.now = self.now.max(now);
        self.grace.take_if(|grace| grace.ends <= self.now);
        while let Some(&(_, locker)) = self.expiries.first().filter(|(at, _)| *at <= self.now) {
            self.end_waits_behind_turn(locker);
            self.remove_locker(locker);
        }
        self.note_retries();
        self.move_queues();
    }

    /// When [`Self::advance`] has something to do.
    pub fn next_due(&self) -> Option<Duration> {
        let expiry = self.expiries.first().map(|(at, _)| *at);
        let retry = self.retries.first().map(|(at, _)| *at);
        expiry.into_iter().chain(retry).min()
    }

    /// Carries out a request, which also renews the lease of its locker. `written` gives the newest
    /// write of a key.
    pub fn apply(&mut self, request: &LockerRequest, written: impl Fn(&Key) -> Timestamp) -> LockStep {
        let (locker, locks) = (request.locker, &request.locks);
        let mut requester = Requester {
            locker,
            is_patient: true,
            is_firm: request.is_firm || locker.is_bulk(),
            since: self.now,
            goes_ahead: locker.is_bystander(),
        };
        let mut step = LockStep::Done(Grant::default());
        match request.action {
            LockAction::Take(LockWait::Never {
                wanted,
                unchanged_since,
            }) => {
                let newer =
                    |key: &Key| unchanged_since.and_then(|since| Some(written(key)).filter(|at| *at > since));
                let mut grant = self.take_free(requester, locks, wanted, false, newer);
                if locker.is_bulk() && grant.newest_skipped == Timestamp::ZERO && self.is_crowded() {
                    grant.newest_skipped = Grant::CROWDED;
                }
                step = LockStep::Done(grant);
            }
            LockAction::Take(wait) => {
                requester.is_patient = wait == LockWait::Patiently || locker.is_bystander();
                let chunk_len = if wait == LockWait::Together {
                    locks.len().max(1)
                } else {
                    1
                };
                let mut parts = locks.chunks(chunk_len);
                step = parts.find_map(|part| self.take(requester, part)).unwrap_or(step);
                if matches!(step, LockStep::Queued(_)) && !requester.is_patient {
                    // Their timers start now, or the request would wait a second for each key.
                    for lock in parts.flatten() {
                        if !self.holds(locker, lock) {
                            self.meet_holders(locker, lock);
                        }
                    }
                }
            }
            LockAction::Renew => {
                requester.goes_ahead = true;
                let held = self
                    .take_free(requester, locks, locks.len(), true, |_| None)
                    .taken;
                let skipped = (0..locks.len()).filter(|at| held.binary_search(at).is_err());
                step = LockStep::Done(Grant {
                    taken: skipped.collect(),
                    newest: Timestamp(self.packed.get(&locker).map_or(0, PackedLocks::digest)),
                    ..Grant::default()
                });
            }
            LockAction::Confirm => step = LockStep::Done(self.confirm(requester, locks)),
            LockAction::Release if locks.is_empty() => self.remove_locker(locker),
            LockAction::Release => self.release(locker, locks),
            LockAction::Adopt => self.adopt(request),
        }
        self.expire_after(locker, LOCK_LEASE);
        self.move_queues();
        step
    }

    /// R23e: whether the request only prolongs locks that a lasting locker holds.
    pub fn only_prolongs(&self, request: &LockerRequest) -> bool {
        request.action == LockAction::Renew
            && request.locker.lasting_number().is_some()
            && request.locks.iter().all(|lock| self.holds(request.locker, lock))
    }

    /// Ends all locks and waits of a locker.
    pub fn release_all(&mut self, locker: LockerId) {
        self.remove_locker(locker);
        self.move_queues();
    }

    /// Loses everything. All waits end without their locks.
    pub fn clear(&mut self) {
        let mut ended = std::mem::take(&mut self.ended);
        ended.extend(self.waits.keys().map(|id| (*id, false)));
        *self = Self {
            ended,
            events: self.events.take(),
            last_wait: self.last_wait,
            limit_bytes: self.limit_bytes,
            own: self.own.take(),
            now: self.now,
            ..Self::default()
        };
    }

    /// The waits that have ended since the last call, and whether each has got its locks.
    pub fn take_ended(&mut self) -> Vec<(WaitId, bool)> {
        std::mem::take(&mut self.ended)
    }

    /// The changes since the last call, if they are recorded.
    pub fn take_events(&mut self) -> Vec<LockEvent> {
        self.events.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Takes the first `wanted` locks that are free, except where `newer` names a write.
    fn take_free(
        &mut self,
        requester: Requester,
        locks: &[Lock],
        wanted: usize,
        is_renewal: bool,
        newer: impl Fn(&Key) -> Option<Timestamp>,
    ) -> Grant {
        let mut grant = Grant::default();
        for (position, lock) in locks.iter().enumerate() {
            if grant.taken.len() >= wanted {
                break;
            }
            if !self.holds(requester.locker, lock) {
                let one = std::slice::from_ref(lock);
                let requester = self.as_upgrade(requester, one);
                let is_blocked = match is_renewal && self.is_copy(lock) {
                    // The release of the last holder may reach a mirror after the next one's copy.
                    true => self.meets_weak(requester.locker, lock),
                    false => self.blocked_until(WaitId::NEW, requester, lock).is_some(),
                };
                if is_blocked {
                    continue;
                }
                if let Some(at) = newer(&lock.key) {
                    grant.newest_skipped = grant.newest_skipped.max(at);
                    continue;
                }
                self.hold(requester, lock);
            }
            grant.taken.push(position);
        }
        grant
    }

    fn release(&mut self, locker: LockerId, locks: &[Lock]) {
        let waits = self.lockers.get(&locker).map(|locker| locker.waits.clone());
        for id in waits.unwrap_or_default() {
            if locks.iter().any(|lock| self.is_queued(id, lock)) {
                self.leave(id);
            }
        }
        for lock in locks {
            self.unhold(locker, lock);
        }
    }

    fn remove_locker(&mut self, id: LockerId) {
        let Some(locker) = self.lockers.get(&id) else {
            return;
        };
        let (waits, held) = (locker.waits.clone(), locker.held.clone());
        waits.into_iter().for_each(|wait| self.leave(wait));
        held.iter().for_each(|lock| self.unhold(id, lock));
        self.drop_packed(id);
        self.expire_after(id, Duration::ZERO);
    }

    /// Sets the end of a locker's lease, or forgets the locker if it has nothing.
    fn expire_after(&mut self, id: LockerId, lease: Duration) {
        let Some(locker) = self.lockers.get_mut(&id) else {
            return;
        };
        self.expiries.remove(&(locker.expires, id));
        if locker.held.is_empty() && locker.waits.is_empty() && !self.packed.contains_key(&id) {
            self.lockers.remove(&id);
        } else {
            locker.expires = self.now.saturating_add(lease);
            self.expiries.insert((locker.expires, id));
        }
    }

    fn has_room(&self, locker: LockerId, locks: &[Lock]) -> bool {
        let held = self.lockers.get(&locker).map_or(0, |locker| locker.held.len());
        // Key-value clients choose their lockers freely, and must not crowd out the locks of SQL.
        let is_for_tables = locks.iter().all(|lock| is_table_key(lock.key.as_ref()));
        let quarters = usize::from(held + locks.len() > MANY_LOCKS) + usize::from(!is_for_tables);
        let reserved = quarters * (self.limit_bytes / 4);
        self.size_bytes + locks.iter().map(lock_bytes).sum::<usize>() <= self.limit_bytes - reserved
    }

    fn log(&mut self, locker: LockerId, lock: &Lock, change: LockChange) {
        if let Some(events) = self.events.as_mut().filter(|_| !turns::is_turn(locker)) {
            let lock = lock.clone();
            events.push(LockEvent { locker, lock, change });
        }
    }
}

/// Whether what `other` holds or waits for can hold up `locker`. A turn holds up only turns.
fn obstructs(other: LockerId, locker: LockerId) -> bool {
    match turns::is_turn(other) {
        true => turns::is_turn(locker) && other != locker,
        false => other.session != locker.session && !other.is_bystander(),
    }
}

fn lock_bytes(lock: &Lock) -> usize {
    lock.key.0.len() + LOCK_OVERHEAD_BYTES
}

/// The key of a request is a slice of the whole message, and would keep that alive.
fn copy(lock: &Lock) -> Lock {
    Lock {
        key: Key::from(lock.key.as_ref()),
        mode: lock.mode,
    }
}

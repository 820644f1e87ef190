//! The waits for locks, and the order in which they end.
//!
//! A wait has an entry in the queue of each of its keys, and gets all its locks atomically. An
//! earlier entry for a conflicting mode blocks it, unless
//!
//! - it goes ahead, because the earlier one waits for its session, directly or through others;
//! - it is a new, firm request for a SQL row that it can share with all holders, as in PostgreSQL;
//! - the earlier one has several keys and is younger than [`OVERTAKEN_FOR`]; or
//! - the earlier one is not firm, and the wait is brief and older than [`LOCK_YIELDS_AFTER`].

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, LOCK_YIELDS_AFTER, Lock, LockMode, LockerId, TableKey};

use super::turns::is_turn;
use super::{LockChange, LockStep, LockTable, MAX_WAITS, WaitId, copy, lock_bytes, obstructs};

/// A wait for several keys keeps later requests from those that are free only after this time. In
/// strict order, 256 clients on 100 keys committed 0.7 times as much.
pub const OVERTAKEN_FOR: Duration = Duration::from_millis(200);

impl WaitId {
    /// Stands for a request that is not queued yet, and so comes after all that are.
    pub(super) const NEW: Self = Self(u64::MAX);

    /// Not after any entry of this wait in a queue, and after those of earlier waits.
    pub(super) fn first_entry(self) -> (Self, LockMode) {
        (self, LockMode::AccessShare)
    }
}

/// A locker, and how it asks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    pub(super) locker: LockerId,
    /// No lock yields to it.
    pub(super) is_patient: bool,
    pub(super) is_firm: bool,
    pub(super) since: Duration,
    /// Only holders hold it up.
    pub(super) goes_ahead: bool,
}

#[derive(Debug)]
pub(super) struct Wait {
    pub(super) requester: Requester,
    /// Sorted, and each once.
    pub(super) locks: Vec<Lock>,
    /// For a turn: how long it lasts once it is granted.
    pub(super) turn: Option<Duration>,
    /// Its time in `retries`, or `Duration::MAX`.
    retry: Duration,
}

impl Wait {
    fn is_overtaken(&self, now: Duration) -> bool {
        self.locks.len() > 1 && now < self.requester.since.saturating_add(OVERTAKEN_FOR)
    }
}

/// Whether a lock is on a SQL row or its guard key, in one of PostgreSQL's shareable modes.
fn is_shareable_row_lock(lock: &Lock) -> bool {
    use LockMode::{ForKeyShare, ForNoKeyUpdate, ForShare, RowShare};
    matches!(lock.mode, RowShare | ForKeyShare | ForShare | ForNoKeyUpdate)
        && TableKey::parse(lock.key.as_ref()).is_some_and(|key| !key.is_control())
}

impl LockTable {
    /// Takes these locks atomically. `None` if the locker has them now.
    pub(super) fn take(&mut self, requester: Requester, locks: &[Lock]) -> Option<LockStep> {
        let locker = requester.locker;
        let missing = locks.iter().filter(|lock| !self.holds(locker, lock));
        let mut missing: Vec<Lock> = missing.cloned().collect();
        missing.sort_unstable();
        missing.dedup();
        if let Some(id) = self.same_wait(requester, &missing) {
            return Some(LockStep::Queued(id));
        }
        let requester = self.as_upgrade(requester, &missing);
        let Some(until) = self.all_blocked_until(WaitId::NEW, requester, &missing) else {
            missing.iter().for_each(|lock| self.hold(requester, lock));
            return None;
        };
        let Some(id) = self.enqueue(requester, &missing, None) else {
            return Some(LockStep::Full);
        };
        self.retry_at(id, until);
        let Some(cycle) = self.resolve_cycles(id) else {
            return Some(LockStep::Queued(id));
        };
        if let Some(lock) = missing.first() {
            self.log(locker, lock, LockChange::Deadlock(cycle.clone()));
        }
        self.leave(id);
        Some(LockStep::Deadlock(cycle))
    }

    /// The wait of a repeated request.
    fn same_wait(&self, requester: Requester, locks: &[Lock]) -> Option<WaitId> {
        let is_same = |wait: &Wait| wait.locks == locks && wait.requester.is_patient == requester.is_patient;
        let mut waits = self.lockers.get(&requester.locker)?.waits.iter().copied();
        waits.find(|id| self.waits.get(id).is_some_and(is_same))
    }

    /// Lets the requester go ahead if one of the waiters for these keys waits for its session, or
    /// if it only joins the holders of rows.
    pub(super) fn as_upgrade(&self, mut requester: Requester, locks: &[Lock]) -> Requester {
        requester.goes_ahead |= locks.iter().any(|Lock { key, .. }| {
            let (Some(queue), Some(holders)) = (self.queues.get(key), self.holders.get(key)) else {
                return false;
            };
            let is_awaited = |held: LockMode| {
                let entries = queue.iter().filter(|(_, mode)| mode.conflicts_with(held));
                let mut waits = entries.filter_map(|(id, _)| self.waits.get(id));
                waits.any(|wait| obstructs(wait.requester.locker, requester.locker))
            };
            holders.modes_of(requester.locker.session).any(is_awaited)
        });
        let locker = requester.locker;
        requester.goes_ahead |=
            requester.is_firm && locks.iter().all(|lock| self.joins_holders(locker, lock));
        requester
    }

    /// Whether an awaited row has holders, none of which conflicts with this lock.
    fn joins_holders(&self, locker: LockerId, lock: &Lock) -> bool {
        if !self.queues.contains_key(&lock.key) || !is_shareable_row_lock(lock) {
            return false;
        }
        let holders = self.holders.get(&lock.key).into_iter();
        let mut others = holders
            .flat_map(|holders| holders.of(|_| true))
            .filter(|(_, hold)| obstructs(hold.locker, locker))
            .peekable();
        others.peek().is_some() && others.all(|(mode, _)| !mode.conflicts_with(lock.mode))
    }

    /// Until when the lock is held up at least, if nothing is released; `None` if it is free.
    pub(super) fn blocked_until(
        &mut self,
        id: WaitId,
        requester: Requester,
        lock: &Lock,
    ) -> Option<Duration> {
        let now = self.now;
        if self.meets_packed(requester.locker, lock) {
            return Some(Duration::MAX);
        }
        if let Some(holders) = self.holders.get(&lock.key)
            && !is_broken(Rule::LockExclusion)
        {
            let until = match requester.is_patient {
                true => (holders.of(|mode| mode.conflicts_with(lock.mode)))
                    .any(|(_, hold)| hold.blocks(id, requester.locker))
                    .then_some(Duration::MAX),
                false => self.meet_holders(requester.locker, lock),
            };
            if until.is_some_and(|until| until > now) {
                return until;
            }
        }
        if requester.goes_ahead || is_broken(Rule::LockQueue) {
            return None;
        }
        self.waiters_between(WaitId::default(), id, requester.locker, lock)
            .filter(|earlier| !earlier.is_overtaken(now))
            .map(
                |earlier| match requester.is_patient || earlier.requester.is_firm {
                    true => Duration::MAX,
                    false => requester.since.saturating_add(LOCK_YIELDS_AFTER),
                },
            )
            .find(|until| *until > now)
    }

    /// Looks at all locks, so that the holders of all of them begin to yield at the same time.
    fn all_blocked_until(&mut self, id: WaitId, requester: Requester, locks: &[Lock]) -> Option<Duration> {
        let blocked = locks
            .iter()
            .filter_map(|lock| self.blocked_until(id, requester, lock));
        blocked.max()
    }

    /// The waits of others, from `first` to before `end`, that conflict with the lock.
    pub(super) fn waiters_between(
        &self,
        first: WaitId,
        end: WaitId,
        locker: LockerId,
        lock: &Lock,
    ) -> impl DoubleEndedIterator<Item = &Wait> {
        let queue = self.queues.get(&lock.key).filter(|_| first < end);
        queue
            .into_iter()
            .flat_map(move |queue| queue.range(first.first_entry()..end.first_entry()))
            .filter(|(_, mode)| mode.conflicts_with(lock.mode))
            .filter_map(|(id, _)| self.waits.get(id))
            .filter(move |wait| obstructs(wait.requester.locker, locker))
    }

    /// Whether one of the exceptions from the order of arrival applies.
    pub(super) fn may_pass_waiters(&self, requester: Requester, key: &Key) -> bool {
        let has_waited = requester.since.saturating_add(LOCK_YIELDS_AFTER) <= self.now;
        let entries = self.queues.get(key).into_iter().flatten();
        let mut waits = entries.filter_map(|(id, _)| self.waits.get(id));
        requester.goes_ahead
            || (has_waited && !requester.is_patient)
            || waits.any(|wait| wait.is_overtaken(self.now))
    }

    pub(super) fn is_queued(&self, id: WaitId, lock: &Lock) -> bool {
        let queue = self.queues.get(&lock.key);
        queue.is_some_and(|queue| queue.contains(&(id, lock.mode)))
    }

    /// Adds a wait for these sorted locks, if there is room.
    pub(super) fn enqueue(
        &mut self,
        requester: Requester,
        locks: &[Lock],
        turn: Option<Duration>,
    ) -> Option<WaitId> {
        let waits = self
            .lockers
            .get(&requester.locker)
            .map(|locker| locker.waits.len());
        if waits.is_some_and(|waits| waits >= MAX_WAITS) || !self.has_room(requester.locker, locks) {
            return None;
        }
        let locks: Vec<Lock> = locks.iter().map(copy).collect();
        locks.iter().for_each(|lock| self.unpack(&lock.key));
        self.last_wait.0 += 1;
        let id = self.last_wait;
        for lock in &locks {
            self.size_bytes += lock_bytes(lock);
            self.queues
                .entry(lock.key.clone())
                .or_default()
                .insert((id, lock.mode));
            self.log(requester.locker, lock, LockChange::Queued);
        }
        self.lockers.entry(requester.locker).or_default().waits.push(id);
        let wait = Wait {
            requester,
            locks,
            turn,
            retry: Duration::MAX,
        };
        self.waits.insert(id, wait);
        Some(id)
    }

    /// Ends a wait without its locks.
    pub(super) fn leave(&mut self, id: WaitId) {
        let Some(wait) = self.dequeue(id, false) else {
            return;
        };
        for lock in &wait.locks {
            self.note_key(&lock.key);
            self.log(wait.requester.locker, lock, LockChange::Left);
        }
    }

    fn dequeue(&mut self, id: WaitId, is_granted: bool) -> Option<Wait> {
        let wait = self.waits.remove(&id)?;
        self.retries.remove(&(wait.retry, id));
        for lock in &wait.locks {
            self.size_bytes -= lock_bytes(lock);
            if let Some(queue) = self.queues.get_mut(&lock.key) {
                queue.remove(&(id, lock.mode));
                if queue.is_empty() {
                    self.queues.remove(&lock.key);
                }
            }
        }
        if let Some(locker) = self.lockers.get_mut(&wait.requester.locker) {
            locker.waits.retain(|other| *other != id);
        }
        self.ended.push((id, is_granted));
        Some(wait)
    }

    /// Looks at the queues of a wait again at that time at the latest. The time is never postponed,
    /// because later waits of the same kind rely on it.
    pub(super) fn retry_at(&mut self, id: WaitId, at: Duration) {
        if let Some(wait) = self.waits.get_mut(&id).filter(|wait| at < wait.retry) {
            self.retries.remove(&(wait.retry, id));
            self.retries.insert((at, id));
            wait.retry = at;
        }
    }

    /// Notes the keys of the waits whose time to retry has come.
    pub(super) fn note_retries(&mut self) {
        while let Some(&(_, id)) = self.retries.first().filter(|(at, _)| *at <= self.now) {
            self.retries.pop_first();
            if let Some(wait) = self.waits.get_mut(&id) {
                wait.retry = Duration::MAX;
            }
            self.note_keys_of(id);
        }
    }

    /// The queue of the key may be able to move.
    pub(super) fn note_key(&mut self, key: &Key) {
        if let Some((key, _)) = self.queues.get_key_value(key) {
            self.changed.insert(key.clone());
        }
    }

    pub(super) fn note_keys_of(&mut self, id: WaitId) {
        let locks = self.waits.get(&id).into_iter().flat_map(|wait| &wait.locks);
        self.changed.extend(locks.map(|lock| lock.key.clone()));
    }

    /// Grants every wait that can be granted.
    pub(super) fn move_queues(&mut self) {
        // No grant frees another wait, so one with many keys is tried once.
        let mut tried = BTreeSet::new();
        while let Some(key) = self.changed.pop_first() {
            self.move_queue(&key, &mut tried);
        }
    }

    fn move_queue(&mut self, key: &Key, tried: &mut BTreeSet<WaitId>) {
        let mut entries: Vec<_> = self.queues.get(key).into_iter().flatten().copied().collect();
        if is_broken(Rule::LockQueue) {
            entries.reverse();
        }
        // What holds up a wait also holds up all later ones of its kind.
        let mut blocked = Vec::new();
        for (id, mode) in entries {
            let Some(requester) = self.waits.get(&id).map(|wait| wait.requester) else {
                continue;
            };
            let kind = (mode, requester.is_patient, is_turn(requester.locker));
            if blocked.contains(&kind) && !requester.goes_ahead {
                continue;
            }
            let key = key.clone();
            if let Some(until) = self.blocked_until(id, requester, &Lock { key, mode }) {
                blocked.extend((!requester.locker.is_bystander()).then_some(kind));
                self.retry_at(id, until);
            } else if tried.insert(id) {
                self.try_grant(id);
            }
        }
    }

    pub(super) fn try_grant(&mut self, id: WaitId) {
        let Some(wait) = self.waits.get(&id) else {
            return;
        };
        let (requester, locks, turn) = (wait.requester, wait.locks.clone(), wait.turn);
        if let Some(until) = self.all_blocked_until(id, requester, &locks) {
            return self.retry_at(id, until);
        }
        self.dequeue(id, true);
        // The locks take the memory of the queue entries.
        locks.into_iter().for_each(|lock| self.record(requester, lock));
        if let Some(length) = turn {
            self.expire_after(requester.locker, length);
        }
    }
}

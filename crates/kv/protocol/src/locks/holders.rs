//! The locks that are held on a key, and when they yield.

use std::time::Duration;

use meridian_types::{Key, LOCK_YIELDS_AFTER, Lock, LockMode, LockerId};

use super::queues::Requester;
use super::{LockChange, LockTable, WaitId, copy, lock_bytes, obstructs};

/// A lock that is held.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) locker: LockerId,
    pub(super) is_firm: bool,
    /// `Duration::MAX` until a brief wait or a commit has met it.
    yields_at: Duration,
    /// The newest wait of the table at its grant.
    pub(super) after: WaitId,
}

impl Hold {
    /// Whether it holds up this wait of a locker, if their modes conflict.
    pub(super) fn blocks(&self, id: WaitId, locker: LockerId) -> bool {
        obstructs(self.locker, locker) && (!locker.is_bystander() || self.is_firm && self.after < id)
    }

    /// A brief wait or a commit meets the lock. Returns when it yields.
    pub(super) fn meet(&mut self, now: Duration) -> Duration {
        if !self.is_firm {
            self.yields_at = self.yields_at.min(now.saturating_add(LOCK_YIELDS_AFTER));
        }
        self.yields_at
    }

    pub(super) fn has_yielded(&self, now: Duration) -> bool {
        self.yields_at <= now
    }
}

/// The holders of one key, by mode and then in the order of their lockers. A table can have
/// thousands, and a request must not have to look at those of compatible modes.
#[derive(Debug, Default)]
pub(super) struct Holders(Vec<(LockMode, Vec<Hold>)>);

impl Holders {
    /// The holds in the modes that `is_wanted` names.
    pub(super) fn of(&self, is_wanted: impl Fn(LockMode) -> bool) -> impl Iterator<Item = (LockMode, &Hold)> {
        let groups = self.0.iter().filter(move |(mode, _)| is_wanted(*mode));
        groups.flat_map(|(mode, holds)| holds.iter().map(|hold| (*mode, hold)))
    }

    pub(super) fn of_mut(&mut self, is_wanted: impl Fn(LockMode) -> bool) -> impl Iterator<Item = &mut Hold> {
        let groups = self.0.iter_mut().filter(move |(mode, _)| is_wanted(*mode));
        groups.flat_map(|(_, holds)| holds)
    }

    /// The modes in which a session holds the key.
    pub(super) fn modes_of(&self, session: u64) -> impl Iterator<Item = LockMode> {
        let has = move |holds: &[Hold]| {
            holds
                .binary_search_by_key(&session, |hold| hold.locker.session)
                .is_ok()
        };
        self.0
            .iter()
            .filter_map(move |(mode, holds)| has(holds).then_some(*mode))
    }

    fn insert(&mut self, mode: LockMode, hold: Hold) {
        match self.0.iter_mut().find(|(other, _)| *other == mode) {
            Some((_, holds)) => holds.insert(holds.partition_point(|other| other.locker < hold.locker), hold),
            None => {
                // Nearly all keys have one mode.
                self.0.reserve_exact(1);
                self.0.push((mode, vec![hold]));
            }
        }
    }

    fn remove(&mut self, mode: LockMode, locker: LockerId) {
        self.0.retain_mut(|(other, holds)| {
            if *other == mode
                && let Ok(position) = holds.binary_search_by_key(&locker, |hold| hold.locker)
            {
                holds.remove(position);
            }
            !holds.is_empty()
        });
    }
}

impl LockTable {
    pub(super) fn holds(&self, locker: LockerId, lock: &Lock) -> bool {
        if locker.is_bulk() {
            return self.packed.get(&locker).is_some_and(|locks| locks.contains(lock));
        }
        let locker = self.lockers.get(&locker);
        locker.is_some_and(|locker| locker.held.contains(lock))
    }

    /// Whether the locker would get this lock at once, and that would concern no waiter.
    pub fn is_uncontended(&self, locker: LockerId, lock: &Lock) -> bool {
        let is_held = self.holders.get(&lock.key).is_some_and(|holders| {
            let mut conflicting = holders.of(|mode| mode.conflicts_with(lock.mode));
            conflicting.any(|(_, hold)| obstructs(hold.locker, locker))
        });
        !is_held && !self.queues.contains_key(&lock.key) && !self.meets_packed(locker, lock)
    }

    /// A brief wait meets the holders that conflict with the lock. Returns when the last yields.
    pub(super) fn meet_holders(&mut self, locker: LockerId, lock: &Lock) -> Option<Duration> {
        let now = self.now;
        let holders = self.holders.get_mut(&lock.key)?;
        let conflicting = holders.of_mut(|mode| mode.conflicts_with(lock.mode));
        let others = conflicting.filter(|hold| obstructs(hold.locker, locker));
        others.map(|hold| hold.meet(now)).max()
    }

    /// Records a new lock, if there is room.
    pub(super) fn hold(&mut self, requester: Requester, lock: &Lock) {
        if requester.locker.is_bulk() {
            self.pack(requester, lock);
        } else if self.has_room(requester.locker, std::slice::from_ref(lock)) {
            self.record(requester, copy(lock));
        }
    }

    pub(super) fn record(&mut self, requester: Requester, lock: Lock) {
        let Requester { locker, is_firm, .. } = requester;
        if locker.is_bystander() {
            self.log(locker, &lock, LockChange::Left);
        } else if self.events.is_some() && !self.holds(locker, &lock) {
            self.log_yielded(locker, &lock.key, self.now, |mode| mode.conflicts_with(lock.mode));
            let is_ahead = self.may_pass_waiters(requester, &lock.key);
            self.log(locker, &lock, LockChange::Granted { is_firm, is_ahead });
        }
        if !locker.is_bulk() {
            self.add_holder(locker, lock, is_firm);
        } else if self.packed_of(locker).insert(&lock) && self.queues.contains_key(&lock.key) {
            self.add_holder(locker, copy(&lock), is_firm);
        }
    }

    pub(super) fn add_holder(&mut self, locker: LockerId, lock: Lock, is_firm: bool) {
        if !self.lockers.entry(locker).or_default().held.insert(lock.clone()) {
            return;
        }
        self.size_bytes += lock_bytes(&lock);
        if locker.is_bystander() {
            return;
        }
        let hold = Hold {
            locker,
            is_firm,
            yields_at: Duration::MAX,
            after: self.last_wait,
        };
        // Brief waits have to meet the new lock, or it would never yield to them.
        self.note_key(&lock.key);
        self.holders.entry(lock.key).or_default().insert(lock.mode, hold);
    }

    pub(super) fn unhold(&mut self, id: LockerId, lock: &Lock) {
        let was_packed = id.is_bulk() && self.remove_packed(id, lock);
        if !self
            .lockers
            .get_mut(&id)
            .is_some_and(|locker| locker.held.remove(lock))
        {
            if was_packed {
                self.log(id, lock, LockChange::Released);
            }
            return;
        }
        self.size_bytes -= lock_bytes(lock);
        if let Some(holders) = self.holders.get_mut(&lock.key) {
            holders.remove(lock.mode, id);
            if holders.0.is_empty() {
                self.holders.remove(&lock.key);
            }
        }
        self.note_key(&lock.key);
        self.log(id, lock, LockChange::Released);
    }

    /// Logs the locks in these modes that let `locker` pass at the time `at`.
    pub(super) fn log_yielded(
        &mut self,
        locker: LockerId,
        key: &Key,
        at: Duration,
        is_wanted: impl Fn(LockMode) -> bool,
    ) {
        let Some(holders) = self.holders.get(key).filter(|_| self.events.is_some()) else {
            return;
        };
        let yielded: Vec<(LockerId, LockMode)> = holders
            .of(is_wanted)
            .filter(|(_, hold)| obstructs(hold.locker, locker) && hold.has_yielded(at))
            .map(|(mode, hold)| (hold.locker, mode))
            .collect();
        for (holder, mode) in yielded {
            let key = key.clone();
            self.log(holder, &Lock { key, mode }, LockChange::Yielded);
        }
    }
}

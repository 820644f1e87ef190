//! R23d: the locks of [bulk lockers](LockerId::bulk), which are packed.
//!
//! Invariant: each packed lock on a key with a queue has a copy among the key's holders. So queues,
//! deadlock searches and the listing of waits need not know of packed locks. Only new requests and
//! commits look into them.

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyPage, KeyRange, KeySet, Lock, LockEntry, LockMode, LockerId, PackedLocks};

use super::queues::Requester;
use super::{LockAction, LockChange, LockTable, LockerRequest, obstructs};

/// Packed locks may take this multiple of the memory for the others.
const MEMORY_FACTOR: usize = 8;
/// A full range has a reserve as large as that memory. A locker gets one of so many shares.
const RESERVE_SHARES: usize = 16;

impl LockTable {
    /// The packed locks on a key.
    pub(super) fn packed_on(&self, key: &Key) -> impl Iterator<Item = (LockerId, LockMode)> {
        let sets = self.packed.iter().filter(|_| !is_broken(Rule::PackedLock));
        sets.flat_map(move |(&locker, locks)| locks.modes_of(key).map(move |mode| (locker, mode)))
    }

    /// Whether a packed lock that may have no copy conflicts with this one.
    pub(super) fn meets_packed(&self, locker: LockerId, lock: &Lock) -> bool {
        !self.packed.is_empty()
            && !self.queues.contains_key(&lock.key)
            && self
                .packed_on(&lock.key)
                .any(|(other, mode)| obstructs(other, locker) && mode.conflicts_with(lock.mode))
    }

    /// For each bulk locker and mode, the first locked key of a range.
    pub(super) fn packed_in(&self, range: &KeyRange) -> impl Iterator<Item = Key> {
        let firsts = self
            .packed
            .values()
            .flat_map(move |locks| locks.first_locks_from(&range.start));
        firsts
            .map(|lock| lock.key)
            .filter(move |key| range.contains(&key.0))
    }

    pub(super) fn packed_bytes(&self) -> usize {
        self.packed.values().map(PackedLocks::size_bytes).sum()
    }

    pub(super) fn has_room_to_pack(&self) -> bool {
        self.packed_bytes() < self.limit_bytes.saturating_mul(MEMORY_FACTOR)
    }

    /// Records a lock if it fits. A locker learns only from a grant that it should escalate, so the
    /// reserve keeps that grant if others have filled the range.
    pub(super) fn pack(&mut self, requester: Requester, lock: &Lock) {
        if self.has_room_to_pack() {
            self.record(requester, lock.clone());
            return;
        }
        let (id, before) = (requester.locker, self.packed_bytes());
        let overdraft = self.lockers.get(&id).map_or(0, |locker| locker.overdraft);
        if overdraft < self.limit_bytes / RESERVE_SHARES
            && before < self.limit_bytes.saturating_mul(MEMORY_FACTOR + 1)
        {
            self.record(requester, lock.clone());
            let added = self.packed_bytes().saturating_sub(before);
            self.lockers.entry(id).or_default().overdraft += added;
        }
    }

    /// Whether bulk lockers should escalate. The other half is for what they take until they have.
    pub(super) fn is_crowded(&self) -> bool {
        self.packed_bytes() >= self.limit_bytes.saturating_mul(MEMORY_FACTOR / 2)
    }

    /// The set of a bulk locker, which lasts as long as its lease.
    pub(super) fn packed_of(&mut self, locker: LockerId) -> &mut PackedLocks {
        self.lockers.entry(locker).or_default();
        self.packed.entry(locker).or_default()
    }

    /// Copies the packed locks on a key that is about to get a queue.
    pub(super) fn unpack(&mut self, key: &Key) {
        let found: Vec<(LockerId, LockMode)> = self.packed_on(key).collect();
        for (locker, mode) in found {
            let key = key.clone();
            self.add_holder(locker, Lock { key, mode }, true);
        }
    }

    /// Returns whether the locker had this lock packed.
    pub(super) fn remove_packed(&mut self, locker: LockerId, lock: &Lock) -> bool {
        let Some(locks) = self.packed.get_mut(&locker) else {
            return false;
        };
        let was_held = locks.remove(lock);
        if locks.is_empty() {
            self.packed.remove(&locker);
        }
        was_held
    }

    /// Ends the packed locks of a locker, after those with copies were released.
    pub(super) fn drop_packed(&mut self, locker: LockerId) {
        if let Some(locks) = self.packed.remove(&locker).filter(|_| self.events.is_some()) {
            for lock in locks.locks() {
                self.log(locker, &lock, LockChange::Released);
            }
        }
    }

    /// For listings: the first lock of each bulk locker in each table, unless it has a copy.
    pub(super) fn packed_samples(&self) -> Vec<LockEntry> {
        let mut samples = Vec::new();
        for (&locker, locks) in &self.packed {
            for (lock, _) in locks.tables() {
                if self
                    .lockers
                    .get(&locker)
                    .is_none_or(|known| !known.held.contains(&lock))
                {
                    samples.push(LockEntry {
                        lock,
                        locker,
                        waiting: None,
                    });
                }
            }
        }
        samples
    }

    /// The requests that pass the packed locks on, one for each page. They precede all waits.
    pub(super) fn hand_over_packed(&self) -> impl Iterator<Item = LockerRequest> {
        self.packed.iter().flat_map(|(&locker, locks)| {
            locks
                .pages()
                .map(move |(mode, page)| adoption(locker, mode, page))
        })
    }

    pub(super) fn adopt(&mut self, request: &LockerRequest) {
        let Some((mode, page)) = request.page() else {
            return;
        };
        if self.events.is_some() {
            let (is_firm, is_ahead) = (true, true);
            for lock in page.locks(mode) {
                self.log(request.locker, &lock, LockChange::Granted { is_firm, is_ahead });
            }
        }
        self.packed_of(request.locker).adopt(mode, page);
    }
}

fn adoption(locker: LockerId, mode: LockMode, page: &KeyPage) -> LockerRequest {
    let key = Key::from(page.encode());
    LockerRequest {
        locker,
        action: LockAction::Adopt,
        locks: vec![Lock { key, mode }],
        is_firm: true,
    }
}

impl LockerRequest {
    fn page(&self) -> Option<(LockMode, KeyPage)> {
        let Lock { key, mode } = self.locks.first()?;
        Some((*mode, KeyPage::decode(&key.0)?))
    }

    /// The part of an adoption in a range.
    pub(super) fn adoption_within(&self, range: &KeySet) -> Option<Self> {
        let (mode, page) = self.page()?;
        Some(adoption(self.locker, mode, &page.within(range)?))
    }
}

//! The keys that an autocommit statement has written or referred to without a lock. It locks them
//! before a session's advisory lock, which a restart could not give back.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_types::memory::{Budget, Held};
use meridian_types::limits::MAX_TXN_KEYS;
use meridian_types::{Key, Lock, LockMode};

/// A transaction takes no more locks for new keys either.
const MAX_LOCKS: usize = 3 * MAX_TXN_KEYS;

/// A lock that follows so many of the statement's first changed rows.
type Entry = (usize, Lock);

/// The list may have twice the room that it uses, and a request copies it.
const ENTRY_BYTES: usize = 3 * size_of::<Entry>();

/// Their locks, in the order of the writes.
#[derive(Default)]
pub(super) struct Unlocked {
    entries: Vec<Entry>,
    reserved: Option<Held>,
}

impl Unlocked {
    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Notes a lock if there is room. The list cannot spill, so it leaves scarce memory to others.
    pub(super) fn note(&mut self, rows: usize, key: &[u8], mode: LockMode, budget: &Arc<Budget>) {
        if self.reserved.is_none() {
            self.reserved = budget.reserve(0).ok();
        }
        let fits =
            |reserved: &mut Held| !reserved.is_scarce() && reserved.add(ENTRY_BYTES + key.len()).is_ok();
        if self.entries.len() < MAX_LOCKS && self.reserved.as_mut().is_some_and(fits) {
            // A slice would keep the whole page of a scan in memory.
            let key = Key(Bytes::copy_from_slice(key));
            self.entries.push((rows, Lock { key, mode }));
        }
    }

    /// Forgets all but so many.
    pub(super) fn truncate(&mut self, count: usize) {
        let undone = self.entries.drain(count.min(self.entries.len())..);
        let bytes = undone.map(|(_, lock)| ENTRY_BYTES + lock.key.0.len()).sum();
        if let Some(reserved) = &mut self.reserved {
            reserved.release(bytes);
        }
        self.entries.shrink_to(2 * count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(budget: &Arc<Budget>) -> Unlocked {
        let mut unlocked = Unlocked::default();
        (0..2 * MAX_LOCKS).for_each(|_| unlocked.note(0, &[0; 500], LockMode::ForUpdate, budget));
        unlocked
    }

    #[test]
    fn noted_keys_count_until_they_are_undone() {
        let budget = Arc::new(Budget::new(1 << 30));
        let mut unlocked = filled(&budget);
        assert_eq!(unlocked.entries().len(), MAX_LOCKS);
        assert!(budget.used() > 500 * MAX_LOCKS);
        unlocked.truncate(10);
        assert!(budget.used() < 1 << 20);
        drop(unlocked);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn noted_keys_leave_room_for_statements() {
        let budget = Arc::new(Budget::new(8 << 20));
        let unlocked = filled(&budget);
        assert!((1_000..MAX_LOCKS).contains(&unlocked.entries().len()));
        assert!(budget.used() < 4 << 20);
    }
}

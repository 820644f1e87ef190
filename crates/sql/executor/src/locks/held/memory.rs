//! Counts packed locks against the memory of their session. Those that do not fit escalate.

use std::sync::Arc;

use meridian_sql_types::memory::{Budget, Held};
use meridian_types::MAX_PACKED_BYTES;

/// A set and a list of the transaction, the set of its locker, and the list of a statement.
const HELD_COPIES: usize = 4;
/// A set, a list, and the checks of the commit.
const ENFORCED_COPIES: usize = 3;

/// The most that the packed locks of a transaction have needed.
#[derive(Default)]
pub(super) struct PackedMemory {
    held_bytes: usize,
    enforced_bytes: usize,
    reserved: Option<Held>,
}

impl PackedMemory {
    /// Returns whether locks of these sizes fit.
    pub(super) fn grow(&mut self, budget: &Arc<Budget>, held_bytes: usize, enforced_bytes: usize) -> bool {
        let (held, enforced) = (
            held_bytes.max(self.held_bytes),
            enforced_bytes.max(self.enforced_bytes),
        );
        let bytes = HELD_COPIES * held + ENFORCED_COPIES * enforced;
        if self.reserved.is_none() {
            self.reserved = budget.reserve(0).ok();
        }
        // Locks cannot spill, so they leave scarce memory to the statements.
        let fits = held.max(enforced) < MAX_PACKED_BYTES
            && self.reserved.as_mut().is_some_and(|reserved| {
                bytes <= reserved.bytes() || !reserved.is_scarce() && reserved.set(bytes).is_ok()
            });
        if fits {
            (self.held_bytes, self.enforced_bytes) = (held, enforced);
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_locks_count_and_leave_room_for_statements() {
        let (budget, mut memory) = (Arc::new(Budget::new(8 << 20)), PackedMemory::default());
        let refused = (1..8 << 10)
            .find(|kib: &usize| !memory.grow(&budget, kib << 10, 0))
            .unwrap();
        assert!((HELD_COPIES * ((refused - 1) << 10)..4 << 20).contains(&budget.used()));
        assert!(budget.used() > 2 << 20 && memory.grow(&budget, 1 << 10, 0));
        drop(memory);
        assert_eq!(budget.used(), 0);
        assert!(!PackedMemory::default().grow(&Arc::default(), MAX_PACKED_BYTES, 0));
    }
}

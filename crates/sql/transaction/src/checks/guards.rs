//! The exact guard keys of a full read set.
//!
//! A large INSERT checks one for each referenced row. Without them, the deletion of any row between
//! these would be a conflict, and the last replay would lock the referenced table.

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_types::{Key, Lock, LockMode, PackedLocks};

use super::Checked;

/// Beyond this, any guard key may be needed.
const MAX_BYTES: usize = 16 << 20;

/// All that were ever added, also before a rollback. `None`: they are not known one by one.
pub(super) struct Guards(Option<PackedLocks>);

fn entry(guard: &Bytes) -> Lock {
    Lock {
        key: Key(guard.clone()),
        mode: LockMode::RowShare,
    }
}

fn may_have_guards(start: &Bytes, end: &Bytes) -> bool {
    let Some(storage) = keys::storage(start) else {
        return *start < keys::table(u32::MAX).1 && *end > keys::table_version(0);
    };
    let first = keys::guard(&keys::index(storage, 0));
    *end > keys::table(storage).1 || *start < keys::prefix_end(&first) && *end > first
}

impl Guards {
    pub(super) fn of<'a>(checks: impl Iterator<Item = &'a Checked>) -> Self {
        let mut guards = Self(Some(PackedLocks::default()));
        for checked in checks {
            guards.note(checked);
        }
        guards
    }

    pub(super) fn note(&mut self, (start, end): &Checked) {
        let Some(known) = &mut self.0 else { return };
        let is_exact = match end {
            Some(end) => !may_have_guards(start, end),
            None if keys::is_guard(start) => {
                known.insert(&entry(start));
                known.size_bytes() <= MAX_BYTES
            }
            None => true,
        };
        if !is_exact {
            self.0 = None;
        }
    }

    pub(super) fn lacks(&self, key: &Bytes) -> bool {
        keys::is_guard(key) && self.0.as_ref().is_some_and(|known| !known.contains(&entry(key)))
    }
}

//! R36: the locks on keys that ranges mirror.
//!
//! Any range that holds or mirrors the version key of a table grants weak locks on it. So all of
//! them have to grant a strong one, and the key's owner does so last.

use meridian_types::{Lock, LockMode, LockerId, TableKey};

use super::{LockTable, obstructs};

/// Which ranges keep a lock, if its key has mirrors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Only the key's owner.
    Owner,
    /// The owner grants it, and the mirrors get copies, which hold up checks.
    Copied,
    /// A weak table lock: the owner or any one mirror.
    Any,
    /// A strong table lock: each mirror grants it, and then the owner. SHARE UPDATE EXCLUSIVE
    /// counts as one, because it lets its holder write the key beside weak locks (R24).
    All,
}

impl Reach {
    /// From cluster version 20 on.
    pub fn of(key: &[u8], mode: LockMode) -> Self {
        if mode > LockMode::AccessExclusive || !is_version_key(key) {
            Self::without_weak_locks(mode)
        } else if mode <= LockMode::RowExclusive {
            Self::Any
        } else {
            Self::All
        }
    }

    /// Before that version.
    pub fn without_weak_locks(mode: LockMode) -> Self {
        match mode.excludes_checks() {
            true => Self::Copied,
            false => Self::Owner,
        }
    }
}

/// Whether it is the key on which a table is locked.
pub fn is_version_key(key: &[u8]) -> bool {
    TableKey::parse(key).is_some_and(|key| key.rest.is_empty())
}

pub(super) fn is_weak(lock: &Lock) -> bool {
    Reach::of(lock.key.as_ref(), lock.mode) == Reach::Any
}

impl LockTable {
    /// Whether the key's owner decides about this lock, and keeps it too.
    pub(super) fn is_copy(&self, lock: &Lock) -> bool {
        self.is_mirrored(&lock.key) && !is_weak(lock)
    }

    /// Whether another session has a weak lock that conflicts with this one.
    pub(super) fn meets_weak(&self, locker: LockerId, lock: &Lock) -> bool {
        let conflicts =
            |mode| Reach::of(lock.key.as_ref(), mode) == Reach::Any && lock.mode.conflicts_with(mode);
        let holders = self.holders.get(&lock.key).into_iter();
        holders
            .flat_map(|holders| holders.of(conflicts))
            .any(|(_, hold)| obstructs(hold.locker, locker))
    }
}

//! What a locker knows about its promised locks (R23a).
//!
//! Times count from when a request was sent, because the owner's lease cannot begin earlier.

use std::collections::BTreeMap;

use meridian_types::{LOCK_CERTAIN_FOR, LOCK_LEASE, Lock};
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Promises {
    /// With the time of the last request that has granted or confirmed each.
    locks: BTreeMap<Lock, Instant>,
    /// The earliest of these times.
    oldest: Option<Instant>,
    is_broken: bool,
}

impl Promises {
    pub(super) fn is_empty(&self) -> bool {
        self.locks.is_empty()
    }

    pub(super) fn has(&self, lock: &Lock) -> bool {
        self.locks.contains_key(lock)
    }

    pub(super) fn locks(&self) -> Vec<Lock> {
        self.locks.keys().cloned().collect()
    }

    pub(super) fn add(&mut self, lock: &Lock, asked_at: Instant) {
        self.locks.entry(lock.clone()).or_insert(asked_at);
        self.oldest = Some(self.oldest.map_or(asked_at, |oldest| oldest.min(asked_at)));
    }

    pub(super) fn retain(&mut self, is_held: impl Fn(&Lock) -> bool) {
        self.locks.retain(|lock, _| is_held(lock));
        self.oldest = self.locks.values().min().copied();
    }

    pub(super) fn is_certain(&self, now: Instant) -> bool {
        !self.is_broken && self.oldest.is_none_or(|oldest| now < oldest + LOCK_CERTAIN_FOR)
    }

    /// Whether a lock is lost. After its lease, an owner may have given it away and then failed, so
    /// that the next owner's confirmation proves nothing. The loss outlasts the lock's release.
    pub(super) fn detect_loss(&mut self, now: Instant) -> bool {
        self.is_broken |= self.oldest.is_some_and(|oldest| now >= oldest + LOCK_LEASE);
        self.is_broken
    }

    /// Records the answer to a confirmation. `lost`: positions in `asked`. It says nothing about
    /// locks that were released or granted since.
    pub(super) fn on_answer(&mut self, asked: &[Lock], lost: &[u32], asked_at: Instant, now: Instant) {
        let mut lost = lost
            .iter()
            .filter_map(|position| self.locks.get(asked.get(*position as usize)?));
        self.is_broken |= lost.any(|known_at| *known_at <= asked_at);
        self.detect_loss(now);
        for lock in asked {
            if let Some(known_at) = self.locks.get_mut(lock) {
                *known_at = asked_at.max(*known_at);
            }
        }
        self.oldest = self.locks.values().min().copied();
    }
}

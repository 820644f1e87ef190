//! R23a: tells a holder whether it has had its locks without a gap.
//!
//! An owner that lacks its predecessor's locks begins with a grace period:
//!
//! ```text
//! opening ────────── the predecessor's lease ends ────────── LOCK_CERTAIN_FOR later
//!   confirmations wait                confirmations reclaim locks
//!   └───────────────── requests for firm locks wait ─────────────────┘
//! ```
//! Commits do not wait for it. A lock that would have held one of them up cannot be reclaimed.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::{Grant, Key, KeyRange, LOCK_CERTAIN_FOR, Lock};

use super::mirrors::is_weak;
use super::queues::Requester;
use super::{CommitKeys, LockAction, LockTable, LockerRequest};
use crate::conflict::is_one_key;

/// If the commits of a grace period touch more, no further lock is reclaimed.
const MAX_PASSED_BYTES: usize = 16 << 20;
const MAX_DELETED_RANGES: usize = 256;
const KEY_OVERHEAD_BYTES: usize = 64;

/// The grace period of a table.
#[derive(Debug)]
pub(super) struct Grace {
    pub(super) ends: Duration,
    /// `None`: no lock can be reclaimed.
    passed: Option<Passed>,
}

/// What commits have touched in a grace period. Each key has the session of its commits, or 0 if
/// they have none or several.
#[derive(Debug, Default)]
struct Passed {
    written: BTreeMap<Key, u64>,
    checked: BTreeMap<Key, u64>,
    deleted: Vec<KeyRange>,
    bytes: usize,
}

impl Grace {
    pub(super) fn note_commit(&mut self, commit: &CommitKeys<'_>) {
        let Some(passed) = &mut self.passed else { return };
        let session = commit.locker.unwrap_or_default().session;
        // The keys of a request share their memory with all of its values.
        let copy = |key: &Key| Key::from(key.as_ref());
        let mut note = |keys: &mut BTreeMap<Key, u64>, key: &Key| match keys.get_mut(key) {
            Some(known) if *known == session => {}
            Some(known) => *known = 0,
            None => {
                passed.bytes += key.0.len() + KEY_OVERHEAD_BYTES;
                keys.insert(copy(key), session);
            }
        };
        for key in commit.written {
            note(&mut passed.written, key);
        }
        for read in commit.reads.iter().filter(|read| is_one_key(read)) {
            note(&mut passed.checked, &read.start);
        }
        passed.deleted.extend(commit.deleted.iter().map(|range| KeyRange {
            start: copy(&range.start),
            end: range.end.as_ref().map(copy),
        }));
        if passed.bytes > MAX_PASSED_BYTES || passed.deleted.len() > MAX_DELETED_RANGES {
            self.passed = None;
        }
    }

    fn may_reclaim(&self, session: u64, Lock { key, mode }: &Lock) -> bool {
        let Some(passed) = &self.passed else { return false };
        let by_others = |keys: &BTreeMap<Key, u64>| keys.get(key).is_some_and(|other| *other != session);
        let is_deleted = passed.deleted.iter().any(|range| range.contains(key.as_ref()));
        let has_missed_write = mode.excludes_writes() && (is_deleted || by_others(&passed.written));
        let has_missed_check = mode.excludes_checks() && by_others(&passed.checked);
        !has_missed_write && !has_missed_check
    }
}

impl LockTable {
    /// Begins a grace period. `may_reclaim`: every holder within its lease has last heard from the
    /// predecessor, so no owner in between can have given its locks away.
    pub fn begin_grace(&mut self, length: Duration, may_reclaim: bool) {
        self.grace = (!length.is_zero()).then(|| Grace {
            ends: self.now.saturating_add(length),
            passed: may_reclaim.then(Passed::default),
        });
    }

    /// What is left of the grace period.
    pub fn grace_left(&self) -> Duration {
        let grace = self.grace.as_ref();
        grace.map_or(Duration::ZERO, |grace| grace.ends.saturating_sub(self.now))
    }

    /// Whether a request must not be applied yet, because of the grace period.
    pub fn is_too_early(&self, request: &LockerRequest) -> bool {
        match request.action {
            LockAction::Take(_) => request.is_firm && self.grace.is_some(),
            // The predecessor may not know that it is replaced, and still give the locks away.
            LockAction::Confirm => self.grace_left() > LOCK_CERTAIN_FOR,
            LockAction::Renew | LockAction::Release | LockAction::Adopt => false,
        }
    }

    /// Reclaims what it can, and names the locks that the requester does not hold then.
    pub(super) fn confirm(&mut self, mut requester: Requester, locks: &[Lock]) -> Grant {
        requester.goes_ahead = true;
        let mut lost = Grant::default();
        for (position, lock) in locks.iter().enumerate() {
            // R36: without firmness, it searches for a weak lock that may never have been here.
            let grace = self
                .grace
                .as_ref()
                .filter(|_| requester.is_firm || !is_weak(lock));
            if grace.is_some_and(|grace| grace.may_reclaim(requester.locker.session, lock)) {
                self.take_free(requester, std::slice::from_ref(lock), 1, true, |_| None);
            }
            if !self.holds(requester.locker, lock) {
                lost.taken.push(position);
            }
        }
        lost
    }
}

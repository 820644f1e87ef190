//! MVCC visibility: finds the version that a read at a timestamp returns, and the versions that no
//! read can return any more (R4, R6).

use std::time::Duration;

use meridian_types::{Interval, Timestamp};

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version<V> {
    /// The commit timestamp of the transaction that wrote it.
    pub timestamp: Timestamp,
    /// The value; `None` is a tombstone: the key was deleted.
    pub value: Option<V>,
}

/// R6: the newest version with `timestamp <= s`, from one key's versions, newest first. A tombstone
/// is returned like any other version: it hides older ones, and counts for R4.
pub fn visible_at<V>(versions: impl IntoIterator<Item = Version<V>>, s: Timestamp) -> Option<Version<V>> {
    versions.into_iter().find(|version| version.timestamp <= s)
}

/// R4: the newest version that a read has consulted, and so the time before which it must not be
/// answered.
///
/// Every visible version counts, even if it is not returned. Tombstones and versions that a
/// predicate rejected also tell the reader something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Consulted {
    newest: Timestamp,
}

impl Consulted {
    /// Without a version, the read may be answered at any time.
    pub fn new() -> Self {
        Self::default()
    }

    /// Notes a visible version.
    #[inline]
    pub fn note(&mut self, timestamp: Timestamp) {
        self.newest = self.newest.max(timestamp);
    }

    /// The read must not be answered before `now.earliest` reaches this.
    pub fn answer_not_before(&self) -> Timestamp {
        self.newest
    }

    /// R4 (uncertainty wait): whether the read may be answered now.
    pub fn may_answer(&self, now: Interval) -> bool {
        now.earliest >= self.newest
    }
}

/// The read is older than the retention horizon: versions that it needs may be gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("snapshot {at} is older than the retention horizon {horizon}")]
pub struct SnapshotTooOld {
    /// The timestamp asked for.
    pub at: Timestamp,
    /// The oldest that can still be read.
    pub horizon: Timestamp,
}

/// The garbage collection horizon: the oldest timestamp that a storage node can still read. It
/// never moves backwards, because dropped versions do not come back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Horizon {
    at: Timestamp,
}

impl Horizon {
    /// A horizon that was stored with the versions.
    pub fn new(at: Timestamp) -> Self {
        Self { at }
    }

    /// The oldest readable timestamp.
    pub fn at(&self) -> Timestamp {
        self.at
    }

    /// Moves the horizon to `retention` before now. Drop versions below the new horizon only after
    /// reads respect it: older reads under way must end or be refused first.
    pub fn advance(&mut self, now: Interval, retention: Duration) {
        self.at = self.at.max(now.earliest.saturating_sub(retention));
    }

    /// R6: refuses a read at `s` that could be answered wrongly.
    pub fn admit(&self, s: Timestamp) -> Result<(), SnapshotTooOld> {
        if s < self.at {
            return Err(SnapshotTooOld {
                at: s,
                horizon: self.at,
            });
        }
        Ok(())
    }
}

/// The number of a key's versions to keep, newest first, when no read is below `horizon`: those
/// above it and the one visible at it. The others may be dropped.
///
/// `versions` are (timestamp, is tombstone). If the version visible at the horizon is a tombstone,
/// it may be dropped too, with everything older: a missing key reads the same.
pub fn versions_to_keep(versions: impl IntoIterator<Item = (Timestamp, bool)>, horizon: Timestamp) -> usize {
    let mut newer = 0;
    for (timestamp, is_tombstone) in versions {
        if timestamp <= horizon {
            return newer + usize::from(!is_tombstone);
        }
        newer += 1;
    }
    newer
}

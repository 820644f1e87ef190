//! The multiversion (MVCC) store: keeps all versions of keys, behind one trait.
//!
//! ```text
//! user key k:   k@50   k@30 (tombstone)   k@10        newest first
//!                │          └ visible at 30..49: hides k@10
//!                └ visible from 50 on
//! ```
//! Caveat: a walk is not a snapshot of the store, and need not be one. Versions added during the
//! walk are newer than any timestamp that may be read (R5), and versions removed by retention are
//! invisible at every timestamp that may still be read (R6).

pub(crate) mod aside;
mod base;
pub(crate) mod budget;
mod buffered;
pub(crate) mod cached;
mod encoding;
pub(crate) mod engine;
mod filters;
mod fjall_store;
mod hiding;
mod memory;
mod sled_store;
mod stream;
mod superseded;
#[cfg(test)]
mod tests;
mod tree;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_protocol::deletions::RangeDeletion;
use meridian_protocol::visibility::{Version, versions_to_keep};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{ClusterVersion, Key, KeyRange, Position, StreamId, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::error::StoreError;

pub use base::Base;
pub use buffered::BufferLimits;
pub(crate) use encoding::{decode_key_range, key_range as encode_key_range};
pub use engine::Engine;
pub use fjall_store::FjallStore;
pub use hiding::HidingStore;
pub use memory::MemoryStore;
pub use sled_store::SledStore;

/// After skipping this many versions of a key, a walk seeks to the next relevant one instead.
const SEEK_AFTER: usize = 8;
/// So many consecutive ascending keys are a bulk write.
const BULK_ASCENT: usize = 128;

/// One write of a committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionWrite {
    /// The key.
    pub key: Key,
    /// The transaction's commit timestamp.
    pub timestamp: Timestamp,
    /// `None` is a tombstone.
    pub value: Option<Bytes>,
}

impl VersionWrite {
    /// The same version, without a copy.
    pub fn borrowed(&self) -> VersionRef<'_> {
        VersionRef {
            key: self.key.as_ref(),
            timestamp: self.timestamp,
            value: self.value.as_deref(),
        }
    }
}

/// A version in the memory of an engine or a file. A checkpoint passes millions of them on, and
/// keeps none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRef<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The transaction's commit timestamp.
    pub timestamp: Timestamp,
    /// `None` is a tombstone.
    pub value: Option<&'a [u8]>,
}

impl<'a> VersionRef<'a> {
    #[inline]
    fn new(key: &'a Key, version: &'a Version<Bytes>) -> Self {
        Self {
            key: &key.0,
            timestamp: version.timestamp,
            value: version.value.as_deref(),
        }
    }
}

impl From<VersionRef<'_>> for VersionWrite {
    fn from(version: VersionRef<'_>) -> Self {
        Self {
            key: version.key.into(),
            timestamp: version.timestamp,
            value: version.value.map(Bytes::copy_from_slice),
        }
    }
}

/// The progress of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last entry applied.
    pub position: Position,
    /// The highest applied commit timestamp. The next one is greater (I3).
    pub last_commit: Timestamp,
}

/// Writes and positions that are applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedBatch {
    /// The writes, in the order of the log.
    pub versions: Vec<VersionWrite>,
    /// The deletions of key ranges.
    pub deletions: Vec<RangeDeletion>,
    /// The new positions of the streams.
    pub progress: BTreeMap<StreamId, Progress>,
}

impl AppliedBatch {
    /// Whether there is nothing to apply.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.deletions.is_empty() && self.progress.is_empty()
    }

    /// Whether it consists mostly of long stretches of ascending keys, as loads write them.
    pub(crate) fn is_bulk(&self) -> bool {
        self.has_ascents_of(BULK_ASCENT)
    }

    fn has_ascents_of(&self, keys: usize) -> bool {
        let ascents = self.versions.chunk_by(|write, next| write.key < next.key);
        let long = ascents.map(<[_]>::len).filter(|length| *length >= keys);
        self.versions.len() >= keys && long.sum::<usize>() > self.versions.len() / 2
    }

    /// The timestamp of the newest deletion, of a key or a range.
    pub(crate) fn newest_deletion(&self) -> Option<Timestamp> {
        let tombstones = self.versions.iter().filter(|write| write.value.is_none());
        let of_ranges = self.deletions.iter().map(|deletion| deletion.timestamp);
        tombstones.map(|write| write.timestamp).chain(of_ranges).max()
    }
}

/// The direction of a walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Reverse,
}

/// The result of one chunk of garbage collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// Versions removed.
    pub dropped: u64,
    /// Versions that a later horizon will release. If there are none and nothing is applied, no
    /// further pass is needed.
    pub aging: u64,
}

/// The conditions under which an engine frees space.
#[derive(Clone, Debug)]
pub struct Reclaim {
    /// How much it may write before it has freed anything.
    pub spare_bytes: u64,
    /// Whether the disk is so full that small gains count.
    pub is_urgent: bool,
    /// Ends a compaction with an error.
    pub stop: CancellationToken,
}

/// Called by a walk for each key with a visible version, including tombstones.
pub type Visit<'a> = dyn FnMut(Key, Version<Bytes>) -> ControlFlow<()> + 'a;

/// The same for a visitor that clones what it keeps. Reference counting of a cached row takes
/// longer than reading it.
pub type VisitRef<'a> = dyn FnMut(&Key, &Version<Bytes>) -> ControlFlow<()> + 'a;

/// Called for the visible version of a key, if it has one. It must not call the store, which may
/// hold a lock.
pub type VisitNewest<'a> = dyn FnMut(&Version<Bytes>) + 'a;

/// Called for each version.
pub type VisitVersion<'a> = dyn FnMut(VersionRef<'_>) -> ControlFlow<()> + 'a;

/// The versions of all keys, the deletions of key ranges, the position of each stream, and the
/// horizon.
///
/// An engine only stores deletions. [`HidingStore`] in front of it hides what they delete.
///
/// All methods are synchronous and do a bounded amount of work. Callers yield between them.
pub trait VersionStore: Send + Sync + 'static {
    /// Applies writes and positions atomically, also across a crash. They need not be durable
    /// afterwards: a crash may lose the last batches, but never one before another.
    fn apply(&self, batch: &AppliedBatch) -> Result<(), StoreError>;

    /// Whether [`Self::apply`] would wait until earlier batches are on the disk. Only a hint.
    fn is_write_stalled(&self) -> bool {
        false
    }

    /// Lets the store write the formats of this cluster version until it is closed.
    fn allow_formats(&self, _version: ClusterVersion) {}

    /// R6: the newest version with `timestamp <= at`, which may be a tombstone.
    fn newest(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>, StoreError>;

    /// [`Self::newest`] for a visitor that keeps nothing, and that looks up many keys in the range
    /// `among`. A cache may read ahead there.
    fn visit_newest(
        &self,
        key: &[u8],
        _among: &KeyRange,
        at: Timestamp,
        visit: &mut VisitNewest<'_>,
    ) -> Result<(), StoreError> {
        self.newest(key, at)?.iter().for_each(visit);
        Ok(())
    }

    /// Whether [`Self::newest`] is known to need no disk for this key. Only a hint.
    fn is_cached(&self, _key: &[u8], _at: Timestamp) -> bool {
        false
    }

    /// Visits each key of the range in order, with the version that is visible at `at`, until the
    /// visitor breaks or about `max_steps` versions were examined. Returns `None` at the end of the
    /// range, otherwise where to continue: the start of the rest, or in reverse its exclusive end.
    fn walk(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>, StoreError>;

    /// [`Self::walk`] forwards, for a visitor that keeps nothing.
    fn walk_borrowed(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<Option<Key>, StoreError> {
        self.walk(range, at, Direction::Forward, max_steps, &mut |key, version| {
            visit(VersionRef::new(&key, &version))
        })
    }

    /// Whether a forward walk from `start` continues a scan that is too long for the cache.
    /// [`Self::walk_borrowed`] then streams it. Only a hint.
    fn is_streamed(&self, _start: &Key) -> bool {
        false
    }

    /// Up to `count` ascending keys within the rest of a long scan, with about so many versions
    /// before each. None if it should not be divided. Only a hint.
    fn borders(&self, _range: &KeyRange, _versions: u64, _count: usize) -> Vec<Key> {
        Vec::new()
    }

    /// Announces that a walk from `start` is part of a scan that is too long for the cache.
    fn expect_part(&self, _start: &Key) {}

    /// [`Self::walk_borrowed`] for a chunk of a long scan. An engine may read ahead, and should
    /// cache nothing.
    fn stream(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<Option<Key>, StoreError> {
        self.walk_borrowed(range, at, max_steps, visit)
    }

    /// [`Self::walk`] for a visitor that needs tombstones only for R4. One tombstone with any key
    /// may stand for many. Its timestamp is at least theirs, and at most `at`.
    fn walk_values(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut VisitRef<'_>,
    ) -> Result<Option<Key>, StoreError> {
        self.walk(range, at, direction, max_steps, &mut |key, version| {
            visit(&key, &version)
        })
    }

    /// Garbage collection: removes versions that no read at or after `below` can see, examining
    /// about `max_steps`. Stores `horizon` (`>= below`) in the same batch, so that reads below it
    /// are refused after a restart too. Returns where to continue, like [`Self::walk`].
    fn sweep(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>), StoreError>;

    /// Stores durably that no read below `horizon` follows. From then on, the engine may itself
    /// remove versions that newer ones hide at the horizon. Returns how many it has removed since
    /// the last call, or `None` if only [`Self::sweep`] removes versions.
    fn expire(&self, _horizon: Timestamp) -> Result<Option<u64>, StoreError> {
        Ok(None)
    }

    /// Frees what the engine keeps apart for reads before `horizon`, which are refused already.
    /// Returns the timestamp through which [`Self::sweep`] and [`Self::purge`] may remove versions:
    /// `horizon`, or a little less.
    fn release(&self, horizon: Timestamp, _now: Timestamp) -> Result<Timestamp, StoreError> {
        Ok(horizon)
    }

    /// Visits all versions after the position `after`, ordered by key and then from the newest to
    /// the oldest, until the visitor breaks or `max_steps` were visited. Returns whether the end
    /// was reached. Not a snapshot: versions added meanwhile may be missing, but all earlier ones
    /// are visited, except perhaps those hidden at `horizon`, or at [`Self::horizon`] at the end.
    fn versions_for(
        &self,
        horizon: Timestamp,
        after: Option<&(Key, Timestamp)>,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool, StoreError>;

    /// The deletions of key ranges that were applied and not forgotten, in any order.
    fn deletions(&self) -> Result<Vec<RangeDeletion>, StoreError>;

    /// Removes the versions of these keys that are older than `before`, examining about
    /// `max_steps`. No read may need them, and none may arrive any more. Raises the stored horizon
    /// to `before` with them. Returns how many it has removed, and where to continue, like
    /// [`Self::walk`].
    fn purge(
        &self,
        keys: &KeyRange,
        before: Timestamp,
        max_steps: usize,
    ) -> Result<(u64, Option<Key>), StoreError>;

    /// Forgets deletions. Everything that they hide must have been purged.
    fn forget_deletions(&self, deletions: &[RangeDeletion]) -> Result<(), StoreError>;

    /// Begins to restore the store: removes the positions and the deletions, and marks the store as
    /// incomplete, also across a crash.
    fn begin_restore(&self) -> Result<(), StoreError>;

    /// Deletes about `max_steps` versions of any kind. Returns whether none is left.
    fn clear(&self, max_steps: usize) -> Result<bool, StoreError>;

    /// Bulk-loads versions while the store is being restored. They are in the order of
    /// [`Self::versions_for`], so an engine can write them straight into its files.
    fn load(&self, sorted: &[VersionWrite]) -> Result<(), StoreError> {
        self.apply(&AppliedBatch {
            versions: sorted.to_vec(),
            ..AppliedBatch::default()
        })
    }

    /// Ends restoring: the store is complete up to these positions, for reads at or after the
    /// horizon.
    fn end_restore(
        &self,
        progress: &BTreeMap<StreamId, Progress>,
        horizon: Timestamp,
    ) -> Result<(), StoreError>;

    /// Whether the store is being restored.
    fn is_incomplete(&self) -> Result<bool, StoreError>;

    /// The progress of all streams.
    fn progress(&self) -> Result<BTreeMap<StreamId, Progress>, StoreError>;

    /// The highest stored horizon.
    fn horizon(&self) -> Result<Timestamp, StoreError>;

    /// Writes applied batches to disk. Nothing relies on it: see [`Self::apply`].
    fn flush(&self) -> Result<(), StoreError>;

    /// The approximate size on disk in bytes.
    fn disk_bytes(&self) -> u64;

    /// Gives the space of removed versions back to the file system, if that is worth the work.
    /// Returns whether it has compacted. Unlike the other methods, it may take long.
    fn reclaim(&self, _conditions: &Reclaim) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Whether it has failed in a way that opening it again can cure, as on a full disk.
    fn needs_reopening(&self) -> bool {
        false
    }
}

/// Where the rest of the range begins after a walk stopped at `key`. `None` if nothing remains.
fn rest_after(range: &KeyRange, key: &Key, direction: Direction) -> Option<Key> {
    match direction {
        Direction::Forward => {
            let next = key.successor();
            range.end.as_ref().is_none_or(|end| next < *end).then_some(next)
        }
        Direction::Reverse => (*key > range.start).then(|| key.clone()),
    }
}

/// What a visitor returns.
#[inline]
pub(crate) fn stop_if(is_done: bool) -> ControlFlow<()> {
    match is_done {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    }
}

/// Describes a range of keys in messages.
pub(crate) fn describe_keys(keys: &KeyRange) -> String {
    match &keys.end {
        Some(end) => format!("from {:?} to {end:?}", keys.start),
        None => format!("from {:?} on", keys.start),
    }
}

/// Whether the newest version of a key at or before `below` may be removed.
fn newest_below_may_go(timestamp: Timestamp, is_tombstone: bool, below: Timestamp) -> bool {
    versions_to_keep([(timestamp, is_tombstone)], below) == 0 || is_broken(Rule::SweepVisible)
}

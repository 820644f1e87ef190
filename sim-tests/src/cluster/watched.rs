//! A store that tells the checkers what it is given and what it removes.
//!
//! Garbage collection, compaction and thin checkpoints remove versions, so at the end of a run no
//! store has them all. The record does.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use meridian_protocol::deletions::RangeDeletion;
use meridian_protocol::visibility::Version;
use meridian_storage::StoreError;
use meridian_storage::store::{
    AppliedBatch, Direction, Progress, Swept, VersionStore, VersionWrite, Visit, VisitVersion,
};
use meridian_types::mutation::PATHS;
use meridian_types::{ClusterVersion, Key, KeyRange, StreamId, Timestamp};
use parking_lot::{Mutex, MutexGuard};

type Result<T> = std::result::Result<T, StoreError>;

/// The value of each version; `None` for a tombstone.
pub type Values = BTreeMap<(Key, Timestamp), Option<Bytes>>;

/// All versions that any storage node has stored. Clones share them.
#[derive(Clone, Default)]
pub struct Record(Arc<Mutex<Recorded>>);

/// The content of a [`Record`].
#[derive(Default)]
pub struct Recorded {
    /// The first value that each version had.
    pub values: Values,
    /// A version that later had another value.
    pub differing: Option<(Key, Timestamp)>,
}

impl Record {
    /// What is recorded so far.
    pub fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock()
    }

    /// The same store, which adds to this record.
    pub fn watch(&self, store: Arc<dyn VersionStore>) -> Arc<dyn VersionStore> {
        let record = self.clone();
        Arc::new(Watched { store, record })
    }

    fn add(&self, versions: &[VersionWrite]) {
        let mut recorded = self.lock();
        for version in versions {
            let id = (version.key.clone(), version.timestamp);
            let first = recorded.values.entry(id.clone());
            if *first.or_insert_with(|| version.value.clone()) != version.value {
                recorded.differing = Some(id);
            }
        }
    }
}

struct Watched {
    store: Arc<dyn VersionStore>,
    record: Record,
}

fn note(path: &'static str, removed: u64) {
    if removed > 0 {
        tracing::trace!(target: PATHS, path = path);
    }
}

impl VersionStore for Watched {
    fn apply(&self, batch: &AppliedBatch) -> Result<()> {
        self.record.add(&batch.versions);
        self.store.apply(batch)
    }

    fn allow_formats(&self, version: ClusterVersion) {
        self.store.allow_formats(version);
    }

    fn load(&self, sorted: &[VersionWrite]) -> Result<()> {
        self.record.add(sorted);
        self.store.load(sorted)
    }

    fn sweep(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>)> {
        let swept = self.store.sweep(range, below, horizon, max_steps);
        swept.inspect(|(swept, _)| note("sweep", swept.dropped))
    }

    fn purge(&self, keys: &KeyRange, before: Timestamp, max_steps: usize) -> Result<(u64, Option<Key>)> {
        let purged = self.store.purge(keys, before, max_steps);
        purged.inspect(|(count, _)| note("purge", *count))
    }

    fn end_restore(&self, progress: &BTreeMap<StreamId, Progress>, horizon: Timestamp) -> Result<()> {
        tracing::trace!(target: PATHS, path = "restore");
        self.store.end_restore(progress, horizon)
    }

    /// The files of sled have another size in every run, and nodes send it in their status.
    fn disk_bytes(&self) -> u64 {
        0
    }

    fn newest(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>> {
        self.store.newest(key, at)
    }

    fn walk(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        self.store.walk(range, at, direction, max_steps, visit)
    }

    fn stream(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<Option<Key>> {
        self.store.stream(range, at, max_steps, visit)
    }

    /// The tables of a run are smaller than a block of a file, so the next keys are the borders.
    fn borders(&self, range: &KeyRange, _versions: u64, count: usize) -> Vec<Key> {
        let mut keys = Vec::new();
        // The scan itself meets any failure again.
        let _ = self.store.walk(
            range,
            Timestamp::MAX,
            Direction::Forward,
            8 * count,
            &mut |key, _| {
                keys.push(key);
                ControlFlow::Continue(())
            },
        );
        keys.into_iter().skip(1).step_by(8).take(count).collect()
    }

    fn expire(&self, horizon: Timestamp) -> Result<Option<u64>> {
        self.store.expire(horizon)
    }

    fn release(&self, horizon: Timestamp, now: Timestamp) -> Result<Timestamp> {
        self.store.release(horizon, now)
    }

    fn versions_for(
        &self,
        horizon: Timestamp,
        after: Option<&(Key, Timestamp)>,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool> {
        self.store.versions_for(horizon, after, max_steps, visit)
    }

    fn deletions(&self) -> Result<Vec<RangeDeletion>> {
        self.store.deletions()
    }

    fn forget_deletions(&self, deletions: &[RangeDeletion]) -> Result<()> {
        self.store.forget_deletions(deletions)
    }

    fn begin_restore(&self) -> Result<()> {
        self.store.begin_restore()
    }

    fn clear(&self, max_steps: usize) -> Result<bool> {
        self.store.clear(max_steps)
    }

    fn is_incomplete(&self) -> Result<bool> {
        self.store.is_incomplete()
    }

    fn progress(&self) -> Result<BTreeMap<StreamId, Progress>> {
        self.store.progress()
    }

    fn horizon(&self) -> Result<Timestamp> {
        self.store.horizon()
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }
}

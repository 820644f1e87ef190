//! Keeps versions in memory, for tests and simulations. A crash loses what was not flushed, as on a
//! disk.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;
use meridian_protocol::deletions::RangeDeletion;
use meridian_protocol::visibility::Version;
use meridian_types::{Key, KeyRange, StreamId, Timestamp};
use parking_lot::Mutex;

use super::{
    AppliedBatch, Direction, Progress, Swept, VersionRef, VersionStore, Visit, VisitVersion,
    newest_below_may_go, rest_after,
};
use crate::error::StoreError;

type Result<T> = std::result::Result<T, StoreError>;
type VersionKey = (Key, Reverse<Timestamp>);

/// A store in memory. Clones share the content, so it survives the node that uses it.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    now: Content,
    /// The content after a crash.
    flushed: Content,
    /// The changes since, in order.
    unflushed: Vec<Change>,
}

#[derive(Clone, Debug, Default)]
struct Content {
    versions: BTreeMap<VersionKey, Option<Bytes>>,
    deletions: BTreeSet<RangeDeletion>,
    progress: BTreeMap<StreamId, Progress>,
    horizon: Timestamp,
    is_incomplete: bool,
}

#[derive(Clone, Debug)]
enum Change {
    Applied(AppliedBatch),
    Dropped {
        version_keys: Vec<VersionKey>,
        horizon: Timestamp,
    },
    Forgotten(Vec<RangeDeletion>),
    RestoreBegan,
    RestoreEnded {
        progress: BTreeMap<StreamId, Progress>,
        horizon: Timestamp,
    },
}

impl Content {
    fn change(&mut self, change: &Change) {
        match change {
            Change::Applied(batch) => {
                for write in &batch.versions {
                    let version_key = (write.key.clone(), Reverse(write.timestamp));
                    self.versions.insert(version_key, write.value.clone());
                }
                self.deletions.extend(batch.deletions.iter().cloned());
                self.progress.extend(batch.progress.iter().map(|(s, p)| (*s, *p)));
            }
            Change::Dropped {
                version_keys,
                horizon,
            } => {
                self.horizon = self.horizon.max(*horizon);
                for version_key in version_keys {
                    self.versions.remove(version_key);
                }
            }
            Change::Forgotten(deletions) => {
                self.deletions.retain(|deletion| !deletions.contains(deletion));
            }
            Change::RestoreBegan => {
                self.progress.clear();
                self.deletions.clear();
                self.is_incomplete = true;
            }
            Change::RestoreEnded { progress, horizon } => {
                self.progress.clone_from(progress);
                self.horizon = self.horizon.max(*horizon);
                self.is_incomplete = false;
            }
        }
    }

    fn newest(&self, key: &Key, at: Timestamp) -> Option<Version<Bytes>> {
        let versions = (key.clone(), Reverse(at))..=(key.clone(), Reverse(Timestamp::ZERO));
        let ((_, Reverse(timestamp)), value) = self.versions.range(versions).next()?;
        Some(Version {
            timestamp: *timestamp,
            value: value.clone(),
        })
    }

    /// Removes the versions of every other key that are hidden at the horizon.
    fn drop_hidden(&mut self, horizon: Timestamp, first: bool) {
        let (mut current, mut is_merged, mut is_hidden) = (None, !first, false);
        self.versions.retain(|(key, Reverse(timestamp)), _| {
            if current.as_ref() != Some(key) {
                (current, is_merged, is_hidden) = (Some(key.clone()), !is_merged, false);
            }
            let drops = is_merged && is_hidden;
            is_hidden |= *timestamp <= horizon;
            !drops
        });
    }

    /// The first key of the range, in the walk's direction.
    fn next_key(&self, range: &KeyRange, direction: Direction) -> Option<Key> {
        if range.is_empty() {
            return None;
        }
        let start = Bound::Included((range.start.clone(), Reverse(Timestamp::MAX)));
        let end = match &range.end {
            None => Bound::Unbounded,
            Some(end) => Bound::Excluded((end.clone(), Reverse(Timestamp::MAX))),
        };
        let mut version_keys = self.versions.range((start, end));
        let found = match direction {
            Direction::Forward => version_keys.next(),
            Direction::Reverse => version_keys.next_back(),
        };
        found.map(|((key, _), _)| key.clone())
    }
}

impl Inner {
    fn change(&mut self, change: Change) {
        self.now.change(&change);
        self.unflushed.push(change);
    }

    fn flush(&mut self) {
        self.flushed = self.now.clone();
        self.unflushed.clear();
    }
}

impl MemoryStore {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a crash: of the unflushed changes, only the first `kept` survive.
    pub fn crash(&self, kept: usize) {
        let mut inner = self.inner.lock();
        let tail = std::mem::take(&mut inner.unflushed);
        for change in tail.iter().take(kept) {
            inner.flushed.change(change);
        }
        inner.now = inner.flushed.clone();
    }

    /// An independent store that holds what was flushed, as a snapshot of the disk does.
    pub fn copy_of_flushed(&self) -> Self {
        let flushed = self.inner.lock().flushed.clone();
        let inner = Inner {
            now: flushed.clone(),
            flushed,
            unflushed: Vec::new(),
        };
        Self {
            inner: Arc::new(Mutex::new(inner)),
        }
    }

    /// The number of unflushed changes.
    pub fn unflushed(&self) -> usize {
        self.inner.lock().unflushed.len()
    }
}

/// The rest of a range after a key.
fn rest(range: &KeyRange, key: &Key, direction: Direction) -> Option<KeyRange> {
    let bound = rest_after(range, key, direction)?;
    let mut rest = range.clone();
    match direction {
        Direction::Forward => rest.start = bound,
        Direction::Reverse => rest.end = Some(bound),
    }
    Some(rest)
}

impl VersionStore for MemoryStore {
    fn apply(&self, batch: &AppliedBatch) -> Result<()> {
        self.inner.lock().change(Change::Applied(batch.clone()));
        Ok(())
    }

    fn newest(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>> {
        Ok(self.inner.lock().now.newest(&key.into(), at))
    }

    fn walk(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        let inner = self.inner.lock();
        let mut remaining = Some(range.clone());
        for _ in 0..max_steps.max(1) {
            let Some(range) = remaining else { return Ok(None) };
            let Some(key) = inner.now.next_key(&range, direction) else {
                return Ok(None);
            };
            remaining = rest(&range, &key, direction);
            if let Some(version) = inner.now.newest(&key, at)
                && visit(key.clone(), version) == ControlFlow::Break(())
            {
                return Ok(rest_after(&range, &key, direction));
            }
        }
        Ok(remaining.and_then(|range| match direction {
            Direction::Forward => Some(range.start),
            Direction::Reverse => range.end,
        }))
    }

    fn sweep(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>)> {
        let mut inner = self.inner.lock();
        let mut remaining = Some(range.clone());
        let mut swept = Swept::default();
        let mut version_keys = Vec::new();
        for _ in 0..max_steps.max(1) {
            let Some(range) = remaining.take() else { break };
            let Some(key) = inner.now.next_key(&range, Direction::Forward) else {
                break;
            };
            let all = (key.clone(), Reverse(Timestamp::MAX))..=(key.clone(), Reverse(Timestamp::ZERO));
            let (mut newer, mut done) = (0_u64, false);
            for (version_key, value) in inner.now.versions.range(all) {
                let Reverse(timestamp) = version_key.1;
                if timestamp > below {
                    swept.aging += u64::from(value.is_none() || newer > 0);
                    newer += 1;
                } else if done || newest_below_may_go(timestamp, value.is_none(), below) {
                    done = true;
                    version_keys.push(version_key.clone());
                } else {
                    done = true;
                    swept.aging += u64::from(newer > 0);
                }
            }
            remaining = rest(&range, &key, Direction::Forward);
        }
        swept.dropped = version_keys.len() as u64;
        if !version_keys.is_empty() {
            inner.change(Change::Dropped {
                version_keys,
                horizon,
            });
        }
        Ok((swept, remaining.map(|range| range.start)))
    }

    /// Behaves as if files with every other key had just been compacted.
    fn expire(&self, horizon: Timestamp) -> Result<Option<u64>> {
        let mut inner = self.inner.lock();
        inner.now.horizon = inner.now.horizon.max(horizon);
        let before = inner.now.versions.len();
        inner.now.drop_hidden(horizon, horizon.0.is_multiple_of(2));
        inner.flush();
        Ok(Some((before - inner.now.versions.len()) as u64))
    }

    fn versions_for(
        &self,
        _horizon: Timestamp,
        after: Option<&(Key, Timestamp)>,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool> {
        let inner = self.inner.lock();
        let start = after.map_or(Bound::Unbounded, |(key, timestamp)| {
            Bound::Excluded((key.clone(), Reverse(*timestamp)))
        });
        let mut versions = inner.now.versions.range((start, Bound::Unbounded));
        for ((key, Reverse(timestamp)), value) in versions.by_ref().take(max_steps.max(1)) {
            let version = VersionRef {
                key: key.as_ref(),
                timestamp: *timestamp,
                value: value.as_deref(),
            };
            if visit(version).is_break() {
                break;
            }
        }
        Ok(versions.next().is_none())
    }

    fn deletions(&self) -> Result<Vec<RangeDeletion>> {
        Ok(self.inner.lock().now.deletions.iter().cloned().collect())
    }

    fn purge(&self, keys: &KeyRange, before: Timestamp, max_steps: usize) -> Result<(u64, Option<Key>)> {
        let mut inner = self.inner.lock();
        let mut remaining = (!keys.is_empty()).then(|| keys.clone());
        let mut version_keys = Vec::new();
        for _ in 0..max_steps.max(1) {
            let Some(range) = remaining.take() else { break };
            let Some(key) = inner.now.next_key(&range, Direction::Forward) else {
                break;
            };
            let all = (key.clone(), Reverse(Timestamp::MAX))..=(key.clone(), Reverse(Timestamp::ZERO));
            let versions = inner.now.versions.range(all);
            let older = versions.filter(|((_, Reverse(timestamp)), _)| *timestamp < before);
            version_keys.extend(older.map(|(version_key, _)| version_key.clone()));
            remaining = rest(&range, &key, Direction::Forward);
        }
        let purged = version_keys.len() as u64;
        let horizon = inner.now.horizon.max(before);
        if purged > 0 {
            inner.change(Change::Dropped {
                version_keys,
                horizon,
            });
        }
        Ok((purged, remaining.map(|range| range.start)))
    }

    fn forget_deletions(&self, deletions: &[RangeDeletion]) -> Result<()> {
        self.inner.lock().change(Change::Forgotten(deletions.to_vec()));
        Ok(())
    }

    fn begin_restore(&self) -> Result<()> {
        self.inner.lock().change(Change::RestoreBegan);
        Ok(())
    }

    fn clear(&self, max_steps: usize) -> Result<bool> {
        let mut inner = self.inner.lock();
        let first = inner.now.versions.keys().take(max_steps.max(1));
        let version_keys: Vec<VersionKey> = first.cloned().collect();
        let horizon = inner.now.horizon;
        inner.change(Change::Dropped {
            version_keys,
            horizon,
        });
        Ok(inner.now.versions.is_empty())
    }

    fn end_restore(&self, progress: &BTreeMap<StreamId, Progress>, horizon: Timestamp) -> Result<()> {
        let progress = progress.clone();
        self.inner
            .lock()
            .change(Change::RestoreEnded { progress, horizon });
        Ok(())
    }

    fn is_incomplete(&self) -> Result<bool> {
        Ok(self.inner.lock().now.is_incomplete)
    }

    fn progress(&self) -> Result<BTreeMap<StreamId, Progress>> {
        Ok(self.inner.lock().now.progress.clone())
    }

    fn horizon(&self) -> Result<Timestamp> {
        Ok(self.inner.lock().now.horizon)
    }

    fn flush(&self) -> Result<()> {
        self.inner.lock().flush();
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        let inner = self.inner.lock();
        let bytes = inner.now.versions.iter().map(|((key, _), value)| {
            key.0.len() + size_of::<Timestamp>() + value.as_ref().map_or(0, Bytes::len)
        });
        bytes.sum::<usize>() as u64
    }
}

//! One pass of garbage collection: removes versions that no read can see any more.

use std::ops::Bound;

use meridian_types::{Key, KeyRange, Timestamp};

use super::walk::{KeyVersions, tree_bounds};
use super::{Result, Tree, TreeStore};
use crate::store::{SEEK_AFTER, Swept, encoding, newest_below_may_go};

impl<T: Tree> TreeStore<T> {
    pub(super) fn collect_chunk(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>)> {
        let (start, end) = tree_bounds(range);
        let mut iter = self.range(Bound::Included(start), Bound::Excluded(end.clone()));
        let mut gc = GcState::new();
        let mut steps = 0;
        let mut resume = None;
        while let Some((encoded, value)) = self.ok(iter.next().transpose())? {
            steps += 1;
            let (prefix, timestamp) = self.split(encoded.as_ref())?;
            if prefix != gc.group.prefix {
                gc.finish_key();
                if steps > max_steps {
                    resume = Some(self.key(prefix)?);
                    break;
                }
                gc.group = KeyVersions::new(prefix);
            } else if steps > 2 * max_steps.max(SEEK_AFTER) {
                // The chunk ends within one key. Remove the older versions found so far, but keep
                // the tombstone that hides them until the rest is gone.
                gc.hiding = None;
                resume = Some(self.key(prefix)?);
                break;
            }
            let is_tombstone = self.corrupt("a value", encoding::is_tombstone(value.as_ref()))?;
            if timestamp > below {
                gc.swept.aging += u64::from(is_tombstone || gc.group.skipped > 0);
                gc.group.skipped += 1;
                if gc.group.skipped.is_multiple_of(SEEK_AFTER) {
                    let from = Bound::Included(encoding::at(prefix, below));
                    iter = self.range(from, Bound::Excluded(end.clone()));
                }
            } else if gc.group.done {
                gc.drops.push((encoded, value.as_ref().len()));
            } else {
                gc.group.done = true;
                if newest_below_may_go(timestamp, is_tombstone, below) {
                    gc.hiding = Some((encoded, value.as_ref().len()));
                } else {
                    // The version stays until a newer one is old enough to hide it from all reads.
                    gc.swept.aging += u64::from(gc.group.skipped > 0);
                }
            }
        }
        if resume.is_none() {
            gc.finish_key();
        }
        gc.swept.dropped = gc.drops.len() as u64;
        self.drop_versions(gc.drops, horizon)?;
        Ok((gc.swept, resume))
    }

    /// Removes the versions of these keys that are older than `before`.
    pub(super) fn purge_chunk(
        &self,
        keys: &KeyRange,
        before: Timestamp,
        max_steps: usize,
    ) -> Result<(u64, Option<Key>)> {
        let (start, end) = tree_bounds(keys);
        let mut iter = self.range(Bound::Included(start), Bound::Excluded(end.clone()));
        let mut current = KeyVersions::default();
        let mut drops = Vec::new();
        let (mut steps, mut resume) = (0, None);
        while let Some((encoded, value)) = self.ok(iter.next().transpose())? {
            steps += 1;
            let (prefix, timestamp) = self.split(encoded.as_ref())?;
            if prefix != current.prefix {
                if steps > max_steps && !current.prefix.is_empty() {
                    resume = Some(self.key(prefix)?);
                    break;
                }
                current = KeyVersions::new(prefix);
            }
            if timestamp < before {
                drops.push((encoded, value.as_ref().len()));
                if drops.len() >= 2 * max_steps.max(SEEK_AFTER) {
                    // The chunk ends within one key; its other versions follow with the next one.
                    resume = Some(self.key(&current.prefix)?);
                    break;
                }
            } else {
                current.skipped += 1;
                if current.skipped.is_multiple_of(SEEK_AFTER) {
                    let from = Bound::Included(encoding::at(prefix, Timestamp(before.0.saturating_sub(1))));
                    iter = self.range(from, Bound::Excluded(end.clone()));
                }
            }
        }
        let purged = drops.len() as u64;
        self.drop_versions(drops, before)?;
        Ok((purged, resume))
    }

    /// Deletes versions, given with the lengths of their values, and stores the horizon with that.
    fn drop_versions(&self, versions: Vec<(T::Slice, usize)>, horizon: Timestamp) -> Result<()> {
        if versions.is_empty() {
            return Ok(());
        }
        let mut batch = self.tree.batch();
        let mut bytes = 0;
        for (version, value_bytes) in versions {
            bytes += (version.as_ref().len() + value_bytes) as u64;
            self.tree.remove(&mut batch, version.as_ref());
        }
        self.commit_with_garbage(batch, horizon, |garbage| garbage.saturating_add(bytes))
    }

    /// The size of the versions that were removed since the last full compaction.
    pub(super) fn garbage_bytes(&self) -> Result<u64> {
        let stored = self.get(encoding::GARBAGE_KEY)?;
        Ok(stored
            .and_then(|stored| encoding::number(stored.as_ref()))
            .unwrap_or_default())
    }

    /// Commits changes together with a horizon and a change of [`Self::garbage_bytes`].
    pub(super) fn commit_with_garbage(
        &self,
        mut batch: T::Batch,
        horizon: Timestamp,
        change: impl FnOnce(u64) -> u64,
    ) -> Result<()> {
        let _counts = self.counts_garbage.lock();
        let garbage = change(self.garbage_bytes()?).to_be_bytes().to_vec();
        self.tree
            .insert(&mut batch, encoding::GARBAGE_KEY, garbage.into());
        self.commit_with_horizon(batch, horizon)?;
        Ok(())
    }
}

/// The state of a pass within one key.
struct GcState<S> {
    group: KeyVersions,
    /// The newest version at or before `below`, if it is a tombstone. It is removed only together
    /// with everything that it hides.
    hiding: Option<S>,
    drops: Vec<S>,
    swept: Swept,
}

impl<S> GcState<S> {
    fn new() -> Self {
        Self {
            group: KeyVersions::default(),
            hiding: None,
            drops: Vec::new(),
            swept: Swept::default(),
        }
    }

    fn finish_key(&mut self) {
        self.drops.extend(self.hiding.take());
    }
}

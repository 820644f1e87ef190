//! Walks through a [`Stream`], without an allocation for each key.

use std::io;
use std::ops::Bound;

use fjall::Slice;
use meridian_types::mutation::PATHS;
use meridian_types::{Key, KeyRange, Timestamp};

use super::walk::{KeyVersions, tree_bounds};
use super::{Fault, Result, Tree, TreeStore};
use crate::store::stream::Stream;
use crate::store::{Direction, VersionRef, VersionStore, VisitVersion, encoding, rest_after};

/// A stream cannot seek. After skipping so many versions of a key, an ordinary walk takes over.
const MAX_SKIPPED: usize = 64;

impl<T: Tree> TreeStore<T> {
    /// See [`VersionStore::stream`].
    pub(super) fn walk_streamed(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<Option<Key>> {
        let Some(mut stream) = self.stream_at(range, at) else {
            return self.walk_borrowed(range, at, max_steps, visit);
        };
        tracing::trace!(target: PATHS, path = "scan-streamed");
        let (mut steps, mut current, mut keys) = (0, KeyVersions::default(), encoding::KeyDecoder::default());
        loop {
            let (encoded, value) = match stream.next_record() {
                Ok(Some(record)) => record,
                Ok(None) => return Ok(None),
                // A stream opens files of its own, for which the process may have no descriptor
                // left. The ordinary walk meets any other failure again.
                Err(lsm_tree::Error::Io(_)) => break,
                Err(error) => return Err(self.faulty(Fault::Damage, &error)),
            };
            steps += 1;
            let (prefix, timestamp) = self.split(encoded)?;
            if prefix != current.prefix {
                if steps > max_steps && !current.prefix.is_empty() {
                    return self.key(prefix).map(Some);
                }
                current.restart(prefix);
            }
            if current.done || timestamp > at {
                current.skipped += 1;
                if current.skipped > MAX_SKIPPED {
                    break;
                }
                continue;
            }
            current.done = true;
            let version = VersionRef {
                key: self.corrupt("a key", keys.decode(prefix))?,
                timestamp,
                value: self.corrupt("a value", encoding::decode_value(value))?,
            };
            if visit(version).is_break() {
                return Ok(rest_after(range, &self.key(prefix)?, Direction::Forward));
            }
        }
        drop(stream);
        let mut rest = range.clone();
        if !current.prefix.is_empty() {
            let last = self.key(&current.prefix)?;
            rest.start = if current.done { last.successor() } else { last };
        }
        self.walk_borrowed(&rest, at, max_steps.saturating_sub(steps), visit)
    }

    /// See [`VersionStore::borders`]. The scan itself meets any failure again.
    pub(super) fn borders_in_files(&self, range: &KeyRange, versions: u64, count: usize) -> Option<Vec<Key>> {
        if range.is_empty() {
            return None;
        }
        let (start, end) = tree_bounds(range);
        let records = self.tree.stream(&start, &end)?.borders(versions, count).ok()?;
        let keys = records
            .iter()
            .filter_map(|record| encoding::key(encoding::split_version(record)?.0));
        let mut keys: Vec<Key> = keys.filter(|key| *key > range.start).collect();
        keys.dedup();
        Some(keys)
    }

    /// The same records as [`Self::range_at`].
    fn stream_at(&self, range: &KeyRange, at: Timestamp) -> Option<Stream<'_>> {
        if range.is_empty() {
            return None;
        }
        let (start, end) = tree_bounds(range);
        let mut stream = self.tree.stream(&start, &end)?;
        // Only now: a version joins a run before it leaves the engine.
        if let Some(runs) = self.tree.superseded() {
            let bounds = move || (Bound::Included(start), Bound::Excluded(end));
            let nothing = std::iter::empty::<io::Result<(Slice, Slice)>>();
            let moved = runs.visible_at(at).with(nothing, bounds);
            stream.overlay(moved.map(|record| record.map(|(key, value)| (key, Some(value)))));
        }
        Some(stream)
    }
}

//! Walks through a [`Stream`], without an allocation for each key.

use std::io;
use std::ops::Bound;

use fjall::Slice;
use meridian_types::{Key, KeyRange, Timestamp};

use super::walk::{KeyVersions, tree_bounds};
use super::{Result, Tree, TreeStore};
use crate::error::StoreError;
use crate::store::fjall_store::FjallTree;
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
        let (mut steps, mut current, mut key) = (0, KeyVersions::default(), Vec::new());
        while let Some((encoded, value)) = stream.next_record().map_err(|error| self.broken_stream(error))? {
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
                if current.skipped <= MAX_SKIPPED {
                    continue;
                }
                let hot = self.key(prefix)?;
                let rest = KeyRange {
                    start: if current.done { hot.successor() } else { hot },
                    end: range.end.clone(),
                };
                return self.walk_borrowed(&rest, at, max_steps.saturating_sub(steps), visit);
            }
            current.done = true;
            let version = VersionRef {
                key: self.corrupt("a key", encoding::key_in(prefix, &mut key))?,
                timestamp,
                value: self.corrupt("a value", encoding::decode_value(value))?,
            };
            if visit(version).is_break() {
                return Ok(rest_after(range, &self.key(prefix)?, Direction::Forward));
            }
        }
        Ok(None)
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

    fn broken_stream(&self, error: lsm_tree::Error) -> StoreError {
        let error = fjall::Error::from(error);
        self.faulty(FjallTree::fault(&error), &error)
    }
}

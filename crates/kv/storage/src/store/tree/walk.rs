//! Walks through the keys of a tree.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_protocol::visibility::Version;
use meridian_types::{Key, KeyRange, Timestamp};

use super::{Result, Tree, TreeStore};
use crate::store::{Direction, SEEK_AFTER, Visit, encoding, rest_after};

/// How many keys of a reverse walk share a seek: at first, at most, and up to how many bytes.
const FIRST_WINDOW: usize = 16;
const MAX_WINDOW: usize = 64;
const WINDOW_BYTES: usize = 64 << 10;

impl<T: Tree> TreeStore<T> {
    pub(super) fn newest_of(&self, prefix: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>> {
        let bound = |timestamp| Bound::Included(encoding::at(prefix, timestamp));
        let mut versions = self.range_at(|| (bound(at), bound(Timestamp::ZERO)), at);
        match self.ok(versions.next().transpose())? {
            None => Ok(None),
            Some((encoded, value)) => {
                let (_, timestamp) = self.split(encoded.as_ref())?;
                self.version(timestamp, value).map(Some)
            }
        }
    }

    pub(super) fn walk_forward(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        let (start, end) = tree_bounds(range);
        let end = &end;
        let seek = |from: Bound<_>| self.range_at(move || (from.clone(), Bound::Excluded(end.clone())), at);
        let mut iter = seek(Bound::Included(start));
        let mut steps = 0;
        let mut current = KeyVersions::default();
        while let Some((encoded, value)) = self.ok(iter.next().transpose())? {
            steps += 1;
            let (prefix, timestamp) = self.split(encoded.as_ref())?;
            if prefix != current.prefix {
                if steps > max_steps && !current.prefix.is_empty() {
                    return self.key(prefix).map(Some);
                }
                current.restart(prefix);
            }
            if current.done || timestamp > at {
                current.skipped += 1;
                if current.skipped > SEEK_AFTER {
                    current.skipped = 0;
                    let from = match current.done {
                        true => Bound::Excluded(encoding::at(prefix, Timestamp::ZERO)),
                        false => Bound::Included(encoding::at(prefix, at)),
                    };
                    iter = seek(from);
                }
                continue;
            }
            current.done = true;
            if visit(self.key(prefix)?, self.version(timestamp, value)?).is_break() {
                return Ok(rest_after(range, &self.key(prefix)?, Direction::Forward));
            }
        }
        Ok(None)
    }

    pub(super) fn walk_reverse(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        let (start, end) = tree_bounds(range);
        let before = |end| {
            let start = Bound::Included(start.clone());
            self.tree.range(start, Bound::Excluded(end), Direction::Reverse)
        };
        let mut iter = before(end);
        let (mut steps, mut size) = (0, FIRST_WINDOW);
        let (mut current, mut window) = (KeyVersions::default(), range.clone());
        loop {
            let (mut keys, mut bytes, mut has_ended) = (0, 0, false);
            while keys == 0 || keys < size && bytes < WINDOW_BYTES && steps < max_steps {
                let Some((encoded, value)) = self.ok(iter.next().transpose())? else {
                    has_ended = true;
                    break;
                };
                (steps, bytes) = (steps + 1, bytes + value.as_ref().len());
                let (prefix, _) = self.split(encoded.as_ref())?;
                if prefix != current.prefix {
                    current.restart(prefix);
                    keys += 1;
                } else if current.skipped < SEEK_AFTER {
                    current.skipped += 1;
                } else {
                    iter = before(prefix.to_vec());
                }
            }
            if keys == 0 {
                return Ok(None);
            }
            window.start = self.key(&current.prefix)?;
            if let Some(last) = self.visit_backwards(&window, at, visit)? {
                return Ok(rest_after(range, &last, Direction::Reverse));
            }
            if has_ended || steps >= max_steps {
                return Ok(rest_after(range, &window.start, Direction::Reverse).filter(|_| !has_ended));
            }
            (window.end, size) = (Some(window.start.clone()), MAX_WINDOW.min(4 * size));
        }
    }

    /// Visits the keys of a short range from last to first. Returns the one at which `visit` broke.
    ///
    /// In reverse the oldest version comes first, and retention could remove a tombstone with all
    /// that it hides while they are read one by one. So the versions are read forwards.
    fn visit_backwards(
        &self,
        window: &KeyRange,
        at: Timestamp,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        let mut versions = Vec::new();
        self.walk_forward(window, at, usize::MAX, &mut |key, version| {
            versions.push((key, version));
            ControlFlow::Continue(())
        })?;
        let mut backwards = versions.into_iter().rev();
        Ok(backwards.find_map(|(key, version)| visit(key.clone(), version).is_break().then_some(key)))
    }
}

/// The versions of one key during a walk.
#[derive(Default)]
pub(super) struct KeyVersions {
    pub prefix: Vec<u8>,
    pub done: bool,
    pub skipped: usize,
}

impl KeyVersions {
    /// Goes on to another key without an allocation.
    pub fn restart(&mut self, prefix: &[u8]) {
        prefix.clone_into(&mut self.prefix);
        (self.done, self.skipped) = (false, 0);
    }

    pub fn new(prefix: &[u8]) -> Self {
        Self {
            prefix: prefix.to_vec(),
            ..Self::default()
        }
    }
}

pub(super) fn tree_bounds(range: &KeyRange) -> (Vec<u8>, Vec<u8>) {
    let start = match range.start.as_ref() {
        [] => encoding::FIRST_VERSION.to_vec(),
        key => encoding::prefix(key),
    };
    let end = match &range.end {
        None => encoding::AFTER_VERSIONS.to_vec(),
        Some(key) => encoding::prefix(key.as_ref()),
    };
    (start, end)
}

//! Which writes of a transaction a reader sees. They are multi-versioned, like PostgreSQL's rows
//! with their command ids and subtransactions: a savepoint copies nothing, and a rollback only
//! notes which epochs are aborted.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::block::Version;

#[derive(Clone)]
pub(super) struct Epochs {
    /// Of the next write. Layers have the epoch 0.
    current: u64,
    last_written: u64,
    /// Savepoints and readers. Each sees the epochs up to itself.
    marks: BTreeSet<u64>,
    /// The newest one is kept apart, because most transactions have only that of their commit.
    last_mark: Option<u64>,
    /// Ascending and disjoint. Shared with readers.
    aborted: Option<Arc<Vec<RangeInclusive<u64>>>>,
}

/// What one reader sees. The default sees only layers.
#[derive(Clone, Default)]
pub(crate) struct Visibility {
    through: u64,
    aborted: Option<Arc<Vec<RangeInclusive<u64>>>>,
}

impl Default for Epochs {
    fn default() -> Self {
        Self {
            current: 1,
            last_written: 0,
            marks: BTreeSet::new(),
            last_mark: None,
            aborted: None,
        }
    }
}

impl Visibility {
    fn sees(&self, version: &Version) -> bool {
        let aborted = self.aborted.as_deref().map_or(&[][..], Vec::as_slice);
        let next = aborted.get(aborted.partition_point(|range| *range.end() < version.epoch));
        version.epoch <= self.through && !next.is_some_and(|range| range.contains(&version.epoch))
    }

    /// The newest of a key's versions that it sees, with the earliest snapshot of them all.
    pub(crate) fn resolve(&self, versions: &[Version]) -> Option<Version> {
        let mut seen = versions.iter().rev().filter(|version| self.sees(version));
        let newest = seen.next()?.clone();
        Some(Version {
            since: seen.fold(newest.since, |since, version| since.min(version.since)),
            ..newest
        })
    }

    /// The same if only the value matters.
    pub(crate) fn newest<'a>(&self, versions: &'a [Version]) -> Option<&'a Version> {
        versions.iter().rfind(|version| self.sees(version))
    }
}

impl Epochs {
    pub(super) fn current(&self) -> u64 {
        self.current
    }

    /// The epoch of a write that follows.
    pub(super) fn for_write(&mut self) -> u64 {
        self.last_written = self.current;
        self.current
    }

    /// Ends the current epoch, and returns it.
    pub(super) fn advance(&mut self) -> u64 {
        self.current += 1;
        self.current - 1
    }

    pub(super) fn mark(&mut self) -> u64 {
        let mark = self.advance();
        self.marks.extend(self.last_mark.replace(mark));
        mark
    }

    pub(super) fn unmark(&mut self, mark: u64) {
        if self.last_mark.take_if(|last| *last == mark).is_none() {
            self.marks.remove(&mark);
        }
    }

    /// Aborts the epochs after a mark.
    pub(super) fn roll_back(&mut self, mark: u64) {
        if self.last_written > mark {
            let last = self.advance();
            let aborted = Arc::make_mut(self.aborted.get_or_insert_default());
            aborted.truncate(aborted.partition_point(|range| *range.start() <= mark));
            // The mark of a reader may itself be aborted.
            let first = aborted.last().map_or(mark, |range| mark.max(*range.end())) + 1;
            aborted.push(first..=last);
            self.last_written = mark;
        }
    }

    /// What a reader sees that has this mark, or none.
    pub(super) fn visibility(&self, mark: Option<u64>) -> Visibility {
        Visibility {
            through: mark.unwrap_or(u64::MAX),
            aborted: self.aborted.clone(),
        }
    }

    /// Moves the versions of a key that someone can still see to the front, and returns their
    /// number. A version without a mark before the next one shares its fate, and so only passes on
    /// its snapshot.
    pub(super) fn prune(&self, versions: &mut [Version]) -> usize {
        let (visibility, mut kept) = (self.visibility(None), 0);
        for position in 0..versions.len() {
            if !visibility.sees(&versions[position]) {
                continue;
            }
            if kept > 0 {
                let Version { epoch, since, .. } = versions[kept - 1];
                let between = epoch..versions[position].epoch;
                if self.last_mark.is_none_or(|last| !between.contains(&last))
                    && self.marks.range(between).next().is_none()
                {
                    versions[position].since = versions[position].since.min(since);
                    kept -= 1;
                }
            }
            versions.swap(kept, position);
            kept += 1;
        }
        kept
    }
}

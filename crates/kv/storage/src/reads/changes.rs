//! Finds a key that was written or deleted between two snapshots (R28), in chunks.
//!
//! The newest version at the later snapshot tells: the key has changed if that version, a value or
//! a tombstone, is newer than the earlier snapshot. Retention removes no such version while the
//! earlier snapshot is at or above the horizon.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_protocol::visibility::Consulted;
use meridian_rpc::convert::changed_ranges;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::v1::{FirstChangeRequest, FirstChangeResponse};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, Timestamp};

use super::job::Step;
use super::prefetch::Lookup;
use crate::config::Config;
use crate::error::StoreError;
use crate::store::{Direction, VersionRef, VersionStore, stop_if};

/// A seek counts as so many versions. A walk ends after so many keys that are not asked for.
const SEEK_STEPS: usize = 8;
/// After a walk has met no second key that is asked for, so many keys are looked up one by one.
const LOOKUPS_AFTER_GAP: usize = 32;

type Change = (Key, Timestamp);

/// One request, and what is left of it.
pub(super) struct Changes {
    pub since: Timestamp,
    /// Ascending. They are examined first, and all of them.
    keys: VecDeque<Bytes>,
    /// Ascending and disjoint.
    ranges: VecDeque<KeyRange>,
    /// The smallest range with all keys of the request.
    span: KeyRange,
    /// How many more versions of the ranges this answer may look at.
    steps_left: usize,
    lookups_left: usize,
    has_begun: bool,
}

impl Changes {
    pub fn new(request: FirstChangeRequest, config: &Config) -> KvResult<Self> {
        let ranges = changed_ranges(&request)?;
        let keys = request.keys.first().into_iter().chain(request.keys.last());
        let keys = keys.map(|key| KeyRange::point(Key(key.clone())));
        let outer = keys.chain(ranges.first().into_iter().chain(ranges.last()).cloned());
        let span = outer.reduce(|one, other| KeyRange {
            start: one.start.min(other.start),
            end: one.end.zip(other.end).map(|(one, other)| one.max(other)),
        });
        Ok(Self {
            since: Timestamp(request.since),
            keys: request.keys.into(),
            ranges: ranges.into(),
            span: span.unwrap_or_else(|| KeyRange::new(Key::default(), Key::default())),
            steps_left: config.page_keys,
            lookups_left: 0,
            has_begun: false,
        })
    }

    /// The smallest range with all its keys.
    pub fn span(&self) -> KeyRange {
        self.span.clone()
    }

    /// What the next [`Self::step`] may have to read from the disk.
    pub fn lookups(&self, steps: usize) -> Vec<Lookup> {
        let seeks = steps.div_ceil(SEEK_STEPS);
        if !self.keys.is_empty() {
            return self.keys.iter().take(seeks).cloned().map(Lookup::Key).collect();
        }
        let chunk = |(position, keys): (usize, &KeyRange)| Lookup::Chunk {
            keys: keys.clone(),
            direction: Direction::Forward,
            steps: if position == 0 { steps } else { SEEK_STEPS },
        };
        self.ranges.iter().take(seeks).enumerate().map(chunk).collect()
    }

    /// Looks at about `steps` versions.
    pub fn step(
        &mut self,
        store: &dyn VersionStore,
        at: Timestamp,
        mut steps: usize,
    ) -> Result<Step, StoreError> {
        let mut found = None;
        if !std::mem::replace(&mut self.has_begun, true) {
            found = self.deleted_range(store, at)?;
        }
        while found.is_none() && !(self.keys.is_empty() && (self.ranges.is_empty() || self.steps_left == 0)) {
            if steps == 0 {
                return Ok(Step::More);
            }
            let worked;
            (found, worked) = match self.keys.is_empty() {
                true => self.walk_range(store, at, steps)?,
                false if self.lookups_left > 0 => (self.look_up(store, at)?, 0),
                false => self.walk_keys(store, at, steps)?,
            };
            steps = steps.saturating_sub(worked + SEEK_STEPS);
        }
        Ok(self.finish(found))
    }

    fn finish(&self, found: Option<Change>) -> Step {
        let mut answer = FirstChangeResponse::default();
        // R4: the answer "unchanged" reveals no version after `since`, which was read before.
        let mut consulted = Consulted::new();
        match (found, self.ranges.front()) {
            (Some((key, timestamp)), _) => {
                consulted.note(timestamp);
                (answer.key, answer.timestamp) = (key.0, timestamp.0);
            }
            (None, Some(rest)) => answer.resume = rest.start.0.clone(),
            (None, None) => {}
        }
        Step::Done(Answer::Changed(answer), consulted)
    }

    /// The deletion of a range counts for each of its keys, also for those without a version.
    fn deleted_range(&self, store: &dyn VersionStore, at: Timestamp) -> Result<Option<Change>, StoreError> {
        let mut deletions = store.deletions()?.into_iter();
        Ok(deletions.find_map(|deletion| {
            if deletion.timestamp > at || !is_change(self.since, deletion.timestamp, true) {
                return None;
            }
            let start = &deletion.keys.start;
            let key = self.keys.get(self.keys.partition_point(|key| *key < start.0));
            let key = key.filter(|key| deletion.keys.contains(key)).cloned().map(Key);
            let is_before = |range: &KeyRange| range.end.as_ref().is_some_and(|end| end <= start);
            let range = self.ranges.get(self.ranges.partition_point(is_before));
            let key = key.or_else(|| Some(range?.intersection(&deletion.keys)?.start))?;
            Some((key, deletion.timestamp))
        }))
    }

    fn look_up(&mut self, store: &dyn VersionStore, at: Timestamp) -> Result<Option<Change>, StoreError> {
        self.lookups_left -= 1;
        let key = self.keys.pop_front().unwrap_or_default();
        let version = store.newest(&key, at)?;
        let changed =
            version.filter(|version| is_change(self.since, version.timestamp, version.value.is_none()));
        Ok(changed.map(|version| (Key(key), version.timestamp)))
    }

    /// Walks on from the next key for as long as further ones are near, which spares their seeks.
    fn walk_keys(
        &mut self,
        store: &dyn VersionStore,
        at: Timestamp,
        steps: usize,
    ) -> Result<(Option<Change>, usize), StoreError> {
        let (since, keys) = (self.since, &mut self.keys);
        let bound = |key: Option<&Bytes>| Key(key.cloned().unwrap_or_default());
        let range = KeyRange::new(bound(keys.front()), bound(keys.back()).successor());
        let (before, mut found, mut worked, mut unwanted) = (keys.len(), None, 0, 0);
        let resume = store.walk_borrowed(&range, at, steps, &mut |version| {
            (worked, unwanted) = (worked + 1, unwanted + 1);
            while let Some(key) = keys.front().filter(|key| key.as_ref() <= version.key) {
                if key.as_ref() == version.key {
                    found = change_of(since, version);
                }
                unwanted = 0;
                keys.pop_front();
            }
            stop_if(found.is_some() || unwanted >= SEEK_STEPS)
        })?;
        let passed = keys.partition_point(|key| resume.as_ref().is_none_or(|resume| *key < resume.0));
        keys.drain(..passed);
        if before - keys.len() <= 1 {
            self.lookups_left = LOOKUPS_AFTER_GAP;
        }
        Ok((found, worked.max(before - keys.len())))
    }

    fn walk_range(
        &mut self,
        store: &dyn VersionStore,
        at: Timestamp,
        steps: usize,
    ) -> Result<(Option<Change>, usize), StoreError> {
        let range = self.ranges.pop_front().unwrap_or_default();
        let (mut found, mut worked) = (None, 0);
        let resume = store.walk_borrowed(&range, at, steps, &mut |version| {
            (found, worked) = (change_of(self.since, version), worked + 1);
            stop_if(found.is_some())
        })?;
        if let Some(start) = resume {
            self.ranges.push_front(KeyRange { start, ..range });
            // A chunk that found only newer versions counts as work too.
            worked = steps;
        }
        self.steps_left = self.steps_left.saturating_sub(worked + SEEK_STEPS);
        Ok((found, worked))
    }
}

fn is_change(since: Timestamp, written: Timestamp, is_deletion: bool) -> bool {
    written > since && !(is_deletion && is_broken(Rule::ChangedDeletions))
}

fn change_of(since: Timestamp, version: VersionRef<'_>) -> Option<Change> {
    is_change(since, version.timestamp, version.value.is_none())
        .then(|| (version.key.into(), version.timestamp))
}

#[cfg(test)]
mod tests;

//! The newest write of some keys, for grants of locks (R23).

use std::collections::BTreeSet;

use meridian_types::{Attempt, Key, KeyRange, Timestamp};

use super::RecentWrites;
use super::entry::Entry;

/// What an owner knows about the last writes of some keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewestWrite {
    /// No decided write is later, and the keys can be checked from this snapshot on.
    pub at: Timestamp,
    /// The open attempts that may still write one of the keys later.
    pub open: BTreeSet<Attempt>,
}

impl NewestWrite {
    fn add(&mut self, entry: &Entry) {
        self.at = self
            .at
            .max(entry.committed().map_or(Timestamp::ZERO, |(at, _)| at));
        self.open.extend(entry.promised_after(self.at));
    }
}

impl RecentWrites {
    /// The newest write of these keys and ranges. A forgotten one counts with the latest timestamp
    /// that it may have.
    pub fn newest<'a>(&self, keys: impl IntoIterator<Item = &'a Key>, ranges: &[KeyRange]) -> NewestWrite {
        let mut newest = NewestWrite {
            at: self.oldest_start,
            open: BTreeSet::new(),
        };
        for key in keys {
            if let Some(run) = self.runs.find(key.as_ref(), newest.at) {
                newest.at = run.at;
            }
            if let Some(entry) = self.by_key.get(key) {
                newest.add(entry);
            }
            if self.summary.newest() > newest.at || self.deletions.reach_beyond(newest.at) {
                self.add_spans(&mut newest, &KeyRange::point(key.clone()));
            }
        }
        let in_ranges = self.newest_run_in(ranges, newest.at);
        newest.at = in_ranges.map_or(newest.at, |(run, _)| run.at);
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            self.add_spans(&mut newest, range);
            self.add_keys(&mut newest, range);
        }
        newest
    }

    /// The open attempts that may write the key after its newest write, or protect it as a read.
    pub fn protectors(&self, key: &Key) -> BTreeSet<Attempt> {
        let mut open = self.newest([key], &[]).open;
        open.extend(self.holds.overlapping(&KeyRange::point(key.clone())));
        open
    }

    /// Adds what is not remembered key by key.
    fn add_spans(&self, newest: &mut NewestWrite, range: &KeyRange) {
        let spans = self.summary.newest_in(range).max(self.deletions.newest_in(range));
        newest.at = newest.at.max(spans);
        newest.open.extend(self.deletions.promised_in(range));
    }

    /// Walks in lockstep, like [`Self::check_range`].
    fn add_keys(&self, newest: &mut NewestWrite, range: &KeyRange) {
        let in_range = self.in_order.range::<[u8], _>(range.bounds());
        for (key, ((at, _), recent)) in in_range.zip(self.by_time.iter().rev()) {
            if *at <= newest.at {
                return;
            }
            let keys = [key, recent]
                .into_iter()
                .filter(|key| range.contains(key.as_ref()));
            keys.filter_map(|key| self.by_key.get(key))
                .for_each(|entry| newest.add(entry));
        }
    }
}

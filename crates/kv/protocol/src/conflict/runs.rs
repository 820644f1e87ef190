//! The keys of large commits, each commit as one sorted run.
//!
//! All keys of a commit have one timestamp and are evicted together. So they need no entries in the
//! trees of single keys, and no allocation of their own.
//!
//! The chunks of a load lie *apart*: none reaches between the first and the last key of another.
//! Such runs are found by their bounds. Only the keys of other runs are hashed.

use std::collections::hash_map::Entry as Slot;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};
use std::ops::Bound::{Included, Unbounded};

use meridian_types::{Key, KeyRange, TableKey, Timestamp, TxnId};

use super::entry::Entry;
use super::{ENTRY_OVERHEAD_BYTES, is_one_key};

/// The memory overhead of a key: its slot, and its place in a hash table that is half empty.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The keys of one commit: at least one, in ascending order.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) at: Timestamp,
    pub(super) txn: TxnId,
    bytes: Vec<u8>,
    /// For each key, its start and end offset in `bytes`.
    slots: Vec<(usize, usize)>,
    /// Of the prefixes of the SQL indexes in which it has keys, and of its keys unless it lies
    /// apart.
    hashes: Vec<u64>,
}

impl Run {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// About how much memory it takes.
    pub(super) fn size_bytes(&self) -> usize {
        self.bytes.len() + self.len() * KEY_OVERHEAD_BYTES
    }

    /// How much memory its keys would take as single entries, which they become at a successor.
    fn bytes_as_entries(&self) -> usize {
        self.bytes.len() + self.len() * ENTRY_OVERHEAD_BYTES
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.slots.iter().map(|(start, end)| &self.bytes[*start..*end])
    }

    fn first(&self) -> &[u8] {
        self.keys().next().unwrap_or_default()
    }

    fn last(&self) -> &[u8] {
        &self.bytes[self.slots.last().map_or(0, |(start, _)| *start)..]
    }

    /// What is known about each of its keys.
    pub(super) fn entry(&self) -> Entry {
        let mut entry = Entry::default();
        entry.commit(self.at, self.txn);
        entry
    }

    /// The first key that is not below `bound`.
    fn seek(&self, bound: &[u8]) -> Option<&[u8]> {
        let key = |(start, end): &(usize, usize)| &self.bytes[*start..*end];
        let below = self.slots.partition_point(|slot| key(slot) < bound);
        self.slots.get(below).map(key)
    }

    /// Its first key in the ranges, which are disjoint and ascending. Keys and ranges skip each
    /// other in turns, so the shorter list bounds the work.
    pub(super) fn first_in(&self, mut ranges: &[KeyRange]) -> Option<&[u8]> {
        loop {
            let (range, later) = ranges.split_first()?;
            let key = self.seek(range.start.as_ref())?;
            if range.contains(key) {
                return Some(key);
            }
            let is_passed = |range: &KeyRange| range.end.as_ref().is_some_and(|end| end.as_ref() <= key);
            ranges = &later[later.partition_point(is_passed)..];
        }
    }
}

/// The prefix of all keys of the SQL index to which this one belongs.
fn index_prefix(key: &[u8]) -> Option<&[u8]> {
    let (_, columns) = TableKey::parse(key)?.index()?;
    key.get(..key.len() - columns.len())
}

/// For keys that are hashes already.
#[derive(Default)]
struct Unchanged(u64);

impl Hasher for Unchanged {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes
            .iter()
            .fold(self.0, |hash, byte| (hash << 8) | u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

/// Runs, from the oldest to the newest.
///
/// Invariant: `newest` has all `hashes` of each run, with the number of the newest run that has
/// that hash. No result depends on the hashes.
#[derive(Clone, Debug, Default)]
pub(super) struct Runs {
    runs: VecDeque<Run>,
    /// The number of the first run.
    forgotten: usize,
    /// The sum of [`Run::bytes_as_entries`].
    bytes_as_entries: usize,
    newest: HashMap<u64, usize, BuildHasherDefault<Unchanged>>,
    hashing: RandomState,
    /// The numbers of the runs that lie apart, by their last keys. Hashed runs may overlap them.
    apart: BTreeMap<Key, usize>,
}

impl Hash for Runs {
    /// The other fields only index the runs.
    fn hash<H: Hasher>(&self, state: &mut H) {
        for run in &self.runs {
            (run.at, run.txn, run.keys().collect::<Vec<_>>()).hash(state);
        }
        self.runs.len().hash(state);
    }
}

impl Runs {
    /// The timestamp of the newest run.
    pub(super) fn newest_at(&self) -> Timestamp {
        self.runs.back().map_or(Timestamp::ZERO, |run| run.at)
    }

    /// How much memory all keys would take as single entries.
    pub(super) fn bytes_as_entries(&self) -> usize {
        self.bytes_as_entries
    }

    /// The runs after this timestamp, the newest first.
    pub(super) fn after(&self, since: Timestamp) -> impl Iterator<Item = &Run> {
        self.runs.iter().rev().take_while(move |run| run.at > since)
    }

    /// Adds the newest run.
    pub(super) fn push(&mut self, sorted: &[Key], txn: TxnId, at: Timestamp) -> &Run {
        debug_assert!(at > self.newest_at() && sorted.is_sorted());
        let mut bytes = Vec::with_capacity(sorted.iter().map(|key| key.0.len()).sum());
        let slot = |key: &Key| {
            let start = bytes.len();
            bytes.extend_from_slice(&key.0);
            (start, bytes.len())
        };
        let slots: Vec<_> = sorted.iter().map(slot).collect();
        let mut run = Run {
            at,
            txn,
            bytes,
            slots,
            hashes: Vec::new(),
        };
        let position = self.runs.len();
        let (first, last) = (run.first(), run.last());
        // A run across indexes would keep the loads of all between them from lying apart.
        let index = index_prefix(first);
        let is_apart = index == index_prefix(last) && self.apart_within(first, last).is_none();
        let mut indexes: Vec<&[u8]> = match index.filter(|prefix| last.starts_with(prefix)) {
            Some(only) => vec![only],
            None => run.keys().filter_map(index_prefix).collect(),
        };
        indexes.dedup();
        let mut hashes: Vec<u64> = indexes.into_iter().map(|prefix| self.hash_of(prefix)).collect();
        if is_apart {
            self.apart.insert(Key::from(last), self.forgotten + position);
        } else {
            hashes.extend(run.keys().map(|key| self.hash_of(key)));
        }
        // In a loop of its own, the cache misses in the table overlap.
        for hash in &hashes {
            self.newest.insert(*hash, self.forgotten + position);
        }
        run.hashes = hashes;
        self.runs.push_back(run);
        self.bytes_as_entries += self.runs[position].bytes_as_entries();
        &self.runs[position]
    }

    /// Removes the oldest run, unless it is newer than `through`.
    pub(super) fn pop_through(&mut self, through: Timestamp) -> Option<Run> {
        self.runs.front().filter(|run| run.at <= through)?;
        let run = self.runs.pop_front()?;
        if self.apart.get(run.last()) == Some(&self.forgotten) {
            self.apart.remove(run.last());
        }
        for hash in &run.hashes {
            if let Slot::Occupied(slot) = self.newest.entry(*hash)
                && *slot.get() == self.forgotten
            {
                slot.remove();
            }
        }
        self.forgotten += 1;
        self.bytes_as_entries -= run.bytes_as_entries();
        Some(run)
    }

    /// The newest run with this key, if it is after `since`.
    pub(super) fn find(&self, key: &[u8], since: Timestamp) -> Option<&Run> {
        if self.newest_at() <= since {
            return None;
        }
        let apart = self.apart_within(key, key);
        let apart = apart.filter(|run| run.at > since && run.seek(key) == Some(key));
        self.find_hashed(key, apart.map_or(since, |run| run.at)).or(apart)
    }

    /// The first run that lies apart and whose bounds overlap these, which are inclusive.
    fn apart_within(&self, first: &[u8], last: &[u8]) -> Option<&Run> {
        let (_, number) = self.apart.range::<[u8], _>((Included(first), Unbounded)).next()?;
        self.runs
            .get(number - self.forgotten)
            .filter(|run| run.first() <= last)
    }

    fn find_hashed(&self, key: &[u8], since: Timestamp) -> Option<&Run> {
        let position = self.newest.get(&self.hash_of(key))? - self.forgotten;
        // It is the first of these, unless two keys have the same hash.
        let runs = self.runs.range(..=position).rev();
        runs.take_while(|run| run.at > since)
            .find(|run| run.seek(key) == Some(key))
    }

    /// False only if no run after `since` has one of the keys. Looks at no more runs than keys.
    pub(super) fn may_have_any(&self, keys: &[Key], since: Timestamp) -> bool {
        let [first, .., last] = keys else {
            return true;
        };
        let overlaps = |run: &Run| *run.first() <= last.0[..] && first.0[..] <= *run.last();
        let mut newer = self.after(since);
        newer.by_ref().take(keys.len()).any(overlaps) || newer.next().is_some() || !keys.is_sorted()
    }

    /// False only if no run has a key in the range. Each grant of a row lock watches ranges that no
    /// load writes, and must not search all runs for them.
    pub(super) fn may_overlap(&self, range: &KeyRange) -> bool {
        let start: &[u8] = &range.start.0;
        let ends_within = |prefix: &&[u8]| range.end.as_ref().is_some_and(|end| end.0.starts_with(prefix));
        if is_one_key(range) {
            return self.find(start, Timestamp::ZERO).is_some();
        }
        let index = index_prefix(start).filter(ends_within);
        index.is_none_or(|prefix| self.newest.contains_key(&self.hash_of(prefix)))
    }

    fn hash_of(&self, key: &[u8]) -> u64 {
        // Tests need keys with the same hash.
        self.hashing.hash_one(key) & if cfg!(test) { 7 } else { u64::MAX }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;

    fn key(number: &u8) -> Key {
        Key::from(&[*number])
    }

    /// A key of a table whose indexes have four keys each.
    fn entry(number: &u8) -> Key {
        let bytes = [
            b"\xffSt\0\0\0\x01\0\0\0".as_slice(),
            [number / 4, number % 4].as_slice(),
        ]
        .concat();
        Key::from(bytes.as_slice())
    }

    #[test]
    fn only_the_keys_of_overlapping_runs_are_hashed() {
        let keys = |numbers: [u8; 2]| numbers.each_ref().map(key);
        let mut runs = Runs::default();
        for (at, numbers, hashed) in [(1, [5, 7], 0), (2, [1, 3], 0), (3, [3, 4], 2)] {
            let run = runs.push(&keys(numbers), TxnId(Uuid::nil()), Timestamp(at));
            assert_eq!(run.hashes.len(), hashed);
        }
        let found = [1, 2, 3, 7].map(|number| runs.find(&[number], Timestamp::ZERO).map(|run| run.at.0));
        assert_eq!(found, [Some(2), None, Some(3), Some(1)]);
        let may_have = |numbers, since| runs.may_have_any(&keys(numbers), Timestamp(since));
        assert!(!may_have([5, 9], 1));
        assert!(may_have([5, 9], 0) && may_have([4, 9], 1) && may_have([0, 1], 1) && may_have([9, 1], 1));
    }

    proptest! {
        /// Narrow runs lie apart, touch, overlap and cross indexes.
        #[test]
        fn searches_by_bounds_agree_with_a_list(
            has_indexes in any::<bool>(),
            steps in vec((0..16_u8, btree_set(0..4_u8, 1..4), 0..9_u64, vec(0..20_u8, 0..4)), 1..16),
        ) {
            let named = |number: u8| if has_indexes { entry(&number) } else { key(&number) };
            let mut runs = Runs::default();
            let mut plain: Vec<(Timestamp, Vec<Key>)> = Vec::new();
            for ((first, offsets, back, asked), now) in steps.into_iter().zip(10_u64..) {
                let keys: Vec<Key> = offsets.iter().map(|offset| named(first + offset)).collect();
                runs.push(&keys, TxnId(Uuid::nil()), Timestamp(now));
                plain.push((Timestamp(now), keys));
                let asked: Vec<Key> = asked.into_iter().map(named).collect();
                for since in (now - 10..=now).map(Timestamp) {
                    for key in (0..20).map(named) {
                        let newest = plain.iter().rfind(|(at, keys)| *at > since && keys.contains(&key));
                        let found = runs.find(&key.0, since);
                        prop_assert_eq!(found.map(|run| run.at), newest.map(|(at, _)| *at));
                        if newest.is_some() {
                            prop_assert!(!asked.contains(&key) || runs.may_have_any(&asked, since));
                            prop_assert!(runs.may_overlap(&KeyRange::prefix(key.clone())));
                            prop_assert!(runs.may_overlap(&KeyRange::point(key)));
                        }
                    }
                }
                let through = Timestamp(now - back);
                while runs.pop_through(through).is_some() {}
                plain.retain(|(at, _)| *at > through);
            }
        }

        #[test]
        fn no_range_with_a_key_of_a_run_is_skipped(commits in vec(btree_set(0..16_u8, 1..3), 1..6)) {
            let mut runs = Runs::default();
            for (commit, at) in commits.iter().zip(1_u64..) {
                runs.push(&commit.iter().map(entry).collect::<Vec<_>>(), TxnId(Uuid::nil()), Timestamp(at));
                runs.pop_through(Timestamp(at - 1));
                for number in commit {
                    prop_assert!(runs.may_overlap(&KeyRange::point(entry(number))));
                    for start in 0..=*number {
                        prop_assert!(runs.may_overlap(&KeyRange::new(entry(&start), entry(&(number + 1)))));
                    }
                }
            }
            runs.pop_through(Timestamp::MAX);
            prop_assert!(runs.newest.is_empty() && runs.apart.is_empty());
        }

        #[test]
        fn keys_with_the_same_hash_are_told_apart(commits in vec(btree_set(0..30_u8, 1..9), 1..12)) {
            let mut runs = Runs::default();
            let mut plain: Vec<(Timestamp, BTreeSet<u8>)> = Vec::new();
            for (commit, at) in commits.into_iter().zip((1..).map(Timestamp)) {
                runs.push(&commit.iter().map(key).collect::<Vec<_>>(), TxnId(Uuid::nil()), at);
                plain.push((at, commit));
                if plain.len() > 4 {
                    prop_assert_eq!(runs.pop_through(at).map(|run| run.at), Some(plain.remove(0).0));
                }
                for number in 0..30 {
                    let newest = plain.iter().rfind(|(_, keys)| keys.contains(&number));
                    let found = runs.find(&[number], Timestamp::ZERO);
                    prop_assert_eq!(found.map(|run| run.at), newest.map(|(at, _)| *at));
                }
            }
        }
    }
}

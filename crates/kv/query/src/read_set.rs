//! The read set: the keys that a transaction has read and wants checked at commit, as merged
//! ranges.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use meridian_rpc::error::{KvResult, check_limit};
use meridian_types::{Key, KeyRange, limits};

/// A set of keys, stored as disjoint ranges.
///
/// Invariants: no two ranges overlap or touch; `bytes` is the sum of the lengths of their bounds.
#[derive(Debug, Default)]
pub(crate) struct ReadSet {
    /// From the first key to the first key after the range; `None`: without end.
    ranges: BTreeMap<Key, Option<Key>>,
    bytes: usize,
    /// Whether it takes in keys that were not read rather than reach its limits. That can cause
    /// false conflicts, but hides no real one.
    may_widen: bool,
}

fn size(start: &Key, end: Option<&Key>) -> usize {
    start.0.len() + end.map_or(0, |end| end.0.len())
}

impl ReadSet {
    /// An empty set. A serializable SQL transaction needs `may_widen`: the planner, not the user,
    /// decides whether a join reads one range or many keys.
    pub(crate) fn new(may_widen: bool) -> Self {
        Self {
            may_widen,
            ..Self::default()
        }
    }

    /// Closes half of the gaps between the ranges: those whose bounds have the longest common
    /// prefixes, so that a range leaves its table last.
    fn widen(&mut self) {
        let ranges: Vec<_> = std::mem::take(&mut self.ranges).into_iter().collect();
        let common = |gap: usize| {
            let end = ranges[gap - 1].1.iter().flat_map(|end| end.0.iter());
            end.zip(&ranges[gap].0.0).take_while(|(a, b)| a == b).count()
        };
        // Each gap has the position of the range after it.
        let mut gaps: Vec<usize> = (1..ranges.len()).collect();
        gaps.sort_by_cached_key(|gap| Reverse(common(*gap)));
        let closed: BTreeSet<usize> = gaps.into_iter().take(ranges.len() / 2).collect();
        for (position, (start, end)) in ranges.into_iter().enumerate() {
            match self.ranges.last_entry().filter(|_| closed.contains(&position)) {
                Some(mut before) => *before.get_mut() = end,
                None => self.ranges.extend([(start, end)]),
            }
        }
        self.bytes = self
            .ranges
            .iter()
            .map(|(start, end)| size(start, end.as_ref()))
            .sum();
    }

    /// Adds a range. If the set would exceed a limit, it stays unchanged, and the read must fail.
    pub(crate) fn add(&mut self, range: KeyRange) -> KvResult<()> {
        if range.is_empty() {
            return Ok(());
        }
        // The commit adds ranges of its own, so it never comes close to the limits.
        let is_crowded =
            self.len() >= limits::MAX_TXN_READS / 2 || self.bytes >= limits::MAX_TXN_READ_BYTES / 2;
        if self.may_widen && is_crowded {
            self.widen();
        }
        let KeyRange { mut start, mut end } = range;
        // The ranges are disjoint, so their ends ascend as their starts do.
        let until = end.as_ref().map_or(Bound::Unbounded, Bound::Included);
        let touched: Vec<(Key, Option<Key>)> = self
            .ranges
            .range::<Key, _>((Bound::Unbounded, until))
            .rev()
            .take_while(|(_, other_end)| reaches(other_end.as_ref(), &start))
            .map(|(other, other_end)| (other.clone(), other_end.clone()))
            .collect();
        let mut bytes = self.bytes;
        for (other, other_end) in &touched {
            bytes -= size(other, other_end.as_ref());
            start = start.min(other.clone());
            end = match (end, other_end) {
                (Some(a), Some(b)) => Some(a.max(b.clone())),
                _ => None,
            };
        }
        bytes += size(&start, end.as_ref());
        let count = self.ranges.len() - touched.len() + 1;
        // Merging can only shrink the set, or grow it by the new bounds.
        if count > self.ranges.len() || bytes > self.bytes {
            check_limit("keys and ranges to check at commit", count, limits::MAX_TXN_READS)?;
            check_limit(
                "bytes of keys to check at commit",
                bytes,
                limits::MAX_TXN_READ_BYTES,
            )?;
        }
        for (other, _) in &touched {
            self.ranges.remove(other);
        }
        self.bytes = bytes;
        self.ranges.insert(start, end);
        Ok(())
    }

    /// The total length of all bounds.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The ranges in key order.
    pub(crate) fn into_ranges(self) -> Vec<KeyRange> {
        self.ranges
            .into_iter()
            .map(|(start, end)| KeyRange { start, end })
            .collect()
    }
}

/// Whether a range that ends at `end` overlaps or touches one that begins at `start`.
fn reaches(end: Option<&Key>, start: &Key) -> bool {
    end.is_none_or(|end| end >= start)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn range(start: u8, end: Option<u8>) -> KeyRange {
        KeyRange {
            start: Key::from(&[start][..]),
            end: end.map(|end| Key::from(&[end][..])),
        }
    }

    proptest! {
        #[test]
        fn the_set_contains_exactly_the_added_keys_as_merged_ranges(
            added in prop::collection::vec((0..60u8, prop::option::weighted(0.95, 0..60u8)), 0..25)
        ) {
            let mut set = ReadSet::default();
            for (start, end) in &added {
                set.add(range(*start, *end)).unwrap();
            }
            let bytes = set.bytes();
            let ranges = set.into_ranges();
            prop_assert_eq!(bytes, ranges.iter().map(|r| size(&r.start, r.end.as_ref())).sum::<usize>());
            for key in 0..70u8 {
                let wanted = added.iter().any(|(start, end)| range(*start, *end).contains(&[key]));
                prop_assert_eq!(ranges.iter().any(|range| range.contains(&[key])), wanted, "key {}", key);
            }
            for pair in ranges.windows(2) {
                let end = pair[0].end.as_ref().expect("only the last has no end");
                prop_assert!(end < &pair[1].start);
            }
        }
    }

    #[test]
    fn a_set_that_may_widen_keeps_all_keys_and_stays_within_their_tables() {
        let mut set = ReadSet::new(true);
        let key = |n: usize| Key::from(format!("{}/{:06}", ["a", "c"][n % 2], n * 7_919 % 100_003).as_str());
        for n in 0..2 * limits::MAX_TXN_READS {
            set.add(KeyRange::point(key(n))).unwrap();
        }
        let ranges = set.into_ranges();
        let has = |key: Key| {
            let after = ranges.partition_point(|range| range.start <= key);
            ranges[after - 1].contains(key.as_ref())
        };
        assert!((0..2 * limits::MAX_TXN_READS).map(key).all(has));
        assert!(!has("b".into()));
    }

    #[test]
    fn a_full_set_refuses_new_keys_and_accepts_known_ones() {
        let mut set = ReadSet::default();
        let point = |n: usize| KeyRange::point(Key::from(format!("{n:06}").as_str()));
        for n in 0..limits::MAX_TXN_READS {
            set.add(point(2 * n)).unwrap();
        }
        assert!(set.add(point(1_000_001)).is_err());
        set.add(point(0)).unwrap();
        assert_eq!(set.len(), limits::MAX_TXN_READS);
        set.add(KeyRange::prefix(Key::from("0"))).unwrap();
        assert_eq!(set.len(), 1);
    }
}

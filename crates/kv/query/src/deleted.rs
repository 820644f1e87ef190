//! The ranges of keys that a transaction has deleted as a whole.

use std::ops::Deref;
use std::sync::Arc;

use meridian_types::{Key, KeyRange};

/// Deleted ranges. Cheap to clone, and without an allocation while there are none.
///
/// Invariant: in key order; no two of them overlap or touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeletedRanges(Option<Arc<[KeyRange]>>);

/// A part of a scan, from its begin on, that is deleted as a whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScanPart {
    pub(crate) keys: KeyRange,
    pub(crate) is_deleted: bool,
}

impl Deref for DeletedRanges {
    type Target = [KeyRange];

    fn deref(&self) -> &[KeyRange] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl DeletedRanges {
    /// These ranges and one more.
    pub(crate) fn with(&self, range: KeyRange) -> Self {
        if range.is_empty() {
            return self.clone();
        }
        let mut joined = range;
        let mut ranges = Vec::with_capacity(self.len() + 1);
        for other in self.iter() {
            if touch(other, &joined) {
                joined.start = joined.start.min(other.start.clone());
                joined.end = joined.end.zip(other.end.clone()).map(|(a, b)| a.max(b));
            } else {
                ranges.push(other.clone());
            }
        }
        let index = ranges.partition_point(|other| other.start < joined.start);
        ranges.insert(index, joined);
        Self(Some(ranges.into()))
    }

    /// The total length of all bounds.
    pub(crate) fn bytes(&self) -> usize {
        let end = |range: &KeyRange| range.end.as_ref().map_or(0, |end| end.0.len());
        self.iter().map(|range| range.start.0.len() + end(range)).sum()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.iter().any(|range| range.contains(key))
    }

    /// The first part of a scan that has to read `rest`, which is not empty.
    pub(crate) fn next_part(&self, rest: &KeyRange, reverse: bool) -> ScanPart {
        let mut in_rest = self.iter().filter_map(|deleted| deleted.intersection(rest));
        let next = if reverse {
            in_rest.next_back()
        } else {
            in_rest.next()
        };
        let whole = rest.clone();
        let Some(next) = next else {
            return ScanPart {
                keys: whole,
                is_deleted: false,
            };
        };
        let is_deleted = if reverse {
            next.end == rest.end
        } else {
            next.start == rest.start
        };
        let keys = match (is_deleted, reverse) {
            (true, _) => next,
            (false, false) => KeyRange::new(whole.start, next.start),
            // The next deleted range ends before the rest does, so it has an end.
            (false, true) => KeyRange {
                start: next.end.unwrap_or_default(),
                end: whole.end,
            },
        };
        ScanPart { keys, is_deleted }
    }
}

/// Whether two ranges overlap or follow each other without a gap.
fn touch(one: &KeyRange, other: &KeyRange) -> bool {
    let reaches = |end: &Option<Key>, start: &Key| end.as_ref().is_none_or(|end| end >= start);
    reaches(&one.end, &other.start) && reaches(&other.end, &one.start)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range() -> impl Strategy<Value = KeyRange> {
        let end = prop::option::weighted(0.9, 0..20_u8);
        (0..20_u8, end).prop_map(|(start, end)| KeyRange {
            start: (&[start][..]).into(),
            end: end.map(|end| (&[end][..]).into()),
        })
    }

    proptest! {
        #[test]
        fn parts_of_a_scan_cover_it_and_agree_with_the_ranges(
            added in prop::collection::vec(range(), 0..6), scanned in range(), reverse: bool
        ) {
            let mut deleted = DeletedRanges::default();
            for range in &added {
                deleted = deleted.with(range.clone());
            }
            let is_deleted = |key: u8| added.iter().any(|range| range.contains(&[key]));
            prop_assert!((0..21).all(|key| deleted.contains(&[key]) == is_deleted(key)));
            prop_assert!(deleted.windows(2).all(|pair| pair[0] < pair[1] && !touch(&pair[0], &pair[1])));
            let (mut rest, mut seen) = (scanned.clone(), Vec::new());
            while !rest.is_empty() {
                let part = deleted.next_part(&rest, reverse);
                prop_assert!(!part.keys.is_empty());
                for key in (0..21).filter(|key| part.keys.contains(&[*key])) {
                    prop_assert_eq!(part.is_deleted, is_deleted(key));
                    seen.push(key);
                }
                if part.keys == rest {
                    break;
                }
                match reverse {
                    true => rest.end = Some(part.keys.start),
                    false => rest.start = part.keys.end.unwrap(),
                }
            }
            seen.sort_unstable();
            prop_assert_eq!(seen, (0..21).filter(|key| scanned.contains(&[*key])).collect::<Vec<_>>());
        }
    }
}

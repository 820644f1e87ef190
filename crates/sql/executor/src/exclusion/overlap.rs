//! Locks that conflict just if two ranges overlap.
//!
//! The values of 64 bits are the leaves of a binary tree. A range locks the fewest subtrees that
//! cover it exclusively, and the path to its first value in a shared mode. Of two ranges that
//! overlap, one begins within the other, so its path leads through one of those subtrees.

use std::collections::BTreeMap;
use std::ops::Bound;

use meridian_sql_types::Datum;
use meridian_types::LockMode;

/// A subtree: its depth, and its first value.
type Node = (u8, u64);

/// The locks for a range or multirange, from the root down. `None`: its values are not integers,
/// dates or timestamps.
pub(super) fn locks(value: &Datum) -> Option<BTreeMap<Node, LockMode>> {
    let Datum::Range(range) = value else { return None };
    let end = |bound: &Bound<Datum>, inward: i64, infinite: i64| match bound {
        Bound::Included(value) => integer(value),
        Bound::Excluded(value) => Some(integer(value)?.saturating_add(inward)),
        Bound::Unbounded => Some(infinite),
    };
    let mut all = BTreeMap::new();
    for span in &range.spans {
        let ends = [end(&span.lower, 1, i64::MIN)?, end(&span.upper, -1, i64::MAX)?];
        let [first, last] = ends.map(|number| number.abs_diff(i64::MIN));
        add(first, last, &mut all);
    }
    Some(all)
}

fn integer(value: &Datum) -> Option<i64> {
    match value {
        Datum::Int4(number) | Datum::Date(number) => Some((*number).into()),
        Datum::Int8(number) | Datum::Timestamp(number) | Datum::TimestampTz(number) => Some(*number),
        _ => None,
    }
}

/// The bits in which the values of a subtree differ.
fn low_bits(depth: u8) -> u64 {
    u64::MAX.checked_shr(depth.into()).unwrap_or(0)
}

fn add(first: u64, last: u64, all: &mut BTreeMap<Node, LockMode>) {
    for depth in (0..=64).filter(|_| first <= last) {
        all.entry((depth, first & !low_bits(depth)))
            .or_insert(LockMode::ForKeyShare);
    }
    let mut next = Some(first);
    while let Some(start) = next.filter(|start| *start <= last) {
        let fits = |depth: &u8| start & low_bits(*depth) == 0 && start | low_bits(*depth) <= last;
        let depth = (0..64).find(fits).unwrap_or(64);
        all.insert((depth, start), LockMode::ForUpdate);
        next = (start | low_bits(depth)).checked_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_conflict_just_if_their_ranges_overlap() {
        let points = [0, 1, 2, 3, 4, 7, 8, 1 << 63, u64::MAX - 1, u64::MAX];
        let mut ranges = Vec::new();
        for (at, first) in points.iter().enumerate() {
            for last in &points[at..] {
                let mut locks = BTreeMap::new();
                add(*first, *last, &mut locks);
                ranges.push((*first, *last, locks));
            }
        }
        for (a, b, own) in &ranges {
            for (c, d, others) in &ranges {
                let conflicts = own
                    .iter()
                    .any(|(node, mode)| others.get(node).is_some_and(|other| mode.conflicts_with(*other)));
                assert_eq!(conflicts, a <= d && c <= b, "{a}..={b} and {c}..={d}");
            }
        }
    }
}

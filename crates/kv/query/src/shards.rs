//! Maps keys to the storage nodes that hold them.
//!
//! ```text
//! st-1  ├────────────────┤                 nodes may overlap while one takes over from another
//! st-2            ├────────────────────┤
//! parts ├─────────┼──────┼─────────────┤   within a part, the same nodes hold all keys
//! ```
//! These parts are unrelated to the adjudicators' ranges. A read of several parts becomes several
//! reads at one snapshot.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use meridian_types::{Key, KeyRange, NodeName};

/// A storage node and the keys that it holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageNode {
    /// Its name.
    pub name: NodeName,
    /// The keys that it can read.
    pub keys: KeyRange,
}

impl From<NodeName> for StorageNode {
    /// A node that holds all keys.
    fn from(name: NodeName) -> Self {
        Self {
            name,
            keys: KeyRange::all(),
        }
    }
}

/// The keys of a read that lie in one part, with their positions in the request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyGroup {
    pub(crate) positions: Vec<usize>,
    pub(crate) keys: Vec<Bytes>,
}

/// The parts of the key space.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shards {
    /// The boundaries between parts, in ascending order.
    borders: Vec<Key>,
}

impl Shards {
    /// The parts between the boundaries of these replicas.
    pub(crate) fn new<'a>(replicas: impl Iterator<Item = &'a KeyRange> + Clone) -> Self {
        let starts = replicas.clone().map(|keys| &keys.start);
        let ends = replicas.filter_map(|keys| keys.end.as_ref());
        let mut borders: Vec<Key> = starts
            .chain(ends)
            .filter(|key| !key.0.is_empty())
            .cloned()
            .collect();
        borders.sort();
        borders.dedup();
        Self { borders }
    }

    /// The number of parts.
    pub(crate) fn count(&self) -> usize {
        self.borders.len() + 1
    }

    /// The number of the part that has this key.
    pub(crate) fn part_of(&self, key: &[u8]) -> usize {
        self.borders.partition_point(|border| border.as_ref() <= key)
    }

    /// Whether the keys lie in one part.
    pub(crate) fn are_together(&self, keys: &[Bytes]) -> bool {
        let mut parts = keys.iter().map(|key| self.part_of(key));
        let first = parts.next();
        parts.all(|part| Some(part) == first)
    }

    /// The numbers of the parts that lie completely within the range.
    pub(crate) fn parts_within(&self, keys: &KeyRange) -> Range<usize> {
        let first = match keys.start.0.is_empty() {
            true => 0,
            false => self.borders.partition_point(|border| *border < keys.start) + 1,
        };
        first
            ..keys
                .end
                .as_ref()
                .map_or(self.count(), |end| self.part_of(end.as_ref()))
    }

    /// The end of the part that has this key. `None`: it is the last part.
    pub(crate) fn end_of_part(&self, key: &Key) -> Option<&Key> {
        self.borders.get(self.part_of(key.as_ref()))
    }

    /// Groups the keys by part.
    pub(crate) fn divide(&self, keys: Vec<Bytes>) -> Vec<KeyGroup> {
        let mut groups: BTreeMap<usize, KeyGroup> = BTreeMap::new();
        for (position, key) in keys.into_iter().enumerate() {
            let group = groups.entry(self.part_of(&key)).or_default();
            group.positions.push(position);
            group.keys.push(key);
        }
        groups.into_values().collect()
    }

    /// The first part that a scan of the range reads, cut to the range.
    pub(crate) fn first(&self, keys: &KeyRange, reverse: bool) -> KeyRange {
        let mut part = keys.clone();
        let inside =
            |border: &&Key| **border > keys.start && keys.end.as_ref().is_none_or(|end| *border < end);
        if reverse {
            let before_end = |border: &Key| keys.end.as_ref().is_none_or(|end| border < end);
            let last = self.borders.partition_point(before_end).checked_sub(1);
            if let Some(border) = last.and_then(|last| self.borders.get(last)).filter(inside) {
                part.start = border.clone();
            }
        } else if let Some(border) = self.end_of_part(&keys.start).filter(inside) {
            part.end = Some(border.clone());
        }
        part
    }

    /// Cuts the range at every boundary.
    pub(crate) fn cut(&self, keys: &KeyRange) -> Vec<KeyRange> {
        let mut parts = Vec::new();
        let mut rest = keys.clone();
        loop {
            let part = self.first(&rest, false);
            let end = part.end.clone();
            let is_last = end == rest.end;
            parts.push(part);
            match end {
                Some(border) if !is_last => rest.start = border,
                _ => return parts,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(start: &str, end: &str) -> StorageNode {
        StorageNode {
            name: "n".into(),
            keys: KeyRange {
                start: start.into(),
                end: Some(end).filter(|end| !end.is_empty()).map(Key::from),
            },
        }
    }

    fn range(start: &str, end: &str) -> KeyRange {
        node(start, end).keys
    }

    fn overlapping() -> Shards {
        Shards::new([range("", "m"), range("g", "")].iter())
    }

    #[test]
    fn keys_are_grouped_by_part_with_their_positions() {
        let keys = ["x", "a", "g", "fz", "m"].map(|key| Bytes::from_static(key.as_bytes()));
        let groups = overlapping().divide(keys.to_vec());
        let positions: Vec<_> = groups.iter().map(|group| group.positions.clone()).collect();
        assert_eq!(positions, [vec![1, 3], vec![2], vec![0, 4]]);
        assert_eq!(Shards::new([range("", "")].iter()).divide(keys.to_vec()).len(), 1);
    }

    #[test]
    fn a_range_holds_only_the_parts_that_it_covers_completely() {
        let within = |start, end| overlapping().parts_within(&range(start, end)).collect::<Vec<_>>();
        assert_eq!(within("", ""), [0, 1, 2]);
        assert_eq!(within("", "m"), [0, 1]);
        assert_eq!(within("g", "x"), [1]);
        assert_eq!(within("a", ""), [1, 2]);
        assert_eq!(within("h", "j"), [0; 0]);
    }

    #[test]
    fn scans_visit_the_parts_in_their_direction() {
        let shards = overlapping();
        assert_eq!(shards.first(&range("", ""), false), range("", "g"));
        assert_eq!(shards.first(&range("g", ""), false), range("g", "m"));
        assert_eq!(shards.first(&range("h", "j"), false), range("h", "j"));
        assert_eq!(shards.first(&range("", ""), true), range("m", ""));
        assert_eq!(shards.first(&range("", "m"), true), range("g", "m"));
        assert_eq!(shards.first(&range("", "g"), true), range("", "g"));
        assert_eq!(
            shards.cut(&range("", "")),
            [range("", "g"), range("g", "m"), range("m", "")]
        );
        assert_eq!(
            shards.cut(&range("b", "n")),
            [range("b", "g"), range("g", "m"), range("m", "n")]
        );
        assert_eq!(Shards::default().cut(&range("b", "n")), [range("b", "n")]);
    }
}

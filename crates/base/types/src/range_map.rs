//! The range map: which stream orders which keys.

mod balance;
mod changes;
mod ended;
mod groups;
mod members;
mod mirrors;

use std::collections::{BTreeMap, BTreeSet};

pub use balance::{Balance, Rebalance};
pub use changes::{
    ChangeRefused, Destination, MAX_CARRIED_BARS, Reshape, Reshaping, RetiredStream, StreamEnd, StreamOrigin,
};
pub use members::Adjudicators;

use crate::{ClusterVersion, JournalGroups, Key, KeyRange, KeySet, Members, NodeName, RangeId, StreamId};

/// One range of the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeMapEntry {
    /// The range's name.
    pub id: RangeId,
    /// The bounds of `set`. Other ranges may have keys between them.
    pub keys: KeyRange,
    /// Its keys. They are contiguous below [`ClusterVersion::KEY_SETS`].
    pub set: KeySet,
    /// The stream that orders them.
    pub stream: StreamId,
    /// Adjudicators that may own it, the preferred one first. This is a hint: the last one to fence
    /// owns the range. While a region is drained, adjudicators of other regions come first: see
    /// [`RangeMap::candidates`].
    pub candidates: Vec<NodeName>,
}

impl RangeMapEntry {
    /// The range with these keys.
    pub fn new(id: RangeId, set: KeySet, stream: StreamId, candidates: Vec<NodeName>) -> Self {
        Self {
            id,
            keys: set.bounds(),
            set,
            stream,
            candidates,
        }
    }
}

/// The range map says which stream orders which keys. An old map costs a redirect, never
/// correctness: an owner knows which range it owns, a storage node knows which ranges it has
/// closed, and a stream orders the same keys for ever.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeMap {
    /// Rises with every change, except one of `cluster_version`.
    pub version: u64,
    /// Ordered by their lower bounds. Each key is in exactly one.
    pub entries: Vec<RangeMapEntry>,
    /// Splits and merges: those under way, and what past ones have left behind.
    pub reshaping: Reshaping,
    /// The drained regions, each with its adjudicators.
    pub drained: BTreeMap<String, BTreeSet<NodeName>>,
    /// Pins, and what the balancer has changed.
    pub balance: Balance,
    /// The cluster version. A node learns it with a delay, so it may see a lower one than others.
    pub cluster_version: ClusterVersion,
    /// The nodes of the cluster, from the first time that one joins or is decommissioned.
    pub members: Members,
    /// Which journal nodes replicate which stream.
    pub journal: JournalGroups,
}

impl RangeMap {
    /// The map of a cluster with one range that holds every key.
    pub fn single(candidates: Vec<NodeName>) -> Self {
        Self::divided([], |_| candidates.clone())
    }

    /// The first map of a cluster: ranges r1, r2, … in streams s1, s2, …, divided at the keys in
    /// `splits`. The order of `splits` does not matter; empty and repeated keys are ignored.
    /// `candidates` returns the adjudicators that may own the n-th range, counted from 0, as
    /// [`candidates`] orders them.
    pub fn divided(
        splits: impl IntoIterator<Item = Key>,
        mut candidates: impl FnMut(usize) -> Vec<NodeName>,
    ) -> Self {
        let mut starts: BTreeSet<Key> = splits.into_iter().collect();
        starts.insert(Key::default());
        let ends = starts.iter().skip(1).cloned().map(Some).chain([None]);
        let keys = starts.iter().zip(ends);
        let entries = (1..)
            .zip(keys)
            .enumerate()
            .map(|(index, (number, (start, end)))| {
                let start = start.clone();
                let keys = KeyRange { start, end }.into();
                RangeMapEntry::new(RangeId(number), keys, StreamId(number), candidates(index))
            });
        Self {
            version: Self::CONFIGURED,
            entries: entries.collect(),
            reshaping: Reshaping::default(),
            drained: BTreeMap::new(),
            balance: Balance::default(),
            cluster_version: ClusterVersion::FIRST,
            members: Members::default(),
            journal: JournalGroups::default(),
        }
    }

    /// The version of a map that exists only in the configuration: each node creates it from its
    /// own file.
    pub const CONFIGURED: u64 = 1;

    /// The range that holds the key.
    pub fn lookup(&self, key: &Key) -> Option<&RangeMapEntry> {
        self.lookup_bytes(&key.0)
    }

    /// Like [`Self::lookup`], for a borrowed key.
    pub fn lookup_bytes(&self, key: &[u8]) -> Option<&RangeMapEntry> {
        // As in the order of keys, the empty one stays away from `memcmp`.
        let after = self
            .entries
            .partition_point(|entry| entry.keys.start.0.is_empty() || entry.keys.start.0[..] <= *key);
        self.entries[..after]
            .iter()
            .rfind(|entry| entry.set.contains(key))
    }

    /// The ranges that may have one of these keys, in order.
    pub fn overlapping<'a>(&'a self, keys: &'a KeyRange) -> impl Iterator<Item = &'a RangeMapEntry> {
        let begins_in_time =
            |entry: &&RangeMapEntry| keys.end.as_ref().is_none_or(|end| entry.keys.start < *end);
        let entries = self.entries.iter().take_while(begins_in_time);
        entries.filter(move |entry| entry.set.overlaps(keys))
    }

    /// All keys in order, cut wherever a span of a range begins.
    pub fn segments(&self) -> Vec<KeyRange> {
        let spans = self.entries.iter().flat_map(|entry| entry.set.spans());
        let starts: BTreeSet<&Key> = spans.map(|span| &span.keys.start).collect();
        let ends = starts.iter().skip(1).copied().map(Some).chain([None]);
        let segment = |(start, end): (&&Key, Option<&Key>)| KeyRange {
            start: (*start).clone(),
            end: end.cloned(),
        };
        starts.iter().zip(ends).map(segment).collect()
    }

    /// Whether the ranges are in order, and each key is in exactly one.
    pub fn is_whole(&self) -> bool {
        let mut rest = KeySet::all();
        for entry in &self.entries {
            if entry.set.is_empty() || !entry.set.difference(&rest).is_empty() {
                return false;
            }
            rest = rest.difference(&entry.set);
        }
        rest.is_empty() && self.entries.is_sorted_by_key(|entry| &entry.keys.start)
    }

    /// The range that a stream orders.
    pub fn by_stream(&self, stream: StreamId) -> Option<&RangeMapEntry> {
        self.entries.iter().find(|entry| entry.stream == stream)
    }

    /// All streams that hold transactions, in order, including retired ones.
    pub fn streams(&self) -> BTreeSet<StreamId> {
        let retired = self.reshaping.retired.keys().copied();
        self.entries
            .iter()
            .map(|entry| entry.stream)
            .chain(retired)
            .collect()
    }

    /// Whether the stream was split or merged, and orders no keys any more.
    pub fn is_retired(&self, stream: StreamId) -> bool {
        self.reshaping.retired.contains_key(&stream)
    }

    /// The keys that the stream orders. For a retired one, at least those that it ordered.
    pub fn key_set(&self, stream: StreamId) -> Option<&KeySet> {
        let retired = || Some(&self.reshaping.retired.get(&stream)?.set);
        self.by_stream(stream).map(|entry| &entry.set).or_else(retired)
    }

    /// The bounds of [`Self::key_set`].
    pub fn keys(&self, stream: StreamId) -> Option<&KeyRange> {
        let retired = || self.reshaping.retired.get(&stream);
        self.by_stream(stream)
            .map(|entry| &entry.keys)
            .or_else(|| retired().map(|retired| &retired.keys))
    }

    /// All adjudicators that may own a range. Any of them may own the meta stream.
    pub fn adjudicators(&self) -> BTreeSet<&NodeName> {
        self.entries.iter().flat_map(|entry| &entry.candidates).collect()
    }

    /// Adjudicators that may own the stream, in order of preference; also for a retired stream.
    /// Those of drained regions come last, for the case that no other is left.
    pub fn candidates(&self, stream: StreamId) -> Vec<NodeName> {
        let live = self.by_stream(stream).map(|entry| entry.candidates.clone());
        let all = live.unwrap_or_else(|| self.candidates_of_retired(stream));
        let (drained, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|node| self.is_drained(node));
        others.into_iter().chain(drained).collect()
    }
}

/// Orders adjudicators, each given with its region, by preference for a range: those of the
/// preferred region first. `index` counts the ranges with the same preference; each begins with
/// another adjudicator, which spreads the load.
pub fn candidates(
    index: usize,
    preferred: Option<&str>,
    adjudicators: &[(NodeName, String)],
) -> Vec<NodeName> {
    let is_near = |region: &String| preferred.is_some_and(|preferred| preferred == region);
    let (mut near, mut far): (Vec<_>, Vec<_>) = adjudicators.iter().partition(|(_, region)| is_near(region));
    for group in [&mut near, &mut far] {
        let by = index.checked_rem(group.len()).unwrap_or_default();
        group.rotate_left(by);
    }
    near.into_iter()
        .chain(far)
        .map(|(name, _)| name.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_divided_map_has_no_gap_and_no_overlap() {
        let splits = ["m", "", "f", "m"].map(Key::from);
        let map = RangeMap::divided(splits, |index| vec![NodeName(format!("a{index}"))]);
        let ids: Vec<_> = map
            .entries
            .iter()
            .map(|entry| (entry.id.0, entry.stream.0))
            .collect();
        assert_eq!(ids, [(1, 1), (2, 2), (3, 3)]);
        for (key, id, owner) in [
            ("", 1, "a0"),
            ("ezz", 1, "a0"),
            ("f", 2, "a1"),
            ("m", 3, "a2"),
            ("z", 3, "a2"),
        ] {
            let entry = map.lookup(&key.into()).unwrap();
            assert_eq!((entry.id.0, entry.candidates[0].0.as_str()), (id, owner), "{key}");
            assert_eq!(map.overlapping(&KeyRange::point(key.into())).count(), 1);
        }
        assert_eq!(map.overlapping(&KeyRange::all()).count(), 3);
        assert_eq!(RangeMap::single(vec![]).entries[0].set, KeySet::all());
    }

    #[test]
    fn the_preferred_region_comes_first_and_ranges_are_spread() {
        let all = [("a1", "a"), ("a2", "a"), ("b1", "b"), ("b2", "b")];
        let all = all.map(|(name, region)| (name.into(), region.to_owned()));
        let order = |index, preferred| {
            let names: Vec<_> = candidates(index, preferred, &all)
                .into_iter()
                .map(|name| name.0)
                .collect();
            names.join(" ")
        };
        assert_eq!(order(0, Some("b")), "b1 b2 a1 a2");
        assert_eq!(order(1, Some("b")), "b2 b1 a2 a1");
        assert_eq!(order(2, None), "b1 b2 a1 a2");
        assert_eq!(order(0, Some("nowhere")), "a1 a2 b1 b2");
        assert!(candidates(3, None, &[]).is_empty());
    }
}

//! Changes of the range map: moves, splits, divisions and merges. Each is a pure function that
//! returns the next map.
//!
//! ```text
//! split, merge ──> pending: the sources must be sealed ── all sealed ──> targets replace them, sources retired
//! ```
//! A stream orders the same keys for ever: a split or merge seals its sources and begins new
//! streams. So a request that follows an old map meets a sealed stream, never one that orders other
//! keys. A retired stream stays in the map: it answers for its transactions, and new storage nodes
//! read it. A *division* is a split that takes any set of keys, and may add them to another range.

use std::collections::{BTreeMap, BTreeSet};

use super::{RangeMap, RangeMapEntry};
use crate::tables::may_be_striped;
use crate::{
    ClusterVersion, Key, KeyRange, KeySet, Lsn, NodeName, RangeId, StreamId, Stripes, Timestamp, TxnId,
};

/// Splits and merges: those under way, and what past ones have left behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reshaping {
    /// Streams that order no keys any more.
    pub retired: BTreeMap<StreamId, RetiredStream>,
    /// For each stream that took over keys from others: what it begins with.
    pub origins: BTreeMap<StreamId, StreamOrigin>,
    /// Splits and merges under way. No stream is a source of two of them.
    pub pending: Vec<Reshape>,
    /// The streams that mirror the control keys of the tables in which their spans begin (R36).
    pub mirroring: BTreeSet<StreamId>,
}

/// A stream that was split or merged. It holds its last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetiredStream {
    /// The range that it ordered.
    pub range: RangeId,
    /// The bounds of `set`.
    pub keys: KeyRange,
    /// Its keys, and perhaps further ones once no live stream has it as a source.
    pub set: KeySet,
    /// Adjudicators that answer for its transactions.
    pub candidates: Vec<NodeName>,
    /// The last entry that can hold a transaction. So no owner has to ask this stream to raise its
    /// floor (R19).
    pub last: Lsn,
    /// At or above every commit of the stream; zero if it is not known.
    pub floor: Timestamp,
}

impl RetiredStream {
    /// Takes these keys as its own, which saves room in the map. They must include them.
    pub(super) fn widen(&mut self, keys: KeyRange) {
        (self.set, self.keys) = (keys.clone().into(), keys);
    }
}

/// Where the keys go that a division takes from a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// To a new range with this preferred owner.
    Node(NodeName),
    /// To this range.
    Range(RangeId),
}

/// What a stream that took over keys begins with. No owner may serve it with less.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamOrigin {
    /// At or above every commit, promise, closed timestamp and lease_end of the sources.
    pub floor: Timestamp,
    /// The last entry of each source that can hold a transaction. Every closed timestamp depends on
    /// them.
    pub after: Vec<(StreamId, Lsn)>,
    /// Transactions that the sources have barred. Clients that asked for the outcome without naming
    /// a home were told that no stream commits them, which now includes this one. Empty when the
    /// stream's own log holds the bars ([`RangeMap::settled`]).
    pub barred: BTreeSet<TxnId>,
}

/// How a stream ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamEnd {
    /// At or above every commit, promise, closed timestamp and lease_end of the stream.
    pub floor: Timestamp,
    /// Its last entry that can hold a transaction.
    pub last: Lsn,
    /// The transactions that it has barred and that may still arrive.
    pub barred: BTreeSet<TxnId>,
}

/// The limit on bars that a stream may end with; a stream with more waits until enough are
/// forgotten. The map holds them until the logs of the new streams do.
pub const MAX_CARRIED_BARS: usize = 4_096;

/// A split or merge whose sources are not all sealed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reshape {
    /// The streams that end.
    pub sources: Vec<StreamId>,
    /// The ranges that replace them, ordered by their lower bounds.
    pub targets: Vec<RangeMapEntry>,
    /// The sources that are sealed, and how each ended.
    pub sealed: BTreeMap<StreamId, StreamEnd>,
}

impl Reshape {
    /// The key at which it splits; `None` for a merge.
    fn split_key(&self) -> Option<&Key> {
        self.targets.get(1).map(|right| &right.keys.start)
    }
}

/// The reason why a change of the map is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ChangeRefused(pub String);

pub(super) fn refused<T>(why: impl Into<String>) -> Result<T, ChangeRefused> {
    Err(ChangeRefused(why.into()))
}

pub(super) fn unknown_range<T>(range: RangeId) -> Result<T, ChangeRefused> {
    match range {
        // The status lists the meta stream under this number.
        RangeId(0) => refused("r0 holds the range map and no keys, so it cannot be moved or pinned"),
        _ => refused(format!("there is no range {range}")),
    }
}

impl RangeMap {
    /// Makes the node the preferred owner of the range, and pins it there. The present owner then
    /// hands the range over.
    pub fn moved(&self, range: RangeId, to: &NodeName) -> Result<Self, ChangeRefused> {
        let mut next = self.next();
        let Some(entry) = next.entries.iter_mut().find(|entry| entry.id == range) else {
            return unknown_range(range);
        };
        entry.candidates = self.preferring(entry, to)?;
        next.balance.pinned.insert(range);
        Ok(next)
    }

    /// The candidates of a range, with this one first.
    fn preferring(&self, range: &RangeMapEntry, to: &NodeName) -> Result<Vec<NodeName>, ChangeRefused> {
        if self.is_drained(to) {
            return refused(format!("{to} is in a region that is drained"));
        }
        let mut candidates = range.candidates.clone();
        let Some(index) = candidates.iter().position(|name| name == to) else {
            return refused(format!(
                "{to} is not an adjudicator that may own range {}",
                range.id
            ));
        };
        candidates[..=index].rotate_right(1);
        Ok(candidates)
    }

    /// Begins to split the range that holds the key: a new range will begin with the key.
    pub fn split(&self, at: &Key) -> Result<Self, ChangeRefused> {
        let Some(source) = self.lookup(at) else {
            return refused("no range holds the key");
        };
        if let Some(pending) = self.pending_of(source.stream) {
            return self.blocked_by(pending);
        }
        if source.keys.start == *at {
            return refused(format!("range {} begins with this key already", source.id));
        }
        let before = KeyRange::new(Key::default(), at.clone()).into();
        let parts = [source.set.intersection(&before), source.set.difference(&before)];
        self.reshaped(&[source], parts.map(|part| (part, source.candidates.clone())))
    }

    /// Begins to take those of these keys from a range that it has.
    pub fn divide(&self, range: RangeId, keys: &KeySet, to: &Destination) -> Result<Self, ChangeRefused> {
        self.require_key_sets("a range can be divided")?;
        let find = |id: RangeId| match self.entries.iter().find(|entry| entry.id == id) {
            Some(entry) => Ok(entry),
            None => unknown_range(id),
        };
        let source = find(range)?;
        let (part, rest) = (source.set.intersection(keys), source.set.difference(keys));
        if part.is_empty() || *to == Destination::Range(range) {
            return refused(format!("range {range} would lose no key"));
        }
        // R36: a range knows all control keys of a table, or none.
        let mut striped = part.spans().iter().filter(|span| span.stripes != Stripes::ALL);
        if !striped.all(|span| may_be_striped(&span.keys)) {
            return refused("of the keys of SQL, only indexes and guard keys can be striped");
        }
        let rest = (rest, source.candidates.clone());
        match to {
            Destination::Node(node) => {
                self.reshaped(&[source], [rest, (part, self.preferring(source, node)?)])
            }
            Destination::Range(id) => {
                let other = find(*id)?;
                let grown = (other.set.union(&part), other.candidates.clone());
                self.reshaped(&[other, source], [rest, grown])
            }
        }
    }

    pub(super) fn require_key_sets(&self, what: &str) -> Result<(), ChangeRefused> {
        match self.cluster_version >= ClusterVersion::KEY_SETS {
            true => Ok(()),
            false => refused(format!(
                "{what} from cluster version {} on: upgrade all nodes, then run `kv-cli raise-version`",
                ClusterVersion::KEY_SETS
            )),
        }
    }

    /// The ranges that a merge at this key joins: one with keys just before it, and then those that
    /// begin with it. Empty if there are no such ranges.
    pub fn merged_at(&self, at: &Key) -> Vec<&RangeMapEntry> {
        let reaches = |keys: &KeyRange| keys.start < *at && keys.end.as_ref().is_none_or(|end| at <= end);
        let mut entries = self.entries.iter();
        let before = entries.find(|entry| entry.set.spans().iter().any(|span| reaches(&span.keys)));
        let beginning = self.entries.iter().filter(|entry| entry.keys.start == *at);
        match before.zip(beginning.clone().next()) {
            Some((before, _)) => std::iter::once(before).chain(beginning).collect(),
            None => Vec::new(),
        }
    }

    /// Begins to merge the range that begins with the key into the one before it, whose candidates
    /// will own the result. That is pinned.
    pub fn merge(&self, at: &Key) -> Result<Self, ChangeRefused> {
        let sources = self.merged_at(at);
        let Some(left) = sources.first() else {
            let mut pending = self.reshaping.pending.iter();
            if let Some(split) = pending.find(|reshape| reshape.split_key() == Some(at)) {
                return self.blocked_by(split);
            }
            return refused("no range but the first begins with this key");
        };
        let keys = sources.iter().flat_map(|source| source.set.spans()).cloned();
        let mut next = self.reshaped(&sources, [(keys.collect(), left.candidates.clone())])?;
        next.balance.pinned.insert(left.id);
        Ok(next)
    }

    /// `kv-cli` knows this refusal by its last words, and tries again.
    fn blocked_by(&self, pending: &Reshape) -> Result<Self, ChangeRefused> {
        let last_source = self
            .entries
            .iter()
            .rfind(|entry| pending.sources.contains(&entry.stream));
        let change = match (pending.split_key(), last_source) {
            (Some(key), _) => format!("the split at {key}"),
            (None, Some(right)) => format!("the merge at {}", right.keys.start),
            (None, None) => "a merge".to_owned(),
        };
        refused(format!("{change} has to finish first"))
    }

    /// `targets`: the keys and candidates of each. One without keys is left out.
    fn reshaped(
        &self,
        sources: &[&RangeMapEntry],
        targets: impl IntoIterator<Item = (KeySet, Vec<NodeName>)>,
    ) -> Result<Self, ChangeRefused> {
        for source in sources {
            if let Some(pending) = self.pending_of(source.stream) {
                return self.blocked_by(pending);
            }
        }
        let mut targets = Vec::from_iter(targets.into_iter().filter(|(keys, _)| !keys.is_empty()));
        targets.sort_by_key(|(keys, _)| keys.bounds().start);
        let (stream, range) = self.next_ids();
        let targets = (0..).zip(targets).map(|(number, (keys, candidates))| {
            RangeMapEntry::new(
                RangeId(range + number),
                keys,
                StreamId(stream + number),
                candidates,
            )
        });
        let mut next = self.next();
        next.reshaping.pending.push(Reshape {
            sources: sources.iter().map(|source| source.stream).collect(),
            targets: targets.collect(),
            sealed: BTreeMap::new(),
        });
        Ok(next)
    }

    /// Notes that a source of a split or merge is sealed. When all are, the targets replace them.
    /// Returns the same map if that was already noted.
    pub fn sealed(&self, stream: StreamId, end: StreamEnd) -> Result<Self, ChangeRefused> {
        if self.is_retired(stream) {
            return Ok(self.clone());
        }
        let Some(index) = self.pending_index(stream) else {
            return refused(format!("stream {stream} is not to be sealed"));
        };
        let mut next = self.next();
        let pending = &mut next.reshaping.pending[index];
        if pending.sealed.contains_key(&stream) {
            return Ok(self.clone());
        }
        pending.sealed.insert(stream, end);
        if pending.sealed.len() == pending.sources.len() {
            next.finish(index);
        }
        Ok(next)
    }

    fn finish(&mut self, index: usize) {
        let done = self.reshaping.pending.remove(index);
        self.pass_on_balance(&done);
        self.pass_on_group(&done);
        self.pass_on_mirrors(&done);
        let floors = done.sealed.values().map(|end| end.floor);
        let barred = done.sealed.values().flat_map(|end| end.barred.iter().copied());
        let mut origin = StreamOrigin {
            floor: floors.max().unwrap_or_default(),
            after: Vec::new(),
            barred: barred.collect(),
        };
        // Closed timestamps depend on the last entries of all retired streams, so this need not
        // name the sources of the sources.
        origin
            .after
            .extend(done.sealed.iter().map(|(stream, end)| (*stream, end.last)));
        for entry in self
            .entries
            .extract_if(.., |entry| done.sources.contains(&entry.stream))
        {
            let end = done.sealed.get(&entry.stream);
            self.reshaping.retired.insert(
                entry.stream,
                RetiredStream {
                    range: entry.id,
                    keys: entry.keys,
                    set: entry.set,
                    candidates: entry.candidates,
                    last: end.map(|end| end.last).unwrap_or_default(),
                    floor: end.map(|end| end.floor).unwrap_or_default(),
                },
            );
        }
        self.forget_origins();
        for target in done.targets {
            self.reshaping.origins.insert(target.stream, origin.clone());
            self.entries.push(target);
        }
        self.entries.sort_by(|a, b| a.keys.start.cmp(&b.keys.start));
        self.without_heirs()
            .for_each(|retired| retired.widen(retired.keys.clone()));
    }

    /// The source whose pin and journal group a target gets: the first that it has whole, or else
    /// the last. The sources must still be in the map.
    pub(super) fn continued_by(&self, done: &Reshape, target: &RangeMapEntry) -> Option<&RangeMapEntry> {
        let mut sources = done.sources.iter().filter_map(|stream| self.by_stream(*stream));
        let whole = sources
            .clone()
            .find(|source| source.set.difference(&target.set).is_empty());
        whole.or_else(|| sources.next_back())
    }

    /// The split or merge that ends the stream, if one is under way.
    pub fn pending_of(&self, stream: StreamId) -> Option<&Reshape> {
        self.reshaping.pending.get(self.pending_index(stream)?)
    }

    fn pending_index(&self, stream: StreamId) -> Option<usize> {
        let mut pending = self.reshaping.pending.iter();
        pending.position(|reshape| reshape.sources.contains(&stream))
    }

    pub(super) fn next(&self) -> Self {
        let mut next = self.clone();
        next.version = next.version.saturating_add(1);
        next
    }

    /// Stream and range numbers that were never used.
    fn next_ids(&self) -> (u64, u64) {
        let pending = self.reshaping.pending.iter().flat_map(|reshape| &reshape.targets);
        let live = self.entries.iter().chain(pending);
        let live = live.map(|entry| (entry.stream.0, entry.id.0));
        let retired = &self.reshaping.retired;
        let retired = retired
            .iter()
            .map(|(stream, retired)| (stream.0, retired.range.0));
        let (streams, ranges): (Vec<u64>, Vec<u64>) = live.chain(retired).unzip();
        let after = |ids: Vec<u64>| ids.into_iter().max().unwrap_or_default() + 1;
        (after(streams), after(ranges))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map() -> RangeMap {
        RangeMap::divided([Key::from("m")], |_| ["a", "b", "c"].map(NodeName::from).to_vec())
    }

    fn end(floor: u64, last: u64) -> StreamEnd {
        StreamEnd {
            floor: Timestamp(floor),
            last: Lsn(last),
            barred: BTreeSet::new(),
        }
    }

    fn shape(map: &RangeMap) -> String {
        let entries = map.entries.iter();
        let shown = entries.map(|entry| format!("{}@{}{:?}", entry.id, entry.stream, entry.keys.start.0));
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_moved_range_has_another_first_candidate() {
        let moved = map().moved(RangeId(2), &"c".into()).unwrap();
        assert_eq!((moved.version, &moved.entries[0]), (2, &map().entries[0]));
        let names: Vec<_> = moved.entries[1]
            .candidates
            .iter()
            .map(|name| name.0.as_str())
            .collect();
        assert_eq!(names, ["c", "a", "b"]);
        assert!(map().moved(RangeId(3), &"c".into()).is_err());
        assert!(map().moved(RangeId(1), &"z".into()).is_err());
    }

    #[test]
    fn a_split_takes_place_when_its_source_is_sealed() {
        let pending = map().split(&"f".into()).unwrap();
        assert_eq!(
            pending.entries,
            map().entries,
            "the old ranges are served until then"
        );
        assert!(
            pending.split(&"g".into()).is_err(),
            "a range can be in one split at a time"
        );
        assert!(
            pending.split(&"m".into()).is_err(),
            "the range begins with this key"
        );
        let done = pending.sealed(StreamId(1), end(9, 5)).unwrap();
        assert_eq!(shape(&done), r#"r3@s3b"" r4@s4b"f" r2@s2b"m""#);
        assert_eq!(done.lookup(&"e".into()).unwrap().keys.end, Some(Key::from("f")));
        let origin = StreamOrigin {
            floor: Timestamp(9),
            after: vec![(StreamId(1), Lsn(5))],
            barred: BTreeSet::new(),
        };
        assert_eq!(done.reshaping.origins[&StreamId(4)], origin);
        assert!(done.reshaping.pending.is_empty());
        assert_eq!(done.streams().len(), 4);
        assert_eq!(
            done.candidates(StreamId(1)).len(),
            3,
            "it still answers for its transactions"
        );
        assert_eq!(
            done.sealed(StreamId(1), end(9, 5)),
            Ok(done.clone()),
            "reported twice"
        );
        assert!(done.sealed(StreamId(2), end(9, 5)).is_err());
    }

    fn finished(mut map: RangeMap) -> RangeMap {
        for source in map.reshaping.pending[0].sources.clone() {
            map = map.sealed(source, end(1, 1)).unwrap();
        }
        assert!(map.is_whole());
        map
    }

    fn spans(bounds: &[(&str, &str)]) -> KeySet {
        let span = |(start, end): &(&str, &str)| KeyRange::new((*start).into(), (*end).into());
        bounds.iter().map(span).collect()
    }

    #[test]
    fn a_division_gives_keys_to_a_new_range_or_to_another_and_a_merge_undoes_it() {
        let (mut map, to_c) = (map(), Destination::Node("c".into()));
        let keys = spans(&[("b", "c"), ("e", "f"), ("x", "y")]);
        assert!(map.divide(RangeId(1), &keys, &to_c).is_err(), "an older version");
        map.cluster_version = ClusterVersion::KEY_SETS;
        let map = finished(map.divide(RangeId(1), &keys, &to_c).unwrap());
        assert_eq!(shape(&map), r#"r3@s3b"" r4@s4b"b" r2@s2b"m""#);
        assert_eq!(map.entries[1].set, spans(&[("b", "c"), ("e", "f")]));
        assert_eq!([0, 1].map(|at| &*map.entries[at].candidates[0].0), ["a", "c"]);
        assert!(map.divide(RangeId(3), &keys, &to_c).is_err(), "it has none");

        let (map, to_other) = (
            map.with_pin(RangeId(4), true).unwrap(),
            Destination::Range(RangeId(4)),
        );
        let map = finished(map.divide(RangeId(2), &keys, &to_other).unwrap());
        let range = map.lookup(&"x".into()).unwrap();
        assert_eq!((&range.set, &*range.candidates[0].0), (&keys, "c"));
        assert_eq!(map.sources(range.stream).len(), 2);
        assert_eq!(map.balance.pinned, [range.id].into());
        assert_eq!(map.segments().len(), 8);

        let map = finished(map.merge(&"b".into()).unwrap());
        assert_eq!(map.entries[0].set, spans(&[("", "m"), ("x", "y")]));
    }

    #[test]
    fn control_keys_are_not_striped_and_ranges_that_begin_alike_merge_together() {
        let mut map = RangeMap::single(vec!["a".into()]);
        map.cluster_version = ClusterVersion::KEY_SETS;
        let (table, to) = (Key::from(b"\xffSt\0\0\x40\0"), Destination::Node("a".into()));
        let striped = |keys: KeyRange, stripes| KeySet::from_iter([crate::Span { keys, stripes }]);
        let whole = striped(KeyRange::prefix(table.clone()), Stripes(1));
        assert!(map.divide(RangeId(1), &whole, &to).is_err());
        let [_, indexes] = crate::TableKey::parse(table.as_ref()).unwrap().striped_keys();
        for stripes in [Stripes(1), Stripes(2)] {
            let keys = striped(indexes.clone(), stripes);
            map = finished(map.divide(map.entries[0].id, &keys, &to).unwrap());
        }
        assert_eq!(
            (map.overlapping(&indexes).count(), map.mirrors_of(&table).count()),
            (3, 2)
        );
        assert_eq!(
            finished(map.merge(&indexes.start).unwrap()).entries[0].set,
            KeySet::all()
        );
    }

    #[test]
    fn a_refusal_names_the_change_under_way() {
        let splitting = map().split(&"f".into()).unwrap();
        let blocked = refused("the split at f has to finish first");
        assert_eq!(splitting.split(&"g".into()), blocked);
        assert_eq!(splitting.merge(&"f".into()), blocked);
        assert_eq!(splitting.merge(&"m".into()), blocked);
        let merging = map().merge(&"m".into()).unwrap();
        assert_eq!(
            merging.split(&"m".into()),
            refused("the merge at m has to finish first")
        );
    }

    #[test]
    fn a_merge_waits_for_both_and_begins_above_both() {
        let split = map().split(&"f".into()).unwrap();
        let split = split.sealed(StreamId(1), end(30, 5)).unwrap();
        assert!(split.merge(&"".into()).is_err());
        assert!(split.merge(&"x".into()).is_err());
        let pending = split.merge(&"m".into()).unwrap();
        let half = pending.sealed(StreamId(2), end(10, 7)).unwrap();
        assert_eq!(half.entries, split.entries);
        assert_eq!(half.sealed(StreamId(2), end(10, 7)), Ok(half.clone()));
        let done = half.sealed(StreamId(4), end(40, 8)).unwrap();
        assert_eq!(shape(&done), r#"r3@s3b"" r5@s5b"f""#);
        assert_eq!(done.entries[1].keys.end, None);
        let origin = StreamOrigin {
            floor: Timestamp(40),
            after: vec![(StreamId(2), Lsn(7)), (StreamId(4), Lsn(8))],
            barred: BTreeSet::new(),
        };
        assert_eq!(done.reshaping.origins[&StreamId(5)], origin);
        assert_eq!(
            done.split(&"g".into()).unwrap().reshaping.pending[0].targets[0].stream,
            StreamId(6)
        );
    }

    #[test]
    fn what_a_source_has_barred_all_its_successors_bar() {
        let txn = |number| TxnId(uuid::Uuid::from_u128(number));
        let barring = |floor, last, txns: &[u128]| StreamEnd {
            barred: txns.iter().copied().map(txn).collect(),
            ..end(floor, last)
        };
        let split = map().split(&"f".into()).unwrap();
        let split = split.sealed(StreamId(1), barring(30, 5, &[7])).unwrap();
        let barred = |map: &RangeMap, stream| map.reshaping.origins[&StreamId(stream)].barred.clone();
        assert_eq!(barred(&split, 3), BTreeSet::from([txn(7)]));
        assert_eq!(barred(&split, 4), BTreeSet::from([txn(7)]));
        let merge = split.merge(&"m".into()).unwrap();
        let half = merge.sealed(StreamId(2), barring(10, 7, &[8])).unwrap();
        let done = half.sealed(StreamId(4), barring(40, 8, &[7, 9])).unwrap();
        assert_eq!(barred(&done, 5), [7, 8, 9].map(txn).into());
    }
}

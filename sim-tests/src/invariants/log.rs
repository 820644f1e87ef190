//! Reconstructs the journal from all events: the records that were appended, the log of each epoch,
//! and the entries that were ever committed.
//!
//! ```text
//! epoch 1:  1 2 3 4 5 6            opening e2: adopted e1/4
//! epoch 2:         └─ 5 6 7        the log of e2 is e1/1..4, e2/5..7
//! ```
//! An entry is committed if an owner or a journal node counted it as such, an owner reported it, or
//! a storage node applied it.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{
    Key, KeyRange, KeySet, KnownKeys, Lsn, Position, RangeId, RangeMap, StreamId, StreamOrigin, Timestamp,
};

use super::Violation;
use super::stream_log::{DiskState, StreamLog};
use crate::events::{Decided, Event, LoggedEvent, Voters};

/// The journal of a run.
pub struct Log<'a> {
    /// All events, in order.
    pub events: &'a [LoggedEvent],
    /// The log of each stream.
    pub streams: BTreeMap<StreamId, StreamLog>,
    /// All range maps by version: the first, and those committed in the stream `meta`.
    pub maps: BTreeMap<u64, &'a RangeMap>,
    /// All ranges that ever existed. The keys and stream of a range never change.
    pub ranges: BTreeMap<RangeId, (StreamId, &'a KeySet)>,
    /// The keys of replicas, by their names. One that is absent holds all keys.
    pub held: BTreeMap<String, KeyRange>,
    /// The names of all storage nodes.
    pub storage: Vec<String>,
    /// Whether the loss of regions is the only fault.
    pub loses_only_regions: bool,
    /// The writes that delete their key.
    pub tombstones: BTreeSet<(Key, Timestamp)>,
    /// The end of each retired stream, by the first map that has it.
    retired: BTreeMap<StreamId, Lsn>,
}

impl<'a> Log<'a> {
    /// Reads the events of a cluster that began with this map.
    pub fn new(events: &'a [LoggedEvent], map: &'a RangeMap) -> Self {
        let mut streams: BTreeMap<StreamId, StreamLog> = BTreeMap::new();
        let mounted = events.iter().filter(|logged| is_mounted(&logged.event));
        let all = Voters {
            current: mounted.map(|logged| logged.node.to_string()).collect(),
            ..Voters::default()
        };
        let mut disks: BTreeMap<&str, DiskState> = BTreeMap::new();
        for (index, logged) in events.iter().enumerate() {
            let node: &str = &logged.node;
            match &logged.event {
                Event::Mounted { disk } => disks.entry(node).or_default().id = *disk,
                // The node forgets what it held and promised after the copy was made.
                Event::DiskPutBack => disks.entry(node).or_default().put_back += 1,
                event => {
                    if let Some(stream) = stream_of(event) {
                        let disk = disks.get(node).copied().unwrap_or_default();
                        let log = streams
                            .entry(stream)
                            .or_insert_with(|| StreamLog::new(all.clone()));
                        log.take(index, node, disk, event);
                    }
                }
            }
        }
        let mut log = Self {
            events,
            streams,
            maps: BTreeMap::from([(map.version, map)]),
            ranges: BTreeMap::new(),
            held: BTreeMap::new(),
            storage: Vec::new(),
            loses_only_regions: false,
            tombstones: BTreeSet::new(),
            retired: BTreeMap::new(),
        };
        log.maps.extend(log.changes().map(|map| (map.version, map)));
        for (stream, end) in log.maps.values().flat_map(|map| &map.reshaping.retired) {
            log.retired.entry(*stream).or_insert(end.last);
        }
        let ranges = log.maps.values().flat_map(|map| &map.entries);
        log.ranges = ranges
            .map(|range| (range.id, (range.stream, &range.set)))
            .collect();
        let placed = log
            .maps
            .values()
            .flat_map(|map| map.members.placement.nodes.values().flatten());
        log.held = placed
            .map(|replica| {
                (
                    super::replica_name(&replica.node, replica.id),
                    replica.keys.clone(),
                )
            })
            .collect();
        log
    }

    /// The range maps that were committed.
    fn changes(&self) -> impl Iterator<Item = &'a RangeMap> + use<'a> {
        let events = self.events;
        let meta = self.streams.get(&StreamId::META);
        let entries = meta.into_iter().flat_map(|meta| {
            let committed = meta.committed.values();
            committed.filter_map(|entry| meta.records.get(&entry.at))
        });
        let records: Vec<usize> = entries.flatten().copied().collect();
        records
            .into_iter()
            .filter_map(move |index| match &events.get(index)?.event {
                Event::Mapped { map, .. } => Some(&**map),
                _ => None,
            })
    }

    /// The stored members that this event has appended, if the record was committed later.
    pub fn members_of(&self, event: &'a Event) -> Option<&'a meridian_types::Members> {
        match event {
            Event::Mapped { map, .. } if self.maps.get(&map.version) == Some(&&**map) => map.members.stored(),
            _ => None,
        }
    }

    /// The last entry of a stream that was split or merged. No transaction's record follows it.
    pub fn retired(&self, stream: StreamId) -> Option<Lsn> {
        self.retired.get(&stream).copied()
    }

    /// The sources of a stream that took over keys.
    pub fn origin(&self, stream: StreamId) -> Option<&'a StreamOrigin> {
        let mut maps = self.maps.values();
        maps.find_map(|map| map.reshaping.origins.get(&stream))
    }

    /// The keys that a stream holds or mirrors. R42: a span that it checks or watches keeps the
    /// gaps between them, for which other streams answer.
    pub fn known_keys(&self, stream: StreamId) -> Option<KnownKeys<'a>> {
        let map: &'a RangeMap = self.maps.values().find(|map| map.by_stream(stream).is_some())?;
        map.known_keys(stream)
    }

    /// The decisions whose records are committed, in the order of the log, with their events.
    pub fn committed(&self) -> impl Iterator<Item = (usize, &'a Decided)> {
        self.streams.values().flat_map(|log| {
            let records = log
                .committed
                .values()
                .filter_map(|entry| log.records.get(&entry.at));
            records.flatten().filter_map(|index| match self.event(*index) {
                Some(Event::Decided(decided)) => Some((*index, decided)),
                _ => None,
            })
        })
    }

    /// The event with this index.
    pub fn event(&self, index: usize) -> Option<&'a Event> {
        self.events.get(index).map(|logged| &logged.event)
    }

    /// The decision whose record is at this position, with its event.
    pub fn decided(&self, stream: StreamId, at: Position) -> Option<(usize, &'a Decided)> {
        let records = self.streams.get(&stream)?.records.get(&at)?;
        records.iter().find_map(|index| match self.event(*index) {
            Some(Event::Decided(decided)) => Some((*index, decided)),
            _ => None,
        })
    }

    /// Runs a check on every stream.
    pub fn each_stream(&self, check: impl Fn(&Self, &StreamLog) -> Vec<Violation>) -> Vec<Violation> {
        let streams = self.streams.values();
        streams.flat_map(|stream| check(self, stream)).collect()
    }

    /// All events with their indexes.
    pub fn all(&self) -> impl Iterator<Item = (usize, &'a LoggedEvent)> + use<'a> {
        self.events.iter().enumerate()
    }
}

fn is_mounted(event: &Event) -> bool {
    matches!(event, Event::Mounted { .. })
}

fn stream_of(event: &Event) -> Option<StreamId> {
    match event {
        Event::Opening { stream, .. }
        | Event::Voters { stream, .. }
        | Event::Decided(Decided { stream, .. })
        | Event::Barred { stream, .. }
        | Event::Released { stream, .. }
        | Event::Mapped { stream, .. }
        | Event::Answered { stream, .. }
        | Event::Counted { stream, .. }
        | Event::Recovered { stream, .. }
        | Event::Promised { stream, .. }
        | Event::Accepted { stream, .. }
        | Event::Persisted { stream, .. }
        | Event::Begun { stream, .. }
        | Event::Skipped { stream, .. }
        | Event::Applied { stream, .. } => Some(*stream),
        _ => None,
    }
}

/// Commit timestamps, with the events that decided them.
type Versions<'a> = BTreeMap<&'a [u8], Vec<(Timestamp, usize)>>;

/// The committed versions of each key over all streams, by commit timestamp. The deletion of a
/// range is a version of each key in it that was written before.
pub(super) fn versions<'a>(log: &Log<'a>) -> Versions<'a> {
    let mut versions = writes(log);
    for (key, of_key) in &mut versions {
        let is_write = |index: usize| match log.event(index) {
            Some(Event::Decided(decided)) => decided.written.iter().any(|written| written.as_ref() == *key),
            _ => false,
        };
        let first = of_key.iter().position(|(_, index)| is_write(*index));
        of_key.drain(..first.unwrap_or_default());
    }
    versions
}

/// Like [`versions`], but the deletion of a range is a write of every key in it.
pub(super) fn writes<'a>(log: &Log<'a>) -> Versions<'a> {
    let mut versions: Versions<'_> = BTreeMap::new();
    for (index, decided) in log.committed() {
        for key in &decided.written {
            versions
                .entry(key.as_ref())
                .or_default()
                .push((decided.commit, index));
        }
    }
    for (index, decided) in log.committed().filter(|(_, decided)| !decided.deleted.is_empty()) {
        for range in &decided.deleted {
            for (_, of_key) in versions.range_mut::<[u8], _>(range.bounds()) {
                of_key.push((decided.commit, index));
            }
        }
    }
    // Two streams may use the same timestamp; keep both.
    versions.values_mut().for_each(|of_key| {
        of_key.sort_unstable();
        of_key.dedup();
    });
    versions
}

/// The newest version at or below a timestamp.
pub(super) fn newest_at(versions: &[(Timestamp, usize)], at: Timestamp) -> Option<(Timestamp, usize)> {
    let after = versions.partition_point(|(commit, _)| *commit <= at);
    versions.get(..after)?.last().copied()
}

#[cfg(test)]
mod tests {
    use meridian_types::Epoch;

    use super::*;
    use crate::invariants::testing::{counted, decided, logged, opening, persisted, promised, recovered};

    #[test]
    fn the_log_of_an_epoch_is_the_adopted_one_and_its_own_entries() {
        let events = logged([
            ("a-1", opening(1, 1, (0, 0), 0)),
            ("a-1", decided(1, 2, 7, 5, 10, "k")),
            ("a-1", decided(1, 3, 8, 5, 11, "k")),
            ("a-2", opening(2, 3, (1, 2), 50)),
            ("a-2", counted(2, 2, 3)),
        ]);
        let map = RangeMap::single(vec![]);
        let log = Log::new(&events, &map);
        let stream = &log.streams[&StreamId(1)];
        let entry = |epoch, lsn| stream.entry(Epoch(epoch), Lsn(lsn));
        assert_eq!(entry(2, 2), Some(Position::new(1, 2)));
        assert_eq!(entry(2, 3), Some(Position::new(2, 3)));
        assert_eq!(entry(1, 3), Some(Position::new(1, 3)));
        assert_eq!(entry(3, 3), None);
        let txns: Vec<u128> = log
            .committed()
            .map(|(_, decided)| decided.txn.0.as_u128())
            .collect();
        assert_eq!(txns, [7], "what was not adopted is not committed");
        assert!(stream.clashes.is_empty());
    }

    #[test]
    fn a_journal_node_counts_its_own_entries() {
        let events = logged([
            ("j-1", promised(1)),
            ("j-1", persisted(1, 1, 0)),
            ("j-1", persisted(1, 2, 9)),
            ("j-1", persisted(2, 2, 0)),
            ("j-1", counted(2, 2, 2)),
            ("j-1", recovered(2, (2, 2))),
        ]);
        let map = RangeMap::single(vec![]);
        let log = Log::new(&events, &map);
        let stream = &log.streams[&StreamId(1)];
        assert_eq!(stream.committed[&Lsn(1)].at, Position::new(1, 1));
        assert_eq!(stream.committed[&Lsn(2)].at, Position::new(2, 2));
        assert_eq!(stream.committed[&Lsn(2)].by.map(|by| by.0), Some(Epoch(2)));
        assert!(stream.forgotten.is_empty() && stream.replaced.is_empty());
    }
}

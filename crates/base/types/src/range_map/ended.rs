//! What the range map keeps of retired streams, and for how long. The map must stay small, however
//! often ranges change.
//!
//! | kept | until |
//! |---|---|
//! | the end of a stream | for ever: a storage node must have applied it before it answers reads |
//! | its exact keys | its successors end: until then, they may inherit its locks |
//! | its bounds and candidates | the map is large ([`RangeMap::compacted`]) |
//! | what its successors begin with | they end |
//! | the transactions that it has barred | until its successors' logs hold them ([`RangeMap::settled`]) |

use std::collections::BTreeSet;

use super::{RangeMap, RetiredStream};
use crate::{KeyRange, Lsn, NodeName, StreamId, Timestamp};

impl RangeMap {
    /// The streams whose keys this one took over, each with its last entry. No candidate fences
    /// this stream before these entries are committed. Empty for the first streams of a cluster,
    /// and for retired ones.
    pub fn sources(&self, stream: StreamId) -> Vec<(StreamId, Lsn)> {
        let origins = &self.reshaping.origins;
        let after = |stream| origins.get(&stream).map(|origin| origin.after.as_slice());
        let all = after(stream).unwrap_or_default();
        // Maps of earlier versions also name the sources of the sources, and hold their origins.
        let of_sources = all.iter().filter_map(|(source, _)| after(*source)).flatten();
        let older: BTreeSet<StreamId> = of_sources.map(|(older, _)| *older).collect();
        all.iter()
            .filter(|(source, _)| !older.contains(source))
            .copied()
            .collect()
    }

    /// The streams that may hold the commit of a transaction that began at `start`: all that order
    /// keys now, and those that ended after `start`.
    pub fn streams_since(&self, start: Timestamp) -> BTreeSet<StreamId> {
        let retired = self.reshaping.retired.iter();
        let ended = retired.filter(|(_, retired)| retired.floor == Timestamp::ZERO || retired.floor > start);
        let live = self.entries.iter().map(|entry| entry.stream);
        live.chain(ended.map(|(stream, _)| *stream)).collect()
    }

    /// The streams whose own logs do not hold the bars of their sources yet.
    pub fn unsettled(&self) -> impl Iterator<Item = StreamId> + '_ {
        let origins = self.reshaping.origins.iter();
        let unsettled =
            origins.filter(|(stream, origin)| !origin.barred.is_empty() && !self.is_retired(**stream));
        unsettled.map(|(stream, _)| *stream)
    }

    /// Notes that the stream's own log holds the bars of its sources. Returns the same map if that
    /// was already noted.
    #[must_use]
    pub fn settled(&self, stream: StreamId) -> Self {
        if !self.unsettled().any(|unsettled| unsettled == stream) {
            return self.clone();
        }
        let mut next = self.next();
        if let Some(origin) = next.reshaping.origins.get_mut(&stream) {
            origin.barred.clear();
        }
        next
    }

    /// The same map without the candidates of retired streams, and the bounds of most. Any
    /// adjudicator may own these then.
    #[must_use]
    pub fn compacted(&self) -> Self {
        let mut compacted = self.clone();
        compacted
            .without_heirs()
            .for_each(|retired| retired.widen(KeyRange::all()));
        for retired in compacted.reshaping.retired.values_mut() {
            retired.candidates.clear();
        }
        compacted
    }

    /// Adjudicators that may own a retired stream.
    pub(super) fn candidates_of_retired(&self, stream: StreamId) -> Vec<NodeName> {
        match self.reshaping.retired.get(&stream) {
            Some(retired) if retired.candidates.is_empty() => {
                self.adjudicators().into_iter().cloned().collect()
            }
            Some(retired) => retired.candidates.clone(),
            None => Vec::new(),
        }
    }

    /// The retired streams from which no live one inherits. Only the exact keys of the others tell
    /// their own locks from the copies that they mirrored.
    pub(super) fn without_heirs(&mut self) -> impl Iterator<Item = &mut RetiredStream> {
        let origins = self.reshaping.origins.values();
        let sources: BTreeSet<StreamId> = origins.flat_map(|origin| &origin.after).map(|at| at.0).collect();
        let retired = self.reshaping.retired.iter_mut();
        retired.filter_map(move |(stream, retired)| (!sources.contains(stream)).then_some(retired))
    }

    /// Forgets the origins of retired streams: no owner needs them.
    pub(super) fn forget_origins(&mut self) {
        let live: BTreeSet<StreamId> = self.entries.iter().map(|entry| entry.stream).collect();
        let sources: Vec<_> = live
            .iter()
            .map(|stream| (*stream, self.sources(*stream)))
            .collect();
        for (stream, sources) in sources {
            if let Some(origin) = self.reshaping.origins.get_mut(&stream) {
                origin.after = sources;
            }
        }
        self.reshaping.origins.retain(|stream, _| live.contains(stream));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, StreamEnd, TxnId};

    fn end(floor: u64, last: u64, barred: &[u128]) -> StreamEnd {
        StreamEnd {
            floor: Timestamp(floor),
            last: Lsn(last),
            barred: barred
                .iter()
                .map(|txn| TxnId(uuid::Uuid::from_u128(*txn)))
                .collect(),
        }
    }

    fn map() -> RangeMap {
        RangeMap::single(vec!["a".into(), "b".into()])
    }

    /// Splits at "m" and merges again, `times` times.
    fn changed(times: u64, barred: &[u128]) -> RangeMap {
        let mut map = map();
        for round in 1..=times {
            let source = map.entries[0].stream;
            map = map.split(&Key::from("m")).unwrap();
            map = map.sealed(source, end(round * 10, 7, barred)).unwrap();
            let sources = [map.entries[0].stream, map.entries[1].stream];
            map = map.merge(&Key::from("m")).unwrap();
            for source in sources {
                map = map.sealed(source, end(round * 10 + 5, 8, barred)).unwrap();
            }
        }
        map
    }

    #[test]
    fn only_live_streams_have_origins_and_name_their_own_sources() {
        let map = changed(100, &[1, 2, 3]);
        assert_eq!(map.reshaping.origins.len(), 1);
        assert_eq!(map.reshaping.retired.len(), 300);
        let stream = map.entries[0].stream;
        let sources = map.sources(stream);
        assert_eq!(
            sources,
            [(StreamId(stream.0 - 2), Lsn(8)), (StreamId(stream.0 - 1), Lsn(8))]
        );
        assert!(map.sources(StreamId(1)).is_empty());
    }

    #[test]
    fn the_sources_are_found_in_a_map_that_names_their_sources_too() {
        let mut map = changed(1, &[]);
        let origin = |after: &[(u64, u64)]| super::super::StreamOrigin {
            after: after
                .iter()
                .map(|(stream, lsn)| (StreamId(*stream), Lsn(*lsn)))
                .collect(),
            ..Default::default()
        };
        let origins = [
            (2, origin(&[(1, 7)])),
            (3, origin(&[(1, 7)])),
            (4, origin(&[(1, 7), (2, 8), (3, 8)])),
        ];
        map.reshaping.origins = origins.map(|(stream, origin)| (StreamId(stream), origin)).into();
        let sources = vec![(StreamId(2), Lsn(8)), (StreamId(3), Lsn(8))];
        assert_eq!(map.sources(StreamId(4)), sources);
        map.forget_origins();
        assert_eq!(
            (map.reshaping.origins.len(), map.sources(StreamId(4))),
            (1, sources)
        );
    }

    #[test]
    fn bars_leave_the_map_once_the_successor_holds_them() {
        let map = changed(1, &[5, 6]);
        let stream = map.entries[0].stream;
        assert_eq!(map.unsettled().collect::<Vec<_>>(), [stream]);
        let settled = map.settled(stream);
        assert_eq!(
            (settled.version, settled.unsettled().count()),
            (map.version + 1, 0)
        );
        assert_eq!(settled.settled(stream), settled, "said twice");
        assert_eq!(map.settled(StreamId(1)), map);
    }

    #[test]
    fn streams_that_ended_before_a_transaction_are_not_asked() {
        let map = changed(2, &[]);
        let since = |start| {
            map.streams_since(Timestamp(start))
                .into_iter()
                .map(|stream| stream.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(since(0), [1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(since(15), [4, 5, 6, 7]);
        assert_eq!(since(25), [7]);
    }

    #[test]
    fn a_compacted_map_still_finds_owners_for_streams_that_have_ended() {
        let map = changed(2, &[]).compacted();
        assert_eq!(map.candidates(StreamId(1)), map.candidates(map.entries[0].stream));
        let is_whole = |stream| map.keys(StreamId(stream)) == Some(&KeyRange::all());
        assert_eq!([2, 3, 5, 6].map(is_whole), [true, true, false, false]);
        let more = map
            .with_adjudicators(&vec![("c".into(), "r".to_owned())])
            .unwrap();
        assert_eq!(more.candidates(StreamId(1)), ["c".into()]);
        assert!(more.reshaping.retired[&StreamId(1)].candidates.is_empty());
        assert_eq!(
            map.split(&Key::from("f")).unwrap().reshaping.pending[0].targets[0].stream,
            StreamId(8)
        );
    }
}

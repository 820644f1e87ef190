//! Encodes the range map, and keeps every node's copy of it current.

mod follower;
mod logged;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_types::{
    Adjudicators, Balance, ClusterVersion, Key, KeyRange, KeySet, Lsn, NodeName, RangeId, RangeMap,
    RangeMapEntry, Reshape, Reshaping, RetiredStream, Span, StreamEnd, StreamId, StreamOrigin, Stripes,
    Timestamp, TxnId,
};
use prost::Message;

use crate::convert::{names_to_wire, range_from_bytes, txn_id};
use crate::error::{KvError, KvResult};
use crate::internal::{
    AdjudicatorNode, Adjudicators as ProtoAdjudicators, MapDrained, MapOrigin, MapPosition, MapRange,
    MapRecord, MapReshape, MapRetired, MapSealed, MapSpan, RegionKeys,
};
use crate::v1::BalancerNote;

pub use follower::follow;
pub use logged::Logged;

/// Precedes a map with a raised cluster version. No protobuf message begins with it.
const VERSIONED: &[u8] = &[0];

/// Encodes the map as the payload of a MAP entry.
pub fn encode(map: &RangeMap) -> Bytes {
    let Reshaping {
        retired,
        origins,
        pending,
        mirroring,
    } = &map.reshaping;
    let retired = retired.iter().map(|(stream, retired)| MapRetired {
        stream: stream.0,
        range: retired.range.0,
        candidates: names_to_wire(&retired.candidates),
        last: retired.last.0,
        start: retired.keys.start.0.clone(),
        end: end_to_wire(&retired.keys),
        spans: scattered_to_wire(&retired.set),
        floor: retired.floor.0,
    });
    let origins = origins.iter().map(|(stream, origin)| MapOrigin {
        stream: stream.0,
        floor: origin.floor.0,
        after: origin
            .after
            .iter()
            .map(|(stream, lsn)| MapPosition {
                stream: stream.0,
                lsn: lsn.0,
            })
            .collect(),
        barred: origin.barred.iter().map(|txn| txn.to_bytes()).collect(),
    });
    let pending = pending.iter().map(|reshape| MapReshape {
        sources: reshape.sources.iter().map(|stream| stream.0).collect(),
        targets: reshape.targets.iter().map(range_to_wire).collect(),
        sealed: reshape
            .sealed
            .iter()
            .map(|(stream, end)| sealed_to_wire(*stream, end))
            .collect(),
    });
    let drained = map.drained.iter().map(|(region, nodes)| MapDrained {
        region: region.clone(),
        nodes: names_to_wire(nodes),
    });
    let is_raised = map.cluster_version > ClusterVersion::FIRST;
    let record = MapRecord {
        version: map.version,
        cluster_version: if is_raised { map.cluster_version.0 } else { 0 },
        ranges: map.entries.iter().map(range_to_wire).collect(),
        retired: retired.collect(),
        origins: origins.collect(),
        pending: pending.collect(),
        mirroring: mirroring.iter().map(|stream| stream.0).collect(),
        drained: drained.collect(),
        unpinned: map
            .entries
            .iter()
            .filter(|entry| !map.balance.pinned.contains(&entry.id))
            .map(|entry| entry.id.0)
            .collect(),
        balancer_borders: map.balance.borders.iter().map(|key| key.0.clone()).collect(),
        balancer_log: balancer_log(map),
        regions: regions_to_wire(&map.balance.regions),
        members: map.members.stored().map(Into::into),
        journal: crate::groups::to_wire(&map.journal),
    };
    let prefix = if is_raised { VERSIONED } else { &[] };
    [prefix, &record.encode_to_vec()].concat().into()
}

/// The last automatic changes of the map.
pub fn balancer_log(map: &RangeMap) -> Vec<BalancerNote> {
    let log = map.balance.log.iter().cloned();
    log.map(|(at, reason)| BalancerNote { at: at.0, reason })
        .collect()
}

/// Decodes the payload of a MAP entry. Fails if it is malformed or if the map has gaps or overlaps.
pub fn decode(payload: &[u8]) -> KvResult<RangeMap> {
    let record = MapRecord::decode(payload.strip_prefix(VERSIONED).unwrap_or(payload))
        .map_err(|error| KvError::invalid(format!("a range map cannot be read: {error}")))?;
    let retired = record.retired.into_iter().map(|retired| {
        let set = keys_from_wire(retired.start, retired.end, retired.spans);
        let stream = RetiredStream {
            range: RangeId(retired.range),
            keys: set.bounds(),
            set,
            candidates: retired.candidates.into_iter().map(NodeName).collect(),
            last: Lsn(retired.last),
            floor: Timestamp(retired.floor),
        };
        (StreamId(retired.stream), stream)
    });
    let origins = record.origins.into_iter().map(|origin| {
        let after = origin.after.iter();
        let begins = StreamOrigin {
            floor: Timestamp(origin.floor),
            after: after.map(|at| (StreamId(at.stream), Lsn(at.lsn))).collect(),
            barred: txns(&origin.barred)?,
        };
        Ok((StreamId(origin.stream), begins))
    });
    let origins: KvResult<_> = origins.collect();
    let pending = record.pending.into_iter().map(|reshape| {
        let sealed: KvResult<_> = reshape.sealed.iter().map(sealed_from_wire).collect();
        Ok(Reshape {
            sources: reshape.sources.into_iter().map(StreamId).collect(),
            targets: reshape.targets.into_iter().map(range_from_wire).collect(),
            sealed: sealed?,
        })
    });
    let pending: KvResult<_> = pending.collect();
    let unpinned: BTreeSet<u64> = record.unpinned.into_iter().collect();
    let ranges = record.ranges.iter().map(|range| range.range);
    let pinned = ranges
        .filter(|range| !unpinned.contains(range))
        .map(RangeId)
        .collect();
    let map = RangeMap {
        version: record.version,
        cluster_version: ClusterVersion::from_wire(record.cluster_version),
        members: record.members.unwrap_or_default().try_into()?,
        journal: crate::groups::from_wire(record.journal),
        entries: record.ranges.into_iter().map(range_from_wire).collect(),
        reshaping: Reshaping {
            retired: retired.collect(),
            origins: origins?,
            pending: pending?,
            mirroring: record.mirroring.into_iter().map(StreamId).collect(),
        },
        drained: record
            .drained
            .into_iter()
            .map(|drained| (drained.region, drained.nodes.into_iter().map(NodeName).collect()))
            .collect(),
        balance: Balance {
            pinned,
            regions: regions_from_wire(record.regions),
            borders: record.balancer_borders.into_iter().map(Key).collect(),
            log: record
                .balancer_log
                .into_iter()
                .map(|note| (Timestamp(note.at), note.reason))
                .collect(),
        },
    };
    if map.is_whole() {
        Ok(map)
    } else {
        Err(KvError::invalid(format!(
            "version {} of the range map has gaps or overlaps",
            map.version
        )))
    }
}

/// Encodes how a stream ended, for the owner of the meta stream.
pub fn sealed_to_wire(stream: StreamId, end: &StreamEnd) -> MapSealed {
    MapSealed {
        stream: stream.0,
        floor: end.floor.0,
        last: end.last.0,
        barred: end.barred.iter().map(|txn| txn.to_bytes()).collect(),
    }
}

/// The inverse of [`sealed_to_wire`]. Fails if a transaction id does not have 16 bytes.
pub fn sealed_from_wire(sealed: &MapSealed) -> KvResult<(StreamId, StreamEnd)> {
    let end = StreamEnd {
        floor: Timestamp(sealed.floor),
        last: Lsn(sealed.last),
        barred: txns(&sealed.barred)?,
    };
    Ok((StreamId(sealed.stream), end))
}

/// Encodes adjudicators and their regions for a change of the map.
pub fn adjudicators_to_wire(adjudicators: &Adjudicators) -> ProtoAdjudicators {
    let node = |(node, region): &(NodeName, String)| AdjudicatorNode {
        node: node.0.clone(),
        region: region.clone(),
    };
    ProtoAdjudicators {
        nodes: adjudicators.iter().map(node).collect(),
    }
}

/// The inverse of [`adjudicators_to_wire`].
pub fn adjudicators_from_wire(adjudicators: ProtoAdjudicators) -> Adjudicators {
    let nodes = adjudicators.nodes.into_iter();
    nodes.map(|node| (NodeName(node.node), node.region)).collect()
}

fn txns(ids: &[Bytes]) -> KvResult<BTreeSet<TxnId>> {
    ids.iter().map(|id| txn_id(id)).collect()
}

/// Encodes a set of keys.
pub fn set_to_wire(set: &KeySet) -> Vec<MapSpan> {
    let to_wire = |span: &Span| MapSpan {
        start: span.keys.start.0.clone(),
        end: end_to_wire(&span.keys),
        lacked_stripes: !span.stripes.0,
    };
    set.spans().iter().map(to_wire).collect()
}

/// The inverse of [`set_to_wire`].
pub fn set_from_wire(spans: Vec<MapSpan>) -> KeySet {
    let from_wire = |span: MapSpan| Span {
        keys: range_from_bytes(span.start, span.end),
        stripes: Stripes(!span.lacked_stripes),
    };
    spans.into_iter().map(from_wire).collect()
}

/// Encodes the keys that are pinned to each region.
pub fn regions_to_wire(regions: &BTreeMap<String, KeySet>) -> Vec<RegionKeys> {
    let to_wire = |(region, keys): (&String, &KeySet)| RegionKeys {
        region: region.clone(),
        keys: set_to_wire(keys),
    };
    regions.iter().map(to_wire).collect()
}

/// The inverse of [`regions_to_wire`].
pub fn regions_from_wire(regions: Vec<RegionKeys>) -> BTreeMap<String, KeySet> {
    let regions = regions.into_iter();
    regions
        .map(|pins| (pins.region, set_from_wire(pins.keys)))
        .collect()
}

/// The bounds describe a contiguous range, so older programs read maps that have no other.
fn scattered_to_wire(set: &KeySet) -> Vec<MapSpan> {
    match set.as_contiguous() {
        Some(_) => Vec::new(),
        None => set_to_wire(set),
    }
}

fn keys_from_wire(start: Bytes, end: Bytes, scattered: Vec<MapSpan>) -> KeySet {
    match scattered.is_empty() {
        true => range_from_bytes(start, end).into(),
        false => set_from_wire(scattered),
    }
}

fn end_to_wire(keys: &KeyRange) -> Bytes {
    keys.end.as_ref().map(|end| end.0.clone()).unwrap_or_default()
}

fn range_to_wire(entry: &RangeMapEntry) -> MapRange {
    MapRange {
        range: entry.id.0,
        stream: entry.stream.0,
        start: entry.keys.start.0.clone(),
        end: end_to_wire(&entry.keys),
        spans: scattered_to_wire(&entry.set),
        candidates: names_to_wire(&entry.candidates),
    }
}

fn range_from_wire(range: MapRange) -> RangeMapEntry {
    let keys = keys_from_wire(range.start, range.end, range.spans);
    let candidates = range.candidates.into_iter().map(NodeName).collect();
    RangeMapEntry::new(RangeId(range.range), keys, StreamId(range.stream), candidates)
}

#[cfg(test)]
mod tests {
    use meridian_types::Destination;

    use super::*;

    #[test]
    fn a_map_is_decoded_and_one_with_a_gap_refused() {
        let map = RangeMap::divided([Key::from("m")], |_| vec!["a".into(), "b".into()]);
        let map = map.split(&"f".into()).unwrap();
        let end = |floor, last| StreamEnd {
            floor: Timestamp(floor),
            last: Lsn(last),
            barred: BTreeSet::from([TxnId(uuid::Uuid::from_u128(u128::from(floor)))]),
        };
        let map = map.sealed(StreamId(1), end(7, 3)).unwrap();
        let mut map = map.merge(&"m".into()).unwrap();
        map = map.sealed(StreamId(2), end(8, 4)).unwrap();
        let adjudicators = vec![("a".into(), "north".to_owned()), ("b".into(), "south".to_owned())];
        assert_eq!(
            adjudicators_from_wire(adjudicators_to_wire(&adjudicators)),
            adjudicators
        );
        map = map.with_drained("north", &adjudicators).unwrap();
        assert_eq!(decode(&encode(&map)), Ok(map.clone()));
        map.entries.remove(1);
        assert!(decode(&encode(&map)).is_err());
        map.entries.pop();
        map.entries.clear();
        assert!(decode(&encode(&map)).is_err());
        assert!(decode(b"\xff\xff").is_err());
    }

    #[test]
    fn a_map_with_a_raised_cluster_version_is_no_message_for_older_programs() {
        let first = RangeMap::single(vec!["a".into()]);
        assert!(MapRecord::decode(encode(&first)).is_ok());
        let raised = first.with_cluster_version(ClusterVersion(2)).unwrap();
        assert!(MapRecord::decode(encode(&raised)).is_err());
        assert_eq!(decode(&encode(&raised)), Ok(raised.clone()));
        assert_eq!(decode(include_bytes!("../fixtures/2.map")), Ok(raised));
    }

    /// Has a striped range, a retired one with two spans, and a pin.
    fn scattered() -> RangeMap {
        let span = |start: &str, end: &str| KeyRange::new(start.into(), end.into());
        let mut map = RangeMap::single(vec!["a".into(), "b".into()]);
        map.cluster_version = ClusterVersion::KEY_SETS;
        let (keys, stripes) = (span("b", "c"), Stripes(0xf0));
        let parts = [
            KeySet::from_iter([span("b", "d"), span("x", "y")]),
            KeySet::from_iter([Span { keys, stripes }]),
        ];
        for keys in parts {
            let source = map.lookup(&"bd".into()).unwrap().clone();
            map = map
                .divide(source.id, &keys, &Destination::Node("b".into()))
                .unwrap();
            map = map.sealed(source.stream, StreamEnd::default()).unwrap();
        }
        let pins = BTreeMap::from([("south".to_owned(), span("x", "y").into())]);
        map.with_regions(&KeySet::all(), &pins).unwrap()
    }

    #[test]
    fn a_map_with_sets_of_keys_stays_as_released() {
        let mut map = scattered();
        assert_eq!(decode(include_bytes!("../fixtures/20.map")).as_ref(), Ok(&map));
        assert_eq!(decode(&encode(&map)).as_ref(), Ok(&map));
        let owners = ["b\x04", "b\x44\0", "b\x03", "c\x04"].map(|key| map.lookup(&key.into()).unwrap().id.0);
        assert_eq!(owners, [5, 5, 4, 4]);
        map.entries[2].set = map.entries[2].keys.clone().into();
        assert!(decode(&encode(&map)).is_err(), "two ranges have a stripe");
    }

    #[test]
    fn a_map_of_an_earlier_version_pins_all_ranges() {
        let map = RangeMap::divided(["m".into()], |_| vec!["a".into()])
            .with_pin(RangeId(2), true)
            .unwrap();
        let map = map
            .rebalanced(
                map.version,
                &meridian_types::Rebalance::Split("c".into()),
                Timestamp(1),
                "why",
            )
            .unwrap();
        assert_eq!(decode(&encode(&map)).unwrap(), map);
        let earlier = MapRecord {
            ranges: map.entries.iter().map(range_to_wire).collect(),
            ..MapRecord::default()
        };
        assert_eq!(
            decode(&earlier.encode_to_vec()).unwrap().balance.pinned,
            [RangeId(1), RangeId(2)].into()
        );
    }

    /// Cluster version 8 writes this field.
    #[test]
    fn the_streams_that_mirror_stay_readable() {
        let plain = encode(&RangeMap::divided(["m".into()], |_| vec!["a".into()]));
        let stored = [&plain[..], b"\xd2\x05\x01\x02"].concat();
        let map = decode(&stored).unwrap();
        assert_eq!(map.reshaping.mirroring, [StreamId(2)].into());
        assert_eq!(encode(&map), stored);
    }
}

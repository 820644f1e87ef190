//! The owner of the meta stream changes the range map, one version after the other.
//!
//! The journal alone makes that safe: a change is answered only when its entry is committed, and a
//! successor begins with the newest map of the log that it adopts. So the stream needs no lease,
//! and costs nothing while nothing changes. But an owner that was replaced may not know it yet, so
//! it refuses no change of a client that knows a newer map.

use meridian_protocol::events;
use meridian_rpc::internal::ChangeResponse;
use meridian_rpc::meta;
use meridian_types::{ClusterVersion, MAX_CARRIED_BARS, RangeMap};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Owner;
use crate::map_change::{Change, MapChangeRequest};
use crate::records;
use crate::stream::pending_answers::Answer;

/// No change may begin that could make the map larger: it has to fit into one message to every
/// node.
const MAX_MAP_BYTES: usize = 4 << 20;
/// A change that has begun may end even in a larger map: earlier versions let it grow. Less than
/// the limit of a message.
const LAST_MAP_BYTES: usize = 3 * MAX_MAP_BYTES;
/// What the end of one stream can add to the map: the transactions that it has barred, for both
/// targets of a split, and some keys.
const END_BYTES: usize = 2 * MAX_CARRIED_BARS * 18 + (32 << 10);
/// A larger map drops details of streams that have ended: every change sends the whole map to every
/// node.
const COMPACT_MAP_BYTES: usize = 256 << 10;

impl Owner {
    /// A request to change the map.
    pub(super) fn change_map(&mut self, request: &MapChangeRequest, reply: oneshot::Sender<ChangeResponse>) {
        let refused = |why: String| ChangeResponse {
            refused: why,
            ..ChangeResponse::default()
        };
        let Some(map) = &self.map else {
            return drop(reply.send(refused("this stream does not hold the range map".to_owned())));
        };
        if !self.has_room() || map.version < request.known_version || !self.ctx.is_map_logged() {
            return drop(reply.send(ChangeResponse::default()));
        }
        if map.cluster_version > ClusterVersion::SUPPORTED {
            // This program would drop the fields that it does not know.
            let (node, version) = (&self.ctx.env.node, map.cluster_version);
            return drop(reply.send(refused(format!(
                "{node} does not support cluster version {version}: upgrade it"
            ))));
        }
        let change = &request.change;
        let mut next = match change.apply(map) {
            Ok(next) => next,
            Err(why) => return drop(reply.send(refused(why.to_string()))),
        };
        let version = next.version;
        if version == map.version && next.cluster_version == map.cluster_version {
            // The map says so already, perhaps by an entry that is not committed yet.
            let last = self.log.last().lsn;
            return self.answer_at(last, Answer::Changed(reply, version));
        }
        let mut payload = meta::encode(&next);
        if payload.len() > COMPACT_MAP_BYTES {
            next = next.compacted();
            payload = meta::encode(&next);
        }
        if let Err(why) = check_size(change, &next, payload.len()) {
            return drop(reply.send(refused(why)));
        }
        tracing::info!(stream = %self.stream, version, ?change, "the range map changes");
        let lsn = self.adjudication.take_lsn();
        tracing::trace!(
            target: events::TARGET, event = "mapped", stream = self.stream.0, epoch = self.log.epoch().0,
            lsn = lsn.0, map = &payload[..]
        );
        self.log.append(lsn, |at| records::map(at, payload));
        let round_trip = self.ctx.round_trips.longest();
        self.ctx
            .young_ranges
            .lock()
            .note(&next, round_trip, Instant::now());
        self.map = Some(next);
        self.answer_at(lsn, Answer::Changed(reply, version));
    }
}

/// Checks that the next map, which takes `bytes`, leaves room for the ends of all streams that are
/// to end: no node serves the keys of an ended stream before the map says so.
fn check_size(change: &Change, next: &RangeMap, bytes: usize) -> Result<(), String> {
    let pending = next.reshaping.pending.iter();
    let to_end: usize = pending
        .map(|reshape| reshape.sources.len() - reshape.sealed.len())
        .sum();
    let (needed, limit) = match change {
        Change::Sealed(..) | Change::Settled(_) | Change::Arrived(..) => (bytes, LAST_MAP_BYTES),
        _ => (bytes + to_end * END_BYTES, MAX_MAP_BYTES),
    };
    if needed <= limit {
        return Ok(());
    }
    Err(format!(
        "the range map takes {bytes} bytes, and {to_end} streams that are being split or merged may add {} more: it would be larger than {limit} bytes. \
         Try again when fewer ranges are being split or merged",
        needed - bytes
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use meridian_types::{Key, Lsn, StreamEnd, StreamId, Timestamp, TxnId};

    use super::*;

    /// A stream that ends with as many bars as it may.
    fn end(stream: StreamId) -> StreamEnd {
        let barred = (0..MAX_CARRIED_BARS as u128)
            .map(|txn| TxnId(uuid::Uuid::from_u128(u128::from(stream.0) << 64 | txn)));
        StreamEnd {
            floor: Timestamp(1),
            last: Lsn(1),
            barred: barred.collect::<BTreeSet<_>>(),
        }
    }

    #[test]
    fn every_change_that_has_begun_has_room_to_end() {
        let key = |range: usize| Key::from(format!("{range:03}").as_str());
        let mut map = RangeMap::divided((1..200).map(key), |_| vec!["a".into()]);
        let begun = (0..100).take_while(|pair| {
            let change = Change::Merge(key(pair * 2 + 1));
            let next = change.apply(&map).unwrap();
            let fits = check_size(&change, &next, meta::encode(&next).len());
            if fits.is_ok() {
                map = next;
            }
            fits.is_ok()
        });
        let begun = begun.count();
        assert!((8..100).contains(&begun), "{begun}");
        // The first stream of each pair ends, and none of the second: nothing leaves the map before
        // all that room is taken.
        for place in [0, 1] {
            for pair in 0..begun as u64 {
                let stream = StreamId(pair * 2 + place + 1);
                let change = Change::Sealed(stream, end(stream));
                map = change.apply(&map).unwrap();
                let bytes = meta::encode(&map).len();
                assert!(bytes < MAX_MAP_BYTES, "{bytes}");
            }
        }
        assert!(map.reshaping.pending.is_empty());
    }
}

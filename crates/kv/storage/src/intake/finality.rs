//! Checks that no entry writes at or below a closed timestamp (I6).

use meridian_protocol::closing::ClosedMap;
use meridian_protocol::deletions::RangeDeletion;
use meridian_rpc::internal::Entry;
use meridian_types::{Epoch, RangeMap, StreamId, Timestamp};

use crate::error::FeedFault;
use crate::store::VersionWrite;

/// Fails if a read may have been answered without one of the entry's writes.
pub(super) fn check_final(
    closed: &ClosedMap,
    stream: StreamId,
    entry: &Entry,
    written: &[VersionWrite],
    deleted: &[RangeDeletion],
    map: &RangeMap,
) -> Result<(), FeedFault> {
    let (commit, lsn) = (Timestamp(entry.timestamp), entry.lsn);
    if closed.furthest() < commit {
        return Ok(());
    }
    for deletion in deleted {
        check_deletion(closed, stream, entry, deletion, map)?;
    }
    for VersionWrite { key, .. } in written {
        if let Some(range) = map.lookup(key)
            && closed.covers_key(range.id, commit, key.as_ref())
        {
            return Err(FeedFault::Violation(format!(
                "entry {lsn} of epoch {} of stream {stream} wrote {key} at {commit}, but range {} was closed \
                 through {}",
                Epoch(entry.epoch),
                range.id,
                closed.reach(range.id)
            )));
        }
    }
    Ok(())
}

/// I6: a deletion below a closed timestamp would change what reads have found. No closed
/// timestamp may except some keys only while a whole range is being deleted, so it does not
/// matter which keys it excepts.
fn check_deletion(
    closed: &ClosedMap,
    stream: StreamId,
    entry: &Entry,
    deletion: &RangeDeletion,
    map: &RangeMap,
) -> Result<(), FeedFault> {
    let mut ranges = map.overlapping(&deletion.keys);
    match ranges.find(|range| closed.reach(range.id) >= deletion.timestamp) {
        None => Ok(()),
        Some(range) => Err(FeedFault::Violation(format!(
            "entry {} of epoch {} of stream {stream} deleted keys from {} on at {}, but range {} was closed through \
             {}",
            entry.lsn,
            Epoch(entry.epoch),
            deletion.keys.start,
            deletion.timestamp,
            range.id,
            closed.reach(range.id)
        ))),
    }
}

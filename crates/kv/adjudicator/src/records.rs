//! The records of a stream, as log entries.

use bytes::Bytes;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{Entry, LeaseRecord};
use meridian_types::{Position, Timestamp, TxnId};
use prost::Message;

fn entry(at: Position, kind: Kind, timestamp: Timestamp) -> Entry {
    Entry {
        epoch: at.epoch.0,
        lsn: at.lsn.0,
        kind: kind.into(),
        timestamp: timestamp.0,
        txn: Bytes::new(),
        payload: Bytes::new(),
    }
}

/// A transaction with all its writes.
pub(crate) fn commit(at: Position, txn: TxnId, commit: Timestamp, writes: Bytes) -> Entry {
    Entry {
        txn: txn.to_bytes(),
        payload: writes,
        ..entry(at, Kind::Commit, commit)
    }
}

/// A bar: the transaction will never commit.
pub(crate) fn barred(at: Position, txn: TxnId) -> Entry {
    Entry {
        txn: txn.to_bytes(),
        ..entry(at, Kind::Barred, Timestamp::ZERO)
    }
}

/// The first record of an epoch.
pub(crate) fn opened(at: Position, lease: &LeaseRecord) -> Entry {
    with_lease(at, Kind::Opened, lease)
}

/// A renewed lease.
pub(crate) fn lease(at: Position, lease: &LeaseRecord) -> Entry {
    with_lease(at, Kind::Lease, lease)
}

/// The last record of an epoch that ended cleanly.
pub(crate) fn released(at: Position, floor: Timestamp) -> Entry {
    entry(at, Kind::Released, floor)
}

/// The last record of a stream whose keys other streams order from now on.
pub(crate) fn sealed(at: Position, floor: Timestamp) -> Entry {
    entry(at, Kind::Sealed, floor)
}

/// A new version of the range map, encoded.
pub(crate) fn map(at: Position, payload: Bytes) -> Entry {
    Entry {
        payload,
        ..entry(at, Kind::Map, Timestamp::ZERO)
    }
}

fn with_lease(at: Position, kind: Kind, lease: &LeaseRecord) -> Entry {
    Entry {
        payload: lease.encode_to_vec().into(),
        ..entry(at, kind, Timestamp(lease.lease_end))
    }
}

/// About how many bytes an entry has in a message.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    entry.payload.len() + 64
}

/// The position of an entry.
pub(crate) fn position(entry: &Entry) -> Position {
    Position::new(entry.epoch, entry.lsn)
}

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::Voters;

    use super::*;

    #[test]
    fn stored_leases_keep_their_format() {
        let record = LeaseRecord {
            owner: "o".to_owned(),
            lease_end: 5,
            map_version: 2,
            voters: Some(Voters {
                current: vec!["a".to_owned()],
                next: vec!["b".to_owned()],
            }),
            committed_lsn: 7,
        };
        let stored = b"\x0a\x01o\x10\x05\x18\x02\xf2\x01\x06\x0a\x01a\x12\x01b\xf8\x01\x07";
        assert_eq!(lease(Position::new(1, 8), &record).payload, stored[..]);
    }
}

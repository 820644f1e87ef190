//! Says which descriptors the last commits have written, so that other nodes read only those.
//!
//! A commit that raises the catalog from one version to another may leave a record of both with
//! the OIDs. The records form a ring, so nothing needs to delete them.
//!
//! Invariant: a record is committed with its changes, and lists all of them. It may be missing:
//! earlier releases, renames of roles and very large commits write none. A reader that cannot link
//! its version to the new one reads all descriptors.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_types::{Oid, SqlResult};

use super::keys;
use crate::store::Transaction;

/// The size of the ring, in versions.
const SLOTS: u64 = 1_024;
/// The most objects in a record, and that a reader fetches one by one.
pub(super) const MAX_OBJECTS: usize = 1_024;
/// The first byte of a record. A reader takes one with another format for missing.
const FORMAT: u8 = 1;

fn key(version: u64) -> Bytes {
    keys::catalog_change((version % SLOTS) as u32)
}

/// Records that the transaction writes no other descriptors between these two versions.
pub async fn log_changes(txn: &dyn Transaction, versions: Range<u64>, oids: &BTreeSet<Oid>) -> SqlResult<()> {
    log_changes_at(txn, (0, 0), versions, oids).await
}

/// The same for the database `of`, in a transaction of the database `from`.
pub async fn log_changes_at(
    txn: &dyn Transaction,
    (from, of): (u32, u32),
    versions: Range<u64>,
    oids: &BTreeSet<Oid>,
) -> SqlResult<()> {
    if oids.len() > MAX_OBJECTS {
        return Ok(());
    }
    let slot = keys::across(from, of, &key(versions.start));
    txn.put(slot, encode(versions, oids)).await
}

/// The descriptors that were written between two versions, if that is known. `locate`: how the
/// transaction names a key of the catalog's database.
pub(super) async fn read(
    txn: &dyn Transaction,
    versions: Range<u64>,
    locate: impl Fn(Bytes) -> Bytes,
) -> SqlResult<Option<BTreeSet<Oid>>> {
    let records = match versions.end.checked_sub(versions.start) {
        Some(0) => Vec::new(),
        Some(1..=SLOTS) => {
            let slots = Vec::from_iter(versions.clone().map(key).map(locate));
            txn.get(slots, false).await?
        }
        _ => return Ok(None),
    };
    Ok(link(versions, &records))
}

fn encode(versions: Range<u64>, oids: &BTreeSet<Oid>) -> Bytes {
    let mut record = vec![FORMAT];
    record.put_u64(versions.start);
    record.put_u64(versions.end);
    oids.iter().for_each(|oid| record.put_u32(oid.0));
    record.into()
}

/// `records`: what the slots of these versions hold.
fn link(versions: Range<u64>, records: &[Option<Bytes>]) -> Option<BTreeSet<Oid>> {
    let (mut version, mut oids) = (versions.start, BTreeSet::new());
    while version != versions.end {
        let record = records.get(usize::try_from(version - versions.start).ok()?)?;
        let mut rest = record.as_ref()?.strip_prefix(&[FORMAT])?;
        let (from, to) = (rest.try_get_u64().ok()?, rest.try_get_u64().ok()?);
        while rest.has_remaining() {
            oids.insert(Oid(rest.try_get_u32().ok()?));
        }
        if from != version || to <= from || oids.len() > MAX_OBJECTS {
            return None;
        }
        version = to;
    }
    Some(oids)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(versions: Range<u64>, oid: u32) -> Option<Bytes> {
        Some(encode(versions, &[Oid(oid)].into()))
    }

    #[test]
    fn the_stored_form_stays_readable() {
        let stored = Bytes::from_static(b"\x01\0\0\0\0\0\0\x04\x07\0\0\0\0\0\0\x04\x08\0\0\x40\x01");
        assert_eq!(keys::catalog_guard(), &b"\xffSn\0\0\0\x02"[..]);
        assert_eq!(key(1_031), &b"\xffSn\0\0\0\x02\0\0\0\x07"[..]);
        assert_eq!(record(1_031..1_032, 16_385), Some(stored.clone()));
        assert_eq!(link(1_031..1_032, &[Some(stored)]), Some([Oid(16_385)].into()));
    }

    #[test]
    fn only_an_unbroken_chain_of_records_counts() {
        let with_last = |last| {
            link(
                2_000..2_003,
                &[record(2_000..2_002, 1), record(977..978, 2), last],
            )
        };
        let fitting = record(2_002..2_003, 3).unwrap();
        assert_eq!(with_last(Some(fitting.clone())), Some([Oid(1), Oid(3)].into()));
        for last in [
            None,
            record(978..2_003, 3),
            record(2_002..2_004, 3),
            record(2_002..2_002, 3),
            Some(fitting.slice(..20)),
            Some([&[2], &fitting[1..]].concat().into()),
        ] {
            assert_eq!(with_last(last.clone()), None, "{last:?}");
        }
    }
}

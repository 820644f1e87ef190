//! The keys of replication slots and subscriptions, which belong to no database.

use bytes::{BufMut, Bytes};

use meridian_sql_types::Oid;

use super::{PREFIX, is_outbox, outbox, prefix_end, within_database};

fn replication(kind: u8, name: &str) -> Bytes {
    let mut key = within_database(u32::MAX - 2);
    key.put_u8(kind);
    key.put_slice(name.as_bytes());
    key.into()
}

/// The record of a replication slot. Without a name: the prefix of all.
pub fn slot(name: &str) -> Bytes {
    replication(0, name)
}

/// The key that the user of a replication slot locks.
pub fn slot_lock(name: &str) -> Bytes {
    replication(1, name)
}

/// The identifier of the cluster in IDENTIFY_SYSTEM.
pub fn system_identifier() -> Bytes {
    replication(2, "")
}

/// A recent timestamp with its LSN, from which later LSNs are counted.
pub fn wal_head() -> Bytes {
    replication(3, "")
}

/// The range of the whole store that has [`wal_head`] and the outboxes of all databases.
pub fn wal() -> (Bytes, Bytes) {
    (within_database(1).into(), prefix_end(&outbox()))
}

/// The number of the database whose outbox has this key of the whole store.
pub fn outbox_database(key: &[u8]) -> Option<u32> {
    if is_outbox(key) {
        return Some(0);
    }
    let (number, rest) = key
        .strip_prefix(PREFIX)?
        .strip_prefix(b"d")?
        .split_first_chunk()?;
    let number = u32::from_be_bytes(*number);
    // The names of roles follow the two highest numbers.
    (number < u32::MAX - 1 && rest.starts_with(&outbox()[PREFIX.len()..])).then_some(number)
}

fn of_subscriptions(kind: u8, numbers: &[u32]) -> Vec<u8> {
    let mut key = within_database(u32::MAX - 3);
    key.put_u8(kind);
    for number in numbers {
        key.put_u32(*number);
    }
    key
}

fn with_end(start: Vec<u8>) -> (Bytes, Bytes) {
    let end = prefix_end(&start);
    (start.into(), end)
}

/// The definition of a subscription.
pub fn subscription(database: u32, name: &str) -> Bytes {
    [&of_subscriptions(0, &[database]), name.as_bytes()]
        .concat()
        .into()
}

/// The range of those of a database, or of all.
pub fn subscriptions(database: Option<u32>) -> (Bytes, Bytes) {
    with_end(of_subscriptions(0, database.as_slice()))
}

/// The status of a subscription's worker.
pub fn subscription_status(oid: Oid) -> Bytes {
    of_subscriptions(1, &[oid.0]).into()
}

/// The position of a subscription.
pub fn subscription_position(oid: Oid) -> Bytes {
    of_subscriptions(2, &[oid.0]).into()
}

/// The range of all positions.
pub fn subscription_positions() -> (Bytes, Bytes) {
    with_end(of_subscriptions(2, &[]))
}

/// The record of a table that a subscription has copied.
pub fn subscription_copy(oid: Oid, table: Oid) -> Bytes {
    of_subscriptions(3, &[oid.0, table.0]).into()
}

/// The range of these records.
pub fn subscription_copies(oid: Oid) -> (Bytes, Bytes) {
    with_end(of_subscriptions(3, &[oid.0]))
}

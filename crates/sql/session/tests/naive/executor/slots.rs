//! The stored form of replication slots.

use meridian_sql_executor::slots::{Anchor, Slot};

/// Cluster version 8 writes this.
#[test]
fn stored_records_stay_readable() {
    let stored = b"\x01\0\0\0\x02\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\x01";
    let slot = Slot {
        name: "s".to_owned(),
        database: 2,
        confirmed: 256,
        restart: Anchor::timed(256),
        generation: 4,
        owner: Some(5),
        claim: None,
        is_lost: true,
    };
    assert_eq!(slot.encode(), &stored[..]);
    assert_eq!(Slot::decode("s", stored), Ok(slot));
    assert!(Slot::decode("s", &stored[..stored.len() - 1]).is_err());
}

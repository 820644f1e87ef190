//! Snapshots beyond the retention (R27), and what has changed since one (R28).

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{StorageRead, UserPin};
use meridian_rpc::v1::{FirstChangeRequest, PinRequest};
use meridian_storage::Config;
use meridian_storage::store::MemoryStore;
use meridian_types::ClusterVersion;

use crate::owner::Manner;
use crate::world::{NOW, Reader, World, eventually};

const HOUR: Duration = Duration::from_secs(3_600);
const PINNED: u64 = NOW - 250;

/// `k` is written before the pinned snapshot, and deleted after it.
fn world() -> World {
    let world = World::new();
    world.commit(NOW - 300, &[("k", Some("1"))]);
    world.commit(NOW - 200, &[("k", None)]);
    world.close(NOW - 100);
    world
}

pub async fn pin(reader: &mut Reader, sequence: u64, at: u64) {
    let pin = UserPin {
        user: "ann".to_owned(),
        pin: Some(PinRequest {
            sequence,
            at,
            ..PinRequest::default()
        }),
    };
    let read = StorageRead {
        read: Some(Read::Pin(pin)),
        ..StorageRead::default()
    };
    reader.one(read).await.unwrap();
}

pub fn search(since: u64, at: u64) -> StorageRead {
    let request = FirstChangeRequest {
        since,
        keys: vec!["k".into()],
        spans: Vec::new(),
    };
    StorageRead {
        at,
        read: Some(Read::FirstChange(request)),
        ..StorageRead::default()
    }
}

#[tokio::test]
async fn a_pin_keeps_a_snapshot_and_its_changes_until_it_ends() {
    let world = world();
    let node = world.start(world.config());
    let mut reader = node.reader().await;
    pin(&mut reader, 1, PINNED).await;
    world.clock.advance(HOUR);
    eventually("at the pin", || node.figure("horizon") == PINNED).await;
    assert_eq!(reader.get("k", PINNED).await.unwrap().as_deref(), Some("1"));
    let changed = reader.one(search(PINNED, NOW - 100)).await;
    assert!(matches!(changed, Ok(Answer::Changed(change)) if change.timestamp == NOW - 200));
    let shown = node.started.service.status().oldest_pin.unwrap();
    assert_eq!((shown.at, shown.user.as_str()), (PINNED, "ann"));

    pin(&mut reader, 2, 0).await;
    eventually("dropped", || node.figure("versions_dropped") == 2).await;
    let refused = reader.one(search(PINNED, node.figure("horizon"))).await;
    assert!(
        matches!(refused, Err(KvError::SnapshotTooOld { .. })),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_search_for_changes_waits_for_the_closed_timestamp_and_the_clock() {
    let world = world();
    let node = world.start(world.config());
    let mut reader = node.reader().await;
    world.owners[0].manner.send_replace(Manner::Waits);
    let ids = reader.send(vec![search(NOW - 100, NOW - 10)]).await;
    assert!(reader.is_unanswered(ids[0], Duration::from_millis(20)).await);
    world.commit(NOW - 50, &[("k", Some("2"))]);
    world.close(NOW);
    assert!(reader.is_unanswered(ids[0], Duration::from_millis(20)).await);
    world.clock.advance(Duration::from_secs(1));
    let changed = reader.answer(ids[0]).await;
    assert!(matches!(changed, Ok(Answer::Changed(change)) if change.timestamp == NOW - 50));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_removes_nothing_until_lost_pins_could_be_renewed() {
    let world = world();
    let raised = world
        .map
        .borrow()
        .with_cluster_version(ClusterVersion::LARGE_TRANSACTIONS);
    world.map.send_replace(Arc::new(raised.unwrap()));
    world.clock.advance(HOUR);
    let config = Config {
        pin_lease_ms: 2_000,
        ..world.config()
    };
    let node = world.start_on("st1", config, Arc::new(MemoryStore::new()));
    tokio::time::sleep(Duration::from_millis(1_900)).await;
    assert_eq!(node.figure("horizon"), 0);
    pin(&mut node.reader().await, 1, PINNED).await;
    tokio::time::sleep(Duration::from_millis(1_900)).await;
    assert_eq!(node.figure("horizon"), PINNED);
    eventually("expired", || node.figure("horizon") > NOW).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_not_learnt_the_range_map_waits_for_lost_pins_too() {
    let world = world();
    world.clock.advance(HOUR);
    let config = Config {
        pin_lease_ms: 2_000,
        known_version: ClusterVersion::LARGE_TRANSACTIONS,
        ..world.config()
    };
    let node = world.start_on("st1", config, Arc::new(MemoryStore::new()));
    tokio::time::sleep(Duration::from_millis(1_900)).await;
    assert_eq!(node.figure("horizon"), 0);
    eventually("expired", || node.figure("horizon") > NOW).await;
}

#[tokio::test]
async fn pins_keep_nothing_on_a_disk_that_is_nearly_full() {
    let world = world();
    let node = world.start(Config {
        disk_space: Some(|_| Some((1_000, 49))),
        ..world.config()
    });
    pin(&mut node.reader().await, 1, PINNED).await;
    world.clock.advance(HOUR);
    eventually("beyond the pin", || node.figure("horizon") > NOW).await;
}

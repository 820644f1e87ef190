//! Which versions retention removes, and which reads it refuses.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_files::MemoryFiles;
use meridian_rpc::KvError;
use meridian_storage::Config;
use meridian_storage::store::{FjallStore, MemoryStore, VersionStore};
use meridian_types::{KeyRange, RangeMap, Timestamp};

use crate::broken_store::Fragile;
use crate::world::{BOUND, NOW, World, eventually};

#[tokio::test]
async fn reads_of_removed_versions_are_refused_also_after_a_restart() {
    let world = World::new();
    let store = Arc::new(MemoryStore::new());
    let config = || Config {
        retention_ms: 1_000,
        ..world.config()
    };
    let node = world.start_on("st1", config(), store.clone());
    world.commit(NOW - 300, &[("gone", Some("x")), ("k", Some("1"))]);
    world.commit(NOW - 200, &[("gone", None), ("k", Some("2"))]);
    world.close(NOW - 100);
    eventually("closed", || node.closed() == NOW - 100).await;
    let mut reader = node.reader().await;
    world.clock.advance(Duration::from_nanos(2 * BOUND));
    assert_eq!(
        reader.get("k", NOW - 250).await.unwrap().as_deref(),
        Some("1"),
        "young enough"
    );
    world.clock.set(Timestamp(NOW - 150 + BOUND + 1_000_000_000));
    eventually("dropped", || node.figure("versions_dropped") == 3).await;
    let refused = reader.get("k", NOW - 151).await;
    assert_eq!(
        refused,
        Err(KvError::SnapshotTooOld {
            min_start: Timestamp(NOW - 150)
        })
    );
    assert_eq!(reader.get("k", NOW - 150).await.unwrap().as_deref(), Some("2"));
    assert_eq!(reader.get("gone", NOW - 150).await.unwrap(), None);
    node.stop().await;
    assert_eq!(store.horizon().unwrap(), Timestamp(NOW - 150));
    // The clock of the restarted node is behind, but reads below the old horizon stay refused.
    world.clock.set(Timestamp(NOW));
    let node = world.start_on("st1", config(), store);
    let mut reader = node.reader().await;
    assert!(matches!(
        reader.get("k", NOW - 151).await,
        Err(KvError::SnapshotTooOld { .. })
    ));
}

#[tokio::test]
async fn no_tombstone_is_removed_above_the_closed_timestamp() {
    let world = World::new();
    let node = world.start(Config {
        retention_ms: 1,
        ..world.config()
    });
    world.commit(NOW - 200, &[("k", None)]);
    world.clock.advance(Duration::from_secs(1));
    eventually("in force", || node.figure("horizon") > NOW).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(
        node.figure("versions_dropped"),
        0,
        "an older write may still come, from another stream"
    );
    world.close(NOW);
    eventually("dropped", || node.figure("versions_dropped") == 1).await;
}

#[tokio::test]
async fn tombstones_and_deleted_ranges_stay_until_the_store_releases_them() {
    let (world, store) = (World::new(), Arc::new(Fragile::default()));
    store.holds_back.store(true, Ordering::SeqCst);
    let config = Config {
        retention_ms: 1,
        ..world.config()
    };
    let node = world.start_on("st1", config, store.clone());
    world.commit(NOW - 300, &[("a", None), ("z", Some("1"))]);
    world.delete_from(NOW - 200, "z");
    world.close(NOW);
    eventually("closed", || node.closed() == NOW).await;
    for _ in 0..3 {
        let before = node.figure("horizon");
        world.clock.advance(Duration::from_secs(1));
        eventually("the horizon has moved", || {
            node.figure("horizon") > before.max(NOW)
        })
        .await;
    }
    assert_eq!(node.figure("versions_dropped"), 0);
    store.holds_back.store(false, Ordering::SeqCst);
    eventually("dropped", || node.figure("versions_dropped") == 2).await;
}

#[tokio::test]
async fn reads_before_a_purged_deletion_are_refused_after_a_restart() {
    let (world, dir) = (World::new(), tempfile::tempdir().unwrap());
    let fjall = FjallStore::open(dir.path(), 1 << 20).unwrap();
    let stores: [Arc<dyn VersionStore>; 2] = [Arc::new(fjall), Arc::new(MemoryStore::new())];
    world.commit(NOW - 300, &[("k", Some("1"))]);
    world.delete_from(NOW - 200, "k");
    world.close(NOW - 100);
    for store in stores {
        let node = world.start_on("st1", world.config(), store.clone());
        eventually("closed", || node.closed() == NOW - 100).await;
        // The engine gets a horizon only after new versions. Let that happen before the deletion
        // expires.
        for _ in 0..2 {
            let before = node.figure("horizon");
            world.clock.advance(Duration::from_secs(1));
            eventually("the horizon has moved", || node.figure("horizon") > before).await;
        }
        world.clock.advance(Duration::from_secs(3_600));
        eventually("purged", || node.figure("versions_dropped") == 1).await;
        node.stop().await;
        world.clock.set(Timestamp(NOW));
        let node = world.start_on("st1", world.config(), store);
        let read = node.reader().await.get("k", NOW - 250).await;
        assert!(matches!(read, Err(KvError::SnapshotTooOld { .. })), "{read:?}");
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_horizon_moves_while_gc_waits_for_a_checkpoint() {
    let (world, files) = (World::new(), MemoryFiles::new());
    let keys: Vec<String> = (0..3_000).map(|number| number.to_string()).collect();
    let writes: Vec<_> = keys.iter().map(|key| (key.as_str(), Some("v"))).collect();
    world.commit(NOW - 300, &writes);
    world.close(NOW - 100);
    let config = Config {
        retention_ms: 1,
        checkpoint_interval_ms: 50,
        // A millisecond for each version.
        checkpoint_chunk: 1,
        ..world.config()
    };
    let node = world.start_with("st1", config, Arc::new(MemoryStore::new()), files.clone());
    eventually("a checkpoint has begun", || files.content("next").is_some()).await;
    for _ in 0..3 {
        let before = node.figure("horizon");
        world.clock.advance(Duration::from_secs(1));
        eventually("the horizon has moved", || node.figure("horizon") > before).await;
    }
    assert_eq!(node.figure("checkpoints_written"), 0);
}

#[tokio::test]
async fn keys_that_a_node_has_given_up_are_collected_without_closed_timestamps() {
    let (world, store) = (World::new(), Arc::new(MemoryStore::new()));
    let map = RangeMap::divided(["m".into()], |_| vec!["a1".into()]);
    world.map.send_replace(Arc::new(map));
    world.commit(NOW - 300, &[("z", Some("x"))]);
    world.commit(NOW - 200, &[("z", None)]);
    let node = world.start_on("st1", world.config(), store.clone());
    eventually("applied", || node.applied_lsn() == 2).await;
    node.stop().await;
    world.clock.advance(Duration::from_secs(2));
    let config = Config {
        keys: KeyRange::new("a".into(), "m".into()),
        retention_ms: 1_000,
        ..world.config()
    };
    let node = world.start_on("st1", config, store);
    eventually("dropped", || node.figure("versions_dropped") == 2).await;
}

#[tokio::test(start_paused = true)]
async fn passes_skip_the_keys_at_which_nothing_can_have_expired() {
    let (world, store) = (World::new(), Arc::new(Fragile::default()));
    let config = Config {
        retention_ms: 10_000,
        sweep_chunk: 1,
        ..world.config()
    };
    let node = world.start_on("st1", config, store.clone());
    let after = |seconds: u64| NOW + seconds * 1_000_000_000;
    let pass_seconds = async |seconds: u64| {
        for _ in 0..seconds {
            let before = node.figure("horizon");
            world.clock.advance(Duration::from_secs(1));
            eventually("the horizon has moved", || node.figure("horizon") > before).await;
        }
    };
    world.commit(NOW - 300, &[("cold", Some("1")), ("hot", Some("1"))]);
    world.commit(after(10), &[("hot", Some("2"))]);
    world.close(after(20));
    eventually("closed", || node.closed() == after(20)).await;
    pass_seconds(5).await;
    assert!(store.swept.lock().is_empty());

    pass_seconds(20).await;
    eventually("dropped", || node.figure("versions_dropped") == 1).await;
    let swept = store.swept.lock().clone();
    assert_eq!(swept.iter().filter(|keys| keys.contains(b"cold")).count(), 1);

    world.commit(after(21), &[("cold", None)]);
    world.close(after(22));
    pass_seconds(10).await;
    eventually("dropped", || node.figure("versions_dropped") == 3).await;
}

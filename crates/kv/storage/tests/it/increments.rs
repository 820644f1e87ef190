//! Checkpoints in several files, between running nodes.

use std::sync::Arc;
use std::time::Duration;

use meridian_files::{Files, MemoryFiles};
use meridian_storage::store::MemoryStore;
use meridian_storage::{Config, Peer};
use meridian_types::{ClusterVersion, KeyRange};

use crate::world::{NOW, Node, World, eventually};

/// Old enough that R4 needs no wait.
const AGO: u64 = NOW - 10_000_000;
/// The keys of the base, with a value of 10 kB each.
const KEYS: u64 = 300;

fn config(world: &World) -> Config {
    Config {
        known_version: ClusterVersion::ELASTIC,
        checkpoint_interval_ms: 40,
        ..world.config()
    }
}

/// Every start has the same random numbers, so only the clock gives its files new ids.
fn start(world: &World, config: Config, store: &MemoryStore, files: &MemoryFiles) -> Node {
    world.clock.advance(Duration::from_millis(1));
    world.start_with("st1", config, Arc::new(store.clone()), files.clone())
}

/// Waits until a checkpoint holds all entries.
async fn checkpointed(world: &World, node: &Node) {
    eventually("applied", || node.applied_lsn() == world.log.last_lsn()).await;
    let written = node.figure("checkpoints_written");
    world.commit(AGO + world.log.last_lsn() + 1, &[("z", Some("later"))]);
    eventually("written", || node.figure("checkpoints_written") > written).await;
}

async fn with_base(world: &World, config: Config, store: &MemoryStore, files: &MemoryFiles) -> Node {
    let value = "v".repeat(10_000);
    for number in 1..=KEYS {
        world.commit(AGO + number, &[(&format!("k{number:03}"), Some(&value))]);
    }
    let node = start(world, config, store, files);
    checkpointed(world, &node).await;
    node
}

fn trim_all(world: &World, but: u64) {
    for journal in &world.journals {
        journal.base.send_replace(world.log.last_lsn() - but);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_copy_the_store_again() {
    let (world, store, files) = (World::new(), MemoryStore::new(), MemoryFiles::new());
    with_base(&world, config(&world), &store, &files)
        .await
        .stop()
        .await;
    let rarely = Config {
        checkpoint_interval_ms: 600_000,
        ..config(&world)
    };
    let node = start(&world, rarely, &store, &files);
    world.commit(AGO + world.log.last_lsn() + 1, &[("k001", Some("unrecorded"))]);
    eventually("applied", || node.applied_lsn() == world.log.last_lsn()).await;
    node.stop().await;
    let node = start(&world, config(&world), &store, &files);
    checkpointed(&world, &node).await;
    assert!(node.figure("checkpoint_written_bytes") < 2_000);
    node.stop().await;

    trim_all(&world, 1);
    let node = start(&world, config(&world), &MemoryStore::new(), &files);
    let found = node.reader().await.get("k001", AGO + 1_000).await.unwrap();
    assert_eq!((found.as_deref(), node.figure("fills")), (Some("unrecorded"), 1));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_some_keys_continues_after_its_source_has_restarted() {
    let (world, store, files) = (World::new(), MemoryStore::new(), MemoryFiles::new());
    let slow = Config {
        checkpoint_copy_bytes_per_s: 1 << 20,
        ..config(&world)
    };
    let source = with_base(&world, slow.clone(), &store, &files).await;
    world.commit(AGO + world.log.last_lsn() + 1, &[("k150", Some("changed"))]);
    checkpointed(&world, &source).await;
    trim_all(&world, 1);
    let narrow = Config {
        keys: KeyRange::new("k100".into(), "k200".into()),
        peers: vec![Peer {
            name: "st1".into(),
            keys: KeyRange::all(),
        }],
        ..config(&world)
    };
    let copied = MemoryFiles::new();
    let node = world.start_with("st2", narrow, Arc::new(MemoryStore::new()), copied.clone());
    let progress = || {
        let replica = node.started.service.status().replicas.remove(0);
        (replica.copied_bytes, replica.copy_bytes)
    };
    eventually("half is copied", || progress().0 > 500_000).await;
    source.stop().await;
    assert!((1_000_000..1_010_000).contains(&progress().1), "{:?}", progress());
    let reached = progress().0;
    let source = start(&world, slow, &store, &files);
    checkpointed(&world, &source).await;
    eventually("restored", || {
        let (done, size) = progress();
        assert!(size == 0 || done >= reached, "it has begun again");
        node.figure("fills") == 1
    })
    .await;
    let base = copied
        .list()
        .unwrap()
        .into_iter()
        .find(|name| name.starts_with("part-"));
    assert!(base.is_some() && copied.used_bytes() < 1_010_000);
    assert_eq!(progress(), (0, 0));
    let mut reader = node.reader().await;
    assert_eq!(
        reader.get("k150", AGO + 1_000).await.unwrap().as_deref(),
        Some("changed")
    );
    assert_eq!(
        reader.get("k199", AGO + 1_000).await.unwrap().unwrap().len(),
        10_000
    );
    drop(reader);
    node.stop().await;
    source.stop().await;
}

//! Following the journal despite restarts, lost data and bad feeds.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::internal::entry::Kind;
use meridian_storage::store::{MemoryStore, VersionStore};
use tokio::time::Instant;

use crate::journal::{Fact, Mood};
use crate::owner::Manner;
use crate::world::{NOW, World, eventually, latest};

/// Old enough that R4 needs no wait.
const AGO: u64 = NOW - 10_000_000;

#[tokio::test]
async fn a_restart_continues_from_its_position_and_an_empty_directory_is_rebuilt() {
    let world = World::new();
    let dir = tempfile::tempdir().unwrap();
    world.append(Kind::Opened, 0, vec![]);
    for n in 0..20 {
        world.commit(AGO + n, &[("k", Some(&n.to_string()))]);
    }
    let node = world.start_in("st1", dir.path()).await;
    eventually("applied", || node.applied_lsn() == 21).await;
    node.stop().await;
    world.commit(AGO + 20, &[("k", Some("20"))]);
    let node = world.start_in("st1", dir.path()).await;
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO + 20).await.unwrap().as_deref(), Some("20"));
    assert_eq!(reader.get("k", AGO + 5).await.unwrap().as_deref(), Some("5"));
    assert_eq!(world.journals[0].subscriptions(), [0, 21]);
    assert_eq!(node.figure("entries_applied"), 1, "only what was new");
    node.stop().await;

    for file in std::fs::read_dir(dir.path()).unwrap() {
        let path = file.unwrap().path();
        if path.is_dir() {
            std::fs::remove_dir_all(path).unwrap()
        } else {
            std::fs::remove_file(path).unwrap()
        }
    }
    let node = world.start_in("st1", dir.path()).await;
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO + 5).await.unwrap().as_deref(), Some("5"));
    assert_eq!(world.journals[0].subscriptions(), [0, 21, 0]);
    node.stop().await;
}

#[tokio::test]
async fn closed_timestamps_do_not_outlive_a_restart() {
    let world = World::new();
    let store = Arc::new(MemoryStore::new());
    world.commit(AGO, &[("k", Some("1"))]);
    // Garbage collection flushes the store.
    let config = meridian_storage::Config {
        sweep_interval_ms: 3_600_000,
        ..world.config()
    };
    let node = world.start_on("st1", config, store.clone());
    eventually("applied", || node.applied_lsn() == 1).await;
    store.flush().unwrap();
    world.commit(AGO + 1, &[("k", Some("2"))]);
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO + 1).await.unwrap().as_deref(), Some("2"));
    // The process crashes. Stopping the node flushes in this test, so the loss is simulated
    // afterwards.
    let lost = store.unflushed();
    assert_eq!(lost, 1);
    store.crash(0);
    node.shutdown.cancel();
    let _ = node.started.stopped.await;
    for journal in &world.journals {
        journal.mood.send_replace(Mood::Silent);
    }
    let node = world.start_on("st1", world.config(), store);
    let mut reader = node.reader().await;
    let id = reader.send(vec![crate::world::get("k", AGO + 1)]).await[0];
    assert!(
        reader.is_unanswered(id, Duration::from_millis(100)).await,
        "version 2 is missing here"
    );
    for journal in &world.journals {
        journal.mood.send_replace(Mood::Well);
    }
    let answer = crate::world::got(reader.answer(id).await.unwrap());
    assert_eq!(answer.values[0].value.as_deref(), Some(&b"2"[..]));
}

#[tokio::test]
async fn a_second_node_joins_and_serves_the_same() {
    let world = World::new();
    let first = world.start(world.config());
    for n in 0..50 {
        world.commit(
            AGO + n,
            &[(&format!("k{n}"), Some("v")), ("last", Some(&n.to_string()))],
        );
    }
    eventually("applied", || first.applied_lsn() == 50).await;
    let second = world.start_on("st2", world.config(), Arc::new(MemoryStore::new()));
    for node in [&first, &second] {
        let mut reader = node.reader().await;
        assert_eq!(reader.get("last", AGO + 49).await.unwrap().as_deref(), Some("49"));
        assert_eq!(reader.get("last", AGO + 10).await.unwrap().as_deref(), Some("10"));
        eventually("ready", || node.started.service.is_ready()).await;
    }
}

#[tokio::test]
async fn the_node_switches_when_its_journal_node_goes_down() {
    let world = World::new();
    let node = world.start(world.config());
    world.commit(AGO, &[("k", Some("1"))]);
    eventually("applied", || node.applied_lsn() == 1).await;
    world.journals[0].mood.send_replace(Mood::Down);
    world.commit(AGO + 1, &[("k", Some("2"))]);
    eventually("applied", || node.applied_lsn() == 2).await;
    assert_eq!(world.journals[1].subscriptions(), [1]);
    eventually("ready", || node.started.service.is_ready()).await;
    world.journals[1].mood.send_replace(Mood::Down);
    eventually("not ready", || !node.started.service.is_ready()).await;
    world.commit(AGO + 2, &[("k", Some("3"))]);
    world.journals[0].mood.send_replace(Mood::Well);
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO + 2).await.unwrap().as_deref(), Some("3"));
}

#[tokio::test]
async fn the_node_returns_to_the_nearest_journal_node_when_that_has_caught_up() {
    let world = World::new();
    let config = meridian_storage::Config {
        feed_return_ms: 20,
        ..world.config()
    };
    let node = world.start(config);
    world.commit(AGO, &[("k", Some("1"))]);
    eventually("applied", || node.applied_lsn() == 1).await;
    world.journals[0].mood.send_replace(Mood::Down);
    world.commit(AGO + 1, &[("k", Some("2"))]);
    eventually("applied", || node.applied_lsn() == 2).await;
    // The journal node is back, but has no entries yet.
    world.journals[0].mood.send_replace(Mood::Silent);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(world.journals[0].subscriptions(), [0]);
    world.journals[0].mood.send_replace(Mood::Well);
    eventually("followed again", || world.journals[0].subscriptions() == [0, 2]).await;
    world.journals[1].mood.send_replace(Mood::Down);
    world.commit(AGO + 2, &[("k", Some("3"))]);
    eventually("applied", || node.applied_lsn() == 3).await;
    assert_eq!(world.journals[1].subscriptions(), [1]);
}

#[tokio::test]
async fn the_node_switches_to_a_journal_node_that_has_what_reads_wait_for() {
    let world = World::new();
    let config = meridian_storage::Config {
        feed_return_ms: 20,
        ..world.config()
    };
    let node = world.start(config);
    world.commit(AGO, &[("k", Some("1"))]);
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO).await.unwrap().as_deref(), Some("1"));
    // It is cut off only from the owner of this range, and still feeds other entries.
    world.journals[0].mood.send_replace(Mood::Behind);
    world.commit(AGO + 1, &[("k", Some("2"))]);
    assert!(world.journals[1].subscriptions().is_empty(), "nobody waits");
    assert_eq!(reader.get("k", AGO + 1).await.unwrap().as_deref(), Some("2"));
    assert_eq!(world.journals[1].subscriptions(), [1]);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(world.journals[0].subscriptions(), [0], "not before it is in step");
    world.journals[0].mood.send_replace(Mood::Well);
    eventually("followed again", || world.journals[0].subscriptions() == [0, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_journal_node_is_left_while_another_one_is_faster() {
    const LATE: Duration = Duration::from_millis(300);
    let world = World::new();
    let node = world.start(meridian_storage::Config {
        feed_quiet_ms: 500,
        sweep_interval_ms: 60_000,
        close_again_ms: 1_000,
        ..world.config()
    });
    let mut reader = node.reader().await;
    let mut at = AGO;
    let mut slowest_read = async |delays: [Duration; 2], seconds| {
        for (journal, delay) in world.journals.iter().zip(delays) {
            journal.delay.send_replace(delay);
        }
        let end = Instant::now() + Duration::from_secs(seconds);
        let mut slowest = Duration::ZERO;
        while Instant::now() < end {
            at += 1;
            world.commit(at, &[("k", Some("v"))]);
            let began = Instant::now();
            reader.get("k", at).await.unwrap();
            slowest = slowest.max(began.elapsed());
            tokio::time::sleep(Duration::from_millis(70)).await;
        }
        slowest
    };
    let feeds = || {
        world
            .journals
            .each_ref()
            .map(|journal| journal.subscriptions().len())
    };
    let asked = || *world.journals[1].states_asked.borrow();

    slowest_read([Duration::ZERO; 2], 1).await;
    let at_start = asked();
    slowest_read([Duration::ZERO; 2], 3).await;
    assert_eq!(asked(), at_start, "a healthy feed costs the others nothing");
    slowest_read([LATE; 2], 10).await;
    assert_eq!(feeds(), [1, 0], "all are slow");
    slowest_read([LATE, Duration::ZERO], 4).await;
    assert!(slowest_read([LATE, Duration::ZERO], 12).await < LATE / 10);
    assert_eq!(feeds(), [1, 1]);
    slowest_read([Duration::ZERO; 2], 6).await;
    assert_eq!(feeds(), [2, 1], "the nearest keeps up again");
}

#[tokio::test]
async fn a_journal_node_is_skipped_while_it_is_being_rebuilt() {
    let world = World::new();
    world.commit(AGO, &[("k", Some("1"))]);
    world.journals[0].mood.send_replace(Mood::Rebuilt);
    let config = meridian_storage::Config {
        feed_return_ms: 20,
        ..world.config()
    };
    let node = world.start(config);
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO).await.unwrap().as_deref(), Some("1"));
    assert_eq!(world.journals[0].subscriptions(), []);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(world.journals[0].subscriptions(), []);
    world.journals[0].mood.send_replace(Mood::Well);
    eventually("followed", || world.journals[0].subscriptions() == [1]).await;
}

#[tokio::test]
async fn a_gap_in_a_feed_is_never_skipped() {
    let world = World::new();
    world.journals[0].mood.send_replace(Mood::Skips(2));
    for n in 0..3 {
        world.commit(AGO + n, &[("k", Some(&n.to_string()))]);
    }
    let node = world.start(world.config());
    eventually("applied", || node.applied_lsn() == 3).await;
    assert_eq!(
        world.journals[1].subscriptions(),
        [1],
        "from the other node, after what was in order"
    );
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO + 1).await.unwrap().as_deref(), Some("1"));
}

#[tokio::test]
async fn a_write_below_a_closed_timestamp_stops_the_node() {
    let world = World::new();
    let node = world.start(world.config());
    world.close(AGO);
    eventually("closed", || node.closed() == AGO).await;
    world.commit(AGO, &[("k", Some("too late"))]);
    let failure = node.started.stopped.await.unwrap().unwrap_err();
    assert!(failure.to_string().contains("I6 violated"), "{failure}");
    assert!(node.started.service.status().state.contains("I6 violated"));
    assert!(!node.started.service.is_ready());
}

#[tokio::test]
async fn a_directory_in_use_is_refused_with_the_reason() {
    let world = World::new();
    let dir = tempfile::tempdir().unwrap();
    let node = world.start_in("st1", dir.path()).await;
    let opened = meridian_storage::store::FjallStore::open(dir.path(), 1 << 20);
    assert!(matches!(opened, Err(meridian_storage::StoreError::Locked { .. })));
    let other = meridian_storage::Config {
        data_dir: dir.path().to_owned(),
        engine: Some(meridian_storage::Engine::Sled),
        ..world.config()
    };
    let refused = world.try_start("st1", other).await.map(|_| ()).unwrap_err();
    assert!(refused.to_string().contains("kept by fjall"), "{refused}");
    node.stop().await;
}

/// Otherwise an operator might stop the node that has the data.
#[tokio::test]
async fn an_emptied_node_is_ready_when_it_has_all_commits() {
    let world = World::new();
    for n in 0..20 {
        world.commit(AGO + n, &[("k", Some(&n.to_string()))]);
    }
    for journal in &world.journals {
        journal.mood.send_replace(Mood::Silent);
    }
    let node = world.start(world.config());
    // The node asks an owner, as for reads, if the feed does not deliver the rest.
    eventually("asked for", || !world.owners[0].asked().is_empty()).await;
    assert!(!node.started.service.is_ready());
    for journal in &world.journals {
        journal.mood.send_replace(Mood::Well);
    }
    eventually("ready", || node.started.service.is_ready()).await;
    assert_eq!(node.applied_lsn(), 20);
}

#[tokio::test]
async fn the_node_does_not_wait_for_uncommitted_entries() {
    let world = World::new();
    for n in 0..21 {
        world.commit(AGO + n, &[("k", Some(&n.to_string()))]);
    }
    for journal in &world.journals {
        journal.mood.send_replace(Mood::Unsure(20));
    }
    for owner in &world.owners {
        owner.manner.send_replace(Manner::Waits);
    }
    let node = world.start(world.config());
    eventually("applied", || node.applied_lsn() == 20).await;
    eventually("asked for", || !world.owners[0].asked().is_empty()).await;
    assert!(!node.started.service.is_ready());
    world.log.push(Fact::Closed {
        range: 1,
        x: latest(&world),
        after: 20,
    });
    eventually("ready", || node.started.service.is_ready()).await;
}

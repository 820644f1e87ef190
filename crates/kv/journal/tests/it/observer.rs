//! The commit observer, which lets an idle cluster rest.

use std::time::Duration;

use meridian_journal::files::MemoryFiles;
use meridian_rpc::commit_observer::observe;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::support::*;

/// A journal node, and an observer that has found it idle.
async fn at_rest(world: &World, files: &MemoryFiles) -> (Node, watch::Receiver<bool>) {
    let node = world.start("j1", files).await;
    let (sender, mut is_active) = watch::channel(true);
    let network = world.env("sql").network;
    tokio::spawn(async move { observe(&network, vec!["j1".into()], &sender).await });
    is_active.wait_for(|is_active| !is_active).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    (node, is_active)
}

async fn stop(world: &World, node: Node) {
    world.local.remove(&"j1".into());
    node.stop().await;
}

async fn wakes_within(is_active: &mut watch::Receiver<bool>, seconds: u64) -> bool {
    let waking = timeout(Duration::from_secs(seconds), is_active.changed());
    waking.await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn only_a_lasting_silence_of_a_journal_node_counts_as_activity() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (mut node, mut is_active) = at_rest(&world, &files).await;
    for _ in 0..3 {
        stop(&world, node).await;
        assert!(!wakes_within(&mut is_active, 6).await);
        node = world.start("j1", &files).await;
        assert!(!wakes_within(&mut is_active, 2).await);
    }
    stop(&world, node).await;
    assert!(wakes_within(&mut is_active, 12).await);
}

#[tokio::test(start_paused = true)]
async fn a_commit_during_a_silence_is_noticed_when_that_ends() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (node, mut is_active) = at_rest(&world, &files).await;
    stop(&world, node).await;
    // The observer cannot reach the nodes of another world.
    let apart = World::default();
    let node = apart.start("j1", &files).await;
    let mut link = Link::open(apart.client("j1"), "a1").await;
    let entries = vec![opened(1, 1), commit(1, 2, b"row")];
    assert_eq!(link.append(append(1, (0, 0), entries, 0)).await, matched(1, 2));
    stop(&apart, node).await;
    assert!(!wakes_within(&mut is_active, 3).await);

    let _node = world.start("j1", &files).await;
    assert!(wakes_within(&mut is_active, 1).await);
}

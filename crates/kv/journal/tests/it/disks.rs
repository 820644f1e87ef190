//! When replaced disks and older copies of disks may count.

use std::sync::Arc;

use meridian_journal::{Config, StartError, disk};
use meridian_rpc::internal::{FenceRequest, FenceResponse, StateRequest, StreamLsn};

use crate::support::*;

const SUCCESSOR: u64 = 4;

fn source(lsn: u64) -> Vec<StreamLsn> {
    vec![StreamLsn { stream: STREAM, lsn }]
}

async fn fence_successor(world: &World, epoch: u64, sources: Vec<StreamLsn>) -> FenceResponse {
    let request = FenceRequest {
        stream: SUCCESSOR,
        epoch,
        owner: "a1".to_owned(),
        sources,
        ..FenceRequest::default()
    };
    world.client("j1").fence(request).await.unwrap().into_inner()
}

async fn is_rejoining(world: &World, sources: Vec<StreamLsn>) -> bool {
    let request = StateRequest {
        streams: vec![SUCCESSOR],
        sources,
    };
    let answer = world.client("j1").state(request).await.unwrap().into_inner();
    answer.rejoining && answer.streams[0].rejoining
}

/// A node whose disk replaced a lost one. An owner of epoch 3 has rebuilt the first stream, with
/// entries 4 and 5 of its own.
async fn rebuilt(world: &World) -> (meridian_journal::files::MemoryFiles, Node) {
    let files = registered("j1", 1);
    let identity = meridian_journal::DiskIdentity {
        rejoining: true,
        ..identity("j1", 9)
    };
    disk::replace_in(&files, &identity).unwrap();
    let node = world.start("j1", &files).await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    let entries = vec![
        opened(1, 1),
        commit(1, 2, b"x"),
        commit(1, 3, b"x"),
        opened(3, 4),
        commit(3, 5, b"x"),
    ];
    let mut append = append(3, (0, 0), entries, 0);
    append.rejoin_disk_id = disk_id(9).to_bytes();
    assert_eq!(link.append(append).await, matched(3, 5));
    (files, node)
}

#[tokio::test(start_paused = true)]
async fn a_replaced_disk_votes_at_once_only_on_streams_that_began_later() {
    let world = World::default();
    let (files, node) = rebuilt(&world).await;
    for sources in [
        Vec::new(),
        source(3),
        [source(3), vec![StreamLsn { stream: 2, lsn: 9 }]].concat(),
    ] {
        assert!(is_rejoining(&world, sources.clone()).await);
        assert!(fence_successor(&world, 1, sources).await.rejoining);
    }
    assert!(!is_rejoining(&world, source(4)).await);
    let fenced = fence_successor(&world, 1, source(4)).await;
    assert_eq!((fenced.rejoining, fenced.refused_by_epoch), (false, 0));
    node.stop().await;
    // The promise and the fact that the stream counts survive a restart.
    let world = World::default();
    let _node = world.start("j1", &files).await;
    assert!(!is_rejoining(&world, Vec::new()).await);
    assert_eq!(fence_successor(&world, 1, Vec::new()).await.refused_by_epoch, 1);
}

#[tokio::test(start_paused = true)]
async fn a_replaced_disk_remembers_its_rebuilt_streams_after_a_restart() {
    let world = World::default();
    let (files, node) = rebuilt(&world).await;
    node.stop().await;
    let world = World::default();
    let _node = world.start("j1", &files).await;
    assert!(is_rejoining(&world, source(3)).await);
    assert!(!is_rejoining(&world, source(4)).await);
}

/// A node on a copy of its disk, made before the node acknowledged entry 3 in epoch 1.
async fn on_older_copy() -> (World, meridian_journal::files::MemoryFiles) {
    let (world, files) = (World::default(), registered("j1", 1));
    let node = world.start("j1", &files).await;
    world.fence("j1", 1, "a1").await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    assert_eq!(
        link.append(append(1, (0, 0), vec![opened(1, 1), commit(1, 2, b"x")], 2))
            .await,
        matched(1, 2)
    );
    let copy = files.after_power_loss(|| false);
    assert_eq!(
        link.append(append(1, (1, 2), vec![commit(1, 3, b"x")], 3)).await,
        matched(1, 3)
    );
    node.stop().await;
    (World::default(), copy)
}

async fn is_refused_until_replaced(files: &meridian_journal::files::MemoryFiles) {
    let again = World::default()
        .try_start(small_config(), "j1", Arc::new(files.clone()))
        .await;
    assert!(
        matches!(again, Err(StartError::Outdated { .. })),
        "{:?}",
        again.err()
    );
    let config = Config {
        replace_lost_disk: true,
        ..small_config()
    };
    let world = World::default();
    let _node = world
        .try_start(config, "j1", Arc::new(files.clone()))
        .await
        .unwrap();
    assert!(world.fence("j1", 5, "a1").await.rejoining);
}

#[tokio::test(start_paused = true)]
async fn an_owner_detects_an_older_copy_of_a_disk() {
    let (world, files) = on_older_copy().await;
    let node = world.start("j1", &files).await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    link.send(vec![append(1, (1, 3), vec![commit(1, 4, b"x")], 3)], Vec::new())
        .await;
    assert!(link.replies().await.is_err());
    let stopped = node.started.stopped.await.unwrap().unwrap_err().to_string();
    assert!(
        stopped.contains("acknowledged stream s1 up to entry 3"),
        "{stopped}"
    );
    is_refused_until_replaced(&files).await;
}

#[tokio::test(start_paused = true)]
async fn a_fence_detects_an_older_copy_of_a_disk() {
    let (world, files) = on_older_copy().await;
    let node = world.start("j1", &files).await;
    let fence = |epoch, lsn| FenceRequest {
        stream: STREAM,
        epoch,
        owner: "a2".to_owned(),
        acknowledged: Some(position(1, lsn)),
        ..FenceRequest::default()
    };
    assert_eq!(
        world
            .client("j1")
            .fence(fence(2, 2))
            .await
            .unwrap()
            .into_inner()
            .refused_by_epoch,
        0
    );
    // It has promised a higher epoch since, so entries of the older epoch may have been replaced.
    assert_eq!(
        world
            .client("j1")
            .fence(fence(3, 3))
            .await
            .unwrap()
            .into_inner()
            .refused_by_epoch,
        0
    );
    node.stop().await;
    let (world, other) = on_older_copy().await;
    let node = world.start("j1", &other).await;
    assert!(world.client("j1").fence(fence(2, 3)).await.is_err());
    assert!(node.started.stopped.await.unwrap().is_err());
    is_refused_until_replaced(&other).await;
}

#[tokio::test(start_paused = true)]
async fn a_fence_detects_a_copy_of_a_replaced_disk_from_before_the_stream() {
    let world = World::default();
    let (files, node) = rebuilt(&world).await;
    let fence = |sources| FenceRequest {
        stream: SUCCESSOR,
        epoch: 2,
        owner: "a2".to_owned(),
        sources,
        acknowledged: Some(position(1, 2)),
    };
    // In a stream that is older than this disk, the lost disk may have acknowledged the entries.
    let answer = world.client("j1").fence(fence(source(3))).await.unwrap();
    assert!(answer.into_inner().rejoining);
    assert!(world.client("j1").fence(fence(source(4))).await.is_err());
    assert!(node.started.stopped.await.unwrap().is_err());
    is_refused_until_replaced(&files).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_remembers_the_highest_acknowledgements_of_an_epoch() {
    let (world, files) = on_older_copy().await;
    let _node = world.start("j1", &files).await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    for (epoch, reported, remembered) in [(1, 2, 2), (1, 0, 2), (2, 0, 0)] {
        link.send(vec![append(epoch, (1, 2), Vec::new(), reported)], Vec::new())
            .await;
        assert!(link.replies().await.is_ok());
        let request = StateRequest {
            streams: vec![STREAM],
            sources: Vec::new(),
        };
        let state = world.client("j1").state(request).await.unwrap().into_inner();
        let lsns = state.streams[0].acked.iter().map(|acked| acked.lsn);
        assert_eq!(lsns.max(), Some(remembered));
    }
}

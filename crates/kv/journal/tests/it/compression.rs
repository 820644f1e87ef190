//! Large entries are compressed on the disk, and no reader notices.

use std::sync::Arc;
use std::time::Duration;

use meridian_journal::files::MemoryFiles;
use meridian_journal::wal::BASE_FILE;
use meridian_journal::{Config, kept};
use meridian_rpc::internal::commit_log_client::CommitLogClient;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{CheckpointedRequest, CommittedPosition, Entry, ReadRequest, SlotHoldRequest};
use meridian_types::ClusterVersion;

use crate::support::*;

const PAYLOAD_BYTES: usize = 10_000;
/// Enough for segments that a start knows only by their indexes.
const ENTRIES: u64 = 200;

async fn start(version: ClusterVersion, files: &MemoryFiles) -> (World, Node) {
    let mut world = World::default();
    world.sql.version = Some(version);
    let config = Config {
        segment_bytes: 4 << 10,
        tail_bytes: 0,
        batch_bytes: 2 * PAYLOAD_BYTES,
        trim_min_age_ms: 400,
        storage_nodes: vec!["s1".into()],
        ..small_config()
    };
    let node = world.try_start(config, "j1", Arc::new(files.clone())).await;
    (world, node.unwrap())
}

/// Old commits between two leases.
fn log() -> Vec<Entry> {
    let entry = |lsn: u64| match lsn {
        1 => opened(1, lsn),
        ENTRIES => Entry {
            kind: Kind::Lease.into(),
            ..opened(1, lsn)
        },
        _ => Entry {
            timestamp: NOW / 2 + lsn,
            ..commit(1, lsn, &lsn.to_le_bytes().repeat(PAYLOAD_BYTES / 8))
        },
    };
    (1..=ENTRIES).map(entry).collect()
}

async fn filled(version: ClusterVersion) -> MemoryFiles {
    let files = registered("j1", 1);
    let (world, node) = start(version, &files).await;
    fill(&world).await;
    node.stop().await;
    files.after_power_loss(|| false)
}

async fn fill(world: &World) {
    let mut link = Link::open(world.client("j1"), "a1").await;
    let mut prev = (0, 0);
    for part in log().chunks(5) {
        let last = part.last().unwrap().lsn;
        assert_eq!(
            link.append(append(1, prev, part.to_vec(), last)).await,
            matched(1, last)
        );
        prev = (1, last);
    }
}

#[tokio::test(start_paused = true)]
async fn compression_waits_for_the_cluster_version() {
    let payloads = (ENTRIES - 2) * PAYLOAD_BYTES as u64;
    assert!(filled(ClusterVersion::ONLINE_CHANGES).await.used_bytes() > payloads);
    assert!(filled(ClusterVersion::LARGE_DATA).await.used_bytes() < payloads / 10);
}

#[tokio::test(start_paused = true)]
async fn expanded_entries_keep_to_the_size_of_a_batch_after_a_restart() {
    let files = filled(ClusterVersion::LARGE_DATA).await;
    let mut commits = Vec::new();
    kept::read_log(Arc::new(files.clone()), |commit| commits.extend(commit.entry)).unwrap();
    assert!(
        log()
            .into_iter()
            .filter(|entry| entry.kind() == Kind::Commit)
            .eq(commits)
    );

    let (world, _node) = start(ClusterVersion::FIRST, &files).await;
    let request = ReadRequest {
        stream: STREAM,
        ..ReadRequest::default()
    };
    let mut batches = world.client("j1").read(request).await.unwrap().into_inner();
    let mut entries = Vec::new();
    while let Some(batch) = batches.message().await.unwrap() {
        assert!(batch.entries.len() <= 3);
        entries.extend(batch.entries);
    }
    assert_eq!(entries, log());
}

#[tokio::test(start_paused = true)]
async fn a_trimming_copies_entries_without_expanding_them() {
    let files = registered("j1", 1);
    let (world, node) = start(ClusterVersion::LARGE_DATA, &files).await;
    fill(&world).await;
    let request = CheckpointedRequest {
        node: "s1".to_owned(),
        positions: vec![CommittedPosition {
            stream: STREAM,
            position: Some(position(1, ENTRIES)),
        }],
        ..CheckpointedRequest::default()
    };
    world.client("j1").checkpointed(request).await.unwrap();
    let no_slots = SlotHoldRequest {
        snapshot: NOW,
        ..SlotHoldRequest::default()
    };
    let mut client = CommitLogClient::new(world.env("q1").network.transport(&"j1".into()));
    client.hold_for_slots(no_slots).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(files.content(BASE_FILE).unwrap().len() < PAYLOAD_BYTES);
    node.stop().await;
    let (world, _node) = start(ClusterVersion::LARGE_DATA, &files.after_power_loss(|| false)).await;
    let entries = world.read_all("j1").await;
    assert!(entries.len() >= 2 && log().ends_with(&entries));
}

//! What a peer is sent of a checkpoint.

use std::time::Duration;

use futures::TryStreamExt;
use meridian_rpc::internal::{CheckpointPart, CheckpointRequest, CopiedFile};
use tokio::time::{Instant, sleep};

use super::increments::{Node, key};
use super::model::config;
use super::*;
use crate::checkpoint::directory::part_name;
use crate::checkpoint::{Merged, serve};
use crate::config::Config;
use crate::test_node::TestNode;

fn request(keys: &KeyRange) -> CheckpointRequest {
    let (start, end) = meridian_rpc::convert::range_to_bytes(keys.clone());
    CheckpointRequest {
        start,
        end,
        ..CheckpointRequest::default()
    }
}

async fn ask(node: &Node, request: CheckpointRequest) -> Result<Vec<CheckpointPart>, tonic::Status> {
    serve(&node.node.shared, request)?.try_collect().await
}

/// The directory that these messages make.
fn files_of(messages: &[CheckpointPart]) -> MemoryFiles {
    let files = MemoryFiles::new();
    for message in messages {
        let name = match message.id == messages[0].id {
            true => CHECKPOINT.to_owned(),
            false => part_name(message.id[..].try_into().unwrap()),
        };
        let file = files.open(&name).or_else(|_| files.create(&name)).unwrap();
        file.write_all_at(message.offset, std::slice::from_ref(&message.data))
            .unwrap();
    }
    files
}

fn content(node: &TestNode, keys: &KeyRange) -> (Vec<VersionWrite>, Vec<RangeDeletion>) {
    let parts = &node.shared.checkpoints.verified().unwrap().parts;
    let mut versions = Merged::open(parts)
        .ok()
        .unwrap()
        .step(usize::MAX, usize::MAX)
        .ok()
        .unwrap();
    versions.retain(|version| keys.contains(&version.key.0));
    (versions, Merged::deletions(parts, keys))
}

#[tokio::test(start_paused = true)]
async fn a_peer_gets_all_of_its_keys_and_no_others() {
    let node = Node::with_base(
        12,
        Config {
            checkpoint_chunk: 4,
            ..config()
        },
    )
    .await;
    for round in 0..2 {
        for (start, end) in (0..13).flat_map(|start| (start + 1..14).map(move |end| (start, end))) {
            let keys = KeyRange::new(key(start), key(end));
            let files = files_of(&ask(&node, request(&keys)).await.unwrap());
            let config = Config {
                keys: keys.clone(),
                ..config()
            };
            let peer = TestNode::restored_from(&files, config).await;
            assert_eq!(
                content(&peer, &KeyRange::all()),
                content(&node.node, &keys),
                "round {round}"
            );
        }
        // The versions of one key span frames.
        (0..6).for_each(|_| node.write(5..7, true));
        node.delete(3..9);
        node.checkpoint().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_continues_with_a_later_manifest_and_keeps_its_pace() {
    let config = Config {
        checkpoint_copy_bytes_per_s: 100_000,
        ..config()
    };
    let node = Node::with_base(6_000, config).await;
    node.write(0..10, true);
    node.checkpoint().await;
    let keys = KeyRange::new(key(5), key(5_000));
    let began = Instant::now();
    let first = ask(&node, request(&keys)).await.unwrap();
    let bytes: usize = first.iter().map(|message| message.data.len()).sum();
    assert_eq!((bytes / 100_000, began.elapsed().as_secs()), (6, 6));
    node.write(0..10, true);
    node.checkpoint().await;
    let copied = vec![CopiedFile {
        id: first[1].id.clone(),
        bytes: 300_000,
    }];
    let mut rest = ask(
        &node,
        CheckpointRequest {
            copied,
            ..request(&keys)
        },
    )
    .await
    .unwrap();
    assert_ne!(rest[0].id, first[0].id);
    assert_eq!((&rest[1].id, rest[1].offset), (&first[1].id, 300_000));
    rest.extend_from_slice(&first[1..3]);
    let peer = TestNode::restored_from(
        &files_of(&rest),
        Config {
            keys: keys.clone(),
            ..model::config()
        },
    )
    .await;
    assert!(content(&peer, &KeyRange::all()) == content(&node.node, &keys));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_frame_is_not_sent_and_the_checkpoint_is_replaced() {
    let node = Node::with_base(100, config()).await;
    let mut bytes = node.files.content(CHECKPOINT).unwrap();
    bytes[5_000] ^= 1;
    node.files.set_content(CHECKPOINT, bytes);
    assert!(ask(&node, request(&KeyRange::all())).await.is_err());
    sleep(Duration::from_secs(1)).await;
    let files = files_of(&ask(&node, request(&KeyRange::all())).await.unwrap());
    let peer = TestNode::restored_from(&files, config()).await;
    assert_eq!(content(&peer, &KeyRange::all()).0.len(), 100);
}

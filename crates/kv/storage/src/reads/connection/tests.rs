//! Which reads a connection fetches from the disk itself.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use futures::channel::mpsc::unbounded;
use meridian_files::MemoryFiles;
use meridian_rpc::internal::GetKeys;
use meridian_types::{RangeId, ReplicaId, Timestamp};
use tokio::runtime::Builder;

use super::*;
use crate::config::Config;
use crate::node::{Assignment, Slot};
use crate::store::MemoryStore;
use crate::test_node::TestNode;

const NOW: Timestamp = Timestamp(1_000_000_000_000);
const QUICK: Duration = Duration::from_micros(200);

/// A message with one read for each number: of so many keys. A read of none needs no disk.
fn message(reads: &[usize]) -> StorageReadBatch {
    let read = |count: &usize| StorageRead {
        at: NOW.0,
        read: Some(Read::Get(GetKeys {
            keys: vec!["k".into(); *count],
        })),
        ..StorageRead::default()
    };
    StorageReadBatch {
        reads: reads.iter().map(read).collect(),
    }
}

/// How many reads are answered while no thread is free. The messages of a burst arrive together.
fn answered_without_threads(lookup: Duration, bursts: &[&[&[usize]]]) -> usize {
    let mut builder = Builder::new_current_thread();
    let builder = builder.enable_time().start_paused(true).max_blocking_threads(1);
    let runtime = builder.build().unwrap();
    let _entered = runtime.enter();
    let (_occupies, occupied) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || occupied.recv());

    let store = Arc::new(MemoryStore::new());
    let shared = TestNode::at(NOW, Config::default(), store, &MemoryFiles::new()).shared;
    shared
        .closed
        .send_if_modified(|closed| closed.close(RangeId(1), NOW));
    shared.common.pace.assume(lookup);
    let (owners, common) = (shared.owners.clone(), shared.common.clone());
    let node = Node::new(
        "st1".into(),
        Config::default(),
        owners,
        common,
        shared.shutdown.clone(),
    );
    let slot = Slot {
        assignment: Assignment {
            keys: shared.config.keys.clone(),
            is_active: true,
            is_needed: true,
        },
        running: Some(shared),
        failure: None,
    };
    node.table
        .send_modify(|table| drop(table.slots.insert(ReplicaId::CONFIGURED, slot)));
    let ((requests, input), (out, mut replies)) = (unbounded(), mpsc::channel(16));
    let mut serving = pin!(Connection::new(Arc::new(node), out).run(input.boxed()));
    for burst in bursts {
        for reads in *burst {
            requests.unbounded_send(Ok(message(reads))).unwrap();
        }
        assert!(
            serving
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
    }
    let sent = std::iter::from_fn(|| replies.try_recv().ok());
    sent.map(|batch| batch.unwrap().replies.len()).sum()
}

#[test]
fn only_a_lone_key_on_a_quick_disk_is_fetched_without_a_thread() {
    let answered = |bursts| answered_without_threads(QUICK, bursts);
    assert_eq!(answered(&[&[&[1]], &[&[1]]]), 2, "one after the other");
    assert_eq!(answered(&[&[&[2]]]), 0, "two keys");
    assert_eq!(answered(&[&[&[1, 1]]]), 0, "two reads");
    assert_eq!(answered(&[&[&[1], &[1], &[1]]]), 0, "queued messages");
    assert_eq!(answered(&[&[&[2]], &[&[1]]]), 0, "another read is under way");
    assert_eq!(answered(&[&[&[0, 1]]]), 1, "an answer would be delayed");
    assert_eq!(answered_without_threads(10 * QUICK, &[&[&[1]]]), 0, "a slow disk");
}

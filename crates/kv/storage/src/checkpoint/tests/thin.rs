//! When the scheduler writes a thin checkpoint, and when that one counts. All times are the default
//! ones.

use std::time::Duration;

use meridian_clock::Clock;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::*;
use crate::checkpoint::{CheckpointScheduler, spawn};
use crate::config::{Config, Writer};
use crate::store::{AppliedBatch, MemoryStore};
use crate::test_node::TestNode;

const SECOND: Duration = Duration::from_secs(1);

/// A node that writes checkpoints, and overwrites the empty key once a second.
struct Busy {
    node: TestNode,
    files: MemoryFiles,
    lsn: u64,
    _scheduler: JoinSet<()>,
}

impl Busy {
    fn start(config: Config) -> Self {
        let config = Config {
            checkpoint_writer: Writer::Task,
            checkpoint_chunk: 100,
            ..config
        };
        let files = MemoryFiles::new();
        let node = TestNode::at(Timestamp(1 << 60), config, Arc::new(MemoryStore::new()), &files);
        let mut tasks = JoinSet::new();
        spawn(
            &mut tasks,
            CheckpointScheduler::new(node.shared.clone(), node.env.clone(), Vec::new()),
            tracing::Span::none(),
        );
        Self {
            node,
            files,
            lsn: 0,
            _scheduler: tasks,
        }
    }

    fn now(&self) -> Timestamp {
        self.node.clock.now().earliest
    }

    fn put(&mut self, key: &[u8]) {
        self.lsn += 1;
        let version = VersionWrite {
            key: key.into(),
            timestamp: self.now(),
            value: Some(self.lsn.to_string().into()),
        };
        let progress = Progress {
            position: Position::new(1, self.lsn),
            last_commit: self.now(),
        };
        let batch = AppliedBatch {
            versions: vec![version],
            progress: [(StreamId(1), progress)].into(),
            ..AppliedBatch::default()
        };
        self.node.shared.store.apply(&batch).unwrap();
        Figures::add(&self.node.shared.figures.versions_applied, 1);
    }

    async fn run_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.node.clock.set(self.now().saturating_add(SECOND));
            self.put(b"");
            sleep(SECOND).await;
        }
    }

    /// Runs until another checkpoint counts. Returns its versions, and its age in minutes.
    async fn next_checkpoint(&mut self) -> (u64, u64) {
        let before = self.node.shared.checkpoints.header();
        for _ in 0..1_200 {
            self.run_for(1).await;
            let found = self.node.shared.checkpoints.verified();
            if let Some(new) = found.filter(|found| Some(&found.header) != before.as_ref()) {
                let age = self.now().since(new.header.begun);
                return (new.sum(|counts| counts.versions), age.as_secs() / 60);
            }
        }
        panic!("no checkpoint within two intervals");
    }

    async fn with_waiting_checkpoint() -> Self {
        let mut busy = Self::start(Config::default());
        busy.next_checkpoint().await;
        busy.run_for(660).await;
        assert_eq!(busy.files.list().unwrap(), [CHECKPOINT, NEXT]);
        busy
    }

    async fn assert_next_is_full(&mut self) {
        let (versions, age) = self.next_checkpoint().await;
        assert!(
            versions + 1 >= self.lsn && age == 0,
            "{versions} after {age} minutes"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn later_checkpoints_of_a_busy_node_are_thin_and_count_after_the_retention() {
    let mut busy = Busy::start(Config::default());
    // More versions than the node applies in an interval, but of one key.
    for _ in 0..700 {
        busy.node.clock.advance(SECOND / 1_000);
        busy.put(b"");
    }
    busy.assert_next_is_full().await;
    let first = busy.node.shared.checkpoints.header().unwrap().begun;
    for number in 1..=3 {
        assert_eq!(busy.next_checkpoint().await, (1, 6));
        let (header, versions, footer) = read(&busy.files.content(CHECKPOINT).unwrap()).unwrap();
        assert_eq!(
            (footer.horizon, versions[0].timestamp),
            (header.begun, header.begun)
        );
        assert_eq!(header.begun.since(first).as_secs() / 60, 10 * number);
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoints_are_full_with_a_long_retention_or_a_mostly_unchanged_store() {
    for (retention_ms, other_keys) in [(460_000, 0), (360_000, 700_u32)] {
        let mut busy = Busy::start(Config {
            retention_ms,
            ..Config::default()
        });
        (0..other_keys).for_each(|key| busy.put(&key.to_be_bytes()));
        busy.assert_next_is_full().await;
        busy.assert_next_is_full().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_does_not_wait_for_a_thin_checkpoint() {
    let mut busy = Busy::with_waiting_checkpoint().await;
    let checkpoints = &busy.node.shared.checkpoints;
    let before = checkpoints.header();
    drop(timeout(SECOND, checkpoints.lock_for_restore()).await.unwrap());
    assert_eq!(checkpoints.header(), before);
    assert_eq!(busy.files.list().unwrap(), [CHECKPOINT]);
    timeout(SECOND * 61, busy.assert_next_is_full()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_back_does_not_stop_checkpoints() {
    let mut busy = Busy::with_waiting_checkpoint().await;
    busy.node.clock.set(busy.now().saturating_sub(SECOND * 86_400));
    busy.assert_next_is_full().await;
}

#[tokio::test(start_paused = true)]
async fn no_thin_checkpoint_counts_while_an_older_snapshot_is_pinned() {
    let mut busy = Busy::start(Config {
        pin_lease_ms: 3_600_000,
        ..Config::default()
    });
    busy.next_checkpoint().await;
    let pin = meridian_rpc::v1::PinRequest {
        at: busy.now().0,
        ..Default::default()
    };
    busy.run_for(660).await;
    assert_eq!(busy.files.list().unwrap(), [CHECKPOINT, NEXT]);
    let pins = &busy.node.shared.common.pins;
    pins.lock()
        .set(String::new(), pin, tokio::time::Instant::now())
        .unwrap();
    busy.assert_next_is_full().await;
    busy.assert_next_is_full().await;
}

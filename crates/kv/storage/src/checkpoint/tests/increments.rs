//! What increments and merges write, and what they leave after failures.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_clock::Clock;
use meridian_files::Fault;
use meridian_types::{ClusterVersion, Key};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::model::{Journal, START, TICK, config};
use super::*;
use crate::checkpoint::{CheckpointScheduler, spawn};
use crate::config::Config;
use crate::store::{AppliedBatch, MemoryStore};
use crate::test_node::TestNode;

const STREAM: StreamId = StreamId(1);
const INTERVAL: Duration = Duration::from_secs(600);

/// A node that writes checkpoints, with one stream.
pub(super) struct Node {
    pub node: TestNode,
    pub files: MemoryFiles,
    store: MemoryStore,
    journal: Journal,
    tasks: JoinSet<()>,
}

pub(super) fn key(number: u32) -> Key {
    format!("key-{number:012}").into()
}

impl Node {
    pub fn start(config: Config) -> Self {
        Self::on(
            START,
            config,
            MemoryFiles::new(),
            MemoryStore::new(),
            Journal::default(),
        )
    }

    fn on(now: Timestamp, config: Config, files: MemoryFiles, store: MemoryStore, journal: Journal) -> Self {
        let node = TestNode::at(now, config, Arc::new(store.clone()), &files);
        let (mut tasks, logs) = (JoinSet::new(), Arc::new(journal.clone()));
        spawn(
            &mut tasks,
            CheckpointScheduler::with_logs(node.shared.clone(), node.env.clone(), logs),
            tracing::Span::none(),
        );
        Self {
            node,
            files,
            store,
            journal,
            tasks,
        }
    }

    async fn restart(mut self, config: Config) -> Self {
        self.tasks.shutdown().await;
        let files = self.files.after_process_death();
        Self::on(self.tick(), config, files, self.store, self.journal)
    }

    fn tick(&self) -> Timestamp {
        self.node.clock.advance(TICK);
        self.node.clock.now().earliest
    }

    /// Commits values of 100 bytes, or tombstones.
    pub fn write(&self, keys: impl Iterator<Item = u32>, has_value: bool) {
        let timestamp = self.tick();
        let versions = keys.map(|number| VersionWrite {
            key: key(number),
            timestamp,
            value: has_value.then(|| format!("{:100}", timestamp.0).into()),
        });
        let batch = AppliedBatch {
            versions: versions.collect(),
            ..AppliedBatch::default()
        };
        self.node.apply(&self.journal.append(STREAM, timestamp, batch));
    }

    pub fn delete(&self, keys: Range<u32>) {
        let (timestamp, keys) = (self.tick(), KeyRange::new(key(keys.start), key(keys.end)));
        let batch = AppliedBatch {
            deletions: vec![RangeDeletion { timestamp, keys }],
            ..AppliedBatch::default()
        };
        self.node.apply(&self.journal.append(STREAM, timestamp, batch));
    }

    /// Lets all writes expire.
    fn expire(&self) {
        self.node.shared.raise_horizon(self.tick());
        self.node.close_through(self.tick());
    }

    /// Has a checkpoint written, and waits for the merges after it. Returns the bytes written.
    pub async fn checkpoint(&self) -> u64 {
        let before = self.written();
        self.node.shared.checkpoints.request();
        sleep(Duration::from_secs(10)).await;
        self.written() - before
    }

    fn written(&self) -> u64 {
        self.node
            .shared
            .figures
            .checkpoint_written_bytes
            .load(Ordering::Relaxed)
    }

    fn size(&self) -> u64 {
        self.node.shared.checkpoints.verified().unwrap().size()
    }

    /// The present values in a store that is restored from the checkpoint are the node's own.
    async fn assert_restores(&self, keys: Range<u32>) {
        let restored = TestNode::restored_from(&self.files, self.node.shared.config.clone()).await;
        assert_eq!(restored.shared.applied_of(STREAM).0, self.lsn());
        let value = |node: &TestNode, number| {
            let found = node.shared.store.newest(&key(number).0, Timestamp::MAX).unwrap();
            found.and_then(|version| version.value)
        };
        for number in keys {
            assert_eq!(
                value(&restored, number),
                value(&self.node, number),
                "key {number}"
            );
        }
    }

    fn lsn(&self) -> u64 {
        self.node.shared.applied_of(STREAM).0
    }

    /// A node with so many keys in its first checkpoint.
    pub async fn with_base(keys: u32, config: Config) -> Self {
        let node = Self::start(config);
        node.write(0..keys, true);
        node.checkpoint().await;
        assert_eq!(node.files.list().unwrap(), [CHECKPOINT]);
        node
    }
}

/// `KEYS=100000` measures larger stores; `--nocapture` shows the figures.
#[tokio::test(start_paused = true)]
async fn the_same_changes_cost_the_same_in_a_store_of_ten_times_the_size() {
    let small = std::env::var("KEYS").map_or(1_000, |keys| keys.parse().unwrap());
    let mut costs = BTreeSet::new();
    for keys in [small, 10 * small] {
        let node = Node::with_base(keys, config()).await;
        let whole = node.size();
        node.write((0..keys).step_by(keys as usize / (small as usize / 100)), true);
        let cost = node.checkpoint().await;
        println!(
            "{keys} keys, {} changed: {whole} bytes at first, then {cost}",
            small / 100
        );
        assert!(cost * 50 < whole);
        costs.insert(cost);
    }
    assert_eq!(costs.len(), 1, "{costs:?}");
}

#[tokio::test(start_paused = true)]
async fn merges_bound_the_files_their_size_and_their_own_cost() {
    let node = Node::with_base(
        2_000,
        Config {
            checkpoint_chunk: 50,
            ..config()
        },
    )
    .await;
    let (whole, mut written) = (node.size(), 0);
    // Overwrites all keys twice.
    for round in 0..200 {
        node.write((round % 100..2_000).step_by(100), true);
        node.expire();
        written += node.checkpoint().await;
        assert!(node.files.list().unwrap().len() <= 10);
        assert!(node.files.used_bytes() < whole * 8 / 5, "round {round}");
    }
    println!("{written} bytes written for {} bytes of changes", 2 * whole);
    assert!(written < 2 * whole * 8, "{written} for {whole}");
    node.assert_restores(0..2_000).await;
}

#[tokio::test(start_paused = true)]
async fn overwritten_versions_cause_a_merge_only_when_it_can_drop_them() {
    let node = Node::with_base(
        2_000,
        Config {
            checkpoint_chunk: 50,
            ..config()
        },
    )
    .await;
    let whole = node.size();
    node.write(0..1_500, true);
    assert!(node.checkpoint().await < whole);
    node.expire();
    node.checkpoint().await;
    assert!(node.size() < whole * 11 / 10, "{} for {whole}", node.size());
    node.assert_restores(0..2_000).await;
}

#[tokio::test(start_paused = true)]
async fn compressed_files_are_merged_for_their_waste_and_restored() {
    let config = Config {
        checkpoint_chunk: 50,
        known_version: ClusterVersion::LARGE_DATA,
        ..config()
    };
    let node = Node::with_base(12_000, config).await;
    let whole = node.size();
    assert!(whole < 12_000 * 40, "{whole}");
    node.write(0..12_000, true);
    node.delete(10..20);
    node.checkpoint().await;
    assert!(
        (whole * 3 / 2..whole * 3).contains(&node.size()),
        "{} for {whole}",
        node.size()
    );
    node.expire();
    node.checkpoint().await;
    assert!(node.size() < whole * 3 / 2, "{} for {whole}", node.size());
    node.assert_restores(0..100).await;
}

#[tokio::test(start_paused = true)]
async fn inserts_cause_no_complete_merge_until_they_are_deleted() {
    for is_range in [true, false] {
        let node = Node::with_base(
            2_000,
            Config {
                checkpoint_chunk: 50,
                ..config()
            },
        )
        .await;
        let whole = node.size();
        node.write(2_000..3_500, true);
        node.expire();
        assert!(node.checkpoint().await < whole);
        match is_range {
            true => node.delete(2_000..3_500),
            false => node.write(2_000..3_500, false),
        }
        node.expire();
        node.checkpoint().await;
        assert!(node.size() < whole * 11 / 10, "{} for {whole}", node.size());
        node.assert_restores(0..3_500).await;
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_keys_free_their_space_once_they_have_expired_and_are_closed() {
    for is_range in [true, false] {
        let node = Node::with_base(
            2_000,
            Config {
                checkpoint_chunk: 50,
                ..config()
            },
        )
        .await;
        let whole = node.size();
        match is_range {
            true => node.delete(100..1_900),
            false => node.write(100..1_900, false),
        }
        node.node.shared.raise_horizon(node.tick());
        node.checkpoint().await;
        assert!(node.size() > whole, "an older version can still arrive");
        node.expire();
        node.checkpoint().await;
        assert!(node.size() < whole / 9, "{} of {whole}", node.size());
        node.assert_restores(0..2_000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_the_missing_changes_come_from_the_journal() {
    let node = Node::with_base(1_000, config()).await;
    node.write(0..10, true);
    node.delete(20..30);
    let node = node.restart(config()).await;
    sleep(TICK).await;
    node.write(5..15, false);
    assert!(node.checkpoint().await < node.size() / 20);
    assert_eq!(node.journal.reads(), 1);
    node.assert_restores(0..40).await;
}

#[tokio::test(start_paused = true)]
async fn without_the_journal_the_store_is_copied_in_the_end() {
    let node = Node::with_base(1_000, config()).await;
    node.write(0..10, true);
    let node = node.restart(config()).await;
    node.journal.set_down(true);
    assert_eq!(node.checkpoint().await, 0);
    sleep(INTERVAL / 10).await;
    assert_eq!(node.files.list().unwrap(), [CHECKPOINT]);
    node.assert_restores(0..40).await;
}

#[tokio::test(start_paused = true)]
async fn many_changes_are_written_early_and_too_many_are_read_again() {
    let node = Node::with_base(
        1_000,
        Config {
            checkpoint_chunk: 4,
            ..config()
        },
    )
    .await;
    node.write(1_000..1_300, true);
    sleep(INTERVAL / 100).await;
    node.assert_restores(990..1_300).await;
    assert_eq!(node.journal.reads(), 0);
    // Nine increments, before the writer gets its turn.
    node.node.shared.checkpoints.changes.filled.notify_one();
    (0..9).for_each(|_| node.write(0..270, true));
    node.checkpoint().await;
    assert!(node.journal.reads() > 0);
    node.assert_restores(0..300).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_of_hot_keys_gets_thin_checkpoints_and_increments_when_it_cools() {
    let node = Node::with_base(
        100,
        Config {
            checkpoint_chunk: 4,
            ..config()
        },
    )
    .await;
    let whole = node.size();
    let mut written = Vec::new();
    for seconds in 0..3_000 {
        node.node.clock.advance(Duration::from_secs(1));
        node.write(0..10, true);
        sleep(Duration::from_secs(1)).await;
        written.extend((seconds % 600 == 0).then(|| node.written()));
    }
    assert!(written[4] - written[3] < 2 * whole, "{written:?}");
    assert_eq!(node.files.list().unwrap()[0], CHECKPOINT);
    for _ in 0..4 {
        node.write(0..1, true);
        node.node.clock.advance(INTERVAL);
        sleep(INTERVAL).await;
    }
    assert_eq!(
        node.node.shared.checkpoints.header().unwrap().content,
        Content::Manifest
    );
    node.checkpoint().await;
    node.assert_restores(0..100).await;
}

#[tokio::test(start_paused = true)]
async fn before_the_version_is_raised_checkpoints_are_whole_and_then_become_bases() {
    let old = Config {
        known_version: ClusterVersion::STORED_MEMBERS,
        ..config()
    };
    let node = Node::with_base(1_000, old).await;
    node.write(0..10, true);
    assert_eq!(node.checkpoint().await, node.size());
    let base = node.files.content(CHECKPOINT).unwrap();
    assert_eq!(base[17..21], [0, 0, 0, 1]);
    let node = node.restart(config()).await;
    node.write(0..10, true);
    node.checkpoint().await;
    let names = node.files.list().unwrap();
    assert_eq!((names.len(), node.files.content(&names[1])), (3, Some(base)));
    // Older programs know formats 1 and 2, and leave a directory with another one alone.
    assert_eq!(node.files.content(CHECKPOINT).unwrap()[17..21], [0, 0, 0, 4]);
    node.assert_restores(0..20).await;
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_at_any_sync_of_increments_and_merges_loses_nothing_that_counted() {
    let mut found = BTreeSet::new();
    for syncs in 0..40 {
        let node = Node::with_base(
            40,
            Config {
                checkpoint_chunk: 4,
                ..config()
            },
        )
        .await;
        node.files.set_fault(Fault {
            fail_sync_after: Some(syncs),
            ..Fault::default()
        });
        for _ in 0..5 {
            node.write(0..8, true);
            node.expire();
            node.checkpoint().await;
        }
        let counted = node.node.shared.checkpoints.header().unwrap().progress[&STREAM];
        for survives in [true, false] {
            let files = node.files.after_power_loss(|| survives);
            let restored = TestNode::restored_from(&files, config()).await;
            let held = restored.shared.store.progress().unwrap()[&STREAM];
            assert!(held.position >= counted.position, "sync {syncs}");
            let newest = |number| {
                restored
                    .shared
                    .store
                    .newest(&key(number).0, Timestamp::MAX)
                    .unwrap()
            };
            assert_eq!(newest(0).unwrap().timestamp, held.last_commit);
            assert!(newest(39).is_some());
            let checkpoints = &restored.shared.checkpoints;
            let files = checkpoints.files.list().unwrap().len();
            assert!(
                files <= checkpoints.verified().unwrap().parts.len() + 1,
                "no file is left over"
            );
            found.insert(held.position.lsn.0);
        }
    }
    assert_eq!(found, (1..=6).collect());
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_delays_an_increment() {
    let node = Node::with_base(1_000, config()).await;
    node.write(0..100, true);
    node.files.set_fault(Fault {
        capacity_bytes: Some(node.files.used_bytes() + 1_000),
        ..Fault::default()
    });
    assert_eq!(node.checkpoint().await, 0);
    assert_eq!(node.files.list().unwrap(), [CHECKPOINT]);
    assert_eq!(
        node.node
            .shared
            .figures
            .checkpoint_failing
            .load(Ordering::Relaxed),
        1
    );
    node.files.set_fault(Fault::default());
    assert!(node.checkpoint().await < node.size() / 5);
    node.assert_restores(0..200).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_part_is_found_and_replaced_from_the_store() {
    for is_merged in [true, false] {
        let node = Node::with_base(
            1_000,
            Config {
                checkpoint_chunk: 50,
                ..config()
            },
        )
        .await;
        node.write(0..10, true);
        node.checkpoint().await;
        let base = node.files.list().unwrap().remove(1);
        let mut bytes = node.files.content(&base).unwrap();
        bytes[50_000] ^= 1;
        node.files.set_content(&base, bytes);
        let restored = TestNode::restored_from(&node.files, config()).await;
        assert!(restored.shared.checkpoints.verified().is_none());
        if is_merged {
            // If all of the increment expired, the replacement would be merged too.
            node.write(0..1, true);
            node.expire();
            node.write(1..900, true);
            node.checkpoint().await;
        } else {
            sleep(INTERVAL * 145).await;
        }
        assert_eq!(node.files.list().unwrap(), [CHECKPOINT]);
        node.assert_restores(0..1_000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_without_one_of_its_parts_does_not_count() {
    let node = Node::with_base(100, config()).await;
    node.write(0..10, true);
    node.checkpoint().await;
    let names = node.files.list().unwrap();
    let (missing, alone) = (node.files.after_process_death(), node.files.after_process_death());
    missing.remove(&names[2]).unwrap();
    alone.rename(&names[2], CHECKPOINT).unwrap();
    for files in [missing, alone] {
        let restored = TestNode::restored_from(&files, config()).await;
        let checkpoints = &restored.shared.checkpoints;
        assert!(checkpoints.verified().is_none());
        assert!(
            checkpoints.files.list().unwrap().contains(&names[1]),
            "the rest stays"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_kept_checkpoint_is_one_file() {
    for known_version in [ClusterVersion::ELASTIC, ClusterVersion::LARGE_DATA] {
        let config = Config {
            known_version,
            checkpoint_chunk: 50,
            ..config()
        };
        let node = Node::with_base(100, config).await;
        node.write(0..10, false);
        node.delete(50..60);
        node.checkpoint().await;
        let (checkpoints, figures) = (&node.node.shared.checkpoints, &node.node.shared.figures);
        let size = node.size();
        checkpoints.keep(&checkpoints.verified().unwrap()).await.unwrap();
        let names = node.files.list().unwrap();
        assert!(names.len() == 1 && names[0].starts_with("kept-"), "{names:?}");
        assert!(checkpoints.take_back(&names[0], figures).await.unwrap().is_some());
        let kept = node.files.content(CHECKPOINT).unwrap().len() as u64;
        assert!(kept < size * 2, "{kept} for {size}");
        node.assert_restores(0..100).await;
    }
}

/// Files that were written by release 0.1.13, and must be readable for ever.
#[tokio::test(start_paused = true)]
async fn the_fixture_of_a_manifest_and_its_parts_is_restored() {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/checkpoint-4");
    let node = Node::with_base(6, config()).await;
    node.write(0..2, false);
    node.delete(4..5);
    node.write(1..3, true);
    node.checkpoint().await;
    if let Ok(to) = std::env::var("RECORD") {
        for name in node.files.list().unwrap() {
            std::fs::write(format!("{to}/{name}"), node.files.content(&name).unwrap()).unwrap();
        }
    }
    let (files, mut formats) = (MemoryFiles::new(), BTreeSet::new());
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let bytes = std::fs::read(entry.path()).unwrap();
        formats.insert(bytes[20]);
        let file = files.create(entry.file_name().to_str().unwrap()).unwrap();
        file.write_all_at(0, &[bytes.into()]).unwrap();
    }
    assert_eq!(formats, [1, 3, 4].into());
    Node { files, ..node }.assert_restores(0..6).await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_keeps_the_sizes_that_the_reserve_needs() {
    let unsaved = |node: &Node| node.node.shared.checkpoints.changes.unsaved_bytes();
    let mut node = Node::start(config());
    let mut saved = 0;
    // The restarts find no checkpoint, a whole one, and one in parts.
    for keys in [0..100, 100..200, 200..300] {
        node.write(keys, true);
        let before = unsaved(&node);
        node = node.restart(config()).await;
        let shared = &node.node.shared;
        assert!(shared.checkpoints.verified().is_none());
        assert_eq!(shared.figures.checkpoint_bytes.load(Ordering::Relaxed), saved);
        assert!(
            unsaved(&node).abs_diff(before) < before / 3,
            "{} for {before}",
            unsaved(&node)
        );
        node.checkpoint().await;
        assert_eq!(unsaved(&node), 0);
        saved = node.size();
    }
}

#[tokio::test(start_paused = true)]
async fn a_load_is_saved_without_pauses_and_merged_afterwards() {
    const KEYS: u32 = 35_000;
    let node = Node::with_base(10, config()).await;
    let checkpoints = &node.node.shared.checkpoints;
    let parts = || checkpoints.verified().unwrap().parts.len();
    for round in 1..=4 {
        node.write(round * KEYS..(round + 1) * KEYS, true);
        checkpoints.request();
        // Less than a pause for each frame.
        sleep(Duration::from_millis(30)).await;
        assert_eq!(parts(), 1 + round as usize);
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(parts(), 2, "parts of this size are not spared");
}

//! A node with all its background work, under crashes and faults of its disk. At any moment, what a
//! power loss leaves of its checkpoint must restore every snapshot within the retention.
//!
//! Three streams write the same keys and are applied at different speeds, so versions arrive out of
//! order. The journal is trimmed up to every checkpoint that has counted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use meridian_clock::Clock;
use meridian_files::{Fault, MemoryFiles};
use meridian_protocol::deletions::RangeDeletion;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{self, Entry, ReadRequest, ReadResponse, WriteSet};
use meridian_rpc::write_set;
use meridian_types::{
    ClusterVersion, Key, KeyRange, NodeName, Position, RangeId, RangeMap, StreamId, Timestamp,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;

use crate::checkpoint::replay::{Answers, Logs};
use crate::checkpoint::{CheckpointScheduler, spawn};
use crate::config::{Config, Writer};
use crate::history::JournalHistory;
use crate::restore::StoreRestorer;
use crate::retention::Retention;
use crate::shared::Figures;
use crate::store::{AppliedBatch, MemoryStore, Progress, VersionWrite};
use crate::test_node::TestNode;

pub(super) const START: Timestamp = Timestamp(1 << 50);
pub(super) const TICK: Duration = Duration::from_millis(1);
const STREAMS: [StreamId; 3] = [StreamId(1), StreamId(2), StreamId(3)];
const KEYS: u8 = 40;

/// All entries that were ever committed. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Journal(Arc<Mutex<Streams>>);

#[derive(Default)]
struct Streams {
    /// Each entry as the store gets it.
    entries: BTreeMap<StreamId, Vec<AppliedBatch>>,
    trimmed: BTreeMap<StreamId, Progress>,
    reads: usize,
    is_down: bool,
}

impl Journal {
    /// Appends a commit, or a lease if it writes nothing.
    pub fn append(&self, stream: StreamId, at: Timestamp, mut batch: AppliedBatch) -> AppliedBatch {
        let mut streams = self.0.lock();
        let entries = streams.entries.entry(stream).or_default();
        let mut progress = entries
            .last()
            .map(|last| last.progress[&stream])
            .unwrap_or_default();
        progress.position = Position::new(1, entries.len() as u64 + 1);
        if !batch.is_empty() {
            progress.last_commit = at;
        }
        batch.progress.insert(stream, progress);
        entries.push(batch.clone());
        batch
    }

    /// The entries after a position.
    fn after(&self, stream: StreamId, lsn: u64, limit: usize) -> Vec<AppliedBatch> {
        let streams = self.0.lock();
        let entries = streams.entries.get(&stream).into_iter().flatten();
        entries
            .skip(usize::try_from(lsn).unwrap())
            .take(limit)
            .cloned()
            .collect()
    }

    pub fn reads(&self) -> usize {
        self.0.lock().reads
    }

    pub fn set_down(&self, is_down: bool) {
        self.0.lock().is_down = is_down;
    }
}

fn timestamp_of(batch: &AppliedBatch) -> Option<Timestamp> {
    let written = batch.versions.iter().map(|write| write.timestamp);
    written
        .chain(batch.deletions.iter().map(|deletion| deletion.timestamp))
        .next()
}

fn entry(stream: StreamId, batch: &AppliedBatch) -> Entry {
    let Position { epoch, lsn } = batch.progress[&stream].position;
    let writes = batch.versions.iter().map(|write| internal::WriteRecord {
        key: write.key.0.clone(),
        value: write.value.clone(),
    });
    let set = WriteSet {
        writes: writes.collect(),
        deleted: batch
            .deletions
            .iter()
            .map(|deletion| deletion.keys.clone().into())
            .collect(),
    };
    let commit = timestamp_of(batch);
    Entry {
        epoch: epoch.0,
        lsn: lsn.0,
        kind: commit.map_or(Kind::Lease, |_| Kind::Commit) as i32,
        timestamp: commit.unwrap_or(Timestamp::MAX).0,
        payload: write_set::encode(&set),
        ..Entry::default()
    }
}

impl Logs for Journal {
    fn holders(&self, _: &RangeMap, _: StreamId) -> Vec<NodeName> {
        vec!["j1".into()]
    }

    fn read(&self, _: &NodeName, request: ReadRequest) -> BoxFuture<'static, Result<Answers, Status>> {
        let mut streams = self.0.lock();
        streams.reads += 1;
        if streams.is_down {
            return async { Err(Status::unavailable("down")) }.boxed();
        }
        let (stream, to) = (StreamId(request.stream), request.to.unwrap().lsn);
        let base = streams.trimmed.get(&stream).copied();
        let all = streams.entries[&stream].iter().map(|batch| entry(stream, batch));
        let mut entries: Vec<_> = all.filter(|entry| entry.lsn <= to).collect();
        let is_earlier =
            |entry: &Entry| entry.kind == Kind::Commit as i32 && entry.timestamp < request.from_timestamp;
        entries.drain(..entries.iter().rposition(is_earlier).map_or(0, |index| index + 1));
        entries.retain(|entry| base.is_none_or(|base| entry.lsn > base.position.lsn.0));
        let mut base = base.map(|base| internal::LogBase {
            position: Some(base.position.into()),
            last_commit: base.last_commit.0,
            ..internal::LogBase::default()
        });
        let answers = entries.chunks(5).map(|entries| ReadResponse {
            entries: entries.to_vec(),
            base: base.take(),
        });
        let answers = futures::stream::iter(answers.collect::<Vec<_>>()).map(Ok).boxed();
        async { Ok(answers) }.boxed()
    }
}

/// A configuration for a cluster with increments.
pub(super) fn config() -> Config {
    Config {
        known_version: ClusterVersion::ELASTIC,
        checkpoint_writer: Writer::Task,
        pin_lease_ms: 1,
        ..Config::default()
    }
}

impl TestNode {
    /// Does what the applier does with a batch.
    pub(super) fn apply(&self, batch: &AppliedBatch) {
        self.shared.store.apply(batch).unwrap();
        self.shared
            .note_arrivals(batch.versions.iter().map(|write| write.timestamp));
        self.shared.checkpoints.changes.record(batch);
        for (stream, progress) in &batch.progress {
            self.shared.note_applied(*stream, progress.position.lsn);
        }
        Figures::add(&self.shared.figures.versions_applied, batch.versions.len() as u64);
    }

    pub(super) fn close_through(&self, at: Timestamp) {
        self.shared
            .closed
            .send_if_modified(|closed| closed.close(RangeId(1), at));
    }

    /// Restores the store if it is behind the checkpoint, whose verification must have begun.
    pub(super) async fn restore(&self) {
        let history = JournalHistory::new(self.env.network.clone(), vec![]);
        let restorer = StoreRestorer::new(self.shared.clone(), self.env.clone(), history);
        restorer.at_start().await.unwrap();
    }

    /// A node with an empty store, restored from a copy of these files.
    pub(super) async fn restored_from(files: &MemoryFiles, config: Config) -> Self {
        let node = Self::at(
            START,
            config,
            Arc::new(MemoryStore::new()),
            &files.after_process_death(),
        );
        node.shared
            .checkpoints
            .verify_existing(&node.shared.figures)
            .await;
        node.restore().await;
        node
    }
}

struct World {
    rng: StdRng,
    config: Config,
    journal: Journal,
    store: MemoryStore,
    files: MemoryFiles,
    node: TestNode,
    tasks: JoinSet<()>,
    /// The most parts that a checked checkpoint had.
    max_parts: usize,
}

impl World {
    async fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let config = Config {
            retention_ms: 12,
            sweep_interval_ms: 3,
            sweep_pause_ms: 1,
            checkpoint_interval_ms: *[6, 6, 10, 60].choose(&mut rng).unwrap(),
            checkpoint_chunk: *[2, 5, 20, 200].choose(&mut rng).unwrap(),
            ..config()
        };
        let (store, files) = (MemoryStore::new(), MemoryFiles::new());
        let mut world = Self {
            node: TestNode::at(START, config.clone(), Arc::new(store.clone()), &files),
            rng,
            config,
            journal: Journal::default(),
            store,
            files,
            tasks: JoinSet::new(),
            max_parts: 0,
        };
        world.start().await;
        world
    }

    fn now(&self) -> Timestamp {
        self.node.clock.now().earliest
    }

    async fn start(&mut self) {
        let (shared, env) = (&self.node.shared, &self.node.env);
        shared.figures.feed_connected.store(false, Ordering::Relaxed);
        let logs = Arc::new(self.journal.clone());
        spawn(
            &mut self.tasks,
            CheckpointScheduler::with_logs(shared.clone(), env.clone(), logs),
            tracing::Span::none(),
        );
        self.tasks.spawn(Retention::new(shared.clone()).run());
        self.node.restore().await;
        shared.figures.feed_connected.store(true, Ordering::Relaxed);
    }

    async fn crash(&mut self) {
        self.tasks.shutdown().await;
        self.trim();
        let rng = &mut self.rng;
        self.files = match rng.random_bool(0.3) {
            true => self.files.after_process_death(),
            false => self.files.after_power_loss(|| rng.random()),
        };
        match rng.random_range(0..4) {
            0 => self.store = MemoryStore::new(),
            1 => self.store.crash(rng.random_range(0..=self.store.unflushed())),
            _ => {}
        }
        let (now, store) = (self.now().saturating_add(TICK), Arc::new(self.store.clone()));
        self.node = TestNode::at(now, self.config.clone(), store, &self.files);
        self.start().await;
    }

    fn trim(&self) {
        if let Some(checkpoint) = self.node.shared.checkpoints.verified() {
            self.journal.0.lock().trimmed = checkpoint.header.progress.clone();
        }
    }

    fn commit(&mut self) {
        let (timestamp, rng) = (self.now(), &mut self.rng);
        let mut batch = AppliedBatch::default();
        if rng.random_bool(0.02) {
            let start = rng.random_range(0..KEYS);
            let keys = KeyRange::new(Key::from(&[start]), Key::from(&[start + rng.random_range(1..9)]));
            batch.deletions.push(RangeDeletion { timestamp, keys });
        }
        for _ in 0..rng.random_range(0..3) {
            // Some keys are hot, and others rest in old parts.
            let keys = if rng.random_bool(0.7) { 4 } else { KEYS };
            let key = Key::from(&[rng.random_range(0..keys)]);
            let value = format!("{:width$}", rng.random::<u32>(), width = rng.random_range(0..600));
            let value = rng.random_bool(0.6).then(|| Bytes::from(value));
            batch.versions.push(VersionWrite {
                key,
                timestamp,
                value,
            });
        }
        self.journal
            .append(*STREAMS.choose(rng).unwrap(), timestamp, batch);
    }

    /// The last stream stalls for longer than the retention, again and again.
    fn apply(&mut self, step: u64) {
        let mut closed = self.now();
        for stream in STREAMS {
            let mut missing = self
                .journal
                .after(stream, self.node.shared.applied_of(stream).0, usize::MAX);
            let stalls = stream == STREAMS[2] && step % 100 < 60;
            let count = if stalls { 0 } else { self.rng.random_range(0..4) };
            for batch in missing.drain(..count.min(missing.len())) {
                self.node.apply(&batch);
            }
            if let Some(first) = missing.iter().find_map(timestamp_of) {
                closed = closed.min(Timestamp(first.0 - 1));
            }
        }
        self.node.close_through(closed);
    }

    fn break_disk(&mut self) {
        let mut fault = Fault::default();
        match self.rng.random_range(0..4) {
            0 => fault.fail_write_after = Some(self.rng.random_range(0..20)),
            1 => fault.capacity_bytes = Some(self.files.used_bytes() + self.rng.random_range(0..2_000)),
            _ => fault.fail_sync_after = Some(self.rng.random_range(0..12)),
        }
        self.files.set_fault(fault);
    }

    /// Restores another node from what a power loss would leave, and from the rest of the journal.
    async fn check(&mut self, seed: u64) {
        self.trim();
        let files = self.files.after_power_loss(|| self.rng.random());
        let restored = TestNode::restored_from(&files, self.config.clone()).await;
        let parts = restored
            .shared
            .checkpoints
            .verified()
            .map(|found| found.parts.len());
        self.max_parts = self.max_parts.max(parts.unwrap_or_default());
        let mut all = Vec::new();
        for stream in STREAMS {
            let held = restored.shared.applied_of(stream);
            let trimmed = self.journal.0.lock().trimmed.get(&stream).copied();
            assert!(
                held >= trimmed.unwrap_or_default().position.lsn,
                "seed {seed}: entries are lost"
            );
            for batch in self.journal.after(stream, held.0, usize::MAX) {
                restored.apply(&batch);
            }
            all.extend(self.journal.after(stream, 0, usize::MAX));
        }
        let (horizon, now) = (restored.shared.horizon(), self.now());
        assert!(
            horizon <= now.saturating_sub(self.config.retention()),
            "seed {seed}"
        );
        all.retain(|batch| timestamp_of(batch).is_some());
        all.sort_by_key(timestamp_of);
        let mut model = BTreeMap::new();
        let compare = |model: &BTreeMap<Key, Option<Bytes>>, at| {
            for key in (0..KEYS).map(|key| Key::from(&[key])) {
                let found = restored.shared.store.newest(&key.0, at).unwrap();
                let expected = model.get(&key).cloned().flatten();
                let found = found.and_then(|version| version.value);
                assert!(found == expected, "seed {seed}: key {key} at {at}");
            }
        };
        for batch in &all {
            let at = timestamp_of(batch).unwrap();
            if at > horizon {
                compare(&model, Timestamp(at.0 - 1));
            }
            model.retain(|key, _| {
                !batch
                    .deletions
                    .iter()
                    .any(|deletion| deletion.keys.contains(&key.0))
            });
            model.extend(
                batch
                    .versions
                    .iter()
                    .map(|write| (write.key.clone(), write.value.clone())),
            );
        }
        compare(&model, now);
    }
}

/// Returns the most parts of a checked checkpoint, and the number of reads of the journal.
fn run(seed: u64) -> (usize, usize) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let mut world = World::new(seed).await;
        for step in 0..700 {
            world.node.clock.set(world.now().saturating_add(TICK));
            world.commit();
            world.apply(step);
            let has_failed = world
                .node
                .shared
                .figures
                .checkpoint_failing
                .load(Ordering::Relaxed)
                == 1;
            match world.rng.random_range(0..300) {
                0..2 => world.crash().await,
                2..4 => world.break_disk(),
                4..12 => world.check(seed).await,
                12..30 if has_failed => world.crash().await,
                30..40 if has_failed => world.files.set_fault(Fault::default()),
                _ => {}
            }
            sleep(TICK).await;
        }
        world.check(seed).await;
        (world.max_parts, world.journal.reads())
    })
}

/// `SEEDS=500` tries more.
#[test]
fn a_checkpoint_restores_every_snapshot_whatever_fails() {
    let seeds = std::env::var("SEEDS").map_or(24, |seeds| seeds.parse().unwrap());
    let seen: Vec<_> = (0..seeds).map(run).collect();
    assert!(
        seen.iter().any(|(parts, reads)| *parts > 4 && *reads > 0),
        "{seen:?}"
    );
}

#[cfg(feature = "mutation")]
#[test]
#[ignore = "breaks rules in the whole process, so it must run alone"]
fn broken_rules_are_noticed() {
    use meridian_types::mutation::{Rule, break_rule};
    for rule in [
        Rule::IncrementPosition,
        Rule::IncrementGap,
        Rule::PartialMerge,
        Rule::MergeClosed,
    ] {
        break_rule(rule);
        let seed = (0..60).find(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
        println!(
            "{}: noticed by seed {}",
            rule.name(),
            seed.expect("no seed notices")
        );
    }
}

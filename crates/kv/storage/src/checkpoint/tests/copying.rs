//! Checkpoints of a store that changes while it is copied: entries are applied, ranges closed, and
//! garbage collected.
//!
//! Two streams write the same keys, as after a split or merge, so versions of a key are applied out
//! of order. Of the versions that the collector removes together, the journal may deliver only some
//! again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use meridian_clock::Clock;
use meridian_files::{Fault, Files, MemoryFiles};
use meridian_types::{Key, Lsn, Position, RangeId, StreamId, Timestamp};
use proptest::prelude::*;
use tokio::time::{Instant, sleep};

use crate::checkpoint::thinning::Extent;
use crate::checkpoint::writer::{self, WriteError};
use crate::checkpoint::{CHECKPOINT, Throttle};
use crate::config::{Config, Writer};
use crate::history::JournalHistory;
use crate::restore::StoreRestorer;
use crate::retention::Retention;
use crate::shared::Shared;
use crate::store::{AppliedBatch, FjallStore, MemoryStore, Progress, SledStore, VersionStore, VersionWrite};
use crate::test_node::TestNode;

const START: u64 = 1_000_000_000_000;
const MILLI: u64 = 1_000_000;
const KEYS: [&str; 24] = [
    "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p", "q", "r", "s", "t", "u",
    "v", "w", "x",
];

/// One entry: its stream, its key, whether it deletes the key, and how late the second stream's
/// entries are applied.
type Entry = (bool, usize, bool);

/// A node between a start and a crash.
type Life = TestNode;

impl Life {
    fn new(store: Arc<dyn VersionStore>, files: &MemoryFiles, chunk: usize) -> Self {
        let config = Config {
            retention_ms: 2,
            sweep_interval_ms: 1,
            sweep_pause_ms: 1,
            sweep_chunk: 100,
            checkpoint_chunk: chunk,
            checkpoint_writer: Writer::Task,
            ..Config::default()
        };
        Self::at(Timestamp(START), config, store, files)
    }

    async fn write(&self) -> Result<bool, WriteError> {
        self.write_as(Extent::Full).await
    }

    /// Returns whether the checkpoint counts.
    async fn write_as(&self, extent: Extent) -> Result<bool, WriteError> {
        let written = writer::write(
            &self.shared,
            &self.env,
            &mut self.env.rng(),
            Throttle::background(Duration::ZERO),
            extent,
        )
        .await;
        written.map(|work| work.is_some())
    }

    async fn restore_at_start(&self) -> bool {
        self.shared
            .checkpoints
            .verify_existing(&self.shared.figures)
            .await;
        let history = JournalHistory::new(self.env.network.clone(), vec![]);
        let filler = StoreRestorer::new(self.shared.clone(), self.env.clone(), history);
        filler.at_start().await.unwrap()
    }
}

fn stream_of(entry: Entry) -> StreamId {
    StreamId(if entry.0 { 2 } else { 1 })
}

fn commit_of(index: usize) -> Timestamp {
    Timestamp(START + (index as u64 + 1) * MILLI)
}

/// The entry at `index` of the history, as its stream has it.
fn batch(history: &[Entry], index: usize) -> AppliedBatch {
    let entry = history[index];
    let stream = stream_of(entry);
    let lsn = history[..=index]
        .iter()
        .filter(|other| stream_of(**other) == stream)
        .count();
    let timestamp = commit_of(index);
    let value = (!entry.2).then(|| Bytes::from(index.to_string()));
    AppliedBatch {
        versions: vec![VersionWrite {
            key: KEYS[entry.1].into(),
            timestamp,
            value,
        }],
        progress: BTreeMap::from([(
            stream,
            Progress {
                position: Position::new(1, lsn as u64),
                last_commit: timestamp,
            },
        )]),
        ..AppliedBatch::default()
    }
}

/// The order in which the entries are applied. Each stream keeps its own order, and the first one
/// is delayed by this many.
fn order(history: &[Entry], lag: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..history.len()).collect();
    order.sort_by_key(|index| (index + if history[*index].0 { 0 } else { lag }, *index));
    order
}

/// Applies missing entries, closes the range as far as it is complete, and advances the time.
async fn apply_all(life: &Life, history: &[Entry], lag: usize) {
    let shared = &life.shared;
    let mut missing: BTreeSet<usize> = (0..history.len()).collect();
    for index in order(history, lag) {
        let batch = batch(history, index);
        let (stream, progress) = batch.progress.first_key_value().unwrap();
        let applied = shared.applied().get(stream).copied().unwrap_or_default();
        if applied < progress.position.lsn {
            assert_eq!(applied.next(), progress.position.lsn);
            shared.store.apply(&batch).unwrap();
            shared.note_arrivals(batch.versions.iter().map(|write| write.timestamp));
            shared.note_applied(*stream, progress.position.lsn);
            shared.figures.versions_applied.fetch_add(1, Ordering::Relaxed);
        }
        missing.remove(&index);
        let complete = missing
            .first()
            .map_or(commit_of(history.len()), |first| commit_of(*first));
        shared
            .closed
            .send_if_modified(|closed| closed.close(RangeId(1), Timestamp(complete.0 - 1)));
        life.clock.set(life.clock.now().latest.max(commit_of(index)));
        sleep(Duration::from_millis(1)).await;
    }
}

/// The result of reading each key at each timestamp from the horizon on.
fn reads(shared: &Shared, count: usize, from: Timestamp) -> Vec<(Key, Timestamp, Option<Bytes>)> {
    let mut all = Vec::new();
    for at in (0..count).map(commit_of).filter(|at| *at >= from) {
        for key in KEYS {
            let version = shared.store.newest(key.as_bytes(), at).unwrap();
            all.push((key.into(), at, version.and_then(|version| version.value)));
        }
    }
    all
}

/// Writes a checkpoint while entries are applied, loads it in a new node that replays the rest of
/// the log, and compares both.
async fn compare(
    history: &[Entry],
    lags: (usize, usize),
    begin: u64,
    (chunk, extent): (usize, Extent),
    stores: [Arc<dyn VersionStore>; 2],
) {
    let files = MemoryFiles::new();
    let [first, second] = stores;
    let life = Life::new(first, &files, chunk);
    let collector = tokio::spawn(Retention::new(life.shared.clone()).run());
    let write = async {
        sleep(Duration::from_millis(begin)).await;
        life.write_as(extent).await.unwrap()
    };
    let (_, written) = tokio::join!(apply_all(&life, history, lags.0), write);
    sleep(Duration::from_millis(20)).await;
    life.shared.shutdown.cancel();
    collector.await.unwrap();
    if !written {
        return;
    }
    let expected = |from| reads(&life.shared, history.len(), from);

    // The store had been behind the checkpoint; now it has other content.
    let stale = VersionWrite {
        key: "a".into(),
        timestamp: Timestamp(START - 1),
        value: Some(Bytes::from_static(b"gone long ago")),
    };
    let versions = vec![stale];
    second
        .apply(&AppliedBatch {
            versions,
            ..AppliedBatch::default()
        })
        .unwrap();
    let again = Life::new(second, &files, chunk);
    assert!(again.restore_at_start().await);
    apply_all(&again, history, lags.1).await;
    let from = life.shared.horizon().max(again.shared.horizon());
    assert_eq!(reads(&again.shared, history.len(), from), expected(from));
    let lsns = |shared: &Shared| shared.store.progress().unwrap();
    assert_eq!(lsns(&again.shared), lsns(&life.shared));
}

fn in_simulated_time(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.unwrap().block_on(test);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(800))]
    #[test]
    fn a_checkpoint_and_the_log_after_it_restore_the_store(
        history in prop::collection::vec((any::<bool>(), 0..KEYS.len(), prop::bool::weighted(0.6)), 1..60),
        lags in (0..8_usize, 0..8_usize),
        begin in 0..60_u64,
        chunk in 1..4_usize,
        extent in prop::sample::select(&[Extent::Full, Extent::Thin]),
    ) {
        let stores: [Arc<dyn VersionStore>; 2] = [Arc::new(MemoryStore::new()), Arc::new(MemoryStore::new())];
        in_simulated_time(compare(&history, lags, begin, (chunk, extent), stores));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn the_same_on_disk(
        history in prop::collection::vec((any::<bool>(), 0..KEYS.len(), any::<bool>()), 20..40),
        lags in (0..12_usize, 0..12_usize),
        begin in 5..30_u64,
        extent in prop::sample::select(&[Extent::Full, Extent::Thin]),
    ) {
        let dirs = [(); 4].map(|()| tempfile::tempdir().unwrap());
        let sled = |dir: &tempfile::TempDir| -> Arc<dyn VersionStore> {
            Arc::new(SledStore::open(dir.path(), 1 << 20, 1_000).unwrap())
        };
        let fjall = |dir: &tempfile::TempDir| -> Arc<dyn VersionStore> {
            Arc::new(FjallStore::open(dir.path(), 1 << 20).unwrap())
        };
        for stores in [[sled(&dirs[0]), sled(&dirs[1])], [fjall(&dirs[2]), fjall(&dirs[3])]] {
            in_simulated_time(compare(&history, lags, begin, (2, extent), stores));
        }
    }
}

/// A node that has applied everything.
async fn settled(files: &MemoryFiles, count: usize) -> Life {
    let life = Life::new(Arc::new(MemoryStore::new()), files, 3);
    let history: Vec<Entry> = (0..count).map(|n| (n % 2 == 0, n % KEYS.len(), false)).collect();
    apply_all(&life, &history, 0).await;
    life
}

#[test]
fn no_checkpoint_is_written_without_changes_or_of_an_incomplete_store() {
    in_simulated_time(async {
        let files = MemoryFiles::new();
        let empty = Life::new(Arc::new(MemoryStore::new()), &files, 3);
        assert!(!empty.write().await.unwrap(), "nothing was ever applied");
        let life = settled(&files, 9).await;
        assert!(life.write().await.unwrap());
        assert!(!life.write().await.unwrap(), "nothing was applied since");
        let behind = Life::new(Arc::new(MemoryStore::new()), &files, 3);
        behind
            .shared
            .checkpoints
            .verify_existing(&behind.shared.figures)
            .await;
        behind.shared.store.apply(&batch(&[(true, 0, false)], 0)).unwrap();
        assert!(!behind.write().await.unwrap(), "less than the checkpoint holds");
        life.shared.store.begin_restore().unwrap();
        assert!(!life.write().await.unwrap(), "incomplete");
    });
}

#[test]
fn a_checkpoint_is_spread_over_most_of_its_interval_and_then_goes_faster() {
    in_simulated_time(async {
        let life = settled(&MemoryFiles::new(), 1).await;
        let mut throttle = Throttle::background(Duration::from_millis(400));
        let (work, mut pauses) = (Duration::from_millis(10), Vec::new());
        for _ in 0..5 {
            let began = Instant::now();
            throttle.pause_after(work, &life.shared.checkpoints).await;
            pauses.push(began.elapsed().as_millis());
        }
        assert_eq!(pauses, [110, 110, 80, 40, 40]);
    });
}

#[test]
fn a_checkpoint_hurries_once_a_task_waits_for_it() {
    in_simulated_time(async {
        let life = settled(&MemoryFiles::new(), 1).await;
        let mut throttle = Throttle::background(Duration::from_secs(600));
        let work = Duration::from_millis(10);
        let began = Instant::now();
        life.shared.checkpoints.requested.notify_one();
        throttle.pause_after(work, &life.shared.checkpoints).await;
        throttle.pause_after(work, &life.shared.checkpoints).await;
        assert!(began.elapsed() < work, "{:?}", began.elapsed());
    });
}

#[test]
fn a_power_loss_at_any_step_leaves_the_old_or_the_new_checkpoint() {
    in_simulated_time(async {
        let lsn = |life: &Life| {
            let sound = life.shared.checkpoints.verified();
            sound.map(|checkpoint| checkpoint.header.progress[&StreamId(1)].position.lsn)
        };
        let mut found = BTreeSet::new();
        for fails in 0..24_u64 {
            for survives in [true, false] {
                let files = MemoryFiles::new();
                let old = settled(&files, 10).await;
                assert!(old.write().await.unwrap());
                let life = settled(&files, 40).await;
                life.shared
                    .checkpoints
                    .verify_existing(&life.shared.figures)
                    .await;
                // The process ends here.
                let fault = Fault {
                    fail_write_after: (fails % 2 == 0).then_some(fails / 2),
                    fail_sync_after: (fails % 2 == 1).then_some(fails / 2),
                    ..Fault::default()
                };
                files.set_fault(fault);
                let told = match life.write().await {
                    Ok(_) => lsn(&life),
                    Err(error) => {
                        assert!(matches!(error, WriteError::Failed(_)), "{error}");
                        Some(Lsn(5))
                    }
                };
                let mut odd = survives;
                let files = files.after_power_loss(|| {
                    odd = !odd;
                    odd
                });
                let after = Life::new(Arc::new(MemoryStore::new()), &files, 3);
                after
                    .shared
                    .checkpoints
                    .verify_existing(&after.shared.figures)
                    .await;
                assert!(
                    lsn(&after) >= told,
                    "{:?} was told of, {:?} is there",
                    told,
                    lsn(&after)
                );
                assert_eq!(files.list().unwrap(), [CHECKPOINT]);
                found.insert(lsn(&after));
            }
        }
        assert_eq!(found, [Some(Lsn(5)), Some(Lsn(20))].into());
    });
}

#[test]
fn a_full_disk_leaves_the_old_checkpoint() {
    in_simulated_time(async {
        let files = MemoryFiles::new();
        let life = settled(&files, 10).await;
        assert!(life.write().await.unwrap());
        let more: Vec<Entry> = (0..40).map(|n| (n % 2 == 0, n % KEYS.len(), false)).collect();
        apply_all(&life, &more, 0).await;
        for fault in [
            Fault {
                capacity_bytes: Some(files.used_bytes() + 400),
                ..Fault::default()
            },
            Fault {
                full_syncs: 1,
                ..Fault::default()
            },
        ] {
            files.set_fault(fault);
            let error = life.write().await.unwrap_err();
            assert!(matches!(error, WriteError::Full(_)), "{error}");
            assert_eq!(files.list().unwrap(), [CHECKPOINT], "room is made again");
        }
        assert_eq!(
            life.shared.checkpoints.verified().unwrap().header.progress[&StreamId(1)]
                .position
                .lsn,
            Lsn(5)
        );
        files.set_fault(Fault::default());
        assert!(life.write().await.unwrap());
    });
}

#[tokio::test(start_paused = true)]
async fn the_large_steps_of_a_thread_copy_every_version_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(FjallStore::open(dir.path(), 1 << 20).unwrap());
    // Steps end by their number of versions at first, and by their bytes later. Zeros are escaped.
    let version = |number: u32| VersionWrite {
        key: Key::from(&(number / 3).to_be_bytes()[..]),
        timestamp: Timestamp(START - u64::from(number)),
        value: match number {
            _ if number.is_multiple_of(7) => None,
            0..20_000 => Some(number.to_string().into()),
            _ => Some(vec![1; 3_000].into()),
        },
    };
    let versions: Vec<_> = (0..21_000).map(version).collect();
    let applied = AppliedBatch {
        versions: versions.clone(),
        ..batch(&[(false, 0, false)], 0)
    };
    store.apply(&applied).unwrap();
    let files = MemoryFiles::new();
    let life = Life::at(Timestamp(START), Config::default(), store, &files);
    assert!(life.write().await.unwrap());
    let (_, copied, footer) = super::read(&files.content(CHECKPOINT).unwrap()).unwrap();
    assert!(copied == versions);
    assert_eq!(footer.frames, 6);
}

//! Runs of superseded versions: reads see the same as without them, whatever else happens.

use std::fs;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use meridian_protocol::deletions::RangeDeletion;

use super::deletions::{Model, check, key, keys, purge};
use super::streams::streamed;
use super::*;
use crate::store::cached::CachedStore;
use crate::store::superseded::{Mover, PERIOD, Superseded};
use crate::store::tree::Tree;

/// Timestamps of these tests are counted in ticks.
const TICKS_IN_A_PERIOD: u64 = 6;

fn at(ticks: u64) -> Timestamp {
    Timestamp(ticks * (PERIOD / TICKS_IN_A_PERIOD))
}

/// Some values fill half of a block, and some have a block of their own.
fn write(number: u8, ticks: u64) -> VersionWrite {
    let length = [9, 9, 7_000, 9, 9, 20_000][(ticks % 6) as usize];
    VersionWrite {
        key: key(number),
        timestamp: at(ticks),
        value: Some(format!("{ticks:.<length$}").into()),
    }
}

fn apply(store: &dyn VersionStore, versions: &[VersionWrite]) {
    let batch = AppliedBatch {
        versions: versions.to_vec(),
        ..AppliedBatch::default()
    };
    store.apply(&batch).unwrap();
}

fn runs_dir(dir: &Path) -> PathBuf {
    dir.join("fjall/superseded")
}

fn run_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(runs_dir(dir)).into_iter().flatten();
    let paths = files.map(|entry| entry.unwrap().path());
    paths.filter(|path| !path.ends_with("list")).collect()
}

fn format(store: &FjallStore) -> u8 {
    store.tree.get(encoding::FORMAT_KEY).unwrap().unwrap()[3]
}

/// The versions that the engine itself holds.
fn in_engine(store: &FjallStore) -> Vec<Timestamp> {
    let all = store
        .tree
        .range(Bound::Unbounded, Bound::Unbounded, Direction::Forward);
    all.filter_map(|record| Some(encoding::split_version(&record.unwrap().0)?.1))
        .collect()
}

/// One key that was written at each tick from 1 to 14.
fn one_busy_key() -> Model {
    Model {
        versions: (1..=14).map(|ticks| write(0, ticks)).collect(),
        ..Model::default()
    }
}

/// A store with [`one_busy_key`]. Its next compaction moves versions.
fn written(dir: &Path) -> (FjallStore, Model) {
    let store = FjallStore::open_eager(dir).unwrap();
    store.release(at(0), at(0)).unwrap();
    let model = one_busy_key();
    apply(&store, &model.versions);
    store.compact_all();
    assert_eq!((format(&store), in_engine(&store).len()), (1, 14));
    apply(&store, &[]);
    assert_eq!(format(&store), 3, "the format comes before the first run");
    (store, model)
}

fn check_from(store: &dyn VersionStore, model: &Model, ticks: std::ops::RangeInclusive<u64>) {
    ticks.for_each(|ticks| check("fjall", store, model, at(ticks)));
}

#[test]
fn the_engine_keeps_one_version_of_each_period_and_runs_go_with_the_horizon() {
    let dir = tempfile::tempdir().unwrap();
    let (store, model) = written(dir.path());
    store.compact_all();
    assert_eq!(in_engine(&store), [at(14), at(11), at(5)]);
    check_from(&store, &model, 0..=15);
    let release = |ticks| store.release(at(ticks), at(20)).unwrap();
    assert_eq!(release(0), at(0), "no run reaches the horizon");
    assert_eq!(release(8), Timestamp(at(6).0 - 1));
    assert_eq!(store.horizon().unwrap(), at(8));
    assert_eq!(release(17), Timestamp(at(12).0 - 1));
    assert_eq!(run_files(dir.path()).len(), 1);
    assert_eq!(release(18), at(18));
    assert_eq!(run_files(dir.path()).len(), 0);
}

#[test]
fn a_pinned_horizon_keeps_every_version_beyond_the_limit_of_runs() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = written(dir.path());
    let mut model = one_busy_key();
    for period in 3..263 {
        let versions = [0, 1].map(|tick| write(0, period * TICKS_IN_A_PERIOD + tick));
        apply(&store, &versions);
        model.versions.extend(versions);
        store.compact_all();
    }
    let last = 262 * TICKS_IN_A_PERIOD;
    assert_eq!(store.release(at(0), at(last)).unwrap(), at(0));
    assert_eq!(run_files(dir.path()).len(), 256);
    check_from(&store, &model, 0..=3);
    check_from(&store, &model, last..=last + 1);
    assert_eq!(all_versions(&store, 1_000).len(), model.versions.len());
    store.release(at(last), at(last)).unwrap();
    assert_eq!(run_files(dir.path()).len(), 0);
}

#[test]
fn a_thin_checkpoint_reads_no_run_that_its_horizon_hides() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = written(dir.path());
    store.compact_all();
    let cached = CachedStore::new(Arc::new(store), 1 << 20, Arc::default());
    let store = HidingStore::new(Arc::new(cached)).unwrap();
    let count = |horizon| versions_for(&store, at(horizon), 2).len();
    assert_eq!([0, 13, 14].map(count), [14, 5, 3]);
}

#[test]
fn a_run_does_not_revive_what_a_collected_tombstone_hid() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut model) = written(dir.path());
    let mut versions = [1, 2, 8, 9].map(|ticks| write(1, ticks));
    versions[1].value = None;
    apply(&store, &versions);
    model.versions.extend(versions);
    store.compact_all();
    let removable = store.release(at(7), at(14)).unwrap();
    assert_eq!(collect_garbage(&store, removable.0, 100).dropped, 1);
    check_from(&store, &model, 7..=15);
    let oldest = all_versions(&store, 100).into_iter().map(|write| write.timestamp);
    assert_eq!(oldest.min(), Some(at(5)), "nor does a checkpoint");
}

#[test]
fn a_deleted_range_does_not_lower_the_format() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = written(dir.path());
    let (timestamp, keys) = (at(15), keys(0, 1));
    let deletions = vec![RangeDeletion { timestamp, keys }];
    let batch = AppliedBatch {
        deletions,
        ..AppliedBatch::default()
    };
    store.apply(&batch).unwrap();
    assert_eq!(format(&store), 3);
}

#[test]
fn a_store_with_few_superseded_versions_keeps_its_format() {
    let dir = tempfile::tempdir().unwrap();
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    store.release(at(0), at(0)).unwrap();
    for ticks in 1..=5 {
        apply(&store, &[write(0, ticks)]);
        store.compact_all();
    }
    assert_eq!((format(&store), in_engine(&store).len()), (1, 5));
}

#[test]
fn a_compaction_whose_run_cannot_be_listed_loses_no_version() {
    let dir = tempfile::tempdir().unwrap();
    let (store, model) = written(dir.path());
    let obstacle = runs_dir(dir.path()).join("list.new");
    fs::create_dir(&obstacle).unwrap();
    assert!(catch_unwind(AssertUnwindSafe(|| store.compact_all())).is_err());
    check_from(&store, &model, 0..=15);
    store.close();
    fs::remove_dir(obstacle).unwrap();
    let store = FjallStore::open_eager(dir.path()).unwrap();
    check_from(&store, &model, 0..=15);
    assert_eq!(run_files(dir.path()).len(), 0, "the unlisted run is removed");
}

#[test]
fn a_missing_or_changed_file_is_damage() {
    let flip = |path: &Path, from_end: usize| {
        let mut bytes = fs::read(path).unwrap();
        let index = bytes.len() - from_end;
        bytes[index] ^= 1;
        fs::write(path, bytes).unwrap();
    };
    let damages: [&dyn Fn(&Path); 6] = [
        &|dir| fs::remove_dir_all(dir).unwrap(),
        &|dir| fs::remove_file(dir.join("0.run")).unwrap(),
        &|dir| fs::write(dir.join("0.run"), "short").unwrap(),
        &|dir| flip(&dir.join("list"), 9),
        &|dir| flip(&dir.join("0.run"), 9),
        &|dir| flip(&dir.join("0.run"), 2_000),
    ];
    for damage in damages {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = written(dir.path());
        store.compact_all();
        store.close();
        damage(&runs_dir(dir.path()));
        let read = FjallStore::open_eager(dir.path()).and_then(|store| store.newest(&key(0).0, at(1)));
        let error = read.unwrap_err();
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
        assert!(error.to_string().contains("fjall/superseded/"), "{error}");
    }
}

/// Replaces the versions at the ticks 3 and 4 by another journal's at 2, while the clock is at 1.
/// Then compacts with this horizon, and with the removed records still in the files. The position
/// in the old journal is at `last_commit`: an unfinished restore leaves versions beyond it.
fn merges_after_a_restore_keep_the_new_journal(horizon: u64, restarts: bool, last_commit: u64) {
    let dir = tempfile::tempdir().unwrap();
    let mut store = FjallStore::open_eager(dir.path()).unwrap();
    let progress = Progress {
        last_commit: at(last_commit),
        ..Progress::default()
    };
    store.release(at(0), at(0)).unwrap();
    apply(&store, &[write(1, 1), write(1, 2)]);
    store.compact_all();
    // fjall keeps removed records for an older reader.
    let reader = store
        .tree
        .range(Bound::Unbounded, Bound::Unbounded, Direction::Forward);
    let old = AppliedBatch {
        versions: vec![write(0, 3), write(0, 4)],
        progress: [(StreamId(1), progress)].into(),
        ..AppliedBatch::default()
    };
    store.apply(&old).unwrap();
    store.flush().unwrap();
    store.rotate();
    store.begin_restore().unwrap();
    let reader = (!restarts).then_some(reader);
    if restarts {
        store.close();
        store = FjallStore::open_eager(dir.path()).unwrap();
    }
    while !store.clear(9).unwrap() {}
    let model = Model {
        versions: vec![write(0, 2)],
        ..Model::default()
    };
    store.load(&model.versions).unwrap();
    store.end_restore(&BTreeMap::new(), at(0)).unwrap();
    store.expire(at(horizon)).unwrap();
    store.release(at(horizon), at(1)).unwrap();
    // No reader outlives a restart, so fjall's own compaction may not meet the removed record then.
    let mut merge = store.tree.merges().unwrap().begin();
    let drops = [4, 2].map(|ticks| merge.drops(&encoding::version(&key(0).0, at(ticks))));
    store.compact_all();
    drop(reader);
    check_from(&store, &model, horizon..=6);
    assert_eq!(drops, [false, false]);
}

#[test]
fn removed_versions_of_another_journal_are_not_moved_and_supersede_nothing() {
    for (restarts, last_commit) in [(false, 4), (true, 4), (false, 0)] {
        merges_after_a_restore_keep_the_new_journal(0, restarts, last_commit);
    }
}

#[test]
fn removed_versions_of_another_journal_hide_nothing() {
    for (restarts, last_commit) in [(false, 4), (true, 4), (false, 0)] {
        merges_after_a_restore_keep_the_new_journal(5, restarts, last_commit);
    }
}

/// Runs without an engine, which allow compactions to move the versions after tick 0.
fn runs(dir: &Path) -> Arc<Superseded> {
    let runs = Arc::new(Superseded::eager(dir));
    runs.create().and_then(|()| runs.open()).unwrap();
    runs.advance(at(0), at(0));
    runs
}

/// Which of these versions of one key the compaction moves.
fn moved(mover: &mut Mover, ticks: &[u64]) -> Vec<u64> {
    let takes = |ticks: &u64| mover.takes(&encoding::version(b"k", at(*ticks)), b"v").unwrap();
    ticks.iter().copied().filter(takes).collect()
}

#[test]
fn a_version_does_not_supersede_itself() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(moved(&mut Mover::new(runs(dir.path())), &[5, 5, 4]), [4]);
}

#[test]
fn an_unfinished_run_holds_back_gc_and_ends_with_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let runs = runs(dir.path());
    let [mut early, mut late] = [(); 2].map(|()| Mover::new(runs.clone()));
    assert_eq!(moved(&mut early, &[5, 4]), [4]);
    runs.advance(at(3), at(9));
    assert!(runs.reaches(at(3)));
    assert_eq!(moved(&mut early, &[3]), [3]);
    assert_eq!(moved(&mut late, &[5, 4, 3]), [4], "the horizon has reached 3");
    drop(late);
    runs.delete_all(at(5)).unwrap();
    early.finish().unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "only the list");
    runs.advance(at(3), at(9));
    assert!(!runs.reaches(at(3)));
    let mut restored = Mover::new(runs);
    assert_eq!(
        moved(&mut restored, &[11, 10, 9, 8]),
        [10],
        "9 was before the restore"
    );
}

#[test]
fn blocks_of_periods_that_the_horizon_has_left_are_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let runs = runs(dir.path());
    let mut mover = Mover::new(runs.clone());
    for ticks in [11, 10, 5, 4] {
        let place = encoding::version(b"k", at(ticks));
        mover.takes(&place, &[0; 20_000]).unwrap();
    }
    mover.finish().unwrap();
    // The second block has the version at 4.
    let mut bytes = fs::read(dir.path().join("0.run")).unwrap();
    bytes[30_000] ^= 1;
    fs::write(dir.path().join("0.run"), bytes).unwrap();
    let read = |horizon| {
        let stored = std::iter::empty::<std::io::Result<(Vec<u8>, Vec<u8>)>>();
        let all = runs.all(at(horizon));
        let records = all.with(stored, || (Bound::Unbounded, Bound::Unbounded));
        records.collect::<Result<Vec<_>, _>>().map(|all| all.len())
    };
    assert_eq!(read(6).unwrap(), 1);
    assert!(read(5).is_err());
}

#[test]
fn the_number_of_runs_is_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let runs = runs(dir.path());
    let begin = || {
        let mut mover = Mover::new(runs.clone());
        (moved(&mut mover, &[2, 1]) == [1]).then(|| mover.finish().unwrap())
    };
    assert_eq!(std::iter::from_fn(begin).take(1_000).count(), 256);
    runs.delete_expired(at(6)).unwrap();
    assert!(begin().is_some());
}

#[test]
fn reads_of_the_past_are_right_while_compactions_move_their_versions() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = written(dir.path());
    let applied = std::sync::atomic::AtomicU64::new(14);
    let newest = || applied.load(std::sync::atomic::Ordering::SeqCst);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for ticks in 15..=60 {
                apply(&store, &[write(0, ticks)]);
                applied.store(ticks, std::sync::atomic::Ordering::SeqCst);
                store.compact_all();
            }
        });
        while !writer.is_finished() {
            let ticks = newest() - 1;
            let found = store.newest(&key(0).0, at(ticks)).unwrap();
            assert_eq!(found.unwrap().timestamp, at(ticks));
            let rows = streamed(&store, KeyRange::all(), at(ticks).0, 500);
            assert_eq!(rows, [(key(0), at(ticks).0, write(0, ticks).value)]);
        }
    });
}

/// `fixtures/store-3.tar.gz` is the store of [`written`] after its compaction.
#[test]
fn a_released_store_with_runs_opens() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/store-3.tar.gz");
    let mut tar = std::process::Command::new("tar");
    tar.args(["-xzf", fixture, "-C"]).arg(dir.path());
    assert!(tar.status().unwrap().success());
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    assert_eq!(in_engine(&store).len(), 3);
    check_from(&store, &one_busy_key(), 0..=15);
}

#[derive(Clone, Debug)]
enum Step {
    /// Values and tombstones, and perhaps a deleted range. If `true`, they arrive only before the
    /// next retention, as from a slower stream.
    Commit(BTreeMap<u8, bool>, Option<(u8, u8)>, bool),
    /// The journal delivers so many of the last versions again.
    Redeliver(usize),
    Compact,
    /// Moves the horizon to so many ticks ago, and collects garbage as retention does.
    Retain(u64),
    Restart,
    /// Restores the store from a journal that lacks this key.
    Restore(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let writes = prop::collection::btree_map(0..3_u8, prop::bool::weighted(0.7), 1..3);
    let deletion = prop::option::weighted(0.1, (0..2_u8, 2..4_u8));
    let commit = (writes, deletion, prop::bool::weighted(0.15));
    prop_oneof![
        24 => commit.prop_map(|(writes, deletion, is_late)| Step::Commit(writes, deletion, is_late)),
        2 => (1..6_usize).prop_map(Step::Redeliver),
        8 => Just(Step::Compact),
        6 => (0..9_u64).prop_map(Step::Retain),
        1 => Just(Step::Restart),
        1 => (0..3_u8).prop_map(Step::Restore),
    ]
}

/// A store, and what it must contain.
struct World {
    engine: Arc<FjallStore>,
    model: Model,
    late: Vec<AppliedBatch>,
    now: u64,
    horizon: u64,
}

impl World {
    fn apply(&mut self, batch: AppliedBatch) {
        self.engine.apply(&batch).unwrap();
        self.model.versions.extend(batch.versions);
        self.model.deletions.extend(batch.deletions);
    }

    fn commit(&mut self, writes: &BTreeMap<u8, bool>, deletion: Option<(u8, u8)>) -> AppliedBatch {
        self.now += 1;
        let version = |(number, is_value): (&u8, &bool)| {
            let mut version = write(*number, self.now);
            version.value.take_if(|_| !is_value);
            version
        };
        let deletion = deletion.map(|(from, to)| RangeDeletion {
            timestamp: at(self.now),
            keys: keys(from, to),
        });
        AppliedBatch {
            versions: writes.iter().map(version).collect(),
            deletions: deletion.into_iter().collect(),
            progress: BTreeMap::new(),
        }
    }

    fn retain(&mut self, back: u64) {
        for batch in std::mem::take(&mut self.late) {
            self.apply(batch);
        }
        self.horizon = self.horizon.max(self.now.saturating_sub(back));
        let (store, horizon) = (&*self.engine, at(self.horizon));
        store.expire(horizon).unwrap();
        let removable = store.release(horizon, at(self.now)).unwrap();
        let (_, rest) = store.sweep(&KeyRange::all(), removable, horizon, 1_000).unwrap();
        assert_eq!(rest, None);
        purge(store, removable, 3);
    }

    fn restore_without(&mut self, lost: &Key) {
        let mut checkpoint = self.checkpoint(0);
        checkpoint.versions.retain(|write| write.key != *lost);
        self.model.versions.retain(|write| write.key != *lost);
        self.engine.begin_restore().unwrap();
        while !self.engine.clear(5).unwrap() {}
        self.engine
            .load(&std::mem::take(&mut checkpoint.versions))
            .unwrap();
        self.engine.apply(&checkpoint).unwrap();
        self.engine
            .end_restore(&BTreeMap::new(), at(self.horizon))
            .unwrap();
    }

    fn checkpoint(&self, horizon: u64) -> AppliedBatch {
        let versions = versions_for(&*self.engine, at(horizon), 4);
        let place = |write: &VersionWrite| encoding::version(&write.key.0, write.timestamp);
        assert!(versions.is_sorted_by(|a, b| place(a) < place(b)));
        AppliedBatch {
            versions,
            deletions: self.engine.deletions().unwrap(),
            progress: BTreeMap::new(),
        }
    }

    fn check(&self) {
        for Timestamp(time) in [self.horizon, self.horizon.midpoint(self.now), self.now].map(at) {
            let walked = walk_all(&*self.engine, KeyRange::all(), time, Direction::Forward, 500, 500);
            assert_eq!(streamed(&*self.engine, KeyRange::all(), time, 3), walked);
        }
        let mut stores: Vec<(Arc<dyn VersionStore>, u64)> = vec![(self.engine.clone(), 0)];
        for horizon in [0, self.now.saturating_sub(3), self.now] {
            let restored = MemoryStore::new();
            restored.apply(&self.checkpoint(horizon)).unwrap();
            stores.push((Arc::new(restored), horizon));
        }
        for (store, horizon) in stores {
            check_from(
                &HidingStore::new(store).unwrap(),
                &self.model,
                self.horizon.max(horizon)..=self.now,
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn reads_and_checkpoints_agree_with_a_plain_search(steps in prop::collection::vec(step(), 40..80)) {
        let dir = tempfile::tempdir().unwrap();
        let open = |horizon, now| {
            let store = FjallStore::open_eager(dir.path()).unwrap();
            store.release(at(horizon), at(now)).unwrap();
            Arc::new(store)
        };
        let mut world = World { engine: open(0, 0), model: Model::default(), late: Vec::new(), now: 0, horizon: 0 };
        for step in &steps {
            match step {
                Step::Commit(writes, deletion, is_late) => {
                    let batch = world.commit(writes, *deletion);
                    if *is_late { world.late.push(batch) } else { world.apply(batch) }
                    continue;
                }
                Step::Redeliver(count) => {
                    let last = world.model.versions.iter().rev().take(*count);
                    let open = last.filter(|write| write.timestamp > at(world.horizon));
                    apply(&*world.engine, &open.cloned().collect::<Vec<_>>());
                }
                Step::Compact => world.engine.compact_all(),
                Step::Retain(back) => world.retain(*back),
                Step::Restart => {
                    drop(world.engine);
                    world.engine = open(world.horizon, world.now);
                }
                Step::Restore(number) => world.restore_without(&key(*number)),
            }
            world.check();
        }
    }
}

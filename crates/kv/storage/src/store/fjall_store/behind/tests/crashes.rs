//! Stops an ingestion at each file and each manifest that it writes, and within its last batch.
//!
//! A directory in the place of a file makes its step fail. Neither that nor closing the tree undoes
//! or flushes anything, so the disk is left as by a crash.

use std::collections::BTreeMap;
use std::path::PathBuf;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The newest change of each key. `None` removes it.
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Where the earlier commits are. That decides which steps prepare the levels.
#[derive(Clone, Copy, Debug)]
enum Place {
    Memtable,
    Sealed,
    FirstLevel,
    LastLevel,
}

/// What cannot be written, after so many others of its kind.
#[derive(Clone, Copy, Debug)]
enum Stop {
    File(u64),
    Manifest(u64),
}

impl Stop {
    fn path(self, tree: &FjallTree) -> PathBuf {
        let lsm = &tree.versions.tree;
        let name = match self {
            Self::File(others) => format!("{TABLES_FOLDER}/{}", lsm.get_next_table_id() + 1 + others),
            Self::Manifest(others) => format!("v{}", lsm.current_version().id() + 1 + others),
        };
        lsm.tree_config().path.join(name)
    }
}

fn obstructed<R>(path: &Path, work: impl FnOnce() -> R) -> R {
    fs::create_dir(path).unwrap();
    let result = work();
    fs::remove_dir(path).unwrap();
    result
}

fn move_commits(tree: &FjallTree, place: Place) {
    let lsm = &tree.versions.tree;
    match place {
        Place::Memtable => {}
        Place::Sealed => assert!(lsm.rotate_memtable().is_some()),
        Place::FirstLevel => lsm.flush_active_memtable(0).unwrap(),
        Place::LastLevel => {
            lsm.flush_active_memtable(0).unwrap();
            lsm.major_compact(u64::MAX, tree.unread_below()).unwrap();
        }
    }
}

/// The keys of a round with random values, and removals of some keys of the round before.
fn changes_of(round: u64, rng: &mut StdRng) -> Changes {
    let mut changes = Changes::new();
    if let Some(earlier) = round.checked_sub(1).map(keys) {
        for _ in 0..8 {
            changes.insert(earlier[rng.random_range(0..earlier.len())].clone(), None);
        }
    }
    for key in keys(round) {
        changes.insert(key, Some(rng.random::<[u8; 8]>().to_vec()));
    }
    changes
}

fn listed(changes: &Changes) -> Vec<ChangeRef<'_>> {
    changes
        .iter()
        .map(|(key, value)| (&key[..], value.as_deref()))
        .collect()
}

/// Writes as the write buffer does.
fn apply(tree: &FjallTree, model: &mut Changes, changes: Changes) {
    if !tree.ingest_behind(&listed(&changes)).unwrap() {
        let all = changes
            .iter()
            .map(|(key, value)| (key, value.as_deref().map(Slice::from)));
        tree.ingest(all).unwrap();
    }
    model.extend(changes);
}

#[track_caller]
fn assert_agrees(tree: &FjallTree, model: &Changes) {
    for (key, value) in model {
        assert_eq!(tree.get(key).unwrap().as_deref(), value.as_deref(), "{key:?}");
    }
    let mut scanned = Changes::new();
    for record in tree.versions.iter() {
        let (key, value) = record.into_inner().unwrap();
        scanned.insert(key.to_vec(), Some(value.to_vec()));
    }
    scanned.remove(encoding::BATCH_MARK_KEY);
    scanned.remove(encoding::CLEARED_KEY);
    let mut expected = model.clone();
    expected.retain(|_, value| value.is_some());
    assert_eq!(scanned, expected);
    let files = tree.versions.tree.current_version();
    assert!(files.iter_levels().skip(1).all(|level| level.run_count() <= 1));
}

/// Returns whether the ingestion has met the stop. Otherwise its last batch is torn.
fn crash_and_replay(place: Place, stop: Stop, rng: &mut StdRng) -> bool {
    println!("{place:?}, {stop:?}");
    // In memory where possible, because all cases together sync thousands of times.
    let in_memory = tempfile::tempdir_in("/dev/shm");
    let dir = in_memory.or_else(|_| tempfile::tempdir()).unwrap();
    let (log, mut model) = (dir.path().join("0.jnl"), Changes::new());
    apply(&open(dir.path()), &mut model, changes_of(0, rng));
    // The second opening cuts off the space that fjall has reserved for its log.
    let tree = open(dir.path());
    let mut batch = tree.finishing_batch();
    // One removal hides an ingested record, and one is in the way of the next load.
    for round in [0, 1] {
        let key = keys(round).swap_remove(rng.random_range(20..80));
        tree.remove(&mut batch, &key);
        model.insert(key, None);
    }
    tree.commit(batch).unwrap();
    move_commits(&tree, place);

    let lost = changes_of(1, rng);
    let added = obstructed(&stop.path(&tree), || tree.add_behind(&listed(&lost)));
    let is_stopped = added.is_err();
    let mut kept = fs::read(&log).unwrap();
    if let Some(last_batch) = added.ok().map(Option::unwrap) {
        tree.commit(last_batch).unwrap();
        let whole = fs::read(&log).unwrap();
        kept = whole[..rng.random_range(kept.len()..whole.len())].to_vec();
    }
    if rng.random_bool(0.5) {
        tree.versions.major_compact().unwrap();
    }
    let in_rollback = Stop::Manifest(rng.random_range(0..4)).path(&tree);
    drop(tree);

    // The first rollback stops at one of its spans, or loses its batch.
    fs::write(&log, &kept).unwrap();
    obstructed(&in_rollback, || {
        drop(FjallTree::open(dir.path(), &Budget::new(1 << 20), 0))
    });
    fs::write(&log, &kept).unwrap();
    let tree = open(dir.path());
    assert_agrees(&tree, &model);

    // A journal that was replaced does not repeat the load.
    if rng.random_bool(0.75) {
        apply(&tree, &mut model, lost);
    }
    apply(&tree, &mut model, changes_of(2, rng));
    drop(tree);
    let tree = open(dir.path());
    assert_agrees(&tree, &model);
    move_commits(&tree, Place::LastLevel);
    drop(tree);
    assert_agrees(&open(dir.path()), &model);
    is_stopped
}

#[test]
fn a_crash_at_any_step_loses_only_the_load_and_brings_nothing_back() {
    let mut rng = StdRng::seed_from_u64(1);
    let kinds: [fn(u64) -> Stop; 2] = [Stop::File, Stop::Manifest];
    for place in [
        Place::Memtable,
        Place::Sealed,
        Place::FirstLevel,
        Place::LastLevel,
    ] {
        for stop in kinds {
            let steps = (0..10).find(|others| !crash_and_replay(place, stop(*others), &mut rng));
            assert!(steps >= Some(2), "{steps:?} steps");
        }
    }
}

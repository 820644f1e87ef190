//! Filters of keys: a search with them finds what fjall's own search finds, in fewer files.

use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use fjall::{AbstractTree, Slice};

use super::*;
use crate::store::budget::Budget;
use crate::store::filters::{FilterLimits, KeyFilters};
use crate::store::fjall_store::FjallTree;
use crate::store::superseded::Superseded;
use crate::store::tree::Tree;

/// A key and a timestamp.
type Place = (u8, u64);

/// Without threads, so that the test decides what is in which table. Without a cache, so that every
/// search reads its files.
fn open(dir: &Path, limits: FilterLimits) -> FjallTree {
    let superseded = Arc::new(Superseded::new(&dir.join("superseded")));
    FjallTree::open_within(dir, &Budget::new(0), 0, superseded, limits).unwrap()
}

/// Each key is a prefix of the next.
fn encoded((number, timestamp): Place) -> Vec<u8> {
    encoding::version(&vec![0; number.into()], Timestamp(timestamp))
}

/// The value is long enough that the versions of a key span blocks.
fn value(timestamp: u64) -> Vec<u8> {
    timestamp.to_be_bytes().repeat(200)
}

/// Inserts the versions marked with `true`, and removes the others.
fn commit(tree: &FjallTree, changes: impl IntoIterator<Item = (Place, bool)>) {
    let mut batch = tree.batch();
    for (place, inserts) in changes {
        match inserts {
            true => tree.insert(&mut batch, &encoded(place), value(place.1).into()),
            false => tree.remove(&mut batch, &encoded(place)),
        }
    }
    tree.commit(batch).unwrap();
}

fn flush(tree: &FjallTree) {
    tree.versions.tree.flush_active_memtable(0).unwrap();
}

/// Writes the changes to a file of their own.
fn file(tree: &FjallTree, changes: impl IntoIterator<Item = (Place, bool)>) {
    commit(tree, changes);
    flush(tree);
}

/// Makes the filters of unflushed keys forget all keys: that takes a later commit in a file.
fn settle(tree: &FjallTree) {
    for _ in 0..2 {
        let mut batch = tree.batch();
        tree.insert(&mut batch, encoding::BATCH_MARK_KEY, Slice::from(&[]));
        tree.commit(batch).unwrap();
        flush(tree);
    }
}

fn bounds((number, at): Place) -> [Bound<Vec<u8>>; 2] {
    [at, 0].map(|timestamp| Bound::Included(encoded((number, timestamp))))
}

fn timestamps(records: impl Iterator<Item = fjall::Result<(Slice, Slice)>>) -> Vec<u64> {
    let timestamp = |(key, stored): (Slice, Slice)| {
        let timestamp = encoding::split(&key).unwrap().1.0;
        assert_eq!(*stored, value(timestamp));
        timestamp
    };
    records.map(|record| timestamp(record.unwrap())).collect()
}

/// The versions of a key up to a timestamp, the newest first.
fn found(tree: &FjallTree, place: Place) -> Vec<u64> {
    let [start, end] = bounds(place);
    timestamps(tree.range(start, end, Direction::Forward))
}

fn is_filtered(tree: &FjallTree, number: u8) -> bool {
    let [start, end] = bounds((number, 99));
    tree.filters.search(&start, &end).is_some()
}

/// Searches for a key until the first filter is there.
fn miss_until_built(tree: &FjallTree, number: u8) {
    assert!(is_filtered(tree, number));
    for _ in 0..60_000 {
        if tree.filters.files.bytes() > 0 {
            return;
        }
        found(tree, (number, 99));
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    panic!("no filter was built");
}

/// The key 2 in an older file, and the keys around it in a newer one.
fn two_files(dir: &Path, limits: FilterLimits) -> FjallTree {
    let tree = open(dir, limits);
    file(&tree, [((2, 1), true), ((3, 1), true)]);
    file(&tree, [((1, 2), true), ((3, 1), false)]);
    settle(&tree);
    tree
}

#[test]
fn a_file_without_the_key_is_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let tree = two_files(dir.path(), FilterLimits::eager());
    miss_until_built(&tree, 2);
    assert_eq!(found(&tree, (3, 9)), [0; 0], "a removal is in the filter too");
    let files = tree.versions.tree.current_version();
    let newer = files.iter_tables().find(|file| file.tombstone_count() > 0);
    std::fs::write(&*newer.unwrap().path, "").unwrap();
    assert_eq!(found(&tree, (2, 9)), [1]);
    let [start, end] = bounds((1, 9));
    let damaged = tree.range(start, end, Direction::Forward).next();
    assert!(matches!(damaged, Some(Err(_))));
}

#[test]
fn filters_are_built_only_within_their_memory_and_after_enough_misses() {
    let limits = |file_bytes, records_per_miss| FilterLimits {
        file_bytes,
        records_per_miss,
        ..FilterLimits::eager()
    };
    for (limits, searches) in [(limits(1, u64::MAX), 500), (limits(1 << 20, 1), 1)] {
        let dir = tempfile::tempdir().unwrap();
        let mut tree = two_files(dir.path(), limits);
        for _ in 0..searches {
            assert_eq!(found(&tree, (2, 9)), [1]);
        }
        tree.filters.files.stop_building();
        assert_eq!(tree.filters.files.bytes(), 0);
    }
}

#[test]
fn a_search_outlasts_a_compaction_and_the_filters_of_compacted_files_go() {
    let dir = tempfile::tempdir().unwrap();
    let mut tree = two_files(dir.path(), FilterLimits::eager());
    miss_until_built(&tree, 2);
    tree.filters.files.stop_building();
    let files = tree.versions.tree.current_version();
    let older = files.iter_tables().min_by_key(|file| file.id());
    let older = older.unwrap().path.clone();
    drop(files);
    let [start, end] = bounds((2, 9));
    let search = tree.range(start, end, Direction::Forward);
    tree.versions.tree.major_compact(1 << 20, u64::MAX).unwrap();
    assert!(older.exists());
    assert_eq!(timestamps(search), [1]);
    assert!(!older.exists());
    assert_eq!(found(&tree, (1, 1)), [0; 0]);
    assert_eq!(tree.filters.files.bytes(), 0);
}

#[test]
fn a_key_is_left_to_fjall_until_it_is_in_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let tree = two_files(dir.path(), FilterLimits::eager());
    commit(&tree, [((2, 1), false)]);
    assert_eq!([1, 2].map(|number| is_filtered(&tree, number)), [true, false]);
    flush(&tree);
    settle(&tree);
    assert!(is_filtered(&tree, 2));
}

#[test]
fn a_range_of_several_keys_is_left_to_fjall() {
    let dir = tempfile::tempdir().unwrap();
    let tree = two_files(dir.path(), FilterLimits::eager());
    commit(&tree, [((2, 5), true)]);
    let [start, end] = [(1, 9), (3, 0)].map(|place| Bound::Included(encoded(place)));
    assert_eq!(timestamps(tree.range(start, end, Direction::Forward)), [2, 5, 1]);
}

#[test]
fn a_search_sees_every_finished_commit_while_files_come_and_go() {
    let dir = tempfile::tempdir().unwrap();
    let tree = open(dir.path(), FilterLimits::eager());
    let key_of = |timestamp| (timestamp % 5) as u8;
    let committed = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for timestamp in 1..=100 {
                commit(&tree, [((key_of(timestamp), timestamp), true)]);
                committed.store(timestamp, SeqCst);
                flush(&tree);
                if timestamp % 4 == 0 {
                    tree.versions.tree.major_compact(1 << 20, 0).unwrap();
                }
            }
        });
        while !writer.is_finished() {
            let last = committed.load(SeqCst);
            for timestamp in (1..=last).rev().take(5) {
                let found = found(&tree, (key_of(timestamp), timestamp));
                assert_eq!(found.first(), Some(&timestamp));
            }
        }
    });
}

#[derive(Clone, Debug)]
enum Step {
    Commit(BTreeMap<Place, bool>),
    Ingest(Place),
    /// The memtable is full, and waits to be flushed.
    Seal,
    /// Writes out only the tables that wait.
    FlushSealed,
    Flush,
    Compact,
    Restart,
    /// New filters find whatever is in memory. fjall itself replays into full tables only from a
    /// log of 64 MiB.
    ForgetFilters,
}

fn step() -> impl Strategy<Value = Step> {
    let place = || (0..8_u8, 1..8_u64);
    let changes = prop::collection::btree_map(place(), prop::bool::weighted(0.6), 1..5);
    prop_oneof![
        12 => changes.prop_map(Step::Commit),
        1 => place().prop_map(Step::Ingest),
        3 => Just(Step::Seal),
        2 => Just(Step::FlushSealed),
        3 => Just(Step::Flush),
        1 => Just(Step::Compact),
        1 => Just(Step::Restart),
        1 => Just(Step::ForgetFilters),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn searches_agree_with_a_map(
        steps in prop::collection::vec(step(), 20..50),
        unflushed_records in prop::sample::select(vec![1, 6]),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let limits = FilterLimits { unflushed_records, ..FilterLimits::eager() };
        let mut tree = open(dir.path(), limits);
        let mut model = BTreeMap::new();
        for step in steps {
            let inner = tree.versions.tree.clone();
            match step {
                Step::Commit(changes) => {
                    commit(&tree, changes.clone());
                    model.extend(changes);
                }
                Step::Ingest(place) => {
                    tree.ingest([(encoded(place), Some(value(place.1).into()))].into_iter()).unwrap();
                    model.insert(place, true);
                }
                // With more of them, a commit would wait.
                Step::Seal if inner.sealed_memtable_count() < 2 => drop(inner.rotate_memtable()),
                Step::Seal | Step::FlushSealed => drop(inner.flush(&inner.get_flush_lock(), 0).unwrap()),
                Step::Flush if inner.l0_run_count() < 9 => flush(&tree),
                Step::Flush | Step::Compact => inner.major_compact(4_000, 0).unwrap(),
                Step::Restart => {
                    drop((inner, tree));
                    tree = open(dir.path(), limits);
                }
                Step::ForgetFilters => tree.filters = KeyFilters::new(inner, limits).unwrap(),
            }
            for number in 0..9 {
                for at in [3, 9] {
                    let versions = model.range((number, 0)..=(number, at)).rev();
                    let expected: Vec<_> = versions.filter(|(_, is)| **is).map(|(place, _)| place.1).collect();
                    prop_assert_eq!(found(&tree, (number, at)), expected, "key {} at {}", number, at);
                }
            }
        }
    }
}

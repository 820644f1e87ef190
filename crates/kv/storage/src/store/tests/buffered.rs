//! The write buffer in front of fjall.

use std::io;
use std::ops::Bound;
use std::time::Duration;

use fjall::AbstractTree;
use meridian_types::ClusterVersion;

use super::*;
use crate::store::budget::Budget;
use crate::store::buffered::Buffered;
use crate::store::tree::{Fault, Tree};

const NEVER: Duration = Duration::from_secs(3_600);

fn open(dir: &tempfile::TempDir, table_bytes: usize, interval: Duration) -> FjallStore {
    let limits = BufferLimits {
        table_bytes,
        interval,
    };
    FjallStore::open_within(dir.path(), &Budget::new(CACHE_BYTES), limits).unwrap()
}

/// After the metadata. Every third one is too long to lie in a node of the table.
fn key(number: u8) -> Vec<u8> {
    let len = if number.is_multiple_of(3) { 60 } else { 1 };
    [vec![9], vec![number; len]].concat()
}

fn commit(tree: &impl Tree, changes: &[(u8, Option<u8>)]) {
    commit_with_bulk(tree, &[], changes);
}

fn commit_with_bulk(tree: &impl Tree, bulk: &[(u8, u8)], changes: &[(u8, Option<u8>)]) {
    let mut batch = tree.batch();
    for (number, value) in bulk {
        tree.insert_bulk(&mut batch, &key(*number), &[*value]);
    }
    for (number, value) in changes {
        match value {
            Some(value) => tree.insert(&mut batch, &key(*number), vec![*value].into()),
            None => tree.remove(&mut batch, &key(*number)),
        }
    }
    assert!(tree.commit(batch).is_ok());
}

fn numbers<S: AsRef<[u8]>, E>(records: impl Iterator<Item = Result<(S, S), E>>) -> Vec<(u8, u8)> {
    let record = |(key, value): (S, S)| (key.as_ref()[1], value.as_ref()[0]);
    records.map(|item| record(item.ok().unwrap())).collect()
}

fn all(tree: &impl Tree) -> Vec<(u8, u8)> {
    numbers(tree.range(Bound::Included(key(0)), Bound::Unbounded, Direction::Forward))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(30))]

    #[test]
    fn the_buffer_and_the_engine_read_as_one_map(
        table_bytes in prop::sample::select(vec![1, 2_000, 1 << 20]),
        steps in prop::collection::vec(
            (
                prop::collection::vec((0..40_u8, any::<Option<u8>>()), 0..30),
                prop::option::weighted(0.3, prop::collection::vec((0..40_u8, any::<u8>()), 1..60)),
                prop::bool::weighted(0.2),
                (0..40_u8, any::<bool>(), 0..40_u8, any::<bool>()),
            ),
            1..20,
        ),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir, table_bytes, NEVER);
        let mut model = BTreeMap::new();
        for (changes, bulk, drains, (first, has_first, last, has_last)) in steps {
            let mut bulk = bulk.unwrap_or_default();
            bulk.chunks_mut(20).for_each(|ascent| ascent.sort_unstable());
            commit_with_bulk(&store.tree, &bulk, &changes);
            model.extend(bulk.into_iter().map(|(number, value)| (number, Some(value))));
            model.extend(changes);
            if drains {
                store.tree.drained().unwrap();
            }
            let found = store.tree.get(&key(first)).unwrap().map(|value| value[0]);
            prop_assert_eq!(found, model.get(&first).copied().flatten());
            let bound = |number, has| if has { Bound::Included(number) } else { Bound::Excluded(number) };
            let bounds = (bound(first.min(last), has_first), bound(first.max(last), has_last));
            let mut expected: Vec<_> = model
                .iter()
                .filter(|(number, _)| std::ops::RangeBounds::contains(&bounds, *number))
                .filter_map(|(number, value)| Some((*number, (*value)?)))
                .collect();
            for direction in [Direction::Forward, Direction::Reverse] {
                let found = store.tree.range(bounds.0.map(key), bounds.1.map(key), direction);
                prop_assert_eq!(&numbers(found), &expected);
                expected.reverse();
            }
        }
        let before = all(&store.tree);
        drop(store);
        prop_assert_eq!(all(&open(&dir, 1, NEVER).tree), before, "the rest is written at the end");
    }
}

/// Garbage collection removes a tombstone when what it hides is gone. An older range may still have
/// that.
#[test]
fn an_open_range_sees_no_later_removal() {
    // Whether the table goes to the engine after the first value, the second one, and the removals.
    for drains in 0..8 {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir, 1 << 20, NEVER);
        let drain = |step: u8| {
            if drains & (1 << step) != 0 {
                store.tree.drained().unwrap();
            }
        };
        commit(&store.tree, &[(1, Some(0)), (3, Some(0))]);
        drain(0);
        commit(&store.tree, &[(2, Some(7)), (3, None)]);
        let range = store
            .tree
            .range(Bound::Included(key(0)), Bound::Unbounded, Direction::Forward);
        drain(1);
        commit(&store.tree, &[(1, None), (2, None), (3, None)]);
        drain(2);
        assert_eq!(numbers(range), [(1, 0), (2, 7)], "{drains:03b}");
        assert_eq!(all(&store.tree), []);
    }
}

#[test]
fn an_open_range_sees_no_later_removal_of_a_bulk_write() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir, 1 << 20, NEVER);
    let tree = &store.tree;
    commit_with_bulk(tree, &[(1, 7), (2, 7)], &[(2, None)]);
    let range = tree.range(Bound::Included(key(0)), Bound::Unbounded, Direction::Forward);
    commit(tree, &[(1, None)]);
    assert_eq!(numbers(range), [(1, 7)]);
    assert_eq!(all(tree), []);
}

/// 300 rows, and then their entries in an index.
fn rows_and_index(round: u64) -> AppliedBatch {
    let versions = (0..600).map(|number| VersionWrite {
        key: format!("{} {round} {number:03}", 1 - number / 300)
            .as_str()
            .into(),
        timestamp: Timestamp(round),
        value: Some(vec![b' '; 100].into()),
    });
    AppliedBatch {
        versions: versions.collect(),
        ..AppliedBatch::default()
    }
}

#[test]
fn a_load_and_the_commits_beside_it_become_one_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir, 100_000, NEVER);
    store.allow_formats(ClusterVersion::LARGE_DATA);
    for round in 1..=4 {
        store.apply(&rows_and_index(round)).unwrap();
        store.apply(&batch(&[("small", round, Some("value"))])).unwrap();
    }
    let buffered = all_versions(&store, 1_000);
    assert_eq!(buffered.len(), 4 * 601);
    let tree = &store.tree.drained().unwrap().versions.tree;
    assert_eq!((tree.table_count(), tree.active_memtable().len()), (1, 0));
    assert!(tree.disk_space() < 4 * 600 * 50, "it is compressed");
    assert_eq!(all_versions(&store, 1_000), buffered);

    store.apply(&rows_and_index(5)).unwrap();
    store.flush().unwrap();
    assert_eq!(tree.table_count(), 2, "the rest of the load");

    store.apply(&rows_and_index(6)).unwrap();
    store.flush().unwrap();
    assert_eq!(tree.table_count(), 2, "a short load is not worth a file");
}

#[test]
fn rows_and_their_index_become_files_of_the_last_level() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir, 100_000, NEVER);
    store.allow_formats(ClusterVersion::WIDER_LIMITS);
    for round in 1..=4 {
        store.apply(&rows_and_index(round)).unwrap();
        store.apply(&batch(&[("small", round, Some("value"))])).unwrap();
    }
    let buffered = all_versions(&store, 1_000);
    let tree = &store.tree.drained().unwrap().versions.tree;
    assert_eq!((tree.l0_run_count(), tree.level_table_count(6)), (0, Some(2)));
    assert!(tree.disk_space() < 4 * 600 * 50, "they are compressed");
    assert_eq!(all_versions(&store, 1_000), buffered);
    let found = store.newest(b"1 2 150", Timestamp(9)).unwrap();
    assert_eq!(found.unwrap().timestamp, Timestamp(2));
}

#[test]
fn changes_reach_the_engine_when_a_table_is_full_or_old() {
    for (table_bytes, interval) in [(1, NEVER), (1 << 20, Duration::from_millis(5))] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir, table_bytes, interval);
        for number in 1..=3 {
            commit(&store.tree, &[(number, Some(0))]);
            commit(&store.tree, &[(0, None)]);
            let has_arrived = |_| {
                std::thread::sleep(Duration::from_millis(5));
                all(store.tree.engine()).contains(&(number, 0))
            };
            assert!((0..6_000).any(has_arrived), "{table_bytes} bytes, {interval:?}");
        }
    }
}

/// An empty engine that panics in each write.
struct Panics;

impl Tree for Panics {
    type Slice = fjall::Slice;
    type Batch = ();
    type Error = io::Error;

    fn get(&self, _: &[u8]) -> Result<Option<Self::Slice>, io::Error> {
        Ok(None)
    }

    fn range(
        &self,
        _: Bound<Vec<u8>>,
        _: Bound<Vec<u8>>,
        _: Direction,
    ) -> impl Iterator<Item = Result<(Self::Slice, Self::Slice), io::Error>> + 'static {
        std::iter::empty()
    }

    fn batch(&self) {}

    fn insert(&self, (): &mut (), _: &[u8], _: Self::Slice) {}

    fn remove(&self, (): &mut (), _: &[u8]) {}

    fn commit(&self, (): ()) -> Result<(), io::Error> {
        panic!("on purpose")
    }

    fn flush(&self) -> Result<(), io::Error> {
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        0
    }

    fn fault(_: &io::Error) -> Fault {
        Fault::Damage
    }

    fn close(self, _: &std::path::Path) {}
}

#[test]
fn after_a_panic_of_the_engine_commits_fail_instead_of_waiting_for_room() {
    let limits = BufferLimits {
        table_bytes: 1,
        interval: NEVER,
    };
    let tree = Buffered::new(Panics, limits).unwrap();
    commit(&tree, &[(1, Some(1))]);
    commit(&tree, &[(2, Some(2))]);
    let failure = tree.commit(tree.batch()).unwrap_err();
    assert_eq!(failure.to_string(), "the engine panicked in a write");
    assert_eq!(all(&tree), [(1, 1), (2, 2)], "both tables stay readable");
}

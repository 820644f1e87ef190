mod crashes;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use meridian_types::Timestamp;

use super::*;
use crate::store::budget::Budget;

const ROWS: u64 = 100;

fn open(dir: &Path) -> FjallTree {
    FjallTree::open(dir, &Budget::new(1 << 20), 0).unwrap()
}

fn version(key: &str, at: u64) -> Vec<u8> {
    encoding::version(key.as_bytes(), Timestamp(at))
}

/// Metadata, rows, their entries in an index, and small commits around both.
fn keys(round: u64) -> Vec<Vec<u8>> {
    let mut keys = vec![encoding::HORIZON_KEY.to_vec()];
    keys.extend(["a", "z"].map(|key| version(key, (round + 1) * ROWS)));
    for row in round * ROWS..(round + 1) * ROWS {
        keys.extend(["index", "rows"].map(|name| version(&format!("{name} {row:05}"), row)));
    }
    keys.sort();
    keys
}

fn insertions(keys: &[Vec<u8>]) -> Vec<ChangeRef<'_>> {
    keys.iter().map(|key| (&key[..], Some(&key[..]))).collect()
}

fn load(tree: &FjallTree, round: u64) {
    assert!(tree.ingest_behind(&insertions(&keys(round))).unwrap(), "{round}");
}

#[track_caller]
fn assert_has(tree: &FjallTree, rounds: u64) {
    let mut expected: BTreeSet<Vec<u8>> = (0..rounds).flat_map(keys).collect();
    expected.insert(encoding::BATCH_MARK_KEY.to_vec());
    let stored = tree
        .versions
        .iter()
        .map(|record| record.into_inner().unwrap().0.to_vec())
        .filter(|key| key.as_slice() != encoding::CLEARED_KEY);
    assert_eq!(stored.collect::<BTreeSet<Vec<u8>>>(), expected);
    let files = tree.versions.tree.current_version();
    assert!(files.iter_levels().skip(1).all(|level| level.run_count() <= 1));
}

/// The records in the files that were not seen before.
fn newly_written(tree: &FjallTree, seen: &mut BTreeSet<u64>) -> u64 {
    let files = tree.versions.tree.current_version();
    let new = files.iter_tables().filter(|file| seen.insert(file.id()));
    new.map(|file| file.metadata.item_count).sum()
}

#[test]
fn a_load_is_written_once_beside_small_commits() {
    for is_within_a_file in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let tree = open(dir.path());
        let (lsm, mut seen) = (&tree.versions.tree, BTreeSet::new());
        load(&tree, 0);
        if is_within_a_file {
            lsm.flush_active_memtable(0).unwrap();
            tree.versions.major_compact().unwrap();
        }
        newly_written(&tree, &mut seen);
        let mut written = 0;
        // The numbers of flushes leave level 0 empty, in use, and due for a compaction.
        for (round, flushes) in (1..).zip([0, 1, 4, 0]) {
            load(&tree, round);
            for _ in 0..flushes {
                tree.write_marks(&[], 1).unwrap();
                lsm.flush_active_memtable(0).unwrap();
            }
            written += newly_written(&tree, &mut seen);
            lsm.compact(tree.versions.config.compaction_strategy.clone(), 0)
                .unwrap();
            written += newly_written(&tree, &mut seen);
        }
        assert!((8 * ROWS..10 * ROWS).contains(&written), "{written}");
        assert_has(&tree, 5);
        drop(tree);
        assert_has(&open(dir.path()), 5);
    }
}

#[test]
fn an_ingestion_that_lacks_its_last_batch_is_rolled_back() {
    for is_compacted in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        load(&open(dir.path()), 0);
        // The second opening cuts off the space that fjall has reserved for its log.
        let (tree, log, lost) = (open(dir.path()), dir.path().join("0.jnl"), keys(1));
        let last_batch = tree.add_behind(&insertions(&lost)).unwrap().unwrap();
        let synced = fs::read(&log).unwrap();
        tree.commit(last_batch).unwrap();
        assert!(tree.get(&lost[50]).unwrap().is_some());
        if is_compacted {
            tree.versions.major_compact().unwrap();
        }
        drop(tree);

        // One power loss takes the last batch, and another one that of the rollback.
        for _ in 0..2 {
            fs::write(&log, &synced).unwrap();
            assert_has(&open(dir.path()), 1);
        }
        let tree = open(dir.path());
        assert_has(&tree, 1);
        let cleared = tree.get(encoding::CLEARED_KEY).unwrap();
        let cleared = cleared.and_then(|stored| encoding::number(&stored));
        assert_eq!(cleared, is_compacted.then_some(2 * ROWS - 1));
        let is_ingested = tree.ingest_behind(&insertions(&lost)).unwrap();
        assert_eq!(is_ingested, !is_compacted, "removals would hide it");
        drop(tree);
        assert_has(&open(dir.path()), 1 + u64::from(is_ingested));
    }
}

#[test]
fn an_earlier_removal_hides_nothing_of_a_load() {
    for place in ["memtable", "sealed", "file"] {
        let dir = tempfile::tempdir().unwrap();
        let tree = open(dir.path());
        load(&tree, 0);
        let mut batch = tree.batch();
        tree.remove(&mut batch, &keys(1)[50]);
        tree.commit(batch).unwrap();
        match place {
            "sealed" => assert!(tree.versions.tree.rotate_memtable().is_some()),
            "file" => tree.versions.tree.flush_active_memtable(0).unwrap(),
            _ => {}
        }
        load(&tree, 1);
        assert_has(&tree, 2);
    }
}

//! Lets the tests of stores control fjall's background work.

use super::*;

impl FjallStore {
    /// Opens a store without fjall's threads, which never flushes a memtable, and whose commits
    /// wait for `stall_timeout`.
    pub(in crate::store) fn open_stuck(dir: &Path, stall_timeout: Duration) -> Self {
        let mut tree = FjallTree::open(&dir.join(DIRECTORY), &Budget::new(1 << 20), 0).unwrap();
        tree.stall_timeout = stall_timeout;
        Self::buffered(dir, tree, BufferLimits::default()).unwrap()
    }

    /// Opens a store whose compactions move even a single superseded version, and that builds
    /// filters immediately.
    pub(in crate::store) fn open_eager(dir: &Path) -> Result<Self> {
        let path = dir.join(DIRECTORY);
        let superseded = Arc::new(Superseded::eager(&path.join(SUPERSEDED)));
        let tree = FjallTree::open_within(
            &path,
            &Budget::new(1 << 20),
            WORKERS,
            superseded,
            FilterLimits::eager(),
        )
        .unwrap();
        Self::buffered(dir, tree, BufferLimits::default())
    }

    /// Makes the current memtable wait to be flushed.
    pub(in crate::store) fn rotate(&self) {
        if let Ok(fjall) = self.tree.drained() {
            fjall.versions.rotate_memtable().unwrap();
        }
    }

    /// Flushes all memtables and compacts all files, as fjall does in the background.
    pub(in crate::store) fn compact_all(&self) {
        let versions = &self.tree.drained().unwrap().versions;
        versions.rotate_memtable_and_wait().unwrap();
        versions.major_compact().unwrap();
    }
}

#[test]
fn ingested_files_are_compacted_without_the_threads_of_fjall() {
    let dir = tempfile::tempdir().unwrap();
    let tree = FjallTree::open(dir.path(), &Budget::new(1 << 20), WORKERS).unwrap();
    for _ in 0..catch_up::LOAD_RUNS / 2 {
        // The ingestion flushes this commit, as a run of its own.
        let mut batch = tree.batch();
        tree.insert(&mut batch, b"key", Slice::from("older"));
        tree.commit(batch).unwrap();
        tree.ingest([(b"key", Some(Slice::from("value")))].into_iter())
            .unwrap();
    }
    while tree.versions.tree.l0_run_count() >= catch_up::LOAD_RUNS {
        tree.check_threads().unwrap();
        sleep(ROOM_PAUSE);
    }
    assert_eq!(tree.database.compactions_completed(), 0);
    assert_eq!(tree.get(b"key").unwrap(), Some(Slice::from("value")));
}

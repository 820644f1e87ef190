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

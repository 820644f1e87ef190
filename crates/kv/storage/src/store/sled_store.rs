//! Keeps versions in sled.
//!
//! Caveat: sled's flush does not survive a power loss, so nothing relies on it. Missing batches are
//! read from the journal again.

use std::fs::{File, TryLockError};
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::time::{Duration, Instant};

use sled::IVec;

use super::Direction;
use super::tree::{Fault, Result, Tree, TreeStore, directed, without_panic};
use crate::error::StoreError;

/// The file that sled locks while the directory is open.
const LOCK_FILE: &str = "db";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_PAUSE: Duration = Duration::from_millis(1);

/// A version store in sled.
pub type SledStore = TreeStore<SledTree>;

/// The tree of sled.
pub struct SledTree {
    db: sled::Db,
}

impl SledStore {
    /// Opens or creates the store in `dir`. Uses `cache_bytes` of memory for pages, and writes
    /// applied batches to disk every `flush_interval_ms`.
    pub fn open(dir: &Path, cache_bytes: u64, flush_interval_ms: u64) -> Result<Self> {
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(cache_bytes)
            .flush_every_ms(Some(flush_interval_ms));
        let opened = without_panic(dir, || config.open())?;
        let db = opened.map_err(|error| match error {
            sled::Error::Io(io) if io.kind() == io::ErrorKind::WouldBlock || is_lock_error(&io) => {
                StoreError::Locked { dir: dir.to_owned() }
            }
            other => SledTree::fault(&other).error(dir, &other),
        })?;
        Self::on(dir, SledTree { db })
    }
}

fn is_locked(lock_file: &Path) -> bool {
    // The lock is released with the file.
    File::open(lock_file).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// sled wraps the error of the lock into one of kind `Other`.
fn is_lock_error(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Other && error.to_string().contains("lock")
}

impl Tree for SledTree {
    type Slice = IVec;
    type Batch = sled::Batch;
    type Error = sled::Error;

    fn get(&self, key: &[u8]) -> sled::Result<Option<IVec>> {
        self.db.get(key)
    }

    fn range(
        &self,
        start: Bound<Vec<u8>>,
        end: Bound<Vec<u8>>,
        direction: Direction,
    ) -> impl Iterator<Item = sled::Result<(IVec, IVec)>> + 'static {
        directed(self.db.range::<Vec<u8>, _>((start, end)), direction)
    }

    fn batch(&self) -> sled::Batch {
        sled::Batch::default()
    }

    fn insert(&self, batch: &mut sled::Batch, key: &[u8], value: IVec) {
        batch.insert(key, value);
    }

    fn remove(&self, batch: &mut sled::Batch, key: &[u8]) {
        batch.remove(key);
    }

    fn commit(&self, batch: sled::Batch) -> sled::Result<()> {
        self.db.apply_batch(batch)
    }

    fn flush(&self) -> sled::Result<()> {
        self.db.flush().map(|_| ())
    }

    fn disk_bytes(&self) -> u64 {
        self.db.size_on_disk().unwrap_or_default()
    }

    fn fault(error: &sled::Error) -> Fault {
        match error {
            sled::Error::Io(error) => Fault::of_io(error),
            _ => Fault::Damage,
        }
    }

    /// sled's threads keep the directory locked for a moment after the last handle is dropped.
    fn close(self, dir: &Path) {
        let lock_file = dir.join(LOCK_FILE);
        drop(self);
        let began = Instant::now();
        while began.elapsed() < CLOSE_TIMEOUT && is_locked(&lock_file) {
            std::thread::sleep(CLOSE_PAUSE);
        }
    }
}

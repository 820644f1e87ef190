//! The memory that the stores of one node share, so that many need no more than one.
//!
//! | | what |
//! |---|---|
//! | shared | fjall's block cache; also pins, the limits on reads, and the processor share of garbage collection |
//! | divided equally | the cache of newest versions, Bloom filters, fjall's memtable; sled's cache when a store opens |
//! | not shared | seven mostly idle threads with fjall, the write buffer, the indexes of runs |
//!
//! A node with 40 MB of data, written twice and scanned, used 278 MiB with one replica and 555 MiB
//! with 28 (`RssAnon` of a process with all roles but `sql`, development build).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lsm_tree::Cache;

/// The number of stores among which a limit is divided. Clones see its changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sharers(Arc<AtomicU64>);

impl Sharers {
    pub fn set(&self, count: usize) {
        self.0.store(count as u64, Ordering::Relaxed);
    }

    /// The part of one store.
    pub fn part_of(&self, total: u64) -> u64 {
        total / self.0.load(Ordering::Relaxed).max(1)
    }
}

/// What a node gives to each store that it opens.
pub(crate) struct Budget {
    /// fjall's blocks. Their names hold a number of the tree that is unique in the process.
    pub cache: Arc<Cache>,
    pub sharers: Sharers,
}

impl Budget {
    pub fn new(cache_bytes: u64) -> Self {
        Self {
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            sharers: Sharers::default(),
        }
    }
}

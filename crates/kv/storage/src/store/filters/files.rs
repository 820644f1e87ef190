//! Builds a Bloom filter for each file in which lookups often miss.
//!
//! A filter costs a reading of its file. So a store that is only written builds none, and the
//! oldest files, in which most searches succeed, get theirs only if missing keys are looked up.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use fastbloom::BloomFilter;
use fjall::{AbstractTree, AnyTree};
use lsm_tree::{Table, TableId};
use parking_lot::RwLock;

use super::{FilterLimits, KeyHash};
use crate::store::budget::Sharers;

/// Gives a false positive rate of about 1 %.
const BITS_PER_RECORD: u64 = 10;
const HASHES: u32 = 5;

#[derive(Default)]
struct FileState {
    /// Lookups that missed since the last attempt to build the filter.
    misses: AtomicU64,
    filter: OnceLock<BloomFilter>,
}

type Files = BTreeMap<TableId, Arc<FileState>>;

pub(in crate::store) struct FileFilters {
    limits: FilterLimits,
    /// The stores that divide `limits.file_bytes`.
    pub sharers: Sharers,
    files: RwLock<Files>,
    builder: Option<Builder>,
}

struct Builder {
    /// Takes a file only while the thread is idle: a waiting file would stay on disk after a
    /// compaction.
    wanted: SyncSender<(Table, Arc<FileState>)>,
    thread: JoinHandle<()>,
}

impl Drop for FileFilters {
    fn drop(&mut self) {
        self.stop_building();
    }
}

impl FileFilters {
    /// Starts the thread that builds filters.
    pub fn new(limits: FilterLimits) -> io::Result<Self> {
        let (wanted, files) = sync_channel::<(Table, Arc<FileState>)>(0);
        let thread = std::thread::Builder::new().name("store-filters".to_owned());
        let thread = thread.spawn(move || {
            for (file, state) in files {
                match build(&file) {
                    Ok(filter) => drop(state.filter.set(filter)),
                    // A read or a compaction that needs the same block reports the error.
                    Err(error) => tracing::debug!(%error, file = file.id(), "no filter was built"),
                }
            }
        })?;
        Ok(Self {
            limits,
            sharers: Sharers::default(),
            files: RwLock::default(),
            builder: Some(Builder { wanted, thread }),
        })
    }

    /// Waits for the filter that is being built, and builds no more.
    pub fn stop_building(&mut self) {
        if let Some(Builder { wanted, thread }) = self.builder.take() {
            drop(wanted);
            let _ = thread.join();
        }
    }

    /// `false` only if the file has no record of the key, not even a removal.
    pub fn may_hold(&self, file: &Table, key: KeyHash) -> bool {
        let files = self.files.read();
        let filter = files.get(&file.id()).and_then(|state| state.filter.get());
        filter.is_none_or(|filter| filter.contains_hash(key.0))
    }

    /// Counts a search that found nothing in the file.
    pub fn note_miss(&self, file: &Table, tree: &AnyTree) {
        let known = self.files.read().get(&file.id()).cloned();
        let state = known.unwrap_or_else(|| self.add(file, tree));
        let records = file.metadata.item_count;
        let misses = state.misses.fetch_add(1, Relaxed);
        if misses < records / self.limits.records_per_miss || state.filter.get().is_some() {
            return;
        }
        let has_room = self.bytes() + bits_for(file) / 8 <= self.sharers.part_of(self.limits.file_bytes);
        let takes = |builder: &Builder| builder.wanted.try_send((file.clone(), state.clone())).is_ok();
        if !has_room || self.builder.as_ref().is_some_and(takes) {
            state.misses.store(0, Relaxed);
        }
    }

    /// Begins to count for a file, and forgets those that were compacted away.
    fn add(&self, file: &Table, tree: &AnyTree) -> Arc<FileState> {
        let current = tree.current_version();
        let mut files = self.files.write();
        let kept = |file: &Table| files.remove_entry(&file.id());
        *files = current.iter_tables().filter_map(kept).collect();
        files.entry(file.id()).or_default().clone()
    }

    /// The memory of all filters.
    pub fn bytes(&self) -> u64 {
        let files = self.files.read();
        let filters = files.values().filter_map(|state| state.filter.get());
        filters.map(|filter| filter.num_bits() as u64 / 8).sum()
    }
}

/// The size of a file's filter. fjall knows only the number of versions, not that of keys.
fn bits_for(file: &Table) -> u64 {
    file.metadata.item_count.max(1) * BITS_PER_RECORD
}

/// Reads the file, bypassing fjall's block cache.
fn build(file: &Table) -> lsm_tree::Result<BloomFilter> {
    let bits = usize::try_from(bits_for(file)).map_err(io::Error::other)?;
    let mut filter = BloomFilter::with_num_bits(bits).hashes(HASHES);
    for record in file.scan()? {
        if let Some(key) = KeyHash::of(&record?.key.user_key) {
            filter.insert_hash(key.0);
        }
    }
    Ok(filter)
}

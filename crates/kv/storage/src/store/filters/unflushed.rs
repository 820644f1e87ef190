//! Knows which keys may be in fjall's memtables, which only fjall can search by range.
//!
//! Invariant: from before its commit until it is in a file, the key of a record is in one of the
//! filters. fjall flushes its memtables in the order of their sequence numbers, also before it
//! ingests a file. So if any file has a number, all records with lower numbers are in files too.

use std::sync::atomic::{AtomicBool, Ordering};

use fastbloom::AtomicBloomFilter;
use fjall::{AbstractTree, AnyTree, Database, SeqNo};
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::KeyHash;

/// Generous, because the last commit overfills a filter, and a lookup asks all filters.
const BITS_PER_RECORD: usize = 24;
const HASHES: u32 = 4;
const MIN_BITS: usize = 1 << 10;

pub(super) struct UnflushedKeys {
    filters: RwLock<Filters>,
    /// The records in the current filter. Held during a commit.
    records: Mutex<usize>,
    capacity: usize,
    /// Whether full tables from the replay of fjall's log may be left. Their keys are unknown.
    may_have_replayed: AtomicBool,
}

struct Filters {
    current: AtomicBloomFilter,
    /// Each with a sequence number above those of its records.
    full: Vec<(AtomicBloomFilter, SeqNo)>,
}

fn filter_for(records: usize) -> AtomicBloomFilter {
    AtomicBloomFilter::with_num_bits(MIN_BITS.max(records * BITS_PER_RECORD)).hashes(HASHES)
}

impl UnflushedKeys {
    /// Begins with the keys that fjall has replayed into its active table.
    pub fn new(tree: &AnyTree, capacity: usize) -> Self {
        let replayed = tree.active_memtable();
        let current = filter_for(capacity.max(replayed.len()));
        for record in replayed.iter() {
            if let Some(key) = KeyHash::of(&record.key.user_key) {
                current.insert_hash(key.0);
            }
        }
        let full = Vec::new();
        Self {
            filters: RwLock::new(Filters { current, full }),
            records: Mutex::new(replayed.len()),
            capacity,
            may_have_replayed: AtomicBool::new(true),
        }
    }

    /// Adds the keys of a commit. The caller holds the guard until fjall has numbered that commit.
    pub fn add(&self, keys: &[KeyHash], tree: &AnyTree, database: &Database) -> MutexGuard<'_, usize> {
        let mut records = self.records.lock();
        let next = (*records >= self.capacity).then(|| filter_for(self.capacity));
        let in_files = tree.get_highest_persisted_seqno().unwrap_or_default();
        let mut filters = self.filters.write();
        filters.full.retain(|(_, above)| *above > in_files);
        if let Some(next) = next {
            let full = std::mem::replace(&mut filters.current, next);
            filters.full.push((full, database.seqno()));
            *records = 0;
        }
        drop(filters);
        let filters = self.filters.read();
        for key in keys {
            filters.current.insert_hash(key.0);
        }
        *records += keys.len();
        records
    }

    /// `false` only if all committed records of the key are in files.
    pub fn may_hold(&self, key: KeyHash, tree: &AnyTree) -> bool {
        if self.may_have_replayed.load(Ordering::Acquire) {
            if tree.sealed_memtable_count() > 0 {
                return true;
            }
            self.may_have_replayed.store(false, Ordering::Release);
        }
        let filters = self.filters.read();
        let mut full = filters.full.iter().map(|(filter, _)| filter);
        filters.current.contains_hash(key.0) || full.any(|filter| filter.contains_hash(key.0))
    }
}

//! Bloom filters: looks for the versions of one key only in those files of fjall that may hold it.
//!
//! The versions of a key are a range. For a range fjall consults no Bloom filter, and reads a block
//! of every level. So these filters hold keys without their timestamps. They are only in memory.
//!
//! ```text
//! key ──> perhaps in a memtable? ──yes──> fjall's own search
//!              └─no──> the files whose filters admit it, merged as fjall merges them
//! ```
//! Caveat: this uses parts of lsm-tree, the tree within fjall, that are hidden from its
//! documentation. Its version is pinned for that reason.

mod files;
mod unflushed;

use std::io;
use std::ops::Bound;

use fjall::{AbstractTree, AnyTree, Database, Slice};
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder;

use super::encoding;
use files::FileFilters;
use unflushed::UnflushedKeys;

/// The sizes of filters, and when they are built.
#[derive(Clone, Copy, Debug)]
pub(super) struct FilterLimits {
    /// The memory of all filters of files, in bytes.
    pub file_bytes: u64,
    /// A file gets its filter after one missed lookup for every this many of its records.
    pub records_per_miss: u64,
    /// A filter of unflushed keys is full after this many records.
    pub unflushed_records: usize,
}

impl FilterLimits {
    /// The limits for a block cache of this size.
    pub fn beside(cache_bytes: u64) -> Self {
        Self {
            file_bytes: cache_bytes / 2,
            // Missed lookups on a disk have then cost about as much as reading the whole file.
            records_per_miss: 256,
            // Fewer than a memtable usually holds.
            unflushed_records: 100_000,
        }
    }

    /// Limits with which a few records and searches make use of all filters.
    #[cfg(test)]
    pub fn eager() -> Self {
        Self {
            file_bytes: 1 << 20,
            records_per_miss: u64::MAX,
            unflushed_records: 1,
        }
    }
}

/// The hash of a key, which all of its versions share.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    /// From the encoded key of a record. `None` for metadata.
    pub fn of(encoded: &[u8]) -> Option<Self> {
        encoding::split_version(encoded).map(|(prefix, _)| Self::of_prefix(prefix))
    }

    fn of_prefix(prefix: &[u8]) -> Self {
        Self(Builder::get_hash(prefix))
    }
}

/// The filters of one tree. Dropping them waits for their thread.
pub(super) struct KeyFilters {
    pub files: FileFilters,
    unflushed: UnflushedKeys,
    tree: AnyTree,
}

impl KeyFilters {
    /// Must be called before the first commit to the open tree.
    pub fn new(tree: AnyTree, limits: FilterLimits) -> io::Result<Self> {
        Ok(Self {
            files: FileFilters::new(limits)?,
            unflushed: UnflushedKeys::new(&tree, limits.unflushed_records),
            tree,
        })
    }

    /// Runs `commit`, which inserts or removes versions of these keys. Every commit to the tree
    /// must pass through here.
    pub fn committing<R>(&self, keys: &[KeyHash], database: &Database, commit: impl FnOnce() -> R) -> R {
        let _turn = self.unflushed.add(keys, &self.tree, database);
        commit()
    }

    /// A snapshot of the records between two versions of one key, in order. `None` if the bounds
    /// are anything else, or the key may be in memory.
    pub fn search(
        &self,
        start: &Bound<Vec<u8>>,
        end: &Bound<Vec<u8>>,
    ) -> Option<impl Iterator<Item = fjall::Result<(Slice, Slice)>> + use<>> {
        let (Bound::Included(start), Bound::Included(end)) = (start, end) else {
            return None;
        };
        let (prefix, _) = encoding::split_version(start)?;
        let key = KeyHash::of_prefix(prefix);
        if encoding::split_version(end)?.0 != prefix || self.unflushed.may_hold(key, &self.tree) {
            return None;
        }
        // Only now: a key leaves the unflushed ones after its file has joined the tree.
        let files = self.tree.current_version();
        let bounds = Slice::from(start.as_slice())..=Slice::from(end.as_slice());
        let mut found = Vec::new();
        for run in files.iter_levels().flat_map(|level| level.iter()) {
            let Some((first, last)) = run.range_overlap_indexes(&bounds) else {
                continue;
            };
            for file in run.get(first..=last)? {
                if !self.files.may_hold(file, key) {
                    continue;
                }
                let mut records = file.range(bounds.clone()).peekable();
                match records.peek() {
                    Some(_) => found.push(records),
                    None => self.files.note_miss(file, &self.tree),
                }
            }
        }
        let newest = MvccStream::new(Merger::new(found));
        Some(newest.filter_map(move |record| {
            // fjall deletes a compacted file when its last reader lets go of it.
            let _held = &files;
            match record {
                Ok(record) if record.key.is_tombstone() => None,
                Ok(record) => Some(Ok((record.key.user_key, record.value))),
                Err(error) => Some(Err(error.into())),
            }
        }))
    }
}

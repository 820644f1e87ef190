//! A committed transaction, decoded once for all watches.

use std::collections::VecDeque;
use std::sync::Arc;

use meridian_changes::{Changes, Transaction};
use meridian_types::{KeyRange, Timestamp, TxnId, Write};

/// The memory of a commit, and of each of its writes and ranges, besides the payload.
const COMMIT_OVERHEAD_BYTES: usize = 256;
const WRITE_OVERHEAD_BYTES: usize = 64;
/// A chunk ends with the timestamp with which it reaches this size.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Commit {
    pub id: TxnId,
    pub timestamp: Timestamp,
    pub cleared: Vec<KeyRange>,
    /// Ascending.
    pub writes: Vec<Write>,
    /// About the memory that it holds.
    pub bytes: usize,
}

/// Consecutive commits. Those with one timestamp are never in two chunks.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub commits: VecDeque<Arc<Commit>>,
    /// No commit up to here follows.
    pub through: Timestamp,
}

impl Commit {
    pub fn decode(txn: &Transaction) -> Result<Self, String> {
        let Changes { cleared, mut writes } = txn.changes()?;
        if !writes.is_sorted_by(|before, after| before.key <= after.key) {
            writes.sort_by(|left, right| left.key.cmp(&right.key));
        }
        let overhead = COMMIT_OVERHEAD_BYTES + (cleared.len() + writes.len()) * WRITE_OVERHEAD_BYTES;
        Ok(Self {
            id: txn.id,
            timestamp: txn.commit,
            cleared,
            writes,
            bytes: txn.payload.len() + overhead,
        })
    }

    /// Its writes of these keys.
    pub fn writes_in(&self, keys: &KeyRange) -> &[Write] {
        let rest = &self.writes[self.writes.partition_point(|write| write.key < keys.start)..];
        &rest[..rest.partition_point(|write| keys.contains(write.key.as_ref()))]
    }

    /// Whether it writes or deletes one of these keys.
    pub fn touches(&self, keys: &KeyRange) -> bool {
        !self.writes_in(keys).is_empty() || self.cleared.iter().any(|cleared| cleared.overlaps(keys))
    }
}

#[cfg(test)]
impl Commit {
    /// One that sets each of these ascending keys to itself.
    pub fn of(timestamp: u64, keys: &[&str]) -> Self {
        let write = |key: &&str| Write {
            key: (*key).into(),
            value: Some((*key).to_owned().into()),
        };
        Self {
            id: TxnId::default(),
            timestamp: Timestamp(timestamp),
            cleared: Vec::new(),
            writes: keys.iter().map(write).collect(),
            bytes: COMMIT_OVERHEAD_BYTES,
        }
    }
}

//! Size-tiered compaction of a checkpoint: decides which parts are merged, and what a merge drops.
//! No I/O.
//!
//! | merge | when | bounds |
//! |---|---|---|
//! | partial | four parts have about the same size | the number of files: three for each power of four |
//! | partial, of large parts | the same, but only among more than 48 parts | how often a load is rewritten |
//! | complete | a third of all bytes is waste, at a guess | the size: one and a half times what is needed |
//! | complete | the store has freed the space of deleted data | how long that data takes space |
//!
//! So a version is written at most once for each power of four between an increment and the
//! checkpoint, and merges for waste write at most three bytes for each changed or deleted one.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_protocol::deletions::{Deleted, RangeDeletion, newest_of};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, Timestamp};

use super::Part;
use super::key_sample::Holders;
use super::thinning::Thinning;
use crate::store::VersionRef;

/// A checkpoint with so many parts gets no increment. Bounds open files, and a restore's memory.
pub(super) const MAX_PARTS: usize = 128;
/// With more parts, merges hurry.
pub(super) const MANY_PARTS: usize = MAX_PARTS / 2;
/// The number of parts of one size that are merged.
const FAN_IN: u64 = 4;
/// A part of this size before compression is large, as the increments of a load are.
const LARGE_BYTES: u64 = 16 << 20;
/// Large parts are merged only to keep the number of files near this.
const SPARED_PARTS: usize = 48;
/// An expired deletion of a range counts as so many bytes of waste, because it takes memory.
const DELETION_BYTES: u64 = 16 << 10;

/// What no read needs any more.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry {
    /// Versions that newer ones hide at this timestamp.
    pub horizon: Timestamp,
    /// Tombstones and deletions up to this timestamp, with all that they hide. At most `horizon`.
    pub deletions: Timestamp,
}

impl Expiry {
    /// An older version of a deleted key can arrive until the key is `closed`.
    pub fn new(horizon: Timestamp, closed: Timestamp) -> Self {
        let deletions = match is_broken(Rule::MergeClosed) {
            true => horizon,
            false => horizon.min(closed),
        };
        Self { horizon, deletions }
    }

    /// The same for a merge of some parts: another one may have a version that a tombstone hides.
    pub fn partial(self) -> Self {
        match is_broken(Rule::PartialMerge) {
            true => self,
            false => self.without_deletions(),
        }
    }

    pub fn without_deletions(self) -> Self {
        let deletions = Timestamp::ZERO;
        Self { deletions, ..self }
    }
}

/// Whether to merge all parts. Less waste than `min_bytes` is not worth it.
pub(super) fn is_wasteful(parts: &[Arc<Part>], keys: &KeyRange, expiry: Expiry, min_bytes: u64) -> bool {
    let Some(base) = parts.iter().max_by_key(|part| part.size) else {
        return false;
    };
    let total: u64 = parts.iter().map(|part| part.size).sum();
    // Each version in another part may replace one, once the horizon has reached it.
    let is_narrowed = parts.iter().any(|part| !keys.includes(&part.header.keys));
    let is_reached = |part: &Part| part.earliest.is_none_or(|earliest| earliest <= expiry.horizon);
    let others = parts.iter().filter(|part| !Arc::ptr_eq(part, base));
    let replacing: Vec<&Arc<Part>> = others.filter(|part| is_narrowed || is_reached(part)).collect();
    let mut waste: u64 = replacing.iter().map(|part| part.size).sum();
    if base.counts.latest <= expiry.horizon {
        waste += base.stored(base.counts.superseded_bytes);
    }
    let mean_bytes = base.counts.newest_bytes / base.counts.keys.max(1);
    let expired = parts.iter().filter(|part| part.counts.latest <= expiry.deletions);
    waste += expired
        .map(|part| base.stored(part.counts.tombstones * mean_bytes))
        .sum::<u64>();
    let deletions = parts.iter().flat_map(|part| &part.deletions);
    let expired: Vec<_> = deletions
        .filter(|deletion| deletion.timestamp <= expiry.deletions)
        .collect();
    waste += expired.len() as u64 * DELETION_BYTES;
    if !expired.is_empty() || is_narrowed {
        let deleted = newest_of(expired);
        let is_gone = |key: &[u8]| deleted.get(key).is_some() || !keys.contains(key);
        let gone = base.frames.iter().filter(|frame| is_gone(&frame.first.0));
        waste += gone.map(|frame| frame.bytes as u64).sum::<u64>();
    } else if !replacing.is_empty() {
        // An insert replaces nothing.
        let holders = Holders::among(parts);
        let inserted = replacing
            .iter()
            .map(|part| part.stored(holders.unique_bytes(part)));
        waste = waste.saturating_sub(inserted.sum());
    }
    waste >= min_bytes.max(total / 3).max(1)
}

/// The smallest of the `free` parts of which enough have about the same size, in a checkpoint with
/// `count` parts. `sizes` gives the bytes of a part with and without compression.
pub(super) fn of_one_size<P: Clone>(
    free: &[P],
    count: usize,
    sizes: impl Fn(&P) -> (u64, u64),
) -> Option<Vec<P>> {
    // A running merge will make room, unless it falls behind.
    let spares_large = free.len() <= SPARED_PARTS && count <= MANY_PARTS;
    let mut tiers: BTreeMap<u32, Vec<P>> = BTreeMap::new();
    for part in free {
        let (stored, plain) = sizes(part);
        if plain < LARGE_BYTES || !spares_large {
            tiers
                .entry(stored.max(1).ilog(FAN_IN))
                .or_default()
                .push(part.clone());
        }
    }
    tiers.into_values().find(|tier| tier.len() as u64 >= FAN_IN)
}

/// Finds the versions that a merge keeps.
pub(super) struct Sieve {
    keys: KeyRange,
    thinning: Thinning,
    expiry: Expiry,
    /// By the deletions that the merge drops.
    deleted: Deleted,
}

impl Sieve {
    /// Removes the expired ones from the `deletions` of the merged parts.
    pub fn new(keys: KeyRange, expiry: Expiry, deletions: &mut Vec<RangeDeletion>) -> Self {
        let has_expired = |deletion: &RangeDeletion| deletion.timestamp <= expiry.deletions;
        let deleted = newest_of(deletions.iter().filter(|deletion| has_expired(deletion)));
        deletions.retain(|deletion| !has_expired(deletion));
        Self {
            keys,
            thinning: Thinning::new(expiry.horizon),
            expiry,
            deleted,
        }
    }

    /// Must be called for all versions in order.
    pub fn keeps(&mut self, version: VersionRef<'_>) -> bool {
        self.keys.contains(version.key)
            && self.thinning.keeps(version)
            && (version.value.is_some() || version.timestamp > self.expiry.deletions)
            && self
                .deleted
                .get(version.key)
                .is_none_or(|deleted| deleted <= version.timestamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many increments of this size the merges write while so many are added.
    fn rewritten(increments: u64, size: u64) -> u64 {
        let (mut parts, mut written) = (Vec::<u64>::new(), 0);
        for _ in 0..increments {
            parts.push(size);
            while let Some(inputs) = of_one_size(&parts, parts.len(), |size| (*size, *size)) {
                let merged: u64 = inputs.iter().sum();
                parts.retain(|size| !inputs.contains(size));
                parts.push(merged);
                written += merged;
            }
            assert!(parts.len() <= SPARED_PARTS);
        }
        written / size
    }

    #[test]
    fn large_parts_are_merged_only_to_bound_their_number() {
        assert_eq!(rewritten(16, 1 << 20), 32);
        assert_eq!(rewritten(48, 32 << 20), 0);
        assert!(rewritten(1_000, 32 << 20) <= 1_000);
    }

    #[test]
    fn parts_are_spared_by_their_plain_size_and_grouped_by_their_stored_size() {
        let are_merged = |parts: [(u64, u64); 4]| of_one_size(&parts, 4, |sizes| *sizes).is_some();
        assert!(!are_merged([(1 << 20, LARGE_BYTES); 4]));
        assert!(are_merged([(1 << 20, LARGE_BYTES - 1); 4]));
        assert!(are_merged([(100, 100), (100, 100), (100, 100), (100, 900)]));
        assert!(!are_merged([(900, 900), (900, 900), (900, 900), (100, 900)]));
    }
}

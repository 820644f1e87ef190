//! Tells inserts from overwrites by a bottom-k sample of the keys of each part. No I/O.
//!
//! The hash decides which keys are sampled, so below a common limit all parts sample the same ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Part, format};
use crate::store::VersionRef;
use crate::usage::sampling_hash;

/// With so many, the estimate is usually within a twentieth of the checkpoint.
const MAX_KEYS: usize = 512;
/// A sampled version counts as at most this many of the mean size. A rare large one would otherwise
/// hide waste.
const MAX_WEIGHT: u64 = 4;

/// The keys of a part that have the lowest hashes.
pub(crate) struct KeySample {
    /// The size of each key's newest version, by its hash. Zero for a tombstone.
    bytes: BTreeMap<u32, u64>,
    /// All keys with a lower hash are sampled.
    limit: u32,
}

impl Default for KeySample {
    fn default() -> Self {
        Self {
            bytes: BTreeMap::new(),
            limit: u32::MAX,
        }
    }
}

impl KeySample {
    /// Must be called for all versions in order.
    pub fn note(&mut self, version: VersionRef<'_>) {
        let hash = sampling_hash(version.key);
        if hash >= self.limit {
            return;
        }
        let bytes = version.value.map_or(0, |_| format::version_bytes(version));
        self.bytes.entry(hash).or_insert(bytes);
        if self.bytes.len() > MAX_KEYS
            && let Some((highest, _)) = self.bytes.pop_last()
        {
            self.limit = highest;
        }
    }
}

/// Estimates the bytes of the newest values in `part` whose keys no other one of `all` has.
pub(super) fn unique_bytes(part: &Part, all: &[Arc<Part>]) -> u64 {
    let limit = all.iter().map(|part| part.sample.limit).fold(u32::MAX, u32::min);
    let holders = |hash: &u32| {
        all.iter()
            .filter(|part| part.sample.bytes.contains_key(hash))
            .count()
    };
    let largest = MAX_WEIGHT * part.counts.newest_bytes / part.counts.keys.max(1);
    let unique = part
        .sample
        .bytes
        .range(..limit)
        .filter(|(hash, _)| holders(hash) == 1);
    let sampled: u64 = unique.map(|(_, bytes)| largest.min(*bytes)).sum();
    let estimate = sampled.saturating_mul(u64::from(u32::MAX)) / u64::from(limit.max(1));
    estimate.min(part.counts.newest_bytes)
}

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

/// How many parts have each key that all of them would sample.
pub(super) struct Holders {
    counts: BTreeMap<u32, usize>,
    limit: u32,
}

impl Holders {
    pub fn among(parts: &[Arc<Part>]) -> Self {
        let limit = parts
            .iter()
            .map(|part| part.sample.limit)
            .fold(u32::MAX, u32::min);
        let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
        for (hash, _) in parts.iter().flat_map(|part| part.sample.bytes.range(..limit)) {
            *counts.entry(*hash).or_default() += 1;
        }
        Self { counts, limit }
    }

    /// Estimates the bytes of the newest values in one of the parts whose keys no other one has.
    pub fn unique_bytes(&self, part: &Part) -> u64 {
        let largest = MAX_WEIGHT * part.counts.newest_bytes / part.counts.keys.max(1);
        let unique = part
            .sample
            .bytes
            .iter()
            .filter(|(hash, _)| self.counts.get(*hash) == Some(&1));
        let sampled: u64 = unique.map(|(_, bytes)| largest.min(*bytes)).sum();
        let estimate = sampled.saturating_mul(u64::from(u32::MAX)) / u64::from(self.limit.max(1));
        estimate.min(part.counts.newest_bytes)
    }
}

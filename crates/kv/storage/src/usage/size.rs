//! Estimates the bytes of a replica, and their distribution, from a sample of its keys. No I/O.
//!
//! A key is in the sample with a probability in proportion to its size. Its hash decides, not
//! chance, so a write tells immediately whether it adds, changes or removes a sampled key.

use std::collections::BTreeMap;

use meridian_protocol::deletions::RangeDeletion;
use meridian_types::{Key, Timestamp};

use super::sampling_hash;
use crate::store::VersionRef;

/// With half to all of these, the estimate is usually within a twentieth.
const MAX_KEYS: usize = 1_024;
/// With fewer, a coarse sample says little.
const FEW_KEYS: usize = 64;

struct Sampled {
    hash: u32,
    bytes: u64,
    timestamp: Timestamp,
}

/// A sample of the newest versions.
pub(super) struct SizeSample {
    keys: BTreeMap<Key, Sampled>,
    /// A key of at least this size is always sampled. A smaller one stands for this many bytes.
    grain: u64,
    /// No sampled key has a higher hash. Spares most writes a search.
    highest: u32,
}

impl Default for SizeSample {
    fn default() -> Self {
        Self {
            keys: BTreeMap::new(),
            grain: 1,
            highest: 0,
        }
    }
}

fn is_sampled(hash: u32, bytes: u64, grain: u64) -> bool {
    (u128::from(hash) * u128::from(grain)) >> 32 < u128::from(bytes)
}

impl SizeSample {
    /// Takes the newest version of a key.
    pub fn note(&mut self, version: VersionRef<'_>) {
        let VersionRef {
            key,
            timestamp,
            value,
        } = version;
        let hash = sampling_hash(key);
        let bytes = value.map_or(0, |value| (key.len() + value.len()) as u64);
        if is_sampled(hash, bytes, self.grain) {
            self.highest = self.highest.max(hash);
            self.keys.insert(
                key.into(),
                Sampled {
                    hash,
                    bytes,
                    timestamp,
                },
            );
            self.thin_out();
        } else if hash <= self.highest {
            self.keys.remove(key);
        }
    }

    fn thin_out(&mut self) {
        while self.keys.len() > MAX_KEYS {
            self.grain *= 2;
            let grain = self.grain;
            self.keys.retain(|_, key| is_sampled(key.hash, key.bytes, grain));
            self.highest = self.keys.values().map(|key| key.hash).max().unwrap_or_default();
        }
    }

    /// Takes the deletion of a range.
    pub fn delete(&mut self, deletion: &RangeDeletion) {
        let within = self.keys.range::<[u8], _>(deletion.keys.bounds());
        let hidden = within.filter(|(_, sampled)| sampled.timestamp < deletion.timestamp);
        let hidden: Vec<Key> = hidden.map(|(key, _)| key.clone()).collect();
        for key in hidden {
            self.keys.remove(&key);
        }
    }

    /// Whether so much was deleted that a new sample would be far more exact.
    pub fn is_coarse(&self) -> bool {
        self.grain > 1 && self.keys.len() < FEW_KEYS
    }

    fn weights(&self) -> impl Iterator<Item = (&Key, u64)> {
        self.keys
            .iter()
            .map(|(key, sampled)| (key, sampled.bytes.max(self.grain)))
    }

    /// The bytes of all keys and their newest values.
    pub fn bytes(&self) -> u64 {
        self.weights().map(|(_, weight)| weight).sum()
    }

    /// The keys that cut the replica into this many equal parts, or fewer. Never its first key.
    pub fn borders(&self, parts: u64) -> Vec<Key> {
        let (total, mut before, mut part) = (self.bytes().max(1), 0, 0);
        let mut borders = Vec::new();
        for (key, weight) in self.weights() {
            let own = before * parts / total;
            if own > part {
                part = own;
                borders.push(key.clone());
            }
            before += weight;
        }
        borders
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::KeyRange;

    use super::*;

    fn key(number: u32) -> Key {
        format!("k{number:07}").into()
    }

    fn write(sample: &mut SizeSample, numbers: std::ops::Range<u32>, value: Option<&[u8]>) {
        for number in numbers {
            let (key, timestamp) = (key(number), Timestamp(1));
            sample.note(VersionRef {
                key: key.as_ref(),
                timestamp,
                value,
            });
        }
    }

    #[track_caller]
    fn assert_about(sample: &SizeSample, bytes: u64) {
        assert!(
            sample.bytes().abs_diff(bytes) <= bytes / 6,
            "{} for {bytes}",
            sample.bytes()
        );
    }

    #[test]
    fn the_estimate_follows_writes_and_deletions() {
        let mut sample = SizeSample::default();
        write(&mut sample, 0..10, Some(&[0; 92]));
        assert_eq!(sample.bytes(), 1_000, "a few keys are counted exactly");
        write(&mut sample, 0..40_000, Some(&[0; 92]));
        assert_about(&sample, 4_000_000);
        write(&mut sample, 0..10_000, Some(&[0; 292]));
        assert_about(&sample, 6_000_000);
        let middle = &sample.borders(2)[0];
        assert!((key(8_000)..key(14_000)).contains(middle), "{middle}");
        assert_eq!(sample.borders(16).len(), 15);
        write(&mut sample, 0..10_000, None);
        assert_about(&sample, 3_000_000);
        assert!(!sample.is_coarse());
        let (keys, timestamp) = (KeyRange::all(), Timestamp(2));
        sample.delete(&RangeDeletion { keys, timestamp });
        assert_eq!(
            (sample.bytes(), sample.borders(2), sample.is_coarse()),
            (0, vec![], true)
        );
    }
}

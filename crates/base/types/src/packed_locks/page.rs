//! Neighbouring keys, stored without the prefix that they share.

use std::cmp::Ordering;

use crate::{Key, KeySet, Lock, LockMode};

/// A page is split beyond these.
const MAX_KEYS: usize = 512;
const MAX_SUFFIX_BYTES: usize = 8 << 10;
const OVERHEAD_BYTES: usize = 256;

/// Ascending keys: the unit in which owners hand packed locks over.
#[derive(Clone, Debug, Default)]
pub struct KeyPage {
    prefix: Vec<u8>,
    suffixes: Vec<u8>,
    /// Where each suffix ends.
    ends: Vec<u32>,
    /// The wrapping sum of the hashes of the keys.
    hashes: u64,
}

/// FNV-1a, mixed so that the hashes of similar keys do not cancel out in sums. All nodes must agree
/// on it.
fn hash(key: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = key.iter().fold(0xcbf2_9ce4_8422_2325, step);
    let hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash ^ (hash >> 29)
}

pub(super) fn shared_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

impl KeyPage {
    /// The page of these ascending keys.
    pub(super) fn of(keys: &[Vec<u8>]) -> Self {
        let mut page = Self::default();
        if let Some((first, last)) = keys.first().zip(keys.last()) {
            page.prefix = first[..shared_len(first, last)].to_vec();
        }
        for key in keys {
            page.put(page.count(), key);
        }
        page.suffixes.shrink_to_fit();
        page.ends.shrink_to_fit();
        page
    }

    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn size_bytes(&self) -> usize {
        OVERHEAD_BYTES + 2 * self.prefix.len() + self.suffixes.len() + 4 * self.count()
    }

    pub(super) fn digest(&self, mode: LockMode) -> u64 {
        self.hashes.wrapping_mul(2 * mode as u64 + 1)
    }

    fn start(&self, position: usize) -> usize {
        position
            .checked_sub(1)
            .map_or(0, |before| self.ends[before] as usize)
    }

    fn suffix(&self, position: usize) -> &[u8] {
        &self.suffixes[self.start(position)..self.start(position + 1)]
    }

    pub(super) fn key(&self, position: usize) -> Vec<u8> {
        [self.prefix.as_slice(), self.suffix(position)].concat()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        (0..self.count()).map(move |position| self.key(position))
    }

    /// A lock on each of its keys.
    pub fn locks(&self, mode: LockMode) -> impl Iterator<Item = Lock> {
        self.keys().map(move |key| Lock {
            key: Key(key.into()),
            mode,
        })
    }

    /// The position of a key, or where it belongs.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.count());
        let Some(suffix) = key.strip_prefix(self.prefix.as_slice()) else {
            return Err(if key < self.prefix.as_slice() { low } else { high });
        };
        while low < high {
            let middle = low.midpoint(high);
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Inserts a key. Returns the upper part of the page, if it had to be split.
    pub(super) fn insert(&mut self, position: usize, key: &[u8]) -> Option<Self> {
        let is_full = self.count() >= MAX_KEYS || self.suffixes.len() >= MAX_SUFFIX_BYTES;
        if !is_full && key.starts_with(&self.prefix) {
            self.put(position, key);
            return None;
        }
        let mut keys: Vec<Vec<u8>> = self.keys().collect();
        keys.insert(position, key.to_vec());
        let upper = is_full.then(|| Self::of(&keys.split_off(keys.len() / 2)));
        *self = Self::of(&keys);
        upper
    }

    /// Inserts a key that has the prefix.
    fn put(&mut self, position: usize, key: &[u8]) {
        let (start, suffix) = (self.start(position), &key[self.prefix.len()..]);
        self.suffixes.extend_from_slice(suffix);
        self.suffixes[start..].rotate_right(suffix.len());
        self.ends.insert(position, start as u32);
        for end in &mut self.ends[position..] {
            *end += suffix.len() as u32;
        }
        self.hashes = self.hashes.wrapping_add(hash(key));
    }

    pub(super) fn remove(&mut self, position: usize, key: &[u8]) {
        let (start, length) = (self.start(position), self.suffix(position).len());
        self.suffixes.drain(start..start + length);
        self.ends.remove(position);
        for end in &mut self.ends[position..] {
            *end -= length as u32;
        }
        self.hashes = self.hashes.wrapping_sub(hash(key));
    }

    /// Its part in a range, if there is one. Only a page at the range's border is read key by key.
    pub fn within(self, set: &KeySet) -> Option<Self> {
        let (range, position) = (set.bounds(), |key: &Key| {
            self.search(&key.0).unwrap_or_else(|at| at)
        });
        let near = position(&range.start)..range.end.as_ref().map_or(self.count(), position);
        if near.len() == self.count() && set.as_contiguous().is_some() {
            return Some(self);
        }
        let keys = near.map(|position| self.key(position));
        let keys: Vec<Vec<u8>> = keys.filter(|key| set.contains(key)).collect();
        (!keys.is_empty()).then(|| Self::of(&keys))
    }

    /// Its form in a handover: the sum of the hashes, the count, the ends, the suffixes and the
    /// prefix. Numbers are little-endian.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.size_bytes());
        bytes.extend(self.hashes.to_le_bytes());
        bytes.extend((self.count() as u32).to_le_bytes());
        bytes.extend(self.ends.iter().flat_map(|end| end.to_le_bytes()));
        bytes.extend_from_slice(&self.suffixes);
        bytes.extend_from_slice(&self.prefix);
        bytes
    }

    /// The inverse of [`Self::encode`]. `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (hashes, rest) = bytes.split_first_chunk::<8>()?;
        let (count, rest) = rest.split_first_chunk::<4>()?;
        let (ends, rest) = rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(4)?)?;
        let ends: Vec<u32> = ends
            .as_chunks::<4>()
            .0
            .iter()
            .copied()
            .map(u32::from_le_bytes)
            .collect();
        let (suffixes, prefix) = rest.split_at_checked(*ends.last()? as usize)?;
        ends.is_sorted().then(|| Self {
            prefix: prefix.to_vec(),
            suffixes: suffixes.to_vec(),
            ends,
            hashes: u64::from_le_bytes(*hashes),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_keeps_its_format() {
        let bytes = KeyPage::of(&[b"ka".to_vec(), b"kbc".to_vec()]).encode();
        assert_eq!(bytes[..8], 0x095d_bf5c_6be6_9ac9_u64.to_le_bytes());
        assert_eq!(&bytes[8..], b"\x02\0\0\0\x01\0\0\0\x03\0\0\0abck");
        assert!(KeyPage::decode(&bytes[..21]).is_none());
    }
}

//! Blocks: writes in the order of their keys, encoded together.
//!
//! ```text
//! block   flags (1), then the entries; with the flag COMPRESSED: their length (4) and LZ4 of them
//! entry   length of the key (2), of the value (4; all ones: a tombstone), [epoch (8), since (8)],
//!         key, value
//! ```
//! Numbers are little-endian. Only blocks with the flag STAMPED have the part in brackets. Those of
//! a layer lack it, and are stored: their format must stay readable.

use std::iter::once;

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

const STAMPED: u8 = 1;
const COMPRESSED: u8 = 2;
const DELETION: u32 = u32::MAX;
const LENGTHS_BYTES: usize = 6;
const STAMP_BYTES: usize = 16;

/// A block ends at this size: a point read decodes a whole one.
const BLOCK_BYTES: usize = 32 << 10;
/// It goes on to so many keys, so that the directory stays small if keys are long.
const MIN_KEYS: usize = 64;
const MAX_BLOCK_BYTES: usize = 512 << 10;
/// Compression pays for the common prefixes of many keys, and costs much for a few large values.
const MAX_COMPRESSED_ENTRY_BYTES: usize = 16 << 10;

/// One write of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version {
    /// When in its transaction it was written. 0: by another one, in a layer.
    pub(crate) epoch: u64,
    /// The snapshot from which others must not have written the key.
    pub(crate) since: u64,
    /// `None`: a tombstone.
    pub(crate) value: Option<Bytes>,
}

impl Version {
    pub(crate) fn value_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// What a directory knows of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockInfo {
    pub(crate) first: Bytes,
    pub(crate) last: Bytes,
    pub(crate) keys: usize,
    /// Of its entries, and of the block.
    pub(crate) raw_bytes: usize,
    pub(crate) stored_bytes: usize,
}

/// Encodes one block after the other.
pub(crate) struct BlockWriter {
    is_stamped: bool,
    max_keys: usize,
    entries: Vec<u8>,
    keys: usize,
    bounds: Option<(Bytes, Bytes)>,
}

impl BlockWriter {
    pub(crate) fn new(is_stamped: bool, max_keys: usize) -> Self {
        Self {
            is_stamped,
            max_keys,
            entries: Vec::new(),
            keys: 0,
            bounds: None,
        }
    }

    /// Adds all versions of the next key, the oldest first. Returns the block if it is full.
    pub(crate) fn add(&mut self, key: Bytes, versions: &[Version]) -> Option<(BlockInfo, Bytes)> {
        for version in versions {
            // The workspace has refused longer keys and values.
            self.entries.put_u16_le(key.len() as u16);
            self.entries.put_u32_le(
                version
                    .value
                    .as_ref()
                    .map_or(DELETION, |value| value.len() as u32),
            );
            if self.is_stamped {
                self.entries.put_u64_le(version.epoch);
                self.entries.put_u64_le(version.since);
            }
            self.entries.extend_from_slice(&key);
            self.entries
                .extend_from_slice(version.value.as_deref().unwrap_or_default());
        }
        self.keys += 1;
        match &mut self.bounds {
            Some((_, last)) => {
                assert!(*last < key, "the keys of a block are out of order");
                *last = key;
            }
            None => self.bounds = Some((key.clone(), key)),
        }
        let bytes = self.entries.len();
        let is_full = self.keys >= self.max_keys
            || bytes >= BLOCK_BYTES && self.keys >= MIN_KEYS
            || bytes >= MAX_BLOCK_BYTES;
        is_full.then(|| self.finish()).flatten()
    }

    /// The block of the remaining keys, if there are any.
    pub(crate) fn finish(&mut self) -> Option<(BlockInfo, Bytes)> {
        let (first, last) = self.bounds.take()?;
        let flags = if self.is_stamped { STAMPED } else { 0 };
        let block = match self.entries.len() <= self.keys * MAX_COMPRESSED_ENTRY_BYTES {
            true => {
                let compressed = lz4_flex::block::compress_prepend_size(&self.entries);
                [&[flags | COMPRESSED], &compressed[..]].concat()
            }
            false => [&[flags], &self.entries[..]].concat(),
        };
        let info = BlockInfo {
            // A slice would keep its whole block in memory.
            first: Bytes::copy_from_slice(&first),
            last: Bytes::copy_from_slice(&last),
            keys: std::mem::take(&mut self.keys),
            raw_bytes: self.entries.len(),
            stored_bytes: block.len(),
        };
        self.entries.clear();
        Some((info, block.into()))
    }
}

/// A decoded block. The default one is empty.
#[derive(Default)]
pub(crate) struct Block {
    bytes: Bytes,
    is_stamped: bool,
    /// Invariant: all lie within `bytes`.
    entries: Vec<Offsets>,
}

#[derive(Clone, Copy)]
struct Offsets {
    key: usize,
    value: usize,
    /// `None`: a tombstone.
    value_bytes: Option<u32>,
}

pub(crate) fn damaged(what: &str) -> SqlError {
    let what = format!("the writes of a large transaction cannot be read: {what}");
    SqlError::new(state::DATA_CORRUPTED, what)
        .hint("Check the disks, and restore the table from the archive.")
}

impl Block {
    pub(crate) fn decode(mut stored: Bytes, info: &BlockInfo) -> SqlResult<Self> {
        let flags = stored.try_get_u8().map_err(|_| damaged("a block is empty"))?;
        let bytes: Bytes = match flags & COMPRESSED {
            0 => stored,
            _ => lz4_flex::block::decompress(stored.get(4..).unwrap_or_default(), info.raw_bytes)
                .map_err(|error| damaged(&error.to_string()))?
                .into(),
        };
        let is_stamped = flags & STAMPED != 0;
        let header = LENGTHS_BYTES + if is_stamped { STAMP_BYTES } else { 0 };
        let (mut entries, mut at) = (Vec::with_capacity(info.keys), 0);
        while let Some(mut lengths) = bytes.get(at..at + LENGTHS_BYTES) {
            let key = at + header;
            let value = key + usize::from(lengths.get_u16_le());
            let value_bytes = Some(lengths.get_u32_le()).filter(|bytes| *bytes != DELETION);
            at = value + value_bytes.unwrap_or(0) as usize;
            entries.push(Offsets {
                key,
                value,
                value_bytes,
            });
        }
        if at != bytes.len() || at != info.raw_bytes {
            return Err(damaged("a block has the wrong length"));
        }
        // Temporary files have no checksums, and their keys go into further blocks.
        if is_stamped {
            let keys = entries.iter().map(|entry| &bytes[entry.key..entry.value]);
            if !once(&*info.first)
                .chain(keys)
                .chain(once(&*info.last))
                .is_sorted()
            {
                return Err(damaged("the keys of a block are out of order"));
            }
        }
        Ok(Self {
            bytes,
            is_stamped,
            entries,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// How many entries have a key before this one.
    pub(crate) fn position(&self, key: &[u8]) -> usize {
        self.entries
            .partition_point(|offsets| &self.bytes[offsets.key..offsets.value] < key)
    }

    /// `None` after the last entry.
    pub(crate) fn key(&self, position: usize) -> Option<&[u8]> {
        let offsets = self.entries.get(position)?;
        Some(&self.bytes[offsets.key..offsets.value])
    }

    /// The entry at a position below [`Self::len`].
    pub(crate) fn entry(&self, position: usize) -> (Bytes, Version) {
        let offsets = self.entries[position];
        let mut version = Version {
            value: (offsets.value_bytes)
                .map(|bytes| self.bytes.slice(offsets.value..offsets.value + bytes as usize)),
            ..Version::default()
        };
        if self.is_stamped {
            let mut stamp = &self.bytes[offsets.key - STAMP_BYTES..offsets.key];
            (version.epoch, version.since) = (stamp.get_u64_le(), stamp.get_u64_le());
        }
        (self.bytes.slice(offsets.key..offsets.value), version)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn version(value: Option<&'static str>) -> Version {
        Version {
            value: value.map(Bytes::from),
            ..Version::default()
        }
    }

    /// Layers of cluster version 5 have such blocks.
    #[test]
    fn a_stored_block_stays_readable() {
        let entries = b"\x01\0\x02\0\0\0axy\x01\0\xff\xff\xff\xffb";
        let mut writer = BlockWriter::new(false, 2);
        assert!(writer.add("a".into(), &[version(Some("xy"))]).is_none());
        let (info, written) = writer.add("b".into(), &[version(None)]).unwrap();
        let plain = [b"\0", &entries[..]].concat();
        let compressed = [b"\x02\x10\0\0\0\xf0\x01", &entries[..]].concat();
        for stored in [written, plain.into(), compressed.into()] {
            let block = Block::decode(stored, &info).unwrap();
            let found: Vec<_> = (0..block.len()).map(|at| block.entry(at)).collect();
            assert_eq!(
                found,
                [("a".into(), version(Some("xy"))), ("b".into(), version(None))]
            );
        }
    }

    #[test]
    fn a_damaged_key_of_a_run_is_an_error() {
        let mut writer = BlockWriter::new(true, 1);
        let (info, stored) = writer.add("k".into(), &[version(None)]).unwrap();
        for (key, is_sound) in [(b'a', false), (b'k', true), (b'z', false)] {
            let mut bytes = stored.to_vec();
            // LZ4 keeps the last bytes as they are.
            *bytes.last_mut().unwrap() = key;
            assert_eq!(Block::decode(bytes.into(), &info).is_ok(), is_sound);
        }
    }

    #[test]
    fn a_truncated_block_is_an_error() {
        for value in [10, 100_000] {
            let value = Some(vec![7; value].into());
            let mut writer = BlockWriter::new(true, 1);
            let written = writer.add(
                "key".into(),
                &[Version {
                    value,
                    ..version(None)
                }],
            );
            let (info, stored) = written.unwrap();
            for length in [0, 1, 6, stored.len() - 1] {
                assert!(Block::decode(stored.slice(..length), &info).is_err(), "{length}");
            }
        }
    }
}

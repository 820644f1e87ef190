//! The encoding of versions and metadata as keys and values of an engine. Versions are ordered by
//! key, then from the newest to the oldest.
//!
//! ```text
//! version   0x01  escaped key  0x00 0x01  !timestamp (8 bytes, big-endian)
//! meta      0x00  'f'                       format version
//!           0x00  'c'                       cluster
//!           0x00  'k'                       the keys that the store holds
//!           0x00  'd'  timestamp (8 bytes)  keys   a deletion of a key range
//!           0x00  'h'                       horizon
//!           0x00  'l'                       set by every batch without positions
//!           0x00  'i'                       present while the store is being restored
//!           0x00  'r'                       the newest commit removed by a restore or a rollback
//!           0x00  'u'                       the spans of an unfinished ingestion
//!           0x00  'p'  stream (8 bytes)     progress
//! escaped   0x00 -> 0x00 0xff
//! ```
//! The terminator sorts below every byte that can follow in a longer key, so the versions of
//! different keys are never mixed.

use std::borrow::Cow;

use bytes::Bytes;
use meridian_protocol::deletions::RangeDeletion;
use meridian_types::{Key, KeyRange, Position, StreamId, Timestamp};

use super::Progress;

/// The version of the store's format. docs/storage.md lists which program reads which version.
pub(super) const FORMAT: u32 = 3;
/// The version of a store with deletions of key ranges, but no runs of superseded versions.
pub(super) const FORMAT_WITHOUT_RUNS: u32 = 2;
/// The version of a store into which no deletion of a key range was written. Older programs read
/// it.
pub(super) const FORMAT_WITHOUT_DELETIONS: u32 = 1;
pub(super) const FORMAT_KEY: &[u8] = &[META, b'f'];
pub(super) const CLUSTER_KEY: &[u8] = &[META, b'c'];
pub(super) const KEYS_KEY: &[u8] = &[META, b'k'];
/// Present while the store is being restored.
pub(super) const INCOMPLETE_KEY: &[u8] = &[META, b'i'];
pub(super) const HORIZON_KEY: &[u8] = &[META, b'h'];
pub(super) const CLEARED_KEY: &[u8] = &[META, b'r'];
pub(super) const BATCH_MARK_KEY: &[u8] = &[META, b'l'];
/// The bytes that garbage collection has removed since the last full compaction. Only a hint.
pub(super) const GARBAGE_KEY: &[u8] = &[META, b'g'];
/// Holds [`spans`] whose records do not count yet.
pub(super) const UNFINISHED_KEY: &[u8] = &[META, b'u'];
pub(super) const PROGRESS_PREFIX: &[u8] = &[META, b'p'];
const DELETION_PREFIX: &[u8] = &[META, b'd'];

/// Encodes a range of keys: the length of the first key, the first key, and then 1 and the end, or
/// 0 if there is no end.
pub(crate) fn key_range(keys: &KeyRange) -> Vec<u8> {
    let start = keys.start.as_ref();
    let length = u32::try_from(start.len()).unwrap_or(u32::MAX);
    let mut encoded = length.to_be_bytes().to_vec();
    encoded.extend_from_slice(start);
    match &keys.end {
        Some(end) => {
            encoded.push(1);
            encoded.extend_from_slice(end.as_ref());
        }
        None => encoded.push(0),
    }
    encoded
}

/// Decodes what [`key_range`] encodes.
pub(crate) fn decode_key_range(encoded: &[u8]) -> Option<KeyRange> {
    let (start, rest) = split_counted(encoded)?;
    let end = match rest.split_first()? {
        (0, []) => None,
        (1, end) => Some(end.into()),
        _ => return None,
    };
    let start = start.into();
    Some(KeyRange { start, end })
}

/// Encodes the first and the last key of each span, each after its length.
pub(super) fn spans<'a>(spans: impl Iterator<Item = [&'a [u8]; 2]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    for key in spans.flatten() {
        encoded.extend_from_slice(&(key.len() as u32).to_be_bytes());
        encoded.extend_from_slice(key);
    }
    encoded
}

/// Decodes what [`spans`] encodes.
pub(super) fn decode_spans(mut encoded: &[u8]) -> Option<Vec<[&[u8]; 2]>> {
    let mut spans = Vec::new();
    while !encoded.is_empty() {
        let (first, rest) = split_counted(encoded)?;
        let (last, rest) = split_counted(rest)?;
        spans.push([first, last]);
        encoded = rest;
    }
    Some(spans)
}

/// Splits off the bytes that follow their length.
fn split_counted(encoded: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = encoded.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

const META: u8 = 0;
const VERSIONS: u8 = 1;
const ESCAPED_ZERO: u8 = 0xff;
const TERMINATOR: [u8; 2] = [0, 1];
const TIMESTAMP_BYTES: usize = 8;
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;

/// Sorts before every version.
pub(super) const FIRST_VERSION: &[u8] = &[VERSIONS];
/// Sorts after every version.
pub(super) const AFTER_VERSIONS: &[u8] = &[VERSIONS + 1];

/// The common prefix of all versions of a key. It sorts before all of them and after all versions
/// of smaller keys.
pub(super) fn prefix(key: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    set_prefix(key, &mut encoded);
    encoded
}

fn set_prefix(key: &[u8], encoded: &mut Vec<u8>) {
    let escaped = key.len() + key.iter().filter(|byte| **byte == 0).count();
    encoded.clear();
    encoded.reserve(1 + escaped + TERMINATOR.len() + TIMESTAMP_BYTES);
    encoded.resize(1 + escaped, ESCAPED_ZERO);
    encoded[0] = VERSIONS;
    let mut offset = 1;
    for byte in key {
        encoded[offset] = *byte;
        offset += 1 + usize::from(*byte == 0);
    }
    encoded.extend_from_slice(&TERMINATOR);
}

/// Encodes the key of one version.
pub(super) fn version(key: &[u8], timestamp: Timestamp) -> Vec<u8> {
    let mut encoded = Vec::new();
    set_version(key, timestamp, &mut encoded);
    encoded
}

/// [`version`] in a buffer that is used again.
pub(super) fn set_version(key: &[u8], timestamp: Timestamp, encoded: &mut Vec<u8>) {
    set_prefix(key, encoded);
    encoded.extend_from_slice(&(!timestamp.0).to_be_bytes());
}

/// Encodes the key of one version, given the prefix of its key.
pub(super) fn at(prefix: &[u8], timestamp: Timestamp) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(prefix.len() + TIMESTAMP_BYTES);
    encoded.extend_from_slice(prefix);
    encoded.extend_from_slice(&(!timestamp.0).to_be_bytes());
    encoded
}

/// Splits the encoded key of a version into prefix and timestamp.
pub(super) fn split(encoded: &[u8]) -> Option<(&[u8], Timestamp)> {
    let (prefix, inverted) = encoded.split_last_chunk::<TIMESTAMP_BYTES>()?;
    Some((prefix, Timestamp(!u64::from_be_bytes(*inverted))))
}

/// Like [`split`], but returns `None` for the keys of metadata.
pub(super) fn split_version(encoded: &[u8]) -> Option<(&[u8], Timestamp)> {
    match encoded.first() {
        Some(&VERSIONS) => split(encoded),
        _ => None,
    }
}

/// Decodes the key from a prefix.
pub(super) fn key(prefix: &[u8]) -> Option<Key> {
    Some(Key(match key_bytes(prefix)? {
        Cow::Borrowed(key) => Bytes::copy_from_slice(key),
        Cow::Owned(key) => key.into(),
    }))
}

/// Like [`key`], but copies only a key that has escapes.
pub(super) fn key_bytes(prefix: &[u8]) -> Option<Cow<'_, [u8]>> {
    let escaped = prefix.strip_prefix(&[VERSIONS])?.strip_suffix(&TERMINATOR)?;
    let zeros = escaped.iter().filter(|byte| **byte == 0).count();
    if zeros == 0 {
        return Some(escaped.into());
    }
    // A vector with spare room would need a second allocation to become `Bytes`.
    let mut key = vec![0; escaped.len() - zeros];
    unescape(escaped, &mut key)?;
    Some(key.into())
}

/// [`key`] for neighbouring keys. Their common start, the *stem*, is decoded once.
#[derive(Default)]
pub(super) struct KeyDecoder {
    /// Escaped. Invariant: it decodes to the first `stem_bytes` of `key`.
    stem: Vec<u8>,
    stem_bytes: usize,
    key: Vec<u8>,
}

impl KeyDecoder {
    /// A new stem leaves about so many bytes of its key.
    const ENDING_BYTES: usize = 3;

    #[inline]
    pub(super) fn decode(&mut self, prefix: &[u8]) -> Option<&[u8]> {
        let escaped = prefix.strip_prefix(&[VERSIONS])?.strip_suffix(&TERMINATOR)?;
        if self.key.len() < escaped.len() {
            self.key.resize(escaped.len(), 0);
        }
        if escaped.len() > self.stem.len() + 2 * Self::ENDING_BYTES || !escaped.starts_with(&self.stem) {
            let stem = &escaped[..escaped.len().saturating_sub(Self::ENDING_BYTES)];
            // It must not end within an escape.
            let stem = stem.strip_suffix(&[0_u8]).unwrap_or(stem);
            self.stem.clear();
            self.stem_bytes = 0;
            self.stem_bytes += unescape(stem, &mut self.key)?;
            self.stem.extend_from_slice(stem);
        }
        let ending = unescape(&escaped[self.stem.len()..], &mut self.key[self.stem_bytes..])?;
        self.key.get(..self.stem_bytes + ending)
    }
}

/// Returns the length of the key.
#[inline]
fn unescape(escaped: &[u8], key: &mut [u8]) -> Option<usize> {
    let (mut rest, mut length) = (escaped.iter(), 0_usize);
    while let Some(byte) = rest.next() {
        *key.get_mut(length)? = *byte;
        length += 1;
        if *byte == 0 && *rest.next()? != ESCAPED_ZERO {
            return None;
        }
    }
    Some(length)
}

/// Encodes a value, or a tombstone for `None`.
pub(super) fn value(value: Option<&Bytes>) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(1 + value.map_or(0, Bytes::len));
    set_value(value, &mut encoded);
    encoded
}

/// [`value`] in a buffer that is used again.
pub(super) fn set_value(value: Option<&Bytes>, encoded: &mut Vec<u8>) {
    encoded.clear();
    encoded.push(if value.is_some() { VALUE } else { TOMBSTONE });
    encoded.extend_from_slice(value.map_or(&[][..], |value| &value[..]));
}

/// Decodes what [`value`] encodes. `None` if it is neither a tombstone nor a value.
pub(super) fn decode_value(encoded: &[u8]) -> Option<Option<&[u8]>> {
    match encoded.split_first()? {
        (&TOMBSTONE, _) => Some(None),
        (&VALUE, value) => Some(Some(value)),
        _ => None,
    }
}

/// Whether the encoded value is a tombstone. `None` if it is neither a tombstone nor a value.
pub(super) fn is_tombstone(encoded: &[u8]) -> Option<bool> {
    decode_value(encoded).map(|value| value.is_none())
}

/// Encodes a deletion as a key. Its value is empty.
pub(super) fn deletion_key(deletion: &RangeDeletion) -> Vec<u8> {
    let timestamp = deletion.timestamp.0.to_be_bytes();
    [DELETION_PREFIX, &timestamp, &key_range(&deletion.keys)].concat()
}

/// Bounds around all deletions.
pub(super) fn deletion_bounds() -> (Vec<u8>, Vec<u8>) {
    (DELETION_PREFIX.to_vec(), vec![META, b'd' + 1])
}

/// Decodes what [`deletion_key`] encodes.
pub(super) fn deletion(encoded: &[u8]) -> Option<RangeDeletion> {
    let (timestamp, keys) = encoded.strip_prefix(DELETION_PREFIX)?.split_first_chunk()?;
    Some(RangeDeletion {
        timestamp: Timestamp(u64::from_be_bytes(*timestamp)),
        keys: decode_key_range(keys)?,
    })
}

pub(super) fn progress_key(stream: StreamId) -> Vec<u8> {
    [PROGRESS_PREFIX, &stream.0.to_be_bytes()].concat()
}

/// Bounds around the positions of all streams.
pub(super) fn progress_bounds() -> (Vec<u8>, Vec<u8>) {
    (PROGRESS_PREFIX.to_vec(), vec![META, b'p' + 1])
}

pub(super) fn progress_stream(key: &[u8]) -> Option<StreamId> {
    let stream = key.strip_prefix(PROGRESS_PREFIX)?;
    Some(StreamId(number(stream)?))
}

pub(super) fn progress_value(progress: &Progress) -> Vec<u8> {
    let Progress {
        position,
        last_commit,
    } = progress;
    [position.epoch.0, position.lsn.0, last_commit.0]
        .iter()
        .flat_map(|n| n.to_be_bytes())
        .collect()
}

pub(super) fn progress(value: &[u8]) -> Option<Progress> {
    if value.len() != 3 * TIMESTAMP_BYTES {
        return None;
    }
    Some(Progress {
        position: Position::new(number(value.get(..8)?)?, number(value.get(8..16)?)?),
        last_commit: Timestamp(number(value.get(16..)?)?),
    })
}

/// Eight big-endian bytes.
pub(super) fn number(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_key() -> impl Strategy<Value = Vec<u8>> {
        // Few distinct bytes, so that prefixes and escapes often collide.
        prop::collection::vec(prop::sample::select(vec![0, 1, 2, 0xfe, 0xff]), 0..6)
    }

    #[test]
    fn a_stem_may_end_anywhere_among_escapes() {
        let mut decoder = KeyDecoder::default();
        for n in 0..1_024_usize {
            let byte = |bit: usize| [0_u8, 0xff][(n >> bit) & 1];
            let plain: Vec<u8> = (0..n / 100).rev().map(byte).collect();
            let encoded = version(&plain, Timestamp(1));
            assert_eq!(decoder.decode(split(&encoded).unwrap().0), Some(&plain[..]));
        }
    }

    /// These bytes are in stores of released versions, and must be readable for ever.
    #[test]
    fn a_deletion_is_a_key_of_its_own() {
        let mut deletion = RangeDeletion {
            timestamp: Timestamp(0x0102),
            keys: KeyRange::new("a".into(), "b".into()),
        };
        let encoded = deletion_key(&deletion);
        assert_eq!(
            encoded,
            [0, b'd', 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 1, b'a', 1, b'b']
        );
        assert_eq!(super::deletion(&encoded), Some(deletion.clone()));
        deletion.keys.end = None;
        assert_eq!(super::deletion(&deletion_key(&deletion)), Some(deletion));
    }

    /// These bytes are in stores of released versions, and must be readable for ever.
    #[test]
    fn an_unfinished_ingestion_lists_its_spans() {
        let span: [&[u8]; 2] = [b"a", b"bc"];
        let stored = b"\0\0\0\x01a\0\0\0\x02bc".repeat(2);
        assert_eq!(UNFINISHED_KEY, b"\0u");
        assert_eq!(spans([span; 2].into_iter()), stored);
        assert_eq!(decode_spans(&stored), Some(vec![span; 2]));
        assert_eq!(decode_spans(&stored[..5]), None);
    }

    proptest! {
        #[test]
        fn order_is_by_key_then_newest_first(
            a in any_key(), b in any_key(), s: u64, t: u64,
        ) {
            let expected = a.cmp(&b).then(t.cmp(&s));
            prop_assert_eq!(version(&a, Timestamp(s)).cmp(&version(&b, Timestamp(t))), expected);
        }

        #[test]
        fn keys_and_timestamps_come_back(a in any_key(), s: u64) {
            let encoded = version(&a, Timestamp(s));
            let (prefix, timestamp) = split(&encoded).unwrap();
            prop_assert_eq!(key(prefix).unwrap().0, a);
            prop_assert_eq!(timestamp, Timestamp(s));
        }
    }
}

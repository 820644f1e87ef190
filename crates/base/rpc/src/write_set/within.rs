//! Cuts a payload down to the keys of one shard (R37). It runs for each entry and each replica, so
//! it steps over the encoded fields, and looks only at keys.

use std::ops::Range;

use bytes::Bytes;
use meridian_types::KeyRange;
use meridian_types::mutation::{Rule, is_broken};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::{DELETED, DELETES_RANGES, WRITES, records};

/// The numbers of the fields of `WriteRecord` and `DeletedRange`.
const KEY_OR_START: u32 = 1;
const END: u32 = 2;

/// A payload with the writes of these keys, and the deleted ranges that overlap them. `None` if
/// there are none. A malformed payload is returned whole, so that its reader refuses it.
///
/// Writes are sorted, so without deleted ranges the result shares the memory of `payload`.
pub fn within(payload: &Bytes, keys: &KeyRange) -> Option<Bytes> {
    let Some(kept) = Kept::find(payload, keys) else {
        return Some(payload.clone());
    };
    let last = kept.last?;
    if kept.earlier.is_empty() && !kept.deletes_ranges {
        return Some(payload.slice(last));
    }
    let mut copy = Vec::from_iter(kept.deletes_ranges.then_some(DELETES_RANGES));
    for span in kept.earlier.into_iter().chain([last]) {
        copy.extend_from_slice(&payload[span]);
    }
    Some(copy.into())
}

/// The bytes of a payload that stay.
#[derive(Default)]
struct Kept {
    earlier: Vec<Range<usize>>,
    /// Apart from the others, so that one span needs no allocation.
    last: Option<Range<usize>>,
    deletes_ranges: bool,
}

impl Kept {
    /// `None` if the payload is malformed.
    fn find(payload: &[u8], keys: &KeyRange) -> Option<Self> {
        let marked = payload.strip_prefix(&[DELETES_RANGES]);
        let mut rest = marked.unwrap_or(payload);
        let (mut kept, mut deletes_ranges) = (Self::default(), false);
        while !rest.is_empty() {
            let start = payload.len() - rest.len();
            if let Some((key, _)) = records::take(&mut rest) {
                if keys.contains(key) {
                    kept.add(start..payload.len() - rest.len());
                }
                continue;
            }
            let is_kept = match next_field(&mut rest)? {
                (WRITES, write) => keys.contains(bytes_of(write?, KEY_OR_START)?),
                (DELETED, range) => {
                    let is_kept = overlaps(keys, bytes_of(range?, KEY_OR_START)?, bytes_of(range?, END)?);
                    deletes_ranges = true;
                    kept.deletes_ranges |= is_kept;
                    is_kept
                }
                _ => false,
            };
            if is_kept {
                kept.add(start..payload.len() - rest.len());
            }
        }
        (deletes_ranges == marked.is_some()).then_some(kept)
    }

    fn add(&mut self, span: Range<usize>) {
        match &mut self.last {
            Some(last) if last.end == span.start => last.end = span.end,
            last => self.earlier.extend(last.replace(span)),
        }
    }
}

fn overlaps(keys: &KeyRange, start: &[u8], end: &[u8]) -> bool {
    if is_broken(Rule::FeedFilter) {
        return keys.contains(start);
    }
    let ends_after_start = end.is_empty() || end > keys.start.as_ref();
    ends_after_start && keys.end.as_ref().is_none_or(|limit| start < limit.as_ref())
}

/// Takes a field from a message: its number, and its content if it has a length.
fn next_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, Option<&'a [u8]>)> {
    let (number, wire_type) = decode_key(rest).ok()?;
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, number, rest, DecodeContext::default()).ok()?;
        return Some((number, None));
    }
    let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
    let (content, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some((number, Some(content)))
}

/// A field of the type `bytes`. As in a decoder, it is empty if absent, and the last one counts.
fn bytes_of(mut message: &[u8], wanted: u32) -> Option<&[u8]> {
    let mut found: &[u8] = &[];
    while !message.is_empty() {
        let (number, content) = next_field(&mut message)?;
        if number == wanted {
            found = content?;
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use meridian_types::Timestamp;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::convert::range_from_bytes;
    use crate::internal::{CommitBasis, WriteRecord, WriteSet};
    use crate::write_set::{decode, encode_with};

    fn key(rng: &mut StdRng) -> Bytes {
        ["", "a", "b", "bb", "c", "d"][rng.random_range(0..6)].into()
    }

    fn range(rng: &mut StdRng) -> KeyRange {
        let mut ranges = std::iter::repeat_with(|| range_from_bytes(key(rng), key(rng)));
        ranges.find(|range| !range.is_empty()).unwrap()
    }

    fn write(key: Bytes) -> WriteRecord {
        let value = Some("value".into());
        WriteRecord { key, value }
    }

    #[test]
    fn it_keeps_what_decoding_and_filtering_would() {
        let rng = &mut StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let mut set = WriteSet {
                writes: (0..rng.random_range(0..5)).map(|_| write(key(rng))).collect(),
                deleted: (0..rng.random_range(0..3)).map(|_| range(rng).into()).collect(),
            };
            let (payload, keys) = (
                encode_with(&set, &CommitBasis::new(Timestamp(7), false)),
                range(rng),
            );
            set.writes.retain(|write| keys.contains(&write.key));
            set.deleted
                .retain(|deleted| keys.overlaps(&deleted.clone().into()));
            let expected = Some(set).filter(|set| *set != WriteSet::default());
            let kept = within(&payload, &keys).map(|kept| decode(kept).unwrap());
            assert_eq!(kept, expected, "{keys:?} of {payload:?}");
        }
    }

    #[test]
    fn sorted_writes_are_not_copied() {
        let set = WriteSet {
            writes: ["a", "b", "c", "d"].map(|key| write(key.into())).into(),
            deleted: Vec::new(),
        };
        let payload = encode_with(&set, &CommitBasis::default());
        let kept = within(&payload, &KeyRange::new("b".into(), "d".into())).unwrap();
        assert!(payload.as_ptr_range().contains(&kept.as_ptr()));
        assert_eq!(kept.len(), payload.len() / 2);
    }

    #[test]
    fn a_malformed_payload_is_left_to_its_reader() {
        for payload in [&b"\xff\xff"[..], b"\x0a\x09a", b"\x08\x01", b"\0", b"\x12\x00"] {
            let (payload, keys) = (Bytes::from(payload), KeyRange::point("k".into()));
            assert!(decode(payload.clone()).is_err());
            assert_eq!(within(&payload, &keys), Some(payload));
        }
    }
}

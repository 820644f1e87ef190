//! The payload of a transaction's journal entry.
//!
//! A [`WriteSet`] without deleted ranges is encoded as it is. With them, a zero byte precedes it,
//! with which no message begins. So programs from before such deletions refuse the entry, and a
//! node that is not upgraded yet stops instead of missing them.
//!
//! A [`CommitBasis`] follows. Its fields have other numbers, so a decoder of either message skips
//! the other one.

mod records;
mod within;

use bytes::{Buf, Bytes};
use meridian_types::Timestamp;
use prost::Message;

use crate::internal::{CommitBasis, WriteRecord, WriteSet};

pub use within::within;

/// Precedes a write set that deletes ranges.
const DELETES_RANGES: u8 = 0;
/// The numbers of the fields of `WriteSet`.
const WRITES: u32 = 1;
const DELETED: u32 = 2;

impl CommitBasis {
    /// That of a transaction with this start.
    pub fn new(start: Timestamp, is_blind: bool) -> Self {
        Self {
            start: if is_blind { 0 } else { start.0 },
            blind: is_blind,
            repeated_keys: Vec::new(),
        }
    }
}

/// Encodes a transaction's writes, without a basis.
pub fn encode(set: &WriteSet) -> Bytes {
    encode_with(set, &CommitBasis::default())
}

/// Encodes a transaction's writes, and what they are based on.
pub fn encode_with(set: &WriteSet, basis: &CommitBasis) -> Bytes {
    let mark: &[u8] = if set.deleted.is_empty() {
        &[]
    } else {
        &[DELETES_RANGES]
    };
    let mut payload = Vec::with_capacity(mark.len() + set.encoded_len() + basis.encoded_len());
    payload.extend_from_slice(mark);
    let WriteSet { writes, deleted } = set;
    writes.iter().for_each(|write| records::put(write, &mut payload));
    prost::encoding::message::encode_repeated(DELETED, deleted, &mut payload);
    // Only a buffer that cannot grow refuses a message.
    let _ = basis.encode(&mut payload);
    payload.into()
}

/// The basis in a payload. It is empty if an older program has written that.
pub fn basis(mut payload: Bytes) -> Result<CommitBasis, String> {
    if payload.first() == Some(&DELETES_RANGES) {
        payload.advance(1);
    }
    CommitBasis::decode(payload).map_err(|error| error.to_string())
}

/// Decodes a payload. Keys and values share its memory. The error says what is wrong.
pub fn decode(mut payload: Bytes) -> Result<WriteSet, String> {
    let deletes_ranges = payload.first() == Some(&DELETES_RANGES);
    if deletes_ranges {
        payload.advance(1);
    }
    let mut set = WriteSet {
        writes: Vec::with_capacity(records::count(&payload)),
        deleted: Vec::new(),
    };
    let mut rest: &[u8] = &payload;
    while let Some((key, value)) = records::take(&mut rest) {
        set.writes.push(WriteRecord {
            key: payload.slice_ref(key),
            value: value.map(|value| payload.slice_ref(value)),
        });
    }
    let taken = payload.len() - rest.len();
    payload.advance(taken);
    set.merge(payload).map_err(|error| error.to_string())?;
    if set.deleted.is_empty() == deletes_ranges {
        return Err("the mark for deleted ranges does not match the content".to_owned());
    }
    Ok(set)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::DeletedRange;

    #[test]
    fn only_programs_that_know_deleted_ranges_can_read_them() {
        let mut set = WriteSet {
            writes: vec![WriteRecord {
                key: "a".into(),
                value: Some("b".into()),
            }],
            deleted: Vec::new(),
        };
        let plain = encode(&set);
        assert_eq!(WriteSet::decode(plain.clone()).as_ref(), Ok(&set), "as before");
        assert_eq!(decode(plain).as_ref(), Ok(&set));
        set.deleted.push(DeletedRange {
            start: "c".into(),
            end: Bytes::new(),
        });
        let payload = encode(&set);
        assert!(WriteSet::decode(payload.clone()).is_err());
        assert_eq!(decode(payload.clone()).as_ref(), Ok(&set));
        assert!(decode(payload.slice(1..)).is_err(), "the mark is missing");
        assert!(decode(Bytes::from_static(&[DELETES_RANGES])).is_err());
        assert_eq!(decode(Bytes::new()), Ok(WriteSet::default()));
    }

    #[test]
    fn writes_are_encoded_and_decoded_as_prost_does() {
        let bytes = |length: usize| Bytes::from(vec![0x0a_u8; length]);
        let lengths = [(0, None), (0, Some(0)), (1, None), (127, Some(128)), (2, Some(1))];
        let writes = lengths.map(|(key, value)| WriteRecord {
            key: bytes(key),
            value: value.map(bytes),
        });
        let set = WriteSet {
            writes: writes.into(),
            deleted: Vec::new(),
        };
        let payload = encode(&set);
        assert_eq!(payload, set.encode_to_vec());
        let check = |payload: Bytes| {
            let expected = WriteSet::decode(payload.clone()).ok();
            assert_eq!(
                decode(payload).ok(),
                expected.filter(|set| set.deleted.is_empty())
            );
        };
        for index in 1..payload.len() {
            check(payload.slice(..=index));
            for byte in [0, 1, 0x0a, 0x12, 0x1a, 0x80] {
                let mut changed = payload.to_vec();
                changed[index] = byte;
                check(changed.into());
            }
        }
    }

    #[test]
    fn the_basis_is_stored_behind_the_writes_and_skipped_by_their_readers() {
        let set = WriteSet {
            writes: vec![WriteRecord {
                key: "a".into(),
                value: Some("b".into()),
            }],
            deleted: Vec::new(),
        };
        let given = CommitBasis {
            repeated_keys: vec!["a".into()],
            ..CommitBasis::new(Timestamp(7), false)
        };
        let stored = Bytes::from_static(b"\x0a\x06\x0a\x01a\x12\x01b\x19\x07\0\0\0\0\0\0\0\x2a\x01a");
        assert_eq!(encode_with(&set, &given), stored);
        assert_eq!(decode(stored.clone()).as_ref(), Ok(&set));
        assert_eq!(basis(stored), Ok(given));
        assert_eq!(basis(encode(&set)), Ok(CommitBasis::default()));
    }
}

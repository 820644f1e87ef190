//! Compresses the payloads of large entries on the disk.
//!
//! ```text
//! payload = length u32 (little endian) | LZ4 block
//! ```
//! Only a reader of the payload expands it: recovery and trimming pass the record on as it is.

use bytes::Bytes;
use lz4_flex::block::{compress_prepend_size, decompress, uncompressed_size};
use meridian_types::mutation::PATHS;

use super::format::Body;

/// Smaller entries are those of short transactions, which must not wait for compression.
const MIN_BYTES: u64 = 32 << 10;
/// In a log of small segments, an entry is large if it fills this fraction of one.
const PART_OF_SEGMENT: u64 = 4;
/// Readers pay for expanding, so compression has to save this fraction.
const LEAST_SAVED_PART: usize = 8;
/// No LZ4 block expands further.
const MAX_RATIO: usize = 255;

/// Compresses the large entries that gain from it. Asks `is_allowed` only for large ones.
pub(crate) fn compress(records: &mut [Body], segment_bytes: u64, is_allowed: impl Fn() -> bool) {
    let min_bytes = MIN_BYTES.min(segment_bytes / PART_OF_SEGMENT);
    for record in records {
        if let Body::Entry(stream, entry) = record
            && entry.payload.len() as u64 >= min_bytes
            && is_allowed()
        {
            let compressed = compress_prepend_size(&entry.payload);
            if compressed.len() <= entry.payload.len() - entry.payload.len() / LEAST_SAVED_PART {
                tracing::trace!(target: PATHS, path = "entry-compressed");
                entry.payload = compressed.into();
                *record = Body::Compressed(*stream, std::mem::take(entry));
            }
        }
    }
}

/// The original payload of a [`Body::Compressed`].
pub(crate) fn expand(stored: &[u8]) -> Result<Bytes, String> {
    tracing::trace!(target: PATHS, path = "entry-expanded");
    let sized = uncompressed_size(stored).ok();
    let sized = sized.filter(|(size, block)| size / MAX_RATIO <= block.len());
    let payload = sized.and_then(|(size, block)| {
        let payload = decompress(block, size).ok();
        payload.filter(|payload| payload.len() == size)
    });
    payload
        .map(Bytes::from)
        .ok_or_else(|| "a compressed entry is damaged".to_owned())
}

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::Entry;
    use meridian_types::StreamId;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::wal::format::{Decoded, decode};

    /// Released versions write such bytes.
    #[test]
    fn a_stored_record_is_read() {
        let stored = Bytes::from_static(include_bytes!("../../fixtures/compressed.record"));
        let Decoded::Record(record) = decode(&stored) else {
            panic!("no record");
        };
        let Body::Compressed(StreamId(1), entry) = record.body else {
            panic!("another kind of record");
        };
        assert_eq!((entry.epoch, entry.lsn, entry.timestamp), (2, 3, 4));
        assert_eq!(expand(&entry.payload).unwrap(), "ab".repeat(50));
        assert!((0..entry.payload.len()).all(|end| expand(&entry.payload[..end]).is_err()));
    }

    #[test]
    fn small_and_random_payloads_stay_as_they_are() {
        let mut random = vec![0; 40_000];
        StdRng::seed_from_u64(1).fill_bytes(&mut random);
        let given = [vec![0; 30_000], random, vec![0; 40_000]].map(|payload| {
            let payload = payload.into();
            Body::Entry(
                StreamId(1),
                Entry {
                    payload,
                    ..Entry::default()
                },
            )
        });
        let mut records = given.clone();
        compress(&mut records, 64 << 20, || true);
        assert_eq!(records[..2], given[..2]);
        assert!(matches!(records[2], Body::Compressed(..)));
    }
}

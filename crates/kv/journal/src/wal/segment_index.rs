//! The index file of a completed segment: its records without payloads, and with ids of
//! transactions only for large entries. Recovery reads it instead of the segment.
//!
//! ```text
//! file    = "MRDNIDX\n" | format u32 | item* | segment u64 | end u64 | last crc u32 | checksum u32     (little endian)
//! item    = length | crc u32 | 1 | stream | epoch | lsn | kind | timestamp u64      an entry; numbers without a type are varints
//!         | length | crc u32 | 2 | record                                           anything else, encoded as in a segment
//!         | length | crc u32 | 3 | stream | epoch | lsn | kind | timestamp u64 | id  a large entry; not in format 1
//! ```
//! The file is never synced, and the log does not depend on it: if it is missing, torn, of another
//! format, or does not end where its segment does, recovery reads the segment.
//!
//! A start needs only the position, kind and timestamp of each entry: about 22 bytes. A new owner
//! also needs the ids of recent transactions; those of small entries are read back from the log.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use meridian_rpc::internal::Entry;
use meridian_types::StreamId;
use meridian_types::mutation::{Rule, is_broken};
use prost::encoding::{decode_varint, encode_varint};

use super::Location;
use super::format::{self, Body, Decoded, HEADER_BYTES, Reader};
use super::mark::WalPosition;
use super::segments::segment_number;
use crate::directory;
use crate::files::{Files, read_exact_at};

/// The magic bytes and the version of the format.
const FRONT: &[u8; 12] = b"MRDNIDX\n\x02\0\0\0";
const FRONT_1: &[u8; 12] = b"MRDNIDX\n\x01\0\0\0";
const ENTRY: u8 = 1;
const OTHER: u8 = 2;
const LARGE_ENTRY: u8 = 3;
const TXN_BYTES: usize = size_of::<meridian_types::TxnId>();
/// The size of the pieces in which an index is gathered, and room enough for an entry's item.
const CHUNK_BYTES: usize = 64 << 10;
const MAX_ENTRY_BYTES: usize = 128;

/// The file name of a segment's index.
pub fn index_name(segment: u64) -> String {
    format!("wal-{segment:016}.index")
}

/// The number of the segment, if this is its file or its index.
pub fn segment_of_file(name: &str) -> Option<u64> {
    match name.strip_suffix(".index") {
        Some(stem) => segment_number(&format!("{stem}.log")),
        None => segment_number(name),
    }
}

/// Removes the index of a segment, if there is one. An error does no harm: the next start removes
/// the index of a trimmed segment, and damage in any other segment is found again.
pub fn discard_index(files: &dyn Files, segment: u64) {
    directory::discard(files, &index_name(segment));
}

/// Gathers the index of the segment that is being written.
#[derive(Default)]
pub(super) struct IndexBuilder {
    /// The earlier items. One growing buffer would be copied to fresh pages again and again.
    chunks: Vec<Bytes>,
    items: Vec<u8>,
}

impl IndexBuilder {
    /// Adds the next record of the segment.
    pub fn add(&mut self, body: &Body, location: Location, segment_bytes: u64) {
        if self.items.len() + MAX_ENTRY_BYTES > CHUNK_BYTES {
            let full = std::mem::replace(&mut self.items, Vec::with_capacity(CHUNK_BYTES));
            self.chunks.push(full.into());
        }
        let out = &mut self.items;
        encode_varint(location.len.into(), out);
        out.put_u32_le(location.crc);
        if let Body::Entry(stream, entry) | Body::Compressed(stream, entry) = body {
            let has_txn = location.is_large(segment_bytes) && entry.txn.len() == TXN_BYTES;
            out.put_u8(if has_txn { LARGE_ENTRY } else { ENTRY });
            for number in [
                stream.0,
                entry.epoch,
                entry.lsn,
                entry.kind.cast_unsigned().into(),
            ] {
                encode_varint(number, out);
            }
            out.put_u64_le(entry.timestamp);
            if has_txn {
                out.put_slice(&entry.txn);
            }
        } else {
            out.put_u8(OTHER);
            // Only entries have a payload, or can be too large.
            let mut record = BytesMut::new();
            format::encode(body, 0, 0, &mut record);
            out.put_slice(&record);
        }
    }

    /// Writes the index of the segment that ends at `end`.
    pub fn write(self, files: &dyn Files, end: WalPosition) -> io::Result<()> {
        let mut parts = vec![Bytes::from_static(FRONT)];
        parts.extend(self.chunks);
        parts.extend([self.items, back_of(end)].map(Bytes::from));
        let checksum = parts
            .iter()
            .fold(0_u32, |crc, part| crc32c::crc32c_append(crc, part));
        parts.push(Bytes::copy_from_slice(&checksum.to_le_bytes()));
        // A copy of a running node's directory may have one already.
        discard_index(files, end.segment);
        let file = files.create(&index_name(end.segment))?;
        file.write_all_at(0, &parts)
    }
}

/// Names the segment and its content: the crc of a record covers the one before it.
fn back_of(end: WalPosition) -> Vec<u8> {
    let (segment, offset) = (end.segment.to_le_bytes(), end.offset.to_le_bytes());
    [&segment[..], &offset, &end.crc.to_le_bytes()].concat()
}

/// The records of an intact index that were not taken yet.
pub(super) struct SegmentIndex {
    items: Bytes,
    segment: u32,
    offset: u32,
}

impl SegmentIndex {
    /// The index of the segment that ends at `end`, if it can be used.
    pub fn open(files: &dyn Files, end: WalPosition) -> Option<Self> {
        let file = files.open(&index_name(end.segment)).ok()?;
        // An index is never twice as long as its segment.
        let len = file.len().ok().filter(|len| *len < 2 * end.offset)?;
        let bytes = read_exact_at(&*file, 0, usize::try_from(len).ok()?).ok()?;
        let (content, checksum) = bytes.split_last_chunk()?;
        let items = content.strip_prefix(FRONT).or(content.strip_prefix(FRONT_1))?;
        let items = items.strip_suffix(&*back_of(end))?;
        if crc32c::crc32c(content) != u32::from_le_bytes(*checksum) && !is_broken(Rule::IndexChecksum) {
            return None;
        }
        Some(Self {
            items: bytes.slice_ref(items),
            segment: u32::try_from(end.segment).ok()?,
            offset: u32::try_from(HEADER_BYTES).ok()?,
        })
    }

    /// Whether all records were taken.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Takes the next record. `None` if it cannot be read.
    pub fn take(&mut self) -> Option<(Body, Location)> {
        let mut reader = Reader(&self.items);
        let location = Location {
            segment: self.segment,
            offset: self.offset,
            len: u32::try_from(varint(&mut reader)?).ok()?,
            crc: reader.u32()?,
        };
        let body = match reader.u8()? {
            item @ (ENTRY | LARGE_ENTRY) => {
                let stream = StreamId(varint(&mut reader)?);
                let entry = Entry {
                    epoch: varint(&mut reader)?,
                    lsn: varint(&mut reader)?,
                    kind: u32::try_from(varint(&mut reader)?).ok()?.cast_signed(),
                    timestamp: reader.u64()?,
                    txn: match item {
                        LARGE_ENTRY => self.items.slice_ref(reader.take(TXN_BYTES)?),
                        _ => Bytes::new(),
                    },
                    ..Entry::default()
                };
                Body::Entry(stream, entry)
            }
            OTHER => {
                let Decoded::Record(record) = format::decode(&self.items.slice_ref(reader.0)) else {
                    return None;
                };
                reader.take(record.len as usize)?;
                record.body
            }
            _ => return None,
        };
        self.offset = self.offset.checked_add(location.len)?;
        let taken = self.items.len() - reader.0.len();
        self.items.advance(taken);
        Some((body, location))
    }
}

fn varint(reader: &mut Reader<'_>) -> Option<u64> {
    decode_varint(&mut reader.0).ok()
}

#[cfg(test)]
mod tests {
    use meridian_types::Epoch;
    use proptest::prelude::*;

    use super::*;
    use crate::files::MemoryFiles;

    const END: WalPosition = WalPosition {
        segment: 3,
        offset: 1_000,
        crc: 0x0a0b_0c0d,
    };

    fn written(records: &[(Body, Location)]) -> MemoryFiles {
        let (files, mut index) = (MemoryFiles::new(), IndexBuilder::default());
        for (body, location) in records {
            index.add(body, *location, 1 << 20);
        }
        index.write(&files, END).unwrap();
        files
    }

    fn read(files: &MemoryFiles, end: WalPosition) -> Option<Vec<(Body, Location)>> {
        let mut index = SegmentIndex::open(files, end)?;
        Some(std::iter::from_fn(|| (!index.is_empty()).then(|| index.take().unwrap())).collect())
    }

    fn records(stream: u64, epoch: u64, lsn: u64, kind: i32) -> Vec<(Body, Location)> {
        let entry = Entry {
            epoch,
            lsn,
            kind,
            timestamp: 0x0102,
            ..Entry::default()
        };
        let at = |offset, len, crc| Location {
            segment: 3,
            offset,
            len,
            crc,
        };
        let promise = Body::Promise(StreamId(stream), Epoch(epoch), Some("a".into()));
        vec![
            (promise, at(512, 34, 7)),
            (Body::Entry(StreamId(stream), entry), at(546, 454, END.crc)),
        ]
    }

    /// Released versions write these bytes.
    #[test]
    fn all_formats_are_read_and_the_newest_is_written() {
        let mut large = records(1, 2, 300, 1);
        if let Body::Entry(_, entry) = &mut large[1].0 {
            entry.txn = Bytes::from_static(b"0123456789abcdef");
        }
        let (files, newest) = (written(&large), include_bytes!("../../fixtures/2.index"));
        assert_eq!(files.content(&index_name(3)).unwrap(), newest);
        assert_eq!(read(&files, END), Some(large));
        files.set_content(&index_name(3), include_bytes!("../../fixtures/1.index").to_vec());
        assert_eq!(read(&files, END), Some(records(1, 2, 300, 1)));
    }

    #[test]
    fn an_index_that_is_damaged_or_of_other_records_is_not_used() {
        let files = written(&records(1, 2, 300, 1));
        for other in [WalPosition { crc: 1, ..END }, WalPosition { offset: 999, ..END }] {
            assert_eq!(read(&files, other), None);
        }
        let bytes = files.content(&index_name(3)).unwrap();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [flipped, bytes[..at].to_vec()] {
                files.set_content(&index_name(3), damaged);
                assert_eq!(read(&files, END), None, "byte {at}");
            }
        }
    }

    #[test]
    fn an_index_of_several_chunks_comes_back() {
        let mut all: Vec<_> = (0..3_000).flat_map(|lsn| records(1, 2, lsn, 1)).collect();
        let (files, mut index, mut offset) = (MemoryFiles::new(), IndexBuilder::default(), 512);
        for (body, location) in &mut all {
            location.offset = offset;
            offset += location.len;
            index.add(body, *location, 1 << 20);
        }
        assert!(index.chunks.len() > 1);
        let end = WalPosition {
            offset: u64::from(offset),
            ..END
        };
        index.write(&files, end).unwrap();
        assert_eq!(read(&files, end), Some(all));
    }

    proptest! {
        #[test]
        fn records_come_back(stream: u64, epoch: u64, lsn: u64, shift in 0..64, kind: i32) {
            let records = records(stream, epoch, lsn >> shift, kind);
            prop_assert_eq!(read(&written(&records), END), Some(records));
        }
    }
}

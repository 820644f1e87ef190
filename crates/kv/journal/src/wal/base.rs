//! The base file: the records that are still needed from trimmed segments.
//!
//! ```text
//! BASE = header (as of a segment; it names the last segment that it stands for, and where that ended) record* End(count)
//! write BASE.new ──sync──> rename to BASE ──sync directory──> remove the segments that it stands for
//! ```
//! The base file and the segments after the one that it names are always the whole log. After a
//! crash, the next start deletes segments up to that one, and an unfinished `BASE.new`. The file is
//! complete when it gets its name, so any damage in it is a loss, never a torn tail.
//!
//! It holds where each stream now begins, the highest lease end and commit timestamp of what is
//! gone (R18), the promises given to owners, and the entries that must stay. Every reader of the
//! log can meet a position that was trimmed:
//!
//! | reader | continues from |
//! |---|---|
//! | storage node | a checkpoint, then the journal after it |
//! | new owner | the base: the two timestamps are enough for its floor; older outcomes are *forgotten* |
//! | journal node that was away, has a new disk, or is new to the stream | the base, which the owner sends with the first append |
//! | process that follows the range map | the newest map, which is always whole |

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use meridian_files::if_present;

use super::format::{self, Body, Decoded, DiskLabel, Encoded, HEADER_BYTES, Header, HeaderFault};
use super::mark::WalPosition;
use super::{EachRecord, Location};
use crate::directory::{self, read_whole};
use crate::error::StartError;
use crate::files::{File, Files, read_exact_at};

/// The name of the base file.
pub const BASE_FILE: &str = "BASE";
/// The name of the base file while it is written.
pub const NEW_BASE_FILE: &str = "BASE.new";
/// The size of one write in bytes, about.
const GATHER_BYTES: usize = 256 << 10;

/// A base file that is being written under its temporary name.
pub struct NewBase {
    files: Arc<dyn Files>,
    file: Box<dyn File>,
    segment: u32,
    crc: u32,
    gathered: BytesMut,
    written: u64,
    records: u64,
}

impl NewBase {
    /// Creates a base file that replaces all segments up to the one in `header`.
    pub fn create(files: Arc<dyn Files>, header: &Header) -> io::Result<Self> {
        if_present(files.remove(NEW_BASE_FILE))?;
        let file = files.create(NEW_BASE_FILE)?;
        file.write_all_at(0, &[header.encode_base()])?;
        Ok(Self {
            files,
            file,
            segment: u32::try_from(header.number).map_err(io::Error::other)?,
            crc: header.previous_crc,
            gathered: BytesMut::new(),
            written: HEADER_BYTES,
            records: 0,
        })
    }

    /// Adds a record. Returns its future location.
    pub fn add(&mut self, body: &Body) -> io::Result<Location> {
        let too_large = || io::Error::other("the base file would be too large");
        let offset = self.written + self.gathered.len() as u64;
        let offset = u32::try_from(offset).map_err(|_| too_large())?;
        // Each record is a group of its own.
        let encoded = format::encode(body, self.crc, offset, &mut self.gathered);
        let Encoded { payload, crc, len } = encoded.ok_or_else(too_large)?;
        self.gathered.extend_from_slice(payload);
        self.crc = crc;
        self.records += 1;
        if self.gathered.len() >= GATHER_BYTES {
            self.flush()?;
        }
        Ok(Location {
            segment: Location::IN_BASE | self.segment,
            offset,
            len,
            crc,
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        let part = self.gathered.split().freeze();
        let bytes = part.len() as u64;
        self.file.write_all_at(self.written, &[part])?;
        self.written += bytes;
        Ok(())
    }

    /// Completes the file and makes it durable under its temporary name.
    pub fn finish(&mut self) -> io::Result<()> {
        self.add(&Body::End(self.records))?;
        self.flush()?;
        self.file.sync_data()
    }

    /// Replaces the previous base file. Call [`Self::finish`] first.
    pub fn publish(&self) -> io::Result<()> {
        self.files.rename(NEW_BASE_FILE, BASE_FILE)?;
        self.files.sync_dir()
    }

    /// Deletes the unpublished file.
    pub fn discard(&self) {
        // If this fails, the next attempt deletes it.
        directory::discard(&*self.files, NEW_BASE_FILE);
    }
}

/// Passes every record of the base file to `each`. Returns the end of the last segment that it
/// replaces, where the log continues; `None` if there is no base file.
pub(super) fn read(
    files: &dyn Files,
    label: &DiskLabel,
    each: &mut EachRecord<'_>,
    records: &mut u64,
) -> Result<Option<WalPosition>, StartError> {
    let name = files.describe(BASE_FILE);
    let bytes = match files.open(BASE_FILE).and_then(|file| read_whole(&*file)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(StartError::io("read", &name, error)),
    };
    let front = bytes.get(..HEADER_BYTES as usize).unwrap_or_default();
    let header = check_header(Header::decode_base(front), &name, label)?;
    let (mut offset, mut crc, mut found) = (HEADER_BYTES as usize, header.previous_crc, 0);
    loop {
        let lost = |what: &str| StartError::lost(&name, offset as u64, what);
        let record = match format::decode(&bytes.slice(offset.min(bytes.len())..)) {
            Decoded::Record(record) if record.previous_crc == crc => record,
            Decoded::UnknownKind(kind) => {
                return Err(StartError::UnknownRecord {
                    file: name,
                    offset: offset as u64,
                    kind,
                });
            }
            Decoded::Record(_) | Decoded::Damaged => return Err(lost("a record is damaged")),
            Decoded::End => return Err(lost("the file ends before its last record")),
        };
        if record.body == Body::End(found) {
            break;
        }
        let location = Location {
            segment: Location::IN_BASE | u32::try_from(header.number).unwrap_or_default(),
            offset: u32::try_from(offset).unwrap_or(u32::MAX),
            len: record.len,
            crc: record.crc,
        };
        (crc, found) = (record.crc, found + 1);
        each(record.body, location).map_err(|what| lost(&what))?;
        offset += location.len as usize;
    }
    *records += found;
    Ok(Some(WalPosition {
        segment: header.number,
        offset: header.previous_end,
        crc: header.previous_crc,
    }))
}

/// The header of the file `name`, if it is intact and belongs to this disk.
pub(super) fn check_header(
    decoded: Result<Header, HeaderFault>,
    name: &str,
    label: &DiskLabel,
) -> Result<Header, StartError> {
    match decoded {
        Ok(header) if header.label == *label => Ok(header),
        Ok(header) => Err(StartError::wrong_disk(name.to_owned(), &header.label, label)),
        Err(HeaderFault::Version(found)) => Err(StartError::version(name, found, format::SEGMENT_FORMAT)),
        Err(HeaderFault::Damaged) => Err(StartError::lost(name, 0, "the header is damaged")),
    }
}

/// Reads the header of a completed segment.
pub fn segment_header(files: &dyn Files, number: u64) -> io::Result<Header> {
    let file = files.open(&super::segment_name(number))?;
    let bytes = read_exact_at(&*file, 0, HEADER_BYTES as usize)?;
    Header::decode(&bytes).map_err(|fault| io::Error::other(format!("the header is not readable: {fault:?}")))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_rpc::internal::Entry;
    use meridian_types::{ClusterId, DiskId, Epoch, LogBase, NodeName, Position, StreamId, Timestamp};
    use uuid::Uuid;

    use super::*;
    use crate::files::MemoryFiles;

    fn label(disk: u128) -> DiskLabel {
        DiskLabel {
            cluster: ClusterId(Uuid::from_u128(1)),
            node: NodeName::from("j1"),
            disk: DiskId(Uuid::from_u128(disk)),
        }
    }

    fn bodies() -> Vec<Body> {
        let base = LogBase {
            position: Position::new(3, 70),
            last_commit: Timestamp(5),
            lease_end: Timestamp(6),
        };
        let entry = Entry {
            epoch: 3,
            lsn: 71,
            payload: Bytes::from(vec![7; 300_000]),
            ..Entry::default()
        };
        vec![
            Body::Base(StreamId(1), base),
            Body::Promise(StreamId(1), Epoch(4), Some(NodeName::from("a1"))),
            Body::Rejoined(StreamId(1)),
            Body::Entry(StreamId(1), entry.clone()),
            Body::Entry(StreamId(2), entry),
        ]
    }

    fn written() -> (MemoryFiles, Vec<Location>) {
        let files = MemoryFiles::new();
        let header = Header {
            label: label(2),
            number: 9,
            previous_end: 1_234,
            previous_crc: 77,
            tag: None,
        };
        let mut base = NewBase::create(Arc::new(files.clone()), &header).unwrap();
        let locations = bodies().iter().map(|body| base.add(body).unwrap()).collect();
        base.finish().unwrap();
        base.publish().unwrap();
        (files, locations)
    }

    type Found = Vec<(Body, Location)>;

    fn read_back(files: &MemoryFiles) -> Result<(Option<WalPosition>, Found), StartError> {
        let (mut found, mut records) = (Vec::new(), 0);
        let mut each = |record, location| {
            found.push((record, location));
            Ok(())
        };
        let position = read(files, &label(2), &mut each, &mut records)?;
        assert_eq!(records, found.len() as u64);
        Ok((position, found))
    }

    #[test]
    fn records_and_the_end_of_the_replaced_segments_are_read_back() {
        let (files, locations) = written();
        let (position, found) = read_back(&files).unwrap();
        let expected: Found = bodies().into_iter().zip(locations).collect();
        assert_eq!(found, expected);
        let position = position.unwrap();
        assert_eq!((position.segment, position.offset, position.crc), (9, 1_234, 77));
        assert!(read_back(&MemoryFiles::new()).unwrap().0.is_none());
    }

    #[test]
    fn damage_truncation_and_the_file_of_another_disk_are_refused() {
        let (files, _) = written();
        let good = files.content(BASE_FILE).unwrap();
        for at in (0..good.len()).filter(|at| at % 997 == 0 || *at < 700 || good.len() - at < 40) {
            let mut bad = good.clone();
            bad[at] ^= 1;
            files.set_content(BASE_FILE, bad);
            let error = read_back(&files).unwrap_err();
            assert!(error.is_loss(), "byte {at}: {error}");
            files.set_content(BASE_FILE, good[..at].to_vec());
            let error = read_back(&files).unwrap_err();
            assert!(error.is_loss(), "{at} bytes: {error}");
        }
        files.set_content(BASE_FILE, good);
        let other = read(&files, &label(3), &mut |_, _| Ok(()), &mut 0);
        assert!(matches!(other, Err(StartError::WrongDisk { .. })));
    }
}

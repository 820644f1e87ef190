//! The write-ahead log: one sequence of records in segments, shared by all streams of the node.
//!
//! ```text
//! open ──> recovery: every durable record, in order, of older segments from their indexes; the torn tail is cut
//! append(group) ──> [next segment] ──> write ──> fdatasync ──> mark ──> locations
//!                        └── no room: as if nothing had happened      └── any other error: never again
//! ```
//! All calls are synchronous; the caller chooses the thread or task.
//!
//! Trimming happens separately: the base file replaces the trimmed segments ([`NewBase`]).
//!
//! Invariants: everything before `end` is durable, and after it a segment that takes records
//! has only zeros. A group lies in one segment.
//!
//! Space is preallocated before a group is written, so a full disk usually shows while nothing of
//! the group is on disk. Where a file system cannot preallocate, or is copy-on-write, the partial
//! write is overwritten with zeros.

mod active;
mod base;
pub(crate) mod compression;
pub mod format;
mod mark;
mod recovery;
mod segment_index;
mod segments;
mod tail;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use meridian_files::if_present;
use meridian_types::mutation::{Rule, is_broken};

use crate::error::WriteError;
use crate::files::{Files, is_full};
use active::{Active, write_zeros};
use format::{Body, DiskLabel, Encoded, HEADER_BYTES, Header};
use mark::WalPosition;
use segment_index::IndexBuilder;

pub use base::{BASE_FILE, NEW_BASE_FILE, NewBase, segment_header};
pub use mark::{MARK_FILE, Mark};
pub use recovery::{EachRecord, Recovered, Scan, verify_segment};
pub use segment_index::{discard_index, index_name, segment_of_file};
pub use segments::{Location, ReadError, Segments, segment_name, segment_number};

/// The end of the names of trimmed segments that earlier releases kept for recycling.
pub const SPARE_SUFFIX: &str = ".spare";

/// Smaller payloads are copied into one buffer with their frames. Larger ones are written without a
/// copy.
const GATHER_BYTES: usize = 4_096;
/// The size of a segment on a nearly full disk, and of the one that follows an early roll.
const SMALL_SEGMENT_BYTES: u64 = 64 << 10;

/// Where the log ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// The number of the segment that is being written.
    pub segment: u32,
    /// The bytes that are used of that segment.
    pub offset: u64,
}

/// The log, open for appending.
pub struct Wal {
    files: Arc<dyn Files>,
    label: DiskLabel,
    segment_bytes: u64,
    active: Active,
    /// The index of the active segment.
    index: IndexBuilder,
    end: WalPosition,
    mark: Mark,
    is_failed: bool,
}

/// A group of records, encoded for the position where it will be written.
struct Group {
    parts: Vec<Bytes>,
    locations: Vec<Location>,
    bytes: u64,
    last_crc: u32,
}

impl Wal {
    /// Writes and syncs the records: they are durable when this returns. After [`WriteError::Full`]
    /// the log is unchanged. After [`WriteError::Failed`] it refuses all further appends.
    pub fn append(&mut self, records: &[Body]) -> Result<Vec<Location>, WriteError> {
        self.unless_failed(|wal| wal.try_append(records))
    }

    /// Completes the active segment before it is full, so that it can be trimmed. The next one is
    /// small, or it would take the space that is freed. Fails like [`Self::append`].
    pub fn roll_early(&mut self) -> Result<(), WriteError> {
        self.unless_failed(|wal| wal.roll(SMALL_SEGMENT_BYTES.min(wal.segment_bytes)))
    }

    fn unless_failed<T>(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<T, WriteError>,
    ) -> Result<T, WriteError> {
        if self.is_failed {
            return Err(WriteError::Failed("the log failed before".to_owned()));
        }
        let result = write(self);
        self.is_failed |= matches!(result, Err(WriteError::Failed(_)));
        result
    }

    /// Where the next record goes, if it fits.
    pub fn end(&self) -> LogEnd {
        LogEnd {
            segment: u32::try_from(self.end.segment).unwrap_or_default(),
            offset: self.end.offset,
        }
    }

    /// See [`Files::delay`].
    pub fn delay(&self) -> Duration {
        self.files.delay()
    }

    fn try_append(&mut self, records: &[Body]) -> Result<Vec<Location>, WriteError> {
        if records.is_empty() {
            return Ok(Vec::new());
        }
        let mut group = self.encode(records)?;
        if self.end.offset + group.bytes > self.active.capacity {
            let capacity = next_segment_bytes(&*self.files, self.segment_bytes);
            self.roll(capacity.max(HEADER_BYTES + group.bytes))?;
            group = self.encode(records)?;
        }
        let start = self.end;
        if let Err(error) = self.active.write(start.offset, &group.parts) {
            if !is_full(&error) {
                return Err(failed("write", &self.active.name, error));
            }
            self.erase(start.offset, group.bytes)?;
            return Err(WriteError::Full(format!("{}: {error}", self.active.name)));
        }
        if !is_broken(Rule::SyncBeforeAck)
            && let Err(error) = self.active.file.sync_data()
        {
            // The operating system may have dropped the unsynced data, so a second sync would prove
            // nothing.
            return Err(failed("sync", &self.active.name, error));
        }
        self.end = WalPosition {
            offset: start.offset + group.bytes,
            crc: group.last_crc,
            ..start
        };
        self.advance_mark()?;
        for (record, location) in records.iter().zip(&group.locations) {
            self.index.add(record, *location, self.segment_bytes);
        }
        Ok(group.locations)
    }

    /// Encodes the records for the current end.
    fn encode(&self, records: &[Body]) -> Result<Group, WriteError> {
        let small = records.iter().map(Body::size).filter(|size| *size < GATHER_BYTES);
        let mut gathered = BytesMut::with_capacity(small.map(|size| size + format::FRAME_BYTES).sum());
        let mut group = Group {
            parts: Vec::new(),
            locations: Vec::with_capacity(records.len()),
            bytes: 0,
            last_crc: self.end.crc,
        };
        let too_large = || WriteError::Failed("a record is too large for a segment".to_owned());
        let start = u32::try_from(self.end.offset).map_err(|_| too_large())?;
        for record in records {
            let Encoded { payload, crc, len } =
                format::encode(record, group.last_crc, start, &mut gathered).ok_or_else(too_large)?;
            if payload.len() < GATHER_BYTES {
                gathered.extend_from_slice(payload);
            } else {
                group.parts.push(gathered.split().freeze());
                group.parts.push(payload.clone());
            }
            group.locations.push(Location {
                segment: u32::try_from(self.end.segment).map_err(|_| too_large())?,
                offset: u32::try_from(self.end.offset + group.bytes).map_err(|_| too_large())?,
                len,
                crc,
            });
            group.bytes += u64::from(len);
            group.last_crc = crc;
        }
        group.parts.push(gathered.freeze());
        Ok(group)
    }

    /// Rolls over to a new segment of this size. Everything before it is already durable.
    fn roll(&mut self, capacity: u64) -> Result<(), WriteError> {
        let header = Header {
            label: self.label.clone(),
            number: self.end.segment + 1,
            previous_end: self.end.offset,
            previous_crc: self.end.crc,
            tag: None,
        };
        let active = match Active::create(&*self.files, &header, capacity) {
            Ok(active) => active,
            Err(error) if is_full(&error) => {
                let name = segment_name(header.number);
                self.remove_unfinished(&name)?;
                return Err(WriteError::Full(format!(
                    "{}: {error}",
                    self.files.describe(&name)
                )));
            }
            Err(error) => return Err(failed("create", &segment_name(header.number), error)),
        };
        self.active = active;
        let completed = self.end;
        self.end = WalPosition {
            segment: header.number,
            offset: HEADER_BYTES,
            crc: self.end.crc,
        };
        self.advance_mark()?;
        self.sync_mark()?;
        match std::mem::take(&mut self.index).write(&*self.files, completed) {
            // Without room for its index, recovery reads the segment.
            Err(error) if !is_full(&error) => Err(failed("write", &index_name(completed.segment), error)),
            _ => Ok(()),
        }
    }

    /// Removes a segment that could not be created. Its header would name the current end as the
    /// end of the previous segment.
    fn remove_unfinished(&self, name: &str) -> Result<(), WriteError> {
        if_present(self.files.remove(name)).map_err(|error| failed("remove", name, error))?;
        self.files.sync_dir().map_err(|error| failed("sync", name, error))
    }

    /// Overwrites a partial write after the end with zeros, so that recovery does not find it.
    fn erase(&self, from: u64, bytes: u64) -> Result<(), WriteError> {
        let file = &self.active.file;
        let written = file.len().map(|len| len.min(from + bytes));
        let erased = written
            .and_then(|end| write_zeros(&**file, from, end))
            .and_then(|()| file.sync_data());
        erased.map_err(|error| failed("undo a write in", &self.active.name, error))
    }

    fn advance_mark(&mut self) -> Result<(), WriteError> {
        match self.mark.advance(self.end) {
            Ok(()) => Ok(()),
            // An old mark is still valid. The blocks of the mark exist, but a copy-on-write file
            // system may need new ones.
            Err(error) if is_full(&error) => Ok(()),
            Err(error) => Err(failed("write", MARK_FILE, error)),
        }
    }

    /// Makes the mark durable. Called when the node is idle and before it stops.
    pub fn sync_mark(&mut self) -> Result<(), WriteError> {
        if self.is_failed {
            return Ok(());
        }
        match self.mark.sync() {
            Ok(()) => Ok(()),
            // As in `advance_mark`: the disk holds this mark or an older, valid one.
            Err(error) if is_full(&error) => Ok(()),
            Err(error) => {
                self.is_failed = true;
                Err(failed("sync", MARK_FILE, error))
            }
        }
    }
}

/// The size of a new segment. On a disk with little space it is smaller than configured, so that
/// the log can use the last megabytes, and is trimmed in small steps.
fn next_segment_bytes(files: &dyn Files, configured: u64) -> u64 {
    let fitting = files
        .space()
        .map(|space| (space.free / 32).max(SMALL_SEGMENT_BYTES));
    fitting.map_or(configured, |fitting| fitting.min(configured))
}

fn failed(action: &str, file: &str, error: std::io::Error) -> WriteError {
    WriteError::Failed(format!(
        "cannot {action} {file}: {error}; the node stops, because the content of its disk is now unknown"
    ))
}

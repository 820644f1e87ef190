//! Reads records back from the log's files.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::base::BASE_FILE;
use super::format::{self, Decoded, Record};
use super::segment_index::discard_index;
use crate::files::{File, Files, read_exact_at};

/// The limit on files that are kept open for reading.
const MAX_OPEN: usize = 32;
/// Records with at most this gap between them are coalesced into one read.
const MAX_GAP_BYTES: u64 = 16 << 10;
const MAX_READ_BYTES: u64 = 1 << 20;
/// The maximum number of a segment's records that count as large.
const MAX_LARGE_RECORDS: u64 = 8_192;

/// The file name of a segment. Names sort in the order of the numbers.
pub fn segment_name(number: u64) -> String {
    format!("wal-{number:016}.log")
}

/// The number of the segment with this file name.
pub fn segment_number(name: &str) -> Option<u64> {
    let number = name.strip_prefix("wal-")?.strip_suffix(".log")?;
    number.parse().ok().filter(|number| segment_name(*number) == name)
}

/// The location of a record. The crc identifies the record, so that no other record at this
/// location is taken for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// The number of the segment; 0 if the record is not written yet. See also [`Self::IN_BASE`].
    pub segment: u32,
    /// The offset in the segment, in bytes.
    pub offset: u32,
    /// The length of the whole record in bytes.
    pub len: u32,
    /// The record's crc.
    pub crc: u32,
}

impl Location {
    /// Set in `segment` if the record is in the base file. The other bits are the number of the
    /// last segment that the base file replaces.
    pub const IN_BASE: u32 = 1 << 31;

    /// Whether the record was written and synced.
    pub fn is_placed(&self) -> bool {
        self.segment != 0
    }

    /// Whether the record is so large that reading it only for its header would be wasteful. A
    /// segment has few such records, so their ids fit into memory.
    pub fn is_large(&self, segment_bytes: u64) -> bool {
        u64::from(self.len) >= segment_bytes / MAX_LARGE_RECORDS
    }

    /// Whether the record is in the base file.
    pub fn is_in_base(&self) -> bool {
        self.segment & Self::IN_BASE != 0
    }

    /// The number of the segment, or 0 for the base file, which precedes all segments.
    pub fn file_order(&self) -> u32 {
        if self.is_in_base() { 0 } else { self.segment }
    }

    /// Whether the record is in a segment up to `last` or in a base file.
    pub fn is_up_to(&self, last: u32) -> bool {
        self.is_placed() && self.file_order() <= last
    }

    /// The name of the file.
    fn file_name(&self) -> String {
        match self.segment & Self::IN_BASE {
            0 => segment_name(u64::from(self.segment)),
            _ => BASE_FILE.to_owned(),
        }
    }

    /// The offset after the record.
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }
}

/// A durable record cannot be read back.
#[derive(Debug, thiserror::Error)]
#[error("{file}, offset {offset}: {what}")]
pub struct ReadError {
    /// The file.
    pub file: String,
    /// The offset in bytes.
    pub offset: u64,
    /// What is wrong.
    pub what: String,
}

/// The log's files, open for reading. All readers share them.
pub struct Segments {
    files: Arc<dyn Files>,
    /// The most recently used file is last.
    open: Mutex<VecDeque<(u32, Arc<dyn File>)>>,
}

impl Segments {
    /// The segments of a directory.
    pub fn new(files: Arc<dyn Files>) -> Self {
        Self {
            files,
            open: Mutex::default(),
        }
    }

    /// The disk.
    pub fn files(&self) -> &dyn Files {
        &*self.files
    }

    /// Reads records in the given order; neighbouring records in one call. Checks each record's
    /// crc, so a wrong record is never returned.
    pub fn read(&self, wanted: &[Location]) -> Result<Vec<Record>, ReadError> {
        let mut records = Vec::with_capacity(wanted.len());
        let mut rest = wanted;
        while let Some(first) = rest.first() {
            let run = run_length(rest);
            let (now, later) = rest.split_at(run);
            rest = later;
            let end = now.last().map_or_else(|| first.end(), Location::end);
            let bytes = self.read_bytes(first, end)?;
            for location in now {
                let from = (location.offset - first.offset) as usize;
                let record = bytes.slice(from..from + location.len as usize);
                records.push(self.check(location, &record)?);
            }
        }
        Ok(records)
    }

    fn check(&self, location: &Location, bytes: &Bytes) -> Result<Record, ReadError> {
        match format::decode(bytes) {
            Decoded::Record(record) if record.crc == location.crc && record.len == location.len => Ok(record),
            Decoded::Record(_) | Decoded::UnknownKind(_) | Decoded::Damaged | Decoded::End => {
                Err(self.unreadable(location, "the record is damaged".to_owned()))
            }
        }
    }

    fn read_bytes(&self, first: &Location, end: u64) -> Result<Bytes, ReadError> {
        let file = self
            .file(first)
            .map_err(|error| self.unreadable(first, error.to_string()))?;
        let len = usize::try_from(end - u64::from(first.offset)).unwrap_or(usize::MAX);
        read_exact_at(&*file, u64::from(first.offset), len)
            .map_err(|error| self.unreadable(first, error.to_string()))
    }

    /// Describes a record that cannot be read. Removes the index, so that a start notices too.
    fn unreadable(&self, location: &Location, what: String) -> ReadError {
        if !location.is_in_base() {
            discard_index(&*self.files, location.segment.into());
        }
        ReadError {
            file: self.files.describe(&location.file_name()),
            offset: u64::from(location.offset),
            what,
        }
    }

    /// Closes the segments up to `last`, and all base files except the one that replaces them.
    pub fn forget_up_to(&self, last: u32) {
        let mut open = self.open.lock();
        open.retain(|(segment, _)| {
            *segment == Location::IN_BASE | last || {
                let is_segment = segment & Location::IN_BASE == 0;
                is_segment && *segment > last
            }
        });
    }

    fn file(&self, location: &Location) -> std::io::Result<Arc<dyn File>> {
        let segment = location.segment;
        let mut open = self.open.lock();
        let found = open.iter().position(|(number, _)| *number == segment);
        let entry = match found.and_then(|index| open.remove(index)) {
            Some(entry) => entry,
            None => (segment, self.files.open(&location.file_name())?.into()),
        };
        if open.len() == MAX_OPEN {
            open.pop_front();
        }
        let file = entry.1.clone();
        open.push_back(entry);
        Ok(file)
    }
}

/// How many of the first locations are close enough to be read in one call. At least one.
fn run_length(locations: &[Location]) -> usize {
    let Some(first) = locations.first() else { return 0 };
    let pairs = locations.iter().zip(locations.iter().skip(1));
    let followers = pairs.take_while(|(before, next)| {
        let gap = u64::from(next.offset).checked_sub(before.end());
        next.segment == first.segment
            && gap.is_some_and(|gap| gap <= MAX_GAP_BYTES)
            && next.end() - u64::from(first.offset) <= MAX_READ_BYTES
    });
    1 + followers.count()
}

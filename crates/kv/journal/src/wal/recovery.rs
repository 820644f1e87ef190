//! Crash recovery: replays every durable record in order, truncates a torn tail, and detects
//! losses.
//!
//! The sync mark says up to where the last segment must be valid. For earlier segments, the header
//! of the next one says so, because it was written only when the earlier one was durable. A bad
//! record before that position is a loss; after it, a crash may have torn the tail.
//!
//! A busy log has gigabytes. So recovery takes the records of older segments from their indexes,
//! and the running node checks these segments afterwards ([`verify_segment`]).
//!
//! | the first bad record lies | verdict | the node |
//! |---|---|---|
//! | before that position | loss | refuses to start |
//! | after it, and a valid record of a later group follows | loss | refuses to start |
//! | after it, and no such record follows | torn tail | overwrites it with zeros, and continues |

use std::sync::Arc;

use bytes::Bytes;

use super::active::{Active, ZEROS, write_zeros};
use super::base::{self, BASE_FILE, NEW_BASE_FILE, check_header};
use super::format::{self, Body, Decoded, DiskLabel, HEADER_BYTES, Header, HeaderFault};
use super::mark::{MARK_FILE, Mark, WalPosition};
use super::segment_index::{IndexBuilder, SegmentIndex, discard_index, segment_of_file};
use super::segments::segment_number;
use super::tail::{later_group, without_zeros, written_end};
use super::{Location, SPARE_SUFFIX, Wal, segment_name};
use crate::directory::{self, read_whole};
use crate::error::StartError;
use crate::files::{File, Files, is_full, read_exact_at};

/// The newest segments are always read: a crash of the machine is most likely to damage these.
const NEWEST_SEGMENTS: usize = 4;

/// Which segments recovery reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scan {
    /// All of them.
    All,
    /// The newest ones, and those without a usable index. Entries of the others come without their
    /// payloads and ids of transactions.
    Newest,
}

/// Takes a durable record. An error says why the log counts as damaged there.
pub type EachRecord<'a> = dyn FnMut(Body, Location) -> Result<(), String> + 'a;

/// What recovery found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The number of records in all segments.
    pub records: u64,
    /// The length of the torn tail in bytes; in a recycled segment only up to its last tag.
    pub cut_bytes: u64,
    /// The segments that were not read, in order.
    pub unread: Vec<u64>,
}

/// An existing segment with a valid header.
struct Segment {
    header: Header,
    file: Arc<dyn File>,
    name: String,
}

impl Segment {
    /// The end of its records, as the next segment names it.
    fn end_before(&self, next: &Self) -> WalPosition {
        WalPosition {
            segment: self.header.number,
            offset: next.header.previous_end,
            crc: next.header.previous_crc,
        }
    }
}

impl Wal {
    /// Opens the log and passes every durable record to `each`, in the order in which they were
    /// written.
    pub fn open(
        files: Arc<dyn Files>,
        label: DiskLabel,
        segment_bytes: u64,
        scan: Scan,
        each: &mut EachRecord<'_>,
    ) -> Result<(Self, Recovered), StartError> {
        let (mut mark, position) = Mark::open(&*files)?;
        let mut recovered = Recovered::default();
        let begin_at = base::read(&*files, &label, each, &mut recovered.records)?;
        remove_trimmed(&*files, begin_at)?;
        let mut numbers = segment_numbers(&*files)?;
        discard_unfinished(&*files, &mut numbers, position, begin_at)?;
        let begin_at = begin_at.unwrap_or_default();
        let mut index = IndexBuilder::default();
        let capacity = super::next_segment_bytes(&*files, segment_bytes);
        let (active, end) = if numbers.is_empty() {
            begin(&*files, &label, capacity)?
        } else {
            let last = read_completed(&*files, &label, &numbers, begin_at, scan, each, &mut recovered)?;
            let mut each = |body: Body, location| {
                index.add(&body, location, segment_bytes);
                each(body, location)
            };
            read_active(&last, position, capacity, &mut each, &mut recovered)?
        };
        // A killed process may have created a segment without syncing its name.
        let synced = files.sync_dir();
        synced.map_err(|error| StartError::io("sync", &files.describe("."), error))?;
        match mark.advance(end).and_then(|()| mark.sync()) {
            // An old mark is still valid.
            Err(error) if !is_full(&error) => return Err(StartError::io("write", MARK_FILE, error)),
            _ => {}
        }
        let wal = Self {
            files,
            label,
            segment_bytes,
            active,
            index,
            end,
            mark,
            is_failed: false,
        };
        Ok((wal, recovered))
    }
}

fn segment_numbers(files: &dyn Files) -> Result<Vec<u64>, StartError> {
    let names = directory::list(files)?;
    Ok(names.iter().filter_map(|name| segment_number(name)).collect())
}

/// Finishes a trimming that a crash interrupted: deletes the segments that the base file replaces,
/// their indexes, and an unfinished base file. Deletes the spares of earlier releases too.
fn remove_trimmed(files: &dyn Files, begin_at: Option<WalPosition>) -> Result<(), StartError> {
    let last = begin_at.map_or(0, |position| position.segment);
    let names = directory::list(files)?;
    let is_old = |name: &&String| {
        *name == NEW_BASE_FILE
            || name.ends_with(SPARE_SUFFIX)
            || segment_of_file(name).is_some_and(|number| number <= last)
    };
    for name in names.iter().filter(is_old) {
        let removed = files.remove(name);
        removed.map_err(|error| StartError::io("remove", &files.describe(name), error))?;
    }
    Ok(())
}

/// Deletes the last segment if a crash interrupted its creation, and checks that no segment is
/// missing.
fn discard_unfinished(
    files: &dyn Files,
    numbers: &mut Vec<u64>,
    mark: WalPosition,
    begin_at: Option<WalPosition>,
) -> Result<(), StartError> {
    if let Some(last) = numbers.last().copied().filter(|last| *last > mark.segment) {
        let name = segment_name(last);
        let described = files.describe(&name);
        let file = files
            .open(&name)
            .map_err(|error| StartError::io("open", &described, error))?;
        let header = match read_exact_at(&*file, 0, HEADER_BYTES as usize) {
            Ok(bytes) => Header::decode(&bytes),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Err(HeaderFault::Damaged),
            Err(error) => return Err(StartError::io("read", &described, error)),
        };
        if header == Err(HeaderFault::Damaged) {
            // Records are written only after the header is durable. If there are any, the segment
            // was finished, and its header is damaged.
            if has_records(&*file).map_err(|error| StartError::io("read", &described, error))? {
                return Err(StartError::lost(&described, 0, "the header is damaged"));
            }
            let removed = files.remove(&name).and_then(|()| files.sync_dir());
            removed.map_err(|error| StartError::io("remove", &described, error))?;
            numbers.pop();
        }
    }
    let trimmed = begin_at.map_or(0, |position| position.segment);
    if begin_at.is_none()
        && let Some(first) = numbers.first().filter(|first| **first > 1)
    {
        let what = format!(
            "the file with the records that are still needed from before {} is missing",
            segment_name(*first)
        );
        return Err(StartError::lost(&files.describe(BASE_FILE), 0, what));
    }
    for (index, number) in numbers.iter().enumerate() {
        let expected = trimmed + index as u64 + 1;
        if *number != expected {
            return Err(StartError::lost(
                &files.describe(&segment_name(expected)),
                0,
                "the file is missing",
            ));
        }
    }
    let last = trimmed + numbers.len() as u64;
    // A base file is written only if there is a segment after those that it replaces.
    if last < mark.segment || (numbers.is_empty() && begin_at.is_some()) {
        let missing = segment_name(last + 1);
        return Err(StartError::lost(
            &files.describe(&missing),
            0,
            "the file is missing",
        ));
    }
    Ok(())
}

/// Whether anything other than zeros follows the header.
fn has_records(file: &dyn File) -> std::io::Result<bool> {
    let len = file.len()?;
    let mut from = HEADER_BYTES;
    while from < len {
        let count = usize::try_from(len - from).unwrap_or(ZEROS).min(ZEROS);
        if without_zeros(&read_exact_at(file, from, count)?) > 0 {
            return Ok(true);
        }
        from += count as u64;
    }
    Ok(false)
}

/// Creates the first segment on an empty disk.
fn begin(
    files: &dyn Files,
    label: &DiskLabel,
    segment_bytes: u64,
) -> Result<(Active, WalPosition), StartError> {
    let header = Header {
        label: label.clone(),
        number: 1,
        previous_end: 0,
        previous_crc: 0,
        tag: None,
    };
    let active = Active::create(files, &header, segment_bytes)
        .map_err(|error| StartError::io("create", &files.describe(&segment_name(1)), error))?;
    let end = WalPosition {
        segment: 1,
        offset: HEADER_BYTES,
        crc: 0,
    };
    Ok((active, end))
}

/// Passes on the records of all segments after `begin_at` except the last one, which it returns.
fn read_completed(
    files: &dyn Files,
    label: &DiskLabel,
    numbers: &[u64],
    begin_at: WalPosition,
    scan: Scan,
    each: &mut EachRecord<'_>,
    recovered: &mut Recovered,
) -> Result<Segment, StartError> {
    let Some((first, later)) = numbers.split_first() else {
        return Err(StartError::lost(&files.describe(MARK_FILE), 0, "no segment"));
    };
    let mut segment = open_segment(files, label, *first)?;
    if (segment.header.previous_end, segment.header.previous_crc) != (begin_at.offset, begin_at.crc) {
        let what = "the first segment continues another segment";
        return Err(StartError::lost(&segment.name, 0, what));
    }
    for (nth, number) in later.iter().enumerate() {
        let next = open_segment(files, label, *number)?;
        let end = segment.end_before(&next);
        let is_whole = || segment.file.len().is_ok_and(|len| len >= end.offset);
        let may_skip = scan == Scan::Newest && nth + NEWEST_SEGMENTS < numbers.len() && is_whole();
        match may_skip.then(|| SegmentIndex::open(files, end)).flatten() {
            Some(index) => read_index(files, &segment, index, each, recovered)?,
            None => scan_completed(&segment, end, each, recovered)?,
        }
        segment = next;
    }
    Ok(segment)
}

fn read_index(
    files: &dyn Files,
    segment: &Segment,
    mut index: SegmentIndex,
    each: &mut EachRecord<'_>,
    recovered: &mut Recovered,
) -> Result<(), StartError> {
    while !index.is_empty() {
        let Some((body, location)) = index.take() else {
            // Its checksum is right, so a later version wrote it. The segment may be sound.
            discard_index(files, segment.header.number);
            let what =
                std::io::Error::other("it has an unknown record and was removed: start the node again");
            return Err(StartError::io("use the index of", &segment.name, what));
        };
        each(body, location).map_err(|what| StartError::lost(&segment.name, location.offset.into(), what))?;
        recovered.records += 1;
    }
    recovered.unread.push(segment.header.number);
    Ok(())
}

/// Reads a segment that must end exactly at `end`.
fn scan_completed(
    segment: &Segment,
    end: WalPosition,
    each: &mut EachRecord<'_>,
    recovered: &mut Recovered,
) -> Result<(), StartError> {
    let found = scan(segment, end, each, recovered)?.position;
    if found == end {
        return Ok(());
    }
    let what = "records follow the end that the next segment names";
    Err(StartError::lost(&segment.name, found.offset, what))
}

/// Checks a completed segment that recovery did not read. After an error the next start reads it.
pub fn verify_segment(files: &dyn Files, label: &DiskLabel, number: u64) -> Result<(), StartError> {
    let verify = || {
        let segment = open_segment(files, label, number)?;
        let end = segment.end_before(&open_segment(files, label, number + 1)?);
        scan_completed(&segment, end, &mut |_, _| Ok(()), &mut Recovered::default())
    };
    verify().inspect_err(|_| discard_index(files, number))
}

/// Reads the last segment, which becomes the active one.
fn read_active(
    segment: &Segment,
    mark: WalPosition,
    segment_bytes: u64,
    each: &mut EachRecord<'_>,
    recovered: &mut Recovered,
) -> Result<(Active, WalPosition), StartError> {
    let beginning = WalPosition {
        segment: segment.header.number,
        offset: HEADER_BYTES,
        crc: segment.header.previous_crc,
    };
    let (required, durable) = match mark.segment == segment.header.number {
        true => (mark, mark.offset),
        false => (beginning, 0),
    };
    let scanned = scan(segment, required, each, recovered)?;
    let active = finish(segment, &scanned, durable, segment_bytes, recovered)?;
    Ok((active, scanned.position))
}

fn open_segment(files: &dyn Files, label: &DiskLabel, number: u64) -> Result<Segment, StartError> {
    let file_name = segment_name(number);
    let name = files.describe(&file_name);
    let read = || -> std::io::Result<(Arc<dyn File>, Bytes)> {
        let file: Arc<dyn File> = files.open(&file_name)?.into();
        let front = file.len()?.min(HEADER_BYTES);
        let bytes = read_exact_at(&*file, 0, usize::try_from(front).unwrap_or_default())?;
        Ok((file, bytes))
    };
    let (file, front) = read().map_err(|error| StartError::io("read", &name, error))?;
    let header = check_header(Header::decode(&front), &name, label)?;
    if header.number != number {
        return Err(StartError::lost(
            &name,
            0,
            format!("the header says segment {}", header.number),
        ));
    }
    Ok(Segment { header, file, name })
}

/// The result of reading one segment.
struct Scanned {
    /// The end of the valid records.
    position: WalPosition,
    /// The content of the segment.
    bytes: Bytes,
    /// The length of the torn tail.
    torn: u64,
}

/// Passes all records to `each`, up to the first position without a valid one. Fails if that comes
/// before `required`.
fn scan(
    segment: &Segment,
    required: WalPosition,
    each: &mut EachRecord<'_>,
    recovered: &mut Recovered,
) -> Result<Scanned, StartError> {
    let bytes = read_whole(&*segment.file).map_err(|error| StartError::io("read", &segment.name, error))?;
    let (mut offset, mut crc) = (HEADER_BYTES, segment.header.previous_crc);
    let tag = segment.header.tag;
    let lost = |offset: u64, what: &str| StartError::lost(&segment.name, offset, what);
    loop {
        if offset == required.offset && crc != required.crc {
            return Err(lost(offset, "these are not the records that were synced"));
        }
        let at = usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = if at < bytes.len() {
            bytes.slice(at..)
        } else {
            Bytes::new()
        };
        let record = match format::decode_in(tag, &rest) {
            Decoded::Record(record) if record.previous_crc == crc => record,
            Decoded::UnknownKind(kind) => {
                return Err(StartError::UnknownRecord {
                    file: segment.name.clone(),
                    offset,
                    kind,
                });
            }
            Decoded::Record(_) | Decoded::Damaged | Decoded::End if offset < required.offset => {
                return Err(lost(offset, "a synced record is damaged"));
            }
            Decoded::Record(_) | Decoded::Damaged | Decoded::End => break,
        };
        let location = Location {
            segment: u32::try_from(segment.header.number).unwrap_or(u32::MAX),
            offset: u32::try_from(offset).unwrap_or(u32::MAX),
            len: record.len,
            crc: record.crc,
        };
        crc = record.crc;
        each(record.body, location).map_err(|what| lost(offset, &what))?;
        offset += u64::from(location.len);
        recovered.records += 1;
    }
    let valid = usize::try_from(offset).unwrap_or(usize::MAX);
    let written = written_end(&bytes, valid, tag);
    if let Some(proof) = later_group(&bytes, valid, written, tag) {
        return Err(lost(
            offset,
            &format!(
                "a record is damaged, but the one at offset {proof} was written only after it was synced"
            ),
        ));
    }
    let position = WalPosition {
        segment: segment.header.number,
        offset,
        crc,
    };
    let torn = (written - valid) as u64;
    Ok(Scanned {
        position,
        bytes,
        torn,
    })
}

/// Makes the valid records durable, overwrites the torn tail with zeros, and allocates the
/// segment's space again.
///
/// Records above `durable`, the mark, are written again before they count. After a failed sync, the
/// operating system may hold them only in its cache and consider them written.
fn finish(
    segment: &Segment,
    scanned: &Scanned,
    durable: u64,
    segment_bytes: u64,
    recovered: &mut Recovered,
) -> Result<Active, StartError> {
    let (file, end) = (&*segment.file, scanned.position.offset);
    let clamp = |offset: u64| {
        usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .min(scanned.bytes.len())
    };
    recovered.cut_bytes += scanned.torn;
    let finished = || {
        let from = durable.min(end);
        file.write_all_at(from, &[scanned.bytes.slice(clamp(from)..clamp(end))])?;
        write_zeros(file, end, end + scanned.torn)?;
        file.sync_data()?;
        match file.preallocate(segment_bytes) {
            Ok(()) => {}
            // The next groups are refused until there is room.
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(error),
        }
        file.sync_data()?;
        let mut active = Active::new(segment.file.clone(), segment.name.clone())?;
        if segment.header.tag.is_some() {
            // Records without its tag would not count in a recycled segment.
            active.capacity = end;
        }
        Ok(active)
    };
    finished().map_err(|error| StartError::io("finish the end of", &segment.name, error))
}

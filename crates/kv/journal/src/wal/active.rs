//! The file of the segment that is being written.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::format::Header;
use super::segment_name;
use crate::files::{File, Files, is_full};

/// The limit on zeros in one write.
pub(super) const ZEROS: usize = 64 << 10;
/// How far ahead of the log zeros are written in a new file. The first write to allocated space
/// makes the file system update its metadata, which slows down the next sync; this amortizes that
/// cost over many groups.
const AHEAD_BYTES: u64 = 256 << 10;

/// The segment that is being written.
pub(super) struct Active {
    pub file: Arc<dyn File>,
    /// The file's path, for messages.
    pub name: String,
    /// Up to where the file takes records.
    pub capacity: u64,
    /// Up to where this process has written the file, including zeros.
    written: u64,
}

impl Active {
    /// Continues in a file that has its header and its length.
    pub fn new(file: Arc<dyn File>, name: String) -> io::Result<Self> {
        Ok(Self {
            capacity: file.len()?,
            file,
            name,
            written: 0,
        })
    }

    /// Creates a segment: preallocates it, writes its header, and makes both it and its name
    /// durable.
    pub fn create(files: &dyn Files, header: &Header, capacity: u64) -> io::Result<Self> {
        let name = segment_name(header.number);
        let file: Arc<dyn File> = files.create(&name)?.into();
        file.preallocate(capacity)?;
        file.write_all_at(0, &[header.encode()])?;
        file.sync_data()?;
        files.sync_dir()?;
        Self::new(file, files.describe(&name))
    }

    /// Writes a group of records at `offset`, and perhaps zeros after it. Does not sync.
    pub fn write(&mut self, offset: u64, parts: &[Bytes]) -> io::Result<()> {
        let end = offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        if end <= self.written {
            return self.file.write_all_at(offset, parts);
        }
        self.file.write_all_at(offset, parts)?;
        let ahead = (end + AHEAD_BYTES).min(self.capacity);
        match write_zeros(&*self.file, end, ahead) {
            Ok(()) => self.written = ahead,
            // Only an optimisation: it may fail.
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// So many zeros, but at most [`ZEROS`].
fn zeros(count: u64) -> Bytes {
    Bytes::from_static(&[0; ZEROS]).slice(..usize::try_from(count).unwrap_or(ZEROS).min(ZEROS))
}

pub(super) fn write_zeros(file: &dyn File, from: u64, end: u64) -> io::Result<()> {
    let mut offsets = (from..end).step_by(ZEROS);
    offsets.try_for_each(|offset| file.write_all_at(offset, &[zeros(end - offset)]))
}

//! The sync mark: the watermark up to which the write-ahead log is known to be durable.
//!
//! Two slots in separate blocks are written in turn, and the valid one with the higher sequence
//! counts. A slot is written after the sync that it records, but is not synced itself immediately.
//! So the mark can be behind the durable end of the log, but never ahead. A bad record below the
//! mark is a loss; a bad record above it may be a torn tail.

use bytes::{BufMut, Bytes, BytesMut};

use super::format::Reader;
use crate::error::StartError;
use crate::files::{File, Files, read_exact_at};

/// The name of the mark's file.
pub const MARK_FILE: &str = "MARK";
const MARK_FORMAT: u32 = 1;
const MAGIC: &[u8; 8] = b"MRDNMRK\n";
/// The distance between the slots: no torn block damages both.
const SLOT_BYTES: u64 = 4_096;
const SLOT_LEN: usize = 44;

/// A position in the log. Used as an exclusive end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalPosition {
    /// The number of the segment; 0 if nothing was written yet.
    pub segment: u64,
    /// The offset in the segment, between two records.
    pub offset: u64,
    /// The crc of the last record before the position.
    pub crc: u32,
}

/// The mark, open for writing.
pub struct Mark {
    file: Box<dyn File>,
    sequence: u64,
    is_synced: bool,
}

fn encode(sequence: u64, position: WalPosition) -> Bytes {
    let mut out = BytesMut::with_capacity(SLOT_LEN);
    out.put_slice(MAGIC);
    out.put_u32_le(MARK_FORMAT);
    out.put_u64_le(sequence);
    out.put_u64_le(position.segment);
    out.put_u64_le(position.offset);
    out.put_u32_le(position.crc);
    let crc = crc32c::crc32c(&out);
    out.put_u32_le(crc);
    out.freeze()
}

enum Slot {
    Valid(u64, WalPosition),
    Damaged,
    Version(u32),
}

fn decode(bytes: &[u8]) -> Slot {
    let mut reader = Reader(bytes);
    if reader.take(MAGIC.len()) != Some(MAGIC) {
        return Slot::Damaged;
    }
    let Some(version) = reader.u32() else {
        return Slot::Damaged;
    };
    let fields = |reader: &mut Reader<'_>| {
        let sequence = reader.u64()?;
        let (segment, offset, crc) = (reader.u64()?, reader.u64()?, reader.u32()?);
        let own = reader.u32()?;
        let covered = bytes.get(..SLOT_LEN - 4)?;
        let position = WalPosition { segment, offset, crc };
        (own == crc32c::crc32c(covered)).then_some((sequence, position))
    };
    match fields(&mut reader) {
        // If the crc is correct, the version is really another one and not damaged, as long as the
        // layout is the same.
        Some(_) if version != MARK_FORMAT => Slot::Version(version),
        Some((sequence, position)) => Slot::Valid(sequence, position),
        None if version != MARK_FORMAT && version != 0 => Slot::Version(version),
        None => Slot::Damaged,
    }
}

impl Mark {
    /// Writes the mark of an empty log. The caller syncs the directory.
    pub fn initialise(files: &dyn Files) -> std::io::Result<()> {
        let file = files.create(MARK_FILE)?;
        file.write_all_at(0, &[encode(1, WalPosition::default())])?;
        file.write_all_at(SLOT_BYTES, &[encode(0, WalPosition::default())])?;
        file.sync_data()
    }

    /// Reads the mark. Fails if it is missing or both slots are bad, because without it a torn tail
    /// cannot be distinguished from a loss.
    pub fn open(files: &dyn Files) -> Result<(Self, WalPosition), StartError> {
        let name = files.describe(MARK_FILE);
        let file = files.open(MARK_FILE).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => StartError::lost(&name, 0, "the sync mark is missing"),
            _ => StartError::io("open", &name, error),
        })?;
        let mut valid = Vec::new();
        let mut version = None;
        for slot in [0, SLOT_BYTES] {
            match read_exact_at(&*file, slot, SLOT_LEN).map(|bytes| decode(&bytes)) {
                Ok(Slot::Valid(sequence, position)) => valid.push((sequence, position)),
                Ok(Slot::Version(theirs)) => version = Some(theirs),
                Ok(Slot::Damaged) => {}
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {}
                Err(error) => return Err(StartError::io("read", &name, error)),
            }
        }
        let Some((sequence, position)) = valid.into_iter().max_by_key(|(sequence, _)| *sequence) else {
            return Err(match version {
                Some(theirs) => StartError::version(&name, theirs, MARK_FORMAT),
                None => StartError::lost(&name, 0, "both slots of the sync mark are damaged"),
            });
        };
        let mark = Self {
            file,
            sequence,
            is_synced: false,
        };
        Ok((mark, position))
    }

    /// Records that everything before `position` is durable.
    pub fn advance(&mut self, position: WalPosition) -> std::io::Result<()> {
        let sequence = self.sequence + 1;
        self.is_synced = false;
        let slot = (sequence % 2) * SLOT_BYTES;
        self.file.write_all_at(slot, &[encode(sequence, position)])?;
        // The sequence rises only on success: after a failure, the next attempt uses the same slot
        // again, because the other slot holds the only valid mark.
        self.sequence = sequence;
        Ok(())
    }

    /// Makes the mark itself durable, if it is not yet.
    pub fn sync(&mut self) -> std::io::Result<()> {
        if !self.is_synced {
            self.file.sync_data()?;
            self.is_synced = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{Fault, MemoryFiles};

    #[test]
    fn the_last_mark_survives_two_failed_writes_in_a_row() {
        let files = MemoryFiles::new();
        Mark::initialise(&files).unwrap();
        let (mut mark, _) = Mark::open(&files).unwrap();
        let position = |offset| WalPosition {
            segment: 1,
            offset,
            crc: 0,
        };
        mark.advance(position(600)).unwrap();
        files.set_fault(Fault {
            full_writes: 2,
            ..Fault::default()
        });
        assert!(mark.advance(position(700)).is_err() && mark.advance(position(800)).is_err());
        assert_eq!(Mark::open(&files).unwrap().1, position(600));
        mark.advance(position(900)).unwrap();
        assert_eq!(Mark::open(&files).unwrap().1, position(900));
    }
}

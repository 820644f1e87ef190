//! Keeps the files of trimmed segments, and turns them into new segments. Overwriting a file needs
//! neither zeros ahead of the log nor new blocks, while deleting one can hold up all syncs.
//!
//! ```text
//! wal-7.log ── trimmed ──> wal-7.spare ── header with a new tag, sync ── rename, sync ──> wal-99.log
//! ```
//! A spare is not part of the log: a start deletes it.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use meridian_types::mutation::{Rule, is_broken};

use super::active::Active;
use super::format::{Header, Tag};
use super::segment_name;
use crate::files::{File, Files};

/// The end of a spare's file name.
pub const SPARE_SUFFIX: &str = ".spare";

/// The spares of one log. The trimmer adds them, and the writer takes them.
pub struct Spares {
    files: Arc<dyn Files>,
    waiting: Mutex<VecDeque<Spare>>,
}

struct Spare {
    name: String,
    /// The tag of its next use.
    tag: Tag,
}

impl Spares {
    pub(super) fn new(files: Arc<dyn Files>) -> Self {
        let waiting = Mutex::default();
        Self { files, waiting }
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<Spare>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of spares.
    pub fn count(&self) -> usize {
        self.waiting().len()
    }

    /// Keeps a segment of the configured size, which a durable base file replaces. Clients must not
    /// be able to guess `random`, because the file still holds their values.
    pub fn add(&self, segment: u64, random: u64) -> io::Result<()> {
        let name = format!("wal-{segment:016}{SPARE_SUFFIX}");
        self.files.rename(&segment_name(segment), &name)?;
        // With the number, the tag is new even if the random numbers repeat.
        let tag = Tag(random.wrapping_add(segment).to_le_bytes());
        self.waiting().push_back(Spare { name, tag });
        Ok(())
    }

    /// Deletes all spares, to make room on the disk.
    pub fn discard(&self) {
        let all = std::mem::take(&mut *self.waiting());
        for spare in all {
            // If this fails, the next start deletes the file.
            let _ = self.files.remove(&spare.name);
        }
    }

    /// Makes a spare the segment with this header, durably. `None` if there is no spare.
    pub(super) fn recycle(&self, header: &Header) -> io::Result<Option<Active>> {
        let Some(spare) = self.waiting().pop_front() else {
            return Ok(None);
        };
        match self.relabel(&spare, header) {
            Ok(active) => Ok(Some(active)),
            // Operators may delete spares.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                // Keeps the file known to `discard`.
                self.waiting().push_front(spare);
                Err(error)
            }
        }
    }

    fn relabel(&self, spare: &Spare, header: &Header) -> io::Result<Active> {
        let header = Header {
            tag: Some(spare.tag),
            ..header.clone()
        };
        let file: Arc<dyn File> = self.files.open(&spare.name)?.into();
        file.write_all_at(0, &[header.encode()])?;
        // Under the new name, recovery would take the old header for damage.
        if !is_broken(Rule::RecycledHeader) {
            file.sync_data()?;
        }
        let name = segment_name(header.number);
        self.files.rename(&spare.name, &name)?;
        self.files.sync_dir()?;
        Active::new(file, self.files.describe(&name), header.tag)
    }
}

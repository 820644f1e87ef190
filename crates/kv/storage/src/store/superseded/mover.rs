//! Chooses the versions that one compaction moves out of the engine, and writes them to a run.

use std::io;
use std::sync::Arc;

use meridian_types::Timestamp;

use super::Superseded;
use super::run::{Run, RunWriter, delete_file, path_of};
use crate::store::encoding;

/// Finds the versions that a newer one hides. No I/O.
#[derive(Default)]
struct Successors {
    prefix: Vec<u8>,
    previous: Timestamp,
}

impl Successors {
    /// The successor of this version. Must be called for the versions in order. A compaction may
    /// meet one twice, if the journal delivered it again.
    fn of(&mut self, prefix: &[u8], timestamp: Timestamp) -> Option<Timestamp> {
        let previous = std::mem::replace(&mut self.previous, timestamp);
        if self.prefix != prefix {
            prefix.clone_into(&mut self.prefix);
            return None;
        }
        (previous > timestamp).then_some(previous)
    }
}

/// The part of one compaction that moves versions. If it is dropped unfinished, its run is removed.
pub struct Mover {
    store: Arc<Superseded>,
    successors: Successors,
    /// Only versions after this are moved. `None` until it is needed.
    after: Option<Timestamp>,
    /// What could have been moved since the last attempt to begin a run.
    kept_bytes: usize,
    /// The number of the run, until it is complete.
    number: Option<u64>,
    writer: Option<RunWriter>,
}

impl Mover {
    /// Begins a compaction. Takes no lock, because fjall's readers may wait for this call.
    pub fn new(store: Arc<Superseded>) -> Self {
        Self {
            store,
            successors: Successors::default(),
            after: None,
            kept_bytes: 0,
            number: None,
            writer: None,
        }
    }

    /// Whether the engine must leave out this record, because it is now in the run. Must be called
    /// for the records in order.
    pub fn takes(&mut self, encoded_key: &[u8], value: &[u8]) -> io::Result<bool> {
        let Some((prefix, timestamp)) = encoding::split_version(encoded_key) else {
            return Ok(false);
        };
        let successor = self.successors.of(prefix, timestamp);
        let Some(successor) = successor.filter(|next| self.store.period_start(*next) <= timestamp) else {
            return Ok(false);
        };
        if self.writer.is_none() && self.may_move(timestamp) {
            self.begin_if_due(encoded_key.len() + value.len())?;
        }
        match (self.may_move(timestamp), &mut self.writer) {
            (true, Some(writer)) => writer
                .add(encoded_key, value, timestamp..successor)
                .map(|()| true),
            _ => Ok(false),
        }
    }

    /// Makes the run durable and readable. If this fails, the compaction must not count.
    pub fn finish(mut self) -> io::Result<()> {
        let Some(writer) = self.writer.take() else {
            return Ok(());
        };
        let run = Run::open(&self.store.dir, writer.finish()?)?;
        if run.blocks.is_empty() {
            return Ok(());
        }
        // From here on the list may name the file, even after an error.
        self.number = None;
        self.store.add(run)
    }

    fn may_move(&mut self, timestamp: Timestamp) -> bool {
        let after = || self.store.control.lock().after.unwrap_or(Timestamp::MAX);
        timestamp > *self.after.get_or_insert_with(after)
    }

    fn begin_if_due(&mut self, bytes: usize) -> io::Result<()> {
        self.kept_bytes += bytes;
        if self.kept_bytes < self.store.kept_bytes {
            return Ok(());
        }
        self.kept_bytes = 0;
        if let Some((number, after)) = self.store.begin_run() {
            (self.number, self.after) = (Some(number), Some(after));
            self.writer = Some(RunWriter::create(&self.store.dir, number)?);
        }
        Ok(())
    }
}

impl Drop for Mover {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            // If this fails, the next start removes the file.
            delete_file(&path_of(&self.store.dir, number));
            self.store.control.lock().writing.remove(&number);
        }
    }
}

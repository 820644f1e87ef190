//! Sequences of spilled rows, which are written once and then read from their start.

use std::hash::BuildHasher;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::quality::FixedState;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult};

use super::{BLOCK_BYTES, Spill, codec};
use crate::{Rows, produce};

/// The fan-out of one partitioning pass.
const PARTITIONS: usize = 16;

/// Spilled rows. Their blocks are free again when it is dropped.
pub(crate) struct Tape {
    spill: Arc<Spill>,
    /// Offsets and lengths. Rows can span blocks.
    blocks: Vec<(u64, usize)>,
    len: usize,
    /// The most that the values of one row had allocated.
    widest_bytes: usize,
}

impl Drop for Tape {
    fn drop(&mut self) {
        self.spill.free(self.blocks.iter().map(|(offset, _)| *offset));
    }
}

impl Tape {
    /// How many rows it has.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// About the most memory that a reader needs: for a block, a row, and its stored form.
    pub(crate) fn reader_bytes(&self) -> usize {
        4 * BLOCK_BYTES + 3 * self.widest_bytes
    }

    pub(crate) fn rows(self: Arc<Self>) -> Rows<'static> {
        produce(move |mut out| async move {
            let (mut batch, mut held) = (self.spill.batch(), self.spill.hold());
            let mut buffer = Vec::new();
            for (offset, len) in &self.blocks {
                held.set(2 * (buffer.len() + len))?;
                buffer.extend_from_slice(&self.spill.load(*offset, *len).await?);
                let mut rest = buffer.as_slice();
                // A long row can take many times its stored form.
                let is_long = rest.len() > 2 * BLOCK_BYTES && codec::has_row(rest);
                let mut decoding_bytes = if is_long { self.widest_bytes } else { 0 };
                held.add(decoding_bytes)?;
                while let Some(row) = codec::decode(&mut rest)? {
                    held.release(std::mem::take(&mut decoding_bytes));
                    batch.add(row, &mut out).await?;
                }
                if rest.len() < buffer.len() {
                    buffer = rest.to_vec();
                    held.set(buffer.len())?;
                }
                batch.send(&mut out).await?;
            }
            buffer.is_empty().then_some(()).ok_or_else(codec::damaged)
        })
    }

    fn append(&mut self, block: Bytes) -> SqlResult<()> {
        let len = block.len();
        self.blocks.push((self.spill.store(block)?, len));
        Ok(())
    }
}

/// A tape while it is written.
pub(crate) struct TapeWriter {
    tape: Tape,
    buffer: Vec<u8>,
    held: Held,
}

impl TapeWriter {
    pub(crate) fn new(spill: &Arc<Spill>) -> Self {
        Self {
            tape: Tape {
                spill: spill.clone(),
                blocks: Vec::new(),
                len: 0,
                widest_bytes: 0,
            },
            buffer: Vec::new(),
            held: spill.hold(),
        }
    }

    /// Appends a row. Returns whether there is something for [`Spill::flush`].
    pub(crate) fn push<'a>(&mut self, row: impl Iterator<Item = &'a Datum> + Clone) -> SqlResult<bool> {
        let (mut row_bytes, mut buffer_bytes) = (0_usize, self.buffer.len());
        for value in row.clone() {
            let bytes = size::heap(value);
            row_bytes = row_bytes.saturating_add(bytes);
            buffer_bytes = buffer_bytes.saturating_add(size::flattened(value, bytes));
        }
        // The buffer grows by doubling.
        self.held
            .set(buffer_bytes.saturating_mul(2).max(self.held.bytes()))?;
        codec::encode(row, &mut self.buffer)?;
        self.tape.len += 1;
        self.tape.widest_bytes = self.tape.widest_bytes.max(row_bytes);
        if self.buffer.len() < BLOCK_BYTES {
            return Ok(false);
        }
        let rest = self
            .buffer
            .split_off(self.buffer.len() / BLOCK_BYTES * BLOCK_BYTES);
        let mut full = Bytes::from(std::mem::replace(&mut self.buffer, rest));
        self.held.set(2 * self.buffer.len())?;
        while !full.is_empty() {
            self.tape.append(full.split_to(BLOCK_BYTES))?;
        }
        Ok(true)
    }

    /// Ends the tape. [`Spill::flush`] must follow soon.
    pub(crate) fn close(mut self) -> SqlResult<Arc<Tape>> {
        if !self.buffer.is_empty() {
            self.tape.append(self.buffer.into())?;
        }
        Ok(Arc::new(self.tape))
    }

    pub(crate) async fn finish(self) -> SqlResult<Arc<Tape>> {
        let tape = self.close()?;
        tape.spill.flush().await.map(|()| tape)
    }
}

/// Hash-partitions rows by their keys.
pub(crate) struct Partitions {
    writers: Vec<TapeWriter>,
    hasher: FixedState,
}

impl Partitions {
    /// `depth`: how often these rows were partitioned before. Each level partitions them
    /// differently.
    pub(crate) fn new(spill: &Arc<Spill>, depth: u64) -> Self {
        Self {
            writers: (0..PARTITIONS).map(|_| TapeWriter::new(spill)).collect(),
            hasher: FixedState::with_seed(depth),
        }
    }

    /// Appends a row to its partition. Returns whether there is something for [`Spill::flush`].
    pub(crate) fn push<'a>(
        &mut self,
        hash: u64,
        row: impl Iterator<Item = &'a Datum> + Clone,
    ) -> SqlResult<bool> {
        let partition = self.hasher.hash_one(hash) as usize % PARTITIONS;
        self.writers
            .get_mut(partition)
            .map_or(Ok(false), |writer| writer.push(row))
    }

    pub(crate) async fn finish(self) -> SqlResult<Vec<Arc<Tape>>> {
        let mut tapes = Vec::with_capacity(PARTITIONS);
        for writer in self.writers {
            tapes.push(writer.finish().await?);
        }
        Ok(tapes)
    }
}

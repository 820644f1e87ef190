//! Lets the short keys and values of consecutive rows share their allocations.

use bytes::{Bytes, BytesMut};
use meridian_sql_types::memory::size::MAX_PACKED_BYTES;

/// Fewer rows would leave much of their blocks empty.
const MIN_ROWS: usize = 64;
/// Blocks are small, because one slice keeps its whole block in memory.
const KEY_BLOCK_BYTES: usize = MAX_PACKED_BYTES;
const VALUE_BLOCK_BYTES: usize = 4 * MAX_PACKED_BYTES;

/// The memory for rows that are written together. Keys are apart, because they may be kept longer.
/// By default nothing is shared.
#[derive(Default)]
pub struct RowPacker {
    pub(crate) keys: Packer<KEY_BLOCK_BYTES>,
    pub(crate) values: Packer<VALUE_BLOCK_BYTES>,
}

impl RowPacker {
    /// For so many rows, all of which will be written.
    pub fn new(rows: usize) -> Self {
        Self {
            keys: Packer((rows >= MIN_ROWS).then(Box::default)),
            values: Packer((rows >= MIN_ROWS).then(Box::default)),
        }
    }
}

/// Turns buffers into slices of blocks.
#[derive(Default)]
pub(crate) struct Packer<const BLOCK_BYTES: usize>(Option<Box<Memory>>);

#[derive(Default)]
struct Memory {
    /// The unused end of the last block.
    block: BytesMut,
    spare: Vec<u8>,
}

impl<const BLOCK_BYTES: usize> Packer<BLOCK_BYTES> {
    /// An empty buffer with at least this capacity.
    #[inline]
    pub(crate) fn buffer(&mut self, bytes: usize) -> Vec<u8> {
        match &mut self.0 {
            Some(memory) if memory.spare.capacity() >= bytes => std::mem::take(&mut memory.spare),
            _ => Vec::with_capacity(bytes),
        }
    }

    /// The contents of a buffer.
    #[inline]
    pub(crate) fn pack(&mut self, mut buffer: Vec<u8>) -> Bytes {
        let Some(memory) = self.0.as_mut().filter(|_| buffer.len() <= BLOCK_BYTES / 4) else {
            return buffer.into();
        };
        if memory.block.capacity() < buffer.len() {
            memory.block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        memory.block.extend_from_slice(&buffer);
        buffer.clear();
        memory.spare = buffer;
        memory.block.split().freeze()
    }
}

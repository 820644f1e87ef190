//! Sorted runs: immutable sequences of blocks, in memory, in a temporary file or in the store.

use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use fastbloom::BloomFilter;
use foldhash::quality::FixedState;
use meridian_sql_ir::store::Transaction;
use meridian_sql_ir::temp::{TempFile, TempSpace, file_error};
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::Budget;
use parking_lot::Mutex;

use crate::block::{Block, BlockInfo, BlockWriter, Version};
use crate::{Span, layer};

/// The memory of an entry of a directory, besides its keys.
const INFO_BYTES: usize = 128;

pub(crate) struct Run {
    /// Ascending. All versions of a key are in one block.
    pub(crate) directory: Arc<[BlockInfo]>,
    medium: Medium,
    filter: Option<BloomFilter>,
    /// Point reads often come in the order of their keys.
    recent: Mutex<Option<(usize, Arc<Block>)>>,
}

enum Medium {
    Memory(Vec<Bytes>),
    File(File),
    /// The layer with this number, in the snapshot of this transaction.
    Store(Arc<dyn Transaction>, u32),
}

struct File {
    file: Arc<dyn TempFile>,
    /// The offset of the file's next block, of whichever run.
    end: Arc<AtomicU64>,
    space: Arc<TempSpace>,
    /// Knows the tenant for which it counts.
    budget: Arc<Budget>,
    offsets: Vec<u64>,
    /// Counted by the quota.
    bytes: u64,
}

impl Drop for File {
    fn drop(&mut self) {
        self.space.give_back(self.budget.tenant(), self.bytes);
    }
}

pub(crate) fn hash(key: &[u8]) -> u64 {
    FixedState::default().hash_one(key)
}

impl Run {
    pub(crate) fn of_layer(directory: Arc<[BlockInfo]>, txn: Arc<dyn Transaction>, number: u32) -> Self {
        Self {
            directory,
            medium: Medium::Store(txn, number),
            filter: None,
            recent: Mutex::default(),
        }
    }

    pub(crate) fn filter_bytes(&self) -> usize {
        self.filter.as_ref().map_or(0, |filter| filter.num_bits() / 8)
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        match &self.medium {
            Medium::File(file) => file.bytes,
            Medium::Memory(_) | Medium::Store(..) => 0,
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let is_in_memory = matches!(self.medium, Medium::Memory(_));
        let bytes = |info: &BlockInfo| {
            INFO_BYTES + info.first.len() + info.last.len() + if is_in_memory { info.stored_bytes } else { 0 }
        };
        self.directory.iter().map(bytes).sum::<usize>() + self.filter_bytes()
    }

    pub(crate) fn keys(&self) -> usize {
        self.directory.iter().map(|info| info.keys).sum()
    }

    /// The first block that may have a key of this range, or the last.
    pub(crate) fn find(&self, start: &[u8], end: &[u8], is_last: bool) -> Option<usize> {
        let index = match is_last {
            false => self.directory.partition_point(|info| info.last < start),
            true => (self.directory.partition_point(|info| info.first < end)).checked_sub(1)?,
        };
        let info = self.directory.get(index)?;
        (info.first < end && info.last >= start && start < end).then_some(index)
    }

    /// All blocks that may have a key of this range.
    pub(crate) fn blocks_within(&self, (start, end): &Span) -> Range<usize> {
        let bounds = self.find(start, end, false).zip(self.find(start, end, true));
        bounds.map_or(0..0, |(first, last)| first..last + 1)
    }

    /// A block, and the positions of its keys in this range.
    pub(crate) async fn positions(&self, index: usize, span: &Span) -> SqlResult<(Arc<Block>, Range<usize>)> {
        let block = self.block(index).await?;
        let positions = block.position(&span.0)..block.position(&span.1);
        Ok((block, positions))
    }

    /// The block that may have this key, whose [`hash`] is given.
    pub(crate) fn find_key(&self, key: &[u8], hash: u64) -> Option<usize> {
        if self.directory.last().is_none_or(|info| info.last < key)
            || self
                .filter
                .as_ref()
                .is_some_and(|filter| !filter.contains_hash(hash))
        {
            return None;
        }
        let index = self.directory.partition_point(|info| info.last < key);
        (self.directory.get(index)?.first <= key).then_some(index)
    }

    /// The block at a position of the directory.
    pub(crate) async fn block(&self, index: usize) -> SqlResult<Arc<Block>> {
        if let Some((_, block)) = self.recent.lock().as_ref().filter(|(known, _)| *known == index) {
            return Ok(block.clone());
        }
        let info = &self.directory[index];
        let stored = match &self.medium {
            Medium::Memory(blocks) => Some(blocks[index].clone()),
            Medium::File(File { file, offsets, .. }) => Some(
                file.read(offsets[index], info.stored_bytes)
                    .await
                    .map_err(file_error)?,
            ),
            Medium::Store(txn, number) => {
                let parts = layer::block_keys(*number, index, info).collect();
                layer::joined(txn.get(parts, false).await?)
            }
        };
        // A block that the layer no longer has is folded, so its keys are in their tables.
        let block = Arc::new(stored.map_or(Ok(Block::default()), |stored| Block::decode(stored, info))?);
        *self.recent.lock() = Some((index, block.clone()));
        Ok(block)
    }

    /// Appends the versions of a key, the oldest first.
    pub(crate) async fn versions(&self, index: usize, key: &[u8], found: &mut Vec<Version>) -> SqlResult<()> {
        let block = self.block(index).await?;
        let positions = (block.position(key)..).take_while(|position| block.key(*position) == Some(key));
        found.extend(positions.map(|position| block.entry(position).1));
        Ok(())
    }
}

/// Writes a run of a write buffer.
pub(crate) struct RunWriter {
    blocks: BlockWriter,
    /// Full blocks that are not in the file, if there is one.
    full: Vec<Bytes>,
    directory: Vec<BlockInfo>,
    file: Option<File>,
    filter: Option<BloomFilter>,
}

impl RunWriter {
    /// With `space`, the run is a file. Its Bloom filter has `filter_bytes` for about so many
    /// `keys`.
    pub(crate) fn new(
        space: Option<(&Arc<TempSpace>, &Arc<Budget>)>,
        block_keys: usize,
        keys: usize,
        filter_bytes: usize,
    ) -> Self {
        let filter = || BloomFilter::with_num_bits(filter_bytes * 8).expected_items(keys.max(1));
        Self {
            blocks: BlockWriter::new(true, block_keys),
            full: Vec::new(),
            directory: Vec::new(),
            file: space.map(|(space, budget)| File {
                file: space.create(),
                end: Arc::default(),
                space: space.clone(),
                budget: budget.clone(),
                offsets: Vec::new(),
                bytes: 0,
            }),
            filter: (filter_bytes > 0).then(filter),
        }
    }

    /// Adds the versions of the next key, the oldest first. Returns whether a block is full.
    pub(crate) fn add(&mut self, key: Bytes, versions: &[Version]) -> bool {
        if let Some(filter) = &mut self.filter {
            filter.insert_hash(hash(&key));
        }
        let full = self.blocks.add(key, versions);
        self.keep(full)
    }

    /// Takes over the blocks of a run, if that is in memory and no filter needs its keys.
    pub(crate) fn adopt(&mut self, run: &Run) -> bool {
        let (Medium::Memory(blocks), None) = (&run.medium, &self.filter) else {
            return false;
        };
        self.directory.extend_from_slice(&run.directory);
        self.full.extend_from_slice(blocks);
        true
    }

    /// Appends to the file of another run instead of opening one. The quota counts each run while
    /// it exists, so the two must end together. Until then, a failed run's blocks are uncounted.
    pub(crate) fn share_file(&mut self, run: &Run) {
        if let (Some(own), Medium::File(other)) = (&mut self.file, &run.medium) {
            assert!(own.offsets.is_empty(), "a run changes its file");
            (own.file, own.end) = (other.file.clone(), other.end.clone());
        }
    }

    fn keep(&mut self, full: Option<(BlockInfo, Bytes)>) -> bool {
        let Some((info, block)) = full else {
            return false;
        };
        self.directory.push(info);
        self.full.push(block);
        true
    }

    /// Writes the full blocks to the file. `other_bytes`: of the transaction's other files.
    pub(crate) async fn flush(&mut self, other_bytes: u64) -> SqlResult<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        for block in self.full.drain(..) {
            let bytes = block.len() as u64;
            let total = other_bytes + file.bytes + bytes;
            file.space.take_for_writes(file.budget.tenant(), bytes, total)?;
            file.space.wrote(bytes);
            file.bytes += bytes;
            let offset = file.end.fetch_add(bytes, Relaxed);
            file.offsets.push(offset);
            file.file.write(offset, block).await.map_err(file_error)?;
        }
        Ok(())
    }

    /// Ends the last block. A file needs one more [`Self::flush`] then.
    pub(crate) fn end(&mut self) {
        let last = self.blocks.finish();
        self.keep(last);
    }

    pub(crate) fn into_run(self) -> Run {
        Run {
            directory: self.directory.into(),
            medium: self.file.map_or(Medium::Memory(self.full), Medium::File),
            filter: self.filter,
            recent: Mutex::default(),
        }
    }
}

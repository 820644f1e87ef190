//! Reads the data blocks of a sorted run of fjall's files. They follow each other from the start of
//! a file, so only the first one is looked up in the index.

use std::fs::File;
use std::io::{BufReader, Seek, SeekFrom};
use std::ops::Range;

use lsm_tree::table::block::BlockType;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::data_block::DataBlockParsedItem;
use lsm_tree::table::{Block, BlockHandle, DataBlock, IndexBlock};
use lsm_tree::{Error, GlobalTableId, Result, SeqNo, Slice, Table, TreeId};

use super::{Head, Source};

/// The size of one read. The operating system reads further ahead.
const READ_BYTES: usize = 32 << 10;

/// A position in files with ascending keys.
pub(super) struct Files {
    tree: TreeId,
    /// fjall deletes no file while its table is held.
    unread: std::vec::IntoIter<Table>,
    open: Option<(Table, BufReader<File>)>,
    /// The first wanted key, until it is reached.
    start: Option<Vec<u8>>,
    /// The sequence numbers of an ingested file count from this one.
    base_seqno: SeqNo,
    block: Slice,
    records: Vec<DataBlockParsedItem>,
    /// How many of the block's records were passed.
    passed: usize,
    value: Range<usize>,
}

impl Files {
    pub fn new(tree: TreeId, tables: Vec<Table>, start: &[u8]) -> Self {
        Self {
            tree,
            unread: tables.into_iter(),
            open: None,
            start: Some(start.to_vec()),
            base_seqno: 0,
            block: Slice::empty(),
            records: Vec::new(),
            passed: 0,
            value: 0..0,
        }
    }

    /// Reads the block after the one that ends with `last`. Returns `false` if there is none.
    fn read_block(&mut self, last: &[u8]) -> Result<bool> {
        // Further records of a file's last key are older, and so hidden.
        let has_more = |table: &Table| *last < **table.metadata.key_range.max();
        if !self.open.as_ref().is_some_and(|(table, _)| has_more(table)) {
            self.open = self.open_next()?;
        }
        let Some((table, reader)) = &mut self.open else {
            return Ok(false);
        };
        let block = Block::from_reader(reader, table.metadata.data_block_compression)?;
        let block = DataBlock::new(of_type(block, BlockType::Data)?);
        self.records.clear();
        self.records.extend(block.iter());
        (self.block, self.passed, self.base_seqno) = (block.inner.data, 0, table.global_seqno());
        Ok(true)
    }

    fn open_next(&mut self) -> Result<Option<(Table, BufReader<File>)>> {
        let Some(table) = self.unread.next() else {
            return Ok(None);
        };
        let mut file = File::open(table.path.as_path())?;
        if let Some(start) = &self.start {
            let mut found = self.look_up(&table, &file, table.regions.tli, start)?;
            if let Some(partition) = found.filter(|_| table.regions.index.is_some()) {
                found = self.look_up(&table, &file, partition, start)?;
            }
            file.seek(SeekFrom::Start(found.map_or(0, |block| block.offset().0)))?;
        }
        Ok(Some((table, BufReader::with_capacity(READ_BYTES, file))))
    }

    /// Indexes are cached: all reads need them.
    fn index(&self, table: &Table, file: &File, index: BlockHandle) -> Result<IndexBlock> {
        let id = GlobalTableId::from((self.tree, table.id()));
        Ok(IndexBlock::new(match table.cache.get_block(id, index.offset()) {
            Some(block) => block,
            None => {
                let block = Block::from_file(file, index, table.metadata.index_block_compression)?;
                let block = of_type(block, BlockType::Index)?;
                table.cache.insert_block(id, index.offset(), block.clone());
                block
            }
        }))
    }

    /// The blocks in an index that reach the start, each with its last key.
    fn entries(&self, table: &Table, file: &File, index: BlockHandle) -> Result<Vec<(Slice, BlockHandle)>> {
        let block = self.index(table, file, index)?;
        let mut entries = block.iter();
        if !entries.seek(self.start.as_deref().unwrap_or_default(), SeqNo::MAX) {
            return Ok(Vec::new());
        }
        let entries = entries.map(|entry| {
            let last = entry.materialize(block.as_slice()).end_key().clone();
            (last, BlockHandle::new(entry.offset, entry.size))
        });
        Ok(entries.collect())
    }

    /// The first block in an index that reaches `key`.
    fn look_up(
        &self,
        table: &Table,
        file: &File,
        index: BlockHandle,
        key: &[u8],
    ) -> Result<Option<BlockHandle>> {
        let block = self.index(table, file, index)?;
        let mut entries = block.iter();
        if !entries.seek(key, SeqNo::MAX) {
            return Ok(None);
        }
        Ok(entries
            .next()
            .map(|entry| BlockHandle::new(entry.offset, entry.size)))
    }
}

impl Source for Files {
    fn advance(&mut self, last: &[u8], head: &mut Head) -> Result<bool> {
        let mut has_skipped = false;
        loop {
            let Some(record) = self.records.get(self.passed) else {
                if self.read_block(if has_skipped { &head.key[..] } else { last })? {
                    continue;
                }
                return Ok(false);
            };
            self.passed += 1;
            let block: &[u8] = &self.block;
            head.key.clear();
            if let Some(shared) = &record.prefix {
                head.key.extend_from_slice(&block[shared.0..shared.1]);
            }
            head.key.extend_from_slice(&block[record.key.0..record.key.1]);
            if self.start.as_ref().is_none_or(|start| head.key >= *start) {
                self.start = None;
                self.value = record.value.as_ref().map_or(0..0, |value| value.0..value.1);
                head.seqno = self.base_seqno + record.seqno;
                head.is_removal = record.value_type.is_tombstone();
                return Ok(true);
            }
            has_skipped = true;
        }
    }

    fn value(&self) -> &[u8] {
        &self.block[self.value.clone()]
    }

    fn blocks(&self, end: &[u8], mut records: u64) -> Result<Vec<(Slice, u64)>> {
        let mut blocks = Vec::new();
        for table in self.unread.as_slice() {
            let file = File::open(table.path.as_path())?;
            let in_block = table
                .metadata
                .item_count
                .div_ceil(table.metadata.data_block_count.max(1));
            let mut indexes = vec![table.regions.tli];
            if table.regions.index.is_some() {
                let partitions = self.entries(table, &file, table.regions.tli)?;
                indexes = partitions.into_iter().map(|(_, index)| index).collect();
            }
            for index in indexes {
                for (last, _) in self.entries(table, &file, index)? {
                    if records == 0 || *end <= *last {
                        return Ok(blocks);
                    }
                    records = records.saturating_sub(in_block);
                    blocks.push((last, in_block));
                }
            }
        }
        Ok(blocks)
    }
}

fn of_type(block: Block, expected: BlockType) -> Result<Block> {
    match block.header.block_type {
        found if found == expected => Ok(block),
        found => Err(Error::InvalidTag(("BlockType", found.into()))),
    }
}

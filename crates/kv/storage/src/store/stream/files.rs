//! Reads the data blocks of a sorted run of fjall's files. They follow each other from the start of
//! a file, so only the first one is looked up in the index.

use std::fs::File;
use std::io::{BufReader, Seek, SeekFrom};
use std::ops::Range;

use lsm_tree::table::block::BlockType;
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

    /// The first block in an index that reaches `key`. Indexes are cached: all reads need them.
    fn look_up(
        &self,
        table: &Table,
        file: &File,
        index: BlockHandle,
        key: &[u8],
    ) -> Result<Option<BlockHandle>> {
        let id = GlobalTableId::from((self.tree, table.id()));
        let block = IndexBlock::new(match table.cache.get_block(id, index.offset()) {
            Some(block) => block,
            None => {
                let block = Block::from_file(file, index, table.metadata.index_block_compression)?;
                let block = of_type(block, BlockType::Index)?;
                table.cache.insert_block(id, index.offset(), block.clone());
                block
            }
        });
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
    fn advance(&mut self, head: &mut Head) -> Result<bool> {
        loop {
            let Some(record) = self.records.get(self.passed) else {
                if self.read_block(&head.key)? {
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
        }
    }

    fn value(&self) -> &[u8] {
        &self.block[self.value.clone()]
    }
}

fn of_type(block: Block, expected: BlockType) -> Result<Block> {
    match block.header.block_type {
        found if found == expected => Ok(block),
        found => Err(Error::InvalidTag(("BlockType", found.into()))),
    }
}

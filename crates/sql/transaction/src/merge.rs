//! Reads memtables and runs together, in the order of their keys.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_types::SqlResult;

use crate::block::{Block, BlockInfo, Version};
use crate::buffer::SharedMemtable;
use crate::run::Run;
use crate::{Span, successor};

/// A cursor takes so many keys at first, and twice as many each time: many scans end early.
const FIRST_BATCH: usize = 4;
const MAX_BATCH: usize = 512;

pub(crate) enum Source {
    Memtable(SharedMemtable),
    Run(Arc<Run>),
}

/// About the most memory that a merge needs for a run: a decoded block, and a batch of its entries.
pub(crate) fn cursor_bytes(run: &Run) -> usize {
    let bytes = |info: &BlockInfo| info.raw_bytes + info.keys * size_of::<(Bytes, Version)>();
    run.directory.iter().map(bytes).max().unwrap_or(0)
}

/// Orders cursors by the first 32 bytes of their keys, which spares the heap most comparisons of
/// whole keys. The greatest comes next.
type Rank = (u128, u128);

struct Cursor {
    source: Source,
    is_reverse: bool,
    /// The next entries, with all versions of their keys.
    batch: VecDeque<(Bytes, Version)>,
    /// The keys after those.
    remaining: Span,
    batch_keys: usize,
    block: Option<(usize, Arc<Block>)>,
}

impl Cursor {
    fn key(&self) -> Option<&Bytes> {
        self.batch.front().map(|(key, _)| key)
    }

    fn rank(&self) -> Rank {
        let (key, mut halves) = (self.key().map_or(&[][..], |key| key), [[0; 16]; 2]);
        let length = key.len().min(size_of::<Rank>());
        halves.as_flattened_mut()[..length].copy_from_slice(&key[..length]);
        let [high, low] = halves.map(u128::from_be_bytes);
        if self.is_reverse {
            (high, low)
        } else {
            (!high, !low)
        }
    }

    /// Reads the next entries, unless it has some or there are none.
    async fn fill(&mut self) -> SqlResult<()> {
        while self.batch.is_empty() && self.remaining.0 < self.remaining.1 {
            let passed = match &self.source {
                Source::Memtable(memtable) => self.read_memtable(&memtable.clone()),
                Source::Run(run) => self.read_run(&run.clone()).await?,
            };
            match passed {
                Some(key) if self.is_reverse => self.remaining.1 = key,
                Some(key) => self.remaining.0 = successor(&key),
                None => self.remaining = Span::default(),
            }
            self.batch_keys = MAX_BATCH.min(self.batch_keys * 2);
        }
        Ok(())
    }

    /// Returns the last key that it has passed; `None` if no further one follows.
    fn read_memtable(&mut self, memtable: &SharedMemtable) -> Option<Bytes> {
        let memtable = memtable.lock();
        let (start, end) = &self.remaining;
        let mut range = memtable.range::<[u8], _>((Included(&start[..]), Excluded(&end[..])));
        for _ in 0..self.batch_keys {
            let (key, versions) = if self.is_reverse {
                range.next_back()
            } else {
                range.next()
            }?;
            self.batch
                .extend(versions.iter().map(|version| (key.clone(), version.clone())));
        }
        self.batch.back().map(|(key, _)| key.clone())
    }

    async fn read_run(&mut self, run: &Run) -> SqlResult<Option<Bytes>> {
        let (start, end) = &self.remaining;
        let Some(index) = run.find(start, end, self.is_reverse) else {
            return Ok(None);
        };
        let block = match &self.block {
            Some((known, block)) if *known == index => block.clone(),
            _ => self.block.insert((index, run.block(index).await?)).1.clone(),
        };
        let mut positions = block.position(start)..block.position(end);
        while let Some(position) = if self.is_reverse {
            positions.next_back()
        } else {
            positions.next()
        } {
            let last = self.batch.back().map(|(key, _)| key);
            if self.batch.len() >= self.batch_keys && last.map(|key| &key[..]) != block.key(position) {
                return Ok(last.cloned());
            }
            self.batch.push_back(block.entry(position));
        }
        let info = &run.directory[index];
        Ok(Some(
            if self.is_reverse { &info.first } else { &info.last }.clone(),
        ))
    }

    /// Skips the keys before this one.
    fn seek(&mut self, start: &Bytes) {
        let skipped = self.batch.partition_point(|(key, _)| key < start);
        self.batch.drain(..skipped);
        if self.batch.is_empty() && self.remaining.0 < *start {
            (self.remaining.0, self.batch_keys) = (start.clone(), FIRST_BATCH);
        }
    }
}

/// The greatest is the one whose key comes next.
impl Ord for Cursor {
    fn cmp(&self, other: &Self) -> Ordering {
        match self.is_reverse {
            true => self.key().cmp(&other.key()),
            false => other.key().cmp(&self.key()),
        }
    }
}

impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Cursor {}

/// A k-way merge. Cancel-safe.
pub(crate) struct Merge {
    /// The cursors that have entries. They are boxed because the heap moves them for each key.
    ready: BinaryHeap<(Rank, Box<Cursor>)>,
    #[allow(clippy::vec_box)]
    drained: Vec<Box<Cursor>>,
}

impl Merge {
    pub(crate) fn new(sources: impl IntoIterator<Item = Source>, span: &Span, is_reverse: bool) -> Self {
        let cursor = |source| Cursor {
            source,
            is_reverse,
            batch: VecDeque::new(),
            remaining: span.clone(),
            batch_keys: FIRST_BATCH,
            block: None,
        };
        Self {
            ready: BinaryHeap::new(),
            drained: sources.into_iter().map(cursor).map(Box::new).collect(),
        }
    }

    /// The next key. `versions` gets all of its versions, the oldest first.
    pub(crate) async fn next(&mut self, versions: &mut Vec<Version>) -> SqlResult<Option<Bytes>> {
        while let Some(cursor) = self.drained.last_mut() {
            cursor.fill().await?;
            let filled = self.drained.pop().filter(|cursor| cursor.key().is_some());
            self.ready.extend(filled.map(|cursor| (cursor.rank(), cursor)));
        }
        versions.clear();
        let mut found: Option<Bytes> = None;
        while let Some(mut head) = self.ready.peek_mut() {
            if found.is_some() && head.1.key() != found.as_ref() {
                break;
            }
            let (rank, cursor) = &mut *head;
            if let Some((key, version)) = cursor.batch.pop_front() {
                versions.push(version);
                found = Some(key);
            }
            match cursor.batch.is_empty() {
                true => self.drained.push(PeekMut::pop(head).1),
                false => *rank = cursor.rank(),
            }
        }
        versions.sort_unstable_by_key(|version| version.epoch);
        Ok(found)
    }

    /// Skips the keys before this one. Only forward.
    pub(crate) fn seek(&mut self, start: &Bytes) {
        self.drained.extend(self.ready.drain().map(|(_, cursor)| cursor));
        self.drained.iter_mut().for_each(|cursor| cursor.seek(start));
    }
}

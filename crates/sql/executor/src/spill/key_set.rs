//! A set of keys that may be larger than memory.
//!
//! The newest keys are in memory. Older ones are in sorted runs of blocks, each with a Bloom
//! filter, so that the search for an absent key rarely reads a block.

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::quality::FixedState;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Held, size};

use super::{BLOCK_BYTES, Spill, codec};
use crate::ExecutionContext;

/// With these, a filter has a false positive rate of about 1 in 1,700.
const BITS_PER_KEY: usize = 16;
const PROBES: u64 = 8;

/// A set of keys.
pub struct KeySet {
    spill: Arc<Spill>,
    recent: BTreeSet<Box<[u8]>>,
    held: Held,
    runs: Vec<SortedKeys>,
    /// Accounts for the memory of the filters and the bounds of blocks.
    summaries: Held,
}

struct SortedKeys {
    /// Empty if the filters of earlier runs have used up `work_mem`.
    filter: Vec<u64>,
    blocks: Vec<Block>,
}

/// Keys, each after its length in four bytes.
struct Block {
    first: Box<[u8]>,
    last: Box<[u8]>,
    extent: (u64, usize),
}

/// Where a key may be. It is searched without a borrow of the set.
pub(crate) enum Probe {
    Known(bool),
    Blocks(Arc<Spill>, Vec<(u64, usize)>),
}

impl Probe {
    pub(crate) async fn finds(self, key: &[u8]) -> SqlResult<bool> {
        let (spill, extents) = match self {
            Self::Known(is_found) => return Ok(is_found),
            Self::Blocks(spill, extents) => (spill, extents),
        };
        for (offset, len) in extents {
            let block = spill.load(offset, len).await?;
            let mut rest = &block[..];
            while let Some((length, after)) = rest.split_first_chunk() {
                let parts = after.split_at_checked(u32::from_le_bytes(*length) as usize);
                let (found, after) = parts.ok_or_else(codec::damaged)?;
                if found == key {
                    return Ok(true);
                }
                rest = after;
            }
        }
        Ok(false)
    }
}

fn hash(key: &[u8]) -> u64 {
    FixedState::default().hash_one(key)
}

/// The words and bits of a key in a filter with so many words.
fn bits(hash: u64, words: usize) -> impl Iterator<Item = (usize, u64)> {
    (0..PROBES).map(move |probe| {
        let bit = hash.wrapping_add(probe.wrapping_mul(hash.rotate_left(32) | 1));
        ((bit / 64) as usize % words.max(1), 1 << (bit % 64))
    })
}

impl SortedKeys {
    fn extent_of(&self, key: &[u8], hash: u64) -> Option<(u64, usize)> {
        let is_set = |(word, bit): (usize, u64)| self.filter.get(word).is_none_or(|word| word & bit != 0);
        if !bits(hash, self.filter.len()).all(is_set) {
            return None;
        }
        let block = self
            .blocks
            .get(self.blocks.partition_point(|block| *block.last < *key))?;
        (*block.first <= *key).then_some(block.extent)
    }
}

impl KeySet {
    /// An empty set, which spills to the file of a statement.
    pub fn new(run: &ExecutionContext, env: &Env) -> Self {
        let spill = run.spill(env).clone();
        Self {
            recent: BTreeSet::new(),
            held: spill.hold(),
            runs: Vec::new(),
            summaries: spill.hold(),
            spill,
        }
    }

    pub(crate) fn probe(&self, key: &[u8]) -> Probe {
        let is_recent = self.recent.contains(key);
        if is_recent || self.runs.is_empty() {
            return Probe::Known(is_recent);
        }
        let hash = hash(key);
        let extents = self.runs.iter().filter_map(|run| run.extent_of(key, hash));
        Probe::Blocks(self.spill.clone(), extents.collect())
    }

    /// Adds a key, and returns whether it is new.
    pub async fn insert(&mut self, key: &[u8]) -> SqlResult<bool> {
        if self.probe(key).finds(key).await? {
            return Ok(false);
        }
        self.add(key)?;
        self.spill.flush().await.map(|()| true)
    }

    /// Adds a key that it may have already. [`ExecutionContext::flush_spilled`] must follow soon.
    pub(crate) fn add(&mut self, key: &[u8]) -> SqlResult<()> {
        if self.spill.is_queue_full(self.recent.len(), &self.held) {
            self.write_run()?;
        }
        self.held
            .add(size::slot::<Box<[u8]>>() + size::allocated(key.len()))?;
        self.recent.insert(key.into());
        Ok(())
    }

    fn write_run(&mut self) -> SqlResult<()> {
        let keys = std::mem::take(&mut self.recent);
        let has_room = self.summaries.bytes() < self.spill.sort_bytes;
        let words = usize::from(has_room) * (keys.len() * BITS_PER_KEY).div_ceil(64);
        self.summaries.add(words * size_of::<u64>())?;
        let (mut filter, mut keys) = (vec![0; words], keys.iter().peekable());
        for (word, bit) in keys.clone().flat_map(|key| bits(hash(key), words)) {
            filter.get_mut(word).into_iter().for_each(|word| *word |= bit);
        }
        // It is listed first, so that its blocks are freed after an error too.
        let blocks = Vec::new();
        self.runs.push(SortedKeys { filter, blocks });
        while let (Some(&first), Some(run)) = (keys.peek(), self.runs.last_mut()) {
            let (mut bytes, mut last) = (Vec::new(), first);
            while let Some(key) =
                keys.next_if(|key| bytes.is_empty() || bytes.len() + 4 + key.len() <= BLOCK_BYTES)
            {
                // The keys of the store are much shorter than a block.
                let length = u32::try_from(key.len())
                    .ok()
                    .filter(|_| key.len() + 4 <= BLOCK_BYTES);
                bytes.extend(length.ok_or_else(codec::damaged)?.to_le_bytes());
                bytes.extend_from_slice(key);
                last = key;
            }
            self.summaries
                .add(size::slot::<Block>() + first.len() + last.len())?;
            let len = bytes.len();
            run.blocks.push(Block {
                first: first.clone(),
                last: last.clone(),
                extent: (self.spill.store(bytes.into())?, len),
            });
        }
        self.held.clear();
        Ok(())
    }
}

impl Drop for KeySet {
    fn drop(&mut self) {
        if !self.runs.is_empty() {
            let blocks = self.runs.iter().flat_map(|run| &run.blocks);
            self.spill.free(blocks.map(|block| block.extent.0));
        }
    }
}

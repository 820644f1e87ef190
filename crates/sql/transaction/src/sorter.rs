//! Turns writes in any order into ascending chunks, which every stage of a commit handles in bulk.
//!
//! A key above all earlier ones of its index joins that index's *tail*, which leaves as soon as it
//! fills a chunk. So ordered input is never sorted. Other keys wait until the sorter is *drained*:
//! in an arena, and when that is full as a run of a write buffer, which is an external merge sort.
//!
//! The order only saves time. A sorter that lacks memory or temporary space drains early.

mod arena;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::pause;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::Write;

use self::arena::{Arena, Sorted};
use crate::buffer::{ALL, Buffer, COUNTED_STEP_BYTES};
use crate::merge::Merge;
use crate::pipeline::write;
use crate::{CHUNK_BYTES, Transactions, Workspace};

/// Writes that are larger on average cost more in temporary files than their order saves.
const MAX_SORTED_WRITE_BYTES: usize = 4 << 10;

/// A storage id and an index id. They sort like their keys.
pub(crate) type IndexId = (Option<u32>, Option<u32>);

pub(crate) fn index_of(key: &[u8]) -> IndexId {
    (keys::storage(key), keys::index_of(key))
}

/// Sorts the rows and entries of tables. All methods are cancel-safe.
pub struct Sorter {
    shared: Arc<Transactions>,
    tails: BTreeMap<IndexId, Tail>,
    tail_bytes: usize,
    /// Invariant: its write of a key is newer than one in a tail.
    buffer: Arc<Buffer>,
    /// Invariant: its write of a key is the newest.
    arena: Arena,
    /// How much of the arena's memory the buffer has counted.
    counted_bytes: usize,
    /// Of the buffer and the arena.
    buffered_keys: usize,
    buffered_bytes: usize,
    due: Due,
}

/// What must happen before the next write.
enum Due {
    Nothing,
    Tail(IndexId),
    Settling,
    Drain(Box<Drain>),
}

#[derive(Default)]
struct Tail {
    chunk: Chunk,
    /// The greatest key that has left it.
    passed: Bytes,
    /// Writes went to the arena since its chunk began. Their neighbours are copied, because a slice
    /// would keep their shared block in memory.
    has_gaps: bool,
}

#[derive(Default)]
struct Chunk {
    writes: Vec<Write>,
    bytes: usize,
}

/// Merges the tails, the buffer and the arena.
struct Drain {
    tails: VecDeque<Write>,
    buffered: Merge,
    sorted: Sorted,
    /// The next write of each of these three.
    heads: [Option<Write>; 3],
    chunk: Chunk,
    has_begun: bool,
}

fn bytes_of(write: &Write) -> usize {
    write.key.0.len() + write.value.as_ref().map_or(0, Bytes::len)
}

impl Chunk {
    fn push(&mut self, write: Write) {
        self.bytes += bytes_of(&write);
        self.writes.push(write);
    }
}

impl Tail {
    fn is_below(&self, key: &[u8]) -> bool {
        let last: &[u8] = self
            .chunk
            .writes
            .last()
            .map_or(&self.passed, |last| &last.key.0)
            .as_ref();
        last < key
    }

    fn take(&mut self) -> Chunk {
        if let Some(last) = self.chunk.writes.last() {
            // A slice could keep a whole block in memory.
            self.passed = Bytes::copy_from_slice(&last.key.0);
        }
        self.has_gaps = false;
        std::mem::take(&mut self.chunk)
    }
}

/// Takes the writes of the least key, and returns the last of them.
fn take_least(heads: &mut [Option<Write>]) -> Option<Write> {
    let present = heads
        .iter()
        .enumerate()
        .rev()
        .filter_map(|(at, head)| Some((at, &head.as_ref()?.key.0)));
    let (at, _) = present.min_by_key(|(_, key)| *key)?;
    let least = heads[at].take()?;
    for older in &mut heads[..at] {
        older.take_if(|older| older.key == least.key);
    }
    Some(least)
}

impl Drain {
    /// The next chunk, and whether it is the last.
    async fn next(&mut self, max_keys: usize) -> SqlResult<(Vec<Write>, bool)> {
        let mut versions = Vec::new();
        if self.has_begun && self.chunk.writes.is_empty() {
            self.chunk.writes.reserve_exact(max_keys);
        }
        loop {
            let [tail, buffered, sorted] = &mut self.heads;
            if tail.is_none() {
                *tail = self.tails.pop_front();
            }
            if buffered.is_none() {
                let key = self.buffered.next(&mut versions).await?;
                *buffered = key
                    .zip(versions.pop())
                    .map(|(key, newest)| write(key, newest.value));
            }
            if sorted.is_none() {
                *sorted = self.sorted.next();
            }
            let is_last = self.heads.iter().all(Option::is_none);
            if is_last || self.chunk.writes.len() >= max_keys || self.chunk.bytes >= CHUNK_BYTES {
                self.has_begun = true;
                return Ok((std::mem::take(&mut self.chunk).writes, is_last));
            }
            if let Some(next) = take_least(&mut self.heads) {
                self.chunk.push(next);
            }
        }
    }
}

impl Sorter {
    /// An empty sorter, whose memory and files count like the writes of this transaction.
    pub fn new(workspace: &Workspace) -> Self {
        Self::with_buffer(workspace, workspace.buffer.sibling())
    }

    /// The same for a caller that looks up no key. It sorts faster.
    pub fn without_lookups(workspace: &Workspace) -> Self {
        let mut buffer = workspace.buffer.sibling();
        buffer.has_lookups = false;
        Self::with_buffer(workspace, buffer)
    }

    fn with_buffer(workspace: &Workspace, buffer: Buffer) -> Self {
        Self {
            shared: workspace.shared.clone(),
            tails: BTreeMap::new(),
            tail_bytes: 0,
            buffer: Arc::new(buffer),
            arena: Arena::default(),
            counted_bytes: 0,
            buffered_keys: 0,
            buffered_bytes: 0,
            due: Due::Nothing,
        }
    }

    /// Whether [`Self::next_chunk`] must precede the next write.
    pub fn is_due(&self) -> bool {
        !matches!(self.due, Due::Nothing)
    }

    /// Whether it holds writes that came out of order.
    pub fn is_sorting(&self) -> bool {
        self.buffered_keys > 0
    }

    /// Whether the chunks from the next one on may have keys of earlier ones.
    pub(crate) fn may_repeat_keys(&self) -> bool {
        self.is_sorting() && matches!(&self.due, Due::Drain(drain) if !drain.has_begun)
    }

    /// Adds a write, which replaces one of the same key that it still holds. `None` deletes.
    pub fn add(&mut self, key: Bytes, value: Option<Bytes>) {
        assert!(
            !self.is_due(),
            "a sorter gets a write before its chunks were taken"
        );
        let (index, mut write) = (index_of(&key), write(key, value));
        let tail = self.tails.entry(index).or_default();
        if !tail.is_below(&write.key.0) {
            tail.has_gaps = true;
            self.add_to_arena(&write.key.0, write.value.as_deref());
            return;
        }
        if tail.has_gaps && bytes_of(&write) <= MAX_SORTED_WRITE_BYTES {
            write.key.0 = Bytes::copy_from_slice(&write.key.0);
            write.value = write.value.as_deref().map(Bytes::copy_from_slice);
        }
        self.tail_bytes += bytes_of(&write);
        tail.chunk.push(write);
        if tail.chunk.writes.len() >= self.shared.resources.thresholds.chunk_keys() {
            self.due = Due::Tail(index);
        } else if self.tail_bytes >= CHUNK_BYTES {
            let largest = self.tails.iter().max_by_key(|(_, tail)| tail.chunk.bytes);
            self.due = Due::Tail(largest.map_or(index, |(index, _)| *index));
        }
    }

    /// Adds a borrowed write if it would be copied anyway. `false`: use [`Self::add`].
    pub fn try_copy(&mut self, key: &[u8], value: &[u8]) -> bool {
        let is_copied = self.is_sorting()
            && !self.is_due()
            && self
                .tails
                .get(&index_of(key))
                .is_some_and(|tail| !tail.is_below(key));
        if is_copied {
            self.add_to_arena(key, Some(value));
        }
        is_copied
    }

    fn add_to_arena(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.buffered_keys += 1;
        self.buffered_bytes += key.len() + value.unwrap_or_default().len();
        self.arena.add(key, value);
        let limit = self.shared.resources.thresholds.buffer_bytes;
        if self.arena.memory_bytes() >= limit.min(self.counted_bytes + COUNTED_STEP_BYTES) {
            self.due = Due::Settling;
        }
    }

    /// Makes all writes due.
    pub fn drain(&mut self) {
        if matches!(self.due, Due::Drain(_)) || (self.tail_bytes == 0 && !self.is_sorting()) {
            return;
        }
        (self.tail_bytes, self.counted_bytes) = (0, 0);
        self.due = Due::Drain(Box::new(Drain {
            tails: self
                .tails
                .values_mut()
                .flat_map(|tail| tail.take().writes)
                .collect(),
            buffered: Merge::new(self.buffer.reading(&ALL, None).sources, &ALL, false),
            sorted: self.arena.sort(),
            heads: [None, None, None],
            chunk: Chunk::default(),
            has_begun: false,
        }));
    }

    /// Whether the buffer should grow. Statements need temporary space more than a sorter does.
    fn may_grow(&self) -> bool {
        let resources = &self.shared.resources;
        let is_wide = self.buffered_bytes > CHUNK_BYTES.max(self.buffered_keys * MAX_SORTED_WRITE_BYTES);
        let has_space = resources
            .temp_space
            .as_ref()
            .is_some_and(|space| !space.is_scarce());
        !is_wide && (has_space || self.buffered_bytes < resources.thresholds.buffer_bytes)
    }

    /// Turns a full arena into a run, and counts the memory.
    async fn grow(&mut self) -> SqlResult<()> {
        if self.arena.memory_bytes() >= self.buffer.run_limit().max(1) {
            self.buffer.write_run(self.arena.sort());
            pause().await;
        }
        self.counted_bytes = self.arena.memory_bytes();
        self.buffer.settle_with(self.counted_bytes).await
    }

    /// Lets the buffer spill if that is due, or else drains it.
    pub(crate) async fn settle(&mut self) {
        if matches!(self.due, Due::Settling) {
            // A buffer that fails to settle keeps all of its writes.
            let log =
                |error: &SqlError| tracing::debug!(%error, "a sorter cannot grow, and is drained early");
            match self.may_grow() && self.grow().await.inspect_err(log).is_ok() {
                true => self.due = Due::Nothing,
                false => self.drain(),
            }
        }
    }

    /// The next chunk that is due. It is not empty, ascends, and fits into one commit.
    pub async fn next_chunk(&mut self) -> SqlResult<Option<Vec<Write>>> {
        self.settle().await;
        match &mut self.due {
            Due::Nothing | Due::Settling => Ok(None),
            Due::Tail(index) => {
                let is_alone = self.tails.len() == 1;
                let tail = self.tails.entry(*index).or_default();
                let chunk = tail.take();
                if is_alone {
                    tail.chunk.writes.reserve_exact(chunk.writes.len());
                }
                self.tail_bytes -= chunk.bytes;
                self.due = Due::Nothing;
                Ok(Some(chunk.writes))
            }
            Due::Drain(drain) => {
                let (writes, is_last) = drain.next(self.shared.resources.thresholds.chunk_keys()).await?;
                if is_last {
                    self.buffer.clear();
                    (self.due, self.buffered_keys, self.buffered_bytes) = (Due::Nothing, 0, 0);
                }
                Ok(Some(writes))
            }
        }
    }

    /// For each key, the write that it holds. No drain may be under way.
    pub(crate) async fn get(&mut self, keys: &[Bytes]) -> SqlResult<Vec<Option<Option<Bytes>>>> {
        let in_tail = |key: &Bytes| {
            let tail = self
                .tails
                .get(&index_of(key))
                .filter(|tail| !tail.is_below(key))?;
            let writes = &tail.chunk.writes;
            let position = writes.binary_search_by(|write| write.key.0.cmp(key)).ok()?;
            Some(writes[position].value.clone())
        };
        let mut buffered = self.buffer.get(keys, None, false).await?.into_iter();
        let newest = |key: &Bytes| {
            let in_buffer = buffered.next().flatten().map(|version| version.value);
            self.arena.get(key).or(in_buffer).or_else(|| in_tail(key))
        };
        Ok(keys.iter().map(newest).collect())
    }
}

//! Spilling: rows that do not fit into memory.
//!
//! ```text
//! TempSpace      of the process: creates files, within a quota
//! └─ Spill       of a statement: one file, divided into blocks that are reused
//!    └─ Tape     of an operator: a sequence of rows in some of these blocks
//! ```
//!
//! Writing a row never waits: full blocks queue up, and the operator calls [`Spill::flush`] between
//! batches.

mod codec;
mod key_set;
mod spool;
mod tape;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::temp::file_error;
pub use meridian_sql_ir::temp::{TempFile, TempFiles, TempSpace};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Budget, Held, Memory};
use meridian_sql_types::tally::Tally;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

pub use self::key_set::KeySet;
pub(crate) use self::key_set::Probe;
pub use self::spool::{SharedRows, Spool};
pub(crate) use self::tape::{Partitions, Tape, TapeWriter};
use crate::ExecutionContext;
use crate::batches::Batch;

const BLOCK_BYTES: usize = 64 << 10;
/// When memory is scarce, operators keep this much. Spilling less would free nothing.
const MIN_KEPT_BYTES: usize = 1 << 20;
/// Queues keep no more than this in memory. Reading them from a file costs little.
const MAX_QUEUE_BYTES: usize = 16 << 20;

/// When the operators of a statement spill, and where to.
pub(crate) struct Spill {
    /// `None`: all rows stay in memory.
    space: Option<Arc<TempSpace>>,
    memory: Arc<Memory>,
    /// Knows the tenant for which the file counts.
    budget: Arc<Budget>,
    batch_rows: usize,
    sort_bytes: usize,
    hash_bytes: usize,
    max_rows: usize,
    /// The setting `temp_file_limit`.
    max_file_bytes: Option<u64>,
    blocks: Mutex<Blocks>,
    tally: Tally,
}

/// The blocks of the file, by their offsets.
struct Blocks {
    file: Option<Arc<dyn TempFile>>,
    /// The length of the file, which the quota has counted.
    bytes: u64,
    /// How many blocks belong to tapes.
    used: usize,
    free: Vec<u64>,
    queued: BTreeMap<u64, Bytes>,
    /// A write goes on if its caller is dropped, so its block stays here and is not reused.
    writing: BTreeMap<u64, Bytes>,
    /// The memory of `queued` and `writing`.
    held: Held,
}

impl ExecutionContext {
    pub(crate) fn spill(&self, env: &Env) -> &Arc<Spill> {
        self.statement.spill.get_or_init(|| self.new_spill(env))
    }

    /// The same for what outlives the statement.
    pub(crate) fn transaction_spill(&self, env: &Env) -> &Arc<Spill> {
        self.transaction.spill.get_or_init(|| self.new_spill(env))
    }

    fn new_spill(&self, env: &Env) -> Arc<Spill> {
        let settings = &env.context.settings;
        let number = |name| usize::try_from(settings.integer(name)).unwrap_or(0);
        let sort_bytes = number("work_mem").saturating_mul(1 << 10);
        let multiplier: f64 = settings.text("hash_mem_multiplier").parse().unwrap_or(1.0);
        let max_file_kib = u64::try_from(settings.integer("temp_file_limit")).ok();
        Arc::new(Spill {
            space: self.session.temp_space.clone(),
            memory: self.memory.clone(),
            budget: env.context.memory.clone(),
            batch_rows: self.batch_rows(),
            sort_bytes,
            hash_bytes: (sort_bytes as f64 * multiplier) as usize,
            max_rows: match number("meridian.spill_rows") {
                0 => usize::MAX,
                rows => rows,
            },
            max_file_bytes: max_file_kib.map(|kib| kib << 10),
            tally: env.context.tracked().clone(),
            blocks: Mutex::new(Blocks {
                file: None,
                bytes: 0,
                used: 0,
                free: Vec::new(),
                queued: BTreeMap::new(),
                writing: BTreeMap::new(),
                held: self.memory.hold(),
            }),
        })
    }

    /// Writes what operators have spilled while they could not wait.
    pub(crate) async fn flush_spilled(&self) -> SqlResult<()> {
        for spill in [&self.statement.spill, &self.transaction.spill] {
            if let Some(spill) = spill.get() {
                spill.flush().await?;
            }
        }
        Ok(())
    }
}

impl Spill {
    pub(crate) fn hold(&self) -> Held {
        self.memory.hold()
    }

    pub(crate) fn batch(&self) -> Batch {
        Batch::new(self.hold(), self.batch_rows)
    }

    /// Whether a sort with so many rows must take no more.
    #[inline]
    pub(crate) fn is_sort_full(&self, rows: usize, held: &Held) -> bool {
        self.is_full(rows, held, self.sort_bytes)
    }

    /// The same for a hash table.
    #[inline]
    pub(crate) fn is_table_full(&self, rows: usize, held: &Held) -> bool {
        self.is_full(rows, held, self.hash_bytes)
    }

    /// The same for rows or keys that are only kept for later.
    pub(crate) fn is_queue_full(&self, rows: usize, held: &Held) -> bool {
        self.is_full(rows, held, self.sort_bytes.min(MAX_QUEUE_BYTES))
    }

    #[inline]
    fn is_full(&self, rows: usize, held: &Held, max_bytes: usize) -> bool {
        let is_over = rows >= self.max_rows
            || held.bytes() > max_bytes
            || (held.bytes() > MIN_KEPT_BYTES && held.is_scarce());
        is_over && rows > 0 && self.space.is_some()
    }

    /// Queues a block for writing, and returns its offset.
    fn store(&self, bytes: Bytes) -> SqlResult<u64> {
        let mut blocks = self.blocks.lock();
        blocks.held.add(bytes.len())?;
        let offset = match blocks.free.pop() {
            Some(offset) => offset,
            None => self.grow(&mut blocks)?,
        };
        blocks.used += 1;
        blocks.queued.insert(offset, bytes);
        Ok(offset)
    }

    /// Appends a block to the file.
    fn grow(&self, blocks: &mut Blocks) -> SqlResult<u64> {
        let space = self.space.as_ref().ok_or_else(no_file)?;
        let (offset, length) = (blocks.bytes, blocks.bytes + BLOCK_BYTES as u64);
        if let Some(limit) = self.max_file_bytes.filter(|limit| length > *limit) {
            let what = format!("temporary file size exceeds temp_file_limit ({}kB)", limit >> 10);
            return Err(SqlError::new(state::CONFIGURATION_LIMIT_EXCEEDED, what)
                .hint("Select fewer rows or columns, or raise work_mem or temp_file_limit."));
        }
        space.take(self.budget.tenant(), BLOCK_BYTES as u64, length)?;
        blocks.bytes = length;
        self.tally.count(|counts| {
            counts.temp_files += u64::from(blocks.file.is_none());
            counts.temp_bytes += BLOCK_BYTES as u64;
        });
        blocks.file.get_or_insert_with(|| space.create());
        Ok(offset)
    }

    /// Writes the queued blocks.
    pub(crate) async fn flush(&self) -> SqlResult<()> {
        while let Some((file, offset, bytes)) = self.begin_write() {
            if let Some(space) = &self.space {
                space.wrote(bytes.len() as u64);
            }
            file.write(offset, bytes).await.map_err(file_error)?;
            let mut blocks = self.blocks.lock();
            let written = blocks.writing.remove(&offset);
            blocks.held.release(written.map_or(0, |bytes| bytes.len()));
        }
        Ok(())
    }

    fn begin_write(&self) -> Option<(Arc<dyn TempFile>, u64, Bytes)> {
        let mut blocks = self.blocks.lock();
        let (offset, bytes) = blocks.queued.pop_first()?;
        blocks.writing.insert(offset, bytes.clone());
        Some((blocks.file.clone()?, offset, bytes))
    }

    async fn load(&self, offset: u64, len: usize) -> SqlResult<Bytes> {
        let file = {
            let blocks = self.blocks.lock();
            if let Some(bytes) = blocks.queued.get(&offset).or(blocks.writing.get(&offset)) {
                return Ok(bytes.clone());
            }
            blocks.file.clone().ok_or_else(no_file)?
        };
        file.read(offset, len).await.map_err(file_error)
    }

    /// Takes blocks back. The file goes with the last one.
    fn free(&self, offsets: impl Iterator<Item = u64>) {
        let mut blocks = self.blocks.lock();
        for offset in offsets {
            blocks.used -= 1;
            if let Some(bytes) = blocks.queued.remove(&offset) {
                blocks.held.release(bytes.len());
            }
            if !blocks.writing.contains_key(&offset) {
                blocks.free.push(offset);
            }
        }
        if let (0, Some(space)) = (blocks.used, &self.space) {
            blocks.file = None;
            blocks.free.clear();
            blocks.writing.clear();
            blocks.held.clear();
            space.give_back(self.budget.tenant(), std::mem::take(&mut blocks.bytes));
        }
    }
}

fn no_file() -> SqlError {
    SqlError::internal("rows were spilled without a file")
}

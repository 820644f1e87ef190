//! The bulk of a backfill. A *pass* reads many rows in one snapshot, sorts their entries, and
//! commits them in ascending chunks, several at a time.
//!
//! A pass lasts for many steps, and moves the job's position only after its last chunk. So another
//! builder repeats at most one pass. It never waits for a row and never judges one: it leaves the
//! rows with locked, contended, duplicate or invalid entries to ordinary steps.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::{BoxFuture, join, join_all, ready};
use meridian_sql_executor::Entry;
use meridian_sql_ir::catalog::{Job, Table, keys};
use meridian_sql_ir::pushdown::scan_columns;
use meridian_sql_ir::store::{Begin, KeyValue, Pages, Transaction, last_key, pace};
use meridian_sql_transaction::{Sorter, Throttle};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::{Key, KeyRange, Write};

use super::super::Engine;
use super::super::locks::rows_of;
use super::chunk::Origin;
use super::entries::{Scratch, rows_after};
use super::step::Obstacle;

/// So many chunks are committed at once. That is a *round*. The owner, the journal and storage
/// overlap only within one, because the checks of the next wait for all three.
const DEPTH: usize = 8;
/// A round of wide entries ends with the chunk that brings it to so many bytes.
const ROUND_BYTES: usize = 6 << 20;
/// Entries are packed into blocks of this size. One entry keeps its whole block in memory.
const ARENA_BYTES: usize = 2 << 10;
/// The limits of a step. Older nodes take over a job that does not change for seconds.
const STEP_ROUNDS: usize = 12;
const STEP_MICROS: i64 = 1_000_000;
/// The rows of a pass, which bound the age of its snapshot and the work that a crash loses.
const MAX_ROWS: u64 = 1 << 25;
/// A pass that has nothing to sort ends after so many batches of rows.
const ORDERED_BATCHES: u64 = 64;
/// A refused chunk is divided until it has at most so many entries.
const MIN_CHUNK_ENTRIES: usize = 16;
const PARTS: usize = 3;
const MAX_LEFT_ROWS: usize = 1_024;
/// In the sorter, a unique key ends with the number of its row, so that it replaces no duplicate.
const NUMBER_BYTES: usize = size_of::<u64>();

/// The passes of one builder.
pub(super) struct Passes {
    /// Shrinks when a pass is lost, so that the next one ends sooner.
    max_rows: u64,
    phase: Phase,
}

enum Phase {
    Idle,
    Running(Box<Pass>),
    Written(Left),
}

/// The rows that may lack entries after a pass, by their keys.
#[derive(Default)]
struct Left {
    /// Invariant: all are below `from`.
    rows: BTreeSet<Bytes>,
    /// This row and all later ones.
    from: Option<Bytes>,
}

struct Pass {
    origin: Origin,
    /// `None`: it has read its last row.
    pages: Option<Box<dyn Pages>>,
    /// The rest of the last page, and of the last row's entries.
    rows: std::vec::IntoIter<KeyValue>,
    entries: std::vec::IntoIter<Entry>,
    scratch: Scratch,
    arena: BytesMut,
    sorter: Sorter,
    throttle: Throttle,
    /// The snapshot of its last chunk, or else its own.
    checked_at: u64,
    /// The chunks to commit next. None is empty.
    ready: VecDeque<Vec<KeyValue>>,
    left: Left,
    /// The job's count when it began.
    rows_before: u64,
    rows_read: u64,
    max_rows: u64,
    /// How many more entries its suspects may cost. A row of an inverted index can be a suspect in
    /// each chunk.
    allowance: usize,
    /// Chunks begin after its snapshot, and after the winners of their conflicts.
    min_start: u64,
    /// It cannot go on, and vouches for no row.
    is_lost: bool,
}

impl Passes {
    pub(super) fn new() -> Self {
        Self {
            max_rows: MAX_ROWS,
            phase: Phase::Idle,
        }
    }

    /// Moves the job past the rows that the last pass has finished. Returns whether there are any.
    pub(super) async fn skip(
        &mut self,
        txn: &dyn Transaction,
        table: &Table,
        job: &mut Job,
    ) -> SqlResult<bool> {
        let Phase::Written(left) = &self.phase else {
            return Ok(false);
        };
        let (start, end) = rows_after(table, &job.position);
        let single = left.rows.range(start.clone()..).next().cloned();
        // Rows that the pass has not seen before this one have entries from their writers.
        let next = single.as_ref().or(left.from.as_ref()).cloned().unwrap_or(end);
        if start < next
            && let Some(last) = last_key(txn, start, next).await?
        {
            job.position = last.to_vec();
            return Ok(true);
        }
        if single.is_none() {
            self.phase = Phase::Idle;
        }
        Ok(false)
    }
}

impl Left {
    fn add(&mut self, row: Bytes) {
        if self.from.as_ref().is_none_or(|from| row < *from) {
            self.rows.insert(row);
        }
        if self.rows.len() > MAX_LEFT_ROWS {
            self.from = self.rows.pop_last();
        }
    }
}

fn bytes_of((key, value): &KeyValue) -> usize {
    key.len() + value.len()
}

impl Pass {
    fn is_written(&self) -> bool {
        self.pages.is_none() && !self.sorter.is_due() && self.ready.is_empty()
    }

    /// Reads and sorts until the next round has its chunks, but only a few batches of rows.
    async fn fill(&mut self, batch_rows: u64) -> SqlResult<()> {
        let last_row = self.rows_read + DEPTH as u64 * batch_rows;
        let mut bytes: usize = self.ready.iter().flatten().map(bytes_of).sum();
        while self.ready.len() < DEPTH && bytes < ROUND_BYTES {
            if self.sorter.is_due() {
                let writes = self.sorter.next_chunk().await?.unwrap_or_default();
                pace(writes.len()).await;
                bytes += self.add_chunk(writes);
            } else if let Some(entry) = self.entries.next() {
                self.add_entry(&entry);
            } else if self.pages.is_none() || self.rows_read >= last_row {
                break;
            } else if !self.read_row(batch_rows).await? {
                self.pages = None;
                self.sorter.drain();
            }
        }
        Ok(())
    }

    /// Copies an entry, whose value would keep the page of its row in memory.
    fn add_entry(&mut self, Entry { key, value, .. }: &Entry) {
        let bytes = key.len() + NUMBER_BYTES + value.len();
        if self.arena.capacity() < bytes {
            // A wide entry would leave much of a block unused.
            self.arena = BytesMut::with_capacity(if bytes > ARENA_BYTES / 8 {
                bytes
            } else {
                ARENA_BYTES
            });
        }
        self.arena.extend_from_slice(key);
        if self.origin.index.is_unique {
            self.arena.extend_from_slice(&self.rows_read.to_be_bytes());
        }
        if self.sorter.try_copy(&self.arena, value) {
            self.arena.clear();
            return;
        }
        let key = self.arena.split().freeze();
        self.arena.extend_from_slice(value);
        self.sorter.add(key, Some(self.arena.split().freeze()));
    }

    /// Computes the entries of the next row. `false`: the pass reads no more.
    async fn read_row(&mut self, batch_rows: u64) -> SqlResult<bool> {
        if self.rows.as_slice().is_empty()
            && let Some(pages) = &mut self.pages
        {
            self.rows = pages.next().await?.into_iter();
        }
        let Some(row) = self.rows.next().filter(|_| self.left.from.is_none()) else {
            return Ok(false);
        };
        let may_go_on = self.sorter.is_sorting() || self.rows_read < ORDERED_BATCHES * batch_rows;
        let Origin {
            txn, table, maker, ..
        } = &self.origin;
        if may_go_on
            && self.rows_read < self.max_rows
            && let Ok(entries) = maker
                .entries(&**txn, table, &row, self.rows.as_slice(), &mut self.scratch)
                .await?
        {
            pace(entries.len().max(1)).await;
            self.rows_read += 1;
            self.allowance += 2 * entries.len();
            self.entries = entries.into_iter();
            return Ok(true);
        }
        self.left.from = Some(Bytes::copy_from_slice(&row.0));
        Ok(false)
    }

    /// Returns its bytes.
    fn add_chunk(&mut self, writes: Vec<Write>) -> usize {
        let entry = |write: Write| (write.key.0, write.value.unwrap_or_default());
        let mut chunk: Vec<KeyValue> = writes.into_iter().map(entry).collect();
        if self.origin.index.is_unique {
            for (key, _) in &mut chunk {
                key.truncate(key.len().saturating_sub(NUMBER_BYTES));
            }
            chunk.sort_by(|a, b| a.0.cmp(&b.0));
        }
        if let Some(from) = &self.left.from {
            chunk.retain(|entry| self.origin.rest_of(entry) < keys::after_index(from));
        }
        let bytes = chunk.iter().map(bytes_of).sum();
        if !chunk.is_empty() {
            self.ready.push_back(chunk);
        }
        bytes
    }

    /// Takes back a chunk that is not known to be committed. Returns an error that its parts would
    /// meet too.
    fn take_back(&mut self, chunk: Vec<KeyValue>, error: SqlError) -> SqlResult<()> {
        let min_start = error.refusal().and_then(Refusal::min_start);
        self.min_start = self.min_start.max(min_start.unwrap_or_default());
        let is_about_entries = error.refusal().and_then(Refusal::key).is_some()
            && !matches!(Obstacle::of(&error), Some(Obstacle::Table(_)));
        if !is_about_entries && error.code != state::PROGRAM_LIMIT_EXCEEDED {
            self.ready.push_front(chunk);
            return Err(error);
        }
        if chunk.len() <= MIN_CHUNK_ENTRIES {
            for entry in &chunk {
                self.left.add(self.origin.row_of(entry));
            }
            return Ok(());
        }
        for part in chunk.chunks(chunk.len().div_ceil(PARTS)).rev() {
            self.ready.push_front(part.to_vec());
        }
        Ok(())
    }
}

impl Engine {
    /// Does one step's share of a pass. `false`: none can run now.
    pub(super) async fn continue_pass(
        &self,
        passes: &mut Passes,
        table: &Table,
        job: &mut Job,
        batch_rows: u64,
    ) -> SqlResult<bool> {
        if matches!(passes.phase, Phase::Idle)
            && let Some(pass) = self.begin_pass(table, job, passes.max_rows).await?
        {
            passes.phase = Phase::Running(pass);
        }
        let Phase::Running(pass) = &mut passes.phase else {
            return Ok(false);
        };
        pass.is_lost |= pass.origin.table != *table;
        let (until, mut result) = ((self.clock)().saturating_add(STEP_MICROS), Ok(()));
        for round in 0..STEP_ROUNDS {
            if result.is_err() || pass.is_lost || pass.is_written() || (round > 0 && (self.clock)() > until) {
                break;
            }
            result = self.run_round(pass, batch_rows).await;
        }
        job.rows_done = job.rows_done.max(pass.rows_before + pass.rows_read);
        if pass.is_lost {
            passes.max_rows = batch_rows.max(pass.rows_read / 4);
            passes.phase = Phase::Idle;
            // Ordinary steps follow a refusal, so the build advances even if every pass is lost.
            return result.and(Err(Refusal::Outdated.error()));
        }
        if pass.is_written() {
            passes.max_rows = match pass.left.rows.len() < MAX_LEFT_ROWS {
                true => MAX_ROWS.min(2 * passes.max_rows),
                false => batch_rows.max(pass.rows_read / 4),
            };
            passes.phase = Phase::Written(std::mem::take(&mut pass.left));
        }
        result.map(|()| true)
    }

    async fn begin_pass(&self, table: &Table, job: &Job, max_rows: u64) -> SqlResult<Option<Box<Pass>>> {
        let open = self.open(Begin::only_reading()).await?;
        // With this descriptor, every later writer maintains the index.
        let index = open.catalog.index(job.index).filter(|(found, _)| *found == table);
        let (Some((_, index)), Some(snapshot), Ok(maker)) = (
            index,
            open.workspace.snapshot(),
            self.entry_maker(&open, table, job.index),
        ) else {
            return Ok(None);
        };
        let range = rows_after(table, &job.position);
        let pages = scan_columns(&*open.txn, table, &maker.needed, range).await?;
        Ok(Some(Box::new(Pass {
            origin: Origin {
                txn: open.txn.clone(),
                snapshot,
                table: table.clone(),
                index: index.clone(),
                maker,
            },
            pages: Some(pages),
            rows: Vec::new().into_iter(),
            entries: Vec::new().into_iter(),
            scratch: self.entry_scratch(),
            arena: BytesMut::new(),
            sorter: Sorter::without_lookups(&open.workspace),
            throttle: Throttle::new(&self.transactions),
            checked_at: snapshot,
            ready: VecDeque::new(),
            left: Left::default(),
            rows_before: job.rows_done,
            rows_read: 0,
            max_rows,
            allowance: 0,
            min_start: snapshot,
            is_lost: false,
        })))
    }

    /// Commits the chunks that are ready, and meanwhile makes the next ones.
    async fn run_round(&self, pass: &mut Pass, batch_rows: u64) -> SqlResult<()> {
        let mut count = pass.ready.len().min(DEPTH);
        if pass.throttle.gives_way(&self.transactions) {
            count = count.min(1);
            // A round without a chunk reads and sorts rows, which takes a processor too.
            let keys = pass.ready.front().map_or(batch_rows as usize, Vec::len);
            pass.throttle.pause(&self.transactions, keys).await;
        }
        let chunks: Vec<Vec<KeyValue>> = pass.ready.drain(..count).collect();
        // The writers of other nodes need not touch its entries, yet their reads wait for a round.
        let (table, is_midway) = (&pass.origin.table, count > 0 && !pass.is_written());
        let writers = match is_midway {
            true => {
                let (start, end) = rows_of(table);
                let rows = vec![KeyRange::new(Key(start), Key(end))];
                (self
                    .transactions
                    .has_writers(table.storage, rows, pass.checked_at))
                .boxed()
            }
            false => ready(false).boxed(),
        };
        let commits = self.begin_commits(pass, &chunks).await;
        let (has_writers, mut result) = join(writers, pass.fill(batch_rows)).await;
        if has_writers {
            pass.throttle.note_writer();
        }
        pass.is_lost |= result.is_err();
        for (chunk, commit) in chunks.into_iter().zip(commits) {
            if let Err(error) = commit.await {
                result = result.and(pass.take_back(chunk, error));
            }
        }
        result
    }

    /// All chunks are checked first, so that their reads wait for none of these commits.
    async fn begin_commits(
        &self,
        pass: &mut Pass,
        chunks: &[Vec<KeyValue>],
    ) -> Vec<BoxFuture<'static, SqlResult<()>>> {
        let begin = Begin {
            min_start: Some(pass.min_start),
            ..Begin::default()
        };
        let mut checks = Vec::new();
        for chunk in chunks {
            checks.push(self.check_chunk(&pass.origin, chunk, begin).boxed());
        }
        let all = join_all(checks).await;
        let mut commits = Vec::new();
        for checked in all {
            commits.push(match checked {
                Ok(checked) => {
                    pass.checked_at = checked.open.workspace.snapshot().unwrap_or(pass.checked_at);
                    if checked.recomputed > 0 {
                        pass.throttle.note_writer();
                    }
                    for row in checked.left {
                        pass.left.add(row);
                    }
                    pass.is_lost |= checked.recomputed > pass.allowance;
                    pass.allowance = pass.allowance.saturating_sub(checked.recomputed);
                    self.commit_entries(&checked.open, &pass.origin.table, checked.missing)
                }
                Err(error) => ready(Err(error)).boxed(),
            });
        }
        commits
    }
}

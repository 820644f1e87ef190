//! Pipelines the backfill: without conflicts, a builder reads the next rows while it commits the
//! last entries.
//!
//! Transactions that write the job cannot overlap. So each batch has a transaction of its own,
//! which checks the descriptor like any writer, and the step records how far all were committed.
//! Entries beyond that position do no harm: writers maintain them, and they are written again.

use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::{Job, Table, keys};
use meridian_sql_ir::store::{Begin, KeyValue};
use meridian_sql_types::{Oid, SqlResult};

use super::super::Engine;
use super::super::transaction::TransactionState;
use super::entries::{next_rows, put_all};
use super::step::fail_if_locked;

/// The batches of one step. Older nodes take over a job that does not move for seconds.
const BATCHES: usize = 8;
/// The rows of a batch that is written ahead. One locked entry refuses all of them.
pub(super) const AHEAD_ROWS: u64 = 16;

/// The entries for some rows.
struct Batch {
    entries: Vec<KeyValue>,
    /// The key of the last row, and how many there are.
    last: Vec<u8>,
    rows: u64,
}

impl Engine {
    /// Commits the entries of several batches, and advances the job past them. Returns whether it
    /// has. If not, the rows have ended or one is refused, and the step itself must see to that.
    pub(super) async fn add_batches(&self, table: &Table, job: &mut Job, limit: u64) -> SqlResult<bool> {
        let done = job.rows_done;
        match self.commit_batches(table, job, limit).await {
            Err(error) if job.rows_done == done => Err(error),
            // A permanent error fails the first batch of the next step.
            _ => Ok(job.rows_done > done),
        }
    }

    async fn commit_batches(&self, table: &Table, job: &mut Job, limit: u64) -> SqlResult<()> {
        let mut open = self.open(Begin::default()).await?;
        let mut batch = self
            .read_batch(&open, table, job.index, &job.position, limit)
            .await?;
        for left in (0..BATCHES).rev() {
            let Some(Batch { entries, last, rows }) = batch.take() else {
                break;
            };
            // Its snapshot is taken first, so that its reads need not wait for this commit.
            let next = match left {
                0 => None,
                _ => Some(self.open(Begin::default()).await?),
            };
            let committing = self.commit_entries(&open, entries);
            let mut read = Ok(None);
            if let Some(next) = next {
                read = self.read_batch(&next, table, job.index, &last, limit).await;
                open = next;
            }
            committing.await?;
            job.position = last;
            job.rows_done += rows;
            batch = read?;
        }
        Ok(())
    }

    /// Commits the batches after the job's position that meet no writer, and leaves the job alone.
    /// Unique entries that exist need no lock later. Without them, the builder could never overtake
    /// writers that go through the table in its own order.
    pub(super) async fn write_ahead(&self, table: &Table, job: &Job) -> SqlResult<()> {
        let mut position = job.position.clone();
        for _ in 0..BATCHES {
            let open = self.open(Begin::default()).await?;
            let batch = self
                .read_batch(&open, table, job.index, &position, AHEAD_ROWS)
                .await?;
            let Some(Batch { entries, last, .. }) = batch else {
                break;
            };
            if !entries.is_empty()
                && let Err(error) = self.commit_entries(&open, entries).await
                && !error.is_refusal()
            {
                return Err(error);
            }
            position = last;
        }
        Ok(())
    }

    /// `None`: there are no more rows, one is refused, or the table has changed.
    async fn read_batch(
        &self,
        open: &TransactionState,
        table: &Table,
        index: Oid,
        position: &[u8],
        limit: u64,
    ) -> SqlResult<Option<Batch>> {
        if open.catalog.table(table.oid) != Some(table) {
            return Ok(None);
        }
        let mut rows = next_rows(&*open.txn, table, position, limit).await?;
        let entries = self.missing_entries(open, table, index, &mut rows).await?;
        let Some((last, _)) = rows.last() else {
            return Ok(None);
        };
        open.txn
            .check_at_commit(keys::table_version(table.storage))
            .await?;
        Ok(entries.ok().map(|entries| Batch {
            entries,
            last: last.to_vec(),
            rows: u64::try_from(rows.len()).unwrap_or_default(),
        }))
    }

    fn commit_entries(
        &self,
        open: &TransactionState,
        entries: Vec<KeyValue>,
    ) -> BoxFuture<'static, SqlResult<()>> {
        fail_if_locked(open);
        let txn = open.txn.clone();
        let commit = async move {
            put_all(&*txn, entries).await?;
            txn.commit().await
        };
        self.store.spawn(commit.boxed())
    }
}

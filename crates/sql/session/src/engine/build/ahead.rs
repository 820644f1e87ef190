//! Backfills beyond a locked row.
//!
//! Entries beyond the job's position do no harm: writers maintain them, and they are written again.

use meridian_sql_ir::catalog::{Job, Table};
use meridian_sql_ir::store::Begin;
use meridian_sql_types::SqlResult;

use super::super::Engine;
use super::entries::next_rows;

/// The batches of one step.
const BATCHES: usize = 8;
/// The rows of a batch that is written ahead. One locked entry refuses all of them.
pub(super) const AHEAD_ROWS: u64 = 16;

impl Engine {
    /// Commits the batches after the job's position that meet no writer, and leaves the job alone.
    /// Unique entries that exist need no lock later. Without them, the builder could never overtake
    /// writers that go through the table in its own order.
    pub(super) async fn write_ahead(&self, table: &Table, job: &Job) -> SqlResult<()> {
        let mut position = job.position.clone();
        for _ in 0..BATCHES {
            let open = self.open(Begin::default()).await?;
            if open.catalog.table(table.oid) != Some(table) {
                break;
            }
            let mut rows = next_rows(&*open.txn, table, &position, AHEAD_ROWS).await?;
            let entries = self.missing_entries(&open, table, job.index, &mut rows).await?;
            let (Ok(entries), Some((last, _))) = (entries, rows.last()) else {
                break;
            };
            if !entries.is_empty()
                && let Err(error) = self.commit_entries(&open, table, entries).await
                && !error.is_refusal()
            {
                return Err(error);
            }
            position = last.to_vec();
        }
        Ok(())
    }
}

//! Keeps a replay of DROP TABLE or TRUNCATE from discarding rows that the first run did not.
//!
//! In PostgreSQL, a writer waits from such a statement to the end of its transaction block, and its
//! rows survive. Here it commits, and the block has a conflict. A replay would give the same
//! results and discard the new rows, too. So it first compares the table with a snapshot from the
//! time of the statement.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::store::{Begin, Scan, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::Engine;
use super::locks::{changed_tables, rows_of};
use super::transaction::TransactionState;

/// The rows that a transaction block may discard: those from before its first such statement.
pub(super) struct Discardable {
    snapshot: Arc<dyn Transaction>,
    catalog: Arc<Catalog>,
}

impl TransactionState {
    /// The tables that it has dropped or emptied without reading them. If it has read one, a replay
    /// shows whether it would treat the new rows differently. Temporary ones have no other writers.
    pub(super) fn discarded(&self) -> impl Iterator<Item = &Table> {
        changed_tables(&self.before, &self.catalog).filter(|table| {
            let now = self.catalog.table(table.oid);
            now.is_none_or(|now| now.storage != table.storage)
                && !self.scope.locks.has_read(table.storage)
                && !self.before.is_temporary_schema(table.schema)
        })
    }
}

impl Engine {
    /// Takes the snapshot after a schema change in a transaction block, if it is the first that
    /// discards rows.
    pub(super) async fn note_discards(&self, open: &mut TransactionState) -> SqlResult<()> {
        if open.discardable.is_some() || open.discarded().next().is_none() {
            return Ok(());
        }
        let snapshot = self.transactions.begin(Begin::only_reading(), Vec::new()).await?;
        let catalog = open.before.clone();
        open.discardable = Some(Arc::new(Discardable { snapshot, catalog }));
        Ok(())
    }
}

impl Discardable {
    /// Refuses a replay that discards other rows than these.
    pub(super) async fn check(&self, replay: &TransactionState) -> SqlResult<()> {
        for table in replay.discarded() {
            // Rows of a large load can be older than the snapshot, though no table had them yet.
            let is_known = self.catalog.table_stored_at(table.storage).is_some();
            let (start, end) = rows_of(table);
            let scan = Scan {
                start,
                end,
                ..Scan::default()
            };
            let mut pages = replay.txn.scan(scan).await?;
            loop {
                let page = pages.next().await?;
                if page.is_empty() {
                    break;
                }
                let (keys, values): (_, Vec<_>) = page.into_iter().map(|(key, row)| (key, Some(row))).unzip();
                if !is_known || self.snapshot.get(keys, false).await? != values {
                    let what = format!(
                        "others have written rows of table \"{}\" since this transaction dropped or emptied it",
                        table.name
                    );
                    return Err(SqlError::new(state::OBJECT_IN_USE, what));
                }
            }
        }
        Ok(())
    }
}

//! Keeps a replay from destroying rows and roles that the first run did not.
//!
//! In PostgreSQL, a writer waits from DROP TABLE or TRUNCATE to the end of that transaction block,
//! and its rows survive. Here it commits, and the block has a conflict. A replay would give the
//! same results and discard the new rows, too. So it first compares the table with a snapshot from
//! the time of the statement. Nor does a command tag show which objects IF EXISTS, CASCADE or a
//! name has reached, so the two runs are compared by what they have dropped. Mere definitions
//! are exempt: programs that start at the same time replace each other's views and triggers.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::store::{Begin, Scan, Transaction, first_keys, read_key};
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use super::Engine;
use super::locks::{changed_tables, rows_of};
use super::transaction::TransactionState;

/// The rows that a transaction block may discard: those from before its first such statement.
pub(super) struct Discardable {
    snapshot: Arc<dyn Transaction>,
    catalog: Arc<Catalog>,
}

/// A table whose values a transaction destroys: those of one column, or else all.
pub(super) type Loss = (Oid, Option<u32>);

impl TransactionState {
    /// The committed tables and columns that it has dropped, and these `emptied` tables. Values
    /// that are computed from others do not count.
    fn losses<'a>(&self, emptied: impl Iterator<Item = &'a Table>) -> BTreeSet<Loss> {
        let mut all: BTreeSet<Loss> = emptied.map(|table| (table.oid, None)).collect();
        for old in changed_tables(&self.before, &self.catalog) {
            let Some(new) = self.catalog.table(old.oid) else {
                all.insert((old.oid, None));
                continue;
            };
            let stored = old
                .columns
                .iter()
                .filter(|column| !column.is_hidden && column.generated.is_none());
            let lost = stored.filter(|column| new.columns.iter().all(|kept| kept.id != column.id));
            all.extend(lost.map(|column| (old.oid, Some(column.id))));
        }
        all.retain(|(oid, _)| {
            self.before
                .table(*oid)
                .is_some_and(|table| table.materialized.is_none())
        });
        all
    }

    /// Refuses this replay if it has destroyed values or removed a role that the `first` run has
    /// not. `context`: the session's, with the roles of the first run.
    pub(super) async fn check_drops(&mut self, first: &Self, context: &Context) -> SqlResult<()> {
        let refuse = |what: String| {
            let why = format!("it would destroy more than the first run has, in {what}");
            Err(SqlError::new(state::OBJECT_IN_USE, why))
        };
        let known = &first.losses(first.replaced()) - &first.log.further_losses;
        self.log.further_losses = &self.losses(self.discarded()) - &known;
        let committed = self.workspace.committed();
        for (oid, _) in &self.log.further_losses {
            let Some(table) = self.before.table(*oid) else {
                continue;
            };
            let (start, end) = rows_of(table);
            if !first_keys(&committed, start, end, 1).await?.is_empty() {
                return refuse(format!("table \"{}\"", table.name));
            }
        }
        let Some(record) = context.directory.0.record() else {
            return Ok(());
        };
        if !self.workspace.usage(&record.key()).await?.is_written {
            return Ok(());
        }
        let base = record.decode(read_key(&committed, record.key(), false).await?)?;
        let ours = record.decode(read_key(&*self.txn, record.key(), false).await?)?;
        let was_removed = |name: &str| {
            let known = context.roles.committed();
            known.is_some_and(|known| {
                known.exists(name) && context.roles.was_removed(name, known.last_removal())
            })
        };
        let mut removed = ours.removed_after(base.last_removal()).into_iter();
        match removed.find(|name| base.exists(name) && !ours.exists(name) && !was_removed(name)) {
            Some(name) => refuse(format!("role \"{name}\"")),
            None => Ok(()),
        }
    }

    /// The tables that it has dropped, emptied or rewritten.
    fn replaced(&self) -> impl Iterator<Item = &Table> {
        changed_tables(&self.before, &self.catalog).filter(|table| self.has_replaced(table))
    }

    fn has_replaced(&self, table: &Table) -> bool {
        let now = self.catalog.table(table.oid);
        now.is_none_or(|now| now.storage != table.storage)
    }

    /// The tables that it has dropped or emptied without reading them. If it has read one, a replay
    /// shows whether it would treat the new rows differently. Temporary ones have no other writers.
    pub(super) fn discarded(&self) -> impl Iterator<Item = &Table> {
        changed_tables(&self.before, &self.catalog).filter(|table| self.has_discarded(table))
    }

    fn has_discarded(&self, table: &Table) -> bool {
        self.has_replaced(table)
            && !self.scope.locks.has_read(table.storage)
            && !self.before.is_temporary_schema(table.schema)
    }
}

impl Engine {
    /// Takes the snapshot after a schema change in a transaction block, if it is the first that
    /// discards rows.
    pub(super) async fn note_discards(&self, open: &mut TransactionState) -> SqlResult<()> {
        if open.discardable.is_some() {
            return Ok(());
        }
        let mut examined = std::mem::take(&mut open.without_discards);
        let changed = examined.advance(&open.before, &open.catalog);
        let mut tables = changed.iter().filter_map(|oid| open.before.table(*oid));
        if !tables.any(|table| open.has_discarded(table)) {
            open.without_discards = examined;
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
            let mut pages = replay.txn.scan(Scan::of(rows_of(table))).await?;
            while let Some(page) = pages.try_next().await? {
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

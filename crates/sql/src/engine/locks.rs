//! Makes transactions conflict whose locks would exclude each other in PostgreSQL.
//!
//! Every writer of a table checks the table's version key at its commit. The holder of a lock adds:
//!
//! | lock | writes | checks |
//! |---|---|---|
//! | a row | the row, unchanged | |
//! | more rows than it can write | the version key | the rows |
//! | ROW EXCLUSIVE, SHARE UPDATE EXCLUSIVE | a marker | the version key |
//! | SHARE and stronger modes | the version key | all rows and markers |
//! | a schema change | the version key | all rows and markers, if it has read the table |
//!
//! So whichever of two such transactions commits second has a conflict. A schema change that has
//! not read its table has the same effect before and after a writer. Checking the rows would only
//! let it starve on a busy table.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, Table, keys};
use meridian_sql_ir::plan::TableMode;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::SqlResult;
use meridian_types::limits::{MAX_TXN_BYTES, MAX_TXN_KEYS};
use meridian_types::mutation::{Rule, is_broken};

use super::transaction::TransactionState;

/// How many locked rows are read at once.
const CHUNK: usize = 64;
/// Locked rows leave this much room for what else the commit writes.
const SPARE_KEYS: usize = 200;
const SPARE_BYTES: usize = 64 << 10;

impl TransactionState {
    /// Adds the writes and checks that stand for the locks. `is_block`: the client has ended the
    /// transaction with COMMIT, so it may have relied on the locks between its statements.
    pub(super) async fn enforce_locks(&self, is_block: bool) -> SqlResult<()> {
        if !is_block && self.cached.write_totals().0 == 0 {
            // The locks end with the statement, and have protected no write.
            return Ok(());
        }
        // Locks from before SET TRANSACTION READ ONLY still count.
        self.subtransactions.set_read_only(self.begin.read_only);
        let mut excluded = BTreeSet::new();
        for (storage, mode) in self.scope.locks.tables() {
            if self.shared_table(storage).is_none() {
                continue;
            }
            let marker = match mode {
                TableMode::Exclusive => {
                    self.write_version(storage).await?;
                    excluded.insert(storage);
                    continue;
                }
                TableMode::ShareUpdateExclusive => 0,
                TableMode::RowExclusive => meridian_sql_types::random::identifier().max(1),
            };
            self.cached.delete(keys::lock_marker(storage, marker)).await?;
            self.cached.check_at_commit(keys::table_version(storage)).await?;
        }
        if !Arc::ptr_eq(&self.before, &self.catalog) {
            let parents = new_parents(&self.before, &self.catalog);
            for parent in parents.iter().filter(|_| !is_broken(Rule::NewParent)) {
                self.write_version(parent.storage).await?;
            }
            let changed = changed_tables(&self.before, &self.catalog).chain(parents);
            let read = changed.filter(|table| self.scope.locks.has_read(table.storage));
            let discarded = self.discarded().filter(|_| self.discardable.is_some());
            excluded.extend(read.chain(discarded).map(|table| table.storage));
        }
        for table in excluded.iter().filter_map(|storage| self.shared_table(*storage)) {
            if !is_broken(Rule::TableLock) {
                for (start, end) in [keys::lock_markers(table.storage), rows_of(table)] {
                    self.cached.check_range(start, end).await?;
                }
            }
        }
        let mut rows = self.scope.locks.unwritten_rows();
        rows.retain(|key| {
            let storage = keys::storage(key).filter(|storage| !excluded.contains(storage));
            storage.is_some_and(|storage| self.shared_table(storage).is_some())
        });
        self.rewrite_rows(&rows).await
    }

    /// The table that other transactions find under this number.
    pub(super) fn shared_table(&self, storage: u32) -> Option<&Table> {
        self.before.tables().find(|table| table.storage == storage)
    }

    async fn write_version(&self, storage: u32) -> SqlResult<()> {
        self.cached.put(keys::table_version(storage), Bytes::new()).await
    }

    /// Writes locked rows back as they are, as long as they fit into the transaction.
    async fn rewrite_rows(&self, rows: &[Bytes]) -> SqlResult<()> {
        let mut done = 0;
        'fitting: for chunk in rows.chunks(CHUNK).filter(|_| !is_broken(Rule::RowLock)) {
            let values = self.cached.get(chunk.to_vec(), false).await?;
            for (key, value) in chunk.iter().zip(values) {
                // Without a value, the transaction has deleted the row.
                if let Some(value) = value {
                    let (keys, bytes) = self.cached.write_totals();
                    let bytes = bytes + key.len() + value.len();
                    if keys + SPARE_KEYS > MAX_TXN_KEYS || bytes + SPARE_BYTES > MAX_TXN_BYTES {
                        break 'fitting;
                    }
                    self.cached.put(key.clone(), value).await?;
                }
                done += 1;
            }
        }
        let mut tables = BTreeSet::new();
        for key in rows.iter().skip(done) {
            self.cached.check_at_commit(key.clone()).await?;
            tables.extend(keys::storage(key).filter(|_| !is_broken(Rule::RowLock)));
        }
        for storage in tables {
            self.write_version(storage).await?;
        }
        Ok(())
    }
}

/// The range of a table's rows.
pub(super) fn rows_of(table: &Table) -> (Bytes, Bytes) {
    keys::entries(table.storage, table.primary().map_or(0, |index| index.id))
}

/// The tables of `before` that were altered or dropped, also if a later statement has undone that.
pub(super) fn changed_tables<'a>(before: &'a Catalog, after: &'a Catalog) -> impl Iterator<Item = &'a Table> {
    let changed = before.objects().filter(|old| {
        let new = after.object(old.oid());
        new.is_none_or(|new| !Arc::ptr_eq(old, new))
    });
    changed.filter_map(|object| object.as_table())
}

/// The tables of `before` that new foreign keys refer to. Transactions that delete their rows
/// meanwhile do not know that they must look for referring ones.
fn new_parents<'a>(before: &'a Catalog, after: &Catalog) -> Vec<&'a Table> {
    let mut parents = BTreeSet::new();
    for table in after.tables() {
        let known = before.table(table.oid).map(|old| old.foreign_keys.as_slice());
        let is_new = |oid| known.unwrap_or_default().iter().all(|key| key.oid != oid);
        let new = table.foreign_keys.iter().filter(|key| is_new(key.oid));
        parents.extend(new.map(|key| key.to));
    }
    parents.into_iter().filter_map(|oid| before.table(oid)).collect()
}

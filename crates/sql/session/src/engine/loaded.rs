//! Bulk loads: which tables can have their rows committed early, and how COPY survives a conflict.
//!
//! The client has sent the data of COPY, and will not send it again. But if the rows were
//! bulk-loaded, they are all there. So the replayed transaction publishes them, if its table has
//! the definition under which they were written.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{self, Object, Table, keys};
use meridian_sql_ir::store::Scan;
use meridian_sql_types::SqlResult;
use meridian_types::mutation::{Rule, is_broken};

use super::transaction::TransactionState;

/// Each load begins with a commit of its own, even if its partition gets no row.
const MAX_LOADED_PARTITIONS: usize = 64;

/// The rows that a COPY has bulk-loaded.
#[derive(Clone)]
pub(super) struct Loaded {
    /// How many statements of the transaction were before it.
    pub(super) position: usize,
    /// The table with their storage id.
    pub(super) table: Arc<Table>,
    /// How many writes the rows needed.
    pub(super) writes: u64,
}

impl Loaded {
    /// Publishes the rows in a replayed transaction. Returns whether it could.
    pub(super) async fn publish(
        &self,
        old: &TransactionState,
        open: &mut TransactionState,
    ) -> SqlResult<bool> {
        let named = open.catalog.relation_in(self.table.schema, &self.table.name);
        let found = named.and_then(|oid| open.catalog.table(oid));
        let Some(table) = found.filter(|table| has_definition(table, &self.table)).cloned() else {
            return Ok(false);
        };
        // The rows would lack their events.
        if !open.catalog.publications_of(&table).is_empty() {
            return Ok(false);
        }
        // Later statements of the transaction may have changed the rows.
        if old.workspace.load_writes(self.table.storage).await? != Some(self.writes) {
            return Ok(false);
        }
        if open.is_shared(&table) && !open.is_empty(&table).await? {
            return Ok(false);
        }
        open.workspace
            .adopt_load(&old.workspace, self.table.storage)
            .await?;
        open.move_to_storage(&table, self.table.storage).await?;
        let changes = &open.scope.changes;
        changes.adopt_load(&old.scope.changes, table.oid, self.table.storage);
        Ok(true)
    }
}

impl TransactionState {
    /// Lets the rows of a table be bulk-loaded, instead of being buffered. Returns the table in
    /// this case. It must be one that this transaction has created or emptied. In a cluster without
    /// layers, and for a subscription, a large load also takes another one without rows, and then
    /// conflicts with all its writers. A partitioned table has no storage to load into.
    pub(super) async fn begin_bulk_load(
        &mut self,
        table: &Table,
        is_large: bool,
    ) -> SqlResult<Option<Arc<Table>>> {
        let is_written = self.scope.written_tables.lock().contains(&table.storage);
        // Triggers may read the rows or undo their writes, and a replay would not fire them.
        let mut triggers = table.triggers.iter();
        let has_triggers = triggers.any(|trigger| !self.is_subscriber || trigger.is_enabled(true));
        if is_written || !self.savepoints.is_empty() || has_triggers || table.is_partitioned() {
            return Ok(None);
        }
        let is_needed = is_large && (self.is_subscriber || !self.workspace.is_unlimited());
        if self.is_shared(table) && !(is_needed && self.is_empty(table).await?) {
            return Ok(None);
        }
        match self.txn.begin_bulk_load().await? {
            Some(storage) => self.move_to_storage(table, storage).await.map(Some),
            None => Ok(None),
        }
    }

    /// The same for the leaves of a partitioned table, if the transaction has created or emptied
    /// them all. The catalog then has their new storage.
    pub(super) async fn begin_bulk_loads(&mut self, leaves: &[&Table]) -> SqlResult<()> {
        if leaves.len() <= MAX_LOADED_PARTITIONS && !leaves.iter().any(|leaf| self.is_shared(leaf)) {
            for leaf in leaves {
                self.begin_bulk_load(leaf, false).await?;
            }
        }
        Ok(())
    }

    /// Whether other transactions can write the table under its current storage id.
    fn is_shared(&self, table: &Table) -> bool {
        self.shared_table(table.storage).is_some()
    }

    /// Whether a table has no rows. If it gets some before this transaction commits, the commit
    /// fails.
    async fn is_empty(&self, table: &Table) -> SqlResult<bool> {
        let rows = keys::index(table.storage, table.primary().map_or(0, |index| index.id));
        let scan = Scan {
            end: keys::prefix_end(&rows),
            start: rows.into(),
            limit: 1,
            for_update: !is_broken(Rule::EmptyTable),
            ..Scan::default()
        };
        Ok(self.txn.scan(scan).await?.next().await?.is_empty())
    }

    /// Gives a table another storage id.
    async fn move_to_storage(&mut self, table: &Table, storage: u32) -> SqlResult<Arc<Table>> {
        if self.is_shared(table) {
            // Transactions that write the old rows concurrently must fail.
            self.txn.put(keys::garbage(table.storage), Bytes::new()).await?;
            self.txn
                .put(keys::table_version(table.storage), Bytes::new())
                .await?;
        }
        let table = Table {
            storage,
            ..table.clone()
        };
        let placed = Arc::new(table.clone());
        let object = Object::Table(table);
        let version = catalog::next_version(&*self.txn, &self.catalog).await?;
        catalog::store(&*self.txn, object.oid(), Some(&object)).await?;
        let mut catalog = (*self.catalog).clone();
        catalog.version = version;
        catalog.insert(object);
        self.catalog = Arc::new(catalog);
        Ok(placed)
    }
}

/// Whether rows and entries written for one table suit the other. The OIDs of a table that the
/// transaction creates are new in each run.
fn has_definition(table: &Table, loaded: &Table) -> bool {
    let mut table = table.clone();
    table.oid = loaded.oid;
    table.storage = loaded.storage;
    for (index, other) in table.indexes.iter_mut().zip(&loaded.indexes) {
        index.oid = other.oid;
    }
    for (check, other) in table.checks.iter_mut().zip(&loaded.checks) {
        check.oid = other.oid;
    }
    table == *loaded
}

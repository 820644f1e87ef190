//! Lets a writer pass the drop or rebuild of an index in which it has looked for referencing rows.
//!
//! Its commit checks the searched ranges, but later writers no longer leave their entries there.
//! So the table's foreign keys count as new, and the refit searches for the removed keys again.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Index, Object, Table, keys};

use crate::engine::transaction::TransactionState;

impl TransactionState {
    /// `before` without those indexes that `latest` lacks, and without their tables' foreign keys.
    /// The catalogs from which a refit already starts lose these foreign keys too.
    pub(super) fn forget_lost_searches(
        &mut self,
        mut before: Arc<Catalog>,
        latest: &Catalog,
    ) -> Arc<Catalog> {
        // These check ranges for other purposes too, which no refit repeats.
        if self.begin.serializable || self.changes_schema() {
            return before;
        }
        for used in self.scope.locks.uses() {
            let storage = used.lock.storage;
            let Some((old, new)) = before
                .table_stored_at(storage)
                .zip(latest.table_stored_at(storage))
            else {
                continue;
            };
            let is_lost = |index: &Index| {
                !old.may_serve_constraint(index)
                    && new.indexes.iter().all(|kept| kept.id != index.id)
                    && self.workspace.checks_within(&keys::entries(storage, index.id))
            };
            if !old.indexes.iter().any(is_lost) {
                continue;
            }
            let mut table = old.clone();
            table.indexes.retain(|index| !is_lost(index));
            for earlier in self.refined.changed_tables.values_mut().flatten() {
                if let Some(known) = earlier.table(table.oid).cloned() {
                    store_without_foreign_keys(earlier, known);
                }
            }
            store_without_foreign_keys(&mut before, table);
        }
        before
    }
}

fn store_without_foreign_keys(catalog: &mut Arc<Catalog>, mut table: Table) {
    table.foreign_keys.clear();
    Arc::make_mut(catalog).insert(Object::Table(table));
}

//! A partitioned table has statistics of its own, from one sample of all its leaves. It also counts
//! their changes as its own, so a plan needs to know nothing of any partition.

use meridian_sql_executor::TransactionScope;
use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::statistics::Changes;
use meridian_sql_types::Oid;

use super::Statistics;
use crate::engine::locks::changed_tables;

/// The partitioned tables that have the rows which a table has written under a storage id.
pub(super) fn tables_above(catalog: &Catalog, table: Oid, storage: u32) -> impl Iterator<Item = &Table> {
    let leaf = catalog.table(table).filter(|leaf| leaf.storage == storage);
    leaf.into_iter().flat_map(|leaf| catalog.ancestors(leaf))
}

/// What the commit of a transaction will change in a table and its partitions.
pub(super) fn changes_of(table: &Table, scope: &TransactionScope, catalog: &Catalog) -> Changes {
    if !table.is_partitioned() {
        return scope.changes.of(table);
    }
    let mut sum = Changes::default();
    scope.changes.for_each(|leaf, storage, changes| {
        if tables_above(catalog, leaf, storage).any(|above| above.oid == table.oid) {
            sum = sum + changes;
        }
    });
    sum
}

impl Statistics {
    /// Outdates the samples of tables with a partition that a commit has attached, detached,
    /// dropped, emptied or rewritten. No count of changes has those rows.
    pub(super) fn follow_partitions(&self, before: &Catalog, after: &Catalog) {
        for old in changed_tables(before, after) {
            let new = after.table(old.oid);
            if new.is_some_and(|new| (new.parent(), new.storage) == (old.parent(), old.storage)) {
                continue;
            }
            let former = before.ancestors(old).filter_map(|above| after.table(above.oid));
            for above in former.chain(new.into_iter().flat_map(|new| after.ancestors(new))) {
                let now = (self.clock)();
                self.cache().entry(above).outdate(now);
            }
        }
    }
}

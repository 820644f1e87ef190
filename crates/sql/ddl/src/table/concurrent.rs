//! CONCURRENTLY: the statement only announces or retires an index, and a job does the rest.

use meridian_sql_ir::catalog::{Job, Table};
use meridian_sql_ir::features::Feature;
use meridian_sql_types::{Oid, SqlResult};

use crate::Ddl;

impl Ddl<'_> {
    /// Whether CONCURRENTLY can take effect for a table.
    pub(super) fn may_be_concurrent(&self, table: &Table) -> bool {
        self.may_build
            && self.run.locking.snapshot.is_some()
            && !self.catalog.is_temporary_schema(table.schema)
            && Feature::OnlineChanges.is_enabled(&*self.run.txn)
    }

    /// DROP INDEX CONCURRENTLY. Returns `false` if the index has to be removed at once.
    pub(crate) async fn retire_index(&mut self, oid: Oid) -> SqlResult<bool> {
        let Some((table, index)) = self.catalog.index(oid) else {
            return Ok(false);
        };
        // The row events of open writers would not suit a table without its replica identity.
        let has_events = index.is_replica_identity && !self.catalog.publications_of(table).is_empty();
        self.is_concurrent = self.may_be_concurrent(table) && !has_events;
        if !self.is_concurrent || index.is_building {
            return Ok(false);
        }
        let mut job = Job::new(oid, table.oid, index.name.clone(), self.context.statement_time);
        job.is_replacement = true;
        let mut table = table.clone();
        if let Some(index) = table.indexes.iter_mut().find(|index| index.oid == oid) {
            index.retire();
            index.is_replica_identity = false;
        }
        job.store(&*self.run.txn).await?;
        self.building.push(oid);
        self.put_table(table);
        Ok(true)
    }
}

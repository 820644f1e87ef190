//! `DETACH PARTITION … CONCURRENTLY` first outlasts the transactions that keep the partition.
//!
//! Those with a single snapshot would fail if they wrote it afterwards (R36a). They need not hold a
//! lock, so their nodes are asked for them. The result is right without this wait. Under READ
//! COMMITTED, the next statement does without the partition, and its writers hold locks.

use std::sync::{Arc, Weak};

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::privileges::owns;
use meridian_sql_parser::ast::{self, DetachMode, QualifiedName, TableAction};
use meridian_sql_types::backends::TableUser;
use meridian_sql_types::{Oid, SqlResult};

use super::client::EngineSession;
use super::transaction::TransactionState;

/// The parent and the partition of such a statement.
pub(super) fn concurrent_detachment(ddl: &ast::Ddl) -> Option<[&QualifiedName; 2]> {
    let ast::Ddl::AlterTable(alter) = ddl else {
        return None;
    };
    match &alter.actions[..] {
        [TableAction::DetachPartition(name, DetachMode::Concurrently)] => Some([&alter.relation.name, name]),
        _ => None,
    }
}

impl EngineSession {
    /// Waits for the present users of a partition, or of the tables above or below it.
    pub(super) async fn outlast_users_of_partition(&mut self, names: [&QualifiedName; 2]) -> SqlResult<()> {
        let (catalog, _) = self.engine.latest_catalog(&self.engine.known_catalog()).await?;
        // The statement will say what is wrong.
        let Some(partition) = self.detachable(&catalog, names) else {
            return Ok(());
        };
        let related = (catalog.ancestors(&partition)).chain(catalog.descendants(&partition));
        let storages = Vec::from_iter(related.map(|table| table.storage).chain([partition.storage]));
        // The statement must see what they commit.
        if let Some(unused) = self.open.take_if(|open| open.is_unused()) {
            unused.txn.rollback().await;
        }
        let (monitor, store) = (&self.engine.monitor, &*self.engine.store);
        // Earlier statements of a pipeline share its transaction.
        let may_block = self.open.is_some() || !self.locks.all().is_empty();
        monitor
            .outlast_table_users(&self.context, store, storages, may_block)
            .await
    }

    fn detachable(
        &self,
        catalog: &Arc<Catalog>,
        [parent, partition]: [&QualifiedName; 2],
    ) -> Option<Arc<Table>> {
        let path = self.search_path(catalog);
        let mut binder = meridian_sql_pg_catalog::binder(catalog, &self.context, &path, "", Vec::new());
        let (parent, partition) = (binder.table(parent).ok()?, binder.table(partition).ok()?);
        let is_owner = owns(
            &self.context.roles,
            &self.context.user,
            catalog.object(parent.oid)?,
        );
        (is_owner
            && partition.parent() == Some(parent.oid)
            && catalog.default_partition(parent.oid).is_none())
        .then_some(partition)
    }
}

impl TransactionState {
    pub(super) fn as_table_user(&self) -> Weak<dyn TableUser> {
        Arc::downgrade(&self.scope) as _
    }

    /// As in PostgreSQL, a statement uses these relations once it is prepared.
    pub(super) fn note_prepared(&self, uses: &[Oid]) {
        let tables = uses.iter().filter_map(|oid| self.catalog.table(*oid));
        for table in tables.filter(|table| table.is_partitioned() || table.parent().is_some()) {
            self.scope.prepared_tables.lock().insert(table.storage);
        }
    }
}

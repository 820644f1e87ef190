//! The transactions of `DETACH PARTITION … CONCURRENTLY`, and the wait between them.
//!
//! ```text
//! a transaction   the partition leaves its tree, and its detach is pending
//! the wait        for the transactions that may still use it as a partition
//! a transaction   FINALIZE
//! ```
//! Those transactions would fail if they wrote it after the last step (R36a). They need not hold a
//! lock, so their nodes are asked for them. The result is right without this wait. Below cluster
//! version 21 no detach is pending: the wait comes first, and one transaction does the rest.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::owns;
use meridian_sql_parser::ast::{self, DetachMode, QualifiedName, TableAction};
use meridian_sql_types::backends::TableUser;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::client::EngineSession;
use super::transaction::TransactionState;
use crate::syntax::quoted;

/// The parent and the partition that a statement names.
type Names<'a> = [&'a QualifiedName; 2];

/// Those of any DETACH PARTITION, and its mode.
pub(super) fn detachment(ddl: &ast::Ddl) -> Option<(Names<'_>, DetachMode)> {
    let ast::Ddl::AlterTable(alter) = ddl else {
        return None;
    };
    match &alter.actions[..] {
        [TableAction::DetachPartition(name, mode)] => Some(([&alter.relation.name, name], *mode)),
        _ => None,
    }
}

/// Those of one with CONCURRENTLY.
pub(super) fn concurrent_detachment(ddl: &ast::Ddl) -> Option<Names<'_>> {
    detachment(ddl).and_then(|(names, mode)| matches!(mode, DetachMode::Concurrently).then_some(names))
}

impl EngineSession {
    /// Waits if the statement itself is the last step of a concurrent detach.
    pub(super) async fn before_detach(&mut self, names: Names<'_>, mode: DetachMode) -> SqlResult<()> {
        let is_pending = match mode {
            DetachMode::Plain => return Ok(()),
            DetachMode::Finalize => true,
            DetachMode::Concurrently => {
                if Feature::WholePartitions.is_enabled(&*self.transaction().await?.txn) {
                    return Ok(());
                }
                false
            }
        };
        let (catalog, _) = self.engine.latest_catalog(&self.engine.known_catalog()).await?;
        let will_pass = |table: &Arc<Table>| {
            let default = table
                .parent()
                .and_then(|parent| catalog.default_partition(parent));
            table.pending_detach.is_some() == is_pending && default.is_none()
        };
        match self.detachable(&catalog, names).filter(will_pass) {
            Some(partition) => self.outlast_users(&catalog, &partition).await,
            // The statement will say what is wrong.
            None => Ok(()),
        }
    }

    /// After a statement that may have made a detach pending: commits that, waits, and finalizes.
    pub(super) async fn complete_detach(&mut self, names: Names<'_>) -> SqlResult<()> {
        let catalog = self.transaction().await?.catalog.clone();
        let Some(partition) = self.detachable(&catalog, names) else {
            return Ok(());
        };
        self.commit().await?;
        self.outlast_users(&catalog, &partition).await?;
        // Either table may have another name by now.
        let catalog = self.transaction().await?.catalog.clone();
        let name = |oid: Option<Oid>, kind: &str, written: &QualifiedName| match oid
            .and_then(|oid| catalog.table(oid))
        {
            Some(table) => Ok(format!(
                "{}.{}",
                quoted(catalog.schema_name(table.schema)),
                quoted(&table.name)
            )),
            None => Err(SqlError::new(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                format!("{kind} \"{}\" was removed concurrently", written.name),
            )),
        };
        let parent = name(partition.listed_parent(), "partitioned table", names[0])?;
        let partition = name(Some(partition.oid), "partition", names[1])?;
        let finalize = format!("ALTER TABLE {parent} DETACH PARTITION {partition} FINALIZE");
        self.run_text(&finalize).await
    }

    /// Waits for the present users of a partition, or of the tables above or below it.
    async fn outlast_users(&mut self, catalog: &Catalog, partition: &Table) -> SqlResult<()> {
        let related = (catalog.listed_ancestors(partition)).chain(catalog.descendants(partition));
        let storages = Vec::from_iter(related.map(|table| table.storage).chain([partition.storage]));
        // The statement must see what they commit.
        if let Some(unused) = self.open.take_if(|open| open.is_unused()) {
            unused.txn.rollback().await;
        }
        let (monitor, store) = (&self.engine.monitor, &*self.engine.store);
        // Earlier statements of a block or a pipeline share its transaction.
        let may_block = self.open.is_some() || !self.locks.all().is_empty();
        monitor
            .outlast_table_users(&self.context, store, storages, may_block)
            .await
    }

    /// The partition, if it is one of that parent, and the user owns the parent.
    fn detachable(&self, catalog: &Arc<Catalog>, [parent, partition]: Names<'_>) -> Option<Arc<Table>> {
        let path = self.search_path(catalog);
        let mut binder = meridian_sql_pg_catalog::binder(catalog, &self.context, &path, "", Vec::new());
        let (parent, partition) = (binder.table(parent).ok()?, binder.table(partition).ok()?);
        let is_owner = owns(
            &self.context.roles,
            &self.context.user,
            catalog.object(parent.oid)?,
        );
        (is_owner && partition.listed_parent() == Some(parent.oid)).then_some(partition)
    }
}

impl TransactionState {
    pub(super) fn as_table_user(&self) -> Weak<dyn TableUser> {
        Arc::downgrade(&self.scope) as _
    }

    /// The storage ids of the partitions to whose rows it may have added references, through an
    /// ancestor that they have left in `latest` (R36a).
    pub(super) fn orphaning_uses(&self, latest: &Catalog) -> BTreeSet<u32> {
        let is_changed =
            |child: &Table| self.has_written(child.storage) || self.before.table(child.oid) != Some(child);
        let may_refer = |above: Oid| {
            self.catalog
                .references_to(above)
                .any(|(child, _)| is_changed(child))
        };
        let has_left = |table: &Table| {
            self.before
                .lost_ancestors(latest, table)
                .into_iter()
                .any(may_refer)
        };
        let used = self.scope.locks.uses().into_iter().map(|used| used.lock.storage);
        used.filter(|storage| self.shared_table(*storage).is_some_and(has_left))
            .collect()
    }

    /// As in PostgreSQL, a statement uses these relations once it is prepared.
    pub(super) fn note_prepared(&self, uses: &[Oid]) {
        let tables = uses.iter().filter_map(|oid| self.catalog.table(*oid));
        for table in tables.filter(|table| table.is_partitioned() || table.listed_parent().is_some()) {
            self.scope.prepared_tables.lock().insert(table.storage);
        }
    }
}

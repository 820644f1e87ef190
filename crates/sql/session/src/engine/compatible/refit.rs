//! Brings a transaction's rows up to the indexes and constraints that others have changed.
//!
//! The refit belongs to one attempt to commit, so a redo undoes and repeats it. It may take the old
//! rows from that attempt's snapshot: if one has changed since it was written, the commit fails.
//!
//! Under READ COMMITTED, statements may use a new index before the commit, so its entries are also
//! written before them. Repeating that changes nothing.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::{Refit, RefitPass, TableUse};
use meridian_sql_ir::catalog::{Catalog, Compatibility, Object, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{Context, SqlError, SqlResult};
use meridian_types::mutation::{PATHS, Rule, is_broken};

use crate::engine::Engine;
use crate::engine::client::EngineSession;
use crate::engine::locks::rows_of;
use crate::engine::transaction::TransactionState;

/// How many written keys are handled in one batch.
pub(super) const CHUNK: usize = 256;

impl EngineSession {
    /// Between statements: adds the written rows to the indexes that a new snapshot has brought.
    pub(in crate::engine) async fn refit_entries(&mut self) -> SqlResult<()> {
        let Some(open) = self
            .open
            .as_ref()
            .filter(|open| open.scope.locks.has_unfitted_rows())
        else {
            return Ok(());
        };
        let passes = [RefitPass::Remove, RefitPass::Add];
        // The rows may precede SET TRANSACTION READ ONLY.
        open.workspace.set_read_only(false);
        let refitted = self.engine.refit_rows(open, &passes, &self.context).await;
        open.workspace.set_read_only(self.refuses_all_writes());
        let is_undoable = !open.savepoints.is_empty() || !open.host.blocks.lock().is_empty();
        match refitted.map_err(as_conflict) {
            Ok(()) => open.scope.locks.note_refit(is_undoable),
            Err(error) if error.refusal() == Some(&Refusal::Outdated) => open.scope.locks.abandon_refit(),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Engine {
    /// Fails with [`Refusal::Outdated`] if the rows do not fit. Those of a replay still may.
    pub(in crate::engine) async fn refit(
        &self,
        open: &TransactionState,
        context: &Arc<Context>,
    ) -> SqlResult<()> {
        // The rows may precede SET TRANSACTION READ ONLY.
        open.workspace.set_read_only(false);
        // Only the last pass reads indexes, and they have all rows by then.
        open.scope.locks.note_refit(false);
        self.refit_rows(open, &RefitPass::ALL, context)
            .await
            .map_err(as_conflict)?;
        // A rewrite of the events removes the mark that this needs.
        let unrecorded = open.unrecorded_tables().await?;
        if !open.refined.republished.is_empty() {
            Box::pin(self.republish(open, context))
                .await
                .map_err(as_conflict)?;
        }
        if !open.refined.events.is_empty() {
            Box::pin(self.follow_publications(open, &unrecorded, context))
                .await
                .map_err(as_conflict)?;
        }
        for storage in open.refined.changed_tables.keys() {
            if let Some(table) = open.shared_table(*storage) {
                open.delete_dropped_entries(table).await?;
            }
        }
        Ok(())
    }

    async fn refit_rows(
        &self,
        open: &TransactionState,
        passes: &[RefitPass],
        context: &Arc<Context>,
    ) -> SqlResult<()> {
        if is_broken(Rule::CompatibleChange) {
            return Ok(());
        }
        let env = Env::new(context.clone(), open.catalog.clone());
        let mut run = self.own_run(open);
        // The commit validates the unique keys, and what the checks read.
        run.locking.locks_writes = false;
        let mut refits = Vec::new();
        for (table, earlier) in open.outdated_tables()? {
            tracing::trace!(target: PATHS, path = "refit");
            refits.push((Refit::new(&run, table, earlier, &env)?, rows_of(table)));
        }
        let committed = open.workspace.committed();
        for pass in passes {
            for (refit, rows) in &mut refits {
                let mut rest: (Bytes, Bytes) = rows.clone();
                while let Some(written) = open.workspace.next_writes(&mut rest, CHUNK).await? {
                    refit.apply(*pass, written, &committed).await?;
                }
            }
        }
        Ok(())
    }
}

impl TransactionState {
    /// Whether it has followed a change of a table that it writes.
    pub(in crate::engine) fn needs_refit(&self) -> bool {
        !self.refined.changed_tables.is_empty() || !self.refined.events.is_empty()
    }

    /// The tables that need a refit, each with the catalog that its rows fit.
    pub(super) fn outdated_tables(&self) -> SqlResult<Vec<(&Table, &Catalog)>> {
        let mut tables = Vec::new();
        for used in self.scope.locks.uses() {
            let storage = used.lock.storage;
            if used.compatibility >= Compatibility::NeedsRefit
                && let Some(Some(earlier)) = self.refined.changed_tables.get(&storage)
                && !self.lacks_only_announced(&used, earlier)
            {
                let both = self
                    .catalog
                    .table_stored_at(storage)
                    .zip(self.shared_table(storage));
                let both = both.filter(|(own, shared)| {
                    used.compatibility == Compatibility::NeedsRefit
                        && own
                            .without_definitions()
                            .is_written_like(&shared.without_definitions())
                });
                tables.push((both.ok_or_else(changed_schema)?.0, &**earlier));
            }
        }
        Ok(tables)
    }

    /// Whether its rows fit the committed table, apart from indexes whose backfill will find them.
    fn lacks_only_announced(&self, used: &TableUse, earlier: &Catalog) -> bool {
        let storage = used.lock.storage;
        let Some((old, new)) = earlier.table_stored_at(storage).zip(self.shared_table(storage)) else {
            return false;
        };
        if used.compatibility != Compatibility::NeedsRefit
            || new.indexes.iter().all(|index| !index.is_announced)
        {
            return false;
        }
        let (mut later, mut new) = ((*self.before).clone(), new.clone());
        new.indexes.retain(|index| !index.is_announced);
        later.insert(Object::Table(new));
        earlier.compatibility(&later, old, Some(used.writes), |_| false, true) < Compatibility::NeedsRefit
    }

    /// Garbage collection may be done with a dropped index, so later entries would stay forever.
    async fn delete_dropped_entries(&self, table: &Table) -> SqlResult<()> {
        // Its own new index may have a lower id than one that was committed meanwhile.
        let own = self.catalog.table(table.oid).unwrap_or(table);
        for id in 1..table.next_index {
            if table
                .indexes
                .iter()
                .chain(&own.indexes)
                .any(|index| index.id == id)
            {
                continue;
            }
            let mut rest = keys::entries(table.storage, id);
            while let Some(written) = self.workspace.next_writes(&mut rest, CHUNK).await? {
                for (key, _) in written {
                    self.txn.delete(key).await?;
                }
            }
        }
        Ok(())
    }
}

pub(super) fn changed_schema() -> SqlError {
    Refusal::Outdated
        .error()
        .detail("Another transaction has changed the schema.")
}

/// Turns an error about a row into a conflict, without values that only the owner may see.
pub(super) fn as_conflict(error: SqlError) -> SqlError {
    match error.code.get(..2) {
        Some("23") => changed_schema().detail(format!(
            "Another transaction has changed the schema, and now: {}.",
            error.message
        )),
        Some("22" | "42" | "P0") => changed_schema(),
        // Another writer of the row has deleted a large value that this version has kept.
        _ if error.code == state::DATA_CORRUPTED => changed_schema(),
        _ => error,
    }
}

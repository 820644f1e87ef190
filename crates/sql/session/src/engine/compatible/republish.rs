//! Lets a change of publications and the open writers of their tables pass each other.
//!
//! The change writes the tables' versions in spite of the writers' locks. Each writer then has a
//! conflict, follows the catalog, and rewrites its events as a part of its refit.

use std::sync::Arc;

use meridian_sql_executor::{Effects, Refit, RefitPass, SequenceState, Tenure, Waiting, lock_on, table_lock};
use meridian_sql_ir::catalog::{Compatibility, PG_CATALOG, Table, keys};
use meridian_sql_ir::events::{Republish, Rewriter};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::LockMode;
use parking_lot::Mutex;

use super::refit::{CHUNK, changed_schema};
use crate::engine::Engine;
use crate::engine::conflict_queue::deadlock_as_conflict;
use crate::engine::locks::rows_of;
use crate::engine::transaction::TransactionState;

/// How many pieces of records are read in one batch. Each may have 256 KiB.
const PIECES: usize = 16;

impl Engine {
    /// Brings a writer's events up to the catalog that it has followed.
    pub(super) async fn republish(
        &self,
        open: &TransactionState,
        context: &Arc<Context>,
        sequences: &Arc<Mutex<SequenceState>>,
    ) -> SqlResult<()> {
        // An owner must not repeat an addition whose sum is in an event.
        open.scope.additions.lock().clear();
        let env = Env::new(context.clone(), open.catalog.clone());
        let run = self.new_run(open, sequences, Effects::default());
        let (mut rewriter, mut derived) = (Rewriter::default(), Vec::new());
        for (table, how) in open.republished_tables()? {
            let refit = Refit::new(&run, table, &open.catalog, &env)?;
            if how == Republish::Redescribe {
                rewriter.replace(table.oid, refit.redescription()?);
            } else {
                rewriter.replace(table.oid, None);
                derived.push((refit, rows_of(table)));
            }
        }
        let end = run.append_events(&[]).await?;
        let mut rest = (keys::event(0), keys::event(end));
        while rest.0 < rest.1
            && let Some(pieces) = open.workspace.next_writes(&mut rest, PIECES).await?
        {
            for (key, piece) in pieces {
                let records = rewriter.feed(&piece.unwrap_or_default())?;
                open.txn.delete(key).await?;
                run.append_events(&records).await?;
            }
        }
        let committed = open.workspace.committed();
        for (mut refit, rows) in derived {
            for pass in [RefitPass::Remove, RefitPass::Add] {
                let mut rest = rows.clone();
                while let Some(written) = open.workspace.next_writes(&mut rest, CHUNK).await? {
                    refit.derive_events(pass, written, &committed).await?;
                }
            }
        }
        Ok(())
    }
}

impl TransactionState {
    /// The written tables whose events are outdated. Fails if it has changed one of them itself.
    fn republished_tables(&self) -> SqlResult<Vec<(&Table, Republish)>> {
        let mut tables = Vec::new();
        for used in self.scope.locks.uses() {
            let storage = used.lock.storage;
            if used.lock.mode == LockMode::RowExclusive
                && used.compatibility != Compatibility::Unchanged
                && let Some(how) = self.refined.republished.get(&storage)
            {
                let own = self.catalog.table_stored_at(storage).filter(|own| {
                    used.compatibility != Compatibility::Incompatible
                        && self.before.publishes_like(&self.catalog, own)
                        && self
                            .shared_table(storage)
                            .is_some_and(|shared| own.is_written_like(shared))
                });
                tables.push((own.ok_or_else(changed_schema)?, *how));
            }
        }
        Ok(tables)
    }

    /// Whether its commit needs [`Self::lock_for_publications`].
    pub(in crate::engine) fn changes_publications(&self) -> bool {
        self.catalog.version != self.before.version
            && self.catalog.publications() != self.before.publications()
            && self.workspace.has_weak_locks()
            && self.locking_snapshot().is_some()
    }

    /// Takes the last locks of a change of publications, and returns whether its commit ignores
    /// those of others. It can only ignore all of them (R24), so a transaction that does more waits
    /// for the writers instead.
    pub(in crate::engine) async fn lock_for_publications(&self, context: &Context) -> SqlResult<bool> {
        let passes_writers = self.only_changes_publications();
        let mode = match passes_writers {
            true => LockMode::ShareUpdateExclusive,
            false => LockMode::ShareRowExclusive,
        };
        let mut locks = Vec::new();
        for table in self.before.tables() {
            if self.workspace.has_written_version(table.storage) && self.strong_mode(table.storage).is_none()
            {
                locks.push(table_lock(table.storage, mode));
            }
        }
        if locks.is_empty() {
            return Ok(false);
        }
        let _shown = context.backend.show_wait(WaitEvent::Relation);
        let waiting = Waiting::for_commit(context, Tenure::Firm);
        // A schema change with a token relies on its lock of the catalog.
        let catalog =
            passes_writers.then(|| vec![lock_on(keys::catalog_version(), LockMode::ForNoKeyUpdate)]);
        for locks in std::iter::once(locks).chain(catalog) {
            match self.scope.held.take(locks, Vec::new(), waiting).await {
                Ok(_) => {}
                Err(error) if self.has_requested_locks() => return Err(error),
                Err(error) => return Err(deadlock_as_conflict(error, context)),
            }
        }
        Ok(passes_writers)
    }

    fn only_changes_publications(&self) -> bool {
        self.catalog
            .differences(&self.before)
            .into_iter()
            .eq([PG_CATALOG])
            && self.scope.written_tables.lock().is_empty()
            && self.scope.signals.lock().all().is_empty()
            && self.scope.locks.rows().is_empty()
            && self
                .scope
                .locks
                .tables()
                .iter()
                .all(|lock| lock.mode == LockMode::AccessShare)
            && self.scope.held.advisory_keys().is_empty()
            && self.locks.all().is_empty()
    }
}

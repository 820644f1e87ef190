//! The part of a refit that brings a writer's row events up to new and wider columns.

use std::sync::Arc;

use meridian_sql_executor::{Effects, Refit, RefitPass, SequenceState};
use meridian_sql_ir::catalog::{Compatibility, Table, keys};
use meridian_sql_ir::events::{Republish, Rewriter};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::LockMode;
use parking_lot::Mutex;

use super::refit::{CHUNK, changed_schema};
use crate::engine::Engine;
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
}

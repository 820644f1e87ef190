//! The part of a refit that brings a writer's row events up to the present columns.

use std::sync::Arc;

use meridian_sql_executor::{ExecutionContext, Refit};
use meridian_sql_ir::catalog::{Compatibility, Table, keys};
use meridian_sql_ir::events::Rewriter;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::LockMode;
use meridian_types::mutation::{Rule, is_broken};

use super::refit::changed_schema;
use crate::engine::Engine;
use crate::engine::transaction::TransactionState;

/// How many pieces of records are read in one batch. Each may have 256 KiB.
const PIECES: usize = 16;

impl Engine {
    /// Brings a writer's events up to the catalog that it has followed.
    pub(super) async fn republish(&self, open: &TransactionState, context: &Arc<Context>) -> SqlResult<()> {
        if is_broken(Rule::EventColumns) {
            return Ok(());
        }
        let env = Env::new(context.clone(), open.catalog.clone());
        let run = self.own_run(open);
        let mut rewriter = Rewriter::default();
        let outdated = open.outdated_tables()?;
        for table in open.republished_tables()? {
            let form = Refit::new(&run, table, &open.catalog, &env)?.redescription()?;
            // The table is no longer published, so no newer description can precede its events.
            let Some(mut form) = form else { continue };
            if let Some((_, earlier)) = outdated.iter().find(|(known, _)| known.oid == table.oid)
                && let Some(old) = earlier.table(table.oid)
            {
                let dropped = old
                    .columns
                    .iter()
                    .filter(|column| table.column(column.id).is_none());
                form.dropped = dropped.map(|column| column.name.clone()).collect();
            }
            rewriter.replace(table.oid, form);
        }
        open.rewrite_events(&run, rewriter).await
    }
}

impl TransactionState {
    /// Replaces all its events by their new form.
    pub(super) async fn rewrite_events(
        &self,
        run: &ExecutionContext,
        mut rewriter: Rewriter,
    ) -> SqlResult<()> {
        let end = run.append_events(&[]).await?;
        let mut rest = (keys::event(0), keys::event(end));
        while rest.0 < rest.1
            && let Some(pieces) = self.workspace.next_writes(&mut rest, PIECES).await?
        {
            for (key, piece) in pieces {
                let records = rewriter.feed(&piece.unwrap_or_default())?;
                self.txn.delete(key).await?;
                run.append_events(&records).await?;
            }
        }
        Ok(())
    }

    /// The written tables whose events are outdated. Fails if it has changed one of them itself.
    fn republished_tables(&self) -> SqlResult<Vec<&Table>> {
        let mut tables = Vec::new();
        for used in self.scope.locks.uses() {
            let storage = used.lock.storage;
            if used.lock.mode == LockMode::RowExclusive
                && used.compatibility != Compatibility::Unchanged
                && self.refined.republished.contains(&storage)
            {
                let own = self.catalog.table_stored_at(storage).filter(|own| {
                    used.compatibility != Compatibility::Incompatible
                        && self.before.publishes_like(&self.catalog, own)
                        && self.shared_table(storage).is_some_and(|shared| {
                            own.without_definitions()
                                .is_written_like(&shared.without_definitions())
                        })
                });
                tables.push(own.ok_or_else(changed_schema)?);
            }
        }
        Ok(tables)
    }
}

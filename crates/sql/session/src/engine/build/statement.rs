//! CREATE INDEX on a large table, REINDEX, and the statements with CONCURRENTLY.
//!
//! The statement commits its transaction first, and then builds the index. If the client cancels
//! it, the index is removed. If the client or the process is gone, another process completes it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::privileges::refusal;
use meridian_sql_ir::store::Begin;
use meridian_sql_parser::ast::{self, ConstraintKind, Ddl, TableAction};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::super::client::EngineSession;
use super::Turn;
use super::locks::Waiter;
use super::step::Ending;
use crate::engine::conflict_queue::has_ended_wait;
use crate::engine::replay::NoReplay;
use crate::session::{Execution, Prepared, Statement};

impl EngineSession {
    /// Whether a statement may commit before its index is complete: only alone, because what comes
    /// with it belongs to the same transaction.
    pub(in crate::engine) fn may_build(&self, statement: &Statement) -> bool {
        let has_job = match ddl(statement) {
            Some(Ddl::CreateIndex(_) | Ddl::Reindex(_)) => true,
            Some(Ddl::Drop(drop)) => drop.concurrently,
            // A job cannot tell duplicates in the index of a deferrable constraint.
            Some(Ddl::AlterTable(alter)) => match alter.actions.as_slice() {
                [TableAction::AddConstraint(added)] => {
                    !added.deferrable
                        && matches!(&added.kind, ConstraintKind::Key(key) if !key.primary && !key.without_overlaps)
                }
                _ => false,
            },
            _ => false,
        };
        let is_first =
            !self.block.has_copied && self.open.as_ref().is_none_or(|open| open.log.steps.is_empty());
        has_job && !self.is_in_block() && is_first && !self.has_portals()
    }

    /// Commits the descriptors of indexes, and builds them.
    pub(in crate::engine) async fn build(
        &mut self,
        prepared: &Arc<Prepared>,
        indexes: Vec<Oid>,
        tag: String,
        is_concurrent: bool,
    ) -> SqlResult<Execution> {
        // Its indexes would get other numbers.
        self.forbid_replay(NoReplay::Used("an online index build"));
        let contexts = (self.context.clone(), self.context_before.clone());
        match self.commit().await {
            Ok(()) => {}
            // Another change of the schema came first.
            Err(error) if error.is_refusal() => {
                // The rollback has also undone a SET that came earlier in the pipeline.
                if let (context, before @ Some(_)) = contexts {
                    (self.context, self.context_before) = (context, before);
                }
                // This read waits until new snapshots show that change.
                let waiting = self.engine.store.begin(Begin::after(&error)).await?;
                waiting.get(vec![keys::catalog_version()], false).await?;
                waiting.rollback().await;
                return Box::pin(self.run_change(prepared, Vec::new())).await;
            }
            Err(error) => return Err(error),
        }
        if matches!(ddl(&prepared.statement), Some(Ddl::CreateIndex(create)) if create.is_async) {
            self.engine.jobs.indexes.wake();
            return Ok(self.job_ids(&indexes));
        }
        // They stay here only if this future is dropped.
        self.building.clone_from(&indexes);
        // Though it has committed, the statement can be cancelled again.
        self.is_committing.store(false, Ordering::Relaxed);
        let mut result = Ok(());
        for index in indexes {
            if result.is_ok() {
                result = self.run_job(index, is_concurrent).await;
            }
        }
        if result.as_ref().is_err_and(has_ended_wait) {
            Box::pin(self.end_builds(Ending::Blocked)).await;
        }
        self.building.clear();
        result.map(|()| Execution::Done(tag))
    }

    /// Rolls a statement back, and waits until the jobs of others have ended, in whatever way.
    pub(in crate::engine) async fn outlast_jobs(
        &mut self,
        indexes: Vec<Oid>,
        is_concurrent: bool,
    ) -> SqlResult<()> {
        // The jobs need its locks.
        self.undo_keeping_settings().await;
        for index in indexes {
            if let Err(error) = self.run_job(index, is_concurrent).await
                && self
                    .engine
                    .job(index)
                    .await?
                    .is_none_or(|job| job.result().is_none())
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// What CREATE INDEX ASYNC returns.
    fn job_ids(&mut self, indexes: &[Oid]) -> Execution {
        let row = |index: &Oid| vec![Datum::text(index.to_string())];
        let rows = indexes.iter().map(row).collect();
        self.rows(rows, "CREATE INDEX")
    }

    /// CALL sys.wait_for_job('…')
    pub(in crate::engine) async fn wait_for_job(&mut self, job: &str) -> SqlResult<()> {
        let unknown = || {
            let what = format!("job \"{job}\" does not exist");
            SqlError::new(state::UNDEFINED_OBJECT, what)
        };
        let index = job.parse().map(Oid).map_err(|_| unknown())?;
        let job = self.engine.job(index).await?.ok_or_else(unknown)?;
        let catalog = self.engine.known_catalog();
        if !job.is_visible(&catalog, &self.context) {
            return Err(refusal(
                &self.context,
                format!("must be owner of the table of job {index}"),
            ));
        }
        self.run_job(index, false).await
    }

    async fn run_job(&mut self, index: Oid, is_concurrent: bool) -> SqlResult<()> {
        let waiter = Waiter {
            held: self.locks.new_holder(),
            context: &self.context,
            is_concurrent,
        };
        // A statement takes no turns with other builders.
        self.engine.build(index, Some(&waiter), &Turn::new(())).await
    }

    /// Removes the indexes of a statement that was cancelled.
    pub(in crate::engine) async fn cancel_building(&mut self) {
        self.end_builds(Ending::Cancelled).await;
    }

    async fn end_builds(&mut self, ending: Ending<'_>) {
        for index in std::mem::take(&mut self.building) {
            // After an error, the index will be completed.
            let ended = self.engine.end_building(index, ending).await;
            meridian_sql_transaction::logged(ended, "remove the index of a cancelled statement");
        }
    }
}

fn ddl(statement: &Statement) -> Option<&Ddl> {
    match crate::syntax::tree(statement)? {
        ast::Statement::Ddl(ddl) => Some(ddl),
        _ => None,
    }
}

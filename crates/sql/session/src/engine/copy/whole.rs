//! Under READ COMMITTED, a COPY of less than one batch waits and restarts like an INSERT, because
//! all its rows are still in memory. So does a longer one whose batches cannot be repeated singly:
//! it spools its rows, and writes none before the data ends.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_executor::SharedRows;
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::Row;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;

use super::{CopyIn, is_row_by_row, no_copy};
use crate::engine::client::EngineSession;
use crate::engine::conflict_queue::has_ended_wait;

impl CopyIn {
    /// Whether it can only run again as a whole: routines may change any row, and deferrable keys
    /// are checked after the last one.
    pub(super) fn needs_all_rows(&self) -> bool {
        self.has_triggers || is_row_by_row(&self.plan) || self.has_deferrable_key
    }

    /// Writes the spooled rows, and then the last ones. Runs the checks and the AFTER triggers.
    async fn write_all(&mut self, spooled: Option<Arc<SharedRows>>, last: Vec<Row>) -> SqlResult<()> {
        (self.count, self.given) = (0, 0);
        self.frame.env.context.progress.update(|shown| shown.excluded = 0);
        if let Some(mut batches) = spooled.map(SharedRows::rows) {
            while let Some(batch) = batches.try_next().await? {
                self.rows = batch;
                self.write().await?;
            }
        }
        self.rows = last;
        self.write().await?;
        self.frame.run.end_postponing(&self.frame.env).await
    }
}

impl EngineSession {
    /// Whether the running COPY is at that level, has written nothing, and is no bulk load.
    pub(super) fn can_restart_copy(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.target.is_some())
            && self.open.as_ref().is_some_and(|open| open.is_read_committed())
    }

    /// Writes, checks and locks all rows.
    pub(super) async fn copy_whole(&mut self, copy: &mut CopyIn) -> SqlResult<()> {
        let held = copy.frame.run.transaction.held.clone();
        let (rows, mark) = (std::mem::take(&mut copy.rows), held.mark());
        let spooled = match copy.spool.take() {
            Some(spool) => Some(spool.share().await?),
            None => None,
        };
        // A restart drops the notices of its triggers, but must keep the warnings about the data.
        self.notices.extend(self.context.objects.take_notices());
        loop {
            let start = self.statement_start().await?;
            let written = copy.write_all(spooled.clone(), rows.clone()).await;
            let result = self.lock_after(&copy.frame, written).await;
            let may_restart = !result.as_ref().is_err_and(has_ended_wait);
            let restarts = may_restart && self.restarts(start).await?;
            copy.frame.run.release_unreported().await?;
            if !restarts {
                held.release_spare().await;
                return result;
            }
            held.restart_statement(mark);
            self.context.take_requests();
            self.context.objects.take_notices();
            self.plan_copy_again(copy)?;
        }
    }

    /// Gives it the frame and the plan of its next attempt.
    fn plan_copy_again(&self, copy: &mut CopyIn) -> SqlResult<()> {
        let (old, target) = (&copy.frame, copy.target.as_mut().ok_or_else(no_copy)?);
        let (params, earlier) = (old.env.params.to_vec(), old.run.take_effects());
        let frame = self.frame_after(&old.prepared, params, earlier, old.run.attempt + 1)?;
        let table = frame.binder("").copied_table(&target.name)?;
        // The rows were read for the former columns.
        let column = |table: &Table, at: usize| table.columns.get(at).map(|known| (known.id, known.ty));
        let has_changed = |at: &usize| column(&table, *at) != column(&target.table, *at);
        if table.oid != target.table.oid || target.positions.iter().any(has_changed) {
            return Err(Refusal::Outdated.error());
        }
        frame.binder("").require_copy_into(&table, &target.positions)?;
        target.table = table;
        copy.plan = target.plan(&frame)?;
        frame.run.begin_postponing();
        copy.frame = frame;
        Ok(())
    }
}

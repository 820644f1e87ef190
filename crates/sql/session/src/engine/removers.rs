//! Under READ COMMITTED, a statement waits for the remover of an obstacle, and then restarts. A
//! streamed COPY and deferred checks cannot restart as a whole, so they repeat only what failed.

use std::sync::Arc;

use meridian_sql_executor::{ConstraintModes, Effects, ExecutionContext};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::{SqlError, SqlResult};

use super::client::EngineSession;
use super::frame::Frame;
use super::transaction::{TransactionState, no_transaction};

/// Updates of a duplicate's other columns could cause repetitions for ever.
pub(super) const MAX_REPETITIONS: usize = 8;

/// After a run of a statement, and before it locks its writes: waits for the removers of the
/// obstacles that it has failed on, skipped or caught.
pub(super) async fn await_causes(
    run: &ExecutionContext,
    env: &Env,
    failure: Option<&SqlError>,
    is_shared: impl Fn(u32) -> bool,
) -> SqlResult<()> {
    match failure {
        // Data exceptions, violations, CHECK OPTION and RAISE depend on the values of rows.
        Some(error) if matches!(error.code.get(..2), Some("22" | "23" | "44" | "P0")) => {
            Box::pin(run.await_removers(env, is_shared)).await
        }
        None if run.has_skipped(false) => Box::pin(run.await_skipped(env, is_shared)).await,
        _ => Ok(()),
    }
}

impl TransactionState {
    pub(super) fn has_deferred_checks(&self) -> bool {
        self.scope.deferred.is_used_and(|checks| !checks.is_empty())
    }

    /// READ COMMITTED: [`await_causes`] for a statement that can restart.
    pub(super) async fn await_removers(&self, frame: &Frame, failure: Option<&SqlError>) -> SqlResult<()> {
        if !self.is_read_committed() {
            return Ok(());
        }
        let (run, env) = (&frame.run, &frame.env);
        let is_shared = |storage| self.is_open_to_others(storage);
        self.give_way();
        await_causes(run, env, failure, is_shared).await?;
        // An autocommit statement has noted only upgrades of the locks that it holds.
        if failure.is_none() && !self.locks_writes() && self.scope.held.count() > 0 {
            Box::pin(run.lock_writes(env, None, is_shared)).await?;
        }
        // An autocommit statement can restart here, but not for a violation in its commit.
        if failure.is_none() && !self.locks_writes() && self.has_deferred_checks() {
            Box::pin(run.await_deferred_duplicate(None, env, is_shared)).await?;
        }
        Ok(())
    }
}

impl EngineSession {
    /// Ends a run of COPY or of deferred triggers: awaits the removers, and locks its writes.
    pub(super) async fn lock_after(&mut self, frame: &Frame, result: SqlResult<()>) -> SqlResult<()> {
        if let Some(open) = &self.open {
            open.await_removers(frame, result.as_ref().err()).await?;
        }
        result?;
        self.lock_writes(frame).await
    }

    /// Comes before the deferred checks that these modes no longer defer, or at the commit all.
    pub(super) async fn await_deferred_duplicates(
        &mut self,
        modes: Option<&ConstraintModes>,
    ) -> SqlResult<()> {
        for _ in 0..MAX_REPETITIONS {
            let open = self.open.as_ref().ok_or_else(no_transaction)?;
            let env = Arc::new(Env::new(self.context.clone(), open.catalog.clone()));
            let run = self.engine.new_run(open, &self.sequences, Effects::default());
            let is_shared = |storage| open.is_open_to_others(storage);
            run.await_deferred_duplicate(modes, &env, is_shared).await?;
            let Some(newest) = open.scope.held.take_outdated() else {
                break;
            };
            open.scope.held.note_outdated(newest);
            if !self.refresh().await? {
                break;
            }
        }
        Ok(())
    }

    /// Whether [`Self::await_deferred_duplicates`] applies.
    pub(super) fn may_have_deferred_duplicates(&self) -> bool {
        let open = self.open.as_ref();
        open.is_some_and(|open| open.locks_writes() && open.has_deferred_checks())
    }
}

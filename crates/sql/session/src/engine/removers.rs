//! Under READ COMMITTED, a long plain COPY and deferred checks wait for the remover of an obstacle,
//! like other statements. But they cannot restart as a whole, so they repeat only what has failed.

use std::sync::Arc;

use meridian_sql_executor::{ConstraintModes, Effects};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::SqlResult;

use super::client::EngineSession;
use super::transaction::{TransactionState, no_transaction};

/// Updates of a duplicate's other columns could cause repetitions for ever.
pub(super) const MAX_REPETITIONS: usize = 8;

impl TransactionState {
    pub(super) fn has_deferred_checks(&self) -> bool {
        !self.scope.deferred.lock().is_empty()
    }
}

impl EngineSession {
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

//! LOCK TABLE.

use std::sync::Arc;

use meridian_sql_parser::ast::{Lock, Statement};
use meridian_sql_types::SqlResult;
use meridian_sql_types::session::Prepared;

use super::client::EngineSession;
use super::replay::Step;
use super::transaction::TransactionState;

const TAG: &str = "LOCK TABLE";

impl EngineSession {
    /// Takes the locks, and remembers the statement so that a replay takes them too.
    pub(super) async fn lock_table(&mut self, prepared: &Arc<Prepared>) -> SqlResult<&'static str> {
        self.needs_block(TAG)?;
        let step = Step::of(&self.frame(prepared, Vec::new()).await?);
        let open = self.transaction().await?;
        open.lock_tables(&step)?;
        open.steps.push(step);
        Ok(TAG)
    }
}

impl TransactionState {
    /// Checks the names and the privileges, and takes the locks.
    pub(super) fn lock_tables(&self, step: &Step) -> SqlResult<()> {
        let Some(lock) = lock_of(step) else { return Ok(()) };
        let binder = crate::binder(&self.catalog, &step.context, &step.search_path, "", Vec::new());
        let locks = binder.table_locks(lock)?;
        // A read-only transaction is serial at its snapshot, whatever others do.
        for (storage, mode) in locks.into_iter().filter(|_| !self.begin.read_only) {
            self.scope.locks.lock_table(storage, mode);
        }
        Ok(())
    }
}

/// The statement of a step, if it is LOCK TABLE.
pub(super) fn lock_of(step: &Step) -> Option<&Lock> {
    match crate::syntax::tree(&step.prepared.statement) {
        Some(Statement::Lock(lock)) => Some(lock),
        _ => None,
    }
}

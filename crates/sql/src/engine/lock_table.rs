//! LOCK TABLE.

use std::sync::Arc;

use sqlparser::ast::{Lock, Statement};

use super::client::EngineSession;
use super::transaction::{Open, Step, checksum_of};
use meridian_sql_types::SqlResult;
use meridian_sql_binder::Binder;
use crate::session::{Execution, Prepared};

pub(super) const TAG: &str = "LOCK TABLE";

impl EngineSession {
    /// Takes the locks, and remembers the statement so that a replay takes them too.
    pub(super) async fn lock_table(&mut self, prepared: &Arc<Prepared>) -> SqlResult<Execution> {
        self.needs_block(TAG)?;
        let catalog = self.transaction().await?.catalog.clone();
        let step = Step {
            prepared: prepared.clone(),
            plan: None,
            params: Arc::new([]),
            context: self.context.clone(),
            search_path: self.search_path(&catalog),
            taken: Vec::new(),
            checksum: checksum_of(TAG),
            is_load: false,
        };
        let open = self.transaction().await?;
        open.lock_tables(&step)?;
        open.steps.push(step);
        Ok(Execution::Done(TAG.to_owned()))
    }
}

impl Open {
    /// Checks the names and the privileges, and takes the locks.
    pub(super) fn lock_tables(&self, step: &Step) -> SqlResult<()> {
        let Some(lock) = lock_of(step) else { return Ok(()) };
        let binder = Binder::new(&self.catalog, &step.context, &step.search_path, "", Vec::new());
        let locks = binder.table_locks(lock)?;
        // A read-only transaction is serial at its snapshot, whatever others do.
        for (storage, mode) in locks.into_iter().filter(|_| !self.begin.read_only) {
            self.held.lock_table(storage, mode);
        }
        Ok(())
    }
}

/// The statement of a step, if it is LOCK TABLE.
pub(super) fn lock_of(step: &Step) -> Option<&Lock> {
    match &step.prepared.statement.tree {
        Some(Statement::Lock(lock)) => Some(lock),
        _ => None,
    }
}

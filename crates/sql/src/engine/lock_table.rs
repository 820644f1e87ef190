//! LOCK TABLE, and the table locks of schema changes.

use std::sync::Arc;

use meridian_sql_binder::TableLocks;
use meridian_sql_executor::Waiting;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_parser::ast::{Lock, Statement};
use meridian_sql_types::SqlResult;
use meridian_sql_types::session::Prepared;

use super::client::EngineSession;
use super::frame::Frame;
use super::locks::{changed_tables, new_parents};
use super::replay::Step;
use super::transaction::TransactionState;

const TAG: &str = "LOCK TABLE";

impl EngineSession {
    /// Takes the locks, and remembers the statement so that a replay takes them too.
    pub(super) async fn lock_table(&mut self, prepared: &Arc<Prepared>) -> SqlResult<&'static str> {
        self.needs_block(TAG)?;
        loop {
            let frame = self.frame(prepared, Vec::new()).await?;
            let start = self.statement_start().await?;
            let open = self.transaction().await?;
            open.lock_tables(&frame).await?;
            if !self.restarts(start).await? {
                self.transaction().await?.steps.push(Step::of(&frame));
                return Ok(TAG);
            }
        }
    }
}

impl TransactionState {
    /// Checks the names and the privileges of LOCK TABLE, and takes the locks.
    pub(super) async fn lock_tables(&self, frame: &Frame) -> SqlResult<()> {
        let Some(lock) = lock_in(&frame.prepared) else {
            return Ok(());
        };
        let TableLocks {
            tables,
            mode,
            is_nowait,
        } = frame.binder("").table_locks(lock)?;
        self.wait_for_tables(
            frame,
            tables.iter(),
            mode,
            is_nowait,
            Waiting::requested(&frame.env.context),
        )
        .await?;
        // A read-only transaction is serializable at its snapshot, whatever others do.
        for table in tables.iter().filter(|_| !self.begin.read_only) {
            let since = self.workspace.snapshot().unwrap_or_default();
            self.scope.locks.lock_table(table.storage, mode, since);
        }
        Ok(())
    }

    /// READ COMMITTED: waits for the users of the tables that a statement has changed, which had
    /// this catalog before it.
    pub(super) async fn lock_changed_tables(&self, frame: &Frame, before: &Catalog) -> SqlResult<()> {
        let changed: Vec<&Table> = changed_tables(before, &self.catalog).collect();
        let parents = new_parents(before, &self.catalog);
        let waiting = Waiting::of(&frame.env.context);
        self.wait_for_tables(
            frame,
            changed.iter().copied(),
            LockMode::AccessExclusive,
            false,
            waiting,
        )
        .await?;
        self.wait_for_tables(
            frame,
            parents.iter().copied(),
            LockMode::Exclusive,
            false,
            waiting,
        )
        .await?;
        for table in changed.iter().chain(&parents) {
            let since = self.workspace.snapshot().unwrap_or_default();
            self.scope.locks.note_changed(table.storage, since);
        }
        Ok(())
    }

    async fn wait_for_tables(
        &self,
        frame: &Frame,
        tables: impl Iterator<Item = &Table>,
        mode: LockMode,
        is_nowait: bool,
        waiting: Waiting,
    ) -> SqlResult<()> {
        let shared = tables.filter(|table| self.is_open_to_others(table.storage));
        let shared: Vec<(u32, &str)> = shared.map(|table| (table.storage, table.name.as_str())).collect();
        frame
            .run
            .lock_tables(&shared, mode, is_nowait, waiting, &frame.env)
            .await?;
        if matches!(mode, LockMode::Share | LockMode::ShareRowExclusive) {
            frame.run.lock_share_gates(&shared, &frame.env).await?;
        }
        Ok(())
    }

    /// Whether other sessions can use the table with this number.
    pub(super) fn is_open_to_others(&self, storage: u32) -> bool {
        let table = self.shared_table(storage);
        table.is_some_and(|table| !self.before.is_temporary_schema(table.schema))
    }
}

fn lock_in(prepared: &Prepared) -> Option<&Lock> {
    match crate::syntax::tree(&prepared.statement) {
        Some(Statement::Lock(lock)) => Some(lock),
        _ => None,
    }
}

/// The statement of a step, if it is LOCK TABLE.
pub(super) fn lock_of(step: &Step) -> Option<&Lock> {
    lock_in(&step.prepared)
}

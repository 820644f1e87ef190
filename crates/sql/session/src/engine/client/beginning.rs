//! Begins the statements and transactions of a session.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::store::Begin;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::EngineSession;
use crate::engine::notifications::is_signal;
use crate::engine::transaction::{Concurrency, TransactionState, no_transaction};

/// How often READ COMMITTED asks again whether the cluster has locks, and after how long. A node
/// that has just started does not know the cluster version yet.
const VERSION_ATTEMPTS: usize = 30;
const VERSION_PAUSE_MS: u64 = 100;

impl EngineSession {
    /// Begins a statement.
    pub(in crate::engine) async fn begin_statement(&mut self) -> SqlResult<()> {
        let context = Arc::make_mut(&mut self.context);
        context.statement_time = self.tracker.take_time().unwrap_or_else(&*self.engine.clock);
        if !std::mem::replace(&mut self.block.has_begun, true) {
            context.transaction_time = context.statement_time;
        }
        if let Some(open) = &mut self.open {
            open.has_fresh_snapshot = false;
        }
        // A suspended portal may have left some.
        self.apply_requested_settings()?;
        self.publish_modes();
        self.follow_roles().await
    }

    /// The transaction with its exact catalog. It begins now if there is none.
    pub(in crate::engine) async fn transaction(&mut self) -> SqlResult<&mut TransactionState> {
        let open = self.lagging_transaction().await?;
        open.catch_up().await?;
        Ok(open)
    }

    /// The same with a catalog that may [lag](crate::engine::lagging).
    pub(in crate::engine) async fn lagging_transaction(&mut self) -> SqlResult<&mut TransactionState> {
        if self.open.is_none() {
            Box::pin(self.begin_transaction(Vec::new())).await?;
        }
        self.open.as_mut().ok_or_else(no_transaction)
    }

    /// Begins a transaction, while there is none.
    pub(in crate::engine) async fn begin_transaction(&mut self, expected: Vec<Bytes>) -> SqlResult<()> {
        if !self.block.has_begun {
            let context = Arc::make_mut(&mut self.context);
            context.statement_time = (self.engine.clock)();
            context.transaction_time = context.statement_time;
        }
        self.keep_settings();
        let held = self
            .block
            .held
            .take()
            .unwrap_or_else(|| Arc::new(self.locks.new_holder()));
        let begin = Begin {
            read_only: self.refuses_all_writes(),
            min_start: held.take_outdated(),
            ..self.modes.begin
        };
        let budget = self.context.memory.clone();
        let mut open = self
            .engine
            .open_for(begin, &self.locks, held, budget, self.cursors.clone(), expected)
            .await?;
        open.sequences = self.sequences.clone();
        if self.is_read_committed() {
            if open.workspace.snapshot().is_none() {
                open = Box::pin(self.wait_for_version(open)).await?;
            }
            let locks_writes = !self.block.is_autocommit();
            open.concurrency = Concurrency::ReadCommitted { locks_writes };
        }
        open.workspace.set_read_only(begin.read_only);
        open.set_constraint_modes(&self.block.constraints);
        if self.has_limits() {
            open.limit();
        }
        for step in std::mem::take(&mut self.block.pending_locks) {
            open.catch_up().await?;
            let frame = self.engine.frame_of(&step, &open);
            Box::pin(open.lock_tables(&frame)).await?;
            if is_signal(&step) {
                frame.signal()?;
            }
            open.log.steps.push(step);
        }
        self.context.backend.begin_transaction(open.as_table_user());
        self.open = Some(open);
        Ok(())
    }

    /// Begins a transaction again until the cluster version allows READ COMMITTED.
    async fn wait_for_version(&mut self, mut open: TransactionState) -> SqlResult<TransactionState> {
        for _ in 0..VERSION_ATTEMPTS {
            self.engine.store.sleep(VERSION_PAUSE_MS).await;
            open = self.engine.reopen(&open).await?;
            if open.workspace.snapshot().is_some() {
                return Ok(open);
            }
        }
        let what = "READ COMMITTED needs cluster version 3";
        Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            .hint("Upgrade all nodes and raise the cluster version, or SET meridian.read_committed = off."))
    }
}

//! Ends the transaction of a session: with a commit, a rollback or an error.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_transaction::retry::Rerun;
use meridian_sql_types::SqlResult;
use meridian_sql_types::session::TransactionStatus;

use super::EngineSession;
use crate::engine::block::{Block, BlockState};
use crate::engine::conflict_queue::Contender;
use crate::engine::modes::Modes;
use crate::engine::notifications::is_signal;
use crate::engine::replay::NoReplay;
use crate::engine::transaction::TransactionState;

impl EngineSession {
    /// Ends the transaction after an error.
    pub(in crate::engine) async fn fail(&mut self) {
        // As in PostgreSQL, the locks of the failed subtransaction are released immediately.
        if let Some(open) = self
            .open
            .as_ref()
            .filter(|_| self.block.status() == TransactionStatus::Open)
        {
            match open.savepoints.last() {
                Some(savepoint) if !self.has_portals() => {
                    open.scope.held.release_since(savepoint.next_lock).await;
                }
                Some(_) => {}
                None => open.release_locks().await,
            }
        }
        if let Some(open) = self.interrupt() {
            open.txn.rollback().await;
            open.release_locks().await;
        }
    }

    /// Aborts the running statement. A block fails; any other transaction ends, and is returned to
    /// be rolled back.
    pub(super) fn interrupt(&mut self) -> Option<TransactionState> {
        // As in PostgreSQL, every error does that.
        self.locks.slots.end_temporary();
        self.copy = None;
        self.copies.clear();
        self.arrival.take_alone();
        self.sending.clear();
        self.context.take_requests();
        if let Some(portal) = self.reading.take() {
            self.portals.remove(&portal.0);
        }
        if !matches!(self.block.state, BlockState::Open | BlockState::Failed) {
            return self.abandon();
        }
        self.block.state = BlockState::Failed;
        if let Some(open) = self.open.as_ref().filter(|open| open.savepoints.is_empty()) {
            open.scope.held.abandon();
        }
        None
    }

    /// Rolls back.
    pub(in crate::engine) async fn undo(&mut self) {
        if let Some(open) = self.abandon() {
            open.txn.rollback().await;
            open.release_locks().await;
        }
    }

    /// Rolls back for a statement that runs again. A SET before it in a pipeline stays in effect,
    /// until the transaction of the next run ends.
    pub(in crate::engine) async fn undo_keeping_settings(&mut self) {
        let before = self.context_before.take();
        let ended = self.abandon();
        self.context_before = before;
        if let Some(open) = ended {
            open.txn.rollback().await;
            open.release_locks().await;
        }
    }

    /// Restores the session as it was before the transaction, which is returned.
    fn abandon(&mut self) -> Option<TransactionState> {
        self.count_ending(false);
        self.portals.clear();
        self.copies.clear();
        self.cursors.end_transaction(false);
        if let Some(before) = self.context_before.take() {
            self.restore(before);
        }
        self.count_transaction(false);
        self.become_idle();
        self.take_ended()
    }

    /// Takes the last run of a transaction that ends, and counts the rows that it has written.
    pub(in crate::engine) fn take_ended(&mut self) -> Option<TransactionState> {
        let open = self.open.take()?;
        open.scope.changes.report(&self.context.tally);
        Some(open)
    }

    /// Counts the transaction that ends for `pg_stat_database`, if there is one.
    fn count_transaction(&self, is_committed: bool) {
        if self.block.has_transaction() {
            self.context.tally.count(|counts| match is_committed {
                true => counts.commits += 1,
                false => counts.rollbacks += 1,
            });
        }
    }

    /// Counts the end of the session, which rolls its transaction back.
    pub(super) fn count_end(&self) {
        self.count_transaction(false);
        if let Some(open) = &self.open {
            open.scope.changes.report(&self.context.tally);
        }
        self.context.tally.disconnect();
    }

    /// Counts the transaction of a client for the metrics of the node, if it has run a statement.
    pub(super) fn count_ending(&self, is_committed: bool) {
        if self.block.has_begun && self._listed.is_some() && !self.tracker.is_console() {
            let metrics = &self.engine.monitor.metrics;
            metrics.transaction(self.context.session_id, is_committed);
        }
    }

    /// Forgets what belonged to the transaction that has ended.
    fn become_idle(&mut self) {
        self.context.take_requests();
        self.settle_listening();
        self.block = Block::default();
        self.modes = Modes::default_of(&self.context);
    }

    /// Commits.
    pub(in crate::engine) async fn commit(&mut self) -> SqlResult<()> {
        assert!(
            self.block.state != BlockState::Failed,
            "a failed block never commits"
        );
        if std::mem::take(&mut self.block.follows_commit)
            && !self.block.has_transaction()
            && self.open.is_none()
            && self.portals.is_empty()
        {
            // The Sync of an autocommit statement has nothing left to end.
            self.is_committing.store(false, Ordering::Relaxed);
            return Ok(());
        }
        if self.block.state == BlockState::Open {
            self.block.state = BlockState::Committing;
        }
        let mut committed = self.before_commit().await;
        if committed.is_ok() && self.open.is_some() {
            self.settle_hot_locks().await;
            self.contention.begin_trace(&self.context);
            let retried = async { self.commit_open(Rerun::Replay, &mut Contender::default()).await };
            committed = Box::pin(retried).await.map(drop);
        }
        if let Err(error) = committed {
            // After an unknown outcome the flag stays set: a cancellation would claim a rollback.
            Box::pin(self.undo()).await;
            return Err(error);
        }
        // What the statement does next, such as building an index, can be cancelled.
        self.is_committing.store(false, Ordering::Relaxed);
        self.after_commit()
    }

    /// Does what must precede the first attempt to commit.
    pub(in crate::engine) async fn before_commit(&mut self) -> SqlResult<()> {
        self.check_age()?;
        if self.open.is_none() && self.block.pending_locks.iter().any(is_signal) {
            self.transaction().await?;
        }
        if !self.cursors.is_empty() {
            Box::pin(self.finish_cursors()).await?;
        }
        if self.has_unread_result() {
            self.forbid_replay(NoReplay::UnreadResult);
        }
        // Clearing an empty map would free the node that the next statement needs.
        if !self.portals.is_empty() {
            self.portals.clear();
        }
        self.copies.clear();
        let Some(open) = &mut self.open else { return Ok(()) };
        // What the commit itself writes is not refused.
        open.workspace.set_read_only(false);
        self.modes.begin.read_only = open.begin.read_only;
        open.check_share_gates();
        // The checks must see what was committed since the last statement.
        if open.locks_writes() && open.scope.has_checks() || open.is_refreshing {
            Box::pin(self.refresh()).await?;
        }
        // Sync commits without beginning a statement.
        self.follow_roles().await?;
        if self.has_deferred_triggers() {
            Box::pin(self.fire_deferred_triggers(None)).await?;
        }
        match self.context.temporary_schema {
            Some(schema) => Box::pin(self.run_on_commit_actions(schema)).await,
            None => Ok(()),
        }
    }

    /// Ends a transaction that is committed.
    pub(in crate::engine) fn after_commit(&mut self) -> SqlResult<()> {
        assert!(self.open.is_none(), "only a finished commit is acknowledged");
        self.count_ending(true);
        self.cursors.end_transaction(true);
        self.context_before = None;
        if self.context.settings.has_local() {
            Arc::make_mut(&mut self.context).end_local_settings()?;
        }
        self.count_transaction(true);
        self.become_idle();
        Ok(())
    }
}

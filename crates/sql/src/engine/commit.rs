//! Commits a transaction, and decides how it goes on after a conflict.
//!
//! | the refusal | next |
//! |---|---|
//! | meets a transaction that has lost a lock that its client has asked for | fail (R23a) |
//! | says nothing against what the transaction has done: a lock, an unrelated schema change, a check that can be repeated | redo its writes in a new transaction of the store |
//! | is a real conflict of an autocommit statement | run the statement again |
//! | is a real conflict of any other transaction | [replay](super::replay) its statements, and compare their results |

use std::sync::{Arc, Mutex};

use meridian_sql_executor::{SequenceState, Waiting};
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::store::CommitOptions;
use meridian_sql_transaction::CommitSettings;
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::session::TransactionStatus;
use meridian_sql_types::{Context, SqlError, SqlResult};
use meridian_types::LockWait;

use super::client::EngineSession;
use super::conflict::explained;
use super::conflict_queue::{Conflict, Contender};
use super::contended::{Phase, Recorder};
use super::notifications::{Lane, Listener};
use super::transaction::TransactionState;
use super::{Engine, lock};

/// How often a commit may be refused. With locks, it is rarely more than twice.
const REFUSALS: usize = 1_000;
/// The same for refusals that name no key, as after a takeover.
const DELAYS: usize = 100;
/// The same for a load that lost against no other transaction, but took too long to be checked.
const LOAD_DELAYS: usize = 4;
/// Transactions with more statements are not replayed.
const MAX_STEPS: usize = 1_000;

impl TransactionState {
    pub(super) fn can_run_again(&self) -> bool {
        self.is_replayable && self.steps.len() <= MAX_STEPS
    }

    fn can_redo(&self) -> bool {
        self.is_redoable && self.workspace.snapshot().is_some()
    }

    /// Whether a deferred constraint may be violated only because writes of an old snapshot were
    /// redone on a newer one.
    fn may_be_stale(&self, error: &SqlError) -> bool {
        self.is_redone && !self.is_read_committed && error.code.starts_with("23")
    }

    /// Whether a redone commit may pass where this one was refused. `newest`: the newest write of
    /// the keys that it has queued for.
    fn is_worth_redoing(&self, conflict: &Conflict, newest: u64) -> bool {
        let Some(key) = conflict.key.as_ref().filter(|_| self.can_redo()) else {
            return false;
        };
        let is_exempt =
            *key == keys::catalog_version() || self.is_derived_key(key) && conflict.usage.is_written;
        let written_at = conflict.written_at.unwrap_or(newest);
        is_exempt || conflict.usage.since.is_none_or(|since| written_at <= since)
    }
}

impl Contender {
    fn is_exhausted(&self, is_load: bool) -> bool {
        self.refusals >= REFUSALS || self.delays >= if is_load { LOAD_DELAYS } else { DELAYS }
    }
}

impl EngineSession {
    /// Commits the open transaction, if there is one. After a conflict it retries as long as the
    /// client cannot notice.
    pub(super) async fn commit_open(&mut self) -> SqlResult<()> {
        let (mut contender, is_block) = (Contender::default(), self.status == TransactionStatus::Open);
        self.contention.begin_trace(&self.context);
        loop {
            let error = match self.try_commit(is_block).await {
                Ok(None) => return Ok(()),
                Ok(Some(error)) => error,
                Err(error) if self.open.as_ref().is_some_and(|open| open.may_be_stale(&error)) => {
                    let what = "could not serialize access due to concurrent update";
                    SqlError::new(state::SERIALIZATION_FAILURE, what).hint("Run the transaction again.")
                }
                Err(error) => return Err(error),
            };
            let Err(error) = Box::pin(self.prepare_retry(error, &mut contender, is_block)).await else {
                continue;
            };
            let Some(open) = self
                .open
                .as_ref()
                .filter(|_| error.code == state::SERIALIZATION_FAILURE)
            else {
                return Err(error);
            };
            self.last_conflict = contender.into_last_conflict(open);
            return Err(explained(error, open, &self.context));
        }
    }

    /// Prepares the retry after a conflict, or returns the error for the client.
    async fn prepare_retry(
        &mut self,
        error: SqlError,
        contender: &mut Contender,
        is_block: bool,
    ) -> SqlResult<()> {
        let Some(open) = &mut self.open else {
            return Err(error);
        };
        let (engine, conflict) = (&self.engine, Conflict::within(&error, open).await?);
        let recorder = &self.contention;
        let is_load = open.steps.iter().any(|step| step.is_load);
        if contender.is_exhausted(is_load) || !open.can_redo() && !open.can_run_again() {
            return Err(error);
        }
        if !open.can_run_again() && !conflict.is_locked() && !open.is_worth_redoing(&conflict, 0) {
            contender.note(&conflict);
            return Err(error);
        }
        let began = recorder.begin_step();
        let newest = contender.wait(engine, open, &conflict, &self.context).await?;
        recorder.end_step(Phase::Queue, began);
        // The winner may have a timestamp in the future. Until then every run would lose.
        open.begin.min_start = open
            .begin
            .min_start
            .max(Some(newest).filter(|newest| *newest > 0));
        let is_worth_redoing = open.is_worth_redoing(&conflict, newest);
        if is_worth_redoing && engine.redo(open, recorder).await? {
            return Ok(());
        }
        let failure = loop {
            if !open.can_run_again() || contender.is_exhausted(is_load) {
                break error;
            }
            let began = recorder.retries();
            let replayed = engine.replay(open, &self.sequences).await;
            recorder.end_step(Phase::Replay, began);
            match replayed {
                Ok(Some(again)) => {
                    // Deletes the rows of bulk loads, unless the next run has them now.
                    std::mem::replace(open, again).txn.rollback().await;
                    return Ok(());
                }
                Ok(None) => {
                    break error.hint(
                        "Run the transaction again. The server could not do so, because a result that \
                         it has sent would be different now.",
                    );
                }
                Err(failed) if failed.code == state::SERIALIZATION_FAILURE => contender.delays += 1,
                // Running it again would give the client this error.
                Err(failed) if failed.code.starts_with("23") && (!is_block || open.is_read_committed) => {
                    break failed;
                }
                Err(failed) if failed.code == state::DEADLOCK_DETECTED && open.is_read_committed => {
                    break failed;
                }
                Err(failed) => {
                    break error.hint(format!(
                        "Run the transaction again. The server has tried to, and could not finish: {failed}"
                    ));
                }
            }
        };
        // Only the store knows whether the holder of the lock has changed what matters here.
        match conflict.is_locked()
            && !is_worth_redoing
            && open.can_redo()
            && engine.redo(open, recorder).await?
        {
            true => Ok(()),
            false => Err(failure),
        }
    }

    /// Commits an autocommit statement whose result the client has not seen. Returns `false` after
    /// a conflict: the statement must then run again, in the transaction that is open now.
    pub(super) async fn commit_statement(
        &mut self,
        contender: &mut Contender,
        is_load: bool,
    ) -> SqlResult<bool> {
        let context = self.context.clone();
        self.apply_requested_settings()?;
        self.before_commit().await?;
        self.contention.executed(&context);
        let Some(error) = self.try_commit(false).await? else {
            return self.after_commit().map(|()| true);
        };
        let Some(open) = &mut self.open else {
            return Err(error);
        };
        if contender.is_exhausted(is_load) {
            return Err(explained(error, open, &self.context));
        }
        let conflict = Conflict::within(&error, open).await?;
        let began = self.contention.begin_step();
        let newest = match contender.wait(&self.engine, open, &conflict, &context).await {
            Err(error) if error.code == state::LOCK_NOT_AVAILABLE => return Err(error),
            Ok(newest) => newest,
            // A deadlock. The client knows of none of its locks, so they can be released.
            Err(_) => {
                open.release_locks().await;
                0
            }
        };
        self.contention.end_step(Phase::Queue, began);
        self.contention.reruns();
        open.scope.held.note_outdated(newest);
        let again = self.engine.reopen(open).await?;
        if let Some(before) = open.sequences_before.get() {
            lock(&self.sequences).clone_from(before);
        }
        std::mem::replace(open, again).txn.rollback().await;
        self.context = context;
        Ok(false)
    }

    /// Makes one attempt to commit, and returns its conflict. After a success no transaction is
    /// open.
    async fn try_commit(&mut self, is_block: bool) -> SqlResult<Option<SqlError>> {
        // A replay queues them again. Their writes stay out of the attempt, which a redo undoes.
        if self.has_deferred_triggers() {
            Box::pin(self.fire_deferred_triggers(None)).await?;
        }
        self.check_locks().await?;
        let Some(open) = &mut self.open else {
            return Ok(None);
        };
        let began = self.contention.begin_step();
        open.savepoints.clear();
        let _shown = super::presence::show_commit(&open.workspace, &self.context);
        let waiting = Waiting::of(&self.context);
        open.workspace.begin_commit(CommitSettings {
            catalog: Some(open.before.clone()),
            session: open.scope.held.session(),
            is_patient: waiting.wait == LockWait::Patiently,
            lock_timeout_ms: waiting.timeout_ms,
            is_committing: Some(self.is_committing.clone()),
        });
        let lane = self
            .engine
            .prepare_commit(open, &self.context, &self.sequences, is_block)
            .await?;
        let new = || Listener::new(self.engine.hub.clone(), &self.context);
        open.prepare_listening(&mut self.listener, new).await?;
        let roles = open.written_roles(&self.context).await?;
        // The writes may be wrong if some function has dropped the error of an interruption.
        interrupt::repeat_failure()?;
        let committed = {
            let _wait = self.context.backend.show_wait(WaitEvent::Commit);
            super::audit::recorded(&self.context, &open.changes, open.txn.commit()).await
        };
        match committed {
            Ok(()) => self.engine.queue.release(lane),
            Err(error) if error.code == state::SERIALIZATION_FAILURE => {
                self.engine.queue.release(lane);
                self.contention.end_step(Phase::Refused, began);
                Box::pin(self.contention.refused(&error, open, &self.context)).await;
                // The winner may have passed a lock that an owner has just lost.
                open.scope.held.confirm().await?;
                return Ok(Some(error));
            }
            Err(error) => {
                // It may be committed, so it must not be rolled back.
                if let Some(open) = self.take_ended() {
                    open.release_locks().await;
                }
                return Err(error);
            }
        }
        let announcement = self.open.as_ref().and_then(|open| self.announcement(open));
        if let Some(open) = self.take_ended() {
            self.contention.committed(&open, &self.context, began);
            self.commit_listening(&open);
            open.release_locks().await;
            let has_samples = open.statistics.count_committed(&open.scope);
            if has_samples {
                Box::pin(open.statistics.publish(&open.scope, &open.catalog)).await;
            }
            if open.changes_schema() {
                Box::pin(self.engine.adopt_catalog(open)).await;
            }
        }
        if let Some(stored) = roles {
            Box::pin(self.adopt_roles(stored)).await;
        }
        if let Some(announcement) = announcement {
            Box::pin(self.announce(announcement)).await;
        }
        Ok(None)
    }
}

impl Engine {
    /// Replaces the store's transaction by one with the same writes and a newer snapshot. Returns
    /// `false` if only a replay can go on.
    async fn redo(&self, open: &mut TransactionState, recorder: &Recorder) -> SqlResult<bool> {
        let began = recorder.retries();
        let is_redone = self.rebase(open).await;
        recorder.end_step(Phase::Redo, began);
        is_redone
    }

    async fn rebase(&self, open: &mut TransactionState) -> SqlResult<bool> {
        let locked = open.locks.all();
        if !open.workspace.rebase(open.begin.min_start).await? {
            return Ok(false);
        }
        let latest = self
            .load_catalog(&open.workspace.committed(), &open.before)
            .await?;
        // A serializable transaction has read the rows under the old storage id of such a table.
        let has_moved = |table: &Table| {
            open.scope.locks.has_read(table.storage)
                && latest
                    .table(table.oid)
                    .is_none_or(|now| now.storage != table.storage)
        };
        if open.begin.serializable && open.before.tables().any(has_moved) {
            open.is_redoable = false;
            return Ok(false);
        }
        (open.locked, open.is_redone) = (locked, true);
        if !open.changes_schema() || open.follow_catalog(latest).await? {
            return Ok(true);
        }
        // Its next commit would overwrite the other change.
        open.is_redoable = false;
        Ok(false)
    }

    /// The last checks and writes of a transaction. Returns the lane of its notifications.
    async fn prepare_commit(
        &self,
        open: &TransactionState,
        context: &Arc<Context>,
        sequences: &Arc<Mutex<SequenceState>>,
        is_block: bool,
    ) -> SqlResult<Option<Lane>> {
        self.check_deferred(open, None, context, sequences).await?;
        if context.temporary_schema.is_some() {
            Box::pin(open.delete_rows_on_commit()).await?;
        }
        if open.needs_commit_locks() {
            Box::pin(open.take_commit_locks(context)).await?;
        }
        open.enforce_locks(is_block).await?;
        open.write_catalog_version().await?;
        if !open.changes.is_empty() {
            Box::pin(open.check_removals(context)).await?;
        }
        let pending = &open.scope.pending_sequences;
        pending.publish(&*open.txn, &open.before, &open.catalog).await?;
        let lane = self.write_notifications(open).await?;
        if open.workspace.write_totals().0 == 0 {
            return Ok(None);
        }
        if open.needs_write_locks(context) {
            Box::pin(open.take_write_locks(context)).await?;
        }
        open.locks.check(&*open.txn, &open.locked).await?;
        if let Some(validation) = open.txn.validation() {
            let mut additions = lock(&open.scope.additions).clone();
            additions.retain(|added| !open.scope.locks.has_row(&added.key.0) && !open.changes_schema());
            validation.set_commit_options(CommitOptions {
                // The client knows the token, so only the store can retry.
                fails_if_locked: open.is_redoable || !open.takes_locks,
                addition_reads: open.workspace.independent(&mut additions),
                additions,
                ..open.scope.held.commit_options()
            });
        }
        Ok(lane)
    }

    /// Lets the whole process use the catalog that a transaction has committed.
    async fn adopt_catalog(&self, mut open: TransactionState) {
        Arc::make_mut(&mut open.catalog).commit_labels();
        self.learn(&open.catalog);
        let pending = &open.scope.pending_sequences;
        pending
            .settle(&self.sequences, &*self.store, &open.before, &open.catalog)
            .await;
    }
}

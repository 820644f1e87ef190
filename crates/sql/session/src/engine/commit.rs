//! Commits a transaction: the last checks and writes, the submission, and what follows a success.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_sql_executor::Waiting;
use meridian_sql_ir::catalog::{Catalog, Object, keys};
use meridian_sql_ir::store::CommitOptions;
use meridian_sql_jobs::Kind;
use meridian_sql_transaction::retry::{Next, Rerun};
use meridian_sql_transaction::{CommitSettings, Submission};
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::progress::Shown;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult, interrupt};
use meridian_types::LockWait;

use super::Engine;
use super::client::EngineSession;
use super::conflict_queue::Contender;
use super::contention_stats::Phase;
use super::locks::partitions_marker;
use super::notifications::{Lane, Listener};
use super::transaction::{Redo, TransactionState, no_transaction};

/// How a commit ends, unless it fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Committed {
    Yes,
    /// The statement must run again, in the transaction that is open now.
    MustRestart,
}

/// A commit whose last checks and writes are made.
pub(super) struct Attempt {
    pub(super) submission: Submission,
    /// It takes the locks of its schema changes only after a refusal.
    is_cautious: bool,
    /// It changes the catalog, but only temporary objects.
    is_temporary: bool,
    lane: Option<Lane>,
    /// The record of the roles, if the transaction has changed them.
    roles: Option<Bytes>,
    began: Option<i64>,
    _shown: Option<Shown>,
}

impl EngineSession {
    /// Commits the open transaction, and retries as long as the client cannot notice.
    pub(super) async fn commit_open(
        &mut self,
        rerun: Rerun,
        contender: &mut Contender,
    ) -> SqlResult<Committed> {
        if self.may_have_deferred_duplicates() {
            Box::pin(self.await_deferred_duplicates(None)).await?;
        }
        let mut attempt = None;
        while let Some(refused) = self.try_commit(&mut attempt).await? {
            match Box::pin(self.prepare_retry(refused, &mut attempt, rerun, contender)).await {
                Ok(Next::Rerun(Rerun::Restart)) => return Ok(Committed::MustRestart),
                Ok(_) => {}
                Err(error) => return Err(self.give_up(error, contender)),
            }
        }
        Ok(Committed::Yes)
    }

    /// Commits an autocommit statement whose result the client has not seen.
    pub(super) async fn commit_statement(&mut self, contender: &mut Contender) -> SqlResult<Committed> {
        let context = self.context.clone();
        self.apply_requested_settings()?;
        if !self.has_deferred_triggers() {
            self.before_commit().await?;
        } else if Box::pin(self.restarts_before_commit(contender)).await? {
            self.context = context;
            return Ok(Committed::MustRestart);
        }
        if let Some(open) = self.open.as_ref().filter(|open| !open.changes_schema()) {
            open.give_way();
            open.scope.held.give_way_to_commit();
        }
        self.contention.executed(&context);
        let committed = self.commit_open(Rerun::Restart, contender).await?;
        match committed {
            Committed::Yes => self.after_commit()?,
            Committed::MustRestart => self.context = context,
        }
        Ok(committed)
    }

    /// Sends the attempt in `kept`, or a new one. If it is refused, it stays there, and the error
    /// is returned. After a success no transaction is open.
    async fn try_commit(&mut self, kept: &mut Option<Attempt>) -> SqlResult<Option<SqlError>> {
        let attempt = match kept.take() {
            Some(attempt) => Ok(attempt),
            None => self.begin_attempt().await,
        };
        let Some(open) = &self.open else {
            return attempt.and(Err(no_transaction()));
        };
        let mut attempt = match attempt {
            // A deferred constraint may be violated only because old writes are on a new snapshot.
            Err(error)
                if error.code.starts_with("23") && open.redo == Redo::Done && !open.is_read_committed() =>
            {
                return Ok(Some(Refusal::Outdated.error()));
            }
            Err(error)
                if open.needs_refit()
                    && error.refusal() == Some(&Refusal::Outdated)
                    && open.is_redoable() =>
            {
                return Ok(Some(error));
            }
            attempt => attempt?,
        };
        assert!(!open.is_refreshing, "the catalog of a commit fits its snapshot");
        let committed = {
            let _wait = self.context.backend.show_wait(WaitEvent::Commit);
            let sent = attempt.submission.send(&open.workspace);
            super::audit::recorded(&self.context, &open.changes, sent).await
        };
        match committed {
            Ok(()) => {
                self.finish_commit(attempt).await;
                Ok(None)
            }
            Err(error) if error.is_refusal() => {
                if std::mem::take(&mut attempt.is_cautious) {
                    Box::pin(open.take_commit_locks(&self.context)).await?;
                    let held = &open.scope.held;
                    let locker = held.commit_options().locker;
                    attempt.submission.end_caution(locker, held.stops_writers());
                }
                *kept = Some(attempt);
                Ok(Some(error))
            }
            // A commit waits for locks before it is sent. The cycle may also pass through the locks
            // from earlier conflicts, so all are released before the retry.
            Err(error)
                if error.code == state::DEADLOCK_DETECTED
                    && !open.locks_writes()
                    && !open.has_requested_locks() =>
            {
                open.release_locks().await;
                *kept = Some(attempt);
                Ok(Some(Refusal::LocksUnavailable.error()))
            }
            Err(error) => {
                self.locks.note_doubtful_commit();
                // It may be committed, so it must not be rolled back.
                if let Some(open) = self.take_ended() {
                    open.release_locks().await;
                }
                Err(error)
            }
        }
    }

    async fn begin_attempt(&mut self) -> SqlResult<Attempt> {
        let is_block = self.block.is_explicit();
        // A replay queues them again. Their writes stay out of the attempt, which a redo undoes.
        if self.has_deferred_triggers() {
            Box::pin(self.fire_deferred_triggers(None)).await?;
        }
        self.check_locks().await?;
        let open = self.open.as_mut().ok_or_else(no_transaction)?;
        let began = self.contention.begin_step();
        open.savepoints.clear();
        let mut is_temporary = false;
        if open.catalog.version != open.before.version {
            Box::pin(open.choose_catalog_version()).await?;
            is_temporary = Box::pin(open.is_temporary_change()).await?;
        }
        if open.changes_publications() {
            Box::pin(open.lock_published_tables(&self.context)).await?;
        }
        let _shown = super::presence::show_commit(&open.workspace, &self.context);
        let is_cautious = open.needs_commit_locks()
            && open.changes_schema()
            && Box::pin(open.may_commit_cautiously()).await?;
        let waiting = Waiting::of(&self.context);
        open.workspace.begin_commit(CommitSettings {
            catalog: Some(open.before.clone()),
            session: open.scope.held.session(),
            bulk_locker: open.scope.held.promised_bulk_locker(),
            is_cautious,
            touches_fences: open.changes_publications(),
            is_patient: waiting.wait == LockWait::Patiently,
            lock_timeout_ms: waiting.timeout_ms,
            is_committing: Some(self.is_committing.clone()),
            ..CommitSettings::default()
        });
        let lane = self
            .engine
            .prepare_commit(open, &self.context, is_block, is_cautious, is_temporary)
            .await?;
        let new = || Listener::new(self.engine.hub.clone(), &self.context);
        open.prepare_listening(&mut self.listener, new).await?;
        let roles = open.written_roles(&self.context).await?;
        // The writes may be wrong if some function has dropped the error of an interruption.
        interrupt::repeat_failure()?;
        Ok(Attempt {
            submission: Submission::default(),
            is_cautious,
            is_temporary,
            lane,
            roles,
            began,
            _shown,
        })
    }

    /// Ends a refused attempt that is not sent again.
    pub(super) async fn withdraw(&mut self, attempt: Attempt, refusal: &Refusal) -> SqlResult<()> {
        let open = self.open.as_ref().ok_or_else(no_transaction)?;
        attempt.submission.withdraw().await;
        self.engine.queue.release(attempt.lane);
        self.contention.end_step(Phase::Refused, attempt.began);
        self.contention.refused(refusal, open, &self.context).await;
        // The winner may have passed a lock that an owner has just lost.
        open.scope.held.confirm().await
    }

    /// The transaction is committed, so nothing here may fail.
    async fn finish_commit(&mut self, attempt: Attempt) {
        self.engine.queue.release(attempt.lane);
        let announcement = self.open.as_ref().and_then(|open| self.announcement(open));
        // By reference, so that the future holds the state only once.
        if let Some(open) = &mut self.take_ended() {
            if attempt.is_temporary {
                self.engine.monitor.hand_over(&open.before, &open.catalog);
            }
            self.contention.committed(open, &self.context, attempt.began);
            self.commit_listening(open);
            if open.changes_subscriptions {
                let supervisor = self.engine.monitor.jobs.of_node(Kind::Subscriptions);
                supervisor.run_within(Duration::ZERO);
            }
            open.release_locks().await;
            let has_samples = open
                .statistics
                .count_committed(&open.scope, &open.before, &open.catalog);
            if has_samples {
                Box::pin(open.statistics.publish(&open.scope, &open.catalog)).await;
            }
            if open.changes_schema() {
                Box::pin(self.engine.adopt_catalog(open)).await;
            }
        }
        if let Some(stored) = attempt.roles {
            Box::pin(self.adopt_roles(stored)).await;
        }
        if let Some(announcement) = announcement {
            Box::pin(self.announce(announcement)).await;
        }
    }
}

impl TransactionState {
    /// The keys of the catalog that the commit of a serializable writer checks.
    fn read_definitions(&self, is_block: bool) -> Vec<Bytes> {
        if !is_block || !self.is_redoable() || self.workspace.snapshot().is_none() {
            // Nothing records which system tables it has used.
            return match self.workspace.has_catalog_guard() {
                true => vec![keys::catalog_guard()],
                false => vec![keys::catalog_version()],
            };
        }
        // A redo would pass all other changes. TRUNCATE and DROP write none of the rows that it
        // has read.
        let used = self.used_objects(&self.before).into_iter();
        let oids = BTreeSet::from_iter(used.flat_map(|object| [object.oid(), object.schema()]));
        oids.into_iter().map(keys::descriptor).collect()
    }

    /// Has the commit of a serializable writer check that the tables that it has read still have
    /// their partitions. No range that it has read covers the rows of a new one (R36a).
    fn check_read_partitions(&self) {
        let read = self.scope.locks.read_objects().into_iter();
        let tables = read.filter_map(|storage| self.shared_table(storage));
        for table in tables.filter(|table| table.is_partitioned()) {
            self.workspace
                .check_key_since(partitions_marker(table), self.workspace.first_snapshot());
        }
    }

    /// The tables, views and routines of a committed catalog that it has read.
    pub(super) fn used_objects<'c>(&self, catalog: &'c Catalog) -> Vec<&'c Arc<Object>> {
        let read = self.scope.locks.read_objects().into_iter();
        let oids = read.map(|number| self.shared_table(number).map_or(Oid(number), |table| table.oid));
        oids.filter_map(|oid| catalog.object(oid)).collect()
    }
}

impl Engine {
    /// The last checks and writes of a transaction. Returns the lane of its notifications.
    async fn prepare_commit(
        &self,
        open: &TransactionState,
        context: &Arc<Context>,
        is_block: bool,
        is_cautious: bool,
        is_temporary: bool,
    ) -> SqlResult<Option<Lane>> {
        if open.needs_refit() {
            Box::pin(self.refit(open, context)).await?;
        }
        self.check_deferred(open, None, context).await?;
        if context.temporary_schema.is_some() {
            Box::pin(open.delete_rows_on_commit()).await?;
        }
        if !is_cautious && open.needs_commit_locks() {
            Box::pin(open.take_commit_locks(context)).await?;
        }
        let held = &open.scope.held;
        if held.stops_writers() {
            open.workspace.note_stopped_writers(held.locks_table());
        }
        open.enforce_locks(is_block, context).await?;
        if open.catalog.version != open.before.version {
            Box::pin(open.publish_catalog(is_temporary)).await?;
        }
        if !open.changes.is_empty() {
            Box::pin(open.check_removals(context)).await?;
        }
        let pending = &open.scope.pending_sequences;
        pending.publish(&*open.txn, &open.before, &open.catalog).await?;
        let lane = self.write_notifications(open).await?;
        if open.workspace.write_totals().0 == 0 {
            return Ok(None);
        }
        if open.begin.serializable && !open.begin.read_only {
            for key in open.read_definitions(is_block) {
                open.txn.check_at_commit(key).await?;
            }
            open.check_read_partitions();
        }
        if open.changes_publications() {
            Box::pin(open.fence_published_tables()).await?;
        }
        open.locks.check(&*open.txn, &open.locked).await?;
        if let Some(validation) = open.txn.validation() {
            let mut additions = open.scope.additions.lock().clone();
            additions.retain(|added| !open.scope.locks.has_row(&added.key.0) && !open.changes_schema());
            let addition_reads = open.workspace.independent(&mut additions);
            let waits_in_store = !additions.is_empty()
                && open.workspace.has_token()
                && open.takes_locks()
                && Box::pin(open.protect_additions(context)).await?;
            validation.set_commit_options(CommitOptions {
                fails_if_locked: !waits_in_store,
                addition_reads,
                additions,
                ..open.scope.held.commit_options()
            });
        }
        Ok(lane)
    }

    /// Lets the whole process use the catalog that a transaction has committed.
    async fn adopt_catalog(&self, open: &mut TransactionState) {
        Arc::make_mut(&mut open.catalog).commit_labels();
        self.learn(&open.catalog);
        let pending = &open.scope.pending_sequences;
        pending
            .settle(&self.sequences, &*self.store, &open.before, &open.catalog)
            .await;
    }
}

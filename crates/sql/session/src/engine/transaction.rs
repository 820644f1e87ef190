//! The state of an open transaction.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use meridian_sql_executor::{
    ConstraintModes, Effects, ExecutionContext, HeldLocks, Locking, SequenceState, SessionLock, SessionLocks,
    SessionScope, TransactionScope,
};
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_transaction::Workspace;
use meridian_sql_types::memory::Budget;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use parking_lot::Mutex;

use super::Engine;
use super::block::Savepoint;
use super::compatible::Refined;
use super::contention_stats::Origins;
use super::cursor::Cursors;
use super::discards::Discardable;
use super::examined::Examined;
use super::newest_privileges::Followed;
use super::plans::StoredDefinitions;
use super::replay::ReplayLog;
use super::routines::RoutineRuntime;
use super::statistics::TransactionStatistics;

/// The concurrency control of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Concurrency {
    /// One snapshot and no locks, as in DSQL.
    Lockless,
    /// One snapshot, and locks on request or after a conflict, if the cluster has them.
    Optimistic,
    /// A snapshot for each statement. An autocommit statement does not lock what it writes.
    ReadCommitted { locks_writes: bool },
}

/// Whether another transaction of the store may commit the writes of the statements.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Redo {
    Allowed,
    /// The store's transaction already is another one.
    Done,
    /// The client expects the conflicts of DSQL.
    Forbidden,
}

pub(super) fn no_transaction() -> SqlError {
    SqlError::internal("no transaction")
}

/// An open transaction.
pub(super) struct TransactionState {
    pub(super) txn: Arc<dyn Transaction>,
    /// The same, for its snapshots, savepoints and bulk loads.
    pub(super) workspace: Arc<Workspace>,
    pub(super) begin: Begin,
    /// The memory budget of its session.
    budget: Arc<Budget>,
    pub(super) catalog: Arc<Catalog>,
    /// The committed catalog of its snapshot. It may [lack](super::lagging) temporary objects.
    pub(super) before: Arc<Catalog>,
    pub(super) followed: Followed,
    /// What its statements share: locks, deferred checks, written tables.
    pub(super) scope: Arc<TransactionScope>,
    pub(super) statistics: Arc<TransactionStatistics>,
    pub(super) host: Arc<RoutineRuntime>,
    /// The scope of its first statement, which the later ones share.
    pub(super) session: OnceLock<Arc<SessionScope>>,
    /// What `currval()` and `lastval()` return: its session's values, or a copy during a replay.
    pub(super) sequences: Arc<Mutex<SequenceState>>,
    /// For a transaction block that drops or empties tables.
    pub(super) discardable: Option<Arc<Discardable>>,
    /// The changes that are known to discard no rows.
    pub(super) without_discards: Examined,
    pub(super) log: ReplayLog,
    /// What the deferred triggers of its commit have done, for all its runs.
    pub(super) trigger_effects: Option<Box<Effects>>,
    /// The deferred triggers of its autocommit statement have awaited the removers of obstacles.
    pub(super) has_awaited_in_triggers: bool,
    /// Which of its statements has done what.
    pub(super) origins: Mutex<Origins>,
    pub(super) redo: Redo,
    pub(super) refined: Refined,
    /// Its changed objects whose descriptors may have taken up the changes of others.
    pub(super) merged_objects: BTreeSet<Oid>,
    pub(super) concurrency: Concurrency,
    /// It has left a snapshot without reaching the next, because a statement was cancelled.
    pub(super) is_refreshing: bool,
    /// Its snapshot was taken after the running statement began.
    pub(super) has_fresh_snapshot: bool,
    /// It is that of the worker of a subscription.
    pub(super) is_subscriber: bool,
    /// Whether its commit must wake the job `subscriptions`.
    pub(super) changes_subscriptions: bool,
    pub(super) savepoints: Vec<Savepoint>,
    /// Its changes of the schema and of privileges, for the audit log.
    pub(super) changes: Vec<String>,
    /// Temporary tables that are dropped at its end.
    pub(super) dropped_on_commit: Vec<Oid>,
    /// The advisory locks of the session.
    pub(super) locks: Arc<SessionLocks>,
    /// Those that it held when the snapshot was taken.
    pub(super) locked: Vec<SessionLock>,
}

impl TransactionState {
    pub(super) fn set_constraint_modes(&self, modes: &ConstraintModes) {
        self.scope.constraints.lock().clone_from(modes);
    }

    /// Whether it has changed the catalog.
    pub(super) fn changes_schema(&self) -> bool {
        !Arc::ptr_eq(&self.before, &self.catalog)
    }

    /// The snapshot with which its statements compare what they lock.
    pub(super) fn locking_snapshot(&self) -> Option<u64> {
        self.workspace.snapshot().filter(|_| self.takes_locks())
    }

    pub(super) fn takes_locks(&self) -> bool {
        self.concurrency != Concurrency::Lockless
    }

    pub(super) fn is_read_committed(&self) -> bool {
        matches!(self.concurrency, Concurrency::ReadCommitted { .. })
    }

    pub(super) fn locks_writes(&self) -> bool {
        self.concurrency == Concurrency::ReadCommitted { locks_writes: true }
    }

    pub(super) fn is_redoable(&self) -> bool {
        self.redo != Redo::Forbidden
    }
}

impl Engine {
    /// Begins a transaction of the engine's own.
    pub(super) async fn open(&self, begin: Begin) -> SqlResult<TransactionState> {
        let session = meridian_sql_types::random::identifier().max(1);
        let locks = Arc::new(SessionLocks::new(
            self.store.clone(),
            self.claimant.clone(),
            session,
            self.releases.clone(),
        ));
        let held = Arc::new(locks.new_holder());
        let budget = self.budget.clone();
        let mut open = self
            .open_for(begin, &locks, held, budget, Arc::default(), Vec::new())
            .await?;
        open.catch_up().await?;
        Ok(open)
    }

    /// Reads keys in a snapshot of its own.
    pub(super) async fn read_in(&self, begin: Begin, wanted: Vec<Bytes>) -> SqlResult<Vec<Option<Bytes>>> {
        let reader = self.transactions.begin(begin, Vec::new()).await?;
        let found = reader.get(wanted, false).await;
        reader.rollback().await;
        found
    }

    /// Restarts a transaction, with its locks, in a snapshot that shows what it has locked.
    pub(super) async fn reopen(&self, old: &TransactionState) -> SqlResult<TransactionState> {
        let held = old.scope.held.clone();
        let begin = Begin {
            min_start: old.begin.min_start.max(held.take_outdated()),
            backs_off: false,
            ..old.begin
        };
        let expected = old.workspace.read_keys();
        let mut open = self
            .open_for(
                begin,
                &old.locks,
                held,
                old.budget.clone(),
                old.host.cursors.clone(),
                expected,
            )
            .await?;
        open.catch_up().await?;
        open.concurrency = old.concurrency;
        open.sequences = old.sequences.clone();
        open.trigger_effects.clone_from(&old.trigger_effects);
        if !open.takes_locks() {
            open.limit();
        }
        open.scope.held.prepare_commit(&*open.txn);
        Ok(open)
    }

    /// Begins a transaction of a session, which has these advisory locks. `expected`: the keys that
    /// it will probably read. Its catalog may [lag](super::lagging).
    pub(super) async fn open_for(
        &self,
        begin: Begin,
        locks: &Arc<SessionLocks>,
        held: Arc<HeldLocks>,
        budget: Arc<Budget>,
        cursors: Arc<Cursors>,
        expected: Vec<Bytes>,
    ) -> SqlResult<TransactionState> {
        let locked = locks.all();
        // By the time that the snapshot is read, the process may know a later catalog.
        let earlier = self.known_catalog();
        let workspace = self
            .transactions
            .begin_within(budget.clone(), begin, expected)
            .await?;
        let (catalog, lags) = match workspace.has_catalog(&earlier) {
            true => (earlier, false),
            false => Box::pin(self.sufficient_catalog(&workspace, &earlier)).await?,
        };
        let statistics = Arc::new(TransactionStatistics::new(
            self.statistics.clone(),
            begin.serializable,
        ));
        let host = RoutineRuntime::new(
            workspace.clone(),
            statistics.clone(),
            self.numbers.clone(),
            cursors,
            &catalog,
        );
        if lags {
            host.lag.begin(self, &catalog);
        }
        Ok(TransactionState {
            txn: workspace.clone(),
            workspace,
            begin,
            before: catalog.clone(),
            followed: Followed::new(self),
            catalog,
            scope: Arc::new(TransactionScope::new(held)),
            statistics,
            host: Arc::new(host),
            session: OnceLock::new(),
            sequences: Arc::default(),
            discardable: None,
            without_discards: Examined::default(),
            trigger_effects: None,
            has_awaited_in_triggers: false,
            log: ReplayLog::new(self.memory_in(&budget).hold()),
            budget,
            origins: Mutex::default(),
            redo: Redo::Allowed,
            refined: Refined::default(),
            merged_objects: BTreeSet::new(),
            concurrency: Concurrency::Optimistic,
            is_refreshing: false,
            has_fresh_snapshot: begin.at.is_none(),
            is_subscriber: false,
            changes_subscriptions: false,
            savepoints: Vec::new(),
            changes: Vec::new(),
            dropped_on_commit: Vec::new(),
            locks: locks.clone(),
            locked,
        })
    }

    fn session_scope(&self, open: &TransactionState, state: &Arc<Mutex<SequenceState>>) -> Arc<SessionScope> {
        let new = || {
            Arc::new(SessionScope {
                engine: self.scope.clone(),
                sequence_state: state.clone(),
                locks: open.locks.clone(),
                definitions: &StoredDefinitions,
                routines: open.host.clone(),
            })
        };
        let first = open.session.get_or_init(new);
        // A replay runs with a copy of the session's sequence values.
        match Arc::ptr_eq(&first.sequence_state, state) {
            true => first.clone(),
            false => new(),
        }
    }

    /// The executor's state for one statement. `earlier`: what an earlier run of it has done.
    pub(super) fn new_run(
        &self,
        open: &TransactionState,
        state: &Arc<Mutex<SequenceState>>,
        earlier: Effects,
    ) -> ExecutionContext {
        open.scope.held.end_offer();
        self.further_run(open, state, earlier)
    }

    /// The same while another statement runs, which goes on offering its locks.
    pub(super) fn further_run(
        &self,
        open: &TransactionState,
        state: &Arc<Mutex<SequenceState>>,
        earlier: Effects,
    ) -> ExecutionContext {
        open.log.sequences_before.get_or_init(|| state.lock().clone());
        open.show_catalogs();
        let mut run = ExecutionContext::new(
            open.txn.clone(),
            self.session_scope(open, state),
            open.scope.clone(),
            self.memory_in(&open.budget),
            earlier,
        );
        run.is_subscriber = open.is_subscriber;
        run.locking = Locking {
            snapshot: open.locking_snapshot(),
            since: open.workspace.snapshot().unwrap_or_default(),
            is_fresh: open.has_fresh_snapshot,
            is_read_committed: open.is_read_committed(),
            locks_writes: open.locks_writes(),
            packs_beyond: open.packs_beyond(),
            notes_changed_rows: match open.concurrency {
                Concurrency::Lockless => false,
                Concurrency::Optimistic => !self.hot_rows.is_empty(),
                Concurrency::ReadCommitted { locks_writes } => !locks_writes,
            },
            has_new_parents: open.changes_schema() && open.host.has_new_parents(&open.before, &open.catalog),
        };
        run.committed = open.changes_schema().then(|| open.before.clone());
        run.is_read_only = open.begin.read_only;
        run.is_in_subtransaction = !open.savepoints.is_empty();
        run
    }

    /// The executor's state for work that the engine adds to the statements of a transaction.
    pub(super) fn own_run(&self, open: &TransactionState) -> ExecutionContext {
        self.new_run(open, &open.sequences, Effects::default())
    }

    /// Runs the deferred checks: those that these modes no longer defer, or at the commit all.
    pub(super) async fn check_deferred(
        &self,
        open: &TransactionState,
        modes: Option<&ConstraintModes>,
        context: &Arc<Context>,
    ) -> SqlResult<()> {
        if !open.scope.has_checks() {
            return Ok(());
        }
        let env = Arc::new(Env::new(context.clone(), open.catalog.clone()));
        let mut run = self.own_run(open);
        // The commit follows immediately, and validates what they read.
        run.locking.locks_writes &= modes.is_some();
        Box::pin(run.check_deferred(modes, !open.savepoints.is_empty(), &env)).await?;
        Box::pin(run.lock_writes(&env, None, |storage| open.is_open_to_others(storage))).await
    }
}

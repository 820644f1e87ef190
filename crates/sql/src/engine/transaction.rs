//! The state of an open transaction.

use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use meridian_sql_executor::{
    ConstraintModes, Effects, HeldLocks, Locking, Run, SequenceState, SessionLock, SessionLocks,
    SessionScope, TransactionScope,
};
use meridian_sql_ir::catalog::{self, Catalog};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_transaction::Workspace;
use meridian_sql_types::memory::Budget;
use meridian_sql_types::{Context, Oid, SqlResult};

use super::block::Savepoint;
use super::contended::Origins;
use super::discards::Discardable;
use super::loaded::Loaded;
use super::newest_privileges::Followed;
use super::plans::StoredDefinitions;
use super::replay::Step;
use super::retained::StepMemory;
use super::routines::Host;
use super::statistics::TransactionStatistics;
use super::{Engine, lock};

/// An open transaction.
pub(super) struct TransactionState {
    pub(super) txn: Arc<dyn Transaction>,
    /// The same, for its snapshots, savepoints and bulk loads.
    pub(super) workspace: Arc<Workspace>,
    pub(super) begin: Begin,
    /// That of its session.
    budget: Arc<Budget>,
    pub(super) catalog: Arc<Catalog>,
    /// The committed catalog of its snapshot.
    pub(super) before: Arc<Catalog>,
    pub(super) followed: Followed,
    /// The OIDs for new objects, which the transactions of the process share.
    pub(super) numbers: Arc<meridian_sql_ddl::Numbers>,
    /// What its statements share: locks, deferred checks, written tables.
    pub(super) scope: Arc<TransactionScope>,
    pub(super) statistics: Arc<TransactionStatistics>,
    pub(super) host: Arc<Host>,
    /// For a transaction block that drops or empties tables.
    pub(super) discardable: Option<Arc<Discardable>>,
    pub(super) steps: Vec<Step>,
    pub(super) step_memory: StepMemory,
    /// Which of its statements has done what.
    pub(super) origins: Mutex<Origins>,
    /// What COPY has loaded between these steps.
    pub(super) loaded: Vec<Loaded>,
    /// Whether the steps are everything that has happened.
    pub(super) is_replayable: bool,
    /// Whether another transaction of the store may commit its writes. Not so if the client knows
    /// its token, or expects the conflicts of DSQL.
    pub(super) is_redoable: bool,
    /// Whether the store's transaction is not the one in which its statements ran.
    pub(super) is_redone: bool,
    /// It takes locks at the owners, if the cluster has them.
    pub(super) takes_locks: bool,
    /// Its statements take their own snapshots.
    pub(super) is_read_committed: bool,
    /// It has left a snapshot without reaching the next, because a statement was cancelled.
    pub(super) is_refreshing: bool,
    /// Its statements lock what they write.
    pub(super) locks_writes: bool,
    /// It is that of the worker of a subscription.
    pub(super) is_subscriber: bool,
    pub(super) savepoints: Vec<Savepoint>,
    /// Its changes of the schema and of privileges, for the audit log.
    pub(super) changes: Vec<String>,
    /// Temporary tables that are dropped at its end.
    pub(super) dropped_on_commit: Vec<Oid>,
    /// The advisory locks of the session.
    pub(super) locks: Arc<SessionLocks>,
    /// Those that it held when the snapshot was taken.
    pub(super) locked: Vec<SessionLock>,
    /// What `currval` and `lastval` knew before its first statement.
    pub(super) sequences_before: OnceLock<SequenceState>,
}

impl TransactionState {
    pub(super) fn set_constraint_modes(&self, modes: &ConstraintModes) {
        lock(&self.scope.constraints).clone_from(modes);
    }

    /// Whether it has changed the catalog.
    pub(super) fn changes_schema(&self) -> bool {
        !Arc::ptr_eq(&self.before, &self.catalog)
    }

    /// The snapshot with which its statements compare what they lock.
    pub(super) fn locking_snapshot(&self) -> Option<u64> {
        self.workspace.snapshot().filter(|_| self.takes_locks)
    }

    /// Gives a further run of a transaction the modes of the last one.
    pub(super) fn inherit_modes(&mut self, old: &Self) {
        self.takes_locks = old.takes_locks;
        self.is_read_committed = old.is_read_committed;
        self.locks_writes = old.locks_writes;
    }
}

impl Engine {
    /// Begins a transaction of the engine's own.
    pub(super) async fn open(&self, begin: Begin) -> SqlResult<TransactionState> {
        let session = meridian_sql_types::random::identifier().max(1);
        let locks = Arc::new(SessionLocks::new(
            self.store.clone(),
            session,
            self.left_locks.clone(),
        ));
        let held = Arc::new(locks.new_holder());
        self.open_for(begin, &locks, held, self.budget.clone(), Vec::new())
            .await
    }

    /// Restarts a transaction, with its locks, in a snapshot that shows what it has locked.
    pub(super) async fn reopen(&self, old: &TransactionState) -> SqlResult<TransactionState> {
        let held = old.scope.held.clone();
        let begin = Begin {
            min_start: old.begin.min_start.max(held.take_outdated()),
            ..old.begin
        };
        let expected = old.workspace.read_keys();
        let mut open = self
            .open_for(begin, &old.locks, held, old.budget.clone(), expected)
            .await?;
        open.inherit_modes(old);
        open.scope.held.prepare_commit(&*open.txn);
        Ok(open)
    }

    /// Begins a transaction of a session, which has these advisory locks. `expected`: the keys that
    /// it will probably read.
    pub(super) async fn open_for(
        &self,
        begin: Begin,
        locks: &Arc<SessionLocks>,
        held: Arc<HeldLocks>,
        budget: Arc<Budget>,
        expected: Vec<Bytes>,
    ) -> SqlResult<TransactionState> {
        let locked = locks.all();
        let workspace = self
            .transactions
            .begin_within(budget.clone(), begin, expected)
            .await?;
        let catalog = catalog::load(&workspace.committed(), &self.known_catalog()).await?;
        self.learn(&catalog);
        let statistics = Arc::new(TransactionStatistics::new(
            self.statistics.clone(),
            begin.serializable,
        ));
        let host = Host::new(
            workspace.clone(),
            statistics.clone(),
            self.numbers.clone(),
            &catalog,
        );
        Ok(TransactionState {
            txn: workspace.clone(),
            workspace,
            begin,
            before: catalog.clone(),
            followed: Followed::new(self),
            numbers: self.numbers.clone(),
            catalog,
            scope: Arc::new(TransactionScope::new(held)),
            statistics,
            host: Arc::new(host),
            discardable: None,
            steps: Vec::new(),
            step_memory: StepMemory::new(&self.memory_in(&budget)),
            budget,
            origins: Mutex::default(),
            loaded: Vec::new(),
            is_replayable: true,
            is_redoable: true,
            is_redone: false,
            takes_locks: true,
            is_read_committed: false,
            is_refreshing: false,
            locks_writes: false,
            is_subscriber: false,
            savepoints: Vec::new(),
            changes: Vec::new(),
            dropped_on_commit: Vec::new(),
            locks: locks.clone(),
            locked,
            sequences_before: OnceLock::new(),
        })
    }

    /// The executor's state for one statement. `earlier`: what an earlier run of it has done.
    pub(super) fn new_run(
        &self,
        open: &TransactionState,
        state: &Arc<Mutex<SequenceState>>,
        earlier: Effects,
    ) -> Run {
        open.sequences_before.get_or_init(|| lock(state).clone());
        open.show_catalogs();
        let session = SessionScope {
            store: self.store.clone(),
            sequences: self.sequences.clone(),
            index_gaps: self.index_gaps.clone(),
            sequence_state: state.clone(),
            locks: open.locks.clone(),
            clock: self.clock.clone(),
            temp_space: self.options.temp_space.clone(),
            definitions: &StoredDefinitions,
            routines: open.host.clone(),
            functions: meridian_sql_monitor::WAITING_FUNCTIONS,
            monitor: self.monitor.clone(),
        };
        let mut run = Run::new(
            open.txn.clone(),
            session,
            open.scope.clone(),
            self.memory_in(&open.budget),
            earlier,
        );
        run.is_subscriber = open.is_subscriber;
        run.locking = Locking {
            snapshot: open.locking_snapshot(),
            since: open.workspace.snapshot().unwrap_or_default(),
            locks_writes: open.locks_writes,
            has_new_parents: open.changes_schema()
                && !super::locks::new_parents(&open.before, &open.catalog).is_empty(),
        };
        run.committed = open.changes_schema().then(|| open.before.clone());
        run.is_read_only = open.begin.read_only;
        run.is_in_subtransaction = !open.savepoints.is_empty();
        run
    }

    /// Runs the deferred checks: those that these modes no longer defer, or at the commit all.
    pub(super) async fn check_deferred(
        &self,
        open: &TransactionState,
        modes: Option<&ConstraintModes>,
        context: &Arc<Context>,
        sequences: &Arc<Mutex<SequenceState>>,
    ) -> SqlResult<()> {
        if lock(&open.scope.deferred).is_empty() && lock(&open.scope.rechecks).is_empty() {
            return Ok(());
        }
        let env = Arc::new(Env {
            context: context.clone(),
            catalog: open.catalog.clone(),
            params: Arc::new([]),
            outer: Vec::new(),
        });
        let mut run = self.new_run(open, sequences, Effects::default());
        // The commit follows immediately, and validates what they read.
        run.locking.locks_writes &= modes.is_some();
        Box::pin(run.check_deferred(modes, !open.savepoints.is_empty(), &env)).await
    }
}

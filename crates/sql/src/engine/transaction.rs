//! The state of an open transaction.

use std::sync::{Arc, Mutex, OnceLock};

use meridian_sql_executor::{
    ConstraintModes, PendingCheck, Run, SequenceCall, SequenceState, SessionLocks, SessionScope,
    TransactionScope,
};
use meridian_sql_ir::catalog::keys::AdvisoryLock;
use meridian_sql_ir::catalog::{self, Catalog};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_types::{Context, Oid, SqlResult};

use super::block::Savepoint;
use super::bulk_load::BulkLoad;
use super::cached::{Cached, Expected};
use super::discards::Discardable;
use super::loaded::Loaded;
use super::plans::StoredDefinitions;
use super::replay::Step;
use super::retained::StepMemory;
use super::subtransactions::Subtransactions;
use super::{Engine, lock};

/// An open transaction.
pub(super) struct TransactionState {
    pub(super) txn: Arc<dyn Transaction>,
    /// The same, to keep rows while the transaction runs again.
    pub(super) bulk_load: Arc<BulkLoad>,
    /// The same, for the keys that it has used.
    pub(super) cached: Arc<Cached>,
    /// The same, to release savepoints.
    pub(super) subtransactions: Subtransactions,
    pub(super) begin: Begin,
    pub(super) catalog: Arc<Catalog>,
    /// The catalog at the beginning.
    pub(super) before: Arc<Catalog>,
    /// What its statements share: locks, deferred checks, written tables.
    pub(super) scope: Arc<TransactionScope>,
    /// For a transaction block that drops or empties tables.
    pub(super) discardable: Option<Arc<Discardable>>,
    pub(super) steps: Vec<Step>,
    pub(super) step_memory: StepMemory,
    /// What COPY has loaded between these steps.
    pub(super) loaded: Vec<Loaded>,
    /// Whether the steps are everything that has happened.
    pub(super) is_replayable: bool,
    pub(super) savepoints: Vec<Savepoint>,
    /// Its changes of the schema and of privileges, for the audit log.
    pub(super) changes: Vec<String>,
    /// Temporary tables that are dropped at its end.
    pub(super) dropped_on_commit: Vec<Oid>,
    /// The advisory locks of the session.
    pub(super) locks: Arc<SessionLocks>,
    /// Those that it held when the transaction began.
    pub(super) locked: Vec<AdvisoryLock>,
    /// What `currval` and `lastval` knew before its first statement.
    pub(super) sequences_before: OnceLock<SequenceState>,
}

impl TransactionState {
    pub(super) fn set_constraint_modes(&self, modes: &ConstraintModes) {
        lock(&self.scope.constraints).clone_from(modes);
    }
}

impl Engine {
    /// Begins a transaction of the engine's own.
    pub(super) async fn open(&self, begin: Begin) -> SqlResult<TransactionState> {
        let locks = Arc::new(SessionLocks::new(self.left_locks.clone()));
        self.open_for(begin, &locks, Expected::default()).await
    }

    /// Begins a transaction of a session, which has these advisory locks.
    pub(super) async fn open_for(
        &self,
        begin: Begin,
        locks: &Arc<SessionLocks>,
        mut expected: Expected,
    ) -> SqlResult<TransactionState> {
        let locked = locks.all();
        let subtransactions = Subtransactions::new(self.store.begin(begin).await?);
        let cached = Arc::new(Cached::new(Box::new(subtransactions.clone()), begin.read_only));
        let version = catalog::keys::catalog_version();
        if !expected.reads.contains(&version) {
            expected.reads.insert(0, version);
        }
        cached.fetch(expected).await?;
        let bulk_load = Arc::new(BulkLoad::new(
            cached.clone(),
            self.store.clone(),
            self.clock.clone(),
        ));
        let txn: Arc<dyn Transaction> = bulk_load.clone();
        let catalog = catalog::load(&*txn, &self.known_catalog()).await?;
        self.learn(&catalog);
        Ok(TransactionState {
            txn,
            bulk_load,
            cached,
            subtransactions,
            begin,
            before: catalog.clone(),
            catalog,
            scope: Arc::default(),
            discardable: None,
            steps: Vec::new(),
            step_memory: StepMemory::new(&self.memory()),
            loaded: Vec::new(),
            is_replayable: true,
            savepoints: Vec::new(),
            changes: Vec::new(),
            dropped_on_commit: Vec::new(),
            locks: locks.clone(),
            locked,
            sequences_before: OnceLock::new(),
        })
    }

    /// The executor's state for one statement. `earlier`: its sequence calls in an earlier run.
    pub(super) fn new_run(
        &self,
        open: &TransactionState,
        state: &Arc<Mutex<SequenceState>>,
        earlier: Vec<SequenceCall>,
    ) -> Run {
        open.sequences_before.get_or_init(|| lock(state).clone());
        let session = SessionScope {
            store: self.store.clone(),
            sequences: self.sequences.clone(),
            sequence_state: state.clone(),
            locks: open.locks.clone(),
            clock: self.clock.clone(),
            definitions: &StoredDefinitions,
        };
        Run::new(
            open.txn.clone(),
            session,
            open.scope.clone(),
            self.memory(),
            earlier,
        )
    }

    /// The same, to be shared.
    pub(super) fn run(
        &self,
        open: &TransactionState,
        state: &Arc<Mutex<SequenceState>>,
        earlier: Vec<SequenceCall>,
    ) -> Arc<Run> {
        Arc::new(self.new_run(open, state, earlier))
    }

    /// Runs the deferred checks: those that these modes no longer defer, or all.
    pub(super) async fn check_deferred(
        &self,
        open: &TransactionState,
        modes: Option<&ConstraintModes>,
        context: &Arc<Context>,
        sequences: &Arc<Mutex<SequenceState>>,
    ) -> SqlResult<()> {
        let checks: Vec<PendingCheck> = {
            let mut waiting = lock(&open.scope.deferred);
            let is_due = |check: &PendingCheck| modes.is_none_or(|modes| !modes.defers(check, &open.catalog));
            match open.savepoints.is_empty() {
                true => waiting.extract_if(.., |check| is_due(check)).collect(),
                // A rollback may undo what satisfies them now, so the commit checks them again.
                false => waiting.iter().filter(|check| is_due(check)).cloned().collect(),
            }
        };
        if checks.is_empty() {
            return Ok(());
        }
        let env = Arc::new(Env {
            context: context.clone(),
            catalog: open.catalog.clone(),
            params: Arc::new([]),
            outer: Vec::new(),
        });
        self.run(open, sequences, Vec::new()).check(checks, &env).await
    }
}

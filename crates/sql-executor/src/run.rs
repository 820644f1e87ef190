//! The state of a running statement, divided by how long each part lives.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_ir::store::{Store, Transaction};
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::Memory;

use crate::cache::ResultCache;
use crate::cte::Ctes;
use crate::snapshot::Snapshot;
use crate::{
    Locks, Measures, PendingCheck, PendingSequences, PostponedChecks, SequenceCall, SequenceCalls,
    SequenceState, Sequences, SessionLocks,
};

/// Binds the stored definitions of tables that a statement reaches only while it runs, through the
/// actions of foreign keys.
pub trait Definitions: Send + Sync {
    /// The expressions that belong to a table.
    fn rules(&self, table: &Table, env: &Env) -> SqlResult<TableRules>;
    /// The default of a column, ready for [`Run::eval`].
    fn default(&self, table: &Table, column: &Column, env: &Env) -> SqlResult<Expr>;
}

/// What outlives a transaction.
#[derive(Clone)]
pub struct SessionScope {
    /// The store, for what happens outside of the transaction.
    pub store: Arc<dyn Store>,
    /// The sequence values that this process has reserved.
    pub sequences: Arc<Sequences>,
    /// What `currval` and `lastval` return.
    pub sequence_state: Arc<Mutex<SequenceState>>,
    /// The advisory locks of the session.
    pub locks: Arc<SessionLocks>,
    /// The time: microseconds since 2000-01-01 UTC.
    pub clock: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Binds stored definitions.
    pub definitions: &'static dyn Definitions,
}

/// What the statements of a transaction share.
#[derive(Default)]
pub struct TransactionScope {
    /// The sequences that it has created, restarted or altered.
    pub pending_sequences: PendingSequences,
    /// The checks of foreign keys that wait for its end.
    pub deferred: Mutex<Vec<PendingCheck>>,
    /// What SET CONSTRAINTS has said about which checks wait.
    pub constraints: Mutex<crate::ConstraintModes>,
    /// The tables that it has written.
    pub written_tables: Mutex<BTreeSet<u32>>,
    /// The tables whose definitions must be the same at its commit.
    pub kept_tables: Mutex<BTreeSet<u32>>,
    /// Its row and table locks.
    pub locks: Locks,
}

/// What a client's statement shares with the statements nested in it.
pub(crate) struct StatementScope {
    /// What it has done with sequences, in this run and an earlier one.
    pub(crate) sequence_calls: Mutex<SequenceCalls>,
    /// The number of the next row without a primary key.
    pub(crate) next_row: AtomicU32,
}

/// One execution of one plan. A nested statement gets its own, from [`Run::nested`].
pub struct Run {
    /// What it reads and writes through.
    pub txn: Arc<dyn Transaction>,
    /// The state of its session.
    pub session: SessionScope,
    /// The state of its transaction.
    pub transaction: Arc<TransactionScope>,
    pub(crate) statement: Arc<StatementScope>,
    /// The memory of the client's statement.
    pub memory: Arc<Memory>,
    /// Whether the transaction is being replayed after a conflict.
    pub is_repeated: bool,
    /// Whether the transaction is READ ONLY.
    pub is_read_only: bool,
    /// Counts what the operators do, for EXPLAIN ANALYZE.
    pub measures: Option<Measures>,
    /// How many rows its INSERT, UPDATE or DELETE has changed.
    pub affected: AtomicU64,
    /// The checks of foreign keys at the end of COPY, while one runs.
    pub(crate) postponed: Mutex<Option<PostponedChecks>>,
    pub(crate) snapshot: Snapshot,
    pub(crate) ctes: Ctes,
    pub(crate) results: ResultCache,
}

impl Run {
    /// For a client's statement. `earlier`: its sequence calls before the transaction's replay.
    pub fn new(
        txn: Arc<dyn Transaction>,
        session: SessionScope,
        transaction: Arc<TransactionScope>,
        memory: Memory,
        earlier: Vec<SequenceCall>,
    ) -> Self {
        let statement = StatementScope {
            sequence_calls: Mutex::new(SequenceCalls::after(earlier)),
            next_row: AtomicU32::new(0),
        };
        Self::within(txn, session, transaction, Arc::new(statement), Arc::new(memory))
    }

    /// For a statement that runs as a part of this one.
    #[must_use]
    pub fn nested(&self) -> Self {
        Self {
            is_repeated: self.is_repeated,
            is_read_only: self.is_read_only,
            ..Self::within(
                self.txn.clone(),
                self.session.clone(),
                self.transaction.clone(),
                self.statement.clone(),
                self.memory.clone(),
            )
        }
    }

    fn within(
        txn: Arc<dyn Transaction>,
        session: SessionScope,
        transaction: Arc<TransactionScope>,
        statement: Arc<StatementScope>,
        memory: Arc<Memory>,
    ) -> Self {
        Self {
            txn,
            session,
            transaction,
            statement,
            memory,
            is_repeated: false,
            is_read_only: false,
            measures: None,
            affected: AtomicU64::new(0),
            postponed: Mutex::default(),
            snapshot: Snapshot::default(),
            ctes: Ctes::default(),
            results: ResultCache::default(),
        }
    }

    /// Microseconds since 2000-01-01 UTC.
    pub(crate) fn now(&self) -> i64 {
        (self.session.clock)()
    }
}

/// Locks a mutex. No code here leaves its data half changed, so poisoning does not matter.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

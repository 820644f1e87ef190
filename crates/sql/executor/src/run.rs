//! The state of a running statement, divided by lifetime.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, Column, Table};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_ir::store::{Store, Transaction};
use meridian_sql_types::backends::TableUser;
use meridian_sql_types::memory::Memory;
use meridian_sql_types::{Oid, Seldom, SqlResult};
use meridian_types::{Addition, Lock};
use parking_lot::Mutex;

use crate::advisory::{AdvisoryCall, net_changes};
use crate::cache::ResultCache;
use crate::checks::PostponedChecks;
use crate::counts::RowChanges;
use crate::cte::Ctes;
use crate::foreign_keys::Moves;
use crate::locks::{Premises, Turns, WriteLocks};
use crate::monitoring::{Calls, Command, StatisticsSnapshot};
use crate::prefetch::Prefetched;
use crate::routines::{Nesting, Routines, Targets};
use crate::snapshot::Snapshot;
use crate::spill::{Spill, TempSpace};
use crate::triggers::{AfterEvents, TriggerScope};
use crate::{
    Checks, HeldLocks, Locking, Locks, Measures, PendingSequences, SequenceCall, SequenceCalls,
    SequenceState, Sequences, SessionLocks, Written,
};

/// Binds the stored definitions of tables that a statement reaches only while it runs, through
/// partitions or the actions of foreign keys.
pub trait Definitions: Send + Sync {
    /// The expressions that belong to a table.
    fn rules(&self, table: &Table, env: &Env) -> SqlResult<TableRules>;
    /// The default of a column, ready for [`ExecutionContext::eval`].
    fn default(&self, table: &Table, column: &Column, env: &Env) -> SqlResult<Expr>;
    /// A stored expression over the row of a table.
    fn expression(&self, text: &str, table: &Table, env: &Env) -> SqlResult<Expr>;
}

/// What all sessions of a database share.
pub struct EngineScope {
    /// The store, for what happens outside of the transaction.
    pub store: Arc<dyn Store>,
    /// The sequence values that this process has reserved.
    pub sequences: Arc<Sequences>,
    /// The stamps that this process gives to transactions.
    pub stamps: crate::Stamps,
    /// The keys that this process has found missing in outdated unique indexes.
    pub index_gaps: crate::IndexGaps,
    /// The time: microseconds since 2000-01-01 UTC.
    pub clock: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Where operators spill to. `None`: their rows must fit into memory.
    pub temp_space: Option<Arc<TempSpace>>,
    /// The waiting functions of the engine, as the registry has them.
    pub functions: crate::EngineFunctions,
    /// The engine's means by which those, and system relations, reach all SQL nodes.
    pub monitor: Arc<dyn std::any::Any + Send + Sync>,
}

/// What outlives a transaction.
#[derive(Clone)]
pub struct SessionScope {
    /// Behind one reference count, because all threads contend for each such count.
    pub engine: Arc<EngineScope>,
    /// What `currval` and `lastval` return.
    pub sequence_state: Arc<Mutex<SequenceState>>,
    /// The advisory locks of the session.
    pub locks: Arc<SessionLocks>,
    /// Binds stored definitions.
    pub definitions: &'static dyn Definitions,
    /// Runs the bodies of routines.
    pub routines: Arc<dyn Routines>,
}

impl std::ops::Deref for SessionScope {
    type Target = EngineScope;

    fn deref(&self) -> &EngineScope {
        &self.engine
    }
}

/// What the statements of a transaction share.
pub struct TransactionScope {
    /// The sequences that it has created, restarted or altered.
    pub pending_sequences: PendingSequences,
    /// The checks of foreign keys that are deferred to its end.
    pub deferred: Seldom<Checks>,
    /// How many of its runs have deferred a check or an event.
    pub(crate) deferring_runs: AtomicI64,
    /// What SET CONSTRAINTS has said about which checks are deferred.
    pub constraints: Mutex<crate::ConstraintModes>,
    /// The foreign keys that some of its writes have bypassed, as in a replica's session.
    pub bypassed_keys: Mutex<BTreeSet<Oid>>,
    /// The primary keys that it has changed, even if that is undone.
    pub(crate) moves: Seldom<Moves>,
    /// The tables that it has written.
    pub written_tables: Mutex<BTreeSet<u32>>,
    /// Those of them that were published at its first write.
    pub recorded_tables: crate::RecordedTables,
    /// The partitions and partitioned tables for which it has prepared statements.
    pub prepared_tables: Mutex<BTreeSet<u32>>,
    /// How many rows it has written.
    pub changes: RowChanges,
    /// The locks that its commit enforces.
    pub locks: Locks,
    /// The locks that others wait for. All runs of the transaction share them.
    pub held: Arc<HeldLocks>,
    /// The keys of roles, databases and settings that schema changes have looked at, each with the
    /// snapshot of the last one. A single role has the key of its lock.
    pub consulted: Mutex<BTreeMap<Bytes, u64>>,
    /// The holder keys of the session's advisory locks whose earlier holders have done work that
    /// its only snapshot lacks.
    pub outdated_holders: Seldom<BTreeSet<Bytes>>,
    /// The users with whose rights it has changed roles.
    pub role_authors: Mutex<BTreeSet<String>>,
    /// The names by which its last statement, or a whole replay, has meant roles. Each has the time
    /// of the last removal that was known then, so a later one has ended that meaning.
    pub named_roles: Mutex<BTreeMap<String, u64>>,
    /// What it has assumed in place of the grants that it has not awaited.
    pub premises: Mutex<Premises>,
    /// The checks of READ COMMITTED that read ranges of keys. Others may write there without harm,
    /// so the commit repeats the checks instead of refusing every such write.
    pub rechecks: Seldom<Checks>,
    /// Its commutative updates, which only add to a number.
    pub additions: Mutex<Vec<Addition>>,
    /// Its LISTEN, UNLISTEN and NOTIFY.
    pub signals: Seldom<crate::Signals>,
    /// The large objects that it has open.
    pub descriptors: Seldom<crate::Descriptors>,
    /// What it has written, for the limits.
    pub written: Written,
    /// It is a replay that has left out a new call of `setval`, so it must be discarded.
    pub has_diverged: AtomicBool,
    /// The number of its next row event. Undone ones leave gaps.
    pub(crate) next_event: AtomicU64,
    /// In how many steps it has changed primary keys.
    pub(crate) move_steps: AtomicU64,
    /// The file of checks, which may outlive their statements.
    pub(crate) spill: OnceLock<Arc<Spill>>,
}

impl TableUser for TransactionScope {
    fn has_used(&self, storage: u32) -> bool {
        self.locks.has_used(storage) || self.prepared_tables.lock().contains(&storage)
    }
}

impl TransactionScope {
    /// Whether its commit has checks to run or to repeat.
    pub fn has_checks(&self) -> bool {
        let has_any = |checks: &Checks| !checks.is_empty();
        self.deferred.is_used_and(has_any) || self.rechecks.is_used_and(has_any)
    }

    /// For a new run of a transaction.
    pub fn new(held: Arc<HeldLocks>) -> Self {
        Self {
            consulted: Mutex::default(),
            outdated_holders: Seldom::default(),
            role_authors: Mutex::default(),
            named_roles: Mutex::default(),
            pending_sequences: PendingSequences::default(),
            deferred: Seldom::default(),
            deferring_runs: AtomicI64::new(0),
            constraints: Mutex::default(),
            bypassed_keys: Mutex::default(),
            moves: Seldom::default(),
            written_tables: Mutex::default(),
            prepared_tables: Mutex::default(),
            recorded_tables: crate::RecordedTables::default(),
            changes: RowChanges::default(),
            locks: Locks::default(),
            held,
            premises: Mutex::default(),
            rechecks: Seldom::default(),
            additions: Mutex::default(),
            signals: Seldom::default(),
            descriptors: Seldom::default(),
            written: Written::default(),
            has_diverged: AtomicBool::new(false),
            next_event: AtomicU64::new(0),
            move_steps: AtomicU64::new(0),
            spill: OnceLock::new(),
        }
    }
}

/// What a statement has done that no rollback undoes. Its next run takes the results from here.
#[derive(Clone, Debug, Default)]
pub struct Effects {
    sequences: Vec<SequenceCall>,
    advisory: Vec<AdvisoryCall>,
    consumed: crate::slots::Consumed,
    commands: Vec<Command>,
}

impl Effects {
    /// For a run that takes its own sequence values, and again the locks that were released.
    #[must_use]
    pub fn only_unrepeatable(mut self) -> Self {
        self.sequences.retain(SequenceCall::sets_shared);
        self.advisory = net_changes(self.advisory.into());
        self
    }

    /// Whether a run that does not know them would at most leave gaps in sequences.
    pub fn are_harmless(&self) -> bool {
        self.advisory.is_empty()
            && self.consumed.is_empty()
            && self.commands.is_empty()
            && !self.sequences.iter().any(SequenceCall::sets_shared)
    }

    /// Adds later ones.
    pub fn append(&mut self, mut later: Self) {
        self.sequences.append(&mut later.sequences);
        self.advisory.append(&mut later.advisory);
        self.consumed.append(later.consumed);
        self.commands.append(&mut later.commands);
    }
}

/// What a client's statement shares with the statements nested in it.
pub(crate) struct StatementScope {
    /// What it has done with sequences, in this run and an earlier one.
    pub(crate) sequence_calls: Mutex<SequenceCalls>,
    /// The number of the next row without a primary key.
    pub(crate) next_row: AtomicU32,
    /// What it has done with the advisory locks of its session.
    pub(crate) advisory_calls: Mutex<Calls<AdvisoryCall>>,
    pub(crate) consumed: Mutex<crate::slots::Consumed>,
    pub(crate) commands: Mutex<Calls<Command>>,
    pub(crate) statistics: Mutex<StatisticsSnapshot>,
    pub(crate) write_locks: Mutex<WriteLocks>,
    pub(crate) changed_rows: Mutex<Vec<Lock>>,
    /// See [`ExecutionContext::expect_later_locks`].
    pub(crate) may_lock_later: AtomicBool,
    /// How many runs it has had.
    runs: AtomicU64,
    /// For the storage of each table that a nested run has written, the number of the newest one.
    nested_writers: Mutex<BTreeMap<u32, u64>>,
    pub(crate) spill: OnceLock<Arc<Spill>>,
}

/// One execution of one plan. A nested statement gets its own, from [`ExecutionContext::nested`].
pub struct ExecutionContext {
    /// What it reads and writes through.
    pub txn: Arc<dyn Transaction>,
    /// The state of its session.
    pub session: Arc<SessionScope>,
    /// The state of its transaction.
    pub transaction: Arc<TransactionScope>,
    pub(crate) statement: Arc<StatementScope>,
    /// The memory of the client's statement.
    pub memory: Arc<Memory>,
    /// Whether the transaction is being replayed after a conflict.
    pub is_repeated: bool,
    /// How often the statement was restarted before the client got a result.
    pub attempt: usize,
    /// How it locks.
    pub locking: Locking,
    /// The catalog that other transactions see, if this one has changed it.
    pub committed: Option<Arc<Catalog>>,
    /// Whether the transaction is READ ONLY.
    pub is_read_only: bool,
    /// Whether it has a savepoint.
    pub is_in_subtransaction: bool,
    /// Whether a subscription runs it.
    pub is_subscriber: bool,
    /// Counts what the operators do, for EXPLAIN ANALYZE.
    pub measures: Option<Measures>,
    /// How many rows its INSERT, UPDATE or DELETE has changed.
    pub affected: AtomicU64,
    /// After its INSERT has refused a row: the position of that in the input.
    pub refused_row: Mutex<Option<usize>>,
    /// The checks of foreign keys at the end of COPY, while one runs.
    pub(crate) postponed: Mutex<Option<PostponedChecks>>,
    pub(crate) snapshot: Snapshot,
    /// Counts the runs of the client's statement, so those inside this one have higher numbers.
    pub(crate) number: u64,
    pub(crate) turns: Turns,
    pub(crate) trigger: TriggerScope,
    pub(crate) after_events: AfterEvents,
    /// What scans read instead of `txn`, once they must not see further writes.
    pub(crate) frozen: OnceLock<Arc<dyn Transaction>>,
    pub(crate) has_met_large: AtomicBool,
    /// Whether it changes rows that it has only seen in the entries of a secondary index.
    pub(crate) changes_unread_rows: AtomicBool,
    pub(crate) large: Mutex<Option<Box<crate::large::Notes>>>,
    pub(crate) large_objects: OnceLock<Box<crate::large_objects::catalogs::Shown>>,
    pub(crate) nesting: Nesting,
    /// For CALL and DO: the engine's means by which the procedure may end transactions.
    pub control: OnceLock<Arc<dyn std::any::Any + Send + Sync>>,
    /// The user who has opened its cursor, if another may fetch. Its calls need that one's EXECUTE.
    pub opened_by: OnceLock<String>,
    pub(crate) targets: Mutex<Targets>,
    pub(crate) ctes: Ctes,
    pub(crate) results: ResultCache,
    pub(crate) prefetched: Prefetched,
    pub(crate) batch_rows: OnceLock<usize>,
    /// While it computes the rows of a cursor that locks: their keys so far.
    pub(crate) candidates: Mutex<Option<Box<crate::Candidates>>>,
}

impl ExecutionContext {
    /// For a client's statement. `earlier`: what an earlier run of it has done.
    pub fn new(
        txn: Arc<dyn Transaction>,
        session: Arc<SessionScope>,
        transaction: Arc<TransactionScope>,
        memory: Memory,
        earlier: Effects,
    ) -> Self {
        let statement = StatementScope {
            sequence_calls: Mutex::new(SequenceCalls::after(earlier.sequences)),
            next_row: AtomicU32::new(0),
            advisory_calls: Mutex::new(Calls::after(earlier.advisory)),
            consumed: Mutex::new(earlier.consumed),
            commands: Mutex::new(Calls::after(earlier.commands)),
            statistics: Mutex::default(),
            write_locks: Mutex::default(),
            changed_rows: Mutex::default(),
            may_lock_later: AtomicBool::new(false),
            runs: AtomicU64::new(0),
            nested_writers: Mutex::default(),
            spill: OnceLock::new(),
        };
        Self::within(txn, session, transaction, Arc::new(statement), Arc::new(memory))
    }

    /// For a statement that runs as a part of this one.
    #[must_use]
    pub fn nested(&self) -> Self {
        Self {
            is_repeated: self.is_repeated,
            attempt: self.attempt,
            locking: self.locking,
            committed: self.committed.clone(),
            nesting: self.nesting.clone(),
            is_read_only: self.is_read_only,
            is_in_subtransaction: self.is_in_subtransaction,
            is_subscriber: self.is_subscriber,
            trigger: self.trigger.clone(),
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
        session: Arc<SessionScope>,
        transaction: Arc<TransactionScope>,
        statement: Arc<StatementScope>,
        memory: Arc<Memory>,
    ) -> Self {
        Self {
            number: statement.runs.fetch_add(1, Ordering::Relaxed),
            turns: Turns::default(),
            trigger: TriggerScope::default(),
            after_events: AfterEvents::default(),
            txn,
            session,
            transaction,
            statement,
            memory,
            is_repeated: false,
            attempt: 0,
            locking: Locking::default(),
            committed: None,
            is_read_only: false,
            is_in_subtransaction: false,
            is_subscriber: false,
            measures: None,
            affected: AtomicU64::new(0),
            refused_row: Mutex::default(),
            postponed: Mutex::default(),
            snapshot: Snapshot::default(),
            frozen: OnceLock::new(),
            has_met_large: AtomicBool::new(false),
            changes_unread_rows: AtomicBool::new(false),
            large: Mutex::default(),
            large_objects: OnceLock::new(),
            nesting: Nesting::default(),
            control: OnceLock::new(),
            opened_by: OnceLock::new(),
            targets: Mutex::default(),
            ctes: Ctes::default(),
            results: ResultCache::default(),
            prefetched: Prefetched::default(),
            batch_rows: OnceLock::new(),
            candidates: Mutex::default(),
        }
    }

    /// Tells the runs around this one that it writes a table.
    pub(crate) fn note_writer(&self, storage: u32) {
        if self.number > 0 {
            let mut writers = self.statement.nested_writers.lock();
            let newest = writers.entry(storage).or_default();
            *newest = self.number.max(*newest);
        }
    }

    /// Whether a statement inside this one has written a table.
    pub(crate) fn is_written_inside(&self, storage: u32) -> bool {
        let writers = self.statement.nested_writers.lock();
        writers.get(&storage).is_some_and(|newest| *newest > self.number)
    }

    /// Takes what the statement has done since the last call, and what only earlier runs have set.
    pub fn take_effects(&self) -> Effects {
        Effects {
            sequences: self.sequence_calls().take(),
            advisory: std::mem::take(&mut self.statement.advisory_calls.lock().made),
            consumed: self.statement.consumed.lock().take(),
            commands: self.statement.commands.lock().take(),
        }
    }

    /// Grows with each call of the statement that no rollback undoes, except those of `nextval`.
    pub(crate) fn lasting_calls(&self) -> usize {
        let statement = &self.statement;
        let sequences = self
            .sequence_calls()
            .made
            .iter()
            .filter(|call| call.sets_shared())
            .count();
        sequences + statement.advisory_calls.lock().made.len() + statement.commands.lock().made.len()
    }

    /// Microseconds since 2000-01-01 UTC.
    pub(crate) fn now(&self) -> i64 {
        (self.session.clock)()
    }
}

//! Transactions of a session.
//!
//! If a transaction conflicts at its commit, the engine runs its statements again on a new
//! snapshot. If every result is what the client has received already, the client cannot tell the
//! difference, and the transaction commits. Otherwise the client gets the conflict.

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use meridian_types::mutation::{Rule, is_broken};

use super::Engine;
use super::ahead::Ahead;
use super::block::Savepoint;
use super::cached::{Cached, Expected};
use super::discards::Discardable;
use super::loaded::Loaded;
use super::retained::StepMemory;
use super::statement::{Outcome, load_ahead};
use super::subtransactions::Subtransactions;
use meridian_sql_ir::catalog::keys::AdvisoryLock;
use meridian_sql_ir::catalog::{self, Catalog};
use meridian_sql_types::error::state;
use meridian_sql_executor::{
    Locks, PendingCheck, PendingSequences, Run, SequenceCall, SequenceCalls, SequenceState, SessionLocks,
};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Plan;
use crate::session::Prepared;
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_types::types::order;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// A statement of a transaction, with what the client has seen of its result.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) prepared: Arc<Prepared>,
    /// Its plan, while the session keeps it, with the catalogue for which it was made.
    pub(super) plan: Option<(Weak<Plan>, Weak<Catalog>)>,
    pub(super) params: Arc<[Datum]>,
    pub(super) context: Arc<Context>,
    pub(super) search_path: Arc<[Oid]>,
    /// The values that sequences have returned.
    pub(super) taken: Vec<SequenceCall>,
    /// Of the tag and all rows.
    pub(super) checksum: u64,
    /// Its rows were committed ahead.
    pub(super) is_load: bool,
}

/// An open transaction.
pub(super) struct Open {
    pub(super) txn: Arc<dyn Transaction>,
    /// The same, to keep rows while the transaction runs again.
    pub(super) ahead: Arc<Ahead>,
    /// The same, for the keys that it has used.
    pub(super) cached: Arc<Cached>,
    /// The same, to release savepoints.
    pub(super) subtransactions: Subtransactions,
    pub(super) begin: Begin,
    pub(super) catalog: Arc<Catalog>,
    /// The catalogue at the beginning.
    pub(super) before: Arc<Catalog>,
    pub(super) deferred: Arc<Mutex<Vec<PendingCheck>>>,
    pub(super) constraints: Arc<Mutex<Option<bool>>>,
    pub(super) written_tables: Arc<Mutex<BTreeSet<u32>>>,
    pub(super) kept_tables: Arc<Mutex<BTreeSet<u32>>>,
    /// Its row and table locks.
    pub(super) held: Arc<Locks>,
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
    pub(super) ending: Vec<Oid>,
    /// The advisory locks of the session.
    pub(super) locks: Arc<SessionLocks>,
    /// Those that it held when the transaction began.
    pub(super) locked: Vec<AdvisoryLock>,
    pub(super) pending_sequences: Arc<PendingSequences>,
    /// What `currval` and `lastval` knew before its first statement.
    sequences_before: OnceLock<SequenceState>,
}

impl Engine {
    /// Begins a transaction of the engine's own.
    pub(super) async fn open(&self, begin: Begin) -> SqlResult<Open> {
        let locks = Arc::new(SessionLocks::new(self.left_locks.clone()));
        self.open_for(begin, &locks, Expected::default()).await
    }

    /// Begins a transaction of a session, which has these advisory locks.
    pub(super) async fn open_for(
        &self,
        begin: Begin,
        locks: &Arc<SessionLocks>,
        mut expected: Expected,
    ) -> SqlResult<Open> {
        let locked = locks.all();
        let subtransactions = Subtransactions::new(self.store.begin(begin).await?);
        let cached = Arc::new(Cached::new(Box::new(subtransactions.clone()), begin.read_only));
        let version = catalog::keys::catalog_version();
        if !expected.reads.contains(&version) {
            expected.reads.insert(0, version);
        }
        cached.fetch(expected).await?;
        let ahead = Arc::new(Ahead::new(cached.clone(), self.store.clone(), self.clock.clone()));
        let txn: Arc<dyn Transaction> = ahead.clone();
        let catalog = catalog::load(&*txn, &self.known_catalog()).await?;
        self.learn(&catalog);
        Ok(Open {
            txn,
            ahead,
            cached,
            subtransactions,
            begin,
            before: catalog.clone(),
            catalog,
            deferred: Arc::default(),
            constraints: Arc::default(),
            written_tables: Arc::default(),
            kept_tables: Arc::default(),
            held: Arc::default(),
            discardable: None,
            steps: Vec::new(),
            step_memory: StepMemory::new(&self.memory()),
            loaded: Vec::new(),
            is_replayable: true,
            savepoints: Vec::new(),
            changes: Vec::new(),
            ending: Vec::new(),
            locks: locks.clone(),
            locked,
            pending_sequences: Arc::default(),
            sequences_before: OnceLock::new(),
        })
    }

    /// What a statement of the transaction shares. `taken`: values for sequences from an earlier
    /// run.
    pub(super) fn run(
        &self,
        open: &Open,
        state: &Arc<Mutex<SequenceState>>,
        taken: Vec<SequenceCall>,
    ) -> Arc<Run> {
        open.sequences_before
            .get_or_init(|| state.lock().unwrap_or_else(PoisonError::into_inner).clone());
        Arc::new(Run {
            txn: open.txn.clone(),
            store: self.store.clone(),
            sequences: self.sequences.clone(),
            sequence_state: state.clone(),
            pending_sequences: open.pending_sequences.clone(),
            taken: Mutex::new(SequenceCalls::after(taken)),
            deferred: open.deferred.clone(),
            postponed: Mutex::default(),
            constraints: open.constraints.clone(),
            written_tables: open.written_tables.clone(),
            kept_tables: open.kept_tables.clone(),
            held: open.held.clone(),
            memory: self.memory(),
            affected: AtomicU64::new(0),
            next_row: AtomicU32::new(0),
            written_rows: Mutex::default(),
            ctes: Mutex::default(),
            locks: open.locks.clone(),
            clock: self.clock.clone(),
            is_repeated: false,
            measures: None,
        })
    }

    /// Checks foreign keys that wait for the end of the transaction: these, or all.
    pub(super) async fn check_deferred(
        &self,
        open: &Open,
        keys: &[Oid],
        context: &Arc<Context>,
        sequences: &Arc<Mutex<SequenceState>>,
    ) -> SqlResult<()> {
        let checks: Vec<PendingCheck> = {
            let mut waiting = open.deferred.lock().unwrap_or_else(PoisonError::into_inner);
            let is_due = |check: &PendingCheck| keys.is_empty() || keys.contains(&check.key().1);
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

    /// Runs the statements of a transaction again. `None`: a result differs.
    pub(super) async fn replay(
        self: &Arc<Self>,
        old: &Open,
        sequences: &Arc<Mutex<SequenceState>>,
    ) -> SqlResult<Option<Open>> {
        let mut expected = old.cached.expected_again();
        if old.begin.serializable {
            // The commit would check these keys even if this run does not read them.
            expected.reads.clear();
        }
        // The session keeps its own values unless this run replaces the old one.
        let rewound = old.sequences_before.get().map_or_else(
            || sequences.clone(),
            |before| Arc::new(Mutex::new(before.clone())),
        );
        let mut open = self.open_for(old.begin, &old.locks, expected).await?;
        let mut loaded = old.loaded.iter().peekable();
        for place in 0..=old.steps.len() {
            while let Some(load) = loaded.next_if(|load| load.place == place) {
                if !matches!(load.publish(old, &mut open).await, Ok(true)) {
                    open.txn.rollback().await;
                    return Ok(None);
                }
            }
            let Some(step) = old.steps.get(place) else {
                break;
            };
            if step.is_load
                && let Some(tree) = &step.prepared.statement.tree
                && !load_ahead(&mut open, tree, &step.context, &step.search_path).await?
            {
                open.txn.rollback().await;
                return Ok(None);
            }
            let mut run = self.run(&open, &rewound, step.taken.clone());
            if let Some(run) = Arc::get_mut(&mut run) {
                run.is_repeated = true;
            }
            let result = self.start(&mut open, run.clone(), step).await;
            let outcome = match result {
                Ok(outcome) => outcome,
                Err(error) => {
                    open.txn.rollback().await;
                    return Err(error);
                }
            };
            let checksum = match outcome {
                Outcome::Done(tag) => checksum_of(&tag),
                Outcome::Rows(rows, kind) => {
                    let mut checksum = Checksum::default();
                    match super::statement::drain(rows, &mut checksum).await {
                        Ok(()) => checksum.end(&kind.tag(checksum.rows, &run)),
                        Err(error) => {
                            open.txn.rollback().await;
                            return Err(error);
                        }
                    }
                }
            };
            if checksum != step.checksum && !is_broken(Rule::SameResults) {
                open.txn.rollback().await;
                return Ok(None);
            }
            open.steps.push(step.clone());
        }
        if let Some(discardable) = &old.discardable
            && let Err(error) = discardable.check(&open).await
        {
            open.txn.rollback().await;
            return Err(error);
        }
        open.discardable.clone_from(&old.discardable);
        for load in &old.loaded {
            old.ahead.hand_over(load.table.storage, &open.ahead).await;
        }
        open.loaded.clone_from(&old.loaded);
        let reached = rewound.lock().unwrap_or_else(PoisonError::into_inner).clone();
        *sequences.lock().unwrap_or_else(PoisonError::into_inner) = reached;
        Ok(Some(open))
    }
}

/// The checksum of a result without rows.
pub(super) fn checksum_of(tag: &str) -> u64 {
    Checksum::default().end(tag)
}

/// The checksum of a result while it is read.
#[derive(Clone, Default)]
pub(super) struct Checksum {
    hasher: DefaultHasher,
    pub(super) rows: u64,
}

impl Checksum {
    pub(super) fn add(&mut self, rows: &[Vec<Datum>]) {
        for row in rows {
            self.rows += 1;
            for value in row {
                match value {
                    Datum::Null => self.hasher.write_u8(0),
                    // Equal values of these types can look different, like 1.0 and 1.00.
                    Datum::Numeric(_)
                    | Datum::Interval(_)
                    | Datum::Float4(_)
                    | Datum::Float8(_)
                    | Datum::TimeTz(..)
                    | Datum::Jsonb(_)
                    | Datum::Array(_)
                    | Datum::Record(_) => {
                        // It cannot fail.
                        let _ = write!(self, "{value:?};");
                    }
                    value => order::hash(value, &mut self.hasher),
                }
            }
        }
    }

    pub(super) fn end(&self, tag: &str) -> u64 {
        let mut hasher = self.hasher.clone();
        tag.hash(&mut hasher);
        hasher.finish()
    }
}

/// The text of a large value is hashed piece by piece, because it is many times larger still.
impl Write for Checksum {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        self.hasher.write(piece.as_bytes());
        Ok(())
    }
}

/// The error for statements in a transaction that has failed.
pub(super) fn failed() -> SqlError {
    let what = "current transaction is aborted, commands ignored until end of transaction block";
    SqlError::new(state::IN_FAILED_SQL_TRANSACTION, what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_sql_types::types::text;

    #[test]
    fn values_that_look_different_have_different_checksums() {
        let checksum = |ty: Oid, shown: &str| {
            let value = text::parse(shown, ty.into(), &Context::default()).unwrap_or_default();
            let mut checksum = Checksum::default();
            checksum.add(&[vec![value]]);
            checksum.end("SELECT 1")
        };
        let pairs = [
            (Oid::NUMERIC, "1.0", "1.00"),
            (Oid::INTERVAL, "1 month", "30 days"),
            (Oid::FLOAT8, "0", "-0"),
            (Oid::TEXT, "a", "b"),
            (Oid::JSONB, "[1.0]", "[1.00]"),
        ];
        for (ty, a, b) in pairs {
            assert_ne!(checksum(ty, a), checksum(ty, b), "{a} {b}");
            assert_eq!(checksum(ty, a), checksum(ty, a));
        }
    }
}

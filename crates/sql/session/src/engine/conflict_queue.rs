//! Queues a transaction that has lost a conflict, so that its next run wins.
//!
//! It locks the keys that it writes at their owners, where the losers of all processes and regions
//! wait in one order. Other commits of these keys are then refused, and join the queue (R24).
//!
//! | after | it locks |
//! |---|---|
//! | the first conflict | the key, and all rows that it writes if they are few. Additions share their locks |
//! | the second | the same, exclusively |
//! | more, or with a schema change | also the table of the key |
//!
//! Until then, a large transaction also locks all its [rows](written_rows) of that table.
//!
//! The order of these keys is not that of the application. So under READ COMMITTED, an autocommit
//! statement that would have to wait long for several of them runs again, and locks as in a block.

mod written_rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::{Tenure, Waiting, has_firm_locks, lock_on, table_lock, wait_event};
use meridian_sql_ir::catalog::{Catalog, Index, Table, keys};
use meridian_sql_transaction::hot_rows::Change;
use meridian_sql_transaction::retry::{Refusals, Rerun};
use meridian_sql_transaction::{Usage, logged};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::session::Statement;
use meridian_sql_types::{Context, SqlError, SqlResult};
use meridian_types::{Key, KeyRange, Lock, LockMode, LockWait};

use self::written_rows::WrittenRows;
use super::Engine;
use super::client::EngineSession;
use super::transaction::TransactionState;
use crate::syntax;

/// A transaction with more writes locks only the keys on which it has lost.
const FEW_WRITES: usize = 48;
/// After so many conflicts, locks on single keys have proved not to be enough.
const CONFLICTS_BEFORE_TABLE_LOCK: usize = 3;
/// So many conflicts with schema changes and index builders do not count towards that.
const MAX_EXCUSED: usize = 20;
/// How often the checks of a commit are repeated before it locks what they read.
const RECHECKS: usize = 20;
/// After so many deadlocks of a statement, the cycle is taken to include a lock of its session.
const MAX_DEADLOCKS: usize = 3;
/// How long the next transaction of a session waits for the keys on which the last one failed.
const RETRY_WAIT_MS: u64 = 10_000;
/// Without locks, the exponential backoff with jitter grows up to 2 to this power.
const MAX_BACKOFF_SHIFT: usize = 7;

/// The conflicts of one transaction, and the locks that it has taken because of them.
#[derive(Default)]
pub(super) struct Contender {
    pub(super) refusals: Refusals,
    /// How many refusals were for a committed write.
    losses: usize,
    /// How many of them were on a table's version, or in an index that is being built.
    excused: usize,
    /// How many of its waits have ended in a deadlock.
    deadlocks: usize,
    /// Its autocommit statement runs as a bulk load.
    pub(super) is_load: bool,
    /// Its autocommit statement has left the queue, and must lock its writes in its next run.
    pub(super) must_lock_writes: bool,
    /// The keys of the conflicts, and whether it has written them.
    lost: BTreeMap<Bytes, bool>,
    locks: Vec<Lock>,
    /// The transaction's own locks come before this.
    mark: Option<usize>,
    written_rows: WrittenRows,
}

/// The rows on which a transaction has failed, and the text of its first statement.
pub(super) struct LastConflict {
    locks: Vec<Lock>,
    first: Arc<Statement>,
}

impl Contender {
    pub(super) fn note(&mut self, refusal: &Refusal, usage: Usage) {
        self.refusals.add(refusal);
        self.losses += usize::from(refusal.written_at().is_some());
        self.lost
            .extend(refusal.key().map(|key| (key.clone(), usage.is_written)));
    }

    /// Waits until the next run can win. Returns the newest write that this run must see.
    pub(super) async fn wait(
        &mut self,
        engine: &Engine,
        open: &TransactionState,
        (refusal, usage): (&Refusal, Usage),
        rerun: Rerun,
        context: &Context,
    ) -> SqlResult<u64> {
        let written_at = refusal.written_at().unwrap_or_default();
        // Locks on keys that only the commit reads would add waits that PostgreSQL does not have.
        let is_only_rechecked = open.is_read_committed() && !usage.is_written && usage.since.is_none();
        // The commit itself queues for fences.
        if let Refusal::Conflict(key, _) = refusal
            && (keys::is_fence(key) && usage.since.is_none()
                || self.refusals.total < RECHECKS && is_only_rechecked)
        {
            self.refusals.add(refusal);
            return Ok(written_at);
        }
        self.note(refusal, usage);
        if refusal.key().is_none() {
            return Ok(refusal.min_start().unwrap_or_default());
        }
        if open.locking_snapshot().is_none() {
            self.back_off(engine).await;
            return Ok(written_at);
        }
        // Stopping the other writers of the table would not have prevented these.
        let is_excused = |key: &Bytes| is_version(key) || usage.is_written && open.is_in_new_index(key);
        if written_at > 0 && refusal.key().is_some_and(is_excused) {
            self.excused = MAX_EXCUSED.min(self.excused + 1);
        }
        if let Some(newest) = Box::pin(self.lock_written_rows(engine, open, usage, context)).await? {
            return Ok(written_at.max(newest));
        }
        let held = &open.scope.held;
        let wanted = self.wanted(open);
        if wanted.iter().all(|lock| held.has(lock)) {
            let Refusal::Locked(key) = refusal else {
                return Ok(written_at);
            };
            // The owner has lost the lock on this key, and given it to another session. That one
            // may wait for this one, and only a wait in the queue shows such a deadlock.
            self.back_off(engine).await;
            let lost: Vec<Lock> = wanted.iter().filter(|lock| lock.key.0 == *key).cloned().collect();
            held.release_unpromised(&lost, 0).await;
        }
        // Holding some of them while it waits for the others could deadlock.
        held.release_unpromised(&self.locks, *self.mark.get_or_insert(held.mark()))
            .await;
        self.locks = wanted;
        // A long run would lose its locks again and again.
        let tenure = if self.losses > 1 || open.workspace.is_large() {
            Tenure::Firm
        } else {
            Waiting::of(context).tenure
        };
        let waiting = Waiting::for_commit(context, tenure);
        let _shown = context.backend.show_wait(wait_event(&self.locks));
        let (locks, watched) = (self.locks.clone(), watched(&self.locks));
        let may_give_up = rerun == Rerun::Restart
            && open.is_read_committed()
            && !(open.locks_writes() || open.changes_schema() || open.workspace.is_large() || self.is_load);
        let taken = match has_firm_locks(context) {
            true if may_give_up && held.is_overtaking() => Ok(None),
            true => Box::pin(held.take_in_halves(locks, watched, waiting, may_give_up)).await,
            false => held.take(locks, watched, waiting).await,
        };
        match taken {
            Ok(Some(grant)) => Ok(written_at.max(grant.newest.0)),
            Ok(None) if may_give_up => {
                // The next run takes them as its own.
                self.locks.clear();
                self.must_lock_writes = true;
                Ok(written_at)
            }
            Err(error) if has_ended_wait(&error) => Err(error),
            // The commit decides without the locks.
            ungranted => {
                logged(ungranted, "queue for the keys of a conflict");
                self.back_off(engine).await;
                Ok(written_at)
            }
        }
    }

    /// Counts a deadlock. Returns whether releasing the transaction's locks may end it, although
    /// the advisory locks of the session stay.
    pub(super) fn may_escape_deadlock(&mut self, open: &TransactionState) -> bool {
        self.deadlocks += 1;
        self.deadlocks < MAX_DEADLOCKS || open.locks.all().is_empty()
    }

    async fn back_off(&self, engine: &Engine) {
        let longest = 1 << self.refusals.total.min(MAX_BACKOFF_SHIFT);
        engine
            .store
            .sleep(meridian_sql_types::random::identifier() % longest)
            .await;
    }

    /// The locks for the next run, in the order of their keys.
    fn wanted(&self, open: &TransactionState) -> Vec<Lock> {
        let written = open.workspace.few_written(FEW_WRITES).unwrap_or_default();
        let contended = written.iter().filter(|key| open.is_unique_key(key));
        let additions = open.scope.additions.lock();
        let mode = |key: &Bytes| {
            let is_table = is_version(key);
            let is_guard = keys::index_of(key) == Some(0);
            let is_written = written.contains(key) || self.lost.get(key) == Some(&true);
            let storage = keys::storage(key).unwrap_or_default();
            match (is_written, is_table || is_guard) {
                (true, true) if is_table => self.version_mode(open, storage),
                (true, true) => LockMode::Exclusive,
                (false, true) if is_table && open.has_written(storage) => LockMode::RowExclusive,
                (false, true) => LockMode::RowShare,
                (true, false) if self.losses < 2 && additions.iter().any(|added| added.key.0 == *key) => {
                    LockMode::ForAddition
                }
                (true, false) => open.scope.locks.write_mode(key),
                (false, false) => LockMode::ForShare,
            }
        };
        // The lock on the table keeps writers from the rows that it checks. Their holders may stay.
        let is_covered = |key: &Bytes| {
            keys::index_of(key).is_some_and(|index| index > 0)
                && self.lost.get(key) == Some(&false)
                && keys::storage(key).is_some_and(|storage| open.workspace.has_written_version(storage))
        };
        let keys = contended.chain(self.lost.keys().filter(|key| !is_covered(key)));
        let needed = |key: &Bytes| match keys::storage(key) {
            Some(storage) if *key == keys::share_gate(storage) => table_lock(storage, LockMode::RowExclusive),
            _ => lock_on(key.clone(), mode(key)),
        };
        let mut locks: BTreeSet<Lock> = keys.map(needed).collect();
        for key in self.lost.keys() {
            let Some(storage) = keys::storage(key) else {
                continue;
            };
            let version = keys::table_version(storage);
            if open.workspace.has_written_version(storage) {
                locks.insert(table_lock(storage, self.version_mode(open, storage)));
            } else if self.needs_tables(open) && *key != version {
                locks.insert(table_lock(storage, LockMode::ShareRowExclusive));
            }
        }
        locks.into_iter().collect()
    }

    /// Whether only locks on the tables of its conflicts can keep it from starving.
    fn needs_tables(&self, open: &TransactionState) -> bool {
        // On a busy table, a large transaction without its rows would lose on another each time.
        self.written_rows == WrittenRows::Unavailable && open.workspace.is_large()
            || self.losses > self.excused + CONFLICTS_BEFORE_TABLE_LOCK
    }

    /// The mode for a table whose version it writes.
    fn version_mode(&self, open: &TransactionState, storage: u32) -> LockMode {
        // The holders of SHARE cannot all upgrade it, and each conflict on the version ends one.
        let is_row = |key: &Bytes| keys::storage(key) == Some(storage) && keys::index_of(key).is_some();
        let is_starving = self.losses > CONFLICTS_BEFORE_TABLE_LOCK && self.lost.keys().any(is_row);
        let online = table_lock(storage, LockMode::ShareUpdateExclusive);
        open.strong_mode(storage)
            .or_else(|| open.scope.held.has(&online).then_some(online.mode))
            .filter(|_| !is_starving)
            .unwrap_or(LockMode::Exclusive)
    }

    /// What the session remembers if the transaction fails. That includes its hot rows: a retry
    /// without them would wait for their holders at its commit, while those wait for its lost row.
    pub(super) fn last_conflict(&self, engine: &Engine, open: &TransactionState) -> Option<LastConflict> {
        let mut locks = self.wanted(open);
        let is_contended = |key: &Bytes| {
            self.lost.contains_key(key) || engine.hot_rows.should_lock(key, Change::Other, (engine.clock)())
        };
        locks.retain(|lock| lock.mode >= LockMode::ForAddition && is_contended(&lock.key.0));
        locks
            .iter_mut()
            .for_each(|lock| lock.mode = lock.mode.max(LockMode::ForNoKeyUpdate));
        let first = open
            .log
            .steps
            .first()
            .filter(|_| open.takes_locks())?
            .prepared
            .statement
            .clone();
        (!locks.is_empty()).then_some(LastConflict { locks, first })
    }
}

fn is_version(key: &Bytes) -> bool {
    keys::storage(key).is_some_and(|storage| *key == keys::table_version(storage))
}

/// The table and the index to which a key belongs, unless they were dropped or rebuilt.
pub(super) fn index_with<'c>(catalog: &'c Catalog, key: &[u8]) -> Option<(&'c Table, &'c Index)> {
    let (table, id) = (
        catalog.table_stored_at(keys::storage(key)?)?,
        keys::index_of(key)?,
    );
    Some((table, table.indexes.iter().find(|index| index.id == id)?))
}

/// Whether an error is the end of a wait for a lock, which a newer snapshot would not avoid.
pub(super) fn has_ended_wait(error: &SqlError) -> bool {
    [state::DEADLOCK_DETECTED, state::LOCK_NOT_AVAILABLE].contains(&error.code)
}

/// Programs that have not chosen PostgreSQL's locks know only conflicts, and no deadlocks.
pub(super) fn deadlock_as_conflict(mut error: SqlError, context: &Context) -> SqlError {
    if error.code == state::DEADLOCK_DETECTED && !has_firm_locks(context) {
        error.code = state::SERIALIZATION_FAILURE;
        error.names.get_or_insert_default().refusal = Some(Refusal::LocksUnavailable);
    }
    error
}

/// The other keys whose last writes the next run must see, or it would lose against the very
/// transaction that it has waited for: the tables whose writers it stops, and the fences of the
/// others, because a layer changes a row before its fold writes the key.
fn watched(locks: &[Lock]) -> Vec<KeyRange> {
    let mut tables: BTreeMap<u32, bool> = BTreeMap::new();
    for lock in locks {
        if let Some(storage) = keys::storage(&lock.key.0) {
            *tables.entry(storage).or_default() |= lock.mode == LockMode::ShareRowExclusive;
        }
    }
    let keys = |(storage, is_whole)| match is_whole {
        true => {
            let (start, end) = keys::table_contents(storage);
            KeyRange::new(Key(start), Key(end))
        }
        false => KeyRange::point(Key(keys::fence(storage))),
    };
    tables.into_iter().map(keys).collect()
}

impl TransactionState {
    /// Whether a key is a row or an entry of a unique index.
    pub(super) fn is_unique_key(&self, key: &Bytes) -> bool {
        index_with(&self.before, key)
            .is_some_and(|(table, index)| index.is_unique || index.id == table.indexes[0].id)
    }

    /// Whether a key is an entry of an index that is being built.
    fn is_in_new_index(&self, key: &Bytes) -> bool {
        index_with(&self.before, key).is_some_and(|(_, index)| index.is_building)
    }

    /// Whether only the writers of one row and the builder of its index write a key.
    pub(super) fn is_derived_key(&self, key: &Bytes) -> bool {
        let index = keys::storage(key).zip(keys::index_of(key));
        index.is_some_and(|(storage, index)| self.before.is_derived_index(storage, index))
    }
}

impl EngineSession {
    /// A client that retries a failed transaction queues before it reads. Otherwise it could never
    /// win against transactions that the server replays, or against those of a nearer region.
    pub(super) async fn queue_for_retry(&mut self, lost: LastConflict, statement: &Statement) {
        if self.open.is_some() || syntax::source(&lost.first) != syntax::source(statement) {
            return;
        }
        let held = self
            .block
            .held
            .get_or_insert_with(|| Arc::new(self.locks.new_holder()))
            .clone();
        let waiting = Waiting {
            wait: LockWait::Together,
            tenure: Tenure::Yielding,
            timeout_ms: RETRY_WAIT_MS,
        };
        // Without the locks it runs as any other transaction.
        let watched = watched(&lost.locks);
        let taken = held.take(lost.locks, watched, waiting).await;
        if let Some(Some(grant)) = logged(taken, "queue for the keys of the last conflict") {
            held.note_outdated(grant.newest.0);
        }
    }
}

//! The locks of schema changes, and those that an optimistic transaction takes before it commits.
//!
//! Most take none, and queue only after an owner has refused their commit. But an owner lets a
//! commit pass the other holders of a key that its own session holds (R24), so such a lock has to
//! be upgraded first. Schema changes ask for their locks too.
//! A schema change that writes all keys that it would lock first tries a *cautious* commit, which
//! passes only if nobody holds them. That saves a round trip.

mod objects;
mod roles;
mod turn;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use meridian_sql_executor::{
    PendingSequences, SchemaLock, Tenure, Waiting, has_firm_locks, lock_on, locked_sequence, sequence_lock,
    table_lock, wait_event,
};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use meridian_types::limits::MAX_TXN_KEYS;
use meridian_types::{Grant, Key, KeyRange, Lock, LockMode};

use self::objects::Change;
use self::roles::RoleLocks;
use self::turn::is_turn;
pub(super) use self::turn::take_for_change;
use super::Engine;
use super::conflict_queue::deadlock_as_conflict;
use super::lock_table::lock_target;
use super::locks::new_parents;
use super::transaction::TransactionState;

impl TransactionState {
    /// Whether there may be such locks. Under READ COMMITTED, the statements have taken them.
    pub(super) fn needs_commit_locks(&self) -> bool {
        !self.is_read_committed()
            && (self.scope.held.count() > 0 || !self.scope.locks.schema_locks().is_empty())
            && self.locking_snapshot().is_some()
    }

    /// Waits for them. The commit finds out what their holders have changed.
    pub(super) async fn take_commit_locks(&self, context: &Context) -> SqlResult<()> {
        let held = &self.scope.held;
        let mut locks = BTreeSet::from_iter(self.schema_locks(self.scope.locks.schema_locks()));
        let written = self.scope.written_tables.lock().clone();
        for storage in written {
            let has = |mode| {
                let wanted = table_lock(storage, mode);
                held.has(&wanted) || locks.contains(&wanted)
            };
            let has_row_share = has(LockMode::RowShare);
            // The check of a gate saves a round trip, but may be merged into a range that a large
            // commit checks, and no lock holds up a range.
            let checks_ranges = self.workspace.is_large() || self.scope.locks.has_packed_rows();
            if has(LockMode::Share) || has_row_share && checks_ranges {
                locks.insert(table_lock(storage, LockMode::RowExclusive));
            } else if has_row_share {
                self.workspace.check_key_since(
                    keys::share_gate(storage),
                    self.workspace.snapshot().unwrap_or_default(),
                );
            }
        }
        for row in self.scope.locks.rows() {
            if row.mode == LockMode::ForUpdate
                && held.has(&lock_on(row.key.clone(), LockMode::ForNoKeyUpdate))
            {
                locks.insert(lock_on(row.key, LockMode::ForUpdate));
            }
        }
        let outlasted = Box::pin(self.outlast_writers_of_roles(&self.before, context)).await;
        outlasted.map_err(|error| self.failed_wait(error, context))?;
        self.queue_for(locks, context).await
    }

    /// Whether a cautious commit can stand in for them.
    pub(super) async fn may_commit_cautiously(&self) -> SqlResult<bool> {
        // After a refusal it would wait with a staged layer, or with a lane of notifications.
        let would_block_others = self.workspace.is_large()
            || self
                .scope
                .signals
                .is_used_and(|signals| !signals.all().is_empty());
        if would_block_others || self.scope.held.count() > 0 || !self.workspace.has_weak_locks() {
            return Ok(false);
        }
        let parents = new_parents(&self.before, &self.catalog);
        let locks = self.schema_locks(self.scope.locks.schema_locks());
        // The holder of a turn also holds the descriptor, which the commit writes. That of a
        // publication gate holds the table, or is committing a catalog.
        let needed: Vec<&Lock> = locks
            .iter()
            .filter(|lock| !is_turn(lock) && !is_publication_gate(lock))
            .collect();
        for Lock { key: Key(key), .. } in needed {
            // A gate is always free, and the commit writes the versions of new parents.
            let is_settled = keys::storage(key).is_some_and(|storage| {
                *key == keys::share_gate(storage) || parents.iter().any(|parent| parent.storage == storage)
            });
            if !is_settled && !self.workspace.usage(key).await?.is_written {
                return Ok(false);
            }
        }
        Ok(!locks.is_empty())
    }

    /// The locks at the owners for those that schema changes have noted, in the order of waiting.
    fn schema_locks(&self, noted: Vec<SchemaLock>) -> Vec<Lock> {
        let described = noted.iter().filter_map(|lock| match lock {
            SchemaLock::Descriptor(oid, _) => Some(*oid),
            SchemaLock::Relation(..)
            | SchemaLock::Part(..)
            | SchemaLock::Row(..)
            | SchemaLock::Role(..)
            | SchemaLock::Sequence(_) => None,
        });
        let changed: BTreeSet<_> = described.collect();
        let mut locks = Vec::new();
        for lock in noted {
            match &lock {
                SchemaLock::Part(object, part) => locks.extend(self.part_turn(*object, *part)),
                SchemaLock::Row(object, row, mode) => locks.extend(self.row_turn(*object, row, *mode)),
                SchemaLock::Relation(oid, mode) if self.before.sequence(*oid).is_some() => {
                    locks.extend(self.with_turns(*oid).map(|_| sequence_lock(*oid, *mode)));
                }
                _ => {}
            }
            let (SchemaLock::Relation(oid, mut mode) | SchemaLock::Descriptor(oid, mut mode)) = lock else {
                continue;
            };
            let Some((storage, _)) = lock_target(&self.before, oid) else {
                continue;
            };
            if mode == LockMode::Share && changed.contains(&oid) {
                if self.may_change_under_share(storage) {
                    locks.extend(
                        self.turn_mode(oid)
                            .map(|mode| lock_on(keys::change_turn(storage), mode)),
                    );
                } else {
                    mode = LockMode::ShareRowExclusive;
                }
            }
            if mode == LockMode::ForKeyShare {
                locks.extend(self.index_turns(oid));
            }
            locks.push(match lock {
                SchemaLock::Descriptor(..) => lock_on(keys::descriptor(oid), mode),
                _ => table_lock(storage, mode),
            });
            if matches!(mode, LockMode::Share | LockMode::ShareRowExclusive) {
                locks.push(lock_on(keys::share_gate(storage), LockMode::Share));
            }
            locks.extend(self.publication_gate(oid));
        }
        let mut first_positions = BTreeMap::new();
        for (position, lock) in locks.iter().enumerate() {
            first_positions.entry(lock.key.0.clone()).or_insert(position);
        }
        // The strongest mode of a key comes first, because an upgrade could deadlock.
        locks.sort_by_key(|lock| {
            let position = first_positions.get(&lock.key.0).copied();
            // The holder of a sequence may go on to need the turns for its parts.
            let follows_sequences = locked_sequence(&lock.key.0).is_none();
            (
                follows_table(lock),
                follows_sequences,
                position,
                Reverse(lock.mode),
            )
        });
        locks.dedup();
        locks
    }

    /// Whether SHARE is enough for a change of this table. Its commit then passes the other holders
    /// of SHARE (R24), so all its writes to the table must wait for them first.
    fn may_change_under_share(&self, storage: u32) -> bool {
        match self.locks_writes() {
            true => !self.has_written(storage),
            // The deferred triggers of any table may write this one.
            false => self.is_read_committed() && self.scope.written_tables.lock().is_empty(),
        }
    }

    /// READ COMMITTED: waits for the locks of the schema changes of a statement.
    /// `is_concurrent`: the statement has CONCURRENTLY, so new writers must not wait with it.
    pub(super) async fn lock_changed_tables(
        &self,
        engine: &Engine,
        env: &Env,
        is_concurrent: bool,
    ) -> SqlResult<()> {
        let noted = self.scope.locks.take_schema_locks();
        let sequences = self.shared_sequences(&noted);
        // It may hold a descriptor already, beside the transaction that it is about to wait for.
        let described = noted.iter().filter_map(|lock| match lock {
            SchemaLock::Descriptor(oid, _) => Some(*oid),
            SchemaLock::Part(oid, _) | SchemaLock::Row(oid, ..) => self.with_turns(*oid).map(|_| *oid),
            SchemaLock::Relation(..) | SchemaLock::Role(..) | SchemaLock::Sequence(_) => None,
        });
        let mut watched: Vec<_> = BTreeSet::from_iter(described)
            .into_iter()
            .map(|oid| KeyRange::point(Key(keys::descriptor(oid))))
            .collect();
        let change = Change {
            earlier: &env.catalog,
            roles: RoleLocks::of(&noted, env, &self.catalog),
        };
        // The holder of a sequence may go on to need its parts, so their turns follow its lock.
        let (parts, noted): (Vec<_>, Vec<_>) = noted.into_iter().partition(|lock| {
            matches!(lock, SchemaLock::Part(oid, _) | SchemaLock::Row(oid, ..) if sequences.contains(oid))
        });
        let mut locks = self.schema_locks(noted);
        let Some(snapshot) = self.locking_snapshot() else {
            return Ok(());
        };
        for lock in &locks {
            if let Some(storage) = keys::storage(&lock.key.0)
                && lock.mode.excludes_checks()
                && !follows_table(lock)
            {
                let (start, end) = keys::table_contents(storage);
                watched.push(KeyRange::new(Key(start), Key(end)));
                watched.extend(self.marks_of_new_indexes(storage));
            }
        }
        let has_writers = |storage| {
            self.strong_mode(storage).is_none()
                && !locks.contains(&table_lock(storage, LockMode::AccessExclusive))
        };
        let users = PendingSequences::against_users(&self.before, &sequences, has_writers);
        let earlier_users =
            PendingSequences::against_users(&self.before, &self.relocated_sequences(&locks), has_writers);
        let (mut turns, mut descriptors) = (Vec::new(), Vec::new());
        for oid in &sequences {
            locks.push(lock_on(keys::sequence_gate(*oid), LockMode::Share));
            turns.push(sequence_lock(*oid, LockMode::ShareRowExclusive));
            descriptors.push(KeyRange::point(Key(keys::descriptor(*oid))));
        }
        turns.extend(self.schema_locks(parts));
        watched.extend_from_slice(&descriptors);
        if users.is_empty() {
            locks.append(&mut turns);
        }
        let _shown = env.context.backend.show_wait(WaitEvent::Relation);
        let held = &self.scope.held;
        let waiting = Waiting::of(&env.context);
        Box::pin(self.await_folds(&locks, waiting)).await?;
        self.wait_for_users(earlier_users, waiting).await?;
        self.outlast_writers_of_roles(&env.catalog, &env.context).await?;
        let grant = self
            .take_with_objects(engine, &change, locks, watched, waiting, is_concurrent)
            .await?;
        if let Some(grant) = grant.filter(|grant| grant.newest.0 > snapshot) {
            held.note_outdated(grant.newest.0);
            return Ok(());
        }
        // Nobody can tell whether a call came before or during a brief autocommit statement.
        let may_last = self.locks_writes() || !users.is_empty();
        if let Some(session) = self.session.get().filter(|_| may_last) {
            let pending = &self.scope.pending_sequences;
            pending.void_restarted(session, &self.catalog, sequences).await?;
        }
        // New users wait at the gate by now.
        self.wait_for_users(users, waiting).await?;
        if !turns.is_empty()
            && let Some(grant) = held.take(turns, descriptors, waiting).await?
            && grant.newest.0 > snapshot
        {
            held.note_outdated(grant.newest.0);
        }
        Ok(())
    }

    /// The holder of a table may lease the same index id and then fail (R29a). Later statements
    /// would read its chunks, which can still be in flight when its lock ends.
    fn marks_of_new_indexes(&self, storage: u32) -> Vec<KeyRange> {
        let Some((old, new)) = self
            .shared_table(storage)
            .zip(self.catalog.table_stored_at(storage))
        else {
            return Vec::new();
        };
        old.added_indexes(new)
            .map(|index| KeyRange::point(Key(keys::dropped_index(storage, index.id))))
            .collect()
    }

    /// A user of a sequence may go on to alter it, so this wait precedes the sequence's lock. Users
    /// who pass the gate must not wait, so these locks are not kept.
    async fn wait_for_users(&self, locks: Vec<Lock>, waiting: Waiting) -> SqlResult<()> {
        let held = &self.scope.held;
        for lock in locks {
            held.take(vec![lock.clone()], Vec::new(), waiting).await?;
            held.release(&[lock], 0).await;
        }
        Ok(())
    }

    /// The sequences that are about to be locked for a new name, schema or owner.
    fn relocated_sequences(&self, locks: &[Lock]) -> Vec<Oid> {
        locks
            .iter()
            .filter(|lock| lock.mode == LockMode::AccessExclusive && !self.scope.held.has(lock))
            .filter_map(|lock| locked_sequence(&lock.key.0))
            // A change of its options has awaited the users, and later ones may wait for this one.
            .filter(|oid| {
                !self
                    .scope
                    .held
                    .has(&sequence_lock(*oid, LockMode::ShareRowExclusive))
            })
            .collect()
    }

    /// The sequences among these locks that other sessions can use.
    fn shared_sequences(&self, noted: &[SchemaLock]) -> Vec<Oid> {
        let committed = noted.iter().filter_map(|lock| match lock {
            SchemaLock::Sequence(oid) => self.before.sequence(*oid),
            SchemaLock::Relation(..)
            | SchemaLock::Part(..)
            | SchemaLock::Row(..)
            | SchemaLock::Role(..)
            | SchemaLock::Descriptor(..) => None,
        });
        let shared = committed.filter(|sequence| !self.before.is_temporary_schema(sequence.schema));
        shared.map(|sequence| sequence.oid).collect()
    }

    /// The mode in which it writes the version of a table, if it has locked out the writers.
    pub(super) fn strong_mode(&self, storage: u32) -> Option<LockMode> {
        let mut modes = LockMode::ALL.into_iter();
        modes
            .rfind(|mode| mode.excludes_checks() && self.scope.held.has(&table_lock(storage, *mode)))
            .map(|mode| self.mode_for_cluster(mode))
    }

    /// Only a first attempt has additions (R26), and a token forbids the replay that would make up
    /// for them. So no lock on a row or table may refuse it. `true`: the store waits for these.
    pub(super) async fn protect_additions(&self, context: &Context) -> SqlResult<bool> {
        // The store's wait finds no deadlock, and ignores `lock_timeout`.
        if self.scope.held.count() == 0 && !self.has_requested_locks() && Waiting::of(context).timeout_ms == 0
        {
            return Ok(true);
        }
        let mut locks = BTreeSet::new();
        for key in self.workspace.written_keys(MAX_TXN_KEYS).await? {
            let mode = self.scope.locks.write_mode(&key);
            let is_held =
                |mode: LockMode| mode.permits_writes() && self.scope.held.has(&lock_on(key.clone(), mode));
            if self.is_unique_key(&key) && !LockMode::ALL.into_iter().any(is_held) {
                locks.insert(lock_on(key, mode));
            }
        }
        for storage in self.scope.written_tables.lock().iter() {
            locks.insert(table_lock(*storage, LockMode::RowExclusive));
        }
        locks.retain(|wanted| {
            keys::storage(&wanted.key.0).is_some_and(|storage| self.is_open_to_others(storage))
        });
        self.queue_for(locks, context).await.map(|()| false)
    }

    /// Whether the transaction or its session holds a lock that the client has asked for.
    pub(super) fn has_requested_locks(&self) -> bool {
        self.scope.held.has_promised() || !self.locks.all().is_empty()
    }

    pub(super) async fn queue_for(&self, locks: BTreeSet<Lock>, context: &Context) -> SqlResult<()> {
        if locks.is_empty() {
            return Ok(());
        }
        let (last, mut locks): (Vec<Lock>, Vec<Lock>) = locks.into_iter().partition(follows_table);
        let _shown = context.backend.show_wait(wait_event(&locks));
        locks.extend(last);
        let waiting = Waiting::for_commit(context, Tenure::Firm);
        if self.changes_schema() {
            Box::pin(self.await_folds(&locks, waiting)).await?;
        }
        let taken = self.take_for_commit(locks, Vec::new(), waiting, context).await;
        taken.map(drop).map_err(|error| self.failed_wait(error, context))
    }

    /// Waits for locks that are not in the application's order. If the session has chosen
    /// PostgreSQL's locks, it gives them up rather than cause a deadlock that PostgreSQL lacks.
    pub(super) async fn take_for_commit(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        context: &Context,
    ) -> SqlResult<Option<Grant>> {
        let held = &self.scope.held;
        match has_firm_locks(context) {
            true => Box::pin(held.take_in_halves(locks, watched, waiting, false)).await,
            false => held.take(locks, watched, waiting).await,
        }
    }

    /// Waits for the folds that a schema change with these locks needs. They belong to committed
    /// transactions, perhaps of its own client. So `lock_timeout` counts only if it stops writers.
    pub(super) async fn await_folds(&self, locks: &[Lock], waiting: Waiting) -> SqlResult<()> {
        let timeout_ms = match self.scope.held.stops_writers() {
            true => waiting.timeout_ms,
            false => 0,
        };
        self.workspace.await_folds(locks, timeout_ms).await
    }

    /// The error of a commit's wait. Only a client that has asked for locks expects a deadlock.
    fn failed_wait(&self, error: SqlError, context: &Context) -> SqlError {
        match self.has_requested_locks() {
            true => error,
            false => deadlock_as_conflict(error, context),
        }
    }
}

fn is_publication_gate(lock: &Lock) -> bool {
    keys::storage(&lock.key.0).is_some_and(|storage| lock.key.0 == keys::publication_gate(storage))
}

/// Whether a lock is on a gate, a turn or the catalog. The holder of a table may need these, so
/// they must not be held while the table is waited for.
fn follows_table(lock: &Lock) -> bool {
    is_turn(lock)
        || is_publication_gate(lock)
        || keys::storage(&lock.key.0).is_none_or(|storage| lock.key.0 == keys::share_gate(storage))
}

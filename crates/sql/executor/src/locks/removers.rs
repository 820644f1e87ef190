//! Waits for the transactions that are removing a duplicate key or a referencing row.
//!
//! One request tries all such keys, so a statement pays one round trip if nobody removes them. It
//! keeps none of these locks: two statements would deadlock when both go on to write the key.
//!
//! The writes that a handler has undone wait in the same way, since their error may be due to a
//! version that another transaction is replacing. So does a statement that has failed on the
//! definition of a relation, which PostgreSQL would have locked before it read the definition.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::try_join;
use meridian_sql_ir::catalog::{Catalog, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::likeliest_key;
use meridian_sql_types::{Context, Oid, SqlResult};
use meridian_types::{Key, KeyRange, Lock, LockMode, LockWait};

use super::writes::{MAX_LOCKS, MAX_WATCHED};
use super::{Tenure, Waiting, has_firm_locks, lock_on, span, table_lock, wait_event, watch_fences};
use crate::ExecutionContext;
use crate::scan::under;

/// Updates of an obstacle's other columns could restart a statement for ever.
const OBSTACLE_ATTEMPTS: usize = 8;
/// Any update of the row of an undone write restarts its statement, so only so many attempts wait.
const UNDONE_ATTEMPTS: usize = 2;
/// The [turn](keys::row_turn) that CREATE TABLE … PARTITION OF takes in the parent. It stands for
/// PostgreSQL's ACCESS EXCLUSIVE, but holds up only the statements that miss the new partition.
pub const NEW_PARTITIONS: &str = "new partitions";

/// A key whose existence violates a constraint, or a descriptor that may have caused an error.
#[derive(Clone)]
pub(crate) struct Obstacle {
    key: Bytes,
    /// Conflicts with a lock of the transaction that is removing the key.
    lock: Lock,
}

impl Obstacle {
    /// An entry of a unique index, or a referencing row.
    pub(crate) fn entry(key: Bytes) -> Self {
        let lock = lock_on(key.clone(), LockMode::ForKeyShare);
        Self { key, lock }
    }

    /// A duplicate row. A lock on the row itself would wait for FOR UPDATE too.
    pub(crate) fn row(key: Bytes) -> Self {
        let lock = lock_on(keys::removal(&key), LockMode::Share);
        Self { key, lock }
    }

    /// A table, whose exclusive holder removes rows without their locks.
    fn table(storage: u32, mode: LockMode) -> Self {
        let key = keys::table_version(storage);
        let lock = lock_on(key.clone(), mode);
        Self { key, lock }
    }

    /// The definition of a relation. Not all of its changes write the locked key.
    fn definition(relation: Oid, lock: Lock) -> Self {
        let key = keys::descriptor(relation);
        Self { key, lock }
    }

    fn is_definition(&self) -> bool {
        keys::storage(&self.key).is_none()
    }

    /// Includes the locked key, so that one call to their owner serves both. A table has none: its
    /// grant names the newest write, and a watch would make even a try wait for the holder.
    fn watched(&self) -> Option<KeyRange> {
        if self.is_definition() {
            return Some(KeyRange::point(Key(self.key.clone())));
        }
        keys::index_of(&self.key).map(|_| span(under(self.key.clone())))
    }
}

impl ExecutionContext {
    /// Notes the causes of a violation.
    pub(crate) fn note_obstacles(&self, obstacles: Vec<Obstacle>) {
        self.statement.write_locks.lock().obstacles = obstacles;
    }

    /// Notes the index entry or the referencing row whose existence violates a constraint.
    pub(crate) fn note_obstacle(&self, key: Bytes) {
        self.note_obstacles(vec![Obstacle::entry(key)]);
    }

    /// Notes a duplicate primary key.
    pub(crate) fn note_duplicate_row(&self, key: Bytes) {
        self.note_obstacles(vec![Obstacle::row(key)]);
    }

    /// READ COMMITTED: notes the tables and views whose definitions may have caused an error, each
    /// with a mode that conflicts with their changes.
    #[cold]
    pub fn note_definitions(&self, relations: impl IntoIterator<Item = (Oid, LockMode)>, env: &Env) {
        let obstacles = self.definition_obstacles(relations, env);
        if !obstacles.is_empty() {
            self.note_obstacles(obstacles);
            // PostgreSQL would have waited for the relations before it took these locks.
            self.transaction.held.offer_requested();
        }
    }

    fn definition_obstacles(
        &self,
        relations: impl IntoIterator<Item = (Oid, LockMode)>,
        env: &Env,
    ) -> Vec<Obstacle> {
        if !self.locking.is_read_committed {
            return Vec::new();
        }
        let (catalog, mut obstacles) = (self.committed.as_ref().unwrap_or(&env.catalog), Vec::new());
        for (oid, mode) in relations {
            let shared = catalog
                .object(oid)
                .filter(|it| !catalog.is_temporary_schema(it.schema()));
            if let Some(id) = shared.and_then(|relation| relation.lock_id()) {
                obstacles.push(Obstacle::definition(oid, table_lock(id, mode)));
                let parent = catalog.table(oid).filter(|table| table.is_partitioned());
                if parent.is_some_and(|parent| !self.precedes_new_partitions(parent, catalog)) {
                    let turn = lock_on(keys::row_turn(oid, NEW_PARTITIONS), LockMode::ForKeyShare);
                    obstacles.push(Obstacle::definition(oid, turn));
                }
            }
        }
        obstacles
    }

    /// Whether an earlier statement has locked a partitioned table, or has passed it on its way to
    /// a partition. PostgreSQL's PARTITION OF would then be waiting for this transaction.
    fn precedes_new_partitions(&self, parent: &Table, catalog: &Catalog) -> bool {
        let held = &self.transaction.held;
        let is_locked = |table: &Table| held.had_key(&keys::table_version(table.storage));
        is_locked(parent)
            || catalog.ancestors(parent).any(is_locked)
                && catalog.descendants(parent).into_iter().any(is_locked)
    }

    /// Comes before COPY asks for these locks: rows that are streamed cannot run again once one of
    /// them has missed a new partition.
    pub(super) async fn await_new_partitions(
        &self,
        table: &Table,
        locks: &[Lock],
        env: &Env,
    ) -> SqlResult<()> {
        if self.precedes_new_partitions(table, &env.catalog) {
            return Ok(());
        }
        let (mut locks, waiting) = (locks.to_vec(), Waiting::of(&env.context));
        self.transaction.held.retain_uncovered(&mut locks, waiting.tenure);
        let obstacles = self.definition_obstacles([(table.oid, LockMode::RowExclusive)], env);
        self.await_before(obstacles, true, locks, Vec::new(), waiting, env)
            .await
    }

    /// Notes the row because of which ON CONFLICT DO NOTHING skips a new one.
    pub(crate) fn note_skipped(&self, row: Bytes, env: &Env) {
        let skipped = &mut self.statement.write_locks.lock().skipped;
        if skipped.len() < MAX_LOCKS && has_firm_locks(&env.context) {
            skipped.push(Obstacle::row(row));
        }
    }

    /// A routine has caught an error: the causes of the last violation count as skipped too. They
    /// remain obstacles, because the handler may raise it again.
    pub fn note_caught(&self, context: &Context) {
        let noted = &mut *self.statement.write_locks.lock();
        for obstacle in &noted.obstacles {
            if noted.skipped.len() < MAX_LOCKS
                && has_firm_locks(context)
                && noted
                    .skipped
                    .iter()
                    .rev()
                    .take(noted.obstacles.len())
                    .all(|known| known.lock != obstacle.lock)
            {
                noted.skipped.push(obstacle.clone());
            }
        }
    }

    /// Whether [`Self::await_skipped`] has anything to do. `is_asking`: the statement makes a
    /// request in any case. Without that, an autocommit statement pays none for undone writes.
    pub fn has_skipped(&self, is_asking: bool) -> bool {
        let noted = self.statement.write_locks.lock();
        !noted.skipped.is_empty() || !noted.undone.is_empty() && (is_asking || self.locking.locks_writes)
    }

    /// After a failure: waits for the transactions that may be removing its cause, which hold a
    /// relation, a changed row or the obstacle. If one of them commits, the statement is outdated.
    pub async fn await_removers(&self, env: &Env, is_shared: impl Fn(u32) -> bool) -> SqlResult<()> {
        let noted = std::mem::take(&mut self.statement.write_locks.lock().obstacles);
        let (mut relations, rows): (Vec<_>, _) = noted.into_iter().partition(Obstacle::is_definition);
        // An autocommit statement has noted no locks on its tables.
        if !self.locking.locks_writes {
            let used = self.transaction.locks.uses().into_iter().map(|used| used.lock);
            relations.extend(used.map(|it| Obstacle::table(it.storage, it.mode.min(LockMode::RowExclusive))));
        }
        let mut obstacles = self.removable(relations, &is_shared);
        let rows = self.with_tables(self.removable(rows, &is_shared));
        self.want_only_causes();
        // The holder of a relation may yet need the locks that this statement is about to keep.
        if self.lacks_wanted(0) {
            let needed = self.needed_locks(env, &is_shared).unwrap_or_default();
            let (relations, waiting) = (std::mem::take(&mut obstacles), Waiting::of(&env.context));
            self.await_before(relations, true, needed.locks, needed.watched, waiting, env)
                .await?;
        }
        // The holder of a table removes rows without their locks, so the table comes first.
        self.lock_writes(env, None, is_shared).await?;
        obstacles.extend(rows);
        self.await_all(obstacles, env).await
    }

    /// The same for only the noted obstacles. It keeps the locks of its earlier writes.
    pub async fn await_obstacles(&self, env: &Env, is_shared: impl Fn(u32) -> bool) -> SqlResult<()> {
        let obstacles = std::mem::take(&mut self.statement.write_locks.lock().obstacles);
        self.await_all(self.removable(obstacles, is_shared), env).await
    }

    async fn await_all(&self, mut obstacles: Vec<Obstacle>, env: &Env) -> SqlResult<()> {
        let mut seen = BTreeSet::new();
        obstacles.retain(|obstacle| seen.insert(obstacle.lock.clone()));
        let busy = self.busy_obstacles(obstacles, true, env).await?;
        self.await_busy(busy, env).await
    }

    /// Waits for the removers of the duplicates of skipped rows, and for undone writes. It tries
    /// the locks of the written rows meanwhile, so that [`Self::lock_writes`] needs no second round
    /// trip. A wait for those could close a cycle with a lock that it is only trying.
    pub async fn await_skipped(&self, env: &Env, is_shared: impl Fn(u32) -> bool) -> SqlResult<()> {
        let needed = self.needed_locks(env, &is_shared).unwrap_or_default();
        let waiting = Waiting::of(&env.context);
        self.await_skipped_before(needed.locks, needed.watched, waiting, env, is_shared)
            .await
    }

    /// The same before a request for these locks, which it must not hold while it waits.
    pub(super) async fn await_skipped_before(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        env: &Env,
        is_shared: impl Fn(u32) -> bool,
    ) -> SqlResult<()> {
        let skipped = self.take_skipped(&locks, is_shared);
        // Skipped rows are often busy ones, whose updates would restart each attempt.
        self.await_before(skipped, self.attempt == 0, locks, watched, waiting, env)
            .await
    }

    /// Waits for obstacles, and tries these locks in the same round trip. It keeps the locks only
    /// if nothing is busy. `watches`: as for [`Self::busy_obstacles`].
    async fn await_before(
        &self,
        obstacles: Vec<Obstacle>,
        watches: bool,
        mut locks: Vec<Lock>,
        mut watched: Vec<KeyRange>,
        waiting: Waiting,
        env: &Env,
    ) -> SqlResult<()> {
        if obstacles.is_empty() {
            return Ok(());
        }
        let held = &self.transaction.held;
        if self.packs(locks.len(), waiting) {
            locks.clear();
        }
        watch_fences(locks.iter(), &mut watched);
        let (mark, written) = (held.mark(), held.try_in_order(locks.clone(), watched, waiting));
        let tried = self.busy_obstacles(obstacles, watches, env);
        let ((grant, refused), busy) = try_join(written, tried).await?;
        self.note_grant(&grant, likeliest_key(&locks));
        if !busy.is_empty() || !refused.is_empty() {
            // Their holders may yet write keys that PostgreSQL would not have reached.
            held.release(&locks, mark).await;
        }
        self.await_busy(busy, env).await
    }

    /// What skipped rows and undone writes have to wait for, besides these locks.
    pub(super) fn take_skipped(&self, needed: &[Lock], is_shared: impl Fn(u32) -> bool) -> Vec<Obstacle> {
        let mut skipped = std::mem::take(&mut self.statement.write_locks.lock().skipped);
        skipped.extend(self.take_undone(needed));
        self.with_tables(self.removable(skipped, is_shared))
    }

    /// The keys of undone writes, except those for which it waits in any case.
    fn take_undone(&self, needed: &[Lock]) -> Vec<Obstacle> {
        let mut undone = std::mem::take(&mut self.statement.write_locks.lock().undone);
        if undone.is_empty() || self.attempt >= UNDONE_ATTEMPTS {
            return Vec::new();
        }
        self.transaction.held.retain_uncovered(&mut undone, Tenure::Firm);
        let mut seen: BTreeSet<Bytes> = needed.iter().map(|lock| lock.key.0.clone()).collect();
        undone.retain(|lock| !keys::is_removal(lock) && seen.insert(lock.key.0.clone()));
        let obstacle = |lock: Lock| Obstacle {
            key: lock.key.0.clone(),
            lock,
        };
        undone.into_iter().map(obstacle).collect()
    }

    /// Those that another transaction could remove.
    fn removable(&self, mut obstacles: Vec<Obstacle>, is_shared: impl Fn(u32) -> bool) -> Vec<Obstacle> {
        obstacles.retain(|Obstacle { key, .. }| {
            self.attempt < OBSTACLE_ATTEMPTS
                && keys::storage(key).is_none_or(&is_shared)
                && ![LockMode::ForNoKeyUpdate, LockMode::ForUpdate]
                    .into_iter()
                    .any(|mode| self.transaction.held.has(&lock_on(key.clone(), mode)))
        });
        obstacles
    }

    /// Puts their tables first for an autocommit statement, which does not lock these.
    fn with_tables(&self, obstacles: Vec<Obstacle>) -> Vec<Obstacle> {
        if self.locking.locks_writes {
            return obstacles;
        }
        let tables: BTreeSet<u32> = obstacles
            .iter()
            .filter_map(|obstacle| keys::storage(&obstacle.key))
            .collect();
        let table = |storage| Obstacle::table(storage, LockMode::RowShare);
        tables.into_iter().map(table).chain(obstacles).collect()
    }

    /// Those that a remover has locked. `watches`: a change of any makes the statement outdated.
    pub(super) async fn busy_obstacles(
        &self,
        mut obstacles: Vec<Obstacle>,
        watches: bool,
        env: &Env,
    ) -> SqlResult<Vec<Obstacle>> {
        if obstacles.is_empty() || self.locking.snapshot.is_none() {
            return Ok(Vec::new());
        }
        let locks: Vec<Lock> = obstacles.iter().map(|obstacle| obstacle.lock.clone()).collect();
        let mut watched = Vec::new();
        if watches {
            watched.extend(obstacles.iter().filter_map(Obstacle::watched).take(MAX_WATCHED));
            watch_fences(locks.iter(), &mut watched);
        }
        let waiting = Waiting {
            wait: LockWait::Never {
                wanted: locks.len(),
                unchanged_since: None,
            },
            ..Waiting::of(&env.context)
        };
        let (holder, key) = (self.session.locks.new_holder(), likeliest_key(&locks));
        let Some(grant) = holder.take(locks, watched, waiting).await? else {
            return Ok(Vec::new());
        };
        holder.release_all().await;
        self.note_grant(&grant, key);
        let mut positions = 0..;
        obstacles.retain(|_| {
            positions
                .next()
                .is_some_and(|at| grant.taken.binary_search(&at).is_err())
        });
        Ok(obstacles)
    }

    /// Waits for one at a time, because its remover may yet lock the others.
    pub(super) async fn await_busy(&self, mut busy: Vec<Obstacle>, env: &Env) -> SqlResult<()> {
        let held = &self.transaction.held;
        while !busy.is_empty() {
            let first = busy.remove(0);
            let (watched, mut locks) = (Vec::from_iter(first.watched()), vec![first.lock]);
            let (waiting, mark) = (Waiting::of(&env.context), held.mark());
            held.retain_uncovered(&mut locks, waiting.tenure);
            if !locks.is_empty() {
                let _shown = env.context.backend.show_wait(wait_event(&locks));
                self.take(locks.clone(), watched, waiting, true).await?;
                held.release(&locks, mark).await;
            }
            busy = self.busy_obstacles(busy, true, env).await?;
        }
        Ok(())
    }
}

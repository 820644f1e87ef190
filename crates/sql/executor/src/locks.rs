//! Row and table locks. Each has two halves:
//!
//! | module | purpose |
//! |---|---|
//! | `held` | the locks at the owners of their keys, which make others wait, and may be lost |
//! | `enforced` | what the commit writes and checks for them, so that their holders conflict anyway |
//! | `written_in` | the settings with which a table was written, which that check may need |
//! | `rows` | the operator for FOR UPDATE and the other locking clauses |
//! | `demand` | how many rows it locks at a time |
//! | `candidates` | the rows that it leaves for a cursor to lock |
//! | `continued` | the rows beyond its LIMIT, in the place of those that the cursor skips |
//! | `writes` | the locks that READ COMMITTED takes for what it writes |
//! | `turns` | the order of those that foreign keys and AFTER triggers take |
//! | `speculative` | those of them that ON CONFLICT must not hold while it waits |
//! | `unawaited` | those of them that a statement need not await |
//! | `group` | one request for those of several statements |
//! | `unlocked` | those that an autocommit statement may yet need |
//! | `removers` | the wait for those who remove the cause of an error |
//! | `tentative` | the locks that optimistic statements take on hot rows |
//! | `exports` | exported snapshots, whose proof is a lock |
//! | `outlasting` | the locks that only show a wait for other transactions |
//! | `view` | `pg_locks` and `pg_blocking_pids` |

mod candidates;
mod continued;
mod demand;
mod enforced;
pub(crate) mod exports;
mod group;
mod held;
mod outlasting;
mod removers;
mod rows;
mod speculative;
mod tentative;
mod turns;
mod unawaited;
mod unlocked;
pub(crate) mod view;
mod writes;
pub(crate) mod written_in;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::try_join3;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::likeliest_key;
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use meridian_types::{Grant, Key, KeyRange, Lock, LockMode, LockWait, Timestamp};

pub use self::candidates::{Candidates, Noting, has_locking_limit};
pub use self::continued::LockingQuery;
pub use self::demand::Demand;
pub use self::enforced::{LockedRow, LockedTable, Locks, MAX_MARKED_ROWS, SchemaLock, TableUse};
pub use self::group::NeededLocks;
pub use self::held::{HeldLocks, Tenure, Waiting, lock_timeout};
pub use self::outlasting::Outlasting;
pub use self::removers::NEW_PARTITIONS;
pub(crate) use self::removers::Obstacle;
pub use self::turns::Place;
pub(crate) use self::turns::{LAST_TURN, Places, Step, Turns};
pub use self::unawaited::{Premises, Reference, blind_insert};
pub use self::writes::Handling;
pub(crate) use self::writes::WriteLocks;
use crate::ExecutionContext;
use crate::foreign_keys::is_enforced;

/// Each attempt of a long statement may find new rows that change before it locks them. After so
/// many, it escalates.
const PACKED_ATTEMPTS: usize = 6;

/// How a statement locks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Locking {
    /// The timestamp of its snapshot. `None`: it takes no locks at the owners.
    pub snapshot: Option<u64>,
    /// The same even then; 0 if the cluster version has no locks.
    pub since: u64,
    /// Its snapshot was taken after it began.
    pub is_fresh: bool,
    /// Its snapshot is its own.
    pub is_read_committed: bool,
    /// READ COMMITTED in a transaction block: it locks what it writes.
    pub locks_writes: bool,
    /// It locks no writes, but may yet lock its first rows: if they are hot, or if it fails.
    pub notes_changed_rows: bool,
    /// Its transaction has added foreign keys, so others may delete their rows without guard keys.
    pub has_new_parents: bool,
    /// With more locks, its transaction packs those on rows (R23d). `None`: it cannot.
    pub packs_beyond: Option<usize>,
}

/// A lock on a key.
pub fn lock_on(key: Bytes, mode: LockMode) -> Lock {
    Lock { key: Key(key), mode }
}

/// A lock on the table with this storage id.
pub fn table_lock(storage: u32, mode: LockMode) -> Lock {
    lock_on(keys::table_version(storage), mode)
}

/// The lock by which the changes of a sequence exclude each other. Its key is never written.
/// Nodes of 0.1.26 lock it too, in SHARE UPDATE EXCLUSIVE mode.
pub fn sequence_lock(sequence: Oid, mode: LockMode) -> Lock {
    lock_on([&keys::sequence(sequence)[..], b"t"].concat().into(), mode)
}

/// The sequence whose [`sequence_lock`] has this key.
pub fn locked_sequence(key: &[u8]) -> Option<Oid> {
    let record = key.strip_suffix(b"t")?;
    let oid = Oid(u32::from_be_bytes(*record.last_chunk()?));
    (keys::sequence(oid) == record).then_some(oid)
}

/// The locks on these tables, followed by their [gates](keys::share_gate), and the keys to watch.
/// Only one mode is used on a gate, so it is always free.
fn table_locks(tables: &[(u32, &str)], mode: LockMode) -> (Vec<Lock>, Vec<KeyRange>) {
    let locks = tables.iter().map(|&(storage, _)| table_lock(storage, mode));
    let shared = tables
        .iter()
        .filter(|_| matches!(mode, LockMode::Share | LockMode::ShareRowExclusive));
    let gates = shared.map(|&(storage, _)| lock_on(keys::share_gate(storage), LockMode::Share));
    let watched = tables.iter().filter_map(|&(storage, _)| match mode {
        _ if mode.excludes_checks() => Some(span(keys::table_contents(storage))),
        LockMode::ShareUpdateExclusive => Some(KeyRange::point(Key(keys::lock_marker(
            storage,
            keys::SHARE_UPDATE_MARKER,
        )))),
        _ => None,
    });
    (locks.chain(gates).collect(), watched.collect())
}

/// Watches the fences of the locked and watched rows, because a layer changes a row before its fold
/// writes it.
fn watch_fences<'a>(locks: impl Iterator<Item = &'a Lock>, watched: &mut Vec<KeyRange>) {
    let table_of = |key: &Key| keys::index_of(&key.0).and(keys::storage(&key.0));
    let mut tables = BTreeSet::new();
    tables.extend(locks.filter_map(|lock| table_of(&lock.key)));
    tables.extend(watched.iter().filter_map(|range| table_of(&range.start)));
    watched.extend(
        tables
            .into_iter()
            .map(|storage| KeyRange::point(Key(keys::fence(storage)))),
    );
}

pub(crate) fn span((start, end): (Bytes, Bytes)) -> KeyRange {
    KeyRange::new(Key(start), Key(end))
}

/// Whether a session has chosen PostgreSQL's behaviour, in which no lock yields.
pub fn has_firm_locks(context: &Context) -> bool {
    context.settings.is_on("meridian.read_committed")
}

/// What a session shows while it waits for these locks: the finest kind among them.
pub fn wait_event(locks: &[Lock]) -> WaitEvent {
    let has = |is_kind: fn(&[u8]) -> bool| locks.iter().any(|lock| is_kind(&lock.key.0));
    let is_row = |key: &[u8]| keys::index_of(key).is_some_and(|index| index > 0) || keys::is_guard(key);
    match () {
        () if has(is_row) => WaitEvent::Tuple,
        () if has(|key| keys::storage(key).is_some()) => WaitEvent::Relation,
        () if has(|key| keys::advisory_lock(key).is_some()) => WaitEvent::Advisory,
        () => WaitEvent::Object,
    }
}

impl ExecutionContext {
    /// The error of NOWAIT for a key.
    fn not_available(&self, what: &str, table: &str, key: &Bytes) -> SqlError {
        if let Some(observer) = &self.transaction.held.observer {
            observer.found_locked(key);
        }
        SqlError::new(
            state::LOCK_NOT_AVAILABLE,
            format!("could not obtain lock on {what} \"{table}\""),
        )
    }

    /// The snapshot from which the commit enforces the locks of this statement.
    pub(crate) fn since(&self) -> u64 {
        self.locking.since
    }

    /// Whether the statement packs the locks for which it has no other room.
    fn may_pack(&self) -> bool {
        self.locking.packs_beyond.is_some() && self.attempt < PACKED_ATTEMPTS
    }

    /// Has the commit enforce a lock on a row. Returns `false` if it escalates to the table.
    pub(crate) fn enforce_row(&self, key: Bytes, mode: LockMode) -> bool {
        let held = &self.transaction.held;
        // A replay must not need a table that the first run did without.
        let has_room = !held.is_crowded() || self.is_repeated && held.has(&lock_on(key.clone(), mode));
        let may_pack =
            |bytes: usize| has_room && self.may_pack() && held.reserve_packed(self.memory.budget(), 0, bytes);
        self.transaction.locks.lock_row(key, mode, self.since(), may_pack)
    }

    /// Waits for locks that the client has asked for. If their keys or the watched ones have
    /// changed since the snapshot, the statement is [outdated](HeldLocks::take_outdated).
    pub(crate) async fn wait_for(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        env: &Env,
    ) -> SqlResult<()> {
        self.wait_as(locks, watched, Waiting::requested(&env.context), env)
            .await
    }

    async fn wait_as(
        &self,
        mut locks: Vec<Lock>,
        mut watched: Vec<KeyRange>,
        waiting: Waiting,
        env: &Env,
    ) -> SqlResult<()> {
        self.transaction.held.retain_uncovered(&mut locks, waiting.tenure);
        if locks.is_empty() {
            return Ok(());
        }
        let _shown = env.context.backend.show_wait(wait_event(&locks));
        if waiting.tenure == Tenure::Promised {
            self.note_overtaking();
            let rows = self.prepend_write_locks(&mut locks, &mut watched, env);
            if self.locking.is_read_committed && self.locking.snapshot.is_some() && self.has_skipped(true) {
                let is_shared = |storage| self.is_shared_table(storage, env);
                Box::pin(self.await_skipped_before(locks.clone(), watched.clone(), waiting, env, is_shared))
                    .await?;
            }
            if !rows.is_empty() {
                return Box::pin(self.take_speculative(&rows, locks, watched, waiting)).await;
            }
        }
        self.take(locks, watched, waiting, true).await.map(drop)
    }

    /// From here on, the statement may take its locks in another order than PostgreSQL. So it gives
    /// them up rather than be part of a deadlock.
    pub(crate) fn leave_order(&self) {
        // A rehearsal has no snapshot, and must not begin an offer for the statement that runs.
        if self.locking.is_read_committed && self.locking.snapshot.is_some() {
            self.transaction.held.begin_offer();
        }
    }

    /// Comes before a request, which overtakes the unlocked writes of an autocommit statement.
    fn note_overtaking(&self) {
        if self.locking.is_read_committed && self.locking.notes_changed_rows {
            let has_written = self.transaction.written.mark() != [0, 0];
            if has_written || !self.statement.changed_rows.lock().is_empty() {
                self.transaction.held.note_overtaking();
            }
        }
    }

    /// READ COMMITTED: waits for the statement's earlier writes, before a request that cannot
    /// carry their locks.
    pub(crate) async fn await_earlier_writes(&self, env: &Env) -> SqlResult<()> {
        if !self.locking.is_read_committed || self.locking.snapshot.is_none() {
            return Ok(());
        }
        self.expect_later_locks();
        self.note_overtaking();
        let is_shared = |storage| self.is_shared_table(storage, env);
        if self.has_skipped(true) {
            self.await_skipped(env, is_shared).await?;
        }
        self.lock_earlier_writes(env, is_shared).await
    }

    /// [`Self::try_for`] for locks that the client has asked for. Those of the statement's earlier
    /// writes are tried in the same round trip. If one is busy, it waits for them first.
    pub(crate) async fn try_after_writes(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        choice: (usize, bool),
        env: &Env,
    ) -> SqlResult<Grant> {
        let (held, requested) = (&self.transaction.held, Waiting::requested(&env.context));
        let (mut earlier, mut of_writes) = (Vec::new(), Vec::new());
        let (mut rows, mut skipped) = (Vec::new(), Vec::new());
        if self.locking.is_read_committed && self.locking.snapshot.is_some() && !self.is_repeated {
            let mut new = locks.clone();
            held.retain_uncovered(&mut new, requested.tenure);
            if !new.is_empty() {
                rows = self.prepend_write_locks(&mut earlier, &mut of_writes, env);
                skipped = self.take_skipped(&earlier, |storage| self.is_shared_table(storage, env));
            }
        }
        if earlier.is_empty() && skipped.is_empty() {
            return self.try_for(locks, watched, choice, requested).await;
        }
        // Two concurrent requests must not name the same lock.
        let mut seen = BTreeSet::from_iter(locks.iter().cloned());
        let mut others = earlier.clone();
        others.retain(|lock| seen.insert(lock.clone()));
        let (mark, all) = (held.mark(), (others.len(), false));
        let (_, grant, busy) = Box::pin(try_join3(
            self.try_for(others, of_writes.clone(), all, Waiting::of(&env.context)),
            self.try_for(locks.clone(), watched.clone(), choice, requested),
            self.busy_obstacles(skipped, self.attempt == 0, env),
        ))
        .await?;
        if busy.is_empty() && earlier.iter().all(|lock| held.has(lock)) {
            return Ok(grant);
        }
        held.release(&Vec::from_iter(seen), mark).await;
        Box::pin(self.await_busy(busy, env)).await?;
        Box::pin(self.take_earlier(&rows, earlier, of_writes, env)).await?;
        self.try_for(locks, watched, choice, requested).await
    }

    /// Takes up to `wanted` free locks, and returns their positions. A replay finds only those
    /// free that the first run has taken. `only_unchanged`: skips outdated keys too.
    async fn try_for(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        (wanted, only_unchanged): (usize, bool),
        waiting: Waiting,
    ) -> SqlResult<Grant> {
        self.note_overtaking();
        let held = &self.transaction.held;
        let is_free = |lock: &Lock| self.locking.snapshot.is_none() || held.has_for(lock, waiting.tenure);
        let free = locks.iter().enumerate().filter(|(_, lock)| is_free(lock));
        let known = Grant {
            taken: free.map(|(position, _)| position).take(wanted).collect(),
            ..Grant::default()
        };
        if self.is_repeated || known.taken.len() == locks.len() {
            known
                .taken
                .iter()
                .filter_map(|at| locks.get(*at))
                .for_each(|lock| _ = held.claim(lock, waiting.tenure));
            return Ok(known);
        }
        let waiting = Waiting {
            wait: LockWait::Never {
                wanted,
                unchanged_since: self.locking.snapshot.filter(|_| only_unchanged).map(Timestamp),
            },
            ..waiting
        };
        Ok(self.take(locks, watched, waiting, true).await?.unwrap_or(known))
    }

    async fn take(
        &self,
        locks: Vec<Lock>,
        mut watched: Vec<KeyRange>,
        waiting: Waiting,
        is_awaited: bool,
    ) -> SqlResult<Option<Grant>> {
        if self.locking.snapshot.is_none() {
            return Ok(None);
        }
        watch_fences(locks.iter(), &mut watched);
        let (held, key) = (&self.transaction.held, likeliest_key(&locks));
        let packs = self.packs(locks.len(), waiting);
        let may_offer = self.locking.is_read_committed && waiting.wait == LockWait::Patiently;
        let offer = self.locking.snapshot.filter(|_| may_offer && !self.is_repeated);
        let grant = match offer.and_then(|snapshot| held.offer(snapshot)) {
            _ if !is_awaited => held.take_unawaited(locks, watched, waiting).await?,
            Some(offer) => Box::pin(held.take_offering(locks, watched, waiting, offer, packs)).await?,
            None if packs => Box::pin(held.take_packed(locks, watched, waiting)).await?,
            None => held.take(locks, watched, waiting).await?,
        };
        Ok(grant.inspect(|grant| self.note_grant(grant, key)))
    }

    /// Whether a request packs its locks, which are so many. A packed lock never yields or expires.
    fn packs(&self, count: usize, waiting: Waiting) -> bool {
        let is_beyond = |limit| self.transaction.held.count() + count > limit;
        waiting.tenure >= Tenure::Firm && self.locking.packs_beyond.is_some_and(is_beyond)
    }

    /// Notes whether a grant makes the statement outdated. `key`: the likeliest cause.
    fn note_grant(&self, grant: &Grant, key: Option<Bytes>) {
        if self
            .locking
            .snapshot
            .is_some_and(|snapshot| grant.newest.0 > snapshot)
        {
            let held = &self.transaction.held;
            held.note_outdated(grant.newest.0);
            if let Some((observer, key)) = held.observer.as_ref().zip(key) {
                observer.found_outdated(&key);
            }
        }
    }

    /// Locks a table for writing, and those that its foreign keys read at the statement's end.
    pub async fn lock_with_parents(&self, table: &Table, env: &Env) -> SqlResult<()> {
        let is_deferred = |key| self.transaction.constraints.lock().is_deferred(table, key);
        let others = table
            .foreign_keys
            .iter()
            .filter(|key| key.to != table.oid && !is_deferred(key.oid) && is_enforced(table, key, env));
        let parents: BTreeSet<u32> = others
            .filter_map(|key| env.catalog.table(key.to))
            .map(|parent| parent.storage)
            .collect();
        let mut locks = vec![table_lock(table.storage, LockMode::RowExclusive)];
        locks.extend(
            parents
                .into_iter()
                .map(|storage| table_lock(storage, LockMode::RowShare)),
        );
        if table.is_partitioned() {
            Box::pin(self.await_new_partitions(table, &locks, env)).await?;
        }
        self.wait_as(locks, Vec::new(), Waiting::of(&env.context), env)
            .await
    }

    /// Locks tables in one mode. `tables`: their storage ids and names.
    pub async fn lock_tables(
        &self,
        tables: &[(u32, &str)],
        mode: LockMode,
        is_nowait: bool,
        waiting: Waiting,
        env: &Env,
    ) -> SqlResult<()> {
        let (mut locks, watched) = table_locks(tables, mode);
        // A later TRUNCATE or rewrite in this snapshot would not know of a new publication.
        if !self.locking.is_read_committed && mode >= LockMode::ShareUpdateExclusive {
            let gates = tables.iter().map(|&(storage, _)| keys::publication_gate(storage));
            locks.extend(gates.map(|gate| lock_on(gate, LockMode::Share)));
        }
        if !is_nowait {
            return self.wait_as(locks, watched, waiting, env).await;
        }
        let all = locks.len();
        let Grant { taken, .. } = self.try_after_writes(locks, watched, (all, false), env).await?;
        let mut missing = tables.iter().enumerate().filter(|(at, _)| !taken.contains(at));
        missing.next().map_or(Ok(()), |(_, (storage, name))| {
            Err(self.not_available("relation", name, &keys::table_version(*storage)))
        })
    }
}

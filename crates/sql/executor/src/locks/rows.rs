//! The operator for FOR UPDATE and the other locking clauses, with NOWAIT and SKIP LOCKED.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::catalog::{FIRST_AHEAD, keys};
use meridian_sql_ir::expr::{Env, Row, eval_all};
use meridian_sql_ir::plan::{LockWait, Plan, RowLock};
use meridian_sql_types::{Datum, SqlResult};
use meridian_types::limits::MAX_BATCH_KEYS;
use meridian_types::{Key, KeyRange, Lock, LockMode};

use super::{Demand, MAX_MARKED_ROWS, Tenure, Waiting, lock_on, span, table_lock};
use crate::rows::row_key;
use crate::{BATCH, ExecutionContext, Rows, produce};

/// How many candidates SKIP LOCKED offers the owner beyond those that it wants.
pub(super) const SPARE_CANDIDATES: usize = 32;

/// The locks of rows that have yet to be asked for.
#[derive(Default)]
struct Wanted {
    locks: Vec<Lock>,
    watched: Vec<KeyRange>,
    /// The tables of which all markers are watched.
    watched_tables: Vec<u32>,
    /// The tables that are locked instead of further rows.
    escalated: BTreeSet<u32>,
}

/// One locking clause for one table.
struct Clause<'a> {
    lock: &'a RowLock,
    /// The lock on each row's guard key, through which foreign keys and the clause meet.
    guard: Option<LockMode>,
    /// No other session can see the table.
    is_private: bool,
    /// It stands for one partition of the table that the query names.
    is_partition: bool,
}

/// Clauses for the partitions that have these rows, in the place of their partitioned tables.
pub(super) fn in_partitions<'a>(
    locks: &[RowLock],
    rows: impl Iterator<Item = &'a Row> + Clone,
    env: &Env,
) -> SqlResult<Vec<RowLock>> {
    let mut all = Vec::new();
    for lock in locks.iter().filter(|lock| lock.table.is_partitioned()) {
        let mut seen = BTreeSet::new();
        for row in rows.clone() {
            if let [Datum::Bytea(locator)] = eval_all(&lock.key, row, env)?.as_slice()
                && let Some(leaf) = env.catalog.located(locator).filter(|leaf| seen.insert(leaf.oid))
            {
                all.push(RowLock {
                    table: Arc::new(leaf.clone()),
                    ..lock.clone()
                });
            }
        }
    }
    Ok(all)
}

impl<'a> Clause<'a> {
    fn new(lock: &'a RowLock, run: &ExecutionContext, env: &Env) -> Self {
        // Rows that the transaction has bulk-loaded are newer than any snapshot that it can take.
        let is_unpublished = run.committed.as_ref().is_some_and(|catalog| {
            let known = catalog.table(lock.table.oid);
            lock.table.storage >= FIRST_AHEAD && known.is_none_or(|known| known.storage != lock.table.storage)
        });
        let guard = match lock.mode {
            LockMode::ForUpdate => Some(LockMode::Exclusive),
            LockMode::ForKeyShare => Some(LockMode::RowShare),
            _ => None,
        };
        Self {
            lock,
            guard: guard.filter(|_| env.catalog.references_to(lock.table.oid).next().is_some()),
            is_private: is_unpublished || Some(lock.table.schema) == env.context.temporary_schema,
            is_partition: false,
        }
    }

    /// The clauses of a query, and those of [`in_partitions`].
    fn all(locks: &'a [RowLock], partitions: &'a [RowLock], run: &ExecutionContext, env: &Env) -> Vec<Self> {
        let of_partition = |lock| Self {
            is_partition: true,
            ..Self::new(lock, run, env)
        };
        let named = locks.iter().map(|lock| Self::new(lock, run, env));
        named.chain(partitions.iter().map(of_partition)).collect()
    }

    /// `None`: the row of an outer join is missing, or is that of another clause.
    fn key(&self, row: &Row, env: &Env) -> SqlResult<Option<Bytes>> {
        let values = eval_all(&self.lock.key, row, env)?;
        Ok(match values.as_slice() {
            [Datum::Bytea(locator)] if self.is_partition => {
                Some(locator.clone()).filter(|key| keys::storage(key) == Some(self.lock.table.storage))
            }
            _ if self.lock.table.is_partitioned() || values.iter().any(Datum::is_null) => None,
            _ => Some(row_key(&self.lock.table, &values)),
        })
    }

    fn locks(&self, key: &Bytes) -> impl Iterator<Item = Lock> + use<> {
        let guard = self.guard.map(|mode| lock_on(keys::guard(key), mode));
        // An owner cannot tell a deletion from an update. Without a guard key, ROW SHARE makes the
        // optimistic writers of the row ask for the lock that their change needs.
        let is_key_share = self.lock.mode == LockMode::ForKeyShare;
        let guard = guard.or_else(|| is_key_share.then(|| lock_on(key.clone(), LockMode::RowShare)));
        [lock_on(key.clone(), self.lock.mode)].into_iter().chain(guard)
    }

    fn escalated(&self) -> Lock {
        table_lock(self.lock.table.storage, LockMode::Exclusive)
    }

    /// Whether the transaction has the whole table, so that all rows are free for it.
    fn is_escalated(&self, run: &ExecutionContext) -> bool {
        run.transaction.held.claim(&self.escalated(), Tenure::Promised)
    }

    fn intention(&self) -> Lock {
        table_lock(self.lock.table.storage, LockMode::RowShare)
    }
}

impl ExecutionContext {
    /// Locks the rows of a plan.
    pub(super) fn lock_input<'a>(
        &'a self,
        input: &'a Plan,
        locks: &'a [RowLock],
        demand: Option<Demand>,
        env: Arc<Env>,
    ) -> Rows<'a> {
        match input {
            // Skipped rows do not count against LIMIT.
            Plan::Limit(candidates, limit) if locks.iter().any(|lock| lock.wait == LockWait::Skip) => {
                let rows = self.limit_of(limit, env.clone(), move |wanted| {
                    self.lock_each(self.rows(candidates, env.clone()), locks, wanted, demand, env)
                });
                self.measured(input, rows)
            }
            input => self.lock_each(self.rows(input, env.clone()), locks, None, demand, env),
        }
    }

    /// Locks rows. `wanted`: how many of them the LIMIT of a SKIP LOCKED needs.
    pub(super) fn lock_each<'a>(
        &'a self,
        mut input: Rows<'a>,
        locks: &'a [RowLock],
        wanted: Option<u64>,
        demand: Option<Demand>,
        env: Arc<Env>,
    ) -> Rows<'a> {
        if locks.iter().any(|lock| lock.wait == LockWait::Skip) {
            return self.skip_locked(input, locks, wanted, demand, env);
        }
        produce(move |mut out| async move {
            let (mut waited, mut tried) = (Wanted::default(), Wanted::default());
            let (locks_at_end, mut sent) = (demand == Some(Demand::All), 0);
            while let Some(mut batch) = input.try_next().await? {
                let partitions = in_partitions(locks, batch.iter(), &env)?;
                let clauses = Clause::all(locks, &partitions, self, &env);
                let clauses: Vec<&Clause<'_>> = clauses.iter().collect();
                while !batch.is_empty() {
                    let asked = demand.and_then(|demand| demand.after(sent));
                    let rest = batch.split_off(batch.len().min(asked.unwrap_or(usize::MAX)));
                    self.note_rows(&clauses, &batch, &mut waited, &mut tried, &env)
                        .await?;
                    if !locks_at_end || waited.locks.len() + tried.locks.len() >= MAX_BATCH_KEYS {
                        self.lock_all(std::mem::take(&mut waited), std::mem::take(&mut tried), &env)
                            .await?;
                    }
                    sent += batch.len();
                    out.send(std::mem::replace(&mut batch, rest)).await;
                }
            }
            self.lock_all(waited, tried, &env).await
        })
    }

    /// Whether other sessions can see all these tables.
    pub(super) fn are_shared(&self, locks: &[RowLock], env: &Env) -> bool {
        locks.iter().all(|lock| !Clause::new(lock, self, env).is_private)
    }

    /// Takes only the locks on the tables.
    pub(super) async fn lock_intentions(&self, locks: &[RowLock], env: &Env) -> SqlResult<()> {
        let mut intentions = Vec::new();
        for clause in locks.iter().map(|lock| Clause::new(lock, self, env)) {
            self.keep_definition(&clause.lock.table).await?;
            intentions.extend((!clause.is_private).then(|| clause.intention()));
        }
        self.wait_for(intentions, Vec::new(), env).await
    }

    /// Adds the locks of a batch, row by row as in PostgreSQL. `tried` gets those with NOWAIT.
    async fn note_rows(
        &self,
        clauses: &[&Clause<'_>],
        rows: &[Row],
        waited: &mut Wanted,
        tried: &mut Wanted,
        env: &Env,
    ) -> SqlResult<()> {
        for clause in clauses {
            self.keep_definition(&clause.lock.table).await?;
            let wanted = if clause.lock.wait == LockWait::Wait {
                &mut *waited
            } else {
                &mut *tried
            };
            wanted
                .locks
                .extend((!clause.is_private).then(|| clause.intention()));
        }
        let enforced = &self.transaction.locks;
        for row in rows {
            for clause in clauses {
                let RowLock {
                    table, mode, wait, ..
                } = clause.lock;
                let Some(key) = clause.key(row, env)? else {
                    continue;
                };
                let wanted = if *wait == LockWait::Wait {
                    &mut *waited
                } else {
                    &mut *tried
                };
                if self.enforce_row(key.clone(), *mode) {
                    let markers = enforced.exclude_sharers(&key, *mode, self.since());
                    if !clause.is_private {
                        wanted.locks.extend(clause.locks(&key));
                        if let Some(markers) = markers {
                            wanted.watched.push(span(markers));
                        } else if enforced.has_coarse_markers() {
                            self.watch_sharers(&key, *mode, &mut wanted.watched, &mut wanted.watched_tables);
                        }
                        if *mode == LockMode::ForShare && wanted.watched.len() < MAX_MARKED_ROWS {
                            wanted
                                .watched
                                .push(KeyRange::point(Key(keys::exclusive_marker(&key))));
                        }
                    }
                } else if !clause.is_private && wanted.escalated.insert(table.storage) {
                    wanted.locks.push(clause.escalated());
                    wanted.watched.push(span(keys::table_contents(table.storage)));
                }
            }
        }
        // A large commit writes these rows back, and no gate keeps it from holders of SHARE.
        for Clause { lock, .. } in clauses.iter().filter(|clause| !clause.is_private) {
            if lock.mode > LockMode::ForShare && enforced.has_packed_rows() {
                let wanted = if lock.wait == LockWait::Wait {
                    &mut *waited
                } else {
                    &mut *tried
                };
                wanted
                    .locks
                    .push(table_lock(lock.table.storage, LockMode::RowExclusive));
            }
        }
        Ok(())
    }

    /// Takes the locks, or fails.
    async fn lock_all(&self, waited: Wanted, tried: Wanted, env: &Env) -> SqlResult<()> {
        self.wait_for(waited.locks, waited.watched, env).await?;
        let Wanted {
            mut locks, watched, ..
        } = tried;
        self.transaction
            .held
            .retain_uncovered(&mut locks, Tenure::Promised);
        if locks.is_empty() {
            return Ok(());
        }
        // As in PostgreSQL, NOWAIT and SKIP LOCKED do wait for the lock on the table.
        let waiting = Waiting::requested(&env.context);
        let all = locks.len();
        let mut taken = self
            .try_after_writes(locks.clone(), watched, (all, false), env)
            .await?
            .taken;
        let mut intentions = locks.clone();
        intentions.retain(|lock| {
            let is_intention = lock.mode == LockMode::RowShare && keys::index_of(&lock.key.0).is_none();
            is_intention && !self.transaction.held.has_for(lock, Tenure::Promised)
        });
        if taken.len() < all && !intentions.is_empty() {
            self.wait_for(intentions, Vec::new(), env).await?;
            taken = self
                .try_for(locks.clone(), Vec::new(), (all, false), waiting)
                .await?
                .taken;
        }
        if taken.len() == all {
            return Ok(());
        }
        // The positions ascend, so the first gap is a lock that is not free.
        let free = taken
            .iter()
            .enumerate()
            .take_while(|(at, taken)| at == *taken)
            .count();
        let key = locks.get(free).map(|lock| lock.key.0.clone()).unwrap_or_default();
        let table = keys::storage(&key).and_then(|storage| env.catalog.table_stored_at(storage));
        Err(self.not_available(
            "row in relation",
            table.map_or("", |table| table.name.as_str()),
            &key,
        ))
    }

    /// The rows that can be locked without waiting. `wanted`: how many of them its LIMIT needs.
    /// Without that or a demand, it locks few at first, in case the reader stops.
    fn skip_locked<'a>(
        &'a self,
        mut input: Rows<'a>,
        locks: &'a [RowLock],
        wanted: Option<u64>,
        demand: Option<Demand>,
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut intentions = self.intentions_to_skip(&Clause::all(locks, &[], self, &env));
            let (mut candidates, mut sent, mut newest_skipped) = (VecDeque::new(), 0, 0);
            loop {
                if candidates.is_empty() {
                    let Some(batch) = input.try_next().await? else {
                        break;
                    };
                    candidates = VecDeque::from(batch);
                }
                let partitions = in_partitions(locks, candidates.iter(), &env)?;
                let clauses = Clause::all(locks, &partitions, self, &env);
                intentions.extend(self.intentions_to_skip(&clauses[locks.len()..]));
                let (skipping, others): (Vec<_>, Vec<_>) = clauses
                    .iter()
                    .partition(|clause| clause.lock.wait == LockWait::Skip);
                let left =
                    wanted.map(|wanted| usize::try_from(wanted).unwrap_or(usize::MAX).saturating_sub(sent));
                let asked = demand.and_then(|demand| demand.after(sent));
                let left = left.into_iter().chain(asked).min().unwrap_or(sent);
                let (free, newest) = self
                    .take_free(
                        &skipping,
                        std::mem::take(&mut intentions),
                        &mut candidates,
                        left.clamp(1, BATCH),
                        &env,
                    )
                    .await?;
                newest_skipped = newest_skipped.max(newest);
                if free.is_empty() {
                    continue;
                }
                let (mut waited, mut tried) = (Wanted::default(), Wanted::default());
                self.note_rows(&others, &free, &mut waited, &mut tried, &env)
                    .await?;
                self.lock_all(waited, tried, &env).await?;
                sent += free.len();
                out.send(free).await;
            }
            self.wait_for(intentions, Vec::new(), &env).await?;
            // A row that has changed since the snapshot may be free and still wanted.
            if newest_skipped > 0 && self.attempt < 2 {
                self.transaction.held.note_outdated(newest_skipped);
            }
            Ok(())
        })
    }

    /// The locks on tables that the clauses with SKIP LOCKED still need.
    fn intentions_to_skip(&self, clauses: &[Clause<'_>]) -> Vec<Lock> {
        let shared = clauses
            .iter()
            .filter(|clause| clause.lock.wait == LockWait::Skip && !clause.is_private);
        let mut intentions: Vec<Lock> = shared.map(Clause::intention).collect();
        self.transaction
            .held
            .retain_uncovered(&mut intentions, Tenure::Promised);
        intentions
    }

    /// Locks up to `wanted` of the first candidates, and removes those that it has tried. Also
    /// returns the newest write among those that were skipped as outdated. The locks on the tables,
    /// `intentions`, go with the same request.
    async fn take_free(
        &self,
        clauses: &[&Clause<'_>],
        intentions: Vec<Lock>,
        candidates: &mut VecDeque<Row>,
        wanted: usize,
        env: &Env,
    ) -> SqlResult<(Vec<Row>, u64)> {
        // The owner chooses by the first lock of each row. The others are nearly always free then.
        let mut offered: Vec<Vec<Lock>> = Vec::new();
        for row in candidates.iter().take(wanted + SPARE_CANDIDATES) {
            let mut locks = Vec::new();
            for clause in clauses
                .iter()
                .filter(|clause| !clause.is_private && !clause.is_escalated(self))
            {
                locks.extend(clause.key(row, env)?.iter().flat_map(|key| clause.locks(key)));
            }
            if locks.is_empty() && !offered.is_empty() {
                break;
            }
            let has_none = locks.is_empty();
            offered.push(locks);
            if has_none {
                break;
            }
        }
        let held = &self.transaction.held;
        let waiting = Waiting::requested(&env.context);
        let mark = held.mark();
        let firsts: Vec<Lock> = offered
            .iter()
            .filter_map(|locks| locks.first())
            .cloned()
            .collect();
        let mut watched = Vec::new();
        for clause in clauses.iter().filter(|clause| !clause.is_private) {
            if clause.lock.mode >= LockMode::ForNoKeyUpdate {
                watched.push(span(keys::all_share_markers(clause.lock.table.storage)));
            }
        }
        let (mut chosen, mut newest) = (vec![0], 0);
        if firsts.is_empty() {
            self.wait_for(intentions, Vec::new(), env).await?;
        } else {
            let (mut tables, all) = (
                intentions.len(),
                [intentions.as_slice(), firsts.as_slice()].concat(),
            );
            let mut grant = self
                .try_after_writes(all, watched.clone(), (tables + wanted, true), env)
                .await?;
            if grant.taken.partition_point(|at| *at < tables) < tables {
                held.release(&firsts, mark).await;
                self.wait_for(intentions, Vec::new(), env).await?;
                (tables, grant) = (0, self.try_for(firsts, watched, (wanted, true), waiting).await?);
            }
            chosen = grant
                .taken
                .iter()
                .filter_map(|at| at.checked_sub(tables))
                .collect();
            newest = grant.newest_skipped.0;
        }
        let tried = match chosen.last() {
            Some(last) if chosen.len() >= wanted => last + 1,
            _ => offered.len(),
        };
        let locks_of = |at: &usize| offered.get(*at).into_iter().flatten();
        let rest: Vec<Lock> = chosen
            .iter()
            .flat_map(|at| locks_of(at).skip(1))
            .cloned()
            .collect();
        if !rest.is_empty() {
            let grant = self
                .try_for(rest.clone(), Vec::new(), (rest.len(), true), waiting)
                .await?;
            newest = newest.max(grant.newest_skipped.0);
            let taken: BTreeSet<&Lock> = grant.taken.iter().filter_map(|at| rest.get(*at)).collect();
            let is_busy = |at: &mut usize| locks_of(at).skip(1).any(|lock| !taken.contains(lock));
            let busy: Vec<usize> = chosen.extract_if(.., is_busy).collect();
            let kept: BTreeSet<&Lock> = chosen.iter().flat_map(locks_of).collect();
            let unused = busy.iter().flat_map(locks_of).filter(|lock| !kept.contains(lock));
            let unused: Vec<Lock> = unused.cloned().collect();
            held.release(&unused, mark).await;
        }
        let tried = candidates.drain(..tried.min(candidates.len())).enumerate();
        let free: Vec<Row> = tried
            .filter_map(|(at, row)| chosen.binary_search(&at).is_ok().then_some(row))
            .collect();
        for clause in clauses.iter().filter(|_| !free.is_empty()) {
            self.keep_definition(&clause.lock.table).await?;
            let mut fits = true;
            for row in &free {
                if let Some(key) = clause.key(row, env)? {
                    self.transaction
                        .locks
                        .exclude_sharers(&key, clause.lock.mode, self.since());
                    fits &= self.enforce_row(key, clause.lock.mode);
                }
            }
            if !fits && !clause.is_private {
                self.try_table(clause.lock.table.storage, waiting).await?;
            }
        }
        Ok((free, newest))
    }
}

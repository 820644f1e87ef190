//! The rows of a locking query that is read in parts, as through a cursor.
//!
//! The query computes all its rows at once, and its locking clause notes their keys. If the clause
//! is *deferred*, it locks nothing, and the reader locks each row before it returns it.
//!
//! The *partners* of a row are the values that it has from unlocked inputs of its joins. A recheck
//! joins the newest versions of the locked rows with these.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_ir::catalog::{Catalog, Index, Table};
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::plan::{LockWait, Plan, RowLock};
use meridian_sql_types::encoding::row::encode_columns;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult};

use super::Demand;
use super::demand::clause_id;
use super::rows::{SPARE_CANDIDATES, in_partitions};
use crate::rows::{decode, row_key};
use crate::{BATCH, ExecutionContext, Rows, load_row, produce};

/// A query whose candidates need more memory locks all its rows at once.
const MAX_BYTES: usize = 64 << 20;

/// What a query notes about its rows, besides their keys.
#[derive(Clone, Copy, Default)]
pub struct Noting {
    /// Whether it leaves its locks to a reader that can recheck rows.
    pub is_deferred: bool,
    /// How many partners each row of the plan has at its end.
    pub partners: usize,
    /// Whether the reader needs the results, because a LIMIT lets rows move up.
    pub keeps_results: bool,
}

/// The keys of the rows of a locking query.
pub struct Candidates {
    /// The [`clause_id`] of its locking clause.
    clause: usize,
    /// What the clause locks. The keys are columns of `keys`.
    locks: Vec<RowLock>,
    /// For each row, the primary keys of its locked tables.
    keys: Vec<Row>,
    noting: Noting,
    /// For each row, if the [`Noting`] asks for them.
    partners: Vec<Row>,
    results: Vec<Row>,
    /// The query itself has locked the rows below this number.
    first_unlocked: usize,
    /// Further rows did not fit, or could not be told from these.
    is_cut: bool,
    held: Held,
}

/// The locking clause that gives a plan its rows, one for one.
fn clause_of(mut plan: &Plan) -> Option<(&Plan, &[RowLock])> {
    loop {
        plan = match plan {
            Plan::Project(input, _)
            | Plan::OneTimeFilter(input, _)
            | Plan::With { body: input, .. }
            | Plan::Snapshot(input) => input,
            Plan::Lock(input, locks) => return Some((input, locks)),
            _ => return None,
        };
    }
}

/// The primary key of a stored row.
async fn primary_key(run: &ExecutionContext, table: &Table, stored: Bytes, env: &Env) -> SqlResult<Row> {
    let ids = table.primary().map(Index::column_ids).unwrap_or_default();
    let positions: Vec<usize> = ids.into_iter().filter_map(|id| table.position(id)).collect();
    let (is_key, mut held) = (|at: usize| positions.contains(&at), run.memory.hold());
    let stored = load_row(&*run.txn, table, stored, &is_key, &mut held).await?;
    let row = decode(table, &stored, &env.catalog)?;
    Ok(positions.iter().filter_map(|at| row.get(*at).cloned()).collect())
}

impl Candidates {
    fn new(input: &Plan, locks: &[RowLock], noting: Noting, held: Held) -> Self {
        let mut locks = locks.to_vec();
        for (position, value) in locks.iter_mut().flat_map(|lock| &mut lock.key).enumerate() {
            *value = Expr::column(position, value.ty);
        }
        Self {
            clause: clause_id(input),
            locks,
            keys: Vec::new(),
            partners: Vec::new(),
            results: Vec::new(),
            noting,
            first_unlocked: if noting.is_deferred { 0 } else { usize::MAX },
            is_cut: false,
            held,
        }
    }

    /// Counts the memory of a part of a row, unless that is too much.
    fn admits(&mut self, part: &Row) -> bool {
        self.is_cut = self.is_cut
            || self.held.bytes() > MAX_BYTES
            || self.held.add_row(part, size::slot::<Row>()).is_err();
        !self.is_cut
    }

    fn add(&mut self, keys: Vec<Row>) {
        for key in keys {
            if self.admits(&key) {
                self.keys.push(key);
            }
        }
    }

    /// Takes the partners from the next rows of the query.
    fn keep(&mut self, rows: &mut [Row]) {
        for row in rows {
            let partners = row.split_off(row.len().saturating_sub(self.noting.partners));
            // A query that has locked its rows needs their keys more than a refill.
            if !self.is_deferred() && self.held.bytes() > MAX_BYTES / 2 {
                continue;
            }
            if !partners.is_empty() && self.admits(&partners) {
                self.partners.push(partners);
            }
            if self.noting.keeps_results && self.admits(row) {
                self.results.push(row.clone());
            }
        }
    }

    /// These candidates, followed by the others among the rows of the same query with a higher
    /// LIMIT. Each of those rows has its result, `width` partners and its keys. A position does
    /// not identify a row, since the order of the query need not be total. If ties have replaced
    /// known rows, as many of the first others are left out, because they may be the ones that an
    /// OFFSET has skipped before. So are the rows that SKIP LOCKED has passed.
    pub fn extended(&self, rows: Vec<Row>, width: usize, mut held: Held) -> SqlResult<Self> {
        let identity = |key: &[Datum], partners: &[Datum]| {
            let (mut bytes, partners) = (Vec::new(), partners.iter().take(self.noting.partners));
            encode_columns((1..).zip(key.iter().chain(partners)), &mut bytes);
            bytes
        };
        let mut known: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
        for (number, key) in self.keys.iter().enumerate() {
            *known.entry(identity(key, self.partners(number))).or_default() += 1;
        }
        let key_width: usize = self.locks.iter().map(|lock| lock.key.len()).sum();
        let (mut others, has_passed_rows) = (Vec::new(), self.skips() && !self.is_deferred());
        let mut is_cut = false;
        for mut row in rows {
            let key = row.split_off(row.len().saturating_sub(key_width));
            let joined = row.split_off(row.len().saturating_sub(width));
            match known.get_mut(&identity(&key, &joined)) {
                Some(count) if *count > 0 => {
                    *count -= 1;
                    if has_passed_rows {
                        others.clear();
                    }
                }
                // Without their partners, any row with this key may be the known one.
                Some(_) if width > self.noting.partners => is_cut = true,
                _ if is_cut => {}
                _ => others.push((key, joined, row)),
            }
        }
        let (mut keys, mut partners) = (self.keys.clone(), self.partners.clone());
        let mut results = self.results.clone();
        partners.resize(keys.len(), Row::new());
        results.resize(keys.len(), Row::new());
        let left_out = match known.into_values().sum::<usize>() {
            1.. if has_passed_rows => usize::MAX,
            unseen => unseen,
        };
        for (key, joined, row) in others.into_iter().skip(left_out) {
            keys.push(key);
            partners.push(joined);
            results.push(row);
        }
        for part in [&keys, &partners, &results] {
            held.add_rows(part)?;
        }
        Ok(Self {
            locks: self.locks.clone(),
            keys,
            partners,
            results,
            first_unlocked: self.first_unlocked.min(self.keys.len()),
            is_cut,
            held,
            ..*self
        })
    }

    /// The partners of the row with this number.
    pub fn partners(&self, number: usize) -> &[Datum] {
        self.partners.get(number).map_or(&[], Vec::as_slice)
    }

    /// What the query has returned for it, if that is kept.
    pub fn result(&self, number: usize) -> Option<&Row> {
        self.results.get(number)
    }

    /// The values of the primary keys, for each row. Without deferral, later rows may be missing.
    pub fn keys(&self) -> &[Row] {
        &self.keys
    }

    /// The keys in the store of the row with this number, one for each locked table.
    pub fn stored_keys(&self, number: usize) -> impl Iterator<Item = Bytes> {
        let mut values = self.keys.get(number).map_or(&[][..], Vec::as_slice);
        self.locks
            .iter()
            .filter_map(move |lock| Some(row_key(&lock.table, values.split_off(..lock.key.len())?)))
    }

    /// Whether the row with this number was in a partition that is emptied or rewritten by now.
    /// Deferral keeps only the partitions of the first candidates locked.
    pub fn has_lost_partition(&self, number: usize, catalog: &Catalog) -> bool {
        let mut keys = self.locks.iter().zip(self.stored_keys(number));
        number >= self.first_unlocked
            && self.has_partitions()
            && keys.any(|(lock, key)| lock.table.is_partitioned() && catalog.located(&key).is_none())
    }

    /// Whether one of its tables is partitioned.
    pub fn has_partitions(&self) -> bool {
        self.locks.iter().any(|lock| lock.table.is_partitioned())
    }

    /// Whether a row is in a partition that other sessions cannot see, such as a bulk load.
    pub fn has_private_partition(&self, run: &ExecutionContext, env: &Env) -> SqlResult<bool> {
        Ok(run.committed.is_some()
            && !run.are_shared(&in_partitions(&self.locks, self.keys.iter(), env)?, env))
    }

    /// Whether the query has locked none of the rows.
    pub fn is_deferred(&self) -> bool {
        self.noting.is_deferred
    }

    /// The number of the first row that the query itself has not locked.
    pub fn first_unlocked(&self) -> usize {
        self.first_unlocked
    }

    /// Whether it has all rows, each with its result.
    pub fn has_results(&self) -> bool {
        !self.is_cut && self.results.len() == self.keys.len()
    }

    /// Whether the later rows are missing.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Whether no table has NOWAIT or SKIP LOCKED.
    pub fn always_waits(&self) -> bool {
        self.locks.iter().all(|lock| lock.wait == LockWait::Wait)
    }

    /// Whether all tables have SKIP LOCKED.
    pub fn always_skips(&self) -> bool {
        self.locks.iter().all(|lock| lock.wait == LockWait::Skip)
    }

    /// Whether a table has SKIP LOCKED.
    pub fn skips(&self) -> bool {
        self.locks.iter().any(|lock| lock.wait == LockWait::Skip)
    }

    /// Takes ROW SHARE on the tables and partitions, which keeps their rows in place until these
    /// are locked.
    pub async fn lock_tables(&self, run: &ExecutionContext, env: &Env) -> SqlResult<()> {
        let partitions = in_partitions(&self.locks, self.keys.iter(), env)?;
        run.lock_intentions(&[&self.locks[..], &partitions].concat(), env)
            .await
    }

    /// Locks up to `wanted` rows, from the one with the number `first`. Returns their numbers.
    pub async fn lock(
        &self,
        run: &ExecutionContext,
        first: usize,
        wanted: usize,
        env: &Arc<Env>,
    ) -> SqlResult<Vec<usize>> {
        let enough = self.keys.len().min(first.saturating_add(wanted));
        let mut taken = Vec::from_iter(first..enough.min(self.first_unlocked));
        if self.first_unlocked < enough {
            let rest = (first + taken.len(), wanted - taken.len());
            taken.extend(self.lock_among(run, &self.keys, rest, env).await?);
        }
        Ok(taken)
    }

    /// Locks the rows of a candidate where they were followed to, and returns their primary keys.
    /// `moved` has for each table the new place and the row there, if it has one. `None`: the
    /// candidate is skipped.
    pub async fn lock_moved(
        &self,
        run: &ExecutionContext,
        number: usize,
        moved: Vec<Option<(Bytes, Bytes)>>,
        env: &Arc<Env>,
    ) -> SqlResult<Option<Row>> {
        let mut old = self.keys.get(number).map_or(&[][..], Vec::as_slice);
        if moved.iter().all(Option::is_none) {
            return Ok(Some(old.to_vec()));
        }
        let mut key = Row::new();
        for (lock, moved) in self.locks.iter().zip(moved) {
            let own = old.split_off(..lock.key.len()).unwrap_or_default();
            match moved {
                None => key.extend_from_slice(own),
                Some((place, _)) if lock.table.is_partitioned() => key.push(Datum::Bytea(place)),
                Some((_, stored)) => key.extend(primary_key(run, &lock.table, stored, env).await?),
            }
        }
        let taken = self
            .lock_among(run, std::slice::from_ref(&key), (0, 1), env)
            .await?;
        Ok((!taken.is_empty()).then_some(key))
    }

    async fn lock_among(
        &self,
        run: &ExecutionContext,
        keys: &[Row],
        (first, wanted): (usize, usize),
        env: &Arc<Env>,
    ) -> SqlResult<Vec<usize>> {
        let enough = keys.len().min(first.saturating_add(wanted));
        let (end, step, demand) = if self.skips() {
            let step = wanted.saturating_add(SPARE_CANDIDATES).min(BATCH);
            (keys.len(), step, Demand::First(wanted))
        } else {
            (enough, BATCH, Demand::All)
        };
        let batches = (first..end).step_by(step).map(|start| {
            let keys = keys.get(start..end.min(start + step)).unwrap_or_default();
            let numbered = keys.iter().zip(i64::try_from(start).unwrap_or_default()..);
            let rows = numbered.map(|(key, number)| [&key[..], &[Datum::Int8(number)]].concat());
            Ok(rows.collect())
        });
        let mut rows = run.lock_each(
            stream::iter(batches).boxed(),
            &self.locks,
            None,
            Some(demand),
            env.clone(),
        );
        let mut taken = Vec::new();
        // With `Demand::All`, the locks are taken after the last row.
        while (demand == Demand::All || taken.len() < wanted)
            && let Some(batch) = rows.try_next().await?
        {
            taken.extend(batch.iter().filter_map(|row| match row.last() {
                Some(Datum::Int8(number)) => usize::try_from(*number).ok(),
                _ => None,
            }));
        }
        Ok(taken)
    }
}

impl ExecutionContext {
    /// Lets a plan that is about to start note its keys, if it ends with a locking clause.
    pub fn note_candidates(&self, plan: &Plan, noting: Noting) {
        *self.candidates.lock() = clause_of(plan)
            .map(|(input, locks)| Box::new(Candidates::new(input, locks, noting, self.memory.hold())));
    }

    /// What that plan has noted.
    pub fn take_candidates(&self) -> Option<Box<Candidates>> {
        self.candidates.lock().take()
    }

    /// Computes all rows of a query, and their keys if it ends with a locking clause. If that is
    /// deferred, the rows are void if the keys are [cut](Candidates::is_cut).
    pub async fn open_candidates(
        &self,
        plan: &Plan,
        noting: Noting,
        env: Arc<Env>,
    ) -> SqlResult<(Rows<'static>, Option<Box<Candidates>>)> {
        self.note_candidates(plan, noting);
        self.note_demand(plan, Demand::All);
        let rows = self.rows(plan, env.clone()).map_ok(move |mut batch| {
            if let Some(noted) = self.candidates.lock().as_mut() {
                noted.keep(&mut batch);
            }
            batch
        });
        let rows = self.buffered(rows.boxed(), &env).await;
        // After an error, the caller may need their memory for another plan.
        let candidates = self.take_candidates();
        Ok((rows?, candidates))
    }

    /// Whether the LIMIT of a locking query lets it have no more than so many rows.
    pub async fn is_limited_to(&self, plan: &Plan, rows: usize, env: &Arc<Env>) -> SqlResult<bool> {
        let Some((Plan::Limit(_, limit), _)) = clause_of(plan) else {
            return Ok(false);
        };
        Ok(self.limit_count(limit, env).await? <= u64::try_from(rows).unwrap_or(u64::MAX))
    }

    /// Whether a query can leave its locks to its reader.
    pub fn can_defer(&self, plan: &Plan, env: &Env) -> bool {
        let Some((input, locks)) = clause_of(plan) else {
            return false;
        };
        // Only READ COMMITTED can move to the snapshot of a recheck, which must tell a row that has
        // moved from a deleted one. SKIP LOCKED needs none.
        let pointers = match locks.iter().any(|lock| lock.table.is_partitioned()) {
            true => Feature::MovedRows,
            false => Feature::RowIdentity,
        };
        let can_recheck = self.locking.is_read_committed && pointers.is_enabled(&*self.txn)
            || locks.iter().all(|lock| lock.wait == LockWait::Skip);
        // The other levels rely on replays, which a skipped row of a cursor rules out.
        let can_skip = self.locking.is_read_committed || !matches!(input, Plan::Limit(..));
        // A recheck compares committed rows, and those of a bulk load are not among them.
        can_recheck && can_skip && self.locking.snapshot.is_some() && self.are_shared(locks, env)
    }

    /// The operator of a locking clause.
    pub(crate) fn lock_rows<'a>(&'a self, input: &'a Plan, locks: &'a [RowLock], env: Arc<Env>) -> Rows<'a> {
        let demand = self.take_demand(input);
        let is_deferred = (self.candidates.lock().as_ref())
            .filter(|noted| noted.clause == clause_id(input))
            .map(|noted| noted.is_deferred());
        let Some(is_deferred) = is_deferred else {
            return self.lock_input(input, locks, demand, env);
        };
        produce(move |mut out| async move {
            let mut rows = if is_deferred {
                self.rows(input, env.clone())
            } else {
                self.lock_input(input, locks, demand, env.clone())
            };
            let key: Vec<Expr> = locks.iter().flat_map(|lock| &lock.key).cloned().collect();
            while let Some(batch) = rows.try_next().await? {
                let keys = batch.iter().map(|row| eval_all(&key, row, &env));
                let keys = keys.collect::<SqlResult<_>>()?;
                let is_cut = self.candidates.lock().as_mut().is_some_and(|noted| {
                    noted.add(keys);
                    noted.is_cut
                });
                if is_cut && is_deferred {
                    break;
                }
                out.send(batch).await;
            }
            Ok(())
        })
    }
}

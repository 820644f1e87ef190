//! The rows of a locking query that is read in parts, as through a cursor.
//!
//! The query computes all its rows at once, and its locking clause notes their keys. If the clause
//! is *deferred*, it locks nothing, and the reader locks each row before it returns it.
//!
//! The *partners* of a row are the values that it has from unlocked inputs of its joins. A recheck
//! joins the newest versions of the locked rows with these.

use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_ir::catalog::{Catalog, Index, Table};
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::plan::{LockWait, Plan, RowLock};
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
    /// Whether it can be [continued](super::continued) beyond its LIMIT.
    pub continues: bool,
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
    /// For each row, if it is deferred and has any.
    partners: Vec<Row>,
    /// For each row, if they are beyond the LIMIT. The reader has the others.
    results: Option<Vec<Row>>,
    /// Further rows did not fit.
    is_cut: bool,
    /// How many they are, if the query has locked them.
    without_keys: usize,
    /// The count of a LIMIT that can be continued, and whether it has WITH TIES.
    pub(super) limit: (usize, bool),
    /// While the query pauses at that LIMIT: tells it how many further rows are wanted.
    pub(super) resume: Option<oneshot::Sender<usize>>,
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

/// Whether a plan ends with a locking clause that has a LIMIT.
pub fn has_locking_limit(plan: &Plan) -> bool {
    matches!(clause_of(plan), Some((Plan::Limit(_, limit), _)) if limit.count.is_some())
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
    fn new(clause: usize, locks: &[RowLock], noting: Noting, held: Held) -> Self {
        let mut locks = locks.to_vec();
        for (position, value) in locks.iter_mut().flat_map(|lock| &mut lock.key).enumerate() {
            *value = Expr::column(position, value.ty);
        }
        Self {
            clause,
            locks,
            keys: Vec::new(),
            partners: Vec::new(),
            results: None,
            noting,
            is_cut: false,
            without_keys: 0,
            limit: (usize::MAX, false),
            resume: None,
            held,
        }
    }

    /// An empty one for the next part of the same query.
    pub(super) fn following(&self, resume: oneshot::Sender<usize>, held: Held) -> Self {
        let noting = Noting {
            is_deferred: true,
            ..self.noting
        };
        Self {
            results: Some(Vec::new()),
            resume: Some(resume),
            ..Self::new(self.clause, &self.locks, noting, held)
        }
    }

    /// Only the rows whose results the query has computed before it failed.
    pub(super) fn with_results(mut self) -> Self {
        self.keys.truncate(self.results.as_ref().map_or(0, Vec::len));
        self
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
            } else if !self.is_deferred() {
                self.without_keys += 1;
            }
        }
    }

    /// Takes the partners from the next rows of the query.
    pub(super) fn keep(&mut self, rows: &mut [Row]) {
        for row in rows {
            let partners = row.split_off(row.len().saturating_sub(self.noting.partners));
            if self.is_deferred() && !partners.is_empty() && self.admits(&partners) {
                self.partners.push(partners);
            }
            if self.results.is_some() && self.admits(row) {
                self.results.get_or_insert_default().push(row.clone());
            }
        }
    }

    /// The count of the query's LIMIT, and whether it has WITH TIES.
    pub fn limit(&self) -> (usize, bool) {
        self.limit
    }

    /// The partners of the row with this number.
    pub fn partners(&self, number: usize) -> &[Datum] {
        self.partners.get(number).map_or(&[], Vec::as_slice)
    }

    /// What the query has returned for it, if that is kept.
    pub fn result(&self, number: usize) -> Option<&Row> {
        self.results.as_ref()?.get(number)
    }

    /// How many rows it has. Without deferral, the later ones may lack their keys.
    pub fn count(&self) -> usize {
        self.keys.len() + self.without_keys
    }

    /// The keys in the store of the row with this number, one for each locked table.
    pub fn stored_keys(&self, number: usize) -> impl Iterator<Item = Bytes> {
        let mut values = self.keys.get(number).map_or(&[][..], Vec::as_slice);
        self.locks
            .iter()
            .filter_map(move |lock| Some(row_key(&lock.table, values.split_off(..lock.key.len())?)))
    }

    /// Whether the row with this number was in a partition that is emptied or rewritten by now.
    /// The locks on the partitions keep only other transactions from that.
    pub fn has_lost_partition(&self, number: usize, catalog: &Catalog) -> bool {
        let mut keys = self.locks.iter().zip(self.stored_keys(number));
        self.is_deferred()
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

    /// Whether later rows are missing, for which it has no locks.
    pub fn is_cut(&self) -> bool {
        self.is_cut && self.is_deferred()
    }

    /// How many partners each row has.
    pub fn partner_count(&self) -> usize {
        self.noting.partners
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
        match self.is_deferred() {
            true => self.lock_among(run, &self.keys, (first, wanted), env).await,
            false => Ok(Vec::from_iter(
                first..self.count().min(first.saturating_add(wanted)),
            )),
        }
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
    pub(super) fn note_candidates(&self, plan: &Plan, noting: Noting) {
        let noted = |(input, locks)| Candidates::new(clause_id(input), locks, noting, self.memory.hold());
        *self.candidates.lock() = clause_of(plan).map(noted).map(Box::new);
    }

    /// Notes the keys of the next rows. Returns `false` if the rows are void, because they have
    /// neither locks nor room for their keys.
    pub(super) fn note_keys(&self, rows: &[Row], locks: &[RowLock], env: &Env) -> SqlResult<bool> {
        let key: Vec<Expr> = locks.iter().flat_map(|lock| &lock.key).cloned().collect();
        let keys = rows.iter().map(|row| eval_all(&key, row, env));
        let keys = keys.collect::<SqlResult<_>>()?;
        Ok(self.candidates.lock().as_mut().is_none_or(|noted| {
            noted.add(keys);
            !noted.is_cut()
        }))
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
        let noting = (self.candidates.lock().as_ref())
            .filter(|noted| noted.clause == clause_id(input))
            .map(|noted| noted.noting);
        let Some(noting) = noting else {
            return self.lock_input(input, locks, demand, env);
        };
        produce(move |mut out| async move {
            let mut rows = match input {
                Plan::Limit(rows, limit) if noting.continues => {
                    let locking = (noting.is_deferred, demand);
                    return Box::pin(self.lock_continued((rows, limit), locks, locking, &env, &mut out))
                        .await;
                }
                _ if noting.is_deferred => self.rows(input, env.clone()),
                _ => self.lock_input(input, locks, demand, env.clone()),
            };
            while let Some(batch) = rows.try_next().await?
                && self.note_keys(&batch, locks, &env)?
            {
                out.send(batch).await;
            }
            Ok(())
        })
    }
}

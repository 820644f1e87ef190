//! The rows of a locking query that is read in parts, as through a cursor.
//!
//! The query computes all its rows at once, and its locking clause notes their keys. If the clause
//! is *deferred*, it locks nothing, and the reader locks each row before it returns it.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_ir::catalog::{Catalog, Index, Table};
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::plan::{LockWait, Plan, RowLock};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::Demand;
use super::demand::clause_id;
use super::rows::SPARE_CANDIDATES;
use crate::rows::{decode, row_key};
use crate::{BATCH, ExecutionContext, Rows, load_row, produce};

/// A query whose keys need more memory locks all its rows at once.
const MAX_BYTES: usize = 64 << 20;

/// The keys of the rows of a locking query.
pub struct Candidates {
    /// The [`clause_id`] of its locking clause.
    clause: usize,
    /// What the clause locks. The keys are columns of `keys`.
    locks: Vec<RowLock>,
    /// For each row, the primary keys of its locked tables.
    keys: Vec<Row>,
    is_deferred: bool,
    /// The keys of further rows did not fit.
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
    fn new(input: &Plan, locks: &[RowLock], is_deferred: bool, held: Held) -> Self {
        let mut locks = locks.to_vec();
        for (position, value) in locks.iter_mut().flat_map(|lock| &mut lock.key).enumerate() {
            *value = Expr::column(position, value.ty);
        }
        Self {
            clause: clause_id(input),
            locks,
            keys: Vec::new(),
            is_deferred,
            is_cut: false,
            held,
        }
    }

    fn add(&mut self, keys: Vec<Row>) {
        for key in keys {
            self.is_cut = self.is_cut
                || self.held.bytes() > MAX_BYTES
                || self.held.add_row(&key, size::slot::<Row>()).is_err();
            if !self.is_cut {
                self.keys.push(key);
            }
        }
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
    /// Deferral keeps only the partitioned table locked.
    pub fn has_lost_partition(&self, number: usize, catalog: &Catalog) -> bool {
        let mut keys = self.locks.iter().zip(self.stored_keys(number));
        self.is_deferred
            && self.has_partitions()
            && keys.any(|(lock, key)| lock.table.is_partitioned() && catalog.located(&key).is_none())
    }

    fn has_partitions(&self) -> bool {
        self.locks.iter().any(|lock| lock.table.is_partitioned())
    }

    /// Whether the query has locked none of the rows.
    pub fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    /// Whether no table has NOWAIT or SKIP LOCKED.
    pub fn always_waits(&self) -> bool {
        self.locks.iter().all(|lock| lock.wait == LockWait::Wait)
    }

    /// Whether a table has SKIP LOCKED.
    pub fn skips(&self) -> bool {
        self.locks.iter().any(|lock| lock.wait == LockWait::Skip)
    }

    /// Takes ROW SHARE on the tables, which keeps their rows in place until these are locked.
    pub async fn lock_tables(&self, run: &ExecutionContext, env: &Env) -> SqlResult<()> {
        run.lock_intentions(&self.locks, env).await
    }

    /// Locks up to `wanted` rows, from the one with the number `first`. Returns their numbers.
    pub async fn lock(
        &self,
        run: &ExecutionContext,
        first: usize,
        wanted: usize,
        env: &Arc<Env>,
    ) -> SqlResult<Vec<usize>> {
        self.lock_among(run, &self.keys, (first, wanted), env).await
    }

    /// Whether a row can be followed to a new primary key. That needs the pointers of all nodes.
    pub fn can_follow(&self, run: &ExecutionContext) -> bool {
        self.locks.len() == 1 && Feature::RowIdentity.is_enabled(&*run.txn)
    }

    /// Locks a row that was followed, and returns its primary key. `None`: it is skipped.
    pub async fn lock_moved(
        &self,
        run: &ExecutionContext,
        (place, stored): (Bytes, Bytes),
        env: &Arc<Env>,
    ) -> SqlResult<Option<Row>> {
        let [RowLock { table, .. }] = self.locks.as_slice() else {
            return Err(SqlError::internal("a row of several tables has moved"));
        };
        let key = match table.is_partitioned() {
            true => vec![Datum::Bytea(place)],
            false => primary_key(run, table, stored, env).await?,
        };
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
        if !self.is_deferred {
            return Ok((first..enough).collect());
        }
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
    /// Computes all rows of a query, and their keys if it ends with a locking clause. `may_defer`:
    /// the query has no effects, and the caller can recheck a row that changes before its lock.
    pub async fn open_candidates(
        &self,
        plan: &Plan,
        may_defer: bool,
        env: Arc<Env>,
    ) -> SqlResult<(Rows<'static>, Option<Box<Candidates>>)> {
        let clause = clause_of(plan);
        // Only READ COMMITTED can move to the snapshot of a recheck, which must find a row that has
        // a new primary key. SKIP LOCKED needs none.
        let follows_rows = self.locking.is_read_committed && Feature::RowIdentity.is_enabled(&*self.txn);
        let never_waits = |locks: &[RowLock]| locks.iter().all(|lock| lock.wait == LockWait::Skip);
        // No pointer leads to another partition, and after a schema change one may be a bulk load.
        let can_recheck = |locks: &[RowLock]| match locks.iter().any(|lock| lock.table.is_partitioned()) {
            true => never_waits(locks) && self.committed.is_none(),
            false => follows_rows || never_waits(locks),
        };
        // A recheck compares committed rows, and those of a bulk load are not among them.
        let is_deferred = may_defer
            && self.locking.snapshot.is_some()
            && clause.is_some_and(|(_, locks)| can_recheck(locks) && self.are_shared(locks, &env));
        *self.candidates.lock() = clause
            .map(|(input, locks)| Box::new(Candidates::new(input, locks, is_deferred, self.memory.hold())));
        self.note_demand(plan, Demand::All);
        let rows = self.buffered(self.rows(plan, env.clone()), &env).await?;
        let candidates = self.candidates.lock().take();
        if is_deferred && candidates.as_ref().is_some_and(|noted| noted.is_cut) {
            drop((rows, candidates));
            return Box::pin(self.nested().open_candidates(plan, false, env)).await;
        }
        Ok((rows, candidates))
    }

    /// The operator of a locking clause.
    pub(crate) fn lock_rows<'a>(&'a self, input: &'a Plan, locks: &'a [RowLock], env: Arc<Env>) -> Rows<'a> {
        let demand = self.take_demand(input);
        let is_deferred = (self.candidates.lock().as_ref())
            .filter(|noted| noted.clause == clause_id(input))
            .map(|noted| noted.is_deferred);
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

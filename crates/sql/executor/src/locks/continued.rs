//! A locking query that goes on beyond its LIMIT, because a skipped row does not count against it.
//!
//! Its locking clause pauses after the rows that the LIMIT allows, and keeps its input. The reader
//! can then ask for further parts, whose locks are left to it. So no row is computed twice.

use std::sync::Arc;
use std::task::Poll;

use futures::channel::oneshot;
use futures::stream::{self, Fuse};
use futures::{StreamExt, TryStreamExt};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{Limit, LockWait, Plan, RowLock};
use meridian_sql_types::{Datum, SqlError, SqlResult};
use parking_lot::Mutex;

use super::{Candidates, Demand, Noting};
use crate::sort::pass_limited;
use crate::{ExecutionContext, Output, Rows, produce};

/// A query whose locking clause notes its [`Candidates`].
pub struct LockingQuery {
    run: Arc<ExecutionContext>,
    rows: Arc<Mutex<Rows<'static>>>,
    /// It belongs to the row after the last part, which the reader may never need.
    failure: Option<SqlError>,
}

impl LockingQuery {
    /// It starts when its first row is read. No other query may use the run.
    pub fn new(run: Arc<ExecutionContext>, plan: Arc<Plan>, noting: Noting, env: Arc<Env>) -> Self {
        run.note_candidates(&plan, noting);
        let own = run.clone();
        let rows = produce(move |mut out| async move { out.forward(own.rows(&plan, env)).await });
        Self {
            run,
            rows: Arc::new(Mutex::new(rows)),
            failure: None,
        }
    }

    /// Its rows up to its next pause or its end, without their partners.
    pub fn part(&self) -> Rows<'static> {
        let (run, rows) = (self.run.clone(), self.rows.clone());
        let part = stream::poll_fn(move |context| {
            let mut next = rows.lock().poll_next_unpin(context);
            match (&mut next, run.candidates.lock().as_mut()) {
                (Poll::Ready(Some(Ok(batch))), Some(noted)) => noted.keep(batch),
                (Poll::Pending, Some(noted)) if noted.resume.is_some() => next = Poll::Ready(None),
                _ => {}
            }
            next
        });
        part.fuse().boxed()
    }

    /// The candidates of that part. `None`: the query does not end with a locking clause.
    pub fn take_candidates(&self) -> Option<Candidates> {
        let slot = &mut *self.run.candidates.lock();
        let mut noted = slot.take()?;
        let resume = noted.resume.take().filter(|_| !noted.is_cut());
        *slot = resume.map(|resume| Box::new(noted.following(resume, self.run.memory.hold())));
        Some(*noted)
    }

    /// Whether it may have rows beyond the candidates that were taken.
    pub fn goes_on(&self) -> bool {
        self.failure.is_some() || self.run.candidates.lock().is_some()
    }

    /// Grows when it does what no rollback undoes, such as taking an advisory lock for the session.
    pub fn lasting_calls(&self) -> usize {
        self.run.lasting_calls()
    }

    /// Computes about so many further rows, and their ties. `None`: it has ended.
    pub async fn further(&mut self, count: usize) -> SqlResult<Option<Candidates>> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let resume = self
            .run
            .candidates
            .lock()
            .as_mut()
            .and_then(|noted| noted.resume.take());
        if resume.is_none_or(|resume| resume.send(count).is_err()) {
            *self.run.candidates.lock() = None;
            return Ok(None);
        }
        self.failure = ExecutionContext::drain(self.part()).await.err();
        let part = self.take_candidates();
        if part.as_ref().is_some_and(Candidates::is_cut) {
            let what = "the rows that follow skipped ones under a LIMIT need too much memory";
            self.failure = Some(SqlError::over_limit(what).hint("Fetch fewer rows at a time."));
        }
        Ok(part.map(Candidates::with_results))
    }
}

/// The input of a LIMIT. The operators above may drop the rest of a batch, so each row gets its
/// number as a last column, which tells where the next part begins.
struct Source<'a> {
    rows: Fuse<Rows<'a>>,
    /// The last batch, and the number of its first row.
    batch: Vec<Row>,
    first: usize,
}

impl Source<'_> {
    fn starting_at(&mut self, number: usize) -> Rows<'_> {
        produce(move |mut out| async move {
            loop {
                let numbered = self
                    .batch
                    .iter()
                    .zip(self.first..)
                    .filter(|(_, at)| *at >= number);
                let column = |at: usize| [Datum::Int8(i64::try_from(at).unwrap_or(i64::MAX))];
                let rows: Vec<Row> = numbered
                    .map(|(row, at)| [&row[..], &column(at)].concat())
                    .collect();
                out.send(rows).await;
                let Some(batch) = self.rows.try_next().await? else {
                    return Ok(());
                };
                (self.first, self.batch) = (self.first + self.batch.len(), batch);
            }
        })
    }
}

impl ExecutionContext {
    /// The operator of a locking clause with a LIMIT, whose reader may skip rows.
    pub(super) async fn lock_continued(
        &self,
        (input, limit): (&Plan, &Limit),
        locks: &[RowLock],
        (mut is_deferred, demand): (bool, Option<Demand>),
        env: &Arc<Env>,
        out: &mut Output,
    ) -> SqlResult<()> {
        let mut skip = self.offset(limit.offset.as_ref(), env).await?;
        let mut count = self.limit_count(limit, env).await?;
        if count == 0 {
            return Ok(());
        }
        self.lock_partitions(input, locks, env).await?;
        let size = |rows: u64| usize::try_from(rows).unwrap_or(usize::MAX);
        if let Some(noted) = self.candidates.lock().as_mut() {
            noted.limit = (size(count), limit.with_ties.is_some());
        }
        let (needed, skips) = (
            skip.saturating_add(count),
            locks.iter().any(|lock| lock.wait == LockWait::Skip),
        );
        self.note_demand(input, Demand::First(size(needed)));
        let mut source = Source {
            rows: self.rows(input, env.clone()).fuse(),
            batch: Vec::new(),
            first: 0,
        };
        let (mut next, mut step) = (0, usize::MAX);
        loop {
            let limited = move |rows| {
                produce(move |mut out| async move {
                    pass_limited(rows, (skip, count), limit, env, &mut out).await
                })
            };
            let mut rows = match source.starting_at(next) {
                rows if is_deferred => limited(rows),
                rows if skips => limited(self.lock_each(rows, locks, Some(needed), demand, env.clone())),
                rows => self.lock_each(limited(rows), locks, None, demand, env.clone()),
            };
            let mut sent = 0;
            while let Some(mut batch) = rows.try_next().await? {
                for number in batch.iter_mut().filter_map(|row| row.pop()?.as_int()) {
                    next = usize::try_from(number).unwrap_or_default() + 1;
                }
                if !self.note_keys(&batch, locks, env)? {
                    return Ok(());
                }
                sent += batch.len();
                while batch.len() > step {
                    let rest = batch.split_off(step);
                    out.send(std::mem::replace(&mut batch, rest)).await;
                }
                out.send(batch).await;
            }
            let (resume, asked) = oneshot::channel();
            // Without a sender, the wait ends at once.
            let resume = (sent >= size(count)).then_some(resume);
            if let Some(noted) = self.candidates.lock().as_mut() {
                noted.resume = resume;
            }
            let Ok(asked) = asked.await else { return Ok(()) };
            // Further rows go singly, so that one whose columns fail takes no other with it.
            (skip, count, is_deferred, step) = (0, asked as u64, true, 1);
        }
    }

    /// Takes ROW SHARE on all partitions from which a further row may come, so that they stay.
    async fn lock_partitions(&self, input: &Plan, locks: &[RowLock], env: &Env) -> SqlResult<()> {
        let mut all = Vec::new();
        let mut plans = Vec::from_iter(
            locks
                .iter()
                .any(|lock| lock.table.is_partitioned())
                .then_some(input),
        );
        while let Some(plan) = plans.pop() {
            plan.for_each_input(&mut |input| plans.push(input));
            if let Plan::Scan(scan) = plan
                && scan.table.is_partitioned()
                && let Some(lock) = locks.iter().find(|lock| lock.table.oid == scan.table.oid)
            {
                let leaves = self.pruner(&scan.table).of_scan(scan, env)?.leaves();
                all.push(lock.clone());
                all.extend(leaves.map(|leaf| RowLock {
                    table: Arc::new(leaf.clone()),
                    ..lock.clone()
                }));
            }
        }
        self.lock_intentions(&all, env).await
    }
}

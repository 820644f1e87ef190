//! Online index builds: backfills the indexes of large tables while others write them.
//!
//! ```text
//! the statement   descriptor: the index exists, writers maintain it, nobody reads it; and a job
//! a builder       entries for the next rows, and the position in the job
//!                 …
//! a builder       descriptor: the index is complete
//! ```
//! Each line is a transaction. Writers check at their commit that the descriptor is still the one
//! that they used. So after the first transaction, every writer maintains the index.
//!
//! A writer that changes a row's entry also writes the old one, even if it is not there yet. So it
//! conflicts with a builder that adds this entry concurrently, and with no other.
//!
//! The backfill ends at the last row of a step's snapshot. Later rows have entries from their
//! writers, and a builder that followed them might never catch up.
//!
//! Locks only keep the builder from starving: it queues for a row on which it loses again and
//! again, and for the table before it changes the descriptor. If a lock on the table refuses a
//! step, the next one tries to take SHARE, with which it passes the other holders of that mode.
//! Writers treat a new non-unique index alike before and after its completion, so that step leaves
//! the table's version alone. From cluster version 13 on, the others write it beside open writers.
//!
//! With CONCURRENTLY, the index is *announced* until the writers that do not know it have ended.
//! An index that is dropped or replaced is *retired* until those who have searched it have. Both
//! waits only spare these transactions a conflict: the table's version alone keeps the index right.
//!
//! Any process can continue a job, because its position is never committed before the entries.
//! Two builders of one index conflict in the job, so one of them gives way.
//!
//! | module | purpose |
//! |---|---|
//! | `step` | one transaction of a builder |
//! | `pass` | sorts the entries of many rows, and commits them in chunks |
//! | `chunk` | finds the entries of a chunk that writers have not outdated |
//! | `ahead` | backfills beyond a locked row |
//! | `locks` | what a builder locks, and whom it waits for |
//! | `entries` | the entries for some rows |
//! | `retraining` | starts the rebuild of a vector index that has grown |
//! | `statement` | CREATE INDEX, and what happens if it is cancelled |

mod ahead;
mod chunk;
mod entries;
mod locks;
mod pass;
mod retraining;
mod statement;
mod step;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::OnceLock;

use futures::future::{BoxFuture, Either, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use meridian_sql_executor::Waiting;
use meridian_sql_ir::catalog::{Job, JobState, keys};
use meridian_sql_ir::liveness::{Runner, is_vacant};
use meridian_sql_ir::records::try_commit;
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_monitor::announcements::Announcement;
use meridian_sql_transaction::logged;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{Oid, SqlResult};

use self::locks::Waiter;
use self::pass::Passes;
use self::step::{Ending, Obstacle, Step, Work};
use super::Engine;
use super::locks::rows_of;
use super::statistics::Statistics;

/// After so many conflicts in a row, a builder locks the next row. Other rows than those with
/// very many entries pass sooner, because the winner of a conflict has written their entries.
const CONFLICTS_BEFORE_LOCK: usize = 16;
/// How often a builder retries while the store fails.
const ATTEMPTS: usize = 30;
/// How long a builder waits after a failure, or for a lock once it is cancelled.
const PAUSE_MS: u64 = 1_000;
/// How long jobs are shown after their end: half an hour.
const SHOWN_MICROS: i64 = 1_800_000_000;

/// The builders of the job `indexes` work one at a time, which bounds their memory. One that waits
/// for older transactions gives up its turn, because these may stay open for hours.
type Turn = futures::lock::Mutex<()>;

/// Adapts the batch size of a step: smaller after conflicts, and larger again without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    pub rows: u64,
    limit: u64,
    pub conflicts: usize,
}

impl Pace {
    pub fn new(limit: u64) -> Self {
        Self {
            rows: limit,
            limit,
            conflicts: 0,
        }
    }

    pub fn advanced(self) -> Self {
        Self {
            rows: (self.rows * 2).min(self.limit),
            conflicts: 0,
            ..self
        }
    }

    fn is_steady(self) -> bool {
        self.rows == self.limit && self.conflicts == 0
    }

    fn is_starving(self) -> bool {
        self.conflicts > CONFLICTS_BEFORE_LOCK
    }

    pub fn refused(self) -> Self {
        Self {
            rows: (self.rows / 4).max(1),
            conflicts: self.conflicts + 1,
            ..self
        }
    }
}

impl Engine {
    /// Builds an index until it is complete. `waiter`: the session of its statement, if it has one.
    /// Only a statement waits while another builder has the job.
    async fn build(&self, index: Oid, waiter: Option<&Waiter<'_>>, turn: &Turn) -> SqlResult<()> {
        let mut own_turn = turn.lock().await;
        let background = waiter.is_none().then_some(&self.jobs.indexes);
        let concurrent = waiter.filter(|waiter| waiter.is_concurrent);
        let runner = OnceLock::new();
        let mut passes = Passes::new();
        // A step should fit into one commit of the store.
        let fitting = (self.options.transactions.commit_keys / 2).max(1) as u64;
        let mut work = Work {
            index,
            runner: &runner,
            pace: Pace::new(self.options.index_rows.min(fitting)),
            total: None,
            is_scanned: false,
            obstacle: None,
            awaited: None,
            timeout_ms: concurrent.map(|waiter| Waiting::of(waiter.context).timeout_ms),
        };
        let (mut begin, mut failures) = (Begin::default(), 0);
        loop {
            // Before the step's snapshot, so that no later change is missed.
            let changed = self.monitor.jobs.build_changed.notified();
            let step = self.build_step(begin, work, &mut passes).await;
            if let (Some(waiter), Err(error)) = (concurrent, &step)
                && let Some(Refusal::Locked(key)) = error.refusal()
            {
                if let Some(runner) = runner.get() {
                    runner.note_waiting();
                }
                Box::pin(waiter.await_obstacle(key.clone())).await?;
            }
            match step {
                Ok(Step::Ended(result)) => return result,
                Ok(Step::Advanced { job, is_scanned }) => {
                    (work.pace, failures) = (work.pace.advanced(), 0);
                    (work.is_scanned, work.obstacle) = (is_scanned, None);
                    begin.backs_off = false;
                    if let Some(background) = background {
                        background
                            .show_progress(job.rows_done, Some(job.rows_total).filter(|rows| *rows > 0));
                    }
                    if job.rows_total == 0 && work.total.is_none() {
                        let rows = self.estimate_rows(job.table).boxed().await;
                        work.total = Some(logged(rows, "estimate the rows of an index build").unwrap_or(0));
                    }
                }
                Ok(Step::Waits(stage, storage)) => {
                    if let Some(runner) = runner.get() {
                        runner.note_waiting();
                    }
                    drop(own_turn);
                    Box::pin(self.await_older(waiter, stage, storage)).await?;
                    own_turn = turn.lock().await;
                    work.awaited = Some(stage);
                }
                Ok(Step::Started | Step::Swapped) => work.obstacle = None,
                // The job `indexes` watches the other builder's claim, and may have more to build.
                Ok(Step::Busy { .. }) if waiter.is_none() => return Ok(()),
                Ok(Step::Busy { expiry }) => {
                    // A pass would keep its snapshot and its files for as long as the other builds.
                    passes = Passes::new();
                    // The death of the other builder is no event, and its announcement can be lost.
                    let left = expiry.saturating_sub((self.clock)());
                    let millis = left.clamp(1, Runner::TERM_MICROS).unsigned_abs().div_ceil(1_000);
                    select(pin!(changed), self.store.sleep(millis)).await;
                }
                Err(error) if work.obstacle.is_none() && Obstacle::of(&error).is_some() => {
                    work.obstacle = Obstacle::of(&error);
                }
                Err(error)
                    if error.is_refusal()
                        || error.code == state::PROGRAM_LIMIT_EXCEEDED && work.pace.rows != 1 =>
                {
                    work.pace = work.pace.refused();
                    work.obstacle = Obstacle::of(&error);
                    begin = Begin::after(&error);
                }
                Err(error) if error.code == state::LOCK_NOT_AVAILABLE => return Err(error),
                // A single row exceeds a limit if a value is too long for an index.
                Err(error) if matches!(error.code, state::DISK_FULL | state::PROGRAM_LIMIT_EXCEEDED) => {
                    self.end_building(index, Ending::Failed(&error)).await?
                }
                Err(error) => {
                    failures += 1;
                    if failures > ATTEMPTS {
                        return Err(error.hint(
                            "The index is built as soon as that is possible: see pg_stat_progress_create_index.",
                        ));
                    }
                    tracing::debug!(%index, %error, "a step of an index build failed, and is repeated");
                    self.store.sleep(PAUSE_MS).await;
                }
            }
        }
    }

    /// Wakes the statements on all nodes that wait for a builder. It does not wait for the nodes.
    fn announce_build(&self) {
        let monitor = self.monitor.clone();
        monitor.jobs.build_changed.notify_waiters();
        let announcement = Announcement {
            changes_build: true,
            ..Announcement::default()
        };
        drop(self.store.spawn(Box::pin(async move {
            monitor.announce(&announcement).await;
            Ok(())
        })));
    }

    /// Whether there is a job for an index.
    async fn job(&self, index: Oid) -> SqlResult<Option<Job>> {
        let open = self.open(Begin::default()).await?;
        Job::load(&*open.txn, index).await
    }

    /// About how many rows a table has.
    async fn estimate_rows(&self, table: Oid) -> SqlResult<u64> {
        let open = self.open(Begin::default()).await?;
        let Some(table) = open.catalog.table(table) else {
            return Ok(0);
        };
        Statistics::estimate_keys(&*open.txn, rows_of(table), self.memory().hold()).await
    }

    /// Resumes the index builds whose builders have died, and forgets old jobs.
    pub fn continue_building(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            let open = self.open(Begin::default()).await?;
            let jobs = Job::load_all(&*open.txn).await?;
            let now = (self.clock)();
            let is_old =
                |job: &Job| job.state != JobState::Running && now.saturating_sub(job.changed) > SHOWN_MICROS;
            let vacant = self.vacant(&*open.txn, &jobs).await?;
            for job in &jobs {
                if job.state == JobState::Running {
                    self.jobs.indexes.wake();
                } else {
                    self.jobs
                        .indexes
                        .wake_in(SHOWN_MICROS.saturating_sub(now.saturating_sub(job.changed)));
                }
            }
            let forgotten = async {
                if !jobs.iter().any(is_old) {
                    open.txn.rollback().await;
                    return Ok(());
                }
                for job in jobs.iter().filter(|job| is_old(job)) {
                    open.txn.delete(keys::job(job.index)).await?;
                }
                try_commit(&*open.txn).await.map(drop)
            };
            forgotten.await.and(self.take_over_all(vacant).await)
        })
    }

    /// The indexes of the running jobs that have no builder.
    async fn vacant(&self, txn: &dyn Transaction, jobs: &[Job]) -> SqlResult<Vec<Oid>> {
        let mut vacant = Vec::new();
        for job in jobs {
            if job.state == JobState::Running && is_vacant(txn, job, (self.clock)()).await? {
                vacant.push(job.index);
            }
        }
        Ok(vacant)
    }

    /// The same after a pause, and when no builder is at work.
    async fn later_vacant(&self, turn: &Turn) -> SqlResult<Vec<Oid>> {
        self.store.sleep(PAUSE_MS).await;
        let _turn = turn.lock().await;
        let open = self.open(Begin::only_reading()).await?;
        self.vacant(&*open.txn, &Job::load_all(&*open.txn).await?).await
    }

    /// Continues these jobs, and those that become vacant while they wait.
    async fn take_over_all(&self, mut vacant: Vec<Oid>) -> SqlResult<()> {
        let turn = &Turn::new(());
        let (mut builds, mut taken, mut result) = (FuturesUnordered::new(), BTreeSet::new(), Ok(()));
        loop {
            for index in std::mem::take(&mut vacant) {
                if taken.insert(index) {
                    builds.push(async move { (index, self.take_over(index, turn).await) }.boxed());
                }
            }
            match select(builds.next(), self.later_vacant(turn).boxed()).await {
                Either::Left((None, _)) => return result,
                Either::Left((Some((index, built)), _)) => {
                    taken.remove(&index);
                    result = result.and(built);
                }
                Either::Right((found, _)) => {
                    vacant = logged(found, "look for further index builds").unwrap_or_default();
                }
            }
        }
    }

    /// Continues a job. An error about the rows ends it and is kept in it, so that is no failure.
    async fn take_over(&self, index: Oid, turn: &Turn) -> SqlResult<()> {
        let Err(error) = self.build(index, None, turn).await else {
            return Ok(());
        };
        match self.job(index).await? {
            Some(job) if job.state == JobState::Running => Err(error),
            _ => Ok(()),
        }
    }
}

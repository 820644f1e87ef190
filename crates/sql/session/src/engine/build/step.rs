//! One transaction of a builder.

use std::pin::pin;
use std::sync::OnceLock;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Either, select};
use meridian_sql_executor::Waiting;
use meridian_sql_ir::catalog::{self, Job, JobState, Object, Table, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::liveness::{JobRecord, Runner, is_vacant};
use meridian_sql_ir::store::{Begin, CommitOptions, Transaction};
use meridian_sql_transaction::logged;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::super::Engine;
use super::super::locks::UNTIMED;
use super::super::transaction::TransactionState;
use super::ahead::AHEAD_ROWS;
use super::entries::{absent, next_rows, put_all};
use super::locks::{Stage, excludes_writers, lock_next_row, lock_table, try_share};
use super::pass::Passes;
use super::{PAUSE_MS, Pace};

/// How many conflicts a step tolerates before it gives up the lock of the table.
const LOCKED_CONFLICTS: usize = 20;
/// After 25 hours, the snapshot of every transaction that began before has lost its pin.
const WRITERS_MICROS: i64 = 90_000_000_000;

/// What a step has done.
pub(super) enum Step {
    /// The job is at its end.
    Ended(SqlResult<()>),
    /// It has backfilled rows. `is_scanned`: the last ones of its snapshot.
    Advanced { job: Job, is_scanned: bool },
    /// The builder must wait for the older users of the table with this storage.
    Waits(Stage, u32),
    /// The index is no longer announced.
    Started,
    /// Readers have the new entries of a rebuilt index, and the old ones are retired.
    Swapped,
    /// Another builder has the job. Its claim lasts until `expiry`, unless it is renewed.
    Busy { expiry: i64 },
}

/// What a step has to commit.
enum Written {
    Nothing(Step),
    /// With the entries that it has added.
    Job(Step),
    /// Also the descriptor of the table with this storage.
    Descriptor(Step, u32),
}

/// What a step is to do.
#[derive(Clone, Copy)]
pub(super) struct Work<'a> {
    pub(super) index: Oid,
    /// The builder, from its first checkpoint on.
    pub(super) runner: &'a OnceLock<Runner>,
    pub(super) pace: Pace,
    /// How many rows there are, if they were counted.
    pub(super) total: Option<u64>,
    /// Whether the backfill has reached the end of the table in some snapshot.
    pub(super) is_scanned: bool,
    /// The lock that has refused the last step. This one passes it, or waits for it.
    pub(super) obstacle: Option<Obstacle>,
    /// The last stage in which it has waited for older transactions.
    pub(super) awaited: Option<Stage>,
    /// The `lock_timeout` of a statement with CONCURRENTLY.
    pub(super) timeout_ms: Option<u64>,
}

impl Work<'_> {
    /// Whether its statement waits for a locked entry, visibly and within `lock_timeout`. A
    /// starving step waits in its commit instead, because the entry may never be free for long.
    fn waits_in_statement(self) -> bool {
        self.timeout_ms.is_some() && !self.pace.is_starving()
    }

    /// How it waits for the table. With CONCURRENTLY, its statement waits first.
    fn queueing(self) -> Option<Waiting> {
        match self.timeout_ms {
            Some(timeout_ms) => self.obstacle.map(|_| Waiting {
                timeout_ms,
                ..UNTIMED
            }),
            None => Some(UNTIMED),
        }
    }
}

/// Why an index is not completed.
#[derive(Clone, Copy)]
pub(super) enum Ending<'a> {
    Failed(&'a SqlError),
    Cancelled,
    /// A timeout or a deadlock has ended a wait of its statement.
    Blocked,
}

/// What another transaction has locked.
#[derive(Clone, Copy)]
pub(super) enum Obstacle {
    /// The table with this storage.
    Table(u32),
    Other,
}

impl Obstacle {
    pub(super) fn of(error: &SqlError) -> Option<Self> {
        let Refusal::Locked(key) = error.refusal()? else {
            return None;
        };
        let table = keys::storage(key).filter(|storage| *key == keys::table_version(*storage));
        Some(table.map_or(Self::Other, Self::Table))
    }
}

impl Engine {
    /// Backfills the next rows.
    pub(super) async fn build_step(
        &self,
        begin: Begin,
        mut work: Work<'_>,
        passes: &mut Passes,
    ) -> SqlResult<Step> {
        let mut open = self.open(begin).await?;
        let mut rows = work.pace.rows;
        if work.pace.is_starving()
            && work.obstacle.is_none()
            && lock_next_row(&open, work.index, work.timeout_ms.unwrap_or(0)).await?
        {
            (open, rows) = (self.reopen(&open).await?, 1);
        }
        let (mut is_locked, mut conflicts) = (false, 0);
        let result = loop {
            let (step, changed) = match self.write_step(&open, work, passes, rows, is_locked).await? {
                Written::Nothing(step) => break Ok(step),
                Written::Job(step) => (step, None),
                Written::Descriptor(step, storage) => (step, Some(storage)),
            };
            if let Some(storage) = changed.filter(|_| !is_locked && open.locking_snapshot().is_some()) {
                // Waiting for the table while it holds a row could deadlock.
                open.release_locks().await;
                if let Some(runner) = work.runner.get() {
                    runner.note_waiting();
                }
                let spares_writers = !open.workspace.has_written_version(storage);
                lock_table(&open, work.index, spares_writers, work.queueing()).await?;
                is_locked = true;
                work.is_scanned = matches!(step, Step::Ended(Ok(())) | Step::Swapped);
            } else {
                match work.obstacle {
                    None if !is_locked => fail_if_locked(&open),
                    Some(Obstacle::Other) if !is_locked && work.waits_in_statement() => fail_if_locked(&open),
                    Some(Obstacle::Table(storage)) if !is_locked => try_share(&open, storage).await?,
                    _ => {}
                }
                match open.txn.commit().await {
                    // It keeps the lock, for which it may have waited long.
                    Err(error) if is_locked && conflicts < LOCKED_CONFLICTS => note_conflict(&open, error)?,
                    Err(error) => break Err(error),
                    Ok(()) => {
                        if matches!(step, Step::Ended(_) | Step::Swapped) {
                            self.announce_build();
                        }
                        break Ok(step);
                    }
                }
                conflicts += 1;
            }
            open = self.reopen(&open).await?;
        };
        open.release_locks().await;
        result
    }

    /// The writes of a step that reads so many rows. `is_locked`: it holds the table.
    async fn write_step(
        &self,
        open: &TransactionState,
        work: Work<'_>,
        passes: &mut Passes,
        rows: u64,
        is_locked: bool,
    ) -> SqlResult<Written> {
        let Work {
            index,
            runner,
            pace,
            total,
            mut is_scanned,
            obstacle,
            awaited,
            timeout_ms: _,
        } = work;
        let txn = &*open.txn;
        let Some(mut job) = Job::load(txn, index).await? else {
            // With a clock beyond its bound, this snapshot can be older than the job's commit.
            let what =
                "the job that builds the index is not visible yet: a clock of the cluster may be wrong";
            return Err(SqlError::new(state::CANNOT_CONNECT_NOW, what));
        };
        if let Some(result) = job.result() {
            return Ok(Written::Nothing(Step::Ended(result)));
        }
        let is_own = runner.get().is_some_and(|runner| runner.number == job.builder);
        let is_busy = !is_own && !is_vacant(txn, &job, (self.clock)()).await?;
        let mut written = None;
        let found = open.catalog.index(index);
        match found.map(|(table, found)| (table, found, Stage::of(found))) {
            // With its table, the old index was rebuilt, too.
            None if job.is_replacement => job.state = JobState::Done,
            None => job.state = JobState::Dropped,
            // The table was truncated or rewritten.
            Some((_, found, _)) if !found.is_building => job.state = JobState::Done,
            // A statement waits even beside another builder, so that its timeout applies.
            Some((table, _, Some(stage))) if awaited != Some(stage) => {
                let step = Step::Waits(stage, table.storage);
                if is_busy || is_own {
                    return Ok(Written::Nothing(step));
                }
                written = Some(Written::Job(step));
            }
            Some((table, _, Some(stage))) => {
                let step = match stage {
                    Stage::Announced => start(txn, table, index).await.map(|()| Step::Started)?,
                    Stage::Retired => complete(open, table, &mut job).await?,
                };
                written = Some(Written::Descriptor(step, table.storage));
            }
            Some(_) if is_busy => {
                let expiry = job.stamp().expiry(txn, Runner::TERM_MICROS).await?;
                return Ok(Written::Nothing(Step::Busy { expiry }));
            }
            Some((table, ..)) => {
                job.rows_total = total.unwrap_or(job.rows_total);
                // Chunks are transactions of their own, which would wait for the step's lock.
                let is_bulk =
                    pace.is_steady() && !is_locked && obstacle.is_none() && open.workspace.is_unlimited();
                let last = if is_scanned {
                    Some(complete(open, table, &mut job).await?)
                } else if is_bulk && !is_own {
                    // A builder's first step only claims the job. Its entries would lie all over
                    // the index, and storage would have to compact them with the pass's files.
                    None
                } else if (is_bulk && self.continue_pass(passes, table, &mut job, rows).boxed().await?)
                    || passes.skip(txn, table, &mut job).await?
                {
                    None
                } else {
                    self.add_next(open, table, &mut job, Pace { rows, ..pace })
                        .await?
                };
                if job.rows_total > 0 {
                    // The rows that a pass has left or lost are counted again.
                    job.rows_done = job.rows_done.min(job.rows_total);
                }
                let is_stuck = matches!(obstacle, Some(Obstacle::Other)) && rows <= AHEAD_ROWS;
                if is_stuck && last.is_none() && !is_locked {
                    let ahead = Box::pin(self.write_ahead(table, &job)).await;
                    logged(ahead, "backfill an index beyond a locked row");
                }
                match last {
                    Some(step) => written = Some(Written::Descriptor(step, table.storage)),
                    None => is_scanned = next_rows(txn, table, &job.position, 1).await?.is_empty(),
                }
            }
        }
        let runner = runner.get_or_init(|| Runner::new(&self.liveness, txn));
        runner.checkpoint(txn, keys::job(index), &mut job).await?;
        Ok(match (written, job.result()) {
            (Some(written), _) => written,
            (None, Some(result)) => Written::Job(Step::Ended(result)),
            (None, None) => Written::Job(Step::Advanced { job, is_scanned }),
        })
    }

    /// Backfills the next rows. After the last one, readers get the index. Returns the step if it
    /// has changed the descriptor.
    async fn add_next(
        &self,
        open: &TransactionState,
        table: &Table,
        job: &mut Job,
        pace: Pace,
    ) -> SqlResult<Option<Step>> {
        let txn = &*open.txn;
        // Like writers: the commit fails if the descriptor is no longer this one.
        txn.get(vec![keys::table_version(table.storage)], true).await?;
        let mut rows = next_rows(txn, table, &job.position, pace.rows).await?;
        if rows.is_empty() {
            return complete(open, table, job).await.map(Some);
        }
        match self.missing_entries(open, table, job.index, &mut rows).await? {
            Ok(entries) if pace.conflicts > 0 => put_all(txn, absent(txn, entries).await?).await?,
            Ok(entries) => put_all(txn, entries).await?,
            Err(error) => return give_up(txn, table, job, error).await.map(Some),
        }
        job.position = rows.last().map(|(key, _)| key.to_vec()).unwrap_or_default();
        job.rows_done += u64::try_from(rows.len()).unwrap_or_default();
        Ok(None)
    }

    /// Removes an index that is still being built.
    pub(super) async fn end_building(&self, index: Oid, ending: Ending<'_>) -> SqlResult<()> {
        let (error, queueing) = match ending {
            Ending::Failed(error) => (Some(error), Some(UNTIMED)),
            Ending::Cancelled => (None, Some(UNTIMED)),
            Ending::Blocked => (None, None),
        };
        let mut open = self.open(Begin::default()).await?;
        let is_retired = open
            .catalog
            .index(index)
            .is_some_and(|(_, found)| found.is_retired());
        if is_retired && error.is_none() {
            // There is no way back, so another builder ends the job.
            self.jobs.indexes.wake();
            return Ok(());
        }
        let is_locked = {
            let locking = pin!(lock_table(&open, index, false, queueing));
            match error {
                Some(_) => locking.await.map(|()| true)?,
                // The statement may have been cancelled because it waited for this lock.
                None => matches!(
                    select(locking, self.store.sleep(PAUSE_MS)).await,
                    Either::Left((Ok(()), _))
                ),
            }
        };
        if !is_locked && matches!(ending, Ending::Blocked) {
            // The removal could fail the schema change that holds the table, or wait for it.
            self.jobs.indexes.wake();
            return Ok(());
        }
        loop {
            open = self.reopen(&open).await?;
            self.write_end(&open, index, error, is_locked).await?;
            match open.txn.commit().await {
                Ok(()) => break,
                Err(error) => note_conflict(&open, error)?,
            }
            self.store.sleep(Begin::BACKOFF_MS).await;
        }
        self.announce_build();
        open.release_locks().await;
        Ok(())
    }

    /// Without the lock of the table, its open writers are left to commit entries of the index.
    async fn write_end(
        &self,
        open: &TransactionState,
        index: Oid,
        error: Option<&SqlError>,
        is_locked: bool,
    ) -> SqlResult<()> {
        let (txn, now) = (&*open.txn, (self.clock)());
        let Some((table, found)) = open.catalog.index(index).filter(|(_, found)| found.is_building) else {
            return Ok(());
        };
        if is_locked {
            remove(txn, table, index).await?;
        } else {
            let due = now.saturating_add(WRITERS_MICROS).to_be_bytes().to_vec();
            txn.put(keys::dropped_index(table.storage, found.id), due.into())
                .await?;
            change_beside_writers(txn, without(table, index)).await?;
        }
        let Some(mut job) = Job::load(txn, index).await? else {
            return Ok(());
        };
        match error {
            Some(error) => job.fail(error),
            None => job.state = JobState::Dropped,
        }
        job.changed = now;
        job.store(txn).await
    }
}

/// Has the commit report a lock of another transaction, instead of waiting for it.
pub(super) fn fail_if_locked(open: &TransactionState) {
    if let Some(validation) = open.txn.validation() {
        validation.set_commit_options(CommitOptions {
            fails_if_locked: true,
            ..open.scope.held.commit_options()
        });
    }
}

/// Lets the next snapshot show the winner of a conflict. Returns any other error.
pub(super) fn note_conflict(open: &TransactionState, error: SqlError) -> SqlResult<()> {
    if !error.is_refusal() {
        return Err(error);
    }
    if let Some(min_start) = error.refusal().and_then(Refusal::min_start) {
        open.scope.held.note_outdated(min_start);
    }
    Ok(())
}

/// Lets the backfill of an announced index begin. Writers that commit later refit their rows.
async fn start(txn: &dyn Transaction, table: &Table, index: Oid) -> SqlResult<()> {
    let mut started = table.clone();
    for known in &mut started.indexes {
        known.is_announced &= known.oid != index;
    }
    change(txn, started).await
}

/// Gives readers the index. That ends the job, unless old entries are retired first.
async fn complete(open: &TransactionState, table: &Table, job: &mut Job) -> SqlResult<Step> {
    let (txn, mut completed) = (&*open.txn, table.clone());
    if !excludes_writers(open, job.index) && completed.swap_entries(job.index) {
        return change(txn, completed).await.map(|()| Step::Swapped);
    }
    job.state = JobState::Done;
    if let Some(unused) = completed.complete(job.index) {
        txn.put(keys::dropped_index(table.storage, unused), Bytes::new())
            .await?;
    }
    match Feature::WeakLocks.is_enabled(txn) && table.is_written_like(&completed) {
        true => change_beside_writers(txn, completed).await?,
        false => change(txn, completed).await?,
    }
    Ok(Step::Ended(Ok(())))
}

/// Ends the job and removes the index, because of a permanent error.
async fn give_up(txn: &dyn Transaction, table: &Table, job: &mut Job, error: SqlError) -> SqlResult<Step> {
    job.fail(&error);
    remove(txn, table, job.index).await?;
    Ok(Step::Ended(Err(error)))
}

async fn remove(txn: &dyn Transaction, table: &Table, index: Oid) -> SqlResult<()> {
    let removed = table.indexes.iter().filter(|known| known.oid == index);
    for id in removed.map(|index| index.id) {
        txn.put(keys::dropped_index(table.storage, id), Bytes::new())
            .await?;
    }
    change(txn, without(table, index)).await
}

fn without(table: &Table, index: Oid) -> Table {
    let mut table = table.clone();
    table.indexes.retain(|known| known.oid != index);
    table.part_comments.retain(|comment| comment.oid != index);
    table
}

/// Stores the changed descriptor of a table.
pub(super) async fn change(txn: &dyn Transaction, table: Table) -> SqlResult<()> {
    catalog::touch_for(txn, table.oid).await?;
    catalog::store(txn, table.oid, Some(&Object::Table(table))).await
}

/// Like [`change`], but leaves the table's version key alone, which its writers lock and check.
async fn change_beside_writers(txn: &dyn Transaction, table: Table) -> SqlResult<()> {
    catalog::touch_for(txn, table.oid).await?;
    let key = keys::descriptor(table.oid);
    let descriptor = catalog::encode_descriptor(&Object::Table(table))?;
    txn.put(key, descriptor).await
}

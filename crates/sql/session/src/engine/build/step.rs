//! One transaction of a builder.

use std::pin::pin;
use std::sync::OnceLock;

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_sql_executor::{Tenure, Waiting, lock_on, table_lock};
use meridian_sql_ir::catalog::{self, Job, JobState, Object, Table, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::liveness::{Runner, is_vacant};
use meridian_sql_ir::store::{Begin, CommitOptions, Transaction};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{Oid, SqlError, SqlResult};
use meridian_types::{LockMode, LockWait};

use super::super::Engine;
use super::super::transaction::TransactionState;
use super::Pace;
use super::entries::{next_rows, put_all};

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
    /// Another builder has the job.
    Busy,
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
    pub(super) async fn build_step(&self, begin: Begin, mut work: Work<'_>) -> SqlResult<Step> {
        let mut open = self.open(begin).await?;
        let mut rows = work.pace.rows;
        if work.pace.is_starving() && lock_next_row(&open, work.index).await? {
            (open, rows) = (self.reopen(&open).await?, 1);
        }
        let (mut is_locked, mut conflicts) = (false, 0);
        let result = loop {
            let (step, changed) = match self.write_step(&open, work, rows, is_locked).await? {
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
                if open.workspace.has_written_version(storage) || !try_beside_writers(&open, storage).await? {
                    open.lock_for_change(&[storage]).await?;
                }
                is_locked = true;
                work.is_scanned = matches!(step, Step::Ended(Ok(())));
            } else {
                match work.obstacle {
                    None if !is_locked => fail_if_locked(&open),
                    Some(Obstacle::Table(storage)) if !is_locked => try_share(&open, storage).await?,
                    _ => {}
                }
                match open.txn.commit().await {
                    // It keeps the lock, for which it may have waited long.
                    Err(error) if is_locked && conflicts < LOCKED_CONFLICTS => note_conflict(&open, error)?,
                    committed => break committed.map(|()| step),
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
        let mut built = None;
        match open.catalog.index(index) {
            // With its table, the old index was rebuilt, too.
            None if job.is_replacement => job.state = JobState::Done,
            None => job.state = JobState::Dropped,
            // The table was truncated or rewritten.
            Some((_, found)) if !found.is_building => job.state = JobState::Done,
            Some(_) if is_busy => {
                return Ok(Written::Nothing(Step::Busy));
            }
            Some((table, _)) => {
                job.rows_total = total.unwrap_or(job.rows_total);
                // Batches are transactions of their own, which would wait for the step's lock.
                let is_pipelined = pace.is_steady() && !is_locked && obstacle.is_none();
                if is_scanned {
                    complete(txn, table, &mut job).await?;
                } else if !(is_pipelined && self.add_batches(table, &mut job, rows).await?) {
                    self.add_next(open, table, &mut job, rows).await?;
                }
                if job.state == JobState::Running {
                    is_scanned = next_rows(txn, table, &job.position, 1).await?.is_empty();
                }
                built = Some(table.storage);
            }
        }
        let runner = runner.get_or_init(|| Runner::new(&self.liveness, txn));
        runner.checkpoint(txn, keys::job(index), &mut job).await?;
        Ok(match (job.result(), built) {
            (Some(result), Some(storage)) => Written::Descriptor(Step::Ended(result), storage),
            (Some(result), None) => Written::Job(Step::Ended(result)),
            (None, _) => Written::Job(Step::Advanced { job, is_scanned }),
        })
    }

    /// Backfills the next rows. After the last one, readers get the index.
    async fn add_next(
        &self,
        open: &TransactionState,
        table: &Table,
        job: &mut Job,
        limit: u64,
    ) -> SqlResult<()> {
        let txn = &*open.txn;
        // Like writers: the commit fails if the descriptor is no longer this one.
        txn.get(vec![keys::table_version(table.storage)], true).await?;
        let mut rows = next_rows(txn, table, &job.position, limit).await?;
        if rows.is_empty() {
            return complete(txn, table, job).await;
        }
        match self.missing_entries(open, table, job.index, &mut rows).await? {
            Ok(entries) => put_all(txn, entries).await?,
            Err(error) => return give_up(txn, table, job, &error).await,
        }
        job.position = rows.last().map(|(key, _)| key.to_vec()).unwrap_or_default();
        job.rows_done += u64::try_from(rows.len()).unwrap_or_default();
        Ok(())
    }

    /// Removes an index that is still being built: because of an error, or because its statement
    /// was cancelled.
    pub(super) async fn end_building(&self, index: Oid, error: Option<&SqlError>) -> SqlResult<()> {
        let mut open = self.open(Begin::default()).await?;
        let storage = open.catalog.index(index).map(|(table, _)| table.storage);
        let is_locked = {
            let locking = pin!(open.lock_for_change(storage.as_slice()));
            match error {
                Some(_) => locking.await.map(|_| true)?,
                // The statement may have been cancelled because it waited for this lock.
                None => matches!(select(locking, self.store.wait()).await, Either::Left((Ok(_), _))),
            }
        };
        loop {
            open = self.reopen(&open).await?;
            self.write_end(&open, index, error, is_locked).await?;
            match open.txn.commit().await {
                Ok(()) => break,
                Err(error) => note_conflict(&open, error)?,
            }
            self.store.sleep(Begin::BACKOFF_MS).await;
        }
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

/// Lets the commit pass the holders of SHARE on a table (R24), unless someone writes that.
async fn try_share(open: &TransactionState, storage: u32) -> SqlResult<()> {
    let waiting = Waiting {
        wait: LockWait::Never {
            wanted: 1,
            unchanged_since: None,
        },
        tenure: Tenure::Yielding,
        timeout_ms: 0,
    };
    let held = &open.scope.held;
    held.take(vec![table_lock(storage, LockMode::Share)], Vec::new(), waiting)
        .await?;
    held.prepare_commit(&*open.txn);
    Ok(())
}

/// Locks a table against other schema changes, but not against writers. Returns whether it has.
/// It does not wait, because a build must pass the holders of SHARE, and this mode would not.
async fn try_beside_writers(open: &TransactionState, storage: u32) -> SqlResult<bool> {
    let Some(table) = open.shared_table(storage) else {
        return Ok(false);
    };
    let locks = [
        table_lock(storage, LockMode::ShareUpdateExclusive),
        lock_on(keys::descriptor(table.oid), LockMode::ForKeyShare),
    ];
    let waiting = Waiting {
        wait: LockWait::Never {
            wanted: locks.len(),
            unchanged_since: None,
        },
        tenure: Tenure::Firm,
        timeout_ms: 0,
    };
    let held = &open.scope.held;
    if let Some(grant) = held.take(locks.to_vec(), Vec::new(), waiting).await? {
        held.note_outdated(grant.newest.0);
    }
    let has_all = locks.iter().all(|lock| held.has(lock));
    if !has_all {
        held.release(&locks, 0).await;
    }
    Ok(has_all)
}

/// Lets the next snapshot show the winner of a conflict. Returns any other error.
fn note_conflict(open: &TransactionState, error: SqlError) -> SqlResult<()> {
    if !error.is_refusal() {
        return Err(error);
    }
    if let Some(min_start) = error.refusal().and_then(Refusal::min_start) {
        open.scope.held.note_outdated(min_start);
    }
    Ok(())
}

/// Keeps writers from the row at which a job goes on. Returns whether it has locked one.
async fn lock_next_row(open: &TransactionState, index: Oid) -> SqlResult<bool> {
    let found = open
        .catalog
        .index(index)
        .filter(|_| open.locking_snapshot().is_some());
    let Some(((table, _), job)) = found.zip(Job::load(&*open.txn, index).await?) else {
        return Ok(false);
    };
    let Some((key, _)) = next_rows(&*open.txn, table, &job.position, 1).await?.pop() else {
        return Ok(false);
    };
    let waiting = Waiting {
        wait: LockWait::Briefly,
        tenure: Tenure::Yielding,
        timeout_ms: 0,
    };
    let held = &open.scope.held;
    let grant = held
        .take(vec![lock_on(key, LockMode::ForShare)], Vec::new(), waiting)
        .await?;
    Ok(grant.map(|grant| held.note_outdated(grant.newest.0)).is_some())
}

/// Ends the job, and gives readers the index.
async fn complete(txn: &dyn Transaction, table: &Table, job: &mut Job) -> SqlResult<()> {
    job.state = JobState::Done;
    let mut completed = table.clone();
    if let Some(unused) = completed.complete(job.index) {
        txn.put(keys::dropped_index(table.storage, unused), Bytes::new())
            .await?;
    }
    match Feature::WeakLocks.is_enabled(txn) && table.is_written_like(&completed) {
        true => change_beside_writers(txn, completed).await,
        false => change(txn, completed).await,
    }
}

/// Ends the job and removes the index, because of a permanent error.
async fn give_up(txn: &dyn Transaction, table: &Table, job: &mut Job, error: &SqlError) -> SqlResult<()> {
    job.fail(error);
    remove(txn, table, job.index).await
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
async fn change(txn: &dyn Transaction, table: Table) -> SqlResult<()> {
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

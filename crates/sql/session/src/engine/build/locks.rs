//! What a builder locks, and whom it waits for.

use bytes::Bytes;
use meridian_sql_executor::{HeldLocks, Tenure, Waiting, lock_on, table_lock, wait_event};
use meridian_sql_ir::catalog::{Index, Job, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::features::Feature;
use meridian_sql_transaction::logged;
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::random::identifier;
use meridian_sql_types::{Context, Oid, SqlResult};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Lock, LockMode, LockWait, LockerId};

use super::entries::next_rows;
use crate::engine::Engine;
use crate::engine::conflict_queue::has_ended_wait;
use crate::engine::locks::{UNTIMED, changed_tables};
use crate::engine::transaction::TransactionState;

/// Takes one lock if it is free.
const TRY_ONE: Waiting = Waiting {
    wait: LockWait::Never {
        wanted: 1,
        unchanged_since: None,
    },
    tenure: Tenure::Yielding,
    timeout_ms: 0,
};

/// A state of an index that lasts until the transactions from before it have ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Announced,
    Retired,
}

impl Stage {
    pub(super) fn of(index: &Index) -> Option<Self> {
        if index.is_announced && !is_broken(Rule::OlderWriters) {
            return Some(Self::Announced);
        }
        index.is_retired().then_some(Self::Retired)
    }

    /// The mode that conflicts with these transactions.
    fn mode(self) -> LockMode {
        match self {
            Self::Announced => LockMode::Share,
            // Foreign keys search an index under ROW SHARE.
            Self::Retired => LockMode::Exclusive,
        }
    }
}

/// The session of a statement that builds an index.
pub(super) struct Waiter<'a> {
    pub(super) held: HeldLocks,
    pub(super) context: &'a Context,
    /// It has CONCURRENTLY, and began with cluster version 13.
    pub(super) is_concurrent: bool,
}

impl Waiter<'_> {
    /// Waits for the holders of a key that has held up a step. The step has a session of its own,
    /// so its wait would show neither in `pg_blocking_pids` nor in a deadlock.
    pub(super) async fn await_obstacle(&self, key: Bytes) -> SqlResult<()> {
        let is_table = keys::storage(&key).is_some_and(|storage| key == keys::table_version(storage));
        let mode = match is_table {
            true => LockMode::Share,
            false => LockMode::ForNoKeyUpdate,
        };
        self.await_holders(lock_on(key, mode), Waiting::of(self.context))
            .await
    }

    async fn await_holders(&self, lock: Lock, waiting: Waiting) -> SqlResult<()> {
        let locks = vec![lock];
        let _shown = self.context.backend.show_wait(wait_event(&locks));
        match self.held.wait_for_holders(locks, waiting).await {
            Err(error) if has_ended_wait(&error) => Err(error),
            // The build is right without the wait, and outlasts a longer fault than a request does.
            waited => {
                logged(waited, "wait for the older users of a table");
                Ok(())
            }
        }
    }
}

impl Engine {
    /// Waits for the transactions that have used a table before one of its indexes had this stage.
    pub(super) async fn await_older(
        &self,
        waiter: Option<&Waiter<'_>>,
        stage: Stage,
        storage: u32,
    ) -> SqlResult<()> {
        let Some(waiter) = waiter else {
            let session = identifier().max(1);
            let held = HeldLocks::new(self.store.clone(), LockerId { session, scope: 0 }, None);
            return held
                .wait_for_holders(vec![table_lock(storage, stage.mode())], UNTIMED)
                .await;
        };
        let (mode, waiting) = match waiter.is_concurrent {
            true => (stage.mode(), Waiting::of(waiter.context)),
            // PostgreSQL would hold SHARE by now: beside other such holders, and beyond a timeout.
            false => (LockMode::Share, UNTIMED),
        };
        waiter.await_holders(table_lock(storage, mode), waiting).await
    }
}

impl TransactionState {
    /// Takes the locks of a statement with CONCURRENTLY. `is_first`: it has not been restarted.
    pub(in crate::engine) async fn lock_beside_writers(
        &self,
        engine: &Engine,
        env: &Env,
        is_first: bool,
    ) -> SqlResult<()> {
        if is_first {
            self.await_present_users(&env.context).await?;
        }
        if self.is_read_committed() {
            self.lock_changed_tables(engine, env, false).await?;
        } else if self.needs_commit_locks() {
            // Any writer would refuse a cautious commit.
            self.take_commit_locks(&env.context).await?;
        }
        Ok(())
    }

    /// Before a statement with CONCURRENTLY commits: waits for the present users of its tables. So
    /// a timeout behind a long transaction leaves no trace, and that never meets a new unique key.
    async fn await_present_users(&self, context: &Context) -> SqlResult<()> {
        let mut locks = Vec::new();
        for old in changed_tables(&self.before, &self.catalog) {
            let new = self.catalog.table(old.oid);
            let stage = match new.is_some_and(|new| new.indexes.len() > old.indexes.len()) {
                true => Stage::Announced,
                false => Stage::Retired,
            };
            locks.push(table_lock(old.storage, stage.mode()));
        }
        let _shown = context.backend.show_wait(WaitEvent::Relation);
        self.scope
            .held
            .wait_for_holders(locks, Waiting::of(context))
            .await
    }
}

/// Whether the next change of this index needs its table free of writers. They do not maintain the
/// replacement of an exclusion constraint's index as its checks would need.
pub(super) fn excludes_writers(open: &TransactionState, index: Oid) -> bool {
    !Feature::OnlineChanges.is_enabled(&*open.txn)
        || open
            .catalog
            .index(index)
            .is_some_and(|(_, found)| !found.exclusion.is_empty())
}

/// Locks the table of an index for a change of its descriptor. `spares_writers`: the version stays.
/// `queueing`: how it waits for other schema changes; `None`: it fails with [`Refusal::Locked`].
pub(super) async fn lock_table(
    open: &TransactionState,
    index: Oid,
    spares_writers: bool,
    queueing: Option<Waiting>,
) -> SqlResult<()> {
    let Some((table, _)) = open.catalog.index(index) else {
        return Ok(());
    };
    if let Some(waiting) = queueing.filter(|_| !spares_writers) {
        // Even under the weaker mode, a schema change may queue behind it, and writers behind that.
        let strongest = [table_lock(table.storage, LockMode::Share)];
        Box::pin(open.await_folds(&strongest, waiting)).await?;
    }
    let descriptor = lock_on(keys::descriptor(table.oid), LockMode::ForKeyShare);
    let online = [
        table_lock(table.storage, LockMode::ShareUpdateExclusive),
        descriptor.clone(),
    ];
    if excludes_writers(open, index) {
        if !(spares_writers && try_all(open, &online).await?) {
            open.lock_for_change(&[table.storage]).await?;
        }
        return Ok(());
    }
    // A build must pass the holders of SHARE, who keep the writers out anyway.
    let beside_share = [
        table_lock(table.storage, LockMode::Share),
        lock_on(keys::change_turn(table.storage), LockMode::ForKeyShare),
        descriptor,
    ];
    let held = &open.scope.held;
    if !try_all(open, &online).await? && !try_all(open, &beside_share).await? {
        let waiting = queueing.ok_or_else(|| Refusal::Locked(keys::table_version(table.storage)).error())?;
        if let Some(grant) = held.take(online.to_vec(), Vec::new(), waiting).await? {
            held.note_outdated(grant.newest.0);
        }
    }
    Ok(())
}

/// Takes all of these locks if they are free, or none.
async fn try_all(open: &TransactionState, locks: &[Lock]) -> SqlResult<bool> {
    let wait = LockWait::Never {
        wanted: locks.len(),
        unchanged_since: None,
    };
    let (held, waiting) = (&open.scope.held, Waiting { wait, ..UNTIMED });
    if let Some(grant) = held.take(locks.to_vec(), Vec::new(), waiting).await? {
        held.note_outdated(grant.newest.0);
    }
    let has_all = locks.iter().all(|lock| held.has(lock));
    if !has_all {
        held.release(locks, 0).await;
    }
    Ok(has_all)
}

/// Lets the commit pass the holders of SHARE on a table (R24), unless someone writes that.
pub(super) async fn try_share(open: &TransactionState, storage: u32) -> SqlResult<()> {
    let held = &open.scope.held;
    held.take(vec![table_lock(storage, LockMode::Share)], Vec::new(), TRY_ONE)
        .await?;
    held.prepare_commit(&*open.txn);
    Ok(())
}

/// Keeps writers from the row at which a job goes on. Returns whether it has locked one.
pub(super) async fn lock_next_row(open: &TransactionState, index: Oid, timeout_ms: u64) -> SqlResult<bool> {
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
        timeout_ms,
    };
    let held = &open.scope.held;
    let grant = held
        .take(vec![lock_on(key, LockMode::ForShare)], Vec::new(), waiting)
        .await?;
    Ok(grant.map(|grant| held.note_outdated(grant.newest.0)).is_some())
}

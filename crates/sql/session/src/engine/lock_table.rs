//! LOCK TABLE.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_binder::TableLocks;
use meridian_sql_executor::{SchemaLock, Waiting, table_lock, wait_event};
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_parser::ast::{Lock, Statement};
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{Oid, SqlResult};
use meridian_types::{Grant, LockWait};

use super::client::EngineSession;
use super::frame::Frame;
use super::replay::Step;
use super::transaction::TransactionState;

const TAG: &str = "LOCK TABLE";

impl EngineSession {
    /// Takes the locks, and remembers the statement so that a replay takes them too.
    pub(super) async fn lock_table(&mut self, prepared: &Arc<Prepared>) -> SqlResult<&'static str> {
        self.needs_block(TAG)?;
        loop {
            let frame = self.frame(prepared, Vec::new()).await?;
            let start = self.statement_start().await?;
            let open = self.lagging_transaction().await?;
            open.lock_tables(&frame).await?;
            if !self.restarts(start).await? {
                self.lagging_transaction().await?.log.steps.push(Step::of(&frame));
                return Ok(TAG);
            }
        }
    }
}

impl TransactionState {
    /// Checks the names and the privileges of LOCK TABLE, and takes the locks.
    pub(super) async fn lock_tables(&self, frame: &Frame) -> SqlResult<()> {
        let Some(lock) = lock_in(&frame.prepared) else {
            return Ok(());
        };
        let since = self.workspace.snapshot().unwrap_or_default();
        lock_requested(
            frame,
            lock,
            &self.before,
            (!self.begin.read_only).then_some(since),
        )
        .await
    }

    /// Whether other sessions can use the table with this number.
    pub(super) fn is_open_to_others(&self, storage: u32) -> bool {
        is_open_to_others(&self.before, storage)
    }
}

/// The same for a transaction with this committed catalog.
pub(super) fn is_open_to_others(committed: &Catalog, storage: u32) -> bool {
    let table = committed.table_stored_at(storage);
    table.is_some_and(|table| !committed.is_temporary_schema(table.schema))
}

/// Runs LOCK TABLE. `since`: the snapshot from which the commit enforces the locks. A read-only
/// transaction has none: it is serializable at its snapshot, whatever others do.
pub(super) async fn lock_requested(
    frame: &Frame,
    lock: &Lock,
    committed: &Catalog,
    since: Option<u64>,
) -> SqlResult<()> {
    let TableLocks {
        mut relations,
        mode,
        is_nowait,
    } = frame.binder("").table_locks(lock)?;
    add_partitions(frame, lock, &mut relations)?;
    let Frame { run, env, .. } = frame;
    let shared: Vec<_> = relations
        .iter()
        .filter_map(|oid| lock_target(committed, *oid))
        .collect();
    run.lock_tables(&shared, mode, is_nowait, Waiting::requested(&env.context), env)
        .await?;
    if let Some(since) = since {
        for table in relations.iter().filter_map(|oid| env.catalog.table(*oid)) {
            run.transaction.locks.lock_table(table.storage, mode, since);
        }
    }
    Ok(())
}

/// Adds the partitions of the tables that are not named with ONLY. They need no privileges.
fn add_partitions(frame: &Frame, lock: &Lock, relations: &mut Vec<Oid>) -> SqlResult<()> {
    let catalog = &frame.env.catalog;
    let partitioned = |oid: &Oid| catalog.table(*oid).filter(|table| table.is_partitioned());
    if relations.iter().all(|oid| partitioned(oid).is_none()) {
        return Ok(());
    }
    let mut whole = lock.clone();
    // ONLY does not reach the tables behind a view.
    whole
        .tables
        .retain(|named| !named.only || frame.binder("").table(&named.name).is_err());
    let roots = frame.binder("").table_locks(&whole)?.relations;
    let mut seen = BTreeSet::from_iter(relations.iter().copied());
    let below = roots
        .iter()
        .filter_map(partitioned)
        .flat_map(|root| catalog.descendants(root));
    relations.extend(below.map(|table| table.oid).filter(|oid| seen.insert(*oid)));
    Ok(())
}

/// Locks the tables and views that schema changes have noted, without their parts and descriptors.
pub(super) async fn lock_altered(frame: &Frame, committed: &Catalog) -> SqlResult<()> {
    let Frame { run, env, .. } = frame;
    let waiting = Waiting::of(&env.context);
    let mut tables = Vec::new();
    for lock in run.transaction.locks.schema_locks() {
        if let SchemaLock::Relation(oid, mode) = lock {
            tables.extend(lock_target(committed, oid).map(|table| (table, mode)));
        }
    }
    // An upgrade could deadlock.
    tables.sort_by_key(|(_, mode)| Reverse(*mode));
    for (table, mode) in tables {
        run.lock_tables(&[table], mode, false, waiting, env).await?;
    }
    Ok(())
}

/// Those of these tables that cannot be locked in this mode now. It keeps no lock.
pub(super) async fn busy_tables(frame: &Frame, tables: &[Oid], mode: LockMode) -> SqlResult<BTreeSet<Oid>> {
    let (tables, locks): (Vec<Oid>, Vec<_>) = tables
        .iter()
        .filter_map(|table| Some((*table, passing_lock(frame, *table, mode)?)))
        .unzip();
    let waiting = Waiting {
        wait: LockWait::Never {
            wanted: locks.len(),
            unchanged_since: None,
        },
        ..Waiting::of(&frame.env.context)
    };
    let Some(grant) = take_and_release(frame, locks, waiting).await? else {
        return Ok(BTreeSet::new());
    };
    let busy = tables
        .into_iter()
        .enumerate()
        .filter(|(at, _)| grant.taken.binary_search(at).is_err());
    Ok(busy.map(|(_, table)| table).collect())
}

/// Waits until a table can be locked in this mode, for a command that changes nothing and so need
/// not keep the lock.
pub(super) async fn wait_until_free(frame: &Frame, table: Oid, mode: LockMode) -> SqlResult<()> {
    let (locks, context) = (
        Vec::from_iter(passing_lock(frame, table, mode)),
        &frame.env.context,
    );
    let _shown = context.backend.show_wait(wait_event(&locks));
    take_and_release(frame, locks, Waiting::of(context))
        .await
        .map(drop)
}

/// `None`: the table needs no lock.
fn passing_lock(frame: &Frame, table: Oid, mode: LockMode) -> Option<meridian_types::Lock> {
    let target = lock_target(&frame.env.catalog, table).filter(|_| frame.run.locking.snapshot.is_some());
    target.map(|(storage, _)| table_lock(storage, mode))
}

async fn take_and_release(
    frame: &Frame,
    locks: Vec<meridian_types::Lock>,
    waiting: Waiting,
) -> SqlResult<Option<Grant>> {
    let held = &frame.run.transaction.held;
    let mark = held.mark();
    let grant = held.take(locks.clone(), Vec::new(), waiting).await?;
    held.release(&locks, mark).await;
    Ok(grant)
}

/// The id under which other sessions lock a table or view, and its name. `None`: they cannot.
pub(super) fn lock_target(committed: &Catalog, relation: Oid) -> Option<(u32, &str)> {
    let object = committed.object(relation)?;
    let is_shared = !committed.is_temporary_schema(object.schema());
    is_shared.then_some((object.lock_id()?, object.name()))
}

fn lock_in(prepared: &Prepared) -> Option<&Lock> {
    match crate::syntax::tree(&prepared.statement) {
        Some(Statement::Lock(lock)) => Some(lock),
        _ => None,
    }
}

/// The statement of a step, if it is LOCK TABLE.
pub(super) fn lock_of(step: &Step) -> Option<&Lock> {
    lock_in(&step.prepared)
}

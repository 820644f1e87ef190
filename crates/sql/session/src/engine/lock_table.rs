//! LOCK TABLE.

use std::sync::Arc;

use meridian_sql_binder::TableLocks;
use meridian_sql_executor::{Waiting, table_lock, wait_event};
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_parser::ast::{Lock, Statement};
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{Oid, SqlResult};
use meridian_types::LockWait;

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
            let open = self.transaction().await?;
            open.lock_tables(&frame).await?;
            if !self.restarts(start).await? {
                self.transaction().await?.log.steps.push(Step::of(&frame));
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
        let table = self.shared_table(storage);
        table.is_some_and(|table| !self.before.is_temporary_schema(table.schema))
    }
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
        relations,
        mode,
        is_nowait,
    } = frame.binder("").table_locks(lock)?;
    let Frame { run, env, .. } = frame;
    let shared: Vec<_> = relations
        .iter()
        .filter_map(|oid| lock_target(committed, *oid))
        .collect();
    run.lock_tables(&shared, mode, is_nowait, Waiting::requested(&env.context), env)
        .await?;
    if matches!(mode, LockMode::Share | LockMode::ShareRowExclusive) {
        run.lock_share_gates(&shared, env).await?;
    }
    if let Some(since) = since {
        for table in relations.iter().filter_map(|oid| env.catalog.table(*oid)) {
            run.transaction.locks.lock_table(table.storage, mode, since);
        }
    }
    Ok(())
}

/// Waits until a table can be locked in this mode, for a command that changes nothing and so need
/// not keep the lock. With `may_skip` it does not wait. Returns whether the table was free.
pub(super) async fn wait_until_free(
    frame: &Frame,
    table: Oid,
    mode: LockMode,
    may_skip: bool,
) -> SqlResult<bool> {
    let target = lock_target(&frame.env.catalog, table).filter(|_| frame.run.locking.snapshot.is_some());
    let Some((storage, _)) = target else {
        return Ok(true);
    };
    let context = &frame.env.context;
    let held = &frame.run.transaction.held;
    let mark = held.mark();
    let locks = vec![table_lock(storage, mode)];
    let _shown = context.backend.show_wait(wait_event(&locks));
    let mut waiting = Waiting::of(context);
    if may_skip {
        waiting.wait = LockWait::Never {
            wanted: 1,
            unchanged_since: None,
        };
    }
    let grant = held.take(locks.clone(), Vec::new(), waiting).await?;
    held.release(&locks, mark).await;
    Ok(!may_skip || grant.is_none_or(|grant| !grant.taken.is_empty()))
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

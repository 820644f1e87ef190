//! After its first lost row, a large transaction locks the rows that it has written in that table.
//! Its next run will probably write the same ones, and the writers of other rows go on.
//!
//! It joins no queue for them: a holder that wants one of its earlier rows would get a deadlock.
//! If a row stays busy, memory is scarce, or the next run loses too, it releases them and locks the
//! table.

use meridian_sql_executor::{HeldLocks, Tenure, Waiting, lock_on, table_lock};
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_transaction::{Usage, logged};
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::{Lock, LockMode, LockWait};

use super::{Contender, has_ended_wait, watched};
use crate::engine::Engine;
use crate::engine::locks::rows_of;
use crate::engine::transaction::TransactionState;

/// The rows of one request.
const REQUEST_ROWS: usize = 1_024;
/// So many are read at a time, with their values.
const READ_ROWS: usize = 64;
/// The pauses between the tries of a busy row double from 1 ms on.
const TRIES: u32 = 8;

impl Contender {
    /// Returns the newest write that the next run must see. `None`: it needs other locks.
    pub(super) async fn lock_written_rows(
        &mut self,
        engine: &Engine,
        open: &TransactionState,
        refusal: &Refusal,
        usage: Usage,
        context: &Context,
    ) -> SqlResult<Option<u64>> {
        // Only locks of which the client knows nothing can be released.
        if open.locks_writes() || open.changes_schema() || open.scope.held.has_promised() {
            return Ok(None);
        }
        if std::mem::take(&mut self.has_written_rows) {
            open.release_locks().await;
        }
        let is_first_loss = self.losses == 1 && refusal.written_at().is_some() && usage.is_written;
        if !is_first_loss || !open.workspace.is_large() || open.packs_beyond().is_none() {
            return Ok(None);
        }
        // The next run of a serializable transaction also needs the rows that it only reads.
        let storage = refusal.key().and_then(|key| keys::storage(key));
        let storage = storage
            .filter(|storage| !open.begin.serializable && !open.workspace.has_written_version(*storage));
        let Some(table) = storage.and_then(|storage| open.shared_table(storage)) else {
            return Ok(None);
        };
        open.release_locks().await;
        let newest = match lock_rows(engine, open, table, context).await {
            Err(error) if has_ended_wait(&error) => return Err(error),
            locked => logged(locked, "lock the rows of a large transaction").flatten(),
        };
        self.has_written_rows = newest.is_some();
        if newest.is_none() {
            open.release_locks().await;
        }
        Ok(newest)
    }
}

async fn lock_rows(
    engine: &Engine,
    open: &TransactionState,
    table: &Table,
    context: &Context,
) -> SqlResult<Option<u64>> {
    let held = &open.scope.held;
    let of_table = vec![table_lock(table.storage, LockMode::RowExclusive)];
    let grant = {
        let _shown = context.backend.show_wait(WaitEvent::Relation);
        held.take(of_table, Vec::new(), Waiting::for_commit(context, Tenure::Firm))
            .await?
    };
    let Some(mut newest) = grant.map(|grant| grant.newest.0) else {
        return Ok(None);
    };
    let mode = match open.scope.locks.removes_keys(table.storage) {
        true => LockMode::ForUpdate,
        false => LockMode::ForNoKeyUpdate,
    };
    let mut rest = rows_of(table);
    while held.reserve_packed(&context.memory, 0, 0) && !held.is_crowded() {
        let mut locks = Vec::new();
        while locks.len() < REQUEST_ROWS
            && let Some(written) = open.workspace.next_writes(&mut rest, READ_ROWS).await?
        {
            // A slice would keep its whole block in memory.
            locks.extend(written.iter().map(|(key, _)| lock_on(key.to_vec().into(), mode)));
        }
        if locks.is_empty() {
            return Ok(Some(newest));
        }
        let Some(written_at) = try_all(engine, held, locks).await? else {
            break;
        };
        newest = newest.max(written_at);
    }
    Ok(None)
}

/// Returns the newest write of these rows, if it has got them all.
async fn try_all(engine: &Engine, held: &HeldLocks, mut locks: Vec<Lock>) -> SqlResult<Option<u64>> {
    let mut newest = 0;
    for attempt in 0..TRIES {
        let waiting = Waiting {
            wait: LockWait::Never {
                wanted: locks.len(),
                unchanged_since: None,
            },
            tenure: Tenure::Firm,
            timeout_ms: 0,
        };
        let Some(grant) = held.take_packed(locks.clone(), watched(&locks), waiting).await? else {
            break;
        };
        newest = grant.newest.0.max(newest);
        locks.retain(|lock| !held.has(lock));
        if locks.is_empty() {
            return Ok(Some(newest));
        }
        engine.store.sleep(1 << attempt).await;
    }
    Ok(None)
}

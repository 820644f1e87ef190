//! Takes SHARE on a table together with its [turn](keys::change_turn).
//!
//! A request never waits for one of the two while it holds the other. The holder of the turn may go
//! on to write the table, and a writer may go on to create an index, so either order could
//! deadlock.

use meridian_sql_executor::{HeldLocks, Waiting};
use meridian_sql_ir::catalog::keys;
use meridian_sql_types::SqlResult;
use meridian_types::{Grant, KeyRange, Lock, LockWait, Timestamp};

/// Like [`HeldLocks::take`], for the locks of a schema change, in which the tables come first.
/// `is_concurrent`: later writers pass it while it waits for a long transaction.
pub(in crate::engine) async fn take_for_change(
    held: &HeldLocks,
    locks: Vec<Lock>,
    watched: Vec<KeyRange>,
    waiting: Waiting,
    is_concurrent: bool,
) -> SqlResult<Option<Grant>> {
    let mut newest = Timestamp::ZERO;
    let mark = held.mark();
    let has_turn = locks.iter().any(is_turn);
    loop {
        // Only a request that may wait confirms the locks of earlier statements.
        if has_turn && held.unconfirmed().is_empty() {
            newest = newest.max(take_free(held, &locks, &watched, waiting).await?);
        }
        let busy = locks.iter().position(|lock| has_turn && !held.has(lock));
        let (_, rest) = locks.split_at(busy.unwrap_or_default());
        let awaited = match rest.first().filter(|_| busy.is_some()) {
            Some(lock) => {
                let released = if is_turn(lock) { locks.as_slice() } else { rest };
                held.release(released, mark).await;
                vec![lock.clone()]
            }
            None => locks.clone(),
        };
        let grant = match is_concurrent {
            true => {
                held.take_intermittently(awaited, watched.clone(), waiting)
                    .await?
            }
            false => held.take(awaited, watched.clone(), waiting).await?,
        };
        let Some(grant) = grant else { return Ok(None) };
        newest = newest.max(grant.newest);
        if busy.is_none() {
            return Ok(Some(Grant { newest, ..grant }));
        }
    }
}

/// Takes the locks that need no wait. Returns the newest write of the grant.
async fn take_free(
    held: &HeldLocks,
    locks: &[Lock],
    watched: &[KeyRange],
    waiting: Waiting,
) -> SqlResult<Timestamp> {
    let missing: Vec<Lock> = locks.iter().filter(|lock| !held.has(lock)).cloned().collect();
    let wait = LockWait::Never {
        wanted: missing.len(),
        unchanged_since: None,
    };
    let grant = held
        .take(missing, watched.to_vec(), Waiting { wait, ..waiting })
        .await?;
    Ok(grant.unwrap_or_default().newest)
}

fn is_turn(lock: &Lock) -> bool {
    keys::storage(&lock.key.0).is_some_and(|storage| lock.key.0 == keys::change_turn(storage))
}

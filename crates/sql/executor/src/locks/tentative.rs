//! The locks that an optimistic statement takes on the hot rows that it has changed.

use bytes::Bytes;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::SqlResult;
use meridian_sql_types::backends::WaitEvent;
use meridian_types::{Lock, LockMode, LockWait};

use super::held::expiry::TENTATIVE_MS;
use super::{Tenure, Waiting, lock_on};
use crate::ExecutionContext;

/// Only the first rows of a statement are candidates.
const MAX_CHANGED_ROWS: usize = 64;
/// The holder of a firm lock may be waiting for this client, which expects no wait before COMMIT.
const MAX_WAIT_MS: u64 = 5_000;
/// For how long a transaction polls for further locks, and the pause between two tries.
const POLL_MS: u64 = 250;
const POLL_PAUSE_MS: u64 = 5;

impl ExecutionContext {
    pub(super) fn note_changed_row(&self, key: &Bytes, mode: LockMode) {
        if self.locking.notes_changed_rows {
            let mut changed = self.statement.changed_rows.lock();
            let is_known = |lock: &Lock| lock.mode == mode && lock.key.0 == *key;
            if changed.len() >= MAX_CHANGED_ROWS {
                drop(changed);
                self.note_unlocked(key, mode);
            } else if !changed.iter().any(is_known) {
                changed.push(lock_on(key.clone(), mode));
            }
        }
    }

    /// The locks that would protect the rows that the statement has updated or deleted.
    pub fn take_changed_rows(&self) -> Vec<Lock> {
        std::mem::take(&mut *self.statement.changed_rows.lock())
    }

    /// Polls for further locks while the transaction keeps its tentative ones. Returns whether it
    /// has got them. A wait in the owner's queue could close a cycle, and fail another transaction.
    pub async fn poll_tentatively(&self, locks: &[Lock], env: &Env) -> SqlResult<bool> {
        let waiting = Waiting {
            wait: LockWait::Never {
                wanted: locks.len(),
                unchanged_since: None,
            },
            tenure: Tenure::Tentative,
            timeout_ms: 0,
        };
        let _shown = env.context.backend.show_wait(WaitEvent::Tuple);
        let began = (self.session.clock)();
        for _ in 0..POLL_MS / POLL_PAUSE_MS {
            let grant = self.take(locks.to_vec(), Vec::new(), waiting, true).await?;
            self.transaction.held.expire_tentative();
            if grant.is_some_and(|grant| grant.taken.len() == locks.len()) {
                return Ok(true);
            }
            if (self.session.clock)().abs_diff(began) >= POLL_MS * 1_000 {
                break;
            }
            self.session.store.sleep(POLL_PAUSE_MS).await;
        }
        Ok(false)
    }

    /// Waits for these locks, which must include the tentative ones that the transaction wants to
    /// keep. The statement is outdated if one of their rows was written after the snapshot.
    pub async fn lock_tentatively(&self, locks: Vec<Lock>, env: &Env) -> SqlResult<()> {
        let waiting = Waiting {
            wait: LockWait::Together,
            tenure: Tenure::Tentative,
            // It holds the locks of one range while it waits in the next. That must end before
            // owners show the wait to searches for deadlocks, which they do after 900 ms.
            timeout_ms: if locks.len() > 1 {
                TENTATIVE_MS
            } else {
                MAX_WAIT_MS
            },
        };
        let _shown = env.context.backend.show_wait(WaitEvent::Tuple);
        self.take(locks, Vec::new(), waiting, true).await?;
        self.transaction.held.expire_tentative();
        Ok(())
    }
}

//! Requests that lock a row for update together with its guard key.
//!
//! PostgreSQL has one lock for both. So a request must not hold one while it waits for the other,
//! whose holder may go on to update the row, or to refer to it. The two may have different owners,
//! so it tries both, waits for the busy one alone, and tries again:
//!
//! | it has | it gives up | it waits for |
//! |---|---|---|
//! | not the row | the guard | the row |
//! | the row | nothing | a share of the guard |
//! | the row and that share | both | the guard |
//!
//! The share waits only for another such request, which lacks the row and so gives the guard up.
//! Without this step, two requests could exchange their halves for ever.

use meridian_sql_ir::catalog::keys;
use meridian_sql_types::SqlResult;
use meridian_types::{KeyRange, Lock, LockMode, Timestamp};

use super::{HeldLocks, Waiting};
use crate::locks::lock_on;

/// The positions of the rows that are followed by an exclusive lock on their guard, with both locks.
pub(super) fn guarded_rows(locks: &[Lock]) -> impl Iterator<Item = (usize, (&Lock, &Lock))> {
    let pairs = locks.iter().zip(locks.iter().skip(1)).enumerate();
    pairs.filter(|(_, (row, guard))| {
        row.mode == LockMode::ForUpdate
            && guard.mode == LockMode::Exclusive
            && guard.key.0 == keys::guard(&row.key.0)
    })
}

impl HeldLocks {
    /// Takes the locks at least up to the last guard, and leaves the others to wait for. Returns the
    /// newest write of the grants.
    pub(super) async fn take_guarded(
        &self,
        locks: &mut Vec<Lock>,
        watched: &[KeyRange],
        waiting: Waiting,
    ) -> SqlResult<Timestamp> {
        let (mark, mut newest) = (self.mark(), Timestamp::ZERO);
        loop {
            let mut tried = locks.clone();
            newest = newest.max(self.try_first(locks, watched.to_vec(), waiting).await?);
            let free = tried.len() - locks.len();
            let Some((at, (row, guard))) = guarded_rows(&tried).find(|(at, _)| at + 1 >= free) else {
                return Ok(newest);
            };
            let share = lock_on(guard.key.0.clone(), LockMode::RowShare);
            let (released, awaited) = if at >= free {
                let up_to_row = tried.get(free..=at).unwrap_or_default();
                (vec![guard.clone()], up_to_row.to_vec())
            } else if self.has(&share) {
                (vec![row.clone(), share], vec![guard.clone()])
            } else {
                (Vec::new(), vec![share])
            };
            self.release(&released, mark).await;
            let Some(grant) = self.request(&awaited, Vec::new(), waiting, true).await? else {
                return Ok(newest);
            };
            newest = newest.max(grant.newest);
            self.state.lock().hold(awaited, waiting.tenure);
            *locks = tried.split_off(at);
        }
    }
}

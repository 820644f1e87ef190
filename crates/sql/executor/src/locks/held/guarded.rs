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
use meridian_sql_types::error::state;
use meridian_types::{Grant, KeyRange, Lock, LockMode, LockWait, Timestamp};

use super::expiry::TENTATIVE_MS;
use super::offer::Offer;
use super::{HeldLocks, Waiting};
use crate::locks::lock_on;

/// The positions of the rows that are followed by an exclusive lock on their guard, with both
/// locks.
pub(super) fn guarded_rows(locks: &[Lock]) -> impl Iterator<Item = (usize, (&Lock, &Lock))> {
    let pairs = locks.iter().zip(locks.iter().skip(1)).enumerate();
    pairs.filter(|(_, (row, guard))| {
        row.mode == LockMode::ForUpdate
            && guard.mode == LockMode::Exclusive
            && guard.key.0 == keys::guard(&row.key.0)
    })
}

impl HeldLocks {
    /// Like [`Self::take`], for the locks of a refused commit. They have no order to keep, so all
    /// its guards are one half, and all other locks the second. `may_give_up`: it returns `None`
    /// rather than wait long for several at once.
    pub async fn take_in_halves(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        may_give_up: bool,
    ) -> SqlResult<Option<Grant>> {
        let is_guard =
            |lock: &Lock| lock.mode == LockMode::Exclusive && keys::is_guard(&lock.key.0) && !self.has(lock);
        let (mut shares, rows): (Vec<Lock>, Vec<Lock>) = locks.iter().cloned().partition(is_guard);
        if shares.is_empty() || rows.is_empty() {
            return self.take_unordered(locks, watched, waiting, may_give_up).await;
        }
        for share in &mut shares {
            share.mode = LockMode::RowShare;
        }
        let with = |wait| Waiting { wait, ..waiting };
        let trying = with(LockWait::Never {
            wanted: locks.len(),
            unchanged_since: None,
        });
        let (mark, mut busy_guard) = (self.mark(), None::<Lock>);
        loop {
            if let Some(guard) = &busy_guard {
                // A try passes no yielded lock, so the loop would spin if both waits did.
                self.take(vec![guard.clone()], Vec::new(), with(LockWait::Patiently))
                    .await?;
            } else {
                let taken = self.take_unordered(rows.clone(), Vec::new(), waiting, may_give_up);
                if taken.await?.is_none() {
                    return Ok(None);
                }
                self.take(shares.clone(), Vec::new(), waiting).await?;
            }
            let grant = self.take(locks.clone(), watched.clone(), trying).await?;
            self.release(&shares, mark).await;
            if grant.is_none() || locks.iter().all(|lock| self.has(lock)) {
                return Ok(grant);
            }
            busy_guard = locks
                .iter()
                .find(|&lock| busy_guard.is_none() && is_guard(lock))
                .cloned();
            self.release(&locks, mark).await;
        }
    }

    /// Takes locks on rows whose order in the application is unknown. The holder of one may go on
    /// to need any other, so a wait that could be part of a deadlock is for one of them alone.
    /// That is so only once, because it loses its place in the queues of the others. After that, or
    /// together with other locks, it [offers](Self::take_offered) those that it holds meanwhile.
    async fn take_unordered(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        may_give_up: bool,
    ) -> SqlResult<Option<Grant>> {
        let are_rows = locks.iter().all(|lock| keys::index_of(&lock.key.0).is_some());
        if locks.len() < 2 || !self.unconfirmed().is_empty() {
            return self.take(locks, watched, waiting).await;
        }
        if !(are_rows || may_give_up) {
            return self.take_offered(locks, watched, waiting).await;
        }
        let (mark, mut trying, mut alone) = (self.mark(), waiting, waiting);
        if !(1..=TENTATIVE_MS).contains(&waiting.timeout_ms) {
            // It holds those of one range while it waits in the next, but ends before any search.
            let brief = Waiting {
                wait: LockWait::Together,
                timeout_ms: TENTATIVE_MS,
                ..waiting
            };
            match self.take(locks.clone(), watched.clone(), brief).await {
                Err(error) if error.code == state::LOCK_NOT_AVAILABLE => self.release_tentative(&locks).await,
                taken => return taken,
            }
            alone.timeout_ms = waiting.timeout_ms.saturating_sub(TENTATIVE_MS);
        }
        trying.wait = LockWait::Never {
            wanted: locks.len(),
            unchanged_since: None,
        };
        for has_waited in [false, true] {
            let grant = self.take(locks.clone(), watched.clone(), trying).await?;
            let Some(busy) = locks.iter().find(|lock| grant.is_some() && !self.has(lock)) else {
                return Ok(grant);
            };
            self.release(&locks, mark).await;
            if !has_waited {
                self.take(vec![busy.clone()], Vec::new(), alone).await?;
            }
        }
        match may_give_up {
            true => Ok(None),
            false => self.take_offered(locks, watched, waiting).await,
        }
    }

    /// Takes the locks at least up to the last guard, and leaves the others to wait for. Returns
    /// the newest write of the grants.
    pub(super) async fn take_guarded(
        &self,
        locks: &mut Vec<Lock>,
        watched: &[KeyRange],
        waiting: Waiting,
        mut offer: Option<&mut Offer>,
    ) -> SqlResult<Timestamp> {
        let (mark, mut newest) = (self.mark(), Timestamp::ZERO);
        loop {
            let mut tried = locks.clone();
            newest = newest.max(self.try_first(locks, watched.to_vec(), waiting).await?.newest);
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
            let granted = self.await_and_hold(awaited, Vec::new(), waiting, offer.as_deref_mut());
            let Some(grant) = granted.await? else {
                return Ok(newest);
            };
            newest = newest.max(grant.newest);
            *locks = tried.split_off(at);
        }
    }
}

//! Locks that are taken ahead, for statements that have arrived but not run (R23b).
//!
//! They count as held only when a statement asks for them. Until then they are out of turn, so the
//! transaction releases them before it waits.

use std::collections::BTreeSet;

use meridian_sql_types::SqlResult;
use meridian_types::{Grant, KeyRange, Lock, LockWait};

use super::guarded::guarded_rows;
use super::{HeldLocks, State, Tenure, Waiting};

impl State {
    /// Holds the locks of a request from now on, if all that it lacks were granted ahead.
    pub(super) fn claim_ahead(&mut self, locks: &[Lock], tenure: Tenure) {
        let is_granted = |lock: &Lock| self.ahead.contains(lock) || self.held.contains_key(lock);
        if !self.ahead.is_empty() && tenure == Tenure::Firm && locks.iter().all(is_granted) {
            self.hold(locks.to_vec(), tenure);
        }
    }
}

impl HeldLocks {
    /// Takes the locks if all their owners are in this region. `None`: they are not, or it may
    /// not simply wait for them in order, and [`Self::try_ahead`] must follow.
    pub(crate) async fn take_if_near(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Option<Grant>> {
        if self.state.lock().may_hold_out_of_turn() || guarded_rows(&locks).next().is_some() {
            return Ok(None);
        }
        let locks = self.state.lock().missing(locks, waiting.tenure);
        let Some(grant) = self.request(&locks, watched, waiting, false).await? else {
            return Ok(Some(Grant::default()));
        };
        let mut state = self.state.lock();
        if grant.taken.is_empty() {
            state.hold(locks, waiting.tenure);
            return Ok(Some(grant));
        }
        state.stray.extend(locks);
        Ok(None)
    }

    /// Tries the locks of several statements at once. Keeps those of the statements before the
    /// first refusal, and returns how many statements these are.
    pub(crate) async fn try_ahead(
        &self,
        statements: Vec<Vec<Lock>>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<(usize, Grant)> {
        let unconfirmed = self.unconfirmed();
        let mut locks = unconfirmed.clone();
        let mut seen: BTreeSet<Lock> = locks.iter().cloned().collect();
        let mut ends = Vec::new();
        for wanted in statements {
            locks.extend(wanted.into_iter().filter(|lock| seen.insert(lock.clone())));
            ends.push(locks.len());
        }
        let wait = LockWait::Never {
            wanted: locks.len(),
            unchanged_since: None,
        };
        let tried = self
            .request(&locks, watched, Waiting { wait, ..waiting }, true)
            .await?;
        let grant = tried.unwrap_or_default();
        let free = super::take::free_prefix(&grant.taken);
        ends.retain(|end| *end <= free);
        {
            let mut state = self.state.lock();
            if let Some(&end) = ends.last() {
                state.ahead.extend(locks.drain(..end));
                state.hold(unconfirmed, waiting.tenure);
            }
            state.stray.extend(locks);
        }
        self.release_stray().await;
        Ok((ends.len(), grant))
    }

    /// Releases the locks that were taken ahead, and that no statement has asked for.
    pub async fn release_ahead(&self) {
        {
            let state = &mut *self.state.lock();
            state.stray.extend(std::mem::take(&mut state.ahead));
        }
        self.release_stray().await;
    }

    async fn release_stray(&self) {
        let (locker, released) = {
            let mut state = self.state.lock();
            let mut released = std::mem::take(&mut state.stray);
            released.retain(|lock| {
                !(state.held.contains_key(lock)
                    || state.ahead.contains(lock)
                    || state.unconfirmed.contains(lock))
            });
            (state.locker.clone(), released)
        };
        if let Some(locker) = locker.filter(|_| !released.is_empty()) {
            locker.unlock(released).await;
        }
    }
}

//! Waits for a table mostly outside its queue, so that a long transaction holds up no other writer.
//!
//! The request queues for a limited time. If that is too short, it lets the holders of that moment
//! end, and then queues for twice as long. So it comes to outlast any steady stream of writers.
//! From cluster version 13 on, only the changes that open writers cannot pass need this.

use std::collections::BTreeSet;
use std::pin::pin;

use futures::future::{Either, select};
use meridian_sql_types::SqlResult;
use meridian_types::{Grant, KeyRange, Lock, LockEntry, LockerId};

use super::{HeldLocks, Waiting, lock_timeout};
use crate::Outlasting;

/// The shortest stay in the queue.
const STAY_MS: u64 = 50;
const MAX_PAUSE_MS: u64 = 1_000;

impl HeldLocks {
    /// Like [`Self::take`], but later requests pass it while it waits for a long transaction.
    pub async fn take_intermittently(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Option<Grant>> {
        let taking = Box::pin(self.queue_repeatedly(locks, watched, waiting));
        if waiting.timeout_ms == 0 {
            return taking.await;
        }
        match select(taking, self.store.sleep(waiting.timeout_ms)).await {
            Either::Left((grant, _)) => grant,
            Either::Right(_) => Err(lock_timeout()),
        }
    }

    async fn queue_repeatedly(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Option<Grant>> {
        let (mut full_stay, mut pause) = (STAY_MS, STAY_MS);
        let mut awaited: BTreeSet<LockerId> = BTreeSet::new();
        let mut listed = Outlasting::new(&*self.store, self.id.session, None);
        loop {
            // The short stays tell which holders are left.
            let stay = if awaited.is_empty() { full_stay } else { STAY_MS };
            let holders = {
                let taking = pin!(self.take(locks.clone(), watched.clone(), waiting));
                let leaving = pin!(self.holders_after(stay));
                match select(taking, leaving).await {
                    Either::Left((grant, _)) => return grant,
                    Either::Right((Some(holders), taking)) => {
                        // Before it leaves the queue, so that the wait shows without a gap.
                        let shown = holders.iter().map(|holder| (holder.session, holder.scope));
                        let shown = shown.collect();
                        let showing = select(Box::pin(listed.show(&shown)), self.store.sleep(MAX_PAUSE_MS));
                        if let Either::Left((grant, _)) = select(taking, showing).await {
                            return grant;
                        }
                        holders
                    }
                    Either::Right((None, taking)) => {
                        // The queue shows the rest of the wait.
                        drop(listed);
                        return taking.await;
                    }
                }
            };
            if awaited.is_empty() {
                (awaited, full_stay) = (holders, full_stay.saturating_mul(2));
            } else {
                awaited.retain(|holder| holders.contains(holder));
            }
            pause = MAX_PAUSE_MS.min(2 * pause);
            self.store.sleep(pause).await;
        }
    }

    /// The holders that its request waits for after this time. `None`: it has to stay queued,
    /// because it may be in a deadlock, whose detection can take longer than a stay.
    async fn holders_after(&self, millis: u64) -> Option<BTreeSet<LockerId>> {
        loop {
            self.store.sleep(millis).await;
            let entries = match self.store.locks().await {
                Ok(entries) => entries,
                Err(error) => {
                    tracing::warn!(?error, "cannot list the holders of a table");
                    return None;
                }
            };
            // Without an entry, the request or its grant is still on its way.
            if let Some(own) = entries
                .iter()
                .find(|entry| entry.locker == self.id && entry.waiting.is_some())
            {
                return (!is_in_cycle(&entries, self.id.session)).then(|| holders_of(&entries, own));
            }
        }
    }
}

fn holders_of(entries: &[LockEntry], wait: &LockEntry) -> BTreeSet<LockerId> {
    let conflicting = entries.iter().filter(|entry| {
        entry.waiting.is_none()
            && entry.locker.session != wait.locker.session
            && entry.lock.key == wait.lock.key
            && entry.lock.mode.conflicts_with(wait.lock.mode)
    });
    conflicting.map(|entry| entry.locker).collect()
}

/// Whether a session waits for itself through others.
fn is_in_cycle(entries: &[LockEntry], session: u64) -> bool {
    let (mut reached, mut pending) = (BTreeSet::new(), vec![session]);
    while let Some(waiter) = pending.pop() {
        let own = entries.iter().filter(|entry| entry.locker.session == waiter);
        for wait in own.filter_map(|entry| entry.waiting.as_ref()) {
            pending.extend(
                wait.blocked_by
                    .iter()
                    .copied()
                    .filter(|other| reached.insert(*other)),
            );
        }
    }
    reached.contains(&session)
}

//! Ends tentative locks after a fixed time, whatever their session is doing.
//!
//! At an owner, no lock yields to a patient wait, NOWAIT or SKIP LOCKED. And a lock that has
//! yielded still lets its holder's commit pass the lock of the next one (R24).

use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::{Either, select};

use super::{HeldLocks, Tenure};

/// Leaves a round trip for the release to arrive before [`meridian_types::LOCK_YIELDS_AFTER`].
pub(crate) const TENTATIVE_MS: u64 = 750;

impl HeldLocks {
    /// Whether it would hold nothing during a wait.
    pub fn has_only_tentative(&self) -> bool {
        let state = self.state.lock();
        state.held.values().all(|hold| hold.tenure == Tenure::Tentative)
    }

    /// Must follow a grant of tentative locks. They end together with those that it had before.
    pub(crate) fn expire_tentative(self: &Arc<Self>) {
        let (timer, stopped) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if state.expiry.is_some() {
                return;
            }
            state.expiry = Some(timer);
        }
        let (store, held) = (self.store.clone(), Arc::downgrade(self));
        drop(self.store.spawn(Box::pin(async move {
            let is_due = matches!(select(stopped, store.sleep(TENTATIVE_MS)).await, Either::Right(_));
            if is_due && let Some(held) = held.upgrade() {
                let _expiring = held.expiring.lock().await;
                held.release_tentative(&[]).await;
            }
            Ok(())
        })));
    }
}

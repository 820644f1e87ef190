//! Lends a stream's owner to the callers of this process while its task waits for an event.
//!
//! A caller then closes the range (R15), or takes free locks (R23), by a function call. It finds
//! the owner only between two steps of the task, where a request would find it too. While the task
//! works, the caller sends a request, so that no thread blocks for the length of a decision.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures::StreamExt;
use meridian_rpc::closure_streams::CloseNow;
use meridian_rpc::direct::Shortcut;
use meridian_rpc::v1::LockResponse;
use meridian_types::{Lsn, Timestamp};
use parking_lot::Mutex;

use super::calls::CallResult;
use super::owner::Owner;
use crate::request::{Budget, LockCall};

/// The place of an owner whose task waits.
#[derive(Default)]
pub(super) struct IdleOwner(Arc<Mutex<Option<Box<Owner>>>>);

impl IdleOwner {
    pub(super) fn lend(&self, owner: Box<Owner>) {
        *self.0.lock() = Some(owner);
    }

    pub(super) fn take_back(&self) -> Option<Box<Owner>> {
        self.0.lock().take()
    }

    /// The next result of the owner's calls to other adjudicators. Callers begin no calls, so
    /// without any it need not be woken.
    pub(super) async fn next_result(&self) -> CallResult {
        poll_fn(|cx| {
            let mut lent = self.0.lock();
            let calls = lent.as_mut().map(|owner| owner.calls());
            let calls = calls.filter(|calls| !calls.is_empty());
            match calls.map(|calls| calls.poll_next_unpin(cx)) {
                Some(Poll::Ready(Some(result))) => Poll::Ready(result),
                _ => Poll::Pending,
            }
        })
        .await
    }

    /// The readers' access. It is weak, so that the owner ends with its task.
    pub(super) fn shortcut(&self) -> CloseNow {
        let place = Arc::downgrade(&self.0);
        Arc::new(move |request| {
            let place = place.upgrade()?;
            let mut lent = place.lock();
            lent.as_mut()?
                .close_now(Timestamp(request.timestamp), Lsn(request.applied))
        })
    }

    /// The lockers' access. `queued`: the budget of the stream's queue, which no call overtakes.
    pub(super) fn lock_shortcut(&self, queued: Arc<Budget>) -> Shortcut<LockCall, LockResponse> {
        let place = Arc::downgrade(&self.0);
        Arc::new(move |call| {
            let place = place.upgrade()?;
            let mut lent = place.lock();
            lent.as_mut().filter(|_| queued.is_unused())?.lock_now(call)
        })
    }
}

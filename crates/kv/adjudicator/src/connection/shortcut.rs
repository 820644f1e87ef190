//! Lets a query processor of this process take uncontended locks by a function call (R23).
//!
//! Invariant: a call overtakes no request of its connection. An earlier release or commit of the
//! same locker would otherwise end the new locks. Each stage is therefore found empty, in the order
//! in which requests pass them: the caller's queue, the connection's task, and the stream's queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use futures::{StreamExt, stream};
use meridian_rpc::direct::{Messages, Shortcut};
use meridian_rpc::internal::range_lock_request::Request;
use meridian_rpc::internal::{DecideBatch, RangeLockRequest};
use meridian_rpc::v1::LockResponse;

use super::check::check_locks;
use crate::context::Context;
use crate::registry::Registry;
use crate::request::LockQuestion;

/// The most locks and watched ranges of a call. Other callers block their threads meanwhile.
const MAX_KEYS: usize = 128;

/// The requests for the connection's task, and the shortcut beside them. It holds the adjudicator
/// weakly, because a query processor may outlive that.
pub(crate) fn with_shortcut(
    ctx: &Arc<Context>,
    registry: &Arc<Registry>,
    mut requests: Messages<DecideBatch>,
) -> (Messages<DecideBatch>, Shortcut<RangeLockRequest, LockResponse>) {
    let is_drained = Arc::new(AtomicBool::new(false));
    let reported = is_drained.clone();
    let requests = stream::poll_fn(move |cx| {
        reported.store(false, SeqCst);
        let batch = requests.poll_next_unpin(cx);
        reported.store(batch.is_pending(), SeqCst);
        batch
    });
    let (ctx, registry) = (Arc::downgrade(ctx), Arc::downgrade(registry));
    let shortcut: Shortcut<RangeLockRequest, LockResponse> = Arc::new(move |request| {
        // Only the connection's task relays (R36).
        if !is_small(request) || !request.relayed.is_empty() || !is_drained.load(SeqCst) {
            return None;
        }
        let (ctx, registry) = (ctx.upgrade()?, registry.upgrade()?);
        match check_locks(&ctx, request.clone()) {
            Ok((stream, LockQuestion::Apply(call))) => registry.lock_now(stream, &call),
            _ => None,
        }
    });
    (requests.boxed(), shortcut)
}

fn is_small(request: &RangeLockRequest) -> bool {
    matches!(&request.request, Some(Request::Lock(asked)) if asked.locks.len() + asked.watched.len() <= MAX_KEYS)
}

//! Checks requests about locks.

use std::time::Duration;

use meridian_protocol::locks::{LockAction, Reach};
use meridian_rpc::internal::range_lock_request::Request;
use meridian_rpc::internal::{RangeLockRequest, Refused};
use meridian_types::{KeyRange, LOCK_LEASE, StreamId, limits};
use tokio::time::Instant;

use super::{KEY_OVERHEAD_BYTES, check_key, check_span, invalid};
use crate::context::Context;
use crate::lock_messages;
use crate::request::{LockCall, LockQuestion, wrong_epoch};

/// A request is answered after this part of its locker's lease at the latest, so that the next one
/// arrives in time.
const WAITS_IN_A_LEASE: u32 = 3;

/// Checks a request about the locks of a range.
pub(in crate::connection) fn check_locks(
    ctx: &Context,
    request: RangeLockRequest,
) -> Result<(StreamId, LockQuestion), Refused> {
    let stream = StreamId(request.stream);
    let map = ctx.map.borrow();
    let Some(known) = map.known_keys(stream) else {
        return Err(wrong_epoch(None));
    };
    let wait = Duration::from_millis(request.wait_ms).min(LOCK_LEASE / WAITS_IN_A_LEASE);
    let mut message = match request.request {
        Some(Request::Lock(message)) => message,
        Some(Request::List(list)) => {
            let only_waiting = list.only_waiting;
            return Ok((stream, LockQuestion::List { only_waiting }));
        }
        None => return Err(invalid("the request about locks is empty")),
    };
    let (got, limit) = (
        message.locks.len().max(message.watched.len()),
        limits::MAX_BATCH_KEYS,
    );
    if got > limit {
        return Err(invalid(format!(
            "{got} locks or watched keys, the limit is {limit}"
        )));
    }
    let watched: Vec<KeyRange> = std::mem::take(&mut message.watched)
        .into_iter()
        .map(KeyRange::from)
        .collect();
    let request = lock_messages::from_wire(message).map_err(|error| invalid(error.to_string()))?;
    if request.action == LockAction::Adopt {
        return Err(invalid("only a handover carries packed locks"));
    }
    let mut bytes = KEY_OVERHEAD_BYTES;
    for lock in &request.locks {
        if matches!(request.action, LockAction::Take(_)) {
            check_key(&lock.key.0, map.cluster_version)?;
        }
        let key = lock.key.as_ref();
        // R36: a mirror has queues only for table locks.
        let may_be_mirror = !matches!(request.action, LockAction::Take(_))
            || matches!(Reach::of(key, lock.mode), Reach::Any | Reach::All);
        if !(known.own.contains(key) || may_be_mirror && known.mirrors(key)) {
            return Err(invalid(format!(
                "a locked key is not in the range of stream {stream}"
            )));
        }
        bytes += lock.key.0.len() + KEY_OVERHEAD_BYTES;
    }
    for span in &watched {
        bytes += check_span(&known, span)?;
    }
    let call = LockCall {
        request,
        watched,
        bytes,
        deadline: Instant::now() + wait,
    };
    Ok((stream, LockQuestion::Apply(call)))
}

//! Closes a range in the task of a read, if its owner is in this process (R15).
//!
//! The closed timestamp counts at once or not at all: nothing holds it until its entries are
//! applied (R14). The read then waits, and `closure_requests` asks the owner as for any other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_protocol::closing::KeysInFlight;
use meridian_rpc::closure_streams::CloseNow;
use meridian_rpc::internal::CloseThroughRequest;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{Key, RangeId, RangeMap, StreamId, Timestamp};
use parking_lot::Mutex;

use crate::intake::{log_complete, log_nearly_complete};
use crate::shared::Shared;

/// The ranges for which an adjudicator of this process has given the last answer.
#[derive(Default)]
pub(crate) struct LocalOwners(Mutex<BTreeMap<RangeId, (StreamId, CloseNow)>>);

impl LocalOwners {
    /// Notes the shortcut that came with an answer for a range, or that none did.
    pub fn note(&self, range: RangeId, stream: StreamId, shortcut: Option<CloseNow>, map: &RangeMap) {
        let mut owners = self.0.lock();
        let Some(shortcut) = shortcut else {
            owners.remove(&range);
            return;
        };
        if owners.insert(range, (stream, shortcut)).is_none() {
            owners.retain(|_, (stream, _)| map.by_stream(*stream).is_some());
        }
    }
}

/// Closes the range through `at`, except perhaps for keys in flight. `None` if that needs a wait.
///
/// The caller must not borrow [`Shared::closed`]. Nor may it be in the replica's span, to which the
/// owner's events do not belong.
pub(crate) fn close_now(shared: &Shared, range: RangeId, at: Timestamp) -> Option<()> {
    let (stream, close) = shared.local_owners.0.lock().get(&range).cloned()?;
    // Until the applier has closed a range, it may still replace the store. And without its feed,
    // the journal may have been replaced, so that positions cannot be compared.
    let has_closed = shared.closed.borrow().furthest() > Timestamp::ZERO;
    if !has_closed || !shared.figures.feed_connected.load(Ordering::Relaxed) {
        return None;
    }
    let answer = close(&CloseThroughRequest {
        stream: stream.0,
        timestamp: at.0,
        applied: shared.applied_of(stream).0,
        ..CloseThroughRequest::default()
    })?;
    let closed_ts =
        meridian_types::Closure::from(answer.closure.filter(|closed_ts| closed_ts.range == range.0)?);
    let mut has_own_entries = true;
    for (needed, lsn) in &closed_ts.after {
        if shared.applied_of(*needed) < *lsn && !is_broken(Rule::LocalClosure) {
            // The owner lists the keys of its own entries only.
            if *needed != stream {
                return None;
            }
            has_own_entries = false;
        }
    }
    let _replica = shared.read_span.enter();
    if has_own_entries {
        log_complete(&closed_ts);
        shared
            .closed
            .send_if_modified(|closed| closed.close(range, closed_ts.x));
    } else {
        let Some(in_flight) = answer.in_flight else {
            // The next reads would find too many keys as well. They share a request, whose answer
            // brings the shortcut back.
            shared.local_owners.0.lock().remove(&range);
            return None;
        };
        let keys: KeysInFlight = in_flight.keys.into_iter().map(Key).collect();
        log_nearly_complete(&closed_ts, &keys);
        shared
            .closed
            .send_if_modified(|closed| closed.close_except(range, closed_ts.x, Arc::new(keys)));
    }
    tracing::trace!(target: PATHS, path = "local-closure");
    Some(())
}

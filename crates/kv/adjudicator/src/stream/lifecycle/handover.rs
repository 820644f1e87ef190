//! Handing a stream over: what is wanted of the owner, the state on its way to a successor, and the
//! state that this node received.
//!
//! ```text
//! move: the successor is ready ──> Released committed ──state──> the successor takes over; standby
//!                                      └── not accepted ──> this node takes over again, with that state
//! split or merge: map pending  ──> open votes end ──> Sealed committed ──> report to the meta stream; next epoch
//! ```
//! A move that fails half-way costs a takeover like any other: the next node that is asked for the
//! stream takes it over.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_protocol::adjudication::HandedOver;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Epoch, NodeName};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// How long a node tries to take over with the state that it received. Later no client waits for
/// that any more.
const RECEIVED_FOR: Duration = Duration::from_secs(5);
/// How long only the successor may take the stream after it has accepted it.
const SUCCESSOR_FIRST: Duration = Duration::from_secs(1);
/// How often to check whether a stream that is to end has ended.
const END_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The handover of one stream.
#[derive(Default)]
pub(in crate::stream) struct Handover {
    goal: Option<Goal>,
    /// When to cancel the handover if the last record was not written.
    deadline: Option<Instant>,
    /// Whether the stream is to end must be looked up in the map.
    must_check_end: bool,
    /// The map waits for the stream's end: when to check whether an owner works on that.
    check_end_at: Option<Instant>,
    /// After a move: until then, clients are sent to the successor.
    successor_first: Option<Instant>,
    transfer: Option<Transfer>,
    /// This process moves a limited number of ranges at a time; this is one of the permits.
    permit: Option<OwnedSemaphorePermit>,
    /// The state of the previous owner, and until when to try to take over with it.
    received: Option<(Arc<HandedOver>, Instant)>,
    /// This node has accepted the stream and does not serve it yet: the lowest epoch that it can
    /// get, and until when other candidates leave the stream to it.
    claim: Option<(Epoch, Instant)>,
    /// Commits that name the next epoch wait for it until then.
    hold_until: Option<Instant>,
}

/// Why the owner writes its last record.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::stream) enum Goal {
    /// This node is to be the owner.
    Move(NodeName),
    /// The stream's keys go to other streams.
    Seal,
}

/// The state on its way to a successor.
pub(in crate::stream) struct Transfer {
    /// Whether the successor has accepted.
    pub(in crate::stream) call: BoxFuture<'static, bool>,
    pub(in crate::stream) state: Arc<HandedOver>,
    /// The nodes to try if it does not.
    pub(in crate::stream) others: VecDeque<NodeName>,
}

impl Handover {
    /// When something is due that no event announces.
    pub(in crate::stream) fn next_due(&self, at: Instant) -> Option<Instant> {
        let hold_until = self.hold_until.filter(|until| at < *until);
        let due = [self.deadline, self.check_end_at, hold_until];
        due.into_iter().flatten().min()
    }

    /// Whether commit requests wait in the queue until this node serves: the previous owner has
    /// sent the clients here.
    pub(in crate::stream) fn holds_requests(&self) -> bool {
        self.hold_until.is_some_and(|until| Instant::now() < until)
    }

    /// The map may say that the stream is to end.
    pub(in crate::stream) fn request_end_check(&mut self) {
        self.must_check_end = true;
    }

    pub(in crate::stream) fn must_check_end(&self) -> bool {
        self.must_check_end
    }

    /// The check was made.
    pub(in crate::stream) fn on_end_checked(&mut self) {
        self.must_check_end = false;
    }

    /// Checks again later whether the stream has ended, if it is to end.
    pub(in crate::stream) fn watch_end(&mut self, is_to_end: bool, at: Instant) {
        self.check_end_at = is_to_end.then(|| at + END_CHECK_INTERVAL);
    }

    pub(in crate::stream) fn is_end_check_due(&self, at: Instant) -> bool {
        self.check_end_at.is_some_and(|due| due <= at)
    }

    /// What the owner is to write its last record for.
    pub(in crate::stream) fn goal(&self) -> Option<&Goal> {
        self.goal.as_ref()
    }

    /// The stream is to be moved.
    pub(in crate::stream) fn begin_move(&mut self, to: NodeName, permit: Option<OwnedSemaphorePermit>) {
        self.goal = Some(Goal::Move(to));
        self.permit = permit;
    }

    /// The stream is to end.
    pub(in crate::stream) fn begin_seal(&mut self) {
        self.goal = Some(Goal::Seal);
    }

    /// When to cancel the handover; `None` while the owner has not begun it.
    pub(in crate::stream) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(in crate::stream) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// This node does not own the stream: there is nothing to hand over.
    pub(in crate::stream) fn on_not_owner(&mut self) {
        self.goal = None;
        self.deadline = None;
        if self.transfer.is_none() {
            self.permit = None;
        }
    }

    /// The owner serves on.
    pub(in crate::stream) fn cancel(&mut self) {
        *self = Self {
            must_check_end: true,
            ..Self::default()
        };
    }

    /// The last record is committed. A move keeps its permit until the successor has answered.
    pub(in crate::stream) fn on_last_record_committed(&mut self, goal: &Goal) {
        let permit = self.permit.take().filter(|_| matches!(goal, Goal::Move(_)));
        *self = Self {
            permit,
            ..Self::default()
        };
    }

    /// The state is sent to a successor. Until `until` clients are sent there too.
    pub(in crate::stream) fn begin_transfer(&mut self, transfer: Transfer, until: Instant) {
        self.successor_first = Some(until);
        self.transfer = Some(transfer);
    }

    pub(in crate::stream) fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    /// Ends when the successor has accepted the state or refused it. Never if none is on its way.
    pub(in crate::stream) async fn transferred(&mut self) -> bool {
        match &mut self.transfer {
            Some(transfer) => (&mut transfer.call).await,
            None => std::future::pending().await,
        }
    }

    /// The successor has answered.
    pub(in crate::stream) fn end_transfer(&mut self) -> Option<Transfer> {
        self.transfer.take()
    }

    /// The successor has accepted the state.
    pub(in crate::stream) fn on_accepted(&mut self, at: Instant) {
        self.permit = None;
        self.successor_first = Some(at + SUCCESSOR_FIRST);
    }

    /// Until when clients are sent to the successor.
    pub(in crate::stream) fn successor_first(&self) -> Option<Instant> {
        self.successor_first
    }

    /// Whether the stream was handed over just now: its successor is to take it, not this node.
    pub(in crate::stream) fn waits_for_successor(&self) -> bool {
        self.successor_first.is_some_and(|until| Instant::now() < until)
    }

    /// There is no successor: this node may take the stream over.
    pub(in crate::stream) fn forget_successor(&mut self) {
        self.successor_first = None;
    }

    /// This node takes over with the state of the previous owner.
    pub(in crate::stream) fn receive(&mut self, state: Arc<HandedOver>, at: Instant) {
        self.received = Some((state, at + RECEIVED_FOR));
    }

    /// This node is expected to open the stream in this epoch.
    pub(in crate::stream) fn begin_claim(&mut self, epoch: Epoch, at: Instant) {
        self.claim = Some((epoch, at + RECEIVED_FOR));
        self.hold_until = Some(at + SUCCESSOR_FIRST);
    }

    /// The epoch for which this node is expected to take over, and until when it tries.
    pub(in crate::stream) fn claim(&self) -> Option<(Epoch, Instant)> {
        self.claim
    }

    /// This node serves the stream, or has given it up.
    pub(in crate::stream) fn end_claim(&mut self) {
        self.claim = None;
    }

    /// Whether it is still worth trying to take over with the received state.
    pub(in crate::stream) fn has_received(&mut self, at: Instant) -> bool {
        let has = self.received.as_ref().is_some_and(|(_, until)| at < *until);
        if !has {
            self.forget_received();
        }
        has
    }

    /// Another node owns the stream.
    pub(in crate::stream) fn forget_received(&mut self) {
        if !is_broken(Rule::HandOverPosition) {
            self.received = None;
        }
    }

    /// The received state. The new owner checks whether it belongs to the log that it adopted.
    pub(in crate::stream) fn take_received(&mut self) -> Option<Arc<HandedOver>> {
        let state = self.received.as_ref().map(|(state, _)| state.clone());
        self.forget_received();
        state
    }
}

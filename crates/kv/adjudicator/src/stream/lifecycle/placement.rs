//! Preferred placement: an owner that is not the range's first candidate hands the range to that
//! node as soon as the node can serve.
//!
//! ```text
//! in use, not the first candidate ──Ready?──> the first candidate: ready, its region's journal node up to date
//!        └── for `return_after`, without a gap (if an operator asked for the move: at once) ──> a planned move
//! ```
//! The owner asks and decides, so that candidates do not compete for a range that is served. It
//! knows how far every replica has the log: the newest entries must have arrived in the preferred
//! region, or commits there would have to wait for them. A range that is not in use stays where it
//! is, unless that is in a drained region or on a slow node.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::{Epoch, Lsn, NodeName};
use tokio::time::Instant;

/// Until the next question when too many ranges are being moved already.
const PERMIT_PAUSE: Duration = Duration::from_millis(100);
/// For how long a requested move is tried while the range is not in use.
const REQUESTED_FOR: Duration = Duration::from_secs(30);
/// A range that comes back to this node within this time after it was handed back stays longer the
/// next time.
const SOON: Duration = Duration::from_secs(60);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// What this process knows of the range's preferred owner while it owns the range itself.
#[derive(Default)]
pub(in crate::stream) struct Placement {
    /// An operator asked for the move: it begins immediately, and is tried at least until then.
    requested_until: Option<Instant>,
    next_question: Option<Instant>,
    /// The epoch of the owner whose question is under way.
    asking: Option<Epoch>,
    /// Since when every answer was yes.
    ready_since: Option<Instant>,
    /// Up to where the log was committed at the last question but one, and at the last.
    committed: (Lsn, Lsn),
    /// For how long every answer must have been yes.
    backoff: Duration,
    /// When this process last handed the range to the preferred owner without a request.
    returned_at: Option<Instant>,
    /// When each candidate was last not ready to relieve this node while it was slow.
    declined: BTreeMap<NodeName, Instant>,
}

impl Placement {
    /// This process has become the owner.
    pub(in crate::stream) fn begin(&mut self, at: Instant, return_after: Duration) {
        let is_soon = self.returned_at.is_some_and(|returned| at < returned + SOON);
        let backoff = match is_soon {
            true => (self.backoff * 2).min(MAX_BACKOFF),
            false => return_after,
        };
        *self = Self {
            backoff: backoff.max(return_after),
            returned_at: self.returned_at,
            ..Self::default()
        };
    }

    /// The map names another first candidate.
    pub(in crate::stream) fn request_move(&mut self, at: Instant) {
        self.requested_until = Some(at + REQUESTED_FOR);
        self.next_question = None;
        self.ready_since = None;
    }

    /// Whether the move was asked for, and is not only a return.
    pub(in crate::stream) fn is_requested(&self, at: Instant) -> bool {
        self.requested_until.is_some_and(|until| at < until)
    }

    /// Whether the move matters even if the range is not in use.
    pub(in crate::stream) fn is_wanted(&self, at: Instant) -> bool {
        self.is_requested(at) || self.ready_since.is_some()
    }

    /// When the owner of this epoch is to ask the preferred owner; `None` while a question is under
    /// way.
    pub(in crate::stream) fn question_due(&self, epoch: Epoch, at: Instant) -> Option<Instant> {
        (self.asking != Some(epoch)).then(|| self.next_question.unwrap_or(at))
    }

    /// The preferred owner is being asked. `next`: when to ask again.
    pub(in crate::stream) fn begin_question(&mut self, epoch: Epoch, committed: Lsn, next: Instant) {
        self.next_question = Some(next);
        self.asking = Some(epoch);
        self.committed = (self.committed.1, committed);
    }

    pub(in crate::stream) fn end_question(&mut self) {
        self.asking = None;
    }

    /// Up to where the preferred region's journal node must hold the log.
    pub(in crate::stream) fn needed_lsn(&self, at: Instant) -> Lsn {
        let (before, latest) = self.committed;
        if self.is_requested(at) { latest } else { before }
    }

    /// The preferred owner has answered whether it can serve. Returns whether to move the range
    /// now.
    pub(in crate::stream) fn on_answer(&mut self, is_ready: bool, at: Instant) -> bool {
        if !is_ready {
            self.ready_since = None;
            return false;
        }
        let since = *self.ready_since.get_or_insert(at);
        self.is_requested(at) || at >= since + self.backoff
    }

    pub(in crate::stream) fn on_declined(&mut self, node: &NodeName, at: Instant) {
        self.declined.insert(node.clone(), at);
    }

    pub(in crate::stream) fn declined_at(&self, node: &NodeName) -> Option<Instant> {
        self.declined.get(node).copied()
    }

    /// Too many ranges are being moved: asks again soon.
    pub(in crate::stream) fn postpone(&mut self, at: Instant) {
        self.next_question = Some(at + PERMIT_PAUSE);
    }

    /// The range is handed to the preferred owner.
    pub(in crate::stream) fn on_move(&mut self, at: Instant) {
        if !self.is_requested(at) {
            self.returned_at = Some(at);
        }
    }
}

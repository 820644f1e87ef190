//! Commits across ranges: messages of other adjudicators, the results of calls to them, and the
//! attempts for which something is due.

use tokio::time::Instant;

use super::{Owner, TIMER_GRANULARITY};
use crate::peer_message::{PeerContent, PeerMessage};
use crate::stream::calls::CallResult;
use crate::stream::lifecycle::Phase;

impl Owner {
    /// A message of another adjudicator. An owner that does not serve drops it: the sender asks
    /// again, or aborts the attempt.
    pub(in crate::stream) fn on_peer(&mut self, message: PeerMessage) {
        // While it waits to hand over, the owner applies outcomes: it hands over as open only what
        // is not known.
        let is_outcome = !matches!(message.content, PeerContent::Vote { .. });
        let is_applied = self.is_serving() || (is_outcome && self.is_draining());
        if !is_applied {
            return;
        }
        let PeerMessage {
            attempt,
            start,
            content,
        } = message;
        match content {
            PeerContent::Vote {
                from,
                node,
                vote,
                took_us,
            } => {
                self.on_vote(attempt, start, (from, node), vote, took_us);
                self.note_unsent("adjudicator: decided");
            }
            PeerContent::Decided { commit, at } => self.on_decided(attempt, commit, at),
            PeerContent::Aborted => self.on_aborted(&attempt),
        }
    }

    /// A call to another adjudicator ended.
    pub(in crate::stream) fn on_call_result(&mut self, result: CallResult) {
        if matches!(self.phase(), Phase::Releasing { released: Some(_) }) {
            // The state that is handed over is the one at the last record.
            return;
        }
        match result {
            CallResult::RecordChecked {
                attempt,
                commit,
                at,
                is_committed,
            } => self.on_record_checked(attempt, commit, at, is_committed),
            CallResult::Outcome { attempt, answer } => self.on_outcome_answer(&attempt, answer),
            CallResult::FloorRaised { stream, answer } => self.on_floor_raised(stream, answer),
            CallResult::PreferredOwner { .. } => {}
        }
    }

    /// Aborts attempts that have waited for too long, and asks for outcomes and floors that are
    /// due.
    pub(super) fn advance_attempts(&mut self, at: Instant) {
        if !self.is_serving() {
            return;
        }
        self.check_pending();
        self.abort_overdue(at);
        self.resume_overdue(at);
        self.ask_overdue_outcomes(at);
        if self.closes_periodically(at) {
            self.request_floor_raises(at);
        } else {
            self.closing.forget_raises();
        }
    }

    /// When the next of these is due.
    pub(super) fn attempts_due(&self, at: Instant) -> Option<Instant> {
        if !self.is_serving() {
            return self.drain_due();
        }
        let promise_ends = self.adjudication.next_home_deadline().map(|promise| {
            let left = promise.since(self.ctx.now().latest);
            at + left + TIMER_GRANULARITY
        });
        let due = [
            promise_ends,
            self.closing.next_due(),
            self.pending.next_deadline(),
            self.parked_commits.next_deadline(),
            self.votes.next_question_at(),
        ];
        due.into_iter().flatten().min()
    }
}

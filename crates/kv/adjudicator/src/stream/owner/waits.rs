//! Lets requests with additions wait, where others are refused and sent again (R26).
//!
//! The participants of an attempt vote in any order, so two attempts can wait for each other's
//! votes. An older transaction therefore has the vote of a younger one withdrawn, which aborts that
//! attempt unless it is decided already. Every cycle has such a pair, and the oldest always goes
//! on.

use meridian_protocol::adjudication::Refusal;
use meridian_types::Attempt;
use meridian_types::mutation::PATHS;
use tokio::time::Instant;

use super::Owner;
use crate::peer_message::PeerVote;
use crate::request::{CommitWork, RangeRole, ReplyTo, not_ready, to_wire};
use crate::stream::cross::ParkedCommit;

impl Owner {
    /// The open attempt for which the request can wait instead of being refused.
    pub(super) fn blocker(&self, work: &CommitWork, refusal: &Refusal) -> Option<Attempt> {
        match refusal {
            Refusal::Conflict {
                key, is_final: false, ..
            } if self.may_park(work) => {
                let blocker = self.adjudication.protectors(key).pop_first();
                blocker.filter(|blocker| self.parked_commits.has_room_behind(blocker))
            }
            _ => None,
        }
    }

    /// Whether the request may wait, or wait again.
    pub(super) fn may_park(&self, work: &CommitWork) -> bool {
        let adding = work.adding.as_ref().filter(|adding| adding.may_wait);
        adding.is_some_and(|adding| adding.waits_until.is_none_or(|until| until > Instant::now()))
            && self.is_serving()
            && self
                .parked_commits
                .has_room(work, self.ctx.config.max_in_flight_bytes)
    }

    /// Lets the request wait for the end of `blocker`, or else for votes.
    pub(super) fn park(&mut self, mut work: CommitWork, reply: ReplyTo, blocker: Option<Attempt>) {
        let mut deadline = self.vote_deadline(&work);
        if let Some(adding) = &mut work.adding {
            deadline = *adding.waits_until.get_or_insert(deadline);
        }
        if let Some(blocker) = blocker {
            tracing::trace!(target: PATHS, path = "addition-waits");
            self.withdraw_if_younger(blocker, &work);
        }
        let parked = ParkedCommit {
            work,
            reply,
            blocker,
            deadline,
        };
        if let Some(earlier) = self.parked_commits.insert(parked) {
            // The request was sent again: the sender does not wait for the first one any more.
            earlier.reply.unknown();
        }
    }

    /// The vote stays open until the home answers, because the yes may have counted already.
    fn withdraw_if_younger(&mut self, blocker: Attempt, work: &CommitWork) {
        let Some(start) = self.adjudication.open_prepare(&blocker).map(|open| open.start) else {
            return;
        };
        if (work.start, work.attempt.txn) < (start, blocker.txn)
            && let Some(home_node) = self.votes.withdraw(&blocker)
        {
            let no = PeerVote::No(to_wire(&Refusal::GaveUp, &self.ctx.env.node));
            self.send_vote(blocker, start, &home_node, no, 0);
        }
    }

    /// Continues the requests that have waited for an attempt that has ended.
    pub(super) fn resume_behind(&mut self, blocker: &Attempt) {
        for parked in self.parked_commits.take_behind(blocker) {
            self.resume(parked);
        }
    }

    /// Continues the requests that may wait no longer.
    pub(super) fn resume_overdue(&mut self, at: Instant) {
        while let Some(parked) = self.parked_commits.pop_overdue(at) {
            self.resume(parked);
        }
    }

    pub(super) fn resume(&mut self, ParkedCommit { work, reply, .. }: ParkedCommit) {
        match self.is_serving() && !work.is_overdue() {
            true => self.decide_in_role(work, reply, self.ctx.now()),
            false => self.end_wait(work, reply),
        }
    }

    /// Ends the wait of this attempt's request, if it has one, without a decision.
    pub(super) fn unpark(&mut self, attempt: &Attempt) {
        if let Some(ParkedCommit { work, reply, .. }) = self.parked_commits.remove(attempt) {
            self.end_wait(work, reply);
        }
    }

    /// Ends all waits without a decision.
    pub(super) fn unpark_all(&mut self) {
        while let Some(ParkedCommit { work, reply, .. }) = self.parked_commits.pop() {
            self.end_wait(work, reply);
        }
    }

    fn end_wait(&mut self, work: CommitWork, reply: ReplyTo) {
        match &work.role {
            RangeRole::Home(home) if !home.participants.is_empty() => self.give_up_adding(work, reply),
            _ => reply.refused(not_ready("the wait for another transaction was ended")),
        }
    }
}

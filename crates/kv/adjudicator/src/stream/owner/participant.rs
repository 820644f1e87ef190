//! A range that an attempt touches and that is not its home: it votes, and applies the outcome.

use futures::FutureExt;
use meridian_clock::Interval;
use meridian_protocol::adjudication::{AttemptEnd, PrepareTerms, Refusal, Vote};
use meridian_protocol::events;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{OutcomeAnswer, Refused, Yes};
use meridian_types::{Attempt, Lsn, NodeName, Position, StreamId, Timestamp};
use tokio::time::Instant;

use super::Owner;
use super::lock_events::spans;
use crate::peer_message::{PeerContent, PeerMessage, PeerVote, added_to_wire};
use crate::request::{CommitWork, RangeRole, ReplyTo, to_wire};
use crate::stream::calls;
use crate::stream::cross::OutcomeQuestion;
use crate::stream::pending_answers::{Answer, YesVote};

impl Owner {
    /// What a vote depends on beside the request. `home` is `None` at the home itself.
    pub(super) fn prepare_terms(&mut self, home: Option<StreamId>, now: Interval) -> PrepareTerms {
        PrepareTerms {
            lead: self.closing.lead(now).commit,
            to_home: home
                .map(|home| self.votes.outcome_delay(home))
                .unwrap_or_default(),
            prepare_timeout: self.ctx.config.prepare_timeout(),
        }
    }

    /// Votes on an attempt.
    pub(super) fn prepare(&mut self, work: CommitWork, reply: ReplyTo, now: Interval) {
        let RangeRole::Participant(home_node) = &work.role else {
            return;
        };
        let home_node = home_node.clone();
        let attempt = work.attempt;
        let locked = self.locked_key(&work.keys());
        let terms = self.prepare_terms(Some(attempt.home), now);
        let is_repeated = self.adjudication.is_open(&attempt);
        let additions = work.adding.as_ref().map(|adding| &adding.additions);
        let request = work.request(locked.as_ref());
        match self
            .adjudication
            .prepare_with_additions(&request, additions, now, &terms)
        {
            Vote::Yes {
                lower,
                promise,
                added,
            } => {
                if !is_repeated {
                    self.log_locks_passed(&attempt, &work.keys());
                }
                let yes = Yes {
                    lower: lower.0,
                    promise: promise.0,
                    added: added.map(|added| added_to_wire(*added, &self.ctx.env.node)),
                };
                self.vote_yes(&work, reply, home_node, yes);
            }
            Vote::No(refused) => {
                if let Some(blocker) = self.blocker(&work, &refused) {
                    return self.park(work, reply, Some(blocker));
                }
                tracing::trace!(txn = %attempt.txn, stream = %self.stream, %refused, "voted no");
                if matches!(refused, Refusal::UnknownHome { .. })
                    && self.named_maps.is_new(&self.ctx.map.borrow())
                {
                    // The next renewal would name the new home only after a third of the lease.
                    self.append_lease(self.lease.requested_end());
                }
                let wire = to_wire(&refused, &self.ctx.env.node);
                self.vote_no(work, reply, &home_node, wire);
            }
        }
    }

    fn vote_yes(&mut self, work: &CommitWork, reply: ReplyTo, home_node: NodeName, yes: Yes) {
        let (attempt, start) = (work.attempt, work.start);
        tracing::trace!(
            target: events::TARGET, event = "voted", stream = self.stream.0, epoch = self.log.epoch().0,
            txn = attempt.txn.0.as_u128(), attempt = attempt.number, home = attempt.home.0,
            home_epoch = attempt.home_epoch.0, start = start.0, lower = yes.lower, promise = yes.promise,
            written = ?work.written, deleted = ?work.deleted, checked = ?work.reads,
            earlier = ?spans(&work.earlier), addition_reads = ?work.addition_reads()
        );
        self.closing.on_write(self.ctx.now());
        self.votes
            .add(attempt, start, work.adding.as_ref().map(|_| home_node.clone()));
        let vote = YesVote {
            attempt,
            start,
            home_node,
            yes,
            reply,
        };
        match self.adjudication.basis_of_vote(&attempt) {
            Some(lsn) => self.answer_at(lsn, Answer::Vote(Box::new(vote))),
            None => self.send_yes(vote),
        }
    }

    pub(super) fn send_yes(&mut self, vote: YesVote) {
        let YesVote {
            attempt,
            start,
            home_node,
            yes,
            reply,
        } = vote;
        let trace = reply.trace.as_ref();
        let trace = trace.map(|trace| trace.voter(&self.ctx.env.region));
        let took_us = trace.as_ref().map_or(0, |trace| trace.took_us);
        self.send_vote(attempt, start, &home_node, PeerVote::Yes(yes), took_us);
        reply.voted(trace);
    }

    /// Votes no, and gives the query processor the reason. A refusal that says nothing about the
    /// attempt is no vote: the query processor may send the request again.
    fn vote_no(&mut self, work: CommitWork, reply: ReplyTo, home_node: &NodeName, refused: Refused) {
        if !matches!(
            refused.reason(),
            Reason::WrongEpoch | Reason::NotReady | Reason::Overloaded
        ) {
            let vote = PeerVote::No(refused.clone());
            self.send_vote(work.attempt, work.start, home_node, vote, 0);
        }
        reply.refused(refused);
    }

    pub(super) fn send_vote(
        &mut self,
        attempt: Attempt,
        start: Timestamp,
        home_node: &NodeName,
        vote: PeerVote,
        took_us: u64,
    ) {
        let content = PeerContent::Vote {
            from: self.stream,
            node: self.ctx.env.node.clone(),
            vote,
            took_us,
        };
        let message = PeerMessage {
            attempt,
            start,
            content,
        };
        self.post(home_node, message.into_wire(attempt.home));
        self.note_unsent("adjudicator: voted");
    }

    /// Takes over the votes that the previous owner has handed over.
    pub(super) fn resume_votes(&mut self) {
        let now = Instant::now();
        for open in self.adjudication.open_prepares() {
            self.votes.resume(open.attempt, open.start, now);
        }
    }

    /// The home has decided to commit. That is the outcome once this region's journal node knows
    /// the record to be committed.
    pub(in crate::stream) fn on_decided(&mut self, attempt: Attempt, commit: Timestamp, at: Position) {
        if self.votes.begin_check(&attempt) {
            let outcome_timeout = self.votes.outcome_timeout();
            let check = calls::check_record(self.ctx.clone(), attempt, commit, at, outcome_timeout);
            self.calls.push(check.boxed());
        }
    }

    /// The home has aborted the attempt.
    pub(in crate::stream) fn on_aborted(&mut self, attempt: &Attempt) {
        if let Some(parked) = self.parked_commits.remove(attempt) {
            parked
                .reply
                .refused(to_wire(&Refusal::GaveUp, &self.ctx.env.node));
        }
        self.apply_outcome(attempt, AttemptEnd::Aborted);
    }

    /// This region's journal node knows the record that decides the attempt, or did not in time.
    pub(super) fn on_record_checked(
        &mut self,
        attempt: Attempt,
        commit: Timestamp,
        at: Position,
        is_committed: bool,
    ) {
        if is_committed {
            let lsn = at.lsn;
            self.apply_outcome(&attempt, AttemptEnd::Decided { commit, lsn });
        } else if let Some(question) = self.votes.on_record_missing(attempt) {
            self.ask_home(question);
        }
    }

    /// Asks the homes whose outcomes are overdue.
    pub(super) fn ask_overdue_outcomes(&mut self, at: Instant) {
        while let Some(question) = self.votes.next_question(at) {
            self.ask_home(question);
        }
    }

    pub(super) fn ask_home(&mut self, question: OutcomeQuestion) {
        let call = calls::ask_outcome(self.ctx.clone(), question.attempt, question.start);
        self.calls.push(call.boxed());
    }

    /// The home's owner has answered what became of an attempt, or there was no answer.
    pub(super) fn on_outcome_answer(&mut self, attempt: &Attempt, answer: Option<OutcomeAnswer>) {
        self.votes.end_question(attempt);
        let Some(answer) = answer else {
            return;
        };
        let (commit, lsn) = (Timestamp(answer.commit), Lsn(answer.lsn));
        match answer.outcome() {
            Outcome::Committed => self.apply_outcome(attempt, AttemptEnd::Committed { commit, lsn }),
            Outcome::Aborted => self.apply_outcome(attempt, AttemptEnd::Aborted),
            Outcome::Forgotten => self.apply_outcome(attempt, AttemptEnd::Forgotten { home_last: lsn }),
            Outcome::Unspecified | Outcome::NotOwner | Outcome::Pending => {}
        }
    }

    /// Applies an outcome, in one step.
    fn apply_outcome(&mut self, attempt: &Attempt, end: AttemptEnd) {
        if !self.adjudication.end_prepare(attempt, end) {
            return;
        }
        self.closing.on_released();
        let (outcome, commit, lsn) = match end {
            AttemptEnd::Decided { commit, lsn } | AttemptEnd::Committed { commit, lsn } => {
                ("committed", commit, lsn)
            }
            AttemptEnd::Aborted => ("aborted", Timestamp::ZERO, Lsn(0)),
            AttemptEnd::Forgotten { home_last } => ("unknown", Timestamp::ZERO, home_last),
        };
        tracing::trace!(
            target: events::TARGET, event = "prepare_ended", stream = self.stream.0,
            epoch = self.log.epoch().0, txn = attempt.txn.0.as_u128(), attempt = attempt.number,
            home = attempt.home.0, home_epoch = attempt.home_epoch.0, outcome, commit = commit.0, lsn = lsn.0
        );
        let is_committed = matches!(end, AttemptEnd::Decided { .. } | AttemptEnd::Committed { .. });
        self.votes.remove(attempt, is_committed);
        self.resume_behind(attempt);
    }
}

//! The home of an attempt that touches several ranges: it collects the votes, decides, and sends
//! the decision to the participants.

use std::collections::BTreeMap;

use meridian_clock::Interval;
use meridian_protocol::adjudication::{HomeRequest, HomeStep, Refusal, Vote};
use meridian_protocol::events;
use meridian_rpc::internal::CommitBasis;
use meridian_types::{Attempt, Epoch, Lsn, NodeName, Position, StreamId, Timestamp, Write};
use tokio::time::Instant;

use super::Owner;
use super::lock_events::spans;
use crate::peer_message::{PeerContent, PeerMessage, PeerVote, added_from_wire, refusal_from_wire};
use crate::records;
use crate::request::{CommitWork, RangeRole, ReplyTo, overloaded};
use crate::stream::cross::PendingCommit;

impl Owner {
    /// A request to decide an attempt that touches several ranges.
    pub(super) fn begin_pending(&mut self, work: CommitWork, reply: ReplyTo, now: Interval) {
        let RangeRole::Home(home) = &work.role else {
            return;
        };
        let attempt = work.attempt;
        let max_bytes = self.ctx.config.max_in_flight_bytes;
        if !self.pending.has_room(home.payload.len(), max_bytes) {
            reply.refused(overloaded("too many transactions wait for votes", 100));
            return;
        }
        let streams: Vec<StreamId> = home.participants.keys().copied().collect();
        let terms = self.prepare_terms(None, now);
        let locked = self.locked_key(&work.keys());
        let request = HomeRequest {
            prepare: work.request(locked.as_ref()),
            participants: &streams,
        };
        let is_repeated = self.adjudication.is_waiting(&attempt);
        let step = self.adjudication.begin_home(&request, now, &terms);
        if matches!(step, HomeStep::Waiting | HomeStep::Commit { .. }) && !is_repeated {
            self.log_locks_passed(&attempt, &work.keys());
        }
        let Some(pending) = self.to_pending(work, reply, &[]) else {
            return;
        };
        if let Some(before) = self.pending.remove(&attempt) {
            // The request was sent again: the sender does not wait for the first one any more.
            before.reply.unknown();
        }
        self.pending.insert(attempt, pending);
        self.apply_step(attempt, step);
    }

    /// Like [`Self::begin_pending`] for an attempt with additions, which protects no key here while
    /// it waits (R26).
    pub(super) fn decide_adding(&mut self, work: CommitWork, reply: ReplyTo, now: Interval) {
        let (RangeRole::Home(home), Some(adding)) = (&work.role, &work.adding) else {
            return;
        };
        let streams: Vec<StreamId> = home.participants.keys().copied().collect();
        let terms = self.prepare_terms(None, now);
        let locked = self.locked_key(&work.keys());
        let request = HomeRequest {
            prepare: work.request(locked.as_ref()),
            participants: &streams,
        };
        let (step, repeated) = self
            .adjudication
            .decide_with_votes(&request, &adding.additions, now, &terms);
        match &step {
            HomeStep::Waiting if self.may_park(&work) => return self.park(work, reply, None),
            HomeStep::Waiting => return self.give_up_adding(work, reply),
            HomeStep::Refused(held @ Refusal::Conflict { .. }) => {
                return match self.blocker(&work, held) {
                    Some(blocker) => self.park(work, reply, Some(blocker)),
                    None => self.give_up_adding(work, reply),
                };
            }
            HomeStep::Commit { .. } => self.log_locks_passed(&work.attempt, &work.keys()),
            HomeStep::Known { .. } | HomeStep::GaveUp(_) | HomeStep::Refused(_) => {}
        }
        let attempt = work.attempt;
        if let Some(pending) = self.to_pending(work, reply, &repeated) {
            self.end_pending(attempt, pending, step);
        }
    }

    /// Aborts an attempt with additions that may wait no longer.
    pub(super) fn give_up_adding(&mut self, work: CommitWork, reply: ReplyTo) {
        let attempt = work.attempt;
        let step = self.adjudication.give_up_adding(attempt, work.start);
        if let Some(pending) = self.to_pending(work, reply, &[]) {
            self.end_pending(attempt, pending, step);
        }
    }

    /// When to abort an attempt that arrives now, if votes are missing.
    pub(super) fn vote_deadline(&self, work: &CommitWork) -> Instant {
        let longest = Instant::now() + self.ctx.config.prepare_timeout() / 2;
        work.deadline.map_or(longest, |deadline| deadline.min(longest))
    }

    /// What the end of an attempt needs of the request to its home.
    fn to_pending(&self, work: CommitWork, mut reply: ReplyTo, repeated: &[Write]) -> Option<PendingCommit> {
        let (deadline, addition_reads) = (self.vote_deadline(&work), work.addition_reads().to_vec());
        let RangeRole::Home(home) = work.role else {
            return None;
        };
        let payload = match work.adding {
            Some(adding) if !repeated.is_empty() => {
                adding.into_payload(repeated, CommitBasis::new(work.start, work.is_blind))
            }
            _ => home.payload,
        };
        reply.note_repeated(repeated);
        let mut written = work.written;
        written.extend(home.elsewhere);
        Some(PendingCommit {
            start: work.start,
            is_blind: work.is_blind,
            written,
            deleted: home.all_deleted,
            reads: work.reads,
            locker: work.locker,
            earlier: work.earlier,
            first_start: home.first_start,
            repeated: repeated.iter().map(|write| write.key.clone()).collect(),
            addition_reads,
            payload,
            participants: home.participants,
            deadline,
            reply,
        })
    }

    /// A vote of the owner of another range, whose stream is `from`.
    pub(in crate::stream) fn on_vote(
        &mut self,
        attempt: Attempt,
        start: Timestamp,
        (from, node): (StreamId, NodeName),
        vote: PeerVote,
        took_us: u64,
    ) {
        if let Some(pending) = self.pending.get_mut(&attempt)
            && pending.participants.contains_key(&from)
            && let Some(trace) = &mut pending.reply.trace
        {
            trace.on_vote(from, &node, took_us);
        }
        let vote = match vote {
            PeerVote::Yes(yes) => Vote::Yes {
                lower: Timestamp(yes.lower),
                promise: Timestamp(yes.promise),
                added: yes.added.map(|added| Box::new(added_from_wire(added))),
            },
            PeerVote::No(refused) => Vote::No(refusal_from_wire(refused)),
        };
        // A no may withdraw a yes.
        let may_hold_values = !matches!(vote, Vote::Yes { added: None, .. });
        let now = self.ctx.now();
        let step = self.adjudication.on_vote(&attempt, from, vote, now);
        if let Some(pending) = self.pending.get_mut(&attempt) {
            if let Some(known) = pending.participants.get_mut(&from) {
                *known = node;
            }
            return self.apply_step(attempt, step);
        }
        if let Some(mut parked) = self.parked_commits.remove(&attempt) {
            if let RangeRole::Home(home) = &mut parked.work.role
                && let Some(known) = home.participants.get_mut(&from)
            {
                if let Some(trace) = &mut parked.reply.trace {
                    trace.on_vote(from, &node, took_us);
                }
                *known = node;
            }
            return self.resume(parked);
        }
        // A late vote: the other participants have the decision, only this one needs it.
        let voter = BTreeMap::from([(from, node)]);
        match step {
            // I12: the record may be that of another attempt, and the voter would take its own
            // values for committed. It asks for the outcome instead.
            HomeStep::Known { .. } if may_hold_values => {}
            HomeStep::Known { commit, lsn } => {
                let at = Position {
                    epoch: Epoch(self.log.epoch_of(lsn)),
                    lsn,
                };
                self.post_to_participants(attempt, start, &voter, &PeerContent::Decided { commit, at });
            }
            HomeStep::GaveUp(_) => self.post_to_participants(attempt, start, &voter, &PeerContent::Aborted),
            step => self.apply_step(attempt, step),
        }
    }

    /// Checks the pending attempts again if the clock, the floor, the lease or a bar may have
    /// decided one.
    pub(super) fn check_pending(&mut self) {
        let now = self.ctx.now();
        let deadline = self.adjudication.next_home_deadline();
        let is_past = deadline.is_some_and(|deadline| deadline < now.latest);
        if !self.pending.take_check_request() && !is_past {
            return;
        }
        for (attempt, step) in self.adjudication.settle_homes(now) {
            self.apply_step(attempt, step);
        }
    }

    /// Carries out what the adjudication has decided about an attempt.
    fn apply_step(&mut self, attempt: Attempt, step: HomeStep) {
        if matches!(step, HomeStep::Waiting) {
            return;
        }
        let Some(pending) = self.pending.remove(&attempt) else {
            if matches!(step, HomeStep::Commit { .. }) {
                // Cannot happen: attempts that wait for votes are kept. The record's lsn is taken
                // and there is nothing to append at it, so this owner cannot go on.
                tracing::error!(stream = %self.stream, txn = %attempt.txn, "decided without its writes");
                self.lifecycle.depose();
            }
            return;
        };
        self.end_pending(attempt, pending, step);
        self.resume_behind(&attempt);
    }

    fn end_pending(&mut self, attempt: Attempt, pending: PendingCommit, step: HomeStep) {
        match step {
            HomeStep::Waiting => {}
            HomeStep::Commit { commit, lsn } => self.commit_pending(attempt, pending, commit, lsn),
            HomeStep::Known { commit, lsn } => self.answer_committed(pending.reply, commit, lsn),
            HomeStep::GaveUp(refused) => self.abort_pending(attempt, pending, &refused),
            HomeStep::Refused(refused) => self.refuse(pending.reply, &refused),
        }
    }

    /// Appends one record with the writes of all ranges; its commit is the commit of the
    /// transaction. The query processor and the participants learn immediately where it is.
    fn commit_pending(&mut self, attempt: Attempt, pending: PendingCommit, commit: Timestamp, lsn: Lsn) {
        let txn = attempt.txn;
        let PendingCommit {
            start,
            is_blind,
            written,
            deleted,
            reads,
            locker,
            earlier,
            first_start,
            repeated,
            addition_reads,
            payload,
            participants,
            mut reply,
            ..
        } = pending;
        if let Some(trace) = &mut reply.trace {
            trace.on_all_voted();
        }
        let epoch = self.log.epoch();
        tracing::trace!(
            target: events::TARGET, event = "decided", stream = self.stream.0, epoch = epoch.0, lsn = lsn.0,
            txn = txn.0.as_u128(), attempt = attempt.number, start = start.0, blind = is_blind,
            commit = commit.0, ?written, ?deleted, checked = ?reads, earlier = ?spans(&earlier),
            first_start = first_start.unwrap_or_default().0, ?repeated, ?addition_reads,
            participants = ?participants.keys().collect::<Vec<_>>()
        );
        self.closing.on_write(self.ctx.now());
        self.log
            .append(lsn, |at| records::commit(at, txn, commit, payload));
        if let Some(trace) = &mut reply.trace {
            trace.on_appended();
        }
        reply.decided(commit, lsn, epoch);
        self.answer_committed(reply, commit, lsn);
        self.note_unsent("adjudicator: home decided");
        let at = Position { epoch, lsn };
        self.post_to_participants(
            attempt,
            start,
            &participants,
            &PeerContent::Decided { commit, at },
        );
        self.end_locks_of_commit(locker, &written);
    }

    /// The attempt will never commit: the participants and the query processor learn of it.
    fn abort_pending(&mut self, attempt: Attempt, pending: PendingCommit, why: &Refusal) {
        self.log_given_up(attempt);
        self.post_to_participants(
            attempt,
            pending.start,
            &pending.participants,
            &PeerContent::Aborted,
        );
        self.refuse(pending.reply, why);
    }

    /// Aborts the attempts whose votes have not come in time.
    pub(super) fn abort_overdue(&mut self, at: Instant) {
        while let Some(attempt) = self.pending.pop_overdue(at) {
            self.abort_attempt(attempt);
        }
    }

    /// Aborts an attempt if it waits for votes.
    pub(super) fn abort_attempt(&mut self, attempt: Attempt) {
        self.unpark(&attempt);
        if !self.adjudication.give_up_home(&attempt) {
            return;
        }
        if let Some(pending) = self.pending.remove(&attempt) {
            self.abort_pending(attempt, pending, &Refusal::GaveUp);
        }
        self.resume_behind(&attempt);
    }

    /// Aborts every attempt that waits for votes: they name this epoch, and it ends.
    pub(super) fn abort_all_pending(&mut self) {
        self.unpark_all();
        while let Some((attempt, pending)) = self.pending.pop() {
            self.adjudication.give_up_home(&attempt);
            self.abort_pending(attempt, pending, &Refusal::GaveUp);
        }
    }

    fn post_to_participants(
        &mut self,
        attempt: Attempt,
        start: Timestamp,
        participants: &BTreeMap<StreamId, NodeName>,
        content: &PeerContent,
    ) {
        for (stream, node) in participants {
            let message = PeerMessage {
                attempt,
                start,
                content: content.clone(),
            };
            self.post(node, message.into_wire(*stream));
        }
    }
}

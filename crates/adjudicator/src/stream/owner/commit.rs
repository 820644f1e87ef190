//! Commit requests: which are read now, and the decision about a transaction of one range.

use meridian_clock::Interval;
use meridian_protocol::adjudication::{CommitRequest, Decision, Refusal};
use meridian_protocol::events;
use meridian_rpc::internal::Decided;
use tokio::time::Instant;

use super::Owner;
use crate::records;
use crate::request::{CommitWork, HomeData, RangeRole, ReplyTo, not_ready, to_wire, wrong_epoch};
use crate::stream::lifecycle::Phase;
use crate::stream::pending_answers::Answer;
use crate::stream::turns::{Conflict, Loser};

/// Answers that may wait for records.
const MAX_PENDING_ANSWERS: usize = 131_072;

impl Owner {
    /// Whether commit requests may be read from the queue now.
    pub(in crate::stream) fn takes_requests(&self) -> bool {
        match self.phase() {
            // No sender can know its epoch yet: they are refused.
            Phase::Opening => true,
            Phase::Serving if !self.lease_queue.has_commit() && self.has_room() => true,
            _ => self.ends_waits(),
        }
    }

    /// Whether requests do not wait for the journal any more, because it does not answer.
    fn ends_waits(&self) -> bool {
        matches!(self.phase(), Phase::Serving | Phase::Reopening { .. }) && self.is_stalled()
    }

    /// Whether more records may be put in flight.
    pub(super) fn has_room(&self) -> bool {
        self.log.has_room() && self.answers.len() < MAX_PENDING_ANSWERS
    }

    /// Whether the lease ran out and records have been in flight for long. The journal may follow
    /// another owner by now, so requests must not wait here for ever; what is in flight may still
    /// commit.
    fn is_stalled(&self) -> bool {
        self.stalls_at().is_some_and(|at| at <= Instant::now())
            && !self.adjudication.is_deciding(self.ctx.now())
    }

    /// When the oldest record in flight will have waited for too long, and the lease will have run
    /// out.
    pub(super) fn stalls_at(&self) -> Option<Instant> {
        let too_long =
            self.log.oldest_sent_at()? + self.ctx.config.lease().length + self.ctx.config.suspect_after();
        let leased = self.adjudication.lease_end().since(self.ctx.now().latest);
        Some(too_long.max(Instant::now() + leased))
    }

    /// Whether any request waits for the journal.
    pub(super) fn has_waiting(&self) -> bool {
        !self.lease_queue.is_empty() || self.answers.len() > self.lease.in_flight()
    }

    /// Answers every request that waits for a journal that does not answer.
    pub(super) fn end_stalled_waits(&mut self) {
        if !self.ends_waits() {
            return;
        }
        self.answers.abandon();
        if let Some(work) = self.lease_queue.take_commit() {
            work.reply.refused(not_ready("the journal does not answer"));
        }
        for question in self.lease_queue.take_questions() {
            question.not_owner(self.stream.0, None);
        }
    }

    /// A commit request. The answer comes later unless it is refused now.
    pub(in crate::stream) fn on_request(&mut self, work: CommitWork) {
        if self.phase() == Phase::Opening {
            work.reply.refused(wrong_epoch(None));
            return;
        }
        let now = self.ctx.now();
        self.note_use(now);
        if self.ends_waits() {
            work.reply.refused(not_ready("the journal does not answer"));
        } else if self.adjudication.is_deciding(now) {
            self.decide(work, now);
        } else {
            // The renewal begins with the next step. Requests behind this one stay in the queue.
            self.lease_queue.set_commit(work);
        }
    }

    pub(super) fn decide(&mut self, mut work: CommitWork, now: Interval) {
        if let Some(trace) = &mut work.reply.trace {
            trace.on_dequeued();
        } else if self.are_journals_near {
            work.reply.early = None;
        }
        if work.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            work.reply
                .refused(not_ready("the deadline passed before it was decided"));
            return;
        }
        match &work.role {
            RangeRole::Participant(_) => self.prepare(work, now),
            RangeRole::Home(home) if home.participants.is_empty() => self.decide_alone(work, now),
            RangeRole::Home(_) => self.begin_pending(work, now),
        }
    }

    /// Decides a transaction that touches this range only.
    fn decide_alone(&mut self, work: CommitWork, now: Interval) {
        let CommitWork {
            attempt,
            start,
            is_blind,
            written,
            reads,
            deleted,
            role:
                RangeRole::Home(HomeData {
                    payload,
                    waits_for_turn,
                    ..
                }),
            deadline,
            mut reply,
            ..
        } = work
        else {
            return;
        };
        let request = CommitRequest {
            attempt,
            start,
            is_blind,
            written: &written,
            reads: &reads,
            deleted: &deleted,
        };
        let lead = self.closing.lead(now).commit;
        let txn = attempt.txn;
        match self.adjudication.decide(&request, now, lead) {
            Decision::Commit { commit, lsn } => {
                self.closing.on_write(now);
                if !self.turns.is_empty() {
                    self.turns.on_commit(&written, commit, Instant::now());
                }
                tracing::trace!(
                    target: events::TARGET, event = "decided", stream = self.stream.0,
                    epoch = self.log.epoch().0, lsn = lsn.0, txn = txn.0.as_u128(), attempt = attempt.number,
                    start = start.0, blind = is_blind, commit = commit.0, ?written, ?deleted, checked = ?reads
                );
                let record = |at| records::commit(at, txn, commit, payload);
                match reply.early {
                    Some(_) => self.log.append(lsn, record),
                    None => self.log.append_unwatched(lsn, record),
                }
                if let Some(trace) = &mut reply.trace {
                    trace.on_appended();
                }
                reply.decided(Decided {
                    commit: commit.0,
                    lsn: lsn.0,
                    epoch: self.log.epoch().0,
                });
                self.answer_committed(reply, commit, lsn);
            }
            Decision::Known { commit, lsn } => self.answer_committed(reply, commit, lsn),
            Decision::Refused(refused) => {
                tracing::trace!(%txn, stream = %self.stream, %refused, "refused");
                let loser = Conflict::of(&refused).map(|conflict| Loser {
                    written: &written,
                    conflict,
                    // The next run begins after a commit that may lie ahead.
                    run_time: now.latest.since(start) + lead,
                    deadline,
                });
                match loser.filter(|_| waits_for_turn) {
                    Some(loser) => self.refuse_in_turn(&loser, reply, &refused),
                    None => self.refuse(reply, &refused),
                }
            }
        }
    }

    /// Answers why the transaction does not commit. If it is barred, the answer waits until the bar
    /// is durable.
    pub(super) fn refuse(&mut self, reply: ReplyTo, refused: &Refusal) {
        let wire = to_wire(refused, &self.ctx.env.node);
        match refused {
            Refusal::Barred { lsn } => self.answer_at(*lsn, Answer::Refused(reply, wire)),
            _ => reply.refused(wire),
        }
    }
}

//! Commit requests: admission from the queue, and the decision about a transaction of one range.

use meridian_clock::Interval;
use meridian_protocol::adjudication::{Decision, Refusal};
use meridian_protocol::events;
use meridian_rpc::internal::CommitBasis;
use meridian_types::{Lsn, Timestamp, Write};
use tokio::time::Instant;

use super::Owner;
use super::lock_events::spans;
use crate::records;
use crate::request::{CommitWork, RangeRole, ReplyTo, Work, not_ready, to_wire, wrong_epoch};
use crate::stream::lifecycle::Phase;
use crate::stream::parked::LostConflict;
use crate::stream::pending_answers::Answer;

/// Answers that may wait for records.
const MAX_PENDING_ANSWERS: usize = 131_072;

impl Owner {
    /// Whether commit requests may be read from the queue now.
    pub(in crate::stream) fn takes_requests(&self) -> bool {
        match self.phase() {
            // No sender can know its epoch yet: they are refused.
            Phase::Opening => true,
            Phase::Serving if self.unleased_work.is_none() && self.has_room() => true,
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
        self.log.oldest_sent_at().is_some()
            && !self.adjudication.is_deciding(self.ctx.now())
            && self.stalls_at().is_some_and(|at| at <= Instant::now())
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
        self.unleased_work.is_some()
            || !self.unleased_questions.is_empty()
            || self.answers.len() > self.lease.in_flight()
    }

    /// Answers every request that waits for a journal that does not answer.
    pub(super) fn end_stalled_waits(&mut self) {
        if !self.ends_waits() {
            return;
        }
        self.answers.abandon();
        self.refuse_unleased(not_ready("the journal does not answer"));
    }

    /// A request of a query processor. The answer comes later unless it is refused now.
    pub(in crate::stream) fn on_request(&mut self, work: Work) {
        if self.phase() == Phase::Opening {
            return work.refuse(wrong_epoch(None));
        }
        let now = self.ctx.now();
        let needs_lease = match &work {
            Work::Commit(..) => true,
            Work::Locks(locks) => self.needs_lease_for(&locks.question),
        };
        if needs_lease {
            self.note_use(now);
        }
        if self.ends_waits() {
            work.refuse(not_ready("the journal does not answer"));
        } else if !needs_lease || self.adjudication.is_deciding(now) {
            self.carry_out(work, now);
        } else {
            // The renewal begins with the next step. Requests behind this one stay in the queue.
            self.unleased_work = Some(work);
        }
    }

    pub(super) fn carry_out(&mut self, work: Work, now: Interval) {
        match work {
            Work::Commit(work, reply) => self.decide(work, reply, now),
            Work::Locks(work) => self.on_locks(work),
        }
    }

    fn decide(&mut self, work: CommitWork, mut reply: ReplyTo, now: Interval) {
        if let Some(question) = self.votes.on_request(&work.attempt) {
            self.ask_home(question);
        }
        if let Some(trace) = &mut reply.trace {
            trace.on_dequeued();
        } else if self.are_journals_near {
            reply.early = None;
        }
        self.decide_in_role(work, reply, now);
    }

    /// Decides or votes on a request that is new, or has waited.
    pub(super) fn decide_in_role(&mut self, work: CommitWork, reply: ReplyTo, now: Interval) {
        if work.is_overdue() {
            reply.refused(not_ready("the deadline passed before it was decided"));
            return;
        }
        match &work.role {
            RangeRole::Participant(_) => self.prepare(work, reply, now),
            RangeRole::Home(home) if home.participants.is_empty() => self.decide_alone(work, reply, now),
            RangeRole::Home(_) if work.adding.is_some() => self.decide_adding(work, reply, now),
            RangeRole::Home(_) => self.begin_pending(work, reply, now),
        }
    }

    /// Decides a transaction that touches this range only.
    fn decide_alone(&mut self, work: CommitWork, reply: ReplyTo, now: Interval) {
        let RangeRole::Home(home) = &work.role else {
            return;
        };
        let locked = self.locked_key(&work.keys());
        let request = work.request(locked.as_ref());
        let lead = self.closing.lead(now).commit;
        let (decision, repeated) = match &work.adding {
            Some(adding) => self
                .adjudication
                .decide_with_additions(&request, &adding.additions, now, lead),
            None => (self.adjudication.decide(&request, now, lead), Vec::new()),
        };
        if let Decision::Refused(refused) = &decision {
            tracing::trace!(txn = %work.attempt.txn, stream = %self.stream, %refused, "refused");
            if let Some(blocker) = self.blocker(&work, refused) {
                return self.park(work, reply, Some(blocker));
            }
        }
        match decision {
            Decision::Commit { commit, lsn } => {
                self.closing.on_write(now);
                self.commit_alone(work, reply, &repeated, commit, lsn);
            }
            Decision::Known { commit, lsn } => self.answer_committed(reply, commit, lsn),
            Decision::Refused(Refusal::Conflict {
                key,
                with,
                is_final: true,
            }) if home.waits_for_turn => {
                // The next run begins after a commit that may lie ahead.
                let run_time = now.latest.since(work.start) + lead;
                let written = work.written;
                self.refuse_in_turn(
                    LostConflict { written, key, with },
                    run_time,
                    work.deadline,
                    reply,
                );
            }
            Decision::Refused(refused) => self.refuse(reply, &refused),
        }
    }

    /// Appends the record of a transaction that touches this range only.
    fn commit_alone(
        &mut self,
        work: CommitWork,
        mut reply: ReplyTo,
        repeated: &[Write],
        commit: Timestamp,
        lsn: Lsn,
    ) {
        self.log_locks_passed(&work.attempt, &work.keys());
        let RangeRole::Home(home) = &work.role else {
            return;
        };
        let txn = work.attempt.txn;
        tracing::trace!(
            target: events::TARGET, event = "decided", stream = self.stream.0, epoch = self.log.epoch().0,
            lsn = lsn.0, txn = txn.0.as_u128(), attempt = work.attempt.number, start = work.start.0,
            blind = work.is_blind, commit = commit.0, written = ?work.written, deleted = ?work.deleted,
            checked = ?work.reads, earlier = ?spans(&work.earlier),
            first_start = home.first_start.unwrap_or_default().0,
            repeated = ?repeated.iter().map(|write| &write.key).collect::<Vec<_>>(),
            addition_reads = ?work.addition_reads()
        );
        let payload = match work.adding {
            Some(adding) if !repeated.is_empty() => {
                adding.into_payload(repeated, CommitBasis::new(work.start, work.is_blind))
            }
            _ => home.payload.clone(),
        };
        let record = |at| records::commit(at, txn, commit, payload);
        // R15: a query processor in another region may wait for this record at its journal node.
        match reply.early {
            Some(_) => self.log.append(lsn, record),
            None => self.log.append_unwatched(lsn, record),
        }
        if let Some(trace) = &mut reply.trace {
            trace.on_appended();
        }
        reply.note_repeated(repeated);
        reply.decided(commit, lsn, self.log.epoch());
        self.answer_committed(reply, commit, lsn);
        self.end_locks_of_commit(work.locker, &work.written);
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

//! Questions about the outcome of a transaction, or of one attempt.

use meridian_protocol::adjudication::{AttemptAnswer, OutcomeAnswer as Known};
use meridian_protocol::events;
use meridian_protocol::outcomes::Outcome as Remembered;
use meridian_rpc::internal::OutcomeAnswer;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, CommitToken, Lsn, Timestamp, TxnId};
use tokio::sync::oneshot;

use super::Owner;
use crate::records;
use crate::request::AttemptQuestion;
use crate::stream::pending_answers::Answer;

impl Owner {
    /// A client asks for the outcome of its transaction. If the transaction is not known, it is
    /// barred for good, durably, before the answer is *aborted*.
    pub(super) fn answer_outcome(&mut self, token: &CommitToken, reply: oneshot::Sender<OutcomeAnswer>) {
        let now = self.ctx.now();
        self.note_use(now);
        if !self.has_room() {
            return drop(reply.send(self.outcome(Outcome::Pending)));
        }
        let Some(map_version) = self.map_version_to_ask(token) else {
            return drop(reply.send(self.outcome(Outcome::Pending)));
        };
        let txn = token.txn;
        match self.adjudication.outcome(token, now) {
            Known::Committed { commit, lsn } => self.answer_with_commit(reply, commit, lsn),
            Known::Aborted { lsn } => self.answer_aborted(reply, lsn, map_version),
            Known::Bar { lsn } => {
                tracing::info!(%txn, stream = %self.stream, %lsn, "barring a transaction whose outcome was asked for");
                self.append_barred(lsn, txn);
                self.pending.request_check();
                if is_broken(Rule::DurableBar) {
                    return drop(reply.send(self.outcome(Outcome::Aborted)));
                }
                self.answer_aborted(reply, lsn, map_version);
            }
            Known::Forgotten => drop(reply.send(self.outcome(Outcome::Forgotten))),
            Known::Unavailable => drop(reply.send(self.outcome(Outcome::Pending))),
        }
    }

    /// A query processor or the owner of another range asks for the outcome of one attempt. That
    /// never bars the transaction.
    pub(super) fn answer_attempt_outcome(
        &mut self,
        question: &AttemptQuestion,
        reply: oneshot::Sender<OutcomeAnswer>,
    ) {
        let AttemptQuestion {
            attempt,
            start,
            give_up,
            any_attempt,
        } = *question;
        if !self.has_room() {
            return drop(reply.send(self.outcome(Outcome::Pending)));
        }
        if any_attempt {
            return self.answer_search(attempt.txn, start, reply);
        }
        if give_up {
            self.abort_attempt(attempt);
        } else if self.parked_commits.contains(&attempt) {
            // The adjudication does not know it, and would bar it.
            return drop(reply.send(self.outcome(Outcome::Pending)));
        }
        let now = self.ctx.now();
        let outcome = match self.adjudication.attempt_outcome(&attempt, start, now) {
            AttemptAnswer::Committed { commit, lsn } => return self.answer_with_commit(reply, commit, lsn),
            AttemptAnswer::Barred { lsn } => return self.answer_aborted(reply, lsn, 0),
            AttemptAnswer::Aborted => {
                tracing::debug!(txn = %attempt.txn, stream = %self.stream, "attempt given up");
                self.log_given_up(attempt);
                Outcome::Aborted
            }
            AttemptAnswer::Forgotten { lsn } => return self.answer_forgotten(reply, lsn),
            AttemptAnswer::Pending => Outcome::Pending,
        };
        let _ = reply.send(self.outcome(outcome));
    }

    /// A query processor asks whether another copy of its transaction has committed here (R22).
    /// Once the seal of the stream is committed, the answer holds for good.
    fn answer_search(&mut self, txn: TxnId, start: Timestamp, reply: oneshot::Sender<OutcomeAnswer>) {
        let outcomes = self.adjudication.outcomes();
        let outcome = match outcomes.get(txn) {
            Some(Remembered::Committed { commit, lsn }) => {
                return self.answer_with_commit(reply, commit, lsn);
            }
            None if start < outcomes.outcome_low() => Outcome::Forgotten,
            Some(Remembered::Barred { .. }) | None => Outcome::Aborted,
        };
        let Some((_, seal)) = self.lifecycle.sealed() else {
            return drop(reply.send(OutcomeAnswer {
                is_live: true,
                ..self.outcome(outcome)
            }));
        };
        let answer = OutcomeAnswer {
            newest_id: Some(outcomes.newest_id().0),
            ..self.outcome(outcome)
        };
        self.answer_at(seal, Answer::Outcome(reply, answer));
    }

    /// The forgotten record, if there is one, is at `lsn` at the latest: a participant's closed
    /// timestamps have to wait for it.
    fn answer_forgotten(&mut self, reply: oneshot::Sender<OutcomeAnswer>, lsn: Lsn) {
        let answer = OutcomeAnswer {
            lsn: lsn.0,
            ..self.outcome(Outcome::Forgotten)
        };
        self.answer_at(lsn, Answer::Outcome(reply, answer));
    }

    fn answer_with_commit(&mut self, reply: oneshot::Sender<OutcomeAnswer>, commit: Timestamp, lsn: Lsn) {
        let answer = OutcomeAnswer {
            commit: commit.0,
            lsn: lsn.0,
            epoch: self.log.epoch_of(lsn),
            ..self.outcome(Outcome::Committed)
        };
        self.answer_at(lsn, Answer::Outcome(reply, answer));
    }

    fn answer_aborted(&mut self, reply: oneshot::Sender<OutcomeAnswer>, lsn: Lsn, map_version: u64) {
        let answer = OutcomeAnswer {
            lsn: lsn.0,
            map_version,
            ..self.outcome(Outcome::Aborted)
        };
        self.answer_at(lsn, Answer::Outcome(reply, answer));
    }

    fn outcome(&self, outcome: Outcome) -> OutcomeAnswer {
        OutcomeAnswer {
            outcome: outcome.into(),
            owner: self.ctx.env.node.0.clone(),
            epoch: self.log.epoch().0,
            ..OutcomeAnswer::default()
        }
    }

    /// The version of the range map that names the streams to ask as well; 0 if there are none. A
    /// client that does not know the home asks every stream, and one that has ended does not answer
    /// for its successors. `None`: this node does not know the successors yet.
    fn map_version_to_ask(&self, token: &CommitToken) -> Option<u64> {
        if token.home.is_some() || self.lifecycle.sealed().is_none() {
            return Some(0);
        }
        let map = self.ctx.map.borrow();
        let is_retired = map.reshaping.retired.contains_key(&self.stream);
        is_retired.then_some(map.version)
    }

    /// Bars a transaction durably.
    pub(super) fn append_barred(&mut self, lsn: Lsn, txn: TxnId) {
        tracing::trace!(
            target: events::TARGET, event = "barred", stream = self.stream.0, epoch = self.log.epoch().0,
            lsn = lsn.0, txn = txn.0.as_u128()
        );
        self.log.append(lsn, |at| records::barred(at, txn));
    }

    pub(super) fn log_given_up(&self, attempt: Attempt) {
        tracing::trace!(
            target: events::TARGET, event = "given_up", stream = self.stream.0, epoch = self.log.epoch().0,
            txn = attempt.txn.0.as_u128(), attempt = attempt.number, home_epoch = attempt.home_epoch.0
        );
    }
}

//! Requests other than commits: the entry point for all of them.

use meridian_rpc::internal::LocateResponse;

use super::Owner;
use crate::request::Question;

/// Questions that may wait until the lease is renewed.
const MAX_UNLEASED: usize = 1_024;

impl Owner {
    /// Any request that is not a commit, while the owner serves.
    pub(in crate::stream) fn on_question(&mut self, question: Question) {
        match question {
            // An owner that cannot renew its lease must not be found for ever.
            Question::Locate(_) | Question::CloseThrough(..) if self.waits_for_lease(&question) => {
                self.note_use(self.ctx.now());
                match self.unleased_questions.len() < MAX_UNLEASED {
                    true => self.unleased_questions.push(question),
                    false => question.not_owner(self.stream.0, None),
                }
            }
            Question::Locate(reply) => drop(reply.send(LocateResponse {
                stream: self.stream.0,
                owner: self.ctx.env.node.0.clone(),
                epoch: self.log.epoch().0,
            })),
            Question::CloseThrough(question, reply) => self.close_through(&question, reply),
            Question::Change(change, reply) => self.change_map(&change, reply),
            Question::RaiseFloor(floor, reply) => self.raise_floor(floor, reply),
            // This node owns the stream already.
            Question::HandOver(..) => question.not_owner(self.stream.0, None),
            Question::Outcome(token, reply) => self.answer_outcome(&token, reply),
            Question::AttemptOutcome(question, reply) => self.answer_attempt_outcome(&question, reply),
        }
    }

    /// Whether the question cannot be answered before the lease is renewed (R15: a read waits for
    /// the range to be closed).
    fn waits_for_lease(&self, question: &Question) -> bool {
        let is_closed = matches!(question, Question::CloseThrough(question, _) if question.at <= self.adjudication.lease_end());
        !is_closed && !self.adjudication.is_deciding(self.ctx.now())
    }
}

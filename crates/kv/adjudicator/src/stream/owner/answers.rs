//! Answers that leave once their record is committed.

use meridian_protocol::events;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::internal::{ChangeResponse, Committed};
use meridian_types::{Lsn, Position, Timestamp};

use super::Owner;
use crate::request::ReplyTo;
use crate::stream::cross::other_streams;
use crate::stream::lifecycle::Phase;
use crate::stream::pending_answers::Answer;

impl Owner {
    pub(super) fn answer_committed(&mut self, reply: ReplyTo, commit: Timestamp, lsn: Lsn) {
        let epoch = self.log.epoch_of(lsn);
        let committed = Committed {
            commit: commit.0,
            lsn: lsn.0,
            epoch,
            ..Committed::default()
        };
        self.answer_at(lsn, Answer::Committed(reply, committed));
    }

    /// Answers once the record at `lsn` is committed.
    pub(super) fn answer_at(&mut self, lsn: Lsn, answer: Answer) {
        if lsn <= self.log.committed() {
            self.send_answer(answer);
        } else {
            self.answers.push(lsn, answer);
        }
    }

    fn send_answer(&mut self, answer: Answer) {
        match answer {
            Answer::Committed(mut reply, mut committed) => {
                assert!(
                    committed.lsn <= self.log.committed().0,
                    "a commit is acknowledged before its record is committed"
                );
                self.log_answered(committed.epoch, committed.lsn, committed.commit);
                if let Some(trace) = reply.trace.take() {
                    let journals = self.log.journals_that_have(Lsn(committed.lsn));
                    let env = &self.ctx.env;
                    committed.trace = Some(trace.home(&env.node, &env.region, journals));
                }
                reply.committed(committed);
            }
            Answer::Refused(reply, refused) => reply.refused(refused),
            Answer::Vote(vote) => self.send_yes(*vote),
            Answer::Outcome(reply, answer) => {
                if answer.outcome() == Outcome::Committed {
                    assert!(
                        answer.lsn <= self.log.committed().0,
                        "an outcome is reported before its record is committed"
                    );
                    self.log_answered(answer.epoch, answer.lsn, answer.commit);
                }
                drop(reply.send(answer));
            }
            Answer::Changed(reply, version) => drop(reply.send(ChangeResponse {
                version,
                ..ChangeResponse::default()
            })),
            Answer::Raised(reply, answer) => drop(reply.send(answer)),
            Answer::Lease(lease_end) => self.on_lease_committed(lease_end),
        }
    }

    fn log_answered(&self, epoch: u64, lsn: u64, commit: u64) {
        tracing::trace!(
            target: events::TARGET, event = "answered", stream = self.stream.0, epoch, lsn, commit
        );
    }

    /// More of the log is committed.
    pub(super) fn on_committed(&mut self, committed: Lsn) {
        let epoch = self.log.epoch_of(committed);
        tracing::trace!(
            target: events::TARGET, event = "counted", stream = self.stream.0,
            owner_epoch = self.log.epoch().0, epoch, lsn = committed.0
        );
        // Other ranges in this process need not wait for a journal node to report it.
        self.ctx
            .committed
            .learn(self.stream, Position::new(epoch, committed.0));
        if matches!(self.phase(), Phase::Opening | Phase::Reopening { .. })
            && committed >= self.log.epoch_start()
        {
            self.on_opened();
        }
        self.use_named_maps(committed);
        self.settle_batches(committed);
        while let Some(answer) = self.answers.pop(committed) {
            self.send_answer(answer);
        }
    }

    /// Accepts votes for the homes in the maps whose records are committed now.
    fn use_named_maps(&mut self, committed: Lsn) {
        while let Some(map) = self.named_maps.pop(committed) {
            tracing::trace!(
                target: events::TARGET, event = "named", stream = self.stream.0,
                epoch = self.log.epoch().0, map = map.version
            );
            self.adjudication.on_map_durable(other_streams(&map, self.stream));
        }
    }
}

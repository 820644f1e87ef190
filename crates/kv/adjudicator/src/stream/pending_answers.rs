//! Answers that wait for a record to be committed: an answer that names an lsn does not leave
//! before.

use std::collections::BTreeMap;

use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::internal::{ChangeResponse, Committed, OutcomeAnswer, RaiseFloorResponse, Refused, Yes};
use meridian_types::{Attempt, Lsn, NodeName, Timestamp};
use tokio::sync::oneshot;

use crate::request::{ReplyTo, not_ready};

/// An answer that is true once a record is committed.
pub(crate) enum Answer {
    /// To a commit request.
    Committed(ReplyTo, Committed),
    /// To a commit request of a barred transaction.
    Refused(ReplyTo, Refused),
    /// To the request of a participant, whose values build on the record (R26).
    Vote(Box<YesVote>),
    /// To a question about an outcome.
    Outcome(oneshot::Sender<OutcomeAnswer>, OutcomeAnswer),
    /// To a change of the range map: the version.
    Changed(oneshot::Sender<ChangeResponse>, u64),
    /// R19: to the owner of another stream, which may close once the records before this one are
    /// committed.
    Raised(oneshot::Sender<RaiseFloorResponse>, RaiseFloorResponse),
    /// No request: the owner itself waits for its `Lease` record.
    Lease(Timestamp),
}

/// A yes, for the home and for the query processor.
pub(crate) struct YesVote {
    pub(crate) attempt: Attempt,
    pub(crate) start: Timestamp,
    pub(crate) home_node: NodeName,
    pub(crate) yes: Yes,
    pub(crate) reply: ReplyTo,
}

/// The answers of one owner, by the lsn that they wait for.
#[derive(Default)]
pub(crate) struct PendingAnswers {
    by_lsn: BTreeMap<(Lsn, u64), Answer>,
    next: u64,
}

impl PendingAnswers {
    pub(crate) fn push(&mut self, lsn: Lsn, answer: Answer) {
        self.next += 1;
        self.by_lsn.insert((lsn, self.next), answer);
    }

    /// The next answer whose record is committed.
    pub(crate) fn pop(&mut self, committed: Lsn) -> Option<Answer> {
        let first = self
            .by_lsn
            .first_entry()
            .filter(|first| first.key().0 <= committed)?;
        Some(first.remove())
    }

    pub(crate) fn len(&self) -> usize {
        self.by_lsn.len()
    }

    /// Ends the wait of every request with an unknown outcome: another owner has to say whether the
    /// records are in the log.
    pub(crate) fn abandon(&mut self) {
        for (at, answer) in std::mem::take(&mut self.by_lsn) {
            match answer {
                Answer::Committed(reply, _) | Answer::Refused(reply, _) => reply.unknown(),
                Answer::Vote(vote) => vote.reply.refused(not_ready("the journal does not answer")),
                // The caller sees that there is no answer.
                Answer::Changed(..) => {}
                Answer::Outcome(reply, answer) => {
                    let _ = reply.send(OutcomeAnswer {
                        outcome: Outcome::Pending.into(),
                        epoch: answer.epoch,
                        ..OutcomeAnswer::default()
                    });
                }
                // The other owner asks again.
                Answer::Raised(..) => {}
                lease @ Answer::Lease(_) => {
                    self.by_lsn.insert(at, lease);
                }
            }
        }
    }
}

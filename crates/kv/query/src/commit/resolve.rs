//! Asks the current owner of the home for the outcome of an attempt.

use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::OutcomeAnswer;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::owner::Owner;
use meridian_types::{Attempt, CommitToken, Epoch, StreamId, Timestamp};
use tokio::time::Instant;

use super::verdict::Verdict;
use crate::processor::Processor;
use crate::retry::Backoff;

/// An owner's answer to a question about an outcome.
pub(crate) enum OutcomeReply {
    Committed(Timestamp),
    Aborted,
    Forgotten,
    /// Not decided yet, or not answered by the owner.
    Retry,
}

/// Servers ask for a longer delay than this only if nothing can change before.
const LONG_DELAY: Duration = Duration::from_secs(1);

impl Processor {
    /// Finds the owner of a stream. Waits until there is one.
    pub(crate) async fn find_owner(
        &self,
        stream: StreamId,
        backoff: &mut Backoff,
        deadline: Instant,
    ) -> KvResult<Owner> {
        match self.owners.known(stream) {
            Some(owner) => Ok(owner),
            None => Box::pin(self.search_owner(stream, backoff, deadline)).await,
        }
    }

    async fn search_owner(
        &self,
        stream: StreamId,
        backoff: &mut Backoff,
        deadline: Instant,
    ) -> KvResult<Owner> {
        loop {
            let error = match tokio::time::timeout_at(deadline, self.owners.owner(stream)).await {
                Ok(Ok(owner)) => return Ok(owner),
                Ok(Err(error)) => error,
                Err(_) => {
                    return Err(KvError::unavailable(format!(
                        "no owner of stream {stream} was found in time"
                    )));
                }
            };
            // Asking before the time that the server named is useless.
            let at_least = error
                .retry_after()
                .filter(|pause| *pause > LONG_DELAY)
                .unwrap_or_default();
            if !backoff.pause(at_least, deadline).await {
                return Err(error);
            }
        }
    }

    /// Asks for the outcome of an attempt until an owner knows it or the deadline passes. An
    /// undecided attempt is aborted.
    pub(super) async fn resolve(&self, token: &CommitToken, attempt: Attempt, deadline: Instant) -> Verdict {
        let mut backoff = self.retry.backoff();
        loop {
            let Ok(owner) = self.find_owner(attempt.home, &mut backoff, deadline).await else {
                return Verdict::Unknown;
            };
            let answer = self
                .adjudicators
                .attempt_outcome(&owner.node, attempt, token.start, deadline)
                .await;
            match self.interpret_outcome(attempt.home, &owner, answer) {
                OutcomeReply::Committed(commit) => return Verdict::Committed(commit),
                OutcomeReply::Aborted => return Verdict::Aborted,
                OutcomeReply::Forgotten => return Verdict::Unknown,
                OutcomeReply::Retry => {
                    if !backoff.pause(Duration::ZERO, deadline).await {
                        return Verdict::Unknown;
                    }
                }
            }
        }
    }

    /// Interprets an answer about an outcome, and records the owner that it names.
    pub(crate) fn interpret_outcome(
        &self,
        stream: StreamId,
        owner: &Owner,
        answer: Result<OutcomeAnswer, String>,
    ) -> OutcomeReply {
        let answer = match answer {
            Ok(answer) => answer,
            Err(what) => {
                tracing::debug!(%stream, %what, "no answer to a question about an outcome");
                self.owners.forget(stream, owner.epoch);
                return OutcomeReply::Retry;
            }
        };
        match answer.outcome() {
            Outcome::Committed => OutcomeReply::Committed(Timestamp(answer.commit)),
            Outcome::Aborted => OutcomeReply::Aborted,
            Outcome::Forgotten => OutcomeReply::Forgotten,
            Outcome::NotOwner => {
                self.owners.forget(stream, owner.epoch);
                if !answer.owner.is_empty() {
                    self.owners.learn(stream, &answer.owner, Epoch(answer.epoch));
                }
                OutcomeReply::Retry
            }
            Outcome::Pending | Outcome::Unspecified => OutcomeReply::Retry,
        }
    }
}

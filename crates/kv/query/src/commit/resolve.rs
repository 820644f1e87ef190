//! Asks the current owner of a stream for the outcome of an attempt or a transaction.

use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::internal::{AttemptQuery, OutcomeAnswer};
use meridian_rpc::owner::Owner;
use meridian_types::{Attempt, CommitToken, Epoch, StreamId, Timestamp};
use tokio::time::Instant;

use super::verdict::Verdict;
use crate::adjudicators::Question;
use crate::copies::Found;
use crate::processor::Processor;
use crate::retry::Backoff;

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
        let question = Question::Attempt(AttemptQuery {
            attempt: Some(attempt.into()),
            start: token.start.0,
            give_up: true,
            any_attempt: false,
        });
        match self.ask_outcome(attempt.home, question, deadline).await {
            Some((Found::Committed(commit), _)) => Verdict::Committed(commit),
            Some((Found::Nothing, _)) => Verdict::Aborted,
            Some((Found::Forgotten, _)) | None => Verdict::Unknown,
        }
    }

    /// Asks until the owner of the stream gives a final answer. `None` if there can be none before
    /// the deadline.
    pub(crate) async fn ask_outcome(
        &self,
        stream: StreamId,
        question: Question,
        deadline: Instant,
    ) -> Option<(Found, OutcomeAnswer)> {
        let mut backoff = self.retry.backoff();
        loop {
            let owner = if matches!(question, Question::Transaction(_)) {
                // The stream of a token may be in a newer range map, which a node that has just
                // started has not received yet. So no refusal ends or delays the search.
                let search = tokio::time::timeout_at(deadline, self.owners.owner(stream));
                search.await.ok().and_then(Result::ok)
            } else {
                Some(self.find_owner(stream, &mut backoff, deadline).await.ok()?)
            };
            if let Some(owner) = owner {
                let answer = self.adjudicators.ask(&owner.node, question.clone(), deadline);
                match answer.await {
                    // An owner that does not know of the seal was replaced, and may lack the last
                    // commits.
                    Ok(answer) if answer.is_live && matches!(question, Question::Retired(_)) => {
                        self.owners.forget(stream, owner.epoch);
                    }
                    Ok(answer) => {
                        if let Some(found) = self.interpret_outcome(stream, &owner, &answer) {
                            return Some((found, answer));
                        }
                    }
                    Err(what) => {
                        tracing::debug!(%stream, %what, "no answer to a question about an outcome");
                        self.owners.forget(stream, owner.epoch);
                    }
                }
            }
            if !backoff.pause(Duration::ZERO, deadline).await {
                return None;
            }
        }
    }

    /// The outcome in an answer, if it is final. Records the owner that the answer names.
    fn interpret_outcome(&self, stream: StreamId, owner: &Owner, answer: &OutcomeAnswer) -> Option<Found> {
        match answer.outcome() {
            Outcome::Committed => Some(Found::Committed(Timestamp(answer.commit))),
            Outcome::Aborted => Some(Found::Nothing),
            Outcome::Forgotten => Some(Found::Forgotten),
            Outcome::NotOwner => {
                self.owners.forget(stream, owner.epoch);
                if !answer.owner.is_empty() {
                    self.owners.learn(stream, &answer.owner, Epoch(answer.epoch));
                }
                None
            }
            Outcome::Pending | Outcome::Unspecified => None,
        }
    }
}

//! `Outcome(token)`: finds out what became of a transaction, whichever query processor ran it (R1,
//! R22, I9).

use std::collections::BTreeSet;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_protocol::events;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::OutcomeQuery;
use meridian_rpc::v1::OutcomeResponse;
use meridian_rpc::v1::outcome_response::Outcome;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{CommitToken, StreamId, Timestamp};
use tokio::time::Instant;

use crate::adjudicators::Question;
use crate::begin::first_start;
use crate::copies::Found;
use crate::processor::Processor;

impl Processor {
    /// Returns the final outcome. *Aborted* means that every stream has barred the transaction: a
    /// copy of it may have chosen another home than the token names (R22). *Committed* is returned
    /// only once the commit timestamp is in the past (R3).
    pub(crate) async fn outcome(&self, token: CommitToken, deadline: Instant) -> KvResult<OutcomeResponse> {
        let at_home = match token.home {
            Some(home) => Some(self.outcome_in(&token, home, deadline).await?.0),
            None => None,
        };
        let found = match at_home {
            Some(found @ (Found::Committed(_) | Found::Forgotten)) => found,
            Some(_) if is_broken(Rule::EveryHome) => Found::Nothing,
            _ => {
                let anywhere = self.bar_everywhere(token, deadline).await;
                anywhere.map_err(|_| KvError::OutcomeUnknown { token })?
            }
        };
        let outcome = match found {
            Found::Committed(commit) => return self.answer_committed(token, commit, deadline).await,
            Found::Forgotten => Outcome::Forgotten,
            Found::Nothing => Outcome::Aborted,
        };
        tracing::info!(txn = %token.txn, ?outcome, "outcome requested");
        if outcome == Outcome::Aborted {
            log_answer(&token, "aborted", Timestamp::ZERO);
        }
        Ok(OutcomeResponse {
            outcome: outcome.into(),
            commit_timestamp: 0,
        })
    }

    /// Asks every stream that may hold the commit. Each bars the transaction if it does not.
    async fn bar_everywhere(&self, token: CommitToken, deadline: Instant) -> KvResult<Found> {
        let token = CommitToken {
            start: first_start(token.txn, token.start),
            home: None,
            ..token
        };
        let mut found = Found::Nothing;
        let mut asked: BTreeSet<StreamId> = BTreeSet::new();
        loop {
            // Includes streams that were split or merged since, because they still answer for their
            // transactions.
            let map = self.owners.map();
            let open = map.streams_since(token.start).into_iter();
            let open = open.filter(|stream| asked.insert(*stream));
            let mut answers: FuturesUnordered<_> = open
                .map(|stream| self.outcome_in(&token, stream, deadline))
                .collect();
            if asked.is_empty() {
                return Err(KvError::OutcomeUnknown { token });
            }
            if answers.is_empty() {
                // An earlier copy may have committed in a stream that ended before this start.
                let earlier = self.search_retired(&map, &token, |_| true, deadline);
                return Ok(found.max(earlier.await?));
            }
            let (mut newest, mut is_complete) = (0, true);
            while let Some(answer) = answers.next().await {
                match answer {
                    Ok((committed @ Found::Committed(_), _)) => return Ok(committed),
                    Ok((Found::Forgotten, _)) => found = Found::Forgotten,
                    Ok((Found::Nothing, version)) => newest = newest.max(version),
                    Err(error) => {
                        tracing::debug!(%error, "a stream did not report the outcome of a commit");
                        is_complete = false;
                    }
                }
            }
            // A stream that has ended does not answer for its successors. Wait until the map shows
            // them, then ask them too.
            if !is_complete || !self.wait_for_map(newest, deadline).await {
                return Err(KvError::OutcomeUnknown { token });
            }
        }
    }

    /// Waits until this node has this version of the range map or a newer one. `false` if the
    /// deadline passes first.
    async fn wait_for_map(&self, version: u64, deadline: Instant) -> bool {
        let mut map = self.owners.map_changes();
        let known = map.wait_for(|map| map.version >= version);
        matches!(tokio::time::timeout_at(deadline, known).await, Ok(Ok(_)))
    }

    /// Every node that reports a commit must wait until its timestamp is in the past (R3).
    async fn answer_committed(
        &self,
        token: CommitToken,
        commit: Timestamp,
        deadline: Instant,
    ) -> KvResult<OutcomeResponse> {
        let not_past = if is_broken(Rule::CommitWait) {
            Timestamp::ZERO
        } else {
            commit
        };
        let wait = meridian_clock::wait_until_past(&*self.env.clock, not_past);
        match tokio::time::timeout_at(deadline, wait).await {
            Ok(()) => {
                log_answer(&token, "committed", commit);
                Ok(OutcomeResponse {
                    outcome: Outcome::Committed.into(),
                    commit_timestamp: commit.0,
                })
            }
            Err(_) => Err(KvError::OutcomeUnknown { token }),
        }
    }

    /// Asks the owner of one stream for the outcome, and bars the transaction there. The
    /// second value is the version of the range map whose streams must be asked too, or 0.
    async fn outcome_in(
        &self,
        token: &CommitToken,
        stream: StreamId,
        deadline: Instant,
    ) -> KvResult<(Found, u64)> {
        let question = Question::Transaction(OutcomeQuery {
            txn: token.txn.to_bytes(),
            start: token.start.0,
            stream: stream.0,
            home_unknown: token.home.is_none(),
        });
        let answered = self.ask_outcome(stream, question, deadline).await;
        let (found, answer) = answered.ok_or(KvError::OutcomeUnknown { token: *token })?;
        Ok((found, answer.map_version))
    }
}

fn log_answer(token: &CommitToken, outcome: &str, commit: Timestamp) {
    tracing::trace!(
        target: events::TARGET, event = "told", txn = token.txn.0.as_u128(), outcome, commit = commit.0
    );
}

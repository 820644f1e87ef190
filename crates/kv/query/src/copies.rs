//! Finds out whether another copy of a transaction has committed (R22).
//!
//! A client may send a transaction again under the same id, to any query processor. Each copy
//! chooses its own start and its own home. The home of one copy is still asked by every other,
//! because all write the same ranges:
//!
//! | that stream is now | it is asked |
//! |---|---|
//! | the home | by the attempt itself |
//! | a participant | for its vote. After a no, [`Processor::search_streams`] fetches the commit |
//! | retired | before the attempt: [`Processor::search_retired`] |
//!
//! Only the last costs an additional round trip, and only for ids that are not later than all that
//! the retired stream has committed.
//!
//! SQL engines send no copies, so their home may also be a range that they only check.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_protocol::outcomes::excludes;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::AttemptQuery;
use meridian_types::limits::OUTCOME_RETENTION;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, CommitToken, Epoch, KeyRange, RangeMap, RetiredStream, StreamId, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::adjudicators::Question;
use crate::processor::Processor;

/// What some streams know about a transaction. The greatest of their answers counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Found {
    /// None of them has committed it so far.
    Nothing,
    /// One of them may have forgotten its commit.
    Forgotten,
    Committed(Timestamp),
}

/// What a query processor has learnt about retired streams.
#[derive(Default)]
pub(crate) struct RetiredStreams {
    /// The newest id that each has committed.
    newest_ids: Mutex<BTreeMap<StreamId, Timestamp>>,
    /// No retired stream in this version of the range map remembers outcomes any more.
    expired_in: AtomicU64,
}

impl RetiredStreams {
    /// The retired streams that may have committed an earlier copy of the transaction. `is_written`
    /// says whether it writes any of these keys.
    pub(crate) fn to_search(
        &self,
        map: &RangeMap,
        token: &CommitToken,
        now: Timestamp,
        is_written: impl Fn(&KeyRange) -> bool,
    ) -> Vec<StreamId> {
        if self.expired_in.load(Ordering::Relaxed) == map.version || is_broken(Rule::RetiredCommits) {
            return Vec::new();
        }
        let retired = map.reshaping.retired.iter();
        let ended_within = |retired: &RetiredStream, time| retired.floor > now.saturating_sub(time);
        // With a margin, so that `Outcome` can still name a start within the retention.
        if !retired
            .clone()
            .any(|(_, retired)| ended_within(retired, 2 * OUTCOME_RETENTION))
        {
            self.expired_in.store(map.version, Ordering::Relaxed);
            self.newest_ids.lock().clear();
            return Vec::new();
        }
        let horizon = token.start.saturating_sub(OUTCOME_RETENTION);
        let newest_ids = self.newest_ids.lock();
        let is_excluded = |stream| {
            let newest_id = newest_ids.get(stream);
            newest_id.is_some_and(|newest_id| excludes(*newest_id, token.txn, token.start))
        };
        retired
            .filter(|(stream, retired)| {
                retired.floor > horizon && !is_excluded(*stream) && is_written(&retired.keys)
            })
            .map(|(stream, _)| *stream)
            .collect()
    }
}

impl Processor {
    /// Asks the retired streams that may have committed an earlier copy of the transaction.
    pub(crate) async fn search_retired(
        &self,
        map: &RangeMap,
        token: &CommitToken,
        is_written: impl Fn(&KeyRange) -> bool,
        deadline: Instant,
    ) -> KvResult<Found> {
        let now = self.env.clock.now().latest;
        let streams = self.retired.to_search(map, token, now, is_written);
        if streams.is_empty() {
            return Ok(Found::Nothing);
        }
        Box::pin(self.search_streams(map, streams, token, deadline)).await
    }

    /// Asks these streams whether they have committed the transaction. Bars nothing. Fails with
    /// `OutcomeUnknown` if none has, and one does not answer in time.
    pub(crate) async fn search_streams(
        &self,
        map: &RangeMap,
        streams: impl IntoIterator<Item = StreamId>,
        token: &CommitToken,
        deadline: Instant,
    ) -> KvResult<Found> {
        let search = |stream| self.search_stream(stream, map.is_retired(stream), token, deadline);
        let mut answers: FuturesUnordered<_> = streams.into_iter().map(search).collect();
        let mut found = Some(Found::Nothing);
        while let Some(answer) = answers.next().await {
            if let Some(committed @ Found::Committed(_)) = answer {
                return Ok(committed);
            }
            found = found.zip(answer).map(|(found, answer)| found.max(answer));
        }
        found.ok_or(KvError::OutcomeUnknown { token: *token })
    }

    async fn search_stream(
        &self,
        stream: StreamId,
        is_retired: bool,
        token: &CommitToken,
        deadline: Instant,
    ) -> Option<Found> {
        let attempt = Attempt {
            txn: token.txn,
            number: 0,
            home: stream,
            home_epoch: Epoch(0),
        };
        let query = AttemptQuery {
            attempt: Some(attempt.into()),
            start: token.start.0,
            give_up: false,
            any_attempt: true,
        };
        let question = if is_retired {
            Question::Retired(query)
        } else {
            Question::Attempt(query)
        };
        let (found, answer) = self.ask_outcome(stream, question, deadline).await?;
        if let Some(newest_id) = answer.newest_id {
            self.retired
                .newest_ids
                .lock()
                .insert(stream, Timestamp(newest_id));
        }
        Some(found)
    }
}

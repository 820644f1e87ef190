//! Sends the prepares of an attempt that touches several ranges.
//!
//! ```text
//! Prepare ──> voted: the participant sends its vote to the home
//!    ^  ├──> overloaded, wrong owner, lost ──> the same prepare again, to the current owner
//!    │  └──> refused: the participant informs the home, which refuses the attempt
//!    └──────────┘
//! ```
//! A prepare is idempotent, so it may be sent again whenever the last one was not
//! answered.

use std::collections::BTreeMap;

use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{DeletingAttempt, PrepareRequest, PreparedAdditions, Refused, decision};
use meridian_rpc::owner::Owner;
use meridian_rpc::v1::Addition;
use meridian_rpc::write_set;
use meridian_types::{Attempt, Epoch, NodeName, StreamId};
use std::time::Duration;
use tokio::time::Instant;

use super::Prepared;
use super::attempts::Deadlines;
use super::verdict::VoteRefusal;
use crate::plan::RangePart;
use crate::processor::Processor;
use crate::retry::remaining_ms;
use crate::trace::VoteCall;

/// The owners of the ranges besides the home.
pub(super) type Voters = BTreeMap<StreamId, Owner>;

impl Processor {
    /// Finds the owners of all other ranges. Nothing is sent before all of them are known.
    pub(super) async fn find_voters(&self, prepared: &Prepared, deadlines: Deadlines) -> KvResult<Voters> {
        if prepared.plan.is_single_range(prepared.home) {
            return Ok(Voters::new());
        }
        let others = prepared.plan.others(prepared.home);
        let find = others.map(|(stream, _)| async move {
            let mut backoff = self.retry.backoff();
            let owner = self
                .find_owner(stream, &mut backoff, deadlines.last_attempt)
                .await?;
            Ok((stream, owner))
        });
        find.collect::<FuturesUnordered<_>>().try_collect().await
    }

    /// Asks all other ranges to vote. Returns only if one refuses.
    pub(super) async fn prepare_all(
        &self,
        prepared: &Prepared,
        attempt: Attempt,
        home_node: &NodeName,
        voters: Voters,
        deadlines: Deadlines,
    ) -> VoteRefusal {
        let votes = voters.into_iter().filter_map(|(stream, owner)| {
            let part = prepared.plan.part(stream)?;
            let request = move || prepare_request(prepared, attempt, stream, part, home_node);
            Some(self.prepare(stream, request, owner, deadlines, prepared))
        });
        let mut votes: FuturesUnordered<_> = votes.collect();
        while let Some(vote) = votes.next().await {
            if let Err(refusal) = vote {
                return refusal;
            }
        }
        std::future::pending().await
    }

    /// Asks one range to vote, and follows it to a new owner.
    async fn prepare(
        &self,
        stream: StreamId,
        request: impl Fn() -> PrepareRequest,
        first: Owner,
        deadlines: Deadlines,
        prepared: &Prepared,
    ) -> Result<(), VoteRefusal> {
        let mut backoff = self.retry.backoff();
        let mut owner = first;
        loop {
            let request = PrepareRequest {
                timeout_ms: remaining_ms(deadlines.last_attempt),
                ..request()
            };
            let mut call = VoteCall {
                span: &prepared.span,
                node: &owner.node.0,
                stream: stream.0,
                asked: Instant::now(),
                trace: None,
            };
            let answer = self
                .adjudicators
                .prepare(&owner.node, request, deadlines.last_attempt)
                .await;
            if let Ok(Some(decision::Result::Voted(voted))) = &answer {
                call.trace.clone_from(&voted.trace);
            }
            drop(call);
            let (error, pause) = match answer {
                Ok(Some(decision::Result::Voted(_))) => return Ok(()),
                Ok(Some(decision::Result::Refused(refused))) => {
                    self.learn_owner(stream, &owner, &refused);
                    prepared.note_refusal(&refused);
                    let pause = Duration::from_millis(refused.retry_delay_ms);
                    let message = refused.message.clone();
                    if let Some(refusal) = VoteRefusal::from_participant(refused, &prepared.options) {
                        return Err(refusal);
                    }
                    (message, pause)
                }
                Ok(_) => {
                    let error = KvError::internal("an adjudicator sent an unexpected answer");
                    return Err(VoteRefusal::temporary(error, Duration::ZERO));
                }
                Err(error) => {
                    self.owners.forget(stream, owner.epoch);
                    (error.what().to_owned(), Duration::ZERO)
                }
            };
            let unavailable = || {
                let error = KvError::unavailable(format!("stream {stream} did not vote in time ({error})"));
                VoteRefusal::temporary(error, Duration::ZERO)
            };
            if !backoff.pause(pause, deadlines.last_attempt).await {
                return Err(unavailable());
            }
            let found = self
                .find_owner(stream, &mut backoff, deadlines.last_attempt)
                .await;
            owner = found.map_err(|_| unavailable())?;
        }
    }

    /// Records the owner that a refusal names.
    pub(crate) fn learn_owner(&self, stream: StreamId, asked: &Owner, refused: &Refused) {
        match refused.reason() {
            Reason::WrongEpoch => {
                self.owners.forget(stream, asked.epoch);
                if !refused.owner.is_empty() {
                    self.owners.learn(stream, &refused.owner, Epoch(refused.epoch));
                }
            }
            // Another node may be the owner by now.
            Reason::NotReady => self.owners.forget(stream, asked.epoch),
            _ => {}
        }
    }
}

fn prepare_request(
    prepared: &Prepared,
    attempt: Attempt,
    stream: StreamId,
    part: &RangePart,
    home_node: &NodeName,
) -> PrepareRequest {
    let mut name = Some(attempt.into());
    let deleting = (!part.deleted.is_empty()).then(|| DeletingAttempt {
        attempt: name.take(),
        ranges: part.deleted.clone(),
    });
    PrepareRequest {
        id: 0,
        attempt: name,
        deleting,
        start: prepared.start.0,
        blind: prepared.is_blind,
        stream: stream.0,
        keys: part.written(&prepared.written),
        reads: part.reads(&prepared.reads),
        home_node: home_node.0.clone(),
        timeout_ms: 0,
        trace: prepared.span.is_on(),
        locker: prepared.options.locker(),
        has_waited: prepared.has_waited,
        ignores_locks: prepared.options.ignores_locks(),
        earlier: prepared.options.earlier(&part.checked_keys(), prepared.start),
        adding: prepared.plan.has_additions.then(|| additions(prepared, part)),
    }
}

/// R26: the additions in one range, with the values that the transaction has computed.
fn additions(prepared: &Prepared, part: &RangePart) -> PreparedAdditions {
    let additions = prepared.options.additions_in(part);
    let set = (!additions.is_empty()).then(|| write_set::decode(prepared.write_set.clone()));
    let writes = set.and_then(Result::ok).unwrap_or_default().writes;
    let value = |addition: &Addition| {
        let at = writes
            .binary_search_by(|write| write.key.cmp(&addition.key))
            .ok()?;
        writes[at].value.clone()
    };
    PreparedAdditions {
        // The participant refuses an addition without a value.
        values: additions.iter().map_while(value).collect(),
        additions,
        reads: part.addition_reads.clone(),
    }
}

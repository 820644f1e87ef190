//! Calls that a stream's owner makes to other nodes while it goes on deciding. The task receives
//! each result as an event; the calls end with the owner.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use meridian_protocol::adjudication::HandedOver;
use meridian_rpc::committed::RecordStatus;
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::internal::{AttemptQuery, OutcomeAnswer, RaiseFloorRequest, ReadyRequest, ReadyResponse};
use meridian_rpc::timeout::answer_within;
use meridian_types::{
    Attempt, ClusterVersion, Epoch, Lsn, NodeName, Position, RangeMap, StreamId, Timestamp,
};
use tokio::time::Instant;

use crate::context::Context;
use crate::handover_parts;

/// How long a question about an outcome may take: the home's stream may need a takeover first.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(2);
/// How long raising a floor may take: the other stream may need a takeover first.
const RAISE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many candidates of the next streams get the state of a sealed one.
const HEIRS: usize = 3;
/// How long that may take. The keys have no owner meanwhile.
const HEIR_TIMEOUT: Duration = Duration::from_secs(2);
/// Recent writes of up to this size delay the locks less than another round trip would.
const FEW_WRITES_BYTES: usize = 64 << 10;

/// The calls of one owner that are under way.
pub(super) type PendingCalls = FuturesUnordered<BoxFuture<'static, CallResult>>;

/// A call that ended.
pub(super) enum CallResult {
    /// Whether this region's journal node knows the record that decides an attempt to be committed.
    RecordChecked {
        attempt: Attempt,
        commit: Timestamp,
        at: Position,
        is_committed: bool,
    },
    /// The outcome of an attempt according to its home; `None` without an answer.
    Outcome {
        attempt: Attempt,
        answer: Option<OutcomeAnswer>,
    },
    /// Another stream has raised its floor (R19); `None` without an answer.
    FloorRaised {
        stream: StreamId,
        answer: Option<RaisedFloor>,
    },
    /// Whether the preferred owner can serve the stream; `None` without an answer.
    PreferredOwner {
        node: NodeName,
        answer: Option<ReadyResponse>,
    },
}

/// The floor of another stream.
pub(super) struct RaisedFloor {
    pub(super) floor: Timestamp,
    pub(super) lsn: Lsn,
    /// How long the call took.
    pub(super) took: Duration,
}

/// Waits until this region's journal node knows the record at `at` to be committed, but no longer
/// than `max_wait`.
pub(super) async fn check_record(
    ctx: Arc<Context>,
    attempt: Attempt,
    commit: Timestamp,
    at: Position,
    max_wait: Duration,
) -> CallResult {
    let known = ctx.committed.wait(attempt.home, at.epoch, at.lsn);
    let known = tokio::time::timeout(max_wait, known).await;
    ctx.env.reached("adjudicator: outcome known").await;
    CallResult::RecordChecked {
        attempt,
        commit,
        at,
        is_committed: known == Ok(RecordStatus::Committed),
    }
}

/// Asks the current owner of an attempt's home for the outcome.
pub(super) async fn ask_outcome(ctx: Arc<Context>, attempt: Attempt, start: Timestamp) -> CallResult {
    let mut answer = outcome(&ctx, attempt, start).await;
    // Homes are asked so rarely that the known owner is often a former one.
    if answer
        .as_ref()
        .is_none_or(|answer| answer.outcome() == Outcome::NotOwner)
    {
        answer = outcome(&ctx, attempt, start).await;
    }
    CallResult::Outcome { attempt, answer }
}

async fn outcome(ctx: &Context, attempt: Attempt, start: Timestamp) -> Option<OutcomeAnswer> {
    let owner = ctx.owners.owner(attempt.home).await.ok()?;
    let query = AttemptQuery {
        attempt: Some(attempt.into()),
        start: start.0,
        // The attempt may be about to commit.
        give_up: false,
        any_attempt: false,
    };
    let mut client = AdjudicatorClient::new(ctx.env.network.transport(&owner.node));
    let Some(answer) = answer_within(OUTCOME_TIMEOUT, &owner.node, client.attempt_outcome(query)).await
    else {
        ctx.owners.forget(attempt.home, owner.epoch);
        return None;
    };
    if answer.outcome() == Outcome::NotOwner {
        ctx.owners.forget(attempt.home, owner.epoch);
        ctx.owners.learn(attempt.home, &answer.owner, Epoch(answer.epoch));
    }
    Some(answer)
}

/// Asks the owner of another stream to raise its floor (R19).
pub(super) async fn raise_floor(ctx: Arc<Context>, stream: StreamId, floor: Timestamp) -> CallResult {
    let answer = raised(&ctx, stream, floor).await;
    CallResult::FloorRaised { stream, answer }
}

async fn raised(ctx: &Context, stream: StreamId, floor: Timestamp) -> Option<RaisedFloor> {
    let owner = ctx.owners.owner(stream).await.ok()?;
    let request = RaiseFloorRequest {
        stream: stream.0,
        floor: floor.0,
    };
    let mut client = AdjudicatorClient::new(ctx.env.network.transport(&owner.node));
    let began = Instant::now();
    let Some(answer) = answer_within(RAISE_TIMEOUT, &owner.node, client.raise_floor(request)).await else {
        ctx.owners.forget(stream, owner.epoch);
        return None;
    };
    if answer.not_owner {
        ctx.owners.forget(stream, owner.epoch);
        ctx.owners.learn(stream, &answer.owner, Epoch(answer.epoch));
        return None;
    }
    Some(RaisedFloor {
        floor: Timestamp(answer.floor),
        lsn: Lsn(answer.lsn),
        took: began.elapsed(),
    })
}

/// Asks the preferred owner whether it can serve the stream.
pub(super) fn ask_ready(
    ctx: &Context,
    stream: StreamId,
    node: NodeName,
) -> impl Future<Output = CallResult> + use<> {
    let mut client = AdjudicatorClient::new(ctx.env.network.transport(&node));
    let timeout = if ctx.is_slow() {
        ctx.config.release_timeout()
    } else {
        ctx.config.suspect_after() / 2
    };
    async move {
        let call = client.ready(ReadyRequest { stream: stream.0 });
        let answer = answer_within(timeout, &node, call).await;
        CallResult::PreferredOwner { node, answer }
    }
}

/// Sends the state of an owner that has written its last record to its successor, which then takes
/// over. Returns whether the successor has accepted.
pub(super) fn hand_over(
    ctx: &Context,
    to: NodeName,
    state: Arc<HandedOver>,
    timeout: Duration,
) -> impl Future<Output = bool> + Send + use<> {
    let mut client = AdjudicatorClient::new(ctx.env.network.transport(&to));
    async move {
        let (stream, parts) = (state.stream, handover_parts::to_parts(&state));
        let call = client.hand_over(futures::stream::iter(parts));
        let answer = tokio::time::timeout(timeout, call).await;
        match answer {
            Ok(Ok(answer)) if answer.get_ref().accepted => return true,
            Ok(Ok(_)) => tracing::info!(%stream, %to, "the successor cannot take the stream"),
            Ok(Err(status)) => tracing::info!(%stream, %to, %status, "the successor did not take the stream"),
            Err(_) => tracing::info!(%stream, %to, "the successor did not answer"),
        }
        false
    }
}

/// Sends the state of a sealed stream to the likely owners of the streams that follow it. Returns
/// when the likeliest one of each that can be reached has it.
pub(super) async fn pass_on(ctx: &Arc<Context>, sealed: Arc<HandedOver>) {
    ctx.inheritance.keep(sealed.clone());
    let map = ctx.map.borrow().clone();
    let pending = map.pending_of(sealed.stream);
    let Some(pending) = pending.filter(|_| map.cluster_version >= ClusterVersion::INHERITED_STATE) else {
        return;
    };
    let mut lists = Vec::from_iter(pending.targets.iter().map(|target| &target.candidates));
    lists.dedup();
    let calls = lists
        .into_iter()
        .map(|candidates| pass_to_first(ctx, &map, candidates, &sealed));
    futures::future::join_all(calls).await;
}

async fn pass_to_first(
    ctx: &Arc<Context>,
    map: &RangeMap,
    candidates: &[NodeName],
    sealed: &Arc<HandedOver>,
) {
    let send = |node: &NodeName| {
        let call = || tokio::spawn(send_to_heir(ctx.clone(), node.clone(), sealed.clone()));
        (*node != ctx.env.node).then(call)
    };
    let heirs = candidates.iter().filter(|node| !map.is_drained(node));
    let calls: Vec<_> = heirs.take(HEIRS).map(send).collect();
    for call in calls.into_iter().map_while(|call| call) {
        if call.await.unwrap_or(false) {
            return;
        }
    }
}

/// Sends the state. If its recent writes may be too many to arrive in time, the locks go ahead of
/// them. Returns whether the heir has the locks.
async fn send_to_heir(ctx: Arc<Context>, heir: NodeName, sealed: Arc<HandedOver>) -> bool {
    let sizes = sealed
        .recent
        .iter()
        .map(|write| size_of_val(write) + write.key.0.len());
    if sizes.sum::<usize>() <= FEW_WRITES_BYTES {
        return hand_over(&ctx, heir, sealed, HEIR_TIMEOUT).await;
    }
    let began = Instant::now();
    let locks = HandedOver {
        stream: sealed.stream,
        // Without the writes, the heir cannot check transactions that began before it opened.
        window_low: Timestamp::MAX,
        locks: sealed.locks.clone(),
        grace: sealed.grace,
        is_sealed: true,
        ..HandedOver::default()
    };
    let has_locks = hand_over(&ctx, heir.clone(), Arc::new(locks), HEIR_TIMEOUT).await;
    if has_locks {
        hand_over(&ctx, heir, sealed, HEIR_TIMEOUT.saturating_sub(began.elapsed())).await;
    }
    has_locks
}

//! Maintains streams that no client uses. Only an owner can rebuild a journal node whose disk was
//! replaced, or write the bars of former streams to the stream's log, so such a stream needs an
//! owner now and then.
//!
//! ```text
//! every few seconds: does a journal node lack a stream, or the map wait for one? ── Locate ──> its owner, or a candidate, which takes over
//! ```
//! While nothing is missing, each journal node gets one small question per round. Rebuilding does
//! not wait for the next client: by then another disk may have failed, and entries could be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::Backoff;
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::{LocateRequest, StateRequest, StateResponse};
use meridian_types::StreamId;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::journals::{self, GRACE};
use crate::registry::Registry;
use crate::takeover::reaches;

/// Between two rounds.
const PAUSE: Duration = Duration::from_secs(5);
/// Between two questions until a majority of the journal nodes has answered once.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// The second candidate takes care of a stream only if the first has not done so for this many
/// rounds, and so on.
const ROUNDS_PER_CANDIDATE: usize = 2;
/// How long an owner may take to answer: it may need a takeover first.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until shutdown.
pub(crate) async fn run(ctx: Arc<Context>, registry: Arc<Registry>) {
    let work = async {
        check_logs(&ctx, &registry).await;
        maintain(&ctx).await;
    };
    tokio::select! {
        biased;
        () = ctx.shutdown.cancelled() => {}
        () = work => {}
    }
}

/// Checks once whether any log is ahead of the clock. The node reports that it is ready only after
/// that, so a ready node can serve.
async fn check_logs(ctx: &Context, registry: &Registry) {
    loop {
        let streams = ctx.streams().into_iter().map(|stream| stream.0).collect();
        let answers = ask(ctx, streams, ctx.quorum()).await;
        let answers: Vec<StateResponse> = answers.into_iter().flatten().collect();
        if answers.len() < ctx.quorum() {
            sleep(FIRST_PAUSE).await;
            continue;
        }
        for (stream, handle) in registry.streams() {
            let states = answers.iter().flat_map(|answer| &answer.streams);
            let reaches = reaches(states.filter(|state| state.stream == stream.0));
            handle.ahead.note(reaches);
        }
        registry.note_logs();
        return;
    }
}

/// Finds the streams that need an owner, round after round.
async fn maintain(ctx: &Context) {
    let mut rng = ctx.env.rng();
    let mut pauses = Backoff::half_jitter(PAUSE, PAUSE);
    let mut complete = LastComplete::default();
    // For how many rounds each stream has needed an owner.
    let mut lacking: BTreeMap<StreamId, usize> = BTreeMap::new();
    loop {
        sleep(pauses.next(&mut rng)).await;
        let mut wanted = complete.lacking(ctx).await;
        wanted.extend(ctx.map.borrow().unsettled());
        lacking = wanted
            .into_iter()
            .map(|stream| (stream, lacking.get(&stream).map_or(0, |rounds| rounds + 1)))
            .collect();
        for (stream, rounds) in &lacking {
            if ctx
                .rank(*stream)
                .is_some_and(|rank| rank * ROUNDS_PER_CANDIDATE <= *rounds)
            {
                locate(ctx, *stream).await;
            }
        }
    }
}

/// Makes sure that the stream has an owner, and that the owner contacts all journal nodes.
async fn locate(ctx: &Context, stream: StreamId) {
    let Ok(owner) = ctx.owners.owner(stream).await else {
        return;
    };
    let mut client = AdjudicatorClient::new(ctx.env.network.transport(&owner.node));
    // Not passive: an owner renews its lease before it answers, and so finds out which journal node
    // lacks entries.
    let call = client.locate(LocateRequest {
        stream: stream.0,
        passive: false,
    });
    let is_owned =
        matches!(timeout(LOCATE_TIMEOUT, call).await, Ok(Ok(answer)) if !answer.get_ref().owner.is_empty());
    if !is_owned {
        ctx.owners.forget(stream, owner.epoch);
    }
}

/// The journal nodes' disks and the version of the range map when all journal nodes last had every
/// stream.
#[derive(Default)]
struct LastComplete {
    seen: Option<(Vec<Vec<u8>>, u64)>,
}

impl LastComplete {
    /// The streams that a journal node with a replaced disk lacks. Empty while any journal node
    /// does not answer: a disk can be rebuilt only with the help of all others.
    async fn lacking(&mut self, ctx: &Context) -> BTreeSet<StreamId> {
        let version = ctx.map.borrow().version;
        let answers = ask(ctx, vec![StreamId::META.0], ctx.journals.len()).await;
        let Some(disks) = disks(answers) else {
            return BTreeSet::new();
        };
        let now = Some((disks, version));
        if self.seen == now {
            return BTreeSet::new();
        }
        let streams = ctx.streams().into_iter().map(|stream| stream.0).collect();
        let answers = ask(ctx, streams, ctx.journals.len()).await;
        if answers.iter().any(Option::is_none) {
            return BTreeSet::new();
        }
        let states = answers.iter().flatten().flat_map(|answer| &answer.streams);
        let lacking: BTreeSet<StreamId> = states
            .filter(|state| state.rejoining)
            .map(|state| StreamId(state.stream))
            .collect();
        if lacking.is_empty() {
            self.seen = now;
        }
        lacking
    }
}

/// Whether all journal nodes answer, and none is being rebuilt.
pub(crate) async fn has_all_replicas(ctx: &Context) -> bool {
    let streams = ctx.streams().into_iter().map(|stream| stream.0).collect();
    let answers = ask(ctx, streams, ctx.journals.len()).await;
    answers
        .iter()
        .all(|answer| answer.as_ref().is_some_and(|answer| !answer.rejoining))
}

/// The disk ids of all journal nodes; `None` if one did not answer.
fn disks(answers: Vec<Option<StateResponse>>) -> Option<Vec<Vec<u8>>> {
    answers
        .into_iter()
        .map(|answer| Some(answer?.disk_id.to_vec()))
        .collect()
}

/// The states of the streams at the journal nodes. Waits for `enough` answers.
async fn ask(ctx: &Context, streams: Vec<u64>, enough: usize) -> Vec<Option<StateResponse>> {
    let calls = (0..ctx.journals.len()).map(|replica| {
        let request = StateRequest {
            streams: streams.clone(),
            sources: Vec::new(),
        };
        journals::ask_state(ctx, replica, request)
    });
    let answers = journals::gather(calls.collect(), |_| true, enough, GRACE).await;
    for (journal, answer) in ctx.journals.iter().zip(&answers) {
        if let Some(answer) = answer {
            ctx.outdated.note(journal, answer);
        }
    }
    answers
}

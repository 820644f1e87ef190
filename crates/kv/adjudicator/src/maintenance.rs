//! Maintains streams that no client uses. Only an owner can rebuild a journal node whose disk was
//! replaced, move the stream to another journal group, or write the bars of former streams to the
//! stream's log. So such a stream needs an owner now and then.
//!
//! ```text
//! every few seconds: does a journal node lack a stream, or the map wait for one? ── Locate ──> its owner, or a candidate, which takes over
//! ```
//! While nothing is missing, each journal node gets one small question per round. Rebuilding does
//! not wait for the next client: by then another disk may have failed, and entries could be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_protocol::quorum::majority;
use meridian_rpc::Backoff;
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::{LocateRequest, StateRequest, StateResponse};
use meridian_rpc::timeout::answer_within;
use meridian_types::{NodeName, StreamId};
use tokio::time::sleep;

use crate::context::Context;
use crate::journals;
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
    ctx.shutdown.run_until_cancelled(work).await;
}

/// Checks once whether any log is ahead of the clock. The node reports that it is ready only after
/// that, so a ready node can serve.
async fn check_logs(ctx: &Context, registry: &Registry) {
    loop {
        let enough = majority(ctx.voters(StreamId::META).current().len());
        let answers = ask(ctx, ctx.streams(), enough).await;
        if answers.len() < enough {
            sleep(FIRST_PAUSE).await;
            continue;
        }
        for (stream, handle) in registry.streams() {
            let states = answers.values().flat_map(|answer| &answer.streams);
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
        ctx.env.network.activity().sleep(pauses.next(&mut rng)).await;
        let mut wanted = complete.lacking(ctx).await;
        wanted.extend(ctx.map.borrow().unsettled());
        wanted.extend(ctx.map.borrow().journal.moves.keys());
        if !wanted.is_empty() {
            ctx.env.network.activity().note();
        }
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
    if stream == StreamId::META {
        // The map lists no candidates for it, so this node takes it over or names its owner.
        let owner = locate_at(ctx, &ctx.env.node, stream).await;
        if let Some(owner) = owner.filter(|owner| *owner != ctx.env.node) {
            locate_at(ctx, &owner, stream).await;
        }
    } else if let Ok(owner) = ctx.owners.owner(stream).await
        && locate_at(ctx, &owner.node, stream).await.is_none()
    {
        ctx.owners.forget(stream, owner.epoch);
    }
}

/// The owner that a node names.
async fn locate_at(ctx: &Context, node: &NodeName, stream: StreamId) -> Option<NodeName> {
    let mut client = AdjudicatorClient::new(ctx.env.network.transport(node));
    // Not passive: an owner renews its lease before it answers, and so finds out which journal node
    // lacks entries.
    let call = client.locate(LocateRequest {
        stream: stream.0,
        passive: false,
    });
    let owner = answer_within(LOCATE_TIMEOUT, node, call).await?.owner;
    (!owner.is_empty()).then_some(NodeName(owner))
}

/// The answers of journal nodes, by their numbers.
type Answers = BTreeMap<usize, StateResponse>;

/// The disks of the journal nodes that answered, and the version of the range map, when there was
/// last nothing to rebuild.
#[derive(Default)]
struct LastComplete {
    seen: Option<(BTreeMap<usize, Bytes>, u64)>,
}

impl LastComplete {
    /// The streams that a replica lacks, and that an owner could send to it now.
    async fn lacking(&mut self, ctx: &Context) -> BTreeSet<StreamId> {
        let map = ctx.map.borrow().clone();
        let answers = ask(ctx, [StreamId::META].into(), usize::MAX).await;
        let mut lacking = BTreeSet::new();
        if !map.journal.groups.is_empty() && is_one_behind(&answers) {
            lacking.insert(StreamId::META);
        }
        if self.seen == Some((disks(&answers), map.version)) {
            return lacking;
        }
        let answers = ask(ctx, ctx.streams(), usize::MAX).await;
        for (replica, stream) in rejoining(ctx, &answers) {
            // A voter can be rebuilt only with the help of all others.
            let voters = ctx.voters(stream);
            if !voters.contains(replica) || voters.all().all(|voter| answers.contains_key(&voter)) {
                lacking.insert(stream);
            }
        }
        if lacking.is_empty() {
            self.seen = Some((disks(&answers), map.version));
        }
        lacking
    }
}

/// Whether a node knows less of the one stream in the answers to be committed than another. A node
/// that has joined gets the meta stream only while that has an owner.
fn is_one_behind(answers: &Answers) -> bool {
    let states = answers.values().filter_map(|answer| answer.streams.first());
    let committed = states.map(|state| state.committed_lsn);
    committed.clone().min() < committed.max()
}

/// The replicas that wait to be rebuilt, each with its stream. A replaced disk never gets the
/// streams of other groups.
fn rejoining(ctx: &Context, answers: &Answers) -> Vec<(usize, StreamId)> {
    let mut rejoining = Vec::new();
    for (replica, answer) in answers {
        let states = answer.streams.iter().filter(|state| state.rejoining);
        rejoining.extend(states.map(|state| (*replica, StreamId(state.stream))));
    }
    rejoining.retain(|(replica, stream)| ctx.replicas(*stream).contains(replica));
    rejoining
}

/// Whether the voters of all streams answer, and no replica is being rebuilt.
pub(crate) async fn has_all_replicas(ctx: &Context) -> bool {
    let answers = ask(ctx, ctx.streams(), usize::MAX).await;
    let has_voters = |stream: StreamId| ctx.voters(stream).all().all(|voter| answers.contains_key(&voter));
    ctx.streams().into_iter().all(has_voters) && rejoining(ctx, &answers).is_empty()
}

fn disks(answers: &Answers) -> BTreeMap<usize, Bytes> {
    let disks = answers.iter();
    disks
        .map(|(replica, answer)| (*replica, answer.disk_id.clone()))
        .collect()
}

/// The states of the streams at all journal nodes. Waits for `enough` answers.
async fn ask(ctx: &Context, streams: BTreeSet<StreamId>, enough: usize) -> Answers {
    let journals = ctx.journals.present(&ctx.map.borrow());
    let request = StateRequest {
        streams: streams.into_iter().map(|stream| stream.0).collect(),
        ..StateRequest::default()
    };
    let mut calls = Vec::new();
    for replica in &journals {
        calls.push(journals::ask_state(ctx, *replica, request.clone()));
    }
    let answers = journals::gather(calls, enough).await;
    let answers = journals.into_iter().zip(answers);
    let answers: Answers = answers
        .filter_map(|(replica, answer)| Some((replica, answer?)))
        .collect();
    for (replica, answer) in &answers {
        ctx.outdated.note(&ctx.journals.name(*replica), answer);
    }
    answers
}

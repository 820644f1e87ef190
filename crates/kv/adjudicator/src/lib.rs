//! The adjudicators decide which transactions commit, by optimistic concurrency control: one
//! decision loop per key range.
//!
//! ```text
//! query processor ──DecideBatch──> connection ──> stream task: decide ──records──> links ──> journal nodes
//!        ^────────DecisionBatch──── when a quorum persisted the record <──────────acks──────────┘
//! stream task ──votes and decisions (exchange)──> stream tasks of other ranges, here or in other processes
//! ```
//! The pure modules of `meridian_protocol` make every decision. This crate moves records, waits and
//! retries; `stream` is the place to start reading.
//!
//! Invariant: an adjudicator does not depend on storage nodes, and keeps nothing on disk.
#![forbid(unsafe_code)]

mod balancer;
pub mod config;
mod connection;
mod context;
pub mod error;
mod exchange;
mod handover_parts;
mod inheritance;
mod journal_nodes;
mod journals;
mod link;
mod lock_messages;
mod log_ahead;
mod maintenance;
mod map_change;
mod meta;
mod meter;
mod metrics;
mod outdated;
mod peer_message;
mod records;
mod registry;
mod request;
mod request_trace;
mod round_trips;
mod service;
mod stream;
mod takeover;
mod timeout_check;
mod young_ranges;

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_rpc::carry;
use meridian_rpc::committed::CommittedWatch;
use meridian_rpc::meta::Logged;
use meridian_rpc::owner::Owners;
use meridian_rpc::{Env, ServiceFailure, Started};
use meridian_types::{Members, NodeName, RangeMap};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use config::{Balance, Config, Lead};
pub use error::ConfigError;
pub use service::ROLE;

use context::Context;
use exchange::Exchange;
use journal_nodes::JournalNodes;
use outdated::Outdated;
use registry::Registry;
use service::AdjudicatorService;

/// Ranges that one process moves to other owners at a time: each of them pauses for some round
/// trips.
const MAX_CONCURRENT_MOVES: usize = 2;

impl From<ConfigError> for ServiceFailure {
    fn from(error: ConfigError) -> Self {
        Self {
            role: ROLE,
            what: error.to_string(),
        }
    }
}

/// The nodes that the configuration names.
#[derive(Debug, Default)]
pub struct ConfiguredNodes {
    /// The journal nodes that the cluster was created with, the nearest first. The map names all
    /// others.
    pub journals: Vec<NodeName>,
    /// The members, which count until the map has any.
    pub members: Members,
}

/// Starts an adjudicator: a candidate for every stream of the range map. `committed` follows what
/// the nearest journal nodes know to be committed.
///
/// After `shutdown` it stops deciding, hands its ranges over with a `Released` record (within
/// [`Config::release_timeout_ms`]) and ends.
///
/// The map may be from elsewhere than the journal. The adjudicator takes over no range, and changes
/// no map, until `logged` reaches it.
pub fn start(
    config: Config,
    env: Env,
    map: watch::Receiver<Arc<RangeMap>>,
    logged: watch::Receiver<Logged>,
    nodes: ConfiguredNodes,
    committed: CommittedWatch,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Started, ServiceFailure>> {
    Box::pin(async move {
        config.check()?;
        let ConfiguredNodes { journals, members } = nodes;
        if journals.is_empty() {
            return Err(ConfigError::NoJournals.into());
        }
        let registry = Arc::new(Registry::default());
        let ctx = Arc::new(Context {
            owners: Owners::new(env.network.clone(), map.clone()),
            committed,
            metrics: Arc::default(),
            exchange: Exchange::new(env.clone(), registry.clone()),
            outdated: Outdated::default(),
            inheritance: inheritance::Inheritance::default(),
            round_trips: round_trips::RoundTrips::default(),
            young_ranges: Default::default(),
            moves: Arc::new(Semaphore::new(MAX_CONCURRENT_MOVES)),
            // A refusal that waits is an open request. Most of each connection stays free for
            // others.
            parked: Arc::new(Semaphore::new(config.connection_requests / 2)),
            config,
            env,
            map,
            logged,
            journals: JournalNodes::new(journals),
            has_several_regions: false.into(),
            started: Instant::now(),
            shutdown,
        });
        let service = Arc::new(AdjudicatorService {
            ctx: ctx.clone(),
            registry: registry.clone(),
        });
        let stopped = tokio::spawn(supervise(ctx, registry, members));
        Ok(Started { service, stopped })
    })
}

/// Runs the links, and a task for each stream of the range map and for the meta stream, until
/// shutdown.
async fn supervise(
    ctx: Arc<Context>,
    registry: Arc<Registry>,
    configured: Members,
) -> Result<(), ServiceFailure> {
    // The links end last: the streams need them to hand their ranges over.
    let stop = CancellationToken::new();
    let mut links = JoinSet::new();
    let mut journal_links = link::Links::new(ctx.clone(), registry.clone(), stop.clone());
    journal_links.update(&mut links);
    links.spawn(timeout_check::check(ctx.clone(), stop.clone()));
    let mut streams = JoinSet::new();
    streams.spawn(meta::open_if_unknown(ctx.clone(), registry.clone()));
    streams.spawn(maintenance::run(ctx.clone(), registry.clone()));
    streams.spawn(balancer::run(ctx.clone(), registry.clone()));
    let mut map = ctx.map.clone();
    let mut failed = None;
    while failed.is_none() {
        let known = map.borrow_and_update().clone();
        ctx.note_members(known.members.stored().unwrap_or(&configured));
        for stream in ctx.streams() {
            if let Some(task) = stream::task(&ctx, &registry, stream) {
                streams.spawn(carry::carried(task));
            }
        }
        for node in known.adjudicators() {
            if let Some(link) = ctx.exchange.link(node, &stop) {
                links.spawn(carry::carried(link));
            }
        }
        journal_links.update(&mut links);
        tokio::select! {
            biased;
            () = ctx.shutdown.cancelled() => break,
            Some(ended) = streams.join_next() => failed = failure_of(ended, "the task of a stream"),
            Some(ended) = links.join_next() => failed = failure_of(ended, "the link to a journal node or another adjudicator"),
            Ok(()) = map.changed() => {}
            () = journal_links.are_more_needed() => {}
        }
    }
    if failed.is_none() {
        while let Some(ended) = streams.join_next().await {
            failed = failed.or(failure_of(ended, "the task of a stream"));
        }
    }
    stop.cancel();
    while links.join_next().await.is_some() {}
    failed.map_or(Ok(()), Err)
}

/// A task that ended with a panic. The tasks of streams and links end by themselves only after
/// shutdown.
fn failure_of(ended: Result<(), tokio::task::JoinError>, which: &str) -> Option<ServiceFailure> {
    ended.err().map(|error| ServiceFailure {
        role: ROLE,
        what: format!("{which} failed: {error}"),
    })
}

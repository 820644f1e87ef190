//! The balancer moves, splits and merges ranges to follow their load.
//!
//! ```text
//! every adjudicator:  commit requests ──> meter: counts and samples, per interval
//! the first by name:  Load of all ──> policy: at most one change ──> owner of the meta stream
//! ```
//! | module | purpose |
//! |---|---|
//! | `policy` | remembers the rounds, and confirms a change |
//! | `rules` | proposes changes for one round |
//! | `sample` | the recent requests of a range |
//! | `writers`, `halving` | choose keys for a region, or for a second owner |
//! | `stretches` | turns sampled keys into spans |
//!
//! It acts only while all adjudicators and journal nodes answer and no adjudicator is slow, so it
//! needs no election, and adds nothing to a failure. A change names the version of the map for
//! which it was chosen, so a late request never overrules an operator's pin.

mod halving;
mod policy;
mod rules;
mod sample;
mod stretches;
#[cfg(test)]
mod tests;
mod writers;

use std::sync::Arc;

use futures::future::join_all;
use meridian_rpc::internal::meta_client::MetaClient;
use meridian_rpc::internal::{
    BalancerChange, ChangeRequest, DivideRange, LoadRequest, MoveRange, balancer_change, change_request,
    divide_range,
};
use meridian_rpc::meta::set_to_wire;
use meridian_rpc::timeout::answer_within;
use meridian_rpc::v1::BalancerNote;
use meridian_types::{Destination, NodeName, RangeMap, Rebalance};
use tokio::time::sleep;

use crate::context::Context;
use crate::maintenance;
use crate::registry::Registry;
use policy::{ClusterLoad, Policy, Proposal};

/// Runs until shutdown.
pub(crate) async fn run(ctx: Arc<Context>, registry: Arc<Registry>) {
    let work = futures::future::join(measure(&ctx, &registry), balance(&ctx));
    ctx.shutdown.run_until_cancelled(work).await;
}

async fn measure(ctx: &Context, registry: &Registry) {
    loop {
        ctx.env
            .network
            .activity()
            .sleep(ctx.config.balance.interval())
            .await;
        for (_, stream) in registry.streams() {
            stream.meter.end_interval();
        }
    }
}

async fn balance(ctx: &Context) {
    let config = ctx.config.balance;
    let mut policy = Policy::new(config);
    let mut may_rest = false;
    loop {
        match may_rest {
            true => ctx.env.network.activity().sleep(config.interval()).await,
            false => sleep(config.interval()).await,
        }
        let map = ctx.map.borrow().clone();
        // Pins to regions take effect in any case.
        let load = match config.enabled || !map.balance.regions.is_empty() {
            true => collect(ctx, &map).await,
            false => None,
        };
        may_rest = load.as_ref().is_none_or(|load| policy::may_rest(&map, load));
        let Some(load) = load else {
            policy.interrupt();
            continue;
        };
        if let Some(proposal) = policy.round(&map, &load) {
            may_rest = false;
            if maintenance::has_all_replicas(ctx).await {
                request(ctx, &map, proposal).await;
            }
        }
    }
}

/// The load of the cluster, if this node is the balancer and may act now.
async fn collect(ctx: &Context, map: &RangeMap) -> Option<ClusterLoad> {
    let nodes = map.adjudicators();
    if nodes.first() != Some(&&ctx.env.node) || !map.drained.is_empty() || !map.reshaping.pending.is_empty() {
        return None;
    }
    if nodes.iter().any(|node| ctx.env.network.links().is_slow(node)) {
        return None;
    }
    let ask = |node: NodeName| async move {
        let mut client = MetaClient::new(ctx.env.network.transport(&node))
            .max_decoding_message_size(meridian_types::limits::MAX_MESSAGE_BYTES);
        let answer = answer_within(ctx.config.call_timeout(), &node, client.load(LoadRequest {})).await?;
        Some((node, answer))
    };
    let asked: Vec<_> = nodes.into_iter().cloned().map(ask).collect();
    join_all(asked).await.into_iter().collect()
}

async fn request(ctx: &Context, map: &RangeMap, Proposal { change, reason }: Proposal) {
    let change = BalancerChange {
        note: Some(BalancerNote {
            at: ctx.now().earliest.0,
            reason: reason.clone(),
        }),
        change: Some(match change {
            Rebalance::Move(range, to) => balancer_change::Change::Move(MoveRange {
                range: range.0,
                node: to.0,
            }),
            Rebalance::Split(key) => balancer_change::Change::Split(key.0),
            Rebalance::Divide(range, keys, to) => balancer_change::Change::Divide(DivideRange {
                range: range.0,
                keys: set_to_wire(&keys),
                destination: Some(match to {
                    Destination::Node(node) => divide_range::Destination::Node(node.0),
                    Destination::Range(range) => divide_range::Destination::Joins(range.0),
                }),
            }),
            Rebalance::Merge(key) => balancer_change::Change::Merge(key.0),
        }),
    };
    let request = ChangeRequest {
        known_version: map.version,
        change: Some(change_request::Change::Balance(change)),
    };
    match meridian_rpc::map_change::request(&ctx.env.network, map, request).await {
        Some(Ok(())) => tracing::info!(reason, "the balancer changed a range"),
        outcome => tracing::info!(reason, ?outcome, "a change of the balancer was not confirmed"),
    }
}

//! The key ranges in the status of a cluster. Every adjudicator reports all of them.

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::proto::{NodeStatus, OwnedRangeStatus};
use meridian_rpc::figure;

use crate::status::services;

/// The stream of the range map, which holds no keys.
pub const META: u64 = 0;

/// The regions that are drained, as their routers report.
pub fn drained(nodes: &[NodeStatus]) -> BTreeSet<&str> {
    let drained =
        services(nodes).filter(|(_, service)| service.figures.get(figure::REGION_DRAINED) == Some(&1));
    drained.map(|(node, _)| node.region.as_str()).collect()
}

/// Changes the end of a key near the start of a range, if that has only some stripes there (R42).
pub fn in_stripe(key: &[u8], range: &OwnedRangeStatus, nodes: &[NodeStatus]) -> Vec<u8> {
    let name = format!("{}{}", figure::STRIPE_OF, range.stream);
    let byte = services(nodes).find_map(|(_, service)| u8::try_from(*service.figures.get(&name)?).ok());
    key.iter().copied().chain(byte).collect()
}

/// The status of a range as one adjudicator reports it.
pub struct View<'a> {
    /// The adjudicator.
    pub node: &'a NodeStatus,
    /// What it reports.
    pub range: &'a OwnedRangeStatus,
}

/// All ranges, each as reported by the adjudicator that knows most about it.
pub fn all(nodes: &[NodeStatus]) -> impl Iterator<Item = &OwnedRangeStatus> {
    best_views(nodes).into_iter().map(|view| view.range)
}

/// The ranges that have an owner, each with the region of its owner.
pub fn owned(nodes: &[NodeStatus]) -> impl Iterator<Item = (&str, &OwnedRangeStatus)> {
    let owned = best_views(nodes)
        .into_iter()
        .filter(|view| view.range.role == "owner");
    owned.map(|view| (view.node.region.as_str(), view.range))
}

/// For each range the view of the adjudicator that knows most about it, in the order of the ranges.
pub fn best_views(nodes: &[NodeStatus]) -> Vec<View<'_>> {
    let rank = |node: &NodeStatus, range: &OwnedRangeStatus| {
        let role = ["owner", "recovering"]
            .iter()
            .position(|role| *role == range.role);
        let preference = range.candidates.iter().rev().position(|name| *name == node.node);
        // An owner that was replaced without noticing it yet has a lower epoch.
        (role.map_or(0, |index| 2 - index), range.epoch, preference)
    };
    let all =
        || services(nodes).flat_map(|(node, service)| service.ranges.iter().map(move |range| (node, range)));
    // Retired streams stay retired. An adjudicator that reports otherwise has an old range map.
    let retired: BTreeSet<u64> = all()
        .filter(|(_, range)| range.retired)
        .map(|(_, range)| range.stream)
        .collect();
    let mut best: BTreeMap<(u64, u64), View<'_>> = BTreeMap::new();
    for (node, range) in all() {
        if !retired.contains(&range.stream) {
            let known = best.get(&(range.range, range.stream));
            if known.is_none_or(|known| rank(known.node, known.range) < rank(node, range)) {
                best.insert((range.range, range.stream), View { node, range });
            }
        }
    }
    best.into_values().collect()
}

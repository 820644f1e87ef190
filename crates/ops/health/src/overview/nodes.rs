//! The nodes and regions of the overview, and how healthy they are.

use std::collections::BTreeMap;

use meridian_client::proto::NodeStatus;
use meridian_rpc::figure;
use serde_json::{Value, json};

use super::{known, millis};
use crate::doctor::{self, journal, links};
use crate::ranges;
use crate::status::{figure, roles};

/// What is wrong with each node, in the order of the nodes.
fn troubles(nodes: &[NodeStatus]) -> Vec<Vec<String>> {
    let (lacking, behind) = (journal::lacking(nodes), journal::behind(nodes));
    let slow_links = links::slow_links(nodes);
    let of = |node: &NodeStatus| {
        if !node.unreachable.is_empty() {
            return vec![node.unreachable.clone()];
        }
        // The router of a drained region is not ready on purpose.
        let services = node.services.iter();
        let unready = services
            .filter(|service| service.state != "ready" && figure(service, figure::REGION_DRAINED) == 0);
        let unready = unready.map(|service| format!("{}: {}", service.role, service.state));
        let name = node.node.as_str();
        let mut lags = node
            .services
            .iter()
            .flat_map(|service| doctor::storage_lags(nodes, service));
        let mut replicas = node.services.iter().flat_map(|service| &service.replicas);
        let others = [
            (links::is_slow(node), "it answers much later than the other nodes"),
            (!node.clock_healthy, "its clock is not synchronised"),
            (doctor::is_disk_full(node), "its disk is full"),
            (doctor::lack_of_space(node).is_some(), "its disk is nearly full"),
            (lacking.contains_key(name), "its journal is being rebuilt"),
            (behind.contains_key(name), "its journal is far behind"),
            (lags.next().is_some(), "its storage is far behind the journal"),
            (
                replicas.any(|replica| replica.failed),
                "one of its replicas has failed",
            ),
        ];
        let others = others.into_iter().filter(|(is_so, _)| *is_so);
        let slow_links = slow_links.iter().filter(|ends| ends.contains(&name));
        let slow_links = slow_links.map(|[one, other]| format!("the link between {one} and {other} is slow"));
        let relayed = links::relayed(node).map(|(peer, _)| peer);
        let cut_off = relayed.chain(links::lost(nodes, node));
        unready
            .chain(cut_off.map(|peer| format!("its link to {peer} has failed")))
            .chain(others.map(|(_, what)| what.to_owned()))
            .chain(slow_links)
            .collect()
    };
    nodes.iter().map(of).collect()
}

fn health(is_down: bool, has_troubles: bool) -> &'static str {
    match (is_down, has_troubles) {
        (true, _) => "down",
        (false, true) => "degraded",
        (false, false) => "healthy",
    }
}

pub(super) fn nodes(nodes: &[NodeStatus]) -> Value {
    let shown = |(node, troubles): (&NodeStatus, Vec<String>)| {
        let (answers, has_disk) = (node.unreachable.is_empty(), node.disk_bytes > 0);
        json!({
            "name": node.node,
            "region": node.region,
            "address": node.address,
            "roles": roles(node),
            "member_state": known(&node.member_state),
            "health": health(!answers, !troubles.is_empty()),
            "reasons": troubles,
            "version": known(&node.version),
            "uptime_s": answers.then_some(node.uptime_s),
            "disk_bytes": has_disk.then_some(node.disk_bytes),
            "disk_free_bytes": has_disk.then_some(node.disk_free_bytes),
            "clock_bound_ms": answers.then_some(millis(node.clock_bound)),
            "clock_source": known(&node.clock_source),
            "round_trip_ms": (node.round_trip_ns > 0).then_some(millis(node.round_trip_ns)),
        })
    };
    nodes.iter().zip(troubles(nodes)).map(shown).collect()
}

pub(super) fn regions(nodes: &[NodeStatus]) -> Value {
    let mut regions: BTreeMap<&str, (Vec<&NodeStatus>, bool)> = BTreeMap::new();
    for (node, troubles) in nodes.iter().zip(troubles(nodes)) {
        let (members, has_troubles) = regions.entry(&node.region).or_default();
        members.push(node);
        *has_troubles |= !troubles.is_empty();
    }
    let drained = ranges::drained(nodes);
    let shown = regions.into_iter().map(|(name, (members, has_troubles))| {
        let is_down = members.iter().all(|node| !node.unreachable.is_empty());
        let is_witness = members.iter().all(|node| roles(node) == ["journal"]);
        let names: Vec<&String> = members.iter().map(|node| &node.node).collect();
        json!({
            "name": name,
            "health": health(is_down, has_troubles),
            "nodes": names,
            "is_witness": is_witness,
            "is_drained": drained.contains(name),
        })
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{cluster, node, service_of};

    #[test]
    fn a_failed_link_degrades_its_caller() {
        for figure in ["link_lost:journal-a2", "link_relayed:journal-a2,journal-a3"] {
            let mut nodes = cluster("journal-a1 journal-a2 journal-a3");
            node(&mut nodes, "journal-a2").uptime_s = 60;
            let figures = &mut service_of(&mut nodes, "journal-a1").figures;
            figures.insert(figure.to_owned(), 1);
            assert_eq!(troubles(&nodes)[0], ["its link to journal-a2 has failed"]);
        }
    }
}

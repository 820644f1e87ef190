//! Findings about the links between nodes, from what each node's failure detector reports.

use std::collections::BTreeSet;

use meridian_client::proto::NodeStatus;
use meridian_rpc::figure;

use super::{Findings, Severity};
use crate::status::answering;

/// The others may not have probed a node yet that has run for less.
const PROBED_AFTER_S: u64 = 2;

/// What follows the prefix in the names of the node's figures.
fn reported<'a>(node: &'a NodeStatus, prefix: &str) -> BTreeSet<&'a str> {
    let figures = node.services.iter().flat_map(|service| service.figures.keys());
    figures.filter_map(|figure| figure.strip_prefix(prefix)).collect()
}

/// The peers that the node calls through a relay, each with that relay.
pub(crate) fn relayed(node: &NodeStatus) -> impl Iterator<Item = (&str, &str)> {
    reported(node, figure::LINK_RELAYED)
        .into_iter()
        .filter_map(|link| link.split_once(','))
}

/// The peers that the node cannot call at all. One that does not answer the router either has a
/// finding of its own.
pub(crate) fn lost<'a>(nodes: &[NodeStatus], node: &'a NodeStatus) -> Vec<&'a str> {
    let runs =
        |name: &&str| answering(nodes).any(|peer| peer.node == *name && peer.uptime_s >= PROBED_AFTER_S);
    reported(node, figure::LINK_LOST)
        .into_iter()
        .filter(runs)
        .collect()
}

/// Whether the node has found that it is an outlier.
pub(crate) fn is_slow(node: &NodeStatus) -> bool {
    !reported(node, figure::NODE_SLOW).is_empty()
}

/// The slow links between nodes that are not slow themselves, each once.
pub(crate) fn slow_links(nodes: &[NodeStatus]) -> BTreeSet<[&str; 2]> {
    let mut links = BTreeSet::new();
    for node in answering(nodes) {
        let name = node.node.as_str();
        links.extend(
            reported(node, figure::LINK_SLOW)
                .into_iter()
                .map(|peer| [name.min(peer), name.max(peer)]),
        );
    }
    for slow in answering(nodes).filter(|node| is_slow(node)) {
        links.retain(|ends| !ends.contains(&slow.node.as_str()));
    }
    links
}

fn examine_latencies(found: &mut Findings, nodes: &[NodeStatus]) {
    for node in answering(nodes).filter(|node| is_slow(node)) {
        found.add(
            Severity::Warning,
            "node-slow",
            format!(
                "{} answers much later than the other nodes, so they take its work",
                node.node
            ),
            "check its network, processor time and swapping; work returns when it has been prompt for 20 s",
        );
    }
    for [one, other] in slow_links(nodes) {
        found.add(
            Severity::Warning,
            "link-slow",
            format!("the link between {one} and {other} is much slower than their other links"),
            "check the network between the two for congestion and lost packets",
        );
    }
}

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    examine_latencies(found, nodes);
    for node in answering(nodes) {
        let lost = lost(nodes, node);
        if !lost.is_empty() {
            found.add(
                Severity::Problem,
                "link-lost",
                format!(
                    "{} cannot call {}, not even through another node",
                    node.node,
                    lost.join(", ")
                ),
                "these nodes run: check the firewalls, routes and addresses between them, in this direction",
            );
        }
        for (peer, relay) in relayed(node) {
            found.add(
                Severity::Warning,
                "link-relayed",
                format!("the link from {} to {peer} has failed, so its calls go through {relay}", node.node),
                "check the firewalls and routes between the two; calls return to the link when it has worked for 20 s",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{cluster, node, service_of};

    #[test]
    fn a_link_is_named_only_if_its_other_end_runs() {
        let mut nodes = cluster("journal-a1 journal-a2 journal-a3 query-a1");
        for figure in [
            "link_lost:journal-a1",
            "link_lost:journal-a2",
            "link_lost:journal-a3",
        ] {
            service_of(&mut nodes, "query-a1")
                .figures
                .insert(figure.to_owned(), 1);
        }
        node(&mut nodes, "journal-a1").uptime_s = 60;
        node(&mut nodes, "journal-a2").unreachable = "refused".to_owned();
        let mut found = Findings(Vec::new());
        examine(&mut found, &nodes);
        let found = Vec::from_iter(found.0.iter().map(|finding| finding.what.as_str()));
        assert_eq!(
            found,
            ["query-a1 cannot call journal-a1, not even through another node"]
        );
    }

    #[test]
    fn a_slow_link_is_named_once_and_not_beside_its_slow_node() {
        let mut nodes = cluster("journal-a1 journal-a2 journal-a3");
        for (node, figure) in [
            ("journal-a1", "link_slow:journal-a2"),
            ("journal-a2", "link_slow:journal-a1"),
            ("journal-a2", "link_slow:journal-a3"),
            ("journal-a3", "node_slow"),
        ] {
            service_of(&mut nodes, node).figures.insert(figure.to_owned(), 1);
        }
        let mut found = Findings(Vec::new());
        examine(&mut found, &nodes);
        assert_eq!(
            Vec::from_iter(found.0.iter().map(|finding| finding.what.as_str())),
            [
                "journal-a3 answers much later than the other nodes, so they take its work",
                "the link between journal-a1 and journal-a2 is much slower than their other links",
            ]
        );
    }
}

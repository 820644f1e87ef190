//! The round-trip times (RTTs) between regions, from what nodes have measured anyway.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_client::proto::NodeStatus;

use crate::status::{answering, services};

/// The source of a measured round trip. The most recent measurement comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The router, when it asked for this status.
    Router,
    /// An adjudicator, at its last commit.
    Owner,
    /// An adjudicator, perhaps when it started.
    Standby,
}

/// The round trip between each two regions, whose names are in ascending order. Of equally recent
/// measurements the shortest counts: the others have waited for something besides the network.
/// A pair is left out if one region does not answer, or neither has measured.
pub fn between_regions(nodes: &[NodeStatus]) -> BTreeMap<(&str, &str), Duration> {
    let mut measured = Vec::new();
    for node in answering(nodes).filter(|node| !node.asked_from.is_empty()) {
        measured.push((&node.asked_from, &node.region, Source::Router, node.round_trip_ns));
    }
    for (node, service) in services(nodes) {
        let source = match service.ranges.iter().any(|range| range.role == "owner") {
            true => Source::Owner,
            false => Source::Standby,
        };
        for journal in answering(nodes) {
            if let Some(nanos) = service.round_trips_ns.get(&journal.node) {
                measured.push((&node.region, &journal.region, source, *nanos));
            }
        }
    }
    measured.sort_by_key(|(_, _, source, nanos)| (*source, *nanos));
    let mut best = BTreeMap::new();
    for (from, to, _, nanos) in measured {
        if from != to {
            let pair = (from.min(to).as_str(), from.max(to).as_str());
            best.entry(pair).or_insert(Duration::from_nanos(nanos));
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{REGIONS, cluster, kill, node, service_of};

    #[test]
    fn the_router_measures_its_own_links_and_adjudicators_the_others() {
        let mut nodes = cluster(REGIONS);
        for (name, nanos) in [
            ("query-a1", 1),
            ("query-b1", 65),
            ("router-b1", 61),
            ("journal-w1", 20),
        ] {
            let node = node(&mut nodes, name);
            (node.asked_from, node.round_trip_ns) = ("a".to_owned(), nanos);
        }
        let earlier = [("journal-a1", 30), ("journal-b1", 1), ("journal-w1", 50)];
        service_of(&mut nodes, "adjudicator-b1").round_trips_ns =
            earlier.map(|(name, nanos)| (name.to_owned(), nanos)).into();
        let shown = |nodes: &[NodeStatus]| -> Vec<String> {
            let all = between_regions(nodes).into_iter();
            all.map(|((from, to), took)| format!("{from}-{to} {took:?}"))
                .collect()
        };
        assert_eq!(shown(&nodes), ["a-b 61ns", "a-w 20ns", "b-w 50ns"]);
        kill(&mut nodes, "-w");
        assert_eq!(shown(&nodes), ["a-b 61ns"]);
    }
}

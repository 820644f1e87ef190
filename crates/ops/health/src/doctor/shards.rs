//! Finds replicas that fail, and keys with too few replicas once the cluster places shards.

use std::collections::BTreeSet;

use meridian_client::proto::{NodeStatus, ReplicaStatus};
use meridian_rpc::figure;
use meridian_types::NumberedKey;

use super::{Findings, Severity};
use crate::status::services;

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    let wanted = services(nodes).filter_map(|(_, service)| service.figures.get(figure::REPLICAS_WANTED));
    let wanted = wanted.min().map_or(0, |wanted| *wanted as usize);
    let replicas = services(nodes)
        .flat_map(|(node, service)| service.replicas.iter().map(move |replica| (&node.node, replica)));
    let replicas: Vec<(&String, &ReplicaStatus)> = replicas.collect();
    for (node, replica) in replicas.iter().filter(|(_, replica)| replica.failed) {
        found.add(
            Severity::Warning,
            "journal-not-trimmed",
            format!("replica {} of {node} keeps the journal nodes from trimming their logs: {}", replica.id, replica.state),
            "remove the cause; the node tries again by itself. Unless the placement is off, a replica that keeps failing is replaced if its shard has another one",
        );
    }
    // The number changes only where a replica begins or ends.
    let bounds = replicas
        .iter()
        .flat_map(|(_, replica)| [&replica.start[..], &replica.end[..]]);
    let bounds: BTreeSet<&[u8]> = bounds.chain([&[][..]]).collect();
    let ready_nodes = |key: &[u8]| {
        let holds = |replica: &ReplicaStatus| {
            replica.start[..] <= *key && (replica.end.is_empty() || *key < replica.end[..])
        };
        let ready = replicas
            .iter()
            .filter(|(_, replica)| replica.ready && holds(replica));
        ready.map(|(node, _)| node).collect::<BTreeSet<_>>().len()
    };
    let counts = bounds.into_iter().map(|key| (ready_nodes(key), key));
    let short: Vec<(usize, &[u8])> = counts.filter(|(count, _)| *count < wanted).collect();
    let Some((fewest, key)) = short.iter().min() else {
        return;
    };
    let which = match key.is_empty() {
        true => "the first".to_owned(),
        false => format!("the one from {}", NumberedKey(key)),
    };
    let (severity, advice) = match *fewest {
        0 => (
            Severity::Problem,
            "start the storage nodes that are missing: a shard without a ready replica cannot be read or copied, and the \
             journal is not trimmed. If all of its disks are lost, start these nodes with their names and addresses on empty \
             directories: they rebuild it if the journal was never trimmed. Otherwise restore the archive into a new cluster",
        ),
        _ => (
            Severity::Warning,
            "start the storage nodes that are missing. The others copy the shards of a dead node by themselves, if its region has enough nodes with free space",
        ),
    };
    found.add(
        severity,
        "under-replicated",
        format!(
            "{} of the shards lack replicas: {which} has {fewest} of {wanted} ready",
            short.len()
        ),
        advice,
    );
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::ServiceStatus;

    use super::*;

    /// Each node with the bounds of its replicas.
    fn findings(nodes: &[(&str, &[(&'static str, &'static str)])]) -> Vec<(Severity, String)> {
        let replica = |(start, end): &(&'static str, &'static str)| ReplicaStatus {
            start: (*start).into(),
            end: (*end).into(),
            ready: true,
            ..ReplicaStatus::default()
        };
        let nodes = nodes.iter().map(|(name, replicas)| NodeStatus {
            node: (*name).to_owned(),
            services: vec![ServiceStatus {
                figures: [("replicas_wanted".to_owned(), 2)].into(),
                replicas: replicas.iter().map(replica).collect(),
                ..ServiceStatus::default()
            }],
            ..NodeStatus::default()
        });
        let mut found = Findings(Vec::new());
        examine(&mut found, &nodes.collect::<Vec<_>>());
        found
            .0
            .into_iter()
            .map(|finding| (finding.severity, finding.what))
            .collect()
    }

    #[test]
    fn a_failed_copy_is_reported_although_no_replica_is_missing() {
        let failed = ReplicaStatus {
            failed: true,
            state: "no room".to_owned(),
            ..ReplicaStatus::default()
        };
        let node = NodeStatus {
            services: vec![ServiceStatus {
                replicas: vec![failed],
                ..ServiceStatus::default()
            }],
            ..NodeStatus::default()
        };
        let mut found = Findings(Vec::new());
        examine(&mut found, &[node]);
        assert_eq!((found.0.len(), found.0[0].kind), (1, "journal-not-trimmed"));
        assert!(found.0[0].what.ends_with("no room"));
    }

    #[test]
    fn replicas_on_one_node_count_once_and_keys_without_any_are_a_problem() {
        let halves = &[("", "m"), ("m", "")][..];
        assert_eq!(findings(&[("a", halves), ("b", &[("", "")])]), []);
        let what = "1 of the shards lack replicas: the one from m has 1 of 2 ready".to_owned();
        assert_eq!(
            findings(&[("a", &[("", ""), ("m", "")]), ("b", &halves[..1])]),
            [(Severity::Warning, what)]
        );
        assert_eq!(findings(&[("a", &halves[1..])])[0].0, Severity::Problem);
    }
}

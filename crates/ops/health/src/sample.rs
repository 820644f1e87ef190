//! The status of healthy clusters, for tests to damage.

use meridian_client::proto::{
    AppliedStatus, NodeStatus, OwnedRangeStatus, ReplicaStatus, ServiceStatus, StreamStatus,
};

/// The committed lsn of the only range.
pub(crate) const LSN: u64 = 20_000;

pub(crate) fn replica(start: &'static str, end: &'static str) -> ReplicaStatus {
    ReplicaStatus {
        start: start.into(),
        end: end.into(),
        state: "ready".to_owned(),
        ready: true,
        member_state: "active".to_owned(),
        ..ReplicaStatus::default()
    }
}

/// A node for each name, such as `storage-a1`: its role, its region's letter and a number. The
/// first adjudicator owns all keys, and every storage node holds them.
pub(crate) fn cluster(names: &str) -> Vec<NodeStatus> {
    let with_role = |role: &str| -> Vec<String> {
        let named = names.split(' ').filter(|name| name.starts_with(role));
        named.map(str::to_owned).collect()
    };
    let (voters, candidates) = (with_role("journal"), with_role("adjudicator"));
    let node = |name: &str| {
        let (role, place) = name.split_once('-').unwrap();
        NodeStatus {
            node: name.to_owned(),
            region: place[..1].to_owned(),
            roles: vec![role.to_owned()],
            member_state: "active".to_owned(),
            voters: voters.clone(),
            cluster_version: 8,
            supported_version: 8,
            clock_healthy: true,
            services: vec![service(role, name, &candidates)],
            ..NodeStatus::default()
        }
    };
    names.split(' ').map(node).collect()
}

fn service(role: &str, node: &str, candidates: &[String]) -> ServiceStatus {
    let mut service = ServiceStatus {
        role: role.to_owned(),
        state: "ready".to_owned(),
        ..ServiceStatus::default()
    };
    match role {
        "journal" => service.streams.push(StreamStatus {
            stream: 1,
            last_lsn: LSN,
            committed_lsn: LSN,
            ..StreamStatus::default()
        }),
        "adjudicator" => service.ranges.push(OwnedRangeStatus {
            range: 1,
            stream: 1,
            role: if candidates[0] == node { "owner" } else { "standby" }.to_owned(),
            candidates: candidates.to_vec(),
            ..OwnedRangeStatus::default()
        }),
        "storage" => {
            service.figures.insert("replicas_ready".to_owned(), 1);
            service.replicas.push(replica("", ""));
            service.applied.push(AppliedStatus {
                stream: 1,
                applied_lsn: LSN,
                closed: 0,
            });
        }
        _ => {}
    }
    service
}

/// The nodes of two regions and a witness.
pub(crate) const REGIONS: &str = "journal-a1 adjudicator-a1 storage-a1 query-a1 router-a1 \
                                  journal-b1 adjudicator-b1 storage-b1 query-b1 router-b1 journal-w1";

pub(crate) fn node<'a>(nodes: &'a mut [NodeStatus], name: &str) -> &'a mut NodeStatus {
    nodes.iter_mut().find(|node| node.node == name).unwrap()
}

/// The only service of a node.
pub(crate) fn service_of<'a>(nodes: &'a mut [NodeStatus], name: &str) -> &'a mut ServiceStatus {
    &mut node(nodes, name).services[0]
}

/// Leaves only what a router knows of the nodes with this part in their names.
pub(crate) fn kill(nodes: &mut [NodeStatus], part: &str) {
    for node in nodes.iter_mut().filter(|node| node.node.contains(part)) {
        let known = std::mem::take(node);
        *node = NodeStatus {
            node: known.node,
            region: known.region,
            roles: known.roles,
            member_state: known.member_state,
            journal_groups: known.journal_groups,
            unreachable: "connection refused".to_owned(),
            ..NodeStatus::default()
        };
    }
}

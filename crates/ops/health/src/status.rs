//! Looks things up in the status of all nodes.

use meridian_client::proto::{NodeStatus, ServiceStatus};

/// The nodes that answered.
pub(crate) fn answering(nodes: &[NodeStatus]) -> impl Iterator<Item = &NodeStatus> {
    nodes.iter().filter(|node| node.unreachable.is_empty())
}

/// Every service with its node.
pub fn services(nodes: &[NodeStatus]) -> impl Iterator<Item = (&NodeStatus, &ServiceStatus)> {
    nodes
        .iter()
        .flat_map(|node| node.services.iter().map(move |service| (node, service)))
}

/// The roles of a node. Older routers do not report them: then those of its services.
pub(crate) fn roles(node: &NodeStatus) -> Vec<&str> {
    match node.roles.is_empty() {
        true => node
            .services
            .iter()
            .map(|service| service.role.as_str())
            .collect(),
        false => node.roles.iter().map(String::as_str).collect(),
    }
}

/// The highest committed lsn of a stream that any journal node reports.
pub fn committed(nodes: &[NodeStatus], stream: u64) -> u64 {
    let streams = services(nodes).flat_map(|(_, service)| &service.streams);
    streams
        .filter(|status| status.stream == stream)
        .map(|status| status.committed_lsn)
        .max()
        .unwrap_or_default()
}

/// A figure of a service; 0 if it reports none of this name.
pub(crate) fn figure(service: &ServiceStatus, name: &str) -> u64 {
    service.figures.get(name).copied().unwrap_or_default()
}

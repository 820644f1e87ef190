//! The journal groups in the status of a cluster. It reports none before a journal node has joined:
//! every stream is then on all journal nodes.

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::proto::{JournalGroupStatus, NodeStatus};

use crate::status::{roles, services};

/// All groups, by their numbers.
pub fn groups(nodes: &[NodeStatus]) -> Vec<&JournalGroupStatus> {
    let all = nodes.iter().flat_map(|node| &node.journal_groups);
    let all: BTreeMap<u64, &JournalGroupStatus> = all.map(|group| (group.group, group)).collect();
    all.into_values().collect()
}

/// The voters of all streams while there are no groups.
pub(crate) fn founders(nodes: &[NodeStatus]) -> BTreeSet<&str> {
    let voters = nodes.iter().flat_map(|node| &node.voters);
    let mut names: BTreeSet<&str> = voters.map(String::as_str).collect();
    // Older programs do not report them, but owners also name those that do not answer.
    if names.is_empty() {
        let ranges = services(nodes).flat_map(|(_, service)| &service.ranges);
        names.extend(ranges.flat_map(|range| range.replicas.keys()).map(String::as_str));
        let journals = nodes.iter().filter(|node| roles(node).contains(&"journal"));
        names.extend(journals.map(|node| node.node.as_str()));
    }
    names
}

/// Whether a journal node is a voter of the stream. One that was keeps a log that no longer grows.
pub fn is_voter(nodes: &[NodeStatus], node: &NodeStatus, stream: u64) -> bool {
    let mut own = node.journal_groups.iter();
    own.any(|group| group.streams.contains(&stream))
        || nodes.iter().all(|node| node.journal_groups.is_empty())
}

//! The journal groups in the status of a cluster. It reports none before a journal node has joined:
//! every stream is then on all journal nodes.

use std::collections::BTreeMap;

use meridian_client::proto::{JournalGroupStatus, NodeStatus};

/// All groups, by their numbers.
pub fn groups(nodes: &[NodeStatus]) -> Vec<&JournalGroupStatus> {
    let all = nodes.iter().flat_map(|node| &node.journal_groups);
    let all: BTreeMap<u64, &JournalGroupStatus> = all.map(|group| (group.group, group)).collect();
    all.into_values().collect()
}

/// Whether a journal node is a voter of the stream. One that was keeps a log that no longer grows.
pub fn is_voter(nodes: &[NodeStatus], node: &NodeStatus, stream: u64) -> bool {
    let mut own = node.journal_groups.iter();
    own.any(|group| group.streams.contains(&stream))
        || nodes.iter().all(|node| node.journal_groups.is_empty())
}

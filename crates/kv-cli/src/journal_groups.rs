//! Prints the journal groups of a cluster, and the streams that move between them.

use std::io;

use meridian_client::proto::{JournalGroupStatus, NodeStatus, StreamStatus};
use meridian_health::journal_groups::groups;
use meridian_health::status::{committed, services};
use serde_json::{Value, json};

use crate::output::Printer;
use crate::text::grouped;

const GROUP_COLUMNS: [&str; 3] = ["group", "nodes", "streams"];
const MOVE_COLUMNS: [&str; 4] = ["stream", "from group", "to group", "entries to copy"];

/// Prints the groups and the moves, if there are any.
pub(crate) fn print(printer: &mut Printer, nodes: &[NodeStatus]) -> io::Result<()> {
    let row = |group: &JournalGroupStatus| {
        let streams: Vec<String> = group.streams.iter().map(u64::to_string).collect();
        vec![group.group.to_string(), group.nodes.join(" "), streams.join(" ")]
    };
    let groups: Vec<_> = groups(nodes).into_iter().map(row).collect();
    printer.section("journal groups", &GROUP_COLUMNS, &groups)?;
    printer.section("moving streams", &MOVE_COLUMNS, &move_rows(nodes))
}

fn move_rows(nodes: &[NodeStatus]) -> Vec<Vec<String>> {
    let (groups, mut rows) = (groups(nodes), Vec::new());
    for to in &groups {
        for stream in &to.arriving {
            let from = groups.iter().find(|from| from.streams.contains(stream));
            let held = to.nodes.iter().map(|node| replica(nodes, node, *stream));
            let least = held.map(|held| held.map_or(0, |held| held.last_lsn)).min();
            rows.push(vec![
                stream.to_string(),
                from.map(|from| from.group.to_string()).unwrap_or_default(),
                to.group.to_string(),
                grouped(committed(nodes, *stream).saturating_sub(least.unwrap_or_default())),
            ]);
        }
    }
    rows
}

fn replica<'a>(nodes: &'a [NodeStatus], name: &str, stream: u64) -> Option<&'a StreamStatus> {
    let own = services(nodes).filter(|(node, _)| node.node == name);
    own.flat_map(|(_, service)| &service.streams)
        .find(|held| held.stream == stream)
}

/// The groups of one node.
pub(crate) fn to_json(node: &NodeStatus) -> Value {
    let group = |group: &JournalGroupStatus| json!({"group": group.group, "nodes": group.nodes, "streams": group.streams, "arriving": group.arriving});
    node.journal_groups.iter().map(group).collect()
}

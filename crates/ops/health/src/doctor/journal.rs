//! Checks the journal: whether every stream has a quorum of its replicas, and one to spare.

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::proto::{JournalGroupStatus, NodeStatus, StreamStatus};
use meridian_rpc::figure;

use super::{Findings, Severity};
use crate::journal_groups::{groups, is_voter};
use crate::status::{committed, services};
use crate::text::grouped;

/// A replica that is this many entries behind does not help when another one fails.
const LAG: u64 = 1_000;

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    let ready: BTreeSet<&String> = services(nodes)
        .filter(|(_, service)| service.role == "journal" && service.state == "ready")
        .map(|(node, _)| &node.node)
        .collect();
    let groups = groups(nodes);
    if groups.is_empty() {
        // A node that does not answer does not report its services either. So the number of journal
        // nodes comes from the replicas that the owners report.
        let all = replicas(nodes).max(ready.len());
        if all == 0 {
            return;
        }
        majority(found, ready.len(), all, "journal nodes");
    }
    for group in groups.iter().filter(|group| !group.streams.is_empty()) {
        let answering = group.nodes.iter().filter(|node| ready.contains(node)).count();
        let what = format!(
            "nodes of journal group {} ({})",
            group.group,
            group.nodes.join(", ")
        );
        majority(found, answering, group.nodes.len(), &what);
    }
    growth(found, nodes, &groups);
    for (name, count) in lacking(nodes) {
        found.add(
            Severity::Warning,
            "replica-missing",
            format!("journal node {name} has no copy of some streams: {count}"),
            "it is being rebuilt: do not stop another journal node until this warning is gone",
        );
    }
    for (name, behind) in behind(nodes) {
        found.add(
            Severity::Warning,
            "replica-behind",
            format!("journal node {name} is {} log entries behind", grouped(behind)),
            "it is catching up; if that does not end, check its disk and the network",
        );
    }
    for (node, service) in services(nodes) {
        if service.role == "storage" && service.figures.get(figure::CHECKPOINT_FAILING) == Some(&1) {
            let name = &node.node;
            found.add(
                Severity::Warning,
                "journal-not-trimmed",
                format!("storage node {name} cannot write checkpoints, so the journal nodes cannot trim their logs"),
                "its log says why: free space (a checkpoint needs as much as the store), or replace the disk and restart the node",
            );
        }
    }
}

/// Judges a group of which so many nodes answer. One without a majority stops the others too, since
/// new owners ask every stream (R19).
fn majority(found: &mut Findings, ready: usize, all: usize, what: &str) {
    let (majority, answering) = (all / 2 + 1, format!("{ready} of {all} {what} answer"));
    if ready < majority {
        found.add(
            Severity::Problem,
            "no-quorum",
            format!("{answering}: nothing can be committed"),
            "start the missing ones; to replace a lost disk, run `meridian init --replace-lost-disk NODE`",
        );
    } else if ready == majority && all > 1 {
        found.add(
            Severity::Warning,
            "quorum-at-risk",
            format!("{answering}: if one more fails, nothing can be committed"),
            "start the missing one before you stop any other node",
        );
    }
}

/// Reports moves, and journal nodes that are too few to make the cluster safer yet.
fn growth(found: &mut Findings, nodes: &[NodeStatus], groups: &[&JournalGroupStatus]) {
    let moving: usize = groups.iter().map(|group| group.arriving.len()).sum();
    let journals = nodes
        .iter()
        .filter(|node| node.roles.iter().any(|role| role == "journal"));
    let regions: Vec<&String> = journals.map(|node| &node.region).collect();
    let lacks = match (regions.len(), BTreeSet::from_iter(&regions).len()) {
        (2, 1) => Some(("of two journal nodes", "let a third one join")),
        (_, 2) => Some((
            "of two regions",
            "let a journal node join in a third one, as a witness",
        )),
        _ => None,
    };
    if moving > 0 {
        found.add(
            Severity::Note,
            "streams-moving",
            format!("streams that are moving to another journal group: {moving}"),
            "`status` shows what is left to copy; a move waits for its owner and for all of its new nodes",
        );
    } else if let Some((what, advice)) = lacks.filter(|_| !groups.is_empty()) {
        found.add(
            Severity::Note,
            "third-vote-missing",
            format!("the loss of one {what} can stop all commits"),
            advice,
        );
    }
}

/// The largest number of replicas that any owner reports.
fn replicas(nodes: &[NodeStatus]) -> usize {
    let ranges = services(nodes).flat_map(|(_, service)| &service.ranges);
    ranges.map(|range| range.replicas.len()).max().unwrap_or_default()
}

/// For each journal node that is ready, how many of its non-empty streams it has no entry of. That
/// happens after its disk was replaced.
pub(crate) fn lacking(nodes: &[NodeStatus]) -> BTreeMap<&str, usize> {
    let journals = || services(nodes).filter(|(_, service)| service.role == "journal");
    let streams = journals().flat_map(|(_, service)| &service.streams);
    let written: BTreeSet<u64> = streams
        .filter(|status| status.committed_lsn > 0)
        .map(|status| status.stream)
        .collect();
    let ready = journals().filter(|(_, service)| service.state == "ready");
    let lacks = ready.map(|(node, service)| {
        let held: BTreeSet<u64> = service
            .streams
            .iter()
            .filter(|status| status.last_lsn > 0)
            .map(|status| status.stream)
            .collect();
        let missing = written
            .difference(&held)
            .filter(|stream| is_voter(nodes, node, **stream));
        (node.node.as_str(), missing.count())
    });
    lacks.filter(|(_, count)| *count > 0).collect()
}

/// For each journal node that is far behind in a stream, the number of entries that it lacks.
pub(crate) fn behind(nodes: &[NodeStatus]) -> BTreeMap<&str, u64> {
    let mut behind: BTreeMap<&str, u64> = BTreeMap::new();
    for (node, service) in services(nodes) {
        for StreamStatus { stream, last_lsn, .. } in &service.streams {
            let lacks = committed(nodes, *stream).saturating_sub(*last_lsn);
            if lacks > LAG && is_voter(nodes, node, *stream) {
                *behind.entry(&node.node).or_default() += lacks;
            }
        }
    }
    behind
}

//! Reports the nodes that hold commits which the cluster has lost (R40).

use std::collections::BTreeMap;

use meridian_client::proto::NodeStatus;
use meridian_rpc::figure;
use meridian_rpc::lost_commits::{FIGURE_PREFIX, advice};

use super::{Findings, Severity};
use crate::status::{figure, services};
use crate::text::grouped;

/// Replaced entries are worth a warning from this size, or from a twentieth of a smaller disk.
const LARGE_REPLACED_BYTES: u64 = 1 << 30;

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    let figures = services(nodes).flat_map(|(_, service)| &service.figures);
    let alarms = figures.filter_map(|(name, commits)| Some((name.strip_prefix(FIGURE_PREFIX)?, *commits)));
    for (node, commits) in BTreeMap::from_iter(alarms) {
        let what = format!(
            "{node} holds up to {} commits that the cluster has lost, because an older copy of another node's disk has voted",
            grouped(commits)
        );
        found.add(Severity::Problem, "commits-lost", what, &advice(node));
    }
    for (node, service) in services(nodes) {
        let name = &node.node;
        if service.state == DIVERGED {
            let what =
                format!("journal node {name} does not vote, because its log has diverged from the cluster's");
            found.add(Severity::Warning, "journal-diverged", what, &advice(name));
        }
        let replaced = figure(service, figure::REPLACED_BYTES);
        if replaced >= LARGE_REPLACED_BYTES || (node.disk_bytes > 0 && replaced > node.disk_bytes / 20) {
            let what = format!(
                "journal node {name} keeps {} MiB of entries that new owners have replaced",
                grouped(replaced >> 20)
            );
            let remedy = "move the files `journal/replaced-*` out of its data directory, also while it runs. You may \
                 delete them unless a journal node has run on an older copy of its disk";
            found.add(Severity::Warning, "replaced-entries", what, remedy);
        }
        if figure(service, figure::KEPT_CHECKPOINTS) > 0 {
            found.add(
                Severity::Warning,
                "checkpoint-kept",
                format!("storage node {name} had applied entries that the journal has lost, and has saved its data of that time"),
                "its files `*kept-*` may have the only copy: `kv-cli lost-commits export FILE` reads one. To end this \
                 warning, move them out of its data directory",
            );
        }
    }
}

/// The state of a journal service that is quarantined.
pub(super) const DIVERGED: &str = "diverged";

//! Findings about the nodes that serve SQL.

use meridian_client::proto::NodeStatus;
use meridian_rpc::figure::FAILING_S;

use super::{Findings, Severity};
use crate::status::services;

/// Shorter failures come with every restart and takeover.
const FAILING_SECONDS: u64 = 600;

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    for (node, service) in services(nodes).filter(|(_, service)| service.role == "sql") {
        for (figure, seconds) in &service.figures {
            if let Some(task) = figure.strip_suffix(FAILING_S)
                && *seconds > FAILING_SECONDS
            {
                let what = format!(
                    "the background task {task} of SQL node {} has failed for {} minutes",
                    node.node,
                    seconds / 60
                );
                found.add(
                    Severity::Warning,
                    "sql-task-fails",
                    what,
                    "solve the other problems; the node's log names the database and the error",
                );
            }
        }
    }
}

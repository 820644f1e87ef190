//! What `kv-cli verify` has found through the routers.

use meridian_client::proto::NodeStatus;
use meridian_rpc::figure;

use super::{Findings, Severity};
use crate::status::services;

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    for (node, service) in services(nodes).filter(|(_, service)| service.role == "verify") {
        if let Some(seconds) = service.figures.get(figure::LAST_VIOLATION_S) {
            let what = format!(
                "a verification through {} has found a violated invariant {} minutes ago",
                node.node,
                seconds / 60
            );
            found.add(
                Severity::Problem,
                "invariant-violated",
                what,
                "read the output of `kv-cli verify`, or run it again: it names the keys and the nodes",
            );
        }
    }
}

//! Reports the nodes on whose disks a write or sync does not return.

use meridian_client::proto::NodeStatus;
use meridian_rpc::disk_stall::FIGURE;

use super::{Findings, Severity};

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    for node in nodes {
        let stalls = node
            .services
            .iter()
            .filter_map(|service| service.figures.get(FIGURE));
        if let Some(seconds) = stalls.max() {
            found.add(
                Severity::Problem,
                "disk-stalled",
                format!("the disk of {} has stalled: a write has not returned for {seconds} s", node.node),
                "check its device and the kernel's log, and stop no other node; it catches up by itself when the \
                 disk answers again",
            );
        }
    }
}

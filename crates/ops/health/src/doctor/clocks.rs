//! Checks the clocks: whether their error bounds are known, narrow and correct.

use std::time::Duration;

use meridian_client::proto::NodeStatus;

use super::{Findings, Severity, answering, shown};

/// Commits, and reads of recent writes, wait for about the bound. A wider one than this is
/// noticeable.
const WIDE_BOUND: Duration = Duration::from_millis(20);

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    for node in answering(nodes) {
        let bound = Duration::from_nanos(node.clock_bound);
        if !node.clock_healthy {
            found.add(
                Severity::Problem,
                "clock-unhealthy",
                format!(
                    "the clock of {} is not synchronised (error bound {}{})",
                    node.node,
                    shown(bound),
                    source(node)
                ),
                "the node accepts no new transactions; check its time service (chronyc tracking, ntpq -p)",
            );
        } else if bound > WIDE_BOUND {
            found.add(
                Severity::Warning,
                "clock-bound-wide",
                format!("the clock of {} has a wide error bound: {}{}", node.node, shown(bound), source(node)),
                "every commit waits for about that long; use nearer time servers, or configure the bound that they guarantee",
            );
        }
        match node.clock_source.as_str() {
            // An unhealthy clock is reported above.
            "lost" if node.clock_healthy => found.add(
                Severity::Warning,
                "clock-lost",
                format!("the clock of {} is no longer synchronised (error bound {}, growing)", node.node, shown(bound)),
                "start its time service soon (systemctl status chronyd, chronyc tracking), or the node will accept no new transactions",
            ),
            "assumed" => found.add(
                Severity::Warning,
                "clock-assumed",
                format!("the error bound of the clock of {} is unknown; the node assumes {}", node.node, shown(bound)),
                "run chronyd or ClockBound there, or configure a bound that holds: clock = { source = \"fixed\", bound_us = ... }",
            ),
            _ => {}
        }
        if let Some(apart) = disagrees(node) {
            found.add(
                Severity::Problem,
                "clocks-disagree",
                format!("the clocks of {} and of the router differ by {} more than their error bounds allow", node.node, shown(apart)),
                "strong reads may miss recent commits, because one of the two bounds is wrong; correct the clock or widen the bound",
            );
        }
    }
}

/// The source of the bound. Nodes of older versions do not report it.
fn source(node: &NodeStatus) -> String {
    match node.clock_source.as_str() {
        "" => String::new(),
        source => format!(", source: {source}"),
    }
}

/// By how much the node's time lies outside the interval that the router's clock allows.
fn disagrees(node: &NodeStatus) -> Option<Duration> {
    if node.asked == 0 || node.clock_latest == 0 {
        return None;
    }
    let behind = node.asked.saturating_sub(node.clock_latest);
    let ahead = node.clock_earliest.saturating_sub(node.answered);
    let apart = behind.max(ahead);
    (apart > 0).then(|| Duration::from_nanos(apart))
}

//! Findings about replication slots and subscriptions, which SQL servers report to journal nodes.

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::proto::NodeStatus;
use meridian_rpc::figure;

use super::{Findings, Severity};
use crate::status::{figure, services};

/// The parts of `slot_hold_bytes` beyond which a slot is a warning, and a problem.
const WARNING_PERCENT: u64 = 50;
const PROBLEM_PERCENT: u64 = 90;
/// SQL nodes report every ten seconds, and a restart of all of them takes less than this.
const UNREPORTED_S: u64 = 300;

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    let lost = named(nodes, figure::SLOT_LOST);
    for slot in &lost {
        found.add(
            Severity::Problem,
            "slot-lost",
            format!("replication slot {slot} is lost: the journal no longer has its changes"),
            &format!(
                "run SELECT pg_drop_replication_slot('{slot}'); its consumer needs a new slot and a new \
                 copy of the tables"
            ),
        );
    }
    for (slot, (percent, node)) in holds(nodes) {
        let severity = match percent {
            _ if lost.contains(slot) => continue,
            PROBLEM_PERCENT.. => Severity::Problem,
            WARNING_PERCENT.. => Severity::Warning,
            _ => continue,
        };
        found.add(
            severity,
            "slot-hold",
            format!("replication slot {slot} holds {percent} % of slot_hold_bytes on {node}; beyond that limit it is lost"),
            &format!(
                "let its consumer catch up, run SELECT pg_drop_replication_slot('{slot}'), or raise \
                 slot_hold_bytes in [node.settings.journal] if the disk has room"
            ),
        );
    }
    for (node, service) in services(nodes) {
        let seconds = figure(service, figure::SLOTS_UNREPORTED_S);
        if seconds >= UNREPORTED_S {
            found.add(
                Severity::Warning,
                "slots-unreported",
                format!("journal node {} has heard nothing of the replication slots for {seconds} s, so its log grows", node.node),
                "start a node with the role sql; if the cluster has none, start or upgrade the other journal nodes",
            );
        }
    }
    for subscription in named(nodes, figure::SUBSCRIPTION_FAILS) {
        found.add(
            Severity::Problem,
            "subscription-fails",
            format!("subscription {subscription} fails, and its publisher keeps the WAL for it"),
            "last_error in pg_stat_subscription has the cause: repair that, or drop the subscription",
        );
    }
}

/// The names that follow this prefix in the figures of any node.
fn named<'a>(nodes: &'a [NodeStatus], prefix: &str) -> BTreeSet<&'a str> {
    let figures = services(nodes).flat_map(|(_, service)| service.figures.keys());
    figures.filter_map(|name| name.strip_prefix(prefix)).collect()
}

/// For each slot, the highest percentage of the limit that it holds, and on which node.
fn holds(nodes: &[NodeStatus]) -> BTreeMap<&str, (u64, &str)> {
    let mut highest = BTreeMap::new();
    for (node, service) in services(nodes) {
        let limit = figure(service, figure::SLOT_HOLD_BYTES).max(1);
        for (name, bytes) in &service.figures {
            if let Some(slot) = name.strip_prefix(figure::SLOT_HELD_BYTES_OF) {
                let hold = (bytes.saturating_mul(100) / limit, node.node.as_str());
                let known = highest.entry(slot).or_insert(hold);
                *known = hold.max(*known);
            }
        }
    }
    highest
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::ServiceStatus;

    use super::*;

    #[test]
    fn a_long_wait_for_a_report_is_a_warning() {
        for (seconds, count) in [(10, 0), (UNREPORTED_S, 1)] {
            let node = NodeStatus {
                services: vec![ServiceStatus {
                    figures: [("slots_unreported_s".to_owned(), seconds)].into(),
                    ..ServiceStatus::default()
                }],
                ..NodeStatus::default()
            };
            let mut found = Findings(Vec::new());
            examine(&mut found, &[node]);
            assert_eq!(found.0.len(), count);
        }
    }

    #[test]
    fn each_slot_and_subscription_in_trouble_is_named_once() {
        let node = |slow_bytes| {
            let figures = [
                ("slot_hold_bytes", 200),
                ("slot_held_bytes.fine", 90),
                ("slot_held_bytes.slow", slow_bytes),
                ("slot_held_bytes.stuck", 190),
                ("slot_held_bytes.gone", 200),
                ("slot_lost.gone", 1),
                ("subscription_fails.shop", 1),
            ];
            NodeStatus {
                services: vec![ServiceStatus {
                    figures: figures.map(|(name, value)| (name.to_owned(), value)).into(),
                    ..ServiceStatus::default()
                }],
                ..NodeStatus::default()
            }
        };
        let mut found = Findings(Vec::new());
        examine(&mut found, &[node(150), node(10)]);
        let expected = [
            (Severity::Problem, "gone is lost"),
            (Severity::Warning, "slow holds 75 %"),
            (Severity::Problem, "stuck holds 95 %"),
            (Severity::Problem, "shop fails"),
        ];
        assert_eq!(found.0.len(), expected.len());
        for (finding, (severity, what)) in found.0.iter().zip(expected) {
            assert!(
                finding.severity == severity && finding.what.contains(what),
                "{finding:?}"
            );
        }
    }
}

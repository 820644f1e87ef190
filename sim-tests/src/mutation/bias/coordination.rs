//! Biases for the rules of watches and leases.

use std::time::Duration;

use super::owners::clocks_apart;
use crate::plan::{Faults, Plan, Ranges};

pub(super) fn watching_ranges(plan: &mut Plan) {
    plan.ranges = Ranges::crossing(&plan.clients, plan.keys);
    plan.coordination.has_watches = true;
}

/// Commit timestamps lie further ahead than a transaction needs to reach a watch.
pub(super) fn watching_clocks(plan: &mut Plan) {
    clocks_apart(plan);
    plan.coordination.has_watches = true;
}

/// Leases are short, and the transaction of a paused leader is not refused for its age.
pub(super) fn leasing(plan: &mut Plan) {
    (plan.has_locks, plan.recent_bytes) = (true, 16 << 20);
    (plan.faults, plan.clocks_beyond_bound) = (Faults::default(), false);
    plan.latency = (Duration::ZERO, Duration::from_millis(2));
    plan.clock_bound = Duration::from_micros(500);
    plan.coordination.has_election = true;
    plan.coordination.has_expiries = true;
}

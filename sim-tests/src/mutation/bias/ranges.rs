//! Biases for the rules of transactions across ranges, and changes of the ranges.

use std::time::Duration;

use super::owners::clocks_apart;
use crate::cluster::Role;
use crate::plan::{Clients, Faults, Growth, MessageFaults, Plan, RangeChanges, Ranges};

pub(super) fn resent(plan: &mut Plan) {
    plan.ranges = Ranges::crossing(&plan.clients, plan.keys);
    plan.trim_min_age_ms = None;
    plan.resends = true;
}

/// Each key of a copy lies in another range. Only seeds with several regions have far ones.
pub(super) fn resent_calmly(plan: &mut Plan) {
    resent(plan);
    plan.ranges = Ranges::at(["a", "n"].map(String::from).into_iter());
    (plan.faults, plan.changes, plan.sql) = (Faults::default(), None, None);
    (plan.has_locks, plan.balance.enabled) = (true, false);
    (plan.think, plan.chaos) = (Duration::from_secs(1), Duration::from_secs(40));
}

pub(super) fn resent_restless(plan: &mut Plan) {
    resent(plan);
    plan.changes = Some(RangeChanges::restless(&plan.clients, plan.keys));
}

/// Most transactions touch several ranges.
pub(super) fn across(plan: &mut Plan) {
    plan.ranges = Ranges::crossing(&plan.clients, plan.keys);
    plan.think = Duration::from_millis(5);
}

/// Further journal nodes join, so that the ranges of a transaction are in different groups.
pub(super) fn across_groups(plan: &mut Plan) {
    across(plan);
    plan.latency = (Duration::ZERO, Duration::from_millis(20));
    plan.growth = Some(Growth::restless());
}

/// Votes reach the home after the promises of others have passed.
pub(super) fn across_late(plan: &mut Plan) {
    across(plan);
    plan.latency = (Duration::ZERO, Duration::from_millis(5));
    plan.lease_ms = 100;
    plan.faults = Faults {
        messages: Some(MessageFaults {
            lost: 0.0,
            late: 0.4,
            twice: 0.0,
        }),
        ..Faults::default()
    };
}

/// An outcome reaches a participant whose clock has not reached the commit timestamp.
pub(super) fn across_clocks(plan: &mut Plan) {
    clocks_apart(plan);
    plan.lead_ms = Some(0);
    plan.clients = Clients::checking();
    across(plan);
    plan.faults = Faults {
        clock_jump: Some(Duration::from_millis(500)),
        ..Faults::default()
    };
}

/// The end of one attempt arrives while the next one runs.
pub(super) fn across_slow(plan: &mut Plan) {
    plan.keys = 3;
    across(plan);
    plan.latency = (Duration::from_millis(10), Duration::from_millis(50));
    plan.lease_ms = 3_000;
    plan.faults = Faults {
        messages: Some(MessageFaults {
            lost: 0.05,
            late: 0.4,
            twice: 0.4,
        }),
        ..Faults::default()
    };
}

/// Ranges are split and merged all the time.
pub(super) fn restless(plan: &mut Plan) {
    across(plan);
    plan.changes = Some(RangeChanges::restless(&plan.clients, plan.keys));
}

/// The same, and broken calls are executed after their clients asked for the outcome.
pub(super) fn restless_calls(plan: &mut Plan) {
    plan.clients = Clients::calling();
    restless(plan);
    plan.latency = (Duration::ZERO, Duration::from_millis(5));
    plan.faults = Faults {
        cut: Some(Duration::from_millis(400)),
        messages: Some(MessageFaults {
            lost: 0.0,
            late: 0.4,
            twice: 0.0,
        }),
        ..Faults::default()
    };
}

pub(super) fn across_takeovers(plan: &mut Plan) {
    across(plan);
    plan.faults = Faults {
        crash: Some(Duration::from_millis(800)),
        max_down: 1,
        stopped_roles: &[Role::Adjudicator],
        ..Faults::default()
    };
}

pub(super) fn divided(plan: &mut Plan) {
    plan.changes = Some(RangeChanges {
        weights: [1, 4, 1],
        always_divides: true,
        ..RangeChanges::restless(&plan.clients, plan.keys)
    });
}

pub(super) fn pins(plan: &mut Plan) {
    plan.balance = crate::plan::EAGER_BALANCE;
    plan.changes = Some(RangeChanges {
        weights: [1, 0, 0],
        every: Duration::from_secs(1),
        ..RangeChanges::restless(&plan.clients, plan.keys)
    });
}

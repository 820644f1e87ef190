//! Biases for the rules of owners: their clocks, their memory, and how they end.

use std::time::Duration;

use crate::cluster::Role;
use crate::plan::{ClientHost, Faults, Plan, WorkloadKind};

/// Ranges move from owner to owner, and each owner hands over its state.
pub(super) fn moves(plan: &mut Plan) {
    plan.latency = (Duration::ZERO, Duration::from_millis(20));
    plan.think = Duration::from_millis(5);
    plan.keys = 3;
    plan.recent_bytes = 1 << 20;
    plan.hand_over_bytes = 1 << 20;
    plan.return_after_ms = 200;
    plan.faults = Faults {
        restart: Some(Duration::from_millis(700)),
        max_down: 1,
        stopped_roles: &[Role::Adjudicator],
        ..Faults::default()
    };
}

pub(super) fn clocks_apart(plan: &mut Plan) {
    plan.clocks_beyond_bound = false;
    plan.faults.clocks_ahead = None;
    plan.faults.clock_jump = Some(Duration::from_secs(1));
    plan.clock_bound = Duration::from_millis(50);
    plan.lead_ms = Some(40);
    plan.latency = (Duration::ZERO, Duration::from_millis(5));
    plan.think = Duration::from_millis(5);
    plan.keys = 3;
}

pub(super) fn little_memory(plan: &mut Plan) {
    plan.recent_bytes = 1 << 10;
}

/// An owner that has measured the clock bound and the journal closes far ahead. Its successor has
/// measured nothing yet, and begins without a lead.
fn tuned_lead(plan: &mut Plan) {
    plan.latency = (Duration::ZERO, Duration::from_millis(2));
    plan.clock_bound = Duration::from_millis(50);
    plan.lead_ms = None;
    plan.think = Duration::from_millis(5);
    plan.faults = Faults {
        clock_jump: Some(Duration::from_secs(1)),
        max_down: 1,
        stopped_roles: &[Role::Adjudicator],
        ..Faults::default()
    };
}

pub(super) fn fast_takeovers(plan: &mut Plan) {
    tuned_lead(plan);
    plan.faults.crash = Some(Duration::from_millis(800));
    plan.lease_ms = 100;
}

pub(super) fn fast_handovers(plan: &mut Plan) {
    tuned_lead(plan);
    plan.faults.restart = Some(Duration::from_secs(1));
}

pub(super) fn crashes(plan: &mut Plan) {
    plan.faults.crash = Some(Duration::from_millis(700));
}

/// Clients ask for outcomes while their commits run, and owners lose the journal but not their
/// callers.
pub(super) fn doubts(plan: &mut Plan) {
    plan.latency = (Duration::ZERO, Duration::from_millis(20));
    plan.think = Duration::from_millis(5);
    plan.lease_ms = 3_000;
    let askers = (11..=14).map(|number| {
        (
            WorkloadKind::Mortals,
            format!("{}-{number}", WorkloadKind::Mortals),
        )
    });
    plan.clients.hosts.push(ClientHost {
        workers: askers.collect(),
        ..ClientHost::plain()
    });
    plan.faults = Faults {
        crash: Some(Duration::from_secs(1)),
        partition: Some(Duration::from_millis(800)),
        max_down: 1,
        stopped_roles: &[Role::Query, Role::Adjudicator],
        partitioned_roles: &[Role::Adjudicator, Role::Journal],
        ..Faults::default()
    };
}

/// A request from a broken connection may arrive after the question about its outcome.
pub(super) fn late_requests(plan: &mut Plan) {
    plan.latency = (Duration::ZERO, Duration::from_millis(60));
    plan.think = Duration::from_millis(5);
    plan.faults = Faults {
        cut: Some(Duration::from_millis(500)),
        ..Faults::default()
    };
}

//! Biases for the rules of the journal: its disks, its trimming, and takeovers with a part of it.

use std::time::Duration;

use crate::cluster::Role;
use crate::plan::{Faults, Growth, Plan};

pub(super) fn trimming(plan: &mut Plan) {
    plan.trim_min_age_ms = Some(1_000);
    plan.segment_bytes = 4 << 10;
}

pub(super) fn older_disks(plan: &mut Plan) {
    plan.think = Duration::from_millis(5);
    plan.faults = Faults {
        older_journal_disk: Some(Duration::from_millis(500)),
        ..Faults::default()
    };
}

pub(super) fn power_losses(plan: &mut Plan) {
    plan.faults.power_loss = Some(Duration::from_secs(2));
    plan.faults.unsynced_survives = 0.0;
}

/// The index of a segment has several blocks, so that one in its middle can be lost.
pub(super) fn torn_indexes(plan: &mut Plan) {
    plan.trim_min_age_ms = None;
    plan.segment_bytes = 16 << 10;
    // Recovery uses no index of the newest segments, so there must be many.
    (plan.latency, plan.lead_ms) = ((Duration::ZERO, Duration::from_millis(2)), Some(0));
    plan.clock_bound = Duration::from_micros(500);
    plan.think = Duration::from_millis(5);
    plan.chaos = Duration::from_secs(8);
    // Other faults of the disk would excuse a node that cannot start.
    plan.faults = Faults {
        power_loss: Some(Duration::from_millis(500)),
        unsynced_survives: 0.8,
        max_down: 1,
        stopped_roles: &[Role::Journal],
        ..Faults::default()
    };
}

/// One takeover after the other, each with only part of the journal.
pub(super) fn takeovers(plan: &mut Plan) {
    plan.latency = (Duration::from_millis(1), Duration::from_millis(20));
    plan.think = Duration::from_millis(5);
    // A replaced owner keeps writing for long to the journal node that it still reaches.
    plan.lease_ms = 3_000;
    plan.faults = Faults {
        crash: Some(Duration::from_millis(600)),
        partition: Some(Duration::from_millis(1_200)),
        max_down: 1,
        stopped_roles: &[Role::Adjudicator],
        partitioned_roles: &[Role::Adjudicator, Role::Journal],
        ..Faults::default()
    };
}

/// A replaced owner and one journal node keep writing alone. Meanwhile owners replace each other on
/// the other side, and none of them writes as many entries.
pub(super) fn left_behind(plan: &mut Plan) {
    takeovers(plan);
    plan.latency = (Duration::ZERO, Duration::from_millis(5));
    plan.lease_ms = 300;
    plan.faults.crash = None;
    plan.faults.partition = Some(Duration::from_secs(4));
    plan.faults.one_of_each = true;
}

/// Owners crash while streams move.
pub(super) fn moves(plan: &mut Plan) {
    takeovers(plan);
    plan.lease_ms = 300;
    plan.faults.points = Some(Duration::from_millis(300));
    plan.faults.crash = Some(Duration::from_secs(3));
    plan.faults.partition = Some(Duration::from_secs(3));
    plan.growth = Some(Growth::restless());
}

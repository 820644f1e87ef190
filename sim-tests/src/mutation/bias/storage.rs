//! Biases for the rules of storage nodes: their members, keys, checkpoints and old versions.

use std::time::Duration;

use meridian_storage::Engine;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::journal::trimming;
use crate::cluster::Role;
use crate::plan::{Clients, Faults, Joins, Plan, Ranges, Shards, WorkloadKind};

pub(super) fn joins(plan: &mut Plan) {
    trimming(plan);
    plan.has_locks = true;
    plan.checkpoints.0 = Duration::from_millis(1_000);
    plan.joins = Some(Joins::of_storage(Duration::from_millis(2_000)));
    plan.chaos = Duration::from_secs(20);
}

pub(super) fn successors(plan: &mut Plan) {
    joins(plan);
    plan.joins = Some(Joins::with_loss());
    plan.chaos = Duration::from_secs(12);
    plan.faults = Faults {
        storage_loss: Some(Duration::from_millis(500)),
        ..Faults::default()
    };
}

/// Few clients, and no faults yet.
fn placing(plan: &mut Plan) {
    trimming(plan);
    (plan.sql, plan.clocks_beyond_bound, plan.changes) = (None, false, None);
    plan.checkpoints.0 = Duration::from_millis(1_000);
    plan.think = Duration::from_millis(120);
    plan.chaos = Duration::from_secs(14);
    plan.place(&mut StdRng::seed_from_u64(plan.seed));
    plan.faults = Faults::default();
    if let Some(placing) = &mut plan.placing {
        (placing.deaths, placing.loses_only_regions) = (None, false);
    }
}

/// Restarts put the checkpoints of neighbouring shards out of step.
pub(super) fn merging(plan: &mut Plan) {
    placing(plan);
    plan.merge_shards();
    plan.think = Duration::from_millis(80);
    plan.faults = Faults {
        crash: Some(Duration::from_secs(3)),
        max_down: 1,
        stopped_roles: &[Role::Storage],
        ..Faults::default()
    };
}

pub(super) fn dying(plan: &mut Plan) {
    placing(plan);
    plan.kill_storage(&mut StdRng::seed_from_u64(plan.seed));
    if let Some(placing) = &mut plan.placing {
        placing.replace_after = Duration::from_secs(8);
        placing
            .deaths
            .iter_mut()
            .for_each(|(_, after)| *after = Duration::from_secs(10));
    }
}

/// Nodes join and leave after the first trimming, and copies take long.
pub(super) fn moving(plan: &mut Plan) {
    placing(plan);
    plan.joins = Some(Joins::of_storage(Duration::from_millis(2_500)));
    plan.checkpoints.1 = 3;
    plan.faults.checkpoint_disk = Some(Duration::from_millis(500));
    plan.chaos = Duration::from_secs(18);
    plan.placing
        .iter_mut()
        .for_each(|placing| placing.settings.replicas = 1);
}

/// One node joins in the middle of the run, when no replica has all keys any more. No store is
/// lost, so the operator decommissions no node.
pub(super) fn late_join(plan: &mut Plan) {
    placing(plan);
    plan.joins = Some(Joins::with_loss());
    plan.chaos = Duration::from_secs(28);
    plan.placing
        .iter_mut()
        .for_each(|placing| placing.settings.replicas = 1);
}

/// Storage nodes restart with the members of their configuration.
pub(super) fn forgetful(plan: &mut Plan) {
    moving(plan);
    plan.joins.iter_mut().for_each(|joins| joins.are_recorded = false);
    plan.faults = Faults {
        crash: Some(Duration::from_millis(1_500)),
        max_down: 1,
        stopped_roles: &[Role::Storage],
        ..Faults::default()
    };
}

/// The first adjudicator owns the range map, and the second one some ranges.
pub(super) fn unheard(plan: &mut Plan) {
    successors(plan);
    (plan.sql, plan.changes, plan.balance.enabled) = (None, None, false);
    plan.ranges = Ranges::crossing(&plan.clients, plan.keys);
    plan.faults.lasting_cut = Some(["journal-3", "adjudicator-1"]);
}

pub(super) fn lost_regions(plan: &mut Plan) {
    placing(plan);
    plan.lose_only_regions();
    plan.placing
        .iter_mut()
        .for_each(|placing| placing.replace_after = Duration::from_secs(1));
}

/// Few keys are overwritten often, and a lost store is restored from the checkpoint of another.
pub(super) fn thin_checkpoints(plan: &mut Plan) {
    frequent_gc(plan);
    trimming(plan);
    plan.checkpoints = (plan.retention() * 3 / 2, 1_000);
    plan.keys = 3;
    plan.faults.storage_loss = Some(Duration::from_secs(8));
    plan.chaos = Duration::from_secs(16);
}

/// Keys are written through several streams. Those of a ledger are never written again, so the loss
/// of any version shows.
pub(super) fn increments(plan: &mut Plan) {
    frequent_gc(plan);
    (plan.has_locks, plan.keys, plan.engine) = (true, 20, None);
    plan.ranges = Ranges::crossing(&plan.clients, plan.keys);
    for (number, host) in (1..).zip(&mut plan.clients.hosts) {
        let kind = WorkloadKind::Ledger;
        host.workers.push((kind, format!("{kind}-{number}")));
    }
    plan.latency = (Duration::ZERO, Duration::from_millis(20));
    // Long steps leave more to partial merges.
    plan.checkpoints = (
        Duration::from_millis(100),
        [20, 1_000][usize::from(plan.seed % 2 == 1)],
    );
    plan.chaos = Duration::from_secs(8);
    plan.faults = Faults {
        store_damage: Some(Duration::from_millis(1_500)),
        crash: Some(Duration::from_millis(3_000)),
        max_down: 1,
        stopped_roles: &[Role::Storage],
        ..Faults::default()
    };
}

pub(super) fn frequent_gc(plan: &mut Plan) {
    plan.clients = Clients::paging();
    (plan.sql, plan.clocks_beyond_bound) = (None, false);
    plan.latency = (Duration::ZERO, Duration::from_millis(5));
    plan.think = Duration::from_millis(30);
    plan.faults = Faults::default();
    plan.chaos = Duration::from_secs(8);
    plan.shorten_retention(&mut StdRng::seed_from_u64(plan.seed));
    plan.sweeps.0 = Duration::from_millis(100);
}

/// The cache of newest versions would hide the engine.
pub(super) fn compacting(plan: &mut Plan) {
    frequent_gc(plan);
    (plan.engine, plan.newest_cache_bytes) = (Some(Engine::Fjall), 0);
    plan.period = Duration::from_secs(3);
}

/// Large SQL transactions write ascending keys, and their leases single ones.
pub(super) fn ingesting(plan: &mut Plan) {
    super::sql::large(plan);
    (plan.engine, plan.newest_cache_bytes) = (Some(Engine::Fjall), 0);
}

/// Pages are large enough for more rows than the shortcut takes.
pub(super) fn together(plan: &mut Plan) {
    plan.node_counts.share_all();
    plan.page_bytes = 256 << 10;
    plan.faults = Faults::default();
    plan.chaos = Duration::from_secs(8);
}

/// Without a lead, nearly every read has to close its range.
pub(super) fn beside_owners(plan: &mut Plan) {
    together(plan);
    (plan.lead_ms, plan.think) = (Some(0), Duration::from_millis(5));
}

/// Odd seeds place shards; the others divide the keys by hand.
pub(super) fn different_keys(plan: &mut Plan) {
    match plan.seed % 2 {
        0 => shared_keys(plan),
        _ => moving(plan),
    }
}

pub(super) fn shared_keys(plan: &mut Plan) {
    let rng = &mut StdRng::seed_from_u64(plan.seed);
    plan.shards = Shards::divided(rng, &plan.node_counts, &plan.regions, &plan.clients, plan.keys);
}

/// Clients delete ranges across the shard boundaries.
pub(super) fn filtering(plan: &mut Plan) {
    frequent_gc(plan);
    shared_keys(plan);
    plan.shards.move_borders("page/15".into());
    (plan.has_locks, plan.changes, plan.placing) = (true, None, None);
}

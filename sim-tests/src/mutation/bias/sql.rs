//! Biases for the rules of SQL clients and their locks.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::plan::{Faults, Plan, Ranges, SqlClients};
use crate::sql::{Feature, Work};

/// Neither locks nor the validation by storage may hide a missing check.
pub(super) fn large(plan: &mut Plan) {
    large_with(plan, 4_000, 120_000);
}

/// No lock is lost, so a layer is published beside an announcement only if that has no turn.
pub(super) fn sharing_tables(plan: &mut Plan) {
    large(plan);
    plan.share_tables();
    plan.faults.lock_loss = None;
    plan.chaos = Duration::from_secs(20);
}

pub(super) fn inserting(plan: &mut Plan) {
    large(plan);
    if let Some(sql) = &mut plan.sql {
        sql.works = vec![Work::Bales];
    }
}

pub(super) fn validated(plan: &mut Plan) {
    large_with(plan, 4_000, 0);
}

/// Every permit is announced. With more sessions, few would keep their code until the validation.
pub(super) fn sharing_many_keys(plan: &mut Plan) {
    validated(plan);
    if let Some(sql) = &mut plan.sql {
        (sql.nodes, sql.works) = (3, vec![Work::Permits]);
    }
}

pub(super) fn backfilling(plan: &mut Plan) {
    large(plan);
    if let Some(sql) = &mut plan.sql {
        sql.works = vec![Work::Transfers, Work::Lots];
        sql.change_every = Some(Duration::from_millis(400));
    }
}

pub(super) fn short_leases(plan: &mut Plan) {
    large_with(plan, 1, 120_000);
}

pub(super) fn packing(plan: &mut Plan) {
    large(plan);
    plan.sql = Some(SqlClients::waiting(&[Work::Lots]));
    plan.faults.lock_loss = None;
    if let Some(large) = &mut plan.large {
        // An update of lots locks seven rows and their table.
        large.thresholds.commit_keys = 7;
    }
}

fn large_with(plan: &mut Plan, lease_ms: u64, owner_window_ms: u64) {
    plan.make_large(&mut StdRng::seed_from_u64(plan.seed), false);
    plan.sql = Some(SqlClients {
        nodes: 4,
        change_every: None,
        ..SqlClients::restless(&[Work::Lots])
    });
    if let Some(large) = &mut plan.large {
        (large.thresholds.lease_ms, large.thresholds.owner_window_ms) = (lease_ms, owner_window_ms);
    }
    plan.faults.lock_loss = Some(Duration::from_millis(30));
    (plan.latency, plan.lead_ms) = ((Duration::ZERO, Duration::from_millis(2)), Some(0));
    plan.clock_bound = Duration::from_micros(500);
    plan.think = Duration::from_millis(30);
    plan.chaos = Duration::from_secs(20);
    plan.adders.clear();
    plan.clients.hosts.truncate(1);
    for host in &mut plan.clients.hosts {
        host.workers.truncate(1);
    }
}

pub(super) fn changing_schema(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Forms, Work::Names]));
}

pub(super) fn changing_split_tables(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Transfers, Work::Counters]));
    (plan.faults, plan.changes, plan.ranges) = (Faults::default(), None, Ranges::default());
    plan.chaos = Duration::from_secs(8);
    lose_locks(plan);
    plan.split_tables();
}

pub(super) fn computing(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Transfers, Work::Counters]));
}

pub(super) fn loading(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Loads, Work::Piles]));
}

/// From cluster version 5 on, no bulk load replaces a table that others can see.
pub(super) fn loading_old(plan: &mut Plan) {
    loading(plan);
    (plan.has_locks, plan.faults.lock_loss) = (false, None);
}

pub(super) fn locking(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Rooms, Work::Payments]));
    lose_locks(plan);
}

pub(super) fn referring(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Families]));
}

pub(super) fn partitioning(plan: &mut Plan) {
    plan.change_partitions();
    (plan.faults, plan.changes) = (Faults::default(), None);
    (plan.clocks_beyond_bound, plan.think) = (false, Duration::from_millis(30));
    lose_locks(plan);
}

/// Locks hide most of the rules that are there in case they are lost.
fn lose_locks(plan: &mut Plan) {
    plan.has_locks = true;
    plan.faults.lock_loss = Some(Duration::from_millis(10));
}

pub(super) fn losing_desks(plan: &mut Plan) {
    plan.sql = Some(SqlClients::waiting(&[Work::Desks]));
    plan.faults = Faults::default();
    plan.chaos = Duration::from_secs(8);
    lose_locks(plan);
}

pub(super) fn losing_gates(plan: &mut Plan) {
    waiting(plan);
    plan.is_quiet = false;
    plan.sql = Some(SqlClients::waiting(&[Work::Jobs]));
    plan.faults.lock_loss = Some(Duration::from_millis(200));
    plan.chaos = Duration::from_secs(12);
}

pub(super) fn losing_accounts(plan: &mut Plan) {
    losing_desks(plan);
    plan.sql = Some(SqlClients::waiting(&[Work::Transfers]));
}

pub(super) fn losing_parents(plan: &mut Plan) {
    losing_desks(plan);
    plan.sql = Some(SqlClients::waiting(&[Work::Families]));
}

pub(super) fn waiting(plan: &mut Plan) {
    plan.make_quiet(SqlClients::waiting(&[
        Work::Transfers,
        Work::Counters,
        Work::Desks,
    ]));
}

pub(super) fn adding(plan: &mut Plan) {
    plan.make_quiet(SqlClients {
        nodes: 5,
        // Their locks would keep most additions apart.
        read_committed: Vec::new(),
        ..SqlClients::waiting(&[Work::Stock])
    });
    plan.add_adders(&mut StdRng::seed_from_u64(plan.seed));
    plan.think = Duration::from_millis(5);
}

pub(super) fn adding_across(plan: &mut Plan) {
    adding(plan);
    plan.split_tables();
    plan.divide_numbers();
}

pub(super) fn triggering(plan: &mut Plan) {
    optimistic(plan, Work::Gauges);
}

pub(super) fn seating(plan: &mut Plan) {
    optimistic(plan, Work::Seats);
}

pub(super) fn sharing_keys(plan: &mut Plan) {
    optimistic(plan, Work::Desks);
}

pub(super) fn paying(plan: &mut Plan) {
    optimistic(plan, Work::Payments);
}

/// The schema changes slowly enough for the auditor to see a damaged index before it is rebuilt.
pub(super) fn constraining(plan: &mut Plan) {
    optimistic(plan, Work::Names);
    plan.is_quiet = false;
    if let Some(sql) = &mut plan.sql {
        sql.change_every = Some(Duration::from_millis(400));
    }
}

pub(super) fn copying_names(plan: &mut Plan) {
    racing(plan, SqlClients::waiting(&[Work::Names]));
}

pub(super) fn copying_children(plan: &mut Plan) {
    racing(plan, SqlClients::waiting(&[Work::Families]));
    // Few deletions of a parent succeed, and fewer of them meet a COPY.
    plan.chaos = Duration::from_secs(20);
}

pub(super) fn publishing(plan: &mut Plan) {
    let clients = SqlClients {
        feature: Some(Feature::Slots),
        ..SqlClients::waiting(&[Work::Names])
    };
    racing(plan, clients);
}

pub(super) fn revoking(plan: &mut Plan) {
    let clients = SqlClients {
        feature: Some(Feature::Roles),
        ..SqlClients::waiting(&[Work::Names])
    };
    racing(plan, clients);
}

pub(super) fn swapping_names(plan: &mut Plan) {
    let clients = SqlClients {
        feature: Some(Feature::Databases),
        ..SqlClients::waiting(&[Work::Names])
    };
    racing(plan, clients);
}

pub(super) fn using_session_locks(plan: &mut Plan) {
    let clients = SqlClients {
        feature: Some(Feature::SessionLocks),
        ..SqlClients::waiting(&[Work::Names])
    };
    racing(plan, clients);
}

pub(super) fn offering(plan: &mut Plan) {
    let clients = SqlClients {
        has_offers: true,
        ..SqlClients::waiting(&[Work::Names])
    };
    racing(plan, clients);
}

pub(super) fn posting(plan: &mut Plan) {
    let clients = SqlClients {
        has_temporary_tables: true,
        ..SqlClients::waiting(&[Work::Names])
    };
    racing(plan, clients);
}

/// A node must live for six seconds before its lease rests.
pub(super) fn lodging(plan: &mut Plan) {
    revoking(plan);
    plan.is_quiet = false;
    plan.faults.sql_crash = Some(Duration::from_secs(8));
    plan.faults.max_down = 1;
    plan.chaos = Duration::from_secs(20);
    plan.think = Duration::from_millis(500);
}

/// An advisory lock rests after 20 s, and may take 15 s to pass on. The keys of SQL have a range
/// without other commits. Odd seeds change the ranges, and in every other pair nodes share roles.
pub(super) fn leading(plan: &mut Plan) {
    let changes = plan.changes.take().filter(|_| plan.seed % 2 == 1);
    let clients = SqlClients {
        has_leaders: true,
        ..SqlClients::waiting(&[])
    };
    racing(plan, clients);
    (plan.is_quiet, plan.changes) = (false, changes);
    if plan.seed % 4 >= 2 {
        plan.node_counts.share_all();
    }
    // More faults would end most locks before they rest.
    let mean = (!plan.seed.is_multiple_of(3)).then_some(Duration::from_secs(60));
    plan.faults = Faults {
        sql_silence: Some(Duration::from_secs(36)),
        crash: mean,
        partition: mean,
        pause: mean,
        sql_crash: mean,
        max_down: 1,
        ..Faults::default()
    };
    plan.chaos = Duration::from_secs(90);
    plan.ranges = Ranges::at(std::iter::once("~".to_owned()));
    plan.think = Duration::from_secs(1);
    plan.adders.clear();
    plan.clients.hosts.truncate(1);
    for host in &mut plan.clients.hosts {
        host.workers.truncate(1);
    }
}

/// Statements form groups only in the seeds with several regions.
pub(super) fn transferring(plan: &mut Plan) {
    racing(plan, SqlClients::waiting(&[Work::Transfers]));
}

/// Sessions with one snapshot for each transaction.
fn optimistic(plan: &mut Plan, work: Work) {
    let clients = SqlClients {
        nodes: 4,
        read_committed: Vec::new(),
        ..SqlClients::waiting(&[work])
    };
    racing(plan, clients);
}

/// No faults, and sessions that commit within milliseconds of each other.
fn racing(plan: &mut Plan, clients: SqlClients) {
    plan.make_quiet(clients);
    (plan.latency, plan.lead_ms) = ((Duration::ZERO, Duration::from_millis(2)), Some(0));
    plan.clock_bound = Duration::from_micros(500);
    plan.think = Duration::from_millis(30);
}

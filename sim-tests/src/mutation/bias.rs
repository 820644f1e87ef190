//! Changes the plans of mutated runs, so that the faults occur that the broken rule guards against.

use std::time::Duration;

use meridian_storage::Engine;
use meridian_types::mutation::Rule;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::{Environment, Mutation};
use crate::cluster::Role;
use crate::plan::{
    ClientHost, Clients, Faults, Joins, MessageFaults, Plan, RangeChanges, Ranges, Shards, SqlClients,
    WorkloadKind,
};
use crate::sql::Work;

/// A change of a plan.
#[derive(Clone, Copy)]
pub struct Bias {
    /// A description for the table of mutations.
    pub description: &'static str,
    /// Applies the change.
    pub apply: fn(&mut Plan),
}

impl Mutation {
    /// The mutation's bias, if it needs one.
    pub fn bias(self) -> Option<Bias> {
        let (description, apply): (_, fn(&mut Plan)) = match self {
            Self::Environment(Environment::SyncLies) | Self::Rule(Rule::SyncBeforeAck) => {
                ("power losses that lose everything not synced", power_losses)
            }
            Self::Environment(Environment::CommitWaitSkipped | Environment::UncertaintyWaitSkipped)
            | Self::Rule(Rule::CommitWait | Rule::UncertaintyWait | Rule::StartLatest) => {
                ("clocks that differ and jump, a lead, busy clients", clocks_apart)
            }
            Self::Rule(Rule::PreviousPosition) => (
                "owners cut off with one journal node each, while others take over repeatedly",
                left_behind,
            ),
            Self::Rule(Rule::ForgottenPromise) => ("journal disks replaced by older copies", older_disks),
            Self::Rule(Rule::TrimEarly | Rule::ArchiveHold) => ("trimming, in small segments", trimming),
            Self::Rule(Rule::JoinedStorage) => ("trimming, storage nodes that join", joins),
            Self::Rule(Rule::Successors) => (
                "trimming, storage nodes that join and lose their stores",
                successors,
            ),
            Self::Rule(Rule::IndexChecksum) => ("power losses that tear files, no trimming", torn_indexes),
            Self::Rule(Rule::ThinVisible | Rule::ThinWait) => {
                ("thin checkpoints, trimming, a lost store", thin_checkpoints)
            }
            Self::Rule(Rule::HeldKeys) => ("storage nodes with different keys", shared_keys),
            Self::Rule(Rule::Pins) => ("an eager balancer, an operator who moves and pins", pins),
            Self::Rule(Rule::WindowLow) => ("little memory for recent writes", little_memory),
            Self::Rule(Rule::TakeoverFloor | Rule::ClosureLease) => (
                "a tuned lead, a wide clock bound, a short lease, adjudicators crash",
                fast_takeovers,
            ),
            Self::Rule(Rule::ReleaseFloor) => (
                "a tuned lead, a wide clock bound, adjudicators restart",
                fast_handovers,
            ),
            Self::Rule(Rule::HandOverWindow | Rule::HandOverPosition) => (
                "adjudicators restart and get their ranges back at once; long transactions",
                moves,
            ),
            Self::Rule(
                Rule::PromisedWrites
                | Rule::BlindPromise
                | Rule::HeldReads
                | Rule::PrepareClosure
                | Rule::PrepareOutcome
                | Rule::HomeFloor
                | Rule::OutcomeDependency,
            ) => ("transactions across many ranges", across),
            Self::Rule(Rule::HomePromise) => (
                "transactions across many ranges, late votes, a short lease",
                across_late,
            ),
            Self::Rule(Rule::OutcomeFloor) => (
                "transactions across many ranges, clocks that differ and jump",
                across_clocks,
            ),
            Self::Rule(Rule::AttemptName) => (
                "transactions across many ranges, a slow network, late outcomes",
                across_slow,
            ),
            Self::Rule(
                Rule::MapVersion | Rule::SealedStream | Rule::OriginFloor | Rule::SourceDependency,
            ) => ("ranges split and merged all the time", restless),
            Self::Rule(Rule::InheritedBars) => (
                "ranges split and merged all the time, late calls, broken connections",
                restless_calls,
            ),
            Self::Rule(Rule::RaiseFloor) => (
                "transactions across many ranges, adjudicators crash",
                across_takeovers,
            ),
            Self::Rule(Rule::OutcomesRecovered | Rule::TakeoverWindow | Rule::AtomicApply) => {
                ("crashes", crashes)
            }
            Self::Rule(Rule::DurableBar) => (
                "clients that ask for outcomes during commits, owners that lose the journal",
                doubts,
            ),
            Self::Rule(Rule::RepeatedVote | Rule::EveryHome) => {
                ("transactions sent again, many ranges", resent)
            }
            Self::Rule(Rule::RetiredCommits) => (
                "transactions sent again, ranges split and merged all the time",
                resent_restless,
            ),
            Self::Rule(Rule::AttemptBar) => ("broken connections, a slow network", late_requests),
            Self::Rule(
                Rule::CurrentEpoch | Rule::FencePromise | Rule::StaleAppend | Rule::LogChoice | Rule::Quorum,
            ) => ("repeated takeovers, each with part of the journal", takeovers),
            Self::Rule(Rule::TableVersion) => {
                ("SQL clients, constant changes of the schema", changing_schema)
            }
            Self::Rule(Rule::SameResults) => ("SQL clients that compute values themselves", computing),
            Self::Rule(Rule::RowsFirst) => ("SQL clients that load tables", loading),
            Self::Rule(Rule::EmptyTable) => (
                "SQL clients that load tables, an old cluster version",
                loading_old,
            ),
            Self::Rule(Rule::TableLock | Rule::RowLock) => ("SQL clients with locks and migrations", locking),
            Self::Rule(Rule::NewParent) => ("SQL clients, new foreign keys", referring),
            Self::Rule(Rule::EarlierChecks) => ("SQL clients that transfer, lost locks", losing_accounts),
            Self::Rule(Rule::SharedMarker) => ("SQL clients that reserve desks, lost locks", losing_desks),
            Self::Rule(Rule::GuardKey) => ("SQL clients with foreign keys, lost locks", losing_parents),
            Self::Rule(
                Rule::LockedCommit
                | Rule::LockQueue
                | Rule::LockExclusion
                | Rule::GrantNewest
                | Rule::DeadlockCycle
                | Rule::StatementSnapshot,
            ) => ("SQL clients that wait for locks, no faults", waiting),
            Self::Rule(Rule::AdditionLatest | Rule::AdditionBounds | Rule::AdditionReads) => {
                ("clients that add, no faults", adding)
            }
            Self::Rule(Rule::ChangedDeletions | Rule::OldChecks) => {
                ("SQL transactions that storage validates", validated)
            }
            Self::Rule(Rule::PinnedHorizon | Rule::LayerRead | Rule::LayerFence | Rule::LayerSpan) => {
                ("large and long SQL transactions, lost locks", large)
            }
            Self::Rule(Rule::LayerLease) => ("large SQL transactions whose leases end at once", short_leases),
            Self::Rule(Rule::ReadHorizon | Rule::SweepVisible | Rule::SweepPurge) => {
                ("a short retention, deletions, reads of the past", sweeping)
            }
            Self::Rule(Rule::MergeVisible | Rule::RunRead | Rule::RunExpiry | Rule::RunSweep) => (
                "fjall, a short retention, deletions, reads of the past",
                compacting,
            ),
            Self::Rule(Rule::ShortcutCut | Rule::DirectReplies) => ("nodes with all roles", together),
            Self::Rule(Rule::ReplayTriggers | Rule::NotifyOrder) => {
                ("SQL clients with triggers, no faults", triggering)
            }
            Self::Rule(Rule::DeferredUnique | Rule::ExclusionCheck) => {
                ("SQL clients with constraints, no faults", seating)
            }
            _ => return None,
        };
        Some(Bias { description, apply })
    }
}

/// Neither locks nor the validation by storage may hide a missing check.
fn large(plan: &mut Plan) {
    large_with(plan, 4_000, 120_000);
}

fn validated(plan: &mut Plan) {
    large_with(plan, 4_000, 0);
}

fn short_leases(plan: &mut Plan) {
    large_with(plan, 1, 120_000);
}

fn large_with(plan: &mut Plan, lease_ms: u64, owner_window_ms: u64) {
    plan.make_large(&mut StdRng::seed_from_u64(plan.seed), false);
    plan.sql = Some(SqlClients {
        hosts: vec![ClientHost::plain(); 4],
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

fn resent(plan: &mut Plan) {
    plan.ranges = Ranges::crossing(&plan.clients, plan.keys);
    plan.trim_min_age_ms = None;
    plan.resends = true;
}

fn resent_restless(plan: &mut Plan) {
    resent(plan);
    plan.changes = Some(RangeChanges::restless(&plan.clients, plan.keys));
}

fn changing_schema(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Forms, Work::Names]));
}

fn computing(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Transfers, Work::Counters]));
}

fn loading(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Loads, Work::Piles]));
}

/// From cluster version 5 on, no bulk load replaces a table that others can see.
fn loading_old(plan: &mut Plan) {
    loading(plan);
    (plan.has_locks, plan.faults.lock_loss) = (false, None);
}

fn locking(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Rooms, Work::Payments]));
    lose_locks(plan);
}

fn referring(plan: &mut Plan) {
    plan.sql = Some(SqlClients::restless(&[Work::Families]));
}

/// Locks hide most of the rules that are there in case they are lost.
fn lose_locks(plan: &mut Plan) {
    plan.has_locks = true;
    plan.faults.lock_loss = Some(Duration::from_millis(10));
}

fn losing_desks(plan: &mut Plan) {
    plan.sql = Some(SqlClients::waiting(&[Work::Desks]));
    plan.faults = Faults::default();
    plan.chaos = Duration::from_secs(8);
    lose_locks(plan);
}

fn losing_accounts(plan: &mut Plan) {
    losing_desks(plan);
    plan.sql = Some(SqlClients::waiting(&[Work::Transfers]));
}

fn losing_parents(plan: &mut Plan) {
    losing_desks(plan);
    plan.sql = Some(SqlClients::waiting(&[Work::Families]));
}

fn waiting(plan: &mut Plan) {
    plan.make_quiet(SqlClients::waiting(&[
        Work::Transfers,
        Work::Counters,
        Work::Desks,
    ]));
}

fn adding(plan: &mut Plan) {
    plan.make_quiet(SqlClients {
        hosts: vec![ClientHost::plain(); 5],
        // Their locks would keep most additions apart.
        read_committed: Vec::new(),
        ..SqlClients::waiting(&[Work::Stock])
    });
    plan.add_adders(&mut StdRng::seed_from_u64(plan.seed));
    plan.think = Duration::from_millis(5);
}

fn triggering(plan: &mut Plan) {
    optimistic(plan, Work::Gauges);
}

fn seating(plan: &mut Plan) {
    optimistic(plan, Work::Seats);
}

/// Sessions with one snapshot for each transaction, which commit within milliseconds of each other.
fn optimistic(plan: &mut Plan, work: Work) {
    plan.make_quiet(SqlClients {
        hosts: vec![ClientHost::plain(); 4],
        read_committed: Vec::new(),
        ..SqlClients::waiting(&[work])
    });
    (plan.latency, plan.lead_ms) = ((Duration::ZERO, Duration::from_millis(2)), Some(0));
    plan.clock_bound = Duration::from_micros(500);
    plan.think = Duration::from_millis(30);
}

fn trimming(plan: &mut Plan) {
    plan.trim_min_age_ms = Some(1_000);
    plan.segment_bytes = 4 << 10;
}

fn joins(plan: &mut Plan) {
    trimming(plan);
    plan.has_locks = true;
    plan.checkpoints.0 = Duration::from_millis(1_000);
    plan.joins = Some(Joins::of_storage(Duration::from_millis(2_000)));
    plan.chaos = Duration::from_secs(20);
}

fn successors(plan: &mut Plan) {
    joins(plan);
    plan.joins = Some(Joins::with_loss());
    plan.chaos = Duration::from_secs(12);
    plan.faults = Faults {
        storage_loss: Some(Duration::from_millis(500)),
        ..Faults::default()
    };
}

fn older_disks(plan: &mut Plan) {
    plan.think = Duration::from_millis(5);
    plan.faults = Faults {
        older_journal_disk: Some(Duration::from_millis(500)),
        ..Faults::default()
    };
}

/// Ranges move from owner to owner, and each owner hands over its state.
fn moves(plan: &mut Plan) {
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

/// Most transactions touch several ranges.
fn across(plan: &mut Plan) {
    plan.ranges = Ranges::crossing(&plan.clients, plan.keys);
    plan.think = Duration::from_millis(5);
}

/// Votes reach the home after the promises of others have passed.
fn across_late(plan: &mut Plan) {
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
fn across_clocks(plan: &mut Plan) {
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
fn across_slow(plan: &mut Plan) {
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
fn restless(plan: &mut Plan) {
    across(plan);
    plan.changes = Some(RangeChanges::restless(&plan.clients, plan.keys));
}

/// The same, and broken calls are executed after their clients asked for the outcome.
fn restless_calls(plan: &mut Plan) {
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

fn across_takeovers(plan: &mut Plan) {
    across(plan);
    plan.faults = Faults {
        crash: Some(Duration::from_millis(800)),
        max_down: 1,
        stopped_roles: &[Role::Adjudicator],
        ..Faults::default()
    };
}

fn power_losses(plan: &mut Plan) {
    plan.faults.power_loss = Some(Duration::from_secs(2));
    plan.faults.unsynced_survives = 0.0;
}

/// The index of a segment has several blocks, so that one in its middle can be lost.
fn torn_indexes(plan: &mut Plan) {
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

/// Few keys are overwritten often, and a lost store is restored from the checkpoint of another.
fn thin_checkpoints(plan: &mut Plan) {
    sweeping(plan);
    trimming(plan);
    plan.checkpoints = (plan.retention() * 3 / 2, 1_000);
    plan.keys = 3;
    plan.faults.storage_loss = Some(Duration::from_secs(8));
    plan.chaos = Duration::from_secs(16);
}

fn sweeping(plan: &mut Plan) {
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
fn compacting(plan: &mut Plan) {
    sweeping(plan);
    (plan.engine, plan.newest_cache_bytes) = (Some(Engine::Fjall), 0);
    plan.period = Duration::from_secs(3);
}

/// Pages are large enough for more rows than the shortcut takes.
fn together(plan: &mut Plan) {
    plan.node_counts.share_all();
    plan.page_bytes = 256 << 10;
    plan.faults = Faults::default();
    plan.chaos = Duration::from_secs(8);
}

fn clocks_apart(plan: &mut Plan) {
    plan.clocks_beyond_bound = false;
    plan.faults.clocks_ahead = None;
    plan.faults.clock_jump = Some(Duration::from_secs(1));
    plan.clock_bound = Duration::from_millis(50);
    plan.lead_ms = Some(40);
    plan.latency = (Duration::ZERO, Duration::from_millis(5));
    plan.think = Duration::from_millis(5);
    plan.keys = 3;
}

fn shared_keys(plan: &mut Plan) {
    let rng = &mut StdRng::seed_from_u64(plan.seed);
    plan.shards = Shards::divided(rng, &plan.node_counts, &plan.regions, &plan.clients, plan.keys);
}

fn pins(plan: &mut Plan) {
    plan.balance = crate::plan::EAGER_BALANCE;
    plan.changes = Some(RangeChanges {
        weights: [1, 0, 0],
        every: Duration::from_secs(1),
        ..RangeChanges::restless(&plan.clients, plan.keys)
    });
}

fn little_memory(plan: &mut Plan) {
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

fn fast_takeovers(plan: &mut Plan) {
    tuned_lead(plan);
    plan.faults.crash = Some(Duration::from_millis(800));
    plan.lease_ms = 100;
}

fn fast_handovers(plan: &mut Plan) {
    tuned_lead(plan);
    plan.faults.restart = Some(Duration::from_secs(1));
}

fn crashes(plan: &mut Plan) {
    plan.faults.crash = Some(Duration::from_millis(700));
}

/// Clients ask for outcomes while their commits run, and owners lose the journal but not their
/// callers.
fn doubts(plan: &mut Plan) {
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
fn late_requests(plan: &mut Plan) {
    plan.latency = (Duration::ZERO, Duration::from_millis(60));
    plan.think = Duration::from_millis(5);
    plan.faults = Faults {
        cut: Some(Duration::from_millis(500)),
        ..Faults::default()
    };
}

/// One takeover after the other, each with only part of the journal.
fn takeovers(plan: &mut Plan) {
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
fn left_behind(plan: &mut Plan) {
    takeovers(plan);
    plan.latency = (Duration::ZERO, Duration::from_millis(5));
    plan.lease_ms = 300;
    plan.faults.crash = None;
    plan.faults.partition = Some(Duration::from_secs(4));
    plan.faults.one_of_each = true;
}

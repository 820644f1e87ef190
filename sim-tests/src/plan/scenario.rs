//! Plans that no seed draws: clusters with many nodes and ranges, whose messages are counted.
//!
//! `large` has 60 nodes and 256 ranges, `small` 20 and 64. They have no archive; all other checkers
//! run.
//!
//! What grows faster than the cluster:
//!
//! - **Feeds:** each replica follows every journal group, and gets messages even for other keys. A
//!   larger `max_shard_bytes` means fewer replicas.
//! - **The cluster map:** each change sends all of it to every node and replica.
//! - **A takeover** asks every other range (R19), so a start of all owners is quadratic.
//!
//! A range in use is closed periodically, so at a low rate most messages follow time, not commits.

use std::time::Duration;

use meridian::config::PlacementSettings;
use meridian_adjudicator::Balance;
use meridian_types::mutation::Rule;

use super::{
    ClientHost, Clients, Coordination, Faults, Growth, Joins, NodeCounts, Placing, Plan, Ranges, Region,
    Regions, Shards, WorkloadKind,
};
use crate::cluster::Role;
use crate::mutation::Mutation;
use crate::workload::accounts;

/// The clients in each active region.
const CLIENTS: usize = 16;
/// About the size of the key and the value of an account.
const ACCOUNT_BYTES: u64 = 22;

/// A kind of run that is chosen by name. Both sizes have default timers, two regions and a witness,
/// and the same clients and accounts, so that they show which costs grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// 20 nodes, 64 ranges, 2 journal groups.
    Small,
    /// 60 nodes, 256 ranges, 4 journal groups.
    Large,
    /// A small cluster in which one node or link fails. Pauses are measured instead of messages.
    Outage,
    /// Three nodes. Counts the round trips of SQL transactions that are far from their owners.
    RoundTrips,
    /// The seed's cluster and faults. Unique keys, foreign keys and SERIALIZABLE must hold while
    /// their tables divide and move.
    Constraints,
    /// Idle sessions, whose liveness leases rest, on SQL nodes that crash.
    RestingLeases,
    /// Idle holders of advisory locks, on SQL nodes that crash, pause or are cut off.
    RestingLocks,
}

impl Scenario {
    /// Whether its seeds differ enough to run a series.
    pub fn has_series(self) -> bool {
        matches!(
            self,
            Self::Outage | Self::Constraints | Self::RestingLeases | Self::RestingLocks
        )
    }

    /// The paths that it exists for. The faults of a single seed may prevent them.
    pub fn paths(self) -> &'static [&'static str] {
        match self {
            Self::Constraints => &["table-divided"],
            Self::RestingLeases => &["lease-rests", "lease-challenged"],
            Self::RestingLocks => &["lock-kept", "lease-proven", "lease-doubted"],
            Self::Small | Self::Large | Self::Outage | Self::RoundTrips => &[],
        }
    }

    /// The plan. The seed still decides the clients' keys, the clocks and the order of events.
    pub fn plan(self, seed: u64) -> Plan {
        let (node_counts, ranges, shards) = match self {
            Self::Small => (NodeCounts::apart(6, 4, 6, 2), 64, 4),
            Self::Large => (NodeCounts::apart(12, 16, 24, 6), 256, 16),
            Self::Outage => return Plan::of_outage(seed, seed, None),
            Self::RoundTrips => return far_from_owners(seed),
            Self::Constraints => return Plan::biased(seed, None, Some(Plan::divide_constraints)),
            Self::RestingLeases => return biased_for(Rule::LeaseChallenge, seed),
            Self::RestingLocks => return biased_for(Rule::LeaseProof, seed),
        };
        let mut plan = Plan {
            scenario: Some(self),
            regions: Regions::NEAR,
            node_counts,
            keys: 512,
            clients: clients(CLIENTS),
            think: Duration::from_millis(300),
            ..undisturbed(seed)
        };
        let mut accounts = accounts(&plan);
        accounts.sort();
        plan.ranges = Ranges::at(accounts.into_iter().step_by(plan.keys / ranges).skip(1));
        plan.placing = Some(placing(plan.keys as u64 * ACCOUNT_BYTES / shards));
        // A cluster is created with one journal group.
        let further = node_counts.names(Role::Journal).into_iter().skip(3);
        plan.joins = Some(Joins {
            nodes: further.map(|name| (name, vec![Role::Journal])).collect(),
            ..Joins::of_storage(Duration::ZERO)
        });
        plan.growth = Some(Growth {
            replace_after: Duration::from_secs(600),
            ..Growth::restless()
        });
        plan
    }
}

/// The plan in which a rule is needed, without its mutation.
fn biased_for(rule: Rule, seed: u64) -> Plan {
    Plan::biased(seed, None, Mutation::Rule(rule).bias().map(|bias| bias.apply))
}

fn far_from_owners(seed: u64) -> Plan {
    let mut plan = Plan {
        scenario: Some(Scenario::RoundTrips),
        regions: Regions::FAR,
        node_counts: NodeCounts::redundant(true, false),
        ranges: Ranges::owned_in(Region::A),
        keys: 64,
        clients: clients(1),
        think: Duration::from_millis(300),
        joins: None,
        growth: None,
        placing: None,
        ..undisturbed(seed)
    };
    plan.node_counts.for_sql(2);
    // The balancer would move the ranges to the client's region.
    plan.balance.enabled = false;
    plan
}

/// So many clients in each active region.
fn clients(count: usize) -> Clients {
    let host = |(region, router): (Region, &'static str)| ClientHost {
        workers: (1..=count)
            .map(|number| (WorkloadKind::Bank, format!("bank-{region}{number}")))
            .collect(),
        region,
        endpoints: vec![router],
        sessions: 3,
        ..ClientHost::plain()
    };
    Clients {
        hosts: [(Region::A, "router-1"), (Region::B, "router-2")]
            .map(host)
            .into(),
    }
}

/// One replica in each region, of shards with about so many bytes.
fn placing(shard_bytes: u64) -> Placing {
    Placing {
        settings: PlacementSettings {
            replicas: 2,
            max_shard_bytes: shard_bytes * 3 / 2,
            min_shard_bytes: shard_bytes * 3 / 4,
            ..PlacementSettings::default()
        },
        replace_after: Duration::from_secs(600),
        deaths: None,
        loses_only_regions: false,
        cuts: Vec::new(),
    }
}

/// A plan without faults, and with about the settings of a real cluster.
pub(super) fn undisturbed(seed: u64) -> Plan {
    let mut drawn = Plan::new(seed, None);
    drawn.archive.hold_bytes = None;
    drawn.archive.batch_bytes = 256 << 10;
    Plan {
        changes: None,
        shards: Shards::default(),
        engine: None,
        checkpoints: (Duration::from_secs(600), 1_000),
        short_retention: None,
        sweeps: (Duration::from_secs(60), 1_000),
        large: None,
        clocks_beyond_bound: false,
        clock_bound: Duration::from_micros(500),
        latency: (Duration::ZERO, Duration::from_millis(1)),
        tcp_capacity: 1_024,
        lead_ms: Some(0),
        lease_ms: 1_000,
        return_after_ms: 3_000,
        hand_over_bytes: 16 << 20,
        segment_bytes: 1 << 20,
        trim_min_age_ms: None,
        recent_bytes: 128 << 20,
        read_along_entries: 8_192,
        page_bytes: 256 << 10,
        newest_cache_bytes: 64 << 20,
        tight_limits: 0,
        balance: Balance::default(),
        deadline: Duration::from_secs(10),
        sql: None,
        adders: Vec::new(),
        coordination: Coordination::default(),
        has_locks: true,
        is_quiet: false,
        resends: false,
        age: Duration::ZERO,
        chaos: Duration::ZERO,
        faults: Faults::default(),
        ..drawn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scenarios_have_the_sizes_that_the_manual_names() {
        for (scenario, nodes, ranges) in [(Scenario::Small, 20, 64), (Scenario::Large, 60, 256)] {
            let plan = scenario.plan(0);
            assert_eq!(plan.first_nodes().len() + plan.joining().len(), nodes);
            assert_eq!(plan.ranges.count(), ranges);
        }
    }
}

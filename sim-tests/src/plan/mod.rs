//! The plan of a run: everything that the seed chooses. Each run enables a random part of the
//! faults at random rates (swarm testing), because a run with all faults at once hides what only a
//! few of them reveal.
//!
//! Nine clusters in ten raise their version to one with locks. The seed also chooses what a short
//! run would otherwise never reach; `invariants::coverage` counts these paths:
//!
//! | seeds | choice | paths that it opens |
//! |---|---|---|
//! | half | nodes with several roles | `direct-call` without encoding; storage's read `shortcut` and `local-closure`; with SQL, `local-session` |
//! | 4 in 10 | fjall without its threads, with periods of 0.4 to 3 s; one in 20 has sled, the rest memory | `compaction`, `table-ingested`; superseded runs: `run-written`, `run-read`, `run-deleted` |
//! | half | a retention of 1 or 2 s | garbage collection: `sweep`, `purge`; `thin-checkpoint` |
//! | 3 in 4 | checkpoints every few seconds | `increment`, `increment-replayed` from the journal, `partial-merge`, `complete-merge`, `restore-of-parts` |
//! | 1 in 4 | tiny queues, batches and tails | overload, and reads of the log from the disk |
//! | 1 in 8 | only the faults that lead to one rare recovery, some in a cluster that is 11 minutes old | `log-cut`, `log-restart`, `base-recovered`, `older-positions`; a store's `restore`, also from an `other-history` |
//! | a third each | watches; an election; keys that expire | `watch-live`, `watch-catch-up`, `watch-trimmed`, `watch-scanned`; `guard-conflict`; `key-expired`, `lease-expired`, `lease-prolonged` |
//! | 1 in 32 | accounts in two ranges | `deadlock-across` |
//!
//! These changes are no faults, but happen among them:
//!
//! | seeds | change |
//! |---|---|
//! | 1 in 4 | a client sends each `Execute` two or three times, through different query processors |
//! | 3 in 10 | nodes join, and an operator tries to decommission any that is neither a journal node nor known to clients |
//! | every fourth | journal nodes join and leave, and some die for good while leaving. Half of these clusters begin with one journal node. After healing, the groups must be complete and at rest |
//! | every third | shards split and move. In some a storage node dies for good, often with a journal node; trimming must resume |
//! | every ninth | a host splits small shards, which must merge again: a `union` of checkpoints, `union-replayed` from the journal |
//! | half | the balancer acts within seconds |

mod archive;
mod changes;
mod clients;
mod coordination;
mod faults;
mod growth;
mod joins;
mod large;
mod locks;
mod minority;
mod node_counts;
mod outage;
mod placing;
mod ranges;
mod recoveries;
mod regions;
mod retention;
mod scenario;
mod shards;
mod sql;

use std::time::Duration;

use meridian_adjudicator::Balance;
use meridian_storage::Engine;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::mutation::Mutation;
use crate::seams::derive;
use crate::sql::Work;
use crate::workload::OPERATOR;

pub use archive::ArchivePlan;
pub use changes::RangeChanges;
pub use clients::{ClientHost, Clients, WorkloadKind};
pub use coordination::Coordination;
pub use faults::{Faults, MessageFaults};
pub use growth::Growth;
pub use joins::Joins;
pub use large::Large;
pub use node_counts::NodeCounts;
pub use outage::{FAILURES, Failure, Outage};
pub use placing::Placing;
pub use ranges::{MAY_CROSS, Ranges};
pub use regions::{Distances, Region, Regions};
pub use scenario::Scenario;
pub use shards::Shards;
pub use sql::{SqlClients, TableSplits};

/// The minimum memory for recent writes if regions are far apart and transactions take long.
const LEAST_RECENT_BYTES_FAR: usize = 64 << 10;

/// The same if there are SQL clients, whose transactions take many round trips.
const LEAST_RECENT_BYTES_SQL: usize = 1 << 20;
/// With these settings the balancer finds any load too high.
pub const EAGER_BALANCE: Balance = Balance {
    enabled: true,
    interval_ms: 400,
    busy_commits_per_s: 1,
    merge_after_s: 1,
    max_ranges: Ranges::MOST,
};

/// The plan of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Everything else, and every random choice of the run, follows from it.
    pub seed: u64,
    /// The rule that is broken on purpose.
    pub mutation: Option<Mutation>,
    /// Set if the run follows the course of a scenario, instead of random faults.
    pub scenario: Option<Scenario>,
    /// Set if the run has one fault, during which clients must go on.
    pub outage: Option<Outage>,
    /// The regions, and the distances between them.
    pub regions: Regions,
    /// How many nodes of each role there are.
    pub node_counts: NodeCounts,
    /// The ranges at the start.
    pub ranges: Ranges,
    /// The range changes, if any.
    pub changes: Option<RangeChanges>,
    /// The nodes that join, if members change.
    pub joins: Option<Joins>,
    /// Set if journal nodes join and leave too.
    pub growth: Option<Growth>,
    /// Set if the cluster places its shards.
    pub placing: Option<Placing>,
    /// Which keys each storage node holds.
    pub shards: Shards,
    /// The engine of the storage nodes; `None` to keep versions in memory.
    pub engine: Option<Engine>,
    /// The archive.
    pub archive: ArchivePlan,
    /// How often storage nodes write checkpoints, and how many versions at a time.
    pub checkpoints: (Duration, usize),
    /// A retention of seconds; `None` to use the default, which is longer than a run.
    pub short_retention: Option<Duration>,
    /// The pause between two passes of garbage collection, and how many versions it examines at a
    /// time.
    pub sweeps: (Duration, usize),
    /// The period of fjall's superseded versions.
    pub period: Duration,
    /// Set if SQL transactions are large and long.
    pub large: Option<Large>,
    /// Clocks may exceed their bound by far during the faults. Then recency (I1) is not promised,
    /// but everything else is.
    pub clocks_beyond_bound: bool,
    /// The error bound of clocks.
    pub clock_bound: Duration,
    /// The minimum and maximum network latency.
    pub latency: (Duration, Duration),
    /// How many data segments of a connection may be in flight.
    pub tcp_capacity: usize,
    /// Processes run in random order within a step.
    pub random_order: bool,
    /// The lead (R16); `None` to let owners choose it.
    pub lead_ms: Option<u64>,
    /// The length of a lease.
    pub lease_ms: u64,
    /// How long a preferred owner must be ready before it gets its range back.
    pub return_after_ms: u64,
    /// Memory for the recent writes that an owner hands over.
    pub hand_over_bytes: usize,
    /// The size of a journal segment.
    pub segment_bytes: u64,
    /// The minimum age of entries that journal nodes trim; `None` to use the default, which is
    /// longer than a run.
    pub trim_min_age_ms: Option<u64>,
    /// Memory for recent writes at an adjudicator. With little, old transactions fail.
    pub recent_bytes: usize,
    /// How many entries a standby may lag behind before it reads the log.
    pub read_along_entries: u64,
    /// The size of a page of a scan.
    pub page_bytes: usize,
    /// The memory of a storage node's cache of newest versions: too little for most of them, or
    /// enough for all.
    pub newest_cache_bytes: u64,
    /// A set of limits of queues, batches and memory that are tiny, as bits.
    pub tight_limits: u32,
    /// The settings of the balancer: the defaults, or ones with which it acts within seconds.
    pub balance: Balance,
    /// The deadline of client calls.
    pub deadline: Duration,
    /// The clients of each workload.
    pub clients: Clients,
    /// The SQL clients, if any.
    pub sql: Option<SqlClients>,
    /// The hosts of the clients that add to numbers.
    pub adders: Vec<ClientHost>,
    /// The clients that use watches and leases.
    pub coordination: Coordination,
    /// Whether the cluster version is raised to one with locks before the clients begin.
    pub has_locks: bool,
    /// Nothing disturbs the run, so no lock is lost, and READ COMMITTED never fails with 40001.
    pub is_quiet: bool,
    /// Whether a client sends its transactions again through other query processors.
    pub resends: bool,
    /// How many keys each workload has. Few keys cause conflicts.
    pub keys: usize,
    /// The maximum think time of a client between two transactions.
    pub think: Duration,
    /// How much time is skipped between the first commit and the start of the clients.
    pub age: Duration,
    /// How long faults are injected.
    pub chaos: Duration,
    /// The faults, and how often each occurs.
    pub faults: Faults,
}

/// Often, or so rarely that it never happens in a run.
fn checkpoints(rng: &mut StdRng) -> (Duration, usize) {
    let interval = *pick(rng, &[600_000, 4_000, 1_000, 1_000]);
    (Duration::from_millis(interval), *pick(rng, &[3, 10, 1_000]))
}

/// Four seeds in ten use the default engine. In memory, a crash can lose any tail of the batches.
fn engine(rng: &mut StdRng) -> Option<Engine> {
    match rng.random_range(0..20) {
        0 => Some(Engine::Sled),
        1..=8 => Some(Engine::Fjall),
        _ => None,
    }
}

impl Plan {
    /// The plan of a seed.
    pub fn new(seed: u64, mutation: Option<Mutation>) -> Self {
        let bias = mutation.and_then(Mutation::bias);
        Self::biased(seed, mutation, bias.map(|bias| bias.apply))
    }

    /// The same, with a bias in place of the choices that make seeds special.
    fn biased(seed: u64, mutation: Option<Mutation>, bias: Option<fn(&mut Self)>) -> Self {
        // Each part draws from random numbers of its own, so a change of one part leaves the others
        // as they were.
        let part = |name: &str| StdRng::seed_from_u64(derive(seed, &format!("plan {name}")));
        let rng = &mut part("settings");
        let slowest = *pick(rng, &[2, 5, 20, 60]);
        let regions = Regions::new(&mut part("regions"));
        let mut plan = Self {
            seed,
            mutation,
            scenario: None,
            outage: None,
            regions,
            node_counts: NodeCounts::new(&mut part("shape"), &regions),
            ranges: Ranges::default(),
            changes: None,
            joins: None,
            growth: None,
            placing: None,
            shards: Shards::default(),
            engine: engine(&mut part("engine")),
            archive: ArchivePlan::new(&mut part("archive")),
            checkpoints: checkpoints(&mut part("checkpoints")),
            short_retention: None,
            sweeps: (Duration::from_secs(60), 1_000),
            period: Duration::from_millis(*pick(&mut part("period"), &[400, 1_000, 3_000])),
            large: None,
            clocks_beyond_bound: part("clocks").random_bool(0.12),
            clock_bound: Duration::from_micros(*pick(rng, &[10, 500, 2_000, 10_000, 50_000])),
            latency: (Duration::ZERO, Duration::from_millis(slowest)),
            tcp_capacity: *pick(rng, &[256, 1_024]),
            random_order: rng.random_bool(0.7),
            lead_ms: if rng.random_bool(0.3) {
                None
            } else {
                Some(*pick(rng, &[0, 0, 10, 40]))
            },
            lease_ms: *pick(rng, &[300, 1_000, 3_000]),
            return_after_ms: 0,
            hand_over_bytes: 0,
            segment_bytes: *pick(rng, &[16 << 10, 64 << 10, 256 << 10]),
            trim_min_age_ms: None,
            recent_bytes: *pick(rng, &[4 << 10, 1 << 20, 16 << 20]),
            deadline: Duration::from_millis(*pick(rng, &[1_500, 4_000, 10_000])),
            read_along_entries: *pick(&mut part("standby"), &[1, 10, 100, 8_192]),
            page_bytes: *pick(&mut part("pages"), &[600, 4 << 10, 256 << 10]),
            newest_cache_bytes: *pick(&mut part("newest cache"), &[2 << 10, 6 << 10, 64 << 20]),
            tight_limits: 0,
            balance: *pick(&mut part("balance"), &[Balance::default(), EAGER_BALANCE]),
            clients: Clients::new(&mut part("clients")),
            sql: SqlClients::new(&mut part("sql")),
            adders: Vec::new(),
            coordination: Coordination::default(),
            has_locks: false,
            is_quiet: false,
            resends: part("resends").random_bool(0.5),
            keys: *pick(rng, &[3, 6, 20]),
            think: Duration::from_millis(*pick(rng, &[5, 30, 120])),
            age: Duration::ZERO,
            chaos: Duration::from_secs(rng.random_range(8..=20)),
            faults: Faults::new(&mut part("faults")),
        };
        let placement = &mut part("placement");
        plan.return_after_ms = *pick(placement, &[200, 1_000, 3_000]);
        plan.hand_over_bytes = *pick(placement, &[1 << 10, 16 << 20, 16 << 20]);
        let trimming = &mut part("trimming");
        if trimming.random_bool(0.5) {
            plan.trim_min_age_ms = Some(trimming.random_range(1_000..=3_000));
            plan.segment_bytes = *pick(trimming, &[4 << 10, 8 << 10, 16 << 10]);
        }
        let losing = &mut part("storage loss");
        let mean = Duration::from_millis(losing.random_range(2_000..=8_000));
        plan.faults.storage_loss = losing.random_bool(0.3).then_some(mean);
        let copying = &mut part("older disks");
        for kind in [
            &mut plan.faults.older_journal_disk,
            &mut plan.faults.older_storage_disk,
        ] {
            let mean = Duration::from_millis(copying.random_range(500..=4_000));
            *kind = copying.random_bool(0.25).then_some(mean);
        }
        plan.ranges = Ranges::new(&mut part("ranges"), &plan.clients, plan.keys);
        let is_one_range = plan.ranges.count() == 1;
        plan.changes = RangeChanges::new(&mut part("changes"), &plan.clients, plan.keys, is_one_range);
        plan.shards = Shards::new(
            &mut part("shards"),
            &plan.node_counts,
            &regions,
            &plan.clients,
            plan.keys,
        );
        if let Some(distances) = regions.distances {
            plan.spread_out(&distances, &mut part("far"));
        }
        for host in &mut plan.clients.hosts {
            host.fit(&plan.node_counts);
        }
        let ahead = &mut part("clocks ahead");
        if ahead.random_bool(0.06) {
            plan.clocks_beyond_bound = true;
            plan.faults.clocks_ahead = Some(Duration::from_millis(ahead.random_range(2_000..=8_000)));
        }
        if plan.clocks_beyond_bound {
            plan.faults.clock_jump.get_or_insert(Duration::from_secs(2));
        }
        plan.add_locks(&mut part("locks"));
        if let Some(bias) = bias {
            bias(&mut plan);
        } else {
            plan.vary(&part);
            plan.coordination = Coordination::new(&mut part("coordination"));
            plan.choose_table_splits(&mut part("table splits"));
            let keeps_members = !plan.has_locks || plan.is_quiet || minority::spares_majority(seed);
            plan.joins = Joins::new(&mut part("joins")).filter(|_| !keeps_members);
            plan.growth = Growth::new(seed, &mut part("growth")).filter(|_| plan.has_locks);
            if plan.may_place() {
                plan.place(&mut part("shard placement"));
                if seed % 9 == 4 {
                    plan.merge_shards();
                }
            }
            plan.choose_sql_feature(&mut part("sql feature"));
            if sql::has_partitions(seed) {
                plan.change_partitions();
            }
        }
        // R22 holds while the journal keeps the first commit, which is minutes outside simulations.
        plan.resends &= plan.trim_min_age_ms.is_none();
        if let Some(changes) = &mut plan.changes {
            changes.host.fit(&plan.node_counts);
        }
        if plan.sql.is_some() {
            plan.add_sql(&mut part("sql ranges"));
        }
        if let Some(growth) = plan.growth {
            plan.grow(growth, &mut part("growing nodes"));
        }
        plan.fit_coordination();
        plan
    }

    /// Makes the choices that are left to the bias of a mutation, if there is one.
    fn vary(&mut self, part: &impl Fn(&str) -> StdRng) {
        let roles = &mut part("roles");
        if roles.random_bool(0.5) {
            self.node_counts.share(roles);
        }
        let retention = &mut part("retention");
        // Without pins, SQL transactions may all take longer than the retention.
        let may_be_short = !self.clocks_beyond_bound && (self.sql.is_none() || self.has_locks);
        if locks::is_quiet(self.seed) {
            let first = locks::has_divided_accounts(self.seed).then_some(Work::Transfers);
            self.make_quiet(SqlClients {
                has_offers: first.is_none(),
                ..SqlClients::quiet(&mut part("quiet"), first)
            });
        } else if large::is_large(self.seed) {
            self.make_large(&mut part("large"), self.seed % 64 != 25);
            if large::shares_tables(self.seed) {
                self.share_tables();
            } else if large::has_inserts(self.seed) {
                self.insert_bales();
            }
        } else if minority::spares_majority(self.seed) {
            self.spare_majority();
        } else {
            if may_be_short && retention.random_bool(0.6) {
                self.shorten_retention(retention);
            }
            let limits = &mut part("limits");
            self.tight_limits = if limits.random_bool(0.3) {
                limits.random()
            } else {
                0
            };
            let disks = &mut part("checkpoint disks");
            let mean = Duration::from_millis(disks.random_range(500..=4_000));
            self.faults.checkpoint_disk = disks.random_bool(0.3).then_some(mean);
            let damage = &mut part("store damage");
            let mean = Duration::from_millis(damage.random_range(2_000..=6_000));
            // With both faults, a node may have no copy of its keys left.
            let is_damaged = damage.random_bool(0.5) && self.faults.checkpoint_disk.is_none();
            self.faults.store_damage = is_damaged.then_some(mean);
            let firewall = &mut part("firewall");
            let mean = Duration::from_millis(firewall.random_range(1_000..=6_000));
            self.faults.firewall = firewall.random_bool(0.25).then_some(mean);
            let gray = &mut part("gray failures");
            let mean = Duration::from_millis(gray.random_range(1_000..=6_000));
            // Not in the first seeds, on which the regressions of mutations rely.
            self.faults.gray = (self.seed % 9 >= 7).then_some(mean);
            if self.seed % 4 >= 2 {
                self.divide_numbers();
            }
            self.aim_at_recovery();
        }
    }

    /// Adapts the plan to its SQL clients.
    fn add_sql(&mut self, rng: &mut StdRng) {
        self.ranges.divide_sql(rng);
        if locks::has_divided_accounts(self.seed) && self.is_quiet {
            self.ranges.divide_at(SqlClients::middle_account());
        }
        self.recent_bytes = self.recent_bytes.max(LEAST_RECENT_BYTES_SQL);
        if let Some(changes) = &mut self.changes {
            changes.keys.extend(SqlClients::borders());
        }
        self.node_counts
            .for_sql(self.sql.as_ref().map_or(0, |sql| sql.nodes));
    }

    /// Adapts settings to regions that are far apart.
    fn spread_out(&mut self, distances: &Distances, rng: &mut StdRng) {
        self.latency.1 = self.latency.1.min(Duration::from_millis(5));
        // At least four round trips to a quorum.
        let shortest = distances.round_trip().as_millis() * 4;
        self.lease_ms = self.lease_ms.max(u64::try_from(shortest).unwrap_or(u64::MAX));
        // With less memory, transactions that take several round trips would always fail, because
        // other clients write all the time.
        self.recent_bytes = self.recent_bytes.max(LEAST_RECENT_BYTES_FAR);
        for host in &mut self.clients.hosts {
            host.move_to(*pick(rng, &Region::ACTIVE), rng);
        }
        self.faults.add_regions(rng);
    }

    /// Whether the cluster archives.
    pub fn has_archive(&self) -> bool {
        self.node_counts.count(crate::cluster::Role::Archive) > 0
    }

    /// The membership changes that an operator makes at random.
    pub fn random_joins(&self) -> Option<&Joins> {
        self.joins
            .as_ref()
            .filter(|_| self.scenario.is_none() && self.outage.is_none())
    }

    /// The nodes that may join, with their roles.
    pub fn joining(&self) -> Vec<(String, Vec<crate::cluster::Role>)> {
        self.joins.iter().flat_map(|joins| joins.nodes.clone()).collect()
    }

    /// The region of a node or of a client's host.
    pub fn region_of(&self, host: &str) -> Region {
        let client = host
            .strip_prefix(CLIENT_HOST)
            .and_then(|number| number.parse().ok());
        let client = client.and_then(|number: usize| self.clients.hosts.get(number.checked_sub(1)?));
        let adder = host
            .strip_prefix(ADDER_HOST)
            .and_then(|number| number.parse().ok());
        let adder = adder.and_then(|number: usize| self.adders.get(number.checked_sub(1)?));
        let operator = self.changes.as_ref().filter(|_| host == OPERATOR);
        let mut coordinating = self.coordination.named_hosts();
        let coordinating = coordinating.find_map(|(name, found)| (name == host).then_some(found));
        let client = client.or(adder).or(coordinating);
        let client = client.or(operator.map(|changes| &changes.host));
        client.map_or_else(|| self.regions.of_node(host), |client| client.region)
    }
}

/// The prefix of client hosts; a number from one on follows.
pub const CLIENT_HOST: &str = "client-";
/// The prefix of the hosts of clients that add; a number from one on follows.
pub const ADDER_HOST: &str = "adder-";

fn pick<'a, T>(rng: &mut StdRng, from: &'a [T]) -> &'a T {
    match from.choose(rng) {
        Some(found) => found,
        None => unreachable!("a choice among nothing"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_keep_versions_in_memory_and_in_either_engine() {
        let engines: Vec<_> = (0..400).map(|seed| Plan::new(seed, None).engine).collect();
        for (engine, least) in [(None, 180), (Some(Engine::Fjall), 130), (Some(Engine::Sled), 8)] {
            let count = engines.iter().filter(|chosen| **chosen == engine).count();
            assert!(count >= least, "{engine:?}: {count}");
        }
    }
}

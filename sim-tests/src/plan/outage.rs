//! Plans with one lasting fault of a node or a link, during which the clients of all other nodes
//! must go on. Timers have their defaults, because the pauses are measured.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::scenario::undisturbed;
use super::{ClientHost, Clients, Growth, Joins, NodeCounts, Plan, Ranges, Regions, WorkloadKind, pick};
use crate::cluster::Role;
use crate::cluster::firewall::Block;
use crate::faults::{Cut, Gray};
use crate::seams::derive;
use crate::workload::accounts;

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The way from the node to its peers is cut.
    Outward(Cut),
    /// The way from its peers to the node is cut.
    Inward(Cut),
    /// All processes run for only a tenth of the time. No range may move.
    Starvation,
    /// The node's process is killed.
    Crash,
    /// The node is slow.
    Slow(Gray),
    /// All nodes are late. No range may move.
    AllLate,
    /// Nothing: ranges split, move and merge, and another node replaces this one.
    Changes,
    /// SQL statements compute without end at the node. No range may move.
    Runaways,
}

const DROPPED: Cut = Cut::Connections(Block::Dropped);
const REFUSED: Cut = Cut::Connections(Block::Refused);

/// Consecutive cases take these in turn, except the last, which is costly and runs only by name.
/// Those named `link-` hit only one link of the node.
pub const FAILURES: [(&str, Failure); 22] = [
    ("out-dropped", Failure::Outward(DROPPED)),
    ("late", Failure::Slow(Gray::Late)),
    ("changes", Failure::Changes),
    ("starved", Failure::Starvation),
    ("in-dropped", Failure::Inward(DROPPED)),
    ("link-held", Failure::Outward(Cut::Hold)),
    ("out-refused", Failure::Outward(REFUSED)),
    ("in-refused", Failure::Inward(REFUSED)),
    ("throttled", Failure::Slow(Gray::Throttled)),
    ("link-in-dropped", Failure::Inward(DROPPED)),
    ("link-out-refused", Failure::Outward(REFUSED)),
    ("held", Failure::Outward(Cut::Hold)),
    ("out-lost", Failure::Outward(Cut::Oneway)),
    ("in-lost", Failure::Inward(Cut::Oneway)),
    ("all-late", Failure::AllLate),
    ("link-out-dropped", Failure::Outward(DROPPED)),
    ("hanging-disk", Failure::Slow(Gray::HangingDisk)),
    ("link-in-refused", Failure::Inward(REFUSED)),
    ("link-out-lost", Failure::Outward(Cut::Oneway)),
    ("link-in-lost", Failure::Inward(Cut::Oneway)),
    ("crash", Failure::Crash),
    ("runaways", Failure::Runaways),
];

/// Of every 32 seeds of an ordinary series, these are outages.
const ORDINARY_SEEDS: [u64; 3] = [3, 16, 17];

/// The one fault of a run.
#[derive(Clone, Debug)]
pub struct Outage {
    /// Its kind.
    pub failure: Failure,
    /// The node that it hits.
    pub node: String,
    /// The other ends of the links that fail.
    pub peers: Vec<String>,
    /// Whether it ends and begins again.
    pub flaps: bool,
    /// Whether the cluster is quiescent when the fault begins and the clients return.
    pub follows_rest: bool,
    /// The clients that must go on, and how much longer their transactions take without the node.
    pub healthy_clients: Vec<(String, Duration)>,
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flapping = if self.flaps { ", flapping" } else { "" };
        let rested = if self.follows_rest { ", after a rest" } else { "" };
        write!(
            f,
            "{:?} of {} beside {}{flapping}{rested}",
            self.failure,
            self.node,
            self.peers.join(" ")
        )
    }
}

impl Plan {
    /// The outage that takes the place of this seed in an ordinary series, if any.
    pub fn outage_in_series(seed: u64) -> Option<Self> {
        let index = ORDINARY_SEEDS.iter().position(|rest| seed % 32 == *rest)?;
        Some(Self::of_outage(
            seed,
            seed / 32 * ORDINARY_SEEDS.len() as u64 + index as u64,
            None,
        ))
    }

    /// An outage with the named failure, or else that of the `case`. Its three lowest bits choose
    /// regions, another node than the first owner, and one role on each node.
    pub fn of_outage(seed: u64, case: u64, name: Option<&str>) -> Self {
        let rng = &mut StdRng::seed_from_u64(derive(seed, "plan outage"));
        let [has_regions, spares_owner, is_apart] = [1, 2, 4].map(|bit| case & bit != 0);
        let named = FAILURES.into_iter().find(|(known, _)| Some(*known) == name);
        let (name, failure) = named.unwrap_or(FAILURES[(case % (FAILURES.len() as u64 - 1)) as usize]);
        // Runaway statements must share a process with the owner.
        let is_apart = is_apart && failure != Failure::Runaways;
        let mut plan = Self {
            regions: if has_regions { Regions::NEAR } else { Regions::ONE },
            node_counts: NodeCounts::redundant(has_regions, is_apart),
            keys: 64,
            think: Duration::from_millis(150),
            joins: None,
            growth: None,
            placing: None,
            ..undisturbed(seed)
        };
        plan.balance.enabled = false;
        if failure == Failure::Runaways {
            plan.node_counts.for_sql(1);
        }
        let keys_per_range = plan.keys / *pick(rng, &[1, 2, 4]);
        plan.ranges = Ranges::at(accounts(&plan).into_iter().step_by(keys_per_range).skip(1));
        plan.clients = clients(&plan);
        let services: &[&str] = match (failure, spares_owner) {
            (Failure::Changes, _) => &["adjudicator-2"],
            (Failure::Slow(Gray::HangingDisk), false) => &["journal-1", "storage-1"],
            (Failure::Slow(Gray::HangingDisk), true) => &["journal-2", "journal-3", "storage-2"],
            (Failure::Runaways, _) | (_, false) => &["adjudicator-1"],
            (_, true) => &["journal-2", "journal-3", "storage-2", "query-2"],
        };
        let node = plan
            .node_counts
            .node_of(pick::<&str>(rng, services))
            .unwrap_or_default();
        plan.outage = Some(outage(&plan, failure, node, name.starts_with("link-"), rng));
        if failure == Failure::Changes {
            plan.add_successor();
        }
        plan
    }

    /// Whether an operator makes each planned change once.
    pub fn has_planned_changes(&self) -> bool {
        self.outage
            .as_ref()
            .is_some_and(|outage| outage.failure == Failure::Changes)
    }

    /// Lets a node join that can replace the second one of each role.
    fn add_successor(&mut self) {
        let roles = vec![
            Role::Journal,
            Role::Adjudicator,
            Role::Storage,
            Role::Query,
            Role::Router,
        ];
        self.joins = Some(Joins {
            nodes: vec![("journal-8".to_owned(), roles)],
            ..Joins::of_storage(Duration::ZERO)
        });
        self.growth = Some(Growth {
            replace_after: Duration::from_secs(600),
            ..Growth::restless()
        });
        // A change must meet transactions at every stage.
        self.think /= 5;
        if let Some(host) = self.clients.hosts.get_mut(1) {
            host.endpoints.push("router-1");
        }
    }
}

/// Two clients at each router, which know no other one.
fn clients(plan: &Plan) -> Clients {
    let routers = ["router-1", "router-2", "router-3"].into_iter().zip(1..);
    let host = |(router, number): (&'static str, usize)| ClientHost {
        workers: ["a", "b"]
            .map(|name| (WorkloadKind::Bank, format!("bank-{number}{name}")))
            .into(),
        region: plan.regions.of(Role::Router, number),
        endpoints: vec![router],
        sessions: 3,
        ..ClientHost::plain()
    };
    let hosts = routers
        .take(plan.node_counts.count(Role::Router))
        .map(host)
        .collect();
    Clients { hosts }
}

fn outage(plan: &Plan, failure: Failure, node: String, is_link: bool, rng: &mut StdRng) -> Outage {
    let node_of = |service: &str| plan.node_counts.node_of(service).unwrap_or_default();
    let mut peers = Vec::from_iter(plan.node_counts.nodes().into_iter().map(|(name, _)| name));
    peers.retain(|peer| *peer != node);
    if is_link {
        peers = vec![pick(rng, &peers).clone()];
    }
    let are_all_healthy = is_link || failure == Failure::Runaways;
    let is_healthy =
        |host: &&ClientHost| are_all_healthy || host.endpoints.iter().all(|router| node_of(router) != node);
    let clients = plan.clients.hosts.iter().filter(is_healthy).flat_map(|host| {
        let detour = detour(plan, host, &node);
        host.workers.iter().map(move |(_, name)| (name.clone(), detour))
    });
    Outage {
        healthy_clients: clients.collect(),
        flaps: matches!(failure, Failure::Outward(_) | Failure::Inward(_)) && rng.random_bool(0.4),
        follows_rest: rng.random_bool(0.3),
        failure,
        node,
        peers,
    }
}

/// A region has a second query processor, but no second node of another role. Without that one,
/// the two reads and the commit of a transfer may each take a round trip to the other region.
fn detour(plan: &Plan, host: &ClientHost, node: &str) -> Duration {
    let is_needed = plan.region_of(node) == host.region && !node.starts_with(Role::Query.name());
    let distances = plan.regions.distances.filter(|_| is_needed);
    distances.map_or(Duration::ZERO, |distances| 3 * distances.round_trip())
}

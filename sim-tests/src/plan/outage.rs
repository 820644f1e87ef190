//! Plans with one lasting fault of a node or a link, during which the clients of all other nodes
//! must go on. Timers have their defaults, because the pauses are measured.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::scenario::undisturbed;
use super::{ClientHost, Clients, NodeCounts, Plan, Ranges, Regions, WorkloadKind, pick};
use crate::cluster::Role;
use crate::cluster::firewall::Block;
use crate::faults::Cut;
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
}

const DROPPED: Cut = Cut::Connections(Block::Dropped);
const REFUSED: Cut = Cut::Connections(Block::Refused);

/// Consecutive seeds take these in turn. The flag says that only one link fails.
const FAILURES: [(Failure, bool); 15] = [
    (Failure::Outward(DROPPED), false),
    (Failure::Inward(DROPPED), false),
    (Failure::Outward(Cut::Hold), true),
    (Failure::Starvation, false),
    (Failure::Outward(REFUSED), false),
    (Failure::Inward(REFUSED), false),
    (Failure::Inward(DROPPED), true),
    (Failure::Outward(REFUSED), true),
    (Failure::Outward(Cut::Hold), false),
    (Failure::Outward(Cut::Oneway), false),
    (Failure::Inward(Cut::Oneway), false),
    (Failure::Outward(DROPPED), true),
    (Failure::Inward(REFUSED), true),
    (Failure::Outward(Cut::Oneway), true),
    (Failure::Inward(Cut::Oneway), true),
];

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
    /// The clients that must go on.
    pub healthy_clients: Vec<String>,
}

/// The plan of a seed. Any 60 consecutive seeds have each failure in each of four layouts.
pub(super) fn plan(seed: u64) -> Plan {
    let rng = &mut StdRng::seed_from_u64(derive(seed, "plan outage"));
    let has_regions = seed % 2 == 1;
    let mut plan = Plan {
        regions: if has_regions { Regions::NEAR } else { Regions::ONE },
        node_counts: NodeCounts::redundant(has_regions, seed / 30 % 2 == 1),
        keys: 64,
        think: Duration::from_millis(300),
        joins: None,
        growth: None,
        placing: None,
        ..undisturbed(seed)
    };
    plan.balance.enabled = false;
    let keys_per_range = plan.keys / *pick(rng, &[1, 2, 4]);
    plan.ranges = Ranges::at(accounts(&plan).into_iter().step_by(keys_per_range).skip(1));
    plan.clients = clients(&plan);
    plan.outage = Some(outage(&plan, rng));
    plan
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

fn outage(plan: &Plan, rng: &mut StdRng) -> Outage {
    let (failure, is_link) = FAILURES[(plan.seed % FAILURES.len() as u64) as usize];
    let node_of = |service: &str| plan.node_counts.node_of(service).unwrap_or_default();
    let node = node_of(if rng.random_bool(0.6) {
        "adjudicator-1"
    } else {
        pick::<&str>(
            rng,
            &["journal-1", "journal-3", "storage-1", "query-1", "query-2"],
        )
    });
    let mut peers = Vec::from_iter(plan.node_counts.nodes().into_iter().map(|(name, _)| name));
    peers.retain(|peer| *peer != node);
    if is_link {
        peers = vec![pick(rng, &peers).clone()];
    }
    let is_healthy =
        |host: &&ClientHost| is_link || host.endpoints.iter().all(|router| node_of(router) != node);
    let workers = plan
        .clients
        .hosts
        .iter()
        .filter(is_healthy)
        .flat_map(|host| &host.workers);
    Outage {
        healthy_clients: workers.map(|(_, name)| name.clone()).collect(),
        flaps: rng.random_bool(0.4),
        failure,
        node,
        peers,
    }
}

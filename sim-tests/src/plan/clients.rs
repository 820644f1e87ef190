//! Chooses the clients of a run.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::{NodeCounts, Region, pick};
use crate::workload;

/// The workload of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadKind {
    /// Transfers between accounts, and sums.
    Bank,
    /// Appends to lists.
    Lists,
    /// Reads and writes of registers, including blind writes.
    Registers,
    /// Writes of new keys, never overwritten.
    Ledger,
    /// New keys that several clients want to insert; only one may succeed.
    Inserts,
    /// Counters that are read and written.
    Counters,
    /// Two keys of which one must keep its value: write skew.
    Pairs,
    /// Ranges that may hold a limited number of keys: phantoms.
    Slots,
    /// Long scans concurrent with writers.
    Pages,
    /// Transactions that roll back to savepoints.
    Savepoints,
    /// Clients that crash.
    Mortals,
}

impl WorkloadKind {
    /// All workloads, with their probability and number of clients.
    const ALL: [(Self, f64, usize); 11] = [
        (Self::Lists, 1.0, 2),
        (Self::Ledger, 1.0, 1),
        (Self::Bank, 0.6, 2),
        (Self::Registers, 0.6, 2),
        (Self::Inserts, 0.4, 2),
        (Self::Counters, 0.4, 2),
        (Self::Pairs, 0.5, 2),
        (Self::Slots, 0.4, 2),
        (Self::Pages, 0.4, 2),
        (Self::Savepoints, 0.4, 1),
        (Self::Mortals, 0.5, 2),
    ];

    /// All workloads.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().map(|(kind, ..)| kind)
    }

    /// The prefix of the workload's keys.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Bank => workload::BANK,
            Self::Lists => workload::LISTS,
            Self::Registers => workload::REGISTERS,
            Self::Ledger => workload::LEDGER,
            Self::Inserts => workload::INSERTS,
            Self::Counters => workload::COUNTERS,
            Self::Pairs => workload::PAIRS,
            Self::Slots => workload::SLOTS,
            Self::Pages => workload::PAGES,
            Self::Savepoints => workload::SAVEPOINTS,
            Self::Mortals => workload::MORTALS,
        }
    }
}

impl fmt::Display for WorkloadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A process whose clients share one instance of the library.
#[derive(Clone, Debug)]
pub struct ClientHost {
    /// The clients, by workload and name.
    pub workers: Vec<(WorkloadKind, String)>,
    /// Its region.
    pub region: Region,
    /// The nodes that it connects to, the preferred first: routers or query processors.
    pub endpoints: Vec<&'static str>,
    /// How many sessions it keeps open.
    pub sessions: usize,
    /// How long a session accepts new transactions.
    pub session_lifetime: Duration,
}

/// All clients of a run.
#[derive(Clone, Debug)]
pub struct Clients {
    /// Their processes.
    pub hosts: Vec<ClientHost>,
}

impl Clients {
    /// Chooses the clients of a seed.
    pub(super) fn new(rng: &mut StdRng) -> Self {
        let mut workers = Vec::new();
        for (kind, likely, count) in WorkloadKind::ALL {
            if rng.random_bool(likely) {
                workers.extend((1..=count).map(|number| (kind, format!("{kind}-{number}"))));
            }
        }
        workers.shuffle(rng);
        let count = rng.random_range(3..=4);
        let mut hosts: Vec<ClientHost> = (0..count).map(|_| ClientHost::new(rng)).collect();
        for (index, worker) in workers.into_iter().enumerate() {
            if let Some(host) = hosts.get_mut(index % count) {
                host.workers.push(worker);
            }
        }
        hosts.retain(|host| !host.workers.is_empty());
        Self { hosts }
    }

    /// Only workloads whose reads are checked at commit, with many clients each.
    pub fn checking() -> Self {
        Self::many([
            WorkloadKind::Lists,
            WorkloadKind::Pairs,
            WorkloadKind::Slots,
            WorkloadKind::Registers,
        ])
    }

    /// Only workloads that run a transaction in one call, with many clients each.
    pub fn calling() -> Self {
        Self::many([WorkloadKind::Inserts, WorkloadKind::Counters])
    }

    /// Only workloads that delete, scan and read the past, with many clients each.
    pub fn paging() -> Self {
        Self::many([WorkloadKind::Pages, WorkloadKind::Registers])
    }

    fn many<const KINDS: usize>(kinds: [WorkloadKind; KINDS]) -> Self {
        let hosts = (1..=4).map(|host| ClientHost {
            workers: kinds.map(|kind| (kind, format!("{kind}-{host}"))).into(),
            ..ClientHost::plain()
        });
        Self {
            hosts: hosts.collect(),
        }
    }

    /// The workloads of the run, each once.
    pub fn kinds(&self) -> impl Iterator<Item = WorkloadKind> + '_ {
        let workers = self.hosts.iter().flat_map(|host| &host.workers);
        let kinds: BTreeSet<WorkloadKind> = workers.map(|(kind, _)| *kind).collect();
        kinds.into_iter()
    }
}

impl ClientHost {
    /// A host without clients, with the usual endpoints.
    pub fn plain() -> Self {
        Self {
            workers: Vec::new(),
            region: Region::Local,
            endpoints: vec!["router-1"],
            sessions: 1,
            session_lifetime: Duration::from_secs(600),
        }
    }

    /// A host without clients that connects to routers only.
    pub(super) fn at_routers(region: Region) -> Self {
        Self {
            region,
            endpoints: vec!["router-1", "router-2"],
            ..Self::plain()
        }
    }

    /// Drops endpoints that the cluster does not have. Without any, it uses the first router.
    pub(super) fn fit(&mut self, node_counts: &NodeCounts) {
        self.endpoints.retain(|endpoint| node_counts.has(endpoint));
        if self.endpoints.is_empty() {
            self.endpoints = Self::plain().endpoints;
        }
    }

    /// Moves the host to a region. It connects to the nodes there, and sometimes to another
    /// region's when these fail.
    pub(super) fn move_to(&mut self, region: Region, rng: &mut StdRng) {
        self.region = region;
        let [router, query, far_router, far_query] = match region {
            Region::B => ["router-2", "query-2", "router-1", "query-1"],
            _ => ["router-1", "query-1", "router-2", "query-2"],
        };
        let endpoints: &[&[&'static str]] = &[
            &[router],
            &[router, far_router],
            &[router, far_router],
            &[query, router],
            &[query, far_router],
            &[router, far_query],
        ];
        self.endpoints = pick(rng, endpoints).to_vec();
    }

    pub(super) fn new(rng: &mut StdRng) -> Self {
        let endpoints: &[&[&str]] = &[
            &["router-1"],
            &["router-1", "query-1"],
            &["query-2", "router-1"],
            &["query-1", "query-2"],
            &["router-2", "router-1"],
            &["router-1", "router-2"],
            &["query-3", "query-1"],
        ];
        Self {
            workers: Vec::new(),
            region: Region::Local,
            endpoints: pick(rng, endpoints).to_vec(),
            sessions: *pick(rng, &[1, 1, 2]),
            session_lifetime: *pick(rng, &[Duration::from_secs(2), Duration::from_secs(600)]),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::plan::Plan;

    #[test]
    fn every_workload_runs_in_many_seeds() {
        let mut seeds: BTreeMap<WorkloadKind, usize> = BTreeMap::new();
        for seed in 0..200 {
            let clients = Plan::new(seed, None).clients;
            assert!(clients.hosts.iter().all(|host| !host.workers.is_empty()));
            let workers = clients.hosts.iter().flat_map(|host| &host.workers);
            let mut kinds: Vec<WorkloadKind> = workers.map(|(kind, _)| *kind).collect();
            kinds.sort_unstable();
            kinds.dedup();
            kinds
                .into_iter()
                .for_each(|kind| *seeds.entry(kind).or_default() += 1);
        }
        assert_eq!(seeds.len(), WorkloadKind::ALL.len());
        assert!(seeds.values().all(|count| *count > 50), "{seeds:?}");
    }
}

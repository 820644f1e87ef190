//! The simulated cluster: nodes with one role or several, each a process on a host of its own.

pub mod clock;
mod config;
pub mod contents;
pub mod disk;
pub mod distances;
pub mod firewall;
pub mod members;
pub mod messages;
pub mod node;
pub mod object_store;
mod placement;
pub mod points;
pub mod postgres;
pub mod process;
pub mod processor;
pub mod sockets;
pub mod stores;
pub mod time;
pub mod traffic;
pub mod versions;
pub mod watched;
pub mod wire;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use meridian::config::File;
use meridian_archive::objects::MemoryObjects;
use meridian_journal::{DiskIdentity, disk as registration};
use meridian_types::{ClusterId, ClusterVersion, DiskId, NodeName, RangeMap};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;
use uuid::Uuid;

use crate::mutation::Environment;
use crate::plan::Plan;
use crate::seams::derive;
use crate::trace::Trace;
use clock::SkewedClock;
use disk::Disk;
use messages::Messages;
use node::Node;
use points::Points;
use sockets::Sockets;
use time::SimTime;
use traffic::Traffic;
use versions::Versions;
use watched::Record;
use wire::{Cuts, SimDialer};

/// The kind of service that a node runs.
pub use meridian::config::Role;

/// The largest clock error that nodes accept: wider than the bound of any plan.
const MAX_CLOCK_ERROR: Duration = Duration::from_millis(250);

/// The state that all nodes and clients of a run share.
pub struct Shared {
    /// The choices of the seed.
    pub plan: Plan,
    /// The configuration that follows from them.
    file: File,
    /// Nodes that join and leave.
    pub members: members::MemberChanges,
    /// Every version that a storage node has stored.
    pub stored: Record,
    /// True time.
    pub time: SimTime,
    /// The log.
    pub trace: Trace,
    /// Connections that break at random.
    pub cuts: Cuts,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The fault points in the code of services.
    pub points: Points,
    /// The directory for stores on the real disk, created when needed. Nothing depends on its name.
    dir: PathBuf,
    /// The files of the archive.
    pub archived: MemoryObjects,
    /// Faults of single messages.
    pub messages: Messages,
    /// Where SQL nodes accept their clients.
    pub postgres: postgres::Ports,
    /// The messages of a scenario.
    pub traffic: Traffic,
    /// Violations that were noticed while the run went on.
    alarms: Mutex<Vec<String>>,
    /// The newest range map that any node has learnt.
    newest_map: RefCell<Arc<RangeMap>>,
    /// The nodes that have learnt of a cluster version with locks.
    knowing_locks: RefCell<BTreeSet<String>>,
    /// How many range changes the operator made, by kind.
    changes: RefCell<BTreeMap<String, u64>>,
    /// Whether a journal node was started on an older copy of its disk.
    has_older_journal: Cell<bool>,
}

impl Shared {
    /// The state at the start.
    pub fn new(plan: Plan, time: SimTime, trace: Trace) -> Result<Rc<Self>, String> {
        let mut rng = StdRng::seed_from_u64(derive(plan.seed, "cluster"));
        let file = config::file(&plan, None)?;
        let first_map = file.range_map();
        Ok(Rc::new(Self {
            file,
            members: members::MemberChanges::new(&plan)?,
            stored: Record::default(),
            cuts: Cuts {
                mean: plan.faults.cut,
                firewall: firewall::Firewall::default(),
                active: Arc::new(AtomicBool::new(false)),
            },
            cluster: ClusterId(Uuid::from_u128(rng.random())),
            dir: scratch().join(format!("meridian-sim-{}", std::process::id())),
            messages: Messages::new(plan.faults.messages, plan.seed),
            plan,
            time,
            trace,
            postgres: postgres::Ports::default(),
            traffic: Traffic::default(),
            points: Points::default(),
            archived: MemoryObjects::default(),
            alarms: Mutex::default(),
            newest_map: RefCell::new(Arc::new(first_map)),
            knowing_locks: RefCell::default(),
            changes: RefCell::default(),
            has_older_journal: Cell::new(false),
        }))
    }

    /// The names of all nodes with this role.
    pub fn names(&self, role: Role) -> Vec<NodeName> {
        self.file.with_role(role)
    }

    /// Records that a node learnt this range map.
    pub fn learnt(&self, node: &str, map: &Arc<RangeMap>) {
        if map.members.stored().is_some() {
            self.members.record(node, map);
        }
        if map.cluster_version >= ClusterVersion::LOCKS {
            self.knowing_locks.borrow_mut().insert(node.to_owned());
        }
        let mut newest = self.newest_map.borrow_mut();
        if map.version > newest.version {
            if let Some(note) = map
                .balance
                .log
                .last()
                .filter(|note| Some(*note) != newest.balance.log.last())
            {
                let verb = note.1.split(' ').next().unwrap_or_default();
                self.count_change(&format!("Balancer-{verb}"));
            }
            for stream in newest.journal.moves.keys() {
                if newest.journal.of(*stream).group != map.journal.of(*stream).group {
                    self.count_change("StreamMoved");
                }
            }
            let (before, now) = (&newest.members.placement, &map.members.placement);
            for (kind, is_new) in [
                ("ShardSplit", now.borders != before.borders),
                ("ReplicaAdded", now.last_id > before.last_id),
            ] {
                if is_new {
                    self.count_change(kind);
                }
            }
            newest.clone_from(map);
        }
    }

    /// Whether all nodes that locks depend on have learnt the cluster version of the plan. After a
    /// restart they must learn it again.
    pub fn is_version_known(&self) -> bool {
        let roles = [Role::Query, Role::Adjudicator].into_iter();
        let mut names = roles.flat_map(|role| self.names(role));
        !self.plan.has_locks || names.all(|name| self.knowing_locks.borrow().contains(&name.0))
    }

    /// The newest range map that any node has learnt.
    pub fn newest_map(&self) -> Arc<RangeMap> {
        self.newest_map.borrow().clone()
    }

    /// Counts a range change.
    pub fn count_change(&self, kind: &str) {
        *self.changes.borrow_mut().entry(kind.to_owned()).or_default() += 1;
    }

    /// The range changes so far, by kind.
    pub fn changes(&self) -> BTreeMap<String, u64> {
        self.changes.borrow().clone()
    }

    /// The range map of the configuration.
    pub fn map(&self) -> RangeMap {
        self.file.range_map()
    }

    /// Opens connections for a client.
    pub fn dialer(&self, client: &str) -> SimDialer {
        self.dialer_of(client, None)
    }

    /// Opens connections for the process behind these sockets.
    fn dialer_of(&self, host: &str, sockets: Option<Sockets>) -> SimDialer {
        let rng = StdRng::seed_from_u64(derive(self.plan.seed, &format!("dialer {host}")));
        SimDialer::new(host, sockets, self.trace.clone(), self.cuts.clone(), rng)
    }

    /// Records a violation, which ends the run.
    pub fn alarm(&self, what: String) {
        tracing::error!(what, "ALARM");
        self.alarms.lock().push(what);
    }

    /// The violations so far.
    pub fn alarms(&self) -> Vec<String> {
        self.alarms.lock().clone()
    }

    /// Removes the directory on the real disk after the cluster was stopped. Not done in `drop`,
    /// because other owners may outlive the run.
    pub fn remove_dir(&self) {
        let _ = std::fs::remove_dir(&self.dir);
    }
}

/// Where stores keep their files. In memory if possible: they sync often, and the simulation
/// decides what a crash leaves.
fn scratch() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    match std::env::var_os("TMPDIR").is_none() && memory.is_dir() {
        true => memory,
        false => std::env::temp_dir(),
    }
}

/// All nodes of the cluster, running or not.
pub struct Cluster {
    /// In the order of their roles.
    pub nodes: Vec<Rc<Node>>,
    /// Draws the order in which processes run in each step, if the plan wants a random one.
    order: Option<RefCell<StdRng>>,
}

impl Cluster {
    /// A new cluster, with registered empty disks.
    pub fn new(shared: &Rc<Shared>) -> Self {
        let mut rng = StdRng::seed_from_u64(derive(shared.plan.seed, "nodes"));
        let nodes = shared.plan.first_nodes().into_iter().chain(shared.plan.joining());
        let nodes = nodes.map(|(name, roles)| Rc::new(new_node(shared, roles, NodeName(name), &mut rng)));
        let nodes = nodes.collect();
        let order = StdRng::seed_from_u64(derive(shared.plan.seed, "order"));
        Self {
            nodes,
            order: shared.plan.random_order.then(|| RefCell::new(order)),
        }
    }

    /// Puts the nodes on the network and starts their processes.
    pub fn start(&self, sim: &mut Sim<'_>) {
        for node in &self.nodes {
            let sockets = node.sockets.clone();
            sim.host(node.name().to_owned(), move || sockets.clone().run());
            node.start();
        }
    }

    /// Stops the storage nodes and removes their stores from the real disk.
    pub fn stop(&self) {
        for node in self.nodes.iter().filter(|node| node.has(Role::Storage)) {
            node.kill();
            node.storage_disk.stores.lose();
        }
    }

    /// Runs every process for one step.
    pub fn step(&self) {
        let mut order: Vec<&Rc<Node>> = self.nodes.iter().collect();
        if let Some(rng) = &self.order {
            order.shuffle(&mut *rng.borrow_mut());
        }
        for node in order {
            node.step();
        }
    }
}

fn new_node(shared: &Rc<Shared>, roles: Vec<Role>, name: NodeName, rng: &mut StdRng) -> Node {
    let plan = &shared.plan;
    let mut clock = SkewedClock::new(shared.time.clone(), plan.clock_bound, MAX_CLOCK_ERROR);
    let is_exact = |role, mutation: Environment| roles.contains(&role) && mutation.is_on(plan.mutation);
    clock.claims_to_be_exact = is_exact(Role::Query, Environment::CommitWaitSkipped)
        || is_exact(Role::Storage, Environment::UncertaintyWaitSkipped);
    clock.skew(rng.random_range(-1.0..=1.0), rng.random_range(-500..=500));
    let versions = match plan.engine.filter(|_| roles.contains(&Role::Storage)) {
        Some(engine) => Versions::in_dir(engine, shared.dir.join(&name.0), plan.period),
        None => Versions::in_memory(),
    };
    let disk = Disk::new(Environment::SyncLies.is_on(plan.mutation), Versions::in_memory());
    let identity = DiskIdentity {
        cluster: shared.cluster,
        node: name.clone(),
        disk_id: DiskId(Uuid::from_u128(rng.random())),
        rejoining: false,
    };
    if roles.contains(&Role::Journal)
        && let Err(error) = registration::initialise_in(&disk.directory(), &identity)
    {
        shared.alarm(format!("{name}: the disk cannot be registered: {error}"));
    }
    Node::new(shared.clone(), roles, identity, Arc::new(clock), disk, versions)
}

//! Injects faults: draws them at the plan's rates, applies them between two steps, and repairs them
//! after a while.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use crate::cluster::firewall::Block;
use crate::cluster::{Cluster, Role, Shared, distances};
use crate::seams::derive;

mod clocks;
mod deaths;
mod disks;
mod gray;
mod links;
mod locks;
mod older_disks;
mod points;
mod processes;
mod regions;
mod silences;
mod stores;
mod timeline;

pub use clocks::FARTHEST;
pub use gray::Gray;
use gray::Grays;
pub use links::Cut;
use links::Links;
use locks::LockLosses;
use older_disks::OlderDisks;
use regions::RepeatedCut;
use timeline::Timeline;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FaultKind {
    Crash,
    Restart,
    PowerLoss,
    Partition,
    Oneway,
    Hold,
    Slow,
    ClockJump,
    ClocksAhead,
    Pause,
    DiskFull,
    DiskError,
    DiskSlow,
    PowerCut,
    DiskLoss,
    StorageLoss,
    CheckpointDisk,
    StoreDamage,
    Point,
    RegionLoss,
    RegionCut,
    Firewall,
    SqlCrash,
    SqlSilence,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// How a fault ends.
#[derive(Debug)]
enum Repair {
    Start(usize),
    Resume(usize),
    Room(usize),
    CheckpointDisk(usize),
    Clocks,
    DiskSpeed,
    Uncut(u64),
    /// A flapping partition.
    CutAgain(RepeatedCut),
    Speed,
}

/// Injects and repairs faults.
pub struct Faults {
    shared: Rc<Shared>,
    rng: StdRng,
    links: Links,
    /// When the next fault of each kind is due, and the mean time between two.
    next: BTreeMap<FaultKind, (Duration, Duration)>,
    repairs: Vec<(Duration, Repair)>,
    next_flush: Duration,
    next_death: Option<Duration>,
    /// The plan's lasting partition, until it is made.
    lasting_cut: Option<[&'static str; 2]>,
    /// Nodes that are down, or going down, by index.
    down: Vec<bool>,
    active: bool,
    /// A journal disk was lost. The next one may be lost once this one is rebuilt.
    has_lost_disk: bool,
    /// A storage node's disk was lost. One per run.
    has_lost_storage: bool,
    older_disks: OlderDisks,
    lock_losses: LockLosses,
    grays: Grays,
    timeline: Timeline,
    /// When the random faults end.
    chaos_end: Duration,
    /// How many faults of each kind there were.
    counts: BTreeMap<String, u64>,
}

impl Faults {
    /// Starts without faults. Hosts are the cluster's nodes, then the clients.
    pub fn new(shared: Rc<Shared>, cluster: &Cluster, clients: &[String]) -> Self {
        let rng = StdRng::seed_from_u64(derive(shared.plan.seed, "faults"));
        let names = cluster.nodes.iter().map(|node| node.name().to_owned());
        Self {
            links: Links::new(
                names.chain(clients.iter().cloned()).collect(),
                shared.cuts.firewall.clone(),
            ),
            down: vec![false; cluster.nodes.len()],
            rng,
            older_disks: OlderDisks::new(&shared.plan),
            lock_losses: LockLosses::new(&shared.plan),
            grays: Grays::new(&shared.plan),
            timeline: Timeline::default(),
            chaos_end: Duration::ZERO,
            shared,
            next: BTreeMap::new(),
            repairs: Vec::new(),
            next_flush: Duration::ZERO,
            next_death: None,
            lasting_cut: None,
            active: false,
            has_lost_disk: false,
            has_lost_storage: false,
            counts: BTreeMap::new(),
        }
    }

    /// How many faults of each kind there were.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        let mut counts = self.counts.clone();
        counts.extend(self.shared.messages.counts());
        counts.extend(self.shared.changes());
        let losses = self.shared.points.lock_losses();
        counts.extend((losses > 0).then(|| ("LockLoss".to_owned(), losses)));
        counts
    }

    /// Starts to inject faults.
    pub fn begin(&mut self) {
        self.active = true;
        self.shared.cuts.active.store(true, Ordering::Relaxed);
        self.shared.messages.set_active(true);
        let faults = self.shared.plan.faults;
        let kinds = [
            (FaultKind::Crash, faults.crash),
            (FaultKind::Restart, faults.restart),
            (FaultKind::PowerLoss, faults.power_loss),
            (FaultKind::Partition, faults.partition),
            (FaultKind::Oneway, faults.oneway),
            (FaultKind::Hold, faults.hold),
            (FaultKind::Slow, faults.slow),
            (FaultKind::ClockJump, faults.clock_jump),
            (FaultKind::ClocksAhead, faults.clocks_ahead),
            (FaultKind::Pause, faults.pause),
            (FaultKind::DiskFull, faults.disk_full),
            (FaultKind::DiskError, faults.disk_error),
            (FaultKind::DiskSlow, faults.disk_slow),
            (FaultKind::PowerCut, faults.power_cut),
            (FaultKind::DiskLoss, faults.disk_loss),
            (FaultKind::Point, faults.points),
            (FaultKind::RegionLoss, faults.region_loss),
            (FaultKind::RegionCut, faults.region_cut),
            (FaultKind::StorageLoss, faults.storage_loss),
            (FaultKind::CheckpointDisk, faults.checkpoint_disk),
            (FaultKind::StoreDamage, faults.store_damage),
            (FaultKind::Firewall, faults.firewall),
            (FaultKind::SqlCrash, faults.sql_crash),
        ];
        let now = self.shared.time.elapsed();
        self.chaos_end = now + self.shared.plan.chaos;
        self.hold_takeovers();
        for (kind, mean) in kinds {
            if let Some(mean) = mean {
                let at = now + spread(&mut self.rng, mean);
                self.next.insert(kind, (at, mean));
            }
        }
        if let Some(period) = faults.sql_silence {
            self.next.insert(FaultKind::SqlSilence, (now + period, period));
        }
        self.older_disks.begin(&self.shared.plan, now);
        let deaths = self
            .shared
            .plan
            .placing
            .as_ref()
            .and_then(|placing| placing.deaths.as_ref());
        self.lasting_cut = faults.lasting_cut;
        self.next_death = deaths.map(|(_, after)| now + *after);
    }

    /// Injects no further faults, and repairs the present ones immediately.
    pub fn end(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        self.active = false;
        self.shared.cuts.active.store(false, Ordering::Relaxed);
        self.shared.messages.set_active(false);
        self.shared.points.disarm();
        self.hold_takeovers();
        self.next.clear();
        self.next_death = None;
        self.older_disks.end();
        for (_, repair) in std::mem::take(&mut self.repairs) {
            self.repair(sim, cluster, &repair);
        }
        self.set_clocks_right(cluster);
    }

    /// Applies the faults and repairs that are due.
    pub fn step(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        let now = self.shared.time.elapsed();
        self.has_lost_storage |= self.shared.members.removes_storage.get();
        self.watch(sim, cluster);
        self.inject_at_points(sim, cluster);
        let (due, later) = std::mem::take(&mut self.repairs)
            .into_iter()
            .partition(|(at, _)| *at <= now);
        self.repairs = later;
        let due: Vec<(Duration, Repair)> = due;
        for (_, repair) in due {
            self.repair(sim, cluster, &repair);
        }
        self.step_stores(cluster);
        self.step_deaths(sim, cluster);
        if let Some([from, to]) = self.lasting_cut.take() {
            let relays = self.shared.names(Role::Journal).into_iter();
            let to = Vec::from_iter(relays.map(|relay| relay.0).chain([to.to_owned()]));
            self.cut_until(sim, Cut::Both, &[from.to_owned()], &to, Duration::MAX);
        }
        let kinds: Vec<FaultKind> = self
            .next
            .iter()
            .filter(|(_, (at, _))| *at <= now)
            .map(|(kind, _)| *kind)
            .collect();
        for kind in kinds {
            if let Some((at, mean)) = self.next.get_mut(&kind) {
                *at = match kind {
                    FaultKind::SqlSilence => now + *mean,
                    _ => now + spread(&mut self.rng, *mean),
                };
            }
            self.inject(kind, sim, cluster);
        }
        self.step_older_disks(sim, cluster);
        self.lose_locks();
        self.step_grays(sim, cluster);
        self.record_timeline(cluster);
    }

    /// Cuts the links between these hosts until this time, or until all faults end.
    pub fn cut_until(&mut self, sim: &Sim<'_>, cut: Cut, from: &[String], to: &[String], until: Duration) {
        let index_of = |name: &String| self.links.index_of(name);
        let [from, to] = [from, to].map(|names| Vec::from_iter(names.iter().filter_map(index_of)));
        let id = self.links.cut(sim, cut, from, to);
        self.repairs.push((until, Repair::Uncut(id)));
    }

    fn inject(&mut self, kind: FaultKind, sim: &mut Sim<'_>, cluster: &Cluster) {
        let now = self.shared.time.elapsed();
        match kind {
            FaultKind::Crash | FaultKind::SqlCrash => self.take_down(sim, cluster, kind, 1),
            FaultKind::Restart => self.take_down(sim, cluster, kind, 1),
            FaultKind::Pause => self.pause(cluster),
            FaultKind::SqlSilence => self.silence_sql(sim, cluster),
            FaultKind::DiskFull | FaultKind::DiskError | FaultKind::DiskSlow | FaultKind::PowerCut => {
                self.break_disk(kind, cluster);
            }
            FaultKind::DiskLoss => self.lose_disk(sim, cluster),
            FaultKind::StorageLoss => self.lose_storage(sim, cluster),
            FaultKind::CheckpointDisk => self.break_checkpoint_disk(cluster),
            FaultKind::StoreDamage => self.damage_stores(cluster),
            FaultKind::Point => self.arm_point(),
            FaultKind::PowerLoss => {
                let all = self.down.len();
                let many = *[1, 1, 2, 4, all].choose(&mut self.rng).unwrap_or(&1);
                self.take_down(sim, cluster, kind, many);
            }
            FaultKind::Partition | FaultKind::Oneway | FaultKind::Hold | FaultKind::Firewall => {
                let mut groups = self.groups(cluster);
                if kind == FaultKind::Firewall && self.rng.random_bool(0.5) {
                    groups = (groups.1, groups.0);
                }
                let cut = match kind {
                    FaultKind::Partition => Cut::Both,
                    FaultKind::Oneway => Cut::Oneway,
                    FaultKind::Firewall if self.rng.random_bool(0.5) => Cut::Connections(Block::Dropped),
                    FaultKind::Firewall => Cut::Connections(Block::Refused),
                    _ => Cut::Hold,
                };
                self.count(kind.to_string());
                tracing::info!(from = %self.links.describe(&groups.0), to = %self.links.describe(&groups.1), "fault: {kind}");
                let id = self.links.cut(sim, cut, groups.0, groups.1);
                let mut mean = *[150, 800, 2_500, 6_000].choose(&mut self.rng).unwrap_or(&800);
                if self.shared.plan.faults.one_of_each {
                    mean = 6_000;
                    self.arm_opening();
                }
                let until = now + spread(&mut self.rng, Duration::from_millis(mean));
                self.repairs.push((until, Repair::Uncut(id)));
            }
            FaultKind::Slow => {
                let slowest = *[600, 600, 2_000].choose(&mut self.rng).unwrap_or(&600);
                let slow = Duration::from_millis(self.rng.random_range(50..=slowest));
                self.count(kind.to_string());
                tracing::info!(?slow, "fault: {kind}");
                sim.set_max_message_latency(slow);
                distances::apply(sim, &self.shared, self.links.hosts(), slow);
                let until = now + spread(&mut self.rng, Duration::from_secs(1));
                self.repairs.push((until, Repair::Speed));
            }
            FaultKind::ClockJump => self.jump(cluster),
            FaultKind::ClocksAhead => self.turn_clocks_ahead(cluster),
            FaultKind::RegionLoss => self.lose_region(sim, cluster),
            FaultKind::RegionCut => self.cut_region(sim),
        }
    }

    fn repair(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, repair: &Repair) {
        match repair {
            Repair::Start(index) => self.start(sim, cluster, *index),
            Repair::Resume(index) => {
                if let Some(node) = cluster.nodes.get(*index) {
                    tracing::info!(node = node.name(), "repaired: the process continues");
                    node.resume();
                }
            }
            Repair::Room(index) => {
                if let Some(node) = cluster.nodes.get(*index) {
                    tracing::info!(node = node.name(), "repaired: room on the disk");
                    node.disk.has_room();
                }
            }
            Repair::CheckpointDisk(index) => self.repair_checkpoint_disk(cluster, *index),
            Repair::Clocks => self.set_clocks_right(cluster),
            Repair::DiskSpeed => {
                tracing::info!("repaired: speed of disks");
                for node in &cluster.nodes {
                    node.disk.slow_down(Duration::ZERO);
                }
            }
            Repair::Uncut(id) => {
                tracing::info!(id, "repaired: links");
                self.links.uncut(sim, *id);
            }
            Repair::CutAgain(repeat_cut) => self.repeat_cut(sim, repeat_cut),
            Repair::Speed => {
                tracing::info!("repaired: latency");
                sim.set_max_message_latency(self.shared.plan.latency.1);
                distances::apply(sim, &self.shared, self.links.hosts(), Duration::ZERO);
            }
        }
    }

    /// Chooses two groups of hosts to partition from each other.
    fn groups(&mut self, cluster: &Cluster) -> (Vec<usize>, Vec<usize>) {
        let partitioned_roles = self.shared.plan.faults.partitioned_roles;
        let mut hosts: Vec<usize> = (0..self.links.len()).collect();
        hosts.retain(|host| processes::is_one_of(cluster, *host, partitioned_roles));
        hosts.shuffle(&mut self.rng);
        if self.shared.plan.faults.one_of_each {
            let owner = self.shared.points.last_owner();
            let name = |host: &usize| cluster.nodes.get(*host).map(|node| node.name().to_owned());
            hosts.sort_by_key(|host| name(host) != owner);
            let role = |host: &usize| cluster.nodes.get(*host).map(|node| node.role());
            let mut seen = BTreeSet::new();
            return hosts.into_iter().partition(|host| seen.insert(role(host)));
        }
        hosts.sort_by_key(|host| self.is_spared(*host));
        let victims = hosts.partition_point(|host| !self.is_spared(*host));
        let first = victims.min(*[1, 1, 2, hosts.len() / 2].choose(&mut self.rng).unwrap_or(&1));
        // Leave at least one host for the second group.
        let rest = hosts.split_off(first.min(hosts.len().saturating_sub(1)));
        // Cut the first group off from all other hosts, or from some of them.
        let second = match self.rng.random_bool(0.5) {
            true => rest.len(),
            false => self.rng.random_range(1..=rest.len()),
        };
        (hosts, rest.into_iter().take(second).collect())
    }

    fn is_spared(&self, host: usize) -> bool {
        let victims = self.shared.plan.faults.victims;
        !victims.is_empty() && !victims.contains(&self.links.hosts()[host].as_str())
    }

    fn count(&mut self, what: String) {
        *self.counts.entry(what).or_default() += 1;
    }
}

/// A random time between zero and twice the mean.
fn spread(rng: &mut StdRng, mean: Duration) -> Duration {
    mean.mul_f64(rng.random_range(0.0..2.0))
}

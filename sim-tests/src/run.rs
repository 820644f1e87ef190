//! Runs one simulation, from the first start of the cluster to the verdict.

mod costs;
mod outage;
mod round_trips;
mod scenario;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use meridian_archive::objects::MemoryObjects;
use meridian_types::mutation::PATHS;
use turmoil::Sim;

use crate::cluster::time::{SimTime, TICK};
use crate::cluster::{Cluster, Shared, contents, distances};
use crate::coordination::END_LIMIT;
use crate::faults::{FARTHEST, Faults};
use crate::history::{Outcome, Txn};
use crate::invariants::clients::convergence::agree;
use crate::invariants::progress::Demand;
use crate::invariants::{self, Evidence, Log, Violation, i10_archive};
use crate::plan::{Plan, Scenario};
use crate::seams;
use crate::trace::{self, Trace};
use crate::workload::{AUDITOR, Phase, Workload};

/// A new cluster must accept writes within this time.
const SETUP_LIMIT: Duration = Duration::from_secs(30);
/// Every client must commit again within this time after the last fault.
const CALM_LIMIT: Duration = Duration::from_secs(30);
/// Sessions of `lots` get this much more where layers cross distant regions. Tiny thresholds make a
/// round trip of every few keys, so one commit can keep the others from the table for over 10 s.
const DISTANT_LAYERS: Duration = Duration::from_secs(30);
/// Then every outcome must be known within this time, which is longer than the longest deadline.
const FINISH_LIMIT: Duration = Duration::from_secs(30);
/// Then the auditor must have read everything within this time.
const AUDIT_LIMIT: Duration = Duration::from_secs(30);
/// Clients continue for at least this long after the last fault.
const CALM: Duration = Duration::from_millis(1_500);
/// Storage nodes must hold the same data within this time after the audit.
const CONVERGE_LIMIT: Duration = Duration::from_secs(30);
/// The journal must be trimmed again, and the shards must settle, within this time each.
const PLACEMENT_LIMIT: Duration = Duration::from_secs(90);
/// Then the archive must reach the present within this time.
const ARCHIVE_LIMIT: Duration = Duration::from_secs(60);

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The violated invariants.
    pub violations: Vec<Violation>,
    /// The rates and pauses of the clients that have made the progress demanded of them.
    pub measured: Vec<String>,
    /// What clients saw.
    pub txns: Vec<Txn>,
    /// Simulated time.
    pub simulated: Duration,
    /// How many faults of each kind there were.
    pub faults: BTreeMap<String, u64>,
    /// How often each optional path was taken.
    pub paths: BTreeMap<String, u64>,
    /// The hash of the log and of all bytes sent.
    pub digest: u64,
    /// The number of log lines.
    pub lines: u64,
}

impl Report {
    /// How many transactions were acknowledged, aborted and left in doubt.
    pub fn outcomes(&self) -> (usize, usize, usize) {
        let committed = self.txns.iter().filter(|txn| txn.is_committed()).count();
        let aborted = self.txns.iter().filter(|txn| txn.is_aborted()).count();
        (committed, aborted, self.txns.len() - committed - aborted)
    }

    /// The same for each workload.
    pub fn workloads(&self) -> BTreeMap<&str, [usize; 3]> {
        let mut workloads: BTreeMap<&str, [usize; 3]> = BTreeMap::new();
        for txn in &self.txns {
            let [committed, aborted, unknown] = workloads.entry(txn.workload()).or_default();
            match txn.outcome {
                Outcome::Committed(_) => *committed += 1,
                Outcome::Aborted(_) => *aborted += 1,
                Outcome::Unknown => *unknown += 1,
            }
        }
        workloads
    }
}

/// Runs a seed on a new thread, so that no earlier state of the process affects it.
pub fn run(plan: Plan, options: &trace::Options) -> Result<Report, String> {
    if let Some(mutation) = plan.mutation {
        mutation.arm()?;
    }
    trace::watch_panics();
    let options = options.clone();
    let body = move || {
        seams::set_random(seams::derive(plan.seed, "libc"));
        let simulation = AssertUnwindSafe(|| simulate(plan, &options));
        match catch_unwind(simulation) {
            Ok(ended) => ended.map_err(|error| error.to_string()),
            Err(_) => Err(format!("the simulation panicked: {}", trace::panics().join("; "))),
        }
    };
    let thread = std::thread::Builder::new()
        .name("simulation".to_owned())
        .stack_size(16 << 20)
        .spawn(body);
    let ended = thread.map_err(|error| error.to_string())?.join();
    ended.unwrap_or_else(|_| Err("the simulation panicked".to_owned()))
}

fn simulate(plan: Plan, options: &trace::Options) -> turmoil::Result<Report> {
    let time = SimTime::new();
    let trace = Trace::new(options, time.clone())?;
    let _guard = trace.install();
    tracing::info!(?plan, "begins");
    let mut sim = build(&plan, &time);
    let shared = Shared::new(plan, time, trace.clone())?;
    let cluster = Cluster::new(&shared);
    cluster.start(&mut sim);
    let workload = Workload::new(&shared);
    workload.start(&mut sim, &shared);
    let hosts = cluster.nodes.iter().map(|node| node.name().to_owned());
    let hosts: Vec<String> = hosts.chain(workload.names.iter().cloned()).collect();
    distances::apply(&sim, &shared, &hosts, Duration::ZERO);
    let mut world = Simulation {
        faults: Faults::new(shared.clone(), &cluster, &workload.names),
        sim,
        shared,
        cluster,
        workload,
        violations: Vec::new(),
        demands: Vec::new(),
        measured: Vec::new(),
        archive_in_chaos: MemoryObjects::default(),
    };
    if let Err(violation) = world.phases() {
        world.violations.push(violation);
    }
    Ok(world.report(&trace))
}

fn build(plan: &Plan, time: &SimTime) -> Sim<'static> {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(seams::derive(plan.seed, "network"))
        .epoch(UNIX_EPOCH + Duration::from_nanos(time.epoch_ns()))
        .tick_duration(TICK)
        .simulation_duration(Duration::MAX)
        .min_message_latency(plan.latency.0)
        .max_message_latency(plan.latency.1)
        .tcp_capacity(plan.tcp_capacity);
    if plan.random_order {
        builder.enable_random_order();
    }
    builder.build()
}

/// The state of a run.
struct Simulation {
    sim: Sim<'static>,
    shared: Rc<Shared>,
    cluster: Cluster,
    workload: Workload,
    faults: Faults,
    /// The files of the archive when the last fault was injected.
    archive_in_chaos: MemoryObjects,
    violations: Vec<Violation>,
    /// The progress that clients must have made during the faults.
    demands: Vec<Demand>,
    measured: Vec<String>,
}

impl Simulation {
    fn phases(&mut self) -> Result<(), Violation> {
        let control = self.workload.control.clone();
        let liveness = |what: String| Violation::new("liveness", what, []);
        let is_ready = || control.phase.get() >= Phase::Chaos;
        if !self.until(SETUP_LIMIT, is_ready)? {
            return Err(liveness(format!(
                "a new cluster accepts no writes within {SETUP_LIMIT:?}"
            )));
        }
        tracing::info!("phase: chaos");
        self.faults.begin();
        match self.shared.plan.scenario {
            Some(Scenario::RoundTrips) => self.count_round_trips()?,
            Some(_) => self.run_scenario()?,
            None => {}
        }
        if let Some(outage) = self.shared.plan.outage.clone() {
            self.run_outage(&outage)?;
        }
        self.until(self.shared.plan.chaos, || false)?;
        self.archive_in_chaos
            .files()
            .clone_from(&self.shared.archived.files());
        tracing::info!("phase: calm");
        self.demands.extend(self.faults.demands());
        self.faults.end(&mut self.sim, &self.cluster);
        control.phase.set(Phase::Calm);
        let shared = self.shared.clone();
        let is_reshaped = || !control.is_operating.get() && shared.newest_map().reshaping.pending.is_empty();
        let all_got_on = || control.progress.borrow().values().all(Option::is_some);
        let only_lots_remain = || {
            let progress = control.progress.borrow();
            progress
                .iter()
                .all(|(name, at)| at.is_some() || name.contains("-lots"))
        };
        let has_distant_layers = shared.plan.large.is_some() && shared.plan.regions.distances.is_some();
        let mut waited = CALM_LIMIT;
        let mut is_live = self.until(CALM_LIMIT, || all_got_on() && is_reshaped())?;
        if !is_live && has_distant_layers && is_reshaped() && only_lots_remain() {
            waited += DISTANT_LAYERS;
            is_live = self.until(DISTANT_LAYERS, || all_got_on() && is_reshaped())?;
        }
        if !is_live {
            if all_got_on() {
                let map = shared.newest_map();
                let pending = &map.reshaping.pending;
                let what = format!(
                    "{waited:?} after the last fault the ranges are still being changed: {pending:?}"
                );
                return Err(liveness(what));
            }
            let stuck: Vec<String> = control
                .progress
                .borrow()
                .iter()
                .filter(|(_, progress)| progress.is_none())
                .map(|(name, _)| name.clone())
                .collect();
            let what = format!(
                "{waited:?} after the last fault, nothing committed: {}",
                stuck.join(", ")
            );
            return Err(liveness(what));
        }
        // A leaving storage node waits for its shards to move.
        let limit = if shared.plan.placing.is_some() {
            PLACEMENT_LIMIT
        } else {
            CALM_LIMIT
        };
        if !self.until(limit, || shared.are_members_settled())? {
            let map = shared.newest_map();
            return Err(liveness(format!(
                "the members still change long after the last fault: {:?} {:?}",
                map.members, map.journal
            )));
        }
        self.wait_for_placement(
            Shared::has_trimmed_past_the_dead,
            "a dead storage node still blocks trimming",
        )?;
        self.until(CALM, || false)?;
        tracing::info!("phase: finish");
        control.phase.set(Phase::Finish);
        if !self.until(FINISH_LIMIT, || control.working.get() == 0)? {
            let what = format!(
                "{} clients do not know all outcomes within {FINISH_LIMIT:?}",
                control.working.get()
            );
            return Err(liveness(what));
        }
        if self.shared.plan.clocks_beyond_bound {
            // Commits may have timestamps in the future, where later reads may miss them.
            self.until(
                Duration::from_millis(self.shared.plan.lease_ms) + FARTHEST + CALM,
                || false,
            )?;
        }
        let coordination = self.workload.coordination.clone();
        coordination.begin_end();
        if !self.until(END_LIMIT, || coordination.is_done())? {
            return Err(liveness(coordination.unfinished()));
        }
        tracing::info!("phase: audit");
        // The auditor reads everything in one snapshot, which a short retention would overtake.
        self.sim
            .set_max_message_latency(self.shared.plan.latency.0 + TICK);
        control.phase.set(Phase::Audit);
        let sql = self.workload.sql.clone();
        let is_sql_done = || shared.plan.sql.is_none() || sql.is_audited();
        if !self.until(AUDIT_LIMIT, || {
            control.phase.get() == Phase::Done && is_sql_done()
        })? {
            return Err(liveness(format!(
                "the auditor cannot read everything within {AUDIT_LIMIT:?}"
            )));
        }
        self.wait_for_placement(Shared::is_placed, "the placement has not settled")?;
        self.wait_for_convergence()?;
        self.wait_for_archive()?;
        // The jobs of SQL nodes may have committed meanwhile.
        self.wait_for_convergence()
    }

    /// If the replicas still differ, the convergence check reports it.
    fn wait_for_convergence(&mut self) -> Result<(), Violation> {
        let shared = self.shared.clone();
        let nodes = self.cluster.nodes.clone();
        let end = shared.time.elapsed() + CONVERGE_LIMIT;
        while !agree(&contents::of(&shared, &nodes)) && shared.time.elapsed() < end {
            // A comparison reads all stores.
            self.until(Duration::from_millis(50), || false)?;
        }
        Ok(())
    }

    /// Looks only now and then, because the condition takes long to compute.
    fn wait_for_placement(&mut self, holds: fn(&Shared) -> bool, otherwise: &str) -> Result<(), Violation> {
        let end = self.shared.time.elapsed() + PLACEMENT_LIMIT;
        while !holds(&self.shared) {
            if self.shared.time.elapsed() >= end {
                let placement = &self.shared.newest_map().members.placement;
                let what = format!("after {PLACEMENT_LIMIT:?} without faults, {otherwise}: {placement:?}");
                return Err(Violation::new("liveness", what, []));
            }
            self.until(Duration::from_millis(200), || false)?;
        }
        Ok(())
    }

    fn wait_for_archive(&mut self) -> Result<(), Violation> {
        let newest = self
            .shared
            .stored
            .lock()
            .values
            .keys()
            .map(|(_, commit)| *commit)
            .max();
        let end = self.shared.time.elapsed() + ARCHIVE_LIMIT;
        while self.shared.plan.has_archive() && i10_archive::restorable_to(&self.shared.archived) < newest {
            if self.shared.time.elapsed() >= end {
                let what = format!("the archive does not reach the last commit within {ARCHIVE_LIMIT:?}");
                return Err(Violation::new("liveness", what, []));
            }
            self.until(TICK * 100, || false)?;
        }
        Ok(())
    }

    /// Steps until the condition holds. Returns whether it did within the limit.
    fn until(&mut self, limit: Duration, holds: impl Fn() -> bool) -> Result<bool, Violation> {
        let end = self.shared.time.elapsed() + limit;
        while !holds() {
            if self.shared.time.elapsed() >= end {
                return Ok(false);
            }
            self.step()?;
        }
        Ok(true)
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.shared.time.set(self.sim.elapsed());
        self.faults.step(&mut self.sim, &self.cluster);
        let stepped = self.sim.step();
        self.cluster.step();
        let panics = trace::panics();
        if !panics.is_empty() {
            return Err(Violation::new("no panic", panics.join("; "), []));
        }
        if let Err(error) = stepped {
            return Err(Violation::new("no process fails", error.to_string(), []));
        }
        if let Some(violation) = self.workload.sql.violation() {
            return Err(violation);
        }
        match self.shared.alarms().first() {
            Some(alarm) => Err(Violation::new("no service gives up", alarm.clone(), [])),
            None => Ok(()),
        }
    }

    fn report(mut self, trace: &Trace) -> Report {
        let txns = self.workload.history.take();
        for demand in &self.demands {
            tracing::trace!(target: PATHS, path = demand.path());
            match demand.judge(&txns) {
                Ok(measured) => self.measured.push(measured),
                Err(violation) => self.violations.push(violation),
            }
        }
        let is_done = self.workload.control.phase.get() == Phase::Done;
        let audit = txns
            .iter()
            .rev()
            .find(|txn| txn.client == AUDITOR && txn.is_committed());
        let stores = if is_done {
            contents::of(&self.shared, &self.cluster.nodes)
        } else {
            Vec::new()
        };
        let (events, unreadable) = trace.take_events();
        let map = self.shared.map();
        let stored = std::mem::take(&mut *self.shared.stored.lock());
        self.violations.extend(stored.differing.map(|(key, commit)| {
            let what = format!("stores got different values of {key} as of {commit}");
            Violation::new("a version has one value", what, [])
        }));
        let values = stored.values;
        let evidence = Evidence {
            values: &values,
            plan: &self.shared.plan,
            map: &map,
            txns: &txns,
            audit: audit.filter(|_| is_done),
            stores: &stores,
            events: &events,
            unreadable: &unreadable,
        };
        self.violations.extend(invariants::check(&evidence));
        let additions = self.workload.additions.check(&stores);
        self.violations.extend(additions);
        if is_done && self.shared.plan.coordination.is_used() {
            let log = Log::new(&events, &map);
            self.violations
                .extend(self.workload.coordination.check_simulated(&log, &values));
        }
        if is_done && self.shared.plan.has_archive() {
            let log = Log::new(&events, &map);
            for files in [&self.archive_in_chaos, &self.shared.archived] {
                self.violations
                    .extend(i10_archive::check(&self.shared.plan, &log, &values, files));
            }
        }
        for violation in &self.violations {
            tracing::error!(invariant = violation.invariant, what = violation.what, "VIOLATED");
        }
        self.cluster.stop();
        self.shared.remove_dir();
        let simulated = self.sim.elapsed();
        let faults = self.faults.counts();
        let mut counts: BTreeMap<&'static str, u64> = BTreeMap::new();
        for logged in &events {
            *counts.entry(logged.event.name()).or_default() += 1;
        }
        tracing::info!(?counts, "protocol events");
        tracing::info!(?simulated, ?faults, "ends");
        let (digest, lines) = trace.digest();
        Report {
            seed: self.shared.plan.seed,
            violations: self.violations,
            measured: self.measured,
            txns,
            simulated,
            faults,
            paths: trace.paths(),
            digest,
            lines,
        }
    }
}

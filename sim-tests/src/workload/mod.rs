//! The workloads: clients that use the real client library, and record everything it answers.

mod additions;
mod audit;
mod bank;
mod call;
mod connector;
mod counters;
mod cutter;
mod divisions;
mod inserts;
mod ledger;
mod lists;
mod members;
mod mortals;
mod open;
mod operator;
mod pages;
mod pairs;
mod planned;
mod recorded;
mod recorder;
mod registers;
mod resends;
mod savepoints;
mod settle;
mod slots;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use meridian_types::Key;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use crate::cluster::Shared;
use crate::coordination;
use crate::history::History;
use crate::plan::{CLIENT_HOST, ClientHost, Plan, Region, Scenario, WorkloadKind};
use crate::seams::derive;
use crate::sql;

pub use additions::{Additions, number_borders};
pub use audit::{AUDITOR, run as audit};
pub use bank::{ACCOUNT_START, PREFIX as BANK, accounts, balance};
pub use call::Call;
pub use connector::{Connect, Connector};
pub use counters::number_of;
pub use divisions::REASON as DIVIDED;
pub use operator::OPERATOR;
pub use pairs::{Guard, is_on_at};
pub use recorder::Recorder;
pub use slots::{ROOM, shelf};

/// The prefix of a workload's keys.
pub const LISTS: &str = "list/";
/// See [`LISTS`].
pub const REGISTERS: &str = "register/";
/// See [`LISTS`].
pub const LEDGER: &str = "ledger/";
/// See [`LISTS`].
pub const INSERTS: &str = "insert/";
/// See [`LISTS`].
pub const COUNTERS: &str = "counter/";
/// See [`LISTS`].
pub const PAIRS: &str = "pair/";
/// See [`LISTS`].
pub const SLOTS: &str = "slot/";
/// See [`LISTS`].
pub const PAGES: &str = "page/";
/// See [`LISTS`].
pub const SAVEPOINTS: &str = "save/";
/// See [`LISTS`].
pub const MORTALS: &str = "mortal/";

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The cluster starts, and the auditor prepares the data.
    Setup,
    /// Faults are injected.
    Chaos,
    /// Without faults, every client must commit again.
    Calm,
    /// Clients finish, and learn all outcomes.
    Finish,
    /// The auditor reads everything.
    Audit,
    /// The run is over.
    Done,
}

/// What the clients do. Only a scenario changes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Each runs its workload.
    Usual,
    /// Nothing.
    Idle,
    /// They read one account and write it.
    Updates,
    /// They do so with two accounts.
    Transfers,
}

/// The phase of the run, and how far the clients are.
pub struct Control {
    /// What the clients do.
    pub pace: Cell<Pace>,
    /// How many updates and transfers have committed at another pace than the usual one.
    pub paced_commits: Cell<u64>,
    /// The present phase.
    pub phase: Cell<Phase>,
    /// How many clients have not finished.
    pub working: Cell<usize>,
    /// Whether the operator still changes ranges.
    pub is_operating: Cell<bool>,
    /// For counting round trips: where ranges have to begin, with the regions of their owners. The
    /// operator clears it when they do.
    pub wanted_ranges: RefCell<Vec<(Key, Region)>>,
    /// For each client, when it last committed a transaction that it began after the faults.
    pub progress: RefCell<BTreeMap<String, Option<Duration>>>,
}

impl Control {
    /// The state at the start, for clients with these names.
    pub fn new(workers: &[&String], is_operating: bool) -> Self {
        Self {
            pace: Cell::new(Pace::Usual),
            paced_commits: Cell::new(0),
            phase: Cell::new(Phase::Setup),
            working: Cell::new(workers.len()),
            is_operating: Cell::new(is_operating),
            wanted_ranges: RefCell::default(),
            progress: RefCell::new(workers.iter().map(|name| ((*name).clone(), None)).collect()),
        }
    }

    /// Records that a client committed a transaction that it began after the faults.
    pub fn got_on(&self, client: &str, now: Duration) {
        if let Some(progress) = self.progress.borrow_mut().get_mut(client) {
            *progress = Some(now);
        }
    }

    /// Returns when this phase has begun.
    pub async fn reached(&self, phase: Phase) {
        while self.phase.get() < phase {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// All clients of a run.
pub struct Workload {
    /// The phase of the run, and how far the clients are.
    pub control: Rc<Control>,
    /// What they saw.
    pub history: History,
    /// What SQL clients saw.
    pub sql: Rc<sql::Notes>,
    /// What the clients that add did and saw.
    pub additions: Rc<Additions>,
    /// What the clients of watches and leases saw.
    pub coordination: Rc<coordination::Notes>,
    /// The names of their hosts.
    pub names: Vec<String>,
}

impl Workload {
    /// The clients of the plan, not started yet.
    pub fn new(shared: &Rc<Shared>) -> Self {
        let hosts = &shared.plan.clients.hosts;
        let sql = shared.plan.sql.as_ref();
        let sessions = sql.map(sql::workers).unwrap_or_default();
        let resender = shared.plan.resends.then(|| resends::RESENDER.to_owned());
        let adders: Vec<String> = additions::names(&shared.plan).collect();
        let workers: Vec<&String> = hosts
            .iter()
            .flat_map(|host| host.workers.iter().map(|(_, name)| name))
            .chain(&sessions)
            .chain(&resender)
            .chain(&adders)
            .collect();
        let control = Control::new(&workers, shared.plan.changes.is_some());
        if shared.plan.scenario.is_some() {
            control.pace.set(Pace::Idle);
        }
        let mut names: Vec<String> = (1..=hosts.len())
            .map(|number| format!("{CLIENT_HOST}{number}"))
            .collect();
        names.push(AUDITOR.to_owned());
        names.extend(shared.plan.changes.as_ref().map(|_| OPERATOR.to_owned()));
        names.extend(shared.plan.has_planned_changes().then(|| OPERATOR.to_owned()));
        names.extend((shared.plan.scenario == Some(Scenario::RoundTrips)).then(|| OPERATOR.to_owned()));
        names.extend(sql.map(|_| sql::HOST.to_owned()));
        names.extend(shared.plan.cuts_shards().then(|| cutter::NAME.to_owned()));
        names.extend(resender);
        names.extend(adders);
        names.extend(shared.plan.random_joins().map(|_| members::NAME.to_owned()));
        names.extend(shared.plan.coordination.named_hosts().map(|(name, _)| name));
        Self {
            control: Rc::new(control),
            history: History::new({
                let time = shared.time.clone();
                move || time.elapsed()
            }),
            sql: Rc::default(),
            additions: Rc::default(),
            coordination: Rc::new(coordination::Notes::new(&shared.plan, Some(shared.time.clone()))),
            names,
        }
    }

    /// Starts the clients, several on a host, as the tasks of an application are.
    pub fn start(&self, sim: &mut Sim<'_>, shared: &Rc<Shared>) {
        let plan = Rc::new(shared.plan.clone());
        let shared_notes = Rc::new(SharedNotes::new(&plan));
        for (name, host) in self.names.iter().zip(&shared.plan.clients.hosts) {
            let (control, history) = (self.control.clone(), self.history.clone());
            let (plan, shared_notes) = (plan.clone(), shared_notes.clone());
            let connector = Rc::new(Connector::new(name, shared, host));
            let workers = host.workers.clone();
            sim.client(name.clone(), async move {
                let client = connector.client()?;
                control.reached(Phase::Chaos).await;
                let mut all = Vec::new();
                for (kind, name) in workers {
                    let client = match kind {
                        // These crash together with their library, so they need one of their own.
                        WorkloadKind::Mortals => connector.client()?,
                        _ => client.clone(),
                    };
                    let recorder = Recorder::new(&name, client, history.clone(), control.clone());
                    let worker = Worker::new(recorder, &plan, &shared_notes, connector.clone());
                    all.push(worker.work(kind, control.clone()));
                }
                futures::future::join_all(all).await;
                Ok(())
            });
        }
        if let Some(changes) = shared.plan.changes.clone() {
            let connector = Connector::new(OPERATOR, shared, &changes.host);
            let (shared, control) = (shared.clone(), self.control.clone());
            sim.client(OPERATOR, async move {
                operator::run(&connector.client()?, &control, &shared, &changes).await;
                control.is_operating.set(false);
                Ok(())
            });
        }
        if shared.plan.has_planned_changes() {
            sim.client(OPERATOR, planned::run(shared.clone(), self.control.clone()));
        }
        if shared.plan.scenario == Some(Scenario::RoundTrips) {
            let borders = sql::round_trips::borders();
            sim.client(
                OPERATOR,
                planned::split(shared.clone(), self.control.clone(), borders),
            );
        }
        if shared.plan.cuts_shards() {
            sim.client(cutter::NAME, cutter::run(shared.clone(), self.control.clone()));
        }
        if let Some(joins) = shared.plan.random_joins().cloned() {
            sim.client(
                members::NAME,
                members::run(shared.clone(), self.control.clone(), joins),
            );
        }
        if let Some(plan) = &shared.plan.sql {
            sql::start(sim, shared, &self.control, &self.sql, plan);
        }
        if shared.plan.resends {
            let run = resends::run(shared.clone(), self.history.clone(), self.control.clone());
            sim.client(resends::RESENDER, run);
        }
        additions::start(sim, shared, &self.control, &self.additions);
        for (index, (name, host)) in shared.plan.coordination.named_hosts().enumerate() {
            let connector = Connector::new(&name, shared, host);
            let (control, notes) = (self.control.clone(), self.coordination.clone());
            sim.client(name, async move {
                let client = connector.client()?;
                coordination::run(index, &client, &control, &notes).await;
                Ok(())
            });
        }
        let auditor = ClientHost::plain();
        let connector = Connector::new(AUDITOR, shared, &auditor);
        let (history, control) = (self.history.clone(), self.control.clone());
        let shared = shared.clone();
        sim.client(AUDITOR, async move {
            while !shared.is_version_known() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let recorder = Recorder::new(AUDITOR, connector.client()?, history, control.clone());
            audit::run(recorder, &control, &plan, Some(&shared.time)).await;
            Ok(())
        });
    }
}

/// What the clients of a workload tell each other without the cluster.
pub struct SharedNotes {
    lists: lists::Generations,
    inserts: inserts::Frontier,
}

impl SharedNotes {
    /// The state at the start.
    pub fn new(plan: &Plan) -> Self {
        Self {
            lists: lists::Generations::new(plan.keys),
            inserts: inserts::Frontier::default(),
        }
    }
}

/// One client at work.
pub struct Worker {
    recorder: Recorder,
    rng: StdRng,
    plan: Rc<Plan>,
    shared_notes: Rc<SharedNotes>,
    connector: Rc<dyn Connect>,
}

impl Worker {
    /// A client that draws its own random numbers from the plan's seed.
    pub fn new(
        recorder: Recorder,
        plan: &Rc<Plan>,
        shared_notes: &Rc<SharedNotes>,
        connector: Rc<dyn Connect>,
    ) -> Self {
        Self {
            rng: StdRng::seed_from_u64(derive(plan.seed, &recorder.name)),
            recorder,
            plan: plan.clone(),
            shared_notes: shared_notes.clone(),
            connector,
        }
    }

    /// Runs transactions until the run ends, then asks for all unknown outcomes.
    pub async fn work(mut self, kind: WorkloadKind, control: Rc<Control>) {
        let mut number = 0;
        while control.phase.get() < Phase::Finish {
            number += 1;
            match control.pace.get() {
                Pace::Usual => self.step(kind, number).await,
                Pace::Idle => {}
                pace => {
                    let done = bank::paced(&mut self.recorder, &mut self.rng, &self.plan, number, pace).await;
                    control
                        .paced_commits
                        .set(control.paced_commits.get() + u64::from(done));
                }
            }
            // An outage compares rates, which random think times would blur.
            let think = match self.plan.outage {
                Some(_) => self.plan.think,
                None => self.rng.random_range(Duration::ZERO..=self.plan.think),
            };
            tokio::time::sleep(think).await;
        }
        self.recorder.settle().await;
        control.working.set(control.working.get() - 1);
    }

    async fn step(&mut self, kind: WorkloadKind, number: u64) {
        let (recorder, rng, plan) = (&mut self.recorder, &mut self.rng, &*self.plan);
        match kind {
            WorkloadKind::Bank if plan.outage.is_some() => bank::unshared(recorder, rng, plan, number).await,
            WorkloadKind::Bank => bank::step(recorder, rng, plan, number).await,
            WorkloadKind::Lists => lists::step(recorder, rng, &self.shared_notes.lists, number).await,
            WorkloadKind::Registers => registers::step(recorder, rng, plan, number).await,
            WorkloadKind::Ledger => ledger::step(recorder, rng, number).await,
            WorkloadKind::Inserts => inserts::step(recorder, rng, &self.shared_notes.inserts, number).await,
            WorkloadKind::Counters => counters::step(recorder, rng, number).await,
            WorkloadKind::Pairs => pairs::step(recorder, rng, plan, number).await,
            WorkloadKind::Slots => slots::step(recorder, rng, plan, number).await,
            WorkloadKind::Pages => pages::step(recorder, rng, plan, number).await,
            WorkloadKind::Savepoints => savepoints::step(recorder, rng, number).await,
            WorkloadKind::Mortals => mortals::step(recorder, rng, &*self.connector, number).await,
        }
    }
}

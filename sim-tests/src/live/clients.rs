//! Clients of the real library, on the machine's network.

use std::cell::Cell;
use std::error::Error;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use meridian_client::Client;

use super::board::Board;
use super::{AUDIT_LIMIT, CALM_LIMIT, FINISH_LIMIT, LOOK_AGAIN, Options, WORKERS};
use crate::coordination::{self, END_LIMIT};
use crate::history::History;
use crate::plan::Plan;
use crate::seams::derive;
use crate::workload::{AUDITOR, Call, Connect, Control, Phase, Recorder, SharedNotes, Worker, audit};

/// A probe gives up a write after this time, and begins the next.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);
/// The pause between two writes of a probe.
const PROBE_PAUSE: Duration = Duration::from_millis(150);
/// Clients continue for this long after the last fault.
const CALM: Duration = Duration::from_secs(2);

/// Connects the clients of a region, through their own region's router first.
struct Connector {
    near: String,
    far: Vec<String>,
    certificates: Option<PathBuf>,
    deadline: Duration,
    seed: u64,
    /// How many clients it created. Each draws other transaction ids.
    made: Cell<u64>,
}

impl Connector {
    fn new(options: &Options, region: &str, purpose: &str, deadline: Duration) -> Self {
        let others = options.routers.iter().filter(|(other, _)| other != region);
        let own = options.routers.iter().find(|(other, _)| other == region);
        // Ids must differ from those of earlier runs on the same cluster.
        let began = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        Self {
            near: own.map(|(_, router)| router.clone()).unwrap_or_default(),
            far: others.map(|(_, router)| router.clone()).collect(),
            certificates: options.certificates.clone(),
            deadline,
            seed: derive(options.seed, &format!("{region} {purpose} {began}")),
            made: Cell::default(),
        }
    }
}

impl Connect for Connector {
    fn client(&self) -> Result<Client, Box<dyn Error>> {
        self.made.set(self.made.get() + 1);
        let mut builder = Client::builder();
        if let Some(certificates) = &self.certificates {
            let admin = |ending: &str| certificates.join(format!("users/admin.{ending}"));
            builder = builder
                .tls(certificates.join("ca.crt"))
                .certificate(admin("crt"), admin("key"));
        }
        let builder = builder
            .endpoint(&self.near)
            .deadline(self.deadline)
            .seed(derive(self.seed, &self.made.get().to_string()));
        let builder = self
            .far
            .iter()
            .fold(builder, |builder, router| builder.far_endpoint(router));
        Ok(builder.connect_lazy()?)
    }
}

/// All clients of a run.
pub struct Live {
    /// The phase of the run, and how far the clients are.
    pub control: Rc<Control>,
    /// What they saw.
    pub history: History,
    /// What the clients of watches and leases saw.
    pub coordination: Rc<coordination::Notes>,
}

impl Live {
    /// Starts all clients. Workloads wait until the cluster is prepared.
    pub fn start(options: &Options, plan: &Rc<Plan>, board: &Arc<Board>) -> Self {
        let workers: Vec<(String, crate::plan::WorkloadKind, String)> = options
            .routers
            .iter()
            .flat_map(|(region, _)| {
                let numbered = WORKERS.iter().enumerate();
                numbered
                    .map(move |(number, kind)| (region.clone(), *kind, format!("{kind}-{region}{number}")))
            })
            .collect();
        let names: Vec<&String> = workers.iter().map(|(_, _, name)| name).collect();
        let control = Rc::new(Control::new(&names, false));
        let history = History::new({
            let board = board.clone();
            move || board.now()
        });
        let shared_notes = Rc::new(SharedNotes::new(plan));
        for (region, kind, name) in &workers {
            let connector = Rc::new(Connector::new(options, region, name, plan.deadline));
            let (control, history) = (control.clone(), history.clone());
            let (plan, shared_notes, kind, name) = (plan.clone(), shared_notes.clone(), *kind, name.clone());
            tokio::task::spawn_local(async move {
                match connector.client() {
                    Ok(client) => {
                        control.reached(Phase::Chaos).await;
                        let recorder = Recorder::new(&name, client, history, control.clone());
                        Worker::new(recorder, &plan, &shared_notes, connector)
                            .work(kind, control)
                            .await;
                    }
                    Err(error) => eprintln!("{name}: {error}"),
                }
            });
        }
        let live = Self {
            control,
            history,
            coordination: Rc::new(coordination::Notes::new(plan, None)),
        };
        live.start_coordination(options, plan);
        live.start_probes(options, board);
        live.start_auditor(options, plan);
        live
    }

    fn start_coordination(&self, options: &Options, plan: &Plan) {
        for (index, (region, _)) in options.routers.iter().enumerate() {
            let connector = Connector::new(options, region, "coordination", plan.deadline);
            let (control, notes) = (self.control.clone(), self.coordination.clone());
            tokio::task::spawn_local(async move {
                match connector.client() {
                    Ok(client) => coordination::run(index, &client, &control, &notes).await,
                    Err(error) => eprintln!("watches and leases: {error}"),
                }
            });
        }
    }

    fn start_probes(&self, options: &Options, board: &Arc<Board>) {
        for (index, probe) in board.probes().iter().enumerate() {
            let connector = Connector::new(options, &probe.region, probe.key, PROBE_DEADLINE);
            let (name, key) = (format!("probe-{}-{}", probe.region, probe.key), probe.key);
            let (control, history, board) = (self.control.clone(), self.history.clone(), board.clone());
            tokio::task::spawn_local(async move {
                let client = match connector.client() {
                    Ok(client) => client,
                    Err(error) => return eprintln!("{name}: {error}"),
                };
                control.reached(Phase::Chaos).await;
                let mut recorder = Recorder::new(&name, client, history, control.clone());
                let mut number = 0;
                while control.phase.get() < Phase::Finish {
                    number += 1;
                    let began = board.now();
                    let call = Call::new().put(&format!("{key}/{name}"), format!("{name}.{number}"));
                    if recorder.execute(call).await.is_some() {
                        board.acknowledged(index, began);
                    }
                    tokio::time::sleep(PROBE_PAUSE).await;
                }
                recorder.settle().await;
            });
        }
    }

    fn start_auditor(&self, options: &Options, plan: &Rc<Plan>) {
        let region = options.routers.first().map_or("", |(region, _)| region);
        let connector = Connector::new(options, region, AUDITOR, plan.deadline);
        let (control, history, plan) = (self.control.clone(), self.history.clone(), plan.clone());
        tokio::task::spawn_local(async move {
            match connector.client() {
                Ok(client) => {
                    let recorder = Recorder::new(AUDITOR, client, history, control.clone());
                    audit(recorder, &control, &plan, None).await;
                }
                Err(error) => eprintln!("{AUDITOR}: {error}"),
            }
        });
    }

    /// After the last fault: waits until every client commits again and knows all outcomes, and the
    /// auditor has read everything.
    pub async fn finish(&self) -> Result<(), String> {
        let control = &self.control;
        control.phase.set(Phase::Calm);
        let got_on = || control.progress.borrow().values().all(Option::is_some);
        if !self.until(CALM_LIMIT, got_on).await {
            let progress = control.progress.borrow();
            let stuck: Vec<&str> = progress
                .iter()
                .filter(|(_, progress)| progress.is_none())
                .map(|(name, _)| name.as_str())
                .collect();
            let what = format!(
                "liveness: {CALM_LIMIT:?} after the last fault nothing committed: {}",
                stuck.join(", ")
            );
            return Err(what);
        }
        tokio::time::sleep(CALM).await;
        control.phase.set(Phase::Finish);
        if !self.until(FINISH_LIMIT, || control.working.get() == 0).await {
            return Err(format!(
                "liveness: clients do not know all outcomes within {FINISH_LIMIT:?}"
            ));
        }
        self.coordination.begin_end();
        if !self.until(END_LIMIT, || self.coordination.is_done()).await {
            return Err(format!("liveness: {}", self.coordination.unfinished()));
        }
        control.phase.set(Phase::Audit);
        if !self
            .until(AUDIT_LIMIT, || control.phase.get() == Phase::Done)
            .await
        {
            return Err(format!(
                "liveness: the auditor cannot read everything within {AUDIT_LIMIT:?}"
            ));
        }
        Ok(())
    }

    /// Waits for a condition. Returns whether it held within the limit.
    pub async fn until(&self, limit: Duration, holds: impl Fn() -> bool) -> bool {
        let began = self.history.now();
        while !holds() {
            if self.history.now().saturating_sub(began) >= limit {
                return false;
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        true
    }
}

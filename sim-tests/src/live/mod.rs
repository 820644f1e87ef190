//! Runs the simulation's clients and checkers against a real cluster, while its containers are
//! killed, paused and cut off.
//!
//! ```text
//! run ─┬─> clients: workloads and probes ──> history ──> invariants::clients ──> verdict
//!      └─> chaos (a thread): strikes ──> docker          board: which probes commit again, and when
//! ```
//!
//! Nothing here is deterministic: time, threads and the network are real.

mod board;
mod chaos;
mod clients;
mod docker;
mod faults;
mod report;

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::task::LocalSet;

use crate::history::Txn;
use crate::invariants::{self, Evidence};
use crate::plan::{Coordination, Plan, WorkloadKind};
use crate::workload::{AUDITOR, Phase};

use board::Board;
use chaos::Chaos;
use clients::Live;
pub use docker::Compose;
pub use report::Verdict;

/// The workloads of each region, beside the probes.
const WORKERS: [WorkloadKind; 11] = [
    WorkloadKind::Bank,
    WorkloadKind::Bank,
    WorkloadKind::Lists,
    WorkloadKind::Lists,
    WorkloadKind::Ledger,
    WorkloadKind::Registers,
    WorkloadKind::Inserts,
    WorkloadKind::Counters,
    WorkloadKind::Pairs,
    WorkloadKind::Pages,
    WorkloadKind::Mortals,
];
/// A new cluster must accept writes within this time.
const SETUP_LIMIT: Duration = Duration::from_secs(60);
/// Without faults, every client must commit again within this time.
const CALM_LIMIT: Duration = Duration::from_secs(60);
const FINISH_LIMIT: Duration = Duration::from_secs(120);
const AUDIT_LIMIT: Duration = Duration::from_secs(120);
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// The number of accounts, enough for two ranges.
const KEYS: usize = 8;

/// Which cluster to test, and how.
#[derive(Clone, Debug)]
pub struct Options {
    /// The Compose project.
    pub compose: Compose,
    /// The router of each active region, by the region's name.
    pub routers: Vec<(String, String)>,
    /// The certificates of the cluster, with that of its administrator. `None`: no TLS.
    pub certificates: Option<PathBuf>,
    /// How long to inject faults.
    pub chaos: Duration,
    /// Chooses faults and transactions, but not their timing.
    pub seed: u64,
    /// Where to write everything that clients did and saw, if a check fails.
    pub history: Option<PathBuf>,
}

/// Runs clients and faults, then checks everything. An error if the test cannot run, for example
/// because Docker does not answer.
pub fn run(options: &Options) -> Result<Verdict, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())?;
    LocalSet::new().block_on(&runtime, whole_run(options))
}

async fn whole_run(options: &Options) -> Result<Verdict, String> {
    let plan = Rc::new(plan(options));
    let board = Arc::new(Board::new(
        options.routers.iter().map(|(region, _)| region.as_str()),
    ));
    let live = Live::start(options, &plan, &board);
    let mut wrong = Vec::new();
    let mut faults = Vec::new();
    if live
        .until(SETUP_LIMIT, || live.control.phase.get() >= Phase::Chaos)
        .await
    {
        eprintln!("clients are at work, faults begin");
        faults = inject_faults(options, &board).await?;
        wrong.extend(live.finish().await.err());
    } else {
        wrong.push(format!(
            "liveness: the cluster accepts no writes within {SETUP_LIMIT:?}"
        ));
    }
    let lasted = board.now();
    wrong.extend(options.compose.broken_services()?);
    let txns = live.history.take();
    let is_done = live.control.phase.get() == Phase::Done;
    eprintln!("checking {} transactions", txns.len());
    wrong.extend(judge(&plan, &txns, is_done));
    if is_done {
        let violations = live.coordination.check_live(&txns).into_iter();
        wrong.extend(violations.map(|violation| format!("{}: {}", violation.invariant, violation.what)));
    }
    wrong.extend(faults.iter().filter_map(faults::PastFault::remaining_problem));
    if let Some(file) = options.history.as_ref().filter(|_| !wrong.is_empty()) {
        report::write_history(file, &txns)?;
    }
    Ok(Verdict::new(lasted, &txns, faults, wrong))
}

/// The plan that the workloads need. It has no simulated faults.
fn plan(options: &Options) -> Plan {
    let mut plan = Plan::new(options.seed, None);
    plan.keys = KEYS;
    plan.think = Duration::from_millis(300);
    plan.deadline = Duration::from_secs(10);
    plan.clocks_beyond_bound = false;
    plan.mutation = None;
    plan.coordination = Coordination {
        has_watches: true,
        has_election: true,
        has_expiries: true,
        ttl: Duration::from_secs(2),
        hosts: Vec::new(),
    };
    plan
}

/// Injects the faults on a thread of their own, because they wait for Docker.
async fn inject_faults(options: &Options, board: &Arc<Board>) -> Result<Vec<faults::PastFault>, String> {
    let is_over = Arc::new(AtomicBool::new(false));
    let chaos = Chaos::new(options.compose.clone(), board.clone(), options.seed);
    let (lasts, over) = (options.chaos, is_over.clone());
    let thread: JoinHandle<Result<Vec<faults::PastFault>, String>> = std::thread::Builder::new()
        .name("chaos".to_owned())
        .spawn(move || {
            let faults = chaos.run(lasts);
            over.store(true, Ordering::Release);
            faults
        })
        .map_err(|error| error.to_string())?;
    while !is_over.load(Ordering::Acquire) && !thread.is_finished() {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    thread
        .join()
        .map_err(|_| "the thread of faults panicked".to_owned())?
}

/// Everything that clients were promised and did not get.
fn judge(plan: &Plan, txns: &[Txn], is_done: bool) -> Vec<String> {
    let audit = txns
        .iter()
        .rev()
        .find(|txn| txn.client == AUDITOR && txn.is_committed());
    let evidence = Evidence {
        plan,
        map: &meridian_types::RangeMap::single(Vec::new()),
        txns,
        values: &std::collections::BTreeMap::new(),
        audit: audit.filter(|_| is_done),
        stores: &[],
        events: &[],
        unreadable: &[],
    };
    let violations = invariants::clients::check(&evidence);
    violations
        .into_iter()
        .map(|violation| {
            let shown: Vec<String> = violation
                .txns
                .iter()
                .take(8)
                .map(|txn| format!("T{txn}"))
                .collect();
            format!(
                "{}: {} ({})",
                violation.invariant,
                violation.what,
                shown.join(", ")
            )
        })
        .collect()
}

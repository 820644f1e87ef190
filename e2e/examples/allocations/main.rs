//! Counts the allocations, requests and instructions of the main key-value and SQL operations, and
//! fails with exit code 1 if a figure exceeds its budget (`budgets.toml` beside this file). It
//! detects regressions without measuring time, so a busy machine hardly affects it.
//!
//! `.ci/run allocations` builds and runs it. With `--instructions` it counts only those, which
//! needs valgrind. With `--record`, it writes the budgets of what it has counted.
//!
//! ```text
//!         |<----------- busy ----------->|<- idle ->|
//! round   |-- put, one by one --|-settle-|--settle--|
//! figure   (count while busy - count while idle) / operations, from the lowest count of each
//! ```
//!
//! It runs an embedded cluster like that of `kv-cli dev` (one region, three journal nodes) and its
//! clients in one thread. So it counts the whole path of an operation, and does not depend on how
//! threads are scheduled. Operations run one after another, so that no two share a message or a
//! group of the journal. The cluster's time passes almost only while it settles (`time.rs`).
//!
//! Limit: it also counts what storage and journal nodes do in their own threads.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout)]

mod budgets;
mod instructions;
mod operations;
mod requests;
mod time;

use std::alloc::System;
use std::error::Error;
use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::time::Duration;

use meridian::embedded::{Cluster, Options};
use meridian_client::Client;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use budgets::{Costs, Figure, Figures, Judgement, Verdict, between, lowest, per_operation};
use instructions::Instructions;
use operations::{Clients, Operation};
use requests::Requests;
use time::Time;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// After the last operation, timers make storage nodes apply its writes. That belongs to its cost.
const SETTLE: [Duration; 3] = [Duration::from_millis(20); 3];
/// So does the flush of the store's write buffer, which has begun and ended after this real time.
const FLUSH: Duration = Duration::from_millis(700);
/// How much slower time passes while operations run. One that needs a timer still ends.
const SLOWDOWN: u32 = 250;
/// A long lease is not renewed during the rounds, and lengthens the timeouts of the start.
const LEASE_MS: u64 = 30_000;
/// Together, the rounds of an operation are so short that most timers fire in at most one of them.
const ROUNDS: usize = 4;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// What a run counts. Callgrind slows the cluster down, so it gets a run of its own.
enum Meter {
    Native(Requests),
    Callgrind(Instructions),
}

impl Meter {
    /// Operations of this kind per round.
    fn operations(&self, operation: Operation) -> usize {
        let count = match self {
            Self::Native(_) => 64,
            Self::Callgrind(_) => 24,
        };
        if operation.is_long() { count / 2 } else { count }
    }

    /// The counts since the start of the process.
    async fn totals(&mut self, client: &Client) -> Outcome<Figures> {
        match self {
            Self::Native(requests) => {
                let mut totals = requests.totals(client).await?;
                let stats = ALLOCATOR.stats();
                totals.insert(
                    Figure::Allocations,
                    (stats.allocations + stats.reallocations) as f64,
                );
                totals.insert(Figure::Bytes, stats.bytes_allocated as f64);
                Ok(totals)
            }
            Self::Callgrind(instructions) => instructions.totals(),
        }
    }
}

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

fn run() -> Outcome<ExitCode> {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let records = arguments.pop_if(|last| last == "--record").is_some();
    let measured = match arguments.as_slice() {
        [] => measure(Meter::Native(Requests::install()?))?,
        [flag] if flag == "--instructions" => instructions::measure_in_child()?,
        [flag, dumps] if flag == instructions::FLAG => {
            let costs = measure(Meter::Callgrind(Instructions::new(dumps.into())))?;
            println!("{}", serde_json::to_string(&costs)?);
            return Ok(ExitCode::SUCCESS);
        }
        _ => return Err("usage: allocations [--instructions] [--record]".into()),
    };
    let mut recorded = budgets::recorded()?;
    if !records {
        return Ok(report(&budgets::judge(&recorded, &measured)));
    }
    for (operation, figures) in measured {
        recorded.entry(operation).or_default().extend(figures);
    }
    budgets::record(&recorded)?;
    Ok(ExitCode::SUCCESS)
}

/// Measures all operations in a new cluster.
fn measure(meter: Meter) -> Outcome<Costs> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let directory = tempfile::tempdir()?;
    let mut options = Options::new(directory.path().join("data")).postgres((Ipv4Addr::LOCALHOST, 0).into());
    options.settings.lease_ms = LEASE_MS;
    runtime.block_on(async {
        let time = Time::pause(options.settings.max_clock_error())?;
        let cluster = time
            .slowed(1, Cluster::start_with_clock(options, time.clock()))
            .await?;
        let costs = run_rounds(&cluster, meter, &time).await;
        time.slowed(1, cluster.shutdown()).await;
        costs
    })
}

async fn run_rounds(cluster: &Cluster, mut meter: Meter, time: &Time) -> Outcome<Costs> {
    let observer = cluster.client()?;
    let mut clients = time.slowed(1, Clients::prepare(cluster)).await?;
    let mut costs = Costs::new();
    for operation in Operation::ALL {
        let count = meter.operations(operation);
        let (mut all_busy, mut all_idle) = (Vec::new(), Vec::new());
        // In round 0, connections, caches and buffers reach their size.
        for number in 0..=ROUNDS {
            let round = async {
                let before = meter.totals(&observer).await?;
                clients.repeat(operation, count).await?;
                settle(time, operation, FLUSH).await;
                let after = meter.totals(&observer).await?;
                settle(time, operation, Duration::ZERO).await;
                let end = meter.totals(&observer).await?;
                Outcome::Ok((between(&before, &after), between(&after, &end)))
            };
            let (busy, idle) = time.slowed(SLOWDOWN, round).await?;
            let figures = per_operation(&busy, &idle, count);
            eprintln!("round {number}: {operation:?} {figures:.1?}");
            if number > 0 {
                all_busy.push(busy);
                all_idle.push(idle);
            }
        }
        costs.insert(
            operation,
            per_operation(&lowest(&all_busy), &lowest(&all_idle), count),
        );
    }
    Ok(costs)
}

/// Lets the cluster finish the work that operations have left. Reads need no time for that.
async fn settle(time: &Time, operation: Operation, flush: Duration) {
    if operation.writes() {
        for length in SETTLE {
            time.jump(length).await;
        }
        // An idle runtime would wake up again and again for its next timer, which never comes.
        std::thread::sleep(flush);
    }
    time.jump(Duration::ZERO).await;
}

/// Prints all figures, and those that are above or far below their budget.
fn report(judgements: &[Judgement]) -> ExitCode {
    const HEADER: [&str; 6] = [
        "operation",
        "per operation",
        "measured",
        "recorded",
        "budget",
        "verdict",
    ];
    let rows = judgements.iter().map(Judgement::row);
    for [operation, figure, measured, recorded, budget, verdict] in
        [HEADER.map(str::to_owned)].into_iter().chain(rows)
    {
        println!("{operation:<13}  {figure:<14}  {measured:>10}  {recorded:>10}  {budget:>10}  {verdict}");
    }
    let with = |verdict| {
        judgements
            .iter()
            .filter(move |judgement| judgement.verdict() == verdict)
    };
    for judgement in with(Verdict::FarBelow) {
        println!(
            "{judgement} is far below the recorded figure: lower it in {}",
            budgets::PATH
        );
    }
    let mut code = ExitCode::SUCCESS;
    for judgement in with(Verdict::Above) {
        eprintln!(
            "FAILED: {judgement} is above its budget: find the cause, or record the new figure in {} and explain it in the commit",
            budgets::PATH
        );
        code = ExitCode::FAILURE;
    }
    code
}

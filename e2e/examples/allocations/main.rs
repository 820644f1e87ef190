//! Counts the allocations, requests and instructions of the main key-value and SQL operations, and
//! fails with exit code 1 if a figure exceeds its budget (`budgets.toml` beside this file). It
//! detects regressions without measuring time, so a busy machine hardly affects it.
//!
//! `.ci/run allocations` builds and runs it. With `--instructions` it counts only those, which
//! needs valgrind and some minutes. With `--record`, it writes the budgets of what it has counted.
//!
//! ```text
//! round   |-- put, one by one --|-- idle, as long --|-- get --|-- idle --|-- txn --|-- idle --| …
//! figure   (count while busy - count while idle) / operations; the lower quartile of all rounds
//! ```
//!
//! It runs an embedded cluster like that of `kv-cli dev` (one region, three journal nodes) and its
//! clients in one thread. So it counts the whole path of an operation, and does not depend on how
//! threads are scheduled. Operations run one after another, so that no two share a message or a
//! group of the journal.
//!
//! Limit: it also counts what storage and journal nodes do in their own threads.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout)]

mod budgets;
mod instructions;
mod operations;
mod requests;

use std::alloc::System;
use std::collections::BTreeMap;
use std::error::Error;
use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use meridian::embedded::{Cluster, Options};
use meridian_client::Client;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use budgets::{Costs, Figure, Figures, Judgement, Verdict, lower_quartile, per_operation};
use instructions::Instructions;
use operations::{Clients, Operation};
use requests::Requests;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// After the last operation, storage nodes still apply its writes. That belongs to its cost.
const SETTLE: Duration = Duration::from_millis(100);
/// Under Callgrind, a busy machine would let a lease of the default length expire.
const LEASE_MS: u64 = 30_000;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// What a run counts. Callgrind slows the cluster down, so it gets a run of its own.
enum Meter {
    Native(Requests),
    Callgrind(Instructions),
}

impl Meter {
    /// With many short rounds, rare events such as a flush affect few of them.
    fn rounds(&self) -> usize {
        match self {
            Self::Native(_) => 7,
            Self::Callgrind(_) => 4,
        }
    }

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
        let cluster = Cluster::start(options).await?;
        let costs = run_rounds(&cluster, meter).await;
        cluster.shutdown().await;
        costs
    })
}

async fn run_rounds(cluster: &Cluster, mut meter: Meter) -> Outcome<Costs> {
    let observer = cluster.client()?;
    let mut clients = Clients::prepare(cluster).await?;
    // Warm up: connections, caches and buffers reach their size.
    for operation in Operation::ALL {
        clients.repeat(operation, meter.operations(operation)).await?;
    }
    let mut rounds: BTreeMap<Operation, Vec<Figures>> = BTreeMap::new();
    for number in 1..=meter.rounds() {
        for operation in Operation::ALL {
            let count = meter.operations(operation);
            let before = meter.totals(&observer).await?;
            let began = Instant::now();
            clients.repeat(operation, count).await?;
            tokio::time::sleep(SETTLE).await;
            let took = began.elapsed();
            let busy = meter.totals(&observer).await?;
            tokio::time::sleep(took).await;
            let idle = meter.totals(&observer).await?;
            let figures = per_operation(&[before, busy, idle], count);
            eprintln!("round {number}: {operation:?} {figures:.1?}");
            rounds.entry(operation).or_default().push(figures);
        }
    }
    Ok(rounds
        .iter()
        .map(|(operation, rounds)| (*operation, lower_quartile(rounds)))
        .collect())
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

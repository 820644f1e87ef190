//! `sim-tests`: runs one seed in this process, or many seeds in a process each.
//!
//! ```text
//! sim-tests --seed 17 --trace       one seed, with its log
//! sim-tests --seeds 0..200          many; exit code 1 if any failed
//! sim-tests --minutes 30            as many as fit
//! sim-tests --regressions           the seeds of regressions.txt
//! sim-tests --mutations             breaks one rule after the other: every one must be caught
//! sim-tests --scenario large        60 nodes: what commits, idling and takeovers cost
//! sim-tests --scenario outage       one node or link fails: the other clients must go on
//! sim-tests --scenario round-trips  how often SQL transactions wait for another region
//! sim-tests --scenario constraints  SQL's constraints hold while tables divide and move
//! ```
#![deny(unsafe_code)]

mod libc_seam;

use std::ffi::OsString;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use sim_tests::driver::{self, Job};
use sim_tests::invariants::coverage;
use sim_tests::mutation::Mutation;
use sim_tests::plan::{FAILURES, Plan, Scenario};
use sim_tests::regressions::Regression;
use sim_tests::run::{self, Report};
use sim_tests::{regressions, table, trace};
use tracing::Level;

// As in the server. A seed takes about a quarter less time than with the allocator of glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates whole clusters. Everything follows from a seed: the same seed gives the same run, byte
/// for byte.
#[derive(Parser)]
struct Args {
    /// Run one seed, in this process.
    #[arg(long, conflicts_with_all = ["seeds", "minutes", "mutations", "regressions"])]
    seed: Option<u64>,
    /// Run a scenario in place of the usual plans. `small`, `large` and `round-trips` take neither
    /// --seeds nor --minutes.
    #[arg(long, conflicts_with_all = ["mutations", "regressions"])]
    scenario: Option<Scenario>,
    /// With --scenario outage: give every seed this fault.
    #[arg(long, requires = "scenario", value_parser = FAILURES.map(|(name, _)| name))]
    fault: Option<String>,
    /// Run the seeds FIRST..END.
    #[arg(long, value_parser = parse_range, default_value = "0..20")]
    seeds: Range<u64>,
    /// Run as many seeds as fit into this many minutes, starting with the first of --seeds.
    #[arg(long)]
    minutes: Option<f64>,
    /// How many seeds run at a time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Run each seed twice, and compare every log line and every byte sent.
    #[arg(long)]
    check_determinism: bool,
    /// Stop at the first seed that fails.
    #[arg(long)]
    stop_at_first: bool,
    /// Print the log of the seed, level info and above.
    #[arg(long)]
    trace: bool,
    /// With --trace: print the debug level too, and the protocol events.
    #[arg(long)]
    debug: bool,
    /// Write everything that --check-determinism compares to this file.
    #[arg(long)]
    trace_file: Option<PathBuf>,
    /// Print what every client did and saw.
    #[arg(long)]
    history: bool,
    /// Break one rule on purpose.
    #[arg(long)]
    mutation: Option<Mutation>,
    /// Break one rule after the other, each until a seed of --seeds fails. Prints a table.
    #[arg(long, conflicts_with_all = ["mutation", "minutes"])]
    mutations: bool,
    /// With --mutations: break only these rules.
    #[arg(long, value_delimiter = ',', requires = "mutations")]
    only: Vec<Mutation>,
    /// Print the plan of each of --seeds on a line, and run none.
    #[arg(long)]
    plans: bool,
    /// Run the seeds of regressions.txt.
    #[arg(long, conflicts_with_all = ["mutation", "mutations", "minutes"])]
    regressions: bool,
    /// With --regressions: leave out the seeds FIRST..END that have no options, because they have
    /// run.
    #[arg(long, value_parser = parse_range, requires = "regressions")]
    except: Option<Range<u64>>,
}

impl Args {
    fn plan(&self, seed: u64) -> Plan {
        let mut plan = match (self.scenario, self.mutation) {
            (Some(Scenario::Outage), _) => Plan::of_outage(seed, seed, self.fault.as_deref()),
            (Some(scenario), _) => scenario.plan(seed),
            (None, None) => Plan::outage_in_series(seed).unwrap_or_else(|| Plan::new(seed, None)),
            (None, mutation) => Plan::new(seed, mutation),
        };
        // A scenario takes the place of the mutation's bias.
        plan.mutation = self.mutation;
        plan
    }

    /// The options that choose the plan of a seed.
    fn plan_options(&self) -> impl Iterator<Item = String> {
        let mutation = self.mutation.map(|mutation| format!("--mutation={mutation}"));
        let scenario = self
            .scenario
            .and_then(|scenario| scenario.to_possible_value())
            .map(|scenario| format!("--scenario={}", scenario.get_name()));
        let fault = self.fault.as_ref().map(|fault| format!("--fault={fault}"));
        [mutation, scenario, fault].into_iter().flatten()
    }
}

fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let (first, end) = text
        .split_once("..")
        .ok_or("give seeds as first..end, for example 0..200")?;
    let number = |text: &str| {
        text.parse()
            .map_err(|error| format!("{text:?} is not a seed: {error}"))
    };
    Ok(number(first)?..number(end)?)
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.plans {
        args.seeds
            .clone()
            .for_each(|seed| println!("{:?}", args.plan(seed)));
        return ExitCode::SUCCESS;
    }
    let runs_once = args.scenario.is_some_and(|scenario| !scenario.has_series());
    let passed = match args.seed.or(runs_once.then_some(0)) {
        Some(seed) => one(&args, seed),
        None if args.mutations => all_mutations(&args),
        None if args.regressions => all_regressions(&args),
        None => many(&args),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn one(args: &Args, seed: u64) -> Result<bool, String> {
    let level = if args.debug { Level::DEBUG } else { Level::INFO };
    let options = trace::Options {
        print: args.trace.then_some(level),
        file: args.trace_file.clone(),
    };
    let report = run::run(args.plan(seed), &options)?;
    if args.history {
        for txn in &report.txns {
            println!("{txn}");
        }
    }
    for line in &report.measured {
        println!("{line}");
    }
    print_violations(&report, args);
    println!("{}", driver::summary(&report));
    Ok(report.violations.is_empty())
}

/// Prints each kind of violation once, with the transactions that show it.
fn print_violations(report: &Report, args: &Args) {
    let mut named: Vec<&str> = Vec::new();
    for violation in &report.violations {
        if named.contains(&violation.invariant) {
            continue;
        }
        named.push(violation.invariant);
        let count = report
            .violations
            .iter()
            .filter(|other| other.invariant == violation.invariant)
            .count();
        println!(
            "{}",
            driver::violated(violation.invariant, count, &violation.what)
        );
        for line in violation.excerpt.iter().take(12) {
            println!("  {line}");
        }
        let shown = report.txns.iter().filter(|txn| violation.txns.contains(&txn.id));
        for txn in shown.take(6) {
            println!("  {txn}");
        }
    }
    if !named.is_empty() {
        let options = Vec::from_iter(args.plan_options().chain(["--trace".to_owned()])).join(" ");
        println!(
            "run it again: cargo run --release -p sim-tests -- --seed {} {options}",
            report.seed
        );
    }
}

fn many(args: &Args) -> Result<bool, String> {
    let options = args.plan_options().map(OsString::from).collect();
    let end = if args.minutes.is_some() {
        u64::MAX
    } else {
        args.seeds.end
    };
    let total =
        driver::run(&job(args, options)?, args.seeds.start..end).map_err(|error| error.to_string())?;
    println!("done: {total}");
    println!("workloads: {}", total.describe_workloads());
    if !total.failed.is_empty() {
        println!("failed seeds: {:?}", total.failed_seeds());
    }
    let seeds = if args.mutation.is_some() || args.scenario.is_some() {
        0
    } else {
        total.seeds
    };
    let is_taken = |path: &str| total.workloads.contains_key(path);
    let mut missing = coverage::missing_paths(seeds, is_taken);
    if let Some(scenario) = args.scenario.filter(|_| total.seeds >= 4) {
        missing.extend(scenario.paths().iter().filter(|path| !is_taken(path)));
    }
    if !missing.is_empty() {
        println!("FAILED: no seed took these paths: {}", missing.join(", "));
    }
    Ok(total.failed.is_empty() && missing.is_empty())
}

/// The options that make a seed run with this mutation.
fn with(mutation: Mutation) -> Vec<OsString> {
    vec!["--mutation".into(), mutation.to_string().into()]
}

fn job(args: &Args, options: Vec<OsString>) -> Result<Job, String> {
    let minutes = |minutes: f64| Duration::from_secs_f64(minutes * 60.0);
    Ok(Job {
        program: std::env::current_exe().map_err(|error| error.to_string())?,
        options,
        jobs: args.jobs,
        twice: args.check_determinism,
        until: args.minutes.map(minutes),
        stop_at_first: args.stop_at_first,
        quiet: false,
    })
}

/// Whether every mutation was caught.
fn all_mutations(args: &Args) -> Result<bool, String> {
    let wanted: Vec<Mutation> = match args.only.as_slice() {
        [] => Mutation::all()
            .filter(|mutation| mutation.is_available())
            .collect(),
        only => only.to_vec(),
    };
    let mut rows = Vec::new();
    println!("{}", table::HEAD);
    for mutation in wanted {
        mutation.arm()?;
        let job = Job {
            stop_at_first: true,
            quiet: true,
            ..job(args, with(mutation))?
        };
        let row = table::run(&job, mutation, args.seeds.clone())?;
        println!("{row}");
        rows.push(row);
    }
    Ok(rows.iter().all(|row| row.caught.is_some()))
}

/// Whether every seed passed, and every seed with a mutation failed.
fn all_regressions(args: &Args) -> Result<bool, String> {
    let mut all = regressions::all()?;
    let except = args.except.clone().unwrap_or_default();
    all.retain(|regression| !regression.options.is_empty() || !except.contains(&regression.seed));
    let is_available =
        |regression: &&Regression| regression.mutation.is_none_or(|mutation| mutation.is_available());
    let ran: Vec<&Regression> = all.iter().filter(is_available).collect();
    let next = AtomicUsize::new(0);
    let work = || {
        let mut bad = 0;
        while let Some(regression) = ran.get(next.fetch_add(1, Ordering::Relaxed)) {
            bad += usize::from(!is_as_recorded(args, regression)?);
        }
        Ok::<usize, String>(bad)
    };
    let bad = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..args.jobs.max(1)).map(|_| scope.spawn(work)).collect();
        let ended = workers
            .into_iter()
            .map(|worker| worker.join().map_err(|_| "a worker panicked".to_owned())?);
        ended.sum::<Result<usize, String>>()
    })?;
    println!(
        "{} regressions, {bad} bad; {} skipped, because they need --features mutation",
        ran.len(),
        all.len() - ran.len()
    );
    Ok(bad == 0)
}

/// Whether the seed passed, or failed if it has a mutation.
fn is_as_recorded(args: &Args, regression: &Regression) -> Result<bool, String> {
    let must_fail = regression.mutation.is_some();
    let job = Job {
        quiet: must_fail,
        jobs: 1,
        ..job(args, regression.options.clone())?
    };
    let seed = regression.seed;
    let total = driver::run(&job, std::iter::once(seed)).map_err(|error| error.to_string())?;
    let is_good = total.failed.is_empty() != must_fail;
    if !is_good {
        let how = if must_fail { "passed" } else { "failed" };
        println!("seed {seed} {how}: {}", regression.why);
    }
    Ok(is_good)
}

//! Measures the loss of a region, in seconds:
//! `cargo run --release -p meridian-e2e --example region_loss -- kill --runs 5`.
//!
//! The cluster has two active regions and a witness. Writers in both regions append to a ledger,
//! which is checked at the end of each run. Region `a` is lost (all its processes are killed or
//! paused, or, in an embedded cluster with delays, all its links are cut) and comes back.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout)]

use std::time::Duration;

use clap::{Parser, ValueEnum};
use meridian::embedded::{Cluster as Embedded, Delay, Options};
use meridian_e2e::region_loss::{CutOff, Killed, Outcome, Paused, Placement, run};
use meridian_e2e::{Cluster, RegionLayout};

#[derive(Parser)]
struct Args {
    /// How to take the region away.
    how: How,
    /// The number of runs.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The number of key ranges. Even ones prefer region a, odd ones b.
    #[arg(long, default_value_t = 4)]
    ranges: usize,
    /// How many seconds to wait for the preferred placement after the return.
    #[arg(long, default_value_t = 30)]
    placed_within: u64,
    /// Move the ranges back with manual moves, as an operator would, as soon as the region is back.
    #[arg(long)]
    by_hand: bool,
    /// One-way delays between the regions, for `cut`.
    #[arg(long, value_delimiter = ',', default_value = "a-b=30ms,a-w=10ms,b-w=25ms")]
    delay: Vec<Delay>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum How {
    /// Kill all its processes simultaneously (SIGKILL), and start them again.
    Kill,
    /// Pause all its processes (SIGSTOP), and resume them.
    Pause,
    /// In an embedded cluster with delays between its regions: cut all its links, and heal them.
    Cut,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let args = Args::parse();
    let mut runs = Vec::new();
    for number in 1..=args.runs {
        let result = once(&args).await;
        println!(
            "{:?} {number}: all ranges written in b after {:.2} s, by clients of a after {:.2} s; preferred placement {}; \
             {} appends acknowledged, longest gap of a writer {:.2} s, {} errors while a was lost, {} after its return",
            args.how,
            result.all_writable.as_secs_f64(),
            result.all_writable_from_a.as_secs_f64(),
            result
                .placed
                .map_or("not restored in time".to_owned(), |placed| format!(
                    "{:.2} s after the return",
                    placed.as_secs_f64()
                )),
            result.written.acknowledged.len(),
            result.written.longest_gap.as_secs_f64(),
            result.errors_while_lost,
            result.errors_after_return.len(),
        );
        for error in result.errors_after_return.iter().take(5) {
            println!("  after the return: {error}");
        }
        runs.push(result);
    }
    let of = |what: fn(&Outcome) -> Option<Duration>| spread(runs.iter().map(what).collect());
    println!(
        "min / median / max, in seconds, {} runs of {:?}:",
        runs.len(),
        args.how
    );
    println!(
        "  b commits to every range:           {}",
        of(|run| Some(run.all_writable))
    );
    println!(
        "  clients of a commit to every range: {}",
        of(|run| Some(run.all_writable_from_a))
    );
    println!("  preferred placement after return:   {}", of(|run| run.placed));
    println!(
        "  longest gap of one writer:          {}",
        of(|run| Some(run.written.longest_gap))
    );
}

async fn once(args: &Args) -> Outcome {
    let placed_within = Duration::from_secs(args.placed_within);
    let placement = if args.by_hand {
        Placement::Manual
    } else {
        Placement::Automatic
    };
    let layout = RegionLayout {
        ranges: args.ranges,
        ..RegionLayout::default()
    };
    match args.how {
        How::Kill => {
            let mut cluster = Killed(Cluster::start_regions(layout).await);
            run(&mut cluster, args.ranges, placement, placed_within).await
        }
        How::Pause => {
            let mut cluster = Paused(Cluster::start_regions(layout).await);
            run(&mut cluster, args.ranges, placement, placed_within).await
        }
        How::Cut => {
            let directory = tempfile::tempdir().expect("a directory");
            let splits = (1..args.ranges).map(|range| format!("{range}/"));
            let options = Options::new(directory.path()).regions(3).split_at(splits);
            let options = options.delays(args.delay.iter().cloned());
            let mut cluster = CutOff(Embedded::start(options).await.expect("the cluster starts"));
            let result = run(&mut cluster, args.ranges, placement, placed_within).await;
            cluster.0.shutdown().await;
            result
        }
    }
}

/// The minimum, median and maximum of the times that are known.
fn spread(mut times: Vec<Option<Duration>>) -> String {
    let missing = times.iter().filter(|time| time.is_none()).count();
    times.retain(Option::is_some);
    times.sort();
    let seconds = |time: &Option<Duration>| format!("{:.2}", time.unwrap_or_default().as_secs_f64());
    match (times.first(), times.get(times.len() / 2), times.last()) {
        (Some(min), Some(median), Some(max)) => {
            let rest = if missing > 0 {
                format!(" ({missing} not in time)")
            } else {
                String::new()
            };
            format!("{} / {} / {}{rest}", seconds(min), seconds(median), seconds(max))
        }
        _ => "never in time".to_owned(),
    }
}

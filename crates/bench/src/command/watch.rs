//! `kv-bench watch`: how soon watchers get a put, and how much they slow puts down. Systems and
//! numbers of watchers take turns in each round, so that a change of the machine's speed hits all.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use hdrhistogram::Histogram;
use serde::Serialize;

use super::args::{CommonArgs, seconds, seconds_or_zero};
use super::running::RunningSystems;
use crate::error::Result;
use crate::measure::watch::{Delivered, KEYS, WatchLoad, measure};
use crate::output::{note, print};
use crate::report::{Row, fixed, json_line, table};
use crate::system::{Region, SystemKind};

/// The flags of `kv-bench watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// The systems, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "meridian,etcd")]
    pub systems: Vec<SystemKind>,
    /// Numbers of watchers, with a measurement for each number. They divide the keys among them.
    #[arg(long, value_delimiter = ',', default_value = "0,1,1000", value_parser = clap::value_parser!(u32).range(0..=i64::from(KEYS)))]
    pub watchers: Vec<u32>,
    /// Numbers of clients that put, with a measurement for each number.
    #[arg(long, value_delimiter = ',', default_value = "1,64", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: Vec<u32>,
    /// Length of each round of a measurement.
    #[arg(long, default_value = "2", value_parser = seconds)]
    pub seconds: Duration,
    /// The warm-up before each round.
    #[arg(long, default_value = "0.5", value_parser = seconds_or_zero)]
    pub warm_up: Duration,
    /// Rounds of each measurement.
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Output, data, regions and servers. With regions, all clients are in a.
    #[command(flatten)]
    pub common: CommonArgs,
}

/// The result of one system, number of clients and number of watchers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct WatchResult {
    /// The system.
    pub system: &'static str,
    /// The clients that put.
    pub clients: u32,
    /// The watchers.
    pub watchers: u32,
    /// Puts that succeeded, per second.
    pub puts_per_s: f64,
    /// The same as a share of those without watchers, if these were measured.
    pub share_of_unwatched: Option<f64>,
    /// The 99th percentile of the time from sending a put to its acknowledgement.
    pub put_p99_ms: f64,
    /// The median time from sending a put to its event. `None` without events.
    pub sent_to_event_p50_ms: Option<f64>,
    /// The 99th percentile of that time.
    pub sent_to_event_p99_ms: Option<f64>,
    /// The same from the acknowledgement.
    pub ack_to_event_p99_ms: Option<f64>,
    /// Puts that failed. They are not part of any other figure.
    pub errors: u64,
}

impl WatchResult {
    fn row(&self) -> Row<'static> {
        vec![
            ("system", self.system.to_string()),
            ("clients", self.clients.to_string()),
            ("watchers", self.watchers.to_string()),
            ("puts/s", fixed(self.puts_per_s, 0)),
            ("of unwatched", fixed(self.share_of_unwatched, 2)),
            ("put p99 ms", fixed(self.put_p99_ms, 2)),
            ("sent to event: p50 ms", fixed(self.sent_to_event_p50_ms, 2)),
            ("p99 ms", fixed(self.sent_to_event_p99_ms, 2)),
            ("ack to event: p99 ms", fixed(self.ack_to_event_p99_ms, 2)),
            ("errors", self.errors.to_string()),
        ]
    }
}

/// Starts the systems, measures them and prints the results.
///
/// # Errors
/// A system does not start, a measurement fails, or the results cannot be written.
pub async fn run(args: &WatchArgs) -> Result<()> {
    let most_clients = args.clients.iter().max().copied().unwrap_or_default();
    let running = RunningSystems::start(&args.systems, &args.common, most_clients as usize).await?;
    let results = measure_all(&running, args).await;
    running.stop().await;
    let results = results?;
    if args.common.json {
        return results.iter().try_for_each(|result| print(&json_line(result)));
    }
    print(&table(1, results.iter().map(WatchResult::row).collect()))
}

/// Makes all measurements. The results are sorted by clients, watchers and system.
///
/// # Errors
/// Clients cannot connect, a watch fails, or an event is missing.
pub async fn measure_all(running: &RunningSystems, args: &WatchArgs) -> Result<Vec<WatchResult>> {
    let mut all: BTreeMap<(u32, u32, SystemKind), Delivered> = BTreeMap::new();
    for &clients in &args.clients {
        for round in 0..args.rounds as usize {
            // Start each round with another number, so that none always follows the same one.
            for &watchers in args.watchers.iter().cycle().skip(round).take(args.watchers.len()) {
                let load = WatchLoad {
                    region: running.regions.have_delays().then_some(Region::A),
                    clients: clients as usize,
                    watchers,
                    value_bytes: args.common.value_bytes as usize,
                    seed: args.common.seed,
                    warm_up: args.warm_up,
                    length: args.seconds,
                };
                for system in &running.systems {
                    let (kind, measured) = (system.kind(), measure(system.as_ref(), load).await?);
                    let rate = measured.puts.rate();
                    note(&format!(
                        "{kind} with {clients} clients and {watchers} watchers: {rate:.0}/s"
                    ));
                    all.entry((clients, watchers, kind))
                        .and_modify(|total| total.merge(&measured))
                        .or_insert(measured);
                }
            }
        }
    }
    let results = all.iter().map(|(&(clients, watchers, kind), measured)| {
        let (puts, unwatched) = (&measured.puts, all.get(&(clients, 0, kind)));
        WatchResult {
            system: kind.name(),
            clients,
            watchers,
            puts_per_s: puts.rate().round(),
            share_of_unwatched: unwatched.map(|unwatched| puts.rate() / unwatched.puts.rate()),
            put_p99_ms: puts.quantile_ms(0.99),
            sent_to_event_p50_ms: quantile_ms(&measured.since_sent, 0.5),
            sent_to_event_p99_ms: quantile_ms(&measured.since_sent, 0.99),
            ack_to_event_p99_ms: quantile_ms(&measured.since_ack, 0.99),
            errors: puts.errors,
        }
    });
    Ok(results.collect())
}

fn quantile_ms(micros: &Histogram<u64>, quantile: f64) -> Option<f64> {
    (!micros.is_empty()).then(|| micros.value_at_quantile(quantile) as f64 / 1e3)
}

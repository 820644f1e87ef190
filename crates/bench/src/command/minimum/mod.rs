//! `floors`: the latency of one client of Meridian, compared with its theoretical minimum. A put
//! needs at least one sync of a disk and two calls between processes. All of these are measured in
//! turns, on the same disk, in one run.

mod probes;

use std::path::Path;
use std::sync::Barrier;
use std::time::Duration;

use clap::Args;
use hdrhistogram::Histogram;
use serde::Serialize;

use self::probes::{CallProbe, SyncProbe, measure_together};
use super::args::{CommonArgs, seconds};
use super::running::RunningSystems;
use crate::error::{Error, Result};
use crate::load::latency_histogram;
use crate::measure::{LoadOptions, measure};
use crate::output::print;
use crate::report::{json_line, table};
use crate::system::SystemKind;
use crate::workload::Workload;

/// The multiple of its minimum that a put may take, as the JSON form reports it.
const TARGET: f64 = 1.5;
const WORKLOADS: [Workload; 3] = [Workload::Put, Workload::Get, Workload::Txn];

/// Flags of `kv-bench floors`.
#[derive(Debug, Args)]
pub struct MinimumArgs {
    /// Rounds. Each measures everything once.
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Length of the measurement of each workload in each round.
    #[arg(long, default_value = "2", value_parser = seconds)]
    pub seconds: Duration,
    /// Output, data, regions and servers.
    #[command(flatten)]
    pub common: CommonArgs,
}

/// Medians in microseconds. Programs read the JSON form, in which the minimum is called `floor`.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct MinimumLatency {
    /// A write of 200 bytes and its fdatasync.
    fdatasync_us: u64,
    /// The same while two other threads do it concurrently, like three nodes on one disk.
    fdatasync_of_three_us: u64,
    /// A unary gRPC call to a server process that refuses it immediately.
    unary_us: u64,
    /// The minimum of a put: one sync, the client's call, and the call to a replica.
    #[serde(rename = "floor_us")]
    put_minimum_us: u64,
    /// A put.
    put_us: u64,
    /// The put as a multiple of its minimum.
    #[serde(rename = "put_in_floors")]
    put_over_minimum: f64,
    /// The largest multiple that is acceptable.
    #[serde(rename = "allowed")]
    target: f64,
    /// A strong get.
    get_us: u64,
    /// A transaction that reads two keys and writes both.
    txn_us: u64,
}

/// Starts Meridian, measures it and prints the result.
///
/// # Errors
/// Meridian does not start, or the disk or a server fails.
pub async fn run(args: &MinimumArgs) -> Result<()> {
    let dir = args.common.files.create_dir()?;
    let running = RunningSystems::start(&[SystemKind::Meridian], &args.common, 1).await?;
    let result = measure_all(&running, args, dir.path()).await;
    running.stop().await;
    let result = result?;
    if args.common.json {
        return print(&json_line(&result));
    }
    print(&result.table())
}

async fn measure_all(running: &RunningSystems, args: &MinimumArgs, dir: &Path) -> Result<MinimumLatency> {
    let system = running
        .systems
        .first()
        .ok_or_else(|| Error::Usage("no system can be measured".to_owned()))?;
    if running.regions.have_delays() {
        return Err(Error::Usage("floors does not work with --regions 3".to_owned()));
    }
    let address = system
        .grpc_address()
        .ok_or_else(|| Error::Usage(format!("{} does not serve gRPC", system.kind())))?;
    let mut three = [
        SyncProbe::new(dir, 0)?,
        SyncProbe::new(dir, 1)?,
        SyncProbe::new(dir, 2)?,
    ];
    let mut alone = SyncProbe::new(dir, 3)?;
    let mut calls = CallProbe::new(address)?;
    let mut of_workloads = WORKLOADS.map(|_| latency_histogram());
    for round in 1..=args.rounds {
        // Blocking calls are fine: nothing else runs in this process meanwhile.
        alone.measure(&Barrier::new(1))?;
        measure_together(&mut three)?;
        calls.measure().await?;
        for (workload, medians) in WORKLOADS.into_iter().zip(&mut of_workloads) {
            let load = LoadOptions {
                seed: args.common.seed,
                number: round,
                clients: 1,
                warm_up: Duration::from_millis(300),
                length: args.seconds,
                rate: None,
            };
            let size = args.common.data_size();
            let (summaries, _) = measure(system.as_ref(), &[None], workload, size, load).await?;
            medians.saturating_record((summaries[0].quantile_ms(0.5) * 1e3) as u64);
        }
    }
    let median = |latencies: &Histogram<u64>| latencies.value_at_quantile(0.5);
    let [put_us, get_us, txn_us] = of_workloads.each_ref().map(median);
    let mut of_three = latency_histogram();
    for one in &three {
        // This cannot fail: all have the same bounds.
        let _ = of_three.add(one.latencies());
    }
    let (fdatasync_us, unary_us) = (median(alone.latencies()), median(calls.latencies()));
    let put_minimum_us = fdatasync_us + 2 * unary_us;
    Ok(MinimumLatency {
        fdatasync_us,
        fdatasync_of_three_us: median(&of_three),
        unary_us,
        put_minimum_us,
        put_us,
        put_over_minimum: put_us as f64 / put_minimum_us.max(1) as f64,
        target: TARGET,
        get_us,
        txn_us,
    })
}

impl MinimumLatency {
    fn table(&self) -> String {
        let put = format!("{}, {:.2} floors", self.put_us, self.put_over_minimum);
        let rows = [
            ("a record written and synced", self.fdatasync_us.to_string()),
            (
                "the same, three at a time",
                self.fdatasync_of_three_us.to_string(),
            ),
            ("a unary call", self.unary_us.to_string()),
            (
                "floor of a put: one sync, two calls",
                self.put_minimum_us.to_string(),
            ),
            ("put", put),
            ("get", self.get_us.to_string()),
            ("txn", self.txn_us.to_string()),
        ];
        let rows =
            rows.map(|(what, micros)| vec![("p50 of one client", what.to_owned()), ("microseconds", micros)]);
        table(2, rows.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Programs that read the JSON form rely on every name in it.
    #[test]
    fn json_fields_keep_their_names_and_order() {
        let result = MinimumLatency {
            fdatasync_us: 1,
            fdatasync_of_three_us: 2,
            unary_us: 3,
            put_minimum_us: 7,
            put_us: 14,
            put_over_minimum: 2.0,
            target: TARGET,
            get_us: 4,
            txn_us: 5,
        };
        let expected = concat!(
            r#"{"fdatasync_us":1,"fdatasync_of_three_us":2,"unary_us":3,"floor_us":7,"put_us":14,"#,
            r#""put_in_floors":2.0,"allowed":1.5,"get_us":4,"txn_us":5}"#
        );
        assert_eq!(json_line(&result), expected);
    }
}

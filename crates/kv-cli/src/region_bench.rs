//! `bench` in the shell: measures reads and commits from each region, in ranges with owners in each
//! region, and compares them with the minimum latency that the delays between regions allow.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_client::proto::{ClusterStatusResponse, OwnedRangeStatus};
use meridian_client::{Client, Error, Execute, Key};
use meridian_health::ranges;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::bench::{conclude, delete, millis, quantile};
use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::min_latency::MinLatency;
use crate::output::Printer;
use crate::shell::remark;

/// How many keys of each range are written and read.
const KEYS: u64 = 500;
/// How often the background clients write or read, for measurements under load.
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(5);
/// The pause between two measured operations. Without one the result would show how busy the
/// machine is.
const PAUSE: Duration = Duration::from_millis(2);
/// The time before each measurement that is not counted: connections open, and leases and leads
/// settle.
const WARM_UP: Duration = Duration::from_secs(1);
/// How long to wait until the lead of a range that was read has gone back to zero.
const LEAD_EXPIRY: Duration = Duration::from_secs(15);
/// A commit may take this much longer than the minimum, plus a tenth.
const COMMIT_TOLERANCE: Duration = Duration::from_millis(3);
/// A read may take this much longer than in a cluster of one region.
const READ_TOLERANCE: Duration = Duration::from_millis(1);

/// A range to measure, and the region of its owner.
#[derive(Clone)]
struct Target {
    region: String,
    prefix: Vec<u8>,
}

impl Target {
    fn new(region: &str, range: &OwnedRangeStatus) -> Self {
        let mut prefix = range.start.to_vec();
        // The smallest keys with this start, so they lie in the range however soon it ends.
        prefix.push(0);
        Self {
            region: region.to_owned(),
            prefix,
        }
    }

    fn key(&self, number: u64) -> Key {
        let mut key = self.prefix.clone();
        key.extend_from_slice(format!("bench/{}", number % KEYS).as_bytes());
        key.into()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Read,
    /// While a client in each region writes to the range.
    ReadUnderWrites,
    /// While no client reads the range, so its commits need no lead.
    Commit,
    /// While a client in each region reads the range.
    CommitUnderReads,
}

impl Operation {
    fn is_commit(self) -> bool {
        matches!(self, Self::Commit | Self::CommitUnderReads)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::ReadUnderWrites => "read under writes",
            Self::Commit => "commit",
            Self::CommitUnderReads => "commit under reads",
        }
    }
}

/// One measurement, which becomes one row of the table.
struct Measurement {
    /// The client's region.
    from: String,
    /// The regions of the owners.
    owners: String,
    operation: Operation,
    targets: Vec<Target>,
}

/// Measures every combination one after another, each for `time`, with one operation in flight.
/// Deletes its keys at the end, also after ^C or a failure.
pub async fn measure(
    clients: &BTreeMap<String, Client>,
    time: Duration,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let client = clients
        .values()
        .next()
        .ok_or_else(|| Failure::failed("the cluster has no active region"))?;
    let mut interrupt = Interrupt::listen()?;
    let status = client.cluster_status().await?;
    let all: Vec<_> = ranges::all(&status.nodes)
        .map(|range| Target::new("", range))
        .collect();
    let measured = interrupt
        .stops(measure_ranges(clients, client, &all, time, printer))
        .await;
    let keys = all
        .iter()
        .flat_map(|target| (0..KEYS).map(|number| target.key(number)));
    let deleted = interrupt.stops(delete(client, keys)).await;
    conclude(
        measured,
        deleted,
        "the first key of each range, followed by \\x00bench/N",
    )
}

async fn measure_ranges(
    clients: &BTreeMap<String, Client>,
    client: &Client,
    all: &[Target],
    time: Duration,
    printer: &mut Printer,
) -> Result<(), Failure> {
    for target in all {
        // An unused range has no owner and reports no lead.
        client.put(target.key(0), "x").await?;
    }
    let targets = one_per_region(&client.cluster_status().await?);
    let regions: Vec<String> = clients.keys().cloned().collect();
    let least = min_latency(client, &regions).await;
    // Only a cluster in this process can be compared with another one in this process.
    let local_reads = match least {
        Some(_) => reads_in_one_region(time).await,
        None => None,
    };
    let mut rows: Vec<Vec<String>> = local_reads.iter().map(|sorted| local_row(sorted)).collect();
    let baseline = Baseline {
        least,
        read: local_reads.map(|latencies| quantile(&latencies, 0.5)),
        clock: clock_bound(&client.cluster_status().await?),
    };
    wait_for_no_lead(client, &targets).await?;
    for measurement in measurements(&regions, &targets) {
        remark(&format!(
            "measuring: {} from {}, owner in {}",
            measurement.operation.name(),
            measurement.from,
            measurement.owners
        ));
        let result = run(clients, &measurement, time).await;
        let lead = lead(client, &measurement).await;
        rows.push(row(&measurement, result, lead, &baseline));
    }
    let columns = [
        "operation",
        "from",
        "owner in",
        "count",
        "p50 ms",
        "p99 ms",
        "minimum ms",
        "allowed ms",
        "p50 allowed",
        "lead ms",
        "clock us",
    ];
    Ok(printer.columns(None, &columns, &rows)?)
}

/// What measurements are compared with.
struct Baseline {
    /// `None` if the delays between regions are not known.
    least: Option<MinLatency>,
    /// The p50 of a read in a cluster of one region.
    read: Option<Duration>,
    /// The widest clock bound of all nodes.
    clock: Duration,
}

fn clock_bound(status: &ClusterStatusResponse) -> Duration {
    let bounds = status.nodes.iter().map(|node| node.clock_bound);
    Duration::from_nanos(bounds.max().unwrap_or_default())
}

/// Waits until commits in these ranges have no lead. A range keeps its lead for a while after the
/// last read, and the first measurements are commits without reads.
async fn wait_for_no_lead(client: &Client, targets: &[Target]) -> Result<(), Error> {
    let end = Instant::now() + LEAD_EXPIRY;
    loop {
        // The status shows the lead of the last commit.
        for target in targets {
            client.put(target.key(0), "x").await?;
        }
        let status = client.cluster_status().await?;
        let has_lead = ranges::owned(&status.nodes).any(|(_, range)| range.lead_ns > 0);
        if !has_lead || Instant::now() >= end {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// The sorted latencies of reads in a cluster of one region, started in this process. `None` if it
/// does not start.
async fn reads_in_one_region(time: Duration) -> Option<Vec<Duration>> {
    use meridian::embedded::{Cluster, Options};
    remark("measuring: read in a cluster of one region");
    let data = std::env::temp_dir().join(format!("meridian-bench-{}", std::process::id()));
    let cluster = Cluster::start(Options::new(&data)).await.ok()?;
    let targets = [Target::new("", &OwnedRangeStatus::default())];
    let measured = async { repeat(&cluster.client()?, Operation::Read, &targets, time).await }.await;
    cluster.shutdown().await;
    let _ = std::fs::remove_dir_all(&data);
    measured.ok()
}

fn local_row(sorted: &[Duration]) -> Vec<String> {
    let mut row = vec![
        Operation::Read.name().to_owned(),
        "-".to_owned(),
        "one region".to_owned(),
    ];
    row.extend(figures(sorted));
    row.extend(["-"; 5].map(str::to_owned));
    row
}

/// The count, p50 and p99.
fn figures(sorted: &[Duration]) -> [String; 3] {
    let [p50, p99] = [0.5, 0.99].map(|share| millis(quantile(sorted, share)));
    [sorted.len().to_string(), p50, p99]
}

/// One range of each region whose adjudicators own any.
fn one_per_region(status: &ClusterStatusResponse) -> Vec<Target> {
    let mut found: BTreeMap<&str, Target> = BTreeMap::new();
    for (region, range) in ranges::owned(&status.nodes) {
        found.entry(region).or_insert_with(|| Target::new(region, range));
    }
    found.into_values().collect()
}

/// The longest current lead of the measured ranges.
async fn lead(client: &Client, measurement: &Measurement) -> Option<Duration> {
    let status = client.cluster_status().await.ok()?;
    let measured = ranges::owned(&status.nodes).filter(|(region, range)| {
        let prefix = Target::new(region, range).prefix;
        measurement.targets.iter().any(|target| target.prefix == prefix)
    });
    measured
        .map(|(_, range)| Duration::from_nanos(range.lead_ns))
        .max()
}

/// The minimum latencies, if the cluster runs in one process. Any other cluster does not know its
/// delays.
async fn min_latency(client: &Client, regions: &[String]) -> Option<MinLatency> {
    let report = client.inject_fault("show", "").await.ok()?;
    let each = report.links.into_iter();
    let delays = each.map(|link| ((link.from, link.to), Duration::from_nanos(link.delay_ns)));
    Some(MinLatency::new(delays.collect(), regions))
}

fn measurements(regions: &[String], targets: &[Target]) -> Vec<Measurement> {
    let mut measurements = Vec::new();
    let mut add = |operation: Operation, targets: &[Target]| {
        let owners: Vec<&str> = targets.iter().map(|target| target.region.as_str()).collect();
        measurements.extend(regions.iter().map(|from| Measurement {
            from: from.clone(),
            owners: owners.join(" and "),
            operation,
            targets: targets.to_vec(),
        }));
    };
    let both = targets.get(..2);
    // Commits without reads come first, see `wait_for_no_lead`.
    for operation in [
        Operation::Commit,
        Operation::Read,
        Operation::ReadUnderWrites,
        Operation::CommitUnderReads,
    ] {
        for target in targets {
            add(operation, std::slice::from_ref(target));
        }
        if let Some(both) = both.filter(|_| operation.is_commit()) {
            add(operation, both);
        }
    }
    measurements
}

async fn run(
    clients: &BTreeMap<String, Client>,
    measurement: &Measurement,
    time: Duration,
) -> Result<Vec<Duration>, Error> {
    let Some(client) = clients.get(&measurement.from) else {
        return Ok(Vec::new());
    };
    let targets = &measurement.targets;
    let mut others = JoinSet::new();
    for other in clients.values() {
        others.spawn(background(other.clone(), measurement.operation, targets.clone()));
    }
    repeat(client, measurement.operation, targets, time).await
}

/// Repeats the operation, and returns the sorted latencies after the warm-up.
async fn repeat(
    client: &Client,
    operation: Operation,
    targets: &[Target],
    time: Duration,
) -> Result<Vec<Duration>, Error> {
    let warm = Instant::now() + WARM_UP;
    let end = warm + time;
    let mut latencies = Vec::new();
    let mut number = 0;
    while Instant::now() < end {
        number += 1;
        let began = Instant::now();
        match targets.first() {
            _ if operation.is_commit() => put(client, targets, number).await?,
            Some(target) => drop(client.get(target.key(number)).await?),
            None => break,
        }
        if began >= warm {
            latencies.push(began.elapsed());
        }
        tokio::time::sleep(PAUSE).await;
    }
    latencies.sort_unstable();
    Ok(latencies)
}

/// One transaction that writes a key of each range.
async fn put(client: &Client, targets: &[Target], number: u64) -> Result<(), Error> {
    let writes = targets.iter().fold(Execute::new(), |execute, target| {
        execute.put(target.key(number), "x")
    });
    client.execute(&writes).await.map(drop)
}

/// Makes the load under which the operation is measured, until it is aborted. Ignores errors,
/// because this load is not measured.
async fn background(client: Client, operation: Operation, targets: Vec<Target>) {
    for number in 0.. {
        match operation {
            Operation::Read | Operation::Commit => return,
            Operation::ReadUnderWrites => drop(put(&client, &targets, number).await),
            Operation::CommitUnderReads => {
                for target in &targets {
                    let _ = client.get(target.key(number)).await;
                }
            }
        }
        tokio::time::sleep(BACKGROUND_INTERVAL).await;
    }
}

fn row(
    measurement: &Measurement,
    result: Result<Vec<Duration>, Error>,
    lead: Option<Duration>,
    baseline: &Baseline,
) -> Vec<String> {
    let mut row = vec![
        measurement.operation.name().to_owned(),
        measurement.from.clone(),
        measurement.owners.clone(),
    ];
    let mut p50 = None;
    match result {
        Ok(latencies) => {
            row.extend(figures(&latencies));
            p50 = Some(quantile(&latencies, 0.5));
        }
        Err(error) => row.extend([error.to_string(), "-".to_owned(), "-".to_owned()]),
    }
    let has_lead = lead.is_some_and(|lead| !lead.is_zero());
    let (least, allowed) = expected(measurement, baseline, has_lead);
    let is_allowed = p50.zip(allowed).map(|(p50, allowed)| p50 <= allowed);
    let shown = |time: Option<Duration>| time.map_or_else(|| "-".to_owned(), millis);
    row.extend([shown(least), shown(allowed)]);
    row.push(
        is_allowed
            .map_or("-", |is_allowed| if is_allowed { "yes" } else { "no" })
            .to_owned(),
    );
    row.push(shown(lead));
    row.push(format!("{:.0}", baseline.clock.as_secs_f64() * 1e6));
    row
}

/// The minimum latency and the allowed one.
///
/// For commits they follow from the delays. A read in a range with a lead does not wait, so it is
/// compared with a read in a cluster of one region. A read without a lead has no limit.
fn expected(
    measurement: &Measurement,
    baseline: &Baseline,
    has_lead: bool,
) -> (Option<Duration>, Option<Duration>) {
    let from = &measurement.from;
    let Some(least) = &baseline.least else {
        return (None, None);
    };
    let minimum = match measurement.targets.as_slice() {
        [first, second, ..] => least.commit_across(from, &first.region, &second.region, has_lead),
        [target] if measurement.operation.is_commit() => least.commit(from, &target.region, has_lead),
        [_] if has_lead => return (baseline.read, baseline.read.map(|read| read + READ_TOLERANCE)),
        [target] => return (Some(least.read(from, &target.region, false)), None),
        [] => return (None, None),
    };
    (Some(minimum), Some(minimum + minimum / 10 + COMMIT_TOLERANCE))
}

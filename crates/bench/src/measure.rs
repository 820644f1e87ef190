//! One measurement of one system: clients run a workload, while the processor time and memory of
//! the servers are measured.

pub mod sql;
pub mod watch;

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Duration, Instant, sleep_until};

use crate::error::Result;
use crate::load::open::Schedule;
use crate::load::{Failure, Recorder, Success, Summary, Window, Worker, closed, open};
use crate::procfs;
use crate::system::{Client, ClientOptions, Region, System};
use crate::timer;
use crate::workload::{DataSize, Generator, Generators, Op, Workload, bank};

/// An open loop gives up an operation that could not start within this time.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The clients and the times of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// The seed of all operations.
    pub seed: u64,
    /// The number of the measurement. Each has its own operations.
    pub number: u32,
    /// The number of clients in each region.
    pub clients: usize,
    /// The warm-up before the measurement.
    pub warm_up: Duration,
    /// How long the measurement takes.
    pub length: Duration,
    /// Open loop: operations per second in each region. `None`: closed loop.
    pub rate: Option<f64>,
}

/// The processor time and memory that a measurement used.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResourceUsage {
    /// Processor time of the servers. `None` if they run in this process.
    pub server_micros: Option<u64>,
    /// Processor time of this process.
    pub client_micros: u64,
    /// The bytes that the servers' main processes have read from a disk, if the system reports it.
    pub disk_read_bytes: Option<u64>,
    /// Memory of the servers at the end. `None` if they run in this process.
    pub rss_mb: Option<f64>,
    /// The operations of all regions in this time.
    pub operations: u64,
}

impl ResourceUsage {
    /// Adds the usage of another round.
    pub fn merge(&mut self, other: &Self) {
        let sum = |one: Option<u64>, other: Option<u64>| Some(one? + other?);
        self.server_micros = sum(self.server_micros, other.server_micros);
        self.disk_read_bytes = sum(self.disk_read_bytes, other.disk_read_bytes);
        self.client_micros += other.client_micros;
        self.rss_mb = other.rss_mb;
        self.operations += other.operations;
    }
}

/// The results in the order of the regions, and what all of them used.
pub type Measured = (Vec<Summary>, ResourceUsage);

/// Runs clients in all of these regions concurrently.
///
/// # Errors
/// Clients cannot connect. Operations that fail are counted in the summary.
pub async fn measure(
    system: &dyn System,
    regions: &[Option<Region>],
    workload: Workload,
    size: DataSize,
    load: LoadOptions,
) -> Result<Measured> {
    let generators = Generators::new(workload, size, load.seed, load.number);
    let mut by_region = Vec::new();
    let all_clients = (load.clients * regions.len()) as u64;
    for (region, first) in regions.iter().zip((0..).step_by(load.clients)) {
        let options = ClientOptions::new(*region, load.clients);
        let clients = system.connect(options).await?;
        by_region.push(workers(clients, generators, first, all_clients));
    }
    run(system, by_region, load).await
}

/// Runs all workers concurrently.
async fn run(
    system: &dyn System,
    by_region: Vec<Vec<Box<dyn Worker>>>,
    load: LoadOptions,
) -> Result<Measured> {
    let timer = load.rate.map(|_| timer::exact()).transpose()?;
    let begin = Instant::now();
    let window = Window::new(begin + load.warm_up, load.length);
    let mut recorders = Vec::new();
    let mut runs: Vec<BoxFuture<'_, ()>> = Vec::new();
    for workers in by_region {
        let recorder = match load.rate {
            None => Arc::new(Recorder::closed(window)),
            Some(_) => Arc::new(Recorder::open(window)),
        };
        recorders.push(recorder.clone());
        runs.push(match load.rate {
            None => closed::run(workers, window.end, recorder).boxed(),
            Some(rate) => {
                let schedule = Schedule::new([(rate, load.warm_up + load.length)]);
                open::run(workers, schedule, begin, START_TIMEOUT, timer.clone(), recorder).boxed()
            }
        });
    }
    let (_, mut usage) = tokio::join!(futures::future::join_all(runs), usage_in(system, window));
    let summaries: Vec<Summary> = recorders.iter().map(|recorder| recorder.summary()).collect();
    usage.operations = summaries.iter().map(|summary| summary.operations).sum();
    Ok((summaries, usage))
}

/// Processor time and disk reads within the window, and memory at its end.
async fn usage_in(system: &dyn System, window: Window) -> ResourceUsage {
    let pids = system.pids();
    let servers = || (!pids.is_empty()).then(|| procfs::cpu_micros(&pids));
    let counters = || {
        (
            servers(),
            procfs::own_cpu_micros(),
            procfs::disk_read_bytes(&pids),
        )
    };
    let growth = |before: Option<u64>, after: Option<u64>| Some(after?.saturating_sub(before?));
    sleep_until(window.begin).await;
    let before = counters();
    sleep_until(window.end).await;
    let after = counters();
    ResourceUsage {
        server_micros: growth(before.0, after.0),
        client_micros: after.1.saturating_sub(before.1),
        disk_read_bytes: growth(before.2, after.2),
        rss_mb: (!pids.is_empty()).then(|| procfs::resident_mb(&pids)),
        operations: 0,
    }
}

/// A worker for each client. The clients have numbers from `first` on, out of `all_clients`.
pub fn workers(
    clients: Vec<Arc<dyn Client>>,
    generators: Generators,
    first: u64,
    all_clients: u64,
) -> Vec<Box<dyn Worker>> {
    let workers = clients.into_iter().zip(first..).map(|(client, index)| {
        let worker = WorkloadClient {
            client,
            generator: generators.client(index, all_clients),
        };
        Box::new(worker) as Box<dyn Worker>
    });
    workers.collect()
}

/// A client with the generator of its operations.
struct WorkloadClient {
    client: Arc<dyn Client>,
    generator: Generator,
}

impl Worker for WorkloadClient {
    fn run_one(&mut self) -> BoxFuture<'_, Result<Success, Failure>> {
        let op = self.generator.draw();
        execute(self.client.as_ref(), op).boxed()
    }
}

/// Executes an operation. All keys were written before, so a missing one is an error.
async fn execute(client: &dyn Client, op: Op) -> Result<Success, Failure> {
    let missing = || Failure::Failed("a key that was written before is missing".to_owned());
    match op {
        Op::Get { key } => client
            .get(key)
            .await?
            .map(|_| Success::default())
            .ok_or_else(missing),
        Op::Put { key, value } => {
            client.put(key, value).await?;
            Ok(Success::default())
        }
        Op::Scan { from, to, limit } => {
            let rows = client.scan(from, to, limit).await?;
            if rows.is_empty() {
                Err(missing())
            } else {
                Ok(Success::default())
            }
        }
        Op::Rewrite { keys, value } => {
            let compute = move |read: &[Option<Bytes>]| {
                let is_complete = read.iter().all(Option::is_some);
                is_complete.then(|| vec![value.clone(); read.len()])
            };
            Ok(committed(client.update(&keys, &compute).await?))
        }
        Op::Transfer { accounts, amount } => {
            let compute = move |read: &[Option<Bytes>]| bank::transfer(read, amount);
            Ok(committed(client.update(&accounts, &compute).await?))
        }
    }
}

fn committed(aborts: u64) -> Success {
    Success {
        aborts,
        is_transaction: true,
    }
}

//! A mixed load from several regions, and all errors that it met: appends to a ledger, strong
//! reads, and explicit transactions (`begin` … `commit`), which the library does not retry, so that
//! the caller sees every error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_client::{Client, Error, ScanOptions, TxnOptions};
use meridian_types::KeyRange;
use tokio::task::JoinHandle;

use crate::ledger::{self, Writers, Written};

/// The pause between two calls of one task.
const PAUSE: Duration = Duration::from_millis(20);
/// How long an explicit transaction pauses between its operations.
const THINK_TIME: Duration = Duration::from_millis(20);
/// The timeout of one call.
const DEADLINE: Duration = Duration::from_secs(20);

/// Running clients.
pub struct Load {
    clients: Vec<Client>,
    ranges: usize,
    writers: Writers,
    stop: Arc<AtomicBool>,
    failed: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<Calls>>,
}

/// The results of a load.
#[derive(Debug, Default)]
pub struct Results {
    /// The results of the ledger's writers.
    pub written: Written,
    /// Strong reads, with `transact`.
    pub reads: Calls,
    /// Explicit transactions.
    pub explicit: Calls,
}

/// The results of the calls of one kind.
#[derive(Debug, Default)]
pub struct Calls {
    explicit: bool,
    /// The number of successful calls.
    pub succeeded: u64,
    /// The errors of the other calls, with their times.
    pub errors: Vec<(Instant, String)>,
    /// The times between successful calls of a task, each with its end.
    gaps: Vec<(Instant, Duration)>,
}

impl Calls {
    fn add(&mut self, other: Self) {
        self.succeeded += other.succeeded;
        self.errors.extend(other.errors);
        self.gaps.extend(other.gaps);
    }

    /// The longest time between two successful calls of a task that ended after `since`.
    pub fn longest_gap(&self, since: Instant) -> Duration {
        let gaps = self.gaps.iter().filter(|(end, _)| *end >= since);
        gaps.map(|(_, gap)| *gap).max().unwrap_or_default()
    }
}

impl Results {
    /// # Panics
    /// If any call returned an error.
    pub fn assert_no_errors(&self) {
        let errors: Vec<_> = self.errors().into_iter().map(|(_, error)| error).collect();
        assert!(errors.is_empty(), "{} errors: {errors:#?}", errors.len());
    }

    /// All errors that callers saw, each with the kind of call.
    pub fn errors(&self) -> Vec<(Instant, String)> {
        let of = |kind: &'static str, errors: &[(Instant, String)]| {
            let errors = errors
                .iter()
                .map(move |(at, error)| (*at, format!("{kind}: {error}")));
            errors.collect::<Vec<_>>()
        };
        let mut all = of("append", &self.written.errors);
        all.extend(of("read", &self.reads.errors));
        all.extend(of("explicit", &self.explicit.errors));
        all.sort();
        all
    }
}

impl Load {
    /// Starts, for each client: a writer per range, a reader, and two tasks with explicit
    /// transactions.
    pub fn start(clients: &[Client], ranges: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let failed = Arc::new(AtomicU64::new(0));
        let mut tasks = Vec::new();
        for (number, client) in clients.iter().enumerate() {
            let reads = client.clone();
            let ends = (stop.clone(), failed.clone());
            tasks.push(tokio::spawn(repeat(ends, false, move |count| {
                let client = reads.clone();
                async move { read(&client, count, ranges).await }
            })));
            for hand in 0..2 {
                let begins = client.clone();
                let ends = (stop.clone(), failed.clone());
                let who = format!("{number}-{hand}");
                tasks.push(tokio::spawn(repeat(ends, true, move |count| {
                    let (client, who) = (begins.clone(), who.clone());
                    async move { explicit(&client, &who, count, ranges).await }
                })));
            }
        }
        Self {
            clients: clients.to_vec(),
            ranges,
            writers: Writers::start(clients, ranges, PAUSE),
            stop,
            failed,
            tasks,
        }
    }

    /// The number of failed reads and explicit transactions so far.
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::SeqCst)
    }

    /// The number of acknowledged appends so far.
    pub fn acknowledged(&self) -> u64 {
        self.writers.acknowledged()
    }

    /// Stops the load and checks the ledger with each client.
    ///
    /// # Panics
    /// If the ledger does not contain each acknowledged append exactly once.
    pub async fn stop(self) -> Results {
        self.stop.store(true, Ordering::SeqCst);
        let mut results = Results {
            written: self.writers.stop().await,
            ..Results::default()
        };
        for task in self.tasks {
            let calls = task.await.expect("a client does not panic");
            let kind = if calls.explicit {
                &mut results.explicit
            } else {
                &mut results.reads
            };
            kind.add(calls);
        }
        for client in &self.clients {
            ledger::check(&ledger::read(client, self.ranges).await, &results.written);
        }
        results
    }
}

async fn repeat<F>(
    (stop, failed): (Arc<AtomicBool>, Arc<AtomicU64>),
    explicit: bool,
    call: impl Fn(u64) -> F,
) -> Calls
where
    F: Future<Output = Result<(), Error>>,
{
    let mut calls = Calls {
        explicit,
        ..Calls::default()
    };
    let mut last = Instant::now();
    for count in 0.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        match call(count).await {
            Ok(()) => {
                calls.succeeded += 1;
                calls.gaps.push((Instant::now(), last.elapsed()));
                last = Instant::now();
            }
            Err(error) => {
                failed.fetch_add(1, Ordering::SeqCst);
                calls.errors.push((Instant::now(), error.to_string()));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    calls
}

fn options() -> TxnOptions {
    TxnOptions {
        deadline: Some(DEADLINE),
        ..TxnOptions::default()
    }
}

/// A strong read of one key and a few rows.
async fn read(client: &Client, count: u64, ranges: usize) -> Result<(), Error> {
    let range = usize::try_from(count).unwrap_or_default() % ranges;
    let options = TxnOptions {
        read_only: true,
        ..options()
    };
    client
        .transact_with(options, |txn| async move {
            txn.get(format!("{range}/explicit/0-0")).await?;
            let keys = KeyRange::prefix(format!("{range}/count/").as_str().into());
            txn.scan(keys, ScanOptions::default().limit(10))
                .await?
                .collect()
                .await
        })
        .await
        .map(|_| ())
}

/// An explicit transaction over two ranges, with pauses. No other task writes its keys, so an error
/// can only come from the cluster.
async fn explicit(client: &Client, who: &str, count: u64, ranges: usize) -> Result<(), Error> {
    let range = usize::try_from(count).unwrap_or_default() % ranges;
    let other = (range + 1) % ranges;
    let txn = client.begin(options()).await?;
    txn.get(format!("{range}/explicit/{who}")).await?;
    txn.put(format!("{range}/explicit/{who}"), count.to_string())
        .await?;
    tokio::time::sleep(THINK_TIME).await;
    txn.get(format!("{other}/explicit/{who}")).await?;
    txn.put(format!("{other}/explicit/{who}"), count.to_string())
        .await?;
    tokio::time::sleep(THINK_TIME).await;
    txn.commit().await.map(|_| ())
}

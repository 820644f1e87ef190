//! `bench`: measures single puts and gets. Each client runs one operation at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use meridian_client::{Client, Error, Execute, Key};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::args::Bench;
use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::output::Printer;
use crate::shell::remark;

#[derive(Clone, Copy)]
enum Kind {
    Put,
    Get,
}

/// What the clients of one run share.
struct Run {
    client: Client,
    args: Bench,
    /// Ends every key, so that the run neither overwrites nor deletes keys of others.
    id: u128,
    /// No key of this number or above was written.
    written: AtomicU64,
    is_stopped: AtomicBool,
    clients: TaskTracker,
}

impl Run {
    fn key(&self, number: u64) -> Key {
        format!("bench/{number}.{:x}", self.id).as_str().into()
    }
}

/// Measures puts, then gets. Deletes its keys at the end, also after ^C or a failure.
pub async fn bench(client: &Client, args: &Bench, printer: &mut Printer) -> Result<(), Failure> {
    let run = Arc::new(Run {
        client: client.clone(),
        args: args.clone(),
        id: UNIX_EPOCH.elapsed().unwrap_or_default().as_micros(),
        written: AtomicU64::new(0),
        is_stopped: AtomicBool::new(false),
        clients: TaskTracker::new(),
    });
    let mut interrupt = Interrupt::listen()?;
    let measured = interrupt.stops(measure_both(&run, printer)).await;
    run.is_stopped.store(true, Ordering::Relaxed);
    run.clients.close();
    let deleted = interrupt.stops(async {
        // A put that is still in flight would bring its key back.
        run.clients.wait().await;
        delete(
            client,
            (0..run.written.load(Ordering::Relaxed)).map(|number| run.key(number)),
        )
        .await
    });
    conclude(measured, deleted.await, &format!("bench/N.{:x}", run.id))
}

pub(crate) async fn delete(client: &Client, keys: impl Iterator<Item = Key>) -> Result<(), Failure> {
    let mut keys = keys.peekable();
    while keys.peek().is_some() {
        client
            .execute(&keys.by_ref().take(500).fold(Execute::new(), Execute::delete))
            .await?;
    }
    Ok(())
}

/// The first failure, which names the `keys` if they could not be deleted.
pub(crate) fn conclude(
    measured: Result<(), Failure>,
    deleted: Result<(), Failure>,
    keys: &str,
) -> Result<(), Failure> {
    if deleted.is_ok() {
        return measured;
    }
    measured
        .and(deleted)
        .map_err(|failure| failure.advise(format!("keys of the measurement may be left: {keys}")))
}

async fn measure_both(run: &Arc<Run>, printer: &mut Printer) -> Result<(), Failure> {
    let args = &run.args;
    let mut rows = Vec::new();
    for (name, kind) in [("put", Kind::Put), ("get", Kind::Get)] {
        remark(&format!(
            "{name}: {} clients, {} s",
            args.clients,
            args.time.as_secs_f64()
        ));
        rows.push(measure(run, name, kind).await?);
    }
    Ok(printer.columns(
        None,
        &["operation", "count", "per second", "p50 us", "p99 us", "max us"],
        &rows,
    )?)
}

async fn measure(run: &Arc<Run>, name: &str, kind: Kind) -> Result<Vec<String>, Failure> {
    let end = Instant::now() + run.args.time;
    let began = Instant::now();
    let tasks: Vec<_> = (0..run.args.clients)
        .map(|number| run.clients.spawn(work(run.clone(), kind, number, end)))
        .collect();
    let mut latencies = Vec::new();
    for task in tasks {
        let done = task
            .await
            .map_err(|error| Failure::failed(format!("a task failed: {error}")))?;
        latencies.extend(done?);
    }
    let elapsed = began.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let micros = |share| quantile(&latencies, share).as_micros().to_string();
    Ok(vec![
        name.to_owned(),
        latencies.len().to_string(),
        format!("{:.0}", latencies.len() as f64 / elapsed),
        micros(0.5),
        micros(0.99),
        micros(1.0),
    ])
}

/// The quantile `share` of sorted latencies.
pub(crate) fn quantile(sorted: &[Duration], share: f64) -> Duration {
    let index = (sorted.len() as f64 * share) as usize;
    let found = sorted.get(index.min(sorted.len().saturating_sub(1)));
    found.copied().unwrap_or_default()
}

/// Milliseconds for people.
pub(crate) fn millis(duration: Duration) -> String {
    format!("{:.1}", duration.as_secs_f64() * 1e3)
}

async fn work(run: Arc<Run>, kind: Kind, number: u64, end: Instant) -> Result<Vec<Duration>, Error> {
    let Run { client, args, .. } = &*run;
    let value = vec![b'x'; usize::try_from(args.value_bytes).unwrap_or_default()];
    let mut latencies = Vec::new();
    // Each client starts at its own key and moves on by the number of clients, so that two clients
    // seldom use the same key at the same time.
    let mut step = number;
    while Instant::now() < end && !run.is_stopped.load(Ordering::Relaxed) {
        let key = run.key(step % args.keys);
        if matches!(kind, Kind::Put) {
            run.written.fetch_max(step % args.keys + 1, Ordering::Relaxed);
        }
        step = step.wrapping_add(args.clients);
        let began = Instant::now();
        match kind {
            Kind::Put => drop(client.put(key, value.clone()).await?),
            Kind::Get => drop(client.get(key).await?),
        }
        latencies.push(began.elapsed());
    }
    Ok(latencies)
}

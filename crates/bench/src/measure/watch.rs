//! One measurement of puts and their events. Each value begins with the number of its put, by which
//! a watcher finds its times.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, sleep};

use crate::error::{Error, Result};
use crate::load::{
    Failure, Recorder, Success, Summary, Window, Worker, closed, latency_histogram, record_latency,
};
use crate::system::{Client, ClientOptions, Region, System, WatchedValues};
use crate::workload::keys;

/// The keys that are put, and so the limit of watchers.
pub const KEYS: u32 = 10_000;
/// The length of a put's number.
const DIGITS: usize = 20;
/// So many clients have all watches: equally many for each of two or three nodes.
const WATCHING_CLIENTS: u32 = 6;
/// How long the last events may take.
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// What the clients of one measurement do.
#[derive(Clone, Copy, Debug)]
pub struct WatchLoad {
    /// The region of all of them. `None` when there are no delays.
    pub region: Option<Region>,
    /// The number of clients that put.
    pub clients: usize,
    /// The number of watches, which divide the keys among them.
    pub watchers: u32,
    /// The length of values.
    pub value_bytes: usize,
    /// Chooses keys and values.
    pub seed: u64,
    /// The warm-up before the measurement.
    pub warm_up: Duration,
    /// How long the measurement takes.
    pub length: Duration,
}

/// The results of a measurement. Those of several rounds can be merged.
#[derive(Clone, Debug)]
pub struct Delivered {
    /// The puts.
    pub puts: Summary,
    /// Microseconds from sending a put to its event.
    pub since_sent: Histogram<u64>,
    /// The same from its acknowledgement.
    pub since_ack: Histogram<u64>,
}

impl Delivered {
    /// Adds the results of another round.
    pub fn merge(&mut self, other: &Self) {
        self.puts.merge(&other.puts);
        // This cannot fail: all have the same bounds.
        let _ = self.since_sent.add(&other.since_sent);
        let _ = self.since_ack.add(&other.since_ack);
    }
}

struct Put {
    sent: Instant,
    acknowledged: Option<Instant>,
    event: Option<Instant>,
}

/// All puts, by their numbers.
#[derive(Default)]
struct Puts(Mutex<Vec<Put>>);

impl Puts {
    fn begin(&self) -> usize {
        let mut all = self.0.lock();
        all.push(Put {
            sent: Instant::now(),
            acknowledged: None,
            event: None,
        });
        all.len() - 1
    }

    fn on_acknowledged(&self, number: usize) {
        let now = Instant::now();
        if let Some(put) = self.0.lock().get_mut(number) {
            put.acknowledged = Some(now);
        }
    }

    fn on_event(&self, value: &[u8]) {
        let (now, mut all) = (Instant::now(), self.0.lock());
        if let Some(put) = number_of(value).and_then(|number| all.get_mut(number)) {
            put.event.get_or_insert(now);
        }
    }

    /// How many were acknowledged, and have no event.
    fn missing(&self) -> usize {
        let all = self.0.lock();
        all.iter()
            .filter(|put| put.acknowledged.is_some() && put.event.is_none())
            .count()
    }

    /// Counts the puts that were acknowledged in the window, however late their events are.
    fn delivered(&self, puts: Summary, window: Window) -> Delivered {
        let (mut since_sent, mut since_ack) = (latency_histogram(), latency_histogram());
        for put in self.0.lock().iter() {
            if let (Some(acknowledged), Some(event)) = (put.acknowledged, put.event)
                && (window.begin..window.end).contains(&acknowledged)
            {
                record_latency(&mut since_sent, event.saturating_duration_since(put.sent));
                record_latency(&mut since_ack, event.saturating_duration_since(acknowledged));
            }
        }
        Delivered {
            puts,
            since_sent,
            since_ack,
        }
    }
}

fn number_of(value: &[u8]) -> Option<usize> {
    std::str::from_utf8(value.get(..DIGITS)?).ok()?.parse().ok()
}

fn key(index: u32) -> Bytes {
    Bytes::from(format!("watched/{index:05}"))
}

/// The keys of one of `watchers` watchers.
fn share(watcher: u32, watchers: u32) -> Range<Bytes> {
    key(watcher * KEYS / watchers)..key((watcher + 1) * KEYS / watchers)
}

struct Putter {
    client: Arc<dyn Client>,
    puts: Arc<Puts>,
    random: SmallRng,
    value_bytes: usize,
}

impl Worker for Putter {
    fn run_one(&mut self) -> BoxFuture<'_, Result<Success, Failure>> {
        let key = key(self.random.random_range(0..KEYS));
        let letters = keys::value(&mut self.random, self.value_bytes.saturating_sub(DIGITS));
        let number = self.puts.begin();
        let mut value = format!("{number:0DIGITS$}").into_bytes();
        value.extend_from_slice(&letters);
        Box::pin(async move {
            self.client.put(key, value.into()).await?;
            self.puts.on_acknowledged(number);
            Ok(Success::default())
        })
    }
}

/// Notes events until the watches fail.
async fn receive(mut values: WatchedValues, puts: Arc<Puts>) -> Failure {
    loop {
        match values.next().await {
            Some(Ok(value)) => puts.on_event(&value),
            Some(Err(failure)) => return failure,
            None => return Failure::Failed("its call has ended".to_owned()),
        }
    }
}

/// Starts the watches, puts keys in a closed loop, and waits for the last events.
///
/// # Errors
/// Clients cannot connect, a watch fails, or an acknowledged put has no event.
pub async fn measure(system: &dyn System, load: WatchLoad) -> Result<Delivered> {
    let failed = |what: String| Error::Failed(format!("{}: {what}", system.kind()));
    let options = |count: usize| ClientOptions::new(load.region, count);
    let puts = Arc::new(Puts::default());
    let mut receivers = JoinSet::new();
    let watching = load.watchers.min(WATCHING_CLIENTS) as usize;
    // The watches need their clients until the end.
    let watching_clients = system.connect(options(watching)).await?;
    for (client, first) in watching_clients.iter().zip(0..) {
        let own = (first..load.watchers).step_by(watching);
        let ranges = own.map(|watcher| share(watcher, load.watchers)).collect();
        let started = client.watch(ranges).await;
        for values in started.map_err(|failure| failed(format!("a watch does not start: {failure}")))? {
            receivers.spawn(receive(values, puts.clone()));
        }
    }
    let mut workers: Vec<Box<dyn Worker>> = Vec::new();
    for (client, number) in system
        .connect(options(load.clients))
        .await?
        .into_iter()
        .zip(0_u64..)
    {
        workers.push(Box::new(Putter {
            client,
            puts: puts.clone(),
            random: SmallRng::seed_from_u64(load.seed ^ number),
            value_bytes: load.value_bytes,
        }));
    }
    let window = Window::new(Instant::now() + load.warm_up, load.length);
    let recorder = Arc::new(Recorder::closed(window));
    closed::run(workers, window.end, recorder.clone()).await;
    let until = Instant::now() + EVENT_TIMEOUT;
    while load.watchers > 0 && puts.missing() > 0 {
        if let Some(Ok(failure)) = receivers.try_join_next() {
            return Err(failed(format!("a watch has failed: {failure}")));
        }
        if Instant::now() >= until {
            return Err(failed(format!(
                "{} puts have no event after {EVENT_TIMEOUT:?}",
                puts.missing()
            )));
        }
        sleep(LOOK_AGAIN).await;
    }
    Ok(puts.delivered(recorder.summary(), window))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_exactly_one_watcher() {
        for watchers in [1, 7, KEYS] {
            let mut next = key(0);
            for watcher in 0..watchers {
                let keys = share(watcher, watchers);
                assert!(keys.start == next && keys.start < keys.end);
                next = keys.end;
            }
            assert_eq!(next, key(KEYS));
        }
    }
}

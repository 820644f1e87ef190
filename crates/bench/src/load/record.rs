//! Records the latencies, counts and errors of one measurement.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Event, Failure, Sink};

/// Workers share this many locked summaries: few enough to need little memory, and enough that
/// workers rarely wait for each other.
const SHARDS: usize = 16;
/// The limit of error messages that are counted separately.
const MAX_MESSAGES: usize = 20;
/// Significant digits of a latency.
const DIGITS: u8 = 3;
/// The longest latency that is recorded, in microseconds. A longer one counts as this.
const MAX_MICROS: u64 = 3_600_000_000;

/// The part of a run that is measured.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// The end of the warm-up.
    pub begin: Instant,
    /// The end of the measurement.
    pub end: Instant,
}

impl Window {
    /// A window that starts at `begin`.
    pub fn new(begin: Instant, length: Duration) -> Self {
        Self {
            begin,
            end: begin + length,
        }
    }

    /// Its length.
    pub fn length(&self) -> Duration {
        self.end - self.begin
    }
}

/// The results of a measurement. Those of several rounds can be merged.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Latencies of operations that succeeded, in microseconds.
    latencies: Histogram<u64>,
    /// Operations that succeeded.
    pub operations: u64,
    /// Transactions that committed.
    pub commits: u64,
    /// How often transactions were retried because of a conflict.
    pub aborts: u64,
    /// Operations that failed.
    pub errors: u64,
    /// Their messages, and how often each occurred.
    pub error_counts: BTreeMap<String, u64>,
    /// How long the measurement took.
    pub elapsed: Duration,
}

impl Summary {
    fn new() -> Self {
        Self {
            latencies: latency_histogram(),
            operations: 0,
            commits: 0,
            aborts: 0,
            errors: 0,
            error_counts: BTreeMap::new(),
            elapsed: Duration::ZERO,
        }
    }

    /// Adds the results of another round.
    pub fn merge(&mut self, other: &Self) {
        // This cannot fail: both have the same bounds.
        let _ = self.latencies.add(&other.latencies);
        self.operations += other.operations;
        self.commits += other.commits;
        self.aborts += other.aborts;
        self.errors += other.errors;
        for (message, count) in &other.error_counts {
            count_error(&mut self.error_counts, message, *count);
        }
        self.elapsed += other.elapsed;
    }

    /// Operations per second.
    pub fn rate(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// A quantile of the latencies, in milliseconds.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.latencies.value_at_quantile(quantile) as f64 / 1e3
    }

    /// How often a transaction was retried on average. `None` if there were no transactions.
    pub fn aborts_per_commit(&self) -> Option<f64> {
        (self.commits > 0).then(|| self.aborts as f64 / self.commits as f64)
    }

    fn add(&mut self, event: &Event) {
        match &event.result {
            Ok(success) => {
                self.operations += 1;
                self.commits += u64::from(success.is_transaction);
                self.aborts += success.aborts;
                record_latency(&mut self.latencies, event.latency());
            }
            Err(failure) => {
                self.errors += 1;
                count_error(&mut self.error_counts, &failure.to_string(), 1);
            }
        }
    }
}

/// Adds a latency to a histogram of microseconds.
pub(crate) fn record_latency(latencies: &mut Histogram<u64>, latency: Duration) {
    let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    latencies.saturating_record(micros.max(1));
}

/// An empty histogram of latencies in microseconds.
pub(crate) fn latency_histogram() -> Histogram<u64> {
    match Histogram::new_with_bounds(1, MAX_MICROS, DIGITS) {
        Ok(histogram) => histogram,
        Err(error) => unreachable!("constant bounds: {error}"),
    }
}

/// Counts an error message. Messages may name keys or nodes, so beyond a limit they are counted
/// together as "others".
pub(crate) fn count_error(counts: &mut BTreeMap<String, u64>, message: &str, count: u64) {
    // Allocate nothing for a known message: under overload there are thousands per second.
    if let Some(counted) = counts.get_mut(message) {
        *counted += count;
        return;
    }
    let counted_as = if counts.len() < MAX_MESSAGES {
        message
    } else {
        "others"
    };
    *counts.entry(counted_as.to_owned()).or_default() += count;
}

/// Records the operations within the window.
pub struct Recorder {
    window: Window,
    by_due: bool,
    shards: Vec<Mutex<Shard>>,
}

struct Shard {
    summary: Summary,
    last: Option<Instant>,
}

impl Recorder {
    /// For a closed loop: counts operations that end in the window.
    pub fn closed(window: Window) -> Self {
        Self::new(window, false)
    }

    /// For an open loop: counts operations that are due in the window, whenever they end.
    pub fn open(window: Window) -> Self {
        Self::new(window, true)
    }

    fn new(window: Window, by_due: bool) -> Self {
        let shard = || Shard {
            summary: Summary::new(),
            last: None,
        };
        let shards = (0..SHARDS).map(|_| Mutex::new(shard()));
        Self {
            window,
            by_due,
            shards: shards.collect(),
        }
    }

    /// The results. Their time is the window's length, or longer if operations of an open loop
    /// ended after it.
    pub fn summary(&self) -> Summary {
        let (mut all, mut last) = (Summary::new(), self.window.end);
        for shard in &self.shards {
            let shard = shard.lock();
            all.merge(&shard.summary);
            last = last.max(shard.last.unwrap_or(last));
        }
        all.elapsed = last - self.window.begin;
        all
    }
}

impl Sink for Recorder {
    fn record(&self, worker: usize, event: &Event) {
        let Window { begin, end } = self.window;
        let moment = if self.by_due { event.due } else { event.ended };
        if moment < begin || moment >= end {
            return;
        }
        let Some(shard) = self.shards.get(worker % SHARDS) else {
            return;
        };
        let mut shard = shard.lock();
        shard.summary.add(event);
        if event.result != Err(Failure::GivenUp) {
            shard.last = shard.last.max(Some(event.ended));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Success;
    use super::*;

    fn event(due: Instant, millis: u64) -> Event {
        Event {
            due,
            ended: due + Duration::from_millis(millis),
            result: Ok(Success {
                aborts: 1,
                is_transaction: true,
            }),
        }
    }

    #[test]
    fn only_operations_within_the_window_count() {
        let begin = Instant::now();
        let second = Duration::from_secs(1);
        let window = Window::new(begin + second, second);
        let (closed, open) = (Recorder::closed(window), Recorder::open(window));
        // The last operation of the warm-up ends in the window; the window's last one ends after
        // it.
        for (worker, at) in [(0, 900), (1, 1_500), (40, 1_900)] {
            let event = event(begin + Duration::from_millis(at), 200);
            closed.record(worker, &event);
            open.record(worker, &event);
        }
        assert_eq!((closed.summary().operations, open.summary().operations), (2, 2));
        assert_eq!(closed.summary().elapsed, second);
        assert_eq!(open.summary().elapsed, Duration::from_millis(1_100));
        assert_eq!(open.summary().aborts_per_commit(), Some(1.0));
    }

    #[test]
    fn rounds_are_merged() {
        let begin = Instant::now();
        let round = |millis| {
            let recorder = Recorder::closed(Window::new(begin, Duration::from_secs(1)));
            (0..100).for_each(|worker| recorder.record(worker, &event(begin, millis)));
            recorder.summary()
        };
        let mut both = round(1);
        both.merge(&round(100));
        assert_eq!(both.operations, 200);
        assert!((both.rate() - 100.0).abs() < 1e-6);
        assert!((both.quantile_ms(0.5) - 1.0).abs() < 0.01 && (both.quantile_ms(0.51) - 100.0).abs() < 0.1);
    }

    #[test]
    fn the_number_of_error_messages_is_bounded() {
        let mut counts = BTreeMap::new();
        for number in 0..1_000 {
            count_error(&mut counts, &format!("error {number}"), 1);
        }
        assert_eq!(counts.len(), MAX_MESSAGES + 1);
        assert_eq!(counts.values().sum::<u64>(), 1_000);
    }
}

//! Counts the results of operations in windows of a tenth of a second.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::load::{Event, Failure, Sink, count_error, record_latency};

/// The length of a window.
pub(super) const WINDOW: Duration = Duration::from_millis(100);
/// The longest latency that is recorded, in microseconds. A longer one counts as this.
const MAX_MICROS: u64 = 600_000_000;

/// The results of the operations that were due in a window.
#[derive(Clone, Debug)]
pub(super) struct WindowCounts {
    pub(super) offered: u64,
    pub(super) succeeded: u64,
    pub(super) refused: u64,
    pub(super) given_up: u64,
    /// Operations that succeeded during this window, whenever they were due.
    pub(super) answers: u64,
    latencies: Histogram<u64>,
}

impl WindowCounts {
    pub(super) fn new() -> Self {
        let latencies = match Histogram::new_with_bounds(1, MAX_MICROS, 2) {
            Ok(latencies) => latencies,
            Err(error) => unreachable!("constant bounds: {error}"),
        };
        Self {
            offered: 0,
            succeeded: 0,
            refused: 0,
            given_up: 0,
            answers: 0,
            latencies,
        }
    }

    pub(super) fn add(&mut self, event: &Event) {
        self.offered += 1;
        match &event.result {
            Ok(_) => {
                self.succeeded += 1;
                record_latency(&mut self.latencies, event.latency());
            }
            Err(Failure::Refused(_)) => self.refused += 1,
            Err(Failure::GivenUp) => self.given_up += 1,
            Err(Failure::Failed(_)) => {}
        }
    }

    pub(super) fn merge<'a>(all: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::new();
        for one in all {
            sum.offered += one.offered;
            sum.succeeded += one.succeeded;
            sum.refused += one.refused;
            sum.given_up += one.given_up;
            sum.answers += one.answers;
            // This cannot fail: all have the same bounds.
            let _ = sum.latencies.add(&one.latencies);
        }
        sum
    }

    pub(super) fn millis(&self, quantile: f64) -> f64 {
        self.latencies.value_at_quantile(quantile) as f64 / 1e3
    }
}

/// The counts of all windows, and the error messages.
pub(super) struct Windows {
    begin: Instant,
    counts: Mutex<Vec<WindowCounts>>,
    error_counts: Mutex<BTreeMap<String, u64>>,
}

impl Windows {
    pub(super) fn new(begin: Instant, count: usize) -> Self {
        let counts = (0..count).map(|_| WindowCounts::new());
        Self {
            begin,
            counts: Mutex::new(counts.collect()),
            error_counts: Mutex::default(),
        }
    }

    /// The counts of each window.
    pub(super) fn counts(&self) -> Vec<WindowCounts> {
        self.counts.lock().clone()
    }

    /// The messages of operations that failed or were refused, and how often each occurred.
    pub(super) fn error_counts(&self) -> BTreeMap<String, u64> {
        self.error_counts.lock().clone()
    }

    fn index(&self, moment: Instant) -> usize {
        let offset = moment.saturating_duration_since(self.begin).as_micros();
        usize::try_from(offset / WINDOW.as_micros()).unwrap_or(usize::MAX)
    }
}

impl Sink for Windows {
    fn record(&self, _: usize, event: &Event) {
        if let Err(failure) = &event.result {
            let mut errors = self.error_counts.lock();
            count_error(&mut errors, &failure.to_string(), 1);
        }
        let mut counts = self.counts.lock();
        if let Some(window) = counts.get_mut(self.index(event.due)) {
            window.add(event);
        }
        if event.result.is_ok()
            && let Some(window) = counts.get_mut(self.index(event.ended))
        {
            window.answers += 1;
        }
    }

    /// Counts without a message for each, because under overload most operations are given up.
    fn given_up(&self, _: usize, due: &mut dyn Iterator<Item = Instant>, _: Instant) {
        let mut counts = self.counts.lock();
        for due in due {
            if let Some(window) = counts.get_mut(self.index(due)) {
                window.offered += 1;
                window.given_up += 1;
            }
        }
    }
}

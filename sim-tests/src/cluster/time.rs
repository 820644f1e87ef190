//! True time, which no node knows exactly.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::seams;

/// When every simulation begins, in seconds since the epoch: 2030-01-01.
const EPOCH_S: u64 = 1_893_456_000;
/// One step of the simulation, in which every node runs once. Timers have this granularity too.
pub const TICK: Duration = Duration::from_millis(1);

/// True time. It stands still within a step, so a later event in the history never has an earlier
/// time.
#[derive(Clone)]
pub struct SimTime(Arc<Nanos>);

#[derive(Default)]
struct Nanos {
    elapsed: AtomicU64,
    skipped: AtomicU64,
}

impl SimTime {
    /// The start of the simulation.
    pub fn new() -> Self {
        let time = Self(Arc::default());
        time.set(Duration::ZERO);
        time
    }

    /// Sets the time, also for this thread's libc.
    pub fn set(&self, elapsed: Duration) {
        let elapsed_ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        self.0.elapsed.store(elapsed_ns, Ordering::Relaxed);
        seams::set_now(self.epoch_ns());
    }

    /// Lets time pass for all clocks but for no timer, as if every machine had been suspended.
    pub fn skip(&self, time: Duration) {
        let skipped_ns = u64::try_from(time.as_nanos()).unwrap_or_default();
        self.0.skipped.fetch_add(skipped_ns, Ordering::Relaxed);
        seams::set_now(self.epoch_ns());
    }

    /// Nanoseconds since the epoch.
    pub fn epoch_ns(&self) -> u64 {
        Self::begin_ns() + self.0.skipped.load(Ordering::Relaxed) + self.0.elapsed.load(Ordering::Relaxed)
    }

    /// The start of every simulation, in nanoseconds since the epoch.
    pub fn begin_ns() -> u64 {
        EPOCH_S * 1_000_000_000
    }

    /// Time since the start, without what was skipped.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.0.elapsed.load(Ordering::Relaxed))
    }
}

impl Default for SimTime {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Display for SimTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>7.3}", self.elapsed().as_secs_f64())
    }
}

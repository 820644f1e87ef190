//! Clocks with an error bound (bounded uncertainty).
//!
//! Every service gets a [`SharedClock`], so that a simulation can replace the time of day. Timeouts
//! do not use it: they use tokio's monotonic timer.
#![forbid(unsafe_code)]

mod bound;
#[cfg(target_os = "linux")]
mod clock_bound;
mod kernel;
mod manual;
mod source;
mod system;

use std::sync::Arc;
use std::time::Duration;

pub use manual::ManualClock;
pub use meridian_types::{Interval, Timestamp};
pub use source::{BoundSource, DEFAULT_ERROR, ErrorSource, TimeService};
pub use system::SystemClock;

/// A clock with an error bound.
pub trait Clock: Send + Sync + 'static {
    /// Returns an interval that contains true time. `latest` never goes backwards at one node.
    fn now(&self) -> Interval;

    /// How far the clock may be off. This can be more than [`Self::now`] shows, whose interval is
    /// never wider than [`Self::max_error`] on each side.
    fn bound(&self) -> Duration {
        self.now().bound()
    }

    /// Whether the clock is exact enough to serve. A node with an unhealthy clock takes no new
    /// transactions.
    fn is_healthy(&self) -> bool {
        self.bound() <= self.max_error()
    }

    /// The largest error with which this node may serve (`max_clock_error` in the configuration).
    fn max_error(&self) -> Duration;

    /// Where the error bound comes from.
    fn source(&self) -> BoundSource {
        BoundSource::Fixed
    }
}

/// The clock as services share it.
pub type SharedClock = Arc<dyn Clock>;

/// Returns once `now.earliest > timestamp` (commit wait, R3).
pub async fn wait_until_past(clock: &dyn Clock, timestamp: Timestamp) {
    loop {
        let earliest = clock.now().earliest;
        if earliest > timestamp {
            return;
        }
        pause(timestamp.since(earliest) + Duration::from_nanos(1)).await;
    }
}

/// Sleeps, rounded up to the timer's millisecond. It never spins: simulated time passes only while
/// all tasks sleep.
async fn pause(duration: Duration) {
    // One sleep is limited, so that a jump of the clock is noticed.
    tokio::time::sleep(duration.min(Duration::from_secs(1))).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn commit_wait_ends_when_the_timestamp_is_certainly_past() {
        let clock = Arc::new(ManualClock::new(Timestamp(1_000), Duration::from_nanos(100)));
        let waiter = tokio::spawn({
            let clock = clock.clone();
            async move { wait_until_past(&*clock, Timestamp(1_000)).await }
        });
        for now in [1_000, 1_099, 1_100] {
            clock.set(Timestamp(now));
            tokio::time::sleep(Duration::from_millis(2)).await;
            assert!(!waiter.is_finished(), "at {now} true time may still be 1000");
        }
        clock.set(Timestamp(1_101));
        waiter.await.unwrap();
    }
}

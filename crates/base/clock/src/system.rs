//! The machine's clock, with an error bound from the configuration or from the time service.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::bound::ErrorBound;
use crate::source::ErrorSource;
use crate::{BoundSource, Clock, Interval, TimeService, Timestamp};

/// How often to read the time service's error.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The error of a clock about which nothing is known: the value that the kernel reports.
const UNKNOWN_ERROR: Duration = Duration::from_secs(16);

/// The machine's clock. It is assumed to be within its bound of true time. If it is not, only
/// recency (I1) and progress suffer.
#[derive(Debug)]
pub struct SystemClock {
    bound: ErrorBound,
    max_error: Duration,
    /// The highest `latest` returned so far. It never goes backwards, even if the machine's clock
    /// does.
    latest: AtomicU64,
}

impl SystemClock {
    /// A clock with a constant error `bound` from the configuration. The node serves while the
    /// bound is at most `max_error`.
    pub fn new(bound: Duration, max_error: Duration) -> Self {
        Self::with(ErrorBound::constant(bound, BoundSource::Fixed), max_error)
    }

    /// A clock whose error bound comes from the machine's time service. The node serves while the
    /// bound is at most `max_error`.
    ///
    /// A thread reads the bound every second until the clock is dropped.
    pub fn kept_by(service: &TimeService, max_error: Duration) -> io::Result<Arc<Self>> {
        let bound = match service.assumed() {
            Some(usual) => ErrorBound::constant(usual, BoundSource::Assumed),
            None => ErrorBound::constant(UNKNOWN_ERROR, BoundSource::Lost),
        };
        let clock = Arc::new(Self::with(bound, max_error));
        let mut sources = service.sources();
        clock.bound.refresh(&mut sources, reading());
        let watched = Arc::downgrade(&clock);
        thread::Builder::new()
            .name("clock".to_owned())
            .spawn(move || watch(&watched, sources))?;
        Ok(clock)
    }

    fn with(bound: ErrorBound, max_error: Duration) -> Self {
        Self {
            bound,
            max_error,
            latest: AtomicU64::new(0),
        }
    }

    /// The interval that contains true time when the machine's clock shows `reading`, limited to
    /// `max_error` on each side.
    ///
    /// The limit matters on an unhealthy node. It still orders and answers transactions that began
    /// elsewhere, and every commit waits until `latest` is past. Since `latest` never goes
    /// backwards, a wide interval would slow commits long after the clock is exact again.
    fn interval(&self, reading: Timestamp, bound: Duration) -> Interval {
        let bound = bound.min(self.max_error);
        let latest = reading.saturating_add(bound).0;
        let before = self.latest.fetch_max(latest, Ordering::Relaxed);
        Interval {
            earliest: reading.saturating_sub(bound),
            latest: Timestamp(latest.max(before)),
        }
    }
}

fn watch(clock: &Weak<SystemClock>, mut sources: Vec<Box<dyn ErrorSource>>) {
    loop {
        thread::sleep(READ_INTERVAL);
        let Some(clock) = clock.upgrade() else { return };
        clock.bound.refresh(&mut sources, reading());
    }
}

/// The machine's clock.
fn reading() -> Timestamp {
    // A clock before 1970 was never set. Zero keeps the arithmetic valid.
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::ZERO.saturating_add(since_epoch)
}

impl Clock for SystemClock {
    fn now(&self) -> Interval {
        let reading = reading();
        self.interval(reading, self.bound.at(reading))
    }

    fn bound(&self) -> Duration {
        let reading = reading();
        let bound = self.bound.at(reading);
        // `latest` may still be ahead of a clock that was set backwards.
        self.interval(reading, bound).bound().max(bound)
    }

    fn max_error(&self) -> Duration {
        self.max_error
    }

    fn source(&self) -> BoundSource {
        self.bound.source()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_never_goes_backwards() {
        let clock = SystemClock::new(Duration::from_millis(1), Duration::from_millis(10));
        let far_ahead = clock.now().latest.saturating_add(Duration::from_millis(5));
        clock.latest.store(far_ahead.0, Ordering::Relaxed);
        let now = clock.now();
        assert_eq!(now.latest, far_ahead);
        assert!(now.earliest < far_ahead);
        assert!(
            clock.is_healthy(),
            "2 ms and a step back of at most 5 are within the limit"
        );
        assert!(!SystemClock::new(Duration::from_millis(11), Duration::from_millis(10)).is_healthy());
    }

    #[test]
    fn an_unsynchronized_clock_is_unhealthy_until_it_is_synchronized() {
        struct Kept(Duration);
        impl ErrorSource for Kept {
            fn source(&self) -> BoundSource {
                BoundSource::Kernel
            }
            fn error(&mut self) -> Option<Duration> {
                Some(self.0).filter(|error| !error.is_zero())
            }
        }
        let max_error = Duration::from_millis(250);
        let clock = SystemClock::with(ErrorBound::constant(UNKNOWN_ERROR, BoundSource::Lost), max_error);
        let looks = |error| clock.bound.refresh(&mut [Box::new(Kept(error))], reading());
        looks(Duration::ZERO);
        assert!(!clock.is_healthy());
        assert!(clock.bound() >= UNKNOWN_ERROR);
        assert!(
            clock.now().bound() <= max_error,
            "other nodes need not wait for this clock"
        );
        looks(Duration::from_millis(2));
        assert!(clock.is_healthy());
        assert_eq!(clock.source(), BoundSource::Kernel);
    }
}

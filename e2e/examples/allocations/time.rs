//! The time of the measured cluster. It nearly stands still while operations run, so a slow or busy
//! machine neither adds background work to them, nor changes what their messages carry.
//!
//! Limit: the threads of the journal and the store, and the scheduler of SQL statements, use the
//! machine's time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use meridian::embedded::Timer;
use meridian_clock::{Clock, Interval, SharedClock, Timestamp};
use tokio::task::{spawn_blocking, yield_now};

use crate::Outcome;

/// The resolution of the runtime's timers.
const TICK: Duration = Duration::from_millis(1);
/// Each reading moves the clock on, so that a commit wait ends without a timer.
const READING: Duration = Duration::from_micros(1);
/// More than the longest chain of tasks that a timer wakes one after another.
const YIELDS: usize = 32;

/// The cluster's clock, and the timers of the current runtime.
pub struct Time {
    clock: Arc<SteppedClock>,
    real: Timer,
    /// A paused runtime jumps to its next timer when it is idle, unless a blocking task runs. This
    /// keeps one running.
    _blocking: mpsc::Sender<()>,
}

impl Time {
    /// Stops the time of the current runtime.
    pub fn pause(max_clock_error: Duration) -> Outcome<Self> {
        tokio::time::pause();
        let (blocking, dropped) = mpsc::channel();
        spawn_blocking(move || dropped.recv());
        let now = Timestamp::ZERO.saturating_add(SystemTime::now().duration_since(UNIX_EPOCH)?);
        Ok(Self {
            clock: Arc::new(SteppedClock {
                now_ns: AtomicU64::new(now.0),
                max_error: max_clock_error,
            }),
            real: Timer::start(Duration::ZERO)?,
            _blocking: blocking,
        })
    }

    pub fn clock(&self) -> SharedClock {
        self.clock.clone()
    }

    /// Runs `work` while time passes `slowdown` times slower than the machine's.
    pub async fn slowed<T>(&self, slowdown: u32, work: impl Future<Output = T>) -> T {
        let ticks = async {
            loop {
                self.real.at(Instant::now() + TICK * slowdown).await;
                self.advance(TICK).await;
            }
        };
        tokio::select! {
            biased;
            result = work => result,
            never = ticks => never,
        }
    }

    /// Lets this time pass at once, and runs the tasks that have become ready.
    pub async fn jump(&self, length: Duration) {
        self.advance(length).await;
        for _ in 0..YIELDS {
            yield_now().await;
        }
    }

    async fn advance(&self, length: Duration) {
        self.clock.advance(length);
        tokio::time::advance(length).await;
    }
}

struct SteppedClock {
    now_ns: AtomicU64,
    max_error: Duration,
}

impl SteppedClock {
    /// Returns the time before the step.
    fn advance(&self, length: Duration) -> Timestamp {
        let length_ns = Timestamp::ZERO.saturating_add(length).0;
        Timestamp(self.now_ns.fetch_add(length_ns, Ordering::Relaxed))
    }
}

impl Clock for SteppedClock {
    fn now(&self) -> Interval {
        let now = self.advance(READING);
        Interval {
            earliest: now,
            latest: now,
        }
    }

    fn max_error(&self) -> Duration {
        self.max_error
    }
}

//! Lets the periodic tasks of a process rest while it has no work and knows of no fault.
//!
//! ```text
//! active ── nothing is noted for 10 s ──> quiescent: periodic tasks run together, every 15 s
//!    ^──── a request, an entry or a fault is noted: they all run at once ────┘
//! ```
//! Safety never depends on these tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_types::mutation::PATHS;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

/// A process is quiescent when nothing was noted for this long.
const QUIESCENT_AFTER: Duration = Duration::from_secs(10);
/// The interval of the periodic tasks of a quiescent process.
const TICK: Duration = Duration::from_secs(15);

/// Whether a process is active or quiescent. All clones share the state.
#[derive(Clone, Default)]
pub struct Activity(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Requests only set this flag, so that they need no lock and no clock.
    is_noted: AtomicBool,
    noted: Notify,
    /// When a periodic task last found the flag set, or first looked at it.
    active_at: Mutex<Option<Instant>>,
}

impl Activity {
    /// Keeps the process active, or wakes it.
    pub fn note(&self) {
        if !self.0.is_noted.load(Ordering::SeqCst) {
            self.0.is_noted.store(true, Ordering::SeqCst);
            self.0.noted.notify_waiters();
        }
    }

    /// Whether nothing was noted lately.
    pub fn is_quiescent(&self) -> bool {
        self.next_tick().is_some()
    }

    /// Waits for the next round of a periodic task: for `interval`, or longer during quiescence.
    pub async fn sleep(&self, interval: Duration) {
        let due = sleep(interval);
        self.rest().await;
        due.await;
    }

    /// During quiescence, waits until it ends or until the next tick.
    pub async fn rest(&self) {
        let noted = self.0.noted.notified();
        if let Some(tick) = self.next_tick()
            && timeout_at(tick, noted).await.is_ok()
        {
            tracing::trace!(target: PATHS, path = "quiescence-ended");
        }
    }

    /// `None` while the process is active. All tasks get the same ticks, and share a wake-up.
    fn next_tick(&self) -> Option<Instant> {
        let mut active_at = self.0.active_at.lock();
        let now = Instant::now();
        if self.0.is_noted.swap(false, Ordering::SeqCst) {
            *active_at = Some(now);
        }
        let began = *active_at.get_or_insert(now) + QUIESCENT_AFTER;
        let ticks = now.checked_duration_since(began)?.as_secs() / TICK.as_secs();
        Some(began + Duration::from_secs((ticks + 1) * TICK.as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(500);

    async fn round(activity: &Activity) -> Duration {
        let began = Instant::now();
        activity.sleep(INTERVAL).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_rest_until_something_is_noted() {
        let activity = Activity::default();
        for _ in 0..20 {
            assert_eq!(round(&activity).await, INTERVAL);
        }
        assert_eq!(round(&activity).await, TICK);
        sleep(INTERVAL).await;
        assert_eq!(round(&activity).await, TICK - INTERVAL, "the ticks are shared");
        let request = async {
            sleep(2 * INTERVAL).await;
            activity.note();
        };
        assert_eq!(tokio::join!(round(&activity), request).0, 2 * INTERVAL);
        assert_eq!(round(&activity).await, INTERVAL);
    }
}

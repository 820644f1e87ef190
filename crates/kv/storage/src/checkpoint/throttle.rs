//! Throttles the work on checkpoints, to leave the processor to reads and the applier.

use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Checkpoints;

/// The shortest pause.
const PAUSE: Duration = Duration::from_millis(1);
/// A pause is this many times as long as the work before it, so that a checkpoint takes at most a
/// fifth of a processor.
const PAUSES: u32 = 4;
/// The same while a checkpoint is spread: a twelfth of a processor. That is still more than the
/// share of the time that checkpoints get, so garbage collection runs between two of them.
const SPREAD_PAUSES: u32 = 11;

/// Pauses between the steps of a long task.
pub(crate) struct Throttle {
    urgency: Urgency,
    /// The total length of all pauses.
    paused: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    /// No pauses, only yields: the node waits for this, or must keep up with a load.
    Urgent,
    /// Short pauses: a task or a peer waits for the checkpoint.
    Awaited,
    /// Pauses that are this many times as long as the work, also while a task or a peer waits.
    Paced(u32),
    /// Pauses that are longer than the work, and longer still until this time.
    Background { spread_until: Instant },
}

impl Throttle {
    pub fn urgent() -> Self {
        Self::new(Urgency::Urgent)
    }

    pub fn awaited() -> Self {
        Self::new(Urgency::Awaited)
    }

    /// Spreads the work over most of `interval`, so that a busy node hardly slows down. What is
    /// left then goes faster: the journal keeps its log until the checkpoint is complete.
    ///
    /// Becomes [`Self::awaited`] when a task or a peer waits for the checkpoint.
    pub fn background(interval: Duration) -> Self {
        let spread_until = Instant::now() + interval * 3 / 4;
        Self::new(Urgency::Background { spread_until })
    }

    /// Takes at most 1/`share` of a processor.
    pub fn one_in(share: u32) -> Self {
        Self::new(Urgency::Paced(share.saturating_sub(1)))
    }

    fn new(urgency: Urgency) -> Self {
        let paused = Duration::ZERO;
        Self { urgency, paused }
    }

    pub fn paused(&self) -> Duration {
        self.paused
    }

    /// Waits for this time. Returns `false` as soon as a task or a peer waits for the writer.
    pub async fn idle(&self, time: Duration, checkpoints: &Checkpoints) -> bool {
        matches!(self.urgency, Urgency::Background { .. })
            && timeout(time, checkpoints.requested.notified()).await.is_err()
    }

    /// Pauses after `work`.
    pub async fn pause_after(&mut self, work: Duration, checkpoints: &Checkpoints) {
        if self.urgency == Urgency::Urgent {
            return yield_now().await;
        }
        let began = Instant::now();
        sleep(PAUSE.max(checkpoints.files.delay())).await;
        if let Urgency::Paced(pauses) = self.urgency {
            sleep_until(began + work * pauses).await;
        }
        if let Urgency::Background { spread_until } = self.urgency {
            let end = spread_until.clamp(began + work * PAUSES, began + work * SPREAD_PAUSES);
            tokio::select! {
                biased;
                () = checkpoints.requested.notified() => self.urgency = Urgency::Awaited,
                () = sleep_until(end) => {}
            }
        }
        self.paused += began.elapsed();
    }
}

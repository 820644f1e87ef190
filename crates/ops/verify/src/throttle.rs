//! Keeps the checks of one call within a share of the time. Each has an equal part of its own, so
//! that a slow table does not let the check of the journal fall behind.
//!
//! Idle ranges cost more than that share, because the checks keep them in use. Over a minute at
//! 5 %, with unoptimised programs on two busy cores, an otherwise idle cluster of three nodes used
//! 4.1 % of a core more than before, and one of eleven nodes up to 11 %. No process added more than
//! 2.6 %.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use tokio::time::Instant;

/// Other tasks and nodes are taken to work at most so many times as long for a step as the step's
/// own task. The rest of its duration is waiting: for a far region, or for a node that is down.
const MAX_WORK_FACTOR: u32 = 10;

pub(crate) struct Throttle {
    percent: u32,
    checks: u32,
}

impl Throttle {
    /// `percent` is from 1 to 100, for all checks together.
    pub(crate) fn new(percent: u32, checks: usize) -> Self {
        let checks = u32::try_from(checks).unwrap_or(1);
        Self { percent, checks }
    }

    /// Runs a step. Returns its result, and when the next one may begin.
    pub(crate) async fn measure<T>(&self, step: impl Future<Output = T>) -> (T, Instant) {
        let (began, mut busy, mut step) = (Instant::now(), Duration::ZERO, pin!(step));
        let result = poll_fn(|task| {
            let polled = Instant::now();
            let result = step.as_mut().poll(task);
            busy += polled.elapsed();
            result
        })
        .await;
        (result, began + self.period(began.elapsed(), busy))
    }

    /// The time from the beginning of a step to that of the next one.
    fn period(&self, duration: Duration, busy: Duration) -> Duration {
        match self.percent {
            100.. => Duration::ZERO,
            percent => duration.min(busy * MAX_WORK_FACTOR) * 100 * self.checks / percent.max(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_divide_the_share_and_do_not_pay_for_waiting() {
        let ms = Duration::from_millis;
        assert_eq!(Throttle::new(5, 1).period(ms(10), ms(4)), ms(200));
        assert_eq!(Throttle::new(5, 3).period(ms(10), ms(4)), ms(600));
        assert_eq!(Throttle::new(5, 1).period(ms(3_000), ms(1)), ms(200));
        assert_eq!(Throttle::new(100, 3).period(ms(10), ms(4)), ms(0));
    }
}

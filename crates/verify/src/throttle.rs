//! Keeps the checks of one call within a share of the time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Other tasks and nodes are taken to work at most so many times as long for a step as the step's
/// own task. The rest of its duration is waiting: for a far region, or for a node that is down.
const MAX_WORK_FACTOR: u32 = 10;

pub(crate) struct Throttle {
    percent: u32,
    /// The steps so far are paid for at this time.
    paid: Mutex<Instant>,
}

impl Throttle {
    /// `percent` is from 1 to 100.
    pub(crate) fn new(percent: u32) -> Self {
        Self {
            percent,
            paid: Mutex::new(Instant::now()),
        }
    }

    /// Runs a step. Returns its result, and when the next one may begin.
    pub(crate) async fn measure<T>(&self, step: impl Future<Output = T>) -> (T, Pause) {
        let (began, mut busy, mut step) = (Instant::now(), Duration::ZERO, pin!(step));
        let result = poll_fn(|task| {
            let polled = Instant::now();
            let result = step.as_mut().poll(task);
            busy += polled.elapsed();
            result
        })
        .await;
        (result, Pause(self.charge(began, began.elapsed(), busy)))
    }

    fn charge(&self, began: Instant, duration: Duration, busy: Duration) -> Instant {
        if self.percent >= 100 {
            return began;
        }
        let work = duration.min(busy * MAX_WORK_FACTOR);
        let mut paid = self.paid.lock().unwrap_or_else(PoisonError::into_inner);
        *paid = began.max(*paid) + work * 100 / self.percent.max(1);
        *paid
    }
}

pub(crate) struct Pause(Instant);

impl Pause {
    pub(crate) async fn wait(self) {
        if self.0 > Instant::now() {
            sleep_until(self.0).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_share_the_time_and_do_not_pay_for_waiting() {
        let (throttle, ms) = (Throttle::new(5), Duration::from_millis);
        let began = Instant::now();
        assert_eq!(throttle.charge(began, ms(10), ms(4)), began + ms(200));
        assert_eq!(throttle.charge(began, ms(5), ms(5)), began + ms(300));
        assert_eq!(throttle.charge(began, ms(3_000), ms(1)), began + ms(500));
        let later = began + ms(60_000);
        assert_eq!(
            throttle.charge(later, ms(1), ms(1)),
            later + ms(20),
            "idle time is not saved up"
        );
    }
}

//! Open loop: operations arrive at a fixed rate. Latency counts from when an operation was due, so
//! a stall shows in all operations that were due meanwhile, and not only in the few in flight (no
//! coordinated omission).
//!
//! Arrivals are numbered, and the number determines the time. Each worker takes the next number,
//! waits for its time and runs the operation. So no queue grows while the system falls behind: the
//! backlog is the difference between two numbers. A worker that takes an arrival which is too old
//! gives up all arrivals of that age together. This costs almost no processor time, which the
//! system may need on the same machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian::embedded::Timer;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Event, Sink, Worker};

/// When operations arrive: a sequence of rates.
#[derive(Clone, Debug)]
pub struct Schedule {
    steps: Vec<RateStep>,
}

#[derive(Clone, Debug)]
struct RateStep {
    /// The number of the first arrival.
    first: u64,
    /// The time of the first arrival, from the start of the schedule.
    begin: Duration,
    /// The number of arrivals.
    count: u64,
    /// The time between two arrivals.
    gap: Duration,
}

impl Schedule {
    /// Each rate (per second) with its duration.
    pub fn new(rates: impl IntoIterator<Item = (f64, Duration)>) -> Self {
        let (mut first, mut begin, mut steps) = (0, Duration::ZERO, Vec::new());
        for (rate, length) in rates {
            let count = (rate * length.as_secs_f64()).round().max(0.0) as u64;
            steps.push(RateStep {
                first,
                begin,
                count,
                gap: Duration::from_secs_f64(length.as_secs_f64() / count.max(1) as f64),
            });
            first += count;
            begin += length;
        }
        Self { steps }
    }

    /// When the arrival with this number is due, from the start of the schedule. `None` after the
    /// last one.
    fn due(&self, number: u64) -> Option<Duration> {
        let step = self
            .steps
            .iter()
            .find(|step| number < step.first + step.count && number >= step.first)?;
        Some(step.begin + step.gap.mul_f64((number - step.first) as f64))
    }

    /// The number of the first arrival that is due at `moment` or later. It may be one too low.
    fn first_due_from(&self, moment: Duration) -> u64 {
        let current = self.steps.iter().rev().find(|step| step.begin <= moment);
        current.map_or(0, |step| {
            let gaps = (moment - step.begin).as_secs_f64() / step.gap.as_secs_f64().max(1e-9);
            step.first + (gaps as u64).min(step.count)
        })
    }
}

/// Runs all arrivals of the schedule. Each worker runs one at a time. An arrival that could start
/// only `start_timeout` after it was due is given up. Returns when the last operation has ended.
/// Dropping the future stops the workers. Without a `timer` it uses those of the runtime, whose
/// clock tests can control.
pub async fn run<S: Sink>(
    workers: Vec<Box<dyn Worker>>,
    schedule: Schedule,
    begin: Instant,
    start_timeout: Duration,
    timer: Option<Timer>,
    sink: Arc<S>,
) {
    let schedule = Arc::new(schedule);
    let next = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for (number, mut worker) in workers.into_iter().enumerate() {
        let (schedule, next, timer, sink) = (schedule.clone(), next.clone(), timer.clone(), sink.clone());
        tasks.spawn(async move {
            loop {
                let taken = next.fetch_add(1, Ordering::Relaxed);
                let Some(due) = schedule.due(taken) else { return };
                let due = begin + due;
                match &timer {
                    Some(timer) => timer.at(due.into_std()).await,
                    None => tokio::time::sleep_until(due).await,
                }
                let now = Instant::now();
                if now > due + start_timeout {
                    let first_in_time =
                        schedule.first_due_from((now - start_timeout).saturating_duration_since(begin));
                    let old = next.fetch_max(first_in_time, Ordering::Relaxed)..first_in_time;
                    let old = std::iter::once(taken).chain(old);
                    let mut old = old.filter_map(|number| Some(begin + schedule.due(number)?));
                    sink.given_up(number, &mut old, now);
                    // Let other tasks run.
                    tokio::task::coop::consume_budget().await;
                    continue;
                }
                let result = worker.run_one().await;
                let event = Event {
                    due,
                    ended: Instant::now(),
                    result,
                };
                sink.record(number, &event);
            }
        });
    }
    while tasks.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::super::{Failure, Recorder, Success, Window};
    use super::*;

    const START_TIMEOUT: Duration = Duration::from_secs(10);

    /// An operation takes a millisecond. One that ends during the stall waits for the end of the
    /// stall.
    struct Stalls {
        from: Instant,
        until: Instant,
    }

    impl Worker for Stalls {
        fn run_one(&mut self) -> BoxFuture<'_, Result<Success, Failure>> {
            async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                if (self.from..self.until).contains(&Instant::now()) {
                    tokio::time::sleep_until(self.until).await;
                }
                Ok(Success::default())
            }
            .boxed()
        }
    }

    fn stalling(workers: usize, from: Instant, length: Duration) -> Vec<Box<dyn Worker>> {
        let stalls = || Stalls {
            from,
            until: from + length,
        };
        let all = (0..workers).map(|_| Box::new(stalls()) as Box<dyn Worker>);
        all.collect()
    }

    /// Ten seconds with a stall of one second: a tenth of all arrivals waits for its end, and the
    /// slowest percent waits for nearly a second.
    #[tokio::test(start_paused = true)]
    async fn a_stall_shows_in_the_latencies() {
        let begin = Instant::now();
        let window = Window::new(begin, Duration::from_secs(10));
        let recorder = Arc::new(Recorder::open(window));
        let workers = stalling(50, begin + Duration::from_secs(4), Duration::from_secs(1));
        let schedule = Schedule::new([(1_000.0, Duration::from_secs(10))]);
        run(workers, schedule, begin, START_TIMEOUT, None, recorder.clone()).await;
        let summary = recorder.summary();
        assert_eq!(summary.operations, 10_000);
        assert_eq!(summary.errors, 0);
        let millis = |quantile| summary.quantile_ms(quantile);
        assert!(millis(0.5) < 3.0, "p50 {}", millis(0.5));
        assert!((850.0..1_010.0).contains(&millis(0.99)), "p99 {}", millis(0.99));
        // In a closed loop the same stall delays only one operation of each client: fifty of tens
        // of thousands.
        let closed = Arc::new(Recorder::closed(Window::new(
            Instant::now(),
            Duration::from_secs(10),
        )));
        let from = Instant::now() + Duration::from_secs(4);
        let end = Instant::now() + Duration::from_secs(10);
        super::super::closed::run(stalling(50, from, Duration::from_secs(1)), end, closed.clone()).await;
        assert!(closed.summary().quantile_ms(0.99) < 3.0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_operation_that_cannot_start_in_time_is_an_error_without_latency() {
        let begin = Instant::now();
        let recorder = Arc::new(Recorder::open(Window::new(begin, Duration::from_secs(5))));
        let schedule = Schedule::new([(10.0, Duration::from_secs(5))]);
        // The only worker hangs for the first four seconds; arrivals wait for one second.
        let workers = stalling(1, begin, Duration::from_secs(4));
        let start_timeout = Duration::from_secs(1);
        run(workers, schedule, begin, start_timeout, None, recorder.clone()).await;
        let summary = recorder.summary();
        assert_eq!(summary.operations + summary.errors, 50);
        // All that were due in the first three seconds, except the first one, which started at
        // once.
        assert!((28..=30).contains(&summary.errors), "{}", summary.errors);
    }

    #[test]
    fn the_number_of_an_arrival_determines_its_time() {
        let second = Duration::from_secs(1);
        let schedule = Schedule::new([(2.0, second), (0.0, second), (4.0, second)]);
        let due: Vec<f64> = (0..8)
            .map_while(|number| schedule.due(number))
            .map(|due| due.as_secs_f64())
            .collect();
        assert_eq!(due, [0.0, 0.5, 2.0, 2.25, 2.5, 2.75]);
        let first_due_from = |seconds| schedule.first_due_from(Duration::from_secs_f64(seconds));
        let found = [0.0, 0.4, 0.6, 1.5, 2.0, 2.6, 9.0].map(first_due_from);
        assert_eq!(found, [0, 0, 1, 2, 2, 4, 6]);
    }

    /// When each arrival was due, and whether it was started.
    #[derive(Default)]
    struct Arrivals(parking_lot::Mutex<Vec<(Instant, bool)>>);

    impl Sink for Arrivals {
        fn record(&self, _: usize, event: &Event) {
            let is_started = event.result != Err(Failure::GivenUp);
            self.0.lock().push((event.due, is_started));
        }
    }

    /// Ten times as many operations arrive as can be run. Each is either started in time or given
    /// up.
    #[tokio::test(start_paused = true)]
    async fn every_arrival_is_recorded_once() {
        let begin = Instant::now();
        let workers = stalling(10, begin, Duration::ZERO);
        let schedule = Schedule::new([
            (100_000.0, Duration::from_secs(1)),
            (1_000.0, Duration::from_secs(1)),
        ]);
        let arrivals = Arc::new(Arrivals::default());
        let start_timeout = Duration::from_millis(50);
        run(
            workers,
            schedule.clone(),
            begin,
            start_timeout,
            None,
            arrivals.clone(),
        )
        .await;
        let mut recorded = arrivals.0.lock().clone();
        recorded.sort_unstable();
        let due: Vec<Instant> = recorded.iter().map(|(due, _)| *due).collect();
        let all: Vec<Instant> = (0..101_000)
            .map(|number| begin + schedule.due(number).unwrap())
            .collect();
        assert!(due == all, "{} of {}", due.len(), all.len());
        let started = recorded.iter().filter(|(_, is_started)| *is_started).count();
        assert!((5_000..20_000).contains(&started), "{started}");
    }
}

//! A process: a service with its memory, tasks and timers, on a tokio runtime of its own.
//!
//! turmoil runs every host in every step and cannot leave one out. So the services do not run on
//! turmoil's runtimes: a host of the simulated network is only the node's operating system
//! (`sockets`), and this module runs the process beside it. A paused process is not run at all, as
//! after SIGSTOP. No task is polled and no timer fires, while true time, the node's clock, its
//! sockets and all other nodes continue. When the process continues, its monotonic clock jumps: all
//! timers that are due fire at once, and everything that was sent to it has arrived.
//!
//! A killed process and a machine without power differ as in reality: the system of a killed
//! process still sends what the process had written.
//!
//! Caveats: a message takes one or two steps longer than the latency of the network. A process
//! pauses between two polls of its tasks, never in the middle of one. Whatever a task does between
//! two awaits happens in one instant, unless [`processor`] charges for it.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::time::Duration;

use tokio::runtime::Runtime;

use super::processor;
use super::time::TICK;

/// A running process. Dropping it kills it: its memory is gone, and the system closes its
/// connections.
pub struct Process {
    /// Dropped before the runtime that its tasks live on.
    main: Option<Pin<Box<dyn Future<Output = ()>>>>,
    runtime: Runtime,
    /// How long the process has been paused.
    missed: Duration,
    /// How much of its last computation is still to pass.
    busy: Duration,
}

impl Process {
    /// A process that has not run yet.
    pub fn new(main: impl Future<Output = ()> + 'static) -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()?;
        // Timers count whole milliseconds, so begin at one.
        runtime.block_on(async { tokio::time::sleep(TICK).await });
        Ok(Self {
            main: Some(Box::pin(main)),
            runtime,
            missed: Duration::ZERO,
            busy: Duration::ZERO,
        })
    }

    /// Time passes without the process.
    pub fn skip_step(&mut self) {
        self.missed += TICK;
    }

    /// Runs the process for one step. Returns whether it is still running.
    pub fn step(&mut self) -> bool {
        if !self.busy.is_zero() {
            self.busy = self.busy.saturating_sub(TICK);
            self.skip_step();
            return true;
        }
        let missed = std::mem::take(&mut self.missed);
        let Some(main) = &mut self.main else { return false };
        let step = async {
            if missed > Duration::ZERO {
                tokio::time::advance(missed).await;
            }
            tokio::select! {
                biased;
                () = main => false,
                () = tokio::time::sleep(TICK) => true,
                () = poll_fn(processor::poll_exhausted) => {
                    self.missed = TICK;
                    true
                }
            }
        };
        // The panic hook records the panic.
        let is_running = catch_unwind(AssertUnwindSafe(|| self.runtime.block_on(step))).unwrap_or_default();
        self.busy = processor::end_step();
        if !is_running {
            self.exit();
        }
        is_running
    }

    fn exit(&mut self) {
        let _inside = self.runtime.enter();
        self.main = None;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.exit();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use tokio::time::Instant;

    use super::*;

    #[test]
    fn a_paused_process_does_nothing_until_it_continues_later() {
        let beats = Rc::new(Cell::new(0_u32));
        let longest = Rc::new(Cell::new(Duration::ZERO));
        let (counted, gap) = (beats.clone(), longest.clone());
        let mut process = Process::new(async move {
            let mut last = Instant::now();
            loop {
                tokio::time::sleep(Duration::from_millis(10)).await;
                counted.set(counted.get() + 1);
                gap.set(gap.get().max(last.elapsed()));
                last = Instant::now();
            }
        })
        .unwrap();
        let turns = |count, process: &mut Process| (0..count).for_each(|_| assert!(process.step()));
        turns(105, &mut process);
        assert_eq!(beats.get(), 10);
        (0..2_000).for_each(|_| process.skip_step());
        assert_eq!(beats.get(), 10);
        turns(100, &mut process);
        assert!((20..=21).contains(&beats.get()), "{}", beats.get());
        assert!(longest.get() >= Duration::from_secs(2), "{longest:?}");
    }

    #[test]
    fn tasks_end_with_their_process() {
        let alive = Rc::new(());
        let held = alive.clone();
        let shared = std::sync::Arc::new(());
        let spawned = shared.clone();
        let mut process = Process::new(async move {
            let _held = held;
            tokio::spawn(async move {
                let _spawned = spawned;
                std::future::pending::<()>().await;
            });
            std::future::pending::<()>().await;
        })
        .unwrap();
        assert!(process.step());
        assert_eq!(
            (Rc::strong_count(&alive), std::sync::Arc::strong_count(&shared)),
            (2, 2)
        );
        drop(process);
        assert_eq!(
            (Rc::strong_count(&alive), std::sync::Arc::strong_count(&shared)),
            (1, 1)
        );
    }
}

//! Lets the computation of SQL statements take simulated time, in the runs that ask for it.
//!
//! A statement reads the clock at each check for interrupts. Such a reading puts the clock of its
//! process ahead, and the process then stands still until true time has caught up.

use std::cell::Cell;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use meridian_sql_types::interrupt;

use super::time::TICK;

/// The count of steps is this high only during a check. `usize::MAX` marks a failed statement.
const CHECKED_STEPS: std::ops::Range<usize> = (1 << 14)..usize::MAX;
/// The cost of a reading. A check has two, so a step of `interrupt::spend` takes about 7 ns.
const READING: Duration = Duration::from_micros(60);
/// A statement is made to yield after so long, so that a broken scheduler fails the run instead of
/// hanging it.
const FROZEN: Duration = Duration::from_secs(2);

thread_local! {
    static IS_CHARGING: Cell<bool> = const { Cell::new(false) };
    static SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static STEP: Cell<Option<Waker>> = const { Cell::new(None) };
}

/// Sets whether computation takes time on this thread.
pub fn set_charging(is_charging: bool) {
    IS_CHARGING.set(is_charging);
}

/// Charges for a reading of the clock. Returns how far the running process is ahead of true time.
pub fn read_clock() -> Duration {
    if IS_CHARGING.get() && CHECKED_STEPS.contains(&interrupt::unchecked_steps()) {
        SPENT.set(SPENT.get() + READING);
        if let Some(step) = STEP.take() {
            step.wake();
        }
        if SPENT.get() >= FROZEN {
            interrupt::request_yield();
        }
    }
    SPENT.get()
}

/// Ready when the process has computed for a whole step. A busy runtime advances no timer.
pub(super) fn poll_exhausted(task: &mut Context<'_>) -> Poll<()> {
    if SPENT.get() >= TICK {
        return Poll::Ready(());
    }
    if IS_CHARGING.get() {
        STEP.set(Some(task.waker().clone()));
    }
    Poll::Pending
}

/// Returns for how long the process has computed beyond its step.
pub(super) fn end_step() -> Duration {
    STEP.set(None);
    SPENT.take().saturating_sub(TICK)
}

//! The points at which a statement can be interrupted, like PostgreSQL's `CHECK_FOR_INTERRUPTS`.
//!
//! Parsers, the planner and functions cannot yield, and most of them know no session. They report
//! their work with [`spend`], which regularly calls the [`Handler`] of the statement that runs on
//! this thread. Asynchronous code does the same, and also yields if the handler asks for that.

mod unwind;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use crate::SqlResult;

pub use unwind::{Pace, Paced, catch, hold, pieces, tick};

/// The handler is called after so many steps. A step is a few nanoseconds of work, such as looking
/// at one byte.
const STEPS_BETWEEN_CHECKS: usize = 1 << 14;
/// The count of steps after the handler has failed.
const FAILED: usize = usize::MAX;

/// Decides whether a statement may go on.
pub trait Handler: Send + Sync {
    /// Fails if the statement must end, and from then on. May block the thread.
    fn check(&self) -> SqlResult<()>;

    /// See [`settle`].
    fn settle(&self) {}
}

thread_local! {
    static HANDLER: RefCell<Option<Arc<dyn Handler>>> = const { RefCell::new(None) };
    static STEPS: Cell<usize> = const { Cell::new(0) };
    static IS_YIELD_DUE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` with `handler` as the handler of this thread. Steps count from zero, so short work
/// never calls it.
pub fn with_handler<T>(handler: Arc<dyn Handler>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<Arc<dyn Handler>>);

    impl Drop for Restore {
        fn drop(&mut self) {
            HANDLER.set(self.0.take());
            IS_YIELD_DUE.set(false);
        }
    }

    let _outer = Restore(HANDLER.replace(Some(handler)));
    STEPS.set(0);
    work()
}

/// Counts steps of work, and fails if the statement must end. The thread may have to wait here, so
/// the caller holds no lock that another session needs.
#[inline]
pub fn spend(steps: usize) -> SqlResult<()> {
    let spent = STEPS.get().saturating_add(steps);
    STEPS.set(spent);
    if spent < STEPS_BETWEEN_CHECKS {
        return Ok(());
    }
    check()
}

/// Calls the handler now, if this thread has one.
#[cold]
pub fn check() -> SqlResult<()> {
    if let Some(handler) = HANDLER.with_borrow(Clone::clone) {
        // A caller that drops the error meets it again at the next interrupt point.
        handler.check().inspect_err(|_| STEPS.set(FAILED))?;
    }
    STEPS.set(0);
    Ok(())
}

/// For an endless stream: the work so far is done, so its time and memory no longer count.
pub fn settle() {
    if let Some(handler) = HANDLER.with_borrow(Clone::clone) {
        handler.settle();
    }
}

/// Fails again if an interrupt point has failed. A caller may have dropped that error.
pub fn repeat_failure() -> SqlResult<()> {
    if STEPS.get() == FAILED { check() } else { Ok(()) }
}

/// For a handler: the steps since its last call. They may announce work that is still to come.
pub fn unchecked_steps() -> usize {
    STEPS.get()
}

/// Counts steps from zero, for the work after a failed statement.
pub fn forget_steps() {
    STEPS.set(0);
}

/// Asks the statement of this thread to yield as soon as it can.
pub fn request_yield() {
    IS_YIELD_DUE.set(true);
}

/// Like [`spend`], for asynchronous code. Returns whether it must yield: on request, or so that
/// whoever polls a failed statement can drop it.
#[inline]
pub fn must_yield(steps: usize) -> bool {
    spend(steps).is_err() || IS_YIELD_DUE.replace(false)
}

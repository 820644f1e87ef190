//! The points at which a statement can be interrupted, like PostgreSQL's `CHECK_FOR_INTERRUPTS`.
//!
//! Parsers, the planner and functions cannot yield, and most of them know no session. They report
//! their work with [`spend`], which regularly calls the [`Handler`] of the statement that runs on
//! this thread.

mod unwind;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use crate::SqlResult;

pub use unwind::{Pace, Paced, catch, hold, pieces, tick};

/// The handler is called after so many steps. A step is a few nanoseconds of work, such as looking
/// at one byte.
const STEPS_BETWEEN_CHECKS: usize = 1 << 14;

/// Decides whether a statement may go on.
pub trait Handler: Send + Sync {
    /// Fails if the statement must end, and from then on. May block the thread.
    fn check(&self) -> SqlResult<()>;
}

thread_local! {
    static HANDLER: RefCell<Option<Arc<dyn Handler>>> = const { RefCell::new(None) };
    static STEPS: Cell<usize> = const { Cell::new(0) };
}

/// Runs `work` with `handler` as the handler of this thread.
pub fn with_handler<T>(handler: Arc<dyn Handler>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<Arc<dyn Handler>>);

    impl Drop for Restore {
        fn drop(&mut self) {
            HANDLER.set(self.0.take());
        }
    }

    let _outer = Restore(HANDLER.replace(Some(handler)));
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
        handler.check()?;
    }
    // After a failure the count stays, so a caller that drops the error meets it again at once.
    STEPS.set(0);
    Ok(())
}

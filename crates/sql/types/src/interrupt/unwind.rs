//! Interrupt points in code that returns no errors, such as comparators, output functions and the
//! passes of the planner.
//!
//! [`tick`] unwinds the stack to the outermost [`catch`], much as PostgreSQL's errors do. Nothing
//! in between can mistake the interrupt for a bad value and go on. Outside of [`catch`], `tick`
//! only counts, so the same code also serves callers that hold locks or must finish.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::{STEPS, STEPS_BETWEEN_CHECKS, check};
use crate::{SqlError, SqlResult};

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, which any [`tick`] may end with the error of the handler. So `work` leaves nothing
/// half changed that outlives the statement, and takes locks only under [`hold`].
#[inline]
pub fn catch<T>(work: impl FnOnce() -> SqlResult<T>) -> SqlResult<T> {
    if IS_CATCHING.replace(true) {
        return work();
    }
    let outcome = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(false);
    outcome.unwrap_or_else(|payload| match payload.downcast::<SqlError>() {
        Ok(error) => Err(*error),
        Err(panic) => resume_unwind(panic),
    })
}

/// Runs `work` as if no [`catch`] were around it, like PostgreSQL's `HOLD_INTERRUPTS`.
pub fn hold<T>(work: impl FnOnce() -> T) -> T {
    let was_catching = IS_CATCHING.replace(false);
    let result = work();
    IS_CATCHING.set(was_catching);
    result
}

/// [`spend`](super::spend) for code that cannot return an error.
#[inline]
pub fn tick(steps: usize) {
    let spent = STEPS.get().saturating_add(steps);
    STEPS.set(spent);
    if spent >= STEPS_BETWEEN_CHECKS && IS_CATCHING.get() {
        unwind_if_interrupted();
    }
}

#[cold]
fn unwind_if_interrupted() {
    // A program that is built to abort on panics meets the error at the next `spend`.
    if !std::thread::panicking()
        && let Err(error) = check()
        && cfg!(panic = "unwind")
    {
        resume_unwind(Box::new(error));
    }
}

/// The pieces of a long value, with a [`tick`] before each.
pub fn pieces(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes
        .chunks(STEPS_BETWEEN_CHECKS)
        .inspect(|piece| tick(piece.len()))
}

/// Makes a loop over the characters or elements of a value interruptible.
pub trait Pace: Iterator + Sized {
    /// The same items, with a [`tick`] now and then. Work on one item that can take longer than a
    /// microsecond needs ticks of its own.
    fn paced(self) -> Paced<Self> {
        Paced {
            items: self,
            count: 0,
        }
    }
}

impl<I: Iterator> Pace for I {}

/// See [`Pace::paced`].
#[derive(Clone, Debug)]
pub struct Paced<I> {
    items: I,
    count: usize,
}

impl<I: Iterator> Iterator for Paced<I> {
    type Item = I::Item;

    #[inline]
    fn next(&mut self) -> Option<I::Item> {
        const ITEMS_PER_TICK: usize = 64;
        self.count += 1;
        if self.count == ITEMS_PER_TICK {
            self.count = 0;
            tick(8 * ITEMS_PER_TICK);
        }
        self.items.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.items.size_hint()
    }
}

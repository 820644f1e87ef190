//! Bounds the running time of functions whose work is not linear in their arguments.
//!
//! A function cannot yield, so nothing outside can interrupt it. It counts its steps instead.

use std::cell::Cell;

use meridian_sql_types::error::state;
use meridian_sql_types::memory::Scratch;
use meridian_sql_types::{Context, SqlError, SqlResult};

/// The limit on the steps of one call. They take a few seconds.
const MAX_STEPS: usize = 500_000_000;
/// After so many steps, the clock is read.
const STEPS_BETWEEN_CHECKS: usize = 1 << 16;

/// The steps that one call of a function has taken.
pub struct Effort<'a> {
    context: &'a Context,
    what: &'static str,
    steps: Cell<usize>,
}

impl<'a> Effort<'a> {
    /// `what` names the work in the error.
    pub fn new(context: &'a Context, what: &'static str) -> Self {
        Self {
            context,
            what,
            steps: Cell::new(0),
        }
    }

    /// Counts memory for the work.
    pub fn scratch(&self) -> Scratch<'a> {
        self.context.memory.scratch()
    }

    /// Counts steps. Fails after too many, after `statement_timeout`, and on a request to
    /// cancel.
    #[inline]
    pub fn spend(&self, steps: usize) -> SqlResult<()> {
        let before = self.steps.get();
        self.steps.set(before.saturating_add(steps));
        match before / STEPS_BETWEEN_CHECKS == self.steps.get() / STEPS_BETWEEN_CHECKS {
            true => Ok(()),
            false => self.check(),
        }
    }

    #[cold]
    fn check(&self) -> SqlResult<()> {
        self.context.check_interrupts()?;
        if self.steps.get() > MAX_STEPS {
            let message = format!("{} needs too many steps", self.what);
            return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, message)
                .hint("Use simpler or shorter arguments."));
        }
        Ok(())
    }
}

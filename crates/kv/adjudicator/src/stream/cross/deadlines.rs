//! A deadline for each of some attempts.

use std::collections::BTreeSet;

use meridian_types::Attempt;
use tokio::time::Instant;

/// Attempts in the order of their deadlines.
#[derive(Default)]
pub(super) struct Deadlines(BTreeSet<(Instant, Attempt)>);

impl Deadlines {
    pub(super) fn add(&mut self, at: Instant, attempt: Attempt) {
        self.0.insert((at, attempt));
    }

    pub(super) fn remove(&mut self, at: Instant, attempt: Attempt) {
        self.0.remove(&(at, attempt));
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.0.first().map(|(at, _)| *at)
    }

    /// Removes an attempt whose deadline has passed.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Attempt> {
        if self.next()? > now {
            return None;
        }
        self.0.pop_first().map(|(_, attempt)| attempt)
    }
}

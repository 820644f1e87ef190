//! Answers whether a transaction, or one attempt to commit it, has committed.
//!
//! Invariant: an attempt is reported as aborted only if it can never commit. Either it is barred
//! here, in the epoch that it names, or that epoch is over and the adopted log does not hold its
//! transaction. The bar of an attempt need not be durable, because no other epoch ever decides the
//! attempt.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, CommitToken, Epoch, Interval, Lsn, StreamId, Timestamp, TxnId};

use super::Adjudication;
use crate::outcomes::Outcome;

/// The owner's answer to a client that asks for the outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutcomeAnswer {
    /// It committed: answer when `lsn` is committed.
    Committed {
        /// When.
        commit: Timestamp,
        /// Where its record is.
        lsn: Lsn,
    },
    /// It is barred from now on: append a `Barred` record at `lsn`, and answer *aborted* when that
    /// is committed.
    Bar {
        /// Where the record goes.
        lsn: Lsn,
    },
    /// It was barred before: answer *aborted* when `lsn` is committed.
    Aborted {
        /// Where the `Barred` record is.
        lsn: Lsn,
    },
    /// Its outcome may have been forgotten. This does not mean *aborted*.
    Forgotten,
    /// There is no memory for another bar, or this owner has stopped: ask again.
    Unavailable,
}

/// The owner's answer to a query processor or a participant that asks for the outcome of an
/// attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptAnswer {
    /// The transaction committed: answer when `lsn` is committed.
    Committed {
        /// When.
        commit: Timestamp,
        /// Where its record is.
        lsn: Lsn,
    },
    /// Its transaction was barred: answer *aborted* when the `Barred` record at `lsn` is committed.
    Barred {
        /// Where that record is.
        lsn: Lsn,
    },
    /// It never commits. If it names this epoch, it is barred from now on.
    Aborted,
    /// Its outcome may have been forgotten. This does not mean *aborted*. Its record, if there is
    /// one, is at or before `lsn`. Send `lsn` with the answer, and only when it is committed: the
    /// closed timestamps of a participant wait for it.
    Forgotten {
        /// The last lsn that was assigned.
        lsn: Lsn,
    },
    /// Not decided yet, or this owner cannot know: ask again.
    Pending,
}

impl Adjudication {
    /// Answers a client's question about a transaction whose home is this stream. If the
    /// transaction is unknown, this bars it: from now on, none of its attempts can commit.
    pub fn outcome(&mut self, token: &CommitToken, now: Interval) -> OutcomeAnswer {
        match self.outcomes.get(token.txn) {
            Some(Outcome::Committed { commit, lsn }) => return OutcomeAnswer::Committed { commit, lsn },
            Some(Outcome::Barred { lsn }) => return OutcomeAnswer::Aborted { lsn },
            None => {}
        }
        if token.start < self.outcomes.outcome_low() {
            return OutcomeAnswer::Forgotten;
        }
        if self.stopped || self.outcomes.is_full() {
            return OutcomeAnswer::Unavailable;
        }
        self.pending_commits.bar(token.txn);
        let lsn = self.take_lsn();
        // A start may lie ahead of this node's clock (R20), and `window_low` must have passed it
        // when the bar is forgotten.
        let barred_at = now.latest.saturating_add(self.limits.max_clock_error);
        self.outcomes.bar(token.txn, lsn, barred_at);
        OutcomeAnswer::Bar { lsn }
    }

    /// Forgets outcomes and barred attempts from before `cutoff`, which must be
    /// [`meridian_types::limits::OUTCOME_RETENTION`] before `now.earliest`. Returns the number of
    /// outcomes.
    pub fn forget_outcomes_before(&mut self, cutoff: Timestamp) -> usize {
        let forgotten = self.outcomes.forget_before(cutoff);
        if self.barred.forget_before(cutoff) || forgotten.any_barred {
            self.recent.raise_window_low(cutoff);
        }
        forgotten.count
    }

    /// Answers the question of a query processor or a participant about one attempt. It never bars
    /// the transaction. It bars an unknown attempt of this epoch.
    pub fn attempt_outcome(&mut self, attempt: &Attempt, start: Timestamp, now: Interval) -> AttemptAnswer {
        match self.outcomes.get(attempt.txn) {
            Some(Outcome::Committed { commit, lsn }) => return AttemptAnswer::Committed { commit, lsn },
            Some(Outcome::Barred { lsn }) => return AttemptAnswer::Barred { lsn },
            None => {}
        }
        // An owner of a lower epoch does not answer.
        if attempt.home != self.stream() || attempt.home_epoch > self.epoch() || self.stopped {
            return AttemptAnswer::Pending;
        }
        // It may still commit.
        if self.is_waiting(attempt) {
            return AttemptAnswer::Pending;
        }
        if start < self.outcomes.outcome_low() {
            // Not the last committed lsn: the forgotten record may still be on its way to the
            // journal.
            return AttemptAnswer::Forgotten { lsn: self.last_lsn };
        }
        if attempt.home_epoch < self.epoch() {
            return AttemptAnswer::Aborted;
        }
        if !is_broken(Rule::AttemptBar) {
            // The request may still arrive, with a later start than this question named.
            let not_before = start.max(now.latest.saturating_add(self.limits.max_clock_error));
            self.bar_attempt(*attempt, not_before);
        }
        AttemptAnswer::Aborted
    }

    /// Refuses the attempt from now on. Its start is at most `start`.
    pub(super) fn bar_attempt(&mut self, attempt: Attempt, start: Timestamp) {
        self.pending_commits.take_early_votes(&attempt);
        if let Some(forgotten) = self.barred.bar(attempt, start, self.limits.barred_attempts) {
            self.recent
                .raise_window_low(forgotten.next().unwrap_or(forgotten));
        }
    }
}

/// Whether one of these attempts belongs to the transaction.
pub(super) fn has_attempt_of<T>(attempts: &BTreeMap<Attempt, T>, txn: TxnId) -> bool {
    let lowest = Attempt {
        txn,
        number: 0,
        home: StreamId(0),
        home_epoch: Epoch(0),
    };
    let next = attempts.range(lowest..).next();
    next.is_some_and(|(attempt, _)| attempt.txn == txn)
}

/// The attempts that the owner of this epoch will never commit.
///
/// Invariant: both hold the same attempts.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct BarredAttempts {
    starts: BTreeMap<Attempt, Timestamp>,
    by_start: BTreeSet<(Timestamp, Attempt)>,
}

impl BarredAttempts {
    pub(super) fn contains(&self, attempt: &Attempt) -> bool {
        !self.starts.is_empty() && self.starts.contains_key(attempt)
    }

    /// Bars an attempt. If the memory is full, this evicts the one with the oldest start and
    /// returns that start: `window_low` must rise above it.
    fn bar(&mut self, attempt: Attempt, start: Timestamp, limit: usize) -> Option<Timestamp> {
        if let Some(before) = self.starts.insert(attempt, start) {
            self.by_start.remove(&(before, attempt));
        }
        self.by_start.insert((start, attempt));
        if self.starts.len() <= limit {
            return None;
        }
        let (start, oldest) = self.by_start.pop_first()?;
        self.starts.remove(&oldest);
        Some(start)
    }

    /// Forgets attempts with a start before `cutoff`. Returns whether there were any: then
    /// `window_low` must rise to `cutoff`.
    fn forget_before(&mut self, cutoff: Timestamp) -> bool {
        let before = self.starts.len();
        while let Some((start, attempt)) = self.by_start.first().copied()
            && start < cutoff
        {
            self.by_start.pop_first();
            self.starts.remove(&attempt);
        }
        self.starts.len() < before
    }
}

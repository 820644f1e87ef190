//! Remembers the outcomes of recent transactions, so that repeated requests and questions get the
//! same true answer (I9).
//!
//! Outcomes are forgotten by age, and only after [`meridian_types::limits::OUTCOME_RETENTION`].
//! `outcome_low` tells which questions can no longer be answered. If the memory fills, commits are
//! refused; outcomes are not forgotten early.

mod commits;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use meridian_types::limits::OUTCOME_RETENTION;
use meridian_types::{Lsn, Timestamp, TxnId};

pub use commits::{Commits, ForgottenCommits, excludes};

/// A commit may use its share of the memory this long ahead of time: commits come in batches, their
/// timestamps lie ahead, and old outcomes are forgotten only now and then.
const BURST: Duration = Duration::from_secs(2);

/// The outcome of a transaction. Its record is at `lsn` of the home stream and may still be on its
/// way to the quorum. Report the outcome only after `lsn` is committed in the owner's epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It committed.
    Committed {
        /// When.
        commit: Timestamp,
        /// Where its record is.
        lsn: Lsn,
    },
    /// Every attempt of it is barred for good.
    Barred {
        /// Where the `Barred` record is.
        lsn: Lsn,
    },
}

/// The result of [`Outcomes::forget_before`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForgottenOutcomes {
    /// The number of forgotten outcomes.
    pub count: usize,
    /// Whether a barred transaction was among them. Then `window_low` must rise to the cutoff, so
    /// that a late attempt of it cannot commit.
    pub any_barred: bool,
}

/// The outcomes of one stream's recent transactions.
///
/// Invariant: `bars_by_age` holds the transactions of `bars`, and their ages do not decrease from
/// front to back.
#[derive(Clone, Debug, Hash)]
pub struct Outcomes {
    commits: Commits,
    bars: BTreeMap<TxnId, (Timestamp, Lsn)>,
    bars_by_age: VecDeque<TxnId>,
    newest_bar: Timestamp,
    limit: usize,
    /// The maximum number of outcomes: `limit`, or more if the log held more when this owner took
    /// over.
    capacity: usize,
    /// The second half of the memory is rationed over time: the shares for the time up to this
    /// timestamp are used up.
    rationed_until: Timestamp,
    outcome_low: Timestamp,
}

impl Outcomes {
    /// A memory for `limit` transactions. Commits up to `outcome_low` are not known.
    pub fn new(limit: usize, outcome_low: Timestamp) -> Self {
        Self {
            commits: Commits::new(limit),
            bars: BTreeMap::new(),
            bars_by_age: VecDeque::new(),
            newest_bar: Timestamp::ZERO,
            limit,
            capacity: limit,
            rationed_until: Timestamp::ZERO,
            outcome_low,
        }
    }

    /// The highest commit timestamp whose outcome may have been forgotten or trimmed. An unknown
    /// transaction with a start below this may have committed.
    pub fn outcome_low(&self) -> Timestamp {
        self.outcome_low
    }

    /// The outcome of a transaction, if it is remembered.
    pub fn get(&self, txn: TxnId) -> Option<Outcome> {
        if let Some((_, lsn)) = self.bars.get(&txn) {
            return Some(Outcome::Barred { lsn: *lsn });
        }
        let (commit, lsn) = self.commits.get(txn)?;
        Some(Outcome::Committed { commit, lsn })
    }

    /// See [`Commits::newest_id`].
    pub fn newest_id(&self) -> Timestamp {
        self.commits.newest_id()
    }

    /// The barred transactions.
    pub fn barred(&self) -> impl ExactSizeIterator<Item = TxnId> + '_ {
        self.bars.keys().copied()
    }

    /// Whether there is room for another commit, in addition to `waiting` ones that may come. Half
    /// of the memory is free for bursts. The rest, and what will be forgotten, is rationed over the
    /// time that it must last, so that commits are throttled but never stop.
    pub fn has_room(&self, waiting: usize, now: Timestamp) -> bool {
        let wanted = self.len() + waiting;
        let is_due = self.rationed_until <= now.saturating_add(BURST);
        wanted < self.limit.div_ceil(2) || (wanted < self.capacity && is_due)
    }

    /// Whether the memory is full.
    pub fn is_full(&self) -> bool {
        self.len() >= self.capacity
    }

    /// The number of remembered outcomes.
    pub fn len(&self) -> usize {
        self.commits.len() + self.bars.len()
    }

    /// Whether no outcome is remembered.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds the commit of a transaction that has no outcome yet. Commits must be added in the order
    /// of their timestamps.
    pub fn commit(&mut self, txn: TxnId, commit: Timestamp, lsn: Lsn) {
        if self.len() >= self.limit.div_ceil(2) {
            let left = self.capacity.saturating_sub(self.len());
            let share = self.commits.share(left, commit.saturating_sub(BURST));
            // In the long run there must not be more than `limit`, or each successor would have to
            // remember more than the one before.
            let share = share.max(commits::divided(OUTCOME_RETENTION, self.limit));
            self.rationed_until = self.rationed_until.max(commit).saturating_add(share);
        }
        self.commits.push(txn, commit, lsn);
    }

    /// Sets the commits that a new owner read in the log. They may exceed the limit; then some room
    /// is added, so that commits continue.
    pub fn recover(&mut self, commits: Commits) {
        self.capacity = self.limit.max(commits.len() + commits.len() / 8);
        self.commits = commits;
    }

    /// Bars a transaction at `at`, the present. An existing outcome stays.
    pub fn bar(&mut self, txn: TxnId, lsn: Lsn, at: Timestamp) {
        if self.get(txn).is_some() {
            return;
        }
        self.newest_bar = self.newest_bar.max(at);
        self.bars.insert(txn, (self.newest_bar, lsn));
        self.bars_by_age.push_back(txn);
    }

    /// Moves the record of a bar to `lsn`. `false` if the transaction is not barred here.
    pub fn move_bar(&mut self, txn: TxnId, lsn: Lsn) -> bool {
        let bar = self.bars.get_mut(&txn);
        bar.map(|(_, at)| *at = lsn).is_some()
    }

    /// Forgets outcomes from before `cutoff`. Commits that are only a little older may stay.
    pub fn forget_before(&mut self, cutoff: Timestamp) -> ForgottenOutcomes {
        let commits = self.commits.forget_before(cutoff);
        self.outcome_low = self.outcome_low.max(commits.last);
        let mut bars = 0;
        while let Some(txn) = self.bars_by_age.front() {
            if self.bars.get(txn).is_some_and(|(at, _)| *at >= cutoff) {
                break;
            }
            self.bars.remove(txn);
            self.bars_by_age.pop_front();
            bars += 1;
        }
        ForgottenOutcomes {
            count: commits.count + bars,
            any_barred: bars > 0,
        }
    }
}

#[cfg(test)]
mod tests;

//! What the SQL clients of a run tell each other without the cluster, and the first invariant that
//! they saw broken.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_sql::error::state;
use meridian_sql::{SqlError, SqlResult};

use crate::invariants::Violation;
use crate::plan::Large;

/// Shared by all SQL clients.
#[derive(Default)]
pub struct Notes {
    /// The tables exist.
    pub(super) is_ready: Cell<bool>,
    /// Clocks may exceed their bounds, so a snapshot can miss recent commits, and even precede the
    /// creation of the tables (I1).
    pub(super) may_miss_commits: Cell<bool>,
    /// There are no faults, and neither ranges nor the schema change.
    pub(super) is_quiet: Cell<bool>,
    /// The retention is short, and faults can end the pins that make up for that.
    pub(super) may_lose_snapshots: Cell<bool>,
    /// Set if transactions are large and long.
    pub(super) large: Cell<Option<Large>>,
    /// The auditor has checked everything.
    pub(super) is_audited: Cell<bool>,
    /// The table `load` has had rows.
    pub(super) is_loaded: Cell<bool>,
    /// The increments of each counter.
    pub(super) increments: Tallies,
    /// The rows that were written under each version of the table `form`.
    pub(super) forms: Tallies,
    /// What was added to the stock.
    pub(super) stock: Tallies,
    /// The large transactions, by their receipts.
    pub(super) receipts: Tallies,
    /// The rows of each batch of bales.
    pub(super) bales: Tallies,
    /// The first id of the newest large batch, which may be uncommitted.
    pub(super) newest_bale: Cell<i64>,
    /// The increments of each gauge.
    pub(super) gauges: Tallies,
    /// How many processes still change the schema, or play rounds.
    pub(super) changers: Cell<usize>,
    /// How many sessions still wait for notifications.
    pub(super) listeners: Cell<usize>,
    /// The jobs that a session has locked.
    pub(super) granted_jobs: RefCell<BTreeSet<i64>>,
    pub(super) serials: RefCell<super::serials::Serials>,
    /// The key of the newest receipt, which may be uncommitted, and the next one of its node.
    pub(super) contested_keys: Cell<[i64; 2]>,
    pub(super) gates: super::gates::Gates,
    violation: RefCell<Option<Violation>>,
}

impl Notes {
    /// Whether the auditor has checked everything, and listeners have all notifications.
    pub fn is_audited(&self) -> bool {
        self.is_audited.get() && self.listeners.get() == 0
    }

    /// The first invariant that was broken.
    pub fn violation(&self) -> Option<Violation> {
        self.violation.borrow().clone()
    }

    /// Returns when the tables exist.
    pub(super) async fn ready(&self) {
        while !self.is_ready.get() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Ends the run.
    pub(super) fn report(&self, invariant: &'static str, what: String) {
        let mut first = self.violation.borrow_mut();
        first.get_or_insert_with(|| Violation::new(invariant, what, []));
    }

    /// Reports an error that neither faults nor other clients explain. `mistakes`: those that the
    /// client causes now and then.
    pub(super) fn judge(&self, who: &str, error: &SqlError, mistakes: &[&str]) {
        let expected = [
            state::SERIALIZATION_FAILURE,
            state::TRANSACTION_RESOLUTION_UNKNOWN,
            state::CONNECTION_FAILURE,
            state::CANNOT_CONNECT_NOW,
            state::INSUFFICIENT_RESOURCES,
            state::DISK_FULL,
            state::QUERY_CANCELED,
        ];
        // Clocks may be wrong by more than they say.
        let is_clock = error.message.contains("after this node's time")
            || (error.code == state::UNDEFINED_TABLE && self.may_miss_commits.get());
        // A node that is paused or cut off cannot renew the short leases of its layers.
        let is_expired = (self.may_lose_snapshots.get() && error.code == state::SNAPSHOT_TOO_OLD)
            || (self.large.get().is_some() && error.message.contains("as abandoned"));
        if !expected.contains(&error.code) && !mistakes.contains(&error.code) && !is_clock && !is_expired {
            let what = format!("{who} got {}: {}", error.code, error.message);
            self.report("SQL: only expected errors", what);
        }
    }
}

/// How many transactions committed, as far as their clients know, by what they changed.
#[derive(Debug, Default)]
pub(super) struct Tallies(RefCell<BTreeMap<i64, Tally>>);

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    acknowledged: i64,
    /// The sums of the negative and of the positive amounts in doubt.
    unknown: (i64, i64),
}

impl Tallies {
    /// Counts a transaction with this result.
    pub(super) fn add(&self, what: i64, result: &SqlResult<()>) {
        self.add_amount(what, 1, result);
    }

    /// The same for one that adds this amount.
    pub(super) fn add_amount(&self, what: i64, amount: i64, result: &SqlResult<()>) {
        let mut tallies = self.0.borrow_mut();
        let tally = tallies.entry(what).or_default();
        match result {
            Ok(()) => tally.acknowledged += amount,
            Err(error) if error.code == state::TRANSACTION_RESOLUTION_UNKNOWN => {
                tally.unknown.0 += amount.min(0);
                tally.unknown.1 += amount.max(0);
            }
            Err(_) => {}
        }
    }

    /// How many are known to have committed so far.
    pub(super) fn acknowledged(&self, what: i64) -> i64 {
        self.0.borrow().get(&what).map_or(0, |tally| tally.acknowledged)
    }

    /// Compares the counts with those in the cluster, and describes the first that cannot be.
    pub(super) fn refute(&self, found: &BTreeMap<i64, i64>) -> Option<String> {
        let tallies = self.0.borrow();
        let wrong = tallies.iter().find_map(|(what, tally)| {
            let found = found.get(what).copied().unwrap_or_default();
            let is_right = (tally.unknown.0..=tally.unknown.1).contains(&(found - tally.acknowledged));
            (!is_right).then(|| format!("{what} has {found}, and clients know of {tally:?}"))
        });
        let unknown = found
            .iter()
            .find(|(what, count)| **count != 0 && !tallies.contains_key(what));
        wrong.or_else(|| unknown.map(|(what, count)| format!("{what} has {count}, and no client did that")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_must_lie_between_what_is_known_and_what_is_possible() {
        let tallies = Tallies::default();
        let unknown = || SqlError::new(state::TRANSACTION_RESOLUTION_UNKNOWN, "");
        let conflict = || SqlError::new(state::SERIALIZATION_FAILURE, "");
        for result in [Ok(()), Ok(()), Err(unknown()), Err(conflict())] {
            tallies.add(7, &result);
        }
        for (count, is_right) in [(1, false), (2, true), (3, true), (4, false)] {
            let found = BTreeMap::from([(7, count)]);
            assert_eq!(tallies.refute(&found).is_none(), is_right, "{count}");
        }
        assert!(tallies.refute(&BTreeMap::new()).is_some());
        assert!(tallies.refute(&BTreeMap::from([(7, 2), (8, 1)])).is_some());
        tallies.add_amount(7, -2, &Err(unknown()));
        assert!(tallies.refute(&BTreeMap::from([(7, 0)])).is_none());
        assert!(tallies.refute(&BTreeMap::from([(7, -1)])).is_some());
    }
}

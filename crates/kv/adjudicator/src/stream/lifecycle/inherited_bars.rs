//! The transactions that the streams before this one have barred: they move from the range map to
//! this stream's own log.
//!
//! ```text
//! map: StreamOrigin.barred ──> the owner knows them at once ──> `Barred` records here ──committed──> the map drops them
//! ```
//! Until the map has dropped them every new owner reads them from there, so it does not matter how
//! far the previous owner came.

use std::collections::BTreeSet;

use meridian_types::{Lsn, TxnId};

/// Records that are appended in one step, so that other requests have their turn in between.
const BATCH: usize = 1_024;

/// The transactions that only the map says to be barred.
pub(in crate::stream) struct InheritedBars {
    left: Vec<TxnId>,
    /// The last of their records in this log.
    last: Lsn,
}

impl InheritedBars {
    /// `barred` is in the map, `held` in the log. `None` when the map has none.
    pub(in crate::stream) fn new(
        barred: &BTreeSet<TxnId>,
        held: &[(TxnId, Lsn)],
        opened: Lsn,
    ) -> Option<Self> {
        let held: BTreeSet<TxnId> = held.iter().map(|(txn, _)| *txn).collect();
        (!barred.is_empty()).then(|| Self {
            left: barred.difference(&held).copied().collect(),
            last: opened,
        })
    }

    /// The transactions to append records for now.
    pub(in crate::stream) fn take_batch(&mut self) -> Vec<TxnId> {
        let rest = self.left.len().saturating_sub(BATCH);
        self.left.split_off(rest)
    }

    /// One of the records was appended at `lsn`.
    pub(in crate::stream) fn on_appended(&mut self, lsn: Lsn) {
        self.last = lsn;
    }

    /// Whether the log holds them all.
    pub(in crate::stream) fn are_settled(&self, committed: Lsn) -> bool {
        self.left.is_empty() && self.last <= committed
    }
}

//! Tells whether a read set checks rows from a snapshot before the one in which they were read.
//! Such a row may be absent in the earlier snapshot, so only its tombstone shows a deletion (R29b).

use meridian_sql_ir::catalog::keys;

use super::Checked;
use crate::workspace::is_entry;

/// The earliest and the latest snapshot of all such checks.
#[derive(Default)]
pub(crate) struct Backdated(Option<(u64, u64)>);

impl Backdated {
    /// Keys that were read in one of these snapshots are checked from the other.
    pub(crate) fn note(&mut self, (start, end): &Checked, one: u64, other: u64) {
        let index = |key: &[u8]| (keys::storage(key), keys::index_of(key));
        if one != other && (is_entry(start) || end.as_ref().is_some_and(|end| index(end) != index(start))) {
            self.add(one.min(other), one.max(other));
        }
    }

    /// Some rows that were read up to the snapshot `read` are checked from `since`.
    pub(crate) fn add(&mut self, since: u64, read: u64) {
        let (earliest, latest) = self.0.unwrap_or((since, read));
        self.0 = Some((earliest.min(since), latest.max(read)));
    }

    /// The earliest snapshot of the checks that need tombstones. `last`: the last snapshot of the
    /// transaction, for which all later numbers stand.
    pub(crate) fn since(&self, last: u64) -> Option<u64> {
        let (earliest, latest) = self.0?;
        (earliest < latest.min(last)).then_some(earliest)
    }
}

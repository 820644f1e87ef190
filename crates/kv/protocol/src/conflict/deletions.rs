//! The recent deletions of key ranges, for conflicts with writes and reads of any key in them.

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Key, KeyRange, Timestamp, TxnId};

use super::holds::Holds;
use super::{Conflict, RecentWrite};
use crate::KeySegments;

/// The limit on segments of deleted keys. A key bounds each, so they take 16 MiB at most, and
/// nearly always less than 1 MiB.
const MAX_SEGMENTS: usize = 4_096;

/// The newest deletion of each key that was deleted with a range.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Deletions {
    committed: KeySegments<(Timestamp, TxnId)>,
    /// No committed deletion is above this.
    newest: Timestamp,
    /// What open attempts may delete.
    promised: Holds,
}

impl Deletions {
    /// No committed deletion is above this.
    pub(super) fn newest(&self) -> Timestamp {
        self.newest
    }

    /// No committed deletion of a key in the range is above this.
    pub(super) fn newest_in(&self, range: &KeyRange) -> Timestamp {
        let deleted = self.committed.in_range(range);
        deleted.map(|(_, (at, _))| at).max().unwrap_or_default()
    }

    /// The open attempts that may delete a key of the range.
    pub(super) fn promised_in(&self, range: &KeyRange) -> impl Iterator<Item = Attempt> {
        self.promised.overlapping(range)
    }

    /// Whether any range was deleted or promised above this.
    pub(super) fn reach_beyond(&self, since: Timestamp) -> bool {
        self.newest > since || self.promised.reach_beyond(since)
    }

    /// Notes a committed deletion. If this evicts older ones, returns a timestamp that none of them
    /// is above.
    pub(super) fn commit(&mut self, ranges: &[KeyRange], txn: TxnId, at: Timestamp) -> Option<Timestamp> {
        for range in ranges {
            self.committed.raise(range, (at, txn));
            self.newest = self.newest.max(at);
        }
        let mut forgotten = None;
        while self.committed.len() > MAX_SEGMENTS
            && let Some(lowest) = self.committed.lowest()
        {
            self.committed.forget_up_to(lowest);
            forgotten = Some(lowest.0);
        }
        forgotten
    }

    pub(super) fn promise(&mut self, ranges: &[KeyRange], attempt: Attempt, promise: Timestamp) {
        self.promised.hold(ranges, attempt, promise);
    }

    pub(super) fn release(&mut self, ranges: &[KeyRange], attempt: &Attempt) {
        self.promised.release(attempt, ranges);
    }

    /// Returns a deletion newer than `start` that conflicts with these keys and ranges, if there is
    /// one. Committed deletions do not conflict with a blind transaction.
    pub(super) fn check(
        &self,
        txn: TxnId,
        start: Timestamp,
        is_blind: bool,
        written: &[Key],
        ranges: [&[KeyRange]; 2],
    ) -> Option<Conflict> {
        if !self.reach_beyond(start) || is_broken(Rule::DeletedRange) {
            return None;
        }
        let conflict = |key: &Key, (at, by): (Timestamp, TxnId)| {
            let conflict =
                (at > start).then(|| Conflict::new(txn, key, RecentWrite::Committed { at, txn: by }));
            conflict.filter(|conflict| !(is_blind && conflict.is_final()))
        };
        let of_key = |key: &Key| conflict(key, self.committed.get(key.as_ref())?);
        let of_range = |range: &KeyRange| {
            let mut deleted = self.committed.in_range(range);
            deleted.find_map(|(key, deletion)| conflict(key, deletion))
        };
        let all_ranges = || ranges.into_iter().flatten();
        let committed = written.iter().find_map(of_key);
        committed
            .or_else(|| all_ranges().find_map(of_range))
            .or_else(|| self.promised.check(txn, start, written))
            .or_else(|| self.promised.check_overlap(txn, start, all_ranges()))
    }
}

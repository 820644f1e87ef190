//! The owner's side: the entries that a closed timestamp depends on.

use std::collections::{BTreeMap, VecDeque};

use meridian_types::{Lsn, StreamId, Timestamp};

/// The newest commits of a stream, to find the last one with `commit <= x`.
///
/// Invariant: commits and lsns strictly increase from front to back (I3), and all lie above
/// `before`.
#[derive(Clone, Debug, Hash)]
pub struct OwnCommits {
    newest: VecDeque<(Timestamp, Lsn)>,
    /// The last commit before `newest`, or the end of the log that a new owner recovered.
    before: (Timestamp, Lsn),
    limit: usize,
}

impl OwnCommits {
    /// For an owner that recovered a log up to `last`, without a commit above `floor`. Remembers up
    /// to `limit` commits (at least one).
    pub fn new(floor: Timestamp, last: Lsn, limit: usize) -> Self {
        Self {
            newest: VecDeque::new(),
            before: (floor, last),
            limit: limit.max(1),
        }
    }

    /// Adds a commit whose record was appended.
    pub fn push(&mut self, commit: Timestamp, lsn: Lsn) {
        debug_assert!(self.newest.back().is_none_or(|(c, l)| *c < commit && *l < lsn));
        if self.newest.len() == self.limit
            && let Some(oldest) = self.newest.pop_front()
        {
            self.before = oldest;
        }
        self.newest.push_back((commit, lsn));
    }

    /// The last lsn with `commit <= x`. For an `x` older than the remembered commits, it returns a
    /// later lsn: waiting for more than needed is safe.
    pub fn last_at_or_below(&self, x: Timestamp) -> Lsn {
        let after = self.newest.partition_point(|(commit, _)| *commit <= x);
        match after.checked_sub(1).and_then(|index| self.newest.get(index)) {
            Some((_, lsn)) => *lsn,
            None => self.before.1,
        }
    }

    /// A timestamp that separates the commits up to `lsn` from the later ones: exactly those above
    /// `lsn` have a higher one. `None` if the memory does not reach back that far.
    pub fn commit_by(&self, lsn: Lsn) -> Option<Timestamp> {
        let after = self.newest.partition_point(|(_, own)| *own <= lsn);
        match after.checked_sub(1).and_then(|index| self.newest.get(index)) {
            Some((commit, _)) => Some(*commit),
            None => (self.before.1 <= lsn).then_some(self.before.0),
        }
    }
}

/// The entries of other streams that may write this range: records of homes, and those named in
/// answers to `RaiseFloor` (R19).
#[derive(Clone, Debug, Default, Hash)]
pub struct Dependencies {
    highest: BTreeMap<StreamId, Lsn>,
}

impl Dependencies {
    /// Makes closed timestamps wait for this entry of another stream, and so for all entries before
    /// it.
    pub fn note(&mut self, stream: StreamId, lsn: Lsn) {
        let highest = self.highest.entry(stream).or_default();
        *highest = (*highest).max(lsn);
    }

    /// All dependencies, ordered by stream.
    pub fn iter(&self) -> impl Iterator<Item = (StreamId, Lsn)> {
        self.highest.iter().map(|(stream, lsn)| (*stream, *lsn))
    }

    /// The `after` of a closed timestamp for a range in stream `own`: its own last lsn and those of
    /// the others, ordered by stream.
    pub fn after(&self, own: StreamId, last: Lsn) -> Vec<(StreamId, Lsn)> {
        let mut all = self.highest.clone();
        let own = all.entry(own).or_default();
        *own = (*own).max(last);
        all.into_iter().filter(|(_, lsn)| *lsn > Lsn(0)).collect()
    }
}

//! R11: protects ranges that an open attempt has read, or may delete, from transactions whose start
//! is below its promise.

use std::collections::BTreeMap;

use meridian_types::{Attempt, Key, KeyRange, Timestamp, TxnId};

use super::{Conflict, RecentWrite, is_one_key};

/// The protected ranges of open attempts, called reads here. They are kept until the attempt ends.
/// The caller limits how many there are.
///
/// Invariant: `points` and `ranges` hold reads of the attempts in `promises`, and of no others.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Holds {
    promises: BTreeMap<Attempt, Timestamp>,
    /// Single keys, by far the most common reads.
    points: BTreeMap<Key, Vec<Attempt>>,
    /// All other ranges.
    ranges: BTreeMap<Attempt, Vec<KeyRange>>,
    /// No promise in `promises` is above this.
    newest: Timestamp,
}

impl Holds {
    pub(super) fn hold(&mut self, reads: &[KeyRange], attempt: Attempt, promise: Timestamp) {
        if reads.is_empty() {
            return;
        }
        self.promises.insert(attempt, promise);
        self.newest = self.newest.max(promise);
        for read in reads {
            if is_one_key(read) {
                self.points.entry(read.start.clone()).or_default().push(attempt);
            } else {
                self.ranges.entry(attempt).or_default().push(read.clone());
            }
        }
    }

    /// Ends the protection; `reads` as in [`Self::hold`].
    pub(super) fn release(&mut self, attempt: &Attempt, reads: &[KeyRange]) {
        if self.promises.remove(attempt).is_none() {
            return;
        }
        self.ranges.remove(attempt);
        for read in reads.iter().filter(|read| is_one_key(read)) {
            if let Some(attempts) = self.points.get_mut(&read.start) {
                attempts.retain(|other| other != attempt);
                if attempts.is_empty() {
                    self.points.remove(&read.start);
                }
            }
        }
        if self.promises.is_empty() {
            self.newest = Timestamp::ZERO;
        }
    }

    /// Whether any promise is above this start.
    pub(super) fn reach_beyond(&self, start: Timestamp) -> bool {
        self.newest > start
    }

    /// Returns a protected read that conflicts with these writes, if there is one.
    pub(super) fn check(&self, txn: TxnId, start: Timestamp, written: &[Key]) -> Option<Conflict> {
        if !self.reach_beyond(start) {
            return None;
        }
        let of_points = written.iter().find_map(|key| {
            let attempts = self.points.get(key)?.iter();
            attempts
                .filter_map(|attempt| self.conflict(txn, start, key, attempt))
                .max_by_key(Conflict::rank)
        });
        of_points.or_else(|| self.check_ranges(txn, start, written))
    }

    /// Returns a protected read that shares a key with these ranges, if there is one.
    pub(super) fn check_overlap<'a>(
        &self,
        txn: TxnId,
        start: Timestamp,
        ranges: impl IntoIterator<Item = &'a KeyRange>,
    ) -> Option<Conflict> {
        if !self.reach_beyond(start) {
            return None;
        }
        ranges.into_iter().find_map(|range| {
            let mut points = self.points.range::<[u8], _>(range.bounds());
            let of_points = points.find_map(|(key, attempts)| {
                let mut attempts = attempts.iter();
                attempts.find_map(|attempt| self.conflict(txn, start, key, attempt))
            });
            of_points.or_else(|| {
                self.ranges.iter().find_map(|(attempt, held)| {
                    let shared = held.iter().find_map(|held| held.intersection(range))?;
                    self.conflict(txn, start, &shared.start, attempt)
                })
            })
        })
    }

    /// The attempts that protect a key of the range.
    pub(super) fn overlapping(&self, range: &KeyRange) -> impl Iterator<Item = Attempt> {
        let of_points = self
            .points
            .range::<[u8], _>(range.bounds())
            .flat_map(|(_, attempts)| attempts);
        let overlaps = |held: &KeyRange| held.intersection(range).is_some();
        let of_ranges = self
            .ranges
            .iter()
            .filter(move |(_, held)| held.iter().any(overlaps));
        of_points.chain(of_ranges.map(|(attempt, _)| attempt)).copied()
    }

    fn check_ranges(&self, txn: TxnId, start: Timestamp, written: &[Key]) -> Option<Conflict> {
        if self.ranges.is_empty() {
            return None;
        }
        let mut sorted: Vec<&Key> = written.iter().collect();
        sorted.sort_unstable();
        self.ranges.iter().find_map(|(attempt, ranges)| {
            let key = ranges.iter().find_map(|range| {
                let first = sorted.partition_point(|key| **key < range.start);
                sorted.get(first).filter(|key| range.contains(key.as_ref()))
            })?;
            self.conflict(txn, start, key, attempt)
        })
    }

    fn conflict(&self, txn: TxnId, start: Timestamp, key: &Key, attempt: &Attempt) -> Option<Conflict> {
        let (attempt, promise) = (*attempt, *self.promises.get(attempt)?);
        (promise > start).then(|| Conflict::new(txn, key, RecentWrite::Promised { attempt, promise }))
    }
}

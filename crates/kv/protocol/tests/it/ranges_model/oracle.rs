//! Checks the invariants over the final, committed logs.

use std::collections::{BTreeMap, BTreeSet};

use meridian_protocol::closing::Closure;
use meridian_types::{Attempt, Epoch, Key, KeyRange, Lsn, Timestamp, TxnId};

/// A transaction, as its client intends it.
#[derive(Clone, Debug, PartialEq)]
pub struct Meaning {
    pub id: TxnId,
    pub start: Timestamp,
    /// It has read nothing, so it counts as begun just before it commits.
    pub is_blind: bool,
    /// By range.
    pub written: BTreeMap<usize, Vec<Key>>,
    pub reads: BTreeMap<usize, Vec<KeyRange>>,
    /// The ranges of keys that it deletes.
    pub deleted: BTreeMap<usize, Vec<KeyRange>>,
    pub home: usize,
}

impl Meaning {
    /// The ranges that it touches besides its home.
    pub fn others(&self) -> BTreeSet<usize> {
        let all = self.written.keys().chain(self.reads.keys());
        let all = all.chain(self.deleted.keys()).copied();
        all.filter(|range| *range != self.home).collect()
    }

    /// Everything that it writes, as ranges.
    fn writes(&self) -> Vec<KeyRange> {
        let keys = self.written.values().flatten().cloned();
        let deleted = self.deleted.values().flatten().cloned();
        keys.map(KeyRange::point).chain(deleted).collect()
    }

    fn writes_in(&self, range: usize) -> bool {
        self.written.contains_key(&range) || self.deleted.contains_key(&range)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    Opened { end: Timestamp },
    Lease { end: Timestamp },
    Commit { txn: Meaning, commit: Timestamp },
    Barred { txn: TxnId },
    Released { floor: Timestamp },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub epoch: Epoch,
    pub record: Record,
}

/// A yes vote.
#[derive(Clone, Copy, Debug)]
pub struct Yes {
    pub lower: Timestamp,
    pub promise: Timestamp,
    pub lease_end: Timestamp,
}

/// A closed timestamp: the range, how far, and after what.
type Closed = (usize, Timestamp, Vec<(u64, Lsn)>);

/// Every vote, closed timestamp and answer of the run, and what quorums hold.
#[derive(Default)]
pub struct Oracle {
    /// Per stream.
    pub committed: Vec<Vec<Entry>>,
    pub closed_timestamps: BTreeSet<Closed>,
    pub votes: BTreeMap<(Attempt, usize), Vec<Yes>>,
    pub told_committed: BTreeSet<TxnId>,
    pub told_aborted: BTreeSet<TxnId>,
}

impl Oracle {
    pub fn commit(&mut self, stream: usize, entry: Entry) {
        self.committed[stream].push(entry);
    }

    /// Whether the entry there has this epoch; `None` if nothing is committed there yet.
    pub fn is_committed(&self, stream: usize, epoch: Epoch, lsn: Lsn) -> Option<bool> {
        let entry = self.committed[stream].get(lsn.0 as usize - 1)?;
        Some(entry.epoch == epoch)
    }

    pub fn note_closed_ts(&mut self, range: usize, closed_ts: &Closure) {
        let after = closed_ts.after.iter().map(|(stream, lsn)| (stream.0, *lsn));
        self.closed_timestamps
            .insert((range, closed_ts.x, after.collect()));
    }

    /// I5, when a home decides.
    pub fn check_votes(&self, attempt: &Attempt, participants: &BTreeSet<usize>, commit: Timestamp) {
        for range in participants {
            let votes = self.votes.get(&(*attempt, *range));
            let votes = votes.unwrap_or_else(|| panic!("I5: {attempt:?} commits without a vote of {range}"));
            let covers =
                |yes: &Yes| yes.lower <= commit && commit <= yes.promise && yes.promise <= yes.lease_end;
            assert!(
                votes.iter().any(covers),
                "I5: {attempt:?} commits at {commit}, {range} voted {votes:?}"
            );
        }
    }

    /// All invariants over everything that is committed now.
    pub fn check(&self) {
        let commits = self.commits();
        self.check_times(&commits);
        self.check_told(&commits);
        self.check_snapshots(&commits);
        self.check_closed_timestamps();
    }

    fn commits(&self) -> Vec<(&Meaning, Timestamp)> {
        let entries = self.committed.iter().flatten();
        let commits = entries.filter_map(|entry| match &entry.record {
            Record::Commit { txn, commit } => Some((txn, *commit)),
            _ => None,
        });
        commits.collect()
    }

    /// I3, and R2's `start + 1`.
    fn check_times(&self, commits: &[(&Meaning, Timestamp)]) {
        for log in &self.committed {
            let mut last = Timestamp::ZERO;
            for entry in log {
                if let Record::Commit { commit, txn } = &entry.record {
                    assert!(*commit > last, "I3: {commit} after {last}: {txn:?}");
                    last = *commit;
                }
            }
        }
        for (txn, commit) in commits {
            assert!(*commit > txn.start, "R2: {txn:?} at {commit}");
        }
    }

    /// I9.
    fn check_told(&self, commits: &[(&Meaning, Timestamp)]) {
        let mut applied = BTreeSet::new();
        for (txn, _) in commits {
            assert!(applied.insert(txn.id), "I9: {txn:?} is applied twice");
            assert!(
                !self.told_aborted.contains(&txn.id),
                "I9: {txn:?} was told aborted, and committed"
            );
        }
        for told in &self.told_committed {
            assert!(
                applied.contains(told),
                "I9: {told} was told committed, and is not"
            );
        }
    }

    /// I2 and I2s.
    fn check_snapshots(&self, commits: &[(&Meaning, Timestamp)]) {
        for (txn, commit) in commits.iter().filter(|(txn, _)| !txn.is_blind) {
            for (other, at) in commits {
                if txn.id == other.id || *at <= txn.start || at > commit {
                    continue;
                }
                let writes = other.writes();
                let writes_in = |range: &KeyRange| writes.iter().any(|write| write.overlaps(range));
                let wrote_same = txn.writes().iter().any(writes_in);
                assert!(!wrote_same, "I2: {txn:?} at {commit} overlaps {other:?} at {at}");
                let missed = at < commit && txn.reads.values().flatten().any(writes_in);
                assert!(!missed, "I2s: {txn:?} at {commit} missed {other:?} at {at}");
            }
        }
    }

    /// R13, and with it I4 and I6: everything that commits at or below a closed timestamp lies at
    /// or before the positions that it names.
    fn check_closed_timestamps(&self) {
        for (range, x, after) in &self.closed_timestamps {
            for (stream, log) in self.committed.iter().enumerate() {
                let named = after.iter().find(|(named, _)| *named == stream as u64 + 1);
                let named = named.map_or(0, |(_, lsn)| lsn.0 as usize);
                for (index, entry) in log.iter().enumerate().skip(named) {
                    let Record::Commit { txn, commit } = &entry.record else {
                        continue;
                    };
                    assert!(
                        *commit > *x || !txn.writes_in(*range),
                        "R13: {range} closed {x} after {after:?}, but {txn:?} commits at {commit}, {stream}:{}",
                        index + 1
                    );
                }
            }
        }
    }
}

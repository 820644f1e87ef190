//! Merges the entries of all streams by commit timestamp (R21). No I/O.
//!
//! ```text
//! s1   10  14        31 | end of the cut       complete through the cut, 40
//! s2     12    20  ...                         complete through 20, since commits rise (I3)
//! out  10 12 14 20                             31 waits for more of s2
//! ```
//! A stream is fetched only when none of its transactions wait, which bounds the memory.

use std::collections::{BTreeMap, VecDeque};

use meridian_rpc::internal::Entry;
use meridian_rpc::internal::entry::Kind;
use meridian_types::{Lsn, StreamId, Timestamp, TxnId};

use crate::cut::Cut;
use crate::{Batch, Transaction};

pub(crate) struct Merge {
    /// All transactions up to here were released.
    through: Timestamp,
    streams: BTreeMap<StreamId, Fetched>,
}

#[derive(Default)]
struct Fetched {
    last: Lsn,
    /// Invariant: their commits rise, and lie above `through`.
    waiting: VecDeque<Transaction>,
}

impl Merge {
    pub fn after(through: Timestamp) -> Self {
        let streams = BTreeMap::new();
        Self { through, streams }
    }

    pub fn through(&self) -> Timestamp {
        self.through
    }

    /// The last entry of the stream that was added or skipped.
    pub fn last(&self, stream: StreamId) -> Lsn {
        self.streams.get(&stream).map_or(Lsn(0), |fetched| fetched.last)
    }

    /// The commit timestamp of the next transaction to be released.
    pub fn first_waiting(&self) -> Option<Timestamp> {
        let firsts = self
            .streams
            .values()
            .filter_map(|fetched| fetched.waiting.front());
        firsts.map(|txn| txn.commit).min()
    }

    /// The transactions of a stream that are not released, in commit order.
    pub fn waiting(&self, stream: StreamId) -> impl DoubleEndedIterator<Item = &Transaction> {
        self.streams
            .get(&stream)
            .into_iter()
            .flat_map(|fetched| &fetched.waiting)
    }

    /// The streams that are not fetched up to the cut: each with its last fetched entry, and the
    /// timestamp through which it is complete.
    fn unfinished(&self, cut: &Cut) -> impl Iterator<Item = (StreamId, Lsn, Timestamp)> {
        cut.ends.iter().filter_map(|(stream, end)| {
            let fetched = self.streams.get(stream);
            let last = fetched.map_or(Lsn(0), |fetched| fetched.last);
            let newest = fetched.and_then(|fetched| fetched.waiting.back());
            (last < *end).then_some((*stream, last, newest.map_or(self.through, |txn| txn.commit)))
        })
    }

    /// The streams that hold the merge back, each with its last fetched entry.
    pub fn wanted(&self, cut: &Cut) -> Vec<(StreamId, Lsn)> {
        let blocking = self
            .unfinished(cut)
            .filter(|(.., complete)| *complete == self.through);
        blocking.map(|(stream, last, _)| (stream, last)).collect()
    }

    /// Adds the entries that follow `after`. Those before a faulty one stay valid.
    pub fn add(
        &mut self,
        stream: StreamId,
        after: Lsn,
        entries: impl IntoIterator<Item = Entry>,
    ) -> Result<(), String> {
        let fetched = self.streams.entry(stream).or_default();
        fetched.last = fetched.last.max(after);
        for entry in entries {
            let wrong = |what| format!("entry {} of stream {stream} {what}", entry.lsn);
            if Lsn(entry.lsn) != fetched.last.next() {
                return Err(wrong("is out of order"));
            }
            let commit = Timestamp(entry.timestamp);
            match entry.kind() {
                Kind::Unspecified => return Err(wrong("is of a kind that this version does not know")),
                Kind::Commit if fetched.waiting.back().is_some_and(|last| last.commit >= commit) => {
                    return Err(wrong("does not commit after the one before it (I3)"));
                }
                Kind::Commit if commit > self.through => fetched.waiting.push_back(Transaction {
                    id: TxnId::from_slice(&entry.txn).ok_or_else(|| wrong("names no transaction"))?,
                    commit,
                    payload: entry.payload,
                }),
                _ => {}
            }
            fetched.last = Lsn(entry.lsn);
        }
        Ok(())
    }

    /// Takes the transactions before which no other one can appear any more.
    pub fn release(&mut self, cut: &Cut) -> Batch {
        let complete = self.unfinished(cut).map(|(.., complete)| complete);
        self.through = complete.fold(cut.through, Timestamp::min).max(self.through);
        let mut transactions = Vec::new();
        for Fetched { waiting, .. } in self.streams.values_mut() {
            let count = waiting.partition_point(|txn| txn.commit <= self.through);
            transactions.extend(waiting.drain(..count));
        }
        // Stable, so every reader orders equal timestamps in the same way.
        transactions.sort_by_key(|txn| txn.commit);
        Batch {
            transactions,
            through: self.through,
            has_more: self.through < cut.through,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(merge: &mut Merge, stream: u64, after: u64, commits: &[u64]) -> Result<(), String> {
        let entries = (after + 1..).zip(commits).map(|(lsn, commit)| Entry {
            lsn,
            kind: Kind::Commit.into(),
            timestamp: *commit,
            txn: TxnId::default().to_bytes(),
            ..Entry::default()
        });
        merge.add(StreamId(stream), Lsn(after), entries)
    }

    #[test]
    fn transactions_wait_for_the_slowest_stream_and_for_the_cut() {
        let cut = Cut {
            through: Timestamp(40),
            ends: [(StreamId(1), Lsn(4)), (StreamId(2), Lsn(3))].into(),
        };
        let release = |merge: &mut Merge| {
            let batch = merge.release(&cut);
            let commits: Vec<u64> = batch.transactions.iter().map(|txn| txn.commit.0).collect();
            (commits, batch.through.0, batch.has_more)
        };
        let merge = &mut Merge::after(Timestamp(5));
        add(merge, 1, 0, &[5, 10, 20, 31, 41]).unwrap();
        assert_eq!(release(merge), (vec![], 5, true));
        add(merge, 2, 0, &[12, 20]).unwrap();
        assert_eq!(merge.wanted(&cut), []);
        assert_eq!(release(merge), (vec![10, 12, 20, 20], 20, true));
        assert_eq!(merge.wanted(&cut), [(StreamId(2), Lsn(2))]);
        add(merge, 2, 2, &[25]).unwrap();
        assert_eq!(release(merge), (vec![25, 31], 40, false));
    }

    #[test]
    fn repeated_entries_and_falling_commits_are_refused() {
        let merge = &mut Merge::after(Timestamp::ZERO);
        assert!(add(merge, 1, 0, &[7, 7]).unwrap_err().contains("I3"));
        assert!(add(merge, 1, 0, &[8]).unwrap_err().contains("out of order"));
    }
}

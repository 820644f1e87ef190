//! Watermarks: how far each stream is complete while its entries arrive one by one. No I/O.
//!
//! A stream is complete through its last commit that has arrived (I3), and through a closed
//! timestamp once the stream's own entry that it names has arrived (R13). The entries that it names
//! in other streams do not matter here, because every stream has a watermark of its own.

use std::collections::BTreeMap;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Lsn, StreamId, Timestamp};

/// The most closed timestamps of a stream that wait for their entries. A further one replaces the
/// newest, so that the older ones are still reached.
const MAX_PROMISES: usize = 8;

/// The watermarks of all streams that can still hold a transaction.
#[derive(Default)]
pub(crate) struct Marks(BTreeMap<StreamId, Mark>);

struct Mark {
    /// The last entry that has arrived.
    last: Lsn,
    /// No later entry commits at or below this.
    complete: Timestamp,
    /// Invariant: each lies above `complete`, and waits for an entry after `last`.
    promises: Vec<(Lsn, Timestamp)>,
}

impl Mark {
    fn settle(&mut self) {
        let kept = self.promises.iter().filter(|(lsn, _)| *lsn <= self.last);
        self.complete = kept
            .map(|(_, closed)| *closed)
            .fold(self.complete, Timestamp::max);
        self.promises.retain(|(_, closed)| *closed > self.complete);
    }
}

impl Marks {
    /// Adds a stream that has arrived up to `last`, and is complete through `complete`.
    pub fn insert(&mut self, stream: StreamId, last: Lsn, complete: Timestamp) {
        let promises = Vec::new();
        self.0.insert(
            stream,
            Mark {
                last,
                complete,
                promises,
            },
        );
    }

    /// The next entry has arrived. `commit` is zero unless it is a transaction.
    pub fn on_entry(&mut self, stream: StreamId, lsn: Lsn, commit: Timestamp) {
        if let Some(mark) = self.0.get_mut(&stream) {
            mark.last = lsn;
            mark.complete = mark.complete.max(commit);
            mark.settle();
        }
    }

    /// No entry of the stream after `lsn` commits at or below `closed`.
    pub fn on_closed(&mut self, stream: StreamId, lsn: Lsn, closed: Timestamp) {
        if let Some(mark) = self.0.get_mut(&stream) {
            mark.promises.truncate(MAX_PROMISES - 1);
            mark.promises.push((lsn, closed));
            mark.settle();
        }
    }

    /// All transactions up to here have arrived.
    pub fn complete(&self) -> Timestamp {
        let each = self.0.values().map(|mark| mark.complete);
        if is_broken(Rule::WatchMark) {
            return each.max().unwrap_or_default();
        }
        each.min().unwrap_or_default()
    }

    /// The streams that need a closed timestamp to become complete through `wanted`.
    pub fn lacking(&self, wanted: Timestamp) -> impl Iterator<Item = StreamId> {
        let lacking = self.0.iter().filter(move |(_, mark)| {
            mark.complete < wanted && mark.promises.iter().all(|(_, closed)| *closed < wanted)
        });
        lacking.map(|(stream, _)| *stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StreamId = StreamId(1);
    const B: StreamId = StreamId(2);

    fn marks(streams: &[StreamId]) -> Marks {
        let mut marks = Marks::default();
        for stream in streams {
            marks.insert(*stream, Lsn(3), Timestamp(10));
        }
        marks
    }

    fn lacking(marks: &Marks, wanted: u64) -> Vec<StreamId> {
        marks.lacking(Timestamp(wanted)).collect()
    }

    #[test]
    fn a_single_stream_needs_no_closed_timestamp() {
        let mut marks = marks(&[A]);
        marks.on_entry(A, Lsn(4), Timestamp(20));
        assert_eq!(marks.complete(), Timestamp(20));
        assert!(lacking(&marks, 20).is_empty());
    }

    #[test]
    fn a_closed_timestamp_counts_once_its_entry_has_arrived() {
        let mut marks = marks(&[A, B]);
        marks.on_entry(A, Lsn(4), Timestamp(20));
        assert_eq!((marks.complete(), lacking(&marks, 20)), (Timestamp(10), vec![B]));
        marks.on_closed(B, Lsn(5), Timestamp(25));
        assert!(lacking(&marks, 20).is_empty(), "its owner is not asked twice");
        marks.on_entry(B, Lsn(4), Timestamp::ZERO);
        assert_eq!(marks.complete(), Timestamp(10));
        marks.on_entry(B, Lsn(5), Timestamp(15));
        assert_eq!((marks.complete(), lacking(&marks, 25)), (Timestamp(20), vec![A]));
    }

    #[test]
    fn closed_timestamps_that_run_ahead_of_the_entries_do_not_starve_a_stream() {
        let mut marks = marks(&[A]);
        for lsn in 4..100 {
            marks.on_closed(A, Lsn(lsn), Timestamp(lsn * 10));
        }
        marks.on_entry(A, Lsn(4), Timestamp::ZERO);
        assert_eq!(marks.complete(), Timestamp(40));
        // After a takeover, a later closed timestamp can name an earlier entry.
        marks.on_closed(A, Lsn(4), Timestamp(2_000));
        assert_eq!(marks.complete(), Timestamp(2_000));
    }
}

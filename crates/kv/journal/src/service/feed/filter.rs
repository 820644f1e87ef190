//! Reduces a feed to what one replica of a shard needs (R37). No I/O.
//!
//! ```text
//! log    1 2 3 4 5 6 7 8      3 and 4 write keys of the replica
//! feed   └─┘ 3 4 └─────┘      two runs of skipped entries, and two entries cut to its keys
//! ```
//! A run costs a message and a write to the store, so it stays open until something needs it: an
//! entry or a closed timestamp after it, or reads that wait for its stream. Otherwise it is sent
//! after a while, for the replica's checkpoint and for closed timestamps from other journal groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use meridian_protocol::closing::Closure;
use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::feed_event::Event;
use meridian_rpc::internal::{Entry, FeedEvent, FeedFilter, SkippedEntries};
use meridian_rpc::write_set;
use meridian_types::{KeyRange, Position, RangeId, StreamId};
use tokio::time::Instant;

use super::entry_event;
use crate::service::push::Wait;

/// The time after which an open run is due.
const RUN_DELAY: Duration = Duration::from_millis(100);
/// How long a feed without urgent streams gathers entries. So a replica that is not read costs at
/// most twenty batches a second, however many the node commits. A first read does not wait for it,
/// because it reopens the feed.
const GATHER: Duration = Duration::from_millis(50);

pub(super) struct Filter {
    keys: KeyRange,
    ranges: BTreeSet<RangeId>,
    urgent: BTreeSet<StreamId>,
    /// The skipped entries that were not sent yet.
    runs: BTreeMap<StreamId, SkippedEntries>,
    /// When all runs are sent.
    due: Option<Instant>,
    /// The subscriber is new, or the last batch was full.
    is_catching_up: bool,
}

impl Filter {
    pub fn new(wanted: &FeedFilter) -> Self {
        Self {
            keys: range_from_bytes(wanted.start.clone(), wanted.end.clone()),
            ranges: wanted.ranges.iter().copied().map(RangeId).collect(),
            urgent: wanted.urgent_streams.iter().copied().map(StreamId).collect(),
            runs: BTreeMap::new(),
            due: None,
            is_catching_up: true,
        }
    }

    /// Whether the subscriber wants the closed timestamps of the range.
    pub fn has_range(&self, range: RangeId) -> bool {
        self.ranges.contains(&range)
    }

    /// Adds the events for the next entries of a stream.
    pub fn take(&mut self, stream: StreamId, entries: Vec<Entry>, events: &mut Vec<FeedEvent>) {
        let mut run = self.runs.remove(&stream);
        for entry in entries {
            let is_commit = entry.kind() == Kind::Commit;
            let kept = is_commit.then(|| write_set::within(&entry.payload, &self.keys));
            if let Some(payload) = kept.flatten() {
                events.extend(run.take().map(skipped_event));
                // Storage needs no transaction ids.
                let txn = Bytes::new();
                events.push(entry_event(
                    stream,
                    Entry {
                        txn,
                        payload,
                        ..entry
                    },
                ));
                continue;
            }
            let run = run.get_or_insert(SkippedEntries {
                stream: stream.0,
                after_lsn: entry.lsn.saturating_sub(1),
                ..SkippedEntries::default()
            });
            run.last = Some(Position::new(entry.epoch, entry.lsn).into());
            if is_commit {
                run.last_commit = entry.timestamp;
            }
        }
        match self.urgent.contains(&stream) {
            true => events.extend(run.map(skipped_event)),
            false => self.runs.extend(run.map(|run| (stream, run))),
        }
    }

    /// R14: adds the runs with entries that the closed timestamp depends on.
    pub fn before_closed_ts(&mut self, closed_ts: &Closure, events: &mut Vec<FeedEvent>) {
        for (stream, lsn) in &closed_ts.after {
            if self.runs.get(stream).is_some_and(|run| run.after_lsn < lsn.0) {
                events.extend(self.runs.remove(stream).map(skipped_event));
            }
        }
    }

    /// Adds all runs if they are due. `has_more`: the batch is full. It then never stays empty,
    /// which would make the feed wait.
    pub fn end_batch(&mut self, has_more: bool, now: Instant, events: &mut Vec<FeedEvent>) {
        let was_catching_up = std::mem::replace(&mut self.is_catching_up, has_more);
        if has_more || was_catching_up || self.due.is_some_and(|due| due <= now) {
            events.extend(std::mem::take(&mut self.runs).into_values().map(skipped_event));
        }
        self.due = (!self.runs.is_empty()).then(|| self.due.unwrap_or(now + RUN_DELAY));
    }

    /// How to wait after an empty batch.
    pub fn wait(&self) -> Wait {
        Wait {
            until: self.due,
            gather: if self.urgent.is_empty() {
                GATHER
            } else {
                Duration::ZERO
            },
        }
    }
}

fn skipped_event(run: SkippedEntries) -> FeedEvent {
    FeedEvent {
        event: Some(Event::Skipped(run)),
    }
}

#[cfg(test)]
mod tests {
    use meridian_rpc::internal::{WriteRecord, WriteSet};
    use meridian_types::{Epoch, Lsn, Timestamp};

    use super::*;

    const STREAM: StreamId = StreamId(1);

    /// A filter for the key `k` whose subscriber has caught up.
    fn filter(urgent_streams: Vec<u64>, now: Instant) -> Filter {
        let mut filter = Filter::new(&FeedFilter {
            start: "k".into(),
            end: "l".into(),
            ranges: vec![1],
            urgent_streams,
        });
        filter.end_batch(false, now, &mut Vec::new());
        filter
    }

    /// One commit for each letter, and a lease for each dash.
    fn entries(first: u64, keys: &str) -> Vec<Entry> {
        let entry = |(lsn, key): (u64, char)| Entry {
            epoch: 1,
            lsn,
            kind: if key == '-' { Kind::Lease } else { Kind::Commit }.into(),
            timestamp: lsn * 10,
            payload: write_set::encode(&WriteSet {
                writes: vec![WriteRecord {
                    key: key.to_string().into(),
                    value: None,
                }],
                deleted: Vec::new(),
            }),
            ..Entry::default()
        };
        (first..).zip(keys.chars()).map(entry).collect()
    }

    fn sent(step: impl FnOnce(&mut Vec<FeedEvent>)) -> String {
        let mut events = Vec::new();
        step(&mut events);
        let show = |event: FeedEvent| match event.event.unwrap() {
            Event::Entry(fed) => fed.entry.unwrap().lsn.to_string(),
            Event::Skipped(run) => format!(
                "{}..{}@{}",
                run.after_lsn + 1,
                run.last.unwrap().lsn,
                run.last_commit
            ),
            other => panic!("{other:?}"),
        };
        events.into_iter().map(show).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_run_stays_open_until_an_entry_or_a_closed_timestamp_follows_or_it_is_due() {
        let now = Instant::now();
        let mut filter = filter(Vec::new(), now);
        assert_eq!(
            sent(|events| filter.take(STREAM, entries(1, "a-kkb"), events)),
            "1..2@10 3 4"
        );
        assert_eq!(sent(|events| filter.take(STREAM, entries(6, "c"), events)), "");
        let closed_ts = |lsn| Closure {
            range: RangeId(1),
            epoch: Epoch(1),
            x: Timestamp(1),
            after: vec![(STREAM, Lsn(lsn))],
        };
        assert_eq!(sent(|events| filter.before_closed_ts(&closed_ts(4), events)), "");
        assert_eq!(
            sent(|events| filter.before_closed_ts(&closed_ts(5), events)),
            "5..6@60"
        );
        assert_eq!(sent(|events| filter.take(STREAM, entries(7, "-"), events)), "");
        assert_eq!(sent(|events| filter.end_batch(false, now, events)), "");
        assert_eq!(filter.wait().until, Some(now + RUN_DELAY));
        assert_eq!(
            sent(|events| filter.end_batch(false, now + RUN_DELAY, events)),
            "7..7@0"
        );
        assert_eq!(filter.wait().until, None);
    }

    #[test]
    fn urgent_streams_and_backlogs_do_not_wait() {
        let now = Instant::now();
        let mut urgent = filter(vec![STREAM.0], now);
        assert_eq!(
            sent(|events| urgent.take(STREAM, entries(1, "ab"), events)),
            "1..2@20"
        );
        assert_eq!(urgent.wait(), Wait::default());
        let mut behind = filter(Vec::new(), now);
        for (lsn, has_more) in [(1, true), (2, false)] {
            behind.take(STREAM, entries(lsn, "-"), &mut Vec::new());
            let run = sent(|events| behind.end_batch(has_more, now, events));
            assert_eq!(run, format!("{lsn}..{lsn}@0"));
        }
    }
}

//! Reads that wait until their range is closed (R5) or for the clock (the uncertainty wait, R4).

use std::collections::{BTreeMap, BTreeSet};

use meridian_protocol::visibility::Consulted;
use meridian_rpc::internal::StorageReadReply;
use meridian_types::{RangeId, Timestamp};
use tokio::time::Instant;

use super::open::Reading;

/// The waiting reads of one connection, ordered by when they can continue.
///
/// Invariant: `on_range`, `on_time` and `deadlines` together list exactly the entries of `reads`.
#[derive(Default)]
pub(super) struct WaitingReads {
    next: u64,
    /// Boxed, because each removal moves the neighbours in a node of the tree.
    reads: BTreeMap<u64, Box<Entry>>,
    on_range: BTreeSet<(RangeId, Timestamp, u64)>,
    on_time: BTreeSet<(Timestamp, u64)>,
    deadlines: BTreeSet<(Instant, u64)>,
    held_bytes: usize,
}

struct Entry {
    deadline: Instant,
    wait: Wait,
}

/// A waiting read and its condition.
pub(super) enum Wait {
    /// R5: the range is closed through the read's timestamp.
    ForClosedTs(RangeId, Reading),
    /// R4: the read is evaluated, and `now.earliest` reaches this timestamp.
    ForTime(Timestamp, DelayedAnswer),
}

/// An answer that may not be sent yet.
pub(super) struct DelayedAnswer {
    pub reading: Reading,
    pub reply: StorageReadReply,
    pub bytes: usize,
    pub consulted: Consulted,
}

impl WaitingReads {
    pub fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// The size of the waiting answers in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Adds a read that waits for its condition or its deadline.
    pub fn add(&mut self, deadline: Instant, wait: Wait) {
        let number = self.next;
        self.next += 1;
        match &wait {
            Wait::ForClosedTs(range, reading) => {
                self.on_range.insert((*range, reading.at, number));
            }
            Wait::ForTime(timestamp, held) => {
                self.on_time.insert((*timestamp, number));
                self.held_bytes += held.bytes;
            }
        }
        self.deadlines.insert((deadline, number));
        self.reads.insert(number, Box::new(Entry { deadline, wait }));
    }

    /// The ranges that reads wait for.
    pub fn ranges(&self) -> Vec<RangeId> {
        let last_reads = std::iter::successors(self.on_range.last(), |read| {
            self.on_range
                .range(..(read.0, Timestamp::ZERO, 0_u64))
                .next_back()
        });
        let mut ranges: Vec<RangeId> = last_reads.map(|read| read.0).collect();
        ranges.reverse();
        ranges
    }

    /// Takes the reads whose timestamp is at or below `closed` and for which the range
    /// `is_complete`, the lowest timestamp first.
    pub fn take_closed(
        &mut self,
        range: RangeId,
        closed: Timestamp,
        is_complete: impl Fn(&Reading) -> bool,
    ) -> Vec<Reading> {
        let due = self
            .on_range
            .range((range, Timestamp::ZERO, 0)..=(range, closed, u64::MAX));
        let is_complete = |number: &u64| match self.reads.get(number).map(|entry| &entry.wait) {
            Some(Wait::ForClosedTs(_, reading)) => is_complete(reading),
            _ => false,
        };
        let numbers: Vec<u64> = due.map(|(_, _, number)| *number).filter(is_complete).collect();
        let readings = numbers
            .into_iter()
            .filter_map(|number| match self.remove(number) {
                Some(Wait::ForClosedTs(_, reading)) => Some(reading),
                _ => None,
            });
        readings.collect()
    }

    /// Takes one answer that may be sent when `now.earliest` is `earliest`.
    pub fn take_timely(&mut self, earliest: Timestamp) -> Option<DelayedAnswer> {
        let (timestamp, number) = self.on_time.first().copied()?;
        if timestamp > earliest {
            return None;
        }
        match self.remove(number)? {
            Wait::ForTime(_, held) => Some(held),
            Wait::ForClosedTs(..) => None,
        }
    }

    /// Takes one read whose deadline has passed.
    pub fn take_expired(&mut self, now: Instant) -> Option<Wait> {
        let (deadline, number) = self.deadlines.first().copied()?;
        if deadline > now {
            return None;
        }
        self.remove(number)
    }

    /// All reads, whatever they wait for.
    pub fn into_readings(self) -> impl Iterator<Item = Reading> {
        self.reads.into_values().map(|entry| match entry.wait {
            Wait::ForClosedTs(_, reading) => reading,
            Wait::ForTime(_, held) => held.reading,
        })
    }

    /// The next deadline.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// The timestamp at which the next answer may be sent.
    pub fn next_time(&self) -> Option<Timestamp> {
        self.on_time.first().map(|(timestamp, _)| *timestamp)
    }

    fn remove(&mut self, number: u64) -> Option<Wait> {
        let entry = self.reads.remove(&number)?;
        self.deadlines.remove(&(entry.deadline, number));
        match &entry.wait {
            Wait::ForClosedTs(range, reading) => {
                self.on_range.remove(&(*range, reading.at, number));
            }
            Wait::ForTime(timestamp, held) => {
                self.on_time.remove(&(*timestamp, number));
                self.held_bytes = self.held_bytes.saturating_sub(held.bytes);
            }
        }
        Some(entry.wait)
    }
}

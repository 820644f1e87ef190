//! Reads that wait until their range is closed (R5) or for the clock (the uncertainty wait, R4).

use std::collections::BTreeMap;

use meridian_protocol::visibility::Consulted;
use meridian_rpc::internal::StorageReadReply;
use meridian_types::{RangeId, Timestamp};
use tokio::time::Instant;

use super::job::RangeIds;
use super::open::Reading;

/// The waiting reads of one connection, ordered by when they can continue.
///
/// Invariant: `deadlines` lists exactly the entries of `on_range` and `on_time`.
#[derive(Default)]
pub(super) struct WaitingReads {
    next: u64,
    /// Boxed, because each removal moves the neighbours in a node of the tree.
    on_range: BTreeMap<(RangeId, Timestamp, u64), Box<Reading>>,
    on_time: BTreeMap<(Timestamp, u64), Box<DelayedAnswer>>,
    /// The rest of each read's key: in `on_range` if it has a range, or else in `on_time`.
    deadlines: BTreeMap<(Instant, u64), (Option<RangeId>, Timestamp)>,
    held_bytes: usize,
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
        self.deadlines.is_empty()
    }

    /// The size of the waiting answers in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Adds a read that waits for its condition or its deadline.
    pub fn add(&mut self, wait: Wait) {
        let number = self.next;
        self.next += 1;
        match wait {
            Wait::ForClosedTs(range, reading) => {
                self.deadlines
                    .insert((reading.deadline, number), (Some(range), reading.at));
                self.on_range
                    .insert((range, reading.at, number), Box::new(reading));
            }
            Wait::ForTime(timestamp, held) => {
                self.deadlines
                    .insert((held.reading.deadline, number), (None, timestamp));
                self.held_bytes += held.bytes;
                self.on_time.insert((timestamp, number), Box::new(held));
            }
        }
    }

    /// The ranges that reads wait for.
    pub fn ranges(&self) -> RangeIds {
        let mut ranges = RangeIds::new();
        let mut last = self.on_range.last_key_value();
        while let Some((&(range, _, _), _)) = last {
            ranges.push(range);
            last = self.on_range.range(..(range, Timestamp::ZERO, 0_u64)).next_back();
        }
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
        let keys: Vec<_> = due
            .filter(|(_, reading)| is_complete(reading))
            .map(|(key, _)| *key)
            .collect();
        let mut readings = Vec::with_capacity(keys.len());
        readings.extend(keys.into_iter().filter_map(|key| self.remove_reading(key)));
        readings
    }

    /// Takes one answer that may be sent when `now.earliest` is `earliest`.
    pub fn take_timely(&mut self, earliest: Timestamp) -> Option<DelayedAnswer> {
        let (timestamp, number) = *self.on_time.keys().next()?;
        if timestamp > earliest {
            return None;
        }
        self.remove_answer((timestamp, number))
    }

    /// Takes one read whose deadline has passed.
    pub fn take_expired(&mut self, now: Instant) -> Option<Wait> {
        let (&(deadline, number), &(range, at)) = self.deadlines.first_key_value()?;
        if deadline > now {
            return None;
        }
        Some(match range {
            Some(range) => Wait::ForClosedTs(range, self.remove_reading((range, at, number))?),
            None => Wait::ForTime(at, self.remove_answer((at, number))?),
        })
    }

    /// All reads, whatever they wait for.
    pub fn into_readings(self) -> impl Iterator<Item = Reading> {
        let answered = self.on_time.into_values().map(|held| held.reading);
        self.on_range
            .into_values()
            .map(|reading| *reading)
            .chain(answered)
    }

    /// The next deadline.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.keys().next().map(|(deadline, _)| *deadline)
    }

    /// The timestamp at which the next answer may be sent.
    pub fn next_time(&self) -> Option<Timestamp> {
        self.on_time.keys().next().map(|(timestamp, _)| *timestamp)
    }

    fn remove_reading(&mut self, key: (RangeId, Timestamp, u64)) -> Option<Reading> {
        let reading = self.on_range.remove(&key)?;
        self.deadlines.remove(&(reading.deadline, key.2));
        Some(*reading)
    }

    fn remove_answer(&mut self, key: (Timestamp, u64)) -> Option<DelayedAnswer> {
        let held = self.on_time.remove(&key)?;
        self.deadlines.remove(&(held.reading.deadline, key.1));
        self.held_bytes = self.held_bytes.saturating_sub(held.bytes);
        Some(*held)
    }
}

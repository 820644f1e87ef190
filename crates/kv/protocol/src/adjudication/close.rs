//! Closes the range (R13), and first asks the other streams to raise their floors (R19).
//!
//! ```text
//! owner of s1, just opened                              owner of s2
//!   close(): x stays at or below the answer of s2
//!   wanted_raises() ──> RaiseFloor(y) ───────────────> answer_raise_floor(y): floor, lease, lsn
//!   on_raised(s2, y, lsn) <───── when lsn is committed ───┘
//! ```
//! A predecessor may have voted for attempts whose records are in other streams, and this owner
//! does not know them. All of them commit at or below the opening floor.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Interval, Key, Lsn, StreamId, Timestamp};

use super::Adjudication;
use crate::closing::Closure;

/// What an owner must do before it answers `RaiseFloor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaiseAnswer {
    /// The promised floor, to be sent in the answer. It is below the requested one if that lies too
    /// far ahead.
    pub floor: Timestamp,
    /// First append a `Lease` with at least this `lease_end`, unless one is on its way. Then answer
    /// the lsn of that record, if it is higher than `lsn`, when it is committed.
    pub lease: Option<Timestamp>,
    /// The last lsn that was assigned: answer it when it is committed.
    pub lsn: Lsn,
}

impl Adjudication {
    /// R13: closes the range as far as possible now, and raises the floor so that it stays closed.
    /// The closed timestamp stays below every open vote that writes here (R12), and at or below the
    /// answers of the other streams' owners (R19).
    ///
    /// `None` if the owner was stopped or the stream is sealed. If `x` is below what a read needs,
    /// try again when the lease was renewed or the clock has moved.
    pub fn close(&mut self, now: Interval, lead: Duration) -> Option<Closure> {
        if self.stopped || self.sealed {
            return None;
        }
        if is_broken(Rule::PrepareOutcome) {
            self.end_silent(now);
        }
        let mut x = now.latest.saturating_add(lead);
        if !is_broken(Rule::ClosureLease) {
            x = x.min(self.lease_end);
        }
        if let Some(limit) = self
            .raised_floors
            .limit()
            .filter(|_| !is_broken(Rule::RaiseFloor))
        {
            x = x.min(limit);
        }
        if let Some(lower) = self.lowest_open().filter(|_| !is_broken(Rule::PrepareClosure)) {
            x = x.min(Timestamp(lower.0.saturating_sub(1)));
        }
        // An earlier closed timestamp stays true. Repeating it costs nothing, and a subscriber may
        // have missed it.
        let x = x.max(self.closed);
        self.closed = x;
        if !is_broken(Rule::ClosureFloor) {
            self.raise_floor(x);
        }
        let own = self.own_commits.last_at_or_below(x);
        let after = self.dependencies.after(self.stream(), own);
        Some(Closure {
            range: self.range(),
            epoch: self.epoch(),
            x,
            after,
        })
    }

    /// The keys that entries of this stream after `applied` may have written. A reader that has
    /// applied the stream up to there can read all other keys without waiting. The list may name
    /// keys that no such entry writes. `None` if the memory does not reach back that far, or if
    /// there are more than `limit` keys.
    pub fn in_flight(&self, applied: Lsn, limit: usize) -> Option<Vec<Key>> {
        let since = self.own_commits.commit_by(applied)?;
        self.recent.written_since(since, limit)
    }

    /// Sets the other streams that hold keys, according to the map version that this owner's
    /// `Opened` record names. That version must not be older than any that the adopted log names.
    /// R19 asks the owners of these streams, and only they can be homes of attempts that this owner
    /// votes on. Call it once after [`Self::open`]; without it there are no other streams.
    #[must_use]
    pub fn with_streams(mut self, others: impl IntoIterator<Item = StreamId>) -> Self {
        self.on_map_durable(others);
        self.raised_floors = RaisedFloors::new(self.opening.floor, self.known_homes.iter().copied());
        self
    }

    /// A committed `Lease` or `Opened` record names a newer map version: from now on this owner
    /// votes for the homes in that version and for no others. So a successor finds in the log which
    /// streams to ask (R19).
    pub fn on_map_durable(&mut self, others: impl IntoIterator<Item = StreamId>) {
        let own = self.stream();
        self.known_homes = others.into_iter().filter(|stream| *stream != own).collect();
    }

    /// The streams whose owners must raise their floors before the range can be closed through
    /// `now.latest + lead`, each with the floor to ask for. Empty if no answer is missing. The
    /// result stays the same until [`Self::on_raised`].
    pub fn wanted_raises(&self, now: Interval, lead: Duration) -> Vec<(StreamId, Timestamp)> {
        if self.stopped {
            return Vec::new();
        }
        self.raised_floors.wanted(now.latest.saturating_add(lead))
    }

    /// The owner of a stream has answered: nothing commits there at or below `y` except up to
    /// `lsn`. For a stream that was sealed, pass [`Timestamp::MAX`] and the lsn of its last record.
    pub fn on_raised(&mut self, stream: StreamId, y: Timestamp, lsn: Lsn) {
        if self.raised_floors.on_raised(stream, y) {
            self.dependencies.note(stream, lsn);
        }
    }

    /// Another owner asks to raise the floor of this stream to `y`. This raises it at most
    /// `allowance` past the present; `allowance` is the longest lead plus `max_clock_error`. Call
    /// [`Self::settle_homes`] afterwards.
    ///
    /// `None` if this owner was stopped. The answer does not wait for this owner's own R19.
    pub fn answer_raise_floor(
        &mut self,
        y: Timestamp,
        now: Interval,
        allowance: Duration,
    ) -> Option<RaiseAnswer> {
        if self.stopped {
            return None;
        }
        let floor = y.min(now.latest.saturating_add(allowance));
        self.raise_floor(floor);
        Some(RaiseAnswer {
            floor,
            lease: (self.lease_end < floor).then_some(floor),
            lsn: self.last_lsn,
        })
    }
}

/// How far the other streams have raised their floors.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct RaisedFloors {
    /// Every attempt that a predecessor voted for commits at or below this.
    opening_floor: Timestamp,
    answered: BTreeMap<StreamId, Timestamp>,
}

impl RaisedFloors {
    fn new(opening_floor: Timestamp, streams: impl Iterator<Item = StreamId>) -> Self {
        Self {
            opening_floor,
            answered: streams.map(|stream| (stream, Timestamp::ZERO)).collect(),
        }
    }

    /// Continues with the answers that the previous owner received.
    pub(super) fn resume(opening_floor: Timestamp, answered: BTreeMap<StreamId, Timestamp>) -> Self {
        Self {
            opening_floor,
            answered,
        }
    }

    /// The opening floor and the answers, for a successor.
    pub(super) fn parts(&self) -> (Timestamp, &BTreeMap<StreamId, Timestamp>) {
        (self.opening_floor, &self.answered)
    }

    /// How far the range may be closed; `None` when every answer has reached the opening floor.
    fn limit(&self) -> Option<Timestamp> {
        let lowest = self.answered.values().min().copied()?;
        (lowest < self.opening_floor).then_some(lowest)
    }

    fn wanted(&self, x: Timestamp) -> Vec<(StreamId, Timestamp)> {
        let y = x.min(self.opening_floor);
        let lacking = self.answered.iter().filter(|(_, answered)| **answered < y);
        lacking.map(|(stream, _)| (*stream, y)).collect()
    }

    /// Notes an answer. Returns whether it is higher than the previous one.
    fn on_raised(&mut self, stream: StreamId, y: Timestamp) -> bool {
        match self.answered.get_mut(&stream) {
            Some(answered) if *answered < y => {
                *answered = y;
                true
            }
            _ => false,
        }
    }
}

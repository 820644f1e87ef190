//! The subscriber's side: a closed timestamp counts only after the entries that it depends on
//! (R14).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, Lsn, RangeId, StreamId, Timestamp};

use super::{Closure, KeysInFlight};

/// The limit on closed timestamps held back per range. Beyond that, a new one replaces the newest.
/// The older ones stay, because a steady flow of them, each a little ahead of what was sent, could
/// otherwise starve a reader.
const MAX_HELD_PER_RANGE: usize = 8;

/// R14 for one subscriber: holds a closed timestamp back until every entry in its `after` was sent.
///
/// A journal node sends committed entries only, in lsn order, from all streams that the
/// subscriber's ranges depend on, and reports them with [`Self::on_sent`]. An entry without
/// anything for these ranges counts as sent when the feed has passed it. A storage node uses the
/// same gate for closed timestamps that an owner sends it directly; there, "sent" means applied.
#[derive(Clone, Debug, Default)]
pub struct FeedGate {
    sent: BTreeMap<StreamId, Lsn>,
    held: BTreeMap<RangeId, VecDeque<Closure>>,
    /// The highest `x` let through, per range.
    passed: BTreeMap<RangeId, Timestamp>,
    /// The lowest entry of a stream that a held closed timestamp of a range waits for. Each has at
    /// least one, so that an entry need not be compared with all of them.
    awaited: BTreeMap<(StreamId, RangeId), Lsn>,
    /// Closed timestamps wait only for the streams in `sent`.
    is_partial: bool,
}

impl FeedGate {
    /// A gate for a subscriber that already has everything up to these positions.
    pub fn new(positions: impl IntoIterator<Item = (StreamId, Lsn)>) -> Self {
        Self {
            sent: positions.into_iter().collect(),
            ..Self::default()
        }
    }

    /// The same for a subscriber that gets the other streams from other journal groups. Closed
    /// timestamps do not wait for those here, so the subscriber needs a gate of its own.
    pub fn partial(positions: impl IntoIterator<Item = (StreamId, Lsn)>) -> Self {
        Self {
            is_partial: true,
            ..Self::new(positions)
        }
    }

    /// How far a stream was sent.
    pub fn sent(&self, stream: StreamId) -> Lsn {
        self.sent.get(&stream).copied().unwrap_or_default()
    }

    /// Takes a closed timestamp. Returns it if it may be sent now, after everything that was sent
    /// before. Otherwise the gate holds it, or drops it if it says nothing new.
    pub fn offer(&mut self, closed_ts: Closure) -> Option<Closure> {
        if self
            .passed
            .get(&closed_ts.range)
            .is_some_and(|x| closed_ts.x <= *x)
        {
            return None;
        }
        if self.is_satisfied(&closed_ts) {
            self.pass(&closed_ts);
            return Some(closed_ts);
        }
        let (range, lacking) = (closed_ts.range, self.first_lacking(&closed_ts));
        let held = self.held.entry(range).or_default();
        if held.contains(&closed_ts) {
            return None;
        }
        if held.len() == MAX_HELD_PER_RANGE {
            held.pop_back();
        }
        held.push_back(closed_ts);
        self.await_entry(range, lacking);
        None
    }

    /// Reports that committed entries of a stream were sent up to `lsn`. Returns the closed
    /// timestamps that may follow now, at most one per range: the highest, which implies the
    /// others.
    pub fn on_sent(&mut self, stream: StreamId, lsn: Lsn) -> Vec<Closure> {
        let sent = self.sent.entry(stream).or_default();
        if lsn <= *sent {
            return Vec::new();
        }
        *sent = lsn;
        let of_stream = self
            .awaited
            .range((stream, RangeId(0))..=(stream, RangeId(u64::MAX)));
        let reached = of_stream.filter(|(_, awaited)| **awaited <= lsn);
        let ranges: Vec<RangeId> = reached.map(|((_, range), _)| *range).collect();
        let release = |range| {
            self.awaited.remove(&(stream, range));
            self.release(range)
        };
        ranges.into_iter().filter_map(release).collect()
    }

    /// Whether a held closed timestamp lacks an entry of one of these streams.
    pub fn awaits(&self, is_among: impl Fn(StreamId) -> bool) -> bool {
        let mut after = self
            .held
            .values()
            .flatten()
            .flat_map(|closed_ts| &closed_ts.after);
        after.any(|(stream, lsn)| is_among(*stream) && self.lacks(*stream, *lsn))
    }

    /// Whether all that a closed timestamp still needs are later entries of this stream. `had` is
    /// the last entry that the subscriber had when it asked for it.
    pub fn lacks_only(&self, closed_ts: &Closure, stream: StreamId, had: Lsn) -> bool {
        let mut others = closed_ts.after.iter().filter(|(other, _)| *other != stream);
        self.sent(stream) >= had && others.all(|(other, lsn)| self.sent(*other) >= *lsn)
    }

    /// Passes the highest held closed timestamp that is satisfied, and notes what the others wait
    /// for.
    fn release(&mut self, range: RangeId) -> Option<Closure> {
        let held = self.held.get(&range)?.iter();
        let satisfied = held.filter(|held| self.is_satisfied(held));
        let best = satisfied.max_by_key(|closed_ts| closed_ts.x).cloned();
        if let Some(best) = &best {
            self.pass(best);
        }
        for index in 0..self.held.get(&range).map_or(0, VecDeque::len) {
            let closed_ts = self.held.get(&range).and_then(|held| held.get(index));
            let lacking = closed_ts.and_then(|closed_ts| self.first_lacking(closed_ts));
            self.await_entry(range, lacking);
        }
        best
    }

    fn await_entry(&mut self, range: RangeId, entry: Option<(StreamId, Lsn)>) {
        if let Some((stream, lsn)) = entry {
            let lowest = self.awaited.entry((stream, range)).or_insert(lsn);
            *lowest = lsn.min(*lowest);
        }
    }

    fn pass(&mut self, closed_ts: &Closure) {
        self.passed.insert(closed_ts.range, closed_ts.x);
        if let Some(held) = self.held.get_mut(&closed_ts.range) {
            held.retain(|other| other.x > closed_ts.x);
            if held.is_empty() {
                self.held.remove(&closed_ts.range);
            }
        }
    }

    fn is_satisfied(&self, closed_ts: &Closure) -> bool {
        self.first_lacking(closed_ts).is_none() || is_broken(Rule::ClosureOrder)
    }

    fn first_lacking(&self, closed_ts: &Closure) -> Option<(StreamId, Lsn)> {
        let mut after = closed_ts.after.iter().copied();
        after.find(|(stream, lsn)| self.lacks(*stream, *lsn))
    }

    fn lacks(&self, stream: StreamId, lsn: Lsn) -> bool {
        match self.sent.get(&stream) {
            Some(sent) => *sent < lsn,
            None => !self.is_partial && lsn > Lsn(0),
        }
    }
}

/// R5: up to which timestamp each range is complete at a storage node.
///
/// This is kept in memory only: after a restart, the applied positions may lie behind those that a
/// closed timestamp depended on.
///
/// While a range is being written, its newest part is complete for all keys except those that
/// entries in flight may write. [`Self::close_except`] records that, so that reads of other keys do
/// not wait.
#[derive(Clone, Debug, Default)]
pub struct ClosedMap {
    closed: BTreeMap<RangeId, Timestamp>,
    /// Invariant: each reaches further than the range's entry in `closed`.
    partial: BTreeMap<RangeId, PartiallyClosed>,
    /// Kept, so that a read need not look at every range.
    furthest: Timestamp,
}

/// A range is complete through `x`, except for the keys in flight.
#[derive(Clone, Debug)]
struct PartiallyClosed {
    x: Timestamp,
    in_flight: Arc<KeysInFlight>,
}

impl ClosedMap {
    /// No range is closed yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Notes a closed timestamp after everything that it depends on was applied. Returns whether
    /// the range is complete further than before.
    pub fn close(&mut self, range: RangeId, x: Timestamp) -> bool {
        let closed = self.closed.entry(range).or_default();
        let rose = x > *closed;
        *closed = (*closed).max(x);
        self.furthest = self.furthest.max(x);
        if self.partial.get(&range).is_some_and(|partial| partial.x <= x) {
            self.partial.remove(&range);
        }
        rose
    }

    /// Notes that the range is complete through `x`, except for these keys. Returns whether that is
    /// further than before.
    pub fn close_except(&mut self, range: RangeId, x: Timestamp, in_flight: Arc<KeysInFlight>) -> bool {
        if x <= self.reach(range) {
            return false;
        }
        self.partial.insert(range, PartiallyClosed { x, in_flight });
        self.furthest = self.furthest.max(x);
        true
    }

    /// Up to which timestamp the range is complete; zero without a closed timestamp.
    pub fn closed(&self, range: RangeId) -> Timestamp {
        self.closed.get(&range).copied().unwrap_or_default()
    }

    /// Up to which timestamp the range is complete for at least some of its keys.
    pub fn reach(&self, range: RangeId) -> Timestamp {
        let partial = self.partial.get(&range).map(|partial| partial.x);
        partial.unwrap_or_else(|| self.closed(range))
    }

    /// No range has a [reach](Self::reach) beyond this, so every later read has to wait.
    pub fn furthest(&self) -> Timestamp {
        self.furthest
    }

    /// R5: whether a read of this key of the range at `s` may be answered.
    pub fn covers_key(&self, range: RangeId, s: Timestamp, key: &[u8]) -> bool {
        self.covers(range, s, |in_flight| in_flight.contains(key))
    }

    /// R5: whether a read of these keys of the range at `s` may be answered.
    pub fn covers_keys(&self, range: RangeId, s: Timestamp, keys: &KeyRange) -> bool {
        self.covers(range, s, |in_flight| in_flight.overlaps(keys))
    }

    /// `is_affected` tells whether a read may miss a write of one of these keys.
    fn covers(&self, range: RangeId, s: Timestamp, is_affected: impl Fn(&KeysInFlight) -> bool) -> bool {
        let partial = || self.partial.get(&range).filter(|partial| partial.x >= s);
        self.closed(range) >= s || partial().is_some_and(|partial| !is_affected(&partial.in_flight))
    }
}

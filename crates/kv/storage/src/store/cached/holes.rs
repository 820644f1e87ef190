//! Remembers *holes*: ranges that have many tombstones and no value, as before the head of a queue.
//! Callers hold its lock.
//!
//! ```text
//! keys    † † † † † † † † † † † † † †  a  b  c
//! hole    ├── part @10 ──┤├ @17 ┤├@19┤              a scan at 18 steps only through the last part
//! ```
//! Invariant: in all batches whose `apply` has returned, each key of a hole has no version, or lies
//! in a part and has a tombstone as its newest version, at or before the part's timestamp.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use meridian_types::mutation::CAN_BREAK;
use meridian_types::{Key, KeyRange, Timestamp};

use crate::store::{Direction, VersionWrite};

/// So many adjacent tombstones make a hole, or a further part of one. Debug builds need fewer, so
/// that the small tables of the simulation have holes. Unit tests count the steps of a release.
pub(super) const MIN_TOMBSTONES: u64 = if CAN_BREAK && !cfg!(test) { 2 } else { 16 };
/// Only one of so many writes looks for the next hole, which is wasted on scattered keys.
const WRITES_PER_GAP: usize = 32;
const MAX_PARTS: usize = 16;
/// Holes may take this fraction of the cache's capacity on top of it, but at least `MIN_BYTES`.
const CACHE_FRACTION: u64 = 64;
const MIN_BYTES: u64 = 64 << 10;
/// The approximate memory of a hole or a part without its keys.
const OVERHEAD_BYTES: usize = 192;

/// Adjacent tombstones.
pub(super) struct Part {
    pub start: Key,
    pub end: Key,
    pub newest: Timestamp,
    /// Only an estimate once a write has cut the part.
    pub count: u64,
}

#[derive(Default)]
pub(super) struct Hole {
    pub keys: KeyRange,
    /// Ascending.
    parts: Vec<Part>,
    /// The lowest ranks are evicted first (GreedyDual).
    rank: u64,
}

impl Hole {
    /// Appends a part. Beyond the limit, it merges the two whose border helps older snapshots
    /// least. The parts of a queue therefore grow geometrically with their age.
    pub fn push(&mut self, part: Part) {
        self.parts.push(part);
        if self.parts.len() <= MAX_PARTS {
            return;
        }
        let now = self.newest_at(Timestamp::MAX);
        // The share of snapshots that are too old for a part is taken to fall with its age.
        let too_old = |part: &Part| 1.0 / ((now.0 - part.newest.0) as f64 + 1.0);
        let cost = |index: &usize| {
            let (left, right) = (&self.parts[index - 1], &self.parts[*index]);
            let older = if left.newest < right.newest { left } else { right };
            let steps = older.count as f64 * (too_old(left) - too_old(right)).abs();
            // The bits of floats without a sign have the order of their values.
            (steps.to_bits(), left.count + right.count)
        };
        if let Some(index) = (1..self.parts.len()).min_by_key(cost) {
            let right = self.parts.remove(index);
            let left = &mut self.parts[index - 1];
            left.end = right.end;
            left.newest = left.newest.max(right.newest);
            left.count += right.count;
        }
    }

    /// The range from its first tombstone to its last one.
    pub fn extent(&self) -> Option<KeyRange> {
        let (first, last) = self.parts.first().zip(self.parts.last())?;
        Some(KeyRange::new(first.start.clone(), last.end.clone()))
    }

    fn newest_at(&self, at: Timestamp) -> Timestamp {
        let all = self.parts.iter().map(|part| part.newest);
        all.filter(|newest| *newest <= at).max().unwrap_or_default()
    }

    fn count(&self) -> u64 {
        self.parts.iter().map(|part| part.count).sum()
    }

    fn bytes(&self) -> usize {
        let own = self.keys.start.0.len() + self.keys.end.as_ref().map_or(0, |end| end.0.len());
        let parts = self
            .parts
            .iter()
            .map(|part| part.start.0.len() + part.end.0.len());
        parts.chain([own]).map(|keys| keys + OVERHEAD_BYTES).sum()
    }

    fn joined(mut self, next: Self) -> Self {
        self.keys.end = next.keys.end;
        next.parts.into_iter().for_each(|part| self.push(part));
        self
    }

    /// What remains before and after a key that is written.
    fn cut(self, key: &Key) -> [Option<Self>; 2] {
        let (mut before, mut after) = (Self::default(), Self::default());
        for part in self.parts {
            if part.end <= *key {
                before.parts.push(part);
            } else if part.start > *key {
                after.parts.push(part);
            } else {
                let (newest, count) = (part.newest, part.count / 2);
                let half = |start: Key, end: Key| {
                    (start < end && count >= MIN_TOMBSTONES).then_some(Part {
                        start,
                        end,
                        newest,
                        count,
                    })
                };
                before.parts.extend(half(part.start, Key::from(&key.0[..])));
                after.parts.extend(half(key.successor(), part.end));
            }
        }
        [before, after].map(|side| {
            Some(Self {
                keys: side.extent()?,
                ..side
            })
        })
    }
}

/// What is known about the next keys of a scan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ahead {
    /// None has a value in its snapshot, or a tombstone after this timestamp.
    Deleted(Timestamp),
    /// They are in a hole, but some may have been deleted after its snapshot.
    DeletedLater,
    /// They are in no hole.
    Unknown,
}

/// A search for holes that is reading the store.
struct Survey {
    keys: KeyRange,
    /// One of its keys was written, which it may have missed.
    is_outdated: bool,
}

/// Disjoint holes by their first keys.
#[derive(Default)]
pub(super) struct Holes {
    holes: BTreeMap<Key, Hole>,
    /// At most one for each thread. They overlap neither each other nor a hole.
    surveys: Vec<Survey>,
    bytes: usize,
    capacity: usize,
    /// The highest rank that was evicted. New ranks start there, so unused holes fall behind.
    floor: u64,
    is_off: bool,
}

impl Holes {
    pub fn new(cache_bytes: u64) -> Self {
        let mut holes = Self::default();
        holes.resize(cache_bytes);
        holes
    }

    pub fn resize(&mut self, cache_bytes: u64) {
        self.capacity = usize::try_from(MIN_BYTES.max(cache_bytes / CACHE_FRACTION)).unwrap_or(usize::MAX);
        self.make_room();
    }

    /// The first keys of `rest` in a direction about which the same is known.
    pub fn ahead(&mut self, rest: &KeyRange, at: Timestamp, direction: Direction) -> (KeyRange, Ahead) {
        let floor = self.floor;
        let Some((hole, within)) = self.first_in(rest, direction) else {
            return (rest.clone(), Ahead::Unknown);
        };
        if let Some(keys) = leading(rest, &within, direction) {
            return (keys, Ahead::Unknown);
        }
        hole.rank = floor + hole.count();
        let deleted = Ahead::Deleted(hole.newest_at(at));
        let later = hole.parts.iter().filter(|part| part.newest > at);
        let mut later =
            later.filter_map(|part| KeyRange::new(part.start.clone(), part.end.clone()).intersection(rest));
        let first = match direction {
            Direction::Forward => later.next(),
            Direction::Reverse => later.next_back(),
        };
        let Some(first) = first else {
            return (within, deleted);
        };
        match leading(&within, &first, direction) {
            Some(keys) => (keys, deleted),
            None => (first, Ahead::DeletedLater),
        }
    }

    /// Begins to watch the writes of these keys. `false`: they are not to be surveyed.
    pub fn begin_survey(&mut self, keys: &KeyRange) -> bool {
        let is_taken = self.surveys.iter().any(|survey| survey.keys.overlaps(keys));
        if self.is_off || is_taken || keys.is_empty() || self.first_in(keys, Direction::Forward).is_some() {
            return false;
        }
        self.surveys.push(Survey {
            keys: keys.clone(),
            is_outdated: false,
        });
        true
    }

    /// Keeps the holes that were found among these keys, and joins them with their neighbours.
    pub fn end_survey(&mut self, keys: &KeyRange, found: Vec<Hole>) {
        let index = self.surveys.iter().position(|survey| survey.keys == *keys);
        if index.is_none_or(|index| self.surveys.swap_remove(index).is_outdated) {
            return;
        }
        for mut hole in found {
            let previous = self.holes.range::<Key, _>(..&hole.keys.start).next_back();
            let previous = previous.filter(|(_, other)| other.keys.end.as_ref() == Some(&hole.keys.start));
            let previous = previous.map(|(start, _)| start.clone());
            if let Some(previous) = previous.and_then(|start| self.remove(&start)) {
                hole = previous.joined(hole);
            }
            if let Some(next) = hole.keys.end.as_ref().and_then(|end| self.remove(end)) {
                hole = hole.joined(next);
            }
            self.insert(hole);
        }
        self.make_room();
    }

    /// Cuts the keys of these writes out of the holes, once all reads of the store see them.
    pub fn applied(&mut self, writes: &[VersionWrite]) {
        for survey in &mut self.surveys {
            survey.is_outdated |= writes.iter().any(|write| survey.keys.contains(&write.key.0));
        }
        if self.holes.is_empty() {
            return;
        }
        // Keys without a hole. The sorted writes of a load are nearly all in a few such gaps.
        let mut gap: Option<KeyRange> = None;
        for (index, write) in writes.iter().enumerate() {
            if gap.as_ref().is_some_and(|gap| gap.contains(&write.key.0)) {
                continue;
            }
            if let Some(hole) = self.start_of(&write.key).and_then(|start| self.remove(&start)) {
                hole.cut(&write.key)
                    .into_iter()
                    .flatten()
                    .for_each(|side| self.insert(side));
                self.make_room();
            } else if (index + 1).is_multiple_of(WRITES_PER_GAP) {
                let next = self.holes.range::<Key, _>(&write.key..).next();
                let (start, end) = (write.key.clone(), next.map(|(start, _)| start.clone()));
                gap = Some(KeyRange { start, end });
            }
        }
    }

    /// Removes all holes after the engine's content was replaced.
    pub fn forget(&mut self) {
        self.surveys
            .iter_mut()
            .for_each(|survey| survey.is_outdated = true);
        self.holes.clear();
        self.bytes = 0;
    }

    /// Removes all holes and keeps none any more.
    pub fn turn_off(&mut self) {
        self.is_off = true;
        self.forget();
    }

    /// The first key of the hole that has this key.
    fn start_of(&self, key: &Key) -> Option<Key> {
        let (start, hole) = self
            .holes
            .range::<Key, _>((Unbounded, Included(key)))
            .next_back()?;
        hole.keys.contains(&key.0).then(|| start.clone())
    }

    /// The first hole in a direction that has some of these keys, and those keys.
    fn first_in(&mut self, keys: &KeyRange, direction: Direction) -> Option<(&mut Hole, KeyRange)> {
        let (_, hole) = match direction {
            Direction::Forward => {
                let start = self.start_of(&keys.start);
                let from = (Included(start.as_ref().unwrap_or(&keys.start)), Unbounded);
                self.holes.range_mut::<Key, _>(from).next()?
            }
            Direction::Reverse => {
                let before = (Unbounded, keys.end.as_ref().map_or(Unbounded, Excluded));
                self.holes.range_mut::<Key, _>(before).next_back()?
            }
        };
        let within = hole.keys.intersection(keys)?;
        Some((hole, within))
    }

    fn insert(&mut self, mut hole: Hole) {
        if hole.count() >= MIN_TOMBSTONES {
            hole.rank = self.floor + hole.count();
            self.bytes += hole.bytes();
            self.holes.insert(hole.keys.start.clone(), hole);
        }
    }

    fn remove(&mut self, start: &Key) -> Option<Hole> {
        let hole = self.holes.remove(start)?;
        self.bytes -= hole.bytes();
        Some(hole)
    }

    /// Frees a quarter of the capacity at once, because it has to sort all holes.
    fn make_room(&mut self) {
        if self.bytes <= self.capacity {
            return;
        }
        let mut ranked: Vec<_> = self
            .holes
            .iter()
            .map(|(start, hole)| (hole.rank, start.clone()))
            .collect();
        ranked.sort_unstable();
        for (rank, start) in ranked {
            if self.bytes <= self.capacity / 4 * 3 {
                break;
            }
            self.floor = rank;
            self.remove(&start);
        }
    }
}

/// The keys of `all` that a walk passes before it reaches `inner`, if there are any.
fn leading(all: &KeyRange, inner: &KeyRange, direction: Direction) -> Option<KeyRange> {
    let keys = match direction {
        Direction::Forward => KeyRange::new(all.start.clone(), inner.start.clone()),
        Direction::Reverse => KeyRange {
            start: inner.end.clone()?,
            end: all.end.clone(),
        },
    };
    (!keys.is_empty()).then_some(keys)
}

/// The same for those after `inner`.
pub(super) fn trailing(all: &KeyRange, inner: &KeyRange, direction: Direction) -> Option<KeyRange> {
    match direction {
        Direction::Forward => leading(all, inner, Direction::Reverse),
        Direction::Reverse => leading(all, inner, Direction::Forward),
    }
}

//! The cache for scans: spans of neighbouring keys, each with the newest versions of all its keys.
//! Callers hold its lock.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use meridian_protocol::visibility::Version;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, Timestamp};

use crate::store::VersionWrite;

/// The size at which a scan begins another span. Writes may double it, then the span is dropped.
pub(super) const SPAN_BYTES: usize = 32 << 10;
/// The approximate memory of a span without its rows and bounds.
const SPAN_OVERHEAD_BYTES: usize = 256;

pub(super) type Row = (Key, Version<Bytes>);

/// The approximate memory of a row.
pub(super) fn row_bytes(key: &Key, value: Option<&Bytes>) -> usize {
    size_of::<Row>() + key.0.len() + value.map_or(0, Bytes::len)
}

/// All keys of a range that have a version, in order.
#[derive(Clone)]
pub(super) struct Span {
    pub keys: KeyRange,
    pub rows: Vec<Row>,
    /// Includes replaced values, which stay in the buffer of their neighbours.
    bytes: usize,
}

impl Span {
    /// Copies the rows into one buffer: scans then touch little memory, and no message or block of
    /// the engine is kept alive.
    pub fn new(keys: &KeyRange, rows: &[Row]) -> Self {
        let bounds = [&keys.start].into_iter().chain(&keys.end).map(|key| &key.0);
        let parts = rows
            .iter()
            .flat_map(|(key, version)| [&key.0].into_iter().chain(&version.value));
        let parts = bounds.chain(parts);
        let mut buffer = BytesMut::with_capacity(parts.clone().map(Bytes::len).sum());
        parts.for_each(|part| buffer.extend_from_slice(part));
        let bytes = SPAN_OVERHEAD_BYTES + buffer.len() + size_of_val(rows);

        let mut buffer = buffer.freeze();
        let mut next = |part: &Bytes| buffer.split_to(part.len());
        let keys = KeyRange {
            start: Key(next(&keys.start.0)),
            end: keys.end.as_ref().map(|end| Key(next(&end.0))),
        };
        let rows = rows.iter().map(|(key, Version { timestamp, value })| {
            let (key, value) = (Key(next(&key.0)), value.as_ref().map(&mut next));
            (
                key,
                Version {
                    timestamp: *timestamp,
                    value,
                },
            )
        });
        Self {
            keys,
            rows: rows.collect(),
            bytes,
        }
    }

    /// `left` counts this write and those that follow it at once.
    fn write(&mut self, write: &VersionWrite, left: usize) {
        let version = Version {
            timestamp: write.timestamp,
            value: write.value.as_deref().map(Bytes::copy_from_slice),
        };
        match self.rows.binary_search_by(|(key, _)| key.cmp(&write.key)) {
            // Streams progress independently: a newer version may have arrived first.
            Ok(index) if self.rows[index].1.timestamp > write.timestamp => {}
            Ok(index) => self.rows[index].1 = version,
            Err(_) if is_broken(Rule::CacheSpans) => {}
            Err(index) => {
                self.rows.reserve_exact(left);
                self.rows.insert(index, (write.key.as_ref().into(), version));
            }
        }
    }
}

/// What the cache knows from a key on, in the direction of a walk.
pub(super) enum SpanLookup {
    /// The span that holds the key. Later writes do not change this copy.
    Hit(Arc<Span>),
    /// Nothing up to `until`. `changes` is the current count of changes.
    Gap { until: Option<Key>, changes: u64 },
}

struct Slot {
    span: Arc<Span>,
    /// A scan has used it since the CLOCK hand last passed it.
    is_used: bool,
}

/// Disjoint spans by their first keys.
pub(super) struct Spans {
    slots: BTreeMap<Key, Slot>,
    /// Counts applied batches and clearings.
    changes: u64,
    bytes: usize,
    capacity: usize,
    /// Where eviction continues: the hand of the CLOCK algorithm.
    hand: Key,
}

impl Spans {
    pub fn new(capacity: u64) -> Self {
        Self {
            slots: BTreeMap::new(),
            changes: 0,
            bytes: 0,
            capacity: usize::try_from(capacity).unwrap_or(usize::MAX),
            hand: Key::default(),
        }
    }

    /// A cache that is turned off stays so.
    pub fn resize(&mut self, capacity: u64) {
        if self.capacity > 0 {
            self.capacity = usize::try_from(capacity).unwrap_or(usize::MAX).max(1);
            self.make_room();
        }
    }

    pub fn look_up(&mut self, key: &Key) -> SpanLookup {
        if let Some(slot) = self.slot_of(key) {
            slot.is_used = true;
            return SpanLookup::Hit(slot.span.clone());
        }
        SpanLookup::Gap {
            until: self.next_start(key).cloned(),
            changes: self.changes,
        }
    }

    /// The same for the keys just before `end`, or for the last ones of all.
    pub fn look_up_before(&mut self, end: Option<&Key>) -> SpanLookup {
        let before = (Unbounded, end.map_or(Unbounded, Excluded));
        let mut until = None;
        if let Some((_, slot)) = self.slots.range_mut::<Key, _>(before).next_back() {
            let own = slot.span.keys.end.as_ref();
            if own.is_none_or(|own| end.is_some_and(|end| end <= own)) {
                slot.is_used = true;
                return SpanLookup::Hit(slot.span.clone());
            }
            until = own.cloned();
        }
        let changes = self.changes;
        SpanLookup::Gap { until, changes }
    }

    /// Caches a span, unless the engine has changed since `changes` was read, or another scan has
    /// cached some of its keys.
    pub fn keep(&mut self, span: Span, changes: u64) {
        let start = span.keys.start.clone();
        let overlaps = self.slot_of(&start).is_some()
            || self
                .next_start(&start)
                .is_some_and(|next| span.keys.contains(next.as_ref()));
        if changes != self.changes || overlaps || span.keys.is_empty() || span.bytes > self.capacity {
            return;
        }
        let span = self.with_empty_neighbours(span);
        let start = span.keys.start.clone();
        self.bytes += span.bytes;
        self.make_room();
        self.slots.insert(
            start,
            Slot {
                span: Arc::new(span),
                is_used: false,
            },
        );
    }

    /// Lets an empty span replace the empty ones that it touches. Each scan of a range that ends at
    /// the present would otherwise add one, for all later scans to step over.
    fn with_empty_neighbours(&mut self, span: Span) -> Span {
        if !span.rows.is_empty() {
            return span;
        }
        let empty_keys = |slot: &Slot| slot.span.rows.is_empty().then(|| slot.span.keys.clone());
        let mut keys = span.keys.clone();
        let previous = self.slots.range::<Key, _>(..&keys.start).next_back();
        let previous = previous.and_then(|(_, slot)| empty_keys(slot));
        if let Some(previous) = previous.filter(|previous| previous.end.as_ref() == Some(&keys.start)) {
            self.remove(&previous.start);
            keys.start = previous.start;
        }
        if let Some(next) = keys.end.as_ref().and_then(|end| empty_keys(self.slots.get(end)?)) {
            self.remove(&next.start);
            keys.end = next.end;
        }
        if keys == span.keys {
            span
        } else {
            Span::new(&keys, &[])
        }
    }

    /// Updates the spans after the engine has applied these writes.
    pub fn applied(&mut self, writes: &[VersionWrite]) {
        self.changes += u64::from(!writes.is_empty());
        // Keys without a span. Loads, and writes where nobody scans, are in a few such gaps.
        let mut gap: Option<KeyRange> = None;
        let mut rest = writes;
        while let Some((write, later)) = rest.split_first() {
            let from_here = std::mem::replace(&mut rest, later);
            if gap.as_ref().is_some_and(|gap| gap.contains(write.key.as_ref())) {
                continue;
            }
            let Some(slot) = self.slot_of(&write.key) else {
                gap = Some(self.gap_around(&write.key));
                continue;
            };
            // All at once, so that a load copies nothing into a span that it then overfills.
            let is_within = |next: &&VersionWrite| slot.span.keys.contains(next.key.as_ref());
            let (within, beyond) = from_here.split_at(1 + later.iter().take_while(is_within).count());
            rest = beyond;
            let sizes = within
                .iter()
                .map(|write| row_bytes(&write.key, write.value.as_ref()));
            let added: usize = sizes.sum();
            if slot.span.bytes + added > 2 * SPAN_BYTES {
                let start = slot.span.keys.start.clone();
                self.remove(&start);
                continue;
            }
            let span = Arc::make_mut(&mut slot.span);
            for (index, write) in within.iter().enumerate() {
                span.write(write, within.len() - index);
            }
            span.bytes += added;
            self.bytes += added;
        }
        self.make_room();
    }

    /// Removes the spans of these keys that are empty or hold tombstones which the engine has
    /// removed. Scans of a queue would otherwise step over every row that it ever had.
    pub fn swept(&mut self, keys: &KeyRange, below: Timestamp) {
        self.changes += 1;
        let first = self
            .slot_of(&keys.start)
            .map_or(&keys.start, |slot| &slot.span.keys.start)
            .clone();
        let is_collected = |(_, version): &Row| version.value.is_none() && version.timestamp <= below;
        let outdated: Vec<Key> = self
            .slots
            .range(first..)
            .take_while(|(start, _)| keys.end.as_ref().is_none_or(|end| *start < end))
            .filter(|(_, slot)| slot.span.rows.is_empty() || slot.span.rows.iter().any(is_collected))
            .map(|(start, _)| start.clone())
            .collect();
        outdated.iter().for_each(|start| self.remove(start));
    }

    /// Removes all spans after the engine's content was replaced.
    pub fn forget(&mut self) {
        self.changes += 1;
        self.slots.clear();
        self.bytes = 0;
    }

    /// Removes all spans and caches nothing any more.
    pub fn turn_off(&mut self) {
        self.capacity = 0;
        self.forget();
    }

    /// The approximate memory in use, in bytes.
    #[cfg(test)]
    pub fn weight(&self) -> u64 {
        self.slots.values().map(|slot| slot.span.bytes as u64).sum()
    }

    fn slot_of(&mut self, key: &Key) -> Option<&mut Slot> {
        let (_, slot) = self
            .slots
            .range_mut::<Key, _>((Unbounded, Included(key)))
            .next_back()?;
        slot.span.keys.contains(key.as_ref()).then_some(slot)
    }

    /// The keys between the spans before and after a key that is in none.
    fn gap_around(&self, key: &Key) -> KeyRange {
        let before = self.slots.range::<Key, _>(..key).next_back();
        let start = before.and_then(|(_, slot)| slot.span.keys.end.clone());
        KeyRange {
            start: start.unwrap_or_default(),
            end: self.next_start(key).cloned(),
        }
    }

    fn next_start(&self, key: &Key) -> Option<&Key> {
        self.slots.range::<Key, _>(key..).next().map(|(start, _)| start)
    }

    fn remove(&mut self, start: &Key) {
        self.bytes -= self.slots.remove(start).map_or(0, |slot| slot.span.bytes);
    }

    fn make_room(&mut self) {
        while self.bytes > self.capacity && !self.slots.is_empty() {
            let mut ahead = self.slots.range_mut(std::mem::take(&mut self.hand)..);
            let unused =
                ahead.find_map(|(start, slot)| (!std::mem::take(&mut slot.is_used)).then(|| start.clone()));
            if let Some(start) = unused {
                self.remove(&start);
                self.hand = start.successor();
            }
        }
    }
}

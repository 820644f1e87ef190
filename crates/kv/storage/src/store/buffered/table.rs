//! A sorted table of changes in memory.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use smallvec::SmallVec;

use super::packed::{Packed, Records};
use crate::store::Direction;
use crate::store::tree::{ChangeRef, directed};

/// The memory of a change besides its key and value, in bytes, about.
const OVERHEAD_BYTES: usize = 128;
/// The most changes that a reader takes under one lock.
const MAX_CHUNK: usize = 128;

/// A short key is inlined in the tree's node, so that a search follows no pointer to compare it.
pub(super) type TableKey = SmallVec<u8, 64>;
/// A key with its new value; `None` removes it.
pub(super) type Change<S> = (TableKey, Option<S>);

/// A set of atomic changes.
pub struct Batch<S> {
    /// They take effect before the other changes.
    pub(super) bulk: Records,
    pub(super) changes: Vec<Change<S>>,
}

/// The last change of a key.
enum Slot<S> {
    Value(S),
    Removed {
        /// The size of the table before this removal's batch: a point in time.
        at: usize,
        /// What the table had for the key until then.
        before: Option<S>,
    },
}

impl<S> Slot<S> {
    fn value(&self) -> Option<&S> {
        match self {
            Self::Value(value) => Some(value),
            Self::Removed { .. } => None,
        }
    }

    /// The change as a range sees it that was opened at this size of the table, if it sees one.
    fn seen_from(&self, opened: usize) -> Option<Option<&S>> {
        match self {
            Self::Removed { at, before } if *at >= opened => before.as_ref().map(Some),
            _ => Some(self.value()),
        }
    }
}

/// The last change of each key.
pub(super) struct Table<S> {
    content: RwLock<Content<S>>,
    bytes: AtomicUsize,
    bulk_bytes: AtomicUsize,
}

struct Content<S> {
    /// If both have a key, its last change is here.
    changes: BTreeMap<TableKey, Slot<S>>,
    bulk: Packed,
}

impl<S> Default for Table<S> {
    fn default() -> Self {
        Self {
            content: RwLock::new(Content {
                changes: BTreeMap::new(),
                bulk: Packed::default(),
            }),
            bytes: AtomicUsize::new(0),
            bulk_bytes: AtomicUsize::new(0),
        }
    }
}

impl<S> Table<S> {
    /// At least the number of changed keys.
    pub fn count(&self) -> usize {
        let content = self.content.read();
        content.changes.len() + content.bulk.count()
    }

    /// Loses the other changes, for a mutation.
    pub fn keep_only_bulk(&self) {
        self.content.write().changes.clear();
    }

    /// The part of [`Self::bytes`] that bulk writes take.
    pub fn bulk_bytes(&self) -> usize {
        self.bulk_bytes.load(Ordering::Relaxed)
    }

    /// The memory of all changes so far, including replaced ones.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl<S: AsRef<[u8]> + Clone + for<'a> From<&'a [u8]>> Table<S> {
    /// Adds a batch atomically.
    pub fn extend(&self, batch: Batch<S>) {
        let size = |(key, value): &Change<S>| {
            OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, |value| value.as_ref().len())
        };
        let bulk_bytes = batch.bulk.bytes();
        let bytes = bulk_bytes + batch.changes.iter().map(size).sum::<usize>();
        let at = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut content = self.content.write();
        let Content { changes, bulk } = &mut *content;
        if bulk_bytes > 0 {
            self.bulk_bytes.fetch_add(bulk_bytes, Ordering::Relaxed);
            overwrite(changes, &batch.bulk);
            bulk.extend(batch.bulk);
        }
        for (key, value) in batch.changes {
            let slot = match value {
                Some(value) => Slot::Value(value),
                None => match changes.get(&key) {
                    Some(Slot::Removed { .. }) => continue,
                    slot => {
                        let before = slot.and_then(Slot::value).cloned();
                        Slot::Removed { at, before }
                    }
                },
            };
            changes.insert(key, slot);
        }
    }

    /// The change of this key, if there is one.
    pub fn get(&self, key: &[u8]) -> Option<Option<S>> {
        let content = self.content.read();
        match content.changes.get(key) {
            Some(slot) => Some(slot.value().cloned()),
            None => content.bulk.get(key).map(|value| Some(S::from(value))),
        }
    }

    /// Lends all changes, in the order of their keys.
    pub fn with_all<R>(&self, take: impl FnOnce(&mut dyn Iterator<Item = (&[u8], Option<S>)>) -> R) -> R {
        let content = self.content.read();
        let changes = content
            .changes
            .iter()
            .map(|(key, slot)| (key, slot.value().cloned()));
        let bulk = content.bulk.range(Bound::Unbounded, Bound::Unbounded);
        let mut all = merged(changes, bulk, Direction::Forward);
        take(&mut all)
    }

    /// The same as a list, without copies of the values.
    pub fn with_list<R>(&self, take: impl FnOnce(&[ChangeRef<'_>]) -> R) -> R {
        let content = self.content.read();
        let changes = content.changes.iter();
        let changes = changes.map(|(key, slot)| (key, slot.value().map(<S as AsRef<[u8]>>::as_ref)));
        let bulk = content.bulk.range(Bound::Unbounded, Bound::Unbounded);
        let mut all: Vec<ChangeRef<'_>> = Vec::with_capacity(content.changes.len() + content.bulk.count());
        all.extend(merged(changes, bulk, Direction::Forward));
        take(&all)
    }
}

/// Gives the changed keys among the records their new values.
fn overwrite<S: for<'a> From<&'a [u8]>>(changes: &mut BTreeMap<TableKey, Slot<S>>, records: &Records) {
    let mut records = records.iter().peekable();
    while let Some((key, value)) = records.next() {
        let mut later = changes.range_mut::<[u8], _>((Bound::Included(key), Bound::Unbounded));
        match later.next() {
            Some((changed, slot)) if changed.as_slice() == key => *slot = Slot::Value(S::from(value)),
            next => {
                // One search answers for all records up to the next changed key.
                let end = next.map(|(changed, _)| changed.as_slice());
                let is_unchanged = |other: &[u8]| key <= other && end.is_none_or(|end| other < end);
                while records.next_if(|(other, _)| is_unchanged(other)).is_some() {}
            }
        }
    }
}

/// The changes, and the records with other keys. Both are sorted in this direction.
fn merged<'a, S: From<&'a [u8]>>(
    changes: impl Iterator<Item = (&'a TableKey, Option<S>)>,
    bulk: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    direction: Direction,
) -> impl Iterator<Item = (&'a [u8], Option<S>)> {
    let (mut changes, mut bulk) = (changes.peekable(), bulk.peekable());
    std::iter::from_fn(move || {
        let record = bulk.next_if(|(key, _)| {
            changes.peek().is_none_or(|(changed, _)| match direction {
                Direction::Forward => *key < changed.as_slice(),
                Direction::Reverse => *key > changed.as_slice(),
            })
        });
        if let Some((key, value)) = record {
            return Some((key, Some(S::from(value))));
        }
        let (changed, value) = changes.next()?;
        bulk.next_if(|(key, _)| *key == changed.as_slice());
        Some((changed.as_slice(), value))
    })
}

/// The changes between two bounds. It may show later values, but no later removals: a removal can
/// rely on a compaction that the reader's snapshot of the engine does not have yet.
pub(super) fn range<S: Clone>(
    table: Option<Arc<Table<S>>>,
    start: &Bound<Vec<u8>>,
    end: &Bound<Vec<u8>>,
    direction: Direction,
) -> Range<S> {
    let [start, end] = [start, end].map(|bound| bound.as_ref().map(|key| TableKey::from(key.as_slice())));
    Range {
        opened: table.as_ref().map_or(0, |table| table.bytes()),
        table,
        start,
        end,
        direction,
        chunk: Vec::new().into_iter(),
        chunk_len: 1,
    }
}

/// Reads a table in growing chunks, because most readers want one change.
pub(super) struct Range<S> {
    /// `None` after the last chunk.
    table: Option<Arc<Table<S>>>,
    /// The size of the table when the range was opened.
    opened: usize,
    start: Bound<TableKey>,
    end: Bound<TableKey>,
    direction: Direction,
    chunk: std::vec::IntoIter<Change<S>>,
    chunk_len: usize,
}

impl<S: Clone + for<'a> From<&'a [u8]>> Range<S> {
    fn read_chunk(&mut self) {
        let Some(table) = self.table.take().filter(|_| !self.is_empty()) else {
            return;
        };
        let content = table.content.read();
        let Content { changes, bulk } = &*content;
        let rest = changes.range::<TableKey, _>((self.start.as_ref(), self.end.as_ref()));
        let rest = rest.filter_map(|(key, slot)| Some((key, slot.seen_from(self.opened)?)));
        let rest = directed(rest, self.direction);
        let chunk: Vec<Change<S>> = if bulk.is_empty() {
            let copy =
                |(key, value): (&TableKey, Option<&S>)| (TableKey::from(key.as_slice()), value.cloned());
            rest.take(self.chunk_len).map(copy).collect()
        } else {
            let [start, end] = [&self.start, &self.end].map(|bound| bound.as_ref().map(TableKey::as_slice));
            let records = directed(bulk.range(start, end), self.direction);
            let rest = rest.map(|(key, value)| (key, value.cloned()));
            let both = merged(rest, records, self.direction).take(self.chunk_len);
            both.map(|(key, value)| (TableKey::from(key), value)).collect()
        };
        let passed = match self.direction {
            Direction::Forward => &mut self.start,
            Direction::Reverse => &mut self.end,
        };
        drop(content);
        if let Some((last, _)) = chunk.get(self.chunk_len - 1) {
            *passed = Bound::Excluded(TableKey::from(last.as_slice()));
            self.table = Some(table);
        }
        self.chunk_len = MAX_CHUNK.min(self.chunk_len * 4);
        self.chunk = chunk.into_iter();
    }

    /// Whether the bounds leave no key. `BTreeMap::range` would panic for some of these.
    fn is_empty(&self) -> bool {
        use Bound::{Excluded, Included, Unbounded};
        match (&self.start, &self.end) {
            (Unbounded, _) | (_, Unbounded) => false,
            (Included(start), Included(end)) => start > end,
            (Included(start) | Excluded(start), Included(end) | Excluded(end)) => start >= end,
        }
    }
}

impl<S: Clone + for<'a> From<&'a [u8]>> Iterator for Range<S> {
    type Item = Change<S>;

    fn next(&mut self) -> Option<Change<S>> {
        if self.chunk.len() == 0 && self.table.is_some() {
            self.read_chunk();
        }
        self.chunk.next()
    }
}

//! A sorted table of changes in memory.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use smallvec::SmallVec;

use crate::store::Direction;
use crate::store::tree::directed;

/// The memory of a change besides its key and value, in bytes, about.
const OVERHEAD_BYTES: usize = 128;
/// The most changes that a reader takes under one lock.
const MAX_CHUNK: usize = 128;

/// A short key is inlined in the tree's node, so that a search follows no pointer to compare it.
pub(super) type TableKey = SmallVec<[u8; 64]>;
/// A key with its new value; `None` removes it.
pub(super) type Change<S> = (TableKey, Option<S>);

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
    changes: RwLock<BTreeMap<TableKey, Slot<S>>>,
    bytes: AtomicUsize,
}

impl<S> Default for Table<S> {
    fn default() -> Self {
        Self {
            changes: RwLock::default(),
            bytes: AtomicUsize::new(0),
        }
    }
}

impl<S> Table<S> {
    /// The number of changed keys.
    pub fn count(&self) -> usize {
        self.changes.read().len()
    }

    /// The memory of all changes so far, including replaced ones.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl<S: AsRef<[u8]> + Clone> Table<S> {
    /// Adds a batch atomically.
    pub fn extend(&self, batch: Vec<Change<S>>) {
        let size = |(key, value): &Change<S>| {
            OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, |value| value.as_ref().len())
        };
        let at = self
            .bytes
            .fetch_add(batch.iter().map(size).sum(), Ordering::Relaxed);
        let mut changes = self.changes.write();
        for (key, value) in batch {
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
        Some(self.changes.read().get(key)?.value().cloned())
    }

    /// Visits all changes in the order of their keys.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], Option<&S>)) {
        for (key, slot) in self.changes.read().iter() {
            visit(key, slot.value());
        }
    }
}

/// The changes between two bounds. It may show later values, but no later removals: a removal can
/// rely on a compaction that the reader's snapshot of the engine does not have yet.
pub(super) fn range<S: Clone>(
    table: Option<Arc<Table<S>>>,
    start: &Bound<Vec<u8>>,
    end: &Bound<Vec<u8>>,
    direction: Direction,
) -> Range<S> {
    let [start, end] = [start, end].map(|bound| bound.as_ref().map(|key| TableKey::from_slice(key)));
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

impl<S: Clone> Range<S> {
    fn read_chunk(&mut self) {
        let Some(table) = self.table.take().filter(|_| !self.is_empty()) else {
            return;
        };
        let changes = table.changes.read();
        let rest = changes.range::<TableKey, _>((self.start.as_ref(), self.end.as_ref()));
        let rest = rest.filter_map(|(key, slot)| Some((key, slot.seen_from(self.opened)?)));
        let copy = |(key, value): (&TableKey, Option<&S>)| (TableKey::from_slice(key), value.cloned());
        let rest = directed(rest, self.direction);
        let chunk: Vec<_> = rest.take(self.chunk_len).map(copy).collect();
        let passed = match self.direction {
            Direction::Forward => &mut self.start,
            Direction::Reverse => &mut self.end,
        };
        drop(changes);
        if let Some((last, _)) = chunk.get(self.chunk_len - 1) {
            *passed = Bound::Excluded(TableKey::from_slice(last));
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

impl<S: Clone> Iterator for Range<S> {
    type Item = Change<S>;

    fn next(&mut self) -> Option<Change<S>> {
        if self.chunk.len() == 0 && self.table.is_some() {
            self.read_chunk();
        }
        self.chunk.next()
    }
}

//! The records of bulk writes in memory, in the order of their arrival and with a sorted index.
//!
//! ```text
//! leaves    [a b c d] [e f x y] [z]      the places of the records, by key
//! buffers   a b c x y │ d e f z          keys and values, one buffer for each batch
//! ```
//! A record needs no allocation, and no search if it follows the last one. Any order is correct.

use std::ops::Bound;

/// A leaf with so many places is split.
const LEAF_PLACES: usize = if cfg!(test) { 8 } else { 512 };

/// Where a record is. Its value follows its key. A batch is far smaller than 4 GiB.
#[derive(Clone, Copy)]
struct Place {
    buffer: u32,
    key: u32,
    value: u32,
    end: u32,
}

impl Place {
    fn key(self, buffer: &[u8]) -> &[u8] {
        &buffer[self.key as usize..self.value as usize]
    }

    fn value(self, buffer: &[u8]) -> &[u8] {
        &buffer[self.value as usize..self.end as usize]
    }
}

/// The records of one batch.
#[derive(Default)]
pub(super) struct Records {
    buffer: Vec<u8>,
    places: Vec<Place>,
}

impl Records {
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(key);
        self.buffer.extend_from_slice(value);
        self.places.push(Place {
            buffer: 0,
            key: start as u32,
            value: (start + key.len()) as u32,
            end: self.buffer.len() as u32,
        });
    }

    /// Their memory in [`Packed`].
    pub fn bytes(&self) -> usize {
        self.buffer.len() + size_of_val(self.places.as_slice())
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let places = self.places.iter();
        places.map(move |place| (place.key(&self.buffer), place.value(&self.buffer)))
    }
}

/// A leaf, and an index up to its length.
type Cursor = (usize, usize);

/// The last value of each key.
#[derive(Default)]
pub(super) struct Packed {
    buffers: Vec<Box<[u8]>>,
    /// None is empty.
    leaves: Vec<Vec<Place>>,
}

impl Packed {
    pub fn is_empty(&self) -> bool {
        self.leaves.is_empty()
    }

    pub fn count(&self) -> usize {
        self.leaves.iter().map(Vec::len).sum()
    }

    pub fn extend(&mut self, records: Records) {
        let buffer = self.buffers.len() as u32;
        // A copy, because an allocator need not take the spare room of a vector back.
        self.buffers.push(records.buffer.as_slice().into());
        let mut cursor = (0, 0);
        for place in records.places {
            cursor = self.insert(Place { buffer, ..place }, cursor);
        }
    }

    /// Tries `hint` first. Returns the hint for a slightly greater key.
    fn insert(&mut self, place: Place, hint: Cursor) -> Cursor {
        if self.is_empty() {
            self.leaves.push(vec![place]);
            return (0, 1);
        }
        let key = self.key(place);
        let is_gap = self.is_gap_for(hint, key);
        let (leaf, index) = match is_gap {
            true => hint,
            false => self.seek(|other| other < key),
        };
        let found = self.leaves[leaf].get(index);
        let replaces = !is_gap && found.is_some_and(|found| self.key(*found) == key);
        let places = &mut self.leaves[leaf];
        match replaces {
            true => places[index] = place,
            false => places.insert(index, place),
        }
        if places.len() < LEAF_PLACES {
            return (leaf, index + 1);
        }
        let lower = places.drain(..LEAF_PLACES / 2).collect();
        self.leaves.insert(leaf, lower);
        (0, 0)
    }

    /// Whether the key lies strictly between the records before and at the cursor.
    fn is_gap_for(&self, (leaf, index): Cursor, key: &[u8]) -> bool {
        let (before, after) = self.leaves[leaf].split_at(index);
        let next = after.first().or_else(|| self.leaves.get(leaf + 1)?.first());
        before.last().is_some_and(|place| self.key(*place) < key)
            && next.is_none_or(|place| key < self.key(*place))
    }

    /// The first record whose key is not before, or else the end of the last leaf.
    fn seek(&self, is_before: impl Fn(&[u8]) -> bool) -> Cursor {
        let Some((_, others)) = self.leaves.split_last() else {
            return (0, 0);
        };
        let is_passed = |place: &Place| is_before(self.key(*place));
        let leaf = others.partition_point(|places| places.last().is_some_and(is_passed));
        (leaf, self.leaves[leaf].partition_point(is_passed))
    }

    fn key(&self, place: Place) -> &[u8] {
        place.key(&self.buffers[place.buffer as usize])
    }

    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let mut found = self.range(Bound::Included(key), Bound::Included(key));
        found.next().map(|(_, value)| value)
    }

    /// The records between two bounds, which must be in order.
    pub fn range<'a>(
        &'a self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let (first, from) = self.seek(|key| match start {
            Bound::Included(start) => key < start,
            Bound::Excluded(start) => key <= start,
            Bound::Unbounded => false,
        });
        let (last, to) = self.seek(|key| match end {
            Bound::Included(end) => key <= end,
            Bound::Excluded(end) => key < end,
            Bound::Unbounded => true,
        });
        let places = (first..self.leaves.len().min(last + 1)).flat_map(move |leaf| {
            let places = &self.leaves[leaf];
            let from = if leaf == first { from } else { 0 };
            let to = if leaf == last { to } else { places.len() };
            &places[from..to]
        });
        places.map(move |place| {
            let buffer = &self.buffers[place.buffer as usize];
            (place.key(buffer), place.value(buffer))
        })
    }
}

//! Writes in one allocation, which are sorted once. The sort moves small slots, and reads a key
//! only if the prefixes in two slots are equal.

use std::hash::BuildHasher;

use bytes::{Bytes, BytesMut};
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use meridian_types::Write;

use crate::pipeline::write;

const PREFIX_BYTES: usize = size_of::<u128>();
const BLOCK_BYTES: usize = 32 << 10;
const DELETION: u32 = u32::MAX;

#[derive(Default)]
pub(super) struct Arena {
    /// Each key, followed by its value.
    bytes: Vec<u8>,
    /// The oldest first.
    slots: Vec<Slot>,
    /// The newest slot of each key among the first `hashed` ones. Only reads fill it.
    newest: HashTable<usize>,
    hashed: usize,
    hasher: RandomState,
}

struct Slot {
    /// The first bytes after those that all keys share, padded with zeros. The sort sets it.
    prefix: u128,
    start: usize,
    key_bytes: u32,
    /// Or [`DELETION`].
    value_bytes: u32,
}

/// The newest write of each key, ascending. They are copied into small blocks, so that a chunk
/// which still commits does not keep the arena after its memory has ceased to count.
pub(super) struct Sorted {
    bytes: Vec<u8>,
    block: BytesMut,
    slots: std::vec::IntoIter<Slot>,
}

impl Slot {
    fn key<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.start..][..self.key_bytes as usize]
    }

    fn value<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let start = self.start + self.key_bytes as usize;
        (self.value_bytes != DELETION).then(|| &bytes[start..][..self.value_bytes as usize])
    }
}

/// Doubling would leave up to half of the counted memory unused.
fn make_room<T>(items: &mut Vec<T>, more: usize) {
    if items.capacity() - items.len() < more {
        items.reserve_exact(more.max(items.len() / 4));
    }
}

impl Arena {
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.slots.capacity() * size_of::<Slot>() + self.newest.allocation_size()
    }

    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        make_room(&mut self.slots, 1);
        self.slots.push(Slot {
            prefix: 0,
            start: self.bytes.len(),
            key_bytes: key.len() as u32,
            value_bytes: value.map_or(DELETION, |value| value.len() as u32),
        });
        let value = value.unwrap_or_default();
        make_room(&mut self.bytes, key.len() + value.len());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
    }

    /// The newest write of a key, if it has one.
    pub(super) fn get(&mut self, key: &[u8]) -> Option<Option<Bytes>> {
        if self.slots.is_empty() {
            return None;
        }
        let (bytes, slots, hasher) = (&self.bytes[..], &self.slots[..], &self.hasher);
        let hash = |at: &usize| hasher.hash_one(slots[*at].key(bytes));
        for (at, slot) in (self.hashed..).zip(&slots[self.hashed..]) {
            let is_same = |other: &usize| slots[*other].key(bytes) == slot.key(bytes);
            self.newest.entry(hash(&at), is_same, hash).insert(at);
        }
        self.hashed = slots.len();
        let at = self
            .newest
            .find(hasher.hash_one(key), |at| slots[*at].key(bytes) == key)?;
        Some(slots[*at].value(bytes).map(Bytes::copy_from_slice))
    }

    /// Takes out all writes.
    pub(super) fn sort(&mut self) -> Sorted {
        let Self { bytes, mut slots, .. } = std::mem::take(self);
        let mut shared = slots.first().map(|slot| slot.key(&bytes)).unwrap_or_default();
        for slot in &slots {
            while !slot.key(&bytes).starts_with(shared) {
                shared = &shared[..shared.len() - 1];
            }
        }
        for slot in &mut slots {
            let (rest, mut prefix) = (&slot.key(&bytes)[shared.len()..], [0; PREFIX_BYTES]);
            let length = rest.len().min(PREFIX_BYTES);
            prefix[..length].copy_from_slice(&rest[..length]);
            slot.prefix = u128::from_be_bytes(prefix);
        }
        let compare = |a: &Slot, b: &Slot| {
            a.prefix
                .cmp(&b.prefix)
                .then_with(|| a.key(&bytes).cmp(b.key(&bytes)))
        };
        // The newest write of a key comes first, and stays.
        slots.sort_unstable_by(|a, b| compare(a, b).then(b.start.cmp(&a.start)));
        slots.dedup_by(|a, b| compare(a, b).is_eq());
        Sorted {
            bytes,
            block: BytesMut::new(),
            slots: slots.into_iter(),
        }
    }
}

impl Iterator for Sorted {
    type Item = Write;

    fn next(&mut self) -> Option<Write> {
        let (slot, bytes) = (self.slots.next()?, &self.bytes);
        let block = &mut self.block;
        let mut copy = |part: &[u8]| {
            if block.capacity() < part.len() {
                *block = BytesMut::with_capacity(BLOCK_BYTES.min(bytes.len()).max(part.len()));
            }
            block.extend_from_slice(part);
            block.split().freeze()
        };
        let key = copy(slot.key(bytes));
        Some(write(key, slot.value(bytes).map(copy)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.slots.size_hint()
    }
}

impl ExactSizeIterator for Sorted {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_sorted_write_does_not_keep_the_arena() {
        let mut arena = Arena::default();
        arena.add(b"key", Some(b"value"));
        let mut sorted = arena.sort();
        let Write { key, value } = sorted.next().unwrap();
        for part in [key.0, value.unwrap()] {
            assert!(!sorted.bytes.as_ptr_range().contains(&part.as_ptr()));
        }
    }

    #[test]
    fn it_agrees_with_a_map_on_keys_that_differ_in_padding_or_after_the_prefix() {
        let (mut arena, mut map) = (Arena::default(), BTreeMap::<Bytes, Option<Bytes>>::new());
        for n in 0..300_usize {
            let key = Bytes::from([vec![7_u8; 3], vec![0; n * 7 % 23], vec![255; n % 3]].concat());
            let value = (n % 5 > 1).then(|| Bytes::from(vec![n as u8; n % 4]));
            if n % 4 == 1 {
                assert_eq!(arena.get(&key), map.get(&key).cloned());
            }
            arena.add(&key, value.as_deref());
            map.insert(key, value);
        }
        assert!(arena.sort().map(|write| (write.key.0, write.value)).eq(map));
        assert_eq!((arena.memory_bytes(), arena.sort().len()), (0, 0));
    }
}

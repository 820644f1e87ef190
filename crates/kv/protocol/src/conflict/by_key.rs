//! The entries of [`RecentWrites`](super::RecentWrites) by their keys.
//!
//! A hash table moves all its entries when it grows, and its owner decides nothing meanwhile. With
//! a million entries that would stop every writer of the range. So there are many small tables.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};

use hashbrown::HashTable;
use meridian_types::Key;

use super::entry::Entry;

/// There is a table for about so many bytes of the limit, up to a maximum.
const BYTES_PER_TABLE: usize = 1 << 20;
const MAX_TABLES: usize = 256;

/// No result depends on the hashes.
#[derive(Clone, Debug)]
pub(super) struct ByKey {
    /// Their number is a power of two.
    tables: Vec<HashTable<(Key, Entry)>>,
    hashing: RandomState,
}

impl Hash for ByKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let entries = self.tables.iter().flatten().map(|(key, entry)| (key, entry));
        BTreeMap::from_iter(entries).hash(state);
    }
}

impl ByKey {
    pub(super) fn new(limit_bytes: usize) -> Self {
        let count = (limit_bytes / BYTES_PER_TABLE).clamp(1, MAX_TABLES);
        Self {
            tables: vec![HashTable::new(); count.next_power_of_two()],
            hashing: RandomState::new(),
        }
    }

    /// The position of a key's table, and its hash. A table uses only the lowest and highest bits.
    fn place(&self, key: &Key) -> (usize, u64) {
        let hash = self.hashing.hash_one(key);
        ((hash >> 32) as usize & (self.tables.len() - 1), hash)
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Entry> {
        let (table, hash) = self.place(key);
        let (_, entry) = self.tables[table].find(hash, |(own, _)| own == key)?;
        Some(entry)
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut Entry> {
        let (table, hash) = self.place(key);
        let (_, entry) = self.tables[table].find_mut(hash, |(own, _)| own == key)?;
        Some(entry)
    }

    /// The key must have no entry.
    pub(super) fn insert(&mut self, key: Key, entry: Entry) {
        let ((table, hash), hashing) = (self.place(&key), &self.hashing);
        self.tables[table].insert_unique(hash, (key, entry), |(key, _)| hashing.hash_one(key));
    }

    pub(super) fn remove(&mut self, key: &Key) {
        let (table, hash) = self.place(key);
        if let Ok(found) = self.tables[table].find_entry(hash, |(own, _)| own == key) {
            found.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_a_common_prefix_spread_over_all_tables() {
        let key = |number: u64| Key::from(&number.to_be_bytes()[..]);
        let mut by_key = ByKey::new(50 * BYTES_PER_TABLE);
        for number in 0..64_000 {
            by_key.insert(key(number), Entry::new(number));
        }
        assert!(by_key.tables.iter().all(|table| table.len() < 2_000));
        (0..64_000)
            .step_by(2)
            .for_each(|number| by_key.remove(&key(number)));
        for number in 0..64_000 {
            let found = by_key.get(&key(number)).map(|entry| entry.number);
            assert_eq!(found, (number % 2 == 1).then_some(number));
        }
    }
}

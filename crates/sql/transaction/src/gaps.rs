//! The gaps between the stored keys of a snapshot.
//!
//! A loop or a row trigger that inserts rows with a serial key asks for one missing key after
//! another, in ascending order. One range read finds the next stored key, and so answers for all
//! keys before that. Gaps lie beneath the layers, the write buffer and the read set, which still
//! see each single key.

use std::ops::Range;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Transaction, first_keys};
use meridian_sql_types::SqlResult;
use parking_lot::Mutex;

/// After so many ascending misses, a range read is likely to pay off.
const MIN_MISSES: usize = 4;
const MAX_INDEXES: usize = 32;

/// One gap for each of the first indexes in which a key was missing.
#[derive(Default)]
pub(crate) struct Gaps(Mutex<Vec<Index>>);

#[derive(Default)]
struct Index {
    /// The storage id and the index id.
    id: (u32, u32),
    last_miss: Bytes,
    /// How many misses in a row were ascending.
    misses: usize,
    /// How many further misses the next range read needs, because the earlier ones saved little.
    backoff: usize,
    /// No key of this range is stored.
    gap: Range<Bytes>,
    /// How many keys were found in that range.
    hits: usize,
}

fn index_of(key: &[u8]) -> Option<(u32, u32)> {
    keys::storage(key).zip(keys::index_of(key))
}

impl Index {
    fn is_due(&self, key: &Bytes) -> bool {
        self.misses >= MIN_MISSES + self.backoff && *key > self.last_miss && !self.gap.contains(key)
    }

    fn learn(&mut self, gap: Range<Bytes>) {
        self.backoff = match self.hits >= MIN_MISSES {
            true => 0,
            false => 2 * self.backoff + MIN_MISSES,
        };
        (self.gap, self.misses, self.hits) = (gap, 0, 0);
    }

    fn hit(&mut self, key: &Bytes) -> bool {
        let is_hit = self.gap.contains(key);
        self.hits += usize::from(is_hit);
        is_hit
    }
}

impl Gaps {
    fn with_index<T>(&self, key: &Bytes, work: impl FnOnce(&mut Index) -> T) -> Option<T> {
        let id = index_of(key)?;
        self.0.lock().iter_mut().find(|index| index.id == id).map(work)
    }

    /// Counts the misses of a read.
    pub(crate) fn note(&self, keys: &[Bytes], found: &[Option<Bytes>]) {
        for (key, _) in keys.iter().zip(found).filter(|(_, value)| value.is_none()) {
            let Some(id) = index_of(key) else { continue };
            let mut indexes = self.0.lock();
            if indexes.len() < MAX_INDEXES && indexes.iter().all(|index| index.id != id) {
                indexes.push(Index {
                    id,
                    ..Index::default()
                });
            }
            if let Some(index) = indexes.iter_mut().find(|index| index.id == id) {
                index.misses = if *key > index.last_miss {
                    index.misses + 1
                } else {
                    1
                };
                index.last_miss = key.clone();
            }
        }
    }

    /// Whether a key lies in a gap, or probably in one that is worth finding.
    pub(crate) fn may_cover(&self, key: &Bytes) -> bool {
        self.with_index(key, |index| index.gap.contains(key) || index.is_due(key)) == Some(true)
    }

    /// Whether a key is certainly not stored. Finds its gap if that is due.
    pub(crate) async fn cover(&self, txn: &dyn Transaction, key: &Bytes) -> SqlResult<bool> {
        let due = self.with_index(key, |index| index.is_due(key).then_some(index.id));
        if let Some((storage, id)) = due.flatten() {
            let (_, end) = keys::entries(storage, id);
            let next = first_keys(txn, key.clone(), end.clone(), 1).await?;
            // A slice would keep the whole message of the store in memory.
            let end = next.first().map_or(end, |(next, _)| Bytes::copy_from_slice(next));
            self.with_index(key, |index| index.learn(key.clone()..end));
        }
        Ok(self.hit(key))
    }

    /// Whether a key lies in a known gap, which then counts as useful.
    pub(crate) fn hit(&self, key: &Bytes) -> bool {
        self.with_index(key, |index| index.hit(key)) == Some(true)
    }
}

//! One shard of the cache: the newest versions of some keys, and a count of changes. Callers hold
//! its lock.

use std::hash::{BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use meridian_protocol::visibility::Version;
use meridian_types::Timestamp;
use meridian_types::mutation::{Rule, is_broken};
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use smallvec::SmallVec;

use crate::store::VersionWrite;

/// The same hash in every process, so that simulations are reproducible. Clients that choose keys
/// with colliding hashes can slow down one shard.
type Hashing = BuildHasherDefault<DefaultHasher>;

/// Most keys fit into the slot of their entry, which spares a lookup one wait for the memory.
type CachedKey = SmallVec<u8, 24>;

/// The newest version of a key; `None` if it has no version.
type Newest = Option<Version<Bytes>>;

/// The approximate memory of an entry without its key and value: a slot in the table and up to
/// three heap allocations.
const ENTRY_BYTES: u64 = 192;
/// One entry takes at most this fraction of a shard.
const LARGEST_PART: u64 = 4;
/// A larger entry is not cached. The search that it would save costs little beside its transfer,
/// and the chunks of one large SQL value would evict thousands of rows.
const MAX_ENTRY_BYTES: u64 = 64 << 10;

/// Why a lookup has no answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Miss {
    /// Ask the engine, and do not cache its answer.
    Bypass,
    /// The key is not cached. `changes` is the current count of changes.
    Absent { changes: u64 },
}

pub(super) struct Shard {
    /// Counts applied versions and clearings of the shard.
    changes: u64,
    is_off: bool,
    largest: u64,
    newest: Cache<CachedKey, Newest, EntryWeight, Hashing>,
}

impl Shard {
    /// An empty shard of about `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        let lifecycle = DefaultLifecycle::default();
        Self {
            changes: 0,
            is_off: false,
            largest: capacity / LARGEST_PART,
            newest: Cache::with(capacity, EntryWeight, Hashing::default(), lifecycle),
        }
    }

    pub fn resize(&mut self, capacity: u64) {
        self.largest = capacity / LARGEST_PART;
        self.newest.set_capacity(capacity);
    }

    /// The answer that the engine would give.
    pub fn look_up(&self, key: &[u8], at: Timestamp) -> Result<&Newest, Miss> {
        if self.is_off {
            return Err(Miss::Bypass);
        }
        match self.newest.get(key) {
            None => Err(Miss::Absent {
                changes: self.changes,
            }),
            Some(Some(version)) if version.timestamp > at => Err(Miss::Bypass),
            Some(newest) => Ok(newest),
        }
    }

    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Whether it lacks the key, and has room for keys that nobody has asked for. Its last quarter
    /// is not for them, so that they evict no others.
    pub fn may_read_ahead(&self, key: &[u8]) -> bool {
        let has_room = self.newest.weight() + self.largest < self.newest.capacity();
        !self.is_off && has_room && self.newest.peek(key).is_none()
    }

    /// Caches the engine's newest version, unless the shard has changed since `changes` was read:
    /// then the engine's answer may be outdated.
    pub fn keep(&mut self, key: &[u8], newest: Option<&Version<Bytes>>, changes: u64) {
        let is_stale = self.changes != changes && !is_broken(Rule::CacheNewest);
        if !is_stale && self.fits(key, newest.and_then(|version| version.value.as_ref())) {
            self.newest.insert(CachedKey::from(key), newest.map(own));
        }
    }

    /// Updates the key after the engine has applied a write. Does not add keys that are not cached,
    /// so that pure writes cost only a lookup.
    pub fn applied(&mut self, write: &VersionWrite) {
        self.changes += 1;
        let key = write.key.as_ref();
        let fits = self.fits(key, write.value.as_ref());
        let Some(mut entry) = self.newest.peek_mut(key) else {
            return;
        };
        let known: &mut Newest = &mut entry;
        // Streams progress independently: a newer version may have arrived first.
        if known
            .as_ref()
            .is_some_and(|known| known.timestamp > write.timestamp)
        {
            return;
        }
        let version = || Version {
            timestamp: write.timestamp,
            value: write.value.as_ref().map(copy),
        };
        // A change in place saves a second search, but evicts nothing.
        let before = known.as_ref().and_then(|known| known.value.as_ref());
        if fits && bytes(key, write.value.as_ref()) <= bytes(key, before) {
            *known = Some(version());
            return;
        }
        drop(entry);
        if fits {
            // A write does not count as a use of the entry.
            let replaced = self.newest.replace(CachedKey::from(key), Some(version()), true);
            debug_assert!(replaced.is_ok(), "it was there");
        } else {
            self.newest.remove(key);
        }
    }

    /// Like [`Self::applied`] for writes with ascending keys, which may belong to any shard.
    pub fn applied_ascent(&mut self, writes: &[VersionWrite]) {
        let Some((first, last)) = writes.first().zip(writes.last()) else {
            return;
        };
        self.changes += 1;
        let bounds = &first.key.0[..]..=&last.key.0[..];
        let keys = self.newest.iter().map(|(key, _)| key.as_slice());
        let written: Vec<usize> = keys
            .filter(|key| bounds.contains(key))
            .filter_map(|key| writes.binary_search_by(|write| write.key.0[..].cmp(key)).ok())
            .collect();
        for index in written {
            self.applied(&writes[index]);
        }
    }

    /// The number of cached keys.
    pub fn count(&self) -> usize {
        self.newest.len()
    }

    /// Removes all entries after the engine's content was replaced.
    pub fn forget(&mut self) {
        self.changes += 1;
        self.newest.clear();
    }

    /// Removes all entries and caches nothing any more.
    pub fn turn_off(&mut self) {
        self.is_off = true;
        self.forget();
    }

    fn fits(&self, key: &[u8], value: Option<&Bytes>) -> bool {
        bytes(key, value) <= self.largest.min(MAX_ENTRY_BYTES)
    }

    /// The approximate memory in use, in bytes.
    #[cfg(test)]
    pub fn weight(&self) -> u64 {
        self.newest.weight()
    }
}

/// The approximate memory of entries.
#[derive(Clone)]
struct EntryWeight;

impl Weighter<CachedKey, Newest> for EntryWeight {
    fn weight(&self, key: &CachedKey, newest: &Newest) -> u64 {
        bytes(key, newest.as_ref().and_then(|version| version.value.as_ref()))
    }
}

fn bytes(key: &[u8], value: Option<&Bytes>) -> u64 {
    ENTRY_BYTES + (key.len() + value.map_or(0, Bytes::len)) as u64
}

fn own(version: &Version<Bytes>) -> Version<Bytes> {
    Version {
        timestamp: version.timestamp,
        value: version.value.as_ref().map(copy),
    }
}

/// Copies the value, because a slice would keep the whole message or block of the engine in memory.
fn copy(value: &Bytes) -> Bytes {
    Bytes::copy_from_slice(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_is_not_cached_although_there_is_room() {
        let mut shard = Shard::new(4 << 20);
        for (key, length, is_cached) in [(b"a", 32 << 10, true), (b"b", 256 << 10, false)] {
            let version = Version {
                timestamp: Timestamp::MAX,
                value: Some(Bytes::from(vec![0_u8; length])),
            };
            shard.keep(key, Some(&version), shard.changes());
            assert_eq!(shard.look_up(key, Timestamp::MAX).is_ok(), is_cached);
        }
    }
}

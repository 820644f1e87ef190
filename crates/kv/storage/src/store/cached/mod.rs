//! Caches the newest versions of keys that are read, in front of an engine.
//!
//! ```text
//! newest(k, at) ── cached, not newer than at ─> the answer
//!               ── cached, but newer ─────────> the engine's answer at `at`, not cached
//!               ── not cached ── the engine's newest of all ── cached, if nothing changed meanwhile
//! visit_newest  ── the same, but a miss reads ahead while the cache has room
//! walk          ── the same for spans of neighbouring keys, in the other half of the memory
//! walk_values   ── the same, but it skips holes: ranges that have only tombstones
//! walk_borrowed ── the same as walk, but the rest of a long scan is streamed from the engine
//! apply(batch)  ── the engine applies ── then the cached versions of its keys are updated
//! ```
//! Invariant: the cached version of a key is the newest one in all batches whose `apply` has
//! returned. Or it is a tombstone that the engine has removed with everything that it hid, which
//! reads the same.
//!
//! Or it is hidden by a deletion of its range, which [`super::HidingStore`] in front of this cache
//! knows.
//!
//! Caveat: while `apply` runs, a reader may get the previous version. That is correct: a timestamp
//! is read only when nothing at or below it will be applied any more (R5), and a range is closed
//! only after `apply` has returned.
//!
//! The cache starts empty. A write updates a cached key or span, and adds none.

mod admission;
mod holes;
mod shard;
mod skipping;
mod spans;
mod walk;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use meridian_protocol::deletions::RangeDeletion;
use meridian_protocol::visibility::Version;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{ClusterVersion, Key, KeyRange, StreamId, Timestamp};
use parking_lot::{Mutex, MutexGuard};

use super::{
    AppliedBatch, BULK_ASCENT, Direction, Progress, Swept, VersionRef, VersionStore, VersionWrite, Visit,
    VisitNewest, VisitRef, VisitVersion, stop_if,
};
use crate::error::StoreError;
use admission::{Admission, Chunk};
use holes::Holes;
use shard::{Miss, Shard};
use spans::Spans;
use walk::Walk;

type Result<T> = std::result::Result<T, StoreError>;

/// The number of shards, so that readers rarely contend for a lock.
const SHARDS: u64 = 16;
/// Smaller caches have a single shard, because the parts would hold almost nothing.
const MIN_SHARDED_BYTES: u64 = 1 << 20;
/// The most versions, and about the most bytes of values, that one miss reads ahead.
const READ_AHEAD_STEPS: usize = 32;
const READ_AHEAD_BYTES: usize = 8 << 10;

/// Counts the lookups of keys.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    /// Lookups answered from the cache.
    pub hits: AtomicU64,
    /// Lookups that asked the engine.
    pub misses: AtomicU64,
}

/// An engine with a cache of newest versions.
pub(crate) struct CachedStore {
    engine: Arc<dyn VersionStore>,
    shards: Box<[Mutex<Shard>]>,
    spans: Mutex<Spans>,
    holes: Mutex<Holes>,
    admission: Mutex<Admission>,
    lookups: Arc<Lookups>,
}

impl CachedStore {
    pub fn new(engine: Arc<dyn VersionStore>, capacity: u64, lookups: Arc<Lookups>) -> Self {
        let count = if capacity < MIN_SHARDED_BYTES { 1 } else { SHARDS };
        let shards = (0..count).map(|_| Mutex::new(Shard::new(capacity / 2 / count)));
        Self {
            engine,
            shards: shards.collect(),
            spans: Mutex::new(Spans::new(capacity / 2)),
            holes: Mutex::new(Holes::new(capacity)),
            admission: Mutex::new(Admission::new(capacity / 2)),
            lookups,
        }
    }

    /// Changes the capacity, and evicts what exceeds it.
    pub fn resize(&self, capacity: u64) {
        for shard in &self.shards {
            shard.lock().resize(capacity / 2 / self.shards.len() as u64);
        }
        self.spans.lock().resize(capacity / 2);
        self.holes.lock().resize(capacity);
        self.admission.lock().resize(capacity / 2);
    }

    fn shard_index(&self, key: &[u8]) -> usize {
        usize::try_from(crc32c::crc32c(key)).unwrap_or_default() % self.shards.len()
    }

    fn shard(&self, key: &[u8]) -> MutexGuard<'_, Shard> {
        self.shards[self.shard_index(key)].lock()
    }

    fn count_lookup(&self, is_hit: bool) {
        let count = match is_hit {
            true => &self.lookups.hits,
            false => &self.lookups.misses,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Asks the engine after a miss, and caches the key if it was absent.
    fn read_through(&self, key: &[u8], at: Timestamp, miss: Miss) -> Result<Option<Version<Bytes>>> {
        let Miss::Absent { changes } = miss else {
            return self.engine.newest(key, at);
        };
        // Ask for the newest of all, not for the newest at `at`: only that one may be cached.
        let newest_of = if is_broken(Rule::CacheNewest) {
            at
        } else {
            Timestamp::MAX
        };
        let newest = self.engine.newest(key, newest_of)?;
        self.shard(key).keep(key, newest.as_ref(), changes);
        match newest {
            Some(version) if version.timestamp > at => self.engine.newest(key, at),
            newest => Ok(newest),
        }
    }

    /// Caches some keys from `first` on, up to one that is cached already. The engine needs far
    /// longer to find a key than to go on to the next. Returns the newest version of `first`, if it
    /// has read one, also if a concurrent write keeps that out of the cache.
    fn read_ahead(&self, first: &[u8], among: &KeyRange) -> Result<Option<Version<Bytes>>> {
        let changes: Vec<u64> = self.shards.iter().map(|shard| shard.lock().changes()).collect();
        let keys = KeyRange {
            start: Key::from(first),
            end: among.end.clone(),
        };
        let (mut found, mut bytes) = (Vec::with_capacity(READ_AHEAD_STEPS), 0_usize);
        let mut collect = |key: Key, version: Version<Bytes>| {
            let index = self.shard_index(&key.0);
            let is_wanted = self.shards[index].lock().may_read_ahead(&key.0);
            bytes += version.value.as_ref().map_or(0, Bytes::len);
            if is_wanted {
                found.push((index, key, version));
            }
            stop_if(!is_wanted || bytes >= READ_AHEAD_BYTES)
        };
        self.engine.walk(
            &keys,
            Timestamp::MAX,
            Direction::Forward,
            READ_AHEAD_STEPS,
            &mut collect,
        )?;
        let mut newest = None;
        for (index, key, version) in found {
            self.shards[index]
                .lock()
                .keep(&key.0, Some(&version), changes[index]);
            if key.0[..] == *first {
                newest = Some(version);
            }
        }
        Ok(newest)
    }

    /// Looks each write up in the cache, or each cached key in a bulk write that has more keys.
    fn update_shards(&self, writes: &[VersionWrite]) {
        let update = |write: &VersionWrite| self.shard(write.key.as_ref()).applied(write);
        let cached = || {
            self.shards
                .iter()
                .map(|shard| shard.lock().count())
                .sum::<usize>()
        };
        if writes.len() < BULK_ASCENT || writes.len() < cached() {
            writes.iter().for_each(update);
            return;
        }
        let least = cached().max(BULK_ASCENT);
        for ascent in writes.chunk_by(|write, next| write.key < next.key) {
            match ascent.len() < least {
                true => ascent.iter().for_each(update),
                false => self
                    .shards
                    .iter()
                    .for_each(|shard| shard.lock().applied_ascent(ascent)),
            }
        }
    }

    /// Updates the cache after a change of the engine. If the change failed, the engine's content
    /// is unknown, so the cache is turned off for good.
    fn after<R>(&self, changed: Result<R>, tell: impl FnOnce(&Self)) -> Result<R> {
        match &changed {
            Ok(_) => tell(self),
            Err(_) => {
                self.shards.iter().for_each(|shard| shard.lock().turn_off());
                self.spans.lock().turn_off();
                self.holes.lock().turn_off();
            }
        }
        changed
    }

    #[cfg(test)]
    pub fn lookups(&self) -> &Lookups {
        &self.lookups
    }

    /// The approximate memory in use, in bytes.
    #[cfg(test)]
    pub fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.lock().weight()).sum::<u64>() + self.spans.lock().weight()
    }

    /// Visits all keys, from cached spans where there are any.
    fn walk_spans(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut VisitRef<'_>,
    ) -> Result<Option<Key>> {
        let walk = Walk {
            store: self,
            rest: range.clone(),
            at,
            steps_left: max_steps.max(1),
            visit,
        };
        match direction {
            Direction::Forward => walk.run::<true>(),
            Direction::Reverse => walk.run::<false>(),
        }
    }

    /// Runs a walk, and notes how far it has taken its scan.
    fn tracked(
        &self,
        range: &KeyRange,
        direction: Direction,
        walk: impl FnOnce(&mut Chunk) -> Result<Option<Key>>,
    ) -> Result<Option<Key>> {
        let mut chunk = Chunk::default();
        let resume = walk(&mut chunk)?;
        if direction == Direction::Forward {
            self.admission.lock().passed(range, resume.as_ref(), &chunk);
        }
        Ok(resume)
    }

    fn forget(&self) {
        self.forget_versions();
        self.holes.lock().forget();
    }

    fn forget_versions(&self) {
        self.shards.iter().for_each(|shard| shard.lock().forget());
        self.spans.lock().forget();
    }
}

impl VersionStore for CachedStore {
    fn apply(&self, batch: &AppliedBatch) -> Result<()> {
        self.after(self.engine.apply(batch), |cached| {
            cached.update_shards(&batch.versions);
            cached.spans.lock().applied(&batch.versions);
            // After the spans, because a survey that begins later must see the batch in them.
            cached.holes.lock().applied(&batch.versions);
        })
    }

    fn load(&self, sorted: &[VersionWrite]) -> Result<()> {
        self.after(self.engine.load(sorted), Self::forget)
    }

    fn allow_formats(&self, version: ClusterVersion) {
        self.engine.allow_formats(version);
    }

    fn is_write_stalled(&self) -> bool {
        self.engine.is_write_stalled()
    }

    fn newest(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>> {
        let found = self.shard(key).look_up(key, at).cloned();
        self.count_lookup(found.is_ok());
        found.or_else(|miss| self.read_through(key, at, miss))
    }

    fn visit_newest(
        &self,
        key: &[u8],
        among: &KeyRange,
        at: Timestamp,
        visit: &mut VisitNewest<'_>,
    ) -> Result<()> {
        let shard = self.shard(key);
        let found = shard.look_up(key, at);
        if let Ok(Some(version)) = found {
            visit(version);
        }
        let miss = found.err();
        let reads_ahead = matches!(miss, Some(Miss::Absent { .. })) && shard.may_read_ahead(key);
        drop(shard);
        self.count_lookup(miss.is_none());
        let Some(miss) = miss else { return Ok(()) };
        let newest = match reads_ahead {
            true => self.read_ahead(key, among)?,
            false => None,
        };
        let visible = match newest {
            Some(version) if version.timestamp <= at => Some(version),
            Some(_) => self.engine.newest(key, at)?,
            None => self.read_through(key, at, miss)?,
        };
        visible.iter().for_each(visit);
        Ok(())
    }

    fn is_cached(&self, key: &[u8], at: Timestamp) -> bool {
        self.shard(key).look_up(key, at).is_ok()
    }

    fn walk(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        self.tracked(range, direction, |chunk| {
            self.walk_spans(range, at, direction, max_steps, &mut |key, version| {
                chunk.note(&key.0, version.value.as_deref());
                visit(key.clone(), version.clone())
            })
        })
    }

    fn walk_borrowed(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<Option<Key>> {
        self.tracked(range, Direction::Forward, |chunk| {
            let mut noting = |version: VersionRef<'_>| {
                chunk.note(version.key, version.value);
                visit(version)
            };
            if self.is_streamed(&range.start) {
                return self.engine.stream(range, at, max_steps, &mut noting);
            }
            self.walk_spans(range, at, Direction::Forward, max_steps, &mut |key, version| {
                noting(VersionRef::new(key, version))
            })
        })
    }

    fn borders(&self, range: &KeyRange, versions: u64, count: usize) -> Vec<Key> {
        // Only an undivided scan can show that it fits.
        if !self.admission.lock().exceeds_cache(&range.start) {
            return Vec::new();
        }
        self.engine.borders(range, versions, count)
    }

    fn expect_part(&self, start: &Key) {
        self.admission.lock().expect_part(start);
    }

    fn is_streamed(&self, start: &Key) -> bool {
        self.admission.lock().is_streamed(start)
    }

    fn walk_values(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut VisitRef<'_>,
    ) -> Result<Option<Key>> {
        self.tracked(range, direction, |chunk| {
            self.walk_around_holes(range, at, direction, max_steps, chunk, visit)
        })
    }

    /// The cache stays valid: of the newest versions, garbage collection removes only tombstones,
    /// with everything that they hide.
    fn sweep(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>)> {
        let (swept, resume) = self.engine.sweep(range, below, horizon, max_steps)?;
        if swept.dropped > 0 {
            let passed = KeyRange {
                start: range.start.clone(),
                end: resume.clone().or_else(|| range.end.clone()),
            };
            self.spans.lock().swept(&passed, below);
        }
        Ok((swept, resume))
    }

    /// The cache stays valid: it has only newest versions, which nothing hides.
    fn expire(&self, horizon: Timestamp) -> Result<Option<u64>> {
        self.engine.expire(horizon)
    }

    fn release(&self, horizon: Timestamp, now: Timestamp) -> Result<Timestamp> {
        self.engine.release(horizon, now)
    }

    fn versions_for(
        &self,
        horizon: Timestamp,
        after: Option<&(Key, Timestamp)>,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool> {
        self.engine.versions_for(horizon, after, max_steps, visit)
    }

    fn deletions(&self) -> Result<Vec<RangeDeletion>> {
        self.engine.deletions()
    }

    /// Purged versions may stay cached. They are hidden until the deletion is forgotten.
    fn purge(&self, keys: &KeyRange, before: Timestamp, max_steps: usize) -> Result<(u64, Option<Key>)> {
        self.engine.purge(keys, before, max_steps)
    }

    fn forget_deletions(&self, deletions: &[RangeDeletion]) -> Result<()> {
        self.after(self.engine.forget_deletions(deletions), Self::forget_versions)
    }

    fn begin_restore(&self) -> Result<()> {
        self.after(self.engine.begin_restore(), Self::forget)
    }

    fn clear(&self, max_steps: usize) -> Result<bool> {
        self.after(self.engine.clear(max_steps), Self::forget)
    }

    fn end_restore(&self, progress: &BTreeMap<StreamId, Progress>, horizon: Timestamp) -> Result<()> {
        self.engine.end_restore(progress, horizon)
    }

    fn is_incomplete(&self) -> Result<bool> {
        self.engine.is_incomplete()
    }

    fn progress(&self) -> Result<BTreeMap<StreamId, Progress>> {
        self.engine.progress()
    }

    fn horizon(&self) -> Result<Timestamp> {
        self.engine.horizon()
    }

    fn flush(&self) -> Result<()> {
        self.engine.flush()
    }

    fn disk_bytes(&self) -> u64 {
        self.engine.disk_bytes()
    }
}

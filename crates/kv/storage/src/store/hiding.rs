//! Range tombstones: hides the keys of deleted ranges from reads, in front of an engine and its
//! cache.
//!
//! ```text
//! apply(deletion) ── the engine stores it ── then it is live
//! newest, walk    ── the engine's version ── hidden, if a live deletion is newer
//! purge           ── the engine removes what is hidden ── forget_deletions ── then it is not live any more
//! ```
//! Reads take the live deletions before they ask the engine. So when a deletion is missing there,
//! everything that it hid was removed before the engine answers.
//!
//! A lookup costs one more search in memory, however many deletions there are. Only reads that are
//! older than the newest deletion of their keys search through all of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_protocol::deletions::{LiveDeletions, RangeDeletion, hide};
use meridian_protocol::visibility::Version;
use meridian_types::{ClusterVersion, Key, KeyRange, StreamId, Timestamp};
use parking_lot::RwLock;

use super::{
    AppliedBatch, Base, Direction, Progress, Swept, VersionRef, VersionStore, VersionWrite, Visit,
    VisitNewest, VisitRef, VisitVersion, base,
};
use crate::error::StoreError;

type Result<T> = std::result::Result<T, StoreError>;

/// A store whose reads respect deletions of key ranges.
pub struct HidingStore {
    store: Arc<dyn VersionStore>,
    /// The past of a fork, which deletions hide too.
    base: Option<Arc<dyn Base>>,
    live: RwLock<Arc<LiveDeletions>>,
    /// Whether there are live deletions. Spares other reads the lock.
    has_live: AtomicBool,
}

impl HidingStore {
    /// Puts the stored deletions in front of the store.
    pub fn new(store: Arc<dyn VersionStore>) -> Result<Self> {
        let live: LiveDeletions = store.deletions()?.into_iter().collect();
        Ok(Self {
            has_live: AtomicBool::new(!live.is_empty()),
            live: RwLock::new(Arc::new(live)),
            store,
            base: None,
        })
    }

    /// Lets reads find the keys of `base` where the store has no version.
    #[must_use]
    pub fn over(self, base: Arc<dyn Base>) -> Self {
        Self {
            base: Some(base),
            ..self
        }
    }

    /// [`VersionStore::newest`] without regard to deletions.
    fn newest_stored(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>> {
        match (self.store.newest(key, at)?, &self.base) {
            (None, Some(older)) => base::get(&**older, key),
            (found, _) => Ok(found),
        }
    }

    /// [`VersionStore::walk`] without regard to deletions.
    fn walk_stored(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        match &self.base {
            Some(older) => base::walk(&*self.store, &**older, range, at, direction, max_steps, visit),
            None => self.store.walk(range, at, direction, max_steps, visit),
        }
    }

    /// The live deletions; `None` if there are none.
    fn live(&self) -> Option<Arc<LiveDeletions>> {
        let has_live = self.has_live.load(Ordering::Acquire);
        has_live.then(|| self.live.read().clone())
    }

    /// The same; `None` also if none touches the range, which spares a walk a search for each key.
    fn live_in(&self, range: &KeyRange) -> Option<Arc<LiveDeletions>> {
        let touches = |live: &Arc<LiveDeletions>| {
            live.of_range(range, Timestamp::MAX)
                .in_range(range)
                .next()
                .is_some()
        };
        self.live().filter(touches)
    }

    fn change_live(&self, change: impl FnOnce(&mut LiveDeletions)) {
        let mut live = self.live.write();
        // Copies them only if a read is using them.
        change(Arc::make_mut(&mut live));
        self.has_live.store(!live.is_empty(), Ordering::Release);
    }
}

impl VersionStore for HidingStore {
    fn apply(&self, batch: &AppliedBatch) -> Result<()> {
        self.store.apply(batch)?;
        if !batch.deletions.is_empty() {
            self.change_live(|live| batch.deletions.iter().for_each(|deletion| live.add(deletion)));
        }
        Ok(())
    }

    fn allow_formats(&self, version: ClusterVersion) {
        self.store.allow_formats(version);
    }

    fn is_write_stalled(&self) -> bool {
        self.store.is_write_stalled()
    }

    fn newest(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>> {
        let Some(live) = self.live() else {
            return self.newest_stored(key, at);
        };
        let newest = self.newest_stored(key, at)?;
        Ok(newest.map(|version| hide(version, live.newest(key, at))))
    }

    fn visit_newest(
        &self,
        key: &[u8],
        among: &KeyRange,
        at: Timestamp,
        visit: &mut VisitNewest<'_>,
    ) -> Result<()> {
        let may_be_hidden = self.live().is_some_and(|live| live.newest(key, at).is_some());
        if self.base.is_none() && !may_be_hidden {
            return self.store.visit_newest(key, among, at, visit);
        }
        self.newest(key, at)?.iter().for_each(visit);
        Ok(())
    }

    fn is_cached(&self, key: &[u8], at: Timestamp) -> bool {
        self.base.is_none() && self.store.is_cached(key, at)
    }

    fn walk(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        let Some(live) = self.live_in(range) else {
            return self.walk_stored(range, at, direction, max_steps, visit);
        };
        let deleted = live.of_range(range, at);
        self.walk_stored(range, at, direction, max_steps, &mut |key, version| {
            let deleted = deleted.get(key.as_ref());
            visit(key, hide(version, deleted))
        })
    }

    fn walk_borrowed(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<Option<Key>> {
        if self.base.is_some() {
            return self.walk(range, at, Direction::Forward, max_steps, &mut |key, version| {
                visit(VersionRef::new(&key, &version))
            });
        }
        let Some(live) = self.live_in(range) else {
            return self.store.walk_borrowed(range, at, max_steps, visit);
        };
        let deleted = live.of_range(range, at);
        self.store.walk_borrowed(
            range,
            at,
            max_steps,
            &mut |VersionRef {
                      key,
                      timestamp,
                      value,
                  }| {
                let Version { timestamp, value } = hide(Version { timestamp, value }, deleted.get(key));
                visit(VersionRef {
                    key,
                    timestamp,
                    value,
                })
            },
        )
    }

    fn borders(&self, range: &KeyRange, versions: u64, count: usize) -> Vec<Key> {
        self.store.borders(range, versions, count)
    }

    fn expect_part(&self, start: &Key) {
        self.store.expect_part(start);
    }

    fn is_streamed(&self, start: &Key) -> bool {
        self.base.is_none() && self.store.is_streamed(start)
    }

    fn walk_values(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut VisitRef<'_>,
    ) -> Result<Option<Key>> {
        // The keys of a base, and the timestamps of deleted ranges, are unknown to the store.
        if self.base.is_some() || self.live_in(range).is_some() {
            return self.walk(range, at, direction, max_steps, &mut |key, version| {
                visit(&key, &version)
            });
        }
        self.store.walk_values(range, at, direction, max_steps, visit)
    }

    fn sweep(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>)> {
        self.store.sweep(range, below, horizon, max_steps)
    }

    fn expire(&self, horizon: Timestamp) -> Result<Option<u64>> {
        self.store.expire(horizon)
    }

    fn release(&self, horizon: Timestamp, now: Timestamp) -> Result<Timestamp> {
        self.store.release(horizon, now)
    }

    /// All stored versions, hidden ones too.
    fn versions_for(
        &self,
        horizon: Timestamp,
        after: Option<&(Key, Timestamp)>,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool> {
        self.store.versions_for(horizon, after, max_steps, visit)
    }

    fn deletions(&self) -> Result<Vec<RangeDeletion>> {
        let live = self.live();
        Ok(live.map_or_else(Vec::new, |live| live.iter().cloned().collect()))
    }

    fn purge(&self, keys: &KeyRange, before: Timestamp, max_steps: usize) -> Result<(u64, Option<Key>)> {
        self.store.purge(keys, before, max_steps)
    }

    fn forget_deletions(&self, deletions: &[RangeDeletion]) -> Result<()> {
        self.store.forget_deletions(deletions)?;
        self.change_live(|live| live.forget(deletions));
        Ok(())
    }

    fn begin_restore(&self) -> Result<()> {
        self.store.begin_restore()?;
        self.change_live(|live| *live = LiveDeletions::default());
        Ok(())
    }

    fn clear(&self, max_steps: usize) -> Result<bool> {
        self.store.clear(max_steps)
    }

    fn load(&self, sorted: &[VersionWrite]) -> Result<()> {
        self.store.load(sorted)
    }

    fn end_restore(&self, progress: &BTreeMap<StreamId, Progress>, horizon: Timestamp) -> Result<()> {
        self.store.end_restore(progress, horizon)
    }

    fn is_incomplete(&self) -> Result<bool> {
        self.store.is_incomplete()
    }

    fn progress(&self) -> Result<BTreeMap<StreamId, Progress>> {
        self.store.progress()
    }

    fn horizon(&self) -> Result<Timestamp> {
        self.store.horizon()
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    fn disk_bytes(&self) -> u64 {
        self.store.disk_bytes()
    }
}

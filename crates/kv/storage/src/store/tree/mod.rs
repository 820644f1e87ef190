//! A version store on any ordered map of bytes: the code that all engines share.
//!
//! ```text
//! VersionStore  <──  TreeStore<T>: encoding, walks, garbage collection, metadata  <──  T: Tree, an engine's own file
//! ```
//! Caveats: nothing relies on an engine's flush; batches that a crash loses are read from the
//! journal again. Damaged stores are not repaired: the next start moves them aside and restores the
//! store.

mod merges;
mod metadata;
mod past;
mod streamed;
mod sweep;
mod walk;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_protocol::deletions::RangeDeletion;
use meridian_protocol::visibility::Version;
use meridian_types::{ClusterVersion, Key, KeyRange, StreamId, Timestamp};
use parking_lot::Mutex;

use super::stream::Stream;
use super::superseded::Superseded;
use super::{
    AppliedBatch, Direction, Progress, Reclaim, Swept, VersionRef, VersionStore, VersionWrite, Visit,
    VisitVersion, aside, encoding,
};
use crate::error::StoreError;

pub use merges::{Merge, MergeHorizon};

pub(super) type Result<T> = std::result::Result<T, StoreError>;

/// Longer values share the engine's memory. For short ones, a copy is cheaper than reference
/// counting.
const COPIED_BYTES: usize = 256;

/// A key and its value, or an error.
type Item<T> = std::result::Result<(<T as Tree>::Slice, <T as Tree>::Slice), <T as Tree>::Error>;

/// A key with its new value; `None` removes it.
pub type ChangeRef<'a> = (&'a [u8], Option<&'a [u8]>);

/// What an error of an engine means for its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The files may be intact: the disk fails, or the engine did not try.
    Disk,
    /// The engine has given up, as on a full disk, and continues when it is opened again.
    Interruption,
    /// The files are damaged.
    Damage,
    /// The files have another format.
    Format(String),
}

impl Fault {
    /// Classifies an error of the operating system. A missing or truncated file is damage. Other
    /// errors may be temporary.
    pub(super) fn of_io(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound
            | io::ErrorKind::AlreadyExists
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::InvalidData => Self::Damage,
            io::ErrorKind::Interrupted => Self::Interruption,
            _ if meridian_files::is_full(error) => Self::Interruption,
            _ => Self::Disk,
        }
    }

    pub(super) fn error(self, dir: &Path, what: &dyn Display) -> StoreError {
        let (dir, what) = (dir.to_owned(), what.to_string());
        match self {
            Self::Disk => StoreError::Unusable { dir, what },
            Self::Interruption => StoreError::Interrupted { dir, what },
            Self::Damage => StoreError::Damaged { dir, what },
            Self::Format(found) => {
                let ours = encoding::FORMAT;
                StoreError::UnknownFormat { dir, found, ours }
            }
        }
    }
}

/// An ordered map of bytes on disk. An engine implements only this.
pub trait Tree: Sized + Send + Sync + 'static {
    /// The bytes of a key or a value, without a copy where possible.
    type Slice: AsRef<[u8]> + From<Vec<u8>> + for<'a> From<&'a [u8]> + Clone + Send + Sync + 'static;
    /// A set of atomic changes.
    type Batch;
    /// The error type of the engine.
    type Error: Display + From<io::Error> + 'static;

    /// The value of a key.
    fn get(&self, key: &[u8]) -> std::result::Result<Option<Self::Slice>, Self::Error>;

    /// The keys between two bounds, in this direction.
    fn range(
        &self,
        start: Bound<Vec<u8>>,
        end: Bound<Vec<u8>>,
        direction: Direction,
    ) -> impl Iterator<Item = Item<Self>> + 'static;

    /// [`Self::range`] from `start` up to `end` for a long scan, if the engine offers that now.
    fn stream(&self, _start: &[u8], _end: &[u8]) -> Option<Stream<'_>> {
        None
    }

    /// An empty batch.
    fn batch(&self) -> Self::Batch;

    /// An empty batch with room for so many changes.
    fn batch_for(&self, _changes: usize) -> Self::Batch {
        self.batch()
    }

    /// Adds an insertion to the batch.
    fn insert(&self, batch: &mut Self::Batch, key: &[u8], value: Self::Slice);

    /// So many consecutive ascending keys are worth [`Self::insert_bulk`].
    fn bulk_ascent(&self) -> usize {
        super::BULK_ASCENT
    }

    /// Adds one of many insertions with mostly ascending keys, before the batch's other changes.
    fn insert_bulk(&self, batch: &mut Self::Batch, key: &[u8], value: &[u8]) {
        self.insert(batch, key, value.into());
    }

    /// Adds a removal to the batch.
    fn remove(&self, batch: &mut Self::Batch, key: &[u8]);

    /// Adds changes to the batch. `None` removes a key.
    fn extend<K: AsRef<[u8]>>(
        &self,
        batch: &mut Self::Batch,
        changes: impl Iterator<Item = (K, Option<Self::Slice>)>,
    ) {
        for (key, value) in changes {
            match value {
                Some(value) => self.insert(batch, key.as_ref(), value),
                None => self.remove(batch, key.as_ref()),
            }
        }
    }

    /// Applies a batch atomically, also across a crash. A crash may lose the last batches, but
    /// never one before another.
    fn commit(&self, batch: Self::Batch) -> std::result::Result<(), Self::Error>;

    /// See [`VersionStore::is_write_stalled`].
    fn is_write_stalled(&self) -> bool {
        false
    }

    /// [`Self::commit`] for many changes with strictly ascending keys.
    fn ingest<K: AsRef<[u8]>>(
        &self,
        changes: impl Iterator<Item = (K, Option<Self::Slice>)>,
    ) -> std::result::Result<(), Self::Error> {
        let mut batch = self.batch();
        self.extend(&mut batch, changes);
        self.commit(batch)
    }

    /// [`Self::ingest`] such that compactions need not rewrite the changes, most of which must add
    /// new, adjacent keys. Returns `false` if it cannot, and has written none of them. The caller
    /// writes nothing meanwhile or after an error, and hides a partial result from readers.
    fn ingest_behind(&self, _changes: &[ChangeRef<'_>]) -> std::result::Result<bool, Self::Error> {
        Ok(false)
    }

    /// See [`VersionStore::allow_formats`].
    fn allow_formats(&self, _version: ClusterVersion) {}

    /// The memory that may gather changes for [`Self::ingest`]. Zero if commits are better.
    fn ingestion_bytes(&self) -> usize {
        0
    }

    /// Writes committed batches to disk.
    fn flush(&self) -> std::result::Result<(), Self::Error>;

    /// Controls which versions the engine's compactions drop. `None` if it has no such
    /// compactions.
    fn merges(&self) -> Option<&MergeHorizon> {
        None
    }

    /// The versions that the engine's compactions have moved out of it. `None` if they never do.
    fn superseded(&self) -> Option<&Superseded> {
        None
    }

    /// The approximate size on disk in bytes.
    fn disk_bytes(&self) -> u64;

    /// See [`VersionStore::reclaim`]. Records of `garbage_bytes` were removed since it last
    /// compacted.
    fn reclaim(&self, _garbage_bytes: u64, _conditions: &Reclaim) -> std::result::Result<bool, Self::Error> {
        Ok(false)
    }

    /// Classifies an error.
    fn fault(error: &Self::Error) -> Fault;

    /// Releases the directory, so that it can be opened again.
    fn close(self, dir: &Path);
}

/// The items of an engine's range, from the front or from the back.
pub(super) fn directed<I: DoubleEndedIterator>(
    mut items: I,
    direction: Direction,
) -> impl Iterator<Item = I::Item> {
    std::iter::from_fn(move || match direction {
        Direction::Forward => items.next(),
        Direction::Reverse => items.next_back(),
    })
}

/// A version store on a [`Tree`].
pub struct TreeStore<T: Tree> {
    pub(super) dir: PathBuf,
    pub(super) tree: T,
    /// Where [`VersionStore::clear`] continues, unless something is applied. Without it, each call
    /// could step over all deleted keys again, which an engine may keep for a while.
    cleared: Mutex<Option<Vec<u8>>>,
    /// Held while the horizon is raised.
    moves_horizon: Mutex<()>,
    /// Held while the count of garbage changes.
    counts_garbage: Mutex<()>,
    is_interrupted: AtomicBool,
}

impl<T: Tree> TreeStore<T> {
    /// Creates the store on an open tree. Fails if its format is unknown.
    pub(super) fn on(dir: &Path, tree: T) -> Result<Self> {
        let store = Self {
            dir: dir.to_owned(),
            tree,
            cleared: Mutex::new(None),
            moves_horizon: Mutex::new(()),
            counts_garbage: Mutex::new(()),
            is_interrupted: AtomicBool::new(false),
        };
        match store.check_format() {
            Ok(()) => Ok(store),
            Err(error) => {
                store.close();
                Err(error)
            }
        }
    }

    /// Closes the store and waits until its directory can be opened again. Blocks briefly. Returns
    /// after some seconds in any case; then opening the directory fails.
    pub fn close(self) {
        self.tree.close(&self.dir);
    }

    fn ok<R>(&self, result: std::result::Result<R, T::Error>) -> Result<R> {
        result.map_err(|error| self.faulty(T::fault(&error), &error))
    }

    fn io<R>(&self, result: io::Result<R>) -> Result<R> {
        result.map_err(|error| self.faulty(Fault::of_io(&error), &error))
    }

    fn corrupt<R>(&self, what: &str, decoded: Option<R>) -> Result<R> {
        decoded.ok_or_else(|| self.faulty(Fault::Damage, &format_args!("{what} cannot be read")))
    }

    /// Creates the error. Records damage, so that the next start does not use the store.
    fn faulty(&self, fault: Fault, what: &dyn Display) -> StoreError {
        if fault == Fault::Damage {
            aside::note_damage(&self.dir, &what.to_string());
        }
        self.is_interrupted
            .fetch_or(fault == Fault::Interruption, Ordering::Relaxed);
        fault.error(&self.dir, what)
    }

    fn get(&self, key: &[u8]) -> Result<Option<T::Slice>> {
        self.ok(self.tree.get(key))
    }

    /// The records between two bounds, forwards.
    fn range(&self, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) -> impl Iterator<Item = Item<T>> + 'static {
        self.tree.range(start, end, Direction::Forward)
    }

    fn note(&self, key: &[u8], value: Vec<u8>) -> Result<()> {
        let mut batch = self.tree.batch();
        self.tree.insert(&mut batch, key, value.into());
        self.ok(self.tree.commit(batch))
    }

    fn version(&self, timestamp: Timestamp, encoded: T::Slice) -> Result<Version<Bytes>> {
        let is_tombstone = self.corrupt("a value", encoding::is_tombstone(encoded.as_ref()))?;
        let value = (!is_tombstone).then(|| match encoded.as_ref() {
            [_, value @ ..] if value.len() <= COPIED_BYTES => Bytes::copy_from_slice(value),
            _ => Bytes::from_owner(encoded).slice(1..),
        });
        Ok(Version { timestamp, value })
    }

    fn split<'a>(&self, encoded: &'a [u8]) -> Result<(&'a [u8], Timestamp)> {
        self.corrupt("a version's key", encoding::split(encoded))
    }

    fn key(&self, prefix: &[u8]) -> Result<Key> {
        self.corrupt("a key", encoding::key(prefix))
    }

    fn put_progress(&self, batch: &mut T::Batch, progress: &BTreeMap<StreamId, Progress>) {
        for (stream, progress) in progress {
            let key = encoding::progress_key(*stream);
            self.tree
                .insert(batch, &key, encoding::progress_value(progress).into());
        }
    }

    /// Commits changes together with a horizon of at least `horizon`, and returns the new horizon.
    /// The lock ensures that it never falls.
    fn commit_with_horizon(&self, mut batch: T::Batch, horizon: Timestamp) -> Result<Timestamp> {
        let _moves = self.moves_horizon.lock();
        let horizon = horizon.max(self.horizon()?);
        let value = horizon.0.to_be_bytes().to_vec();
        self.tree.insert(&mut batch, encoding::HORIZON_KEY, value.into());
        self.ok(self.tree.commit(batch))?;
        Ok(horizon)
    }

    fn cleared(&self, up_to: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let mut cleared = self.cleared.lock();
        std::mem::replace(&mut cleared, up_to)
    }
}

impl<T: Tree> VersionStore for TreeStore<T> {
    fn apply(&self, applied: &AppliedBatch) -> Result<()> {
        self.allow_runs_if_wanted()?;
        let is_bulk = applied.has_ascents_of(self.tree.bulk_ascent());
        let singles = if is_bulk { 0 } else { applied.versions.len() };
        let mut batch = self.tree.batch_for(singles + applied.progress.len());
        let (mut key, mut value) = (Vec::new(), Vec::new());
        if let Some(first) = applied.versions.first() {
            value.reserve(1 + first.value.as_ref().map_or(0, Bytes::len));
        }
        for write in &applied.versions {
            encoding::set_version(write.key.as_ref(), write.timestamp, &mut key);
            encoding::set_value(write.value.as_ref(), &mut value);
            match is_bulk {
                true => self.tree.insert_bulk(&mut batch, &key, &value),
                false => self.tree.insert(&mut batch, &key, value.as_slice().into()),
            }
        }
        for deletion in &applied.deletions {
            self.tree
                .insert(&mut batch, &encoding::deletion_key(deletion), Vec::new().into());
        }
        if !applied.deletions.is_empty() && !self.tree.superseded().is_some_and(Superseded::is_allowed) {
            // Older programs would read the store without its deletions.
            let format = encoding::FORMAT_WITHOUT_RUNS.to_be_bytes().to_vec();
            self.tree.insert(&mut batch, encoding::FORMAT_KEY, format.into());
        }
        self.put_progress(&mut batch, &applied.progress);
        if applied.progress.is_empty() && self.tree.merges().is_some() {
            // After a restart, the engine replays its log from the last batch that its files
            // contain. If compactions dropped a whole batch, that batch would return. So every
            // batch leaves at least one record that compactions keep.
            self.tree
                .insert(&mut batch, encoding::BATCH_MARK_KEY, Vec::new().into());
        }
        self.cleared(None);
        self.ok(self.tree.commit(batch))
    }

    fn allow_formats(&self, version: ClusterVersion) {
        self.tree.allow_formats(version);
    }

    fn is_write_stalled(&self) -> bool {
        self.tree.is_write_stalled()
    }

    fn newest(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>> {
        self.newest_of(&encoding::prefix(key), at)
    }

    fn walk(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>> {
        if range.is_empty() {
            return Ok(None);
        }
        match direction {
            Direction::Forward => self.walk_forward(range, at, max_steps, visit),
            Direction::Reverse => self.walk_reverse(range, at, max_steps, visit),
        }
    }

    fn stream(
        &self,
        range: &KeyRange,
        at: Timestamp,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<Option<Key>> {
        self.walk_streamed(range, at, max_steps, visit)
    }

    fn borders(&self, range: &KeyRange, versions: u64, count: usize) -> Vec<Key> {
        self.borders_in_files(range, versions, count).unwrap_or_default()
    }

    fn sweep(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>)> {
        if range.is_empty() {
            return Ok((Swept::default(), None));
        }
        self.collect_chunk(range, below, horizon, max_steps)
    }

    fn expire(&self, horizon: Timestamp) -> Result<Option<u64>> {
        let Some(merges) = self.tree.merges() else {
            return Ok(None);
        };
        let horizon = self.commit_with_horizon(self.tree.batch(), horizon)?;
        self.flush()?;
        merges.raise_cleared(self.newest_cleared()?);
        merges.raise_horizon(horizon);
        Ok(Some(merges.take_dropped()))
    }

    fn release(&self, horizon: Timestamp, now: Timestamp) -> Result<Timestamp> {
        let runs = self.tree.superseded();
        runs.map_or(Ok(horizon), |runs| self.release_runs(runs, horizon, now))
    }

    fn versions_for(
        &self,
        horizon: Timestamp,
        after: Option<&(Key, Timestamp)>,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool> {
        let start = match after {
            None => Bound::Included(encoding::FIRST_VERSION.to_vec()),
            Some((key, timestamp)) => Bound::Excluded(encoding::version(key.as_ref(), *timestamp)),
        };
        let mut iter = self.versions_from(start, horizon)?;
        for _ in 0..max_steps.max(1) {
            let Some((encoded, value)) = self.ok(iter.next().transpose())? else {
                return Ok(true);
            };
            let (prefix, timestamp) = self.split(encoded.as_ref())?;
            let version = VersionRef {
                key: &self.corrupt("a key", encoding::key_bytes(prefix))?,
                timestamp,
                value: self.corrupt("a value", encoding::decode_value(value.as_ref()))?,
            };
            if visit(version).is_break() {
                break;
            }
        }
        Ok(self.ok(iter.next().transpose())?.is_none())
    }

    fn deletions(&self) -> Result<Vec<RangeDeletion>> {
        let (start, end) = encoding::deletion_bounds();
        let items = self.range(Bound::Included(start), Bound::Excluded(end));
        items
            .map(|item| {
                let (encoded, _) = self.ok(item)?;
                self.corrupt("a deletion", encoding::deletion(encoded.as_ref()))
            })
            .collect()
    }

    fn purge(&self, keys: &KeyRange, before: Timestamp, max_steps: usize) -> Result<(u64, Option<Key>)> {
        if keys.is_empty() {
            return Ok((0, None));
        }
        self.purge_chunk(keys, before, max_steps)
    }

    fn forget_deletions(&self, deletions: &[RangeDeletion]) -> Result<()> {
        let mut batch = self.tree.batch();
        for deletion in deletions {
            self.tree.remove(&mut batch, &encoding::deletion_key(deletion));
        }
        // The horizon is also the record that every batch needs, as in `apply`.
        self.commit_with_horizon(batch, Timestamp::ZERO)?;
        Ok(())
    }

    fn begin_restore(&self) -> Result<()> {
        let mut batch = self.tree.batch();
        for deletion in self.deletions()? {
            self.tree.remove(&mut batch, &encoding::deletion_key(&deletion));
        }
        self.tree
            .insert(&mut batch, encoding::INCOMPLETE_KEY, Vec::new().into());
        let mut cleared = self.newest_cleared()?;
        for (stream, progress) in self.progress()? {
            self.tree.remove(&mut batch, &encoding::progress_key(stream));
            cleared = cleared.max(progress.last_commit);
        }
        self.put_cleared(&mut batch, cleared);
        self.ok(self.tree.commit(batch))?;
        // After a crash, the store must not seem complete without its runs.
        self.flush()?;
        self.disown_through(cleared)
    }

    fn clear(&self, max_steps: usize) -> Result<bool> {
        let resumed = self.cleared(None);
        let first = || Bound::Included(encoding::FIRST_VERSION.to_vec());
        let end = || Bound::Excluded(encoding::AFTER_VERSIONS.to_vec());
        let start = resumed.clone().map_or_else(first, Bound::Included);
        let mut iter = self.range(start, end());
        let mut batch = self.tree.batch();
        let mut last = None;
        let mut newest = Timestamp::ZERO;
        for item in iter.by_ref().take(max_steps.max(1)) {
            let (encoded, _) = self.ok(item)?;
            if let Some((_, timestamp)) = encoding::split(encoded.as_ref()) {
                newest = newest.max(timestamp);
            }
            last = Some(encoded.as_ref().to_vec());
            self.tree.remove(&mut batch, encoded.as_ref());
        }
        let rest = self.ok(iter.next().transpose())?;
        // A checkpoint has versions beyond its positions, and an unfinished restore has no
        // positions.
        if newest > self.newest_cleared()? {
            self.put_cleared(&mut batch, newest);
            self.disown_through(newest)?;
        }
        if self.tree.merges().is_some() {
            // As in `apply`. Removals that returned would hide what was ingested behind them.
            self.tree
                .insert(&mut batch, encoding::BATCH_MARK_KEY, Vec::new().into());
        }
        self.ok(self.tree.commit(batch))?;
        if rest.is_some() {
            self.cleared(last);
            return Ok(false);
        }
        // Versions may have been added before the position from which this call resumed.
        let left = resumed.and_then(|_| self.range(first(), end()).next());
        Ok(self.ok(left.transpose())?.is_none())
    }

    fn load(&self, sorted: &[VersionWrite]) -> Result<()> {
        // fjall would leave an empty file behind.
        if sorted.is_empty() {
            return Ok(());
        }
        self.cleared(None);
        self.ok(self.tree.ingest(sorted.iter().map(record::<T::Slice>)))
    }

    fn end_restore(&self, progress: &BTreeMap<StreamId, Progress>, horizon: Timestamp) -> Result<()> {
        let mut batch = self.tree.batch();
        self.put_progress(&mut batch, progress);
        self.tree.remove(&mut batch, encoding::INCOMPLETE_KEY);
        self.commit_with_horizon(batch, horizon)?;
        Ok(())
    }

    fn is_incomplete(&self) -> Result<bool> {
        Ok(self.get(encoding::INCOMPLETE_KEY)?.is_some())
    }

    fn progress(&self) -> Result<BTreeMap<StreamId, Progress>> {
        let (start, end) = encoding::progress_bounds();
        let items = self.range(Bound::Included(start), Bound::Excluded(end));
        items
            .map(|item| {
                let (key, value) = self.ok(item)?;
                let stream = encoding::progress_stream(key.as_ref());
                let stream = self.corrupt("a stream's name", stream)?;
                let progress = encoding::progress(value.as_ref());
                Ok((stream, self.corrupt("a stream's position", progress)?))
            })
            .collect()
    }

    fn horizon(&self) -> Result<Timestamp> {
        self.timestamp(encoding::HORIZON_KEY, "the horizon")
    }

    fn flush(&self) -> Result<()> {
        self.ok(self.tree.flush())
    }

    fn disk_bytes(&self) -> u64 {
        self.tree.disk_bytes() + self.tree.superseded().map_or(0, Superseded::disk_bytes)
    }

    fn reclaim(&self, conditions: &Reclaim) -> Result<bool> {
        let garbage = self.garbage_bytes()?;
        let has_compacted = self.ok(self.tree.reclaim(garbage, conditions))?;
        if has_compacted {
            self.commit_with_garbage(self.tree.batch(), Timestamp::ZERO, |now| {
                now.saturating_sub(garbage)
            })?;
        }
        Ok(has_compacted)
    }

    fn needs_reopening(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }
}

fn record<S: From<Vec<u8>>>(write: &VersionWrite) -> (Vec<u8>, Option<S>) {
    (
        encoding::version(write.key.as_ref(), write.timestamp),
        Some(encoding::value(write.value.as_ref()).into()),
    )
}

pub(super) fn unusable(dir: &Path, what: &dyn Display) -> StoreError {
    Fault::Disk.error(dir, what)
}

/// Opens an engine and turns a panic into an error: engines panic on some kinds of damage, which
/// must not look like a bug of Meridian.
pub(super) fn without_panic<R>(dir: &Path, open: impl FnOnce() -> R) -> Result<R> {
    catch_unwind(AssertUnwindSafe(open)).map_err(|panic| {
        let said = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied());
        let said = said.unwrap_or_default();
        Fault::Damage.error(dir, &format_args!("the store panicked while opening: {said}"))
    })
}

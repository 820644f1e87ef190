//! Records in memory what the applier gives the store, for the next increment.
//!
//! ```text
//! checkpoint            from                            store
//!     ├── only in the journal ──┼── recorded here ────────┤      positions in a stream
//! ```
//! Changes are selected by position, because versions arrive out of the order of their timestamps.
//! Forgetting them is always safe: `from` moves on, and the gap is read from the journal again
//! (`replay`). That happens after a restart or a failed attempt, and bounds the memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_protocol::deletions::RangeDeletion;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, KeyRange, StreamId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::format::{self, Versions};
use super::is_incremental;
use crate::config::Config;
use crate::error::StoreError;
use crate::shared::Shared;
use crate::store::{AppliedBatch, Progress, VersionRef};

/// The size at which an increment is written early, as bytes for each version of
/// `checkpoint_chunk`: 8 MB by default.
const BYTES_PER_CHUNK_VERSION: usize = 8 << 10;
/// The changes are forgotten when they would fill this many increments.
const MAX_INCREMENTS: usize = 8;
/// An increment with so many bytes of bulk writes belongs to a load.
const LOAD_BYTES: usize = 4 << 20;
/// Such an increment may grow for so many pauses.
const LOAD_PAUSES: usize = 100;
const LOAD_PAUSE: Duration = Duration::from_millis(20);
/// The size of a chunk of versions, unless one version needs more. One growing buffer would be
/// copied into fresh pages again and again.
const CHUNK_BYTES: usize = 32 << 10;
/// The memory that sorting takes for each version, at least.
const SORT_BYTES: usize = size_of::<usize>();

/// The last entry of each stream.
pub(super) type Positions = BTreeMap<StreamId, Progress>;

/// The size at which an increment is written, in bytes.
pub(super) fn increment_bytes(config: &Config) -> usize {
    config.checkpoint_chunk.saturating_mul(BYTES_PER_CHUNK_VERSION)
}

/// The writes of consecutive entries of each stream.
pub(super) struct Increment {
    /// Where they end.
    pub progress: Positions,
    pub deletions: Vec<RangeDeletion>,
    /// In the order in which they were applied.
    chunks: Vec<Versions>,
    bytes: usize,
    /// The part of `bytes` that bulk writes take.
    bulk_bytes: usize,
}

impl Increment {
    /// An empty one after these positions.
    pub fn after(progress: Positions) -> Self {
        Self {
            progress,
            deletions: Vec::new(),
            chunks: Vec::new(),
            bytes: 0,
            bulk_bytes: 0,
        }
    }

    /// Copies the batch: its keys and values would keep whole messages alive.
    pub fn add(&mut self, batch: &AppliedBatch) {
        let before = self.bytes;
        for write in &batch.versions {
            self.push(write.borrowed());
        }
        if batch.is_bulk() {
            self.bulk_bytes += self.bytes - before;
        }
        for RangeDeletion { timestamp, keys } in &batch.deletions {
            let copy = |key: &Key| Key::from(&key.0[..]);
            let (start, end) = (copy(&keys.start), keys.end.as_ref().map(copy));
            self.bytes +=
                size_of::<RangeDeletion>() + start.0.len() + end.as_ref().map_or(0, |end| end.0.len());
            self.deletions.push(RangeDeletion {
                timestamp: *timestamp,
                keys: KeyRange { start, end },
            });
        }
        self.progress
            .extend(batch.progress.iter().map(|(stream, at)| (*stream, *at)));
    }

    fn push(&mut self, version: VersionRef<'_>) {
        let bytes = format::version_bytes(version) as usize;
        match self.chunks.last_mut() {
            Some(chunk) if chunk.room() >= bytes => chunk.push(version),
            _ => {
                // A large version gets a chunk of its own size, so that little room stays unused.
                let is_large = bytes > CHUNK_BYTES / 8;
                let mut chunk = Versions::with_capacity(if is_large { bytes + 1 } else { CHUNK_BYTES });
                chunk.push(version);
                if let Some(last) = self.chunks.last_mut().filter(|_| is_large) {
                    last.shrink();
                }
                self.chunks.push(chunk);
            }
        }
        self.bytes += bytes + SORT_BYTES;
    }

    /// Whether it has no writes. Its positions may have moved all the same.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.deletions.is_empty()
    }

    /// Whether it has many bulk writes.
    pub fn is_of_load(&self) -> bool {
        self.bulk_bytes >= LOAD_BYTES
    }

    /// Its approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Its versions in the order of a file. Of two writes of one version the later one wins, as
    /// in the store.
    pub fn sorted(&self) -> Vec<VersionRef<'_>> {
        let mut sorted: Vec<VersionRef<'_>> =
            Vec::with_capacity(self.chunks.iter().map(|chunk| chunk.count as usize).sum());
        sorted.extend(self.chunks.iter().flat_map(Versions::iter));
        sorted.reverse();
        sorted.sort_by_key(|version| (version.key, Reverse(version.timestamp)));
        sorted.dedup_by_key(|version| (version.key, version.timestamp));
        sorted
    }
}

/// Whether a checkpoint that has a stream up to `held` must be continued up to `wanted`.
pub(super) fn lacks(held: Option<&Progress>, wanted: &Progress) -> bool {
    let held = held.copied().unwrap_or_default();
    held.position.lsn <= wanted.position.lsn && held != *wanted
}

/// What follows a checkpoint.
pub(super) enum Taken {
    Recorded(Increment),
    /// The entries up to these positions were not recorded.
    Gap(Positions),
}

/// The recorded changes of one store.
#[derive(Default)]
pub(crate) struct Changes {
    /// `None` while nothing is recorded.
    recording: Mutex<Option<Recording>>,
    /// The bytes of all versions that were applied, recorded or not.
    applied_bytes: AtomicU64,
    /// Those of them that the checkpoint has.
    saved_bytes: AtomicU64,
    /// Notified when the changes fill an increment.
    pub(super) filled: Notify,
}

struct Recording {
    /// All entries that were applied after these are in the increment.
    from: Positions,
    increment: Increment,
    increment_bytes: usize,
}

impl Recording {
    /// Begins at the positions of the store, if the cluster has increments.
    fn begin(shared: &Shared) -> Result<Option<Self>, StoreError> {
        if !is_incremental(shared) {
            return Ok(None);
        }
        let from = shared.store.progress()?;
        Ok(Some(Self {
            increment: Increment::after(from.clone()),
            from,
            increment_bytes: increment_bytes(&shared.config),
        }))
    }

    fn has_room_for_load(&self) -> bool {
        let limit = self.increment_bytes.saturating_mul(MAX_INCREMENTS / 2);
        self.increment.is_of_load() && self.increment.bytes < limit
    }

    fn cut(&mut self) -> Increment {
        self.from.clone_from(&self.increment.progress);
        std::mem::replace(&mut self.increment, Increment::after(self.from.clone()))
    }
}

impl Changes {
    /// Called after the store has applied the batch, and before the closed timestamps that depend
    /// on it take effect.
    pub fn record(&self, batch: &AppliedBatch) {
        let bytes = batch
            .versions
            .iter()
            .map(|write| format::version_bytes(write.borrowed()));
        self.note_applied(bytes.sum());
        let mut recording = self.recording.lock();
        let Some(recording) = &mut *recording else { return };
        let was_filled = recording.increment.bytes() >= recording.increment_bytes;
        recording.increment.add(batch);
        let bytes = recording.increment.bytes();
        if was_filled && bytes > recording.increment_bytes.saturating_mul(MAX_INCREMENTS) {
            recording.cut();
        } else if !was_filled && bytes >= recording.increment_bytes {
            self.filled.notify_one();
        }
    }

    /// Lets the increment of a load grow for a moment. Each increment flushes the store, which
    /// would otherwise ingest small files, and compact more.
    pub(super) async fn gather_load(&self) {
        let has_room = || {
            self.recording
                .lock()
                .as_ref()
                .is_some_and(Recording::has_room_for_load)
        };
        for _ in 0..LOAD_PAUSES {
            if !has_room() {
                return;
            }
            sleep(LOAD_PAUSE).await;
        }
    }

    /// Forgets the changes, and records no more.
    pub fn stop(&self) {
        *self.recording.lock() = None;
    }

    pub(super) fn note_applied(&self, bytes: u64) {
        self.applied_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Notes that the checkpoint has caught up with this value of [`Self::applied_bytes`].
    pub(super) fn note_saved(&self, applied_bytes: u64) {
        self.saved_bytes.store(applied_bytes, Ordering::Relaxed);
    }

    /// About the most that the checkpoint grows when it catches up: every overwrite counts.
    pub fn unsaved_bytes(&self) -> u64 {
        self.applied_bytes()
            .saturating_sub(self.saved_bytes.load(Ordering::Relaxed))
    }

    pub(super) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Relaxed)
    }

    /// Takes the changes if they continue a checkpoint with these positions. `None` while nothing
    /// is recorded.
    pub(super) fn take(&self, held: &Positions) -> Option<Taken> {
        let mut recording = self.recording.lock();
        let recording = recording.as_mut()?;
        let has_gap = recording
            .from
            .iter()
            .any(|(stream, from)| lacks(held.get(stream), from));
        Some(match has_gap && !is_broken(Rule::IncrementGap) {
            true => Taken::Gap(recording.from.clone()),
            false => Taken::Recorded(recording.cut()),
        })
    }
}

/// Forgets the changes, and records those after the present positions of the store.
pub(crate) fn restart(shared: &Shared) -> Result<(), StoreError> {
    let mut recording = shared.checkpoints.changes.recording.lock();
    *recording = Recording::begin(shared)?;
    Ok(())
}

/// Records changes from now on, unless that is the case already.
pub(super) fn resume(shared: &Shared) -> Result<(), StoreError> {
    let mut recording = shared.checkpoints.changes.recording.lock();
    if recording.is_none() {
        *recording = Recording::begin(shared)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_types::Timestamp;

    use super::*;

    #[test]
    fn chunks_waste_little_room_and_the_later_write_wins() {
        let value = vec![7; 2 * CHUNK_BYTES];
        let version = |key: &'static [u8], length: usize| VersionRef {
            key,
            timestamp: Timestamp(1),
            value: Some(&value[..length]),
        };
        let mut increment = Increment::after(Positions::new());
        for round in 0..20 {
            increment.push(version(b"b", round));
            increment.push(version(b"a", CHUNK_BYTES + round));
        }
        (0..1_000).for_each(|length| increment.push(version(b"c", length)));
        let unused: usize = increment.chunks.iter().map(Versions::room).sum();
        assert!(unused < increment.bytes() / 8, "{unused}");
        let sorted = increment.sorted();
        let lengths: Vec<_> = sorted.iter().map(|found| found.value.unwrap().len()).collect();
        assert_eq!(lengths, [CHUNK_BYTES + 19, 19, 999]);
    }
}

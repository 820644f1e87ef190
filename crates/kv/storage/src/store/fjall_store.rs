//! Keeps versions in fjall, an LSM tree: a write-ahead log, memtables, and sorted files that
//! background threads compact.
//!
//! Versions, positions and the horizon share one keyspace. fjall flushes a memtable as a whole, and
//! replays only the batches of its log that are newer than its files. So a crash never separates
//! positions or the horizon from their versions.
//!
//! Caveat: batches wait in a [`Buffered`] table, and are then passed to the operating system but
//! not synced. What a crash loses is read from the journal again.

mod behind;
mod catch_up;
mod reclaim;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::ops::Bound;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use either::Either;
use fjall::compaction::Leveled;
use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};
use fjall::config::{CompressionPolicy, FilterPolicy, PartitioningPolicy, RestartIntervalPolicy};
use fjall::{
    AbstractTree, CompressionType, Database, Guard, Keyspace, KeyspaceCreateOptions, LsmError,
    OwnedWriteBatch, PersistMode, Readable, Slice,
};
use meridian_types::nanos;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

use super::budget::{Budget, Sharers};
use super::buffered::{BufferLimits, Buffered};
use super::filters::{FilterLimits, KeyFilters, KeyHash};
use super::stream::Stream;
use super::superseded::{Mover, Superseded};
use super::tree::{
    ChangeRef, Fault, Merge, MergeHorizon, Result, Tree, TreeStore, directed, unusable, without_panic,
};
use super::{Direction, Reclaim};
use crate::error::StoreError;
use catch_up::CatchUp;
use reclaim::{FullCompaction, Inflow, interrupted};

/// The directory of fjall, beside the checkpoint's.
pub(super) const DIRECTORY: &str = "fjall";
/// The temporary directory in which a new store is created.
pub(super) const BEGUN: &str = "fjall.begun";
/// The directory of superseded versions, within that of fjall: both are moved or deleted together.
const SUPERSEDED: &str = "superseded";
const KEYSPACE: &str = "versions";
/// The size at which a memtable is flushed, in bytes. Smaller ones cause more compaction: at 16 MiB
/// a transaction takes a tenth to a fifth more processor time, at 4 MiB half as much again. Larger
/// ones do not help.
const TABLE_BYTES: u64 = 32 << 20;
/// The stores of a node divide `TABLE_BYTES`, but each gets this much.
const MIN_TABLE_BYTES: u64 = 2 << 20;
/// The size of a compacted file. The second level holds four. Each compaction of the first level
/// rewrites most of them, because every new file reaches from the positions to its last key.
const FILE_BYTES: u64 = 16 << 20;
/// The files that a store keeps open, as fjall does by default. The stores of a node divide them.
const OPEN_FILES: u64 = 900;
const MIN_OPEN_FILES: u64 = 64;
/// The restart interval of a block's prefix compression: every this many keys, it stores a complete
/// key. Small, because nearly every read looks for one key.
const KEYS_TO_A_RESTART: u8 = 4;
/// The threads that flush and compact. The first thread never compacts; while all others do, it
/// keeps a processor busy by requeueing compactions. So there must be more threads than concurrent
/// compactions.
const WORKERS: usize = 4;
/// fjall blocks a commit while 4 memtables wait to be flushed or 30 runs of files wait to be
/// compacted. If its threads have ended, as after a full disk, the commit would block for ever. So
/// no commit starts when such a write stall is close.
const WAITING_TABLES: usize = 3;
const WAITING_RUNS: usize = 26;
const ROOM_PAUSE: Duration = Duration::from_millis(5);
/// Longer than any compaction on a slow disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// A full compaction holds up all others. On a nearly full disk, it is given up when commits have
/// waited for so long. That restarts the replica.
const FULL_COMPACTION_STALL: Duration = Duration::from_secs(2);

/// A version store in fjall.
pub type FjallStore = TreeStore<Buffered<FjallTree>>;

/// The keyspace of fjall. Dropping it waits for fjall's threads, then releases the directory.
pub struct FjallTree {
    /// `None` if fjall has no threads.
    catch_up: Option<CatchUp>,
    pub(super) filters: KeyFilters,
    pub(super) versions: Keyspace,
    database: Database,
    merges: MergeHorizon,
    superseded: Arc<Superseded>,
    sharers: Sharers,
    /// How long a commit waits without progress.
    stall_timeout: Duration,
    mode: Mode,
    path: PathBuf,
    /// Locked during every write to fjall.
    inflow: Mutex<Inflow>,
    full_compaction: FullCompaction,
}

/// What flushes memtables and compacts files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// fjall's threads.
    Threads,
    /// Only [`Tree::reclaim`]. fjall's threads would fill the disk, and fail after every opening.
    Paused,
    /// A simulation, and a commit when it must.
    Stepped,
}

/// Changes for fjall, and the keys whose versions they insert or remove.
pub struct FjallBatch {
    changes: OwnedWriteBatch,
    keys: Vec<KeyHash>,
    inserted_bytes: u64,
}

impl FjallStore {
    /// Opens or creates the store in `dir`. Uses `cache_bytes` of memory for blocks and up to half
    /// as much for filters, plus the memtables of `TABLE_BYTES` each, and two of the write buffer.
    pub fn open(dir: &Path, cache_bytes: u64) -> Result<Self> {
        Self::open_within(dir, &Budget::new(cache_bytes), BufferLimits::default())
    }

    /// Like [`Self::open`], with memory that other stores use too, and limits of the write buffer.
    pub(super) fn open_within(dir: &Path, budget: &Budget, limits: BufferLimits) -> Result<Self> {
        let opened = without_panic(dir, || {
            let path = dir.join(DIRECTORY);
            if !path.try_exists()? {
                create(dir, &path, budget)?;
            }
            if reclaim::has_room_for_threads(&path) {
                return FjallTree::open(&path, budget, WORKERS);
            }
            tracing::warn!(dir = %dir.display(), "compaction is paused until the disk has more room");
            let tree = FjallTree::open(&path, budget, 0)?;
            Ok(FjallTree {
                mode: Mode::Paused,
                ..tree
            })
        })?;
        match opened {
            Ok(tree) => Self::buffered(dir, tree, limits),
            Err(fjall::Error::Locked) => Err(StoreError::Locked { dir: dir.to_owned() }),
            Err(error) => Err(FjallTree::fault(&error).error(dir, &error)),
        }
    }

    fn buffered(dir: &Path, tree: FjallTree, limits: BufferLimits) -> Result<Self> {
        let tree = Buffered::new(tree, limits).map_err(|error| unusable(dir, &error))?;
        Self::on(dir, tree)
    }
}

/// For simulations, in which no thread may change what a read finds.
impl FjallStore {
    /// Opens a store that writes to fjall only when it is flushed, and flushes memtables and
    /// compacts only when it is told to. Compactions move even a single superseded version.
    /// `period` replaces that of the format, so a directory must always be opened with the same.
    pub fn open_stepped(dir: &Path, cache_bytes: u64, period: Duration) -> Result<Self> {
        let path = dir.join(DIRECTORY);
        let period = nanos(period);
        let superseded = Arc::new(Superseded::eager_with_period(&path.join(SUPERSEDED), period));
        let filters = FilterLimits {
            // A thread would build them.
            file_bytes: 0,
            unflushed_records: 64,
            ..FilterLimits::beside(cache_bytes)
        };
        let opened = FjallTree::open_within(&path, &Budget::new(cache_bytes), 0, superseded, filters);
        let mut tree = opened.map_err(|error| FjallTree::fault(&error).error(dir, &error))?;
        tree.mode = Mode::Stepped;
        Self::buffered(dir, tree, BufferLimits::flushed_every(u32::MAX.into()))
    }

    /// Takes `ascent` ascending keys for a bulk write, and ingests a table with `bytes` of those.
    pub fn ingest_from(&self, ascent: usize, bytes: usize) {
        self.tree.ingest_from(ascent, bytes);
    }

    /// Flushes a stepped store, and writes its memtable to a file.
    pub fn write_out(&self) -> Result<()> {
        self.step(|fjall| {
            fjall.flush()?;
            // Only this lets fjall's compactions drop what was overwritten or removed.
            fjall.versions.rotate_memtable()?;
            Ok(fjall.versions.tree.flush_active_memtable(0)?)
        })
    }

    /// Flushes a stepped store, and compacts all of its files.
    pub fn compact(&self) -> Result<()> {
        self.step(|fjall| fjall.flush().and_then(|()| fjall.versions.major_compact()))
    }

    fn step(&self, work: impl FnOnce(&FjallTree) -> fjall::Result<()>) -> Result<()> {
        let fjall = self.tree.drained().map_err(|error| unusable(&self.dir, &error))?;
        work(fjall).map_err(|error| FjallTree::fault(&error).error(&self.dir, &error))
    }
}

/// Creates the store in a temporary directory and renames it, because fjall cannot open a store
/// whose creation was interrupted.
fn create(dir: &Path, path: &Path, budget: &Budget) -> fjall::Result<()> {
    let begun = dir.join(BEGUN);
    if begun.try_exists()? {
        fs::remove_dir_all(&begun)?;
    }
    drop(FjallTree::open(&begun, budget, WORKERS)?);
    fs::rename(&begun, path)?;
    File::open(dir)?.sync_all()?;
    Ok(())
}

/// The options of a new keyspace. fjall stores them.
fn options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .max_memtable_size(TABLE_BYTES)
        .compaction_strategy(Arc::new(Leveled::default().with_table_target_size(FILE_BYTES)))
        // fjall would compress from the third level on, but a load's files move there unchanged.
        .data_block_compression_policy(CompressionPolicy::new([
            CompressionType::None,
            CompressionType::Lz4,
        ]))
        // Versions are found by range, for which fjall consults none of its own Bloom filters.
        .filter_policy(FilterPolicy::disabled())
        // The first level keeps its indexes in memory. Below it, a lookup that misses the cache
        // would read a whole index: 700 KiB. Ingested files get the options of the second level.
        .index_block_partitioning_policy(PartitioningPolicy::new([false, true]))
        .data_block_restart_interval_policy(RestartIntervalPolicy::all(KEYS_TO_A_RESTART))
}

impl FjallTree {
    fn open(path: &Path, budget: &Budget, workers: usize) -> fjall::Result<Self> {
        let superseded = Superseded::new(&path.join(SUPERSEDED));
        let filters = FilterLimits::beside(budget.cache.capacity());
        Self::open_within(path, budget, workers, Arc::new(superseded), filters)
    }

    pub(super) fn open_within(
        path: &Path,
        budget: &Budget,
        workers: usize,
        superseded: Arc<Superseded>,
        filters: FilterLimits,
    ) -> fjall::Result<Self> {
        let merges = MergeHorizon::default();
        let full_compaction = FullCompaction::default();
        let filter = Filter(merges.clone(), superseded.clone(), full_compaction.clone());
        let open_files = budget.sharers.part_of(OPEN_FILES).max(MIN_OPEN_FILES);
        let mut config = Database::builder(path)
            .max_cached_files(usize::try_from(open_files).ok())
            .worker_threads_unchecked(workers)
            .with_compaction_filter_factories(Arc::new(move |_| Some(Arc::new(filter.clone()))))
            .into_config();
        config.cache = budget.cache.clone();
        let database = Database::open(config)?;
        let versions = database.keyspace(KEYSPACE, options)?;
        // Without its log, fjall would hide what its files hold, and number new records below it.
        if versions.tree.get_highest_persisted_seqno() >= Some(database.seqno()) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "its log (*.jnl) is missing").into());
        }
        let mut filters = KeyFilters::new(versions.tree.clone(), filters)?;
        filters.files.sharers = budget.sharers.clone();
        let tree = Self {
            catch_up: (workers > 0).then(CatchUp::default),
            filters,
            sharers: budget.sharers.clone(),
            versions,
            database,
            merges,
            superseded,
            stall_timeout: STALL_TIMEOUT,
            mode: Mode::Threads,
            path: path.to_owned(),
            inflow: Mutex::new(Inflow::new()),
            full_compaction,
        };
        tree.roll_back_ingestion()?;
        Ok(tree)
    }

    fn table_bytes(&self) -> u64 {
        self.sharers.part_of(TABLE_BYTES).max(MIN_TABLE_BYTES)
    }

    /// Has the memtable flushed early, if it exceeds this store's part of the memory.
    fn keep_to_share(&self) -> fjall::Result<()> {
        let share = self.table_bytes();
        if self.mode != Mode::Paused
            && share < TABLE_BYTES
            && self.versions.tree.active_memtable().size() > share
        {
            self.versions.rotate_memtable()?;
        }
        Ok(())
    }

    /// Fails if a flush or a compaction in the background has failed.
    fn check_threads(&self) -> fjall::Result<()> {
        self.database.persist(PersistMode::Buffer)?;
        self.catch_up.as_ref().map_or(Ok(()), CatchUp::check)
    }

    fn start_due_compactions(&self) -> fjall::Result<()> {
        let start = |catch_up: &CatchUp| catch_up.start(&self.database, &self.versions);
        self.catch_up.as_ref().map_or(Ok(()), start)
    }

    /// Waits for the turn of a commit or an ingestion.
    fn admit(&self) -> fjall::Result<MutexGuard<'_, Inflow>> {
        self.check_threads()?;
        self.wait_for_room()?;
        let inflow = self.inflow.lock();
        if inflow.is_barred {
            return Err(interrupted("its log could not be replaced"));
        }
        Ok(inflow)
    }

    fn commit_admitted(&self, batch: FjallBatch) -> fjall::Result<()> {
        let commit = || batch.changes.commit();
        self.filters.committing(&batch.keys, &self.database, commit)
    }

    /// A sequence number below that of the oldest snapshot.
    fn unread_below(&self) -> u64 {
        match self.mode {
            // Looking for the oldest snapshot would slow a simulation down.
            Mode::Stepped => self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc(),
            Mode::Threads | Mode::Paused => reclaim::unread_below(&self.database),
        }
    }

    /// Waits until fjall will not block a commit. Fails if fjall's threads have failed or make no
    /// progress.
    fn wait_for_room(&self) -> fjall::Result<()> {
        let waiting = || {
            (
                self.versions.sealed_memtable_count(),
                self.versions.tree.l0_run_count(),
            )
        };
        if self.mode == Mode::Stepped && waiting().1 >= WAITING_RUNS {
            self.versions.major_compact()?;
        }
        let (mut before, mut since) = (waiting(), Instant::now());
        while before.0 >= WAITING_TABLES || before.1 >= WAITING_RUNS {
            self.check_threads()?;
            if before.1 >= WAITING_RUNS {
                self.start_due_compactions()?;
            }
            if self.mode == Mode::Paused {
                return Err(interrupted("the disk has no room for a compaction"));
            }
            let waited = since.elapsed();
            let is_stuck = waited >= self.stall_timeout;
            if self.full_compaction.is_running()
                && waited >= FULL_COMPACTION_STALL
                && (is_stuck || !reclaim::has_room_for_threads(&self.path))
            {
                return Err(interrupted("a full compaction has to give way to writes"));
            }
            if is_stuck {
                let what = format!("no memtable was flushed in {:?}", self.stall_timeout);
                return Err(io::Error::new(io::ErrorKind::TimedOut, what).into());
            }
            sleep(ROOM_PAUSE);
            let now = waiting();
            if now != before {
                (before, since) = (now, Instant::now());
            }
        }
        Ok(())
    }
}

impl Tree for FjallTree {
    type Slice = Slice;
    type Batch = FjallBatch;
    type Error = fjall::Error;

    fn get(&self, key: &[u8]) -> fjall::Result<Option<Slice>> {
        self.versions.get(key)
    }

    fn range(
        &self,
        start: Bound<Vec<u8>>,
        end: Bound<Vec<u8>>,
        direction: Direction,
    ) -> impl Iterator<Item = fjall::Result<(Slice, Slice)>> + 'static {
        // The keyspace's own range would show later batches. A search with filters needs no
        // snapshot, but an idle fjall frees compacted files only after it has counted many of them.
        let snapshot = self.database.snapshot();
        if direction == Direction::Forward
            && let Some(records) = self.filters.search(&start, &end)
        {
            return Either::Left(records);
        }
        let records = snapshot.range::<Vec<u8>, _>(&self.versions, (start, end));
        Either::Right(directed(records, direction).map(Guard::into_inner))
    }

    fn stream(&self, start: &[u8], end: &[u8]) -> Option<Stream<'_>> {
        Stream::of(&self.database, &self.versions.tree, start, end)
    }

    fn batch(&self) -> FjallBatch {
        self.batch_for(0)
    }

    fn batch_for(&self, changes: usize) -> FjallBatch {
        let batch = OwnedWriteBatch::with_capacity(self.database.clone(), changes);
        FjallBatch {
            // The durability that `Database::batch` sets.
            changes: batch.durability(Some(PersistMode::Buffer)),
            keys: Vec::with_capacity(changes),
            inserted_bytes: 0,
        }
    }

    fn insert(&self, batch: &mut FjallBatch, key: &[u8], value: Slice) {
        batch.keys.extend(KeyHash::of(key));
        batch.inserted_bytes += (key.len() + value.len()) as u64;
        batch.changes.insert(&self.versions, key, value);
    }

    fn remove(&self, batch: &mut FjallBatch, key: &[u8]) {
        batch.keys.extend(KeyHash::of(key));
        batch.changes.remove(&self.versions, key);
    }

    fn commit(&self, batch: FjallBatch) -> fjall::Result<()> {
        let mut inflow = self.admit()?;
        inflow.bytes += batch.inserted_bytes;
        self.commit_admitted(batch)?;
        self.keep_to_share()
    }

    /// Writes sorted files, without the log and the memtable. fjall flushes the latter first, syncs
    /// the files, and adds them in one step with the next sequence number. So a crash leaves none
    /// of the changes, or all of them and all earlier batches.
    fn ingest<K: AsRef<[u8]>>(&self, changes: impl Iterator<Item = (K, Option<Slice>)>) -> fjall::Result<()> {
        let mut inflow = self.admit()?;
        if self.mode == Mode::Threads && self.versions.tree.active_memtable().size() > 0 {
            if self.may_replace_log()? {
                // Only a flush by fjall's threads does that. It also starts a compaction.
                self.versions.rotate_memtable()?;
            } else {
                // As those threads do before they flush a memtable.
                self.database.persist(PersistMode::SyncAll)?;
            }
        }
        // The keyspace's own ingestion would start a compaction, which is left to `CatchUp`. It
        // would also keep commits out, as `inflow` does.
        let mut files = self.versions.tree.ingestion()?;
        for (key, value) in changes {
            let key = key.as_ref();
            match value {
                Some(value) => {
                    inflow.bytes += (key.len() + value.len()) as u64;
                    files.write(key, value)?;
                }
                None => files.write_tombstone(key)?,
            }
        }
        files.finish()?;
        self.start_due_compactions()?;
        // fjall would keep flushed memtables and compacted files until its next compaction.
        self.release_below(self.unread_below())
    }

    fn ingest_behind(&self, changes: &[ChangeRef<'_>]) -> fjall::Result<bool> {
        match self.add_behind(changes)? {
            Some(others) => self.commit(others).map(|()| true),
            None => Ok(false),
        }
    }

    /// The memory of the memtable, which a load hardly uses.
    fn ingestion_bytes(&self) -> usize {
        match self.mode {
            // Nothing would compact the files.
            Mode::Paused => 0,
            Mode::Threads | Mode::Stepped => self.table_bytes() as usize,
        }
    }

    fn flush(&self) -> fjall::Result<()> {
        self.database.persist(PersistMode::SyncAll)
    }

    fn merges(&self) -> Option<&MergeHorizon> {
        Some(&self.merges)
    }

    fn superseded(&self) -> Option<&Superseded> {
        Some(&self.superseded)
    }

    fn disk_bytes(&self) -> u64 {
        if self.mode == Mode::Stepped {
            // A simulation must not depend on how the file system allocates blocks.
            return self.database.disk_space().unwrap_or_default();
        }
        reclaim::allocated_bytes(&self.path)
    }

    fn reclaim(&self, garbage_bytes: u64, conditions: &Reclaim) -> fjall::Result<bool> {
        self.free_space(garbage_bytes, conditions)
    }

    fn fault(error: &fjall::Error) -> Fault {
        match error {
            fjall::Error::Io(error) | fjall::Error::Storage(LsmError::Io(error)) => Fault::of_io(error),
            fjall::Error::InvalidVersion(Some(version)) => Fault::Format(format!("{version:?} of fjall")),
            fjall::Error::Storage(LsmError::InvalidVersion(version)) => {
                Fault::Format(format!("{version} of fjall's tables"))
            }
            // fjall refuses everything after a failed write, and does not say why that has failed.
            fjall::Error::Poisoned => Fault::Interruption,
            fjall::Error::Locked => Fault::Disk,
            _ => Fault::Damage,
        }
    }

    fn close(self, _dir: &Path) {
        drop(self);
    }
}

/// The compaction filter: tells fjall's compactions which versions to drop, and which to move.
#[derive(Clone)]
struct Filter(MergeHorizon, Arc<Superseded>, FullCompaction);

// fjall demands this of a filter, and stops the store after a panic in a compaction.
impl std::panic::RefUnwindSafe for Filter {}

impl Factory for Filter {
    fn name(&self) -> &'static str {
        KEYSPACE
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(FilteredCompaction(
            self.0.begin(),
            Mover::new(self.1.clone()),
            self.2.stop_of_this_thread(),
        ))
    }
}

struct FilteredCompaction(Merge, Mover, Option<CancellationToken>);

impl CompactionFilter for FilteredCompaction {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        let Self(merge, mover, stop) = self;
        if stop.as_ref().is_some_and(CancellationToken::is_cancelled) {
            return Err(io::Error::from(io::ErrorKind::Interrupted).into());
        }
        let goes = merge.drops(item.key()) || mover.takes(item.key(), &item.value()?)?;
        // `Destroy` leaves no tombstone, which is safe because a version is never overwritten with
        // other data.
        Ok(if goes { Verdict::Destroy } else { Verdict::Keep })
    }

    /// fjall calls this before it replaces the compacted files, and takes no error. Unwinding keeps
    /// these files, and makes fjall refuse further writes as after any failed compaction.
    fn finish(self: Box<Self>) {
        if let Err(error) = self.1.finish() {
            tracing::error!(%error, "cannot write superseded versions: check the disk of the store");
            resume_unwind(Box::new(error));
        }
    }
}

//! Makes fjall give space back. By itself it does so only in the course of further writes:
//!
//! | what stays | until fjall | so this module |
//! |---|---|---|
//! | removed records | compacts their files | runs a full compaction |
//! | compacted files | has closed 10,000 snapshots, and flushes a memtable | does both steps |
//! | its log | has written 64 MB to it | skips to the end of the log |
//!
//! Caveat: this depends on details of fjall, whose version is pinned.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Instant;

use fjall::{AbstractTree, Database, PersistMode, Slice};
use meridian_files::Space;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{FjallTree, Mode, ROOM_PAUSE, SUPERSEDED, WAITING_RUNS};
use crate::store::{Reclaim, encoding};

/// fjall begins a new log at the first flush beyond this position.
const LOG_END: u64 = 64_000_000;
/// fjall looks for the oldest open snapshot when it has closed so many.
const SNAPSHOTS_TO_COLLECT: usize = 10_000;
/// Short enough for fjall not to compress it.
const PADDING: [u8; 2_048] = [0; 2_048];
/// A shorter log is not worth a flush.
const MIN_LOG_BYTES: u64 = 1 << 20;
/// About the most that fjall's threads write before they free something.
const MAX_THREAD_BYTES: u64 = 512 << 20;
/// A cautious guess at the speed of a compaction.
const COMPACTED_BYTES_PER_S: u64 = 20_000_000;
/// fjall compresses blocks of this size.
const BLOCK_BYTES: usize = 4 << 10;
/// About what a block's header and its entry in the index take.
const BLOCK_OVERHEAD: usize = 128;
/// About what a record's lengths and its sequence number take.
const RECORD_OVERHEAD: usize = 4;

/// Estimates what records take after a full compaction, which compresses them in every store.
#[derive(Default)]
struct CompactedSize {
    full_blocks: usize,
    block: Vec<u8>,
    records_in_block: usize,
}

impl CompactedSize {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.block.extend_from_slice(key);
        self.block.extend_from_slice(value);
        self.records_in_block += 1;
        if self.block.len() >= BLOCK_BYTES {
            let overhead = BLOCK_OVERHEAD + std::mem::take(&mut self.records_in_block) * RECORD_OVERHEAD;
            let compressed = lz4_flex::block::compress(&self.block).len() + overhead;
            self.full_blocks += compressed.min(self.block.len());
            self.block.clear();
        }
    }

    fn bytes(&self) -> u64 {
        (self.full_blocks + self.block.len()) as u64
    }
}

/// The commits of a store: how many bytes they have inserted since some moment.
pub(super) struct Inflow {
    pub bytes: u64,
    since: Instant,
    /// The log may have a hole, so a commit would not survive a restart.
    pub is_barred: bool,
}

impl Inflow {
    pub fn new() -> Self {
        Self {
            bytes: 0,
            since: Instant::now(),
            is_barred: false,
        }
    }

    /// The bytes per second. Begins a new count.
    fn take_rate(&mut self) -> u64 {
        let since = std::mem::replace(&mut self.since, Instant::now());
        std::mem::take(&mut self.bytes) / since.elapsed().as_secs().max(1)
    }
}

/// The thread that runs a full compaction, and what stops it. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FullCompaction(Arc<Mutex<Option<(ThreadId, CancellationToken)>>>);

impl FullCompaction {
    pub fn is_running(&self) -> bool {
        self.0.lock().is_some()
    }

    pub fn stop_of_this_thread(&self) -> Option<CancellationToken> {
        let (thread, stop) = self.0.lock().clone()?;
        (thread == thread::current().id()).then_some(stop)
    }
}

/// Whether so much garbage justifies rewriting files of `total` bytes.
fn is_worth_rewriting(garbage: u64, total: u64, is_urgent: bool) -> bool {
    garbage >= (total / if is_urgent { 50 } else { 10 }).max(256 << 10)
}

/// An error after which the store is opened again. That also deletes unfinished files.
pub(super) fn interrupted(why: &str) -> fjall::Error {
    io::Error::new(io::ErrorKind::Interrupted, why).into()
}

/// What a file or directory takes on disk, without superseded versions. fjall's own count includes
/// the holes of its log, and lacks unfinished and compacted files.
pub(super) fn allocated_bytes(path: &Path) -> u64 {
    // A compaction may delete files during the count.
    match fs::metadata(path) {
        Ok(file) if file.is_file() => file.blocks() * 512,
        Ok(_) if !path.ends_with(SUPERSEDED) => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| allocated_bytes(&entry.path())).sum()
        }
        _ => 0,
    }
}

/// Whether the flushes and compactions of the store in this directory fit on its disk.
pub(super) fn has_room_for_threads(path: &Path) -> bool {
    Space::of(path)
        .is_none_or(|space| space.spare() >= MAX_THREAD_BYTES || space.spare() >= allocated_bytes(path))
}

/// Has fjall look for its oldest snapshot, and returns a sequence number below that.
pub(super) fn unread_below(database: &Database) -> u64 {
    (0..SNAPSHOTS_TO_COLLECT).for_each(|_| drop(database.snapshot()));
    database.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
}

impl FjallTree {
    /// Returns whether it has compacted.
    pub(super) fn free_space(&self, garbage_bytes: u64, conditions: &Reclaim) -> fjall::Result<bool> {
        self.check_threads()?;
        if self.mode == Mode::Paused && has_room_for_threads(&self.path) {
            return Err(interrupted("the disk has room for compactions again"));
        }
        let tree = &self.versions.tree;
        let unflushed = tree.active_memtable().size();
        let size = tree.disk_space() + unflushed;
        // Garbage is counted before compression. On a nearly full disk it may be what compresses
        // least, so there it is compared with the files as they are.
        let total = match conditions.is_urgent {
            true => size,
            false => self.uncompressed_bytes() + unflushed,
        };
        // Neither a restore nor an older program counts what it removes.
        let mean_bytes = total / (tree.approximate_len() as u64).max(1);
        let garbage = garbage_bytes.max(tree.tombstone_count() * mean_bytes);
        // Writes that would stall behind a full compaction, or that exceed the garbage within a
        // minute, cause enough compactions themselves.
        let rate = self.inflow.lock().take_rate();
        let is_quiet = rate * (size / COMPACTED_BYTES_PER_S) < self.table_bytes() * WAITING_RUNS as u64 / 2
            && (conditions.is_urgent || rate * 60 < garbage);
        let compacts = is_quiet
            && is_worth_rewriting(garbage, total, conditions.is_urgent)
            && self.fits(size, garbage, conditions)?;
        let has_long_log = allocated_bytes(&self.log()?) >= MIN_LOG_BYTES;
        if has_long_log && (compacts || (conditions.is_urgent && unflushed < conditions.spare_bytes)) {
            self.empty_log()?;
        }
        if compacts {
            self.compact_fully(&conditions.stop)?;
        }
        if tree.version_free_list_len() > 0 && conditions.spare_bytes > 0 {
            self.delete_compacted()?;
        }
        Ok(compacts)
    }

    /// About the bytes of the records in all files. Too few if long values compress well, because
    /// their blocks are larger.
    fn uncompressed_bytes(&self) -> u64 {
        let files = self.versions.tree.current_version();
        let files = files.iter_tables().map(|file| &file.metadata);
        files
            .map(|file| file.file_size.max(file.data_block_count * BLOCK_BYTES as u64))
            .sum()
    }

    /// Whether the disk has room for what a full compaction keeps.
    fn fits(&self, size: u64, garbage: u64, conditions: &Reclaim) -> fjall::Result<bool> {
        if size <= conditions.spare_bytes {
            return Ok(true);
        }
        if size.saturating_sub(garbage * 2) >= conditions.spare_bytes {
            return Ok(false);
        }
        // The garbage was counted uncompressed, so it may be a smaller part than it seems.
        let mut kept = CompactedSize::default();
        for record in self.versions.iter() {
            let (key, value) = record.into_inner()?;
            kept.add(&key, &value);
            if kept.bytes() >= conditions.spare_bytes || conditions.stop.is_cancelled() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn compact_fully(&self, stop: &CancellationToken) -> fjall::Result<()> {
        self.flush_memtable(&self.inflow.lock())?;
        self.delete_compacted()?;
        // An ingestion that holds this lock relies on the levels staying as they are.
        let locked = self.inflow.lock();
        *self.full_compaction.0.lock() = Some((thread::current().id(), stop.clone()));
        drop(locked);
        // The compaction filter unwinds if it cannot write.
        let compacted = catch_unwind(AssertUnwindSafe(|| self.versions.major_compact()));
        *self.full_compaction.0.lock() = None;
        compacted.unwrap_or_else(|_| Err(interrupted("a full compaction has failed")))
    }

    /// Deletes the compacted files that no reader needs.
    fn delete_compacted(&self) -> fjall::Result<()> {
        let unread_below = self.collect_snapshots(&self.inflow.lock())?;
        self.release_below(unread_below)
    }

    /// Frees what only snapshots below this sequence number could read.
    pub(super) fn release_below(&self, unread_below: u64) -> fjall::Result<()> {
        let mut history = self.versions.tree.get_version_history_lock();
        Ok(history.maintenance(self.versions.path(), unread_below)?)
    }

    /// Returns the sequence number below which fjall may drop what was replaced.
    fn collect_snapshots(&self, _locked: &Inflow) -> fjall::Result<u64> {
        // That number stays below the last one.
        self.write_marks(&[], 1)?;
        Ok(unread_below(&self.database))
    }

    /// Commits records that mean nothing.
    pub(super) fn write_marks(&self, value: &[u8], count: usize) -> fjall::Result<()> {
        let value = Slice::from(value);
        let mut batch = self.database.batch().durability(Some(PersistMode::Buffer));
        (0..count).for_each(|_| batch.insert(&self.versions, encoding::BATCH_MARK_KEY, value.clone()));
        self.filters.committing(&[], &self.database, || batch.commit())
    }

    /// Returns when all commits are durable in files. The caller's lock keeps new ones out.
    fn flush_memtable(&self, locked: &Inflow) -> fjall::Result<()> {
        let unread_below = self.collect_snapshots(locked)?;
        if self.mode != Mode::Threads {
            self.database.persist(PersistMode::SyncAll)?;
            return Ok(self.versions.tree.flush_active_memtable(unread_below)?);
        }
        self.versions.rotate_memtable()?;
        while self.versions.sealed_memtable_count() > 0 {
            self.database.persist(PersistMode::Buffer)?;
            thread::sleep(ROOM_PAUSE);
        }
        Ok(())
    }

    /// Whether a flush may begin a new log. With a margin, because some file systems compress.
    pub(super) fn may_replace_log(&self) -> io::Result<bool> {
        Ok(allocated_bytes(&self.log()?) >= LOG_END / 2)
    }

    /// The log that fjall writes.
    fn log(&self) -> io::Result<PathBuf> {
        let mut newest = 0_u64;
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            let number = name
                .to_str()
                .and_then(|name| name.strip_suffix(".jnl")?.parse().ok());
            newest = newest.max(number.unwrap_or_default());
        }
        Ok(self.path.join(format!("{newest}.jnl")))
    }

    /// Frees the log. Invariant: from the first truncation on, it gets only marks, unless it has no
    /// hole. Recovery ends at a hole.
    fn empty_log(&self) -> fjall::Result<()> {
        let mut locked = self.inflow.lock();
        self.flush_memtable(&locked)?;
        let path = self.log()?;
        let log = OpenOptions::new().write(true).open(&path)?;
        if self.mode == Mode::Paused {
            // Only the threads begin a new log, and fjall appends to the one that it has found.
            return Ok(log.set_len(0).and_then(|()| log.sync_all())?);
        }
        locked.is_barred = true;
        // A log that fjall has created is written at a position, which only writes can move.
        loop {
            log.set_len(0)?;
            log.set_len(LOG_END)?;
            self.write_marks(&PADDING, 128)?;
            if log.metadata()?.len() > LOG_END {
                break;
            }
        }
        self.flush_memtable(&locked)?;
        if self.log()? == path {
            return Err(interrupted("fjall has begun no new log"));
        }
        locked.is_barred = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{FULL_COMPACTION_STALL, WAITING_TABLES, WORKERS};
    use super::*;
    use crate::store::budget::Budget;

    #[test]
    fn a_waiting_commit_starts_the_compaction_that_it_needs() {
        let dir = tempfile::tempdir().unwrap();
        let mut tree = FjallTree::open(dir.path(), &Budget::new(1 << 20), WORKERS).unwrap();
        tree.stall_timeout = Duration::from_secs(30);
        for _ in 0..WAITING_RUNS {
            tree.write_marks(&[], 1).unwrap();
            // fjall's threads do not hear of this file.
            tree.versions.tree.flush_active_memtable(0).unwrap();
        }
        assert_eq!(tree.versions.tree.l0_run_count(), WAITING_RUNS);
        tree.wait_for_room().unwrap();
        assert_eq!(tree.versions.tree.l0_run_count(), 0);
    }

    #[test]
    fn a_commit_waits_for_a_full_compaction_while_the_disk_has_room() {
        let dir = tempfile::tempdir().unwrap();
        let tree = FjallTree::open(dir.path(), &Budget::new(1 << 20), 0).unwrap();
        for _ in 0..WAITING_TABLES {
            tree.write_marks(&[], 1).unwrap();
            tree.versions.rotate_memtable().unwrap();
        }
        *tree.full_compaction.0.lock() = Some((thread::current().id(), CancellationToken::new()));
        thread::scope(|scope| {
            let commit = scope.spawn(|| tree.wait_for_room());
            thread::sleep(FULL_COMPACTION_STALL + Duration::from_millis(100));
            assert!(!commit.is_finished());
            tree.versions.tree.flush_active_memtable(0).unwrap();
            commit.join().unwrap().unwrap();
        });
    }
}

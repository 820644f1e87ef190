//! A write buffer: collects changes in memory, and gives them to an engine in large, sorted
//! batches.
//!
//! ```text
//! commit ──> active table ──full, or the interval has passed──> frozen table ──a thread──> engine
//! read   ──> active table, over the frozen one, over the engine
//! ```
//! fjall needs several times as long for keys in random order, because each search misses the
//! processor's caches. And commits do not wait while fjall syncs its log.
//!
//! A table is one batch of the engine, and tables are written in order. So a crash loses the last
//! commits, but never one before another.
//!
//! Bulk writes are [`packed`], and let a table grow further. The engine ingests a table with many
//! of them as a whole, with the small commits and the positions, so that is still one batch.

mod overlay;
mod packed;
mod table;

use std::fmt::{self, Display};
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use meridian_rpc::disk_stall::blocking;
use meridian_types::ClusterVersion;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use parking_lot::{Condvar, Mutex};

use super::stream::Stream;
use super::superseded::Superseded;
use super::tree::{Fault, MergeHorizon, Tree};
use super::{Direction, Reclaim};
use crate::config::Config;
use overlay::overlay;
use packed::Records;
use table::{Batch, Table, TableKey};

/// A table waits for this many intervals, if bulk writes will have filled it by then. Small files
/// would cause more compaction.
const BULK_INTERVALS: u32 = 8;

/// Thresholds for bulk writes that the few keys of a simulation reach.
struct SmallBulk {
    /// See [`Tree::bulk_ascent`].
    ascent: usize,
    /// A table with so many bytes of bulk writes is ingested.
    bytes: usize,
}

/// When the changes go to the engine.
#[derive(Clone, Copy, Debug)]
pub struct BufferLimits {
    /// The approximate memory of one table in bytes, besides what the engine grants to bulk writes.
    /// A commit waits while two are full.
    pub table_bytes: usize,
    /// How long a change stays in memory at most, while the engine keeps up and nothing is loaded.
    pub interval: Duration,
}

impl BufferLimits {
    /// The usual tables, written after `interval_ms` at the latest.
    pub fn flushed_every(interval_ms: u64) -> Self {
        Self {
            table_bytes: 8 << 20,
            interval: Duration::from_millis(interval_ms),
        }
    }
}

impl Default for BufferLimits {
    fn default() -> Self {
        Self::flushed_every(Config::default().flush_interval_ms)
    }
}

/// An error of the engine, with what it means for the files.
#[derive(Clone, Debug)]
pub struct Failure {
    fault: Fault,
    what: String,
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self {
            fault: Fault::of_io(&error),
            what: error.to_string(),
        }
    }
}

fn failure<T: Tree>(error: T::Error) -> Failure {
    Failure {
        fault: T::fault(&error),
        what: error.to_string(),
    }
}

/// An engine behind a write buffer. Dropping it gives the engine what is left.
///
/// The engine's ranges must be snapshots. Otherwise a reader could meet a part of a later table.
pub struct Buffered<T: Tree> {
    shared: Arc<Shared<T>>,
    writer: Option<JoinHandle<()>>,
}

struct Shared<T: Tree> {
    engine: T,
    limits: BufferLimits,
    state: Mutex<State<T::Slice>>,
    /// Signals a change of `frozen`, `failure` or `is_closing`, and the first change in a table.
    changed: Condvar,
    /// Held while a table is written.
    writing: Mutex<()>,
    /// Whether the last table had many bulk writes.
    is_loading: AtomicBool,
    /// Whether every program that may open the store can roll [`Tree::ingest_behind`] back.
    may_ingest_behind: AtomicBool,
    small_bulk: OnceLock<SmallBulk>,
}

struct State<S> {
    active: Arc<Table<S>>,
    /// Older than `active`. It stays until the engine has all of it.
    frozen: Option<Arc<Table<S>>>,
    /// Why a table could not be written. Nothing is written afterwards.
    failure: Option<Failure>,
    is_closing: bool,
    /// The bytes of bulk writes that do not count towards a full table.
    bulk_room: usize,
}

impl<S> State<S> {
    /// Begins a new table, unless the active one is empty or the previous one is still there.
    fn freeze(&mut self) {
        if self.frozen.is_none() && self.active.bytes() > 0 {
            self.frozen = Some(std::mem::take(&mut self.active));
        }
    }

    fn is_full(&self, limits: &BufferLimits) -> bool {
        self.active.bytes() - self.active.bulk_bytes().min(self.bulk_room) >= limits.table_bytes
    }

    fn is_stalled(&self, limits: &BufferLimits) -> bool {
        self.is_full(limits) && self.frozen.is_some() && self.failure.is_none()
    }

    fn check(&self) -> Result<(), Failure> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl<T: Tree> Buffered<T> {
    /// Starts the thread that writes to the engine.
    pub(super) fn new(engine: T, limits: BufferLimits) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            engine,
            limits,
            state: Mutex::new(State {
                active: Arc::default(),
                frozen: None,
                failure: None,
                is_closing: false,
                bulk_room: 0,
            }),
            changed: Condvar::new(),
            writing: Mutex::new(()),
            is_loading: AtomicBool::new(false),
            may_ingest_behind: AtomicBool::new(false),
            small_bulk: OnceLock::new(),
        });
        let own = shared.clone();
        let thread = std::thread::Builder::new().name("store-writer".to_owned());
        let writer = Some(thread.spawn(move || own.write_until_closed())?);
        Ok(Self { shared, writer })
    }

    /// The engine with what it has so far.
    #[cfg(test)]
    pub(super) fn engine(&self) -> &T {
        &self.shared.engine
    }

    /// The engine, after it has received all changes.
    pub(super) fn drained(&self) -> Result<&T, Failure> {
        // The first table may be one that was frozen earlier.
        self.shared.write_table()?;
        self.shared.write_table()?;
        Ok(&self.shared.engine)
    }

    /// Lowers the thresholds for bulk writes. Only the first call counts.
    pub(super) fn ingest_from(&self, ascent: usize, bytes: usize) {
        self.shared.small_bulk.get_or_init(|| SmallBulk { ascent, bytes });
    }
}

impl<T: Tree> Shared<T> {
    fn write_until_closed(&self) {
        while self.wait_until_due() && self.write_table().is_ok() {}
    }

    /// Returns `false` when the buffer is closed.
    fn wait_until_due(&self) -> bool {
        let may_wait = |state: &mut State<_>| state.frozen.is_none() && !state.is_closing;
        let is_idle = |state: &mut State<_>| may_wait(state) && state.active.bytes() == 0;
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, is_idle);
        self.changed
            .wait_while_for(&mut state, may_wait, self.limits.interval);
        if state.active.bulk_bytes() > self.limits.table_bytes / BULK_INTERVALS as usize {
            let rest = self.limits.interval.saturating_mul(BULK_INTERVALS - 1);
            self.changed.wait_while_for(&mut state, may_wait, rest);
        }
        !state.is_closing
    }

    /// Gives the oldest table to the engine.
    fn write_table(&self) -> Result<(), Failure> {
        let _turn = self.writing.lock();
        let mut state = self.state.lock();
        state.check()?;
        state.freeze();
        let Some(table) = state.frozen.clone() else {
            return Ok(());
        };
        drop(state);
        let written = match catch_unwind(AssertUnwindSafe(|| self.commit(&table))) {
            Ok(committed) => committed.map_err(failure::<T>),
            // Otherwise commits would wait for ever.
            Err(_) => Err(Failure {
                fault: Fault::Disk,
                what: "the engine panicked in a write".to_owned(),
            }),
        };
        let mut state = self.state.lock();
        match &written {
            Ok(()) => state.frozen = None,
            Err(failure) => state.failure = Some(failure.clone()),
        }
        drop(state);
        self.changed.notify_all();
        written
    }

    fn commit(&self, table: &Table<T::Slice>) -> Result<(), T::Error> {
        let least = self
            .small_bulk
            .get()
            .map_or(self.limits.table_bytes, |small| small.bytes);
        let is_large = table.bulk_bytes() >= least;
        // A flush cuts a load at any point. In the memtable, the rest would soon be a file anyway.
        let is_rest = self.is_loading.swap(is_large, Ordering::Relaxed) && table.bulk_bytes() > 0;
        if (is_large || is_rest) && self.engine.ingestion_bytes() > 0 {
            tracing::trace!(target: PATHS, path = "table-ingested");
            if is_broken(Rule::WholeIngestion) {
                table.keep_only_bulk();
            }
            if self.may_ingest_behind.load(Ordering::Relaxed)
                && table.with_list(|changes| self.engine.ingest_behind(changes))?
            {
                tracing::trace!(target: PATHS, path = "ingested-behind");
                return Ok(());
            }
            return table.with_all(|changes| self.engine.ingest(changes));
        }
        let mut batch = self.engine.batch_for(table.count());
        table.with_all(|changes| self.engine.extend(&mut batch, changes));
        self.engine.commit(batch)
    }
}

impl<T: Tree> Drop for Buffered<T> {
    fn drop(&mut self) {
        self.shared.state.lock().is_closing = true;
        self.shared.changed.notify_all();
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
        // What is lost here is read from the journal again.
        if let Err(error) = self.drained() {
            tracing::warn!(%error, "buffered writes are not stored: the next start replays them");
        }
    }
}

impl<T: Tree> Tree for Buffered<T> {
    type Slice = T::Slice;
    type Batch = Batch<T::Slice>;
    type Error = Failure;

    fn get(&self, key: &[u8]) -> Result<Option<T::Slice>, Failure> {
        let state = self.shared.state.lock();
        let mut tables = std::iter::once(&state.active).chain(&state.frozen);
        if let Some(value) = tables.find_map(|table| table.get(key)) {
            return Ok(value);
        }
        drop(state);
        self.shared.engine.get(key).map_err(failure::<T>)
    }

    fn range(
        &self,
        start: Bound<Vec<u8>>,
        end: Bound<Vec<u8>>,
        direction: Direction,
    ) -> impl Iterator<Item = Result<(T::Slice, T::Slice), Failure>> + 'static {
        let (active, frozen, stored) = loop {
            let state = self.shared.state.lock();
            let newest = state.active.clone();
            let [active, frozen] = [Some(&newest), state.frozen.as_ref()]
                .map(|table| table::range(table.cloned(), &start, &end, direction));
            // The engine may have to wait for its disk.
            drop(state);
            let stored = self.shared.engine.range(start.clone(), end.clone(), direction);
            // Otherwise the engine's snapshot may be newer than the tables.
            if Arc::ptr_eq(&newest, &self.shared.state.lock().active) {
                break (active, frozen, stored);
            }
        };
        let stored = stored.map(|item| item.map_err(failure::<T>));
        overlay(active, overlay(frozen, stored, direction), direction)
    }

    fn stream(&self, start: &[u8], end: &[u8]) -> Option<Stream<'_>> {
        let (from, until) = (Bound::Included(start.to_vec()), Bound::Excluded(end.to_vec()));
        let state = self.shared.state.lock();
        let newest = state.active.clone();
        let tables = [state.frozen.as_ref(), Some(&newest)]
            .map(|table| table::range(table.cloned(), &from, &until, Direction::Forward));
        drop(state);
        let mut stream = self.shared.engine.stream(start, end)?;
        for changes in tables {
            stream.overlay(changes.map(Ok));
        }
        // Otherwise the engine's snapshot may be newer than the tables.
        Arc::ptr_eq(&newest, &self.shared.state.lock().active).then_some(stream)
    }

    fn batch(&self) -> Self::Batch {
        self.batch_for(0)
    }

    fn batch_for(&self, changes: usize) -> Self::Batch {
        Batch {
            bulk: Records::default(),
            changes: Vec::with_capacity(changes),
        }
    }

    fn insert(&self, batch: &mut Self::Batch, key: &[u8], value: T::Slice) {
        batch.changes.push((TableKey::from(key), Some(value)));
    }

    fn bulk_ascent(&self) -> usize {
        let small = self.shared.small_bulk.get();
        small.map_or(super::BULK_ASCENT, |small| small.ascent)
    }

    fn insert_bulk(&self, batch: &mut Self::Batch, key: &[u8], value: &[u8]) {
        batch.bulk.push(key, value);
    }

    fn remove(&self, batch: &mut Self::Batch, key: &[u8]) {
        batch.changes.push((TableKey::from(key), None));
    }

    fn commit(&self, batch: Self::Batch) -> Result<(), Failure> {
        let Shared { limits, changed, .. } = &*self.shared;
        let mut state = self.shared.state.lock();
        if state.is_stalled(limits) {
            blocking(|| changed.wait_while(&mut state, |state| state.is_stalled(limits)));
        }
        state.check()?;
        if state.is_full(limits) {
            state.freeze();
        }
        if state.active.bytes() == 0 {
            changed.notify_all();
        }
        if batch.bulk.bytes() > 0 {
            state.bulk_room = self.shared.engine.ingestion_bytes();
        }
        state.active.extend(batch);
        Ok(())
    }

    fn allow_formats(&self, version: ClusterVersion) {
        let is_allowed = version >= ClusterVersion::WIDER_LIMITS;
        self.shared.may_ingest_behind.store(is_allowed, Ordering::Relaxed);
    }

    fn is_write_stalled(&self) -> bool {
        self.shared.state.lock().is_stalled(&self.shared.limits)
    }

    fn ingest<K: AsRef<[u8]>>(
        &self,
        changes: impl Iterator<Item = (K, Option<T::Slice>)>,
    ) -> Result<(), Failure> {
        self.drained()?.ingest(changes).map_err(failure::<T>)
    }

    fn flush(&self) -> Result<(), Failure> {
        self.drained()?.flush().map_err(failure::<T>)
    }

    fn merges(&self) -> Option<&MergeHorizon> {
        self.shared.engine.merges()
    }

    fn superseded(&self) -> Option<&Superseded> {
        self.shared.engine.superseded()
    }

    fn disk_bytes(&self) -> u64 {
        self.shared.engine.disk_bytes()
    }

    fn reclaim(&self, garbage_bytes: u64, conditions: &Reclaim) -> Result<bool, Failure> {
        self.drained()?
            .reclaim(garbage_bytes, conditions)
            .map_err(failure::<T>)
    }

    fn fault(error: &Failure) -> Fault {
        error.fault.clone()
    }

    fn close(self, dir: &Path) {
        let shared = self.shared.clone();
        drop(self);
        if let Some(shared) = Arc::into_inner(shared) {
            shared.engine.close(dir);
        }
    }
}

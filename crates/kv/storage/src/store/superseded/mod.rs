//! Keeps superseded versions in files that no compaction rewrites, so that a store which holds
//! minutes of versions costs no more to write than a new one.
//!
//! ```text
//! periods        │ 12:00                  │ 12:02
//! versions of k  │ k@10   k@40   k@90     │ k@130   k@150
//! the engine     │               k@90     │         k@150     the last one of each period stays
//! runs           │ k@10   k@40            │ k@130             written once, by a compaction
//! ```
//! A run is deleted whole when the horizon has left its periods. A read needs only the runs of its
//! own period, and a read of the present needs none.
//!
//! Invariants:
//! - A run is durable and readable before the engine loses its versions. So a reader must open the
//!   engine's range first, and the runs afterwards.
//! - Garbage collection does not see runs. So it stays out of a period while a run may hold a
//!   version at or before the horizon, and runs are not read for periods that the horizon has left.
//!
//! Before its first run, a store takes format 3. Older programs refuse it, but can still restore
//! the store from its checkpoint.

mod list;
mod mover;
mod records;
mod run;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use meridian_types::Timestamp;
use meridian_types::mutation::{PATHS, Rule, is_broken};
use parking_lot::{Mutex, RwLock};

pub use mover::Mover;
pub use records::Records;
use run::Run;

/// The length of a period in nanoseconds. Part of the format.
pub(super) const PERIOD: u64 = 120_000_000_000;
/// At these limits, as with a retention of hours, compactions keep all versions in the engine.
const MAX_RUNS: usize = 256;
const MAX_INDEX_BYTES: usize = 64 << 20;
/// A compaction first keeps so many bytes that it could move, because small runs would save
/// nothing.
const KEPT_BYTES: usize = 1 << 20;

/// The runs of one store.
pub struct Superseded {
    dir: PathBuf,
    runs: RwLock<Arc<[Arc<Run>]>>,
    /// The newest successor in any run. Spares reads of the present the lock.
    until: AtomicU64,
    /// Held while the list of runs is written.
    control: Mutex<Control>,
    /// A compaction would have begun a run, but the store's format does not allow it yet.
    is_wanted: AtomicBool,
    is_allowed: AtomicBool,
    kept_bytes: usize,
    /// [`PERIOD`], except in simulations.
    period: u64,
}

#[derive(Default)]
struct Control {
    /// Compactions may move the versions after this. `None` until [`Superseded::advance`].
    after: Option<Timestamp>,
    /// The newest commit that a restore has removed.
    cleared: Timestamp,
    /// The numbers of the runs that are being written, each with its `after`.
    writing: BTreeMap<u64, Timestamp>,
    next: u64,
}

impl Superseded {
    /// No runs yet. Does not touch the directory.
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            runs: RwLock::default(),
            until: AtomicU64::new(0),
            control: Mutex::default(),
            is_wanted: AtomicBool::new(false),
            is_allowed: AtomicBool::new(false),
            kept_bytes: KEPT_BYTES,
            period: PERIOD,
        }
    }

    /// Lets compactions move even a single version.
    #[cfg(test)]
    pub(super) fn eager(dir: &Path) -> Self {
        Self::eager_with_period(dir, PERIOD)
    }

    /// Lets compactions move even a single version, with periods of so many nanoseconds.
    pub(super) fn eager_with_period(dir: &Path, period: u64) -> Self {
        Self {
            kept_bytes: 0,
            period: period.max(1),
            ..Self::new(dir)
        }
    }

    /// The first timestamp of the period of `at`.
    pub(super) fn period_start(&self, at: Timestamp) -> Timestamp {
        Timestamp(at.0 - at.0 % self.period)
    }

    fn runs(&self) -> Arc<[Arc<Run>]> {
        self.runs.read().clone()
    }

    /// Whether the store should take the format with runs now.
    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed) && !self.is_allowed()
    }

    /// Whether the store has the format with runs.
    pub(super) fn is_allowed(&self) -> bool {
        self.is_allowed.load(Ordering::SeqCst)
    }

    /// Creates the directory without runs, before the store takes the format.
    pub(super) fn create(&self) -> io::Result<()> {
        list::create(&self.dir)
    }

    /// Opens the runs of a store that has the format, and allows compactions to add more.
    pub(super) fn open(&self) -> io::Result<()> {
        let mut control = self.control.lock();
        let listed = list::read(&self.dir)?;
        list::remove_others(&self.dir, &listed)?;
        control.next = listed.iter().map(|run| run.number + 1).max().unwrap_or_default();
        let open = |summary| Run::open(&self.dir, summary).map(Arc::new);
        self.show(listed.into_iter().map(open).collect::<io::Result<_>>()?);
        self.is_allowed.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Keeps compactions from moving versions at or before `through`. A compaction can meet records
    /// that were removed, and must not revive them.
    ///
    /// The first call after a start or a restore also rules out everything until `now`: earlier
    /// programs and unfinished restores leave no note of what they removed.
    pub(super) fn advance(&self, through: Timestamp, now: Timestamp) {
        let mut control = self.control.lock();
        control.after = Some(control.after.unwrap_or(now).max(through).max(control.cleared));
    }

    /// Whether a run, complete or not, may have a version at or before `horizon`.
    pub(super) fn reaches(&self, horizon: Timestamp) -> bool {
        let control = self.control.lock();
        control.writing.values().any(|after| *after < horizon)
            || self.runs().iter().any(|run| run.summary.oldest <= horizon)
    }

    /// Deletes the runs of the periods that the horizon has left. It must be durable.
    pub(super) fn delete_expired(&self, horizon: Timestamp) -> io::Result<()> {
        let is_needed = |run: &Run| match is_broken(Rule::RunExpiry) {
            true => run.summary.oldest > horizon,
            false => run.summary.until >= self.period_start(horizon),
        };
        self.retain(&self.control.lock(), is_needed)
    }

    /// Deletes all runs, including those that are being written. The engine is about to remove its
    /// versions, of which the newest has the timestamp `cleared`.
    pub(super) fn delete_all(&self, cleared: Timestamp) -> io::Result<()> {
        let mut control = self.control.lock();
        (control.after, control.cleared) = (None, cleared);
        control.writing.clear();
        self.retain(&control, |_| false)
    }

    /// The runs that a read at `at` needs. In the others, each version is newer than `at`, or
    /// hidden by one that is not.
    pub(super) fn visible_at(&self, at: Timestamp) -> Records {
        if at.0 >= self.until.load(Ordering::SeqCst) || is_broken(Rule::RunRead) {
            return Records::default();
        }
        tracing::trace!(target: PATHS, path = "run-read");
        let runs = self.runs();
        let needed = |run: &&Arc<Run>| (run.summary.oldest..run.summary.until).contains(&at);
        Records::of(
            runs.iter().filter(needed).cloned().collect(),
            self.period_start(at),
        )
    }

    /// The runs that reads from `horizon` on need, without the periods that it has left.
    pub(super) fn all(&self, horizon: Timestamp) -> Records {
        let mut runs = self.runs().to_vec();
        runs.retain(|run| run.summary.until > horizon);
        Records::of(runs, self.period_start(horizon))
    }

    /// The size of all runs in bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.runs().iter().map(|run| run.summary.bytes).sum()
    }

    /// Reserves a run. Returns its number, and after which timestamp its versions must lie.
    fn begin_run(&self) -> Option<(u64, Timestamp)> {
        self.is_wanted.store(true, Ordering::Relaxed);
        let mut control = self.control.lock();
        let runs = self.runs();
        let has_room = runs.len() + control.writing.len() < MAX_RUNS
            && runs.iter().map(|run| run.index_bytes()).sum::<usize>() < MAX_INDEX_BYTES;
        let after = control.after.filter(|_| has_room && self.is_allowed())?;
        let number = control.next;
        control.next += 1;
        control.writing.insert(number, after);
        Some((number, after))
    }

    /// Adds a complete run durably, unless the store was emptied meanwhile.
    fn add(&self, run: Run) -> io::Result<()> {
        let mut control = self.control.lock();
        if control.writing.remove(&run.summary.number).is_none() {
            run.delete_when_unused();
            return Ok(());
        }
        tracing::trace!(target: PATHS, path = "run-written");
        self.replace(self.runs().iter().cloned().chain([Arc::new(run)]).collect())
    }

    fn retain(&self, _control: &Control, keeps: impl Fn(&Run) -> bool) -> io::Result<()> {
        let (kept, gone): (Vec<_>, Vec<_>) = self.runs().iter().cloned().partition(|run| keeps(run));
        if !gone.is_empty() {
            self.replace(kept)?;
            tracing::trace!(target: PATHS, path = "run-deleted");
            gone.iter().for_each(|run| run.delete_when_unused());
        }
        Ok(())
    }

    fn replace(&self, runs: Vec<Arc<Run>>) -> io::Result<()> {
        list::write(&self.dir, runs.iter().map(|run| &run.summary))?;
        self.show(runs);
        Ok(())
    }

    fn show(&self, runs: Vec<Arc<Run>>) {
        let until = runs.iter().map(|run| run.summary.until.0).max();
        *self.runs.write() = runs.into();
        self.until.store(until.unwrap_or_default(), Ordering::SeqCst);
    }
}

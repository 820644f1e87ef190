//! Decides when to write checkpoints, and runs their writer on a thread or in a task.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::Env;
use meridian_types::{NodeName, Timestamp};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::increment::{self, Outcome};
use super::merge::Merger;
use super::replay::{Journals, Logs};
use super::thinning::Extent;
use super::writer::{self, WriteError, Written};
use super::{Throttle, changes, is_incremental};
use crate::config::Config;
use crate::replica::run_writer;
use crate::shared::{Figures, Shared};

/// Copies of the whole store take at most 1/`SHARE` of the time.
const SHARE: u32 = 20;
/// The pause after an attempt that published nothing.
const RETRY: Duration = Duration::from_secs(60);
/// The same if an increment waits for the journal.
const JOURNAL_RETRY: Duration = Duration::from_secs(5);
/// After so many attempts in which the journal delivered nothing, the store is copied instead.
const MAX_UNREADABLE: u32 = 6;

/// Writes a node's checkpoints.
pub(crate) struct CheckpointScheduler {
    shared: Arc<Shared>,
    env: Env,
    logs: Arc<dyn Logs>,
    rng: StdRng,
    /// When the next attempt is due.
    due: Instant,
    /// Of the last attempt that was due, if it succeeded.
    last: Option<Baseline>,
    /// Whether the last attempt succeeded. Otherwise changes that fill an increment start none.
    is_well: bool,
    /// The number of the last attempts that ended with [`Outcome::Unreadable`].
    unreadable: u32,
}

/// A number of versions, and their bytes.
#[derive(Clone, Copy)]
struct Amount {
    versions: u64,
    bytes: u64,
}

/// What the changes of an interval are compared with.
#[derive(Clone, Copy)]
struct Baseline {
    /// What the process had applied when the interval began.
    applied: Amount,
    /// The newest version of each key in the checkpoint then.
    newest: Amount,
}

/// Why an attempt begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Due,
    /// A task or a peer waits for it.
    Wanted,
    /// The changes fill an increment.
    Filled,
}

/// Starts the scheduler on a thread or in a task, as configured.
pub(crate) fn spawn(workers: &mut JoinSet<()>, worker: CheckpointScheduler, span: tracing::Span) {
    let shared = worker.shared.clone();
    let work = tracing::Instrument::instrument(worker.run(), span);
    workers.spawn(run_writer(shared, "storage-checkpoint", Box::pin(work)));
}

impl CheckpointScheduler {
    /// `journals` are the configured journal nodes.
    pub fn new(shared: Arc<Shared>, env: Env, journals: Vec<NodeName>) -> Self {
        let logs = Journals::new(env.network.clone(), journals);
        Self::with_logs(shared, env, Arc::new(logs))
    }

    pub(super) fn with_logs(shared: Arc<Shared>, env: Env, logs: Arc<dyn Logs>) -> Self {
        Self {
            shared,
            logs,
            rng: env.rng(),
            env,
            due: Instant::now(),
            last: None,
            is_well: true,
            unreadable: 0,
        }
    }

    /// Runs until shutdown, or until the store fails.
    async fn run(mut self) {
        let shutdown = self.shared.shutdown.clone();
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            () = self.write_and_merge() => {}
        }
    }

    async fn write_and_merge(&mut self) {
        let shared = self.shared.clone();
        if let Err(error) = changes::resume(&shared) {
            return shared.fail(error.to_string());
        }
        shared.checkpoints.verify_existing(&shared.figures).await;
        let merger = Merger::new(shared.clone(), self.env.clone());
        let error = tokio::select! {
            biased;
            error = self.write_all() => error,
            error = merger.run() => error,
        };
        note_failure(&shared, &error);
        shared.figures.checkpoint_failing.store(1, Ordering::Relaxed);
        shared.checkpoints.changes.stop();
        match error {
            WriteError::Store(error) => shared.fail(error.to_string()),
            // A full disk can fail a rename too. The next opening finds out what the directory has.
            error if shared.config.spare_bytes() == 0 => {
                shared.lacks_space.store(true, Ordering::Relaxed);
                shared.fail(error.to_string());
            }
            // Write no more until the node restarts.
            _ => std::future::pending().await,
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.shared.config.checkpoint_interval_ms)
    }

    /// Runs until the disk or the store fails.
    async fn write_all(&mut self) -> WriteError {
        self.due = Instant::now() + self.first_pause();
        loop {
            let cause = self.wait().await;
            let began = Instant::now();
            let attempted = self.attempt(cause).await;
            let failing = &self.shared.figures.checkpoint_failing;
            failing.store(u64::from(attempted.is_err()), Ordering::Relaxed);
            match attempted {
                Ok(()) => {}
                Err(error) if error.is_final() => return error,
                Err(error) => {
                    note_failure(&self.shared, &error);
                    self.postpone(began + retry_pause(&self.shared.config));
                }
            }
        }
    }

    async fn wait(&self) -> Cause {
        let checkpoints = &self.shared.checkpoints;
        loop {
            if checkpoints.is_wanted.swap(false, Ordering::Relaxed) {
                return Cause::Wanted;
            }
            tokio::select! {
                biased;
                () = checkpoints.requested.notified() => {
                    // Otherwise the caller already has its checkpoint, or has set `is_wanted`.
                    if checkpoints.verified().is_none() {
                        checkpoints.is_wanted.store(true, Ordering::Relaxed);
                    }
                }
                () = sleep_until(self.due) => return Cause::Due,
                () = checkpoints.changes.filled.notified(), if self.is_well => {
                    if checkpoints.verified().is_some() {
                        checkpoints.changes.gather_load().await;
                        return Cause::Filled;
                    }
                }
            }
        }
    }

    async fn attempt(&mut self, cause: Cause) -> Result<(), WriteError> {
        let shared = self.shared.clone();
        let (began, applied) = (Instant::now(), self.applied());
        let extent = match cause {
            Cause::Wanted => Extent::Full,
            Cause::Due | Cause::Filled => self.extent(applied),
        };
        if (cause, extent) == (Cause::Filled, Extent::Thin) {
            // The thin checkpoint at the end of the interval is smaller than the increments.
            shared.checkpoints.changes.stop();
            return Ok(());
        }
        let has_base = is_incremental(&shared) && shared.checkpoints.verified().is_some();
        let pause = match has_base && extent == Extent::Full && self.unreadable < MAX_UNREADABLE {
            true => self.write_increments().await?,
            false => self.write_whole(cause, extent).await?,
        };
        let Some(pause) = pause else { return Ok(()) };
        shared.checkpoints.changes.note_saved(applied.bytes);
        (self.is_well, self.unreadable) = (true, 0);
        if cause != Cause::Filled {
            self.due = began + pause;
            self.last = shared.checkpoints.verified().map(|checkpoint| Baseline {
                applied,
                newest: Amount {
                    versions: checkpoint.sum(|counts| counts.keys),
                    bytes: checkpoint.sum(|counts| counts.newest_bytes),
                },
            });
        }
        Ok(())
    }

    /// Sets the time of the next attempt after one that has published nothing.
    fn postpone(&mut self, due: Instant) {
        (self.due, self.last, self.is_well) = (due, None, false);
    }

    /// Returns the time from its beginning until the next checkpoint, unless it is postponed.
    async fn write_increments(&mut self) -> Result<Option<Duration>, WriteError> {
        loop {
            match increment::write(&self.shared, &self.env, &mut self.rng, &*self.logs).await? {
                Outcome::Complete => return Ok(Some(self.interval())),
                Outcome::Partial => {
                    self.unreadable = 0;
                    continue;
                }
                Outcome::Unreadable => self.unreadable += 1,
                Outcome::Postponed => {}
            }
            self.postpone(Instant::now() + JOURNAL_RETRY.min(self.interval() / 4));
            return Ok(None);
        }
    }

    /// The same for a copy of the store.
    async fn write_whole(&mut self, cause: Cause, extent: Extent) -> Result<Option<Duration>, WriteError> {
        let (began, interval) = (Instant::now(), self.interval());
        let throttle = match cause {
            Cause::Wanted => Throttle::awaited(),
            Cause::Due | Cause::Filled => Throttle::background(interval),
        };
        let written = writer::write(&self.shared, &self.env, &mut self.rng, throttle, extent).await?;
        let Some(Written { took, work }) = written else {
            let pause = match self.shared.checkpoints.verified() {
                Some(_) => retry_pause(&self.shared.config),
                // Without a checkpoint, try again soon.
                None => self.first_pause(),
            };
            self.postpone(began + pause);
            return Ok(None);
        };
        Ok(Some(
            match is_incremental(&self.shared) && extent == Extent::Full {
                true => interval,
                // Large stores are copied less often.
                false => interval.max(work * SHARE).max(took + interval / 2),
            },
        ))
    }

    fn applied(&self) -> Amount {
        Amount {
            versions: self.shared.figures.versions_applied.load(Ordering::Relaxed),
            bytes: self.shared.checkpoints.changes.applied_bytes(),
        }
    }

    /// After a start or a failed attempt the checkpoint is full, so that it counts immediately. A
    /// node that restarts often would never publish a thin one. A thin one lacks pinned versions.
    /// It must not be larger than the increments in whose place it is written.
    fn extent(&self, applied: Amount) -> Extent {
        let shared = &self.shared;
        let Some(last) = self.last.filter(|_| shared.checkpoints.verified().is_some()) else {
            return Extent::Full;
        };
        let is_larger = is_incremental(shared) && applied.bytes - last.applied.bytes <= last.newest.bytes;
        if is_larger || shared.pin_limit() != Timestamp::MAX {
            return Extent::Full;
        }
        let (keys, versions) = (last.newest.versions, applied.versions - last.applied.versions);
        Extent::choose(keys, versions, shared.config.retention(), self.interval())
    }

    /// The rest of the interval since the last checkpoint, and at least a short pause in which the
    /// node catches up. With jitter, so that the nodes do not all write at the same time.
    fn first_pause(&mut self) -> Duration {
        let interval = self.interval();
        let since = |begun: Timestamp| self.env.clock.now().latest.since(begun);
        let pause = match self.shared.checkpoints.verified() {
            Some(last) => interval.saturating_sub(since(last.header.begun)),
            None => Duration::ZERO,
        };
        pause
            .max(interval / SHARE)
            .mul_f64(self.rng.random_range(0.5..=1.0))
    }
}

pub(super) fn retry_pause(config: &Config) -> Duration {
    RETRY.min(Duration::from_millis(config.checkpoint_interval_ms))
}

pub(super) fn note_failure(shared: &Shared, error: &WriteError) {
    Figures::add(&shared.figures.checkpoints_failed, 1);
    tracing::error!(
        node = %shared.node, dir = shared.checkpoints.files.describe("."), %error,
        "no checkpoint was written: the journal cannot be trimmed until this is fixed"
    );
}

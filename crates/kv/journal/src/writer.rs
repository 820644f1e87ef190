//! Writes the queue to the write-ahead log, with one write and one sync for everything that is
//! queued (group commit).
//!
//! While nothing is queued, the writer itself sends the replies to other processes. It runs no
//! other task, which could delay the next sync. It writes through the page cache: the sync
//! dominates, with or without `O_DIRECT`.

use std::sync::Arc;
use std::time::Duration;

use meridian_metrics::{Histogram, names};
use meridian_rpc::{Env, carry};
use meridian_types::ClusterVersion;
use meridian_types::mutation::PATHS;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::error::WriteError;
use crate::journal::{Journal, Work};
use crate::wal::format::Body;
use crate::wal::{Location, Wal, compression};

/// Writes the log of a journal node. Holds the lock of the directory while it runs.
pub struct LogWriter {
    journal: Arc<Journal>,
    wal: Wal,
    has_ended: bool,
    sync: Histogram,
    group: Histogram,
    busy: Histogram,
    /// Lets a simulation interrupt the node before it acknowledges.
    env: Option<Env>,
    _lock: Arc<dyn Send + Sync>,
}

/// A group of records, and the result of writing it.
struct Written {
    messages: usize,
    records: Vec<Body>,
    result: Result<Vec<Location>, WriteError>,
}

impl Drop for LogWriter {
    /// Stops the node however the thread or task ends: without a writer, the node would accept
    /// appends and answer none.
    fn drop(&mut self) {
        if !self.has_ended {
            self.journal.fail("the log's writer ended unexpectedly");
        }
    }
}

impl LogWriter {
    /// A writer for this node.
    pub fn new(journal: Arc<Journal>, wal: Wal, lock: Arc<dyn Send + Sync>) -> Self {
        Self {
            journal,
            wal,
            has_ended: false,
            sync: names::JOURNAL_SYNC.histogram(&[]),
            group: names::JOURNAL_GROUP.histogram(&[]),
            busy: names::JOURNAL_BUSY.histogram(&[]),
            env: None,
            _lock: lock,
        }
    }

    /// Sets the environment of the node.
    pub fn with_env(mut self, env: Env) -> Self {
        self.env = Some(env);
        self
    }

    /// Writes on the calling thread until the node is closed or fails.
    pub fn run_on_thread(mut self, runtime: &Handle) -> Result<(), String> {
        let idle = self.idle_sync();
        let mut max_wait = idle;
        loop {
            match self.journal.wait_for_work(max_wait) {
                Work::Write(group) => {
                    self.journal.stall.begin();
                    let began = Instant::now();
                    let written = self.write(group);
                    // The handler of a fence may read the log before it replies.
                    let has_promise = written
                        .records
                        .iter()
                        .any(|record| matches!(record, Body::Promise(..)));
                    if has_promise || written.result.is_err() || self.journal.has_work() {
                        self.acknowledge(written)?;
                    } else {
                        carry::send_replies(runtime, || self.acknowledge(written))?;
                    }
                    self.busy.record(began.elapsed());
                    max_wait = idle;
                }
                Work::Roll => self.roll()?,
                Work::Idle => {
                    self.sync_mark()?;
                    // Nothing to do until the next append.
                    max_wait = Duration::MAX;
                }
                Work::Close => return self.end(),
            }
        }
    }

    /// Writes in the calling task until the node is closed or fails.
    pub async fn run_as_task(mut self) -> Result<(), String> {
        let idle = self.idle_sync();
        loop {
            match self.journal.next_work() {
                Work::Write(group) => {
                    self.journal.stall.begin();
                    let delay = self.wal.delay();
                    if delay > Duration::ZERO {
                        tokio::time::sleep(delay).await;
                    }
                    let began = Instant::now();
                    let written = self.write(group);
                    if let Some(env) = &self.env {
                        env.reached("journal: persisted").await;
                    }
                    self.acknowledge(written)?;
                    self.busy.record(began.elapsed());
                    tokio::task::yield_now().await;
                }
                Work::Roll => self.roll()?,
                Work::Idle => {
                    if tokio::time::timeout(idle, self.journal.woken()).await.is_err() {
                        self.sync_mark()?;
                        // Nothing to do until the next append.
                        self.journal.woken().await;
                    }
                }
                Work::Close => return self.end(),
            }
        }
    }

    fn idle_sync(&self) -> Duration {
        Duration::from_millis(self.journal.config().idle_sync_ms.max(1))
    }

    fn write(&mut self, group: Vec<Vec<Body>>) -> Written {
        let began = Instant::now();
        let messages = group.len();
        let count: usize = group.iter().map(Vec::len).sum();
        let mut group = group.into_iter();
        let mut records = group.next().unwrap_or_default();
        records.reserve_exact(count - records.len());
        group.for_each(|more| records.extend(more));
        let is_allowed = || self.journal.has_version(ClusterVersion::LARGE_DATA);
        compression::compress(&mut records, self.journal.config().segment_bytes, is_allowed);
        // The trimmer may have found that the disk fails.
        let result = match self.journal.failure() {
            Some(what) => Err(WriteError::Failed(what)),
            None => self.wal.append(&records),
        };
        self.sync.record(began.elapsed());
        self.group.record(records.len() as f64);
        Written {
            messages,
            records,
            result,
        }
    }

    fn acknowledge(&mut self, written: Written) -> Result<(), String> {
        let Written {
            messages,
            records,
            result,
        } = written;
        self.journal.stall.end();
        match result {
            Ok(locations) => self.journal.complete(messages, records, locations),
            Err(WriteError::Full(why)) => self.journal.refuse(&format!("disk full: {why}")),
            Err(WriteError::Failed(what)) => return self.fail(what),
        }
        Ok(())
    }

    fn roll(&mut self) -> Result<(), String> {
        self.journal.stall.begin();
        let rolled = self.wal.roll_early();
        self.journal.stall.end();
        match rolled {
            Ok(()) => tracing::trace!(target: PATHS, path = "early-roll"),
            // Appends continue in the active segment, and the trimmer asks again.
            Err(WriteError::Full(why)) => tracing::warn!(why, "no room to trim the active segment"),
            Err(WriteError::Failed(what)) => return self.fail(what),
        }
        self.journal.complete_roll(self.wal.end());
        Ok(())
    }

    fn sync_mark(&mut self) -> Result<(), String> {
        self.journal.stall.begin();
        let synced = self.wal.sync_mark();
        self.journal.stall.end();
        synced.or_else(|error| self.fail(error.to_string()))
    }

    fn end(mut self) -> Result<(), String> {
        let result = match self.journal.failure() {
            Some(what) => Err(what),
            None => self.sync_mark(),
        };
        self.has_ended = true;
        result
    }

    fn fail(&mut self, what: String) -> Result<(), String> {
        self.journal.fail(&what);
        self.has_ended = true;
        Err(what)
    }
}

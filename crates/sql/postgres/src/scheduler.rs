//! Keeps statements that compute for long, or take much memory, from harming others.
//!
//! ```text
//! a poll begins on a worker of the runtime ──short──> ends there
//!    │ long, at an interrupt point
//!    v
//! another thread becomes the worker ─> waits for a turn <─> computes for a slice ─> the poll ends
//! ```
//!
//! A statement cannot change its thread within a function, so it keeps the thread, and the runtime
//! moves. It waits only at interrupt points, where it holds no lock that others need. Its priority
//! stays, because a process may not raise it again when the thread returns to the runtime.
//! Instead, it often offers its processor to other threads.
//!
//! A current-thread runtime cannot move. There, statements yield by time where they can.
//!
//! | module | purpose |
//! |---|---|
//! | `job` | what a session or a background task does at its interrupt points |
//! | `background` | runs work that no client can cancel |
//! | `threads` | takes a thread out of the runtime |
//! | `turns` | decides who computes next |
//! | `backstop` | decides who fails when memory runs out |
//! | `resident` | measures memory |

mod background;
mod backstop;
mod job;
mod resident;
mod threads;
mod turns;

use std::num::NonZero;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::thread::{Thread, available_parallelism};
use std::time::Instant;

use futures::future::BoxFuture;
use meridian_sql_types::SqlResult;
use parking_lot::Mutex;
use tokio::runtime::Handle;

pub(crate) use self::job::Job;
use self::resident::Watch;
pub use self::threads::runtime;
use self::turns::Turns;

/// All background work has the share of one user. No role has this name.
const BACKGROUND: &str = "";
/// So do the scans of a storage node, which does not know their users.
const SCANS: &str = "\0scans";
/// A statement can have a thread for each so many bytes of the process. Its stack and the pages
/// that the allocator keeps for it take about a quarter of that.
const BYTES_PER_THREAD: u64 = 8 << 20;

/// Shares the processors and the memory of a process among its statements.
pub struct Scheduler {
    processors: usize,
    turns: Mutex<Turns<Thread>>,
    memory: Option<Watch>,
    next_id: AtomicU64,
    /// How many statements have computed for long and not ended.
    long_statements: AtomicUsize,
    /// How many threads they have taken out of the runtime.
    threads: AtomicUsize,
    /// For how many the process has memory.
    max_threads: usize,
}

impl std::fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Scheduler")
    }
}

impl Scheduler {
    /// For the current runtime, in a process that may use so much memory, if that is known.
    pub fn new(memory_bytes: Option<u64>) -> Arc<Self> {
        let workers = Handle::try_current().map_or(usize::MAX, |runtime| runtime.metrics().num_workers());
        let processors = available_parallelism().map_or(1, NonZero::get).min(workers);
        Arc::new(Self {
            processors,
            turns: Mutex::new(Turns::new(processors, Instant::now())),
            memory: memory_bytes.and_then(Watch::new),
            next_id: AtomicU64::new(0),
            long_statements: AtomicUsize::new(0),
            threads: AtomicUsize::new(0),
            max_threads: memory_bytes
                .and_then(|bytes| usize::try_from(bytes / BYTES_PER_THREAD).ok())
                .unwrap_or(usize::MAX),
        })
    }

    /// Counts a thread for a statement, if one is left. The last ones are for users who have few.
    fn take_thread(&self, user: &str) -> bool {
        let mut limit = self.max_threads.min(threads::limit());
        if self.turns.lock().sessions(user) >= self.processors {
            limit -= limit / 8;
        }
        // Storage bounds the threads of scans, which must not use up those of statements.
        limit = limit.saturating_add(self.turns.lock().sessions(SCANS));
        let add = |taken| (taken < limit).then_some(taken + 1);
        self.threads.try_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(crate) fn job(self: &Arc<Self>, user: &str) -> Arc<Job> {
        Arc::new(Job::new(self.clone(), self.next_id.fetch_add(1, Relaxed), user))
    }

    /// Repeats a step of a scan until it breaks, on a thread that is no worker. It waits for turns
    /// only between steps, so these may take locks.
    pub fn take_turns(self: &Arc<Self>, step: &mut dyn FnMut() -> ControlFlow<()>) {
        self.job(SCANS).repeat(step);
    }

    /// Runs background work in a task of its own. Dropping the result cancels it.
    pub fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        work: BoxFuture<'static, SqlResult<T>>,
    ) -> BoxFuture<'static, SqlResult<T>> {
        Box::pin(background::run(self.job(BACKGROUND), work))
    }
}

#[cfg(test)]
mod tests;

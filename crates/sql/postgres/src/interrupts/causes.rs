//! The causes for which a statement ends at an interrupt point. While it computes, its task polls
//! neither timers nor the socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use meridian_sql_types::backends::Backend;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{self, Handler};
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;
use tokio::task::unconstrained;
use tokio_util::sync::CancellationToken;

use crate::channel::Channel;
use crate::io::Probe;
use crate::scheduler::Job;
use crate::stop::{shutdown_error, transaction_timeout};

/// How often a statement looks for what ends its connection.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// How long a commit may compute although its client has gone. A client may send it and leave.
const COMMIT_GRACE: Duration = Duration::from_secs(5);

/// The error of a cancelled statement.
pub(super) fn cancelled(why: &str) -> SqlError {
    SqlError::new(state::QUERY_CANCELED, format!("canceling statement due to {why}"))
}

/// A part of a statement that can be interrupted.
pub(super) enum Part {
    /// A timeout of 0 is none.
    Statement {
        timeout_ms: u64,
    },
    Commit,
}

/// The state of the running part.
struct Running {
    deadline: Option<Instant>,
    transaction_deadline: Option<tokio::time::Instant>,
    /// How long it goes on without a client.
    grace: Duration,
    /// The times of its first interrupt point and of its last probe.
    checked: Option<(Instant, Instant)>,
    /// Whether it has got the failure of the job. Otherwise that is for the next part.
    has_failed: bool,
}

pub(super) struct Causes {
    job: Arc<Job>,
    backend: Arc<Backend>,
    pub(super) revoked: Shared<BoxFuture<'static, SqlError>>,
    shutdown: CancellationToken,
    client: Probe,
    is_gone: AtomicBool,
    /// The session's [flag](meridian_sql_types::session::Session::commit_flag).
    is_committing: Arc<AtomicBool>,
    running: Mutex<Option<Running>>,
}

/// Ends the running part when it is dropped.
pub(crate) struct Armed<'a>(&'a Causes);

impl Drop for Armed<'_> {
    fn drop(&mut self) {
        let Causes {
            job,
            running,
            is_committing,
            ..
        } = self.0;
        job.end_statement();
        let has_failed = running.lock().take().is_some_and(|running| running.has_failed);
        if has_failed || is_committing.load(Relaxed) {
            job.forget_failure();
        }
        if has_failed {
            // The error must not wait for a turn at the next interrupt point.
            interrupt::forget_steps();
        }
    }
}

impl Causes {
    pub(super) fn new(channel: &Channel, job: Arc<Job>, shutdown: CancellationToken) -> Self {
        Self {
            job,
            backend: channel.session.context().backend.clone(),
            revoked: channel.session.revoked().shared(),
            shutdown,
            client: channel.io.probe(),
            is_gone: AtomicBool::new(false),
            is_committing: channel.session.commit_flag(),
            running: Mutex::default(),
        }
    }

    pub(super) fn arm(&self, part: Part, transaction_deadline: Option<tokio::time::Instant>) -> Armed<'_> {
        let (timeout_ms, grace) = match part {
            Part::Statement { timeout_ms } => (timeout_ms, Duration::ZERO),
            Part::Commit => (0, COMMIT_GRACE),
        };
        self.job.end_statement();
        self.is_committing.store(false, Relaxed);
        *self.running.lock() = Some(Running {
            deadline: (timeout_ms > 0).then(|| Instant::now() + Duration::from_millis(timeout_ms)),
            transaction_deadline,
            grace,
            checked: None,
            has_failed: false,
        });
        Armed(self)
    }

    pub(super) fn is_gone(&self) -> bool {
        self.is_gone.load(Relaxed)
    }

    /// The failure of the job, if a part runs and cannot have committed.
    pub(super) fn failure(&self) -> SqlResult<()> {
        if let Err(error) = self.job.failure()
            && !self.is_committing.load(Relaxed)
            && let Some(running) = &mut *self.running.lock()
        {
            running.has_failed = true;
            return Err(error);
        }
        Ok(())
    }

    fn find(&self, running: &mut Running) -> Option<SqlError> {
        let now = Instant::now();
        if running.deadline.is_some_and(|deadline| deadline <= now) {
            return Some(cancelled("statement timeout"));
        }
        let (began, probed) = *running.checked.get_or_insert((now, now));
        if now - probed < PROBE_INTERVAL {
            return None;
        }
        running.checked = Some((began, now));
        let fatal = if self.shutdown.is_cancelled() {
            shutdown_error()
        } else if running
            .transaction_deadline
            .is_some_and(|deadline| deadline <= tokio::time::Instant::now())
        {
            transaction_timeout()
        } else if now - began >= running.grace && self.client.is_gone() {
            self.is_gone.store(true, Relaxed);
            SqlError::new(state::CONNECTION_FAILURE, "connection to client lost")
        } else {
            unconstrained(self.revoked.clone()).now_or_never()?
        };
        self.backend.terminate_with(fatal.clone());
        Some(fatal)
    }
}

impl Handler for Causes {
    fn check(&self) -> SqlResult<()> {
        if !self.is_committing.load(Relaxed)
            && let Some(running) = &mut *self.running.lock()
            && let Some(error) = self.find(running)
        {
            self.job.fail(error);
        }
        self.failure()
    }
}

//! What can interrupt a running statement: the client, a timeout, and the end of the server.
//!
//! A statement that waits is dropped. One that computes looks for the same [`Causes`] itself.

mod causes;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::{pending, poll_fn};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use meridian_sql_types::SqlError;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::Handler;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::causes::{Armed, Causes, Part, cancelled};
use crate::channel::Channel;
use crate::scheduler::{Job, Scheduler};
use crate::stop::Stop;

/// The connections whose statements can be cancelled, by their pids and secret keys. Two sessions
/// may have the same pid.
#[derive(Default)]
pub(crate) struct Cancels(Mutex<BTreeMap<(i32, i32), Arc<Job>>>);

impl Cancels {
    /// Cancels the running statement of a connection, if the secret is its own.
    pub(crate) fn cancel(&self, process: i32, secret: i32) {
        if let Some(job) = self.0.lock().get(&(process, secret)) {
            job.fail(cancelled("user request"));
        }
    }
}

/// What can interrupt the statements of a connection.
pub(crate) struct Interrupts {
    /// The pid of the connection, and its secret key.
    pub(crate) key: (i32, i32),
    cancels: Arc<Cancels>,
    job: Arc<Job>,
    causes: Arc<Causes>,
    shutdown: Shutdown,
    alarm: Arc<Alarm>,
    /// When `transaction_timeout` ends the connection, unless the transaction ends first.
    pub(crate) transaction_deadline: Option<Instant>,
}

/// The two phases of a graceful shutdown.
#[derive(Clone)]
pub(crate) struct Shutdown {
    /// No session and no transaction begins any more.
    pub(crate) draining: CancellationToken,
    /// Open transactions are rolled back. Never before `draining`.
    pub(crate) expired: CancellationToken,
}

/// Set when a shutdown begins. Until then, no message needs to lock the tokens.
#[derive(Default)]
struct Alarm(AtomicBool);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

impl Drop for Interrupts {
    fn drop(&mut self) {
        self.cancels.0.lock().remove(&self.key);
    }
}

impl Interrupts {
    pub(crate) fn new(
        channel: &Channel,
        scheduler: &Arc<Scheduler>,
        cancels: Arc<Cancels>,
        shutdown: &Shutdown,
    ) -> io::Result<Self> {
        let context = channel.session.context();
        let process = backend_pid(context.session_id);
        let job = scheduler.job(context.login_user());
        let secret = loop {
            let secret = getrandom::u32()?.cast_signed();
            if let Entry::Vacant(free) = cancels.0.lock().entry((process, secret)) {
                free.insert(job.clone());
                break secret;
            }
        };
        // Each look at a token locks it, so connections do not share one.
        let shutdown = Shutdown {
            draining: shutdown.draining.child_token(),
            expired: shutdown.expired.child_token(),
        };
        Ok(Self {
            key: (process, secret),
            cancels,
            causes: Arc::new(Causes::new(channel, job.clone(), shutdown.expired.clone())),
            job,
            shutdown,
            alarm: Arc::default(),
            transaction_deadline: None,
        })
    }

    /// What the connection needs for [`Job::run`].
    pub(crate) fn job(&self) -> (Arc<Job>, Arc<dyn Handler>) {
        (self.job.clone(), self.causes.clone())
    }

    /// Waits until the session must end. Meanwhile it wakes the task at each phase of a shutdown.
    pub(crate) fn revoked(&self) -> impl Future<Output = SqlError> + use<> {
        let Shutdown { draining, expired } = self.shutdown.clone();
        // The canceller sets the alarm, because the task takes messages before it polls this.
        let alarm = Waker::from(self.alarm.clone());
        let mut watch = draining.clone().cancelled_owned().boxed();
        if watch.poll_unpin(&mut Context::from_waker(&alarm)).is_ready() {
            alarm.wake_by_ref();
        }
        let phases = async move {
            let _watch = watch;
            for phase in [draining, expired] {
                phase.cancelled().await;
                // The canceller may wake the task first.
                alarm.wake_by_ref();
                // The task may have looked for it just before, in the same poll.
                tokio::task::yield_now().await;
            }
            pending::<SqlError>().await
        };
        // The set polls only a future that was woken, so a message takes none of their locks.
        let mut rare = FuturesUnordered::new();
        rare.push(self.causes.revoked.clone().boxed());
        rare.push(phases.boxed());
        async move { rare.select_next_some().await }
    }

    /// Whether a statement has ended because its client has gone.
    pub(crate) fn is_gone(&self) -> bool {
        self.causes.is_gone()
    }

    /// Cancels like a request of the client.
    pub(crate) fn canceller(&self) -> impl Fn() + Send + Sync + use<> {
        let job = self.job.clone();
        move || job.fail(cancelled("user request"))
    }

    /// Forgets a cancel request that came when no statement was running.
    pub(crate) fn forget(&self) {
        self.job.forget_failure();
    }

    /// See [`Job::answered`].
    pub(crate) fn answered(&self) {
        self.job.answered();
    }

    /// Lets interrupt points fail until the result is dropped. It is enough for a part of a
    /// statement that never waits.
    pub(crate) fn arm(&self, timeout_ms: u64) -> Armed<'_> {
        self.causes
            .arm(Part::Statement { timeout_ms }, self.transaction_deadline)
    }

    /// Runs a part of a statement until it is ready or interrupted.
    pub(crate) fn guard<T>(
        &self,
        timeout_ms: u64,
        work: impl Future<Output = Result<T, Stop>>,
    ) -> impl Future<Output = Result<T, Stop>> {
        // An `async fn` would hold `work` twice, in a future that is moved for every message.
        let work = Box::pin(work);
        async move {
            let _armed = self.arm(timeout_ms);
            let timeout = async {
                after(timeout_ms).await;
                self.job.fail(cancelled("statement timeout"));
                pending().await
            };
            tokio::select! {
                biased;
                () = reached(&self.alarm, &self.shutdown.expired) => Err(Stop::shutdown()),
                never = timeout => never,
                done = self.unless_failed(work, false) => done,
            }
        }
    }

    /// Runs a commit. As in PostgreSQL, it has no timeout, but the client can cancel it while it
    /// checks and prepares.
    pub(crate) fn guard_commit<T>(
        &self,
        work: impl Future<Output = Result<T, Stop>>,
    ) -> impl Future<Output = Result<T, Stop>> {
        let work = Box::pin(work);
        async move {
            let _armed = self.causes.arm(Part::Commit, self.transaction_deadline);
            // A request that came too late for an autocommit statement must not fail its Sync.
            self.unless_failed(work, true).await
        }
    }

    /// Ends a statement that has failed, but only after its commit has an outcome, and not after a
    /// success.
    async fn unless_failed<T>(
        &self,
        mut work: impl Future<Output = Result<T, Stop>> + Unpin,
        mut must_begin: bool,
    ) -> Result<T, Stop> {
        poll_fn(|task| {
            if (std::mem::take(&mut must_begin) || self.causes.failure().is_ok())
                && let Poll::Ready(done) = work.poll_unpin(task)
            {
                return Poll::Ready(done);
            }
            let Err(error) = self.causes.failure() else {
                return Poll::Pending;
            };
            self.job.prepare_drop();
            Poll::Ready(Err(Stop::Refused(error)))
        })
        .await
    }

    /// Waits for the first message of a transaction, unless the server drains.
    pub(crate) async fn between_transactions<T>(
        &self,
        timeout_ms: u64,
        wait: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        tokio::select! {
            biased;
            () = reached(&self.alarm, &self.shutdown.draining) => Err(Stop::shutdown()),
            done = wait => done,
            () = after(timeout_ms) => Err(Stop::Fatal(SqlError::new(
                state::IDLE_SESSION_TIMEOUT,
                "terminating connection due to idle-session timeout",
            ))),
        }
    }

    /// Waits for any other message. The wait is bounded while a transaction is open.
    pub(crate) async fn idle<T>(
        &self,
        transaction_timeout_ms: u64,
        wait: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        tokio::select! {
            biased;
            () = reached(&self.alarm, &self.shutdown.expired) => Err(Stop::shutdown()),
            done = wait => done,
            () = after(transaction_timeout_ms) => Err(Stop::Fatal(SqlError::new(
                state::IDLE_IN_TRANSACTION_SESSION_TIMEOUT,
                "terminating connection due to idle-in-transaction timeout",
            ))),
        }
    }
}

/// Waits for a phase of the shutdown. It registers no waker, because [`Interrupts::revoked`] has
/// one for the whole connection.
fn reached(alarm: &Alarm, phase: &CancellationToken) -> impl Future<Output = ()> {
    poll_fn(
        move |_| match alarm.0.load(Ordering::Acquire) && phase.is_cancelled() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        },
    )
}

/// Waits for so long; forever if it is 0.
async fn after(ms: u64) {
    match ms {
        0 => pending().await,
        _ => Box::pin(sleep(Duration::from_millis(ms))).await,
    }
}

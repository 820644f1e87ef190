//! What can interrupt a running statement: the client, a timeout, and the end of the server.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use meridian_sql_types::error::state;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::stop::Stop;

/// The connections whose statements can be cancelled, by their pids and secret keys. Two sessions
/// may have the same pid.
#[derive(Default)]
pub(crate) struct Cancels(Mutex<BTreeMap<(i32, i32), Arc<CancelSignal>>>);

/// A client's cancel request: for statements that wait, and for those that compute.
struct CancelSignal {
    notify: Notify,
    flag: Arc<AtomicBool>,
}

impl CancelSignal {
    fn make(&self) {
        self.flag.store(true, Ordering::Relaxed);
        self.notify.notify_one();
    }

    /// Waits for it, and uses it up.
    async fn notified(&self) {
        self.notify.notified().await;
        self.flag.store(false, Ordering::Relaxed);
    }
}

impl Cancels {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(i32, i32), Arc<CancelSignal>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Cancels the running statement of a connection, if the secret is its own.
    pub(crate) fn cancel(&self, process: i32, secret: i32) {
        if let Some(wanted) = self.lock().get(&(process, secret)) {
            wanted.make();
        }
    }
}

/// What can interrupt the statements of a connection.
pub(crate) struct Interrupts {
    /// The pid of the connection, and its secret key.
    pub(crate) key: (i32, i32),
    cancels: Arc<Cancels>,
    cancelled: Arc<CancelSignal>,
    shutdown: Shutdown,
    /// The session's [flag](meridian_sql_types::session::Session::commit_flag).
    pub(crate) is_committing: Arc<AtomicBool>,
}

/// The two phases of a graceful shutdown.
#[derive(Clone)]
pub(crate) struct Shutdown {
    /// No session and no transaction begins any more.
    pub(crate) draining: CancellationToken,
    /// Open transactions are rolled back. Never before `draining`.
    pub(crate) expired: CancellationToken,
}

impl Drop for Interrupts {
    fn drop(&mut self) {
        self.cancels.lock().remove(&self.key);
    }
}

impl Interrupts {
    pub(crate) fn new(
        process: i32,
        flag: Arc<AtomicBool>,
        cancels: Arc<Cancels>,
        shutdown: &Shutdown,
    ) -> io::Result<Self> {
        let cancelled = Arc::new(CancelSignal {
            notify: Notify::new(),
            flag,
        });
        let secret = loop {
            let secret = getrandom::u32()?.cast_signed();
            if let Entry::Vacant(free) = cancels.lock().entry((process, secret)) {
                free.insert(cancelled.clone());
                break secret;
            }
        };
        Ok(Self {
            key: (process, secret),
            cancels,
            cancelled,
            is_committing: Arc::default(),
            // Every poll locks the token, so connections do not share one.
            shutdown: Shutdown {
                draining: shutdown.draining.child_token(),
                expired: shutdown.expired.child_token(),
            },
        })
    }

    /// Cancels like a request of the client.
    pub(crate) fn canceller(&self) -> impl Fn() + Send + Sync + use<> {
        let signal = self.cancelled.clone();
        move || signal.make()
    }

    /// Forgets a cancel request that came when no statement was running.
    pub(crate) fn forget(&self) {
        let _ = self.cancelled.notified().now_or_never();
    }

    /// Runs a part of a statement until it is ready or interrupted.
    pub(crate) async fn guard<T>(
        &self,
        statement_timeout_ms: u64,
        work: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        self.is_committing.store(false, Ordering::Relaxed);
        let mut work = pin!(work);
        let why = tokio::select! {
            biased;
            () = self.shutdown.expired.cancelled() => return Err(Stop::shutdown()),
            () = self.cancelled.notified() => "user request",
            () = after(statement_timeout_ms) => "statement timeout",
            done = &mut work => {
                // A function that has seen the flag has ended the statement.
                if done.is_err() {
                    self.forget();
                }
                return done;
            }
        };
        tokio::select! {
            biased;
            () = self.shutdown.expired.cancelled() => Err(Stop::shutdown()),
            done = self.cancel(work, why) => done,
        }
    }

    /// Runs a commit. As in PostgreSQL, it has no timeout, but the client can cancel it while it
    /// checks and prepares.
    pub(crate) async fn guard_commit<T>(
        &self,
        work: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        self.is_committing.store(false, Ordering::Relaxed);
        let mut work = pin!(work);
        tokio::select! {
            biased;
            done = &mut work => done,
            () = self.cancelled.notified() => self.cancel(work, "user request").await,
        }
    }

    /// Ends a statement, but only after its commit has an outcome, and not after a success.
    async fn cancel<T>(
        &self,
        mut work: Pin<&mut impl Future<Output = Result<T, Stop>>>,
        why: &str,
    ) -> Result<T, Stop> {
        let is_committing = || self.is_committing.load(Ordering::Relaxed);
        poll_fn(|task| {
            if is_committing()
                && let Poll::Ready(done) = work.as_mut().poll(task)
            {
                return Poll::Ready(done);
            }
            if is_committing() {
                return Poll::Pending;
            }
            let what = format!("canceling statement due to {why}");
            Poll::Ready(Err(Stop::refused(state::QUERY_CANCELED, what)))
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
            () = self.shutdown.draining.cancelled() => Err(Stop::shutdown()),
            done = wait => done,
            () = after(timeout_ms) => Err(Stop::Fatal(meridian_sql_types::SqlError::new(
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
            () = self.shutdown.expired.cancelled() => Err(Stop::shutdown()),
            done = wait => done,
            () = after(transaction_timeout_ms) => Err(Stop::Fatal(meridian_sql_types::SqlError::new(
                state::IDLE_IN_TRANSACTION_SESSION_TIMEOUT,
                "terminating connection due to idle-in-transaction timeout",
            ))),
        }
    }
}

/// Waits for so long; forever if it is 0.
async fn after(ms: u64) {
    match ms {
        0 => pending().await,
        _ => sleep(Duration::from_millis(ms)).await,
    }
}

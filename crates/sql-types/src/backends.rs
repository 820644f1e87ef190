//! The sessions of the clients of one process, for `pg_stat_activity`, and the signals that others
//! can send them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::Poll;

use futures::task::AtomicWaker;

use crate::session::{TransactionStatus, WalSender};
use crate::{Context, Oid};

/// How much of a statement is kept: PostgreSQL's `track_activity_query_size`, less a terminator.
const QUERY_BYTES: usize = 1_023;

/// Those of all databases, by their ids.
#[derive(Debug, Default)]
pub struct Backends(Mutex<BTreeMap<u64, Weak<Backend>>>);

impl Backends {
    /// The listed sessions.
    pub fn all(&self) -> Vec<Arc<Backend>> {
        lock(&self.0).values().filter_map(Weak::upgrade).collect()
    }
}

/// One session, as the others see it.
#[derive(Default)]
pub struct Backend {
    all: Arc<Backends>,
    state: Mutex<BackendState>,
    cancel: OnceLock<Box<dyn Fn() + Send + Sync>>,
    is_terminated: AtomicBool,
    waker: AtomicWaker,
    wal_sender: Mutex<Option<WalSender>>,
}

/// What a session is and does. Times are microseconds since 2000-01-01 UTC.
#[derive(Clone, Debug, Default)]
pub struct BackendState {
    /// Its id.
    pub session: u64,
    /// The identifier of its database.
    pub database_oid: Oid,
    /// The name of that.
    pub database: String,
    /// The user who has logged in.
    pub user: String,
    /// The address of the client.
    pub address: String,
    /// The setting `application_name`.
    pub application: String,
    /// When it began.
    pub began: i64,
    /// When its transaction began, if it has one.
    pub transaction_began: Option<i64>,
    /// When its last statement began.
    pub query_began: Option<i64>,
    /// When that began or ended.
    pub changed: i64,
    /// The beginning of the text of that statement.
    pub query: String,
    /// The status in which it waits for its client. `None`: it is active.
    pub waits: Option<TransactionStatus>,
}

/// Keeps a session listed.
pub struct Listed(Arc<Backends>, u64);

impl Drop for Listed {
    fn drop(&mut self) {
        lock(&self.0.0).remove(&self.1);
    }
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Backend")
    }
}

impl Backend {
    /// One that sees these sessions, and is not among them yet.
    pub fn new(all: Arc<Backends>) -> Self {
        Self {
            all,
            ..Self::default()
        }
    }

    /// Shows a new session to the others.
    pub fn list(context: &Context, database_oid: Oid) -> Listed {
        let (own, session) = (&context.backend, context.session_id);
        *lock(&own.state) = BackendState {
            session,
            database_oid,
            database: context.database.clone(),
            user: context.login_user().to_owned(),
            address: context.client_address.clone(),
            began: context.statement_time,
            ..BackendState::default()
        };
        own.wait(context, TransactionStatus::Idle, context.statement_time);
        lock(&own.all.0).insert(session, Arc::downgrade(own));
        Listed(own.all.clone(), session)
    }

    /// The listed sessions of its process.
    pub fn all(&self) -> Vec<Arc<Self>> {
        self.all.all()
    }

    /// What it is doing now.
    pub fn state(&self) -> BackendState {
        lock(&self.state).clone()
    }

    /// `None` unless it is a replication connection.
    pub fn wal_sender(&self) -> MutexGuard<'_, Option<WalSender>> {
        lock(&self.wal_sender)
    }

    /// Notes that a statement begins.
    pub fn begin(&self, text: &str, transaction_began: i64, now: i64) {
        let mut ends = (0..=text.len().min(QUERY_BYTES)).rev();
        let state = &mut *lock(&self.state);
        state.query.clear();
        state.query += ends.find_map(|end| text.get(..end)).unwrap_or_default();
        (state.transaction_began, state.query_began) = (Some(transaction_began), Some(now));
        (state.changed, state.waits) = (now, None);
    }

    /// Notes that it waits for its client.
    pub fn wait(&self, context: &Context, status: TransactionStatus, now: i64) {
        let state = &mut *lock(&self.state);
        let application = context.settings.text("application_name");
        application.clone_into(&mut state.application);
        state
            .transaction_began
            .take_if(|_| status != TransactionStatus::Open);
        (state.changed, state.waits) = (now, Some(status));
    }

    /// Tells it how its connection cancels a statement.
    pub fn on_cancel(&self, cancel: impl Fn() + Send + Sync + 'static) {
        self.cancel.get_or_init(|| Box::new(cancel));
    }

    /// Cancels its running statement, if it has one.
    pub fn cancel(&self) {
        if let Some(cancel) = self.cancel.get() {
            cancel();
        }
    }

    /// Ends it.
    pub fn terminate(&self) {
        self.is_terminated.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Resolves after [`Self::terminate`]. Only one task may wait for that.
    pub async fn terminated(&self) {
        poll_fn(|task| {
            self.waker.register(task.waker());
            match self.is_terminated.load(Ordering::SeqCst) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

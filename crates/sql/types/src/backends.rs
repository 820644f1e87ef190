//! What a session shows in `pg_stat_activity`, and the signals that others can send it.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::error::state;
use crate::session::{TransactionStatus, WalSender};
use crate::settings::Settings;
use crate::{Context, Oid, SqlError};

/// The length limit of the query text: `track_activity_query_size`, less PostgreSQL's terminator.
pub const QUERY_BYTES: usize = 1_023;
const APPLICATION_NAME: &str = "application_name";
const TRACK_ACTIVITIES: &str = "track_activities";

/// One session, as the others see it.
#[derive(Default)]
pub struct Backend {
    state: Mutex<BackendState>,
    /// A [`WaitEvent`], or 0.
    wait_event: AtomicU8,
    cancel: OnceLock<Box<dyn Fn() + Send + Sync>>,
    termination: OnceLock<SqlError>,
    waker: AtomicWaker,
    wal_sender: Mutex<Option<WalSender>>,
    /// The number of its last transaction, and the present run of that.
    transaction: Mutex<(u64, Option<Weak<dyn TableUser>>)>,
}

/// A run of a transaction, for the statements of other sessions that wait for its end.
pub trait TableUser: Send + Sync {
    /// Whether it has used the table with this storage id.
    fn has_used(&self, storage: u32) -> bool;
}

/// What a session is and does. Times are microseconds since 2000-01-01 UTC.
#[derive(Clone, Debug, Default)]
pub struct BackendState {
    /// Its id.
    pub session: u64,
    /// The OID of its database.
    pub database_oid: Oid,
    /// The name of that.
    pub database: String,
    /// The user who has logged in.
    pub user: String,
    /// The address of the client.
    pub address: String,
    /// The port of the client, unless that is in this process.
    pub port: Option<u16>,
    /// How the connection is encrypted, if it is.
    pub ssl: Option<Arc<Ssl>>,
    /// The setting `application_name`.
    pub application: String,
    /// The setting `track_activities`.
    pub is_tracked: bool,
    /// When it began.
    pub began: i64,
    /// When its transaction began, if it has one.
    pub transaction_began: Option<i64>,
    /// When its last statement began.
    pub query_began: Option<i64>,
    /// When that began or ended.
    pub changed: i64,
    /// The beginning of the text of that statement. It may have a password.
    pub query: String,
    /// See [`Query::id`].
    pub query_id: Option<i64>,
    /// See [`Query::has_escapes`].
    pub query_has_escapes: bool,
    /// The status in which it waits for its client. `None`: it is active.
    pub waits: Option<TransactionStatus>,
    /// The settings of which it has copies. While they stay, a statement looks none up.
    copied: Option<Settings>,
}

/// A statement that begins.
#[derive(Clone, Copy, Debug, Default)]
pub struct Query<'a> {
    /// What the client has sent.
    pub text: &'a str,
    /// Its identifier in `pg_stat_statements`.
    pub id: Option<i64>,
    /// Whether a backslash escapes in all its strings. Hiding a password depends on where they end.
    pub has_escapes: bool,
}

/// The columns of `pg_stat_ssl`. Other nodes read it, so a new field needs a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ssl {
    /// Such as `TLSv1.3`.
    pub version: String,
    /// The cipher suite.
    pub cipher: String,
    /// The length of its key.
    pub bits: i32,
    /// The subject of the client's certificate.
    pub client_dn: Option<String>,
    /// Its serial number, in decimal.
    pub client_serial: Option<String>,
    /// Its issuer.
    pub issuer_dn: Option<String>,
}

/// What an active session can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitEvent {
    /// A lock on a row.
    Tuple = 1,
    /// A lock on a table.
    Relation,
    /// An advisory lock.
    Advisory,
    /// A lock on anything else, such as the catalog.
    Object,
    /// `pg_sleep`.
    Sleep,
    /// The outcome of its commit.
    Commit,
}

impl WaitEvent {
    const ALL: [Self; 6] = [
        Self::Tuple,
        Self::Relation,
        Self::Advisory,
        Self::Object,
        Self::Sleep,
        Self::Commit,
    ];

    /// Whether it waits for a lock of any kind.
    pub fn is_lock(self) -> bool {
        !matches!(self, Self::Sleep | Self::Commit)
    }

    /// `wait_event_type` and `wait_event`.
    pub fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Tuple => ("Lock", "tuple"),
            Self::Relation => ("Lock", "relation"),
            Self::Advisory => ("Lock", "advisory"),
            Self::Object => ("Lock", "object"),
            Self::Sleep => ("Timeout", "PgSleep"),
            Self::Commit => ("IPC", "SyncRep"),
        }
    }
}

/// Shows a wait until it is dropped.
#[must_use]
pub struct ShownWait<'a>(&'a Backend);

impl Drop for ShownWait<'_> {
    fn drop(&mut self) {
        self.0.wait_event.store(0, Ordering::Relaxed);
    }
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Backend")
    }
}

impl BackendState {
    fn copy_settings(&mut self, context: &Context) {
        context
            .settings
            .text(APPLICATION_NAME)
            .clone_into(&mut self.application);
        self.is_tracked = context.settings.is_on(TRACK_ACTIVITIES);
        self.copied = Some(context.settings.clone());
    }
}

impl Backend {
    /// Notes that the session begins.
    pub fn open(&self, context: &Context, database_oid: Oid) {
        let mut state = BackendState {
            session: context.session_id,
            database_oid,
            database: context.database.clone(),
            user: context.login_user().to_owned(),
            address: context.client_address.clone(),
            began: context.statement_time,
            changed: context.statement_time,
            waits: Some(TransactionStatus::Idle),
            ..BackendState::default()
        };
        state.copy_settings(context);
        *self.state.lock() = state;
    }

    /// Notes how its client is connected.
    pub fn connected(&self, port: Option<u16>, ssl: Option<Ssl>) {
        let state = &mut *self.state.lock();
        (state.port, state.ssl) = (port, ssl.map(Arc::new));
    }

    /// `None` unless it is a replication connection.
    pub fn wal_sender(&self) -> MutexGuard<'_, Option<WalSender>> {
        self.wal_sender.lock()
    }

    /// What it is doing now.
    pub fn state(&self) -> BackendState {
        self.state.lock().clone()
    }

    /// Notes a new value of a setting, which may be in the middle of a statement.
    pub(crate) fn follow_setting(&self, name: &str, value: &str) {
        match name {
            APPLICATION_NAME => value.clone_into(&mut self.state.lock().application),
            TRACK_ACTIVITIES => self.state.lock().is_tracked = value == "on",
            _ => return,
        }
        self.state.lock().copied = None;
    }

    /// Its state, with the settings that a rollback may have brought back.
    fn state_in(&self, context: &Context) -> MutexGuard<'_, BackendState> {
        let mut state = self.state.lock();
        let is_current = |copied: &Settings| copied.is_clone_of(&context.settings);
        if !state.copied.as_ref().is_some_and(is_current) {
            state.copy_settings(context);
        }
        state
    }

    /// Notes that a statement begins.
    pub fn begin(&self, context: &Context, query: Query<'_>, transaction_began: i64, now: i64) {
        let mut ends = (0..=query.text.len().min(QUERY_BYTES)).rev();
        let state = &mut *self.state_in(context);
        state.query.clear();
        if state.is_tracked {
            state.query += ends.find_map(|end| query.text.get(..end)).unwrap_or_default();
        }
        (state.query_id, state.query_has_escapes) = (query.id, query.has_escapes);
        (state.transaction_began, state.query_began) = (Some(transaction_began), Some(now));
        (state.changed, state.waits) = (now, None);
    }

    /// Notes that its client reads further rows of a suspended portal.
    pub fn resume(&self, now: i64) {
        let state = &mut *self.state.lock();
        if state.waits.take().is_some() {
            state.changed = now;
        }
    }

    /// Notes that it waits for its client.
    pub fn wait(&self, context: &Context, status: TransactionStatus, now: i64) {
        let state = &mut *self.state_in(context);
        state
            .transaction_began
            .take_if(|_| status != TransactionStatus::Open);
        (state.changed, state.waits) = (now, Some(status));
    }

    /// Notes that a transaction begins.
    pub fn begin_transaction(&self, run: Weak<dyn TableUser>) {
        let (number, known) = &mut *self.transaction.lock();
        (*number, *known) = (*number + 1, Some(run));
    }

    /// Notes that a replay has replaced the run of its transaction.
    pub fn follow_replay(&self, run: Weak<dyn TableUser>) {
        self.transaction.lock().1 = Some(run);
    }

    /// The number of its open transaction, if that has used such a table.
    pub fn transaction_using(&self, storages: &[u32]) -> Option<u64> {
        let (number, run) = self.transaction.lock().clone();
        let run = run?.upgrade()?;
        let is_open = self.state.lock().waits != Some(TransactionStatus::Idle);
        (is_open && storages.iter().any(|storage| run.has_used(*storage))).then_some(number)
    }

    /// Notes what its statement waits for.
    pub fn show_wait(&self, event: WaitEvent) -> ShownWait<'_> {
        self.wait_event.store(event as u8, Ordering::Relaxed);
        ShownWait(self)
    }

    /// What its statement waits for.
    pub fn wait_event(&self) -> Option<WaitEvent> {
        let number = self.wait_event.load(Ordering::Relaxed);
        WaitEvent::ALL.into_iter().find(|event| *event as u8 == number)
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
        let what = "terminating connection due to administrator command";
        self.terminate_with(SqlError::new(state::ADMIN_SHUTDOWN, what));
    }

    /// Ends it with this error.
    pub fn terminate_with(&self, error: SqlError) {
        self.termination.get_or_init(|| error);
        self.waker.wake();
    }

    /// After [`Self::terminate`], the error with which its connection ends.
    pub fn termination(&self) -> Option<SqlError> {
        self.termination.get().cloned()
    }

    /// Waits for [`Self::termination`]. Only one task may do so.
    pub async fn terminated(&self) -> SqlError {
        poll_fn(|task| {
            self.waker.register(task.waker());
            self.termination().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

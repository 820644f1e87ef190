//! The engine of one process, and its sessions.
//!
//! | module | purpose |
//! |---|---|
//! | `client` | [`Session`](crate::session::Session): what a client has open |
//! | `statement`, `describe`, `portal` | runs statements, describes them, returns their rows |
//! | `plans` | makes and keeps plans |
//! | `at_once` | queries for single rows, without a transaction |
//! | `transaction` | begins and repeats transactions |
//! | `block`, `subtransactions` | transaction blocks and savepoints; the writes under savepoints |
//! | `commit` | commits them, and decides when they run again |
//! | `locks`, `lock_table` | makes holders of locks conflict; LOCK TABLE |
//! | `discards` | keeps a replay of TRUNCATE from discarding newer rows |
//! | `cached` | spares small transactions calls to the store |
//! | `queues` | orders the commits that contend for a row |
//! | `conflict` | names the row of a conflict |
//! | `ahead` | large loads into new tables |
//! | `limits` | the limits of Aurora DSQL, for tests |
//! | `loaded` | keeps loaded rows while their transaction runs again |
//! | `build` | builds indexes while others write their tables |
//! | `garbage` | deletes the rows of dropped tables |
//! | `utility` | statements about the session: SET, SHOW, cursors, … |
//! | `cursor` | cursors |
//! | `retained` | counts the memory that a session keeps between statements |
//! | `set` | SET, SHOW, RESET and DISCARD |
//! | `databases` | an engine for each database |
//! | `admission` | who may connect to a database, and how many |
//! | `users` | follows the users and roles of the cluster |
//! | `removals` | takes privileges away from those that were removed |
//! | `audit` | records committed changes of the schema and of privileges |
//! | `settings` | settings |
//! | `modes` | how transactions are isolated |
//! | `copy` | COPY |
//! | `explain` | EXPLAIN |
//! | `turns` | lets long transactions commit before short ones |
//! | `verify` | compares rows with the entries of indexes, for tests |

mod admission;
mod ahead;
mod at_once;
mod audit;
mod block;
mod build;
mod cached;
mod client;
mod commit;
mod conflict;
mod copy;
mod cursor;
mod databases;
mod describe;
mod discards;
mod explain;
mod garbage;
mod limits;
mod loaded;
mod lock_table;
mod locks;
mod modes;
mod plans;
mod portal;
mod queues;
mod removals;
mod retained;
mod set;
mod settings;
mod statement;
mod subtransactions;
mod transaction;
mod turns;
mod users;
mod utility;
mod verify;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

pub use client::EngineSession;
pub use databases::Engines;
pub use settings::SETTINGS;

use futures::future::BoxFuture;

use meridian_sql_ir::catalog::{Catalog, Job};
use meridian_sql_executor::{LeftLock, Sequences, SessionLocks, release_left};
use meridian_sql_types::memory::Budget;
use meridian_sql_types::roles::SharedDirectory;
use meridian_sql_ir::store::Store;
use meridian_sql_types::{Oid, SqlResult};
use queues::Queues;
use removals::Removals;
use turns::Turns;

/// Returns the time: microseconds since 2000-01-01 UTC.
pub type Clock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// What the engine is told about itself.
#[derive(Clone, Debug)]
pub struct Options {
    /// The name of the database. There is one.
    pub database: String,
    /// The most memory that the rows of a statement may take.
    pub memory: usize,
    /// How many rows a transaction reads at most that builds an index. Their entries must fit into
    /// it.
    pub index_rows: u64,
    /// From how many rows on a COPY into an empty table is a large load, which has no limit but
    /// conflicts with others that write the table.
    pub load_rows: usize,
    /// The version of Meridian.
    pub version: String,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            database: "meridian".to_owned(),
            memory: 256 << 20,
            index_rows: 4_000,
            load_rows: 1_000,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }
}

/// The engine of one process. Its state is only what it has read or taken from the store.
pub struct Engine {
    store: Arc<dyn Store>,
    clock: Clock,
    options: Options,
    budget: Arc<Budget>,
    directory: SharedDirectory,
    removals: Arc<Removals>,
    catalog: Mutex<Arc<Catalog>>,
    sequences: Arc<Sequences>,
    turns: Turns,
    queues: Queues,
    /// The schemas of temporary tables whose sessions have ended.
    ended: Mutex<Vec<Oid>>,
    sessions: AtomicUsize,
    admission: admission::Admission,
    /// The jobs that were running when they were last looked at.
    jobs: Mutex<BTreeMap<Oid, Job>>,
    /// The advisory locks of all sessions.
    locks: Mutex<Vec<Weak<SessionLocks>>>,
    /// Those of sessions that have ended.
    left_locks: Arc<Mutex<Vec<LeftLock>>>,
}

impl Engine {
    /// An engine over a store, for a cluster without users.
    pub fn new(store: Arc<dyn Store>, clock: Clock, options: Options) -> Arc<Self> {
        Self::with_users(store, clock, options, SharedDirectory::default())
    }

    /// An engine over a store, for a cluster with these users.
    pub fn with_users(
        store: Arc<dyn Store>,
        clock: Clock,
        options: Options,
        directory: SharedDirectory,
    ) -> Arc<Self> {
        Self::with_budget(store, clock, options, directory, Arc::default())
    }

    /// The same, but all sessions together stay within a budget of memory, which engines can share.
    pub fn with_budget(
        store: Arc<dyn Store>,
        clock: Clock,
        options: Options,
        directory: SharedDirectory,
        budget: Arc<Budget>,
    ) -> Arc<Self> {
        Self::sharing(
            Removals::new(store.clone()),
            store,
            clock,
            options,
            directory,
            budget,
        )
    }

    fn sharing(
        removals: Arc<Removals>,
        store: Arc<dyn Store>,
        clock: Clock,
        options: Options,
        directory: SharedDirectory,
        budget: Arc<Budget>,
    ) -> Arc<Self> {
        Arc::new(Self {
            removals,
            store,
            clock,
            options,
            budget,
            directory,
            catalog: Mutex::new(Arc::new(Catalog::default())),
            sequences: Arc::new(Sequences::default()),
            turns: Turns::default(),
            queues: Queues::default(),
            ended: Mutex::default(),
            sessions: AtomicUsize::new(0),
            admission: admission::Admission::default(),
            jobs: Mutex::default(),
            locks: Mutex::default(),
            left_locks: Arc::default(),
        })
    }

    /// A session for a user. `settings`: those that the client sent when it connected.
    pub fn session(self: &Arc<Self>, user: &str, settings: &[(String, String)]) -> SqlResult<EngineSession> {
        self.session_from(user, "", settings)
    }

    /// Like [`Self::session`], with the address of the client for the audit log.
    pub fn session_from(
        self: &Arc<Self>,
        user: &str,
        address: &str,
        settings: &[(String, String)],
    ) -> SqlResult<EngineSession> {
        EngineSession::new(self.clone(), user, address, settings)
    }

    /// How many sessions are open.
    pub fn open_sessions(&self) -> usize {
        self.sessions.load(Ordering::Relaxed)
    }

    /// The name of the database.
    pub fn database(&self) -> &str {
        &self.options.database
    }

    /// The session of these temporary tables has ended.
    fn end_temporary(&self, schema: Oid) {
        let mut ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner);
        ended.push(schema);
    }

    fn session_locks(&self) -> Arc<SessionLocks> {
        let locks = Arc::new(SessionLocks::new(self.left_locks.clone()));
        let mut all = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        all.push(Arc::downgrade(&locks));
        locks
    }

    /// Keeps the advisory locks of open sessions, and releases those of others. Must be called
    /// every few seconds.
    pub fn keep_locks(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            let mut result = release_left(&*self.store, &self.left_locks).await;
            let sessions: Vec<Arc<SessionLocks>> = {
                let mut all = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
                all.retain(|locks| locks.strong_count() > 0);
                all.iter().filter_map(Weak::upgrade).collect()
            };
            for locks in sessions {
                result = result.and(locks.prolong(&*self.store, (self.clock)()).await);
            }
            result.and(self.publish_sessions().await)
        })
    }

    fn known_catalog(&self) -> Arc<Catalog> {
        self.catalog
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Remembers the latest catalogue.
    fn learn(&self, catalog: &Arc<Catalog>) {
        let mut known = self.catalog.lock().unwrap_or_else(PoisonError::into_inner);
        // Plans belong to one copy of the catalogue, so the first one of a version stays.
        if catalog.version > known.version || known.objects().next().is_none() {
            *known = catalog.clone();
        }
    }
}

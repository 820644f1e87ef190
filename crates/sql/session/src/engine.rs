//! The engine of one process, and its sessions.
//!
//! | module | purpose |
//! |---|---|
//! | `client` | [`Session`](crate::session::Session): what a client has open |
//! | `describe`, `statement`, `portal` | describes statements, runs them, returns their rows |
//! | `frame` | the environment of a running statement; nested statements |
//! | `routines` | the functions and procedures of users |
//! | `plans` | binder, optimizer and plan cache |
//! | `inlining` | inlines functions in SQL |
//! | `statistics` | samples tables for the optimizer |
//! | `point_query` | point queries, without a transaction |
//! | `utility` | dispatches all statements but DML; PREPARE, EXECUTE, DISCARD, … |
//! | `schema_change` | DDL within a transaction |
//! | `copy`, `cursor`, `explain`, `lock_table`, `maintenance`, `set` | those statements |
//! | `transaction`, `modes` | the state of a transaction; its isolation level and access mode |
//! | `locked_rows` | locks the rows of cursors and portals when they are fetched |
//! | `block` | transaction blocks and savepoints |
//! | `commit`, `retry`, `replay` | commits a transaction, and retries it after a conflict |
//! | `locks` | makes holders of locks conflict |
//! | `compatible` | lets a commit pass compatible locks and schema changes |
//! | `unawaited` | makes up for locks that statements have not awaited |
//! | `discards` | keeps a replay of TRUNCATE from discarding newer rows |
//! | `snapshots` | newer snapshots, and restarts of statements |
//! | `lagging` | spares statements the reads for the temporary objects of other sessions |
//! | `group` | locks once for statements that have arrived together |
//! | `conflict_queue` | queues the losers of conflicts |
//! | `hot_rows` | locks contended rows at the statement |
//! | `conflict` | names the row of a conflict |
//! | `contention_stats` | counts conflicts and waits by row and statement; traces commits |
//! | `loaded` | bulk loads into empty tables; keeps their rows during a replay |
//! | `before_layers` | large INSERTs below cluster version 5 |
//! | `notifications` | LISTEN and NOTIFY |
//! | `replication` | replication connections: sends the changes of published tables |
//! | `outbox` | deletes the row events that no replication slot needs |
//! | `subscriptions` | logical replication from a publisher |
//! | `limits` | the limits of Aurora DSQL, for tests |
//! | `jobs` | the background jobs of a database |
//! | `build` | online index builds and their backfill |
//! | `garbage` | garbage collection of dropped tables |
//! | `presence` | shows progress to other processes; finds temporary tables of dead ones |
//! | `tracking` | counts and logs statements |
//! | `retained` | counts the memory that a session keeps between statements |
//! | `databases`, `admission` | an engine for each database; who may connect to it |
//! | `role_sessions` | the connection limits of roles |
//! | `users`, `removals` | follows the roles of the cluster; takes privileges from removed ones |
//! | `newest_privileges` | gives open transactions the privileges of the newest catalog |
//! | `audit` | records committed changes of the schema and of privileges |
//! | `verify` | compares rows with the entries of indexes, and with constraints |

mod admission;
mod audit;
mod before_layers;
mod block;
#[doc(hidden)]
pub mod build;
mod catalog_merge;
mod client;
mod commit;
mod commit_locks;
mod compatible;
mod conflict;
mod conflict_queue;
#[doc(hidden)]
pub mod contention_stats;
mod copy;
mod cursor;
mod databases;
mod deferred;
mod describe;
mod detaching;
mod discards;
mod examined;
mod explain;
mod frame;
mod garbage;
mod group;
mod hot_rows;
mod imported;
mod inlining;
mod jobs;
mod lagging;
mod limits;
mod loaded;
mod lock_table;
mod locked_rows;
mod locks;
mod maintenance;
mod modes;
mod newest_privileges;
mod notifications;
#[doc(hidden)]
pub mod outbox;
mod plans;
mod point_query;
mod portal;
mod presence;
mod regions;
mod removals;
mod removers;
#[doc(hidden)]
pub mod replay;
mod replication;
mod retained;
mod retry;
mod role_sessions;
pub(crate) mod routines;
mod schema_change;
mod set;
mod shared_records;
mod snapshots;
mod startup;
mod statement;
#[doc(hidden)]
pub mod statistics;
mod subscriptions;
#[doc(hidden)]
pub mod tracking;
mod transaction;
mod unawaited;
mod users;
mod utility;
pub mod verify;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_sql_executor::slots::Claimant;
use meridian_sql_executor::{EngineScope, Releases, Sequences, SessionLocks, TempSpace};
use meridian_sql_ir::catalog::{Catalog, Database};
use meridian_sql_ir::liveness::Liveness;
use meridian_sql_ir::store::Store;
use meridian_sql_jobs::Kind;
pub use meridian_sql_monitor::Monitor;
use meridian_sql_monitor::handovers::Backlog;
use meridian_sql_monitor::peers::Peers;
use meridian_sql_publisher::Subscriber;
pub use meridian_sql_transaction::Clock;
use meridian_sql_transaction::{Resources, Thresholds, Transactions};
use meridian_sql_types::memory::Budget;
use meridian_sql_types::roles::SharedDirectory;
pub use meridian_sql_types::settings::{SETTINGS, check_default};
use meridian_sql_types::{Oid, SqlResult};
use parking_lot::Mutex;

pub use client::EngineSession;
pub use databases::Engines;
use frame::Frame;
pub(crate) use plans::CachedPlans;
pub use regions::Pins;
use removals::Removals;
pub use replication::SlotHold;
use role_sessions::RoleSessions;
pub use subscriptions::DueSubscription;

/// What the engine is told about itself.
#[derive(Clone, Debug)]
pub struct Options {
    /// The name of the database. There is one.
    pub database: String,
    /// The memory limit for the rows of a statement.
    pub memory: usize,
    /// The row limit of a transaction that backfills an index. Their entries must fit into it.
    pub index_rows: u64,
    /// From how many rows on a COPY into an empty table is a large load, which has no limit but
    /// conflicts with others that write the table.
    pub load_rows: usize,
    /// The version of Meridian.
    pub version: String,
    /// The settings with which the sessions of clients begin, unless their database, their role or
    /// they themselves give other values. Each must pass [`check_default`].
    pub settings: Vec<(String, String)>,
    /// Gives the bytes of random UUIDs and secrets. `None`: the operating system does.
    pub random_bytes: Option<fn(&mut [u8])>,
    /// Where statements spill the rows that exceed `work_mem`, and transactions their writes.
    /// `None`: they keep them in memory.
    pub temp_space: Option<Arc<TempSpace>>,
    /// From which sizes on transactions spill, and commit as layers.
    pub transactions: Thresholds,
    /// `None`: this process neither changes nor runs subscriptions.
    pub subscriber: Option<Arc<dyn Subscriber>>,
    /// `None`: the statistics views show only this process.
    pub peers: Option<Arc<dyn Peers>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            database: "meridian".to_owned(),
            memory: 256 << 20,
            index_rows: 4_000,
            load_rows: 1_000,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            settings: Vec::new(),
            random_bytes: None,
            temp_space: None,
            transactions: Thresholds::default(),
            subscriber: None,
            peers: None,
        }
    }
}

/// The engine of one process. Its state is only what it has read or taken from the store.
pub struct Engine {
    /// For the routines of a transaction that lags.
    this: Weak<Self>,
    store: Arc<dyn Store>,
    transactions: Arc<Transactions>,
    clock: Clock,
    options: Options,
    budget: Arc<Budget>,
    directory: SharedDirectory,
    removals: Arc<Removals>,
    monitor: Arc<Monitor>,
    role_sessions: Arc<RoleSessions>,
    liveness: Arc<Liveness>,
    claimant: Arc<Claimant>,
    catalog: Arc<Mutex<Arc<Catalog>>>,
    /// The version of that catalog, or a newer one that another node has announced.
    newest_version: Arc<AtomicU64>,
    /// The changes from other nodes that the known catalog lacks.
    handed: Mutex<Backlog>,
    statistics: Arc<statistics::Statistics>,
    templates: plans::SharedTemplates,
    numbers: Arc<meridian_sql_ddl::Numbers>,
    sequences: Arc<Sequences>,
    scope: Arc<EngineScope>,
    hot_rows: meridian_sql_transaction::hot_rows::HotRows,
    /// The schemas of temporary tables whose sessions have ended.
    ended: Mutex<Vec<Oid>>,
    sessions: AtomicUsize,
    admission: admission::Admission,
    presence: presence::Presence,
    queue: notifications::Queue,
    hub: Arc<notifications::Hub>,
    jobs: jobs::DatabaseJobs,
    /// Those of the advisory locks of its sessions.
    releases: Releases,
    siblings: Mutex<databases::Siblings>,
}

impl Engine {
    /// An engine over a store, for a cluster without users.
    pub fn new(store: Arc<dyn Store>, clock: Clock, options: Options) -> Arc<Self> {
        Self::with_budget(store, clock, options, SharedDirectory::default(), Arc::default())
    }

    /// The same with these users, and a memory budget for all sessions, which engines can share.
    pub fn with_budget(
        store: Arc<dyn Store>,
        clock: Clock,
        options: Options,
        directory: SharedDirectory,
        budget: Arc<Budget>,
    ) -> Arc<Self> {
        let monitor = Monitor::new(
            options.peers.clone(),
            &options.version,
            &options.settings,
            &clock,
            &budget,
        );
        let renewal = monitor.jobs.of_node(Kind::Liveness);
        let liveness = Liveness::new(store.clone(), clock.clone(), move || renewal.wake());
        let liveness = monitor.liveness.get_or_init(|| liveness).clone();
        Self::sharing(
            (
                Removals::new(store.clone(), monitor.clone()),
                monitor,
                Arc::default(),
                liveness,
            ),
            0,
            store,
            clock,
            options,
            directory,
            budget,
        )
    }

    fn sharing(
        (removals, monitor, role_sessions, liveness): (
            Arc<Removals>,
            Arc<Monitor>,
            Arc<RoleSessions>,
            Arc<Liveness>,
        ),
        database: u32,
        store: Arc<dyn Store>,
        clock: Clock,
        options: Options,
        directory: SharedDirectory,
        budget: Arc<Budget>,
    ) -> Arc<Self> {
        // The lower crates rely on this call, which registers the built-in objects.
        crate::builtins();
        let catalog = Arc::<Mutex<_>>::default();
        let transactions = Transactions::new(Resources {
            store: store.clone(),
            clock: clock.clone(),
            liveness: liveness.clone(),
            budget: budget.clone(),
            temp_space: options.temp_space.clone(),
            database,
            thresholds: options.transactions,
        });
        let statistics = Arc::new(statistics::Statistics::new(
            store.clone(),
            transactions.clone(),
            clock.clone(),
            catalog.clone(),
        ));
        let monitored = Arc::downgrade(&statistics);
        monitor.databases.add(Database::oid_of(database), monitored);
        let scope = Arc::new(EngineScope {
            store: store.clone(),
            sequences: Arc::default(),
            index_gaps: Default::default(),
            stamps: Default::default(),
            clock: clock.clone(),
            temp_space: options.temp_space.clone(),
            functions: meridian_sql_monitor::WAITING_FUNCTIONS,
            monitor: monitor.clone(),
        });
        let node = monitor.clone();
        let claimant = Arc::new(Claimant {
            liveness: liveness.clone(),
            clock: clock.clone(),
            doubt_leases: Box::new(move || node.jobs.of_node(Kind::Challenges).run_within(Duration::ZERO)),
        });
        let jobs = jobs::DatabaseJobs::new(&monitor.jobs, &options.database);
        let engine = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            claimant,
            statistics,
            transactions,
            queue: notifications::Queue::default(),
            siblings: Mutex::default(),
            hub: notifications::Hub::new(store.clone(), jobs.notifications.clone(), monitor.jobs.commits()),
            jobs,
            newest_version: monitor.announcements.catalog_version(database),
            removals,
            monitor,
            role_sessions,
            liveness,
            store,
            clock,
            options,
            budget,
            directory,
            catalog,
            handed: Mutex::default(),
            templates: plans::SharedTemplates::default(),
            numbers: Arc::default(),
            sequences: scope.sequences.clone(),
            scope,
            hot_rows: Default::default(),
            ended: Mutex::default(),
            sessions: AtomicUsize::new(0),
            admission: admission::Admission::default(),
            presence: presence::Presence::default(),
            releases: Releases::default(),
        });
        engine.monitor.handovers.add(database, engine.this.clone());
        engine
    }

    /// A session for a user. `settings`: those that the client sent when it connected.
    pub fn session(self: &Arc<Self>, user: &str, settings: &[(String, String)]) -> SqlResult<EngineSession> {
        let startup = startup::Startup::of_client(self, &[], settings);
        EngineSession::new(self.clone(), &self.known_catalog().database, user, "", &startup)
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
        let mut ended = self.ended.lock();
        ended.push(schema);
        self.jobs.garbage.wake();
    }

    fn session_locks(
        &self,
        context: &meridian_sql_types::Context,
        recorder: Arc<contention_stats::Recorder>,
    ) -> Arc<SessionLocks> {
        let mut locks = SessionLocks::new(
            self.store.clone(),
            self.claimant.clone(),
            context.session_id,
            self.releases.clone(),
        );
        locks.backend = Some(context.backend.clone());
        locks.observer = Some(recorder);
        Arc::new(locks)
    }

    /// Releases what ended sessions have left, and shows other processes what the open ones do.
    pub fn keep_sessions(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            if self.has_open_transaction() || !self.presence.sessions.reports().is_empty() {
                self.jobs.wake_for_transaction();
            }
            let had_claims = self.liveness.claim_count() > 0;
            let mut result = self.releases.finish_all().await;
            result = result.and(self.transactions.end_leases().await);
            result = result.and(self.claim_temporary().await);
            result = result.and(self.show_progress().await);
            result = result.and(self.publish_sessions().await);
            // A claim may outlast the event of its session's end, or lapse. A commit follows both:
            // that of the lease, or the drop of a temporary schema.
            if had_claims || self.liveness.claim_count() > 0 {
                self.jobs.sessions.wake_on_commit();
            }
            result
        })
    }

    /// Folds the layers of large transactions whose process has died after their commit.
    pub fn fold_layers(&self) -> BoxFuture<'_, SqlResult<()>> {
        self.transactions.fold_layers()
    }

    fn known_catalog(&self) -> Arc<Catalog> {
        self.catalog.lock().clone()
    }

    /// Remembers the latest catalog.
    fn learn(&self, catalog: &Arc<Catalog>) {
        let mut known = self.catalog.lock();
        // Plans belong to one copy of the catalog, so the first one of a version stays.
        if catalog.version > known.version || known.object_count() == 0 {
            self.watch_pins(&known, catalog);
            *known = catalog.clone();
            // The database may have got a connection limit.
            self.jobs.sessions.wake();
            self.newest_version.fetch_max(catalog.version, Ordering::AcqRel);
        }
    }
}

//! A session: what the client has open.
//!
//! | module | purpose |
//! |---|---|
//! | `calls` | the calls of the protocol server |
//! | `beginning` | begins statements and transactions |
//! | `ending` | commits, rolls back, and fails a transaction after an error |
//! | `function_call` | the query for the message FunctionCall |

mod beginning;
mod calls;
mod ending;
mod function_call;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_sql_executor::{SequenceState, SessionLocks};
use meridian_sql_ir::catalog::{Catalog, Database};
use meridian_sql_monitor::backends::Listed;
use meridian_sql_types::memory::Held;
use meridian_sql_types::roles::Login;
use meridian_sql_types::session::{Notice, Portal, Prepared};
use meridian_sql_types::settings::Settings;
use meridian_sql_types::{Context, Oid, SqlResult};
use parking_lot::Mutex;

use super::Engine;
use super::block::{Arrival, Block};
use super::conflict_queue::LastConflict;
use super::contention_stats::Recorder;
use super::copy::{CopyIn, CopyOut};
use super::cursor::Cursors;
use super::modes::Modes;
use super::notifications::Listener;
use super::plans::PlanCache;
use super::portal::OpenPortal;
use super::replication::Export;
use super::startup::{Startup, initial_context};
use super::tracking::Tracker;
use super::transaction::TransactionState;

/// A session of a client.
pub struct EngineSession {
    pub(super) engine: Arc<Engine>,
    pub(super) context: Arc<Context>,
    pub(super) login: Option<Arc<dyn Login>>,
    /// Counts it among the sessions of its user.
    pub(super) _counted: Option<super::role_sessions::Counted>,
    pub(super) _listed: Option<Listed>,
    /// The context before the transaction, for a rollback.
    pub(super) context_before: Option<Arc<Context>>,
    /// The settings as they were last reported to the client.
    pub(super) reported: Option<Settings>,
    pub(super) open: Option<TransactionState>,
    pub(super) block: Block,
    pub(super) modes: Modes,
    pub(super) arrival: Arrival,
    /// See [`Session::expect_row_limit`].
    pub(super) row_limit: usize,
    pub(super) portals: BTreeMap<u64, OpenPortal>,
    pub(super) next_portal: u64,
    /// The portal whose rows are being read. An error or a cancellation ends it.
    pub(super) reading: Option<Portal>,
    /// The rows that the client got last, and their text.
    pub(super) sending: Held,
    pub(super) cursors: Arc<Cursors>,
    /// How many EXECUTE statements enclose the running one.
    pub(super) depth: usize,
    pub(super) copy: Option<CopyIn>,
    pub(super) copies: HashMap<u64, CopyOut>,
    pub(super) notices: Vec<Notice>,
    pub(super) sequences: Arc<Mutex<SequenceState>>,
    /// What the last transaction has failed on.
    pub(super) last_conflict: Option<LastConflict>,
    /// Counts its conflicts and waits.
    pub(super) contention: Arc<Recorder>,
    /// See [`Session::commit_flag`].
    pub(super) is_committing: Arc<AtomicBool>,
    /// The indexes that the running statement builds.
    pub(super) building: Vec<Oid>,
    pub(super) locks: Arc<SessionLocks>,
    pub(super) listener: Option<Listener>,
    is_replication: bool,
    /// Lasts until the next command of a replication connection.
    pub(super) export: Option<Export>,
    pub(super) plans: PlanCache,
    pub(super) tracker: Tracker,
}

impl EngineSession {
    pub(super) fn new(
        engine: Arc<Engine>,
        database: &Database,
        user: &str,
        address: &str,
        given: &Startup<'_>,
    ) -> SqlResult<Self> {
        let (context, notices) = initial_context(&engine, database, user, address, given)?;
        engine.sessions.fetch_add(1, Ordering::Relaxed);
        if engine.has_roles() {
            engine.monitor.jobs.wake_for_roles();
        }
        let contention = Recorder::new(&engine, context.tally.clone());
        Ok(Self {
            modes: Modes::default_of(&context),
            locks: engine.session_locks(&context, contention.clone()),
            tracker: Tracker::new(&engine.monitor.statements, database.oid(), &context),
            sending: engine.memory_in(&context.memory).hold(),
            plans: PlanCache::new(&engine.templates, user),
            engine,
            context: Arc::new(context),
            login: None,
            _counted: None,
            _listed: None,
            context_before: None,
            reported: None,
            open: None,
            block: Block::default(),
            arrival: Arrival::Pipelined,
            row_limit: 0,
            portals: BTreeMap::new(),
            next_portal: 1,
            reading: None,
            cursors: Arc::default(),
            depth: 0,
            copy: None,
            copies: HashMap::new(),
            notices,
            sequences: Arc::default(),
            last_conflict: None,
            contention,
            is_committing: Arc::default(),
            building: Vec::new(),
            listener: None,
            is_replication: false,
            export: None,
        })
    }

    /// Whether only other transactions can have changed its columns since it was described.
    pub(super) fn was_just_described(&self, prepared: &Arc<Prepared>) -> bool {
        std::ptr::eq(self.block.described.as_ptr(), Arc::as_ptr(prepared))
    }
}

/// The schemas in which unqualified names are looked up.
pub(super) fn search_path_of(context: &Context, catalog: &Catalog) -> Arc<[Oid]> {
    let names = context.settings.search_path();
    let temporary = context.temporary_schema;
    let temporary = temporary.filter(|schema| catalog.object(*schema).is_some());
    let found = names.iter().filter_map(|name| match name.as_str() {
        "$user" => catalog.schema(&context.user).ok(),
        "pg_temp" => temporary,
        name => catalog.schema(name).ok(),
    });
    let implicit = temporary.filter(|_| names.iter().all(|name| name != "pg_temp"));
    implicit.into_iter().chain(found).collect()
}

impl Drop for EngineSession {
    fn drop(&mut self) {
        self.count_ending(false);
        self.engine.sessions.fetch_sub(1, Ordering::Relaxed);
        self.count_end();
        // The query of an open cursor refers to all cursors.
        self.cursors.end_transaction(false);
        if let Some(schema) = self.committed_temporary_schema() {
            self.engine.end_temporary(schema);
        }
        self.engine.jobs.sessions.wake();
    }
}

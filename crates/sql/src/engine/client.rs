//! A session: what the client has open, and how its transactions end.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_executor::{ConstraintModes, HeldLocks, SequenceState, SessionLocks};
use meridian_sql_ir::catalog::{Catalog, Database};
use meridian_sql_ir::store::Begin;
use meridian_sql_parser::ast::IsolationLevel;
use meridian_sql_types::backends::Listed;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::roles::Login;
use meridian_sql_types::session::{
    Batch, Execution, Notice, Portal, Prepared, ResultColumn, Session, Statement, TransactionStatus,
};
use meridian_sql_types::settings::Settings;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use super::contention::Lost;
use super::copy::{CopyIn, CopyOut};
use super::cursor::Cursor;
use super::limits;
use super::notifications::{Listener, is_signal};
use super::plans::CachedPlan;
use super::portal::OpenPortal;
use super::replay::Step;
use super::startup::{Startup, initial_context};
use super::transaction::TransactionState;
use super::{Engine, lock};

/// How often READ COMMITTED asks again whether the cluster has locks, and after how long. A node
/// that has just started does not know the cluster version yet.
const VERSION_ATTEMPTS: usize = 30;
const VERSION_PAUSE_MS: u64 = 100;
const KEPT_QUERY_BYTES: usize = 16 << 10;

/// A session of a client.
pub struct EngineSession {
    pub(super) engine: Arc<Engine>,
    pub(super) context: Arc<Context>,
    pub(super) login: Option<Arc<dyn Login>>,
    /// Counts it among the sessions of its user.
    pub(super) _counted: Option<Arc<()>>,
    pub(super) _listed: Option<Listed>,
    /// The context before the transaction, for a rollback.
    pub(super) context_before: Option<Arc<Context>>,
    /// The settings that the client knows.
    pub(super) reported: Option<Settings>,
    pub(super) open: Option<TransactionState>,
    /// LOCK TABLE, LISTEN and NOTIFY of a transaction that begins again with other modes.
    pub(super) pending_locks: Vec<Step>,
    /// The locks of a transaction that has yet to begin.
    pub(super) held: Option<Arc<HeldLocks>>,
    pub(super) begin: Begin,
    /// The isolation level that the client has named for the transaction.
    pub(super) isolation: Option<IsolationLevel>,
    /// The default level when the transaction began, if it has changed settings since.
    pub(super) isolation_before: Option<IsolationLevel>,
    pub(super) is_deferrable: bool,
    pub(super) status: TransactionStatus,
    /// The running simple query has several statements.
    pub(super) is_implicit_block: bool,
    /// The transaction has run its first statement, whose time is that of `now()`.
    has_begun: bool,
    /// The transaction has run a statement after which PostgreSQL's snapshot is fixed.
    pub(super) has_snapshot: bool,
    pub(super) constraints: ConstraintModes,
    /// What the limits of DSQL depend on.
    pub(super) done: limits::Done,
    pub(super) portals: BTreeMap<u64, OpenPortal>,
    pub(super) next_portal: u64,
    /// The portal whose rows are being read. An error or a cancellation ends it.
    pub(super) reading: Option<Portal>,
    /// The rows that the client got last, and their text.
    pub(super) sending: Held,
    pub(super) cursors: BTreeMap<String, Cursor>,
    /// How many EXECUTE statements enclose the running one.
    pub(super) depth: usize,
    pub(super) copy: Option<CopyIn>,
    pub(super) copies: HashMap<u64, CopyOut>,
    pub(super) notices: Vec<Notice>,
    pub(super) sequences: Arc<Mutex<SequenceState>>,
    /// What the last transaction has failed on.
    pub(super) lost: Option<Lost>,
    /// See [`Session::commit_flag`].
    pub(super) is_committing: Arc<AtomicBool>,
    /// A commit has begun. If it is cancelled, the transaction is rolled back.
    is_ending: bool,
    /// The indexes that the running statement builds.
    pub(super) building: Vec<Oid>,
    pub(super) locks: Arc<SessionLocks>,
    pub(super) listener: Option<Listener>,
    pub(super) plans: HashMap<usize, CachedPlan>,
    /// The statement that this transaction has described, if it has executed no other since.
    pub(super) described: Weak<Prepared>,
    /// The next statement is the only one of its transaction.
    pub(super) is_alone: bool,
    /// The running one is.
    pub(super) is_autocommit: bool,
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
        let mut session = Self {
            locks: engine.session_locks(context.session_id),
            sending: engine.memory().hold(),
            engine,
            context: Arc::new(context),
            login: None,
            _counted: None,
            _listed: None,
            context_before: None,
            reported: None,
            open: None,
            pending_locks: Vec::new(),
            held: None,
            begin: Begin::default(),
            isolation: None,
            isolation_before: None,
            is_deferrable: false,
            status: TransactionStatus::Idle,
            is_implicit_block: false,
            has_begun: false,
            has_snapshot: false,
            constraints: ConstraintModes::default(),
            done: limits::Done::default(),
            portals: BTreeMap::new(),
            next_portal: 1,
            reading: None,
            cursors: BTreeMap::new(),
            depth: 0,
            copy: None,
            copies: HashMap::new(),
            notices,
            sequences: Arc::default(),
            lost: None,
            is_committing: Arc::default(),
            is_ending: false,
            building: Vec::new(),
            listener: None,
            plans: HashMap::new(),
            described: Weak::new(),
            is_alone: false,
            is_autocommit: false,
        };
        session.reset_modes();
        Ok(session)
    }

    /// The schemas in which names without one are looked up.
    pub(super) fn search_path(&self, catalog: &Catalog) -> Arc<[Oid]> {
        search_path_of(&self.context, catalog)
    }

    /// Whether only other transactions can have changed its columns since it was described.
    pub(super) fn was_just_described(&self, prepared: &Arc<Prepared>) -> bool {
        std::ptr::eq(self.described.as_ptr(), Arc::as_ptr(prepared))
    }

    fn show_waiting(&self) {
        let context = &self.context;
        context.backend.wait(context, self.status, (self.engine.clock)());
    }

    /// Begins a statement.
    pub(super) async fn begin_statement(&mut self) -> SqlResult<()> {
        let context = Arc::make_mut(&mut self.context);
        context.statement_time = (self.engine.clock)();
        if !std::mem::replace(&mut self.has_begun, true) {
            context.transaction_time = context.statement_time;
        }
        // A suspended portal may have left some.
        self.apply_requested_settings()?;
        self.publish_modes();
        self.follow_roles().await
    }

    /// The transaction, which begins now if there is none.
    pub(super) async fn transaction(&mut self) -> SqlResult<&mut TransactionState> {
        if self.open.is_none() {
            Box::pin(self.begin_transaction(Vec::new())).await?;
        }
        self.open
            .as_mut()
            .ok_or_else(|| SqlError::internal("no transaction"))
    }

    /// Begins a transaction, while there is none.
    pub(super) async fn begin_transaction(&mut self, expected: Vec<Bytes>) -> SqlResult<()> {
        if !self.has_begun {
            let context = Arc::make_mut(&mut self.context);
            context.statement_time = (self.engine.clock)();
            context.transaction_time = context.statement_time;
        }
        self.keep_settings();
        let held = self
            .held
            .take()
            .unwrap_or_else(|| Arc::new(self.locks.new_holder()));
        let begin = Begin {
            read_only: self.refuses_all_writes(),
            min_start: held.take_outdated(),
            ..self.begin
        };
        let mut open = self.engine.open_for(begin, &self.locks, held, expected).await?;
        if self.is_read_committed() {
            if open.workspace.snapshot().is_none() {
                open = Box::pin(self.wait_for_version(open)).await?;
            }
            (open.is_read_committed, open.locks_writes) = (true, !self.is_autocommit);
        }
        open.workspace.set_read_only(begin.read_only);
        open.set_constraint_modes(&self.constraints);
        if self.has_limits() {
            open.limit();
        }
        for step in std::mem::take(&mut self.pending_locks) {
            let frame = self.engine.frame_of(&step, &open, &self.sequences);
            Box::pin(open.lock_tables(&frame)).await?;
            frame.own_signal()?;
            open.steps.push(step);
        }
        self.open = Some(open);
        Ok(())
    }

    /// Begins a transaction again until the cluster version allows READ COMMITTED.
    async fn wait_for_version(&mut self, mut open: TransactionState) -> SqlResult<TransactionState> {
        for _ in 0..VERSION_ATTEMPTS {
            self.engine.store.sleep(VERSION_PAUSE_MS).await;
            open = self.engine.reopen(&open).await?;
            if open.workspace.snapshot().is_some() {
                return Ok(open);
            }
        }
        let what = "READ COMMITTED needs cluster version 3";
        Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            .hint("Upgrade all nodes and raise the cluster version, or SET meridian.read_committed = off."))
    }

    /// Ends a call of the protocol server.
    async fn finish<T>(&mut self, result: SqlResult<T>) -> SqlResult<T> {
        // Before the end of the transaction undoes SET LOCAL.
        self.filter_notices();
        if result.is_err() {
            self.fail().await;
        }
        result
    }

    /// Ends the transaction after an error.
    pub(super) async fn fail(&mut self) {
        // As in PostgreSQL, the locks of the failed subtransaction end at once.
        if let Some(open) = self
            .open
            .as_ref()
            .filter(|_| self.status == TransactionStatus::Open)
        {
            match open.savepoints.last() {
                Some(savepoint) if self.portals.is_empty() => {
                    open.scope.held.release_since(savepoint.next_lock).await;
                }
                Some(_) => {}
                None => open.release_locks().await,
            }
        }
        if let Some(open) = self.interrupt() {
            open.txn.rollback().await;
            open.release_locks().await;
        }
    }

    /// Gives up the running statement. A block fails; any other transaction ends, and is returned
    /// to be rolled back.
    fn interrupt(&mut self) -> Option<TransactionState> {
        self.copy = None;
        self.copies.clear();
        self.is_alone = false;
        self.sending.clear();
        self.context.take_requests();
        if let Some(portal) = self.reading.take() {
            self.portals.remove(&portal.0);
        }
        if self.status == TransactionStatus::Idle || self.is_ending {
            return self.abandon();
        }
        self.status = TransactionStatus::Failed;
        if let Some(open) = &mut self.open {
            open.is_replayable = false;
            if open.savepoints.is_empty() {
                open.scope.held.abandon();
            }
        }
        None
    }

    /// Rolls back.
    pub(super) async fn undo(&mut self) {
        if let Some(open) = self.abandon() {
            open.txn.rollback().await;
            open.release_locks().await;
        }
    }

    /// Restores the session as it was before the transaction, which is returned.
    fn abandon(&mut self) -> Option<TransactionState> {
        self.portals.clear();
        self.copies.clear();
        self.end_cursors(false);
        if let Some(before) = self.context_before.take() {
            self.restore(before);
        }
        self.become_idle();
        self.open.take()
    }

    /// Forgets what belonged to the transaction that has ended.
    fn become_idle(&mut self) {
        self.context.take_requests();
        self.pending_locks.clear();
        self.settle_listening();
        self.held = None;
        self.described = Weak::new();
        (self.is_autocommit, self.is_ending) = (false, false);
        self.reset_modes();
        self.has_begun = false;
        self.has_snapshot = false;
        self.constraints = ConstraintModes::default();
        self.done = limits::Done::default();
        self.status = TransactionStatus::Idle;
    }

    /// Commits.
    pub(super) async fn commit(&mut self) -> SqlResult<()> {
        self.is_ending = true;
        let committed = async {
            self.before_commit().await?;
            match self.open.is_some() {
                true => Box::pin(self.commit_open()).await,
                false => Ok(()),
            }
        };
        let committed = committed.await;
        // What the statement does next, such as building an index, can be cancelled.
        self.is_committing.store(false, Ordering::Relaxed);
        if let Err(error) = committed {
            self.undo().await;
            return Err(error);
        }
        self.after_commit()
    }

    /// Does what must precede the first attempt to commit.
    pub(super) async fn before_commit(&mut self) -> SqlResult<()> {
        self.check_age()?;
        if self.open.is_none() && self.pending_locks.iter().any(is_signal) {
            self.transaction().await?;
        }
        if !self.cursors.is_empty() {
            Box::pin(self.read_held_cursors()).await?;
        }
        // Rows that were not read to their end cannot be compared later.
        let has_unread = self.portals.values().any(|portal| portal.step.is_some());
        self.portals.clear();
        self.copies.clear();
        let Some(open) = &mut self.open else { return Ok(()) };
        open.is_replayable &= !has_unread;
        // What the commit itself writes is not refused.
        open.workspace.set_read_only(false);
        self.begin.read_only = open.begin.read_only;
        let has_checks = !lock(&open.scope.deferred).is_empty() || !lock(&open.scope.rechecks).is_empty();
        // The checks must see what was committed since the last statement.
        if open.locks_writes && has_checks || open.is_refreshing {
            Box::pin(self.refresh()).await?;
        }
        // Sync commits without beginning a statement.
        self.follow_roles().await?;
        if self.has_deferred_triggers() {
            Box::pin(self.fire_deferred_triggers(None)).await?;
        }
        match self.context.temporary_schema {
            Some(schema) => Box::pin(self.run_on_commit_actions(schema)).await,
            None => Ok(()),
        }
    }

    /// Ends a transaction that is committed.
    pub(super) fn after_commit(&mut self) -> SqlResult<()> {
        self.end_cursors(true);
        self.context_before = None;
        if self.context.settings.has_local() {
            Arc::make_mut(&mut self.context).end_local_settings()?;
        }
        self.become_idle();
        Ok(())
    }
}

/// The schemas in which names without one are looked up.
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
        self.engine.sessions.fetch_sub(1, Ordering::Relaxed);
        if let Some(schema) = self.committed_temporary_schema() {
            self.engine.end_temporary(schema);
        }
    }
}

impl Session for EngineSession {
    fn parse(&mut self, text: &str) -> SqlResult<Vec<Arc<Statement>>> {
        let parsed = self.engine.parse(text, &self.context.settings, &mut self.notices);
        self.filter_notices();
        parsed.inspect_err(|_| self.abort())
    }

    fn begin_implicit_block(&mut self) {
        self.is_implicit_block = true;
    }

    fn prepare<'a>(
        &'a mut self,
        statement: &'a Arc<Statement>,
        parameters: &'a [Oid],
    ) -> BoxFuture<'a, SqlResult<Arc<Prepared>>> {
        async move {
            let result = self.describe(statement, parameters).await;
            self.described = result.as_ref().map(Arc::downgrade).unwrap_or_default();
            self.finish(result).await
        }
        .boxed()
    }

    fn execute(
        &mut self,
        prepared: Arc<Prepared>,
        parameters: Vec<Datum>,
    ) -> BoxFuture<'_, SqlResult<Execution>> {
        async move {
            let (context, now) = (Arc::make_mut(&mut self.context), (self.engine.clock)());
            context.query = Some(prepared.statement.text.clone());
            let began = if self.has_begun {
                context.transaction_time
            } else {
                now
            };
            context.backend.begin(&prepared.statement.text, began, now);
            if !self.was_just_described(&prepared) {
                self.described = Weak::new();
            }
            let result = self.run_statement(prepared, parameters, 0).await;
            self.finish(result).await
        }
        .boxed()
    }

    fn expect_sync(&mut self) {
        // Describing the statement may have opened the transaction.
        self.is_alone = !self.is_in_block() && (self.open.is_none() || !self.has_begun);
    }

    fn commit_flag(&self) -> Arc<AtomicBool> {
        self.is_committing.clone()
    }

    fn fetch(&mut self, portal: Portal, limit: usize) -> BoxFuture<'_, SqlResult<Batch>> {
        async move {
            let result = self.read_to_send(portal, limit).await;
            self.finish(result).await
        }
        .boxed()
    }

    fn cursor(&self, name: &str) -> Option<&[ResultColumn]> {
        self.cursors.get(name).map(|cursor| cursor.columns.as_slice())
    }

    fn close(&mut self, portal: Portal) {
        self.sending.clear();
        self.copies.remove(&portal.0);
        if let Some(closed) = self.portals.remove(&portal.0)
            && closed.step.is_some()
            && let Some(open) = &mut self.open
        {
            open.is_replayable = false;
        }
    }

    fn copy_in(&mut self, data: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            let result = self.copy_data(data).await;
            self.finish(result).await
        }
        .boxed()
    }

    fn copy_end(&mut self, failure: Option<String>) -> BoxFuture<'_, SqlResult<String>> {
        async move {
            let result = self.copy_finish(failure).await;
            self.finish(result).await
        }
        .boxed()
    }

    fn copy_out(&mut self, portal: Portal) -> BoxFuture<'_, SqlResult<(Vec<Bytes>, Option<String>)>> {
        async move {
            let result = self.copy_rows(portal).await;
            self.finish(result).await
        }
        .boxed()
    }

    fn sync(&mut self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            self.is_implicit_block = false;
            self.sending.clear();
            let mut result = Ok(());
            if self.status == TransactionStatus::Idle {
                if !self.building.is_empty() {
                    Box::pin(self.cancel_building()).await;
                }
                result = self.commit().await;
            }
            // An idle session must not keep a text that no budget counts.
            if self
                .context
                .query
                .as_ref()
                .is_some_and(|text| text.len() > KEPT_QUERY_BYTES)
            {
                Arc::make_mut(&mut self.context).query = None;
            }
            self.show_waiting();
            result
        }
        .boxed()
    }

    fn abort(&mut self) {
        // Dropping the transaction rolls it back.
        if let Some(open) = self.interrupt() {
            open.scope.held.abandon();
        }
        self.show_waiting();
    }

    fn revoked(&self) -> BoxFuture<'static, SqlError> {
        let (login, backend) = (self.login.clone(), self.context.backend.clone());
        let revoked = login.map_or_else(|| std::future::pending().boxed(), Login::revoked);
        let terminated = async move {
            backend.terminated().await;
            let what = "terminating connection due to administrator command";
            SqlError::new(state::ADMIN_SHUTDOWN, what)
        };
        futures::future::select(revoked, terminated.boxed())
            .map(|first| first.factor_first().0)
            .boxed()
    }

    fn receive_notifications(&self) -> Option<BoxFuture<'static, ()>> {
        self.listener.as_ref().map(Listener::receive)
    }

    fn status(&self) -> TransactionStatus {
        self.status
    }

    fn context(&self) -> &Context {
        &self.context
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        // Deferred triggers run during Sync.
        self.notices.extend(self.context.objects.take_notices());
        std::mem::take(&mut self.notices)
    }

    fn take_settings(&mut self) -> Vec<(String, String)> {
        self.unreported_settings()
    }

    fn timeout_ms(&self, name: &str) -> u64 {
        self.context.settings.integer(name).unsigned_abs()
    }
}

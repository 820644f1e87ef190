//! A session: what the client has open, and how its transactions end.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use sqlparser::ast::TransactionIsolationLevel;

use super::Engine;
use super::cached::Expected;
use super::copy::{CopyIn, CopyOut};
use super::cursor::Cursor;
use super::limits;
use super::plans::Planned;
use super::portal::OpenPortal;
use super::set::Saved;
use super::settings::Settings;
use super::transaction::{Open, Step};
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_executor::{SequenceState, SessionLocks};
use meridian_sql_types::memory::Held;
use meridian_sql_types::roles::Login;
use crate::session::{
    Batch, Execution, Notice, Portal, Prepared, ResultColumn, Session, Statement, TransactionStatus,
};
use meridian_sql_ir::store::Begin;
use crate::syntax::quoted;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// A session of a client.
pub struct EngineSession {
    pub(super) engine: Arc<Engine>,
    pub(super) context: Arc<Context>,
    pub(super) login: Option<Arc<dyn Login>>,
    pub(super) settings: Settings,
    /// The settings before the transaction, for a rollback.
    pub(super) settings_before: Option<Saved>,
    /// Settings that SET LOCAL has changed, with their old values.
    pub(super) local: Vec<(String, Option<String>)>,
    pub(super) open: Option<Open>,
    /// LOCK TABLE statements of a transaction that begins again with other modes.
    pub(super) pending_locks: Vec<Step>,
    pub(super) begin: Begin,
    /// The isolation level that the client has named for the transaction.
    pub(super) isolation: Option<TransactionIsolationLevel>,
    pub(super) status: TransactionStatus,
    /// The running simple query has several statements.
    pub(super) is_implicit_block: bool,
    /// The transaction has run a statement after which PostgreSQL's snapshot is fixed.
    pub(super) has_snapshot: bool,
    /// What SET CONSTRAINTS ALL has said: whether checks are deferred.
    pub(super) constraints: Option<bool>,
    /// What the limits of DSQL depend on.
    pub(super) done: limits::Done,
    pub(super) portals: BTreeMap<u64, OpenPortal>,
    pub(super) next_portal: u64,
    /// The portal whose rows are being read. An error or a cancellation ends it.
    pub(super) reading: Option<Portal>,
    /// The rows that the client got last, and their text.
    pub(super) sending: Held,
    pub(super) cursors: HashMap<String, Cursor>,
    pub(super) prepared: HashMap<String, Arc<Prepared>>,
    /// A statement that the client has named in the protocol.
    pub(super) lent: Option<(String, Arc<Prepared>)>,
    pub(super) copy: Option<CopyIn>,
    pub(super) copies: HashMap<u64, CopyOut>,
    pub(super) notices: Vec<Notice>,
    pub(super) changed_settings: Vec<String>,
    pub(super) sequences: Arc<Mutex<SequenceState>>,
    has_failed_commit: bool,
    /// The indexes that the running statement builds.
    pub(super) building: Vec<Oid>,
    pub(super) locks: Arc<SessionLocks>,
    pub(super) plans: HashMap<usize, Planned>,
    /// The next statement is the only one of its transaction.
    pub(super) is_alone: bool,
}

impl EngineSession {
    pub(super) fn new(
        engine: Arc<Engine>,
        user: &str,
        address: &str,
        given: &[(String, String)],
    ) -> SqlResult<Self> {
        let now = (engine.clock)();
        let mut context = Context {
            user: user.to_owned(),
            client_address: address.to_owned(),
            roles: engine.directory.0.roles().as_of(engine.removals.applied()),
            directory: engine.directory.clone(),
            database: engine.options.database.clone(),
            transaction_time: now,
            statement_time: now,
            memory: engine.budget.clone(),
            ..Context::default()
        };
        let mut settings = Settings::default();
        settings.set("session_authorization", Some(user), &mut context)?;
        for (name, value) in given {
            settings.set(name, Some(value), &mut context)?;
        }
        settings.set_superuser(context.roles.is_superuser(user));
        settings.keep_as_initial();
        context.settings = Arc::new(settings.all());
        let changed = super::SETTINGS.iter().filter(|setting| setting.is_reported);
        engine.sessions.fetch_add(1, Ordering::Relaxed);
        let mut session = Self {
            locks: engine.session_locks(),
            sending: engine.memory().hold(),
            engine,
            context: Arc::new(context),
            login: None,
            settings,
            settings_before: None,
            local: Vec::new(),
            open: None,
            pending_locks: Vec::new(),
            begin: Begin::default(),
            isolation: None,
            status: TransactionStatus::Idle,
            is_implicit_block: false,
            has_snapshot: false,
            constraints: None,
            done: limits::Done::default(),
            portals: BTreeMap::new(),
            next_portal: 1,
            reading: None,
            cursors: HashMap::new(),
            prepared: HashMap::new(),
            lent: None,
            copy: None,
            copies: HashMap::new(),
            notices: Vec::new(),
            changed_settings: changed.map(|setting| setting.name.to_owned()).collect(),
            sequences: Arc::default(),
            has_failed_commit: false,
            building: Vec::new(),
            plans: HashMap::new(),
            is_alone: false,
        };
        session.begin = session.default_begin();
        Ok(session)
    }

    /// The schemas in which names without one are looked up.
    pub(super) fn search_path(&self, catalog: &Catalog) -> Arc<[Oid]> {
        let path = self.settings.text("search_path");
        let names = path.split(',').map(|name| name.trim().trim_matches(['"', '\'']));
        let temporary = self.context.temporary_schema;
        let temporary = temporary.filter(|schema| catalog.object(*schema).is_some());
        let found = names.filter_map(|name| {
            let name = if name == "$user" { &self.context.user } else { name };
            catalog.schema(name).ok()
        });
        temporary.into_iter().chain(found).collect()
    }

    /// Begins a statement.
    pub(super) async fn begin_statement(&mut self) -> SqlResult<()> {
        Arc::make_mut(&mut self.context).statement_time = (self.engine.clock)();
        self.publish_modes();
        self.follow_roles().await
    }

    /// The transaction, which begins now if there is none.
    pub(super) async fn transaction(&mut self) -> SqlResult<&mut Open> {
        if self.open.is_none() {
            Box::pin(self.begin_transaction(Expected::default())).await?;
        }
        self.open
            .as_mut()
            .ok_or_else(|| SqlError::internal("no transaction"))
    }

    /// Begins a transaction, while there is none.
    pub(super) async fn begin_transaction(&mut self, expected: Expected) -> SqlResult<()> {
        let now = (self.engine.clock)();
        let context = Arc::make_mut(&mut self.context);
        context.transaction_time = now;
        context.statement_time = now;
        self.keep_settings();
        let mut open = self.engine.open_for(self.begin, &self.locks, expected).await?;
        open.subtransactions.set_read_only(self.begin.read_only);
        *open.constraints.lock().unwrap_or_else(PoisonError::into_inner) = self.constraints;
        if self.has_limits() {
            open.limit();
        }
        for step in std::mem::take(&mut self.pending_locks) {
            open.lock_tables(&step)?;
            open.steps.push(step);
        }
        self.open = Some(open);
        Ok(())
    }

    /// Drops the temporary tables that end with the transaction.
    async fn drop_ending(&mut self) -> SqlResult<()> {
        let ending = self
            .open
            .as_mut()
            .map(|open| std::mem::take(&mut open.ending))
            .unwrap_or_default();
        for oid in ending {
            let name = self.open.as_ref().and_then(|open| {
                let table = open.catalog.table(oid)?;
                let schema = open.catalog.schema_name(table.schema);
                Some(format!("{}.{}", quoted(schema), quoted(&table.name)))
            });
            if let Some(name) = name {
                self.run_text(&format!("DROP TABLE {name}")).await?;
            }
        }
        Ok(())
    }

    /// Ends the transaction after an error.
    pub(super) async fn fail(&mut self) {
        if let Some(open) = self.interrupt() {
            open.txn.rollback().await;
        }
    }

    /// Gives up the running statement. A block fails; any other transaction ends, and is returned
    /// to be rolled back.
    fn interrupt(&mut self) -> Option<Open> {
        self.copy = None;
        self.copies.clear();
        self.is_alone = false;
        self.sending.clear();
        self.context.take_requests();
        if let Some(portal) = self.reading.take() {
            self.portals.remove(&portal.0);
        }
        if self.status == TransactionStatus::Idle {
            return self.abandon();
        }
        self.status = TransactionStatus::Failed;
        if let Some(open) = &mut self.open {
            open.is_replayable = false;
        }
        None
    }

    /// Rolls back.
    pub(super) async fn undo(&mut self) {
        if let Some(open) = self.abandon() {
            open.txn.rollback().await;
        }
    }

    /// Restores the session as it was before the transaction, which is returned.
    fn abandon(&mut self) -> Option<Open> {
        self.portals.clear();
        self.copies.clear();
        self.end_cursors(false);
        if let Some(settings) = self.settings_before.take() {
            self.restore(settings);
        }
        self.local.clear();
        self.become_idle();
        self.open.take()
    }

    /// Forgets what belonged to the transaction that has ended.
    fn become_idle(&mut self) {
        self.pending_locks.clear();
        self.begin = self.default_begin();
        self.isolation = None;
        self.has_snapshot = false;
        self.constraints = None;
        self.done = limits::Done::default();
        self.status = TransactionStatus::Idle;
    }

    /// Commits.
    pub(super) async fn commit(&mut self) -> SqlResult<()> {
        // Rows that were not read to their end cannot be compared later.
        let has_unread = self.portals.values().any(|portal| portal.step.is_some());
        self.portals.clear();
        self.copies.clear();
        if let Some(open) = &self.open {
            // What the commit itself writes is not refused.
            open.subtransactions.set_read_only(false);
            self.begin.read_only = open.begin.read_only;
        }
        // Sync commits without beginning a statement.
        if self.open.is_some()
            && let Err(error) = self.follow_roles().await
        {
            self.undo().await;
            return Err(error);
        }
        let has_ending = self.open.as_ref().is_some_and(|open| !open.ending.is_empty());
        if has_ending && let Err(error) = Box::pin(self.drop_ending()).await {
            self.undo().await;
            return Err(error);
        }
        let result = match self.open.take() {
            None => Ok(()),
            Some(mut open) => {
                open.is_replayable &= !has_unread;
                let committed = Box::pin(self.engine.commit(
                    open,
                    &self.context,
                    &self.sequences,
                    self.has_failed_commit,
                    self.status == TransactionStatus::Open,
                ))
                .await;
                self.has_failed_commit = committed.is_err();
                committed
            }
        };
        if result.is_err() {
            self.undo().await;
            return result;
        }
        self.end_cursors(true);
        for (name, value) in std::mem::take(&mut self.local) {
            self.change_setting(&name, value.as_deref())?;
        }
        self.settings_before = None;
        self.become_idle();
        Ok(())
    }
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
        self.engine.parse(text).inspect_err(|_| self.abort())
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
            if result.is_err() {
                self.fail().await;
            }
            result
        }
        .boxed()
    }

    fn execute(
        &mut self,
        prepared: Arc<Prepared>,
        parameters: Vec<Datum>,
    ) -> BoxFuture<'_, SqlResult<Execution>> {
        async move {
            let result = self.run_statement(prepared, parameters).await;
            if result.is_err() {
                self.fail().await;
            }
            result
        }
        .boxed()
    }

    fn expect_sync(&mut self) {
        self.is_alone = self.open.is_none() && self.status == TransactionStatus::Idle;
    }

    fn fetch(&mut self, portal: Portal, most: usize) -> BoxFuture<'_, SqlResult<Batch>> {
        async move {
            let result = self.read_to_send(portal, most).await;
            if result.is_err() {
                self.fail().await;
            }
            result
        }
        .boxed()
    }

    fn cursor(&self, name: &str) -> Option<&[ResultColumn]> {
        self.cursors.get(name).map(|cursor| cursor.columns.as_slice())
    }

    fn lend(&mut self, statement: Option<(String, Arc<Prepared>)>) {
        self.lent = statement;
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
            if result.is_err() {
                self.fail().await;
            }
            result
        }
        .boxed()
    }

    fn copy_end(&mut self, failure: Option<String>) -> BoxFuture<'_, SqlResult<String>> {
        async move {
            let result = self.copy_finish(failure).await;
            if result.is_err() {
                self.fail().await;
            }
            result
        }
        .boxed()
    }

    fn copy_out(&mut self, portal: Portal) -> BoxFuture<'_, SqlResult<(Vec<Bytes>, Option<String>)>> {
        async move {
            let result = self.copy_rows(portal).await;
            if result.is_err() {
                self.fail().await;
            }
            result
        }
        .boxed()
    }

    fn sync(&mut self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            self.is_implicit_block = false;
            self.sending.clear();
            if self.status != TransactionStatus::Idle {
                return Ok(());
            }
            if !self.building.is_empty() {
                Box::pin(self.cancel_building()).await;
            }
            self.commit().await
        }
        .boxed()
    }

    fn abort(&mut self) {
        // Dropping the transaction rolls it back.
        self.interrupt();
    }

    fn revoked(&self) -> BoxFuture<'static, SqlError> {
        let login = self.login.clone();
        login.map_or_else(|| std::future::pending().boxed(), Login::revoked)
    }

    fn status(&self) -> TransactionStatus {
        self.status
    }

    fn context(&self) -> &Context {
        &self.context
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    fn take_settings(&mut self) -> Vec<(String, String)> {
        let changed = std::mem::take(&mut self.changed_settings);
        let value = |name: String| Some((name.clone(), self.settings.get(&name).ok()?));
        changed.into_iter().filter_map(value).collect()
    }

    fn timeout_ms(&self, name: &str) -> u64 {
        self.settings.millis(name)
    }
}

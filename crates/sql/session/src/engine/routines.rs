//! Runs the functions and procedures of users.
//!
//! ```text
//! executor ─call─> RoutineRuntime ─enter─> Spi <─statements─ the body, in its language
//!     ^                                     │
//!     └───────────── nested runs ───────────┘
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `spi` | the user, the settings and the catalog of one call |
//! | `generation` | what calls share while those stay the same |
//! | `embedded`, `statements` | the statements of a body, and their plans; runs them |
//! | `unplanned` | those that have no plan |
//! | `subtransaction` | blocks that handle errors |
//! | `at_once` | the statements that lock their writes at once, for a timeout or a handler |
//! | `sql`, `simple_functions` | bodies in SQL; those of one expression |
//! | `interpreter` | what bodies may call; their simple expressions and casts |
//! | `transactions` | COMMIT and ROLLBACK in procedures |
//! | `fetches` | the snapshots and locks of the functions that the query of a cursor calls |
//! | `detached` | calls for indexes and generated columns, without a store |
//!
//! A body runs within the client's statement, so a restart or a replay of that repeats it. What it
//! changes beyond the transaction's keys is [`Pending`] until the session has control again.

mod at_once;
mod detached;
mod embedded;
mod fetches;
mod generation;
pub(crate) mod inspection;
mod interpreter;
mod simple_functions;
mod spi;
pub(crate) mod sql;
mod statements;
mod subtransaction;
mod transactions;
mod unplanned;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use futures::TryStreamExt;
use futures::future::BoxFuture;
use meridian_sql_ddl::Numbers;
use meridian_sql_executor::{ConstraintModes, ExecutionContext, Routines, Rows, TriggerCall, produce};
use meridian_sql_ir::catalog::routine::Language;
use meridian_sql_ir::catalog::{Catalog, Routine};
use meridian_sql_ir::expr::{Callee, Env, Row};
use meridian_sql_ir::privileges::{Privilege, require};
use meridian_sql_ir::store::Transaction;
use meridian_sql_plpgsql::{self as plpgsql, CallStack};
use meridian_sql_transaction::Workspace;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use parking_lot::Mutex;

pub(crate) use self::detached::call_detached;
pub(super) use self::embedded::Captured;
pub(crate) use self::embedded::Embedded;
pub(super) use self::fetches::Fetches;
pub(super) use self::spi::Kept;
pub(crate) use self::spi::{Spi, guarded};
pub(super) use self::statements::{CursorResult, Opened, Unread};
pub(crate) use self::subtransaction::Subtransaction;
pub(super) use self::transactions::{Progress, can_commit};
pub(super) use self::unplanned::RoutineStatement;
use super::client::EngineSession;
use super::cursor::{Cursors, LoopRows};
use super::examined::NewChildren;
use super::lagging::Lag;
use super::replay::NoReplay;
use super::statistics::TransactionStatistics;
use super::transaction::TransactionState;

/// What the routines of one transaction need of it.
pub(crate) struct RoutineRuntime {
    pub(super) workspace: Arc<Workspace>,
    pub(super) statistics: Arc<TransactionStatistics>,
    /// The OIDs for new objects, which the transactions of the process share.
    pub(super) numbers: Arc<Numbers>,
    pub(super) pending: Mutex<Pending>,
    /// The same at the beginning of each running block with handlers, the outermost first.
    pub(super) blocks: Mutex<Vec<Pending>>,
    pub(super) cursors: Arc<Cursors>,
    /// The loops of procedures over rows that it locks.
    pub(super) loops: Mutex<Vec<Weak<LoopRows>>>,
    pub(super) lag: Lag,
    calls: OnceLock<Arc<CallStack<Spi>>>,
    new_children: Mutex<NewChildren>,
    generations: generation::Generations,
    simple_functions: Mutex<Vec<simple_functions::SimpleFunction>>,
    /// How many statements are changing the catalog. Each has its own copy meanwhile.
    changing: AtomicUsize,
    /// A statement of a body has locked its own writes.
    has_locked_at_once: AtomicBool,
}

/// The state of a transaction as its routines have left it.
#[derive(Clone)]
pub(super) struct Pending {
    pub(super) catalog: Arc<Catalog>,
    /// The catalog that other transactions see.
    committed: Arc<Catalog>,
    /// Whether the transaction has yet to take over the catalog.
    has_changed: bool,
    has_new_parents: bool,
    /// Lines for the audit log.
    changes: Vec<String>,
    /// New temporary objects, and whether they end with the transaction.
    temporary: Vec<(Oid, bool)>,
    constraints: Option<ConstraintModes>,
    /// The roles, if they have changed them.
    roles: Option<Arc<Roles>>,
}

impl Pending {
    fn new(catalog: Arc<Catalog>, committed: Arc<Catalog>) -> Self {
        Self {
            catalog,
            committed,
            has_changed: false,
            has_new_parents: false,
            changes: Vec::new(),
            temporary: Vec::new(),
            constraints: None,
            roles: None,
        }
    }

    fn has_catalogs_of(&self, open: &TransactionState) -> bool {
        Arc::ptr_eq(&self.catalog, &open.catalog) && Arc::ptr_eq(&self.committed, &open.before)
    }

    /// Whether the transaction and its routines have nothing to tell each other.
    fn is_settled(&self, open: &TransactionState) -> bool {
        !self.has_changed
            && self.has_catalogs_of(open)
            && self.roles.is_none()
            && self.temporary.is_empty()
            && self.constraints.is_none()
    }
}

/// Lasts while a statement changes the catalog.
pub(super) struct Changing<'a>(&'a RoutineRuntime);

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        self.0.changing.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RoutineRuntime {
    pub(super) fn new(
        workspace: Arc<Workspace>,
        statistics: Arc<TransactionStatistics>,
        numbers: Arc<Numbers>,
        cursors: Arc<Cursors>,
        catalog: &Arc<Catalog>,
    ) -> Self {
        Self {
            workspace,
            statistics,
            numbers,
            pending: Mutex::new(Pending::new(catalog.clone(), catalog.clone())),
            blocks: Mutex::default(),
            cursors,
            loops: Mutex::default(),
            lag: Lag::default(),
            calls: OnceLock::new(),
            new_children: Mutex::default(),
            generations: generation::Generations::default(),
            simple_functions: Mutex::default(),
            changing: AtomicUsize::new(0),
            has_locked_at_once: AtomicBool::new(false),
        }
    }

    pub(super) fn begin_change(&self) -> Changing<'_> {
        self.changing.fetch_add(1, Ordering::Relaxed);
        Changing(self)
    }

    /// Until the result is dropped, routines use the catalogs of their callers, which may be older
    /// than that of the transaction.
    pub(super) fn keep_catalogs(&self) -> Changing<'_> {
        self.begin_change()
    }

    /// Whether the transaction's `own` catalog has [new parents](super::locks::new_parents).
    pub(super) fn has_new_parents(&self, committed: &Arc<Catalog>, own: &Arc<Catalog>) -> bool {
        self.new_children.lock().exist(committed, own)
    }

    pub(super) fn committed_catalog(&self) -> Arc<Catalog> {
        self.pending.lock().committed.clone()
    }

    /// Gives the routines the [exact](super::lagging) catalog. Their transaction follows later.
    pub(super) async fn catch_up(&self) -> SqlResult<()> {
        let lagging = self.committed_catalog();
        if !self.lag.affects(&lagging) {
            return Ok(());
        }
        let exact = self.lag.exact(&self.workspace, &lagging).await?;
        let replace = |state: &mut Pending| {
            for catalog in [&mut state.catalog, &mut state.committed] {
                if self.lag.affects(catalog) {
                    catalog.clone_from(&exact);
                }
            }
        };
        replace(&mut self.pending.lock());
        self.blocks.lock().iter_mut().for_each(replace);
        Ok(())
    }

    fn is_changing(&self) -> bool {
        self.changing.load(Ordering::Relaxed) > 0
    }
}

impl Routines for RoutineRuntime {
    fn direct_result(&self, env: &Env, callee: &Arc<Callee>, args: &[Datum]) -> Option<SqlResult<Datum>> {
        self.call_simple(env, callee, args)
    }

    fn current_key(&self, env: &Env, cursor: &str, table: Oid) -> SqlResult<Row> {
        self.cursors.current_key(env, cursor, table)
    }

    fn follows_rows(&self, storage: u32) -> bool {
        self.cursors.follow(storage)
    }

    fn row_moved(&self, writer: &mut Option<usize>, old: bytes::Bytes, new: Option<Row>) {
        self.cursors.lock().moves.add(writer, old, new);
    }

    fn reader_at(&self, snapshot: u64) -> BoxFuture<'_, SqlResult<Arc<dyn Transaction>>> {
        Box::pin(async move { Ok(self.workspace.begin_reader(snapshot).await? as _) })
    }

    /// EXECUTE was checked when the trigger was created.
    fn call_trigger<'a>(
        self: Arc<Self>,
        run: ExecutionContext,
        env: &'a Env,
        routine: &'a Arc<Routine>,
        call: TriggerCall<'a>,
    ) -> BoxFuture<'a, SqlResult<Option<Row>>> {
        Box::pin(guarded(async move {
            let spi = Spi::with_run(self, run, env, routine)?;
            let row = plpgsql::call_trigger(&spi, routine, call).await;
            let row = row.map_err(SqlError::without_position)?;
            spi.leave().await.map(|()| row)
        }))
    }

    fn call(
        self: Arc<Self>,
        run: &ExecutionContext,
        env: &Env,
        callee: &Arc<Callee>,
        args: Vec<Datum>,
    ) -> SqlResult<Rows<'static>> {
        require_execute(run, env, &callee.routine)?;
        let spi = Spi::enter(self, run, env, &callee.routine)?;
        Ok(results(spi, callee.clone(), args))
    }

    fn call_scalar<'a>(
        self: Arc<Self>,
        run: &'a ExecutionContext,
        env: &'a Env,
        callee: &'a Arc<Callee>,
        args: Vec<Datum>,
    ) -> BoxFuture<'a, SqlResult<Datum>> {
        if callee.routine.language == Language::Sql {
            return Box::pin(async move {
                let rows: Vec<Row> = Routines::call(self, run, env, callee, args)?.try_concat().await?;
                Ok(rows.into_iter().flatten().next().unwrap_or_default())
            });
        }
        Box::pin(guarded(async move {
            require_execute(run, env, &callee.routine)?;
            let spi = Spi::enter(self, run, env, &callee.routine)?;
            let value = plpgsql::call(&spi, callee, args, None).await;
            let value = value.map_err(SqlError::without_position)?;
            spi.leave().await.map(|()| value)
        }))
    }
}

/// Everyone may call a routine unless its ACL says otherwise. Within a view, too, the rights of the
/// current user count.
fn require_execute(run: &ExecutionContext, env: &Env, routine: &Routine) -> SqlResult<()> {
    if !routine.acl.is_empty()
        && let Some(object) = env.catalog.object(routine.oid)
    {
        let user = run.opened_by.get().unwrap_or(&env.context.user);
        require(&env.context, user, object, Privilege::Execute)?;
    }
    Ok(())
}

fn results(spi: Spi, callee: Arc<Callee>, args: Vec<Datum>) -> Rows<'static> {
    produce(move |mut out| {
        guarded(async move {
            let result = match callee.routine.language {
                Language::Sql => sql::call(&spi, &callee, args, &mut out).await,
                Language::PlPgSql => plpgsql::call(&spi, &callee, args, Some(&mut out)).await.map(drop),
            };
            result.map_err(SqlError::without_position)?;
            spi.leave().await
        })
    })
}

impl TransactionState {
    /// Tells its routines which catalogs it has now.
    pub(super) fn show_catalogs(&self) {
        let mut pending = self.host.pending.lock();
        let is_ahead = pending.has_changed || pending.committed.version > self.before.version;
        // All threads share the reference count of a catalog.
        if !is_ahead && !pending.has_catalogs_of(self) {
            pending.catalog.clone_from(&self.catalog);
            pending.committed.clone_from(&self.before);
        }
    }

    /// Takes over the schema changes of its routines. Returns whether there were any.
    pub(super) fn take_nested_changes(&mut self) -> bool {
        self.follow_catch_up();
        let mut pending = self.host.pending.lock();
        if pending.has_changed {
            self.changes.append(&mut pending.changes);
            self.catalog = pending.catalog.clone();
        }
        std::mem::take(&mut pending.has_changed)
    }

    /// The roles, if its routines have changed them since the last call.
    pub(super) fn take_nested_roles(&self) -> Option<Arc<Roles>> {
        self.host.pending.lock().roles.take()
    }

    /// Forgets what routines have done, after a rollback.
    pub(super) fn forget_nested_changes(&self) {
        *self.host.pending.lock() = Pending::new(self.catalog.clone(), self.before.clone());
        self.host.blocks.lock().clear();
    }
}

impl EngineSession {
    /// Takes over all that routines have changed.
    pub(super) fn follow_routines(&mut self) {
        let Some(open) = &mut self.open else { return };
        if open.host.pending.lock().is_settled(open) {
            return;
        }
        open.take_nested_changes();
        open.show_catalogs();
        let roles = open.take_nested_roles();
        let (temporary, constraints) = {
            let mut pending = open.host.pending.lock();
            (std::mem::take(&mut pending.temporary), pending.constraints.take())
        };
        if let Some(constraints) = constraints {
            // A replay would have these modes from the beginning of the statement.
            open.log
                .forbid_replay(NoReplay::Used("SET CONSTRAINTS in a routine"));
            self.block.constraints = constraints;
        }
        self.add_temporary(&temporary);
        if let Some(roles) = roles {
            self.use_roles(roles);
        }
    }
}

//! Calls of the functions and procedures of users. The engine runs their bodies.
//!
//! The statement that calls one sees none of its writes. A volatile routine sees all that has been
//! written, and any other routine sees what its caller does.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::expr::{Callee, Env, Fold, Row};
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::{ExecutionContext, Rows, Spool, TriggerCall, pace};

/// The limit on the nesting depth of calls.
const MAX_DEPTH: usize = 1_000;

/// Runs the bodies of routines within one transaction.
pub trait Routines: Send + Sync {
    /// The results of a routine, each as a row of one value. `args`: those of its inputs.
    fn call(
        self: Arc<Self>,
        run: &ExecutionContext,
        env: &Env,
        callee: &Arc<Callee>,
        args: Vec<Datum>,
    ) -> SqlResult<Rows<'static>>;

    /// The same for a routine that does not return a set.
    fn call_scalar<'a>(
        self: Arc<Self>,
        run: &'a ExecutionContext,
        env: &'a Env,
        callee: &'a Arc<Callee>,
        args: Vec<Datum>,
    ) -> BoxFuture<'a, SqlResult<Datum>>;

    /// The result of a function, if it takes no statement to compute it.
    fn direct_result(&self, env: &Env, callee: &Arc<Callee>, args: &[Datum]) -> Option<SqlResult<Datum>>;

    /// The primary key of the row of a table at which a cursor stands. Empty: it is deleted.
    fn current_key(&self, env: &Env, cursor: &str, table: Oid) -> SqlResult<Row>;

    /// Whether a cursor needs [`Self::row_moved`] for the table with this storage id.
    fn follows_rows(&self, storage: u32) -> bool;

    /// A row has left its key: for a new primary key, or because it is deleted. `writer` is kept by
    /// the caller, and tells the moves of one statement.
    fn row_moved(&self, writer: &mut Option<usize>, old: bytes::Bytes, new: Option<Row>);

    /// Reads one of the transaction's earlier snapshots, with the layers that the store lacks.
    fn reader_at(&self, snapshot: u64) -> BoxFuture<'_, SqlResult<Arc<dyn Transaction>>>;

    /// The row that the function of a trigger returns. `run` is that of its body.
    fn call_trigger<'a>(
        self: Arc<Self>,
        run: ExecutionContext,
        env: &'a Env,
        routine: &'a Arc<Routine>,
        call: TriggerCall<'a>,
    ) -> BoxFuture<'a, SqlResult<Option<Row>>>;
}

/// Where a run stands among those that call routines.
#[derive(Clone, Default)]
pub(crate) struct Nesting {
    depth: usize,
    /// The tables that the enclosing statements are writing.
    busy_tables: Vec<Oid>,
}

/// The tables that a run writes. The first needs no allocation.
#[derive(Clone, Default)]
pub(crate) struct Targets(Option<Oid>, Vec<Oid>);

impl Targets {
    pub(crate) fn add(&mut self, table: Oid) {
        if *self.0.get_or_insert(table) != table && !self.1.contains(&table) {
            self.1.push(table);
        }
    }
}

impl ExecutionContext {
    /// For the body of a routine that this statement calls. It keeps the view of this statement.
    pub fn for_routine(&self) -> SqlResult<Self> {
        let mut inner = self.for_body(None)?;
        self.freeze()?;
        inner.frozen = self.frozen.clone();
        // Only a trigger's own function sees its transition tables.
        inner.trigger.transition = None;
        Ok(inner)
    }

    /// For a body, without a view. `fired_by`: the table, if it is the function of a trigger.
    pub(crate) fn for_body(&self, fired_by: Option<Oid>) -> SqlResult<Self> {
        if self.nesting.depth >= MAX_DEPTH {
            return Err(
                SqlError::new(state::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded").hint(format!(
                    "At most {MAX_DEPTH} calls of functions and triggers may enclose each other."
                )),
            );
        }
        self.expect_later_locks();
        let mut inner = self.nested();
        inner.nesting.depth += 1;
        let Targets(first, others) = &*self.targets.lock();
        for table in first.iter().chain(others).chain(&fired_by) {
            if !inner.nesting.busy_tables.contains(table) {
                inner.nesting.busy_tables.push(*table);
            }
        }
        Ok(inner)
    }

    /// For a procedure that had the `earlier` run, and goes on in the transaction of this one.
    #[must_use]
    pub fn continuing(&self, earlier: &Self) -> Self {
        self.expect_later_locks();
        let mut inner = self.nested();
        inner.nesting.depth = earlier.nesting.depth;
        inner
    }

    /// For a statement in the body of a routine, whose run this is.
    #[must_use]
    pub fn for_statement(&self, is_volatile: bool) -> Self {
        let mut inner = self.nested();
        if !is_volatile {
            inner.frozen = self.frozen.clone();
        }
        inner
    }

    /// The tables that the statements around the present routine are writing.
    pub fn busy_tables(&self) -> &[Oid] {
        &self.nesting.busy_tables
    }

    /// The result of a routine that does not return a set.
    pub(crate) async fn call_routine(
        &self,
        callee: &Arc<Callee>,
        args: Vec<Datum>,
        env: &Arc<Env>,
    ) -> SqlResult<Datum> {
        if let Some(fold) = &callee.fold {
            self.transaction.locks.note_read(callee.routine.oid.0);
            return Box::pin(self.fold(fold, args.first(), env)).await;
        }
        if callee.is_skipped(&args) {
            return Ok(Datum::Null);
        }
        if let Some(result) = self.session.routines.direct_result(env, callee, &args) {
            return result;
        }
        self.session
            .routines
            .clone()
            .call_scalar(self, env, callee, args)
            .await
    }

    /// The result of an aggregate for a group.
    async fn fold(&self, fold: &Fold, group: Option<&Datum>, env: &Arc<Env>) -> SqlResult<Datum> {
        let all = match group {
            Some(Datum::Array(all)) => all.values.as_slice(),
            _ => &[],
        };
        let mut state = fold.initial.clone();
        let mut takes_first = fold.is_strict && state.is_null();
        for element in all {
            pace(1).await;
            let args = match element {
                Datum::Record(args) if fold.has_records => &**args,
                only => std::slice::from_ref(only),
            };
            if fold.is_strict && args.iter().any(Datum::is_null) {
                continue;
            }
            state = if std::mem::take(&mut takes_first) {
                args.first().cloned().unwrap_or_default()
            } else {
                let row: Vec<Datum> = [state].into_iter().chain(args.iter().cloned()).collect();
                self.eval(&fold.transition, &row, env).await?
            };
        }
        self.eval(&fold.finish, &[state], env).await
    }

    /// The results of a set-returning function. It runs to its end, however many are read.
    pub(crate) async fn routine_results(
        &self,
        callee: &Arc<Callee>,
        args: Vec<Datum>,
        env: &Env,
    ) -> SqlResult<Spool> {
        if callee.is_skipped(&args) {
            return Ok(Spool::new(self));
        }
        let rows = self.session.routines.clone().call(self, env, callee, args)?;
        self.spooled(rows, env).await
    }
}

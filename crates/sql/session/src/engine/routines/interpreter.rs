//! What the body of a routine may ask of its call.

use std::any::Any;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use futures::TryFutureExt;
use futures::future::BoxFuture;
use meridian_sql_binder::{Binder, Shape, Variables};
use meridian_sql_executor::{ExecutionContext, Rows};
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::expr::{Env, Fields, Row};
use meridian_sql_ir::store::{STATEMENT_ROWS, pace};
use meridian_sql_parser::ast::Direction;
use meridian_sql_parser::plpgsql::Handlers;
use meridian_sql_plpgsql::{
    self as plpgsql, CachedBody, CallStack, Collected, Expression, Fetched, LoopSource, Reader, Simple,
    Statement as _,
};
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::at_once::HandledWaits;
use super::embedded::require_same_fields;
use super::spi::Present;
use super::statements::Reading;
use super::{Embedded, Spi, Subtransaction};
use crate::engine::cursor::{Caller, LoopRows};
use crate::engine::frame::Frame;
use crate::engine::plans::may_read_catalog;
use crate::syntax;

impl plpgsql::Spi for Spi {
    type Statement = Embedded;
    type Frame = Frame;
    type Subtransaction = Subtransaction;

    fn env(&self) -> SqlResult<Arc<Env>> {
        self.with_state(|state| state.env.clone())
    }

    fn generation(&self) -> SqlResult<(u64, Arc<Env>)> {
        self.with_state(|state| (state.generation.number, state.env.clone()))
    }

    fn expression(&self, statement: &Embedded, variables: &dyn Variables) -> SqlResult<Expression> {
        Ok(self.expression_in(&self.present()?, statement, variables))
    }

    fn conversion(&self, from: Type, to: Type) -> SqlResult<Option<Arc<Simple>>> {
        if fits(from, to) {
            return Ok(None);
        }
        match self.present_cast(from, to)? {
            (cast, _, false) => Ok(Some(cast)),
            (_, _, true) => Err(SqlError::internal("a cast needs the exact catalog")),
        }
    }

    fn lags(&self) -> bool {
        self.has_lagged()
    }

    fn catch_up(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async { self.level().host.catch_up().await })
    }

    fn frame(&self) -> SqlResult<Frame> {
        static NONE: LazyLock<Embedded> =
            LazyLock::new(|| Embedded::new("".into(), meridian_sql_parser::ast::Statement::Checkpoint));
        Ok(self.frame_for(&NONE.prepared, self.present()?))
    }

    fn parse_dynamic(&self, text: &str) -> SqlResult<Vec<Embedded>> {
        let statements = syntax::parse_within(text, &self.base)?;
        Ok(statements.into_iter().map(Embedded::of).collect())
    }

    fn hold(&self) -> Held {
        self.level().run.memory.hold()
    }

    fn call_stack(&self) -> &CallStack<Self> {
        &self.calls
    }

    fn notice(&self, notice: Notice) {
        let level = |name: &str| {
            let levels = ["debug", "log", "notice", "warning", "error", "info"];
            levels
                .iter()
                .position(|level| name.to_ascii_lowercase().starts_with(level))
        };
        let least = self
            .base
            .current_setting("client_min_messages")
            .unwrap_or_default();
        if !self.level().run.is_repeated && level(notice.severity) >= level(&least) {
            self.base.objects.notify(notice);
        }
    }

    fn check_result(&self, shape: &Shape) -> SqlResult<()> {
        if shape.fields.is_none() && shape.ty.oid.built_in().is_some() {
            return Ok(());
        }
        let now = self.level().host.pending.lock().catalog.clone();
        match Arc::ptr_eq(&now, &self.first_catalog) || self.level().host.is_changing() {
            true => Ok(()),
            false => require_same_fields(&self.first_catalog, &now, [shape], "returning a value"),
        }
    }

    fn cached_body(&self, routine: &Arc<Routine>, key: &[Oid]) -> SqlResult<Arc<CachedBody<Self>>> {
        Ok(self.compiled(routine, key)?.plpgsql.clone())
    }

    async fn cast(&self, value: Datum, from: Type, to: Type) -> SqlResult<Datum> {
        if fits(from, to) || value.is_null() && to.oid.built_in().is_some() {
            return Ok(value);
        }
        let (mut cast, mut env, needs_exact_catalog) = self.present_cast(from, to)?;
        if needs_exact_catalog {
            self.catch_up().await?;
            (cast, env, _) = self.present_cast(from, to)?;
        }
        let row = [value];
        match cast.can_wait {
            true => self.waiting(&cast, &row, &env).await,
            false => cast.expr.eval(&row, &env),
        }
    }

    async fn value(
        &self,
        query: &Embedded,
        variables: &dyn Variables,
        values: &[Datum],
    ) -> SqlResult<(Datum, Shape)> {
        let present = self.present()?;
        let locks_alone = || self.locks_by_statement() || self.has_own_waits(&present.env.context);
        let simple = match self.expression_in(&present, query, variables) {
            Expression::Simple(simple) if !(simple.can_wait && locks_alone()) => simple,
            _ => return Box::pin(self.computed_value(query, variables)).await,
        };
        pace(STATEMENT_ROWS).await;
        let value = match simple.can_wait {
            true => self.waiting(&simple, values, &present.env).await?,
            false => simple.expr.eval(values, &present.env)?,
        };
        Ok((value, simple.shape.clone()))
    }

    async fn run(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
        limit: Option<usize>,
    ) -> SqlResult<Collected> {
        let reading = limit.map_or(Reading::Eagerly, Reading::First);
        let (opened, _) = self.begin(statement, variables, reading).await?;
        opened.collect(self.hold(), limit.unwrap_or(usize::MAX)).await
    }

    async fn drain(&self, statement: &Embedded, variables: &dyn Variables) -> SqlResult<u64> {
        let (opened, _) = self.begin(statement, variables, Reading::Eagerly).await?;
        let returned = ExecutionContext::drain(opened.rows).await?;
        Ok(opened.changed.unwrap_or(returned))
    }

    async fn open(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
    ) -> SqlResult<(Fields, Rows<'static>)> {
        let (opened, _) = self.begin(statement, variables, Reading::Streaming).await?;
        Ok((opened.columns.unwrap_or_default(), opened.rows))
    }

    fn open_loop(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
        reader: Reader,
    ) -> impl Future<Output = SqlResult<(Fields, LoopSource)>> {
        self.begin_loop(statement, variables, reader)
    }

    async fn fetch_locked(&self, rows: &(dyn Any + Send + Sync)) -> SqlResult<Vec<Row>> {
        match rows.downcast_ref::<LoopRows>() {
            Some(rows) => Box::pin(rows.fetch(self)).await,
            None => Err(SqlError::internal("a loop has the rows of another engine")),
        }
    }

    async fn open_cursor(
        &self,
        name: Option<String>,
        query: &Embedded,
        variables: &dyn Variables,
        is_scrollable: bool,
        reader: Reader,
        place: fn(SqlError, &str) -> SqlError,
    ) -> SqlResult<String> {
        let result = self.cursor_rows(query, variables, reader).await;
        let result = result.map_err(|error| place(error, query.text()))?;
        self.add_cursor(name, &query.prepared, result, is_scrollable, None)
    }

    fn fetch(&self, name: &str, direction: Direction) -> impl Future<Output = SqlResult<Fetched>> {
        // In PL/pgSQL only MOVE passes several rows.
        let is_move = !matches!(
            direction,
            Direction::By(-1..=1) | Direction::Absolute(_) | Direction::Relative(_)
        );
        self.fetch_rows(name, direction, is_move)
            .map_ok(|(columns, mut rows, count)| Fetched {
                count,
                last: rows.pop(),
                columns,
            })
    }

    fn close_cursor(&self, name: &str) -> SqlResult<()> {
        self.level()
            .host
            .cursors
            .close(Some(name), Caller::Routine)
            .map(drop)
    }

    fn begin_subtransaction(
        &self,
        handlers: &Handlers,
    ) -> impl Future<Output = SqlResult<Self::Subtransaction>> {
        self.begin_subtransaction(HandledWaits::by(handlers))
    }

    fn release(&self, subtransaction: &Self::Subtransaction) -> SqlResult<()> {
        self.release(subtransaction)
    }

    fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    fn roll_back(
        &self,
        subtransaction: Self::Subtransaction,
        error: &SqlError,
    ) -> impl Future<Output = SqlResult<()>> {
        self.roll_back(subtransaction, error)
    }

    fn end_transaction(&self, is_commit: bool, is_chained: bool) -> impl Future<Output = SqlResult<()>> {
        self.end_transaction(is_commit, is_chained)
    }
}

impl plpgsql::Frame for Frame {
    fn binder<'a>(&'a self, text: &'a str) -> Binder<'a> {
        self.binder(text)
    }
}

impl Spi {
    /// An assignment cast, what it runs with, and whether it would look at a catalog that lags.
    fn present_cast(&self, from: Type, to: Type) -> SqlResult<(Arc<Simple>, Arc<Env>, bool)> {
        let (generation, env, lags) =
            self.with_state(|state| (state.generation.clone(), state.env.clone(), state.lags()))?;
        let cast = generation.cast(from, to, &env)?;
        let needs_exact_catalog = lags && may_read_catalog(&cast.expr, &env.catalog);
        Ok((cast, env, needs_exact_catalog))
    }

    /// What the plan of a query is. The implied reads of a simple one count from here on.
    fn expression_in(&self, present: &Present, query: &Embedded, variables: &dyn Variables) -> Expression {
        let planned = query.planned(present, variables);
        let Some(planned) = planned.filter(|it| !present.lags || it.ignores_temporary_objects(&present.env))
        else {
            return Expression::Unplanned;
        };
        let Some(simple) = planned.expression() else {
            return Expression::Query;
        };
        for number in &planned.statement.properties.implied_reads {
            self.level().run.transaction.locks.note_read(*number);
        }
        Expression::Simple(simple.clone())
    }

    /// An expression that calls routines sees the tables as a statement of the body would.
    fn waiting<'a>(
        &'a self,
        simple: &'a Simple,
        row: &'a [Datum],
        env: &'a Arc<Env>,
    ) -> BoxFuture<'a, SqlResult<Datum>> {
        Box::pin(async move {
            let run = self.level().statement_run(self.is_volatile);
            run.eval(&simple.expr, row, env).await
        })
    }
}

/// Whether every value of one type is one of the other.
fn fits(from: Type, to: Type) -> bool {
    from == to || from.oid == to.oid && to.modifier < 0
}

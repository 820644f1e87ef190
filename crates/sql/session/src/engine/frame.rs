//! The frame of a statement: all that it needs to run, and to run other statements inside itself.
//!
//! A frame does not borrow its session. The user and the settings are those of its context, and the
//! transaction is that of its run. A nested frame shares the transaction, the memory and the
//! log of sequence calls, so a replay of the outermost statement repeats the nested ones too.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_binder::{Binder, Clause, Variables};
use meridian_sql_ddl::{self as ddl, NestedQuery};
use meridian_sql_executor::{ExecutionContext, Measures, Rows, produce};
use meridian_sql_ir::catalog::{Catalog, FIRST_OID, Routine, Survey, View};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::plan::Plan;
use meridian_sql_ir::system::Lookup;
use meridian_sql_optimizer::optimize_expr;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

use super::Monitor;
use super::client::search_path_of;
use super::plans::{Destination, Plannable, Properties, StatementPlan};
use super::routines::{Captured, sql};
use super::statement::{Command, Outcome};
use super::statistics::{Shown, TransactionStatistics};

/// How deep statements may be nested.
const MAX_DEPTH: usize = 64;

/// The environment of one running statement.
#[derive(Clone)]
pub(crate) struct Frame {
    pub(crate) run: Arc<ExecutionContext>,
    /// The user, the settings, the catalog and the values of the parameters.
    pub(crate) env: Arc<Env>,
    pub(crate) search_path: Arc<[Oid]>,
    pub(super) statistics: Arc<TransactionStatistics>,
    /// The statement to which the parameters belong.
    pub(super) prepared: Arc<Prepared>,
    /// In the body of a routine, the variables that the parameters stand for.
    pub(super) variables: Option<Arc<Captured>>,
    /// How many statements enclose this one.
    pub(super) depth: usize,
}

/// A statement inside another one, ready to run.
pub(crate) struct Nested {
    pub(crate) frame: Frame,
    pub(super) planned: StatementPlan,
}

impl Frame {
    pub(crate) fn binder<'a>(&'a self, text: &'a str) -> Binder<'a> {
        let types = self.prepared.parameters.clone();
        let mut binder = meridian_sql_pg_catalog::binder(
            &self.env.catalog,
            &self.env.context,
            &self.search_path,
            text,
            types,
        );
        binder.transition_tables = self.run.transition_tables();
        binder.variables = self
            .variables
            .as_deref()
            .map(|captured| captured as &dyn Variables);
        binder
    }

    /// Reads the text form of a value, which may name an object.
    pub(super) fn read_text(&self, text: &str, ty: Type) -> SqlResult<Datum> {
        let env = &self.env;
        read_text(text, ty, &env.catalog, &env.context, &self.search_path)
    }

    /// The frame of a statement inside this one, which inherits everything.
    fn child(&self) -> SqlResult<Self> {
        if self.depth >= MAX_DEPTH {
            return Err(
                SqlError::new(state::STATEMENT_TOO_COMPLEX, "statements are nested too deeply")
                    .hint(format!("At most {MAX_DEPTH} levels are possible.")),
            );
        }
        Ok(Self {
            run: Arc::new(self.run.nested()),
            depth: self.depth + 1,
            ..self.clone()
        })
    }

    /// Plans DML, DECLARE or EXECUTE as a part of this statement.
    pub(crate) async fn nest(&self, text: &str, statement: &ast::Statement) -> SqlResult<Nested> {
        if let ast::Statement::Execute(execute) = statement {
            return self.nest_prepared(text, execute).await;
        }
        let body = plannable(Some(statement))?;
        self.nest_for(text, body, Destination::Engine).await
    }

    async fn nest_prepared(&self, text: &str, execute: &ast::Execute) -> SqlResult<Nested> {
        let frame = self.enter_prepared(text, execute).await?;
        let statement = frame.prepared.statement.clone();
        let body = plannable(crate::syntax::tree(&statement))?;
        let nested = frame
            .into_nested(&statement.text, body, Destination::Engine)
            .await?;
        if nested.planned.parameters.is_custom() {
            statement.count_custom_plan();
        }
        Ok(nested)
    }

    /// Plans the query of CREATE TABLE AS as a part of this statement.
    pub(super) async fn nest_source(&self, text: &str, source: &ast::TableSource) -> SqlResult<Nested> {
        match source {
            ast::TableSource::Query(query) => {
                self.nest_for(text, Plannable::Query(query), Destination::Engine)
                    .await
            }
            ast::TableSource::Execute(execute) => self.nest_prepared(text, execute).await,
        }
    }

    pub(super) async fn nest_for(
        &self,
        text: &str,
        body: Plannable<'_>,
        to: Destination,
    ) -> SqlResult<Nested> {
        self.child()?.into_nested(text, body, to).await
    }

    async fn into_nested(mut self, text: &str, body: Plannable<'_>, to: Destination) -> SqlResult<Nested> {
        let planned = Box::pin(self.plan(text, body, to)).await?;
        self.env = self.env_for(&planned.plan, &planned.properties).await?;
        Ok(Nested { frame: self, planned })
    }

    /// The frame of the statement that EXECUTE names, with the arguments as its parameters.
    pub(super) async fn enter_prepared(&self, text: &str, execute: &ast::Execute) -> SqlResult<Self> {
        let ast::Execute { name, arguments } = execute;
        let prepared = self.env.context.objects.statement_to_execute(&name.value)?;
        let (expected, given) = (prepared.parameters.len(), arguments.len());
        // PostgreSQL does not look at the arguments of a statement without parameters.
        if expected != given && expected > 0 {
            let what = format!(
                "wrong number of parameters for prepared statement \"{}\"",
                name.value
            );
            return Err(
                SqlError::syntax(what).detail(format!("Expected {expected} parameters but got {given}."))
            );
        }
        let bound: Vec<Expr> = arguments
            .iter()
            .zip(&prepared.parameters)
            .map(|(argument, ty)| {
                self.argument(text, argument, *ty, Clause::Standalone("EXECUTE parameters"))
            })
            .collect::<SqlResult<_>>()?;
        let mut params = Vec::new();
        for argument in bound {
            params.push(self.evaluate(argument).await?);
        }
        let env = Arc::new(Env {
            params: params.into(),
            ..(*self.env).clone()
        });
        Ok(Self {
            env,
            prepared,
            ..self.child()?
        })
    }

    /// Binds an argument of EXECUTE or CALL.
    pub(super) fn argument(
        &self,
        text: &str,
        argument: &ast::Expr,
        ty: Oid,
        clause: Clause,
    ) -> SqlResult<Expr> {
        let mut binder = self.binder(text);
        let bound = bind_argument(&mut binder, argument, ty, clause)?;
        self.check_parameters(&binder).map(|()| bound)
    }

    pub(super) async fn evaluate(&self, expr: Expr) -> SqlResult<Datum> {
        let expr = optimize_expr(expr, &self.env.context, &self.env.catalog)?;
        self.run.eval(&expr, &[], &self.env).await
    }

    /// Refuses parameters for which this frame has no value.
    pub(super) fn check_parameters(&self, binder: &Binder<'_>) -> SqlResult<()> {
        let last = binder.params.len();
        if last > self.prepared.parameters.len() {
            return Err(SqlError::undefined_parameter(last));
        }
        Ok(())
    }

    fn check_access_mode(&self, properties: &Properties) -> SqlResult<()> {
        match properties.permanent_write {
            Some(command) if self.run.is_read_only => Err(SqlError::read_only(command)),
            _ => Ok(()),
        }
    }

    /// The environment in which a plan runs. Its implied reads count from here on.
    pub(super) async fn env_for(&self, plan: &Plan, properties: &Properties) -> SqlResult<Arc<Env>> {
        for number in &properties.implied_reads {
            self.run.transaction.locks.note_read(*number);
        }
        if properties.may_lock_later {
            self.run.expect_later_locks();
        }
        match properties.shown {
            Shown::Nothing => Ok(self.env.clone()),
            shown => Box::pin(shown.load(plan, self)).await,
        }
    }

    /// The same for a statement that may run.
    pub(super) async fn enter(&self, planned: &StatementPlan) -> SqlResult<Arc<Env>> {
        self.check_access_mode(&planned.properties)?;
        self.env_for(&planned.plan, &planned.properties).await
    }

    fn stream(&self, plan: Arc<Plan>, env: Arc<Env>, to: Destination) -> Rows<'static> {
        let run = self.run.clone();
        produce(move |mut out| async move {
            let rows = match to {
                Destination::Copy { .. } => run.rows_to_write(&plan, env),
                Destination::Client
                | Destination::Engine
                | Destination::Routine
                | Destination::RoutineCursor => run.rows(&plan, env),
            };
            out.forward(rows).await
        })
    }

    /// Runs a plan that returns no rows.
    pub(super) async fn execute(&self, planned: &StatementPlan) -> SqlResult<()> {
        let env = self.enter(planned).await?;
        self.run.execute(&planned.plan, env).await
    }

    /// Starts a plan whose result goes to a routine.
    pub(super) async fn open(&self, planned: &StatementPlan) -> SqlResult<Rows<'static>> {
        let env = self.enter(planned).await?;
        Ok(self.stream(planned.plan.clone(), env, Destination::Routine))
    }

    /// Starts a plan whose result goes to the client.
    pub(super) async fn start(&self, planned: &StatementPlan) -> SqlResult<Outcome> {
        let StatementPlan {
            plan,
            columns,
            properties,
            ..
        } = planned;
        self.check_access_mode(properties)?;
        let env = self.env_for(plan, properties).await?;
        let command = properties.command;
        if command != Command::Select && columns.is_empty() {
            self.run.execute(plan, env).await?;
            return Ok(Outcome::Done(command.tag(0, Some(&self.run))));
        }
        // All rows are written and locked before the first one is returned. The statement can run
        // again until then.
        let rows = if properties.writes || properties.locks && self.run.locking.snapshot.is_some() {
            self.run.buffered(self.run.rows(plan, env), &self.env).await?
        } else {
            self.stream(plan.clone(), env, Destination::Client)
        };
        Ok(Outcome::Rows(rows, command))
    }
}

impl ddl::Frame for Frame {
    fn run(&self) -> &ExecutionContext {
        &self.run
    }

    fn env(&self) -> &Arc<Env> {
        &self.env
    }

    fn search_path(&self) -> &[Oid] {
        &self.search_path
    }

    fn known_catalog(&self, database: u32) -> Option<Arc<Catalog>> {
        let known = Monitor::of(&self.run).ok()?.databases.known_catalog(database)?;
        // A change of the database's record and the rename of a role raise its version. Another
        // commit may take the same number, so that neither `known` nor the change log fits it.
        let is_rename = |survey: &Survey| matches!(survey, Survey::RenamedRole(_));
        let consulted = self.run.transaction.consulted.lock();
        let may_have_own_version =
            consulted.contains_key(&known.database.key()) || self.env.catalog.surveys.iter().any(is_rename);
        (!may_have_own_version).then_some(known)
    }

    fn binder<'a>(&'a self, text: &'a str) -> Binder<'a> {
        self.binder(text)
    }

    fn plan_source<'a>(
        &'a self,
        text: &'a str,
        source: &'a ast::TableSource,
    ) -> BoxFuture<'a, SqlResult<NestedQuery>> {
        Box::pin(async move { Ok(self.nest_source(text, source).await?.into_query()) })
    }

    fn plan_view<'a>(&'a self, view: &'a View, env: Arc<Env>) -> BoxFuture<'a, SqlResult<NestedQuery>> {
        Box::pin(async move {
            let frame = Self { env, ..self.clone() };
            let nested = frame.nest_for("", Plannable::View(view), Destination::Engine);
            Ok(nested.await?.into_query())
        })
    }

    fn check_sql_body(&self, routine: &Arc<Routine>, catalog: &Catalog) -> SqlResult<()> {
        sql::check(routine, catalog, &self.env.context)
    }
}

impl Nested {
    fn into_query(self) -> NestedQuery {
        NestedQuery {
            run: self.frame.run,
            env: self.frame.env,
            plan: self.planned.plan,
            columns: self.planned.columns,
        }
    }

    /// Runs the statement while its rows are read.
    pub(crate) fn rows(&self) -> SqlResult<Rows<'static>> {
        self.rows_for(Destination::Engine)
    }

    pub(super) fn rows_for(&self, to: Destination) -> SqlResult<Rows<'static>> {
        self.frame.check_access_mode(&self.planned.properties)?;
        Ok(self
            .frame
            .stream(self.planned.plan.clone(), self.frame.env.clone(), to))
    }

    /// Lets its run count what the operators do.
    pub(crate) fn measure(&mut self) {
        let mut run = self.frame.run.nested();
        run.measures = Some(Measures::default());
        self.frame.run = Arc::new(run);
    }
}

/// The parameters of an execution. Those that stand for literals are read already.
pub(super) fn parameter_values(
    values: impl IntoIterator<Item = Datum>,
    prepared: &Prepared,
    catalog: &Catalog,
    context: &Arc<Context>,
) -> SqlResult<Arc<[Datum]>> {
    // Collecting results would hide the length, and cost a second allocation.
    let mut all: Arc<[Datum]> = values.into_iter().collect();
    for (value, ty) in Arc::make_mut(&mut all).iter_mut().zip(prepared.parameters.iter()) {
        *value = match std::mem::take(value) {
            Datum::Text(text) if ty.0 >= FIRST_OID && catalog.holds_names(*ty) => read_text(
                &text,
                (*ty).into(),
                catalog,
                context,
                &search_path_of(context, catalog),
            )?,
            value => catalog.parameter(value, *ty, context)?,
        };
    }
    Ok(all)
}

/// Reads the text form of a value, in which the user may name objects.
fn read_text(
    text: &str,
    ty: Type,
    catalog: &Catalog,
    context: &Arc<Context>,
    search_path: &[Oid],
) -> SqlResult<Datum> {
    let lookup = Lookup {
        catalog,
        context,
        search_path,
        checks_usage: true,
    };
    let read_name = |text: &str, ty: Oid| (crate::builtins().read_identifier)(&lookup, text, ty);
    catalog.read_text_with(text, ty, context, &read_name)
}

fn plannable(statement: Option<&ast::Statement>) -> SqlResult<Plannable<'_>> {
    statement
        .and_then(Plannable::of)
        .ok_or_else(|| SqlError::unsupported("a utility statement inside another statement"))
}

pub(super) fn bind_argument(
    binder: &mut Binder<'_>,
    argument: &ast::Expr,
    ty: Oid,
    clause: Clause,
) -> SqlResult<Expr> {
    let bound = binder.with_table_row(None, clause, |binder| binder.expr(argument))?;
    binder
        .coerce(bound, ty.into(), CastContext::Assignment)
        .map_err(|error| match error.code {
            state::CANNOT_COERCE => SqlError::type_mismatch(error.into_fields().message)
                .hint("Cast the argument to the type of its parameter."),
            _ => error,
        })
}

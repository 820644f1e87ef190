//! Plans statements, through the binder and the optimizer, and caches their plans.

use std::sync::{Arc, Weak};

use meridian_sql_binder::Binder;
use meridian_sql_executor::{Definitions, is_lock_function};
use meridian_sql_ir::catalog::{Basis, Catalog, Column, PUBLIC, Table, View};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical;
use meridian_sql_ir::plan::{Plan, QueryColumn, TableRules};
use meridian_sql_optimizer::{self as optimizer, optimize, optimize_expr};
use meridian_sql_parser::ast;
use meridian_sql_types::error::{ErrorNames, Refusal, state};
use meridian_sql_types::roles::Roles;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::settings::Settings;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

use super::client::EngineSession;
use super::cursor::CursorPlan;
use super::frame::Frame;
use super::statement::Command;
use super::statistics::{Assumptions, Shown, StatementMetadata, has_choice, scanned_tables};
use crate::syntax;

/// The capacity of a session's plan cache.
const MAX_PLANS: usize = 500;

/// A statement that runs as a plan.
#[derive(Clone, Copy)]
pub(super) enum Plannable<'a> {
    Dml(&'a ast::Dml),
    Query(&'a ast::Query),
    Cursor(&'a ast::Declare),
    Call(&'a ast::Call),
    Do(&'a ast::Do),
    /// The query of a materialized view.
    View(&'a View),
}

/// Where the rows of a plan go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    Client,
    Copy {
        is_binary: bool,
    },
    /// Into the enclosing statement.
    Engine,
    /// Into the body of a routine.
    Routine,
    /// Into a cursor that it opens.
    RoutineCursor,
}

/// A physical plan with what the session must know about it.
pub(super) struct StatementPlan {
    pub(super) plan: Arc<Plan>,
    pub(super) columns: Vec<QueryColumn>,
    pub(super) properties: Properties,
    pub(super) assumptions: Assumptions,
    pub(super) parameters: optimizer::Assumptions,
}

/// What a statement does, found before the optimizer may remove parts of it.
pub(super) struct Properties {
    pub(super) command: Command,
    /// Whether it changes rows, or calls a routine that may.
    pub(super) writes: bool,
    /// Whether it may wait for locks before it returns its first row.
    pub(super) locks: bool,
    /// Its name if it changes or locks rows of a table that is not temporary.
    pub(super) permanent_write: Option<&'static str>,
    pub(super) cursor: Option<CursorPlan>,
    pub(super) shown: Shown,
    /// Whether it reads or writes a table, or calls a routine of a user.
    pub(super) uses_user_objects: bool,
    /// What it reads even if no scan runs: views and inlined functions by OID, and tables with
    /// policies by storage id.
    pub(super) implied_reads: Vec<u32>,
}

/// A plan with all that its binding has read.
pub(crate) struct CachedPlan {
    prepared: Weak<Prepared>,
    basis: Basis,
    search_path: Arc<[Oid]>,
    /// Privileges were checked for these.
    roles: Arc<Roles>,
    settings: Settings,
    plan: Arc<StatementPlan>,
}

impl<'a> Plannable<'a> {
    pub(super) fn of(statement: &'a ast::Statement) -> Option<Self> {
        match statement {
            ast::Statement::Dml(dml) => Some(Self::Dml(dml)),
            ast::Statement::Declare(declare) => Some(Self::Cursor(declare)),
            ast::Statement::Do(block) => Some(Self::Do(block)),
            ast::Statement::Call(call) if call.name.dotted() != super::utility::WAIT_FOR_JOB => {
                Some(Self::Call(call))
            }
            _ => None,
        }
    }

    pub(super) fn bind(self, binder: &mut Binder<'_>) -> SqlResult<logical::Query> {
        match self {
            Self::Dml(dml) => binder.statement(dml),
            Self::Query(query) => binder.query(query),
            Self::Cursor(declare) => binder.query(&declare.query),
            Self::Call(call) => binder.procedure_call(call),
            Self::Do(block) => {
                let routine = meridian_sql_plpgsql::anonymous(block, binder)?;
                Ok(binder.anonymous_call(routine))
            }
            Self::View(view) => binder.view_query(view),
        }
    }

    pub(super) fn command(self) -> Command {
        match self {
            Self::Dml(ast::Dml::Insert(_)) => Command::Insert,
            Self::Dml(ast::Dml::Update(_)) => Command::Update,
            Self::Dml(ast::Dml::Delete(_)) => Command::Delete,
            Self::Dml(ast::Dml::Merge(_)) => Command::Merge,
            Self::Dml(ast::Dml::Query(_)) | Self::Query(_) | Self::Cursor(_) | Self::View(_) => {
                Command::Select
            }
            Self::Call(_) => Command::Utility("CALL"),
            Self::Do(_) => Command::Utility("DO"),
        }
    }

    /// The table of an INSERT, which may turn out to be a bulk load.
    pub(super) fn inserted_table(self) -> Option<&'a ast::QualifiedName> {
        match self {
            Self::Dml(ast::Dml::Insert(insert)) => Some(&insert.table),
            _ => None,
        }
    }
}

impl Properties {
    fn of(plan: &logical::Plan, command: Command, context: &Context) -> Self {
        let is_permanent = |table: &Table| Some(table.schema) != context.temporary_schema;
        let (mut writes, mut permanent_write) = (false, None);
        plan.visit(&mut |operator| match operator {
            logical::Plan::Modify(modify) => {
                writes = true;
                if is_permanent(&modify.table) {
                    permanent_write = Some(command.name());
                }
            }
            logical::Plan::Lock(_, locks) if locks.iter().any(|lock| is_permanent(&lock.table)) => {
                permanent_write.get_or_insert("SELECT FOR UPDATE");
            }
            _ => {}
        });
        let (mut locks, mut uses_user_objects) = (false, writes);
        let mut implied_reads = Vec::new();
        plan.visit(&mut |operator| {
            locks |= matches!(operator, logical::Plan::Lock(..));
            uses_user_objects |= matches!(operator, logical::Plan::Scan(..));
            if let logical::Plan::Scan(table, _) = operator
                && table.row_security.is_enabled
            {
                implied_reads.push(table.storage);
            }
        });
        plan.visit_exprs(&mut |node| {
            uses_user_objects |= matches!(node.kind, Kind::Routine { .. });
            locks |= matches!(node.kind, Kind::Call { function, .. } if is_lock_function(function));
        });
        Self {
            command,
            writes,
            locks,
            permanent_write,
            cursor: None,
            shown: Shown::Nothing,
            uses_user_objects,
            implied_reads,
        }
    }
}

impl Frame {
    pub(super) async fn plan(
        &self,
        text: &str,
        body: Plannable<'_>,
        to: Destination,
    ) -> SqlResult<StatementPlan> {
        let (query, columns, properties) = self.bind(text, body, to)?;
        // EXPLAIN shows estimates also where they decide nothing.
        let tables = match to == Destination::Engine || has_choice(&query.plan) {
            true => scanned_tables(&query.plan),
            false => Vec::new(),
        };
        for table in &tables {
            if !self.statistics.suffice(table, self) {
                Box::pin(self.statistics.provide(table, self)).await?;
            }
        }
        let assumptions = Assumptions::new(tables, self);
        let (plan, parameters) = self.optimize(query)?;
        Ok(StatementPlan {
            plan,
            parameters,
            columns,
            properties,
            assumptions,
        })
    }

    /// The logical plan of a statement, with the columns that the client is told.
    fn bind(
        &self,
        text: &str,
        body: Plannable<'_>,
        to: Destination,
    ) -> SqlResult<(logical::Query, Vec<QueryColumn>, Properties)> {
        let mut binder = self.binder(text);
        let mut query = body.bind(&mut binder)?;
        self.check_parameters(&binder)?;
        super::inlining::inline_functions(&mut query, &mut binder, &self.env.catalog)?;
        let mut columns = query.columns.clone();
        let mut properties = Properties::of(&query.plan, body.command(), &self.env.context);
        for object in binder.uses.iter().filter_map(|oid| self.env.catalog.object(*oid)) {
            let is_inlined = object.as_routine().is_some();
            properties.uses_user_objects |= is_inlined;
            if is_inlined || object.as_view().is_some() {
                properties.implied_reads.push(object.oid().0);
            }
        }
        properties.shown = Shown::by(&mut query);
        let values = matches!(body, Plannable::Cursor(_)).then(|| columns.clone());
        if matches!(to, Destination::Client | Destination::Copy { is_binary: false }) {
            query = binder.shown_query(query)?;
            binder.show_columns(&mut columns);
        }
        if to == Destination::RoutineCursor && properties.command == Command::Select {
            properties.cursor = Some(CursorPlan::of_query(&mut query, &mut binder));
        }
        if let Plannable::Cursor(declare) = body {
            // Such a cursor takes rows from a queue one by one.
            let skips = |clause: &ast::Locking| clause.wait == ast::LockWait::Skip;
            properties.locks &= !declare.query.locking.iter().any(skips);
            properties.cursor = Some(CursorPlan::new(
                declare,
                &mut query,
                values.unwrap_or_default(),
                properties.writes,
                &mut binder,
            )?);
        } else {
            query.plan.visit_exprs(&mut |node| {
                properties.writes |= matches!(&node.kind, Kind::Routine { callee, .. }
                    if callee.routine.volatility == Volatility::Volatile);
            });
        }
        Ok((query, columns, properties))
    }

    /// The physical plan, by the statistics that are known now.
    pub(super) fn optimize(&self, query: logical::Query) -> SqlResult<(Arc<Plan>, optimizer::Assumptions)> {
        let metadata = StatementMetadata::new(self);
        let (plan, assumptions) = optimize(query, &self.env, &metadata)?;
        Ok((Arc::new(plan), assumptions))
    }

    /// Plans the frame's own statement, whose columns the client knows already.
    pub(super) async fn plan_prepared(&self, body: Plannable<'_>) -> SqlResult<Arc<StatementPlan>> {
        let planned = self
            .plan(&self.prepared.statement.text, body, Destination::Client)
            .await?;
        let now = planned.columns.iter().map(|column| (&column.name, column.ty));
        check_result_type(&self.prepared, now)?;
        Ok(Arc::new(planned))
    }
}

/// Drivers prepare a statement again if the error names this routine.
const REVALIDATION: &str = "RevalidateCachedQuery";

/// For a statement that was described just before it runs: other columns are a conflict with a
/// change of the schema, which a lock on the table prevents in PostgreSQL. Its client has kept no
/// plan, and expects no error about one.
pub(super) fn changed_meanwhile(error: SqlError) -> SqlError {
    if error.names.as_ref().and_then(|names| names.routine) != Some(REVALIDATION) {
        return error;
    }
    let what = "could not serialize access due to concurrent update (OC001)";
    Refusal::Outdated
        .with_message(what)
        .detail("Another transaction has changed the columns that the statement returns.")
}

/// Refuses columns other than those that were described to the client.
pub(super) fn check_result_type<'a>(
    prepared: &'a Prepared,
    now: impl Iterator<Item = (&'a String, meridian_sql_types::Type)>,
) -> SqlResult<()> {
    let known = prepared.columns.as_ref();
    if known.is_none_or(|known| now.eq(known.iter().map(|column| (&column.name, column.ty)))) {
        return Ok(());
    }
    let names = ErrorNames {
        routine: Some(REVALIDATION),
        ..ErrorNames::default()
    };
    Err(SqlError::new(
        state::FEATURE_NOT_SUPPORTED,
        "cached plan must not change result type",
    )
    .names(names))
}

/// The plan with which a statement ran last, even if that is no longer valid.
pub(super) fn last_plan(prepared: &Prepared) -> Option<Arc<StatementPlan>> {
    Some(syntax::plan(&prepared.statement)?.as_ref()?.plan.clone())
}

/// The plan of an earlier run of a statement, if it is still cached and suits this catalog.
pub(super) fn kept_plan(
    prepared: &Prepared,
    used: &Weak<StatementPlan>,
    catalog: &Arc<Catalog>,
) -> Option<Arc<StatementPlan>> {
    let place = syntax::plan(&prepared.statement)?;
    let cached = place.as_ref()?;
    used.upgrade()
        .filter(|used| Arc::ptr_eq(used, &cached.plan) && cached.basis.holds(catalog))
}

impl EngineSession {
    pub(super) fn cached_plan(
        &self,
        prepared: &Arc<Prepared>,
        catalog: &Arc<Catalog>,
    ) -> Option<Arc<StatementPlan>> {
        let place = syntax::plan(&prepared.statement)?;
        let cached = place.as_ref()?;
        let is_valid = cached.basis.holds(catalog)
            && std::ptr::eq(cached.prepared.as_ptr(), Arc::as_ptr(prepared))
            && Arc::ptr_eq(&cached.roles, &self.context.roles)
            && cached.settings.binds_like(&self.context.settings)
            && cached.search_path == self.search_path(catalog);
        is_valid.then(|| cached.plan.clone())
    }

    /// Empties the plan cache.
    pub(super) fn discard_plans(&mut self) {
        for prepared in self.planned.drain(..).filter_map(|prepared| prepared.upgrade()) {
            if let Some(mut place) = syntax::plan(&prepared.statement) {
                *place = None;
            }
        }
    }

    /// The plan of a frame's statement; cached for its next execution.
    pub(super) async fn plan(&mut self, frame: &Frame, body: Plannable<'_>) -> SqlResult<Arc<StatementPlan>> {
        let cached = self.cached_plan(&frame.prepared, &frame.env.catalog);
        if let Some(plan) =
            cached.filter(|plan| plan.assumptions.hold(frame) && plan.parameters.hold(&frame.env))
        {
            return Ok(plan);
        }
        let began = self.tracker.begin_planning(&self.context);
        let (plan, basis) = Basis::of(&frame.env.catalog, Box::pin(frame.plan_prepared(body))).await;
        let plan = plan?;
        self.tracker.planned(&frame.env, began);
        if self.planned.len() >= MAX_PLANS {
            self.planned.retain(|prepared| prepared.strong_count() > 0);
            if self.planned.len() >= MAX_PLANS {
                self.discard_plans();
            }
        }
        let cached = CachedPlan {
            prepared: Arc::downgrade(&frame.prepared),
            basis,
            search_path: frame.search_path.clone(),
            roles: frame.env.context.roles.clone(),
            settings: frame.env.context.settings.clone(),
            plan: plan.clone(),
        };
        let former = syntax::plan(&frame.prepared.statement).and_then(|mut place| place.replace(cached));
        if former.is_none() {
            self.planned.push(Arc::downgrade(&frame.prepared));
        }
        Ok(plan)
    }
}

/// Lends the binder to the executor.
pub(super) struct StoredDefinitions;

impl Definitions for StoredDefinitions {
    fn rules(&self, table: &Table, env: &Env) -> SqlResult<TableRules> {
        let mut binder =
            meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[PUBLIC], "", Vec::new());
        Ok(TableRules {
            trigger_conditions: binder.trigger_conditions(table)?,
            ..binder.rules(table)?
        })
    }

    fn default(&self, table: &Table, column: &Column, env: &Env) -> SqlResult<Expr> {
        let bound = meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[PUBLIC], "", Vec::new())
            .default(table, column)?;
        optimize_expr(bound, &env.context, &env.catalog)
    }
}

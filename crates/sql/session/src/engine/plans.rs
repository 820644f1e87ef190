//! Plans statements, through the binder and the optimizer, and caches their plans.
//!
//! | module | purpose |
//! |---|---|
//! | `cache` | the plans of a statement, and their validity |
//! | `catalog_reads` | whether a plan looks at the catalog while it runs |
//! | `trial` | whether temporary objects can affect a statement without a plan |
//! | `later_locks` | whether a statement can ask for a lock after a write |
//! | `reach` | the partitions and the referring tables that a write can change |
//! | `presumed` | binds a text statement once, without a snapshot |
//! | `literals`, `templates` | lets texts that differ in their literals share plans |
//! | `shared`, `eviction` | keeps templates for all sessions, within bounds |

mod cache;
mod catalog_reads;
mod eviction;
mod later_locks;
mod literals;
mod presumed;
mod reach;
mod shared;
mod templates;
pub(super) mod trial;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use meridian_sql_binder::Binder;
use meridian_sql_executor::point::{PointQuery, RangeQuery};
use meridian_sql_executor::{Definitions, is_lock_function};
use meridian_sql_ir::catalog::{Catalog, Column, PUBLIC, Table, View};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical;
use meridian_sql_ir::plan::{Plan, QueryColumn, TableRules};
use meridian_sql_optimizer::{self as optimizer, PlanCacheMode, optimize, optimize_expr, optimize_in};
use meridian_sql_parser::ast;
use meridian_sql_types::error::{ErrorNames, Refusal, state};
use meridian_sql_types::memory::size;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

pub(crate) use self::cache::CachedPlans;
use self::cache::PartnerPlan;
pub(super) use self::cache::{PlanCache, Validity, Variants, kept_plan, last_plan, note_plan};
use self::catalog_reads::CatalogReads;
pub(super) use self::catalog_reads::may_read_catalog;
pub(super) use self::shared::SharedTemplates;
use super::cursor::{CursorPlan, limit_locked_rows};
use super::frame::Frame;
use super::inlining::inline_functions;
use super::locked_rows::Deferrable;
use super::removers::note_relations;
use super::routines::can_commit;
use super::statement::Command;
use super::statistics::{Assumptions, Shown, StatementMetadata, has_choice, scanned_tables};

/// About the memory of an operator of a plan, and of a column or a node of an expression.
const OPERATOR_BYTES: usize = 1 << 10;
const NODE_BYTES: usize = 2 * size_of::<Expr>();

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
    /// Set when it is first tried as a point query.
    pub(super) point: OnceLock<Option<PointQuery>>,
    pub(super) range: OnceLock<Option<RangeQuery>>,
    /// For an INSERT, the keys of the sequence epochs to prefetch.
    pub(super) epochs: OnceLock<Vec<Bytes>>,
    /// Set when it first defers the locks of a join.
    with_partners: OnceLock<Box<PartnerPlan>>,
    /// `None`: it is not in a cache.
    validity: Option<Validity>,
}

/// What a statement does, found before the optimizer may remove parts of it.
#[derive(Clone)]
pub(super) struct Properties {
    pub(super) command: Command,
    /// Whether it changes rows, or calls a routine that may.
    pub(super) writes: bool,
    /// Whether it may wait for locks before it returns its first row.
    pub(super) locks: bool,
    /// Whether it calls a routine that cannot write, but may fetch from a cursor that locks.
    pub(super) may_fetch: bool,
    /// Its name if it changes or locks rows of a table that is not temporary.
    pub(super) permanent_write: Option<&'static str>,
    pub(super) cursor: Option<CursorPlan>,
    /// Present if a cursor or portal can lock its rows when they are fetched.
    pub(super) deferrable: Option<Arc<Deferrable>>,
    pub(super) shown: Shown,
    /// Whether it reads or writes a table, or calls a routine of a user.
    pub(super) uses_user_objects: bool,
    /// What it reads even if no scan runs: views and inlined functions by OID, and tables with
    /// policies by storage id.
    pub(super) implied_reads: Vec<u32>,
    /// Whether it calls a volatile function or any routine, which may leave work for the commit.
    pub(super) may_have_effects: bool,
    /// Whether it calls no routine, and no volatile or waiting function but `nextval`.
    pub(super) is_foreseeable: bool,
    /// Whether a routine or an advisory lock can follow one of its writes.
    pub(super) may_lock_later: bool,
    /// Whether it calls a procedure that may end transactions.
    pub(super) may_commit: bool,
    catalog_reads: CatalogReads,
    /// About the memory of one of its plans.
    pub(super) bytes: usize,
}

/// The logical plan of a statement, with the columns that the client is told.
#[derive(Clone)]
struct Bound {
    query: logical::Query,
    columns: Vec<QueryColumn>,
    properties: Properties,
    /// Whether the body of a function stands in the place of a call.
    has_inlined: bool,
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
    fn of(plan: &logical::Plan, command: Command, catalog: &Catalog, context: &Context) -> Self {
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
        let (mut may_have_effects, mut bytes) = (false, 0);
        plan.visit(&mut |operator| {
            bytes += OPERATOR_BYTES;
            operator.defined(&mut |_| bytes += NODE_BYTES);
            locks |= matches!(operator, logical::Plan::Lock(..));
            uses_user_objects |= matches!(operator, logical::Plan::Scan(..));
            if let logical::Plan::Scan(table, _) = operator
                && table.row_security.is_enabled
            {
                implied_reads.push(table.storage);
            }
        });
        let (mut is_foreseeable, mut may_commit, mut may_fetch) = (true, false, false);
        plan.visit_exprs(&mut |node| {
            is_foreseeable &= super::group::is_foreseeable(node);
            may_commit |= matches!(&node.kind, Kind::Routine { callee, .. } if can_commit(&callee.routine));
            bytes += NODE_BYTES + node.as_constant().map_or(0, size::heap);
            may_have_effects |= node.is_volatile_node() || matches!(node.kind, Kind::Routine { .. });
            uses_user_objects |= matches!(node.kind, Kind::Routine { .. });
            locks |= matches!(&node.kind, Kind::Call { function, .. } if is_lock_function(function));
            may_fetch |= matches!(node.kind, Kind::Routine { .. }) && !node.is_volatile_node();
        });
        Self {
            command,
            writes,
            locks,
            may_fetch,
            permanent_write,
            cursor: None,
            deferrable: None,
            shown: Shown::Nothing,
            uses_user_objects,
            implied_reads,
            may_have_effects,
            is_foreseeable,
            may_lock_later: writes && later_locks::are_possible(plan, catalog),
            may_commit,
            catalog_reads: CatalogReads::default(),
            bytes,
        }
    }
}

impl Bound {
    /// `catalog` is that of the binder.
    fn new(
        binder: &mut Binder<'_>,
        catalog: &Arc<Catalog>,
        body: Plannable<'_>,
        to: Destination,
    ) -> SqlResult<Self> {
        let given = binder.params.len();
        let mut query = body.bind(binder)?;
        if binder.params.len() > given {
            return Err(SqlError::undefined_parameter(binder.params.len()));
        }
        inline_functions(&mut query, binder, catalog)?;
        let mut columns = query.columns.clone();
        let mut properties = Properties::of(&query.plan, body.command(), catalog, binder.context);
        let mut has_inlined = false;
        for object in binder.uses.iter().filter_map(|oid| catalog.object(*oid)) {
            let is_inlined = object.as_routine().is_some();
            has_inlined |= is_inlined;
            if is_inlined || object.as_view().is_some() {
                properties.implied_reads.push(object.oid().0);
            }
        }
        properties.uses_user_objects |= has_inlined;
        properties.shown = Shown::by(&mut query);
        if properties.locks && matches!(to, Destination::Client | Destination::RoutineCursor) {
            limit_locked_rows(&mut query);
        }
        let values = matches!(body, Plannable::Cursor(_)).then(|| columns.clone());
        if matches!(to, Destination::Client | Destination::Copy { is_binary: false }) {
            query = binder.shown_query(query)?;
            binder.show_columns(&mut columns);
        }
        if to == Destination::RoutineCursor && properties.command == Command::Select {
            properties.cursor = Some(CursorPlan::of_query(&mut query, binder));
        }
        if let Plannable::Cursor(declare) = body {
            properties.cursor = Some(CursorPlan::new(
                declare,
                &mut query,
                values.unwrap_or_default(),
                properties.writes,
                binder,
            )?);
        } else {
            query.plan.visit_exprs(&mut |node| {
                properties.writes |= matches!(&node.kind, Kind::Call { function, .. }
                    if meridian_sql_executor::writes_large_objects(function));
                // Any routine may call a volatile one, whose writes need their locks.
                properties.writes |= matches!(&node.kind, Kind::Routine { callee, .. }
                    if callee.routine.volatility == Volatility::Volatile || catalog.observes_writes(&callee.routine));
            });
        }
        if properties.locks && matches!(to, Destination::Client | Destination::RoutineCursor) {
            properties.deferrable = Deferrable::of(&query).map(Arc::new);
            properties.bytes *= 1 + properties.deferrable.as_deref().map_or(0, Deferrable::copies);
        }
        properties.catalog_reads = CatalogReads::of(&query.plan, catalog);
        Ok(Self {
            query,
            columns,
            properties,
            has_inlined,
        })
    }
}

impl Frame {
    pub(super) async fn plan(
        &self,
        text: &str,
        body: Plannable<'_>,
        to: Destination,
    ) -> SqlResult<StatementPlan> {
        let (bound, uses) = {
            let mut binder = self.binder(text);
            (Bound::new(&mut binder, &self.env.catalog, body, to), binder.uses)
        };
        let note = |_: &SqlError| note_relations(&self.run, &self.env, body, &uses);
        let bound = bound.inspect_err(note)?;
        // As in PostgreSQL, the simple expressions of routines are never planned for their values.
        let mode = match to == Destination::Routine && scanned_tables(&bound.query.plan).is_empty() {
            true => PlanCacheMode::Auto,
            false => PlanCacheMode::of(&self.env.context),
        };
        self.plan_bound(bound, to, mode).await.inspect_err(note)
    }

    async fn plan_bound(
        &self,
        bound: Bound,
        to: Destination,
        mode: PlanCacheMode,
    ) -> SqlResult<StatementPlan> {
        let Bound {
            query,
            columns,
            properties,
            has_inlined,
        } = bound;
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
        let metadata = StatementMetadata::new(self);
        let unfolded = (has_inlined && !self.env.params.is_empty()).then(|| query.clone());
        let (mut plan, parameters) = match (optimize_in(mode, query, &self.env, &metadata), unfolded) {
            // Folding a parameter can fail in a branch that the inlined function does not take.
            (Err(error), Some(query)) => {
                tracing::debug!(
                    code = error.code,
                    "a plan keeps its parameters, because folding fails"
                );
                let (plan, _) = optimize_in(PlanCacheMode::ForceGeneric, query, &self.env, &metadata)?;
                // Other values may get a better plan.
                (plan, optimizer::Assumptions::custom())
            }
            (optimized, _) => optimized?,
        };
        // Routines can fetch from a client's cursor. A statement that writes must know the memory
        // for its result before it commits.
        if matches!(to, Destination::Client | Destination::Copy { .. })
            && properties.cursor.is_none()
            && !properties.writes
        {
            plan.return_undecoded(&columns);
        }
        Ok(StatementPlan {
            plan: Arc::new(plan),
            point: OnceLock::new(),
            range: OnceLock::new(),
            epochs: OnceLock::new(),
            with_partners: OnceLock::new(),
            validity: None,
            parameters,
            columns,
            properties,
            assumptions,
        })
    }

    /// The physical plan, by the statistics that are known now.
    pub(super) fn optimize(&self, query: logical::Query) -> SqlResult<(Arc<Plan>, optimizer::Assumptions)> {
        let metadata = StatementMetadata::new(self);
        let (plan, assumptions) = optimize(query, &self.env, &metadata)?;
        Ok((Arc::new(plan), assumptions))
    }

    /// Plans the frame's own statement, whose columns the client knows already.
    pub(super) async fn plan_prepared(&self, body: Plannable<'_>) -> SqlResult<StatementPlan> {
        let planned = self
            .plan(&self.prepared.statement.text, body, Destination::Client)
            .await?;
        let now = planned.columns.iter().map(|column| (&column.name, column.ty));
        check_result_type(&self.prepared, now)?;
        Ok(planned)
    }

    /// The same for a replay. The client has its rows already, so a column may have got another
    /// type in which equal values look the same.
    pub(super) async fn plan_repeated(&self, body: Plannable<'_>) -> SqlResult<StatementPlan> {
        let planned = self
            .plan(&self.prepared.statement.text, body, Destination::Client)
            .await?;
        let mut described = self.prepared.columns.iter().flatten().map(|column| column.ty);
        let now = planned.columns.iter().map(|column| {
            let alike = described.next().filter(|ty| look_alike(ty.oid, column.ty.oid));
            (&column.name, alike.unwrap_or(column.ty))
        });
        check_result_type(&self.prepared, now)?;
        Ok(planned)
    }
}

/// Whether two types print the values alike that have the same checksum in a replay.
fn look_alike(one: Oid, other: Oid) -> bool {
    one == other
        || matches!(
            (one, other),
            (
                Oid::INT2 | Oid::INT4 | Oid::INT8,
                Oid::INT2 | Oid::INT4 | Oid::INT8
            ) | (Oid::TEXT | Oid::VARCHAR, Oid::TEXT | Oid::VARCHAR)
        )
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

    fn expression(&self, text: &str, table: &Table, env: &Env) -> SqlResult<Expr> {
        let bound = meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[PUBLIC], "", Vec::new())
            .stored_expression(text, table)?;
        optimize_expr(bound, &env.context, &env.catalog)
    }

    fn default(&self, table: &Table, column: &Column, env: &Env) -> SqlResult<Expr> {
        let bound = meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[PUBLIC], "", Vec::new())
            .default(table, column)?;
        optimize_expr(bound, &env.context, &env.catalog)
    }
}

//! What the query of a cursor allows.

use std::sync::Arc;

use meridian_sql_binder::Binder;
use meridian_sql_ir::expr::{Fields, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical::{Plan, Query, QueryColumn, SetOperation};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::current::RowKeys;
use crate::engine::describe::fields_of;
use crate::engine::locked_rows::below_results;

/// What a cursor knows about its query.
#[derive(Clone, Default)]
pub(in crate::engine) struct CursorPlan {
    /// The columns as routines see them, and their positions in a row. Where clients see a name
    /// instead, as for `regclass`, the value is a hidden column.
    pub(super) fields: Fields,
    pub(super) values: Vec<usize>,
    pub(in crate::engine) is_scrollable: bool,
    /// Whether it calls a volatile routine, and locks nothing.
    pub(in crate::engine) is_volatile: bool,
    /// Whether a volatile routine may use tables, and can get snapshots of its own during fetches.
    /// A stable one beside it would have the query's snapshot with a newer catalog.
    pub(in crate::engine) can_run_apart: bool,
    /// Whether it calls any volatile function, also a built-in one.
    pub(super) has_effects: bool,
    /// The tables that it reads.
    pub(super) tables: Vec<Oid>,
    pub(super) keys: Arc<RowKeys>,
}

impl CursorPlan {
    /// For a statement that is no query.
    pub(in crate::engine) fn of_fields(fields: Fields) -> Self {
        Self {
            values: (0..fields.len()).collect(),
            fields,
            ..Self::default()
        }
    }

    /// Appends the keys of the rows of a query to its columns.
    pub(in crate::engine) fn of_query(query: &mut Query, binder: &mut Binder<'_>) -> Self {
        let mut cursor = Self::of_fields(fields_of(&query.columns));
        cursor.keys = Arc::new(RowKeys::add_to(query, binder));
        query.plan.visit(&mut |operator| {
            if let Plan::Scan(table, _) = operator {
                cursor.tables.push(table.oid);
            }
        });
        cursor
    }

    /// Checks the options against the query, and appends the keys of its rows to its columns.
    /// `columns`: those before any value was replaced by a name.
    pub(in crate::engine) fn new(
        declare: &ast::Declare,
        query: &mut Query,
        columns: Vec<QueryColumn>,
        writes: bool,
        binder: &mut Binder<'_>,
    ) -> SqlResult<Self> {
        check_declaration(declare, writes)?;
        let fields = fields_of(&columns);
        let values = columns.into_iter().map(|column| {
            let shown = query.columns.iter().position(|shown| shown.id == column.id);
            shown.unwrap_or_else(|| {
                query.columns.push(column);
                query.columns.len() - 1
            })
        });
        let values = values.collect();
        let Self { keys, tables, .. } = Self::of_query(query, binder);
        let is_scrollable = declare.scroll.unwrap_or_else(|| scrolls_by_default(&query.plan));
        let mut is_volatile = false;
        let (mut has_effects, mut has_observer, mut has_stable) = (false, false, false);
        query.plan.visit_exprs(&mut |node| {
            has_effects |= node.own_volatility() == Volatility::Volatile;
            if let Kind::Routine { callee, .. } = &node.kind {
                is_volatile |= callee.routine.volatility == Volatility::Volatile;
                has_stable |= callee.routine.volatility == Volatility::Stable;
                has_observer = has_observer || binder.catalog.observes_writes(&callee.routine);
            }
        });
        Ok(Self {
            fields,
            values,
            is_scrollable,
            is_volatile: is_volatile && !keys.is_locking,
            can_run_apart: is_volatile && has_observer && !has_stable && !declare.hold,
            has_effects,
            tables,
            keys,
        })
    }
}

/// Gives the LIMIT of a query to the locking clause of its subquery, if only columns are computed
/// between them. Then it is known that each row of the query is a locked one.
pub(in crate::engine) fn limit_locked_rows(query: &mut Query) {
    let outer = below_results(&mut query.plan);
    if let Plan::Limit(rows, limit) = outer
        && limit.offset.is_none()
        && limit.with_ties.is_none()
        && let Plan::Lock(input, _) = below_results(rows)
        && !matches!(**input, Plan::Limit(..))
    {
        **input = Plan::Limit(Box::new(input.take()), limit.clone());
        *outer = rows.take();
    }
}

/// Whether a query returns the rows of a locking clause as they come, if only that of a subquery.
pub(in crate::engine) fn returns_locked_rows(mut plan: &Plan) -> bool {
    let mut is_filtered = false;
    loop {
        is_filtered |= matches!(plan, Plan::Filter(..));
        plan = match plan {
            Plan::Project(input, _)
            | Plan::Filter(input, _)
            | Plan::Barrier(input)
            | Plan::With(_, input) => input,
            // A filter moves below the clause, but not below its LIMIT.
            Plan::Lock(input, _) => return !is_filtered || !matches!(**input, Plan::Limit(..)),
            _ => return false,
        };
    }
}

pub(in crate::engine) fn check_declaration(declare: &ast::Declare, writes: bool) -> SqlResult<()> {
    if writes {
        return Err(SqlError::unsupported(
            "DECLARE CURSOR with a data-modifying statement in WITH",
        ));
    }
    let (code, option) = if declare.query.locking.is_empty() {
        return Ok(());
    } else if declare.hold {
        (state::FEATURE_NOT_SUPPORTED, "WITH HOLD")
    } else if declare.scroll == Some(true) {
        (state::FEATURE_NOT_SUPPORTED, "SCROLL")
    } else if declare.insensitive {
        (state::INVALID_CURSOR_DEFINITION, "INSENSITIVE")
    } else {
        return Ok(());
    };
    Err(SqlError::new(
        code,
        format!("a cursor that is declared {option} cannot lock rows"),
    )
    .hint("Remove that option, or FOR UPDATE or FOR SHARE."))
}

/// Without SCROLL or NO SCROLL, PostgreSQL lets a cursor go back over a scan or a sort.
fn scrolls_by_default(mut plan: &Plan) -> bool {
    while let Plan::Project(input, _)
    | Plan::Filter(input, _)
    | Plan::Limit(input, _)
    | Plan::Barrier(input)
    | Plan::With(_, input) = plan
    {
        plan = input;
    }
    match plan {
        Plan::Scan(..) | Plan::System(..) | Plan::Cte(..) | Plan::Functions(..) | Plan::Sort(..) => true,
        Plan::Values(rows, _) => rows.len() > 1,
        Plan::Set(set) => set.all && set.operation == SetOperation::Union,
        _ => false,
    }
}

//! Queries: their WITH clause, body, ORDER BY, LIMIT and locking clauses.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, Limit, Plan, Query, QueryColumn, RowLock, SortKey, free_columns};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::locks::Inherited;
use crate::with::with_ctes;
use crate::{Binder, Clause};

/// A query before LIMIT and locking.
pub(crate) struct Ordered {
    pub(crate) query: Query,
    pub(crate) order: Vec<SortKey>,
    pub(crate) locks: Vec<RowLock>,
}

/// Whether the WITH clause of a query has an INSERT, UPDATE or DELETE.
pub fn has_modifying_cte(query: &ast::Query) -> bool {
    let mut ctes = query.with.iter().flat_map(|with| &with.ctes);
    ctes.any(|cte| !matches!(cte.body, ast::Dml::Query(_)))
}

/// A reference to a column of a query's result.
pub(crate) fn value_of(column: &QueryColumn) -> Expr {
    Expr::var(column.id, column.ty)
}

/// Where a column of a query's result is written.
pub(crate) fn column_location(query: &ast::Query, position: usize) -> ast::Location {
    let location = match &query.body {
        ast::QueryBody::Select(select) => select
            .items
            .get(position)
            .or(select.items.last())
            .map(|item| item.expr.start()),
        ast::QueryBody::Values(_) => None,
        ast::QueryBody::SetOperation {
            operator: _,
            all: _,
            operands,
        } => operands.first().map(|first| column_location(first, position)),
    };
    location.unwrap_or_default()
}

impl Binder<'_> {
    /// Binds a query.
    pub fn query(&mut self, query: &ast::Query) -> SqlResult<Query> {
        Ok(self.locked_query(query, None)?.0)
    }

    /// Binds a query in FROM. If it inherits a locking clause, it leaves the locks to the caller.
    pub(crate) fn locked_query(
        &mut self,
        query: &ast::Query,
        inherited: Option<Inherited>,
    ) -> SqlResult<(Query, Vec<RowLock>)> {
        self.in_level(|binder| {
            let (mut query, locks) = binder.query_level(query, inherited)?;
            binder.settle_columns(&mut query)?;
            Ok((query, locks))
        })
    }

    /// Binds a query whose literals keep the type `unknown`, because its consumer decides.
    pub(crate) fn untyped_query(&mut self, query: &ast::Query) -> SqlResult<Query> {
        self.in_level(|binder| Ok(binder.query_level(query, None)?.0))
    }

    /// Gives columns the types that clients are told: an array of a domain is one.
    pub fn show_columns(&self, columns: &mut [QueryColumn]) {
        for column in columns {
            let declared = column.domain.filter(|ty| self.is_sent_as_declared(*ty));
            column.ty = declared.map_or(column.ty, Into::into);
        }
    }

    /// Gives names to the values that clients see as names, such as those of `regclass`.
    pub fn shown_query(&mut self, mut query: Query) -> SqlResult<Query> {
        let mut names = Vec::new();
        for column in &mut query.columns {
            let mut shown = self.sent(value_of(column))?;
            if let Some(declared) = column.domain.filter(|ty| self.is_sent_as_declared(*ty)) {
                shown = crate::composites::with_declared_type(shown, declared);
            }
            if !matches!(shown.kind, Kind::Var(_)) {
                column.id = self.new_column();
                names.push((column.id, shown));
            }
        }
        query.plan = query.plan.project(names);
        Ok(query)
    }

    fn query_level(
        &mut self,
        query: &ast::Query,
        inherited: Option<Inherited>,
    ) -> SqlResult<(Query, Vec<RowLock>)> {
        let ast::Query {
            with,
            body,
            order_by,
            limit,
            with_ties,
            offset,
            locking,
            location: _,
        } = query;
        let ctes = self.with_clause(with.as_ref())?;
        self.level.locking = self.locking(locking, inherited)?;
        let Ordered {
            mut query,
            order,
            mut locks,
        } = match body {
            ast::QueryBody::Select(select) => self.select(select, order_by, limit.is_some())?,
            ast::QueryBody::Values(rows) => self.values(rows, order_by)?,
            ast::QueryBody::SetOperation {
                operator,
                all,
                operands,
            } => {
                self.level.locking.refuse_with("UNION/INTERSECT/EXCEPT", &[])?;
                let query = self.set_operation(*operator, *all, operands)?;
                self.sorted_set(query, order_by)?
            }
        };
        let offset = self.row_count(offset.as_deref(), "OFFSET")?;
        let count = self.row_count(limit.as_deref(), "LIMIT")?;
        if *with_ties
            && count
                .as_ref()
                .is_some_and(|count| matches!(count.kind, Kind::Const(Datum::Null)))
        {
            let what = "row count cannot be null in FETCH FIRST ... WITH TIES clause";
            return Err(SqlError::new(state::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE, what));
        }
        if offset.is_some() || count.is_some() {
            let with_ties = with_ties.then_some(order);
            query.plan = Plan::Limit(
                Box::new(query.plan),
                Box::new(Limit {
                    offset,
                    count,
                    with_ties,
                }),
            );
        }
        if !locking.is_empty() && !locks.is_empty() {
            query.plan = Plan::Lock(Box::new(query.plan), std::mem::take(&mut locks));
        }
        self.exprs.xmins.provide(&mut query.plan);
        Ok((with_ctes(ctes, query), locks))
    }

    /// The argument of LIMIT or OFFSET.
    fn row_count(&mut self, written: Option<&ast::Expr>, clause: &'static str) -> SqlResult<Option<Expr>> {
        let Some(written) = written else { return Ok(None) };
        let count = self.in_clause(Clause::Plain(clause), |binder| binder.expr(written))?;
        let error = match self.argument_of(count, Oid::INT8, clause) {
            Ok(count) if !free_columns(&count).iter().any(|id| self.is_local(*id)) => return Ok(Some(count)),
            Ok(_) => SqlError::new(
                state::INVALID_COLUMN_REFERENCE,
                format!("argument of {clause} must not contain variables"),
            ),
            Err(error) => error,
        };
        Err(self.at(error, written.start()))
    }

    /// The condition of a clause. `name`: what a type error calls the clause.
    pub(crate) fn predicate(&mut self, written: &ast::Expr, clause: Clause, name: &str) -> SqlResult<Expr> {
        self.in_clause(clause, |binder| binder.condition_of(written, name))
    }

    /// WHERE
    pub(crate) fn where_clause(&mut self, written: Option<&ast::Expr>) -> SqlResult<Option<Expr>> {
        written
            .map(|written| self.predicate(written, Clause::Plain("WHERE"), "WHERE"))
            .transpose()
    }

    /// Gives the type `text` to the columns that have none yet, and notes their collations.
    pub(crate) fn settle_columns(&mut self, query: &mut Query) -> SqlResult<()> {
        for position in 0..query.columns.len() {
            if query
                .columns
                .get(position)
                .is_some_and(|column| column.ty.oid == Oid::UNKNOWN)
            {
                self.convert(query, position, Oid::TEXT.into())?;
            }
        }
        for column in &mut query.columns {
            column.collation = self.collation_of(&value_of(column))?;
            column.domain = self.column_info(column.id).domain;
        }
        Ok(())
    }

    /// Casts a column of a query implicitly.
    pub(crate) fn convert(&mut self, query: &mut Query, position: usize, to: Type) -> SqlResult<()> {
        let Some(column) = query
            .columns
            .get_mut(position)
            .filter(|column| column.ty.oid != to.oid)
        else {
            return Ok(());
        };
        match untyped_value(&mut query.plan, column) {
            Some(literal) => *literal = self.coerce(literal.take(), to, CastContext::Implicit)?,
            None => {
                let context = if self.is_lenient() {
                    CastContext::Explicit
                } else {
                    CastContext::Implicit
                };
                let value = self.coerce(value_of(column), to, context)?;
                let uncast = std::mem::replace(&mut column.id, self.column_for(&value)?);
                match &mut query.plan {
                    // The casts of all columns share one operator.
                    Plan::Project(_, casts) if casts.iter().all(|(id, _)| *id != uncast) => {
                        casts.push((column.id, value))
                    }
                    plan => *plan = plan.take().project(vec![(column.id, value)]),
                }
            }
        }
        column.ty = to;
        Ok(())
    }
}

/// The literal or parameter that a column of the type `unknown` holds.
pub(crate) fn untyped_value<'p>(plan: &'p mut Plan, column: &QueryColumn) -> Option<&'p mut Expr> {
    definition((column.ty.oid == Oid::UNKNOWN).then_some(plan)?, column.id)
}

/// The expression of a select list that computes a column.
fn definition(mut plan: &mut Plan, id: ColumnId) -> Option<&mut Expr> {
    loop {
        plan = match plan {
            Plan::Project(input, columns) => match columns.iter_mut().find(|(defined, _)| *defined == id) {
                Some((_, value)) => return Some(value),
                None => input,
            },
            Plan::ProjectSet(input, _)
            | Plan::Sort(input, _)
            | Plan::Distinct(input, _)
            | Plan::Limit(input, _)
            | Plan::Lock(input, _)
            | Plan::With(_, input) => input,
            _ => return None,
        };
    }
}

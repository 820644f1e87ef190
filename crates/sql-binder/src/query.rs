//! Queries: their parts, ORDER BY and LIMIT.

use sqlparser::ast::{self, LimitClause, OrderByExpr, OrderByKind, SetExpr};

use super::locks::{Locking, check_lockable};
use super::order::{output_place, sort_key};
use super::{Binder, Clause, Scope};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::plan::{Join, JoinKind, Plan, Query, QueryColumn, RowLock, SortKey, lift};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// A bound SELECT before LIMIT. Its rows have the columns of the result, then hidden ones.
pub(crate) struct Selected {
    pub(super) plan: Plan,
    pub(super) columns: Vec<QueryColumn>,
    pub(super) hidden: usize,
    pub(super) order: Vec<SortKey>,
    pub(super) locks: Vec<RowLock>,
}

impl Binder<'_> {
    /// Binds a query.
    pub fn query(&mut self, query: &ast::Query) -> SqlResult<Query> {
        let mut query = self.open_query(query)?;
        for place in 0..query.columns.len() {
            self.convert(&mut query, place, None, CastContext::Implicit)?;
        }
        Ok(query)
    }

    /// Binds a query whose literals may still have no type, because the statement around it
    /// decides.
    pub(crate) fn open_query(&mut self, query: &ast::Query) -> SqlResult<Query> {
        self.nested(|binder| {
            let known = binder.ctes.len();
            let bound = binder.with(query);
            binder.ctes.truncate(known);
            bound
        })
    }

    /// A query with ORDER BY, LIMIT and FOR UPDATE.
    pub(super) fn limited(&mut self, query: &ast::Query, inherits_lock: bool) -> SqlResult<Query> {
        let order = match &query.order_by {
            None => &[][..],
            Some(order) => match &order.kind {
                OrderByKind::Expressions(exprs) => exprs,
                OrderByKind::All(_) => return Err(SqlError::unsupported("ORDER BY ALL")),
            },
        };
        let locking = Locking::new(&query.locks, inherits_lock);
        let mut selected = self.set_expr(&query.body, order, &locking)?;
        if !query.locks.is_empty() {
            check_lockable(&query.body)?;
            if let SetExpr::Values(_) = &*query.body {
                let what = "FOR UPDATE cannot be applied to VALUES";
                return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what));
            }
        }
        let (mut limit, mut offset, mut with_ties) = (None, None, None);
        let mut clause = Clause::plain("LIMIT");
        match &query.limit_clause {
            Some(LimitClause::LimitOffset {
                limit: most,
                offset: skip,
                ..
            }) => {
                let mut count = |expr| self.count(expr, &mut clause);
                limit = most.as_ref().map(&mut count).transpose()?;
                offset = skip.as_ref().map(|skip| count(&skip.value)).transpose()?;
            }
            Some(LimitClause::OffsetCommaLimit { .. }) => {
                let what = "LIMIT #,# syntax is not supported";
                return Err(
                    SqlError::new(state::SYNTAX_ERROR, what).hint("Use separate LIMIT and OFFSET clauses.")
                );
            }
            None => {}
        }
        if let Some(fetch) = &query.fetch {
            limit = Some(match &fetch.quantity {
                Some(ast::Expr::Value(value)) if let ast::Value::SingleQuotedString(text) = &value.value => {
                    self.count(&crate::syntax::expression(text)?, &mut clause)?
                }
                Some(quantity) => self.count(quantity, &mut clause)?,
                None => Expr::constant(Datum::Int8(1), Oid::INT8),
            });
            if fetch.with_ties {
                with_ties = Some(selected.order.clone());
            }
        }
        if limit.is_some() || offset.is_some() {
            let mut left_width = 0;
            let counts = limit.iter_mut().chain(&mut offset);
            let values = clause.apply(Plan::one_row(), &mut left_width, counts);
            if left_width > 0 {
                selected.plan.shift_outer(0, 1);
                limit.iter_mut().chain(&mut offset).for_each(lift);
            }
            selected.plan = Plan::Limit {
                input: Box::new(selected.plan),
                offset,
                limit,
                with_ties,
            };
            if left_width > 0 {
                // Subqueries are computed first, as the left side of a lateral join.
                let right_width = selected.columns.len() + selected.hidden;
                let joined = Plan::Join(Box::new(Join {
                    left: values,
                    right: selected.plan,
                    left_width,
                    right_width,
                    kind: JoinKind::Inner,
                    keys: Vec::new(),
                    condition: None,
                    is_lateral: true,
                    lookup: None,
                }));
                let column = |place: usize| {
                    let ty = selected
                        .columns
                        .get(place)
                        .map_or(Oid::TEXT.into(), |column| column.ty);
                    Expr::column(left_width + place, ty)
                };
                selected.plan = Plan::Project(Box::new(joined), (0..right_width).map(column).collect());
            }
        }
        Ok(finish(selected))
    }

    /// A number for LIMIT or OFFSET.
    fn count(&mut self, expr: &ast::Expr, clause: &mut Clause) -> SqlResult<Expr> {
        if let ast::Expr::Identifier(all) = expr
            && all.value.eq_ignore_ascii_case("all")
        {
            return Ok(Expr::null(Oid::INT8));
        }
        let bound = self.expr(expr, &Scope::default(), clause)?;
        self.coerce(bound, Oid::INT8.into(), CastContext::Assignment)
    }

    pub(super) fn set_expr(
        &mut self,
        body: &SetExpr,
        order: &[OrderByExpr],
        locking: &Locking,
    ) -> SqlResult<Selected> {
        let query = match body {
            SetExpr::Select(select) => return self.select(select, order, locking),
            SetExpr::Query(query) => {
                self.inherits_lock = !locking.is_empty();
                self.open_query(query)?
            }
            SetExpr::Values(values) => self.values(values)?,
            SetExpr::SetOperation {
                left,
                op,
                set_quantifier,
                right,
            } => self.set_operation(left, *op, *set_quantifier, right)?,
            SetExpr::Insert(statement) | SetExpr::Update(statement) | SetExpr::Delete(statement) => {
                self.modify(statement)?
            }
            SetExpr::Table(table) => {
                let text = format!("SELECT * FROM {table}").replace("FROM TABLE ", "FROM ");
                self.open_query(&crate::syntax::query(&text)?)?
            }
            SetExpr::Merge(_) => return Err(SqlError::unsupported("MERGE")),
        };
        // Only the columns of the result can be sorted by.
        let mut keys = Vec::new();
        for key in order {
            let place = match output_place(&key.expr, &query.columns)? {
                Some(place) => place,
                None => {
                    let what = "invalid UNION/INTERSECT/EXCEPT ORDER BY clause";
                    let error = SqlError::new(state::FEATURE_NOT_SUPPORTED, what)
                        .detail("Only result column names can be used, not expressions or functions.")
                        .hint("Add the expression/function to every SELECT, or move the UNION into a FROM clause.");
                    return Err(self.at(error, &key.expr));
                }
            };
            let ty = query
                .columns
                .get(place)
                .map_or(Oid::TEXT.into(), |column| column.ty);
            keys.push(sort_key(Expr::column(place, ty), key)?);
        }
        let plan = match keys.is_empty() {
            true => query.plan,
            false => Plan::Sort {
                input: Box::new(query.plan),
                keys: keys.clone(),
            },
        };
        Ok(Selected {
            plan,
            columns: query.columns,
            hidden: 0,
            order: keys,
            locks: Vec::new(),
        })
    }
}

/// Removes the hidden columns after the rows were sorted, limited and protected.
pub(super) fn finish(selected: Selected) -> Query {
    let mut plan = selected.plan;
    if !selected.locks.is_empty() {
        plan = Plan::Lock(Box::new(plan), selected.locks);
    }
    if selected.hidden > 0 {
        let columns = selected.columns.iter().enumerate();
        let columns = columns
            .map(|(place, column)| Expr::column(place, column.ty))
            .collect();
        plan = Plan::Project(Box::new(plan), columns);
    }
    Query {
        plan,
        columns: selected.columns,
    }
}

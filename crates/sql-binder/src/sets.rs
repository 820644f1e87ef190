//! Set operations and VALUES.

use sqlparser::ast::{self, SetExpr, SetOperator, SetQuantifier};

use super::locks::Locking;
use super::query::finish;
use super::{Binder, Clause, Scope};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{Plan, Query, QueryColumn, SetOperation};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

impl Binder<'_> {
    pub(super) fn set_operation(
        &mut self,
        left: &SetExpr,
        op: SetOperator,
        quantifier: SetQuantifier,
        right: &SetExpr,
    ) -> SqlResult<Query> {
        let name = match op {
            SetOperator::Union => "UNION",
            SetOperator::Intersect => "INTERSECT",
            SetOperator::Except | SetOperator::Minus => "EXCEPT",
        };
        let items = right;
        let mut left = finish(self.nested(|binder| binder.set_expr(left, &[], &Locking::default()))?);
        let mut right = finish(self.nested(|binder| binder.set_expr(right, &[], &Locking::default()))?);
        if left.columns.len() != right.columns.len() {
            return Err(self.at_column(unequal(name), items, 0));
        }
        for place in 0..left.columns.len() {
            let types = [&left, &right].map(|side| {
                side.columns
                    .get(place)
                    .map_or(Oid::UNKNOWN.into(), |column| column.ty)
            });
            if types.iter().all(|ty| ty.oid == Oid::UNKNOWN) {
                continue;
            }
            let common = self
                .common_type(types, name)
                .map_err(|error| self.at_column(error, items, place))?;
            self.convert(&mut left, place, Some(common), CastContext::Implicit)?;
            self.convert(&mut right, place, Some(common), CastContext::Implicit)?;
        }
        for column in &mut left.columns {
            column.source = (Oid(0), 0);
        }
        Ok(Query {
            plan: Plan::Set {
                operation: match op {
                    SetOperator::Union => SetOperation::Union,
                    SetOperator::Intersect => SetOperation::Intersect,
                    SetOperator::Except | SetOperator::Minus => SetOperation::Except,
                },
                all: matches!(quantifier, SetQuantifier::All),
                inputs: vec![left.plan, right.plan],
            },
            columns: left.columns,
        })
    }

    /// Adds the position of a column of a query.
    pub(super) fn at_column(&self, error: SqlError, query: &SetExpr, place: usize) -> SqlError {
        match query {
            SetExpr::Select(select) => match select.projection.get(place) {
                Some(item) => self.at(error, item),
                None => error,
            },
            SetExpr::Values(values) => match values.rows.first().and_then(|row| row.content.get(place)) {
                Some(value) => self.at(error, value),
                None => error,
            },
            _ => error,
        }
    }

    /// VALUES. Rows with subqueries are queries of their own.
    pub(super) fn values(&mut self, values: &ast::Values) -> SqlResult<Query> {
        let mut rows = Vec::new();
        let mut clauses = Vec::new();
        for row in &values.rows {
            let mut clause = Clause::plain("VALUES");
            let mut exprs = Vec::new();
            for expr in &row.content {
                exprs.push(self.expr(expr, &Scope::default(), &mut clause)?);
            }
            rows.push(exprs);
            clauses.push(clause);
        }
        let width = rows.first().map_or(0, Vec::len);
        if let Some(other) = rows.iter().position(|row| row.len() != width) {
            let what = "VALUES lists must all be the same length";
            let error = SqlError::new(state::SYNTAX_ERROR, what);
            let first = values.rows.get(other).and_then(|row| row.content.first());
            return Err(match first {
                Some(first) => self.at(error, first),
                None => error,
            });
        }
        let mut columns = Vec::new();
        for place in 0..width {
            let types = rows.iter().filter_map(|row| row.get(place)).map(|expr| expr.ty);
            let are_open = types.clone().all(|ty| ty.oid == Oid::UNKNOWN);
            let ty = if are_open {
                Oid::UNKNOWN.into()
            } else {
                self.common_type(types, "VALUES")?
            };
            if !are_open {
                for expr in rows.iter_mut().filter_map(|row| row.get_mut(place)) {
                    let old = std::mem::replace(expr, Expr::null(ty));
                    *expr = self.coerce(old, ty, CastContext::Implicit)?;
                }
            }
            columns.push(QueryColumn {
                name: format!("column{}", place + 1),
                ty,
                source: (Oid(0), 0),
            });
        }
        let plan = if clauses.iter().all(|clause| clause.subqueries.is_empty()) {
            Plan::Values(rows)
        } else {
            let each = rows.into_iter().zip(clauses).map(|(mut row, mut clause)| {
                let input = clause.apply(Plan::one_row(), &mut 0, &mut row);
                Plan::Project(Box::new(input), row)
            });
            Plan::Set {
                operation: SetOperation::Union,
                all: true,
                inputs: each.collect(),
            }
        };
        Ok(Query { plan, columns })
    }

    /// Converts a column of a query. Without a type, a literal that has none becomes a text.
    pub(crate) fn convert(
        &mut self,
        query: &mut Query,
        place: usize,
        to: Option<Type>,
        context: CastContext,
    ) -> SqlResult<()> {
        let Some(column) = query.columns.get_mut(place) else {
            return Ok(());
        };
        let from = column.ty;
        let to = to.unwrap_or(if from.oid == Oid::UNKNOWN {
            Oid::TEXT.into()
        } else {
            from
        });
        if from == to {
            return Ok(());
        }
        column.ty = to;
        if from.oid == Oid::UNKNOWN && self.retype(&mut query.plan, place, to)? {
            return Ok(());
        }
        let mut exprs = Vec::new();
        for (other, column) in query.columns.iter().enumerate() {
            exprs.push(if other == place {
                let from = if from.oid == Oid::UNKNOWN {
                    Oid::TEXT.into()
                } else {
                    from
                };
                let context = if from.oid == Oid::TEXT {
                    CastContext::Explicit
                } else {
                    context
                };
                self.coerce(Expr::column(other, from), to, context)?
            } else {
                Expr::column(other, column.ty)
            });
        }
        let plan = std::mem::replace(&mut query.plan, Plan::one_row());
        query.plan = Plan::Project(Box::new(plan), exprs);
        Ok(())
    }

    /// Gives a type to the literals of a column where they are written. Returns whether it was
    /// possible.
    fn retype(&mut self, plan: &mut Plan, place: usize, to: Type) -> SqlResult<bool> {
        let change = |binder: &mut Self, exprs: &mut Vec<Expr>| -> SqlResult<bool> {
            let Some(expr) = exprs.get_mut(place) else {
                return Ok(false);
            };
            let is_open =
                expr.ty.oid == Oid::UNKNOWN && !matches!(expr.kind, Kind::Column(_) | Kind::Outer(..));
            if is_open {
                let old = std::mem::replace(expr, Expr::null(to));
                *expr = binder.coerce(old, to, CastContext::Assignment)?;
            }
            Ok(is_open)
        };
        match plan {
            Plan::Project(_, exprs) => change(self, exprs),
            Plan::Values(rows) => {
                for row in rows {
                    if !change(self, row)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Plan::Set { inputs, .. } => {
                for input in inputs {
                    if !self.retype(input, place, to)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Plan::Limit { input, .. } | Plan::With { body: input, .. } => self.retype(input, place, to),
            _ => Ok(false),
        }
    }
}

pub(super) fn unequal(name: &str) -> SqlError {
    let what = format!("each {name} query must have the same number of columns");
    SqlError::new(state::SYNTAX_ERROR, what)
}

//! Subqueries in expressions.

use sqlparser::ast::{self, BinaryOperator};

use super::operators::symbol;
use super::registry;
use super::{BOOL, Binder, Clause, Scope};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{CallPointer, Expr, Kind};
use meridian_sql_ir::plan::{Plan, Subquery, SubqueryKind};
use meridian_sql_types::stack::span_of;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

impl Binder<'_> {
    pub(super) fn quantified(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        is_all: bool,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let symbol = symbol(op)?;
        let written = left;
        let left = self.expr(written, scope, clause)?;
        let mut inner = right;
        while let ast::Expr::Nested(nested) = inner {
            inner = nested;
        }
        if let ast::Expr::Subquery(query) = inner {
            return self
                .quantified_subquery(left, &symbol, query, is_all, scope, clause)
                .map_err(|error| error.at(self.after(written, &symbol)));
        }
        let array = self.expr(right, scope, clause)?;
        self.any(left, &symbol, array, is_all)
            .map_err(|error| error.at(self.after(written, &symbol)))
    }

    pub(super) fn quantified_subquery(
        &mut self,
        left: Expr,
        symbol: &str,
        query: &ast::Query,
        is_all: bool,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let lefts = match left.kind {
            Kind::Row(fields) => fields,
            kind => vec![Expr { kind, ty: left.ty }],
        };
        let (mut bound, is_correlated) = self.inner_query(query, scope)?;
        if bound.columns.len() != lefts.len() {
            let what = if bound.columns.len() > lefts.len() {
                "many"
            } else {
                "few"
            };
            return Err(SqlError::new(
                state::SYNTAX_ERROR,
                format!("subquery has too {what} columns"),
            ));
        }
        let (mut left, mut calls, mut exprs) = (Vec::new(), Vec::new(), Vec::new());
        let mut has_one_type = true;
        for (place, (value, column)) in lefts.into_iter().zip(&bound.columns).enumerate() {
            let operator = self.find_operator(symbol, &[value.ty.oid, column.ty.oid])?;
            let wanted = [operator.left.unwrap_or(value.ty.oid), operator.right];
            let resolved =
                registry::resolve(&wanted, &[value.ty.oid, column.ty.oid], self).unwrap_or(wanted.to_vec());
            let (Some(left_type), Some(right_type)) = (resolved.first(), resolved.get(1)) else {
                return Err(SqlError::internal("an operator has two sides"));
            };
            has_one_type &= left_type == right_type && *left_type != Oid::BPCHAR;
            left.push(self.coerce(value, (*left_type).into(), CastContext::Implicit)?);
            let right = Expr::column(place, column.ty);
            exprs.push(self.coerce(right, (*right_type).into(), CastContext::Implicit)?);
            calls.push(CallPointer(operator.call));
        }
        bound.plan = Plan::Project(Box::new(bound.plan), exprs);
        let kind = SubqueryKind::Quantified {
            left,
            calls,
            is_equality: symbol == "=" && has_one_type,
            is_all,
        };
        Ok(add_subquery(clause, bound.plan, kind, is_correlated, BOOL))
    }

    pub(super) fn scalar_subquery(
        &mut self,
        query: &ast::Query,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let (bound, is_correlated) = self.inner_query(query, scope)?;
        let [column] = bound.columns.as_slice() else {
            // At the parenthesis before it.
            let place = self
                .position(span_of(query))
                .and_then(|place| place.checked_sub(1));
            let what = "subquery must return only one column";
            return Err(SqlError::new(state::SYNTAX_ERROR, what).at(place));
        };
        let ty = column.ty;
        Ok(add_subquery(
            clause,
            bound.plan,
            SubqueryKind::Scalar,
            is_correlated,
            ty,
        ))
    }

    /// The columns of the only row of a subquery: `(a, b) = (SELECT …)`.
    pub(crate) fn row_subquery(
        &mut self,
        query: &ast::Query,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Vec<Expr>> {
        let (bound, is_correlated) = self.inner_query(query, scope)?;
        let types: Vec<Type> = bound.columns.iter().map(|column| column.ty).collect();
        let record = add_subquery(
            clause,
            bound.plan,
            SubqueryKind::Row,
            is_correlated,
            Oid::RECORD.into(),
        );
        let field = |(place, ty): (usize, Type)| Expr {
            kind: Kind::Field(Box::new(record.clone()), place),
            ty,
        };
        Ok(types.into_iter().enumerate().map(field).collect())
    }

    /// ARRAY(SELECT …)
    pub(crate) fn array_subquery(
        &mut self,
        query: &ast::Query,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let (bound, is_correlated) = self.inner_query(query, scope)?;
        let [column] = bound.columns.as_slice() else {
            return Err(SqlError::new(
                state::SYNTAX_ERROR,
                "subquery must return only one column",
            ));
        };
        let element = column.ty.oid;
        let array = self
            .array_of(element)
            .ok_or_else(|| SqlError::unsupported("an array of this type"))?;
        let kind = SubqueryKind::Array(element);
        Ok(add_subquery(
            clause,
            bound.plan,
            kind,
            is_correlated,
            array.into(),
        ))
    }

    pub(super) fn subquery(
        &mut self,
        query: &ast::Query,
        kind: SubqueryKind,
        ty: Type,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let (bound, is_correlated) = self.inner_query(query, scope)?;
        Ok(add_subquery(clause, bound.plan, kind, is_correlated, ty))
    }

    /// Binds a query inside an expression. The second value tells whether it refers to enclosing
    /// rows.
    pub(super) fn inner_query(
        &mut self,
        query: &ast::Query,
        scope: &Scope,
    ) -> SqlResult<(meridian_sql_ir::plan::Query, bool)> {
        self.outer.push(scope.clone());
        let bound = self.query(query);
        self.outer.pop();
        let mut bound = bound?;
        let mut is_correlated = false;
        bound.plan.transform(0, &mut |expr, depth| {
            expr.walk(&mut |part| {
                is_correlated |= matches!(part.kind, Kind::Outer(level, _) if level >= depth);
            });
        });
        Ok((bound, is_correlated))
    }
}

fn add_subquery(clause: &mut Clause, plan: Plan, kind: SubqueryKind, is_correlated: bool, ty: Type) -> Expr {
    let kind = clause.add(Subquery {
        plan,
        kind,
        is_correlated,
    });
    Expr { kind, ty }
}

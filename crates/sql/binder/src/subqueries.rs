//! Subqueries in expressions.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{Query, QueryColumn, Subquery, SubqueryKind};
use meridian_sql_parser::ast::{self, Location, Quantifier};
use meridian_sql_types::{SqlError, SqlResult, Type};

use crate::operators::Operand;
use crate::{BOOL, Binder};

impl Binder<'_> {
    pub(crate) fn exists(&mut self, query: &ast::Query) -> SqlResult<Expr> {
        Ok(value_of(self.inner_query(query)?, SubqueryKind::Exists, BOOL))
    }

    pub(crate) fn scalar_subquery(&mut self, query: &ast::Query, location: Location) -> SqlResult<Expr> {
        let query = self.inner_query(query)?;
        let column = only_column(&query)?;
        self.exprs.subquery_names.insert(location.0, column.name.clone());
        let ty = column.ty;
        Ok(value_of(query, SubqueryKind::Scalar, ty))
    }

    pub(crate) fn array_subquery(&mut self, query: &ast::Query) -> SqlResult<Expr> {
        let query = self.inner_query(query)?;
        let ty = self.with_dimension(only_column(&query)?.ty)?;
        Ok(value_of(query, SubqueryKind::Array, ty))
    }

    /// Compares a value or a row with the rows of a query; without a quantifier, with its only row.
    pub(crate) fn compare_subquery(
        &mut self,
        left: &ast::Expr,
        symbol: &str,
        quantifier: Option<Quantifier>,
        query: &ast::Query,
    ) -> SqlResult<Expr> {
        let query = self.inner_query(query)?;
        let left = match self.operand(left)? {
            // In legacy definitions, a whole-row reference counts as a row constructor.
            Operand::Value(Expr {
                kind: Kind::NamedRow(fields, _),
                ..
            }) if self.is_lenient() => fields,
            operand => operand.into_fields(),
        };
        if left.len() != query.columns.len() {
            let amount = if query.columns.len() > left.len() {
                "many"
            } else {
                "few"
            };
            return Err(SqlError::syntax(format!("subquery has too {amount} columns")));
        }
        let right = query
            .columns
            .iter()
            .map(|column| Expr::var(column.id, column.ty))
            .collect();
        let test = self.compare(symbol, Operand::Row(left), Operand::Row(right))?;
        let kind = match quantifier {
            Some(Quantifier::Any) => SubqueryKind::Any(test),
            Some(Quantifier::All) => SubqueryKind::All(test),
            None => SubqueryKind::Compare(test),
        };
        Ok(value_of(query, kind, BOOL))
    }

    fn inner_query(&mut self, query: &ast::Query) -> SqlResult<Query> {
        let clause = self.level.clause;
        if !clause.allows_subqueries() && !self.is_lenient() {
            let message = format!("cannot use subquery in {}", clause.name().trim_end_matches('s'));
            return Err(SqlError::no_feature(message));
        }
        self.query(query)
    }
}

fn only_column(query: &Query) -> SqlResult<&QueryColumn> {
    match query.columns.as_slice() {
        [column] => Ok(column),
        _ => Err(SqlError::syntax("subquery must return only one column")),
    }
}

fn value_of(query: Query, kind: SubqueryKind, ty: Type) -> Expr {
    let query = query.into();
    Expr::new(Kind::Subquery(Box::new(Subquery { query, kind })), ty)
}

//! The names of output columns.

use std::collections::BTreeMap;

use meridian_sql_parser::ast::{self, ExprKind, Indirection, QueryBody};
use meridian_sql_types::stack::with_stack;

use crate::Binder;

/// The name of an output column without an alias; `None` stands for `?column?`.
pub fn output_name(expr: &ast::Expr) -> Option<String> {
    name(expr, &BTreeMap::new()).map(str::to_owned)
}

impl Binder<'_> {
    /// The same for an expression that has just been bound, which also sees through `(SELECT * …)`.
    pub(crate) fn bound_output_name(&self, expr: &ast::Expr) -> Option<String> {
        name(expr, &self.exprs.subquery_names).map(str::to_owned)
    }
}

/// The name of the column of each bound subquery, by the subquery's offset.
type Subqueries = BTreeMap<u32, String>;

fn name<'e>(expr: &'e ast::Expr, bound: &'e Subqueries) -> Option<&'e str> {
    strong_name(expr, bound).or_else(|| weak_name(expr))
}

/// A name that survives an enclosing cast or CASE.
fn strong_name<'e>(expr: &'e ast::Expr, bound: &'e Subqueries) -> Option<&'e str> {
    with_stack(|| match &expr.kind {
        ExprKind::Column(parts) | ExprKind::Star(parts) => parts.last().map(String::as_str),
        ExprKind::Indirection { base, path } => {
            let field = path.iter().rev().find_map(|step| match step {
                Indirection::Field(name) => Some(name.value.as_str()),
                _ => None,
            });
            field.or_else(|| strong_name(base, bound))
        }
        ExprKind::Cast { operand, .. } | ExprKind::Collate { operand, .. } => strong_name(operand, bound),
        ExprKind::Case { otherwise, .. } => strong_name(otherwise.as_ref()?, bound),
        ExprKind::Call(call) if call.sql_syntax && call.name.name == "is_document" => None,
        ExprKind::Call(call) if call.name.name == ast::IS_JSON => None,
        ExprKind::Call(call) => Some(call.name.name.as_str()),
        ExprKind::ValueFunction { function, .. } => Some(function.name()),
        ExprKind::Subquery(query) => bound
            .get(&expr.location.0)
            .map(String::as_str)
            .or_else(|| first_column(query, bound))
            .or(Some("?column?")),
        ExprKind::Exists(_) => Some("exists"),
        ExprKind::Array(_) | ExprKind::ArraySubquery(_) => Some("array"),
        ExprKind::Row { .. } => Some("row"),
        ExprKind::Coalesce(_) => Some("coalesce"),
        ExprKind::Greatest(_) => Some("greatest"),
        ExprKind::Least(_) => Some("least"),
        ExprKind::NullIf(..) => Some("nullif"),
        ExprKind::Grouping(_) => Some("grouping"),
        _ => None,
    })
}

fn weak_name(mut expr: &ast::Expr) -> Option<&str> {
    loop {
        match &expr.kind {
            ExprKind::Cast { type_name, .. } => return Some(&type_name.name.name),
            ExprKind::Case { .. } => return Some("case"),
            ExprKind::Indirection { base: inner, .. } | ExprKind::Collate { operand: inner, .. } => {
                expr = inner
            }
            _ => return None,
        }
    }
}

fn first_column<'e>(mut query: &'e ast::Query, bound: &'e Subqueries) -> Option<&'e str> {
    loop {
        match &query.body {
            QueryBody::Values(_) => return Some("column1"),
            QueryBody::SetOperation { operands, .. } => query = operands.first()?,
            QueryBody::Select(select) => {
                let ast::SelectItem { expr, alias } = select.items.first()?;
                let alias = alias.as_ref().map(|alias| alias.value.as_str());
                return alias.or_else(|| name(expr, bound));
            }
        }
    }
}

//! ORDER BY.

use sqlparser::ast::{self, OrderByExpr, OrderBySort, Value};

use super::{Binder, Clause, Scope, ident};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::plan::{QueryColumn, SortKey};
use meridian_sql_types::{SqlError, SqlResult};

impl Binder<'_> {
    /// The keys of an ORDER BY within a call or a window.
    pub(crate) fn sort_keys(
        &mut self,
        order: &[OrderByExpr],
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Vec<SortKey>> {
        let mut keys = Vec::new();
        for key in order {
            let expr = self.expr(&key.expr, scope, clause)?;
            keys.push(sort_key(self.settled(expr)?, key)?);
        }
        Ok(keys)
    }
}

/// The result column that ORDER BY names by its number or its name.
pub(super) fn output_place(expr: &ast::Expr, columns: &[QueryColumn]) -> SqlResult<Option<usize>> {
    match expr {
        ast::Expr::Value(value) => {
            let Value::Number(number, _) = &value.value else {
                let what = "non-integer constant in ORDER BY";
                return match value.value {
                    Value::Placeholder(_) => Ok(None),
                    _ => Err(SqlError::new(state::SYNTAX_ERROR, what)),
                };
            };
            let place = number
                .parse::<usize>()
                .ok()
                .and_then(|number| number.checked_sub(1));
            match place.filter(|place| *place < columns.len()) {
                Some(place) => Ok(Some(place)),
                None => {
                    let what = format!("ORDER BY position {number} is not in select list");
                    Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what))
                }
            }
        }
        ast::Expr::Identifier(name) => {
            let name = ident(name);
            let mut found = columns
                .iter()
                .enumerate()
                .filter(|(_, column)| column.name == name);
            let first = found.next().map(|(place, _)| place);
            if found.next().is_some() {
                return Err(SqlError::new(
                    state::AMBIGUOUS_COLUMN,
                    format!("ORDER BY \"{name}\" is ambiguous"),
                ));
            }
            Ok(first)
        }
        _ => Ok(None),
    }
}

pub(super) fn sort_key(expr: Expr, key: &OrderByExpr) -> SqlResult<SortKey> {
    let is_descending = match &key.options.sort {
        None | Some(OrderBySort::Asc) => false,
        Some(OrderBySort::Desc) => true,
        Some(OrderBySort::Using(operator)) => match operator.to_string().as_str() {
            "<" => false,
            ">" => true,
            _ => return Err(SqlError::unsupported("ORDER BY … USING with this operator")),
        },
    };
    Ok(SortKey {
        expr,
        is_descending,
        nulls_first: key.options.nulls_first.unwrap_or(is_descending),
    })
}

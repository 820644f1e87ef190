//! Errors about values that are not unique.

use meridian_sql_ir::catalog::Table;
use meridian_sql_types::error::{ErrorNames, state};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::types::text;
use meridian_sql_types::{Datum, SqlError};

/// The error for a new index that cannot be unique. `place`: that of the index.
pub(crate) fn not_unique(table: &Table, rules: &TableRules, place: usize, row: &Row, env: &Env) -> SqlError {
    let name = table.indexes.get(place).map_or("", |index| &index.name);
    let what = format!("could not create unique index \"{name}\"");
    let key = key_text(table, rules, place, row, env);
    SqlError::new(state::UNIQUE_VIOLATION, what)
        .detail(format!("Key {key} is duplicated."))
        .names(ErrorNames {
            schema: Some(env.catalog.schema_name(table.schema).to_owned()),
            table: Some(table.name.clone()),
            constraint: Some(name.to_owned()),
            ..ErrorNames::default()
        })
}

/// The columns of an index and their values in a row: `(a, b)=(1, 2)`.
pub(super) fn key_text(table: &Table, rules: &TableRules, place: usize, row: &Row, env: &Env) -> String {
    let (mut names, mut values) = (Vec::new(), Vec::new());
    let parts = table.indexes.get(place).map(|index| index.columns.as_slice());
    let exprs = rules.indexes.get(place).map(|(columns, _)| columns.as_slice());
    for (part, expr) in parts.unwrap_or_default().iter().zip(exprs.unwrap_or_default()) {
        let name = table.column(part.column).map(|column| column.name.clone());
        let name = name.or_else(|| {
            let text = part.expression.as_ref()?;
            let is_call = matches!(
                crate::syntax::expression(text),
                Ok(sqlparser::ast::Expr::Function(_))
            );
            Some(if is_call {
                text.clone()
            } else {
                format!("({text})")
            })
        });
        names.push(name.unwrap_or_default());
        values.push(
            expr.eval(row, env)
                .map_or_else(|_| "?".to_owned(), |value| shown(&value, expr.ty, env)),
        );
    }
    format!("({})=({})", names.join(", "), values.join(", "))
}

/// A value as errors show it.
pub(crate) fn shown(value: &Datum, ty: meridian_sql_types::Type, env: &Env) -> String {
    if value.is_null() {
        return "null".to_owned();
    }
    let mut out = String::new();
    text::write(value, ty, &env.context, &mut out);
    if out.chars().count() > 64 {
        out = out.chars().take(64).chain("...".chars()).collect();
    }
    out
}

//! Errors for unique violations.

use meridian_sql_ir::catalog::{Catalog, Table, definition_text, is_legacy_definition};
use meridian_sql_ir::expr::{Env, Expr, Kind, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::error::{ErrorNames, state};
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::types::text;
use meridian_sql_types::{Datum, SqlError};

use crate::Acting;

/// The error for a new index that cannot be unique. `position`: that of the index.
pub fn not_unique(table: &Table, rules: &TableRules, position: usize, row: &Row, env: &Acting) -> SqlError {
    let name = table.indexes.get(position).map_or("", |index| &index.name);
    let what = format!("could not create unique index \"{name}\"");
    let key = key_text(table, rules, position, row, env);
    violation(state::UNIQUE_VIOLATION, what, table, name, env).detail(format!("Key {key} is duplicated."))
}

/// An error that names a violated constraint.
pub(crate) fn violation(code: &'static str, what: String, table: &Table, name: &str, env: &Env) -> SqlError {
    SqlError::new(code, what).names(constraint_names(table, name, env))
}

/// The fields of an error that name a table, and perhaps one of its columns.
pub fn table_names(table: &Table, column: Option<&str>, catalog: &Catalog) -> ErrorNames {
    ErrorNames {
        schema: Some(catalog.schema_name(table.schema).to_owned()),
        table: Some(table.name.clone()),
        column: column.map(str::to_owned),
        ..ErrorNames::default()
    }
}

/// The fields of an error that name a violated constraint.
pub fn constraint_names(table: &Table, constraint: &str, env: &Env) -> ErrorNames {
    ErrorNames {
        constraint: Some(constraint.to_owned()),
        ..table_names(table, None, &env.catalog)
    }
}

/// The columns of an index and their values in a row: `(a, b)=(1, 2)`.
pub(super) fn key_text(
    table: &Table,
    rules: &TableRules,
    position: usize,
    row: &Row,
    env: &Acting,
) -> String {
    let (mut names, mut values) = (Vec::new(), Vec::new());
    let parts = table.indexes.get(position).map(|index| index.columns.as_slice());
    let exprs = rules.indexes.get(position).map(|(columns, _)| columns.as_slice());
    for (part, expr) in parts.unwrap_or_default().iter().zip(exprs.unwrap_or_default()) {
        let name = table
            .column(part.column)
            .map(|column| quote_identifier(&column.name).to_string());
        let name = name.or_else(|| Some(expression_name(part.expression.as_ref()?, expr, env)));
        names.push(name.unwrap_or_default());
        values.push(
            expr.eval(row, env)
                .map_or_else(|_| "?".to_owned(), |value| shown(&value, expr.ty, env)),
        );
    }
    format!("({})=({})", names.join(", "), values.join(", "))
}

/// A value as errors show it.
pub fn shown(value: &Datum, ty: meridian_sql_types::Type, env: &Env) -> String {
    if value.is_null() {
        return "null".to_owned();
    }
    let mut out = text::to_string(value, ty, &env.context);
    if out.chars().count() > 64 {
        out = out.chars().take(64).chain("...".chars()).collect();
    }
    out
}

/// An index expression as CREATE INDEX writes it: in parentheses, unless it looks like a call.
/// Legacy definitions were stored that way.
fn expression_name(stored: &str, expr: &Expr, env: &Env) -> String {
    let is_call = match &expr.kind {
        Kind::Call { function, .. } => !function.is_operator,
        kind => matches!(
            kind,
            Kind::VariadicCall { .. } | Kind::Routine { .. } | Kind::Coalesce(_) | Kind::Extreme(..)
        ),
    };
    let mut text = definition_text(stored);
    if let Kind::Routine { callee, args: _ } = &expr.kind {
        let (schema, path) = (
            env.catalog.schema_name(callee.routine.schema),
            env.context.settings.search_path(),
        );
        if path.iter().any(|name| name == schema) {
            text = text
                .strip_prefix(&format!("{}.", quote_identifier(schema)))
                .unwrap_or(text);
        }
    }
    if is_call || is_legacy_definition(stored) {
        text.to_owned()
    } else {
        format!("({text})")
    }
}

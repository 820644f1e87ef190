//! Columns by their names.

use sqlparser::ast::{self, Ident, Spanned};

use super::expr::row;
use super::{Binder, Clause, Scope, ident};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

impl Binder<'_> {
    /// A column, or a whole row if the name is that of a table.
    pub(super) fn column(&mut self, parts: &[Ident], scope: &Scope) -> SqlResult<Expr> {
        let names: Vec<String> = parts.iter().map(ident).collect();
        let (schema, table, name) = match names.as_slice() {
            [name] => (None, None, name),
            [table, name] => (None, Some(table.as_str()), name),
            [.., schema, table, name] => (Some(schema.as_str()), Some(table.as_str()), name),
            [] => return Err(SqlError::internal("a column without a name")),
        };
        if let Some(place) = scope.find(schema, table, name)? {
            let ty = self.found_column(parts, scope, place);
            return Ok(Expr::column(place, ty));
        }
        for (level, outer) in self.outer.iter().rev().enumerate() {
            if let Some(place) = outer.find(schema, table, name)? {
                let ty = self.found_column(parts, outer, place);
                return Ok(Expr {
                    kind: Kind::Outer(level, place),
                    ty,
                });
            }
        }
        if let (None, Some(written), true) = (table, parts.last(), scope.has_table(name)) {
            self.mention_table(written, scope);
            let fields = scope.star(Some(name)).into_iter().filter_map(|place| {
                let column = scope.columns.get(place)?;
                Some(Expr::column(place, column.ty))
            });
            return Ok(row(fields.collect()));
        }
        if let Some(found) = self.system_column(table, name, scope)? {
            if let [.., table, _] = parts {
                self.mention_table(table, scope);
            }
            return Ok(found);
        }
        if let Some(error) = table.and_then(|table| self.hidden_by_alias(table, scope)) {
            return Err(error);
        }
        Err(match table {
            Some(table)
                if !scope.has_table(table) && !self.outer.iter().any(|outer| outer.has_table(table)) =>
            {
                let what = format!("missing FROM-clause entry for table \"{table}\"");
                SqlError::new(state::UNDEFINED_TABLE, what)
            }
            Some(table) => SqlError::new(
                state::UNDEFINED_COLUMN,
                format!("column {table}.{name} does not exist"),
            ),
            None => SqlError::new(
                state::UNDEFINED_COLUMN,
                format!("column \"{name}\" does not exist"),
            ),
        })
    }

    /// The type of the column at this place of a scope, which these words have named.
    fn found_column(&self, parts: &[Ident], scope: &Scope, place: usize) -> Type {
        let Some(column) = scope.columns.get(place) else {
            return Oid::UNKNOWN.into();
        };
        self.mention_column(parts, column);
        column.ty
    }

    /// Remembers where a column stands.
    pub(super) fn mention(&self, column: Expr, expr: &ast::Expr, clause: &mut Clause) -> Expr {
        if let (Kind::Column(place), false) = (&column.kind, clause.is_in_aggregate) {
            clause.mentions.push((*place, self.position(expr.span())));
        }
        column
    }

    /// The error for the name of a table that has an alias.
    fn hidden_by_alias(&self, table: &str, scope: &Scope) -> Option<SqlError> {
        if scope.has_table(table) || self.outer.iter().any(|outer| outer.has_table(table)) {
            return None;
        }
        let column = scope.columns.iter().find(|column| {
            let source = self.catalog.table(column.source.0);
            source.is_some_and(|source| source.name == table)
        })?;
        let what = format!("invalid reference to FROM-clause entry for table \"{table}\"");
        let alias = column.table.as_deref().unwrap_or_default();
        let hint = format!("Perhaps you meant to reference the table alias \"{alias}\".");
        Some(SqlError::new(state::UNDEFINED_TABLE, what).hint(hint))
    }
}

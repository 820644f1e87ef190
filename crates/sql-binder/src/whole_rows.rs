//! Whole rows as arguments of functions.

use sqlparser::ast;

use super::coerce::text_constant;
use super::expr::row;
use super::{Binder, Clause, Scope};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_types::{Oid, SqlResult};

/// Functions that turn a row into an object with the names of its columns.
const ROW_TO_JSON: [&str; 11] = [
    "row_to_json",
    "to_json",
    "to_jsonb",
    "json_agg",
    "jsonb_agg",
    "json_build_object",
    "jsonb_build_object",
    "json_build_array",
    "jsonb_build_array",
    "json_object_agg",
    "jsonb_object_agg",
];

impl Binder<'_> {
    /// A whole row as an argument. `name`: the function that gives it the names of its columns, for
    /// those that show them.
    pub(super) fn whole_row(&mut self, table: &str, scope: &Scope, name: Option<&str>) -> SqlResult<Expr> {
        let (mut names, mut values) = (Vec::new(), Vec::new());
        let mut certain = None;
        for place in scope.star(Some(table)) {
            let Some(column) = scope.columns.get(place) else {
                continue;
            };
            names.push(text_constant(column.name.as_str()));
            values.push(Expr::column(place, column.ty));
            let source = self.catalog.table(column.source.0);
            let is_certain = source.is_some_and(|source| {
                let id = u32::try_from(column.source.1).unwrap_or_default();
                source
                    .columns
                    .iter()
                    .any(|column| column.id == id && column.not_null)
            });
            if is_certain {
                certain = Some(Expr::column(place, column.ty));
            }
        }
        let value = match name {
            None => row(values),
            Some(name) => {
                let pairs = names.into_iter().zip(values).flat_map(<[Expr; 2]>::from);
                Expr {
                    kind: self.function(name, pairs.collect())?.kind,
                    ty: Oid::RECORD.into(),
                }
            }
        };
        // A column that is never NULL tells the rows that an outer join has not found.
        let Some(column) = certain else {
            return Ok(value);
        };
        let is_missing = Expr {
            kind: Kind::IsNull(Box::new(column)),
            ty: super::BOOL,
        };
        Ok(Expr {
            kind: Kind::Case(vec![(is_missing, Expr::null(value.ty))], Box::new(value)),
            ty: Oid::RECORD.into(),
        })
    }

    /// An argument. A whole row becomes an object with the names of its columns where they are
    /// shown.
    pub(super) fn argument(
        &mut self,
        function: &str,
        arg: &ast::Expr,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        if let ast::Expr::Identifier(name) = arg {
            let table = super::ident(name);
            if scope.find(None, None, &table)?.is_none() && scope.has_table(&table) {
                self.mention_table(name, scope);
                return self.whole_row(&table, scope, naming(function));
            }
        }
        self.expr(arg, scope, clause)
    }
}

/// The function that gives a row the names of its columns, for the argument of a function that
/// shows them.
pub(super) fn naming(function: &str) -> Option<&'static str> {
    let is_binary = function.starts_with("jsonb") || function == "to_jsonb";
    let name = if is_binary {
        "named_row_to_jsonb"
    } else {
        "named_row_to_json"
    };
    ROW_TO_JSON.contains(&function).then_some(name)
}

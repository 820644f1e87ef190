//! JSON_TABLE. One function yields the item and its number for each of the row paths. The columns
//! are JSON_VALUE, JSON_QUERY or JSON_EXISTS over these items.

use meridian_sql_functions::Rows;
use meridian_sql_functions::json::sql;
use meridian_sql_ir::expr::{ColumnId, Env, Expr};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::FunctionCall;
use meridian_sql_parser::ast::{self, JsonBehavior, JsonClauses, JsonColumn, JsonForm, JsonTypedColumn};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::types::json::{datum, write_string};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::Functions;
use crate::Binder;
use crate::calls::sql_json::paths::is_handled;
use crate::scope::ScopeColumn;

/// Takes the document, the variables, and whether errors are raised; then each path with the number
/// of its parent. A row has the variables, and then an item and its number for each path.
static ROWS: Descriptor = Descriptor::catalog_set("json_table", &[Oid::ANY], &[], rows).variadic();

/// The parent of the first path.
const ROOT: i32 = -1;

/// The call of [`ROWS`] while its paths are collected.
struct Paths {
    args: Vec<Expr>,
    columns: Vec<ColumnId>,
    variables: ColumnId,
    /// The arguments of the written call.
    values: Vec<Expr>,
}

/// The form that computes a column of this type.
pub(crate) fn form_of(column: &JsonTypedColumn, ty: Oid) -> JsonForm {
    let has_clause =
        column.has_format || column.result.wrapper.is_some() || column.result.omit_quotes.is_some();
    match has_clause || matches!(ty, Oid::JSON | Oid::JSONB) || ty.is_composite() || ty.element().is_some() {
        _ if column.exists => JsonForm::Exists,
        true => JsonForm::Query,
        false => JsonForm::Value,
    }
}

/// The path of a column, which by default leads to the member with its name.
pub(crate) fn path_of(column: &JsonTypedColumn) -> String {
    column.path.clone().unwrap_or_else(|| {
        let mut path = "$.".to_owned();
        write_string(&column.name.value, &mut path);
        path
    })
}

impl Binder<'_> {
    pub(super) fn json_table(
        &mut self,
        call: &ast::Call,
        clauses: &JsonClauses,
        all: &mut Functions,
    ) -> SqlResult<()> {
        self.require_newer_sql("SQL/JSON in a definition")?;
        let raises = match (clauses.result.on_empty, clauses.result.on_error) {
            (None, None | Some(JsonBehavior::EmptyArray)) => false,
            (None, Some(JsonBehavior::Error)) => true,
            _ => {
                return Err(
                    SqlError::syntax("invalid ON ERROR behavior").detail("JSON_TABLE takes EMPTY or ERROR.")
                );
            }
        };
        let values = call
            .arguments
            .iter()
            .map(|argument| self.unsettled(&argument.value));
        let mut values = values.collect::<SqlResult<Vec<_>>>()?;
        let [document, path, variables] = self.json_source(&mut values, clauses)?;
        let id = self.new_column();
        let mut paths = Paths {
            args: vec![document, variables, Expr::boolean(raises)],
            columns: vec![id],
            variables: id,
            values,
        };
        self.json_level((path, ROOT), &clauses.columns, &mut paths, all)?;
        all.calls.push(FunctionCall {
            call: Expr::call(&ROWS, paths.args, Oid::RECORD),
            columns: paths.columns,
            is_expanded: true,
        });
        all.returns_rows = true;
        Ok(())
    }

    fn json_path(&mut self, text: &str) -> SqlResult<Expr> {
        let ty = Oid::JSONPATH.into();
        Ok(Expr::constant(
            self.catalog.read_text(text, ty, self.context)?,
            ty,
        ))
    }

    /// Adds a row path with its columns. As in PostgreSQL, those of nested paths come last.
    fn json_level(
        &mut self,
        (path, parent): (Expr, i32),
        columns: &[JsonColumn],
        paths: &mut Paths,
        all: &mut Functions,
    ) -> SqlResult<()> {
        let own = i32::try_from(paths.columns.len() / 2).unwrap_or(i32::MAX);
        let (item, number) = (self.new_column(), self.new_column());
        paths
            .args
            .extend([path, Expr::constant(Datum::Int4(parent), Oid::INT4)]);
        paths.columns.extend([item, number]);
        for column in columns {
            let (name, value) = match column {
                JsonColumn::Ordinality(name) => (name, Expr::var(number, Oid::INT4)),
                JsonColumn::Typed(column) => {
                    let ty = self.json_result_type(&column.type_name)?;
                    let path = self.json_path(&path_of(column))?;
                    let source = [
                        Expr::var(item, Oid::JSONB),
                        path,
                        Expr::var(paths.variables, Oid::JSONB),
                    ];
                    let value = self.json_path_call(
                        form_of(column, ty.oid),
                        source,
                        ty,
                        &column.result,
                        &mut paths.values,
                    )?;
                    (&column.name, self.coerce(value, ty, CastContext::Explicit)?)
                }
                JsonColumn::Nested {
                    path: _,
                    name: _,
                    columns: _,
                } => continue,
            };
            if all.columns.iter().any(|known| known.name == name.value) {
                let what = format!("duplicate JSON_TABLE column or path name: {}", name.value);
                return Err(self.error_at(state::DUPLICATE_ALIAS, what, name.location));
            }
            let id = self.new_column();
            all.columns
                .push(ScopeColumn::new(name.value.clone(), Expr::var(id, value.ty)));
            all.fields.push((id, value));
        }
        for column in columns {
            if let JsonColumn::Nested {
                path,
                name: _,
                columns,
            } = column
            {
                let path = self.json_path(path)?;
                with_stack(|| self.json_level((path, own), columns, paths, all))?;
            }
        }
        Ok(())
    }
}

/// Joins each item with the rows of its nested paths, one path after another.
struct Expansion<'a> {
    env: &'a Env,
    variables: &'a Datum,
    raises: bool,
    paths: &'a [Datum],
    row: Vec<Datum>,
    rows: Vec<Vec<Datum>>,
    held: Held,
}

impl Expansion<'_> {
    /// Adds the rows of all paths with this parent.
    fn expand(&mut self, parent: i32, document: &Datum) -> SqlResult<()> {
        for (own, pair) in (0..).zip(self.paths.chunks(2)) {
            let [path, of] = pair else { continue };
            if of.as_int() != Some(parent.into()) {
                continue;
            }
            let items = match sql::items(&self.env.context, [document, path, self.variables]) {
                Err(error) if !self.raises && is_handled(&error) => Vec::new(),
                items => items?,
            };
            let at = 1 + 2 * own as usize;
            for (number, item) in (1..).zip(items) {
                tick(64);
                let (item, known) = (datum(item)?, self.rows.len());
                self.held.add(size::heap(&item) + size::buffer(&self.row))?;
                (self.row[at], self.row[at + 1]) = (item.clone(), Datum::Int4(number));
                with_stack(|| self.expand(own, &item))?;
                if self.rows.len() == known {
                    self.rows.push(self.row.clone());
                }
            }
            self.row[at..at + 2].fill(Datum::Null);
        }
        Ok(())
    }
}

fn rows(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let [document, variables, Datum::Bool(raises), paths @ ..] = args else {
        return Err(SqlError::internal("JSON_TABLE has unexpected arguments"));
    };
    let mut row = vec![Datum::Null; 1 + paths.len()];
    row[0] = variables.clone();
    let mut expansion = Expansion {
        env,
        variables,
        raises: *raises,
        paths,
        row,
        rows: Vec::new(),
        held: env.context.memory.reserve(0)?.transient(),
    };
    expansion.expand(ROOT, document)?;
    let Expansion { rows, held, .. } = expansion;
    Ok(Box::new(rows.into_iter().map(move |row| {
        // The rows count until the last one is read.
        let _counted = &held;
        Ok(row)
    })))
}

//! Functions in FROM.

pub(crate) mod json_table;
mod records;
mod xml;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, FunctionCall, Plan};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::from::Leaf;
use crate::output::output_name;
use crate::scope::{Range, ScopeColumn, TypedResult};
use crate::{Binder, Clause};
pub(crate) use xml::XmlTable;

/// Functions that run in lockstep.
#[derive(Default)]
struct Functions {
    calls: Vec<FunctionCall>,
    /// The fields of the records for which there are column definition lists.
    fields: Vec<(ColumnId, Expr)>,
    columns: Vec<ScopeColumn>,
    typed_results: Vec<TypedResult>,
    /// Whether one of them returns rows instead of single values.
    returns_rows: bool,
}

/// The name and the arguments of a call that has no further clauses, and may be to a built-in.
fn plain_call(expr: &ast::Expr) -> Option<(&str, Vec<&ast::Expr>)> {
    let ast::ExprKind::Call(call) = &expr.kind else {
        return None;
    };
    let ast::Call {
        name,
        arguments,
        star: false,
        distinct: false,
        variadic: false,
        order_by,
        within_group: false,
        filter: None,
        over: None,
        sql_syntax: false,
        json: None,
    } = &**call
    else {
        return None;
    };
    let is_plain = order_by.is_empty()
        && name.schema.as_ref().is_none_or(|schema| schema == "pg_catalog")
        && arguments.iter().all(|argument| argument.name.is_none());
    is_plain.then(|| {
        (
            name.name.as_str(),
            arguments.iter().map(|argument| &argument.value).collect(),
        )
    })
}

/// The arrays of `unnest(a, b)`, which stands for `ROWS FROM (unnest(a), unnest(b))`.
fn unnested_arrays(function: &ast::TableFunction) -> Option<Vec<&ast::Expr>> {
    let (name, arrays) = plain_call(&function.call)?;
    (name == "unnest" && arrays.len() > 1 && function.definitions.is_empty()).then_some(arrays)
}

fn has_out_parameters(call: &Expr) -> bool {
    matches!(&call.kind, Kind::Call { function, args: _ } if function.columns.len() > 1)
        || matches!(&call.kind, Kind::Routine { callee, args: _ } if callee.routine.returns_outputs())
}

impl Binder<'_> {
    pub(crate) fn table_functions(&mut self, item: &ast::FromFunction) -> SqlResult<Leaf> {
        // Functions see the preceding items even without LATERAL, and ROWS FROM only groups them.
        let ast::FromFunction {
            lateral: _,
            rows_from: _,
            functions,
            with_ordinality,
            alias,
            definitions,
        } = item;
        self.check_outer_definitions(item)?;
        let alias = alias.as_ref().map(|alias| alias.name.value.as_str());
        let mut all = Functions::default();
        for function in functions {
            // The alias of a single function also names its result.
            let alias = alias.filter(|_| functions.len() == 1);
            self.laterally(true, |binder| {
                binder.in_clause(Clause::FromFunction, |binder| {
                    binder.table_function(function, definitions, alias, &mut all)
                })
            })
            .map_err(|error| self.at(error, function.call.start()))?;
        }
        let ordinality = with_ordinality.then(|| self.new_column());
        all.columns
            .extend(ordinality.map(|id| ScopeColumn::new("ordinality".to_owned(), Expr::var(id, Oid::INT8))));
        let name = functions
            .first()
            .and_then(|first| output_name(&first.call))
            .unwrap_or_default();
        self.refuse_lock_of(alias.unwrap_or(&name), "a function")?;
        let is_scalar = all.columns.len() == 1 && !all.returns_rows && !self.is_lenient();
        let result_type = match all.calls.as_slice() {
            [only] if only.is_expanded => Some(only.call.ty.oid),
            _ => None,
        };
        // WITH ORDINALITY adds a column that the type lacks.
        let result_type = result_type.filter(|ty| ty.is_composite() && !*with_ordinality);
        let range = Range {
            is_scalar,
            result_type,
            typed_results: all.typed_results,
            ..Range::new(&name, all.columns)
        };
        Ok(Leaf::new(
            Plan::Functions(all.calls, ordinality).project(all.fields),
            range,
        ))
    }

    /// A column definition list after the alias must describe all columns of one function.
    fn check_outer_definitions(&self, item: &ast::FromFunction) -> SqlResult<()> {
        let Some(first) = item.definitions.first() else {
            return Ok(());
        };
        let what = match item.functions.as_slice() {
            [only] if !only.definitions.is_empty() => {
                "multiple column definition lists are not allowed for the same function"
            }
            [only] if unnested_arrays(only).is_some() => {
                "UNNEST() with multiple arguments cannot have a column definition list"
            }
            [_] if item.with_ordinality && !self.is_lenient() => {
                "WITH ORDINALITY cannot be used with a column definition list"
            }
            [_] => return Ok(()),
            _ => "ROWS FROM() with multiple functions cannot have a column definition list",
        };
        Err(self
            .error_at(state::SYNTAX_ERROR, what, first.name.location)
            .hint("Give each function a column definition list of its own inside ROWS FROM()."))
    }

    fn table_function(
        &mut self,
        function: &ast::TableFunction,
        outer_definitions: &[ast::TypedColumn],
        alias: Option<&str>,
        all: &mut Functions,
    ) -> SqlResult<()> {
        if let Some(table) = XmlTable::of(function) {
            return self.add_xml_table(&table, all);
        }
        if let ast::ExprKind::Call(call) = &function.call.kind
            && let (Some(ast::JsonForm::Table), Some(clauses)) = (call.json_form(), &call.json)
        {
            if !(function.definitions.is_empty() && outer_definitions.is_empty()) {
                return Err(SqlError::syntax(
                    "JSON_TABLE cannot have a column definition list",
                ));
            }
            return self.json_table(call, clauses, all);
        }
        if let Some(arrays) = unnested_arrays(function) {
            for array in arrays {
                let array = self.expr(array)?;
                let call = self.function("unnest", vec![array])?;
                self.add_function(call, "unnest".to_owned(), all)?;
            }
            return Ok(());
        }
        let ast::TableFunction {
            call: written,
            definitions,
        } = function;
        let definitions = if definitions.is_empty() {
            outer_definitions
        } else {
            definitions
        };
        if self.add_json_records(written, definitions, all)? {
            return Ok(());
        }
        let (call, own) = self.table_call(written)?;
        let Some(first) = definitions.first() else {
            let own = own.filter(|_| call.ty.oid != Oid::RECORD);
            let name = own.or(alias.map(str::to_owned)).or_else(|| output_name(written));
            return self.add_function(call, name.unwrap_or_default(), all);
        };
        let what = match call.ty.oid {
            _ if has_out_parameters(&call) => {
                "a column definition list is redundant for a function with OUT parameters"
            }
            ty if ty.is_composite() => {
                "a column definition list is redundant for a function returning a named composite type"
            }
            Oid::RECORD => return self.add_records(call, definitions, all),
            _ => "a column definition list is only allowed for functions returning \"record\"",
        };
        Err(self.error_at(state::SYNTAX_ERROR, what, first.name.location))
    }

    /// Adds a call with a column for each field of its rows, or with one of this name.
    fn add_function(&mut self, call: Expr, name: String, all: &mut Functions) -> SqlResult<()> {
        if !call.ty.oid.is_row() || (self.is_lenient() && !has_out_parameters(&call)) {
            let result = self.add_call(call, all)?;
            all.columns.push(ScopeColumn::new(name, result));
            return Ok(());
        }
        if let Some((definer, attributes)) = call
            .ty
            .oid
            .defining_object()
            .zip(self.catalog.attributes(call.ty.oid))
        {
            all.typed_results.push(TypedResult {
                definer,
                start: all.columns.len(),
                ids: attributes.map(|column| column.id).collect(),
            });
        }
        let mut columns = Vec::new();
        for field in self
            .fields_of(&call)
            .ok_or_else(records::definitions_required)?
            .iter()
        {
            let id = self.new_column();
            let value = self.describe_result(Expr::var(id, field.ty), field.properties.clone());
            columns.push(id);
            all.columns.push(ScopeColumn::new(field.name.clone(), value));
        }
        all.calls.push(FunctionCall {
            call,
            columns,
            is_expanded: true,
        });
        all.returns_rows = true;
        Ok(())
    }

    /// Adds a call, and returns its one result.
    fn add_call(&mut self, call: Expr, all: &mut Functions) -> SqlResult<Expr> {
        let (id, ty) = (self.column_for(&call)?, call.ty);
        all.calls.push(FunctionCall {
            call,
            columns: vec![id],
            is_expanded: false,
        });
        Ok(Expr::var(id, ty))
    }
}

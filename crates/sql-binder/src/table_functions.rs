//! Functions in FROM.

use sqlparser::ast::{self, TableAlias};

use super::calls::set_columns;
use super::coerce::text_constant;
use super::from::{Source, renamed};
use super::names::object_name;
use super::registry::REGISTRY;
use super::{Binder, Clause, Scope, fill, ident};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Slot};
use meridian_sql_ir::plan::{FunctionCall, FunctionPointer, FunctionScan, Join, JoinKind, Plan, QueryColumn, lift};
use crate::syntax::adapt::ROWS_FROM;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Binder<'_> {
    pub(super) fn table_function(
        &mut self,
        name: &ast::ObjectName,
        args: &[ast::FunctionArg],
        with_ordinality: bool,
        alias: Option<&TableAlias>,
    ) -> SqlResult<Source> {
        let (_, name) = object_name(name);
        let mut clause = Clause::plain("functions in FROM");
        if name == ROWS_FROM {
            let mut calls = Vec::new();
            for arg in args {
                calls.push(self.part_of_rows(arg, &mut clause)?);
            }
            return self.functions(calls, with_ordinality, alias, clause);
        }
        let mut bound = Vec::new();
        for arg in args {
            let ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(arg)) = arg else {
                return Err(SqlError::unsupported("named arguments"));
            };
            bound.push(self.expr(arg, &Scope::default(), &mut clause)?);
        }
        if let Some(alias) = alias
            && alias.columns.iter().any(|column| column.data_type.is_some())
        {
            if !clause.subqueries.is_empty() {
                return Err(SqlError::unsupported(format!(
                    "a subquery as an argument of {name}"
                )));
            }
            return self.record_function(&name, bound, alias);
        }
        let call = self.row_source(&name, bound, &mut clause)?;
        self.functions(vec![(name, call)], with_ordinality, alias, clause)
    }

    /// A function within ROWS FROM.
    fn part_of_rows(
        &mut self,
        arg: &ast::FunctionArg,
        clause: &mut Clause,
    ) -> SqlResult<(String, FunctionCall)> {
        let ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(ast::Expr::Function(function))) = arg else {
            return Err(SqlError::unsupported(
                "ROWS FROM with anything but calls of functions",
            ));
        };
        let call = self.bound_call(function, &Scope::default(), clause)?;
        let source = self.row_source(&call.name, call.args, clause)?;
        Ok((call.name, source))
    }

    /// `jsonb_to_recordset(…) AS t(a int, b text)` and the like: objects as rows.
    fn record_function(&mut self, name: &str, args: Vec<Expr>, alias: &TableAlias) -> SqlResult<Source> {
        let (json, elements) = match name {
            "json_to_record" => (Oid::JSON, None),
            "jsonb_to_record" => (Oid::JSONB, None),
            "json_to_recordset" => (Oid::JSON, Some("json_array_elements")),
            "jsonb_to_recordset" => (Oid::JSONB, Some("jsonb_array_elements")),
            _ => {
                let what = "a column definition list is only allowed for functions returning \"record\"";
                return Err(SqlError::new(state::SYNTAX_ERROR, what));
            }
        };
        let arg = args.into_iter().next().unwrap_or_else(|| Expr::null(json));
        let arg = self.coerce(arg, json.into(), CastContext::Implicit)?;
        let call = match elements {
            Some(elements) => self.row_source(elements, vec![arg], &mut Clause::default())?,
            None => FunctionCall {
                function: FunctionPointer::Scalar,
                args: vec![arg],
                width: 1,
            },
        };
        let (mut columns, mut exprs) = (Vec::new(), Vec::new());
        for column in &alias.columns {
            let Some(data_type) = &column.data_type else {
                return Err(SqlError::unsupported("a column without a type beside others"));
            };
            let (name, ty) = (ident(&column.name), self.data_type(data_type)?);
            if self.element_of(ty.oid).is_some() {
                return Err(SqlError::unsupported(format!(
                    "the array {name} in rows made of JSON"
                )));
            }
            let is_json = matches!(ty.oid, Oid::JSON | Oid::JSONB);
            let symbol = if is_json { "->" } else { "->>" };
            let value = self.operator(symbol, Some(Expr::column(0, json)), text_constant(name.as_str()))?;
            exprs.push(self.coerce(value, ty, CastContext::Explicit)?);
            columns.push(QueryColumn {
                name,
                ty,
                source: (Oid(0), 0),
            });
        }
        let scan = Plan::Function(FunctionScan {
            calls: vec![call],
            with_ordinality: false,
        });
        Ok(Source {
            plan: Plan::Project(Box::new(scan), exprs),
            scope: Scope::of(Some(&ident(&alias.name)), &columns),
        })
    }

    pub(super) fn row_source(
        &mut self,
        name: &str,
        args: Vec<Expr>,
        clause: &mut Clause,
    ) -> SqlResult<FunctionCall> {
        if let Some(sets) = REGISTRY.sets.get(name) {
            return self.set_call(name, sets, args);
        }
        let value = self.plain_call(name, args, clause)?;
        Ok(FunctionCall {
            function: FunctionPointer::Scalar,
            args: vec![self.settled(value)?],
            width: 1,
        })
    }

    /// Functions side by side, each with its name.
    pub(super) fn functions(
        &mut self,
        calls: Vec<(String, FunctionCall)>,
        with_ordinality: bool,
        alias: Option<&TableAlias>,
        mut clause: Clause,
    ) -> SqlResult<Source> {
        let alias_name = alias.map(|alias| ident(&alias.name));
        let first = calls.first().map(|(name, _)| name.clone());
        let shown = alias_name.or(first).unwrap_or_default();
        let is_single = calls.len() == 1;
        let mut columns = Vec::new();
        for (name, call) in &calls {
            for (column, ty) in set_columns(call, self) {
                // The alias of a function names its column, too, if that has no name of its own.
                let own = if is_single { &shown } else { name };
                let name = column.map_or_else(|| own.clone(), str::to_owned);
                columns.push(QueryColumn {
                    name,
                    ty: ty.into(),
                    source: (Oid(0), 0),
                });
            }
        }
        if with_ordinality {
            columns.push(QueryColumn {
                name: "ordinality".to_owned(),
                ty: Oid::INT8.into(),
                source: (Oid(0), 0),
            });
        }
        let scope = renamed(Scope::of(Some(&shown), &columns), alias)?;
        let mut scan = FunctionScan {
            calls: calls.into_iter().map(|(_, call)| call).collect(),
            with_ordinality,
        };
        if clause.subqueries.is_empty() {
            return Ok(Source {
                plan: Plan::Function(scan),
                scope,
            });
        }
        // Subqueries in the arguments are computed first, as the left side of a lateral join.
        let values = std::mem::take(&mut clause.subqueries);
        let left_width = values.len();
        for arg in scan.calls.iter_mut().flat_map(|call| &mut call.args) {
            fill(Slot::Subquery, 0, [&mut *arg]);
            lift(arg);
        }
        let right_width = scan.width();
        let joined = Plan::Join(Box::new(Join {
            left: Plan::Apply(Box::new(Plan::one_row()), values),
            right: Plan::Function(scan),
            left_width,
            right_width,
            kind: JoinKind::Inner,
            keys: Vec::new(),
            condition: None,
            is_lateral: true,
            lookup: None,
        }));
        let columns = columns.iter().enumerate();
        let columns = columns
            .map(|(place, column)| Expr::column(left_width + place, column.ty))
            .collect();
        Ok(Source {
            plan: Plan::Project(Box::new(joined), columns),
            scope,
        })
    }
}

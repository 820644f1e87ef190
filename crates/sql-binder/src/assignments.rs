//! SET: new values for columns, or for parts of arrays.

use std::sync::Arc;

use sqlparser::ast::{self, AccessExpr, Assignment, AssignmentTarget};

use super::modify::is_default;
use super::names::object_name;
use super::{Binder, Clause, Scope, ident};
use meridian_sql_ir::catalog::{Column, Identity, Table};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{CallPointer, Expr, Kind};
use meridian_sql_functions::{set_element, set_slice};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

/// The call that gives a part of an array a new value. No statement can name it.
const SET_PART: &str = "array_set";

impl Binder<'_> {
    /// SET: the places of columns with their new values.
    pub(super) fn assignments(
        &mut self,
        assignments: &[Assignment],
        table: &Arc<Table>,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Vec<(usize, Expr)>> {
        let mut set: Vec<(usize, Expr)> = Vec::new();
        // Elements of one array may get values one after another.
        let mut in_parts = Vec::new();
        for assignment in assignments {
            let (names, values) = match &assignment.target {
                AssignmentTarget::ColumnName(name) => (std::slice::from_ref(name), None),
                AssignmentTarget::Tuple(names) => (names.as_slice(), Some(&assignment.value)),
            };
            let mut bound = Vec::new();
            let given: Vec<&ast::Expr> = match values {
                None => vec![&assignment.value],
                Some(ast::Expr::Tuple(values)) => values.iter().collect(),
                Some(ast::Expr::Subquery(query)) => {
                    bound = self.row_subquery(query, scope, clause)?;
                    Vec::new()
                }
                Some(value) => row_fields(value).unwrap_or_else(|| vec![value]),
            };
            if names.len() != given.len().max(bound.len()) {
                let what = "number of columns does not match number of values";
                return Err(SqlError::new(state::SYNTAX_ERROR, what));
            }
            let mut bound = bound.into_iter();
            for (at, name) in names.iter().enumerate() {
                // In PostgreSQL, the first part is the column, and others are fields of it.
                let target = name.0.first().and_then(ast::ObjectNamePart::as_ident);
                let target = target.map_or_else(|| object_name(name).1, ident);
                let (target, subscripts) = match table.named(&target) {
                    None if target.contains('[') => element(&target)?,
                    _ => (target, Vec::new()),
                };
                let place = self.place(table, &target).map_err(|error| self.at(error, name))?;
                let Some(column) = table.columns.get(place) else {
                    continue;
                };
                if !subscripts.is_empty() {
                    let value = match (bound.next(), given.get(at)) {
                        (Some(value), _) => value,
                        (None, Some(expr)) if is_default(expr) => {
                            let what = "cannot set an array element to DEFAULT";
                            return Err(self.at(SqlError::new(state::FEATURE_NOT_SUPPORTED, what), name));
                        }
                        (None, Some(expr)) => self.expr(expr, scope, clause)?,
                        (None, None) => continue,
                    };
                    let known = set.iter_mut().find(|(known, _)| *known == place);
                    let old = match known {
                        Some((_, old)) if in_parts.contains(&place) => old.clone(),
                        Some(_) => return Err(assigned_twice(column)),
                        None => Expr::column(place, column.ty),
                    };
                    let new = self
                        .with_part(column, old, &subscripts, value, scope, clause)
                        .map_err(|error| match given.get(at) {
                            Some(expr) if error.code != state::DATATYPE_MISMATCH => self.at(error, *expr),
                            _ => self.at(error, name),
                        })?;
                    set.retain(|(known, _)| *known != place);
                    set.push((place, new));
                    in_parts.push(place);
                    continue;
                }
                if set.iter().any(|(known, _)| *known == place) {
                    return Err(assigned_twice(column));
                }
                let value = match (bound.next(), given.get(at)) {
                    (Some(value), _) => self.value_for(value, column)?,
                    (None, Some(expr)) if is_default(expr) => self.default(table, column, clause)?,
                    (None, Some(expr)) => {
                        if column.generated.is_some() || column.identity == Some(Identity::Always) {
                            let what = format!("column \"{}\" can only be updated to DEFAULT", column.name);
                            let kind = match column.generated {
                                Some(_) => "a generated column",
                                None => "an identity column defined as GENERATED ALWAYS",
                            };
                            let detail = format!("Column \"{}\" is {kind}.", column.name);
                            return Err(SqlError::new(state::GENERATED_ALWAYS, what).detail(detail));
                        }
                        let value = self.expr(expr, scope, clause)?;
                        self.value_for(value, column)
                            .map_err(|error| self.at(error, *expr))?
                    }
                    (None, None) => continue,
                };
                set.push((place, value));
            }
        }
        Ok(set)
    }

    /// The value of a column in which an element or a slice has a new value.
    fn with_part(
        &mut self,
        column: &Column,
        old: Expr,
        subscripts: &[AccessExpr],
        value: Expr,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let Some(element) = self.element_of(column.ty.oid) else {
            if column.ty.oid == Oid::JSONB {
                return Err(
                    SqlError::unsupported("an assignment to a part of a jsonb value").hint("Use jsonb_set.")
                );
            }
            let ty = self.type_name(column.ty.oid);
            let what = format!("cannot subscript type {ty} because it does not support subscripting");
            return Err(SqlError::new(state::DATATYPE_MISMATCH, what));
        };
        let mut bounds = Vec::new();
        let mut slices = 0;
        let mut number = |binder: &mut Self, bound: &ast::Expr| {
            let bound = binder.expr(bound, scope, clause)?;
            binder.coerce(bound, Oid::INT4.into(), CastContext::Assignment)
        };
        for subscript in subscripts {
            match subscript {
                AccessExpr::Subscript(ast::Subscript::Index { index }) => bounds.push(number(self, index)?),
                AccessExpr::Subscript(ast::Subscript::Slice {
                    lower_bound,
                    upper_bound,
                    ..
                }) => {
                    slices += 1;
                    for bound in [lower_bound, upper_bound] {
                        bounds.push(match bound {
                            Some(bound) => number(self, bound)?,
                            None => Expr::null(Oid::INT4),
                        });
                    }
                }
                AccessExpr::Dot(_) => return Err(SqlError::unsupported("an assignment to a field")),
            }
        }
        if slices > 0 && subscripts.len() > 1 {
            return Err(SqlError::unsupported(
                "an assignment to a slice of several dimensions",
            ));
        }
        let (ty, call): (Type, meridian_sql_functions::Call) = match slices {
            0 => {
                let modifier = column.ty.modifier;
                (
                    Type {
                        oid: element,
                        modifier,
                    },
                    set_element,
                )
            }
            _ => (column.ty, set_slice),
        };
        let given = value.ty.oid;
        let value = self
            .coerce(value, ty, CastContext::Assignment)
            .map_err(|error| match error.code {
                state::CANNOT_COERCE => {
                    let (to, from) = (self.type_name(ty.oid), self.type_name(given));
                    let what = format!(
                        "subscripted assignment to \"{}\" requires type {to} but expression is of type {from}",
                        column.name
                    );
                    SqlError::new(state::DATATYPE_MISMATCH, what)
                        .hint("You will need to rewrite or cast the expression.")
                }
                _ => error,
            })?;
        let mut args = vec![old, value, Expr::constant(Datum::Oid(element), Oid::OID)];
        args.append(&mut bounds);
        Ok(Expr {
            kind: Kind::Call {
                name: SET_PART,
                call: CallPointer(call),
                is_strict: false,
                args,
            },
            ty: column.ty,
        })
    }
}

/// The old array and the other arguments, if a new value comes from `SET a[1] = …`.
pub(super) fn part_assignment(value: &Expr) -> Option<(&Expr, &[Expr])> {
    match &value.kind {
        Kind::Call {
            name: SET_PART, args, ..
        } => args.split_first(),
        _ => None,
    }
}

/// The expressions in a new value that the statement has written.
pub(super) fn given(value: &Expr) -> Vec<&Expr> {
    let mut all = Vec::new();
    let mut rest = value;
    while let Some((old, args)) = part_assignment(rest) {
        all.extend(args);
        rest = old;
    }
    if all.is_empty() { vec![value] } else { all }
}

/// The column and the subscripts of `a[1]`, which the parser gets as a name.
fn element(name: &str) -> SqlResult<(String, Vec<AccessExpr>)> {
    match crate::syntax::expression(name)? {
        ast::Expr::CompoundFieldAccess { root, access_chain } => match *root {
            ast::Expr::Identifier(column) => Ok((ident(&column), access_chain)),
            other => Err(SqlError::unsupported(format!("an assignment to {other}"))),
        },
        other => Err(SqlError::unsupported(format!("an assignment to {other}"))),
    }
}

fn assigned_twice(column: &Column) -> SqlError {
    let what = format!("multiple assignments to same column \"{}\"", column.name);
    SqlError::new(state::SYNTAX_ERROR, what)
}

/// The fields of ROW(…).
fn row_fields(value: &ast::Expr) -> Option<Vec<&ast::Expr>> {
    let ast::Expr::Function(function) = value else {
        return None;
    };
    let ast::FunctionArguments::List(list) = &function.args else {
        return None;
    };
    if object_name(&function.name).1 != "row" {
        return None;
    }
    let fields = list.args.iter().map(|arg| match arg {
        ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    fields.collect()
}

//! Elements of arrays and of JSON, and fields of rows.

use sqlparser::ast::{self, AccessExpr};

use super::{Binder, Clause, Scope, ident};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind, Subscript};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

impl Binder<'_> {
    pub(super) fn access(
        &mut self,
        root: Expr,
        chain: &[AccessExpr],
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let mut indexes = Vec::new();
        for access in chain {
            match access {
                AccessExpr::Subscript(ast::Subscript::Index { index }) => {
                    let index = self.expr(index, scope, clause)?;
                    indexes.push(Subscript::Index(self.subscript(index, root.ty)?));
                }
                AccessExpr::Subscript(ast::Subscript::Slice {
                    lower_bound,
                    upper_bound,
                    ..
                }) => {
                    let mut bound = |bound: &Option<ast::Expr>| match bound {
                        None => Ok(None),
                        Some(bound) => {
                            let bound = self.expr(bound, scope, clause)?;
                            self.coerce(bound, Oid::INT4.into(), CastContext::Assignment)
                                .map(Some)
                        }
                    };
                    indexes.push(Subscript::Slice(bound(lower_bound)?, bound(upper_bound)?));
                }
                AccessExpr::Dot(ast::Expr::Identifier(name)) => {
                    return field(root, &ident(name));
                }
                AccessExpr::Dot(_) => return Err(SqlError::unsupported("the selection of a field of a row")),
            }
        }
        if root.ty.oid == Oid::JSONB {
            let mut value = root;
            for index in indexes {
                let Subscript::Index(index) = index else {
                    return Err(SqlError::new(
                        state::DATATYPE_MISMATCH,
                        "jsonb subscript does not support slices",
                    ));
                };
                value = self.operator("->", Some(value), index)?;
            }
            return Ok(value);
        }
        // pg_dump looks at the first character of names like this.
        if let (Oid::NAME, [Subscript::Index(index)]) = (root.ty.oid, indexes.as_slice()) {
            let one = || Expr::constant(Datum::Int4(1), Oid::INT4);
            let start = self.operator("+", Some(index.clone()), one())?;
            let text = self.coerce(root, Oid::TEXT.into(), CastContext::Explicit)?;
            return self.function("substr", vec![text, start, one()]);
        }
        let element = self.element_of(root.ty.oid).ok_or_else(|| {
            let ty = self.type_name(root.ty.oid);
            let what = format!("cannot subscript type {ty} because it does not support subscripting");
            SqlError::new(state::DATATYPE_MISMATCH, what)
        })?;
        let is_slice = indexes.iter().any(|index| matches!(index, Subscript::Slice(..)));
        let ty = if is_slice { root.ty } else { element.into() };
        let array = Box::new(root);
        Ok(Expr {
            kind: Kind::Subscript { array, indexes },
            ty,
        })
    }

    fn subscript(&mut self, index: Expr, of: Type) -> SqlResult<Expr> {
        match of.oid {
            Oid::JSONB => self.settled(index),
            _ => self.coerce(index, Oid::INT4.into(), CastContext::Assignment),
        }
    }
}

/// A field of a row. Rows of ROW(…) name their fields f1, f2, …, and `_pg_expandarray` x and n.
fn field(record: Expr, name: &str) -> SqlResult<Expr> {
    let place = match name {
        "x" => Some(0),
        "n" => Some(1),
        _ => name
            .strip_prefix('f')
            .and_then(|number| number.parse::<usize>().ok()?.checked_sub(1)),
    };
    if record.ty.oid != Oid::RECORD {
        let ty = record.ty.oid.built_in().map_or("unknown", |found| found.sql_name);
        let what = format!("column notation .{name} applied to type {ty}, which is not a composite type");
        return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what));
    }
    match (record.kind, place) {
        (Kind::Row(mut fields), Some(place)) if place < fields.len() => Ok(fields.swap_remove(place)),
        (kind, Some(place)) if record.ty.oid == Oid::RECORD && place < 2 => {
            let record = Box::new(Expr { kind, ty: record.ty });
            Ok(Expr {
                kind: Kind::Field(record, place),
                ty: Oid::INT4.into(),
            })
        }
        _ => {
            let what = format!("could not identify column \"{name}\" in record data type");
            Err(SqlError::new(state::UNDEFINED_COLUMN, what))
        }
    }
}

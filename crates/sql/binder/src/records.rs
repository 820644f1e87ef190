//! Records: the row constructor, field selection, and the expansion of `(record).*`.

use std::sync::Arc;

use meridian_sql_ir::catalog::stored_name;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::visit_deep;
use meridian_sql_parser::ast::{self, Indirection};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::expr::{Field, row};
use crate::scope::ScopeColumn;
use crate::{BOOL, Binder};

const MAX_FIELDS: usize = 1_664;
const MAX_EXPANDED_NODES: usize = 100_000;

static HAS_NO_NULL: Descriptor = Descriptor::pure("has_no_null", &[Oid::RECORD], Oid::BOOL, |_, args| {
    Ok(Datum::Bool(
        matches!(args, [Datum::Record(fields)] if !fields.iter().any(Datum::is_null)),
    ))
})
.with_nulls();

static HAS_ONLY_NULLS: Descriptor =
    Descriptor::pure("has_only_nulls", &[Oid::RECORD], Oid::BOOL, |_, args| {
        Ok(Datum::Bool(match args {
            [Datum::Record(fields)] => fields.iter().all(Datum::is_null),
            _ => true,
        }))
    })
    .with_nulls();

impl Binder<'_> {
    /// ROW(…). The types of its fields may still be unknown.
    pub(crate) fn row_constructor(&mut self, fields: &[ast::Expr]) -> SqlResult<Expr> {
        let mut values = Vec::with_capacity(fields.len());
        for field in fields {
            match self.expand_star(field)? {
                Some(columns) => values.extend(columns.into_iter().map(|column| column.value)),
                None => values.push(self.unsettled(field)?),
            }
            if values.len() > MAX_FIELDS {
                return Err(SqlError::new(
                    state::TOO_MANY_COLUMNS,
                    format!("ROW expressions can have at most {MAX_FIELDS} entries"),
                ));
            }
        }
        Ok(row(values))
    }

    /// The columns for which `(base).path.*` stands.
    pub(crate) fn all_fields(
        &mut self,
        base: &ast::Expr,
        path: &[Indirection],
    ) -> SqlResult<Vec<ScopeColumn>> {
        let record = self.indirection(base, path)?;
        let Some(fields) = self.fields_of(&record) else {
            let message = match record.ty.oid {
                Oid::RECORD => "record type has not been registered".to_owned(),
                ty => format!("type {} is not composite", self.type_name(ty)),
            };
            return Err(SqlError::wrong_object(message));
        };
        // Each field gets a copy of the record, so nested expansions grow exponentially.
        let mut nodes = 0_usize;
        visit_deep(&record, &mut |_| nodes += 1);
        if nodes.saturating_mul(fields.len()) > MAX_EXPANDED_NODES
            && !matches!(record.kind, Kind::NamedRow(..))
        {
            return Err(SqlError::new(
                state::STATEMENT_TOO_COMPLEX,
                "the expression before .* is too large",
            )
            .hint("Compute it in a subquery in FROM."));
        }
        let select = |(index, found): (usize, &Field)| {
            ScopeColumn::new(found.name.clone(), field(record.clone(), index, found.ty))
        };
        Ok(fields.iter().enumerate().map(select).collect())
    }

    /// The fields of a record, if they are known.
    pub(crate) fn fields_of(&self, record: &Expr) -> Option<Arc<[Field]>> {
        self.properties(record).fields.filter(|_| record.ty.oid.is_row())
    }

    /// The field with this name, if the value is a record that has one.
    pub(crate) fn named_field(&self, record: &Expr, name: &str) -> Option<Expr> {
        let fields = self.fields_of(record)?;
        let name = stored_name(name, fields.iter().map(|field| field.name.as_str()));
        let (index, found) = fields.iter().enumerate().find(|(_, field)| field.name == name)?;
        Some(field(record.clone(), index, found.ty))
    }

    /// `(value).name`
    pub(crate) fn select_field(
        &mut self,
        value: Expr,
        name: &str,
        location: ast::Location,
    ) -> SqlResult<Expr> {
        if let Some(field) = self.named_field(&value, name) {
            return Ok(field);
        }
        let ty = value.ty.oid;
        self.attribute_call(name, value, location)?
            .ok_or_else(|| match ty {
                Oid::RECORD => SqlError::new(
                    state::UNDEFINED_COLUMN,
                    format!("could not identify column \"{name}\" in record data type"),
                ),
                _ if ty.is_composite() => SqlError::new(
                    state::UNDEFINED_COLUMN,
                    format!("column \"{name}\" not found in data type {}", self.type_name(ty)),
                ),
                _ => {
                    let message = format!(
                        "column notation .{name} applied to type {}, which is not a composite type",
                        self.type_name(ty)
                    );
                    SqlError::wrong_object(message)
                }
            })
    }
}

/// A field of a record. That of a whole-row reference is just the column.
pub(crate) fn field(record: Expr, index: usize, ty: Type) -> Expr {
    // A composite type gives its fields their collations, whatever those of the values were.
    let is_declared = record.ty.oid.is_composite() && ty.oid.is_collatable();
    match record.kind {
        Kind::NamedRow(mut fields, _) if index < fields.len() && !is_declared => fields.swap_remove(index),
        _ => Expr::new(Kind::Field(Box::new(record), index), ty),
    }
}

/// IS NOT NULL for a record, which is not the opposite of IS NULL.
pub(crate) fn has_no_null(record: Expr) -> Expr {
    Expr::call(&HAS_NO_NULL, vec![record], BOOL)
}

/// IS NULL for a composite value.
pub(crate) fn has_only_nulls(record: Expr) -> Expr {
    Expr::call(&HAS_ONLY_NULLS, vec![record], BOOL)
}

//! Composite values: conversions to them, assignments to their fields, and what clients get.

mod hstore;
pub(crate) mod json;

use std::sync::Arc;

use meridian_sql_ir::catalog::{Column, Completion};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{self, ExprKind, Indirection};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

pub(crate) use self::json::NAMES as JSON_FUNCTIONS;
use crate::Binder;
use crate::expr::{is_missing, let_in, null_when, oid_constant};
use crate::records::field;

/// The binary form of a composite value has the declared type of each field, even of a NULL.
static WITH_TYPES: Descriptor =
    Descriptor::catalog("with types", &[Oid::ANY, Oid::OID], Oid::ANY, |env, args| {
        let [value, Datum::Oid(ty)] = args else {
            return Err(SqlError::internal("a composite value without its type"));
        };
        let mut value = value.clone();
        Completion::new(*ty, &env.catalog).inspect(|completion| completion.apply_for_client(&mut value));
        Ok(value)
    });

impl<'a> Binder<'a> {
    fn attributes(&self, ty: Oid) -> Vec<&'a Column> {
        Vec::from_iter(self.catalog.attributes(ty).into_iter().flatten())
    }

    /// Binds an expression that will be converted. If it is ROW(…), the attributes of a composite
    /// type can then give its literals and parameters their types.
    pub fn unsettled(&mut self, expr: &ast::Expr) -> SqlResult<Expr> {
        match &expr.kind {
            // The word ROW matters only to the grammar.
            ExprKind::Row { fields, explicit: _ } => {
                self.node(expr, &mut |binder| binder.row_constructor(fields))
            }
            _ => self.expr(expr),
        }
    }

    /// Converts a `record` to a composite type, field by field.
    pub(crate) fn record_as(&mut self, record: Expr, to: Type, context: CastContext) -> SqlResult<Expr> {
        if let Kind::Row(values) | Kind::NamedRow(values, _) = record.kind {
            return self.composite_of(values, to, context);
        }
        let Some(fields) = self.fields_of(&record) else {
            let text = Expr::cast(record, Oid::TEXT, true);
            return Ok(Expr::new(Kind::ToEnum(Box::new(text)), to));
        };
        let operand = Expr::new(Kind::Operand, record.ty);
        let values = fields
            .iter()
            .enumerate()
            .map(|(index, found)| field(operand.clone(), index, found.ty));
        let values = values.collect();
        let properties = self.properties(&record);
        let value = self.with_operand(properties, |binder| binder.composite_of(values, to, context))?;
        Ok(let_in(record, null_when(is_missing(operand), value)))
    }

    fn composite_of(&mut self, values: Vec<Expr>, to: Type, context: CastContext) -> SqlResult<Expr> {
        let attributes = self.attributes(to.oid);
        let refused = |binder: &Self, detail: String| {
            let what = format!("cannot cast type record to {}", binder.type_name(to.oid));
            SqlError::new(state::CANNOT_COERCE, what).detail(detail)
        };
        if values.len() != attributes.len() {
            let amount = if values.len() < attributes.len() {
                "few"
            } else {
                "many"
            };
            return Err(refused(self, format!("Input has too {amount} columns.")));
        }
        let mut fields = Vec::with_capacity(values.len());
        for (mut value, attribute) in values.into_iter().zip(&attributes) {
            let fits = |binder: &Self, from| {
                binder
                    .cast_context(from, attribute.ty.oid)
                    .is_some_and(|needed| needed <= context)
            };
            // A literal that was taken for a text, as in a select list, is read again.
            if value.ty.oid == Oid::TEXT && matches!(value.kind, Kind::Const(_)) && !fits(self, Oid::TEXT) {
                value.ty = Oid::UNKNOWN.into();
            }
            if !fits(self, value.ty.oid) {
                let [from, to] = [value.ty, attribute.declared()].map(|ty| self.type_name(ty.oid));
                let number = fields.len() + 1;
                return Err(refused(
                    self,
                    format!("Cannot cast type {from} to {to} in column {number}."),
                ));
            }
            fields.push(self.nested(|binder| binder.convert_to_base(value, attribute.ty, context))?);
        }
        Ok(named_row(fields, &attributes, to))
    }

    /// The new value of `old` after an assignment to a field, or to the part of it that the `rest`
    /// of the path leads to. `column`: what errors call `old`.
    pub(crate) fn assign_field(
        &mut self,
        column: &str,
        old: Expr,
        (name, rest): (&str, &[Indirection]),
        value: Expr,
    ) -> SqlResult<Expr> {
        let (ty, attributes) = (old.ty, self.attributes(old.ty.oid));
        let Some((position, target)) = attributes
            .iter()
            .enumerate()
            .find(|(_, found)| found.name == name)
        else {
            let (code, why) = match (ty.oid.is_composite(), self.type_name(ty.oid)) {
                (true, ty) => (
                    state::UNDEFINED_COLUMN,
                    format!("there is no such column in data type {ty}"),
                ),
                (false, ty) => (
                    state::DATATYPE_MISMATCH,
                    format!("its type {ty} is not a composite type"),
                ),
            };
            let what = format!("cannot assign to field \"{name}\" of column \"{column}\" because {why}");
            return Err(SqlError::new(code, what));
        };
        if rest.is_empty() && !self.is_assignable(value.ty.oid, target.ty.oid) {
            let [to, from] = [target.declared(), value.ty].map(|ty| self.type_name(ty.oid));
            let what = format!("subfield \"{name}\" is of type {to} but expression is of type {from}");
            return Err(
                SqlError::type_mismatch(what).hint("You will need to rewrite or cast the expression.")
            );
        }
        // The new part is computed outside of the Let below, where the statement's operand is.
        let part = match rest {
            [] => self.coerce(value, target.declared(), CastContext::Assignment)?,
            _ => {
                let part = field(old.clone(), position, target.ty);
                self.nested(|binder| binder.assign_subscripts(name, part, rest, value))?
            }
        };
        let both = Expr::new(Kind::Operand, Oid::RECORD);
        let fields = attributes
            .iter()
            .enumerate()
            .map(|(index, found)| match index == position {
                true => field(both.clone(), 1, found.ty),
                false => field(field(both.clone(), 0, ty), index, found.ty),
            });
        let new = named_row(fields.collect(), &attributes, ty);
        Ok(let_in(crate::expr::row(vec![old, part]), new))
    }

    /// A value for a client, if it is composite or an array of such values.
    pub(crate) fn with_field_types(&self, value: Expr) -> Expr {
        let ty = value.ty;
        match ty.oid.element().unwrap_or(ty.oid).is_composite() {
            true => with_declared_type(value, ty.oid),
            false => value,
        }
    }

    /// Whether clients see this domain or array of one. They see only arrays, and not those whose
    /// elements need their base type to be written.
    pub(crate) fn is_sent_as_declared(&self, ty: Oid) -> bool {
        self.catalog.element_type(ty).is_some_and(|domain| {
            let base = self.catalog.base_type(domain.into()).oid;
            !matches!(base, Oid::CIDR | Oid::CHAR | Oid::BOX) && !crate::names_objects(base)
        })
    }
}

/// A value whose parts know the types that they were declared with.
pub(crate) fn with_declared_type(value: Expr, declared: Oid) -> Expr {
    let ty = value.ty;
    Expr::call(&WITH_TYPES, vec![value, oid_constant(declared)], ty)
}

fn named_row(fields: Vec<Expr>, attributes: &[&Column], ty: Type) -> Expr {
    let names: Arc<[String]> = attributes.iter().map(|found| found.name.clone()).collect();
    Expr::new(Kind::NamedRow(fields, names), ty)
}

//! Type coercion: explicit and implicit casts, and the common type of several values.

use std::sync::Arc;

mod user;

use meridian_sql_ir::catalog::{FIRST_OID, names_objects};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_parser::ast::Location;
use meridian_sql_types::error::state;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::{self, CastContext};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::Binder;
use crate::expr::{Field, each, is_missing, let_in, null_when, oid_constant};
use crate::records::field;

/// Nested composite types can have exponentially many.
const MAX_PRINTED_RECORDS: usize = 20_000;

impl Binder<'_> {
    /// Coerces an expression to a type. Fails with 42846 if the context allows no such cast.
    /// For a domain, the result has its base type.
    pub fn coerce(&mut self, expr: Expr, to: Type, context: CastContext) -> SqlResult<Expr> {
        match to.oid.0 >= FIRST_OID && self.catalog.has_domains() {
            true => self.coerce_checked(expr, to, context),
            false => self.convert_to_base(expr, to, context),
        }
    }

    /// The same for a type that is no domain, without the checks of domains within it.
    pub(crate) fn convert_to_base(
        &mut self,
        mut expr: Expr,
        to: Type,
        context: CastContext,
    ) -> SqlResult<Expr> {
        let (from, catalog) = (expr.ty, self.catalog);
        if let Some((_, cast)) = catalog.cast(from.oid, to.oid) {
            return self.apply_cast(cast, expr, to, context);
        }
        self.mention_conversion(from.oid, to.oid, context);
        if from.oid == Oid::RECORD {
            if to.oid.is_composite() {
                return self.record_as(expr, to, context);
            }
            expr = self.settled(expr)?;
        }
        if self.is_typed_row(from.oid, to.oid) {
            return Ok(let_in(expr, Expr::new(Kind::Operand, to)));
        }
        let element = |ty: Type| ty.oid.element().filter(|element| element.is_row());
        match (element(from), element(to)) {
            // A composite value is a record already, and keeps what is known of its fields.
            (None, None) if from.oid.is_composite() && to.oid == Oid::RECORD => return Ok(expr),
            (Some(_), Some(Oid::RECORD)) => return Ok(expr),
            (Some(Oid::RECORD), Some(element)) => {
                let operand = Expr::new(Kind::Operand, Oid::RECORD);
                let properties = self.properties(&expr);
                let body = self.with_operand(properties, |binder| {
                    binder.record_as(operand, element.into(), context)
                })?;
                return Ok(each(expr, body, to));
            }
            _ => {}
        }
        if from.oid == to.oid && (to.modifier == -1 || to.modifier == from.modifier) {
            return Ok(expr);
        }
        let (is_unknown, is_explicit) = (from.oid == Oid::UNKNOWN, context == CastContext::Explicit);
        match expr.kind {
            Kind::Const(Datum::Null) if is_unknown || self.is_lenient() => Ok(Expr::null(to)),
            Kind::Const(Datum::Text(text)) if is_unknown => self.typed_literal(&text, to, is_explicit),
            // The protocol layer cannot look up the name of an object.
            Kind::Param(index) if is_unknown && names_objects(to.oid) => {
                let name = self.typed_parameter(index, Oid::TEXT)?;
                self.cast(name, to, is_explicit)
            }
            Kind::Param(index) if is_unknown => {
                let parameter = self.typed_parameter(index, to.oid)?;
                self.convert_to_base(parameter, to, context)
            }
            Kind::Collate(input, collation) => {
                let value = self.convert_to_base(*input, to, context)?;
                Ok(match self.is_collatable(to.oid) {
                    true => Expr::new(Kind::Collate(Box::new(value), collation), to),
                    false => value,
                })
            }
            _ if self
                .cast_context(from.oid, to.oid)
                .is_some_and(|needed| needed <= context) =>
            {
                self.cast(expr, to, is_explicit)
            }
            _ => Err(self.no_cast(from.oid, to.oid, context)),
        }
    }

    pub(crate) fn no_cast(&self, from: Oid, to: Oid, context: CastContext) -> SqlError {
        let (from, to) = (self.type_name(from), self.type_name(to));
        let manner = if context == CastContext::Explicit {
            ""
        } else {
            " implicitly"
        };
        SqlError::new(
            state::CANNOT_COERCE,
            format!("cannot cast type {from} to {to}{manner}"),
        )
    }

    /// Coerces an expression by an implicit cast.
    pub(crate) fn implicitly(&mut self, expr: Expr, to: Oid) -> SqlResult<Expr> {
        self.coerce(expr, to.into(), CastContext::Implicit)
    }

    /// A cast that is known to exist. Those that need the catalog go through the text form.
    fn cast(&self, expr: Expr, to: Type, is_explicit: bool) -> SqlResult<Expr> {
        let base = |ty: Oid| self.element_of(ty).unwrap_or(ty);
        let as_text = |expr: Expr| match expr.ty.oid {
            Oid::TEXT => expr,
            _ => Expr::cast(expr, Oid::TEXT, true),
        };
        let from = expr.ty.oid;
        let is_read_by_catalog = to.oid.0 >= FIRST_OID && !base(from).is_range();
        if (is_read_by_catalog || base(from).is_text()) && self.catalog.holds_names(to.oid) {
            self.internal_call("reg_in", vec![as_text(expr), oid_constant(to.oid)], to)
        } else if is_read_by_catalog {
            Ok(Expr::new(Kind::ToEnum(Box::new(as_text(expr))), to))
        } else if names_objects(from) && base(to.oid).is_text() {
            let name = self.internal_call("reg_out", vec![expr, oid_constant(from)], Oid::TEXT.into())?;
            Ok(if name.ty == to {
                name
            } else {
                Expr::cast(name, to, is_explicit)
            })
        } else if from.is_row() {
            Ok(Expr::cast(self.printable(expr)?, to, is_explicit))
        } else {
            Ok(Expr::cast(expr, to, is_explicit))
        }
    }

    /// The weakest context in which a cast is applied; `None` if there is no such cast.
    pub fn cast_context(&self, from: Oid, to: Oid) -> Option<CastContext> {
        let (from, to) = (self.base_of(from), self.base_of(to));
        self.direct_context(from, to).or_else(|| {
            let elements = cast::context(self.element_of(from)?, self.element_of(to)?);
            elements.filter(|_| self.is_true_array(to))
        })
    }

    pub(crate) fn is_implicit(&self, from: Oid, to: Oid) -> bool {
        self.direct_context(self.base_of(from), self.base_of(to)) == Some(CastContext::Implicit)
    }

    fn direct_context(&self, from: Oid, to: Oid) -> Option<CastContext> {
        let defined = self.catalog.cast(from, to).map(|(_, cast)| cast.context);
        let of_typed_row = || self.is_typed_row(from, to).then_some(CastContext::Implicit);
        defined.or_else(|| cast::context(from, to)).or_else(of_typed_row)
    }

    /// Whether these are the row type of a typed table, and the type of that table.
    fn is_typed_row(&self, from: Oid, to: Oid) -> bool {
        from.is_composite()
            && (self
                .catalog
                .type_object(from)
                .and_then(|object| object.as_table()))
            .is_some_and(|table| table.of_type == Some(to))
    }

    /// The base type of a domain or of an array of one, and otherwise the type itself.
    #[inline]
    pub(crate) fn base_of(&self, ty: Oid) -> Oid {
        match ty.0 < FIRST_OID {
            true => ty,
            false => self.catalog.base_type(ty.into()).oid,
        }
    }

    /// The type that the inputs of a construct such as CASE or UNION have in common.
    pub(crate) fn common_type(
        &self,
        types: impl IntoIterator<Item = Type>,
        construct: &str,
    ) -> SqlResult<Type> {
        let mut common = None;
        for ty in types {
            common = Some(self.widen(common, ty, construct)?);
        }
        Ok(or_text(common))
    }

    fn widen(&self, common: Option<Type>, next: Type, construct: &str) -> SqlResult<Type> {
        let Some(common) = common.filter(|common| *common != next) else {
            return Ok(next);
        };
        Ok(Type::from(match (common.oid, next.oid) {
            (Oid::UNKNOWN, known) | (known, Oid::UNKNOWN) => known,
            (a, b) if self.category(a) != self.category(b) => {
                let (a, b) = (self.type_name(a), self.type_name(b));
                return Err(SqlError::type_mismatch(format!(
                    "{construct} types {a} and {b} cannot be matched"
                )));
            }
            (a, b) if !self.is_preferred(a) && self.is_implicit(a, b) && !self.is_implicit(b, a) => b,
            (a, _) => a,
        }))
    }

    /// Coerces expressions to their common type.
    pub(crate) fn unify(
        &mut self,
        exprs: Vec<(Expr, Location)>,
        construct: &str,
    ) -> SqlResult<(Vec<Expr>, Type)> {
        let mut common = None;
        for (expr, location) in &exprs {
            common = Some(
                self.widen(common, expr.ty, construct)
                    .map_err(|error| self.at(error, *location))?,
            );
        }
        let ty = or_text(common);
        let converted = exprs.into_iter().map(|(expr, location)| {
            if self.is_implicit(expr.ty.oid, ty.oid) {
                return self.implicitly(expr, ty.oid);
            }
            let (from, to) = (self.type_name(expr.ty.oid), self.type_name(ty.oid));
            Err(self.error_at(
                state::CANNOT_COERCE,
                format!("{construct} could not convert type {from} to {to}"),
                location,
            ))
        });
        Ok((converted.collect::<SqlResult<_>>()?, ty))
    }

    /// Coerces the argument of a construct such as WHERE to boolean.
    pub fn condition(&mut self, expr: Expr, construct: &str) -> SqlResult<Expr> {
        self.argument_of(expr, Oid::BOOL, construct)
    }

    /// Coerces the argument of a construct that needs one particular type.
    pub(crate) fn argument_of(&mut self, expr: Expr, ty: Oid, construct: &str) -> SqlResult<Expr> {
        if !self.is_assignable(expr.ty.oid, ty) {
            let (wanted, given) = (self.type_name(ty), self.type_name(expr.ty.oid));
            let message = format!("argument of {construct} must be type {wanted}, not type {given}");
            return Err(SqlError::type_mismatch(message));
        }
        self.coerce(expr, ty.into(), CastContext::Assignment)
    }

    pub(crate) fn is_assignable(&self, from: Oid, to: Oid) -> bool {
        self.cast_context(from, to)
            .is_some_and(|needed| needed <= CastContext::Assignment)
    }

    /// Resolves a type that is still unknown as text.
    pub fn settled(&mut self, mut expr: Expr) -> SqlResult<Expr> {
        match &mut expr.kind {
            _ if expr.ty.oid == Oid::UNKNOWN => return self.implicitly(expr, Oid::TEXT),
            Kind::Row(fields) => {
                for field in fields {
                    *field = with_stack(|| self.settled(field.take()))?;
                }
            }
            _ => {}
        }
        Ok(expr)
    }

    /// What clients see of a value: the names of objects instead of their OIDs.
    pub fn shown(&mut self, expr: Expr) -> SqlResult<Expr> {
        let ty = expr.ty;
        match names_objects(ty.oid) {
            true => self.internal_call("reg_out", vec![expr, oid_constant(ty.oid)], ty),
            false if ty.oid.element().unwrap_or(ty.oid).is_row() => {
                Ok(self.with_field_types(self.printable(expr)?))
            }
            false => Ok(self.with_field_types(expr)),
        }
    }

    /// The same for a result, in whose binary format a client gets the OIDs.
    pub fn sent(&mut self, expr: Expr) -> SqlResult<Expr> {
        let ty = expr.ty;
        match names_objects(ty.oid) {
            true => self.internal_call("reg_send", vec![expr, oid_constant(ty.oid)], ty),
            false => self.shown(expr),
        }
    }

    /// The argument of a function that uses its text form and cannot read the catalog.
    pub(crate) fn printable(&self, expr: Expr) -> SqlResult<Expr> {
        let fields = self.properties(&expr).fields.filter(|_| !self.is_lenient());
        self.printed(expr, fields, &mut 0)
    }

    /// `fields`: those of the value, or of its elements. `count`: the records so far.
    fn printed(&self, expr: Expr, fields: Option<Arc<[Field]>>, count: &mut usize) -> SqlResult<Expr> {
        let ty = expr.ty;
        let Some(fields) = fields.filter(|fields| fields.iter().any(|found| self.holds_names(found))) else {
            return match self.category(ty.oid) {
                _ if !names_objects(ty.oid) => Ok(expr),
                Category::Array => self.cast(expr, self.array_type(Oid::TEXT)?.into(), true),
                _ => self.cast(expr, Oid::TEXT.into(), true),
            };
        };
        *count += 1;
        if *count > MAX_PRINTED_RECORDS {
            let what = format!("a value can have names of objects in at most {MAX_PRINTED_RECORDS} records");
            return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what));
        }
        if let Some(element) = ty.oid.element() {
            let record = Expr::new(Kind::Operand, Type::from(element));
            return Ok(each(expr, self.printed(record, Some(fields), count)?, ty));
        }
        let record = || Expr::new(Kind::Operand, ty);
        let mut values = Vec::new();
        for (index, found) in fields.iter().enumerate() {
            let inner = found.properties.fields.clone();
            let inner = inner.or_else(|| self.properties(&Expr::null(found.ty)).fields);
            values.push(with_stack(|| {
                self.printed(field(record(), index, found.ty), inner, count)
            })?);
        }
        let names = fields.iter().map(|field| field.name.clone()).collect();
        let printed = Expr::new(Kind::NamedRow(values, names), ty);
        Ok(let_in(expr, null_when(is_missing(record()), printed)))
    }

    /// Whether a field, or a part of it, has a type such as `regclass`.
    fn holds_names(&self, field: &Field) -> bool {
        let anonymous = field.properties.fields.as_deref().unwrap_or_default();
        self.catalog.holds_names(field.ty.oid)
            || anonymous
                .iter()
                .any(|inner| with_stack(|| self.holds_names(inner)))
    }
}

fn or_text(common: Option<Type>) -> Type {
    common
        .filter(|ty| ty.oid != Oid::UNKNOWN)
        .unwrap_or(Oid::TEXT.into())
}

//! Literals and parameters. Both may get their type from where they are used.

use std::sync::Arc;

use meridian_sql_ir::catalog::FIRST_OID;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::system::Lookup;
use meridian_sql_parser::ast::{Literal, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::types::{cast, xml};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::Binder;

/// The longest `character(n)` to which a literal is padded while it is bound.
const MAX_EAGER_PADDING: i32 = 256;

impl Binder<'_> {
    pub(super) fn constant(&mut self, literal: &Literal, location: Location) -> SqlResult<Expr> {
        Ok(match literal {
            Literal::Null => Expr::null(Oid::UNKNOWN),
            Literal::Boolean(value) => Expr::boolean(*value),
            Literal::Integer(value) => match i32::try_from(*value) {
                Ok(value) => Expr::constant(Datum::Int4(value), Oid::INT4),
                Err(_) => Expr::constant(Datum::Int8(*value), Oid::INT8),
            },
            Literal::Numeric(digits) => {
                Expr::constant(self.literal(digits, Oid::NUMERIC.into())?, Oid::NUMERIC)
            }
            Literal::String(text) => {
                let text: Arc<str> = text.as_str().into();
                self.exprs.literals.push((text.clone(), location));
                Expr::constant(Datum::Text(text), Oid::UNKNOWN)
            }
            Literal::BitString(digits) => {
                let value = self.literal(digits, Oid::BIT.into());
                Expr::constant(value.map_err(|error| self.at(error, location))?, Oid::BIT)
            }
        })
    }

    /// Gives a string literal its type.
    pub(crate) fn typed_literal(&self, text: &Arc<str>, to: Type, is_explicit: bool) -> SqlResult<Expr> {
        // The fields of an interval decide how it is read. Other typmods apply afterwards.
        let read_as = if to.oid == Oid::INTERVAL {
            to
        } else {
            to.oid.into()
        };
        let value = self.literal(text, read_as).map_err(|error| {
            let found = self
                .exprs
                .literals
                .iter()
                .find(|(known, _)| Arc::ptr_eq(known, text));
            self.at(error, found.map_or(Location::NONE, |(_, location)| *location))
        })?;
        let constant = Expr::constant(value.clone(), read_as);
        self.mention_literal(text, &constant);
        if read_as == to {
            return Ok(constant);
        }
        // A value that does not fit is an error only if it is evaluated. Padding can be large, so
        // it is left to evaluation, which accounts for memory.
        let pads_much =
            self.element_of(to.oid).is_some() || to.oid == Oid::BPCHAR && to.modifier > MAX_EAGER_PADDING;
        Ok(
            match (!pads_much).then(|| cast::cast(value, read_as, to, is_explicit, self.context)) {
                Some(Ok(value)) => Expr::constant(value, to),
                Some(Err(_)) | None => Expr::cast(constant, to, is_explicit),
            },
        )
    }

    /// Reads a value from its text form.
    pub fn literal(&self, text: &str, to: Type) -> SqlResult<Datum> {
        // A stored definition means the same whatever `xmloption` says.
        if to.oid == Oid::XML && self.is_stored() {
            return xml::parse(text, xml::Form::Content);
        }
        let read_name = |text: &str, ty: Oid| {
            let lookup = Lookup {
                catalog: self.catalog,
                context: self.context,
                search_path: &self.search_path,
                checks_usage: self.checks_names(),
            };
            (self.builtins.read_identifier)(&lookup, text, ty)
        };
        self.catalog
            .read_text_with(text, to, &self.input_context(), &read_name)
    }

    pub(super) fn parameter(&mut self, number: u32) -> SqlResult<Expr> {
        if let Some(variables) = self.variables {
            return self.numbered_variable(variables, number);
        }
        // The protocol counts parameters in 16 bits.
        let index = u16::try_from(number)
            .ok()
            .and_then(|number| usize::from(number).checked_sub(1));
        let index = index.ok_or_else(|| SqlError::undefined_parameter(number))?;
        if self.params.len() <= index {
            self.params.resize(index + 1, Oid::UNKNOWN);
        }
        let value = Expr::new(Kind::Param(index), self.parameter_type(index));
        match self
            .params
            .get(index)
            .copied()
            .filter(|_| self.catalog.has_domains())
        {
            Some(declared) if declared.0 >= FIRST_OID => self.checked(value, declared),
            _ => Ok(value),
        }
    }

    pub(crate) fn parameter_type(&self, index: usize) -> Oid {
        self.params
            .get(index)
            .copied()
            .filter(|ty| ty.0 != 0)
            .map_or(Oid::UNKNOWN, |ty| self.base_of(ty))
    }

    /// Gives a parameter its type.
    pub(crate) fn typed_parameter(&mut self, index: usize, ty: Oid) -> SqlResult<Expr> {
        self.set_param(index, ty);
        let known = self.parameter_type(index);
        if known != ty {
            let message = format!("inconsistent types deduced for parameter ${}", index + 1);
            let detail = format!("{} versus {}", self.type_name(known), self.type_name(ty));
            return Err(SqlError::new(state::AMBIGUOUS_PARAMETER, message).detail(detail));
        }
        Ok(Expr::new(Kind::Param(index), ty))
    }
}

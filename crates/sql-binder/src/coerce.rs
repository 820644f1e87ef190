//! Conversions that are not written: of literals, parameters and arguments.

use std::sync::Arc;

use sqlparser::ast;

use super::mentions::Literal;
use super::registry::Types;
use super::{Binder, names};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::{self, CastContext};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

impl Types for Binder<'_> {
    fn element(&self, array: Oid) -> Option<Oid> {
        self.element_of(array)
    }

    fn array(&self, element: Oid) -> Option<Oid> {
        self.array_of(element)
    }
}

impl Binder<'_> {
    /// Converts an expression to a type.
    pub(crate) fn coerce(&mut self, expr: Expr, to: Type, context: CastContext) -> SqlResult<Expr> {
        let from = expr.ty;
        if from.oid == to.oid && (to.modifier == -1 || to.modifier == from.modifier) {
            return Ok(expr);
        }
        match &expr.kind {
            Kind::Const(Datum::Null) => return Ok(Expr::null(to)),
            Kind::Const(Datum::Text(literal)) if from.oid == Oid::UNKNOWN => {
                let place = |binder: &Self| {
                    let mut literals = binder.literals.iter();
                    let (_, span) = literals.find(|(known, _)| Arc::ptr_eq(known, literal))?;
                    binder.position(*span)
                };
                // The length is another step. A written conversion cuts what is too long.
                let plain: Type = match to.oid {
                    Oid::INTERVAL => to,
                    oid => oid.into(),
                };
                let value = self.literal(literal, plain);
                let value = value.map_err(|error| error.at(place(self)))?;
                match &value {
                    Datum::Oid(oid) if to.oid == Oid::REGCLASS => {
                        self.mention_literal(literal, Literal::Relation(*oid));
                    }
                    Datum::TimestampTz(at) => self.mention_literal(literal, Literal::Instant(*at)),
                    Datum::Timestamp(at) => self.mention_literal(literal, Literal::Timestamp(*at)),
                    Datum::Date(day) => self.mention_literal(literal, Literal::Date(*day)),
                    Datum::Enum(_) => self.mention_label(literal, to.oid),
                    _ => {}
                }
                let is_explicit = context == CastContext::Explicit;
                let value = match plain == to {
                    true => value,
                    false => cast::cast(value, plain, to, is_explicit, self.context)?,
                };
                return Ok(Expr::constant(value, to));
            }
            // The name of an object, which is looked up when the value is known.
            _ if matches!(to.oid, Oid::REGCLASS | Oid::REGTYPE)
                && (from.oid.is_text()
                    || matches!(expr.kind, Kind::Param(_)) && from.oid == Oid::UNKNOWN) =>
            {
                let name = if to.oid == Oid::REGCLASS {
                    "regclass_in"
                } else {
                    "regtype_in"
                };
                let text = self.coerce(expr, Oid::TEXT.into(), CastContext::Implicit)?;
                let function = crate::system::functions()
                    .find(|function| function.name == name)
                    .ok_or_else(|| SqlError::internal("a function is missing"))?;
                let args = vec![text];
                return Ok(Expr {
                    kind: Kind::Lookup { function, args },
                    ty: to,
                });
            }
            Kind::Param(index) if from.oid == Oid::UNKNOWN => {
                let index = *index;
                self.set_param(index, to.oid);
                let param = Expr {
                    kind: Kind::Param(index),
                    ty: to.oid.into(),
                };
                return self.coerce(param, to, context);
            }
            _ => {}
        }
        let is_explicit = context == CastContext::Explicit;
        let is_enum = |oid: Oid| self.catalog.enum_type(oid).is_some();
        let is_labels = is_enum(to.oid) || self.catalog.enum_array(to.oid).is_some();
        if is_labels && (from.oid.is_text() && is_explicit || from.oid == Oid::UNKNOWN) {
            return Ok(Expr {
                kind: Kind::ToEnum(Box::new(expr)),
                ty: to,
            });
        }
        let allowed = if is_enum(from.oid) {
            // Its label, as a text.
            to.oid.is_text().then_some(CastContext::Assignment)
        } else {
            self.cast_context(from.oid, to.oid)
        };
        match allowed {
            _ if from.oid == to.oid => {}
            Some(needed) if needed <= context => {}
            _ => {
                let (from, to) = (self.type_name(from.oid), self.type_name(to.oid));
                let what = match context {
                    CastContext::Explicit => format!("cannot cast type {from} to {to}"),
                    _ => format!("expression is of type {from}, which does not convert to {to} by itself"),
                };
                return Err(SqlError::new(state::CANNOT_COERCE, what));
            }
        }
        if let Some(name) = names_of(from.oid)
            && to.oid.is_text()
        {
            let lookup = crate::system::functions().find(|function| function.name == name);
            if let Some(function) = lookup {
                let kind = Kind::Lookup {
                    function,
                    args: vec![expr],
                };
                return self.coerce(
                    Expr {
                        kind,
                        ty: Oid::TEXT.into(),
                    },
                    to,
                    context,
                );
            }
        }
        Ok(Expr {
            kind: Kind::Cast {
                input: Box::new(expr),
                is_explicit,
            },
            ty: to,
        })
    }

    fn cast_context(&self, from: Oid, to: Oid) -> Option<CastContext> {
        match (self.element_of(from), self.element_of(to)) {
            (Some(from), Some(to)) if from != to => self.cast_context(from, to),
            _ => cast::context(from, to),
        }
    }

    /// The value of a literal of unknown type.
    pub(crate) fn literal(&self, text: &str, to: Type) -> SqlResult<Datum> {
        if to.oid == Oid::UNKNOWN {
            return Ok(Datum::text(text));
        }
        if to.oid.is_oid() && to.oid != Oid::OID && text.parse::<u32>().is_err() {
            return self.named_object(text, to.oid);
        }
        self.catalog.read_text(text, to, self.context)
    }

    /// The number of the object that a literal like `'public.t'::regclass` names.
    fn named_object(&self, text: &str, ty: Oid) -> SqlResult<Datum> {
        if text == "-" {
            return Ok(Datum::Oid(Oid(0)));
        }
        let parsed = sqlparser::parser::Parser::new(&sqlparser::dialect::PostgreSqlDialect {})
            .try_with_sql(text)
            .and_then(|mut parser| parser.parse_object_name(false));
        let name = parsed.map_err(|_| SqlError::new(state::INVALID_NAME, "invalid name syntax"))?;
        let (schema, bare) = names::object_name(&name);
        let shown = names::name_text(schema.as_deref(), &bare);
        let found = match ty {
            Oid::REGCLASS => {
                let in_schema = |schema: Oid| self.catalog.relation_in(schema, &bare);
                match self.find_relation(schema.as_deref(), &bare)? {
                    Some(names::Found::Object(object)) => Some(object.oid()),
                    Some(names::Found::System(relation)) => Some(Oid(relation.oid)),
                    // Indexes have numbers, but are no objects of their own.
                    None => match &schema {
                        Some(schema) => in_schema(self.catalog.schema_for(schema, self.context)?),
                        None => self.search_path.iter().find_map(|schema| in_schema(*schema)),
                    },
                }
                .ok_or_else(|| names::undefined_table(&shown))?
            }
            Oid::REGTYPE => {
                let parsed = sqlparser::parser::Parser::new(&sqlparser::dialect::PostgreSqlDialect {})
                    .try_with_sql(text)
                    .and_then(|mut parser| parser.parse_data_type());
                let parsed = parsed.map_err(|_| SqlError::new(state::INVALID_NAME, "invalid type name"))?;
                self.data_type(&parsed)?.oid
            }
            Oid::REGNAMESPACE => self.catalog.schema(&bare)?,
            Oid::REGROLE => Oid(10),
            // JDBC's driver finds the types of arrays by it.
            Oid::REGPROC if bare == "array_in" => crate::system::ARRAY_IN,
            _ => {
                let what = format!("function \"{shown}\" does not exist");
                return Err(SqlError::new(state::UNDEFINED_FUNCTION, what));
            }
        };
        Ok(Datum::Oid(found))
    }

    /// The type that the parts of a CASE, UNION, ARRAY and so on have in common.
    pub(crate) fn common_type(&self, types: impl IntoIterator<Item = Type>, what: &str) -> SqlResult<Type> {
        let (mut common, mut has_literal): (Option<Type>, bool) = (None, false);
        for ty in types {
            if ty.oid == Oid::UNKNOWN {
                has_literal = true;
                continue;
            }
            let Some(known) = common else {
                common = Some(ty);
                continue;
            };
            if known.oid == ty.oid {
                if known.modifier != ty.modifier {
                    common = Some(ty.oid.into());
                }
                continue;
            }
            let is_preferred = known.oid.built_in().is_some_and(|found| found.is_preferred);
            let widens = |from: Oid, to: Oid| self.cast_context(from, to) == Some(CastContext::Implicit);
            if known.oid.category() != ty.oid.category() || known.oid.category() == Category::Enum {
                let what = format!(
                    "{what} types {} and {} cannot be matched",
                    self.type_name(known.oid),
                    self.type_name(ty.oid)
                );
                return Err(SqlError::new(state::DATATYPE_MISMATCH, what));
            }
            if !is_preferred && widens(known.oid, ty.oid) && !widens(ty.oid, known.oid) {
                common = Some(ty.oid.into());
            } else {
                common = Some(known.oid.into());
            }
        }
        Ok(match common {
            // A literal may be longer than the modifier of the others allows.
            Some(common) if has_literal => common.oid.into(),
            Some(common) => common,
            None => Oid::TEXT.into(),
        })
    }

    /// Adds the position of the first part that has no type in common with those before it.
    pub(crate) fn at_mismatch(&self, error: SqlError, types: &[Type], parts: &[&ast::Expr]) -> SqlError {
        let fits = |count: usize| self.common_type(types.iter().take(count).copied(), "").is_ok();
        let found = (1..=types.len()).find(|count| !fits(*count));
        match found.and_then(|count| parts.get(count - 1)) {
            Some(part) => self.at(error, *part),
            None => error,
        }
    }

    /// Converts all expressions to their common type.
    pub(crate) fn unify(&mut self, exprs: Vec<Expr>, what: &str) -> SqlResult<(Vec<Expr>, Type)> {
        let ty = self.common_type(exprs.iter().map(|expr| expr.ty), what)?;
        let coerced = exprs
            .into_iter()
            .map(|expr| self.coerce(expr, ty, CastContext::Implicit));
        Ok((coerced.collect::<SqlResult<_>>()?, ty))
    }

    /// An expression of type boolean, for conditions.
    pub(crate) fn condition(&mut self, expr: Expr, clause: &str) -> SqlResult<Expr> {
        if expr.ty.oid != Oid::BOOL && expr.ty.oid != Oid::UNKNOWN {
            let ty = self.type_name(expr.ty.oid);
            let what = format!("argument of {clause} must be type boolean, not type {ty}");
            return Err(SqlError::new(state::DATATYPE_MISMATCH, what));
        }
        self.coerce(expr, Oid::BOOL.into(), CastContext::Implicit)
    }

    /// An expression whose type is known: literals without one are texts.
    pub(crate) fn settled(&mut self, expr: Expr) -> SqlResult<Expr> {
        if expr.ty.oid == Oid::UNKNOWN {
            return self.coerce(expr, Oid::TEXT.into(), CastContext::Implicit);
        }
        if let Kind::Row(fields) = expr.kind {
            let fields = fields.into_iter().map(|field| self.settled(field));
            return Ok(Expr {
                kind: Kind::Row(fields.collect::<SqlResult<_>>()?),
                ty: expr.ty,
            });
        }
        Ok(expr)
    }

    /// What clients see of an expression: names instead of the numbers of objects.
    pub(crate) fn shown(&mut self, expr: Expr) -> SqlResult<Expr> {
        match names_of(expr.ty.oid) {
            Some(_) => {
                let ty = expr.ty;
                let text = self.coerce(expr, Oid::TEXT.into(), CastContext::Explicit)?;
                Ok(Expr { kind: text.kind, ty })
            }
            None => Ok(expr),
        }
    }
}

/// The function that returns the name for a number of this type.
fn names_of(ty: Oid) -> Option<&'static str> {
    match ty {
        Oid::REGCLASS => Some("regclass_name"),
        Oid::REGTYPE => Some("regtype_name"),
        Oid::REGNAMESPACE => Some("regnamespace_name"),
        Oid::REGROLE => Some("regrole_name"),
        Oid::REGPROC | Oid::REGPROCEDURE => Some("regproc_name"),
        _ => None,
    }
}

/// A constant text.
pub(crate) fn text_constant(text: impl Into<Arc<str>>) -> Expr {
    Expr::constant(Datum::Text(text.into()), Oid::TEXT)
}

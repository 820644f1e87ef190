//! Types: their names, their type modifiers (typmods), and what the catalog says about them.

use meridian_sql_ir::catalog::{FIRST_OID, INFORMATION_SCHEMA, PG_CATALOG};
use meridian_sql_parser::ast::{self, ExprKind, IntervalField, Literal};
use meridian_sql_types::error::state;
use meridian_sql_types::types::datetime::fields;
use meridian_sql_types::types::{Category, TypeKind, bits, text};
use meridian_sql_types::{Oid, SqlError, SqlResult, Type, missing};

use crate::Binder;

/// PostgreSQL adds the size of its length word to the typmods of strings and numbers.
const HEADER: i32 = 4;
const MAX_LENGTH: usize = 10_485_760;
const MAX_NUMERIC_DIGITS: i32 = 1_000;
/// Times count microseconds.
pub(crate) const MAX_TIME_PRECISION: i32 = 6;
/// The typmod of an interval that is not restricted to some fields, without its precision.
const ALL_FIELDS: i32 = 0x7fff << 16;

impl Binder<'_> {
    /// The type that a name means, with its typmod.
    pub fn data_type(&self, written: &ast::TypeName) -> SqlResult<Type> {
        // A cast ignores SETOF, and the definition of a column refuses it.
        let ast::TypeName {
            name,
            modifiers,
            interval_fields,
            array_bounds,
            setof: _,
        } = written;
        let resolve = || {
            let mut oid = self.find_type(name)?;
            // As in PostgreSQL, the number and the sizes of the dimensions are documentation.
            if !array_bounds.is_empty() {
                oid = oid.and_then(|oid| self.array_of(oid));
            }
            let oid = oid.ok_or_else(|| {
                let brackets = if array_bounds.is_empty() { "" } else { "[]" };
                SqlError::new(
                    state::UNDEFINED_OBJECT,
                    format!("type \"{}{brackets}\" does not exist", name.dotted()),
                )
            })?;
            let numbers = modifiers
                .iter()
                .map(modifier_value)
                .collect::<SqlResult<Vec<_>>>();
            let base = self.element_of(oid).unwrap_or(oid);
            if base != oid
                && self.catalog.domain(base).is_some()
                && self.element_of(self.base_of(base)).is_some()
            {
                return Err(SqlError::unsupported("an array of a domain over an array"));
            }
            let modifier =
                match numbers.and_then(|numbers| type_modifier(base, name, &numbers, *interval_fields)) {
                    Err(_) if self.is_lenient() => -1,
                    modifier => modifier?,
                };
            Ok(Type { oid, modifier })
        };
        let ty = resolve().map_err(|error| self.at(error, name.location))?;
        self.mention_type(written, ty);
        Ok(ty)
    }

    /// The schema that qualifies a name, if one does.
    pub(crate) fn qualifying_schema(&self, name: &ast::QualifiedName) -> SqlResult<Option<Oid>> {
        self.check_database(name)?;
        let Some(schema) = &name.schema else {
            return Ok(None);
        };
        let schema = self.catalog.schema_for(schema, self.context)?;
        if schema != PG_CATALOG {
            self.require_schema(schema)?;
        }
        Ok(Some(schema))
    }

    pub(crate) fn check_database(&self, name: &ast::QualifiedName) -> SqlResult<()> {
        if name
            .database
            .as_ref()
            .is_none_or(|database| self.is_own_database(database))
        {
            return Ok(());
        }
        let message = format!("cross-database references are not implemented: {}", name.dotted());
        Err(SqlError::no_feature(message))
    }

    /// The type with this name. Fails if only PostgreSQL has it.
    pub(crate) fn find_type(&self, written: &ast::QualifiedName) -> SqlResult<Option<Oid>> {
        let name = written.name.as_str();
        let schema = self.qualifying_schema(written)?;
        let found = match schema {
            Some(schema) => self.catalog.find_type(schema, name),
            None => {
                let implied =
                    Some(PG_CATALOG).filter(|schema| self.is_lenient() || !self.search_path.contains(schema));
                let path = self
                    .search_path
                    .iter()
                    .copied()
                    .filter(|schema| self.is_usable(*schema));
                implied
                    .into_iter()
                    .chain(path)
                    .find_map(|schema| self.catalog.find_type(schema, name))
            }
        };
        match name {
            _ if found.is_some() => Ok(found),
            "smallserial" | "serial2" if self.is_lenient() => Ok(Some(Oid::INT2)),
            "serial" | "serial4" if self.is_lenient() => Ok(Some(Oid::INT4)),
            "bigserial" | "serial8" if self.is_lenient() => Ok(Some(Oid::INT8)),
            // These domains have no constraints, and the views show them as their base types too.
            "sql_identifier" if schema == Some(INFORMATION_SCHEMA) => Ok(Some(Oid::NAME)),
            "character_data" if schema == Some(INFORMATION_SCHEMA) => Ok(Some(Oid::VARCHAR)),
            "cardinal_number" | "time_stamp" | "yes_or_no" if schema == Some(INFORMATION_SCHEMA) => {
                Err(SqlError::unsupported(format!("the domain {}", written.dotted())))
            }
            _ if self
                .relation_oid(written.schema.as_deref(), name)
                .is_some_and(|oid| oid.0 < FIRST_OID) =>
            {
                Err(SqlError::unsupported(format!(
                    "the composite type of the system relation \"{name}\""
                )))
            }
            _ if schema.is_none_or(|schema| schema == PG_CATALOG)
                && missing::is_type(name.strip_prefix('_').unwrap_or(name)) =>
            {
                Err(SqlError::unsupported(format!("the type {name}")))
            }
            _ => Ok(None),
        }
    }

    /// The type of arrays of a type.
    pub fn array_of(&self, element: Oid) -> Option<Oid> {
        element
            .array()
            .or_else(|| self.catalog.type_descriptor(element)?.array)
    }

    /// The same, where there has to be one.
    pub(crate) fn array_type(&self, element: Oid) -> SqlResult<Oid> {
        self.array_of(element).ok_or_else(|| {
            let message = format!(
                "could not find array type for data type {}",
                self.type_name(element)
            );
            SqlError::new(state::UNDEFINED_OBJECT, message)
        })
    }

    /// The type of an array of such values. Arrays of arrays just have another dimension.
    pub(crate) fn with_dimension(&self, mut ty: Type) -> SqlResult<Type> {
        if !self.is_true_array(ty.oid) {
            ty.oid = self.array_type(ty.oid)?;
        }
        Ok(ty)
    }

    /// The type of the elements of an array type.
    pub fn element_of(&self, array: Oid) -> Option<Oid> {
        match self.catalog.type_descriptor(array)?.kind {
            TypeKind::Array { element } => Some(element),
            _ => None,
        }
    }

    /// Whether a type is the array type of its elements, which `int2vector` is not.
    pub(crate) fn is_true_array(&self, ty: Oid) -> bool {
        self.element_of(ty).is_some() && self.array_of(ty).is_none()
    }

    pub(crate) fn category(&self, ty: Oid) -> Category {
        self.catalog
            .type_descriptor(ty)
            .map_or(Category::User, |found| found.category)
    }

    pub(crate) fn is_preferred(&self, ty: Oid) -> bool {
        self.catalog
            .type_descriptor(ty)
            .is_some_and(|found| found.is_preferred)
    }

    /// The name of a type as errors show it.
    pub fn type_name(&self, oid: Oid) -> String {
        if let Some(found) = oid.built_in() {
            return found.sql_name.to_owned();
        }
        if let Some(element) = self.element_of(oid) {
            return format!("{}[]", self.type_name(element));
        }
        self.catalog
            .type_name(oid)
            .map_or_else(|| format!("type {oid}"), |(_, name)| name.to_owned())
    }
}

fn modifier_value(expr: &ast::Expr) -> SqlResult<i32> {
    let text = match &expr.kind {
        ExprKind::Literal(Literal::Integer(value)) => value.to_string(),
        ExprKind::Literal(Literal::Numeric(text) | Literal::String(text)) => text.clone(),
        ExprKind::Column(parts) if parts.len() == 1 => parts.concat(),
        _ => {
            return Err(SqlError::syntax(
                "type modifiers must be simple constants or identifiers",
            ));
        }
    };
    let number = text
        .trim()
        .parse::<i128>()
        .map_err(|_| text::invalid("integer", &text))?;
    i32::try_from(number)
        .map_err(|_| SqlError::out_of_range(format!("value \"{text}\" is out of range for type integer")))
}

fn type_modifier(
    ty: Oid,
    name: &ast::QualifiedName,
    numbers: &[i32],
    interval: Option<(IntervalField, IntervalField)>,
) -> SqlResult<i32> {
    let is_time = matches!(
        ty,
        Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP | Oid::TIMESTAMPTZ | Oid::INTERVAL
    );
    if let Some((first, last)) = interval {
        let precision = numbers.first().and_then(|digits| u64::try_from(*digits).ok());
        let modifier = fields::modifier(&format!("{first:?} to {last:?}"), precision);
        return modifier.ok_or_else(|| SqlError::invalid_value("invalid INTERVAL type modifier"));
    }
    match (ty, numbers) {
        (_, []) => Ok(-1),
        (Oid::VARCHAR, [length]) => Ok(checked_length("varchar", *length, MAX_LENGTH)? + HEADER),
        (Oid::BPCHAR, [length]) => Ok(checked_length("char", *length, MAX_LENGTH)? + HEADER),
        (Oid::BIT | Oid::VARBIT, [length]) => checked_length(&name.name, *length, bits::MAX_LENGTH),
        (_, [dimensions]) if ty.is_vector() => meridian_sql_types::types::vector::modifier(ty, *dimensions),
        _ if ty.is_vector() => Err(SqlError::invalid_value("invalid type modifier")),
        (Oid::NUMERIC, [precision]) => numeric_modifier(*precision, 0),
        (Oid::NUMERIC, [precision, scale]) => numeric_modifier(*precision, *scale),
        (Oid::NUMERIC, _) => Err(SqlError::invalid_value("invalid NUMERIC type modifier")),
        (_, [digits]) if is_time && *digits < 0 => Err(SqlError::invalid_value(format!(
            "{}({digits}) precision must not be negative",
            name.name.to_uppercase()
        ))),
        (Oid::INTERVAL, [digits]) => Ok(ALL_FIELDS | MAX_TIME_PRECISION.min(*digits)),
        (_, [digits]) if is_time => Ok(MAX_TIME_PRECISION.min(*digits)),
        _ if is_time || matches!(ty, Oid::VARCHAR | Oid::BPCHAR | Oid::BIT | Oid::VARBIT) => {
            Err(SqlError::invalid_value("invalid type modifier"))
        }
        _ => Err(SqlError::syntax(format!(
            "type modifier is not allowed for type \"{}\"",
            name.dotted()
        ))),
    }
}

fn checked_length(ty: &str, length: i32, max: usize) -> SqlResult<i32> {
    match usize::try_from(length) {
        Ok(0) | Err(_) => Err(SqlError::invalid_value(format!(
            "length for type {ty} must be at least 1"
        ))),
        Ok(given) if given > max => Err(SqlError::invalid_value(format!(
            "length for type {ty} cannot exceed {max}"
        ))),
        Ok(_) => Ok(length),
    }
}

fn numeric_modifier(precision: i32, scale: i32) -> SqlResult<i32> {
    for (part, value, minimum) in [("precision", precision, 1), ("scale", scale, -MAX_NUMERIC_DIGITS)] {
        if !(minimum..=MAX_NUMERIC_DIGITS).contains(&value) {
            return Err(SqlError::invalid_value(format!(
                "NUMERIC {part} {value} must be between {minimum} and {MAX_NUMERIC_DIGITS}"
            )));
        }
    }
    Ok(((precision << 16) | (scale & 0x7ff)) + HEADER)
}

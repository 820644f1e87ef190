//! Relations and types by their names.

use std::sync::Arc;

use sqlparser::ast::{
    ArrayElemTypeDef, CharacterLength, DataType, ExactNumberInfo, ObjectName, ObjectNamePart, TimezoneInfo,
    TypeModifier,
};

use super::{Binder, ident};
use meridian_sql_ir::catalog::{INFORMATION_SCHEMA, Object, PG_CATALOG, Table};
use meridian_sql_types::error::state;
use crate::system::{self, Relation};
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

/// A relation that FROM can name.
pub(crate) enum Found {
    /// An object of the catalogue.
    Object(Arc<Object>),
    /// A relation of the system.
    System(&'static Relation),
}

/// The schema and the name of an object. A leading database name is dropped.
pub(crate) fn object_name(name: &ObjectName) -> (Option<String>, String) {
    let mut parts: Vec<String> = name
        .0
        .iter()
        .map(|part| match part {
            ObjectNamePart::Identifier(part) => ident(part),
            ObjectNamePart::Function(function) => ident(&function.name),
        })
        .collect();
    let last = parts.pop().unwrap_or_default();
    (parts.pop(), last)
}

/// A name as errors show it.
pub(crate) fn name_text(schema: Option<&str>, name: &str) -> String {
    match schema {
        Some(schema) => format!("{schema}.{name}"),
        None => name.to_owned(),
    }
}

impl Binder<'_> {
    /// The relation with this name; `None` if there is none.
    pub(crate) fn find_relation(&self, schema: Option<&str>, name: &str) -> SqlResult<Option<Found>> {
        let object = |oid: Oid| {
            // An index is found by the number of its own, which is no object.
            self.catalog.object(oid).cloned().map(Found::Object)
        };
        if (schema, name) == (Some("sys"), "jobs") {
            return Ok(system::named(false, "sys.jobs").map(Found::System));
        }
        if let Some(schema) = schema {
            let schema = self.catalog.schema_for(schema, self.context)?;
            self.require_schema(schema)?;
            if let Some(relation) = system(schema, name) {
                return Ok(Some(Found::System(relation)));
            }
            return Ok(self.catalog.relation_in(schema, name).and_then(object));
        }
        // Without being named, pg_catalog comes first.
        if !self.search_path.contains(&PG_CATALOG)
            && let Some(relation) = system(PG_CATALOG, name)
        {
            return Ok(Some(Found::System(relation)));
        }
        for schema in self.search_path.iter().filter(|schema| self.is_usable(**schema)) {
            if let Some(relation) = system(*schema, name) {
                return Ok(Some(Found::System(relation)));
            }
            if let Some(oid) = self.catalog.relation_in(*schema, name) {
                return Ok(object(oid));
            }
        }
        Ok(None)
    }

    /// The table with this name, for statements that change tables.
    pub(crate) fn table(&mut self, name: &ObjectName) -> SqlResult<Arc<Table>> {
        let (schema, table) = object_name(name);
        let shown = name_text(schema.as_deref(), &table);
        match self.find_relation(schema.as_deref(), &table)? {
            Some(Found::Object(object)) => match &*object {
                Object::Table(found) => {
                    self.require_own_session(&object)?;
                    self.uses.push(found.oid);
                    Ok(Arc::new(found.clone()))
                }
                Object::View(_) => {
                    let what = format!("cannot change view \"{table}\"");
                    Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what))
                }
                _ => Err(SqlError::new(
                    state::WRONG_OBJECT_TYPE,
                    format!("\"{table}\" is not a table"),
                )),
            },
            Some(Found::System(_)) => {
                let what = format!("permission denied: \"{table}\" is a system catalog");
                Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what))
            }
            None => Err(self.at(undefined_table(&shown), name)),
        }
    }

    /// The type that a data type names.
    pub(crate) fn data_type(&self, data_type: &DataType) -> SqlResult<Type> {
        let of = |oid: Oid, modifier: i32| Ok(Type { oid, modifier });
        let plain = |oid: Oid| of(oid, -1);
        let text = |oid: Oid, length: &Option<CharacterLength>, default: i32| match length {
            Some(CharacterLength::IntegerLength { length, .. }) => {
                let length = i32::try_from(*length)
                    .ok()
                    .filter(|length| (1..=10_485_760).contains(length));
                let length = length.ok_or_else(|| {
                    let what = "length for type must be between 1 and 10485760";
                    SqlError::new(state::INVALID_PARAMETER_VALUE, what)
                })?;
                of(oid, length + 4)
            }
            _ => of(oid, default),
        };
        let seconds = |oid: Oid, precision: &Option<u64>| {
            of(
                oid,
                precision
                    .and_then(|precision| i32::try_from(precision.min(6)).ok())
                    .unwrap_or(-1),
            )
        };
        match data_type {
            DataType::Bool | DataType::Boolean => plain(Oid::BOOL),
            DataType::SmallInt(_) | DataType::Int2(_) => plain(Oid::INT2),
            DataType::Int(_) | DataType::Int4(_) | DataType::Integer(_) => plain(Oid::INT4),
            DataType::BigInt(_) | DataType::Int8(_) => plain(Oid::INT8),
            DataType::Real | DataType::Float4 => plain(Oid::FLOAT4),
            DataType::Float8 | DataType::DoublePrecision | DataType::Double(_) => plain(Oid::FLOAT8),
            DataType::Float(ExactNumberInfo::Precision(precision)) if *precision <= 24 => plain(Oid::FLOAT4),
            DataType::Float(_) => plain(Oid::FLOAT8),
            DataType::Numeric(info) | DataType::Decimal(info) | DataType::Dec(info) => match info {
                ExactNumberInfo::None => plain(Oid::NUMERIC),
                ExactNumberInfo::Precision(precision) => of(Oid::NUMERIC, numeric(*precision, 0)?),
                ExactNumberInfo::PrecisionAndScale(precision, scale) => {
                    of(Oid::NUMERIC, numeric(*precision, *scale)?)
                }
            },
            DataType::Text => plain(Oid::TEXT),
            DataType::Varchar(length)
            | DataType::CharacterVarying(length)
            | DataType::CharVarying(length) => text(Oid::VARCHAR, length, -1),
            // char without a length is char(1).
            DataType::Char(length) | DataType::Character(length) => text(Oid::BPCHAR, length, 5),
            DataType::Bytea => plain(Oid::BYTEA),
            DataType::Uuid => plain(Oid::UUID),
            DataType::JSON => plain(Oid::JSON),
            DataType::JSONB => plain(Oid::JSONB),
            DataType::Date => plain(Oid::DATE),
            DataType::Time(precision, TimezoneInfo::WithTimeZone | TimezoneInfo::Tz) => {
                seconds(Oid::TIMETZ, precision)
            }
            DataType::Time(precision, _) => seconds(Oid::TIME, precision),
            DataType::Timestamp(precision, TimezoneInfo::WithTimeZone | TimezoneInfo::Tz) => {
                seconds(Oid::TIMESTAMPTZ, precision)
            }
            DataType::Timestamp(precision, _) => seconds(Oid::TIMESTAMP, precision),
            DataType::Interval {
                fields: Some(fields),
                precision,
            } => {
                let modifier = meridian_sql_types::types::datetime::fields::modifier(&fields.to_string(), *precision);
                of(Oid::INTERVAL, modifier.unwrap_or(-1))
            }
            DataType::Interval { precision, .. } => seconds(Oid::INTERVAL, precision),
            DataType::Regclass => plain(Oid::REGCLASS),
            DataType::Array(element) => {
                let element = match element {
                    ArrayElemTypeDef::SquareBracket(element, _)
                    | ArrayElemTypeDef::AngleBracket(element)
                    | ArrayElemTypeDef::Parenthesis(element)
                    | ArrayElemTypeDef::ParenthesisNotNull(element)
                    | ArrayElemTypeDef::Qualified(element, _) => self.data_type(element)?,
                    ArrayElemTypeDef::None => return Err(SqlError::unsupported(data_type)),
                };
                // Arrays of arrays are arrays with more dimensions.
                if self.element_of(element.oid).is_some() {
                    return Ok(element);
                }
                let array = self.array_of(element.oid);
                let array = array.ok_or_else(|| SqlError::unsupported(format!("the type {data_type}")))?;
                of(array, element.modifier)
            }
            DataType::Custom(name, modifiers) => self.named_type(name, modifiers),
            other => Err(SqlError::unsupported(format!("the type {other}"))),
        }
    }

    /// The type with this name: a built-in one by its internal name, or an enum.
    fn named_type(&self, name: &ObjectName, modifiers: &[TypeModifier]) -> SqlResult<Type> {
        let (schema, bare) = object_name(name);
        let (base, is_array) = match bare.strip_prefix('_') {
            Some(element) if !element.is_empty() => (element, true),
            _ => (bare.as_str(), false),
        };
        let modifier = match modifiers {
            [TypeModifier::Number(number, _)] => number.parse().map_or(-1, |number: i32| match base {
                "varchar" | "bpchar" => number + 4,
                _ => number,
            }),
            _ => -1,
        };
        if schema.as_deref().is_none_or(|schema| schema == "pg_catalog") {
            let alias = match base {
                "serial" | "serial4" => Some(Oid::INT4),
                "bigserial" | "serial8" => Some(Oid::INT8),
                "smallserial" | "serial2" => Some(Oid::INT2),
                _ => None,
            };
            let built_in = BUILT_IN
                .iter()
                .find(|found| found.name == base)
                .map(|found| found.oid);
            if let Some(oid) = alias.or(built_in) {
                let oid = if is_array { oid.array().unwrap_or(oid) } else { oid };
                return Ok(Type { oid, modifier });
            }
        }
        let schemas = match &schema {
            Some(schema) => vec![self.catalog.schema_for(schema, self.context)?],
            None => self.search_path.to_vec(),
        };
        let found = schemas
            .iter()
            .find_map(|schema| self.catalog.type_in(*schema, base));
        if let Some(oid) = found {
            self.mention_object(name, oid);
        }
        match found {
            Some(oid) if is_array => Ok(self.array_of(oid).unwrap_or(oid).into()),
            Some(oid) => Ok(oid.into()),
            None => {
                let what = format!("type \"{}\" does not exist", name_text(schema.as_deref(), &bare));
                Err(self.at(SqlError::new(state::UNDEFINED_OBJECT, what), name))
            }
        }
    }

    /// The type of arrays of a type.
    pub(crate) fn array_of(&self, element: Oid) -> Option<Oid> {
        element
            .array()
            .or_else(|| Some(self.catalog.enum_type(element)?.array))
    }

    /// The type of the elements of an array type.
    pub(crate) fn element_of(&self, array: Oid) -> Option<Oid> {
        array.element().or_else(|| {
            self.catalog.objects().find_map(|object| match &**object {
                Object::Enum(found) if found.array == array => Some(found.oid),
                _ => None,
            })
        })
    }

    /// The name of a type as errors show it.
    pub(crate) fn type_name(&self, oid: Oid) -> String {
        if let Some(found) = oid.built_in() {
            return found.sql_name.to_owned();
        }
        if let Some(element) = self.element_of(oid) {
            return format!("{}[]", self.type_name(element));
        }
        let found = self.catalog.enum_type(oid);
        found.map_or_else(|| format!("type {oid}"), |found| found.name.clone())
    }
}

/// The error for a relation that does not exist.
pub(crate) fn undefined_table(name: &str) -> SqlError {
    SqlError::new(
        state::UNDEFINED_TABLE,
        format!("relation \"{name}\" does not exist"),
    )
}

fn system(schema: Oid, name: &str) -> Option<&'static Relation> {
    match schema {
        PG_CATALOG => system::named(false, name),
        INFORMATION_SCHEMA => system::named(true, name),
        _ => None,
    }
}

fn numeric(precision: u64, scale: i64) -> SqlResult<i32> {
    let fits = (1..=1_000).contains(&precision) && (-1_000..=1_000).contains(&scale);
    if !fits {
        let what = format!("NUMERIC precision {precision} must be between 1 and 1000");
        return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
    }
    let bits = (precision << 16) | u64::try_from(scale & 0x7ff).unwrap_or_default();
    Ok(i32::try_from(bits).unwrap_or_default() + 4)
}

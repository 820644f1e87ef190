//! The text form of values.
//!
//! Names of tables, types and roles are looked up elsewhere, and so are labels of enums: here, oids
//! are numbers, and an enum value brings its label.

pub mod bytes;
mod integer;
mod string;

use std::fmt::Write;

pub use string::{MAX_NAME_BYTES, char_byte, char_of, fit_char, fit_varchar, truncate, truncate_name};

use super::text_search::configurations;
use super::{array, bits, datetime, float, geometry, inet, json, numeric, opaque, range, xml};
use crate::encoding::row::undecoded;
use crate::error::state;
use crate::interrupt::{self, tick};
use crate::settings::boolean;
use crate::value::Array;
use crate::{Context, Datum, Oid, SqlError, SqlResult, Type};

/// Reads a value as PostgreSQL's input function of the type does, and applies the typmod.
pub fn parse(text: &str, ty: Type, context: &Context) -> SqlResult<Datum> {
    tick(16 + text.len());
    interrupt::catch(|| read(text, ty, context))
}

fn read(text: &str, ty: Type, context: &Context) -> SqlResult<Datum> {
    Ok(match ty.oid {
        Oid::BOOL => Datum::Bool(parse_bool(text)?),
        Oid::INT2 => Datum::Int2(integer::parse(text, "smallint")?),
        Oid::INT4 => Datum::Int4(integer::parse(text, "integer")?),
        Oid::INT8 => Datum::Int8(integer::parse(text, "bigint")?),
        Oid::FLOAT4 => Datum::Float4(float::parse_f32(text)?),
        Oid::FLOAT8 => Datum::Float8(float::parse_f64(text)?),
        Oid::NUMERIC => Datum::Numeric(numeric::parse(text, ty.modifier)?),
        Oid::BYTEA if context.client_encoding.is_unconverted() && !text.starts_with("\\x") => {
            Datum::Bytea(bytes::parse_escaped(&crate::charset::raw::bytes(text))?.into())
        }
        Oid::BYTEA => Datum::Bytea(bytes::parse_bytea(text)?.into()),
        Oid::UUID => Datum::Uuid(bytes::parse_uuid(text)?),
        Oid::INET | Oid::CIDR => Datum::Inet(inet::parse(text, ty.oid)?),
        Oid::JSON => json::parse_json(text)?,
        Oid::JSONB => json::parse_jsonb(text)?,
        Oid::XML => xml::parse(text, xml::Form::of(context))?,
        Oid::DATE | Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP | Oid::TIMESTAMPTZ | Oid::INTERVAL => {
            datetime::parse(text, ty, context)?
        }
        Oid::OID => Datum::Oid(Oid(integer::parse_oid(text)?)),
        Oid::XID | Oid::CID => Datum::Oid(Oid(integer::parse_xid(text))),
        Oid::INT2VECTOR | Oid::OIDVECTOR => parse_vector(text, ty.oid, context)?,
        Oid::VOID => Datum::text(""),
        Oid::RECORD => {
            return Err(SqlError::no_feature(
                "input of anonymous composite types is not implemented",
            ));
        }
        oid if oid.subtype().is_some() => {
            let subtype = oid.subtype().unwrap_or(oid).into();
            range::parse(text, oid, &|bound| parse(bound, subtype, context))?
        }
        oid if oid.is_oid() => parse_object(text, oid)?,
        oid if oid.is_text()
            || matches!(
                oid,
                Oid::PG_NODE_TREE | Oid::REFCURSOR | Oid::ACLITEM | Oid::CSTRING
            ) =>
        {
            parse_string(text, ty)?
        }
        oid => match oid.element() {
            Some(element) => {
                let element = Type {
                    oid: element,
                    modifier: ty.modifier,
                };
                Datum::Array(
                    array::parse(text, element.oid, context.array_nulls, &|text| {
                        parse(text, element, context)
                    })?
                    .into(),
                )
            }
            None if oid.is_vector() => {
                super::vector::fit(opaque::parse(text, oid).ok_or_else(|| unknown_type(oid))??, ty)?
            }
            None => bits::fit(
                opaque::parse(text, oid).ok_or_else(|| unknown_type(oid))??,
                ty,
                false,
            )?,
        },
    })
}

/// Reads a value of a type of texts.
pub(super) fn parse_string(text: &str, ty: Type) -> SqlResult<Datum> {
    let text = string::check(text)?;
    Ok(match ty.oid {
        Oid::VARCHAR => Datum::text(fit_varchar(text, ty.modifier, false)?),
        Oid::BPCHAR => Datum::text(fit_char(text, ty.modifier, false)?),
        Oid::NAME => Datum::text(truncate_name(text)),
        Oid::CHAR => char_of(char_byte(text)),
        _ => Datum::text(text),
    })
}

/// The error for a type whose values only the catalogue can read or write.
pub(super) fn unknown_type(oid: Oid) -> SqlError {
    match oid.built_in() {
        Some(known) => SqlError::no_feature(format!(
            "cannot accept a value of type {}",
            known.sql_name.trim_matches('"')
        )),
        None => SqlError::internal(format!("values of type {oid} are read by the catalogue")),
    }
}

/// The error for a text that is no value of a type.
pub fn invalid(type_name: &str, text: &str) -> SqlError {
    SqlError::invalid_text(format!("invalid input syntax for type {type_name}: \"{text}\""))
}

/// Whether C's `isspace` counts a character as a space.
pub fn is_space(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | '\r' | '\x0b' | '\x0c')
}

fn parse_bool(text: &str) -> SqlResult<bool> {
    boolean(text.trim_matches(is_space)).ok_or_else(|| invalid("boolean", text))
}

/// Reads an OID. `-` stands for 0.
fn parse_object(text: &str, ty: Oid) -> SqlResult<Datum> {
    if text == "-" {
        return Ok(Datum::Oid(Oid(0)));
    }
    if !text.is_empty() && text.bytes().all(|digit| digit.is_ascii_digit()) {
        return Ok(Datum::Oid(Oid(integer::parse_oid(text)?)));
    }
    let (code, kind) = match ty {
        Oid::REGCONFIG | Oid::REGDICTIONARY => return configurations::find(text, ty).map(Datum::Oid),
        Oid::REGCLASS => (state::UNDEFINED_TABLE, "relation"),
        Oid::REGTYPE => (state::UNDEFINED_OBJECT, "type"),
        Oid::REGCOLLATION => (state::UNDEFINED_OBJECT, "collation"),
        Oid::REGROLE => (state::UNDEFINED_OBJECT, "role"),
        Oid::REGNAMESPACE => (state::INVALID_SCHEMA_NAME, "schema"),
        Oid::REGOPER | Oid::REGOPERATOR => (state::UNDEFINED_FUNCTION, "operator"),
        _ => (state::UNDEFINED_FUNCTION, "function"),
    };
    Err(SqlError::new(code, format!("{kind} \"{text}\" does not exist")))
}

/// Reads numbers with spaces between them. These arrays begin at 0.
fn parse_vector(text: &str, ty: Oid, context: &Context) -> SqlResult<Datum> {
    let element = ty.element().unwrap_or(Oid::INT2);
    let values = text
        .split(is_space)
        .filter(|part| !part.is_empty())
        .map(|part| parse(part, element.into(), context))
        .collect::<SqlResult<Vec<_>>>()?;
    let mut array = Array::new(element, values);
    if let Some((lower, _)) = array.dimensions.first_mut() {
        *lower = 0;
    }
    Ok(Datum::Array(array.into()))
}

/// The text that [`write()`] appends.
pub fn to_string(value: &Datum, ty: Type, context: &Context) -> String {
    let mut out = String::new();
    write(value, ty, context, &mut out);
    out
}

/// Appends the value as PostgreSQL's output function of the type does. `value` is not NULL.
pub fn write(value: &Datum, ty: Type, context: &Context, out: &mut String) {
    tick(16 + value.steps());
    match value {
        Datum::Null => {}
        Datum::Bool(value) => out.push(if *value { 't' } else { 'f' }),
        Datum::Int2(value) => write_integer(i64::from(*value), out),
        Datum::Int4(value) => write_integer(i64::from(*value), out),
        Datum::Int8(value) => write_integer(*value, out),
        Datum::Float4(value) => float::write_f32(*value, context.extra_float_digits, out),
        Datum::Float8(value) => float::write_f64(*value, context.extra_float_digits, out),
        Datum::Numeric(value) => numeric::write(value, out),
        Datum::Text(text) | Datum::Json(text) => out.push_str(text),
        Datum::Bytea(bytes) => bytes::write_bytea(bytes, context.bytea_escape, out),
        Datum::Date(_)
        | Datum::Time(_)
        | Datum::TimeTz(..)
        | Datum::Timestamp(_)
        | Datum::TimestampTz(_)
        | Datum::Interval(_) => datetime::write(value, context, out),
        Datum::Opaque(ty @ (Oid::JSONB | Oid::ANYARRAY), stored) => {
            // It fails only for a damaged value, which its checksum has ruled out.
            let _ = undecoded::write_text(*ty, stored, context, &mut |piece: &str| {
                out.push_str(piece);
                Ok(())
            });
        }
        Datum::Opaque(ty, bytes) if ty.is_geometric() => {
            geometry::write(*ty, bytes, context.extra_float_digits, out);
        }
        Datum::Opaque(ty, bytes) => {
            if let Some(codec) = ty.codec() {
                (codec.output)(bytes, out);
            }
        }
        Datum::Uuid(bytes) => bytes::write_uuid(bytes, out),
        Datum::Inet(value) => inet::write(*value, ty.oid == Oid::CIDR, out),
        Datum::Jsonb(value) => json::write_jsonb(value, out),
        Datum::Oid(Oid(0)) if ty.oid.is_oid() && ty.oid != Oid::OID => out.push('-'),
        Datum::Oid(value) => write_display(value, out),
        Datum::Enum(value) => out.push_str(&value.label),
        Datum::Array(array) if matches!(ty.oid, Oid::INT2VECTOR | Oid::OIDVECTOR) => {
            for (index, value) in array.values.iter().enumerate() {
                if index > 0 {
                    out.push(' ');
                }
                write(value, array.element.into(), context, out);
            }
        }
        Datum::Array(array) => array::write(array, context, out),
        // On its way to a client, a value of a type like `regclass` has its OID and its name.
        Datum::Record(forms) if ty.oid.is_oid() => out.extend(forms.last().and_then(Datum::as_text)),
        Datum::Record(values) => array::write_record(values, context, out),
        Datum::Range(value) => range::write(value, context, out),
    }
}

/// Most results have integers, whose digits cost less than setting up a formatter.
fn write_integer(value: i64, out: &mut String) {
    out.push_str(value.format_into(&mut core::fmt::NumBuffer::new()));
}

fn write_display(value: &impl std::fmt::Display, out: &mut String) {
    // Writing to a string does not fail.
    let _ = write!(out, "{value}");
}

#[cfg(test)]
mod tests;

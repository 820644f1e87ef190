//! Casts between numeric types, with the rounding and the limits of each type.

use num_traits::ToPrimitive;

use crate::types::float::check_float;
use crate::types::numeric::{self, out_of_range};
use crate::types::text::char_of;
use crate::value::{Json, Numeric};
use crate::{Datum, Oid, SqlError, SqlResult};

/// Casts a number, an oid or a boolean to another such type. `None` if there is no cast.
pub(super) fn convert(value: &Datum, to: Oid) -> Option<SqlResult<Datum>> {
    Some(match (value, to) {
        (Datum::Bool(value), Oid::INT4) => Ok(Datum::Int4((*value).into())),
        (Datum::Int4(value), Oid::BOOL) => Ok(Datum::Bool(*value != 0)),
        (Datum::Int4(value), Oid::CHAR) => to_char(*value),
        (Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) | Datum::Oid(_), _) => {
            from_integer(value, value.as_int()?, to)?
        }
        (Datum::Float4(value), Oid::FLOAT8) => Ok(Datum::Float8((*value).into())),
        (Datum::Float4(value), Oid::NUMERIC) => numeric::from_f32(*value).map(Datum::Numeric),
        (Datum::Float4(value), _) => from_float((*value).into(), to)?,
        (Datum::Float8(value), Oid::NUMERIC) => numeric::from_f64(*value).map(Datum::Numeric),
        (Datum::Float8(value), Oid::FLOAT4) => narrow(*value),
        (Datum::Float8(value), _) => from_float(*value, to)?,
        (Datum::Numeric(value), _) => from_numeric(value, to)?,
        _ => return None,
    })
}

/// An integer type's name in messages.
fn name(ty: Oid) -> &'static str {
    match ty {
        Oid::INT2 => "smallint",
        Oid::INT4 => "integer",
        _ => "bigint",
    }
}

/// An integer as a value of a type of integers.
fn integer(value: i64, to: Oid) -> SqlResult<Datum> {
    match to {
        Oid::INT2 => i16::try_from(value).ok().map(Datum::Int2),
        Oid::INT4 => i32::try_from(value).ok().map(Datum::Int4),
        _ => Some(Datum::Int8(value)),
    }
    .ok_or_else(|| out_of_range(name(to)))
}

fn from_integer(value: &Datum, number: i64, to: Oid) -> Option<SqlResult<Datum>> {
    Some(match to {
        // The bits of an oid stay the same. Only bigint has numbers that do not fit.
        Oid::INT4 if matches!(value, Datum::Oid(_)) => Ok(Datum::Int4(number as i32)),
        Oid::INT2 | Oid::INT4 | Oid::INT8 => integer(number, to),
        Oid::FLOAT4 => Ok(Datum::Float4(number as f32)),
        Oid::FLOAT8 => Ok(Datum::Float8(number as f64)),
        Oid::NUMERIC => Ok(Datum::Numeric(numeric::finite(number.into(), 0))),
        to if to.is_oid() => match value {
            Datum::Int8(_) => u32::try_from(number)
                .map(|number| Datum::Oid(Oid(number)))
                .map_err(|_| out_of_range("OID")),
            _ => Ok(Datum::Oid(Oid(number as u32))),
        },
        _ => return None,
    })
}

/// Rounds half to even, as the processor does.
fn from_float(value: f64, to: Oid) -> Option<SqlResult<Datum>> {
    if !matches!(to, Oid::INT2 | Oid::INT4 | Oid::INT8) {
        return None;
    }
    let rounded = value.round_ties_even();
    // 2^63 is the first number that is too large. NaN is in no range.
    let fits = (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&rounded);
    Some(if fits {
        integer(rounded as i64, to)
    } else {
        Err(out_of_range(name(to)))
    })
}

fn narrow(value: f64) -> SqlResult<Datum> {
    let narrowed = value as f32;
    check_float(narrowed.into(), value.is_infinite(), value == 0.0)?;
    Ok(Datum::Float4(narrowed))
}

fn from_numeric(value: &Numeric, to: Oid) -> Option<SqlResult<Datum>> {
    Some(match to {
        Oid::INT2 | Oid::INT4 | Oid::INT8 => {
            numeric::to_integer(value, name(to)).and_then(|value| integer(value, to))
        }
        Oid::FLOAT4 => numeric::to_f32(value).map(Datum::Float4),
        Oid::FLOAT8 => numeric::to_f64(value).map(Datum::Float8),
        _ => return None,
    })
}

/// The character with a code. 0 is the empty value, and negative codes are the bytes above ASCII.
fn to_char(code: i32) -> SqlResult<Datum> {
    let code = code.to_i8().ok_or_else(|| out_of_range("\"char\""))?;
    Ok(char_of(code.cast_unsigned()))
}

/// Converts a number or boolean within jsonb.
pub(super) fn from_json(value: &Json, to: Oid) -> SqlResult<Datum> {
    let kind = match value {
        Json::Bool(value) if to == Oid::BOOL => return Ok(Datum::Bool(*value)),
        Json::Number(number) if to == Oid::NUMERIC => {
            return Ok(Datum::Numeric(Numeric::Finite(number.clone())));
        }
        Json::Number(number) if to != Oid::BOOL => {
            let number = Numeric::Finite(number.clone());
            return from_numeric(&number, to).unwrap_or_else(|| Err(SqlError::internal("a cast of jsonb")));
        }
        Json::Null => "null",
        Json::Bool(_) => "boolean",
        Json::Number(_) => "numeric",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "object",
    };
    let name = to.built_in().map_or("", |found| found.sql_name);
    Err(SqlError::invalid_value(format!(
        "cannot cast jsonb {kind} to type {name}"
    )))
}

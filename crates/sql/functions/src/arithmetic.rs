//! The operators `+ - * / % @ & | # ~ << >>` of numbers.

use super::args::{float, float4, int, numeric};
use super::numeric::{self, division_by_zero};
use super::{Call, Operator};
pub use meridian_sql_types::types::float::check_float;
use meridian_sql_types::types::numeric::out_of_range;
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// A result of type smallint, unless it overflows.
pub fn to_int2(value: Option<i64>) -> SqlResult<Datum> {
    value
        .and_then(|value| i16::try_from(value).ok())
        .map(Datum::Int2)
        .ok_or_else(|| out_of_range("smallint"))
}

/// A result of type integer, unless it overflows.
pub fn to_int4(value: Option<i64>) -> SqlResult<Datum> {
    value
        .and_then(|value| i32::try_from(value).ok())
        .map(Datum::Int4)
        .ok_or_else(|| out_of_range("integer"))
}

/// A result of type bigint, unless it overflows.
pub fn to_int8(value: Option<i64>) -> SqlResult<Datum> {
    value.map(Datum::Int8).ok_or_else(|| out_of_range("bigint"))
}

/// The truncated quotient; `None` on overflow.
pub fn quotient(a: i64, b: i64) -> SqlResult<Option<i64>> {
    if b == 0 {
        return Err(division_by_zero());
    }
    Ok(a.checked_div(b))
}

/// The remainder with the sign of `a`.
pub fn remainder(a: i64, b: i64) -> SqlResult<Option<i64>> {
    if b == 0 {
        return Err(division_by_zero());
    }
    Ok(Some(a.wrapping_rem(b)))
}

/// The sum or difference, which the caller has computed.
pub fn sum(a: f64, b: f64, result: f64) -> SqlResult<f64> {
    check_float(result, a.is_infinite() || b.is_infinite(), true)
}

pub fn product(a: f64, b: f64, result: f64) -> SqlResult<f64> {
    check_float(result, a.is_infinite() || b.is_infinite(), a == 0.0 || b == 0.0)
}

pub fn ratio(a: f64, b: f64, result: f64) -> SqlResult<f64> {
    if b == 0.0 && !a.is_nan() {
        return Err(division_by_zero());
    }
    check_float(result, a.is_infinite(), a == 0.0 || b.is_infinite())
}

/// An operator of integers for each pair of their sizes. The larger size is the type of the result.
macro_rules! integers {
    ($symbol:literal, $compute:expr) => {
        [
            integers!($symbol, INT2, INT2, INT2, to_int2, $compute),
            integers!($symbol, INT2, INT4, INT4, to_int4, $compute),
            integers!($symbol, INT4, INT2, INT4, to_int4, $compute),
            integers!($symbol, INT4, INT4, INT4, to_int4, $compute),
            integers!($symbol, INT2, INT8, INT8, to_int8, $compute),
            integers!($symbol, INT8, INT2, INT8, to_int8, $compute),
            integers!($symbol, INT4, INT8, INT8, to_int8, $compute),
            integers!($symbol, INT8, INT4, INT8, to_int8, $compute),
            integers!($symbol, INT8, INT8, INT8, to_int8, $compute),
        ]
    };
    ($symbol:literal, $left:ident, $right:ident, $result:ident, $convert:ident, $compute:expr) => {
        Operator::binary($symbol, Oid::$left, Oid::$right, Oid::$result, |_, args| {
            let compute: fn(i64, i64) -> SqlResult<Option<i64>> = $compute;
            $convert(compute(int(args, 0)?, int(args, 1)?)?)
        })
    };
}

/// An operator of floating-point numbers, for each pair of their sizes.
macro_rules! floats {
    ($symbol:literal, $operator:tt, $check:ident) => {
        [
            Operator::binary($symbol, Oid::FLOAT4, Oid::FLOAT4, Oid::FLOAT4, |_, args| {
                let (a, b) = (float4(args, 0)?, float4(args, 1)?);
                $check(a.into(), b.into(), (a $operator b).into())?;
                Ok(Datum::Float4(a $operator b))
            }),
            floats!($symbol, FLOAT4, FLOAT8, $operator, $check),
            floats!($symbol, FLOAT8, FLOAT4, $operator, $check),
            floats!($symbol, FLOAT8, FLOAT8, $operator, $check),
        ]
    };
    ($symbol:literal, $left:ident, $right:ident, $operator:tt, $check:ident) => {
        Operator::binary($symbol, Oid::$left, Oid::$right, Oid::FLOAT8, |_, args| {
            let (a, b) = (float(args, 0)?, float(args, 1)?);
            $check(a, b, a $operator b).map(Datum::Float8)
        })
    };
}

/// An operator of two numerics.
macro_rules! numerics {
    ($symbol:literal, $compute:path) => {
        Operator::binary($symbol, Oid::NUMERIC, Oid::NUMERIC, Oid::NUMERIC, |_, args| {
            $compute(numeric(args, 0)?, numeric(args, 1)?).map(Datum::Numeric)
        })
    };
}

/// A prefix operator of integers, for each size.
macro_rules! before_integers {
    ($symbol:literal, $compute:expr) => {
        [
            before_integers!($symbol, INT2, to_int2, $compute),
            before_integers!($symbol, INT4, to_int4, $compute),
            before_integers!($symbol, INT8, to_int8, $compute),
        ]
    };
    ($symbol:literal, $type:ident, $convert:ident, $compute:expr) => {
        Operator::prefix($symbol, Oid::$type, Oid::$type, |_, args| {
            let compute: fn(i64) -> Option<i64> = $compute;
            $convert(compute(int(args, 0)?))
        })
    };
}

/// A bitwise operator of two integers of one size.
macro_rules! bits {
    ($symbol:literal, $compute:expr) => {
        [
            integers!($symbol, INT2, INT2, INT2, to_int2, $compute),
            integers!($symbol, INT4, INT4, INT4, to_int4, $compute),
            integers!($symbol, INT8, INT8, INT8, to_int8, $compute),
        ]
    };
}

/// `+ - @` before a number that is not an integer.
const fn before(symbol: &'static str, oid: Oid, call: Call) -> Operator {
    Operator::prefix(symbol, oid, oid, call)
}

/// The absolute value.
pub fn absolute(value: &Numeric) -> Numeric {
    if numeric::sign(value) < 0 {
        numeric::negate(value)
    } else {
        value.clone()
    }
}

const PREFIX: &[Operator] = &[
    before("+", Oid::FLOAT4, |_, args| float4(args, 0).map(Datum::Float4)),
    before("+", Oid::FLOAT8, |_, args| float(args, 0).map(Datum::Float8)),
    before("+", Oid::NUMERIC, |_, args| {
        numeric(args, 0).cloned().map(Datum::Numeric)
    }),
    before("-", Oid::FLOAT4, |_, args| {
        float4(args, 0).map(|value| Datum::Float4(-value))
    }),
    before("-", Oid::FLOAT8, |_, args| {
        float(args, 0).map(|value| Datum::Float8(-value))
    }),
    before("-", Oid::NUMERIC, |_, args| {
        numeric(args, 0).map(|value| Datum::Numeric(numeric::negate(value)))
    }),
    before("@", Oid::FLOAT4, |_, args| {
        float4(args, 0).map(|value| Datum::Float4(value.abs()))
    }),
    before("@", Oid::FLOAT8, |_, args| {
        float(args, 0).map(|value| Datum::Float8(value.abs()))
    }),
    before("@", Oid::NUMERIC, |_, args| {
        numeric(args, 0).map(|value| Datum::Numeric(absolute(value)))
    }),
];

/// Shifts wrap at the size of the type, as on the processors that PostgreSQL runs on.
macro_rules! shift {
    ($symbol:literal, $type:ident, $value:ident, $shift:ident) => {
        Operator::binary($symbol, Oid::$type, Oid::INT4, Oid::$type, |_, args| {
            let by = super::args::int4(args, 1)?.cast_unsigned();
            match super::args::any(args, 0)? {
                Datum::$value(value) => Ok(Datum::$value(value.$shift(by))),
                other => Err(SqlError::internal(format!("cannot shift {other:?}"))),
            }
        })
    };
}

/// `<<` and `>>` of smallint, which C computes as an integer.
macro_rules! shift_int2 {
    ($symbol:literal, $shift:ident) => {
        Operator::binary($symbol, Oid::INT2, Oid::INT4, Oid::INT2, |_, args| {
            let by = super::args::int4(args, 1)?.cast_unsigned();
            let shifted = super::args::int4(args, 0)?.$shift(by) as i16;
            Ok(Datum::Int2(shifted))
        })
    };
}

/// All operators of numbers.
pub const OPERATORS: &[&[Operator]] = &[
    &integers!("+", |a, b| Ok(a.checked_add(b))),
    &integers!("-", |a, b| Ok(a.checked_sub(b))),
    &integers!("*", |a, b| Ok(a.checked_mul(b))),
    &integers!("/", quotient),
    &bits!("%", remainder),
    &floats!("+", +, sum),
    &floats!("-", -, sum),
    &floats!("*", *, product),
    &floats!("/", /, ratio),
    &[
        numerics!("+", numeric::add),
        numerics!("-", numeric::subtract),
        numerics!("*", numeric::multiply),
        numerics!("/", numeric::divide),
        numerics!("%", numeric::remainder),
    ],
    PREFIX,
    &before_integers!("+", Some),
    &before_integers!("-", i64::checked_neg),
    &before_integers!("@", i64::checked_abs),
    &before_integers!("~", |value| Some(!value)),
    &bits!("&", |a, b| Ok(Some(a & b))),
    &bits!("|", |a, b| Ok(Some(a | b))),
    &bits!("#", |a, b| Ok(Some(a ^ b))),
    &[
        shift!("<<", INT4, Int4, wrapping_shl),
        shift!("<<", INT8, Int8, wrapping_shl),
        shift!(">>", INT4, Int4, wrapping_shr),
        shift!(">>", INT8, Int8, wrapping_shr),
        shift_int2!("<<", wrapping_shl),
        shift_int2!(">>", wrapping_shr),
    ],
];

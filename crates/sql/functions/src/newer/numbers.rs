//! Random numbers, special functions, other bases, and checksums.

use bigdecimal::BigDecimal;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};
use num_bigint::BigInt;

use crate::args::{any, bytea, float, int, int4, numeric};
use crate::{Call, Function, Volatility};

const FLOAT8: Oid = Oid::FLOAT8;

const fn random(args: &'static [Oid; 2], call: Call) -> Function {
    Function::new("random", args, args[0], call)
        .named(&["min", "max"], &[])
        .volatility(Volatility::Volatile)
}

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    random(&[Oid::INT4; 2], random_integer),
    random(&[Oid::INT8; 2], random_integer),
    random(&[Oid::NUMERIC; 2], random_numeric),
    Function::new("random_normal", &[FLOAT8, FLOAT8], FLOAT8, random_normal)
        .named(&["mean", "stddev"], &["0", "1"])
        .volatility(Volatility::Volatile),
    Function::new("erf", &[FLOAT8], FLOAT8, |_, args| Ok(Datum::Float8(libm::erf(float(args, 0)?)))),
    Function::new("erfc", &[FLOAT8], FLOAT8, |_, args| Ok(Datum::Float8(libm::erfc(float(args, 0)?)))),
    Function::new("gamma", &[FLOAT8], FLOAT8, |_, args| gamma(float(args, 0)?)),
    Function::new("lgamma", &[FLOAT8], FLOAT8, |_, args| log_gamma(float(args, 0)?)),
    Function::new("to_bin", &[Oid::INT4], Oid::TEXT, |_, args| Ok(Datum::text(format!("{:b}", int4(args, 0)?)))),
    Function::new("to_bin", &[Oid::INT8], Oid::TEXT, |_, args| Ok(Datum::text(format!("{:b}", int(args, 0)?)))),
    Function::new("to_oct", &[Oid::INT4], Oid::TEXT, |_, args| Ok(Datum::text(format!("{:o}", int4(args, 0)?)))),
    Function::new("to_oct", &[Oid::INT8], Oid::TEXT, |_, args| Ok(Datum::text(format!("{:o}", int(args, 0)?)))),
    Function::new("crc32", &[Oid::BYTEA], Oid::INT8, |_, args| Ok(Datum::Int8(crc32fast::hash(bytea(args, 0)?).into()))),
    Function::new("crc32c", &[Oid::BYTEA], Oid::INT8, |_, args| Ok(Datum::Int8(crc32c::crc32c(bytea(args, 0)?).into()))),
    Function::new("reverse", &[Oid::BYTEA], Oid::BYTEA, |_, args| {
        Ok(Datum::Bytea(bytea(args, 0)?.iter().rev().copied().collect()))
    }),
];

fn reversed_bounds() -> SqlError {
    SqlError::invalid_value("lower bound must be less than or equal to upper bound")
}

fn random_integer(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (min, max) = (int(args, 0)?, int(args, 1)?);
    if min > max {
        return Err(reversed_bounds());
    }
    let value = min.wrapping_add_unsigned(context.random.up_to(max.abs_diff(min)));
    Ok(match (any(args, 0)?, i32::try_from(value)) {
        (Datum::Int4(_), Ok(value)) => Datum::Int4(value),
        _ => Datum::Int8(value),
    })
}

/// The result has the larger scale of the two bounds.
fn random_numeric(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let bound = |at: usize, which: &str| match numeric(args, at)? {
        Numeric::Finite(value) => Ok(value),
        Numeric::NaN => Err(SqlError::invalid_value(format!("{which} bound cannot be NaN"))),
        _ => Err(SqlError::invalid_value(format!(
            "{which} bound cannot be infinity"
        ))),
    };
    let (min, max) = (bound(0, "lower")?, bound(1, "upper")?);
    if min > max {
        return Err(reversed_bounds());
    }
    let scale = min
        .fractional_digit_count()
        .max(max.fractional_digit_count())
        .max(0);
    let [min, max] = [min, max].map(|bound| bound.with_scale(scale).into_bigint_and_exponent().0);
    let width = max - &min;
    let words = width.bits().div_ceil(64);
    let offset = loop {
        tick(words as usize * 64);
        let bytes = Vec::from_iter((0..words).flat_map(|_| context.random.up_to(u64::MAX).to_le_bytes()));
        let drawn = BigInt::from_bytes_le(num_bigint::Sign::Plus, &bytes) >> (words * 64 - width.bits());
        if drawn <= width {
            break drawn;
        }
    };
    Ok(Datum::Numeric(Numeric::Finite(BigDecimal::new(
        min + offset,
        scale,
    ))))
}

/// The transform of Box and Muller.
fn random_normal(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let [radius, angle] = [(); 2].map(|()| 1.0 - context.random.fraction());
    let standard = (-2.0 * radius.ln()).sqrt() * (std::f64::consts::TAU * angle).sin();
    Ok(Datum::Float8(float(args, 1)? * standard + float(args, 0)?))
}

fn overflow() -> SqlError {
    SqlError::out_of_range("value out of range: overflow")
}

fn gamma(value: f64) -> SqlResult<Datum> {
    match libm::tgamma(value) {
        result if value.is_nan() || value == f64::INFINITY => Ok(Datum::Float8(result)),
        0.0 => Err(SqlError::out_of_range("value out of range: underflow")),
        result if result.is_finite() => Ok(Datum::Float8(result)),
        _ => Err(overflow()),
    }
}

fn log_gamma(value: f64) -> SqlResult<Datum> {
    match libm::lgamma(value) {
        result if result.is_infinite() && value.is_finite() => Err(overflow()),
        result => Ok(Datum::Float8(result)),
    }
}

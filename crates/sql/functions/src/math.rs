//! Mathematical functions.

use std::f64::consts::LN_2;

use super::args::{float, float4, int, int4, numeric};
use super::arithmetic::{absolute, check_float, remainder, to_int2, to_int4, to_int8};
use super::numeric::{self as exact, Digits, from_int, sign};
use super::{Call, Function, Operator, Volatility, logarithms};
use meridian_sql_types::error::state;
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

const FLOAT: &[Oid] = &[Oid::FLOAT8];
const FLOATS: &[Oid] = &[Oid::FLOAT8, Oid::FLOAT8];
const NUMERIC: &[Oid] = &[Oid::NUMERIC];
const NUMERICS: &[Oid] = &[Oid::NUMERIC, Oid::NUMERIC];
/// Above this, adding one makes no difference to the square.
const LARGE: f64 = 268_435_456.0;
/// The size of a degree.
pub const RADIANS_PER_DEGREE: f64 = 0.017_453_292_519_943_295;

/// Refuses an argument that a function is not defined for.
pub fn check_domain(is_valid: bool) -> SqlResult<()> {
    is_valid.ok_or_else(|| SqlError::out_of_range("input is out of range"))
}

/// A function of double precision that is defined for all finite arguments.
macro_rules! float_function {
    ($name:literal, $compute:expr) => {
        Function::new($name, FLOAT, Oid::FLOAT8, |_, args| {
            let compute: fn(f64) -> f64 = $compute;
            Ok(Datum::Float8(compute(float(args, 0)?)))
        })
    };
}

/// A function of double precision that is only defined for some arguments.
macro_rules! limited_function {
    ($name:literal, $compute:expr, $is_valid:expr) => {
        Function::new($name, FLOAT, Oid::FLOAT8, |_, args| {
            let value = float(args, 0)?;
            let is_valid: fn(f64) -> bool = $is_valid;
            let compute: fn(f64) -> f64 = $compute;
            check_domain(value.is_nan() || is_valid(value))?;
            check_float(compute(value), value.is_infinite(), true).map(Datum::Float8)
        })
    };
}

/// A function of one numeric.
macro_rules! numeric_function {
    ($name:literal, $compute:expr) => {
        Function::new($name, NUMERIC, Oid::NUMERIC, |_, args| {
            let compute: fn(&Numeric) -> SqlResult<Numeric> = $compute;
            compute(numeric(args, 0)?).map(Datum::Numeric)
        })
    };
}

/// A function of two numerics.
macro_rules! numerics_function {
    ($name:literal, $compute:expr) => {
        Function::new($name, NUMERICS, Oid::NUMERIC, |_, args| {
            let compute: fn(&Numeric, &Numeric) -> SqlResult<Numeric> = $compute;
            compute(numeric(args, 0)?, numeric(args, 1)?).map(Datum::Numeric)
        })
    };
}

/// A function of integers of one size.
macro_rules! integer_function {
    ($name:literal, $type:ident $convert:ident, 1, $compute:expr) => {
        Function::new($name, &[Oid::$type], Oid::$type, |_, args| {
            let compute: fn(i64) -> Option<i64> = $compute;
            $convert(compute(int(args, 0)?))
        })
    };
    ($name:literal, $type:ident $convert:ident, 2, $compute:expr) => {
        Function::new($name, &[Oid::$type, Oid::$type], Oid::$type, |_, args| {
            let compute: fn(i64, i64) -> SqlResult<Option<i64>> = $compute;
            $convert(compute(int(args, 0)?, int(args, 1)?)?)
        })
    };
}

fn set_seed(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let seed = float(args, 0)?;
    if !(-1.0..=1.0).contains(&seed) {
        let what = format!("setseed parameter {seed} is out of allowed range [-1,1]");
        return Err(SqlError::invalid_value(what));
    }
    context.random.set_seed(seed);
    Ok(Datum::text(""))
}

fn exp(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    check_float(value.exp(), value.is_infinite(), value.is_infinite()).map(Datum::Float8)
}

/// The natural logarithm or the one to the base 10.
fn log(args: &[Datum], compute: fn(f64) -> f64) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    if value <= 0.0 {
        return Err(logarithms::invalid_logarithm(value == 0.0));
    }
    Ok(Datum::Float8(compute(value)))
}

fn sqrt(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    if value < 0.0 {
        return Err(logarithms::negative_root());
    }
    Ok(Datum::Float8(value.sqrt()))
}

fn power(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (base, exponent) = (float(args, 0)?, float(args, 1)?);
    if base == 0.0 && exponent < 0.0 {
        return Err(logarithms::zero_to_negative());
    }
    if base < 0.0 && !exponent.is_nan() && exponent.floor() != exponent {
        return Err(logarithms::complex_power());
    }
    let is_infinite = base.is_infinite() || exponent.is_infinite();
    check_float(base.powf(exponent), is_infinite, is_infinite || base == 0.0).map(Datum::Float8)
}

fn numeric_power(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    logarithms::power(numeric(args, 0)?, numeric(args, 1)?).map(Datum::Numeric)
}

/// The greatest common divisor of two integers; `None` on overflow.
fn divisor(a: i64, b: i64) -> SqlResult<Option<i64>> {
    let (mut divisor, mut rest) = (a.unsigned_abs(), b.unsigned_abs());
    while rest != 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    Ok(i64::try_from(divisor).ok())
}

/// The least common multiple of two integers; `None` on overflow.
fn multiple(a: i64, b: i64) -> SqlResult<Option<i64>> {
    if a == 0 || b == 0 {
        return Ok(Some(0));
    }
    let Some(divisor) = divisor(a, b)? else {
        return Ok(None);
    };
    Ok((a / divisor).checked_mul(b).and_then(i64::checked_abs))
}

/// Rounds or truncates a numeric. A negative number of digits does so before the point.
fn cut(args: &[Datum], cut: fn(&Digits, i64) -> Digits) -> SqlResult<Datum> {
    let scale = if args.len() > 1 { int(args, 1)? } else { 0 };
    let value = match numeric(args, 0)? {
        Numeric::Finite(number) => {
            let scale = scale.clamp(-exact::MAX_INTEGER_DIGITS - 1, exact::MAX_SCALE);
            cut(&Digits::from(number), scale).finish()?
        }
        special => special.clone(),
    };
    Ok(Datum::Numeric(value))
}

/// The ceiling or the floor.
fn next_whole(value: &Numeric, is_up: bool) -> SqlResult<Numeric> {
    let Numeric::Finite(number) = value else {
        return Ok(value.clone());
    };
    let number = Digits::from(number);
    let truncated = number.truncate(0);
    let step = match number.compare(&truncated) {
        std::cmp::Ordering::Greater if is_up => 1,
        std::cmp::Ordering::Less if !is_up => -1,
        _ => 0,
    };
    truncated.add(&Digits::from(step)).finish()
}

/// The scale without trailing zeros.
fn least_scale(number: &Digits) -> i64 {
    let digits = number.value.to_string();
    let zeros = match digits.trim_end_matches('0').len() {
        0 => return 0,
        significant => digits.len() - significant,
    };
    (number.scale - i64::try_from(zeros).unwrap_or(number.scale)).max(0)
}

fn scale_of(args: &[Datum], scale: fn(&Digits) -> i64) -> SqlResult<Datum> {
    match numeric(args, 0)? {
        Numeric::Finite(number) => to_int4(Some(scale(&number.into()))),
        _ => Ok(Datum::Null),
    }
}

fn bucket_error(message: &str) -> SqlError {
    SqlError::new(state::INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION, message)
}

fn bucket_count(args: &[Datum]) -> SqlResult<i32> {
    let count = int4(args, 3)?;
    if count <= 0 {
        return Err(bucket_error("count must be greater than zero"));
    }
    Ok(count)
}

const BUCKET_NAN: &str = "operand, lower bound, and upper bound cannot be NaN";
const BUCKET_INFINITE: &str = "lower and upper bounds must be finite";
const BUCKET_EMPTY: &str = "lower bound cannot equal upper bound";

fn float_bucket(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (value, low, high) = (float(args, 0)?, float(args, 1)?, float(args, 2)?);
    let count = bucket_count(args)?;
    if value.is_nan() || low.is_nan() || high.is_nan() {
        return Err(bucket_error(BUCKET_NAN));
    }
    if low.is_infinite() || high.is_infinite() {
        return Err(bucket_error(BUCKET_INFINITE));
    }
    if low == high {
        return Err(bucket_error(BUCKET_EMPTY));
    }
    let is_before = if low < high { value < low } else { value > low };
    let is_after = if low < high { value >= high } else { value <= high };
    to_int4(Some(if is_before {
        0
    } else if is_after {
        i64::from(count) + 1
    } else {
        // Halves keep the difference of huge bounds finite. Rounding may reach the next bucket.
        let share = (value / 2.0 - low / 2.0) / (high / 2.0 - low / 2.0);
        ((f64::from(count) * share) as i64).min(i64::from(count) - 1) + 1
    }))
}

fn numeric_bucket(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let count = bucket_count(args)?;
    let values = [numeric(args, 0)?, numeric(args, 1)?, numeric(args, 2)?];
    if values.iter().any(|value| matches!(value, Numeric::NaN)) {
        return Err(bucket_error(BUCKET_NAN));
    }
    let [value, Numeric::Finite(low), Numeric::Finite(high)] = values else {
        return Err(bucket_error(BUCKET_INFINITE));
    };
    if low == high {
        return Err(bucket_error(BUCKET_EMPTY));
    }
    let (is_before, is_after) = match value {
        Numeric::Finite(value) if low < high => (value < low, value >= high),
        Numeric::Finite(value) => (value > low, value <= high),
        other => {
            let is_before = (sign(other) < 0) == (low < high);
            (is_before, !is_before)
        }
    };
    if is_before || is_after {
        return to_int4(Some(if is_before { 0 } else { i64::from(count) + 1 }));
    }
    let Numeric::Finite(value) = value else {
        return Err(SqlError::internal("an infinite value is in no bucket"));
    };
    let low = Digits::from(low);
    let above = Digits::from(value)
        .subtract(&low)
        .multiply(&Digits::from(i64::from(count)));
    let range = Digits::from(high).subtract(&low);
    // PostgreSQL rounds the quotient first, so a value just below a bound may be above it.
    let bucket = above
        .divide(&range, above.quotient_scale(&range))
        .truncate(0)
        .value;
    to_int4(i64::try_from(bucket).ok().map(|bucket| bucket + 1))
}

/// A function that exists for smallint, integer and bigint.
macro_rules! integer_functions {
    ($name:literal, $arity:tt, $compute:expr) => {
        [
            integer_function!($name, INT2 to_int2, $arity, $compute),
            integer_function!($name, INT4 to_int4, $arity, $compute),
            integer_function!($name, INT8 to_int8, $arity, $compute),
        ]
    };
}

fn any(_: f64) -> bool {
    true
}

pub(super) fn in_unit(value: f64) -> bool {
    value.abs() <= 1.0
}

fn sign_of_float(value: f64) -> f64 {
    if value > 0.0 {
        1.0
    } else if value < 0.0 {
        -1.0
    } else {
        0.0
    }
}

// The standard library computes the following three in another way, with other last digits than the
// C library that PostgreSQL uses.

fn asinh(value: f64) -> f64 {
    let size = value.abs();
    let result = if size > LARGE {
        size.ln() + LN_2
    } else if size > 2.0 {
        (2.0 * size + 1.0 / ((size * size + 1.0).sqrt() + size)).ln()
    } else {
        (size + size * size / (1.0 + (1.0 + size * size).sqrt())).ln_1p()
    };
    result.copysign(value)
}

fn acosh(value: f64) -> f64 {
    if value > LARGE {
        value.ln() + LN_2
    } else if value > 2.0 {
        (2.0 * value - 1.0 / (value + (value * value - 1.0).sqrt())).ln()
    } else {
        let above = value - 1.0;
        (above + (2.0 * above + above * above).sqrt()).ln_1p()
    }
}

fn atanh(value: f64) -> f64 {
    let size = value.abs();
    let twice = size + size;
    let argument = if size < 0.5 {
        twice + twice * size / (1.0 - size)
    } else {
        twice / (1.0 - size)
    };
    (0.5 * argument.ln_1p()).copysign(value)
}

const FLOAT_FUNCTIONS: &[Function] = &[
    Function::new("abs", &[Oid::FLOAT4], Oid::FLOAT4, |_, args| {
        Ok(Datum::Float4(float4(args, 0)?.abs()))
    }),
    float_function!("abs", f64::abs),
    float_function!("sign", sign_of_float),
    float_function!("ceil", f64::ceil),
    float_function!("ceiling", f64::ceil),
    float_function!("floor", f64::floor),
    float_function!("round", f64::round_ties_even),
    float_function!("trunc", f64::trunc),
    float_function!("cbrt", f64::cbrt),
    float_function!("atan", f64::atan),
    float_function!("tanh", f64::tanh),
    float_function!("asinh", asinh),
    Function::new("sqrt", FLOAT, Oid::FLOAT8, sqrt),
    Function::new("exp", FLOAT, Oid::FLOAT8, exp),
    Function::new("ln", FLOAT, Oid::FLOAT8, |_, args| log(args, f64::ln)),
    Function::new("log", FLOAT, Oid::FLOAT8, |_, args| log(args, f64::log10)),
    Function::new("log10", FLOAT, Oid::FLOAT8, |_, args| log(args, f64::log10)),
    Function::new("power", FLOATS, Oid::FLOAT8, power),
    Function::new("pow", FLOATS, Oid::FLOAT8, power),
    Function::new("atan2", FLOATS, Oid::FLOAT8, |_, args| {
        Ok(Datum::Float8(float(args, 0)?.atan2(float(args, 1)?)))
    }),
    limited_function!("sin", f64::sin, f64::is_finite),
    limited_function!("cos", f64::cos, f64::is_finite),
    limited_function!("tan", f64::tan, f64::is_finite),
    Function::new("cot", FLOAT, Oid::FLOAT8, |_, args| {
        let value = float(args, 0)?;
        check_domain(value.is_nan() || value.is_finite())?;
        Ok(Datum::Float8(1.0 / value.tan()))
    }),
    limited_function!("asin", f64::asin, in_unit),
    limited_function!("acos", f64::acos, in_unit),
    // PostgreSQL returns infinity for large arguments of these two instead of an error.
    float_function!("sinh", f64::sinh),
    float_function!("cosh", f64::cosh),
    limited_function!("acosh", acosh, |value| value >= 1.0),
    Function::new("atanh", FLOAT, Oid::FLOAT8, |_, args| {
        let value = float(args, 0)?;
        check_domain(value.is_nan() || in_unit(value))?;
        Ok(Datum::Float8(atanh(value)))
    }),
    limited_function!("degrees", |value| value / RADIANS_PER_DEGREE, any),
    limited_function!("radians", |value| value * RADIANS_PER_DEGREE, any),
    Function::new("pi", &[], Oid::FLOAT8, |_, _| {
        Ok(Datum::Float8(std::f64::consts::PI))
    }),
    Function::new("setseed", &[Oid::FLOAT8], Oid::VOID, set_seed).volatility(Volatility::Volatile),
    Function::new("random", &[], Oid::FLOAT8, |context, _| {
        Ok(Datum::Float8(context.random.fraction()))
    })
    .volatility(Volatility::Volatile),
    Function::new(
        "width_bucket",
        &[Oid::FLOAT8, Oid::FLOAT8, Oid::FLOAT8, Oid::INT4],
        Oid::INT4,
        float_bucket,
    ),
];

const ROUND: Call = |_, args| cut(args, Digits::round);
const TRUNCATE: Call = |_, args| cut(args, Digits::truncate);
const NUMERIC_INT: &[Oid] = &[Oid::NUMERIC, Oid::INT4];

const NUMERIC_FUNCTIONS: &[Function] = &[
    numeric_function!("abs", |value| Ok(absolute(value))),
    numeric_function!("sign", |value| Ok(match value {
        Numeric::NaN => Numeric::NaN,
        other => from_int(sign(other)),
    })),
    numeric_function!("ceil", |value| next_whole(value, true)),
    numeric_function!("ceiling", |value| next_whole(value, true)),
    numeric_function!("floor", |value| next_whole(value, false)),
    Function::new("round", NUMERIC, Oid::NUMERIC, ROUND),
    Function::new("round", NUMERIC_INT, Oid::NUMERIC, ROUND),
    Function::new("trunc", NUMERIC, Oid::NUMERIC, TRUNCATE),
    Function::new("trunc", NUMERIC_INT, Oid::NUMERIC, TRUNCATE),
    numeric_function!("sqrt", logarithms::sqrt),
    numeric_function!("exp", logarithms::exp),
    numeric_function!("ln", logarithms::ln),
    numeric_function!("log", logarithms::log10),
    numeric_function!("log10", logarithms::log10),
    numerics_function!("log", logarithms::log),
    numerics_function!("mod", exact::remainder),
    numerics_function!("div", logarithms::whole_quotient),
    numerics_function!("gcd", logarithms::gcd),
    numerics_function!("lcm", logarithms::lcm),
    Function::new("power", NUMERICS, Oid::NUMERIC, numeric_power),
    Function::new("pow", NUMERICS, Oid::NUMERIC, numeric_power),
    Function::new("factorial", &[Oid::INT8], Oid::NUMERIC, |_, args| {
        logarithms::factorial(int(args, 0)?).map(Datum::Numeric)
    }),
    Function::new("scale", NUMERIC, Oid::INT4, |_, args| {
        scale_of(args, |number| number.scale)
    }),
    Function::new("min_scale", NUMERIC, Oid::INT4, |_, args| {
        scale_of(args, least_scale)
    }),
    numeric_function!("trim_scale", |value| match value {
        Numeric::Finite(number) => {
            let number = Digits::from(number);
            number.truncate(least_scale(&number)).finish()
        }
        special => Ok(special.clone()),
    }),
    Function::new(
        "width_bucket",
        &[Oid::NUMERIC, Oid::NUMERIC, Oid::NUMERIC, Oid::INT4],
        Oid::INT4,
        numeric_bucket,
    ),
];

/// Mathematical functions.
pub const FUNCTIONS: &[&[Function]] = &[
    FLOAT_FUNCTIONS,
    NUMERIC_FUNCTIONS,
    &integer_functions!("abs", 1, i64::checked_abs),
    &integer_functions!("mod", 2, remainder),
    &[
        integer_function!("gcd", INT4 to_int4, 2, divisor),
        integer_function!("gcd", INT8 to_int8, 2, divisor),
        integer_function!("lcm", INT4 to_int4, 2, multiple),
        integer_function!("lcm", INT8 to_int8, 2, multiple),
    ],
];

/// Powers and roots.
pub const OPERATORS: &[Operator] = &[
    Operator::binary("^", Oid::FLOAT8, Oid::FLOAT8, Oid::FLOAT8, power),
    Operator::binary("^", Oid::NUMERIC, Oid::NUMERIC, Oid::NUMERIC, numeric_power),
    Operator::prefix("|/", Oid::FLOAT8, Oid::FLOAT8, sqrt),
    Operator::prefix("||/", Oid::FLOAT8, Oid::FLOAT8, |_, args| {
        Ok(Datum::Float8(float(args, 0)?.cbrt()))
    }),
];

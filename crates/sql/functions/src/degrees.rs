//! Trigonometric functions of degrees. Multiples of 30 and 45 degrees have exact results.

use super::args::float;
use super::math::{RADIANS_PER_DEGREE, check_domain, in_unit};
use super::{Function, Oid};
use meridian_sql_types::{Datum, SqlResult};

/// The sine from 0 to 30 degrees.
fn low_sine(degrees: f64) -> f64 {
    let sine = |degrees: f64| (degrees * RADIANS_PER_DEGREE).sin();
    sine(degrees) / sine(30.0) / 2.0
}

/// The cosine from 0 to 60 degrees.
fn low_cosine(degrees: f64) -> f64 {
    let rest = |degrees: f64| 1.0 - (degrees * RADIANS_PER_DEGREE).cos();
    1.0 - rest(degrees) / rest(60.0) / 2.0
}

/// The sine from 0 to 90 degrees.
fn sine(degrees: f64) -> f64 {
    if degrees <= 30.0 {
        low_sine(degrees)
    } else {
        low_cosine(90.0 - degrees)
    }
}

/// The cosine from 0 to 90 degrees.
fn cosine(degrees: f64) -> f64 {
    if degrees <= 60.0 {
        low_cosine(degrees)
    } else {
        low_sine(90.0 - degrees)
    }
}

/// The angle from 0 to 90 degrees with the same sine and cosine but for their signs, which follow.
fn reduce(degrees: f64) -> (f64, f64, f64) {
    let (mut degrees, mut sine_sign, mut cosine_sign) = (degrees % 360.0, 1.0, 1.0);
    if degrees < 0.0 {
        (degrees, sine_sign) = (-degrees, -1.0);
    }
    if degrees > 180.0 {
        (degrees, sine_sign) = (360.0 - degrees, -sine_sign);
    }
    if degrees > 90.0 {
        (degrees, cosine_sign) = (180.0 - degrees, -1.0);
    }
    (degrees, sine_sign, cosine_sign)
}

fn sind(value: f64) -> f64 {
    let (degrees, sign, _) = reduce(value);
    sign * sine(degrees)
}

fn cosd(value: f64) -> f64 {
    let (degrees, _, sign) = reduce(value);
    sign * cosine(degrees)
}

/// Negative zero becomes zero.
fn unsigned_zero(value: f64) -> f64 {
    if value == 0.0 { 0.0 } else { value }
}

fn tand(value: f64) -> f64 {
    let (degrees, sine_sign, cosine_sign) = reduce(value);
    let one = sine(45.0) / cosine(45.0);
    unsigned_zero(sine_sign * cosine_sign * (sine(degrees) / cosine(degrees) / one))
}

fn cotd(value: f64) -> f64 {
    let (degrees, sine_sign, cosine_sign) = reduce(value);
    let one = cosine(45.0) / sine(45.0);
    unsigned_zero(sine_sign * cosine_sign * (cosine(degrees) / sine(degrees) / one))
}

/// The angle of a sine from 0 to 1.
fn arc_sine(value: f64) -> f64 {
    if value <= 0.5 {
        value.asin() / 0.5_f64.asin() * 30.0
    } else {
        90.0 - value.acos() / 0.5_f64.acos() * 60.0
    }
}

/// The angle of a cosine from 0 to 1.
fn arc_cosine(value: f64) -> f64 {
    if value <= 0.5 {
        90.0 - value.asin() / 0.5_f64.asin() * 30.0
    } else {
        value.acos() / 0.5_f64.acos() * 60.0
    }
}

fn asind(value: f64) -> f64 {
    if value >= 0.0 {
        arc_sine(value)
    } else {
        -arc_sine(-value)
    }
}

fn acosd(value: f64) -> f64 {
    if value >= 0.0 {
        arc_cosine(value)
    } else {
        90.0 + arc_sine(-value)
    }
}

/// From radians, so that a quarter of pi is 45 degrees.
fn from_radians(radians: f64) -> f64 {
    radians / 1.0_f64.atan() * 45.0
}

fn call(args: &[Datum], compute: fn(f64) -> f64, is_valid: fn(f64) -> bool) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    if value.is_nan() {
        return Ok(Datum::Float8(value));
    }
    check_domain(is_valid(value))?;
    Ok(Datum::Float8(compute(value)))
}

macro_rules! functions {
    ($($name:literal $compute:expr, $is_valid:expr;)*) => {
        &[
            $(Function::new($name, &[Oid::FLOAT8], Oid::FLOAT8, |_, args| call(args, $compute, $is_valid)),)*
            Function::new("atan2d", &[Oid::FLOAT8, Oid::FLOAT8], Oid::FLOAT8, |_, args| {
                Ok(Datum::Float8(from_radians(float(args, 0)?.atan2(float(args, 1)?))))
            }),
        ]
    };
}

/// Trigonometric functions of degrees.
pub const FUNCTIONS: &[Function] = functions! {
    "sind" sind, f64::is_finite;
    "cosd" cosd, f64::is_finite;
    "tand" tand, f64::is_finite;
    "cotd" cotd, f64::is_finite;
    "asind" asind, in_unit;
    "acosd" acosd, in_unit;
    "atand" |value| from_radians(value.atan()), |_| true;
};

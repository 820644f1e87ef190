//! Arithmetic of numeric. The scale of each result is the one that PostgreSQL gives it, which
//! depends on its digits in groups of four.

use std::cmp::Ordering;
use std::fmt;

use bigdecimal::BigDecimal;
use num_bigint::{BigInt, Sign};
use num_traits::{Signed, ToPrimitive, Zero};

use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::tick;
pub(crate) use meridian_sql_types::types::numeric::{MAX_INTEGER_DIGITS, MAX_SCALE, overflow};
use meridian_sql_types::types::numeric::{Small, power_of_ten, write_decimal};
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{SqlError, SqlResult};

/// Inexact results have at least this many significant digits.
pub(super) const SIGNIFICANT_DIGITS: i64 = 16;
/// The maximum scale of inexact results.
pub(super) const MAX_DISPLAY_SCALE: i64 = 1000;

/// The error for a division by zero, of any type.
pub fn division_by_zero() -> SqlError {
    SqlError::new(state::DIVISION_BY_ZERO, "division by zero")
}

/// The digits of a number and its scale, which is never negative.
#[derive(Clone, Debug)]
pub struct Digits {
    /// All digits.
    pub value: BigInt,
    /// The scale: the number of them after the point.
    pub scale: i64,
}

/// A power of ten.
pub fn ten_to(exponent: i64) -> BigInt {
    power_of_ten(exponent.max(0).unsigned_abs())
}

/// Divides and rounds halves away from zero.
pub fn divide_rounded(dividend: &BigInt, divisor: &BigInt) -> BigInt {
    tick(dividend.bits() as usize);
    let magnitude: BigInt = (dividend.abs() * 2 + divisor.abs()) / (divisor.abs() * 2);
    if dividend.sign() * divisor.sign() == Sign::Minus {
        -magnitude
    } else {
        magnitude
    }
}

/// How many decimal digits a number has; 0 for zero.
fn count_digits(value: &BigInt) -> i64 {
    tick(value.bits() as usize);
    match value.magnitude().to_u128() {
        Some(0) => 0,
        Some(small) => i64::from(small.ilog10()) + 1,
        None => i64::try_from(value.magnitude().to_str_radix(10).len()).unwrap_or(i64::MAX),
    }
}

impl From<&BigDecimal> for Digits {
    fn from(number: &BigDecimal) -> Self {
        let (value, scale) = number.as_bigint_and_scale();
        if scale >= 0 {
            Self {
                value: value.into_owned(),
                scale,
            }
        } else {
            Self {
                value: value.as_ref() * ten_to(-scale),
                scale: 0,
            }
        }
    }
}

impl From<i64> for Digits {
    fn from(number: i64) -> Self {
        Self {
            value: number.into(),
            scale: 0,
        }
    }
}

impl fmt::Display for Digits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        write_decimal(&BigDecimal::new(self.value.clone(), self.scale), &mut text);
        f.write_str(&text)
    }
}

impl Digits {
    /// Checks the limits of the type.
    pub fn finish(self) -> SqlResult<Numeric> {
        let number = if self.scale > MAX_SCALE {
            self.round(MAX_SCALE)
        } else {
            self
        };
        // Few numbers are near the limit, so their size in bits decides first.
        let bits = i64::try_from(number.value.bits()).unwrap_or(i64::MAX);
        if bits / 4 > MAX_INTEGER_DIGITS / 2 && number.leading() >= MAX_INTEGER_DIGITS {
            return Err(overflow());
        }
        Ok(Numeric::Finite(BigDecimal::new(number.value, number.scale)))
    }

    /// The power of ten of the first digit; of no use for zero.
    pub fn leading(&self) -> i64 {
        count_digits(&self.value) - self.scale - 1
    }

    /// The number in groups of four digits: the power of ten thousand of the first group that is
    /// not zero, and this group. 0, 0 for zero.
    pub fn first_group(&self) -> (i64, u32) {
        if self.value.is_zero() {
            return (0, 0);
        }
        let count = count_digits(&self.value);
        let leading = count - self.scale - 1;
        let wanted = leading.rem_euclid(4) + 1;
        let first = if count >= wanted {
            self.value.abs() / ten_to(count - wanted)
        } else {
            self.value.abs() * ten_to(wanted - count)
        };
        (leading.div_euclid(4), first.to_u32().unwrap_or(0))
    }

    /// With another scale, rounding halves away from zero. A negative one rounds before the point,
    /// and the result then has none after it.
    pub fn round(&self, scale: i64) -> Self {
        self.rescale(scale, divide_rounded)
    }

    /// The same, but truncating.
    pub fn truncate(&self, scale: i64) -> Self {
        self.rescale(scale, |dividend, divisor| dividend / divisor)
    }

    /// All digits, truncated to another scale.
    pub fn rescaled_value(&self, scale: i64) -> BigInt {
        if scale >= self.scale {
            &self.value * ten_to(scale - self.scale)
        } else {
            &self.value / ten_to(self.scale - scale)
        }
    }

    fn rescale(&self, scale: i64, divide: fn(&BigInt, &BigInt) -> BigInt) -> Self {
        if scale >= self.scale {
            return Self {
                value: &self.value * ten_to(scale - self.scale),
                scale,
            };
        }
        if scale < 0 && -scale > count_digits(&self.value) {
            return Self::from(0);
        }
        let value = divide(&self.value, &ten_to(self.scale - scale));
        if scale < 0 {
            Self {
                value: value * ten_to(-scale),
                scale: 0,
            }
        } else {
            Self { value, scale }
        }
    }

    /// Both numbers with the larger scale of the two.
    fn align(&self, other: &Self) -> (BigInt, BigInt, i64) {
        let scale = self.scale.max(other.scale);
        (
            &self.value * ten_to(scale - self.scale),
            &other.value * ten_to(scale - other.scale),
            scale,
        )
    }

    /// The sum.
    pub fn add(&self, other: &Self) -> Self {
        if self.scale == other.scale {
            return Self {
                value: &self.value + &other.value,
                scale: self.scale,
            };
        }
        let (a, b, scale) = self.align(other);
        Self { value: a + b, scale }
    }

    /// The difference.
    pub fn subtract(&self, other: &Self) -> Self {
        let (a, b, scale) = self.align(other);
        Self { value: a - b, scale }
    }

    /// The product, with all its digits.
    pub fn multiply(&self, other: &Self) -> Self {
        Self {
            value: &self.value * &other.value,
            scale: self.scale + other.scale,
        }
    }

    /// The quotient with this scale. The divisor is not zero.
    pub fn divide(&self, other: &Self, scale: i64) -> Self {
        let shift = scale + other.scale - self.scale;
        let value = if shift >= 0 {
            divide_rounded(&(&self.value * ten_to(shift)), &other.value)
        } else {
            divide_rounded(&self.value, &(&other.value * ten_to(-shift)))
        };
        Self { value, scale }
    }

    /// The remainder, with the sign of the dividend. The divisor is not zero.
    pub fn remainder(&self, other: &Self) -> Self {
        let (a, b, scale) = self.align(other);
        Self { value: a % b, scale }
    }

    /// The scale that PostgreSQL gives a quotient.
    pub fn quotient_scale(&self, divisor: &Self) -> i64 {
        let (weight, first) = self.first_group();
        let (divisor_weight, divisor_first) = divisor.first_group();
        let quotient_weight = weight - divisor_weight - i64::from(first <= divisor_first);
        (SIGNIFICANT_DIGITS - quotient_weight * 4)
            .max(self.scale)
            .max(divisor.scale)
            .clamp(0, MAX_DISPLAY_SCALE)
    }

    /// Compares by value.
    pub fn compare(&self, other: &Self) -> Ordering {
        let (a, b, _) = self.align(other);
        a.cmp(&b)
    }

    /// The nearest floating-point number; infinite if it is too large.
    pub fn to_f64(&self) -> f64 {
        BigDecimal::new(self.value.clone(), self.scale)
            .to_f64()
            .unwrap_or(f64::INFINITY)
    }
}

/// -1, 0 or 1. NaN counts as positive.
pub fn sign(value: &Numeric) -> i32 {
    match value {
        Numeric::NegativeInfinity => -1,
        Numeric::Infinity | Numeric::NaN => 1,
        Numeric::Finite(number) => match number.sign() {
            Sign::Minus => -1,
            Sign::NoSign => 0,
            Sign::Plus => 1,
        },
    }
}

/// Infinity with a sign.
pub(super) fn infinity(sign: i32) -> Numeric {
    if sign < 0 {
        Numeric::NegativeInfinity
    } else {
        Numeric::Infinity
    }
}

/// A whole number.
pub fn from_int(value: impl Into<BigInt>) -> Numeric {
    Numeric::Finite(BigDecimal::new(value.into(), 0))
}

/// The result of an operation, if it and its operands are small.
#[inline]
fn small(a: &Numeric, b: &Numeric, operation: fn(Small, Small) -> Option<Small>) -> Option<Numeric> {
    operation(Small::of(a)?, Small::of(b)?).map(Numeric::from)
}

/// `a + b`
pub fn add(a: &Numeric, b: &Numeric) -> SqlResult<Numeric> {
    use Numeric::{Finite, Infinity, NaN, NegativeInfinity};
    if let Some(result) = small(a, b, Small::checked_add) {
        return Ok(result);
    }
    match (a, b) {
        (Finite(a), Finite(b)) => Digits::from(a).add(&b.into()).finish(),
        (NaN, _) | (_, NaN) | (Infinity, NegativeInfinity) | (NegativeInfinity, Infinity) => Ok(NaN),
        (Finite(_), special) | (special, _) => Ok(special.clone()),
    }
}

/// `-a`
pub fn negate(a: &Numeric) -> Numeric {
    match a {
        Numeric::Finite(number) => Numeric::Finite(-number),
        Numeric::NaN => Numeric::NaN,
        Numeric::Infinity => Numeric::NegativeInfinity,
        Numeric::NegativeInfinity => Numeric::Infinity,
    }
}

/// `a - b`
pub fn subtract(a: &Numeric, b: &Numeric) -> SqlResult<Numeric> {
    if let Some(result) = small(a, b, Small::checked_sub) {
        return Ok(result);
    }
    match (a, b) {
        (Numeric::Finite(a), Numeric::Finite(b)) => Digits::from(a).subtract(&b.into()).finish(),
        _ => add(a, &negate(b)),
    }
}

/// `a * b`
pub fn multiply(a: &Numeric, b: &Numeric) -> SqlResult<Numeric> {
    if let Some(result) = small(a, b, Small::checked_mul) {
        return Ok(result);
    }
    match (a, b) {
        (Numeric::Finite(a), Numeric::Finite(b)) => Digits::from(a).multiply(&b.into()).finish(),
        (Numeric::NaN, _) | (_, Numeric::NaN) => Ok(Numeric::NaN),
        _ => match sign(a) * sign(b) {
            0 => Ok(Numeric::NaN),
            sign => Ok(infinity(sign)),
        },
    }
}

/// `a / b`
pub fn divide(a: &Numeric, b: &Numeric) -> SqlResult<Numeric> {
    match (a, b) {
        (Numeric::NaN, _) | (_, Numeric::NaN) => Ok(Numeric::NaN),
        (_, Numeric::Finite(b)) if b.is_zero() => Err(division_by_zero()),
        (Numeric::Finite(a), Numeric::Finite(b)) => {
            let (a, b) = (Digits::from(a), Digits::from(b));
            a.divide(&b, a.quotient_scale(&b)).finish()
        }
        (Numeric::Finite(_), _) => Ok(from_int(0)),
        (_, Numeric::Finite(_)) => Ok(infinity(sign(a) * sign(b))),
        _ => Ok(Numeric::NaN),
    }
}

/// `a % b`, with the sign of `a`.
pub fn remainder(a: &Numeric, b: &Numeric) -> SqlResult<Numeric> {
    match (a, b) {
        (Numeric::NaN, _) | (_, Numeric::NaN) => Ok(Numeric::NaN),
        (_, Numeric::Finite(b)) if b.is_zero() => Err(division_by_zero()),
        (Numeric::Finite(a), Numeric::Finite(b)) => Digits::from(a).remainder(&b.into()).finish(),
        (Numeric::Finite(_), _) => Ok(a.clone()),
        _ => Ok(Numeric::NaN),
    }
}

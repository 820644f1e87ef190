//! numeric: reading, writing, rounding and conversion.
//!
//! A number is an integer and a scale, which is the number of digits shown after the point and
//! never negative. Like PostgreSQL, numbers have up to 131072 digits before the point and 16383
//! after it.

mod small;

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use bigdecimal::BigDecimal;
use num_bigint::{BigInt, BigUint, Sign};
use num_traits::{ToPrimitive, Zero};

pub use self::small::Small;
use super::float;
use super::text::{invalid, is_space};
use crate::interrupt::tick;
use crate::value::Numeric;
use crate::{SqlError, SqlResult};

/// The maximum number of digits after the point.
pub const MAX_SCALE: i64 = 16_383;
/// The maximum number of digits before the point.
pub const MAX_INTEGER_DIGITS: i64 = 131_072;
/// The maximum precision of a typmod, and the maximum absolute value of its scale.
const MAX_PRECISION: u64 = 1000;

/// Reads a number, and applies the typmod of numeric(precision, scale).
pub fn parse(text: &str, modifier: i32) -> SqlResult<Numeric> {
    let body = text.trim_matches(is_space);
    let special = match body.to_ascii_lowercase().as_str() {
        "nan" => Some(Numeric::NaN),
        "infinity" | "+infinity" | "inf" | "+inf" => Some(Numeric::Infinity),
        "-infinity" | "-inf" => Some(Numeric::NegativeInfinity),
        _ => None,
    };
    let value = match special {
        Some(special) => special,
        None => parse_finite(body, modifier).ok_or_else(|| invalid("numeric", text))??,
    };
    apply_modifier(value, modifier)
}

/// Reads digits with a point and an exponent. `None` if the text is malformed.
fn parse_finite(text: &str, modifier: i32) -> Option<SqlResult<Numeric>> {
    let (is_negative, rest) = match text.as_bytes().first()? {
        b'-' => (true, text.get(1..)?),
        b'+' => (false, text.get(1..)?),
        _ => (false, text),
    };
    let end = rest
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(rest.len());
    let (number, exponent) = rest.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
        return None;
    }
    let exponent = match exponent.strip_prefix(['e', 'E']) {
        // The C function that PostgreSQL reads the exponent with skips spaces.
        Some(exponent) => parse_exponent(exponent.trim_start_matches(is_space))?,
        None if exponent.is_empty() => 0,
        None => return None,
    };
    let digits = if fraction.is_empty() {
        whole.to_owned()
    } else {
        format!("{whole}{fraction}")
    };
    let scale = i64::try_from(fraction.len()).ok()? - exponent;
    let number = from_digits(is_negative, digits.trim_start_matches('0'), scale, modifier);
    Some(number.map(Numeric::Finite))
}

/// Reads the exponent. One that is too large for i64 becomes the largest.
fn parse_exponent(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let limit = if text.starts_with('-') {
        i64::MIN / 4
    } else {
        i64::MAX / 4
    };
    Some(
        text.parse::<i64>()
            .map_or(limit, |value| value.clamp(i64::MIN / 4, i64::MAX / 4)),
    )
}

/// The number `digits` / 10^scale. The digits have no leading zeros. With a typmod, the limits of
/// numeric do not count: the number is rounded or refused because of its precision.
pub(super) fn from_digits(
    is_negative: bool,
    digits: &str,
    scale: i64,
    modifier: i32,
) -> SqlResult<BigDecimal> {
    let has_precision = precision_and_scale(modifier).is_some();
    let length = i64::try_from(digits.len()).unwrap_or(i64::MAX / 4);
    if scale.abs() > i64::from(i32::MAX) / 2 || (scale > MAX_SCALE && !has_precision) {
        return Err(overflow());
    }
    if digits.is_empty() {
        return Ok(BigDecimal::new(BigInt::zero(), scale.max(0)));
    }
    if length - scale > MAX_INTEGER_DIGITS {
        // More digits than any precision allows are enough for its error.
        return if has_precision {
            Ok(BigDecimal::new(power_of_ten(2 * MAX_PRECISION), 0))
        } else {
            Err(overflow())
        };
    }
    // Reading takes quadratic time, and no typmod rounds at a digit beyond the greatest scale.
    let excess = usize::try_from(scale - MAX_SCALE)
        .unwrap_or(0)
        .min(digits.len() - 1);
    let digits = digits.get(..digits.len() - excess).unwrap_or(digits);
    let scale = scale - excess as i64;
    tick(digits.len());
    let magnitude = match digits.parse::<u64>() {
        Ok(small) => BigUint::from(small),
        Err(_) => BigUint::parse_bytes(digits.as_bytes(), 10)
            .ok_or_else(|| SqlError::internal("digits of a number"))?,
    };
    let sign = if is_negative { Sign::Minus } else { Sign::Plus };
    let integer = BigInt::from_biguint(sign, magnitude);
    Ok(if scale < 0 {
        BigDecimal::new(integer * power_of_ten(scale.unsigned_abs()), 0)
    } else {
        BigDecimal::new(integer, scale)
    })
}

/// About the steps of multiplying, dividing or writing a number, which are quadratic in its length.
#[inline]
pub fn steps(number: &BigDecimal) -> usize {
    let (integer, scale) = number.as_bigint_and_scale();
    let words = (2 + integer.bits() / 64 + scale.unsigned_abs() / 16).min(1 << 12) as usize;
    words * words
}

/// The number `integer` / 10^scale.
pub fn finite(integer: BigInt, scale: i64) -> Numeric {
    Numeric::Finite(BigDecimal::new(integer, scale))
}

/// A result of arithmetic as a value: without a negative scale, and refused if it has more digits
/// than numeric can hold.
pub fn checked(value: BigDecimal) -> SqlResult<Numeric> {
    let (mut integer, mut scale) = value.into_bigint_and_scale();
    // Ten bits make more than three digits, so that smaller numbers need no exact count.
    let bits = i64::try_from(integer.bits()).unwrap_or(i64::MAX);
    if scale > MAX_SCALE || (bits / 3 + 1).saturating_sub(scale) > MAX_INTEGER_DIGITS {
        let digits = i64::try_from(integer.magnitude().to_str_radix(10).len()).unwrap_or(i64::MAX);
        if scale > MAX_SCALE || (!integer.is_zero() && digits.saturating_sub(scale) > MAX_INTEGER_DIGITS) {
            return Err(overflow());
        }
    }
    if scale < 0 {
        integer *= power_of_ten(scale.unsigned_abs());
        scale = 0;
    }
    Ok(finite(integer, scale))
}

/// The error for a value with too many digits.
pub fn overflow() -> SqlError {
    SqlError::out_of_range("value overflows numeric format")
}

/// 10^`exponent`.
pub fn power_of_ten(exponent: u64) -> BigInt {
    tick(usize::try_from(exponent).unwrap_or(usize::MAX));
    match u32::try_from(exponent)
        .ok()
        .and_then(|small| 10u64.checked_pow(small))
    {
        Some(small) => BigInt::from(small),
        None => num_traits::pow(BigInt::from(10), usize::try_from(exponent).unwrap_or(usize::MAX)),
    }
}

/// The precision and scale of a typmod; `None` without one. The scale may be negative.
pub fn precision_and_scale(modifier: i32) -> Option<(i32, i32)> {
    let bits = modifier.checked_sub(4).filter(|bits| *bits >= 0)?;
    Some(((bits >> 16) & 0xffff, ((bits & 0x7ff) ^ 1024) - 1024))
}

/// Rounds to the scale of numeric(precision, scale), and refuses what needs more digits.
pub fn apply_modifier(value: Numeric, modifier: i32) -> SqlResult<Numeric> {
    let Some((precision, scale)) = precision_and_scale(modifier) else {
        return Ok(value);
    };
    if let Some(fitted) = Small::of(&value).and_then(|small| small.checked_fit(precision, scale)) {
        return Ok(fitted.into());
    }
    let error = |detail: String| {
        SqlError::out_of_range("numeric field overflow").detail(format!(
            "A field with precision {precision}, scale {scale} {detail}."
        ))
    };
    match value {
        Numeric::NaN => Ok(value),
        Numeric::Infinity | Numeric::NegativeInfinity => Err(error("cannot hold an infinite value".into())),
        Numeric::Finite(number) => {
            let rounded = round(&number, scale.into());
            let digits = precision - scale;
            let (integer, shown) = rounded.as_bigint_and_scale();
            let limit = i64::from(digits) + shown;
            let fits = integer.is_zero()
                || u64::try_from(limit)
                    .is_ok_and(|limit| integer.magnitude() < power_of_ten(limit).magnitude());
            if fits {
                drop(integer);
                return Ok(Numeric::Finite(rounded));
            }
            let bound = if digits == 0 {
                "1".to_owned()
            } else {
                format!("10^{digits}")
            };
            Err(error(format!(
                "must round to an absolute value less than {bound}"
            )))
        }
    }
}

/// Rounds to a number of digits after the point, halves away from zero. A negative number rounds to
/// tens, hundreds and so on.
pub fn round(value: &BigDecimal, digits: i64) -> BigDecimal {
    tick(steps(value));
    let (integer, scale) = value.as_bigint_and_scale();
    if digits >= scale {
        if digits == scale {
            return value.clone();
        }
        return BigDecimal::new(&*integer * power_of_ten(digits.abs_diff(scale)), digits);
    }
    let dropped = scale.abs_diff(digits);
    // More than all digits are dropped: nothing is left, not even a half to round up.
    let rounded = if dropped > integer.bits() / 3 + 2 {
        BigInt::zero()
    } else {
        let divisor = power_of_ten(dropped);
        let half: BigInt = &divisor / 2;
        if integer.sign() == Sign::Minus {
            (&*integer - half) / divisor
        } else {
            (&*integer + half) / divisor
        }
    };
    if digits < 0 {
        BigDecimal::new(rounded * power_of_ten(digits.unsigned_abs()), 0)
    } else {
        BigDecimal::new(rounded, digits)
    }
}

/// Appends a number as PostgreSQL shows it.
pub fn write(value: &Numeric, out: &mut String) {
    match value {
        Numeric::NegativeInfinity => out.push_str("-Infinity"),
        Numeric::Infinity => out.push_str("Infinity"),
        Numeric::NaN => out.push_str("NaN"),
        Numeric::Finite(number) => write_decimal(number, out),
    }
}

/// Appends a finite number with as many digits after the point as its scale says.
pub fn write_decimal(value: &BigDecimal, out: &mut String) {
    tick(steps(value));
    let (integer, scale) = value.as_bigint_and_scale();
    if integer.sign() == Sign::Minus {
        out.push('-');
    }
    let digits = magnitude_digits(&integer);
    let scale_digits = usize::try_from(scale.unsigned_abs()).unwrap_or(0);
    if scale <= 0 {
        out.push_str(&digits);
        if !integer.is_zero() {
            out.extend(std::iter::repeat_n('0', scale_digits));
        }
        return;
    }
    match digits.len().checked_sub(scale_digits).filter(|whole| *whole > 0) {
        Some(whole) => {
            let (whole, fraction) = digits.split_at(whole);
            out.push_str(whole);
            out.push('.');
            out.push_str(fraction);
        }
        None => {
            out.push_str("0.");
            out.extend(std::iter::repeat_n('0', scale_digits - digits.len()));
            out.push_str(&digits);
        }
    }
}

/// The decimal digits of an integer without its sign.
pub fn magnitude_digits(integer: &BigInt) -> String {
    match integer.magnitude().to_u64() {
        Some(small) => small.to_string(),
        None => integer.magnitude().to_str_radix(10),
    }
}

/// Compares in the order of PostgreSQL: NaN is the greatest.
pub fn compare(a: &Numeric, b: &Numeric) -> Ordering {
    fn rank(value: &Numeric) -> u8 {
        match value {
            Numeric::NegativeInfinity => 0,
            Numeric::Finite(_) => 1,
            Numeric::Infinity => 2,
            Numeric::NaN => 3,
        }
    }
    if let Some(found) = Small::of(a).and_then(|a| a.checked_cmp(Small::of(b)?)) {
        return found;
    }
    match (a, b) {
        (Numeric::Finite(a), Numeric::Finite(b)) => {
            tick(steps(a) + steps(b));
            a.cmp(b)
        }
        _ => rank(a).cmp(&rank(b)),
    }
}

/// The number without trailing zeros: equal numbers have equal integers and scales.
pub fn normalized(value: &BigDecimal) -> (BigInt, i64) {
    tick(steps(value));
    let (integer, mut scale) = value.as_bigint_and_scale();
    if integer.is_zero() {
        return (BigInt::zero(), 0);
    }
    if let Some(mut small) = integer.to_i64() {
        while small % 10 == 0 {
            small /= 10;
            scale -= 1;
        }
        return (small.into(), scale);
    }
    let digits = magnitude_digits(&integer);
    let stripped = digits.trim_end_matches('0');
    let dropped = digits.len() - stripped.len();
    let integer = if dropped == 0 {
        integer.into_owned()
    } else {
        integer.into_owned() / power_of_ten(dropped as u64)
    };
    (integer, scale - i64::try_from(dropped).unwrap_or(i64::MAX))
}

/// Hashes equal numbers alike, whatever their scale.
pub fn hash(value: &Numeric, state: &mut impl Hasher) {
    match value {
        Numeric::NegativeInfinity => state.write_u8(1),
        Numeric::Infinity => state.write_u8(2),
        Numeric::NaN => state.write_u8(3),
        Numeric::Finite(number) => {
            let (integer, scale) = normalized(number);
            match integer.to_i64() {
                Some(small) => (small, scale).hash(state),
                None => (integer, scale).hash(state),
            }
        }
    }
}

/// The nearest integer, halves away from zero. `name` is the name of its type, for the errors.
pub fn to_integer(value: &Numeric, name: &str) -> SqlResult<i64> {
    if let Some(rounded) = Small::of(value).and_then(|small| small.checked_round(0)) {
        return Ok(rounded.digits);
    }
    let cannot = |what| SqlError::no_feature(format!("cannot convert {what} to {name}"));
    match value {
        Numeric::NaN => Err(cannot("NaN")),
        Numeric::Infinity | Numeric::NegativeInfinity => Err(cannot("infinity")),
        Numeric::Finite(number) => round(number, 0)
            .as_bigint_and_scale()
            .0
            .to_i64()
            .ok_or_else(|| out_of_range(name)),
    }
}

/// The error for a value that does not fit into a type of numbers.
pub fn out_of_range(name: &str) -> SqlError {
    SqlError::out_of_range(format!("{name} out of range"))
}

/// The nearest double precision number.
pub fn to_f64(value: &Numeric) -> SqlResult<f64> {
    if let Some(nearest) = Small::of(value).and_then(Small::to_f64) {
        return Ok(nearest);
    }
    let mut text = String::new();
    write(value, &mut text);
    float::parse_f64(&text)
}

/// The nearest real number.
pub fn to_f32(value: &Numeric) -> SqlResult<f32> {
    let mut text = String::new();
    write(value, &mut text);
    float::parse_f32(&text)
}

/// A double precision number, with the 15 digits that are certain.
pub fn from_f64(value: f64) -> SqlResult<Numeric> {
    from_float(value, 15)
}

/// A real number, with the 6 digits that are certain.
pub fn from_f32(value: f32) -> SqlResult<Numeric> {
    from_float(value.into(), 6)
}

fn from_float(value: f64, digits: usize) -> SqlResult<Numeric> {
    if value.is_nan() {
        return Ok(Numeric::NaN);
    }
    if value.is_infinite() {
        return Ok(if value > 0.0 {
            Numeric::Infinity
        } else {
            Numeric::NegativeInfinity
        });
    }
    let text = format!("{value:.*e}", digits - 1);
    let (number, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let number = number.trim_end_matches('0').trim_end_matches('.');
    parse(&format!("{number}e{exponent}"), -1)
}

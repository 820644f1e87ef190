//! Roots, powers, exponentials and logarithms of numeric. The number of digits of each result is
//! the one that PostgreSQL chooses; the computation uses some digits more and rounds at the end.

use num_bigint::{BigInt, Sign};
use num_traits::{One, Signed, ToPrimitive, Zero};

use super::numeric::{
    Digits, MAX_DISPLAY_SCALE, MAX_INTEGER_DIGITS, SIGNIFICANT_DIGITS, divide, divide_rounded,
    division_by_zero, from_int, infinity, overflow, sign, ten_to,
};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::{spend, tick};
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{SqlError, SqlResult};

/// Guard digits, which intermediate results have beyond those of the result.
const GUARD_DIGITS: i64 = 12;
/// The decimal logarithm of e, with as many digits as PostgreSQL has. They decide how many digits a
/// result gets.
#[allow(clippy::approx_constant)]
const LOG10_E: f64 = 0.434_294_481_903_252;
/// Results of exp with more digits overflow.
const MAX_RESULT_SCALE: f64 = 2000.0;

fn power_error(message: &str) -> SqlError {
    SqlError::new(state::INVALID_ARGUMENT_FOR_POWER_FUNCTION, message)
}

/// The error for the root of a negative number, of any type.
pub fn negative_root() -> SqlError {
    power_error("cannot take square root of a negative number")
}

/// The error for zero to a negative power, of any type.
pub fn zero_to_negative() -> SqlError {
    power_error("zero raised to a negative power is undefined")
}

/// The error for a root of a negative number that is not a number, of any type.
pub fn complex_power() -> SqlError {
    power_error("a negative number raised to a non-integer power yields a complex result")
}

/// The error for the logarithm of zero or a negative number, of any type.
pub fn invalid_logarithm(is_zero: bool) -> SqlError {
    let what = if is_zero { "zero" } else { "a negative number" };
    SqlError::new(
        state::INVALID_ARGUMENT_FOR_LOGARITHM,
        format!("cannot take logarithm of {what}"),
    )
}

/// The square root, rounded down. The library takes a dozen long divisions for a long number, and
/// cannot be interrupted. From the root of the upper half, Newton's method needs two or three.
fn whole_root(number: &BigInt) -> BigInt {
    if number.bits() < 1 << 12 {
        return number.sqrt();
    }
    let shift = number.bits() / 4;
    let mut root: BigInt = (whole_root(&(number >> (2 * shift))) + 1) << shift;
    loop {
        tick(number.bits() as usize);
        let next: BigInt = (&root + number / &root) >> 1;
        if next >= root {
            return root;
        }
        root = next;
    }
}

/// The square root with this scale. The number is not negative.
pub fn root(number: &Digits, scale: i64) -> Digits {
    // One digit more decides how the last one is rounded.
    let wanted = number.rescaled_value(2 * (scale + 1));
    Digits {
        value: divide_rounded(&whole_root(&wanted), &BigInt::from(10)),
        scale,
    }
}

/// `sqrt(value)`
pub fn sqrt(value: &Numeric) -> SqlResult<Numeric> {
    if sign(value) < 0 {
        return Err(negative_root());
    }
    let Numeric::Finite(number) = value else {
        return Ok(value.clone());
    };
    let number = Digits::from(number);
    let (weight, _) = number.first_group();
    let scale = (SIGNIFICANT_DIGITS - ((weight + 1) * 4 / 2 - 1))
        .max(number.scale)
        .clamp(0, MAX_DISPLAY_SCALE);
    root(&number, scale).finish()
}

/// What one term of a series with numbers of this length counts as.
fn steps(number: &BigInt) -> usize {
    (number.bits() / 32) as usize
}

/// The product with this scale.
fn multiply(a: &Digits, b: &Digits, scale: i64) -> Digits {
    a.multiply(b).round(scale)
}

/// e to the power of a number below 6000.
fn exponential(number: &Digits, scale: i64) -> SqlResult<Digits> {
    let estimate = number.to_f64();
    if estimate.abs() >= MAX_RESULT_SCALE * 3.0 {
        return if estimate > 0.0 {
            Err(overflow())
        } else {
            Ok(Digits::from(0).round(scale))
        };
    }
    // The series converges fast for small numbers, so the number is halved, and the result squared
    // as often.
    let mut halvings = 0_i64;
    let mut reduced = estimate.abs();
    while reduced > 0.01 {
        reduced /= 2.0;
        halvings += 1;
    }
    let before_point = ((estimate * LOG10_E) as i64).max(0);
    let work = scale + before_point + halvings + GUARD_DIGITS;
    let number = number.divide(&Digits::from(1_i64 << halvings), work);
    let mut sum = Digits::from(1).add(&number);
    let mut term = number.clone();
    let mut index = 1;
    while !term.value.is_zero() {
        spend(steps(&sum.value))?;
        index += 1;
        term = multiply(&term, &number, work).divide(&Digits::from(index), work);
        sum = sum.add(&term);
    }
    for _ in 0..halvings {
        sum = multiply(&sum, &sum, work);
    }
    Ok(sum.round(scale))
}

/// The scale of a result that has about `weight` digits before the point.
fn result_scale(weight: f64, least: i64) -> i64 {
    let weight = weight.clamp(-MAX_RESULT_SCALE, MAX_RESULT_SCALE) as i64;
    (SIGNIFICANT_DIGITS - weight)
        .max(least)
        .clamp(0, MAX_DISPLAY_SCALE)
}

/// `exp(value)`
pub fn exp(value: &Numeric) -> SqlResult<Numeric> {
    match value {
        Numeric::NegativeInfinity => Ok(from_int(0)),
        Numeric::Infinity | Numeric::NaN => Ok(value.clone()),
        Numeric::Finite(number) => {
            let number = Digits::from(number);
            let scale = result_scale(number.to_f64() * LOG10_E, number.scale);
            exponential(&number, scale)?.finish()
        }
    }
}

/// Whether a number is between 0.9 and 1.1.
fn is_near_one(number: &Digits) -> bool {
    let tenths = |value: i64| Digits {
        value: value.into(),
        scale: 1,
    };
    number.compare(&tenths(9)).is_ge() && number.compare(&tenths(11)).is_le()
}

/// The natural logarithm of a number from 0.9 to 10.
fn short_logarithm(number: Digits, work: i64) -> SqlResult<Digits> {
    let one = Digits::from(1);
    let mut number = number;
    let mut factor = BigInt::from(2);
    while !is_near_one(&number) {
        number = root(&number, work);
        factor *= 2;
    }
    // ln(x) = 2 * (z + z^3/3 + z^5/5 + ...) with z = (x - 1) / (x + 1)
    let z = number.subtract(&one).divide(&number.add(&one), work);
    let square = multiply(&z, &z, work);
    let (mut power, mut sum, mut index) = (z.clone(), z, 1);
    while !power.value.is_zero() {
        spend(steps(&sum.value))?;
        index += 2;
        power = multiply(&power, &square, work);
        sum = sum.add(&power.divide(&Digits::from(index), work));
    }
    Ok(Digits {
        value: sum.value * factor,
        scale: work,
    })
}

/// The natural logarithm of a positive number.
fn logarithm(number: &Digits, scale: i64) -> SqlResult<Digits> {
    let work = scale + GUARD_DIGITS + 6;
    if is_near_one(number) {
        return Ok(short_logarithm(number.clone(), work)?.round(scale));
    }
    let exponent = number.leading();
    let between_one_and_ten = Digits {
        value: number.value.clone(),
        scale: number.scale + exponent,
    };
    let mantissa = short_logarithm(between_one_and_ten.round(work), work)?;
    if exponent == 0 {
        return Ok(mantissa.round(scale));
    }
    Ok(short_logarithm(Digits::from(10), work)?
        .multiply(&Digits::from(exponent))
        .add(&mantissa)
        .round(scale))
}

/// About the natural logarithm of a positive number of any size.
fn estimate_logarithm(number: &Digits) -> f64 {
    let exponent = number.leading();
    let leading_digits = Digits {
        value: number.value.clone(),
        scale: number.scale + exponent,
    }
    .round(16);
    leading_digits.to_f64().ln() + exponent as f64 * std::f64::consts::LN_10
}

/// The power of ten of the natural logarithm, as PostgreSQL estimates it.
fn logarithm_weight(number: &Digits) -> i64 {
    if !number.value.is_positive() {
        0
    } else if is_near_one(number) {
        let difference = number.subtract(&Digits::from(1));
        if difference.value.is_zero() {
            0
        } else {
            difference.leading()
        }
    } else {
        estimate_logarithm(number).abs().log10() as i64
    }
}

fn check_logarithm(value: &Numeric) -> SqlResult<()> {
    match sign(value) {
        1 => Ok(()),
        other => Err(invalid_logarithm(other == 0)),
    }
}

/// `ln(value)`
pub fn ln(value: &Numeric) -> SqlResult<Numeric> {
    check_logarithm(value)?;
    let Numeric::Finite(number) = value else {
        return Ok(value.clone());
    };
    let number = Digits::from(number);
    let scale = (SIGNIFICANT_DIGITS - logarithm_weight(&number))
        .max(number.scale)
        .clamp(0, MAX_DISPLAY_SCALE);
    logarithm(&number, scale)?.finish()
}

/// `log(base, value)`
pub fn log(base: &Numeric, value: &Numeric) -> SqlResult<Numeric> {
    if matches!(base, Numeric::NaN) || matches!(value, Numeric::NaN) {
        return Ok(Numeric::NaN);
    }
    let (base, value) = match (base, value) {
        (Numeric::Finite(base), Numeric::Finite(value)) => (Digits::from(base), Digits::from(value)),
        // With infinity, a negative argument counts more than zero.
        _ if sign(base) < 0 || sign(value) < 0 => return Err(invalid_logarithm(false)),
        _ if sign(base) == 0 || sign(value) == 0 => return Err(invalid_logarithm(true)),
        (Numeric::Finite(_), _) => return Ok(Numeric::Infinity),
        (_, Numeric::Finite(_)) => return Ok(from_int(0)),
        _ => return Ok(Numeric::NaN),
    };
    for number in [&base, &value] {
        if !number.value.is_positive() {
            return Err(invalid_logarithm(number.value.is_zero()));
        }
    }
    let (base_weight, value_weight) = (logarithm_weight(&base), logarithm_weight(&value));
    let scale = (SIGNIFICANT_DIGITS - (value_weight - base_weight))
        .max(base.scale)
        .max(value.scale)
        .clamp(0, MAX_DISPLAY_SCALE);
    let work = scale + (value_weight - base_weight).abs() + base_weight.abs() + GUARD_DIGITS;
    let divisor = logarithm(&base, work)?;
    if divisor.value.is_zero() {
        return Err(division_by_zero());
    }
    logarithm(&value, work)?.divide(&divisor, scale).finish()
}

/// `log10(value)`
pub fn log10(value: &Numeric) -> SqlResult<Numeric> {
    log(&from_int(10), value)
}

/// The value of a number without digits after the point.
fn whole(number: &Digits) -> Option<BigInt> {
    let truncated = number.truncate(0);
    number.compare(&truncated).is_eq().then_some(truncated.value)
}

/// A number to a power that fits an integer.
fn whole_power(base: &Digits, exponent: i32, scale: i64) -> SqlResult<Digits> {
    match exponent {
        0 => return Ok(Digits::from(1).round(scale)),
        1 => return Ok(base.round(scale)),
        2 => return Ok(base.multiply(base).round(scale)),
        _ => {}
    }
    if base.value.is_zero() {
        return if exponent < 0 {
            Err(division_by_zero())
        } else {
            Ok(Digits::from(0).round(scale))
        };
    }
    let magnitude = Digits {
        value: base.value.abs(),
        scale: base.scale,
    };
    let weight = estimate_logarithm(&magnitude) * LOG10_E * f64::from(exponent);
    if weight > MAX_INTEGER_DIGITS as f64 {
        return Err(overflow());
    }
    if weight + 1.0 < -(scale as f64) {
        return Ok(Digits::from(0).round(scale));
    }
    // Squares have twice as many digits, so those that cannot matter are cut off. The scale may
    // become negative meanwhile.
    let digits = (scale + weight as i64).max(0) + GUARD_DIGITS + 10;
    let shorten = |value: BigInt, scale: i64| {
        let excess = (value.bits() as f64 * std::f64::consts::LOG10_2) as i64 - digits;
        if excess > 0 {
            (divide_rounded(&value, &ten_to(excess)), scale - excess)
        } else {
            (value, scale)
        }
    };
    let mut remaining = exponent.unsigned_abs();
    let mut square = shorten(base.value.clone(), base.scale);
    let mut result = (BigInt::one(), 0);
    loop {
        spend(steps(&square.0) * 64)?;
        if remaining & 1 == 1 {
            result = shorten(&result.0 * &square.0, result.1 + square.1);
        }
        remaining >>= 1;
        if remaining == 0 {
            break;
        }
        square = shorten(&square.0 * &square.0, square.1 * 2);
    }
    let (value, result_scale) = result;
    let (dividend, shift) = if exponent < 0 {
        (None, scale + result_scale)
    } else {
        (Some(&value), scale - result_scale)
    };
    let value = match dividend {
        None if shift < 0 => BigInt::zero(),
        None => divide_rounded(&ten_to(shift), &value),
        Some(value) if shift < 0 => divide_rounded(value, &ten_to(-shift)),
        Some(value) => value * ten_to(shift),
    };
    Ok(Digits { value, scale })
}

/// A finite number to a finite power.
fn finite_power(base: &Digits, exponent: &Digits) -> SqlResult<Digits> {
    let whole_exponent = whole(exponent);
    if let Some(exponent) = whole_exponent.as_ref().and_then(ToPrimitive::to_i32) {
        let scale = SIGNIFICANT_DIGITS.max(base.scale).min(MAX_DISPLAY_SCALE);
        return whole_power(base, exponent, scale);
    }
    if base.value.is_zero() {
        return Ok(Digits::from(0).round(SIGNIFICANT_DIGITS));
    }
    let is_negative = base.value.is_negative();
    let is_odd = match &whole_exponent {
        None if is_negative => return Err(complex_power()),
        None => false,
        Some(exponent) => exponent.bit(0),
    };
    let base = Digits {
        value: base.value.abs(),
        scale: base.scale,
    };
    let weight = logarithm_weight(&base);
    let estimate_scale = (8 - weight).max(0);
    let estimate = multiply(&logarithm(&base, estimate_scale)?, exponent, estimate_scale).to_f64();
    if estimate.abs() > MAX_RESULT_SCALE * 3.01 {
        return if estimate > 0.0 {
            Err(overflow())
        } else {
            Ok(Digits::from(0).round(MAX_DISPLAY_SCALE))
        };
    }
    let result_weight = estimate * LOG10_E;
    let scale = result_scale(result_weight, base.scale.max(exponent.scale));
    let digits = (scale + result_weight as i64).max(0);
    let work = (digits - weight).max(0) + exponent.leading().max(0) + GUARD_DIGITS;
    let product = multiply(&logarithm(&base, work)?, exponent, work);
    let result = exponential(&product, scale)?;
    if is_negative && is_odd {
        return Ok(Digits {
            value: -result.value,
            scale,
        });
    }
    Ok(result)
}

/// `power(base, exponent)`
pub fn power(base: &Numeric, exponent: &Numeric) -> SqlResult<Numeric> {
    let is_one = |value: &Numeric| matches!(value, Numeric::Finite(number) if number.is_one());
    let (base_sign, exponent_sign) = (sign(base), sign(exponent));
    match (base, exponent) {
        (Numeric::NaN, _) if exponent_sign == 0 => return Ok(from_int(1)),
        (_, Numeric::NaN) if is_one(base) => return Ok(from_int(1)),
        (Numeric::NaN, _) | (_, Numeric::NaN) => return Ok(Numeric::NaN),
        _ if base_sign == 0 && exponent_sign < 0 => return Err(zero_to_negative()),
        (Numeric::Finite(base), Numeric::Finite(exponent)) => {
            return finite_power(&base.into(), &exponent.into())?.finish();
        }
        _ => {}
    }
    let whole_exponent = match exponent {
        Numeric::Finite(exponent) => whole(&exponent.into()),
        _ => Some(BigInt::zero()),
    };
    if base_sign < 0 && whole_exponent.is_none() {
        return Err(complex_power());
    }
    if is_one(base) || exponent_sign == 0 {
        return Ok(from_int(1));
    }
    let Numeric::Finite(number) = base else {
        let is_odd = whole_exponent.is_some_and(|exponent| exponent.bit(0));
        return Ok(match exponent_sign {
            -1 => from_int(0),
            _ if is_odd => infinity(base_sign),
            _ => Numeric::Infinity,
        });
    };
    let magnitude = number.abs();
    if magnitude.is_one() {
        return Ok(from_int(1));
    }
    let is_large = magnitude > bigdecimal::BigDecimal::one();
    Ok(if base_sign != 0 && is_large == (exponent_sign > 0) {
        Numeric::Infinity
    } else {
        from_int(0)
    })
}

/// `factorial(value)`
pub fn factorial(value: i64) -> SqlResult<Numeric> {
    if value < 0 {
        return Err(SqlError::out_of_range(
            "factorial of a negative number is undefined",
        ));
    }
    if value > 32177 {
        return Err(overflow());
    }
    let mut product = BigInt::one();
    for factor in 2..=value {
        spend(steps(&product) / 16)?;
        product *= factor;
    }
    Ok(from_int(product))
}

/// `gcd(a, b)`
pub fn gcd(a: &Numeric, b: &Numeric) -> SqlResult<Numeric> {
    common(a, b, false)
}

/// `lcm(a, b)`
pub fn lcm(a: &Numeric, b: &Numeric) -> SqlResult<Numeric> {
    common(a, b, true)
}

/// The greatest common divisor, or the least common multiple.
fn common(a: &Numeric, b: &Numeric, wants_multiple: bool) -> SqlResult<Numeric> {
    let (Numeric::Finite(a), Numeric::Finite(b)) = (a, b) else {
        return Ok(Numeric::NaN);
    };
    let (a, b) = (Digits::from(a), Digits::from(b));
    let scale = a.scale.max(b.scale);
    let (a, b) = (a.round(scale).value.abs(), b.round(scale).value.abs());
    let (mut divisor, mut rest) = (a.clone(), b.clone());
    while rest.sign() != Sign::NoSign {
        spend(steps(&rest) / 16)?;
        (divisor, rest) = (rest.clone(), divisor % rest);
    }
    let value = if !wants_multiple {
        divisor
    } else if a.is_zero() || b.is_zero() {
        BigInt::zero()
    } else {
        a / divisor * b
    };
    Digits { value, scale }.finish()
}

/// `div(a, b)`: the quotient without its fraction.
pub fn whole_quotient(a: &Numeric, b: &Numeric) -> SqlResult<Numeric> {
    match (a, b) {
        (Numeric::Finite(a), Numeric::Finite(b)) if !b.is_zero() => {
            let (a, b) = (Digits::from(a), Digits::from(b));
            let scale = a.scale.max(b.scale);
            Digits {
                value: a.round(scale).value / b.round(scale).value,
                scale: 0,
            }
            .finish()
        }
        _ => divide(a, b),
    }
}

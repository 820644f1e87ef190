//! Numbers in JSON, which are those of numeric.

use bigdecimal::BigDecimal;
use num_bigint::{BigInt, Sign};

use crate::error::state;
use crate::interrupt::tick;
use crate::types::numeric::steps;
use crate::{SqlError, SqlResult};

/// The maximum number of digits after the point.
const MAX_SCALE: i64 = 16_383;
/// The maximum number of digits before the point.
const MAX_INTEGER_DIGITS: i64 = 131_072;

/// Reads a number that is written in JSON's syntax. It keeps the digits after the point.
pub fn parse(text: &str) -> SqlResult<BigDecimal> {
    let overflow = || {
        SqlError::new(
            state::NUMERIC_VALUE_OUT_OF_RANGE,
            "value overflows numeric format",
        )
    };
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().map_err(|_| overflow())?),
        None => (text, 0),
    };
    if exponent.unsigned_abs() >= i32::MAX.unsigned_abs() / 2 {
        return Err(overflow());
    }
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let scale = i64::try_from(fraction.len()).map_err(|_| overflow())? - i64::from(exponent);
    if scale > MAX_SCALE {
        return Err(overflow());
    }
    let digits = format!("{integer}{fraction}");
    let length = digits.trim_start_matches(['-', '0']).len();
    if length == 0 {
        return Ok(BigDecimal::new(BigInt::ZERO, scale.max(0)));
    }
    if i64::try_from(length).map_err(|_| overflow())? - scale > MAX_INTEGER_DIGITS {
        return Err(overflow());
    }
    let mut number = match digits.parse::<i64>() {
        Ok(number) => BigInt::from(number),
        Err(_) => digits.parse().map_err(|_| overflow())?,
    };
    if scale < 0 {
        // The check above bounds the number of zeros.
        number *= BigInt::from(10).pow(u32::try_from(-scale).map_err(|_| overflow())?);
    }
    let number = BigDecimal::new(number, scale.max(0));
    tick(steps(&number));
    Ok(number)
}

/// Appends a number with all digits of its scale, never with an exponent.
pub fn write(number: &BigDecimal, out: &mut String) {
    tick(steps(number));
    let (digits, scale) = number.as_bigint_and_exponent();
    if digits.sign() == Sign::Minus {
        out.push('-');
    }
    let mut digits = digits.magnitude().to_string();
    match usize::try_from(scale) {
        Ok(0) => {}
        Ok(scale) => {
            let missing = (scale + 1).saturating_sub(digits.len());
            digits.insert_str(0, &"0".repeat(missing));
            digits.insert(digits.len() - scale, '.');
        }
        Err(_) if digits == "0" => {}
        Err(_) => digits.push_str(&"0".repeat(usize::try_from(-scale).unwrap_or_default())),
    }
    out.push_str(&digits);
}

//! Numbers in JSON, which are those of numeric.

use bigdecimal::BigDecimal;
use num_bigint::BigInt;

use crate::SqlResult;
use crate::interrupt::tick;
use crate::types::numeric::{MAX_INTEGER_DIGITS, MAX_SCALE, overflow, steps};

/// Reads a number that is written in JSON's syntax. It keeps the digits after the point.
pub fn parse(text: &str) -> SqlResult<BigDecimal> {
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

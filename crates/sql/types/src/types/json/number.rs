//! Numbers in JSON, which are those of numeric.

use bigdecimal::BigDecimal;

use crate::SqlResult;
use crate::interrupt::tick;
use crate::types::numeric::{from_digits, overflow, steps};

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
    let written = format!("{integer}{fraction}");
    let digits = written.trim_start_matches(['-', '0']);
    let number = from_digits(written.starts_with('-'), digits, scale, -1)?;
    tick(steps(&number));
    Ok(number)
}

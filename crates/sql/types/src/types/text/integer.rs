//! Integers and oids.

use crate::types::text::{invalid, is_space};
use crate::{SqlError, SqlResult};

fn out_of_range(type_name: &str, text: &str) -> SqlError {
    SqlError::out_of_range(format!("value \"{text}\" is out of range for type {type_name}"))
}

/// Reads an integer with a sign and spaces around it.
pub(super) fn parse<T: TryFrom<i64>>(text: &str, type_name: &str) -> SqlResult<T> {
    let body = text.trim_start_matches(is_space);
    let (is_negative, digits) = match body.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, body.strip_prefix('+').unwrap_or(body)),
    };
    let rest = digits.trim_start_matches(|c: char| c.is_ascii_digit());
    let mut value = 0i64;
    for digit in digits.bytes().take(digits.len() - rest.len()) {
        // Downwards, because there is one more negative number.
        value = value
            .checked_mul(10)
            .and_then(|value| value.checked_sub((digit - b'0').into()))
            .ok_or_else(|| out_of_range(type_name, text))?;
    }
    let signed = if is_negative {
        Some(value)
    } else {
        value.checked_neg()
    };
    let value = signed
        .and_then(|value| T::try_from(value).ok())
        .ok_or_else(|| out_of_range(type_name, text))?;
    if rest.len() == digits.len() || !rest.trim_start_matches(is_space).is_empty() {
        return Err(invalid(type_name, text));
    }
    Ok(value)
}

/// Reads an oid. Negative numbers count from its upper end, as in C.
pub(super) fn parse_oid(text: &str) -> SqlResult<u32> {
    let body = text.trim_start_matches(is_space);
    let digits = body.strip_prefix(['-', '+']).unwrap_or(body);
    let rest = digits.trim_start_matches(|c: char| c.is_ascii_digit());
    let number = digits
        .get(..digits.len() - rest.len())
        .filter(|number| !number.is_empty());
    let number = number.ok_or_else(|| invalid("oid", text))?;
    let magnitude = number.parse::<u64>().map_err(|_| out_of_range("oid", text))?;
    if !rest.trim_start_matches(is_space).is_empty() {
        return Err(invalid("oid", text));
    }
    let value = i128::from(magnitude) * if body.starts_with('-') { -1 } else { 1 };
    u32::try_from(value)
        .ok()
        .or_else(|| i32::try_from(value).ok().map(i32::cast_unsigned))
        .ok_or_else(|| out_of_range("oid", text))
}

/// Reads a transaction or command ID. PostgreSQL takes what is no number for 0.
pub(super) fn parse_xid(text: &str) -> u32 {
    let body = text.trim_start_matches(is_space);
    let end = body
        .char_indices()
        .find(|(index, c)| !(c.is_ascii_digit() || *index == 0 && matches!(c, '-' | '+')))
        .map_or(body.len(), |(index, _)| index);
    // As in C, only the lower 32 bits are kept.
    body.get(..end)
        .and_then(|number| number.parse::<i64>().ok())
        .unwrap_or(0) as u32
}

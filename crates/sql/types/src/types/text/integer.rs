//! Integers and oids.

use crate::types::text::{invalid, is_space};
use crate::{SqlError, SqlResult};

fn out_of_range(type_name: &str, text: &str) -> SqlError {
    SqlError::out_of_range(format!("value \"{text}\" is out of range for type {type_name}"))
}

/// The digits at the start of a text, with their sign and without spaces, and what follows them.
fn split_number(text: &str) -> Option<(&str, &str)> {
    let body = text.trim_start_matches(is_space);
    let digits = body.strip_prefix(['-', '+']).unwrap_or(body);
    let rest = digits.trim_start_matches(|c: char| c.is_ascii_digit());
    (rest.len() < digits.len()).then(|| body.split_at(body.len() - rest.len()))
}

/// Reads an integer with a sign and spaces around it.
pub(super) fn parse<T: TryFrom<i64>>(text: &str, type_name: &str) -> SqlResult<T> {
    // Nearly all are without spaces, and need only this one pass.
    if let Ok(wide) = text.parse::<i64>() {
        return T::try_from(wide).map_err(|_| out_of_range(type_name, text));
    }
    let (number, rest) = split_number(text).ok_or_else(|| invalid(type_name, text))?;
    let value = number.parse::<i64>().ok().and_then(|wide| T::try_from(wide).ok());
    let value = value.ok_or_else(|| out_of_range(type_name, text))?;
    if !rest.trim_start_matches(is_space).is_empty() {
        return Err(invalid(type_name, text));
    }
    Ok(value)
}

/// Reads an oid. Negative numbers count from its upper end, as in C.
pub(super) fn parse_oid(text: &str) -> SqlResult<u32> {
    let (number, rest) = split_number(text).ok_or_else(|| invalid("oid", text))?;
    let digits = number.trim_start_matches(['-', '+']);
    let magnitude = digits.parse::<u64>().map_err(|_| out_of_range("oid", text))?;
    if !rest.trim_start_matches(is_space).is_empty() {
        return Err(invalid("oid", text));
    }
    let value = i128::from(magnitude) * if number.starts_with('-') { -1 } else { 1 };
    u32::try_from(value)
        .ok()
        .or_else(|| i32::try_from(value).ok().map(i32::cast_unsigned))
        .ok_or_else(|| out_of_range("oid", text))
}

/// Reads a transaction or command ID. PostgreSQL takes what is no number for 0.
pub(super) fn parse_xid(text: &str) -> u32 {
    let value = split_number(text).and_then(|(number, _)| number.parse::<i64>().ok());
    // As in C, only the lower 32 bits are kept.
    value.unwrap_or(0) as u32
}

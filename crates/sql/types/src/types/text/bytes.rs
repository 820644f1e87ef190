//! bytea and uuid.

use std::fmt::Write;

use uuid::Uuid;

use crate::interrupt::{Pace, tick};
use crate::types::text::invalid;
use crate::{SqlError, SqlResult};

/// Reads bytes in the hexadecimal format (`\x0aff`) or in the escape format (`a\000b`).
pub(super) fn parse_bytea(text: &str) -> SqlResult<Vec<u8>> {
    match text.strip_prefix("\\x") {
        Some(digits) => parse_hexadecimal(digits),
        None => parse_escaped(text.as_bytes()),
    }
}

/// Reads pairs of hexadecimal digits.
pub fn parse_hexadecimal(text: &str) -> SqlResult<Vec<u8>> {
    let digit = |c: char| {
        c.to_digit(16)
            .map(|digit| digit as u8)
            .ok_or_else(|| SqlError::invalid_value(format!("invalid hexadecimal digit: \"{c}\"")))
    };
    let mut bytes = Vec::with_capacity(text.len() / 2);
    let mut characters = text.chars().paced();
    while let Some(high) = characters.next() {
        // Spaces may stand between bytes, but not within one.
        if matches!(high, ' ' | '\n' | '\t' | '\r') {
            continue;
        }
        let high = digit(high)?;
        let low = characters
            .next()
            .ok_or_else(|| SqlError::invalid_value("invalid hexadecimal data: odd number of digits"))?;
        bytes.push(high << 4 | digit(low)?);
    }
    Ok(bytes)
}

/// Reads bytes in the escape format.
pub fn parse_escaped(mut text: &[u8]) -> SqlResult<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    loop {
        tick(2);
        text = match text {
            [] => return Ok(bytes),
            [b'\\', b'\\', rest @ ..] => {
                bytes.push(b'\\');
                rest
            }
            [
                b'\\',
                a @ b'0'..=b'3',
                b @ b'0'..=b'7',
                c @ b'0'..=b'7',
                rest @ ..,
            ] => {
                bytes.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest
            }
            [b'\\', ..] => {
                return Err(SqlError::invalid_text("invalid input syntax for type bytea"));
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
        };
    }
}

/// Appends bytes in the hexadecimal format, or in the escape format.
pub(super) fn write_bytea(bytes: &[u8], is_escaped: bool, out: &mut String) {
    out.push_str(prefix(is_escaped));
    write_bytes(bytes, is_escaped, out);
}

/// What the text of a `bytea` begins with.
pub(crate) fn prefix(is_escaped: bool) -> &'static str {
    if is_escaped { "" } else { "\\x" }
}

/// Appends what follows the [`prefix`].
pub(crate) fn write_bytes(bytes: &[u8], is_escaped: bool, out: &mut String) {
    if !is_escaped {
        return write_hexadecimal(bytes, out);
    }
    for &byte in bytes.iter().paced() {
        match byte {
            b'\\' => out.push_str("\\\\"),
            0x20..=0x7e => out.push(byte.into()),
            _ => {
                let _ = write!(out, "\\{byte:03o}");
            }
        }
    }
}

/// Appends two digits in lower case for each byte.
pub fn write_hexadecimal(bytes: &[u8], out: &mut String) {
    out.reserve(bytes.len() * 2);
    for byte in bytes.iter().paced() {
        for digit in [byte >> 4, byte & 15] {
            out.push(char::from_digit(digit.into(), 16).unwrap_or('0'));
        }
    }
}

/// Reads 32 hexadecimal digits. Braces may enclose them, and a hyphen may follow each group of
/// four.
pub(super) fn parse_uuid(text: &str) -> SqlResult<[u8; 16]> {
    let body = match text.strip_prefix('{') {
        Some(rest) => rest.strip_suffix('}'),
        None => Some(text),
    };
    body.and_then(parse_uuid_digits)
        .ok_or_else(|| invalid("uuid", text))
}

fn parse_uuid_digits(text: &str) -> Option<[u8; 16]> {
    let mut uuid = [0; 16];
    let mut rest = text.as_bytes();
    for (index, byte) in uuid.iter_mut().enumerate() {
        if index % 2 == 0 && index > 0 {
            rest = rest.strip_prefix(b"-").unwrap_or(rest);
        }
        let (digits, after) = rest.split_first_chunk::<2>()?;
        let [high, low] = digits.map(|digit| char::from(digit).to_digit(16));
        *byte = (high? << 4 | low?) as u8;
        rest = after;
    }
    rest.is_empty().then_some(uuid)
}

/// Appends a uuid with its hyphens.
pub(super) fn write_uuid(uuid: &[u8; 16], out: &mut String) {
    out.push_str(
        Uuid::from_bytes(*uuid)
            .hyphenated()
            .encode_lower(&mut Uuid::encode_buffer()),
    );
}

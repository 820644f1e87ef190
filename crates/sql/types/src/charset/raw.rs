//! The texts of a database in SQL_ASCII, which are any bytes but 0.
//!
//! Each byte from `80` on is stored as one character of the private use area, from U+F780 on. So
//! lengths, positions and order are those of the bytes, and none of them is a letter or has a case.

use std::borrow::Cow;

use crate::interrupt::Pace;
use crate::{SqlError, SqlResult};

const OFFSET: u32 = 0xf700;

/// The character that stands for a byte.
pub fn character(byte: u8) -> char {
    let high = char::from_u32(OFFSET + u32::from(byte)).filter(|_| !byte.is_ascii());
    high.unwrap_or(char::from(byte))
}

/// The text that stands for these bytes.
pub fn text(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.is_ascii() => text.into(),
        _ => bytes.iter().paced().map(|byte| character(*byte)).collect(),
    }
}

/// The bytes for which a text stands. Other characters, as in the name of a role, give UTF-8.
pub fn bytes(text: &str) -> Cow<'_, [u8]> {
    if text.is_ascii() {
        return text.as_bytes().into();
    }
    let mut bytes = Vec::new();
    for next in text.chars().paced() {
        match u8::try_from(u32::from(next).wrapping_sub(OFFSET)) {
            Ok(byte) if !byte.is_ascii() => bytes.push(byte),
            _ => bytes.extend_from_slice(next.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes.into()
}

/// Refuses a Unicode escape for which there is no byte.
pub fn require_ascii(code: u32) -> SqlResult<()> {
    (code < 0x80)
        .ok_or_else(|| SqlError::no_feature("conversion between UTF8 and SQL_ASCII is not supported"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_has_one_stored_character_in_its_order() {
        let all = Vec::from_iter(1..=u8::MAX);
        let stored = text(&all);
        assert!(stored.chars().is_sorted_by(|a, b| a < b));
        assert_eq!(*bytes(&stored), all);
        assert_eq!(text(b"a\x80\xff"), "a\u{f780}\u{f7ff}");
    }
}

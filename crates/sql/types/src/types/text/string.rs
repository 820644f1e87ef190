//! Texts and their lengths.

use std::borrow::Cow;

use crate::error::state;
use crate::{Datum, SqlError, SqlResult};

/// The maximum length of a name, in bytes.
pub const MAX_NAME_BYTES: usize = 63;

/// Refuses the character 0, which no text of PostgreSQL contains.
pub(super) fn check(text: &str) -> SqlResult<&str> {
    if text.as_bytes().contains(&0) {
        return Err(SqlError::new(
            state::CHARACTER_NOT_IN_REPERTOIRE,
            "invalid byte sequence for encoding \"UTF8\": 0x00",
        ));
    }
    Ok(text)
}

/// The part of a text up to the length in a typmod. What follows is truncated, but only spaces
/// unless `is_explicit`. The second value is the number of characters that are missing.
fn fit<'a>(text: &'a str, modifier: i32, is_explicit: bool, name: &str) -> SqlResult<(&'a str, usize)> {
    let Some(length) = modifier
        .checked_sub(4)
        .and_then(|length| usize::try_from(length).ok())
    else {
        return Ok((text, 0));
    };
    let mut characters = text.char_indices();
    match characters.nth(length) {
        None => Ok((text, length - text.chars().count())),
        Some((end, _)) => {
            let (kept, excess) = text.split_at(end);
            if is_explicit || excess.bytes().all(|byte| byte == b' ') {
                return Ok((kept, 0));
            }
            Err(SqlError::new(
                state::STRING_DATA_RIGHT_TRUNCATION,
                format!("value too long for type {name}({length})"),
            ))
        }
    }
}

/// A text as a value of varchar(n). What is too long is truncated if `is_explicit` or if only
/// spaces are lost, else refused.
pub fn fit_varchar(text: &str, modifier: i32, is_explicit: bool) -> SqlResult<&str> {
    if usize::try_from(modifier).is_ok_and(|modifier| text.len() + 4 <= modifier) {
        return Ok(text);
    }
    Ok(fit(text, modifier, is_explicit, "character varying")?.0)
}

/// A text as a value of char(n): as [`fit_varchar`], and blank-padded.
pub fn fit_char(text: &str, modifier: i32, is_explicit: bool) -> SqlResult<Cow<'_, str>> {
    let (kept, missing) = fit(text, modifier, is_explicit, "character")?;
    if missing == 0 {
        return Ok(kept.into());
    }
    let mut padded = " ".repeat(kept.len() + missing);
    padded.replace_range(..kept.len(), kept);
    Ok(padded.into())
}

/// A text as a name: at most 63 bytes, and only whole characters.
pub fn truncate_name(text: &str) -> &str {
    truncate(text, MAX_NAME_BYTES)
}

/// The whole characters at the start of a text that fit into so many bytes.
pub fn truncate(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

/// A value of "char", which has one byte. One that is not ASCII is written as `\303`.
pub fn char_of(byte: u8) -> Datum {
    match byte {
        0 => Datum::text(""),
        1..0x80 => Datum::text(char::from(byte).to_string()),
        _ => Datum::text(format!("\\{byte:03o}")),
    }
}

/// The byte that a value of "char" stands for; 0 if it is empty.
pub fn char_byte(text: &str) -> u8 {
    let octal = text.strip_prefix('\\').filter(|digits| digits.len() == 3);
    octal
        .and_then(|digits| u8::from_str_radix(digits, 8).ok())
        .or_else(|| text.bytes().next())
        .unwrap_or(0)
}

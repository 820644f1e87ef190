//! Splits a line of text or CSV into its fields.

use std::borrow::Cow;

use meridian_sql_types::charset::raw;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::format::{Format, FormatKind, malformed};

/// `None` is NULL. A field without quotes and escapes is a part of its line.
pub(super) type Field<'l> = Option<Cow<'l, str>>;

/// Replaces `fields` by those of a line.
pub(super) fn split<'l>(line: &'l str, format: &Format, fields: &mut Vec<Field<'l>>) -> SqlResult<()> {
    let special = match format.kind {
        FormatKind::Csv => format.quote,
        _ => b'\\',
    };
    fields.clear();
    let mut rest = line.as_bytes();
    loop {
        let end = rest
            .iter()
            .position(|byte| *byte == format.delimiter || *byte == special);
        let (plain, after) = rest.split_at(end.unwrap_or(rest.len()));
        let (value, length) = match format.kind {
            _ if after.first() != Some(&special) => (Cow::Borrowed(plain), plain.len()),
            FormatKind::Csv => csv_field(rest, format)?,
            _ => text_field(rest, format),
        };
        // The text for NULL has no quotes, and is compared before escapes are replaced.
        let is_null = rest.get(..length) == Some(format.null.as_bytes());
        let start = line.len() - rest.len();
        fields.push(match line.get(start..start + length) {
            _ if is_null => None,
            Some(text) if length == plain.len() => Some(Cow::Borrowed(text)),
            _ => Some(utf8(value)?),
        });
        match rest.get(length + 1..) {
            Some(next) => rest = next,
            None => return Ok(()),
        }
    }
}

/// Advice for a line that has one field in place of several.
pub(super) fn why_single(line: &[u8]) -> Option<&'static str> {
    if line.trim_ascii().is_empty() {
        return Some("A blank line counts as a row. Remove it.");
    }
    line.iter().find_map(|byte| match byte {
        b';' => Some("If semicolons separate the fields, use (FORMAT csv, DELIMITER ';')."),
        b'\t' => Some(r"If tabs separate the fields, use (FORMAT csv, DELIMITER E'\t')."),
        b',' => Some("If commas separate the fields, use (FORMAT csv)."),
        _ => None,
    })
}

/// Applies FORCE_NOT_NULL and FORCE_NULL.
pub(super) fn force(fields: &mut [Field<'_>], format: &Format) {
    for (position, field) in fields.iter_mut().enumerate() {
        match field {
            None if format.force_not_null.contains(&position) => *field = Some(format.null.clone().into()),
            Some(text) if format.force_null.contains(&position) && *text == format.null => *field = None,
            _ => {}
        }
    }
}

/// The value of the first field, and its length in the line.
fn text_field(line: &[u8], format: &Format) -> (Cow<'static, [u8]>, usize) {
    let (mut value, mut at) = (Vec::new(), 0);
    while let Some(&byte) = line.get(at).filter(|byte| **byte != format.delimiter) {
        at += 1;
        if byte != b'\\' {
            value.push(byte);
        } else if let Some((byte, length)) = unescape(line.get(at..).unwrap_or_default()) {
            // One byte after the backslash is no number, but may begin a longer character.
            if length > 1 && format.charset.is_unconverted() {
                value.extend(raw::character(byte).encode_utf8(&mut [0; 4]).bytes());
            } else {
                value.push(byte);
            }
            at += length;
        }
    }
    (value.into(), at)
}

/// The byte that the text after a backslash stands for, and the length of that text.
fn unescape(text: &[u8]) -> Option<(u8, usize)> {
    let number = |skipped: usize, radix: u32, limit: usize| {
        let digits = text.iter().skip(skipped).take(limit);
        let digits = digits.map_while(|digit| char::from(*digit).to_digit(radix));
        let (value, count) = digits.fold((0, 0), |(value, count), digit| (value * radix + digit, count + 1));
        let [low, ..] = value.to_le_bytes();
        (count > 0).then_some((low, skipped + count))
    };
    let byte = match *text.first()? {
        b'0'..=b'7' => return number(0, 8, 3),
        b'x' => return number(1, 16, 2).or(Some((b'x', 1))),
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'f' => 0x0c,
        b'v' => 0x0b,
        other => other,
    };
    Some((byte, 1))
}

/// The value of the first field, and its length in the line.
fn csv_field(line: &[u8], format: &Format) -> SqlResult<(Cow<'static, [u8]>, usize)> {
    let (mut value, mut at, mut is_quoted) = (Vec::new(), 0, false);
    while let Some(&byte) = line
        .get(at)
        .filter(|byte| is_quoted || **byte != format.delimiter)
    {
        at += 1;
        match line.get(at) {
            Some(&next)
                if is_quoted && byte == format.escape && (next == format.quote || next == format.escape) =>
            {
                value.push(next);
                at += 1;
            }
            _ if byte == format.quote => is_quoted = !is_quoted,
            _ => value.push(byte),
        }
    }
    match is_quoted {
        true => Err(malformed("unterminated CSV quoted field")),
        false => Ok((value.into(), at)),
    }
}

fn utf8(bytes: Cow<'_, [u8]>) -> SqlResult<Cow<'_, str>> {
    let text = match bytes {
        Cow::Borrowed(bytes) => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
        Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
    };
    text.ok_or_else(|| {
        let what = "invalid byte sequence for encoding \"UTF8\"";
        SqlError::new(state::CHARACTER_NOT_IN_REPERTOIRE, what)
            .hint("The bytes that backslash sequences stand for must be UTF-8.")
    })
}

//! The functions that see the bytes of a text, for databases in SQL_ASCII. They replace the
//! built-in ones with the same signatures.

use meridian_sql_types::charset::{Charset, raw};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::args::{bytea, check_bytes, int4, text};
use crate::conversions::{charset, converted};
use crate::strings::size;
use crate::{Function, Volatility};

const TEXT: &[Oid] = &[Oid::TEXT];

/// All replacements.
pub static VARIANTS: &[Function] = &[
    Function::new("octet_length", TEXT, Oid::INT4, |_, args| length(args, 1)),
    Function::new("octet_length", &[Oid::BPCHAR], Oid::INT4, |_, args| {
        length(args, 1)
    }),
    Function::new("bit_length", TEXT, Oid::INT4, |_, args| length(args, 8)),
    Function::new("ascii", TEXT, Oid::INT4, |_, args| {
        Ok(Datum::Int4(
            raw::bytes(text(args, 0)?)
                .first()
                .map_or(0, |byte| (*byte).into()),
        ))
    }),
    Function::new("chr", &[Oid::INT4], Oid::TEXT, chr),
    Function::new("md5", TEXT, Oid::TEXT, |context, args| {
        crate::bytes::md5(context, &with_bytes(args, 1))
    }),
    Function::new("digest", &[Oid::TEXT; 2], Oid::BYTEA, |context, args| {
        crate::extensions::digest(context, &with_bytes(args, 1))
    }),
    Function::new("hmac", &[Oid::TEXT; 3], Oid::BYTEA, |context, args| {
        crate::extensions::hmac(context, &with_bytes(args, 2))
    }),
    Function::new("textsend", TEXT, Oid::BYTEA, send),
    Function::new("decode", &[Oid::TEXT; 2], Oid::BYTEA, decode),
    Function::new("convert_from", &[Oid::BYTEA, Oid::NAME], Oid::TEXT, convert_from)
        .volatility(Volatility::Stable),
    Function::new("convert_to", &[Oid::TEXT, Oid::NAME], Oid::BYTEA, |_, args| {
        converted(
            &raw::bytes(text(args, 0)?),
            Charset::SQL_ASCII,
            charset(args, 1, "destination ")?,
        )
    })
    .volatility(Volatility::Stable),
];

/// Gives a regular expression the stored characters for its escapes, as in `[\x80-\xff]`.
pub static PATTERN: Function = Function::new("sql_ascii_pattern", TEXT, Oid::TEXT, |_, args| {
    let (mut rest, mut pattern) = (text(args, 0)?, String::new());
    while let Some((before, escape)) = rest.split_once('\\') {
        pattern += before;
        let (byte, length) = escaped_byte(escape);
        let (written, after) = escape.split_at(length);
        match byte.filter(|byte| !byte.is_ascii()) {
            Some(byte) => pattern.push(raw::character(byte)),
            None => pattern.extend(["\\", written]),
        }
        rest = after;
    }
    Ok(Datum::text(pattern + rest))
});

/// The byte that the text after a backslash has as a number, and the length of that escape.
fn escaped_byte(escape: &str) -> (Option<u8>, usize) {
    let (skipped, radix, limit) = match escape.chars().next() {
        Some('x') => (1, 16, usize::MAX),
        Some('u') => (1, 16, 4),
        Some('2' | '3') => (0, 8, 3),
        other => return (None, other.map_or(0, char::len_utf8)),
    };
    let digits = escape.chars().skip(skipped).take(limit);
    let end = skipped + digits.take_while(|digit| digit.is_digit(radix)).count();
    (u8::from_str_radix(&escape[skipped..end], radix).ok(), end)
}

fn send(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bytea(raw::bytes(text(args, 0)?).into_owned().into()))
}

fn length(args: &[Datum], factor: usize) -> SqlResult<Datum> {
    size(raw::bytes(text(args, 0)?).len().saturating_mul(factor))
}

fn chr(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let code = int4(args, 0)?;
    match u8::try_from(code) {
        _ if code <= 0 => crate::strings::chr(context, args),
        Ok(byte) => Ok(Datum::text(raw::character(byte).to_string())),
        Err(_) => Err(SqlError::over_limit(format!(
            "requested character too large for encoding: {code}"
        ))),
    }
}

/// The arguments with their bytes in place of the first `count` texts.
fn with_bytes(args: &[Datum], count: usize) -> Vec<Datum> {
    let argument = |(position, value): (usize, &Datum)| match value.as_text() {
        Some(text) if position < count => Datum::Bytea(raw::bytes(text).into_owned().into()),
        _ => value.clone(),
    };
    args.iter().enumerate().map(argument).collect()
}

fn decode(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    if !text(args, 1)?.eq_ignore_ascii_case("escape") {
        return crate::bytes::decode(context, args);
    }
    let bytes = meridian_sql_types::types::text::bytes::parse_escaped(&raw::bytes(text(args, 0)?))?;
    Ok(Datum::Bytea(bytes.into()))
}

fn convert_from(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let decoded = charset(args, 1, "source ")?
        .unconverted_if(true)
        .decode(bytea(args, 0)?)?;
    check_bytes(decoded.len())?;
    Ok(Datum::text(&*decoded))
}

//! Unicode's normal forms and escapes.

use icu_normalizer::{ComposingNormalizer, DecomposingNormalizer};
use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::Function;
use crate::args::{reserve, text};

/// A compatibility decomposition has at most so many times the bytes of its character.
const MAX_EXPANSION: usize = 11;

fn normalized(context: &Context, args: &[Datum]) -> SqlResult<String> {
    let (value, form) = (text(args, 0)?, text(args, 1)?);
    let _scratch = reserve(
        context,
        MAX_EXPANSION * value.bytes().paced().filter(|byte| !byte.is_ascii()).count(),
    )?;
    match form.to_ascii_uppercase().as_str() {
        "NFC" => Ok(ComposingNormalizer::new_nfc()
            .normalize_iter(value.chars().paced())
            .collect()),
        "NFKC" => Ok(ComposingNormalizer::new_nfkc()
            .normalize_iter(value.chars().paced())
            .collect()),
        "NFD" => Ok(DecomposingNormalizer::new_nfd()
            .normalize_iter(value.chars().paced())
            .collect()),
        "NFKD" => Ok(DecomposingNormalizer::new_nfkd()
            .normalize_iter(value.chars().paced())
            .collect()),
        _ => Err(SqlError::invalid_value(format!(
            "invalid normalization form: {form}"
        ))),
    }
}

/// Reads what follows a backslash: the code point, and the rest of the text.
fn escape(text: &str) -> Option<(u32, &str)> {
    tick(16);
    let (start, end) = match text.bytes().next()? {
        b'\\' => return Some(('\\'.into(), &text[1..])),
        b'u' => (1, 5),
        b'+' => (1, 7),
        b'U' => (1, 9),
        _ => (0, 4),
    };
    let mut digits = text.get(start..end)?.chars();
    let code = digits.try_fold(0, |code, digit| Some(code * 16 + digit.to_digit(16)?))?;
    Some((code, &text[end..]))
}

fn unistr(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    // In UTF-16, so that escaped surrogates pair up.
    let (mut units, mut rest) = (Vec::new(), text(args, 0)?);
    while let Some((before, after)) = rest.split_once('\\') {
        let code;
        (code, rest) = escape(after).ok_or_else(|| {
            SqlError::syntax("invalid Unicode escape").hint(r"Write \XXXX, \+XXXXXX, \uXXXX or \UXXXXXXXX.")
        })?;
        units.extend(before.encode_utf16().paced());
        match (u16::try_from(code), char::from_u32(code)) {
            (Ok(unit @ 1..), _) => units.push(unit),
            (Err(_), Some(character)) => units.extend_from_slice(character.encode_utf16(&mut [0; 2])),
            _ => {
                return Err(SqlError::invalid_value(format!(
                    "invalid Unicode code point: {code:04X}"
                )));
            }
        }
    }
    units.extend(rest.encode_utf16().paced());
    let text = char::decode_utf16(units)
        .paced()
        .collect::<Result<String, _>>()
        .map_err(|_| SqlError::syntax("invalid Unicode surrogate pair"))?;
    Ok(Datum::text(text))
}

/// The functions.
pub const FUNCTIONS: &[Function] = &[
    Function::new(
        "normalize",
        &[Oid::TEXT, Oid::TEXT],
        Oid::TEXT,
        |context, args| Ok(Datum::text(normalized(context, args)?)),
    )
    .named(&["", ""], &["NFC"]),
    Function::new(
        "is_normalized",
        &[Oid::TEXT, Oid::TEXT],
        Oid::BOOL,
        |context, args| Ok(Datum::Bool(normalized(context, args)? == text(args, 0)?)),
    )
    .named(&["", ""], &["NFC"]),
    Function::new("unistr", &[Oid::TEXT], Oid::TEXT, unistr),
];

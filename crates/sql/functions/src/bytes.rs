//! Functions of bytes: parts, text encodings and digests.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use sha2::{Sha224, Sha256, Sha384, Sha512};

use super::Function;
use super::args::{bytea, check_bytes, int, text};
use super::strings::{overlay_range, size, substring_range};
use meridian_sql_types::interrupt::{self, Pace, tick};
use meridian_sql_types::types::text::bytes::{parse_escaped, parse_hexadecimal, write_hexadecimal};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

fn hex(bytes: &[u8]) -> String {
    let mut digits = String::new();
    write_hexadecimal(bytes, &mut digits);
    digits
}

/// The length of lines in base64.
const LINE: usize = 76;

/// Base64 in lines.
pub(crate) fn to_base64(bytes: &[u8]) -> String {
    let mut result = String::with_capacity(bytes.len() / 2 * 3 + 4);
    for line in bytes.chunks(LINE / 4 * 3) {
        tick(LINE);
        let start = result.len();
        STANDARD.encode_string(line, &mut result);
        if result.len() - start == LINE {
            result.push('\n');
        }
    }
    result
}

/// The traditional form: zero and bytes above 127 in octal, and the backslash doubled.
fn to_escape(bytes: &[u8]) -> String {
    let mut result = String::with_capacity(bytes.len());
    for byte in bytes.iter().paced() {
        match byte {
            b'\\' => result += "\\\\",
            0 | 128.. => result += &format!("\\{byte:03o}"),
            _ => result.push(char::from(*byte)),
        }
    }
    result
}

fn encode(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (bytes, format) = (bytea(args, 0)?, text(args, 1)?);
    check_bytes(bytes.len().saturating_mul(2))?;
    Ok(Datum::text(match format.to_ascii_lowercase().as_str() {
        "hex" => hex(bytes),
        "base64" => to_base64(bytes),
        "escape" => to_escape(bytes),
        _ => {
            return Err(SqlError::invalid_value(format!(
                "unrecognized encoding: \"{format}\""
            )));
        }
    }))
}

/// Reads base64 with spaces and line ends anywhere. Groups may follow one with padding; as in
/// PostgreSQL they have as many bytes as that one.
pub(crate) fn from_base64(value: &str) -> SqlResult<Vec<u8>> {
    let mut bytes = Vec::with_capacity(value.len() / 4 * 3);
    let (mut group, mut count, mut length) = (0_u32, 0, 3);
    for character in value.chars().paced() {
        let digit = match character {
            ' ' | '\n' | '\t' | '\r' => continue,
            '=' if length < 3 => 0,
            '=' if count >= 2 => {
                length = count - 1;
                0
            }
            '=' => {
                return Err(SqlError::invalid_value(
                    "unexpected \"=\" while decoding base64 sequence",
                ));
            }
            'A'..='Z' => u32::from(character) - u32::from('A'),
            'a'..='z' => u32::from(character) - u32::from('a') + 26,
            '0'..='9' => u32::from(character) - u32::from('0') + 52,
            '+' => 62,
            '/' => 63,
            other => {
                return Err(SqlError::invalid_value(format!(
                    "invalid symbol \"{other}\" found while decoding base64 sequence"
                )));
            }
        };
        group = group << 6 | digit;
        count += 1;
        if count == 4 {
            let [_, decoded @ ..] = group.to_be_bytes();
            bytes.extend(decoded.into_iter().take(length));
            (group, count) = (0, 0);
        }
    }
    if count != 0 {
        return Err(SqlError::invalid_value("invalid base64 end sequence")
            .hint("Input data is missing padding, is truncated, or is otherwise corrupted."));
    }
    Ok(bytes)
}

pub(super) fn decode(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (value, format) = (text(args, 0)?, text(args, 1)?);
    let bytes = match format.to_ascii_lowercase().as_str() {
        "hex" => parse_hexadecimal(value)?,
        "base64" => from_base64(value)?,
        "escape" => parse_escaped(value.as_bytes())?,
        _ => {
            return Err(SqlError::invalid_value(format!(
                "unrecognized encoding: \"{format}\""
            )));
        }
    };
    Ok(Datum::Bytea(bytes.into()))
}

/// The index in the second argument, which must be below the limit.
fn index(args: &[Datum], limit: usize) -> SqlResult<usize> {
    let index = int(args, 1)?;
    usize::try_from(index)
        .ok()
        .filter(|index| *index < limit)
        .ok_or_else(|| {
            let last = i64::try_from(limit).unwrap_or(i64::MAX) - 1;
            SqlError::array_subscript(format!("index {index} out of valid range, 0..{last}"))
        })
}

fn get_byte(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let bytes = bytea(args, 0)?;
    let byte = bytes.get(index(args, bytes.len())?).copied().unwrap_or_default();
    Ok(Datum::Int4(byte.into()))
}

fn set_byte(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut bytes = bytea(args, 0)?.to_vec();
    let index = index(args, bytes.len())?;
    if let Some(byte) = bytes.get_mut(index) {
        *byte = int(args, 2)? as u8;
    }
    Ok(Datum::Bytea(bytes.into()))
}

/// Bits count from the lowest one of each byte.
fn get_bit(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let bytes = bytea(args, 0)?;
    let index = index(args, bytes.len().saturating_mul(8))?;
    let byte = bytes.get(index / 8).copied().unwrap_or_default();
    Ok(Datum::Int4((byte >> (index % 8) & 1).into()))
}

fn set_bit(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut bytes = bytea(args, 0)?.to_vec();
    let index = index(args, bytes.len().saturating_mul(8))?;
    let bit = int(args, 2)?;
    if !matches!(bit, 0 | 1) {
        return Err(SqlError::invalid_value("new bit must be 0 or 1"));
    }
    if let Some(byte) = bytes.get_mut(index / 8) {
        *byte = *byte & !(1 << (index % 8)) | (bit as u8) << (index % 8);
    }
    Ok(Datum::Bytea(bytes.into()))
}

fn substring(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let bytes = bytea(args, 0)?;
    let (from, to) = substring_range(args)?;
    let to = to.min(bytes.len());
    Ok(Datum::Bytea(bytes.slice(from.min(to)..to)))
}

fn overlay(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (old, new) = (bytea(args, 0)?, bytea(args, 1)?);
    let (before, after) = overlay_range(args, new.len())?;
    check_bytes(old.len().saturating_mul(2) + new.len())?;
    let before = old.get(..before).unwrap_or(old);
    let after = old.get(after..).unwrap_or_default();
    Ok(Datum::Bytea([before, new, after].concat().into()))
}

/// The position of the first occurrence, from 1; 0 if there is none.
fn position(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (bytes, wanted) = (bytea(args, 0)?, bytea(args, 1)?);
    let found = if wanted.is_empty() {
        Some(0)
    } else {
        bytes.windows(wanted.len()).position(|window| {
            tick(2 + wanted.len() / 16);
            window == wanted
        })
    };
    size(found.map_or(0, |index| index + 1))
}

fn trim(args: &[Datum], at_start: bool, at_end: bool) -> SqlResult<Datum> {
    let (bytes, set) = (bytea(args, 0)?, bytea(args, 1)?);
    let is_kept = |byte: &u8| {
        tick(2 + set.len() / 8);
        !set.contains(byte)
    };
    let from = if at_start {
        bytes.iter().position(is_kept).unwrap_or(bytes.len())
    } else {
        0
    };
    let to = if at_end {
        bytes.iter().rposition(is_kept).map_or(from, |last| last + 1)
    } else {
        bytes.len()
    };
    Ok(Datum::Bytea(bytes.slice(from..to.max(from))))
}

/// The bytes of a text or a bytea.
fn content(args: &[Datum]) -> SqlResult<&[u8]> {
    match args {
        [Datum::Text(text)] => Ok(text.as_bytes()),
        _ => bytea(args, 0).map(AsRef::as_ref),
    }
}

/// Adds bytes to a digest, with interrupt points.
pub fn fed<D: Digest>(digest: D, bytes: &[u8]) -> D {
    interrupt::pieces(bytes).fold(digest, D::chain_update)
}

pub(super) fn md5(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::text(hex(&fed(Md5::new(), content(args)?).finalize())))
}

fn digest<D: Digest>(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bytea(
        fed(D::new(), content(args)?).finalize().to_vec().into(),
    ))
}

fn length(args: &[Datum], factor: usize) -> SqlResult<Datum> {
    size(bytea(args, 0)?.len().saturating_mul(factor))
}

const BYTES: Oid = Oid::BYTEA;
const ONE: &[Oid] = &[BYTES];
const TWO: &[Oid] = &[BYTES, BYTES];
const BYTES_INT: &[Oid] = &[BYTES, Oid::INT4];
const BYTES_INTS: &[Oid] = &[BYTES, Oid::INT4, Oid::INT4];

/// Functions of bytes.
pub const FUNCTIONS: &[Function] = &[
    Function::new("length", ONE, Oid::INT4, |_, args| length(args, 1)),
    Function::new("octet_length", ONE, Oid::INT4, |_, args| length(args, 1)),
    Function::new("bit_length", ONE, Oid::INT4, |_, args| length(args, 8)),
    Function::new("bit_count", ONE, Oid::INT8, |_, args| {
        let ones = bytea(args, 0)?
            .iter()
            .paced()
            .map(|byte| i64::from(byte.count_ones()));
        Ok(Datum::Int8(ones.sum()))
    }),
    Function::new("encode", &[BYTES, Oid::TEXT], Oid::TEXT, encode),
    Function::new("decode", &[Oid::TEXT, Oid::TEXT], BYTES, decode),
    Function::new("get_byte", BYTES_INT, Oid::INT4, get_byte),
    Function::new("set_byte", BYTES_INTS, BYTES, set_byte),
    Function::new("get_bit", &[BYTES, Oid::INT8], Oid::INT4, get_bit),
    Function::new("set_bit", &[BYTES, Oid::INT8, Oid::INT4], BYTES, set_bit),
    Function::new("substring", BYTES_INT, BYTES, substring),
    Function::new("substring", BYTES_INTS, BYTES, substring),
    Function::new("substr", BYTES_INT, BYTES, substring),
    Function::new("substr", BYTES_INTS, BYTES, substring),
    Function::new("overlay", &[BYTES, BYTES, Oid::INT4], BYTES, overlay),
    Function::new("overlay", &[BYTES, BYTES, Oid::INT4, Oid::INT4], BYTES, overlay),
    Function::new("position", TWO, Oid::INT4, position),
    Function::new("btrim", TWO, BYTES, |_, args| trim(args, true, true)),
    Function::new("ltrim", TWO, BYTES, |_, args| trim(args, true, false)),
    Function::new("rtrim", TWO, BYTES, |_, args| trim(args, false, true)),
    Function::new("md5", &[Oid::TEXT], Oid::TEXT, md5),
    Function::new("md5", ONE, Oid::TEXT, md5),
    Function::new("sha224", ONE, BYTES, digest::<Sha224>),
    Function::new("sha256", ONE, BYTES, digest::<Sha256>),
    Function::new("sha384", ONE, BYTES, digest::<Sha384>),
    Function::new("sha512", ONE, BYTES, digest::<Sha512>),
];

//! The text form of messages: RFC 4880, section 6.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

use super::failure;
use crate::args::{array, bytea, reserve, text};
use crate::bytes::{from_base64, to_base64};

/// The CRC-24 of the data, in base64.
fn checksum(data: &[u8]) -> String {
    let shift = |crc: u32, _| (crc << 1) ^ (((crc >> 23) & 1) * 0x0186_4cfb);
    let add = |crc: u32, byte: &u8| (0..8).fold(crc ^ (u32::from(*byte) << 16), shift);
    STANDARD.encode(&data.iter().paced().fold(0x00b7_04ce, add).to_be_bytes()[1..])
}

/// `armor`, perhaps with the keys and values of headers.
pub(super) fn write(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let data = bytea(args, 0)?;
    let _counted = reserve(context, data.len() / 2 * 3)?;
    let headers = if args.len() > 1 {
        headers(args)?
    } else {
        String::new()
    };
    let mut lines = to_base64(data);
    lines.extend((!lines.is_empty() && !lines.ends_with('\n')).then_some('\n'));
    let sum = checksum(data);
    Ok(Datum::text(format!(
        "-----BEGIN PGP MESSAGE-----\n{headers}\n{lines}={sum}\n-----END PGP MESSAGE-----\n"
    )))
}

fn headers(args: &[Datum]) -> SqlResult<String> {
    let (keys, values) = (array(args, 1)?, array(args, 2)?);
    let subscripts = |what| SqlError::new(state::ARRAY_SUBSCRIPT_ERROR, what);
    if keys.dimensions.len() > 1 || keys.dimensions.len() != values.dimensions.len() {
        return Err(subscripts("wrong number of array subscripts"));
    }
    if keys.values.len() != values.values.len() {
        return Err(subscripts("mismatched array dimensions"));
    }
    let mut lines = String::new();
    for (key, value) in keys.values.iter().zip(&values.values).paced() {
        let (key, value) = (header_part(key, "key")?, header_part(value, "value")?);
        if key.contains(": ") {
            return Err(SqlError::invalid_value("header key must not contain \": \""));
        }
        lines.extend([key, ": ", value, "\n"]);
    }
    Ok(lines)
}

fn header_part<'a>(part: &'a Datum, what: &str) -> SqlResult<&'a str> {
    let refused = |found| SqlError::invalid_value(format!("header {what} must not contain {found}"));
    match part.as_text() {
        None => Err(SqlError::null_value(format!(
            "null value not allowed for header {what}"
        ))),
        Some(part) if !part.is_ascii() => Err(refused("non-ASCII characters")),
        Some(part) if part.contains('\n') => Err(refused("newlines")),
        Some(part) => Ok(part),
    }
}

/// `dearmor`
pub(super) fn read(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let data = data_of(text(args, 0)?).ok_or_else(|| failure("Corrupt ascii-armor"))?;
    Ok(Datum::Bytea(data.into()))
}

fn data_of(armored: &str) -> Option<Vec<u8>> {
    let mut lines = armored.lines().paced();
    lines.find(|line| line.starts_with("-----BEGIN"))?;
    lines.find(|line| line.is_empty())?;
    let mut encoded = String::new();
    let sum = loop {
        let line = lines.next()?;
        match line.strip_prefix('=') {
            Some(sum) if sum.len() >= 4 => break sum.trim_ascii_end(),
            _ => encoded.push_str(line),
        }
    };
    lines.find(|line| line.starts_with("-----END"))?;
    from_base64(&encoded).ok().filter(|data| checksum(data) == sum)
}

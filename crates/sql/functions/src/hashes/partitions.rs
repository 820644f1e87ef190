//! The hash that assigns rows to hash partitions.
//!
//! A dump loads each partition by itself, so the values are PostgreSQL's for the usual types.
//! Stored rows depend on them: they must never change.

use std::ops::Bound;
use std::sync::Arc;

use bigdecimal::BigDecimal;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::datetime::calendar::DAY;
use meridian_sql_types::types::opaque::citext::sort_key;
use meridian_sql_types::types::text::char_byte;
use meridian_sql_types::types::{hstore, inet, numeric};
use meridian_sql_types::value::{Json, Numeric, Span};
use meridian_sql_types::{Datum, Oid};

use super::extended;

const SEED: u64 = 0x7a5b_2236_7996_dcfd;

/// The hash of the values of a partition key. NULLs do not count.
pub fn partition_hash<'a>(values: impl IntoIterator<Item = &'a Datum>) -> u64 {
    let present = values.into_iter().filter(|value| !value.is_null());
    present.map(|value| of_value(value, SEED)).fold(0, |row, value| {
        let mixed = value.wrapping_add(0x49a0_f4dd_15e5_a8e3).wrapping_add(row << 54);
        row ^ mixed.wrapping_add(row >> 7)
    })
}

/// Replaces a `"char"` or an `hstore` by what PostgreSQL hashes for it.
pub fn as_hashed(value: &mut Datum) {
    match value {
        Datum::Text(text) => *value = Datum::Int4(char_byte(text).cast_signed().into()),
        Datum::Opaque(Oid::HSTORE, bytes) => *value = Datum::Bytea(hstore_layout(bytes).into()),
        _ => {}
    }
}

/// An `hstore` as PostgreSQL stores it: the number of pairs, where each text ends, and the texts.
pub(crate) fn hstore_layout(bytes: &[u8]) -> Vec<u8> {
    const MARK: u32 = 1 << 31;
    const IS_NULL: u32 = 1 << 30;
    let (mut words, mut texts) = (vec![0], Vec::new());
    for (key, value) in hstore::pairs(bytes) {
        words[0] += 1;
        for text in [Some(key), value] {
            texts.extend(text.unwrap_or_default().bytes());
            words.push(texts.len() as u32 | if text.is_some() { 0 } else { IS_NULL });
        }
    }
    // The highest bit marks the version of the format, and the first key.
    words.iter_mut().take(2).for_each(|word| *word |= MARK);
    words
        .into_iter()
        .flat_map(u32::to_le_bytes)
        .chain(texts)
        .collect()
}

/// Equal values have one hash, also if their integers or floats differ in width.
pub(super) fn of_value(value: &Datum, seed: u64) -> u64 {
    match value {
        Datum::Null => 0,
        Datum::Bool(value) => of_integer((*value).into(), seed),
        Datum::Int2(number) => of_integer((*number).into(), seed),
        Datum::Int4(number) | Datum::Date(number) => of_integer((*number).into(), seed),
        Datum::Int8(number) | Datum::Time(number) | Datum::Timestamp(number) | Datum::TimestampTz(number) => {
            of_integer(*number, seed)
        }
        Datum::TimeTz(micros, zone) => of_integer(*micros, seed) ^ of_integer((*zone).into(), seed),
        Datum::Interval(span) => {
            let days = i64::from(span.months) * 30 + i64::from(span.days);
            of_integer(days.wrapping_mul(DAY).wrapping_add(span.micros), seed)
        }
        Datum::Oid(oid) => extended(&oid.0.to_le_bytes(), seed),
        Datum::Float4(number) => of_float((*number).into(), seed),
        Datum::Float8(number) => of_float(*number, seed),
        Datum::Numeric(Numeric::Finite(number)) => of_numeric(number, seed),
        Datum::Numeric(_) => seed,
        Datum::Text(text) | Datum::Json(text) => extended(text.as_bytes(), seed),
        Datum::Bytea(bytes) => extended(bytes, seed),
        Datum::Uuid(bytes) => extended(bytes, seed),
        Datum::Inet(value) => {
            let family = if value.address.is_ipv4() { 2 } else { 3 };
            extended(&[vec![family, value.bits], inet::octets(*value)].concat(), seed)
        }
        Datum::Jsonb(json) => of_jsonb(json, seed),
        // PostgreSQL hashes the OID of the label, which no dump keeps.
        Datum::Enum(value) => of_integer(value.ordinal, seed),
        Datum::Array(array) => of_list(1, array.values.iter().map(|value| of_value(value, seed))),
        Datum::Record(fields) => with_stack(|| of_list(0, fields.iter().map(|value| of_value(value, seed)))),
        Datum::Range(range) if range.ty.is_multirange() => {
            of_list(1, range.spans.iter().map(|span| of_span(span, seed)))
        }
        Datum::Range(range) => range
            .spans
            .first()
            .map_or_else(|| rotated(of_integer(1, seed)), |span| of_span(span, seed)),
        Datum::Opaque(Oid::PG_LSN | Oid::XID8, bytes) => {
            of_integer(bytes.first_chunk().copied().map_or(0, i64::from_be_bytes), seed)
        }
        Datum::Opaque(Oid::LTREE, path) => crate::ltree::hash(path, seed),
        Datum::Opaque(ty, bytes) => extended(&sort_key(*ty, bytes), seed),
    }
}

fn of_list(start: u64, hashes: impl Iterator<Item = u64>) -> u64 {
    hashes.fold(start, |all, next| all.wrapping_mul(31).wrapping_add(next))
}

/// Rotates each half by one bit.
fn rotated(hash: u64) -> u64 {
    u64::from(((hash >> 32) as u32).rotate_left(1)) << 32 | u64::from((hash as u32).rotate_left(1))
}

/// Hashes the ends, and bits that tell their kinds. The lowest bit is that of an empty range.
fn of_span(span: &Span, seed: u64) -> u64 {
    let end = |bound: &Bound<Datum>| match bound {
        Bound::Excluded(value) => (0, of_value(value, seed)),
        Bound::Included(value) => (2, of_value(value, seed)),
        Bound::Unbounded => (8, 0),
    };
    let ((lower_kind, lower), (upper_kind, upper)) = (end(&span.lower), end(&span.upper));
    rotated(of_integer(lower_kind | upper_kind << 1, seed) ^ lower) ^ upper
}

const JSON_ARRAY: u64 = 0x4000_0000_4000_0000;
const JSON_OBJECT: u64 = 0x2000_0000_2000_0000;

fn of_jsonb(json: &Json, seed: u64) -> u64 {
    match json {
        Json::Array(all) if all.is_empty() => seed,
        Json::Object(all) if all.is_empty() => seed,
        Json::Array(_) | Json::Object(_) => with_json(0, json, seed),
        // A scalar counts as an array of one element.
        _ => with_json(JSON_ARRAY, json, seed),
    }
}

/// Continues a hash with the keys and scalars of a value.
fn with_json(hash: u64, json: &Json, seed: u64) -> u64 {
    let member = |hash, (key, value): &(Arc<str>, Json)| {
        with_json(rotated(hash) ^ extended(key.as_bytes(), seed), value, seed)
    };
    match json {
        Json::Null => rotated(hash) ^ seed.wrapping_add(1),
        Json::Bool(value) => rotated(hash) ^ of_integer((*value).into(), seed),
        Json::Number(number) => rotated(hash) ^ of_numeric(number, seed),
        Json::String(text) => rotated(hash) ^ extended(text.as_bytes(), seed),
        Json::Array(all) => with_stack(|| {
            all.iter()
                .fold(hash ^ JSON_ARRAY, |hash, json| with_json(hash, json, seed))
        }),
        Json::Object(all) => with_stack(|| all.iter().fold(hash ^ JSON_OBJECT, member)),
    }
}

fn of_integer(number: i64, seed: u64) -> u64 {
    let (low, high) = (number as u32, (number >> 32) as u32);
    extended(
        &(low ^ if number >= 0 { high } else { !high }).to_le_bytes(),
        seed,
    )
}

fn of_float(number: f64, seed: u64) -> u64 {
    match number {
        0.0 => seed,
        _ if number.is_nan() => extended(&f64::NAN.to_le_bytes(), seed),
        _ => extended(&number.to_le_bytes(), seed),
    }
}

/// Hashes the digits to the base 10,000 without the zeros at either end, and their weight.
fn of_numeric(number: &BigDecimal, seed: u64) -> u64 {
    let (integer, scale) = numeric::normalized(number);
    let decimal = numeric::magnitude_digits(&integer);
    if decimal == "0" {
        return seed.wrapping_sub(1);
    }
    let padding = (-scale).rem_euclid(4);
    let decimal = decimal + &"0".repeat(padding as usize);
    let digit = |chunk: &[u8]| {
        chunk
            .iter()
            .fold(0, |sum, next| sum * 10 + u16::from(next - b'0'))
    };
    let digits: Vec<u16> = decimal.as_bytes().rchunks(4).rev().map(digit).collect();
    let weight = digits.len() as i64 - 1 - (scale + padding) / 4;
    let bytes: Vec<u8> = digits.into_iter().flat_map(u16::to_le_bytes).collect();
    extended(&bytes, seed) ^ weight.cast_unsigned()
}

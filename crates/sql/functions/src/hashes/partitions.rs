//! The hash that assigns rows to hash partitions.
//!
//! A dump loads each partition by itself, so the values are PostgreSQL's for the usual types.
//! Stored rows depend on them: they must never change.

use meridian_sql_types::Datum;
use meridian_sql_types::encoding::key;
use meridian_sql_types::types::numeric;
use meridian_sql_types::value::Numeric;

use super::extended;

const SEED: u64 = 0x7a5b_2236_7996_dcfd;
const MICROS_PER_DAY: i64 = 86_400_000_000;

/// The hash of the values of a partition key. NULLs do not count.
pub fn partition_hash<'a>(values: impl IntoIterator<Item = &'a Datum>) -> u64 {
    let present = values.into_iter().filter(|value| !value.is_null());
    present.map(of_value).fold(0, |row, value| {
        let mixed = value.wrapping_add(0x49a0_f4dd_15e5_a8e3).wrapping_add(row << 54);
        row ^ mixed.wrapping_add(row >> 7)
    })
}

/// Equal values have one hash, also if their integers or floats differ in width.
fn of_value(value: &Datum) -> u64 {
    match value {
        Datum::Null => 0,
        Datum::Bool(value) => of_integer((*value).into()),
        Datum::Int2(number) => of_integer((*number).into()),
        Datum::Int4(number) | Datum::Date(number) => of_integer((*number).into()),
        Datum::Int8(number) | Datum::Time(number) | Datum::Timestamp(number) | Datum::TimestampTz(number) => {
            of_integer(*number)
        }
        Datum::TimeTz(micros, zone) => of_integer(*micros) ^ of_integer((*zone).into()),
        Datum::Interval(span) => {
            let days = i64::from(span.months) * 30 + i64::from(span.days);
            of_integer(days.wrapping_mul(MICROS_PER_DAY).wrapping_add(span.micros))
        }
        Datum::Oid(oid) => of_bytes(&oid.0.to_le_bytes()),
        Datum::Float4(number) => of_float((*number).into()),
        Datum::Float8(number) => of_float(*number),
        Datum::Numeric(number) => of_numeric(number),
        Datum::Text(text) => of_bytes(text.as_bytes()),
        Datum::Bytea(bytes) => of_bytes(bytes),
        Datum::Uuid(bytes) => of_bytes(bytes),
        Datum::Array(array) => {
            let hashes = array.values.iter().map(of_value);
            hashes.fold(1, |all: u64, element| all.wrapping_mul(31).wrapping_add(element))
        }
        other => {
            let mut encoded = Vec::new();
            key::append(other, false, &mut encoded);
            of_bytes(&encoded)
        }
    }
}

fn of_bytes(bytes: &[u8]) -> u64 {
    extended(bytes, SEED)
}

fn of_integer(number: i64) -> u64 {
    let (low, high) = (number as u32, (number >> 32) as u32);
    of_bytes(&(low ^ if number >= 0 { high } else { !high }).to_le_bytes())
}

fn of_float(number: f64) -> u64 {
    match number {
        0.0 => SEED,
        _ if number.is_nan() => of_bytes(&f64::NAN.to_le_bytes()),
        _ => of_bytes(&number.to_le_bytes()),
    }
}

/// Hashes the digits to the base 10,000 without the zeros at either end, and their weight.
fn of_numeric(number: &Numeric) -> u64 {
    let Numeric::Finite(number) = number else {
        return SEED;
    };
    let (integer, scale) = numeric::normalized(number);
    let decimal = numeric::magnitude_digits(&integer);
    if decimal == "0" {
        return SEED - 1;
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
    of_bytes(&bytes) ^ weight.cast_unsigned()
}

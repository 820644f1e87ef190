//! Comparison and hashing of values.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use super::opaque::citext::sort_key;
use super::{json, numeric};
use crate::interrupt::tick;
use crate::value::{Array, Interval};
use crate::{Datum, Oid};

/// Compares two values of the same type as PostgreSQL's btree operators do. Texts are compared by
/// their bytes (collation C). NULL sorts last. Integers of different sizes can be compared, too.
///
/// Values of char(n) are padded to the same length, so that spaces at their ends make no
/// difference. Use [`compare_char`] for values of different lengths.
pub fn compare(a: &Datum, b: &Datum) -> Ordering {
    match (a, b) {
        (Datum::Null, Datum::Null) => Ordering::Equal,
        (Datum::Null, _) => Ordering::Greater,
        (_, Datum::Null) => Ordering::Less,
        (Datum::Int4(a), Datum::Int4(b)) => a.cmp(b),
        (Datum::Int8(a), Datum::Int8(b)) => a.cmp(b),
        (Datum::Text(a), Datum::Text(b)) | (Datum::Json(a), Datum::Json(b)) => a.cmp(b),
        (Datum::Bool(a), Datum::Bool(b)) => a.cmp(b),
        (Datum::Float4(a), Datum::Float4(b)) => compare_float((*a).into(), (*b).into()),
        (Datum::Float8(a), Datum::Float8(b)) => compare_float(*a, *b),
        (Datum::Numeric(a), Datum::Numeric(b)) => numeric::compare(a, b),
        (Datum::Bytea(a), Datum::Bytea(b)) => a.cmp(b),
        (Datum::Date(a), Datum::Date(b)) => a.cmp(b),
        (Datum::Time(a), Datum::Time(b))
        | (Datum::Timestamp(a), Datum::Timestamp(b))
        | (Datum::TimestampTz(a), Datum::TimestampTz(b)) => a.cmp(b),
        (Datum::TimeTz(a, a_zone), Datum::TimeTz(b, b_zone)) => {
            (utc_time(*a, *a_zone), a_zone).cmp(&(utc_time(*b, *b_zone), b_zone))
        }
        (Datum::Interval(a), Datum::Interval(b)) => interval_length(a).cmp(&interval_length(b)),
        (Datum::Opaque(ty, a), Datum::Opaque(_, b)) => sort_key(*ty, a).cmp(&sort_key(*ty, b)),
        (Datum::Range(a), Datum::Range(b)) => a.compare(b),
        (Datum::Uuid(a), Datum::Uuid(b)) => a.cmp(b),
        (Datum::Inet(a), Datum::Inet(b)) => a.compare(*b),
        (Datum::Jsonb(a), Datum::Jsonb(b)) => json::compare(a, b),
        (Datum::Enum(a), Datum::Enum(b)) => a.ordinal.cmp(&b.ordinal),
        (Datum::Array(a), Datum::Array(b)) => compare_arrays(a, b),
        (Datum::Record(a), Datum::Record(b)) => {
            compare_all(a, b, |position| a.is_padded(position) || b.is_padded(position))
                .then(a.len().cmp(&b.len()))
        }
        _ => match (a.as_int(), b.as_int()) {
            (Some(a), Some(b)) => a.cmp(&b),
            // The engine does not compare different types. An order is needed all the same.
            _ => a.type_of().cmp(&b.type_of()),
        },
    }
}

/// Compares two values of char(n) without the spaces at their ends.
pub fn compare_char(a: &str, b: &str) -> Ordering {
    a.trim_end_matches(' ').cmp(b.trim_end_matches(' '))
}

/// Compares two numbers. NaN is equal to itself and greater than all others, and -0 equals 0.
pub fn compare_float(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// An interval's length in microseconds, with months of 30 days and days of 24 hours.
pub fn interval_length(interval: &Interval) -> i128 {
    let days = i128::from(interval.months) * 30 + i128::from(interval.days);
    days * 86_400_000_000 + i128::from(interval.micros)
}

/// The microseconds in UTC of a time with time zone. May lie outside the day.
pub fn utc_time(micros: i64, zone: i32) -> i64 {
    micros.saturating_add(i64::from(zone) * 1_000_000)
}

/// Compares the values that both lists have.
fn compare_all(a: &[Datum], b: &[Datum], is_padded: impl Fn(usize) -> bool) -> Ordering {
    a.iter()
        .zip(b)
        .enumerate()
        .inspect(|(_, (a, _))| tick(4 + a.steps()))
        .map(|(position, pair)| match pair {
            (Datum::Text(a), Datum::Text(b)) if is_padded(position) => compare_char(a, b),
            (a, b) => compare(a, b),
        })
        .find(|order| order.is_ne())
        .unwrap_or(Ordering::Equal)
}

/// The elements decide first, then their number, then the dimensions.
fn compare_arrays(a: &Array, b: &Array) -> Ordering {
    let length = |(_, length): &(i32, usize)| *length;
    compare_all(&a.values, &b.values, |_| {
        a.element == Oid::BPCHAR || b.element == Oid::BPCHAR
    })
    .then_with(|| a.values.len().cmp(&b.values.len()))
    .then_with(|| a.dimensions.len().cmp(&b.dimensions.len()))
    .then_with(|| {
        a.dimensions
            .iter()
            .map(length)
            .cmp(b.dimensions.iter().map(length))
    })
    // The lengths are equal, so the lower bounds decide.
    .then_with(|| a.dimensions.cmp(&b.dimensions))
}

/// Hashes a value so that equal values have equal hashes, even integers of different sizes.
pub fn hash(value: &Datum, state: &mut impl Hasher) {
    match value {
        Datum::Null => state.write_u8(0),
        Datum::Bool(value) => value.hash(state),
        Datum::Int2(value) => i64::from(*value).hash(state),
        Datum::Int4(value) => i64::from(*value).hash(state),
        Datum::Int8(value) => value.hash(state),
        Datum::Oid(Oid(value)) => i64::from(*value).hash(state),
        Datum::Float4(value) => hash_float((*value).into(), state),
        Datum::Float8(value) => hash_float(*value, state),
        Datum::Numeric(value) => numeric::hash(value, state),
        Datum::Text(value) | Datum::Json(value) => value.hash(state),
        Datum::Bytea(value) => value.hash(state),
        Datum::Date(value) => value.hash(state),
        Datum::Time(value) | Datum::Timestamp(value) | Datum::TimestampTz(value) => value.hash(state),
        Datum::TimeTz(micros, zone) => (utc_time(*micros, *zone), zone).hash(state),
        Datum::Interval(value) => interval_length(value).hash(state),
        Datum::Opaque(ty, bytes) => sort_key(*ty, bytes).hash(state),
        Datum::Range(range) => range.bounds().for_each(|value| hash(value, state)),
        Datum::Uuid(value) => value.hash(state),
        Datum::Inet(value) => value.hash(state),
        Datum::Jsonb(value) => json::hash(value, state),
        Datum::Enum(value) => value.ordinal.hash(state),
        Datum::Array(array) => {
            array.dimensions.hash(state);
            array.values.iter().for_each(|value| hash_part(value, state));
        }
        Datum::Record(values) => {
            state.write_usize(values.len());
            values.iter().for_each(|value| hash_part(value, state));
        }
    }
}

/// Hashes an element or a field. Any text may be equal to one of type `character` with padding.
fn hash_part(value: &Datum, state: &mut impl Hasher) {
    tick(4 + value.steps());
    match value {
        Datum::Text(text) => text.trim_end_matches(' ').hash(state),
        _ => hash(value, state),
    }
}

fn hash_float(value: f64, state: &mut impl Hasher) {
    let bits = if value.is_nan() {
        f64::NAN.to_bits()
    } else if value == 0.0 {
        0
    } else {
        value.to_bits()
    };
    bits.hash(state);
}

#[cfg(test)]
mod tests;

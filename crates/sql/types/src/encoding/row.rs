//! The row encoding: pairs of a column's number and its value, without the NULLs. Values are
//! self-describing, so that rows outlive schema changes: a column that a row lacks is NULL or has
//! its default.
//!
//! Each pair begins with an integer: 32 times the distance to the column before (the first one: to
//! 0), plus the kind of the value. Most columns need one byte for it. The value follows:
//!
//! | kind | type | bytes |
//! |---|---|---|
//! | 0 | NULL, only within arrays and records | |
//! | 1, 2 | boolean: false, true | |
//! | 3, 4, 5 | smallint, integer, bigint | signed |
//! | 6, 7 | real, double precision | 4, 8 |
//! | 8 | numeric | length; signed scale, two's complement of the digits |
//! | 9 | numeric: -Infinity 0, Infinity 1, NaN 2 | 1 |
//! | 10, 11 | text, bytea | length; the bytes |
//! | 12, 13 | date, time | signed |
//! | 14 | time with time zone | signed time, signed zone |
//! | 15, 16 | timestamp, timestamp with time zone | 8 |
//! | 17 | interval | signed months, days, microseconds |
//! | 18 | uuid | 16 |
//! | 19, 20 | json, jsonb | length; the text, or see the module `json` |
//! | 21 | oid | unsigned |
//! | 22 | enum | unsigned type, signed ordinal |
//! | 23 | array | length; element type, number of dimensions, for each its signed lower bound and length, elements |
//! | 24 | record | length; elements |
//! | 25 | inet, cidr | length; the length of the mask, the bytes of the address |
//! | 26 | opaque types | length; unsigned type, the bytes |
//! | 27 | the row's [`large`] values, only at its beginning | length; see there |
//! | 28 | range, multirange | length; unsigned type; for each bound 1 if it is inclusive or else 0, and an element, NULL if there is none |
//!
//! Unsigned integers, lengths among them, are varints: seven bits in each byte, the lowest first,
//! and a continuation bit. Signed ones are zigzag-encoded: 0, -1, 1, -2, … An element is a byte
//! with its kind, and its value. Fixed-width values are little-endian.
//!
//! The column 0 is none of the table's. Among other things, it holds the row's [`stamp`].
//!
//! Caveat: labels of enums are not stored, because they can be renamed. [`decode`] leaves them
//! empty; [`Datum::with_labels`] fills them in.

mod integer;
mod json;
pub mod large;
pub mod stamp;
pub mod undecoded;

use std::ops::Bound;
use std::sync::Arc;

use bigdecimal::BigDecimal;
use num_bigint::BigInt;

use self::integer::{append_signed, append_unsigned, take_signed, take_unsigned, unsigned};
use super::corrupt;
use crate::types::inet::{from_octets, octets};
use crate::value::{Array, EnumValue, Interval, Numeric, Range, Span};
use crate::{Datum, Oid, SqlError, SqlResult};

/// Numbers of kinds are below this one.
const KINDS: u64 = 32;

/// Appends a row. NULLs are left out. Columns in ascending order need the least space.
pub fn encode(values: &[(u32, &Datum)], out: &mut Vec<u8>) {
    encode_columns(values.iter().copied(), out);
}

/// The same for columns that are in no list.
pub fn encode_columns<'a>(values: impl Iterator<Item = (u32, &'a Datum)>, out: &mut Vec<u8>) {
    let mut previous = 0u32;
    for (column, value) in values {
        if value.is_null() {
            continue;
        }
        append_unsigned(
            u64::from(column.wrapping_sub(previous)) * KINDS + u64::from(kind(value)),
            out,
        );
        append_value(value, out);
        previous = column;
    }
}

/// How many bytes of a row come before the value of a column, and how many after it.
pub fn bytes_around(bytes: &[u8], column: u32) -> Option<(usize, usize)> {
    let (mut rest, mut previous) = (bytes, 0);
    loop {
        let (next, value) = header(rest, previous)?;
        let (found, kind) = next?;
        (rest, previous) = (after_value(kind, value)?, found);
        if found == column {
            return Some((bytes.len() - value.len(), rest.len()));
        }
    }
}

/// Reads a row: all columns that are not NULL, in the order in which they were written.
pub fn decode(bytes: &[u8]) -> SqlResult<Vec<(u32, Datum)>> {
    let mut values = Vec::new();
    let mut reader = Reader::new(bytes)?;
    while let Some(column) = reader.column() {
        values.push((column, reader.take()?));
    }
    Ok(values)
}

/// Appends a row with only the columns that have these ascending ids, without decoding them.
#[inline]
pub fn copy_columns(mut bytes: &[u8], ids: &[u32], out: &mut Vec<u8>) -> SqlResult<()> {
    if large::has_references(bytes) {
        bytes = large::small_values(bytes, |id| ids.contains(&id))?;
    }
    let (mut reader, mut previous) = (Reader::new(bytes)?, 0u32);
    for id in ids {
        reader.skip_to(*id)?;
        let is_wanted = |next: &(u32, u8)| next.0 == *id && *next != (0, stamp::KIND);
        if let Some((column, kind)) = reader.next.filter(is_wanted) {
            let from = reader.bytes;
            reader.bytes = after_value(kind, from).ok_or_else(damaged)?;
            append_unsigned(
                u64::from(column.wrapping_sub(previous)) * KINDS + u64::from(kind),
                out,
            );
            out.extend_from_slice(&from[..from.len() - reader.bytes.len()]);
            previous = column;
            reader.advance(column)?;
        }
    }
    Ok(())
}

/// An upper bound for how deeply a value of a row is nested. Each level within a value begins with
/// the kind of an array, a record or a range, or with that of an array or an object of jsonb.
pub fn max_nesting(bytes: &[u8]) -> usize {
    // Sums of bytes without branches can use vector instructions.
    let opens = |byte: &u8| {
        u8::from(byte.wrapping_sub(5) < 2) + u8::from(byte.wrapping_sub(23) < 2) + u8::from(*byte == 28)
    };
    let count = |chunk: &[u8]| usize::from(chunk.iter().map(opens).sum::<u8>());
    1 + bytes.chunks(128).map(count).sum::<usize>()
}

/// Reads a row value by value.
pub struct Reader<'a> {
    /// What follows after the kind of the next value.
    bytes: &'a [u8],
    /// The column and the kind of the next value. `None` at the end.
    next: Option<(u32, u8)>,
}

impl<'a> Reader<'a> {
    /// Begins a row.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> SqlResult<Self> {
        let mut reader = Self { bytes, next: None };
        reader.advance(0)?;
        Ok(reader)
    }

    /// The column of the next value.
    #[inline]
    pub fn column(&self) -> Option<u32> {
        self.next.map(|(column, _)| column)
    }

    /// The next value.
    pub fn take(&mut self) -> SqlResult<Datum> {
        let mut value = Datum::Null;
        self.take_into(&mut value)?;
        Ok(value)
    }

    /// Replaces `value` by the next one.
    #[inline]
    pub fn take_into(&mut self, value: &mut Datum) -> SqlResult<()> {
        let Some((column, kind)) = self.next else {
            *value = Datum::Null;
            return Ok(());
        };
        match (kind, value) {
            // Moving a whole `Datum` takes longer than reading an integer.
            (4, Datum::Int4(number)) => *number = take_number(&mut self.bytes)?,
            (5, Datum::Int8(number)) => *number = take_signed(&mut self.bytes)?,
            (8, Datum::Numeric(Numeric::Finite(number))) => {
                *number = take_decimal(take_part(&mut self.bytes)?)?
            }
            (12, Datum::Date(days)) => *days = take_number(&mut self.bytes)?,
            (15, Datum::Timestamp(micros)) | (16, Datum::TimestampTz(micros)) => {
                *micros = i64::from_le_bytes(take_fixed(&mut self.bytes)?);
            }
            // Neighbouring rows often have the same text, which then needs no allocation.
            (10, Datum::Text(text)) => {
                let part = take_part(&mut self.bytes)?;
                if part != text.as_bytes() {
                    *text = as_text(part)?.into();
                }
            }
            // A scan that returns its rows takes their values, and leaves NULLs.
            (4, value) => *value = Datum::Int4(take_number(&mut self.bytes)?),
            (5, value) => *value = Datum::Int8(take_signed(&mut self.bytes)?),
            (10, value) => *value = Datum::Text(take_text(&mut self.bytes)?.into()),
            (_, value) => *value = take_value(kind, &mut self.bytes)?,
        }
        self.advance(column)
    }

    /// Skips the next value.
    #[inline]
    pub fn skip(&mut self) -> SqlResult<()> {
        let Some((column, kind)) = self.next else {
            return Ok(());
        };
        self.bytes = after_value(kind, self.bytes).ok_or_else(damaged)?;
        self.advance(column)
    }

    /// Skips the values of the columns before this one.
    #[inline]
    pub fn skip_to(&mut self, id: u32) -> SqlResult<()> {
        // In local variables and without errors, the loop stays in registers.
        let (mut bytes, mut next) = (self.bytes, self.next);
        while let Some((column, kind)) = next.filter(|(column, _)| *column < id) {
            let after = after_value(kind, bytes).and_then(|rest| header(rest, column));
            (next, bytes) = after.ok_or_else(damaged)?;
        }
        (self.bytes, self.next) = (bytes, next);
        Ok(())
    }

    #[inline]
    fn advance(&mut self, before: u32) -> SqlResult<()> {
        (self.next, self.bytes) = header(self.bytes, before).ok_or_else(damaged)?;
        Ok(())
    }
}

/// The column and the kind of the next value, if there is one.
type Header = Option<(u32, u8)>;

/// Reads what follows after the value of the column `before`. `None`: the row is corrupt.
#[inline]
fn header(mut bytes: &[u8], before: u32) -> Option<(Header, &[u8])> {
    if bytes.is_empty() {
        return Some((None, bytes));
    }
    let header = unsigned(&mut bytes)?;
    let column = before.wrapping_add(u32::try_from(header / KINDS).ok()?);
    Some((Some((column, (header % KINDS) as u8)), bytes))
}

#[cold]
fn damaged() -> SqlError {
    corrupt("a value in a row")
}

fn kind(value: &Datum) -> u8 {
    match value {
        Datum::Null => 0,
        Datum::Bool(false) => 1,
        Datum::Bool(true) => 2,
        Datum::Int2(_) => 3,
        Datum::Int4(_) => 4,
        Datum::Int8(_) => 5,
        Datum::Float4(_) => 6,
        Datum::Float8(_) => 7,
        Datum::Numeric(Numeric::Finite(_)) => 8,
        Datum::Numeric(_) => 9,
        Datum::Text(_) => 10,
        Datum::Bytea(_) => 11,
        Datum::Date(_) => 12,
        Datum::Time(_) => 13,
        Datum::TimeTz(..) => 14,
        Datum::Timestamp(_) => 15,
        Datum::TimestampTz(_) => 16,
        Datum::Interval(_) => 17,
        Datum::Uuid(_) => 18,
        Datum::Json(_) => 19,
        Datum::Jsonb(_) => 20,
        Datum::Oid(_) => 21,
        Datum::Enum(_) => 22,
        Datum::Array(_) => 23,
        Datum::Record(_) => 24,
        Datum::Inet(_) => 25,
        Datum::Opaque(..) => 26,
        Datum::Range(_) => 28,
    }
}

fn append_value(value: &Datum, out: &mut Vec<u8>) {
    match value {
        Datum::Null | Datum::Bool(_) => {}
        Datum::Int2(value) => append_signed((*value).into(), out),
        Datum::Int4(value) | Datum::Date(value) => append_signed((*value).into(), out),
        Datum::Int8(value) | Datum::Time(value) => append_signed(*value, out),
        Datum::Float4(value) => out.extend(value.to_le_bytes()),
        Datum::Float8(value) => out.extend(value.to_le_bytes()),
        Datum::Numeric(Numeric::Finite(number)) => append_part(out, |out| append_decimal(number, out)),
        Datum::Numeric(Numeric::NegativeInfinity) => out.push(0),
        Datum::Numeric(Numeric::Infinity) => out.push(1),
        Datum::Numeric(Numeric::NaN) => out.push(2),
        Datum::Text(text) | Datum::Json(text) => append_bytes(text.as_bytes(), out),
        Datum::Bytea(bytes) => append_bytes(bytes, out),
        Datum::TimeTz(micros, zone) => {
            append_signed(*micros, out);
            append_signed((*zone).into(), out);
        }
        Datum::Timestamp(value) | Datum::TimestampTz(value) => out.extend(value.to_le_bytes()),
        Datum::Interval(value) => {
            append_signed(value.months.into(), out);
            append_signed(value.days.into(), out);
            append_signed(value.micros, out);
        }
        Datum::Opaque(ty, bytes) => append_part(out, |out| {
            append_unsigned(ty.0.into(), out);
            out.extend_from_slice(bytes);
        }),
        Datum::Uuid(bytes) => out.extend(bytes),
        Datum::Inet(value) => append_part(out, |out| {
            out.push(value.bits);
            out.extend(octets(*value));
        }),
        Datum::Jsonb(value) => append_part(out, |out| json::append(value, out)),
        Datum::Oid(Oid(value)) => append_unsigned((*value).into(), out),
        Datum::Enum(value) => {
            append_unsigned(value.oid.0.into(), out);
            append_signed(value.ordinal, out);
        }
        Datum::Array(array) => append_part(out, |out| {
            append_array_header(array, out);
            append_elements(&array.values, out);
        }),
        Datum::Record(values) => append_part(out, |out| append_elements(values, out)),
        Datum::Range(range) => append_part(out, |out| append_range(range, out)),
    }
}

fn append_array_header(array: &Array, out: &mut Vec<u8>) {
    append_unsigned(array.element.0.into(), out);
    append_unsigned(array.dimensions.len() as u64, out);
    for (lower, length) in &array.dimensions {
        append_signed((*lower).into(), out);
        append_unsigned(*length as u64, out);
    }
}

fn append_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    append_unsigned(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Appends what `write` appends, after its length.
fn append_part(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    write(out);
    let len = out.len() - start;
    append_unsigned(len as u64, out);
    let written = out.get_mut(start..).unwrap_or_default();
    written.rotate_left(len);
}

fn append_elements(values: &[Datum], out: &mut Vec<u8>) {
    for value in values {
        out.push(kind(value));
        append_value(value, out);
    }
}

fn append_range(range: &Range, out: &mut Vec<u8>) {
    append_unsigned(range.ty.0.into(), out);
    for bound in range.spans.iter().flat_map(|span| [&span.lower, &span.upper]) {
        out.push(matches!(bound, Bound::Included(_)).into());
        match bound {
            Bound::Included(value) | Bound::Excluded(value) => {
                append_elements(std::slice::from_ref(value), out);
            }
            Bound::Unbounded => out.push(kind(&Datum::Null)),
        }
    }
}

/// Appends a scale and the digits, which take the rest of the part.
fn append_decimal(number: &BigDecimal, out: &mut Vec<u8>) {
    let (integer, scale) = number.as_bigint_and_scale();
    append_signed(scale, out);
    match i64::try_from(&*integer) {
        // The fewest bytes that hold the sign too.
        Ok(small) => {
            let bits = i64::BITS + 1 - (small ^ (small >> 63)).leading_zeros();
            out.extend(small.to_le_bytes().iter().take(bits.div_ceil(8) as usize));
        }
        Err(_) => out.extend(integer.to_signed_bytes_le()),
    }
}

#[inline]
fn take_decimal(mut part: &[u8]) -> SqlResult<BigDecimal> {
    let scale = take_signed(&mut part)?;
    let digits = match part {
        // This way allocates nothing.
        [low @ .., high] if part.len() <= size_of::<i64>() => {
            let append = |number: i64, byte: &u8| number << 8 | i64::from(*byte);
            low.iter().rfold(high.cast_signed().into(), append).into()
        }
        _ => BigInt::from_signed_bytes_le(part),
    };
    Ok(BigDecimal::new(digits, scale))
}

#[inline]
fn take_fixed<const N: usize>(bytes: &mut &[u8]) -> SqlResult<[u8; N]> {
    let (taken, rest) = bytes
        .split_first_chunk::<N>()
        .ok_or_else(|| corrupt("a row ends early"))?;
    *bytes = rest;
    Ok(*taken)
}

/// Takes a length and as many bytes.
#[inline]
fn take_part<'a>(bytes: &mut &'a [u8]) -> SqlResult<&'a [u8]> {
    let length = take_unsigned(bytes)?;
    let (part, rest) = usize::try_from(length)
        .ok()
        .and_then(|length| bytes.split_at_checked(length))
        .ok_or_else(|| corrupt("a row ends early"))?;
    *bytes = rest;
    Ok(part)
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> SqlResult<&'a str> {
    as_text(take_part(bytes)?)
}

fn as_text(bytes: &[u8]) -> SqlResult<&str> {
    std::str::from_utf8(bytes).map_err(|_| corrupt("a text in a row"))
}

#[inline]
fn take_number<T: TryFrom<i64>>(bytes: &mut &[u8]) -> SqlResult<T> {
    T::try_from(take_signed(bytes)?).map_err(|_| corrupt("an integer in a row"))
}

fn take_oid(bytes: &mut &[u8]) -> SqlResult<Oid> {
    u32::try_from(take_unsigned(bytes)?)
        .map(Oid)
        .map_err(|_| corrupt("an oid in a row"))
}

fn take_value(kind: u8, bytes: &mut &[u8]) -> SqlResult<Datum> {
    Ok(match kind {
        0 => Datum::Null,
        1 => Datum::Bool(false),
        2 => Datum::Bool(true),
        3 => Datum::Int2(take_number(bytes)?),
        4 => Datum::Int4(take_number(bytes)?),
        5 => Datum::Int8(take_number(bytes)?),
        6 => Datum::Float4(f32::from_le_bytes(take_fixed(bytes)?)),
        7 => Datum::Float8(f64::from_le_bytes(take_fixed(bytes)?)),
        8 => Datum::Numeric(Numeric::Finite(take_decimal(take_part(bytes)?)?)),
        9 => Datum::Numeric(match take_fixed(bytes)? {
            [0] => Numeric::NegativeInfinity,
            [1] => Numeric::Infinity,
            [2] => Numeric::NaN,
            _ => return Err(corrupt("a number in a row")),
        }),
        10 => Datum::text(take_text(bytes)?),
        11 => Datum::Bytea(take_part(bytes)?.to_vec().into()),
        12 => Datum::Date(take_number(bytes)?),
        13 => Datum::Time(take_signed(bytes)?),
        14 => Datum::TimeTz(take_signed(bytes)?, take_number(bytes)?),
        15 => Datum::Timestamp(i64::from_le_bytes(take_fixed(bytes)?)),
        16 => Datum::TimestampTz(i64::from_le_bytes(take_fixed(bytes)?)),
        17 => Datum::Interval(Interval {
            months: take_number(bytes)?,
            days: take_number(bytes)?,
            micros: take_signed(bytes)?,
        }),
        18 => Datum::Uuid(take_fixed(bytes)?),
        19 => Datum::Json(take_text(bytes)?.into()),
        20 => Datum::Jsonb(json::take(&mut take_part(bytes)?)?.into()),
        21 => Datum::Oid(take_oid(bytes)?),
        22 => Datum::Enum(EnumValue {
            oid: take_oid(bytes)?,
            ordinal: take_signed(bytes)?,
            label: Arc::default(),
        }),
        23 => Datum::Array(take_array(take_part(bytes)?)?.into()),
        24 => Datum::Record(take_elements(take_part(bytes)?)?.into()),
        25 => {
            let mut part = take_part(bytes)?;
            let [bits] = take_fixed(&mut part)?;
            Datum::Inet(from_octets(part, bits).ok_or_else(|| corrupt("an address in a row"))?)
        }
        26 => {
            let mut part = take_part(bytes)?;
            Datum::Opaque(take_oid(&mut part)?, part.into())
        }
        28 => take_range(take_part(bytes)?)?.into(),
        _ => return Err(corrupt("the kind of a value")),
    })
}

fn take_array(mut part: &[u8]) -> SqlResult<Array> {
    let element = take_oid(&mut part)?;
    let dimensions = take_dimensions(&mut part)?;
    Ok(Array {
        element,
        dimensions,
        values: take_elements(part)?,
    })
}

fn take_dimensions(stored: &mut &[u8]) -> SqlResult<Vec<(i32, usize)>> {
    (0..take_unsigned(stored)?)
        .map(|_| Ok((take_number(stored)?, take_unsigned(stored)? as usize)))
        .collect()
}

fn take_range(mut part: &[u8]) -> SqlResult<Range> {
    fn bound(part: &mut &[u8]) -> SqlResult<Bound<Datum>> {
        let [is_inclusive, kind] = take_fixed(part)?;
        Ok(Span::bound(take_value(kind, part)?, is_inclusive != 0))
    }
    let (ty, mut spans) = (take_oid(&mut part)?, Vec::new());
    while !part.is_empty() {
        spans.push(Span {
            lower: bound(&mut part)?,
            upper: bound(&mut part)?,
        });
    }
    Ok(Range { ty, spans })
}

fn take_elements(mut part: &[u8]) -> SqlResult<Vec<Datum>> {
    let mut values = Vec::new();
    while !part.is_empty() {
        let [kind] = take_fixed(&mut part)?;
        values.push(take_value(kind, &mut part)?);
    }
    Ok(values)
}

/// What follows after a value. `None`: the row is corrupt.
#[inline]
fn after_value(kind: u8, mut bytes: &[u8]) -> Option<&[u8]> {
    let length = match kind {
        0..=2 => 0,
        3..=5 | 12 | 13 | 21 => return unsigned(&mut bytes).map(|_| bytes),
        14 | 22 => {
            return (0..2)
                .try_for_each(|_| unsigned(&mut bytes).map(drop))
                .map(|()| bytes);
        }
        17 => {
            return (0..3)
                .try_for_each(|_| unsigned(&mut bytes).map(drop))
                .map(|()| bytes);
        }
        6 => 4,
        7 | 15 | 16 => 8,
        9 => 1,
        18 => 16,
        8 | 10 | 11 | 19 | 20 | 23..=26 | 28 => usize::try_from(unsigned(&mut bytes)?).ok()?,
        _ => return None,
    };
    bytes.get(length..)
}

#[cfg(test)]
mod tests;

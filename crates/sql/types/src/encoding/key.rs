//! The order-preserving key encoding: the bytes sort as [`compare`](crate::types::order::compare)
//! sorts the values, and equal values have equal bytes. No encoding is a prefix of another one, so
//! that several values one after another sort like rows.
//!
//! | value | bytes |
//! |---|---|
//! | NULL | `ff` |
//! | integer from 0 to 221 | `11` + the integer |
//! | greater integer of n bytes | `ee` + n, the bytes |
//! | negative integer; n bytes hold -1 - integer | `11` - n, the lowest n bytes of the two's complement |
//! | boolean, date, time, timestamp, oid, enum | the integer; an enum's is its ordinal |
//! | time with time zone | the microseconds in UTC, the zone: two integers |
//! | interval | its estimated length in microseconds: an integer |
//! | real, double precision | `01`, 4 or 8 bytes: the sign bit flipped, or all bits of negative numbers |
//! | text | its bytes, `00`. Within it, `00` is `01 01`, and `01` is `01 02` |
//! | bytea, opaque types | `01`, then like text |
//! | uuid | `01`, 16 bytes |
//! | inet, cidr | 4 or 6, the bytes of the network, the length of the mask, the bytes of the address |
//! | numeric, jsonb | see the modules `number` and `json` |
//! | array | for each element `01` and its value; `00`, the number of dimensions, their lengths if there are several, their lower bounds: integers |
//! | composite value | for each field `01` and its value; `00` |
//! | range, multirange | see the module `range` |
//! | citext | like bytea, in lower case |
//!
//! Integers are big-endian. Descending values have all bits inverted, so that NULL comes first.
//! In an index, a value of more than [`PLAIN_BYTES`] is compressed: see the module `long`.
//!
//! Caveats: values of char(n) must all be padded alike, or not at all. What equal values do not
//! share is lost: see [`is_exact`].

mod json;
mod long;
mod number;
mod range;

use std::sync::Arc;

use num_traits::ToPrimitive;

pub use self::long::PLAIN_BYTES;
use super::corrupt;
use crate::types::inet::{from_octets, octets};
use crate::types::opaque::citext::sort_key;
use crate::types::order::{interval_length, utc_time};
use crate::value::{Array, EnumValue, Interval};
use crate::{Datum, Oid, SqlResult, interrupt};

/// Longest key of an index entry. The store's limit is a little higher, so that it can be searched
/// for a key that [`append_to_index`] has cut.
pub const MAX_KEY_BYTES: usize = 16_000;

const NULL: u8 = 0xff;
/// Stands before values whose own first byte could be that of NULL, and before elements of arrays.
const PRESENT: u8 = 0x01;
const END: u8 = 0x00;
/// The byte of the integer 0.
const ZERO: u8 = 0x11;
/// The greatest integer that needs no further bytes.
const SMALL: i128 = 221;
const DAY_MICROS: i128 = 86_400_000_000;

/// Whether values of a type can be part of a key.
pub fn is_indexable(ty: Oid) -> bool {
    !matches!(ty.element().unwrap_or(ty), Oid::JSON | Oid::RECORD | Oid::VOID)
}

/// Whether [`take`] returns exactly the value that was appended. For other types it returns an
/// equal one: the scale of a numeric is lost (1.50 becomes 1.5), the sign of -0, and the parts of
/// an interval.
pub fn is_exact(ty: Oid) -> bool {
    let ty = ty.element().unwrap_or(ty);
    is_readable(ty)
        && !matches!(ty, Oid::CITEXT | Oid::VECTOR | Oid::HALFVEC)
        && !matches!(
            ty.subtype().unwrap_or(ty),
            Oid::NUMERIC | Oid::FLOAT4 | Oid::FLOAT8 | Oid::INTERVAL | Oid::JSON | Oid::JSONB | Oid::RECORD
        )
}

/// Whether [`take`] can read values of an indexable type. Only the catalog knows the parts of
/// composite types and of users' range types.
pub fn is_readable(ty: Oid) -> bool {
    ty.defining_object().is_none()
}

/// Appends a value without compression. Its type must be [indexable](is_indexable).
pub fn append(value: &Datum, descending: bool, out: &mut Vec<u8>) {
    let start = out.len();
    append_ascending(value, out);
    if descending {
        invert(out, start);
    }
}

/// Appends a value to the key of an index entry. A key that gets too long is cut to one byte more
/// than [`MAX_KEY_BYTES`]: it cannot be stored, but compares with stored keys as the whole would.
pub fn append_to_index(value: &Datum, descending: bool, key: &mut Vec<u8>) {
    let start = key.len();
    append_ascending(value, key);
    if key.len() > PLAIN_BYTES {
        long::compress(key, start, MAX_KEY_BYTES + 1);
    }
    if descending {
        invert(key, start);
    }
}

fn invert(key: &mut [u8], start: usize) {
    key.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
}

fn append_ascending(value: &Datum, out: &mut Vec<u8>) {
    match value {
        Datum::Null => out.push(NULL),
        Datum::Bool(value) => append_integer((*value).into(), out),
        Datum::Int2(value) => append_integer((*value).into(), out),
        Datum::Int4(value) | Datum::Date(value) => append_integer((*value).into(), out),
        Datum::Int8(value) | Datum::Time(value) | Datum::Timestamp(value) | Datum::TimestampTz(value) => {
            append_integer((*value).into(), out);
        }
        Datum::Oid(Oid(value)) => append_integer((*value).into(), out),
        Datum::Enum(value) => append_integer(value.ordinal.into(), out),
        Datum::TimeTz(micros, zone) => {
            append_integer(utc_time(*micros, *zone).into(), out);
            append_integer((*zone).into(), out);
        }
        Datum::Interval(value) => append_integer(interval_length(value), out),
        Datum::Float4(value) => {
            let value = if value.is_nan() {
                f32::from_bits(0x7fc0_0000)
            } else {
                *value + 0.0
            };
            let bits = value.to_bits();
            let sorted = if value.is_sign_negative() {
                !bits
            } else {
                bits | 1 << 31
            };
            out.push(PRESENT);
            out.extend(sorted.to_be_bytes());
        }
        Datum::Float8(value) => {
            let value = if value.is_nan() {
                f64::from_bits(0x7ff8 << 48)
            } else {
                *value + 0.0
            };
            let bits = value.to_bits();
            let sorted = if value.is_sign_negative() {
                !bits
            } else {
                bits | 1 << 63
            };
            out.push(PRESENT);
            out.extend(sorted.to_be_bytes());
        }
        Datum::Numeric(value) => number::append(value, out),
        Datum::Text(text) | Datum::Json(text) => append_bytes(text.as_bytes(), out),
        Datum::Bytea(bytes) => {
            out.push(PRESENT);
            append_bytes(bytes, out);
        }
        Datum::Opaque(ty, bytes) => {
            out.push(PRESENT);
            append_bytes(&sort_key(*ty, bytes), out);
        }
        Datum::Range(value) => range::append(value, out),
        Datum::Uuid(bytes) => {
            out.push(PRESENT);
            out.extend(bytes);
        }
        Datum::Inet(value) => {
            out.push(if value.address.is_ipv4() { 4 } else { 6 });
            out.extend(octets(value.network()));
            out.push(value.bits);
            out.extend(octets(*value));
        }
        Datum::Array(array) => append_array(array, out),
        Datum::Record(values) => append_elements(values, out),
        Datum::Jsonb(value) => json::append(value, out),
    }
}

/// Appends an integer. The first byte holds its sign and its length, or the whole of a small one.
fn append_integer(value: i128, out: &mut Vec<u8>) {
    if (0..=SMALL).contains(&value) {
        out.push(ZERO + value as u8);
        return;
    }
    let magnitude = if value < 0 { !value } else { value };
    let length = (128 - magnitude.leading_zeros()).div_ceil(8).max(1) as u8;
    out.push(if value < 0 {
        ZERO - length
    } else {
        ZERO + SMALL as u8 + length
    });
    out.extend(value.to_be_bytes().into_iter().skip(16 - usize::from(length)));
}

fn append_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.reserve(bytes.len() + 1);
    for &byte in bytes {
        if byte <= 1 {
            out.push(1);
            out.push(byte + 1);
        } else {
            out.push(byte);
        }
    }
    out.push(END);
}

fn append_elements(values: &[Datum], out: &mut Vec<u8>) {
    for value in values {
        out.push(PRESENT);
        append_ascending(value, out);
    }
    out.push(END);
}

fn append_array(array: &Array, out: &mut Vec<u8>) {
    append_elements(&array.values, out);
    append_integer(array.dimensions.len() as i128, out);
    if array.dimensions.len() > 1 {
        for (_, length) in &array.dimensions {
            append_integer(*length as i128, out);
        }
    }
    for (lower, _) in &array.dimensions {
        append_integer((*lower).into(), out);
    }
}

/// Takes the next value of an index's key. An enum value has its ordinal, and an empty label.
pub fn take(bytes: &mut &[u8], ty: Oid, descending: bool) -> SqlResult<Datum> {
    let mask = if descending { 0xff } else { 0 };
    if bytes.len() > PLAIN_BYTES {
        return take_from_long(bytes, ty, mask);
    }
    let mut reader = Reader { bytes, mask };
    let value = reader.value(ty)?;
    *bytes = reader.bytes;
    Ok(value)
}

/// A value is compressed unless it ends within the plain bytes.
#[cold]
fn take_from_long(bytes: &mut &[u8], ty: Oid, mask: u8) -> SqlResult<Datum> {
    let all = *bytes;
    let mut reader = Reader {
        bytes: &all[..PLAIN_BYTES],
        mask,
    };
    if let Ok(value) = reader.value(ty) {
        *bytes = &all[PLAIN_BYTES - reader.bytes.len()..];
        return Ok(value);
    }
    let mut rest = all.iter().map(|byte| byte ^ mask);
    let plain = long::expand(&mut rest).ok_or_else(|| corrupt("a compressed value in a key"))?;
    interrupt::spend(plain.len())?;
    *bytes = &all[all.len() - rest.len()..];
    Reader {
        bytes: &plain,
        mask: 0,
    }
    .value(ty)
}

/// Reads a key, and inverts the bits of descending values.
struct Reader<'a> {
    bytes: &'a [u8],
    mask: u8,
}

impl Reader<'_> {
    fn peek(&self) -> SqlResult<u8> {
        self.bytes
            .first()
            .map(|byte| byte ^ self.mask)
            .ok_or_else(|| corrupt("a key ends early"))
    }

    fn byte(&mut self) -> SqlResult<u8> {
        self.array().map(|[byte]| byte)
    }

    fn array<const N: usize>(&mut self) -> SqlResult<[u8; N]> {
        let (taken, rest) = self
            .bytes
            .split_first_chunk::<N>()
            .ok_or_else(|| corrupt("a key ends early"))?;
        self.bytes = rest;
        Ok(taken.map(|byte| byte ^ self.mask))
    }

    fn bytes(&mut self, count: usize) -> SqlResult<Vec<u8>> {
        (0..count).map(|_| self.byte()).collect()
    }

    fn present(&mut self) -> SqlResult<()> {
        (self.byte()? == PRESENT).ok_or_else(|| corrupt("the first byte of a value in a key"))
    }

    fn value(&mut self, ty: Oid) -> SqlResult<Datum> {
        if self.peek()? == NULL {
            self.byte()?;
            return Ok(Datum::Null);
        }
        Ok(match ty {
            Oid::BOOL => Datum::Bool(self.integer::<u8>()? != 0),
            Oid::INT2 => Datum::Int2(self.integer()?),
            Oid::INT4 => Datum::Int4(self.integer()?),
            Oid::INT8 => Datum::Int8(self.integer()?),
            Oid::DATE => Datum::Date(self.integer()?),
            Oid::TIME => Datum::Time(self.integer()?),
            Oid::TIMESTAMP => Datum::Timestamp(self.integer()?),
            Oid::TIMESTAMPTZ => Datum::TimestampTz(self.integer()?),
            Oid::TIMETZ => {
                let utc: i64 = self.integer()?;
                let zone: i32 = self.integer()?;
                Datum::TimeTz(utc.saturating_sub(i64::from(zone) * 1_000_000), zone)
            }
            Oid::INTERVAL => Datum::Interval(interval_of(self.integer()?)),
            Oid::FLOAT4 => {
                self.present()?;
                let bits = u32::from_be_bytes(self.array()?);
                Datum::Float4(f32::from_bits(if bits >> 31 == 1 {
                    bits & !(1 << 31)
                } else {
                    !bits
                }))
            }
            Oid::FLOAT8 => {
                self.present()?;
                let bits = u64::from_be_bytes(self.array()?);
                Datum::Float8(f64::from_bits(if bits >> 63 == 1 {
                    bits & !(1 << 63)
                } else {
                    !bits
                }))
            }
            Oid::NUMERIC => Datum::Numeric(number::take(self)?),
            Oid::BYTEA => {
                self.present()?;
                Datum::Bytea(self.escaped()?.into())
            }
            ty if ty.codec().is_some() => {
                self.present()?;
                Datum::Opaque(ty, self.escaped()?.into())
            }
            Oid::UUID => {
                self.present()?;
                Datum::Uuid(self.array()?)
            }
            Oid::INET | Oid::CIDR => {
                let length = if self.byte()? == 4 { 4 } else { 16 };
                // The network follows from the address.
                self.bytes(length)?;
                let bits = self.byte()?;
                let found = from_octets(&self.bytes(length)?, bits);
                Datum::Inet(found.ok_or_else(|| corrupt("an address in a key"))?)
            }
            Oid::JSONB => Datum::Jsonb(json::take(self)?.into()),
            _ if !is_readable(ty) => return Err(corrupt("a type that is not read from keys")),
            _ if ty.subtype().is_some() => range::take(self, ty)?,
            _ if ty.is_text() => Datum::text(self.text()?),
            _ if ty.is_oid() || matches!(ty, Oid::XID | Oid::CID) => Datum::Oid(Oid(self.integer()?)),
            _ => match ty.element() {
                Some(element) => Datum::Array(self.array_of(element)?.into()),
                None if ty.built_in().is_none() => Datum::Enum(EnumValue {
                    oid: ty,
                    ordinal: self.integer()?,
                    label: Arc::default(),
                }),
                None => return Err(corrupt("a type that keys cannot hold")),
            },
        })
    }

    fn integer<T: TryFrom<i128>>(&mut self) -> SqlResult<T> {
        let first = self.byte()?;
        let small = i128::from(first) - i128::from(ZERO);
        let value = match small {
            0..=SMALL => small,
            _ => {
                let (length, sign) = if small < 0 {
                    (-small, -1)
                } else {
                    (small - SMALL, 0)
                };
                let parts = self
                    .bytes
                    .split_at_checked(length as usize)
                    .filter(|_| length <= 16);
                let (digits, rest) = parts.ok_or_else(|| corrupt("an integer in a key"))?;
                self.bytes = rest;
                (digits.iter()).fold(sign, |value, byte| value << 8 | i128::from(byte ^ self.mask))
            }
        };
        T::try_from(value).map_err(|_| corrupt("an integer in a key"))
    }

    fn escaped(&mut self) -> SqlResult<Vec<u8>> {
        let plain = self.bytes.iter().take_while(|byte| *byte ^ self.mask > 1).count();
        let (plain, rest) = self.bytes.split_at(plain);
        let mut bytes: Vec<u8> = plain.iter().map(|byte| byte ^ self.mask).collect();
        self.bytes = rest;
        loop {
            match self.byte()? {
                END => return Ok(bytes),
                1 => match self.byte()? {
                    escaped @ 1..=2 => bytes.push(escaped - 1),
                    _ => return Err(corrupt("a text in a key")),
                },
                byte => bytes.push(byte),
            }
        }
    }

    fn text(&mut self) -> SqlResult<String> {
        String::from_utf8(self.escaped()?).map_err(|_| corrupt("a text in a key"))
    }

    fn array_of(&mut self, element: Oid) -> SqlResult<Array> {
        let mut values = Vec::new();
        while self.peek()? == PRESENT {
            self.byte()?;
            values.push(self.value(element)?);
        }
        if self.byte()? != END {
            return Err(corrupt("an array in a key"));
        }
        let count: u8 = self.integer()?;
        let lengths = if count == 1 {
            vec![values.len()]
        } else {
            (0..count)
                .map(|_| self.integer())
                .collect::<SqlResult<Vec<_>>>()?
        };
        let dimensions = lengths
            .into_iter()
            .map(|length| Ok((self.integer()?, length)))
            .collect::<SqlResult<Vec<_>>>()?;
        Ok(Array {
            element,
            dimensions,
            values,
        })
    }
}

/// An interval of a length, with as many whole months and days as possible.
fn interval_of(length: i128) -> Interval {
    fn limited(value: i128) -> i32 {
        value
            .to_i32()
            .unwrap_or(if value < 0 { i32::MIN } else { i32::MAX })
    }
    let days = length / DAY_MICROS;
    let months = limited(days / 30);
    let days = limited(days - i128::from(months) * 30);
    let rest = length - (i128::from(months) * 30 + i128::from(days)) * DAY_MICROS;
    Interval {
        months,
        days,
        micros: rest.to_i64().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests;

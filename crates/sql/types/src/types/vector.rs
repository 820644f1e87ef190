//! The types of the extension `vector`: `vector`, `halfvec` and `sparsevec`.
//!
//! A dense value is stored as its elements, each in four or two bytes that sort as the numbers do.
//! Only the two zeros are equal without having equal bytes, which [`sort_key`] makes up for.

mod distance;
mod half;
pub mod sparse;
mod text;

use std::borrow::Cow;

pub use self::distance::{Metric, Vector, check_same_dimensions, squared_distance};
use super::opaque::Codec;
use super::{float, numeric};
use crate::error::state;
use crate::value::Array;
use crate::{Datum, Oid, SqlError, SqlResult, Type};

/// The limit on the elements of a dense value, and on the non-zero ones of a sparse value.
pub const MAX_ELEMENTS: usize = 16_000;
const MAX_SPARSE_DIMENSIONS: usize = 1_000_000_000;
const SIGN: u32 = 1 << 31;

pub(super) const SINGLE: Codec = Codec {
    input: |written| text::read_dense(Oid::VECTOR, written),
    output: |bytes, out| text::write_dense(&elements(Oid::VECTOR, bytes), out),
    receive: |bytes| receive(Oid::VECTOR, bytes).ok(),
    send: |bytes, out| send(Oid::VECTOR, bytes, out),
};

pub(super) const HALF: Codec = Codec {
    input: |written| text::read_dense(Oid::HALFVEC, written),
    output: |bytes, out| text::write_dense(&elements(Oid::HALFVEC, bytes), out),
    receive: |bytes| receive(Oid::HALFVEC, bytes).ok(),
    send: |bytes, out| send(Oid::HALFVEC, bytes, out),
};

pub(super) const SPARSE: Codec = Codec {
    input: text::read_sparse,
    output: text::write_sparse,
    receive: |bytes| sparse::receive(bytes).ok(),
    send: sparse::send,
};

impl Oid {
    /// Whether it is `vector`, `halfvec` or `sparsevec`.
    pub fn is_vector(self) -> bool {
        matches!(self, Self::VECTOR | Self::HALFVEC | Self::SPARSEVEC)
    }
}

fn name(ty: Oid) -> &'static str {
    ty.built_in().map_or("vector", |found| found.name)
}

fn data_error(message: impl Into<String>) -> SqlError {
    SqlError::new(state::DATA_EXCEPTION, message)
}

fn out_of_range(ty: Oid, number: &str) -> SqlError {
    SqlError::out_of_range(format!("\"{number}\" is out of range for type {}", name(ty)))
}

fn malformed() -> SqlError {
    SqlError::new(
        state::INVALID_BINARY_REPRESENTATION,
        "incorrect binary data format",
    )
}

fn max_dimensions(ty: Oid) -> usize {
    match ty {
        Oid::SPARSEVEC => MAX_SPARSE_DIMENSIONS,
        _ => MAX_ELEMENTS,
    }
}

fn check_dimensions(ty: Oid, dimensions: usize) -> SqlResult<()> {
    let (name, max) = (name(ty), max_dimensions(ty));
    match dimensions {
        0 => Err(data_error(format!("{name} must have at least 1 dimension"))),
        _ if dimensions > max => Err(SqlError::over_limit(format!(
            "{name} cannot have more than {max} dimensions"
        ))),
        _ => Ok(()),
    }
}

fn check_element(ty: Oid, element: f32) -> SqlResult<()> {
    match element {
        _ if element.is_finite() => Ok(()),
        _ if element.is_nan() => Err(data_error(format!("NaN not allowed in {}", name(ty)))),
        _ => Err(data_error(format!("infinite value not allowed in {}", name(ty)))),
    }
}

/// Refuses another number of dimensions than the expected one.
pub fn check_expected(expected: usize, dimensions: usize) -> SqlResult<()> {
    (expected == dimensions)
        .ok_or_else(|| data_error(format!("expected {expected} dimensions, not {dimensions}")))
}

/// The typmod for the number in `vector(n)`, which is that number.
pub fn modifier(ty: Oid, dimensions: i32) -> SqlResult<i32> {
    let problem = match usize::try_from(dimensions) {
        Ok(0) | Err(_) => "must be at least 1".to_owned(),
        Ok(given) if given > max_dimensions(ty) => format!("cannot exceed {}", max_dimensions(ty)),
        Ok(_) => return Ok(dimensions),
    };
    let what = format!("dimensions for type {} {problem}", name(ty));
    Err(SqlError::invalid_value(what))
}

/// Bits that sort as the number with these bits does. They may be the upper half of a word.
fn ordered(bits: u32) -> u32 {
    bits ^ ((bits.cast_signed() >> 31).cast_unsigned() | SIGN)
}

/// The reverse of [`ordered`].
fn unordered(bits: u32) -> u32 {
    bits ^ (((!bits).cast_signed() >> 31).cast_unsigned() | SIGN)
}

/// The elements of a dense value.
pub fn elements(ty: Oid, bytes: &[u8]) -> Vec<f32> {
    let single = |stored: &[u8; 4]| f32::from_bits(unordered(u32::from_be_bytes(*stored)));
    let half = |[a, b]: &[u8; 2]| half::widen((unordered(u32::from_be_bytes([*a, *b, 0, 0])) >> 16) as u16);
    match ty {
        Oid::HALFVEC => bytes.as_chunks().0.iter().map(half).collect(),
        _ => bytes.as_chunks().0.iter().map(single).collect(),
    }
}

/// The number of dimensions of a stored value.
pub fn dimensions(ty: Oid, bytes: &[u8]) -> usize {
    match ty {
        Oid::SPARSEVEC => sparse::dimensions(bytes),
        Oid::HALFVEC => bytes.len() / 2,
        _ => bytes.len() / 4,
    }
}

/// A number as an element of this type holds it. It may become zero or infinite.
pub fn rounded(ty: Oid, number: f32) -> f32 {
    match ty {
        Oid::HALFVEC => half::widen(half::narrow(number)),
        _ => number,
    }
}

fn encode(ty: Oid, elements: &[f32]) -> SqlResult<Vec<u8>> {
    check_dimensions(ty, elements.len())?;
    if ty == Oid::SPARSEVEC {
        let pairs = (0..).zip(elements.iter().copied());
        return sparse::encode(elements.len(), pairs.filter(|pair| pair.1 != 0.0).collect());
    }
    let mut bytes = Vec::with_capacity(4 * elements.len());
    for &element in elements {
        check_element(ty, element)?;
        if ty == Oid::VECTOR {
            bytes.extend(ordered(element.to_bits()).to_be_bytes());
        } else if rounded(ty, element).is_finite() {
            bytes.extend(&ordered(u32::from(half::narrow(element)) << 16).to_be_bytes()[..2]);
        } else {
            let mut number = String::new();
            float::write_f32(element, 1, &mut number);
            return Err(out_of_range(ty, &number));
        }
    }
    Ok(bytes)
}

/// The value of any of the three types with these elements.
pub fn datum(ty: Oid, elements: &[f32]) -> SqlResult<Datum> {
    Ok(Datum::Opaque(ty, encode(ty, elements)?.into()))
}

/// The bytes of an equal dense value that has no negative zero.
pub(super) fn sort_key(ty: Oid, bytes: &[u8]) -> Cow<'_, [u8]> {
    let width = if ty == Oid::HALFVEC { 2 } else { 4 };
    let [negative, positive] = [SIGN, 0].map(|zero| ordered(zero).to_be_bytes());
    let mut key = Cow::Borrowed(bytes);
    for (at, element) in bytes.chunks_exact(width).enumerate() {
        if element[0] == negative[0] && *element == negative[..width] {
            key.to_mut()[at * width..][..width].copy_from_slice(&positive[..width]);
        }
    }
    key
}

/// The stored bytes for the binary form of the protocol.
pub(super) fn receive(ty: Oid, bytes: &[u8]) -> SqlResult<Vec<u8>> {
    if ty == Oid::SPARSEVEC {
        return sparse::receive(bytes);
    }
    let (&[a, b, c, d], rest) = bytes.split_first_chunk().ok_or_else(malformed)?;
    let count = usize::try_from(i16::from_be_bytes([a, b])).unwrap_or(0);
    check_dimensions(ty, count)?;
    check_unused(i16::from_be_bytes([c, d]).into())?;
    if rest.len() != count * if ty == Oid::HALFVEC { 2 } else { 4 } {
        return Err(malformed());
    }
    let half = |sent: &[u8; 2]| half::widen(u16::from_be_bytes(*sent));
    let single = |sent: &[u8; 4]| f32::from_be_bytes(*sent);
    let elements: Vec<f32> = match ty {
        Oid::HALFVEC => rest.as_chunks().0.iter().map(half).collect(),
        _ => rest.as_chunks().0.iter().map(single).collect(),
    };
    encode(ty, &elements)
}

fn check_unused(unused: i32) -> SqlResult<()> {
    match unused {
        0 => Ok(()),
        _ => Err(data_error(format!("expected unused to be 0, not {unused}"))),
    }
}

fn send(ty: Oid, bytes: &[u8], out: &mut Vec<u8>) {
    out.extend(((dimensions(ty, bytes) as u32) << 16).to_be_bytes());
    for element in elements(ty, bytes) {
        match ty {
            Oid::HALFVEC => out.extend(half::narrow(element).to_be_bytes()),
            _ => out.extend(element.to_be_bytes()),
        }
    }
}

/// Refuses a value that lacks the dimensions of its type.
pub(super) fn fit(value: Datum, ty: Type) -> SqlResult<Datum> {
    if let (Datum::Opaque(own, bytes), Ok(expected)) = (&value, usize::try_from(ty.modifier)) {
        check_expected(expected, dimensions(*own, bytes))?;
    }
    Ok(value)
}

/// The casts between the three types, and from and to arrays. `None`: it is another cast.
pub(super) fn cast(value: &Datum, to: Oid) -> Option<SqlResult<Datum>> {
    Some(match value {
        Datum::Array(array) if to.is_vector() => from_array(array, to),
        Datum::Opaque(Oid::SPARSEVEC, bytes) if to.is_vector() => {
            let count = sparse::dimensions(bytes);
            check_dimensions(to, count).and_then(|()| {
                let mut all = vec![0.0; count];
                for (index, element) in sparse::pairs(bytes) {
                    if let Some(slot) = all.get_mut(index as usize) {
                        *slot = element;
                    }
                }
                datum(to, &all)
            })
        }
        Datum::Opaque(from, bytes) if from.is_vector() && to.is_vector() => {
            datum(to, &elements(*from, bytes))
        }
        Datum::Opaque(from, bytes) if from.is_vector() && to.element() == Some(Oid::FLOAT4) => {
            let values = elements(*from, bytes).into_iter().map(Datum::Float4);
            Ok(Datum::array(Oid::FLOAT4, values.collect()))
        }
        _ => return None,
    })
}

fn from_array(array: &Array, to: Oid) -> SqlResult<Datum> {
    if array.dimensions.len() > 1 {
        return Err(data_error("array must be 1-D"));
    }
    let element = |value: &Datum| match value {
        Datum::Int4(number) => Ok(*number as f32),
        Datum::Float4(number) => Ok(*number),
        Datum::Float8(number) => Ok(*number as f32),
        Datum::Numeric(number) => numeric::to_f32(number),
        _ => Err(SqlError::null_value("array must not contain nulls")),
    };
    let elements: Vec<f32> = array.values.iter().map(element).collect::<SqlResult<_>>()?;
    datum(to, &elements)
}

//! `sparsevec`: the non-zero elements by ascending index, and then the number of dimensions.
//!
//! An element is its index and its number, in four bytes each. The index of a positive element is
//! inverted, so the bytes sort as the dense values would.

use super::{MAX_ELEMENTS, check_dimensions, check_element, check_unused, data_error, malformed};
use super::{ordered, unordered};
use crate::{Datum, Oid, SqlError, SqlResult};

/// An index, which begins at 0, and its element.
pub type Pair = (u32, f32);

pub(super) fn dimensions(bytes: &[u8]) -> usize {
    bytes
        .last_chunk()
        .map_or(0, |last| u32::from_be_bytes(*last) as usize)
}

/// The non-zero elements of stored bytes.
pub fn pairs(bytes: &[u8]) -> impl Iterator<Item = Pair> + '_ {
    bytes.as_chunks::<8>().0.iter().map(|stored| {
        let both = u64::from_be_bytes(*stored);
        let (index, element) = ((both >> 32) as u32, f32::from_bits(unordered(both as u32)));
        (if element > 0.0 { !index } else { index }, element)
    })
}

/// The value with these ascending, non-zero elements.
pub fn datum(dimensions: usize, pairs: Vec<Pair>) -> SqlResult<Datum> {
    Ok(Datum::Opaque(Oid::SPARSEVEC, encode(dimensions, pairs)?.into()))
}

pub(super) fn check_count(count: usize) -> SqlResult<()> {
    match count > MAX_ELEMENTS {
        true => Err(SqlError::over_limit(format!(
            "sparsevec cannot have more than {MAX_ELEMENTS} non-zero elements"
        ))),
        false => Ok(()),
    }
}

pub(super) fn encode(dimensions: usize, pairs: Vec<Pair>) -> SqlResult<Vec<u8>> {
    check_dimensions(Oid::SPARSEVEC, dimensions)?;
    check_count(pairs.len())?;
    let (mut bytes, mut last) = (Vec::with_capacity(8 * pairs.len() + 4), None);
    for (index, element) in pairs {
        if index as usize >= dimensions {
            return Err(data_error("sparsevec index out of bounds"));
        } else if Some(index) < last {
            return Err(data_error("sparsevec indices must be in ascending order"));
        } else if last.replace(index) == Some(index) {
            return Err(data_error("sparsevec indices must not contain duplicates"));
        }
        check_element(Oid::SPARSEVEC, element)?;
        bytes.extend(if element > 0.0 { !index } else { index }.to_be_bytes());
        bytes.extend(ordered(element.to_bits()).to_be_bytes());
    }
    bytes.extend((dimensions as u32).to_be_bytes());
    Ok(bytes)
}

pub(super) fn receive(bytes: &[u8]) -> SqlResult<Vec<u8>> {
    let ([dimensions, count, unused, rest @ ..], []) = bytes.as_chunks::<4>() else {
        return Err(malformed());
    };
    let dimensions = usize::try_from(i32::from_be_bytes(*dimensions)).unwrap_or(0);
    check_dimensions(Oid::SPARSEVEC, dimensions)?;
    let count = usize::try_from(i32::from_be_bytes(*count))
        .map_err(|_| data_error("sparsevec cannot have negative number of elements"))?;
    check_count(count)?;
    check_unused(i32::from_be_bytes(*unused))?;
    if rest.len() != 2 * count {
        return Err(malformed());
    }
    let sent = rest.iter().zip(&rest[count..]);
    let pairs: Vec<Pair> = sent
        .map(|(index, element)| (u32::from_be_bytes(*index), f32::from_be_bytes(*element)))
        .collect();
    if pairs.iter().any(|(_, element)| *element == 0.0) {
        return Err(data_error(
            "binary representation of sparsevec cannot contain zero values",
        ));
    }
    encode(dimensions, pairs)
}

pub(super) fn send(bytes: &[u8], out: &mut Vec<u8>) {
    let header = [dimensions(bytes), bytes.len() / 8, 0];
    out.extend(header.into_iter().flat_map(|word| (word as u32).to_be_bytes()));
    out.extend(pairs(bytes).flat_map(|(index, _)| index.to_be_bytes()));
    out.extend(pairs(bytes).flat_map(|(_, element)| element.to_be_bytes()));
}

//! `bit` and `bit varying`.
//!
//! A stored byte holds seven bits, and the last one up to seven. It is their index in the sorted
//! list of all strings of up to seven bits, so the bytes sort as the values do.

use super::opaque::Codec;
use crate::error::state;
use crate::interrupt::Pace;
use crate::{Datum, Oid, SqlError, SqlResult, Type};

/// The maximum length of a value, in bits.
pub const MAX_LENGTH: usize = 83_886_080;

pub(super) const CODEC: Codec = Codec {
    input,
    output: |bytes, out| out.extend(decode(bytes).map(|bit| if bit { '1' } else { '0' })),
    receive: |bytes| {
        let (length, packed) = bytes.split_first_chunk()?;
        let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
        let bit = |at: usize| {
            packed
                .get(at / 8)
                .is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
        };
        (length <= MAX_LENGTH && packed.len() == length.div_ceil(8)).then(|| encode((0..length).map(bit)))
    },
    send: |bytes, out| {
        out.extend((decode(bytes).count() as u32).to_be_bytes());
        let mut bits = decode(bytes).peekable();
        while bits.peek().is_some() {
            out.push((0..8).fold(0, |byte, _| (byte << 1) | u8::from(bits.next() == Some(true))));
        }
    },
};

fn encode(bits: impl IntoIterator<Item = bool>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (bit, position) in bits.into_iter().paced().zip((0..7).cycle()) {
        let step: u8 = if bit { 0x80 >> position } else { 1 };
        match bytes.last_mut() {
            Some(last) if position > 0 => *last += step,
            _ => bytes.push(step),
        }
    }
    bytes
}

/// The bits of stored bytes, from the left.
pub fn decode(bytes: &[u8]) -> impl Iterator<Item = bool> + '_ {
    bytes.iter().paced().flat_map(|byte| {
        (0..7).scan(*byte, |rest, position| {
            let one: u8 = 0x80 >> position;
            let bit = *rest >= one;
            *rest = rest.checked_sub(if bit { one } else { 1 })?;
            Some(bit)
        })
    })
}

/// The length of stored bytes in bits, and for each byte its bits, the first one as `0x40`.
pub fn groups(bytes: &[u8]) -> (usize, Vec<u8>) {
    static GROUPS: std::sync::LazyLock<[u8; 256]> = std::sync::LazyLock::new(|| {
        std::array::from_fn(|byte| {
            let stored = [byte as u8];
            let bits = decode(&stored).zip(0..);
            bits.fold(0, |group, (bit, at)| group | (u8::from(bit) << (6 - at)))
        })
    });
    // No interrupt may unwind out of the initialization.
    let (table, last) = (crate::interrupt::hold(|| &*GROUPS), bytes.len().saturating_sub(1));
    let groups = bytes.iter().map(|byte| table[usize::from(*byte)]);
    (7 * last + decode(&bytes[last..]).count(), groups.collect())
}

/// A value of either type.
pub fn datum(ty: Oid, bits: impl IntoIterator<Item = bool>) -> SqlResult<Datum> {
    let mut bits = bits.into_iter();
    let bytes = encode(bits.by_ref().take(MAX_LENGTH));
    match bits.next() {
        Some(_) => Err(too_long()),
        None => Ok(Datum::Opaque(ty, bytes.into())),
    }
}

fn too_long() -> SqlError {
    let message = format!("bit string length exceeds the maximum allowed ({MAX_LENGTH})");
    SqlError::over_limit(message)
}

fn input(text: &str) -> SqlResult<Vec<u8>> {
    let (digits, width, kind) = match text.strip_prefix(['x', 'X']) {
        Some(digits) => (digits, 4, "hexadecimal"),
        None => (text.strip_prefix(['b', 'B']).unwrap_or(text), 1, "binary"),
    };
    if let Some(wrong) = digits.chars().paced().find(|c| !c.is_digit(1 << width)) {
        let message = format!("\"{wrong}\" is not a valid {kind} digit");
        return Err(SqlError::invalid_text(message));
    }
    if digits.len() > MAX_LENGTH / width {
        return Err(too_long());
    }
    let values = digits.chars().paced().filter_map(|c| c.to_digit(16));
    Ok(encode(values.flat_map(|value| {
        (0..width).rev().map(move |position| value & (1 << position) != 0)
    })))
}

/// Gives a value the length of its type. Only an explicit cast truncates or pads it.
pub(super) fn fit(value: Datum, ty: Type, is_explicit: bool) -> SqlResult<Datum> {
    let (Datum::Opaque(Oid::BIT | Oid::VARBIT, bytes), Ok(wanted)) = (&value, usize::try_from(ty.modifier))
    else {
        return Ok(value);
    };
    let length = decode(bytes).count();
    if length == wanted || length < wanted && ty.oid == Oid::VARBIT {
        Ok(value)
    } else if is_explicit {
        datum(ty.oid, decode(bytes).chain(std::iter::repeat(false)).take(wanted))
    } else if ty.oid == Oid::BIT {
        let message = format!("bit string length {length} does not match type bit({wanted})");
        Err(SqlError::new(state::STRING_DATA_LENGTH_MISMATCH, message))
    } else {
        let message = format!("bit string too long for type bit varying({wanted})");
        Err(SqlError::new(state::STRING_DATA_RIGHT_TRUNCATION, message))
    }
}

/// The casts between the two types, and from and to integers. `None`: it is another cast.
pub(super) fn cast(value: &Datum, to: Type) -> Option<SqlResult<Datum>> {
    let number = |bytes: &[u8], limit: usize, name: &str| match decode(bytes).nth(limit) {
        Some(_) => Err(SqlError::out_of_range(format!("{name} out of range"))),
        None => Ok(decode(bytes).fold(0, |number: i64, bit| (number << 1) | i64::from(bit))),
    };
    Some(match (value, to.oid) {
        (Datum::Opaque(Oid::BIT | Oid::VARBIT, bytes), Oid::BIT | Oid::VARBIT) => {
            Ok(Datum::Opaque(to.oid, bytes.clone()))
        }
        (Datum::Opaque(Oid::BIT, bytes), Oid::INT4) => {
            number(bytes, 32, "integer").map(|n| Datum::Int4(n as i32))
        }
        (Datum::Opaque(Oid::BIT, bytes), Oid::INT8) => number(bytes, 64, "bigint").map(Datum::Int8),
        (Datum::Int4(_) | Datum::Int8(_), Oid::BIT) => {
            let number = value.as_int()?;
            let positions = (0..to.modifier.max(1)).rev();
            datum(
                Oid::BIT,
                positions.map(|position| (number >> position.min(63)) & 1 == 1),
            )
        }
        _ => return None,
    })
}

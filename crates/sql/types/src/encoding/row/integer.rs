//! Variable-length integers (varints) in rows.

use crate::SqlResult;
use crate::encoding::corrupt;

#[inline]
pub(super) fn append_unsigned(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(super) fn append_signed(value: i64, out: &mut Vec<u8>) {
    append_unsigned((value << 1 ^ value >> 63).cast_unsigned(), out);
}

#[inline]
pub(super) fn take_unsigned(bytes: &mut &[u8]) -> SqlResult<u64> {
    let value = unsigned(bytes);
    value.ok_or_else(|| {
        corrupt(if bytes.is_empty() {
            "a row ends early"
        } else {
            "an integer in a row"
        })
    })
}

/// Without the large error, so that the result stays in registers.
#[inline]
pub(super) fn unsigned(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[inline]
pub(super) fn take_signed(bytes: &mut &[u8]) -> SqlResult<i64> {
    let value = take_unsigned(bytes)?;
    Ok((value >> 1).cast_signed() ^ -((value & 1).cast_signed()))
}

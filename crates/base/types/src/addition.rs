//! Writes that the owner of a range can repeat on a newer value of their key (R26).

use bytes::Bytes;

use crate::mutation::{Rule, is_broken};
use crate::{Key, limits};

/// Says that a write has changed one number in its key's value, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addition {
    /// The written key.
    pub key: Key,
    /// How many bytes of the value come before the number.
    pub prefix: usize,
    /// How many follow it.
    pub suffix: usize,
    /// How the number is written.
    pub encoding: NumberEncoding,
    /// What was done to it.
    pub operation: AtomicOperation,
    /// The other argument of the operation.
    pub operand: i64,
    /// The lowest result that is allowed.
    pub low: i64,
    /// The highest.
    pub high: i64,
}

impl Addition {
    /// The value that the write would have had if it had been computed from `latest_value`. `None`
    /// if the values differ in more than the number, or if the result is out of bounds.
    pub fn repeat(&self, own_value: &[u8], latest_value: &[u8]) -> Option<Bytes> {
        let (before, own, after) = self.split(own_value)?;
        let (latest_before, latest, latest_after) = self.split(latest_value)?;
        let (_, own_scale) = self.encoding.decode(own)?;
        let (number, scale) = self.encoding.decode(latest)?;
        if (before, after, own_scale) != (latest_before, latest_after, scale) {
            return None;
        }
        let result = self.operation.apply(number, self.operand)?;
        if !(self.low..=self.high).contains(&result) && !is_broken(Rule::AdditionBounds) {
            return None;
        }
        let value = [before, &self.encoding.encode(result, scale), after].concat();
        (value.len() <= limits::MAX_VALUE_BYTES).then(|| value.into())
    }

    /// The bytes before the number, the number, and the bytes after it.
    fn split<'a>(&self, value: &'a [u8]) -> Option<(&'a [u8], &'a [u8], &'a [u8])> {
        let (before, rest) = value.split_at_checked(self.prefix)?;
        let (number, after) = rest.split_at(rest.len().checked_sub(self.suffix)?);
        Some((before, number, after))
    }
}

/// An operation that commutes with itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtomicOperation {
    /// The sum.
    Add,
    /// The lesser.
    Min,
    /// The greater.
    Max,
}

impl AtomicOperation {
    /// The result, or `None` if it overflows.
    pub fn apply(self, number: i64, operand: i64) -> Option<i64> {
        match self {
            Self::Add => number.checked_add(operand),
            Self::Min => Some(number.min(operand)),
            Self::Max => Some(number.max(operand)),
        }
    }
}

/// How a number is written within a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberEncoding {
    /// As decimal text, like `-12`.
    Text,
    /// Like an integer in a row of SQL: a zigzag varint.
    Integer,
    /// Like a `numeric` in a row of SQL: length, scale and digits. Operand and bounds are digits at
    /// the scale of the written value, which the newer one must have too.
    Numeric,
}

impl NumberEncoding {
    /// The digits and the scale of the number that `bytes` are; the scale is 0 except for
    /// [`Self::Numeric`]. `None` if they are anything else, or if the digits exceed 64 bits.
    pub fn decode(self, mut bytes: &[u8]) -> Option<(i64, i64)> {
        match self {
            Self::Text => Some((std::str::from_utf8(bytes).ok()?.parse().ok()?, 0)),
            Self::Integer => {
                let number = take_signed(&mut bytes)?;
                bytes.is_empty().then_some((number, 0))
            }
            Self::Numeric => {
                if take_unsigned(&mut bytes)? != bytes.len() as u64 {
                    return None;
                }
                let scale = take_signed(&mut bytes)?;
                let mut digits = [if *bytes.last()? < 0x80 { 0 } else { 0xff }; 8];
                digits.get_mut(..bytes.len())?.copy_from_slice(bytes);
                Some((i64::from_le_bytes(digits), scale))
            }
        }
    }

    /// The inverse of [`Self::decode`].
    pub fn encode(self, digits: i64, scale: i64) -> Vec<u8> {
        match self {
            Self::Text => digits.to_string().into_bytes(),
            Self::Integer => signed(digits),
            Self::Numeric => {
                // The shortest two's complement, which includes one bit for the sign.
                let bits = 65 - (digits ^ digits >> 63).leading_zeros() as usize;
                let part = [&signed(scale), &digits.to_le_bytes()[..bits.div_ceil(8)]].concat();
                [unsigned(part.len() as u64), part].concat()
            }
        }
    }
}

fn unsigned(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

fn signed(value: i64) -> Vec<u8> {
    unsigned((value << 1 ^ value >> 63).cast_unsigned())
}

fn take_unsigned(bytes: &mut &[u8]) -> Option<u64> {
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

fn take_signed(bytes: &mut &[u8]) -> Option<i64> {
    let value = take_unsigned(bytes)?;
    Some((value >> 1).cast_signed() ^ -((value & 1).cast_signed()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::NumberEncoding::{Integer, Numeric, Text};
    use super::*;

    fn add_five(encoding: NumberEncoding) -> Addition {
        Addition {
            key: "k".into(),
            prefix: 1,
            suffix: 1,
            encoding,
            operation: AtomicOperation::Add,
            operand: 5,
            low: 0,
            high: 200,
        }
    }

    #[test]
    fn an_addition_is_repeated_only_on_the_same_row_and_within_bounds() {
        let repeat = |latest: &str| add_five(Text).repeat(b"<6>", latest.as_bytes());
        assert_eq!(repeat("<99>"), Some("<104>".into()));
        assert_eq!(repeat("<-5>"), Some("<0>".into()));
        for latest in [
            "<196>",
            "<-6>",
            "[1>",
            "<1]",
            "<x>",
            "<>",
            "<",
            "",
            "<9223372036854775807>",
        ] {
            assert_eq!(repeat(latest), None, "{latest}");
        }
    }

    #[test]
    fn numbers_of_rows_change_their_length_but_not_their_scale() {
        let repeated = add_five(Integer).repeat(&[9, 2, 9], &[9, 126, 9]);
        assert_eq!(repeated.as_deref(), Some(&[9, 136, 1, 9][..]));
        assert_eq!(add_five(Integer).repeat(&[9, 2, 9], &[9, 2, 2, 9]), None);
        let repeat = |latest: &[u8]| add_five(Numeric).repeat(&[9, 2, 4, 6, 9], latest);
        assert_eq!(
            repeat(&[9, 2, 4, 127, 9]).as_deref(),
            Some(&[9, 3, 4, 132, 0, 9][..])
        );
        assert_eq!(repeat(&[9, 2, 4, 251, 9]).as_deref(), Some(&[9, 2, 4, 0, 9][..]));
        assert_eq!(repeat(&[9, 2, 2, 127, 9]), None);
        assert_eq!(Numeric.encode(-128, 0), [2, 0, 128]);
        assert_eq!(Numeric.decode(&[10, 0, 1, 1, 1, 1, 1, 1, 1, 1, 1]), None);
    }

    proptest! {
        #[test]
        fn numbers_are_read_as_written(digits: i64, shift in 0..64, scale: i64) {
            for (encoding, scale) in [(Text, 0), (Integer, 0), (Numeric, scale)] {
                let bytes = encoding.encode(digits >> shift, scale);
                prop_assert_eq!(encoding.decode(&bytes), Some((digits >> shift, scale)));
            }
        }
    }
}

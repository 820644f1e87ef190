//! The binary form of numeric: a sign, and groups of four decimal digits (base 10000).

use num_bigint::{BigInt, Sign};

use super::{malformed, take};
use crate::SqlResult;
use crate::types::numeric::{apply_modifier, checked, magnitude_digits, round};
use crate::value::Numeric;

const NEGATIVE: u16 = 0x4000;
const NAN: u16 = 0xc000;
const INFINITY: u16 = 0xd000;
const NEGATIVE_INFINITY: u16 = 0xf000;
/// The greatest scale that the format can hold.
const SCALE_MASK: u16 = 0x3fff;

/// Reads a number: the count of groups, the weight of the first one as a power of 10000, the sign,
/// the display scale, and the groups.
pub(super) fn read(bytes: &mut &[u8], modifier: i32) -> SqlResult<Numeric> {
    let groups = u16::from_be_bytes(take(bytes)?);
    let weight = i16::from_be_bytes(take(bytes)?);
    let sign = u16::from_be_bytes(take(bytes)?);
    let scale = u16::from_be_bytes(take(bytes)?);
    if scale > SCALE_MASK {
        return Err(malformed("invalid scale in external \"numeric\" value"));
    }
    let mut digits = String::with_capacity(usize::from(groups) * 4);
    for _ in 0..groups {
        let group = u16::from_be_bytes(take(bytes)?);
        if group > 9999 {
            return Err(malformed("invalid digit in external \"numeric\" value"));
        }
        digits.push_str(&format!("{group:04}"));
    }
    let value = match sign {
        NAN => Numeric::NaN,
        INFINITY => Numeric::Infinity,
        NEGATIVE_INFINITY => Numeric::NegativeInfinity,
        0 | NEGATIVE => {
            // The groups as an integer have this many digits after the point.
            let own_scale = (i64::from(groups) - i64::from(weight) - 1) * 4;
            let scale = i64::from(scale);
            // Digits beyond the display scale are truncated.
            let hidden = usize::try_from(own_scale - scale).unwrap_or(0).min(digits.len());
            digits.truncate(digits.len() - hidden);
            let own_scale = own_scale.min(scale);
            let magnitude = if digits.is_empty() {
                BigInt::ZERO
            } else {
                parse_digits(&digits)?
            };
            let integer = if sign == NEGATIVE { -magnitude } else { magnitude };
            match checked(bigdecimal::BigDecimal::new(integer, own_scale))? {
                Numeric::Finite(number) => Numeric::Finite(round(&number, scale)),
                special => special,
            }
        }
        _ => return Err(malformed("invalid sign in external \"numeric\" value")),
    };
    apply_modifier(value, modifier)
}

fn parse_digits(digits: &str) -> SqlResult<BigInt> {
    BigInt::parse_bytes(digits.as_bytes(), 10)
        .ok_or_else(|| malformed("invalid digit in external \"numeric\" value"))
}

/// Appends a number without groups of zeros at either end.
pub(super) fn write(value: &Numeric, out: &mut Vec<u8>) {
    // PostgreSQL sends a part of its own header as the scale of infinities.
    let special = |sign: u16, scale: u16| [0, 0, sign, scale];
    let header = match value {
        Numeric::NaN => special(NAN, 0),
        Numeric::Infinity => special(INFINITY, 32),
        Numeric::NegativeInfinity => special(NEGATIVE_INFINITY, 32),
        Numeric::Finite(number) => {
            let (integer, scale) = number.as_bigint_and_scale();
            let mut digits = magnitude_digits(&integer);
            // Groups begin at the point, so that the last one may need zeros.
            let missing = usize::try_from((-scale).rem_euclid(4)).unwrap_or(0);
            digits.extend(std::iter::repeat_n('0', missing));
            let after_point = scale.div_euclid(4) + i64::from(missing > 0);
            let mut groups: Vec<u16> = digits
                .as_bytes()
                .rchunks(4)
                .map(|group| {
                    group
                        .iter()
                        .fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'))
                })
                .collect();
            // The lowest group comes first here.
            while groups.last() == Some(&0) {
                groups.pop();
            }
            let weight = i64::try_from(groups.len()).unwrap_or(0) - after_point - 1;
            let trailing = groups.iter().take_while(|group| **group == 0).count();
            groups.drain(..trailing);
            let weight = if groups.is_empty() { 0 } else { weight };
            let sign = if integer.sign() == Sign::Minus {
                NEGATIVE
            } else {
                0
            };
            let header = [
                groups.len() as u16,
                weight as u16,
                sign,
                scale.clamp(0, SCALE_MASK.into()) as u16,
            ];
            out.extend(
                header
                    .into_iter()
                    .chain(groups.into_iter().rev())
                    .flat_map(u16::to_be_bytes),
            );
            return;
        }
    };
    out.extend(header.into_iter().flat_map(u16::to_be_bytes));
}

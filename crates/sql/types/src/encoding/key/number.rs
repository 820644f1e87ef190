//! numeric in keys.
//!
//! The first byte sorts the kinds of values: `01` -Infinity, `02` negative, `03` zero, `04`
//! positive, `05` Infinity, `06` NaN. Positive and negative numbers are written in base 100 as
//! 0.ddd × 100^e: the integer e, then each digit plus 1, then `00`. After `02`, all bits are
//! inverted.

use bigdecimal::BigDecimal;
use num_bigint::{BigInt, Sign};

use super::{END, Reader, append_integer};
use crate::SqlResult;
use crate::encoding::corrupt;
use crate::types::numeric::{checked, magnitude_digits, normalized};
use crate::value::Numeric;

const NEGATIVE_INFINITY: u8 = 1;
const NEGATIVE: u8 = 2;
const ZERO: u8 = 3;
const POSITIVE: u8 = 4;
const INFINITY: u8 = 5;
const NAN: u8 = 6;

pub(super) fn append(value: &Numeric, out: &mut Vec<u8>) {
    let number = match value {
        Numeric::NegativeInfinity => return out.push(NEGATIVE_INFINITY),
        Numeric::Infinity => return out.push(INFINITY),
        Numeric::NaN => return out.push(NAN),
        Numeric::Finite(number) => number,
    };
    let (integer, scale) = normalized(number);
    let is_negative = match integer.sign() {
        Sign::NoSign => return out.push(ZERO),
        sign => sign == Sign::Minus,
    };
    out.push(if is_negative { NEGATIVE } else { POSITIVE });
    let start = out.len();
    let mut digits = magnitude_digits(&integer);
    // Pairs of digits are aligned at the decimal point.
    if scale % 2 != 0 {
        digits.push('0');
    }
    let after_point = scale.div_euclid(2) + scale.rem_euclid(2);
    let pairs = digits.len().div_ceil(2) as i64;
    append_integer((pairs - after_point).into(), out);
    let mut bytes = digits.as_bytes();
    if bytes.len() % 2 == 1
        && let Some((first, rest)) = bytes.split_first()
    {
        out.push(first - b'0' + 1);
        bytes = rest;
    }
    out.extend(
        bytes
            .as_chunks::<2>()
            .0
            .iter()
            .map(|[high, low]| (high - b'0') * 10 + low - b'0' + 1),
    );
    out.push(END);
    if is_negative {
        out.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
    }
}

pub(super) fn take(reader: &mut Reader<'_>) -> SqlResult<Numeric> {
    let is_negative = match reader.byte()? {
        NEGATIVE_INFINITY => return Ok(Numeric::NegativeInfinity),
        INFINITY => return Ok(Numeric::Infinity),
        NAN => return Ok(Numeric::NaN),
        ZERO => return Ok(Numeric::Finite(BigDecimal::default())),
        NEGATIVE => true,
        POSITIVE => false,
        _ => return Err(corrupt("a number in a key")),
    };
    if is_negative {
        reader.mask = !reader.mask;
    }
    let exponent: i64 = reader.integer::<i32>()?.into();
    let mut digits = String::new();
    let mut pairs = 0;
    loop {
        match reader.byte()? {
            END => break,
            pair @ 1..=100 => {
                let pair = pair - 1;
                digits.extend([char::from(b'0' + pair / 10), char::from(b'0' + pair % 10)]);
                pairs += 1;
            }
            _ => return Err(corrupt("a number in a key")),
        }
    }
    if is_negative {
        reader.mask = !reader.mask;
    }
    let magnitude = BigInt::parse_bytes(digits.as_bytes(), 10).ok_or_else(|| corrupt("a number in a key"))?;
    let integer = if is_negative { -magnitude } else { magnitude };
    let (integer, scale) = normalized(&BigDecimal::new(integer, (pairs - exponent) * 2));
    checked(BigDecimal::new(integer, scale))
}

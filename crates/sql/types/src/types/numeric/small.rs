//! Numbers whose digits fit into 64 bits, as nearly all do. Their arithmetic allocates nothing.

use std::cmp::Ordering;

use bigdecimal::BigDecimal;
use num_traits::ToPrimitive;

use crate::value::Numeric;

/// The maximum scale. The limit of numeric is far beyond.
const MAX_SCALE: u32 = 36;

/// The number `digits` / 10^`scale`. An operation gives `None` if its result is not small.
#[derive(Clone, Copy, Debug)]
pub struct Small {
    /// All digits.
    pub digits: i64,
    /// The scale: the number of them after the point.
    pub scale: u32,
}

impl From<i64> for Small {
    fn from(digits: i64) -> Self {
        Self { digits, scale: 0 }
    }
}

impl From<Small> for Numeric {
    #[inline]
    fn from(small: Small) -> Self {
        Self::Finite(BigDecimal::new(small.digits.into(), small.scale.into()))
    }
}

impl Small {
    /// The same number with the same scale.
    #[inline]
    pub fn of(value: &Numeric) -> Option<Self> {
        let Numeric::Finite(number) = value else {
            return None;
        };
        let (digits, scale) = number.as_bigint_and_scale();
        Self::new(digits.to_i64()?, u32::try_from(scale).ok()?)
    }

    #[inline]
    fn new(digits: i64, scale: u32) -> Option<Self> {
        (scale <= MAX_SCALE).then_some(Self { digits, scale })
    }

    /// The digits of both numbers at the larger of their scales, and that scale.
    #[inline]
    fn aligned(self, other: Self) -> Option<(i64, i64, u32)> {
        let scale = self.scale.max(other.scale);
        let digits = |number: Self| {
            number
                .digits
                .checked_mul(10_i64.checked_pow(scale - number.scale)?)
        };
        Some((digits(self)?, digits(other)?, scale))
    }

    /// The sum.
    #[inline]
    pub fn checked_add(self, other: Self) -> Option<Self> {
        let (a, b, scale) = self.aligned(other)?;
        Self::new(a.checked_add(b)?, scale)
    }

    /// The difference.
    #[inline]
    pub fn checked_sub(self, other: Self) -> Option<Self> {
        let (a, b, scale) = self.aligned(other)?;
        Self::new(a.checked_sub(b)?, scale)
    }

    /// The product, with all its digits.
    #[inline]
    pub fn checked_mul(self, other: Self) -> Option<Self> {
        Self::new(self.digits.checked_mul(other.digits)?, self.scale + other.scale)
    }

    /// The nearest number with this scale, halves away from zero.
    #[inline]
    pub(super) fn checked_round(self, scale: u32) -> Option<Self> {
        let factor = 10_i64.checked_pow(scale.abs_diff(self.scale))?;
        let digits = match scale >= self.scale {
            true => self.digits.checked_mul(factor)?,
            false => self.digits.checked_add(factor / 2 * self.digits.signum())? / factor,
        };
        Self::new(digits, scale)
    }

    /// The number as a value of numeric(precision, scale). `None` also if it has too many digits.
    #[inline]
    pub(super) fn checked_fit(self, precision: i32, scale: i32) -> Option<Self> {
        let rounded = self.checked_round(u32::try_from(scale).ok()?)?;
        let limit = 10_u64.saturating_pow(precision.unsigned_abs());
        (rounded.digits.unsigned_abs() < limit).then_some(rounded)
    }

    /// Compares by value.
    #[inline]
    pub fn checked_cmp(self, other: Self) -> Option<Ordering> {
        self.aligned(other).map(|(a, b, _)| a.cmp(&b))
    }

    /// The nearest floating-point number, if one division of two exact ones gives it.
    #[inline]
    pub fn to_f64(self) -> Option<f64> {
        let divisor = 10_i64.checked_pow(self.scale)?;
        (self.digits.unsigned_abs() < 1 << f64::MANTISSA_DIGITS).then(|| self.digits as f64 / divisor as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::numeric::round;

    #[test]
    fn small_numbers_round_like_large_ones() {
        for digits in (-160_i64..160).chain([i64::MIN, i64::MAX]) {
            for scale in 0..5_u32 {
                let Some(found) = (Small { digits, scale: 2 }).checked_round(scale) else {
                    assert!(digits.unsigned_abs() > 160);
                    continue;
                };
                let expected = round(&BigDecimal::new(digits.into(), 2), scale.into());
                let expected = Small::of(&Numeric::Finite(expected)).unwrap();
                assert_eq!((found.digits, found.scale), (expected.digits, expected.scale));
            }
        }
    }

    #[test]
    fn the_precision_limits_the_rounded_number() {
        let fit = |digits: i64| {
            Small { digits, scale: 3 }
                .checked_fit(3, 2)
                .map(|found| found.digits)
        };
        assert_eq!(
            [9_994, 9_995, -9_994, -9_995].map(fit),
            [Some(999), None, Some(-999), None]
        );
    }
}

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

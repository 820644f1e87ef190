//! Converts between `f32` and the 16 bits of IEEE 754's half precision.

/// The least positive half. The subnormal ones are its multiples.
const LEAST: f32 = 1.0 / 16_777_216.0;
const LEAST_NORMAL: f32 = 1_024.0 * LEAST;
/// From this number on, the nearest half is infinite.
const OVERFLOW: f32 = 65_520.0;
const INFINITY: u16 = 0x7c00;
/// The mantissa of an `f32` has so many more bits.
const SHIFT: u32 = 13;
/// The difference of the biases, at the place of a half's exponent.
const BIAS: u32 = (127 - 15) << 10;

pub(super) fn widen(half: u16) -> f32 {
    let magnitude = match half & 0x7fff {
        subnormal @ ..0x400 => f32::from(subnormal) * LEAST,
        normal @ 0x400..INFINITY => f32::from_bits((u32::from(normal) + BIAS) << SHIFT),
        INFINITY => f32::INFINITY,
        _ => f32::NAN,
    };
    f32::from_bits(magnitude.to_bits() | (u32::from(half >> 15) << 31))
}

/// Rounds to the nearest half, and to an even one in a tie. The number is not NaN.
pub(super) fn narrow(number: f32) -> u16 {
    let (magnitude, bits) = (number.abs(), number.abs().to_bits());
    let half = if magnitude < LEAST_NORMAL {
        (magnitude / LEAST).round_ties_even() as u16
    } else if magnitude < OVERFLOW {
        let is_odd = (bits >> SHIFT) & 1;
        (((bits + 0xfff + is_odd) >> SHIFT) - BIAS) as u16
    } else {
        INFINITY
    };
    half | (u16::from(number.is_sign_negative()) << 15)
}

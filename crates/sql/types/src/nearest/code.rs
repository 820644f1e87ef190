//! What an entry holds of its value, and what that tells about its distance from a query.
//!
//! ```text
//! 1, constant, weight, spread, levels    a long dense vector; the numbers are little-endian f32
//! 2, the stored value                    any other
//! ```
//! The levels `u` are the offset `r` from the centroid `c`, rounded to four bits. With
//! `k = <r,r> / <u,r>`, the product `k <u,y>` estimates `<r,y>` for any `y` without bias, and its
//! standard deviation is `|y| |k u - r| / sqrt(dimensions)`. So for a query `q`:
//!
//! ```text
//! |q - c - r|² ≈ |q - c|² + (<r,r> + 2 k <u,c>) - 2 k <u,q>        y = q - c
//!   -<q, c + r> ≈ -<q,c>                         -   k <u,q>        y = q
//! ```
//! The first term is the same for a whole list, so a storage node needs no centroid for the rest.

use std::sync::Arc;

use super::features::{Point, product};
use crate::types::vector::{Metric, Vector};
use crate::{Datum, Oid};

const QUANTIZED: u8 = 1;
const WHOLE: u8 = 2;
/// With fewer dimensions a value is short anyway, and the errors are not normally distributed.
const MIN_QUANTIZED: usize = 32;
/// The best distance between 16 levels for a normal distribution, in standard deviations.
const STEP: f64 = 0.335;
/// The level of zero, which lies between two others.
const MIDDLE: f32 = 7.5;

pub(super) fn is_quantized(metric: Metric, vector: &Vector) -> bool {
    metric != Metric::L1 && matches!(vector, Vector::Dense(_, elements) if elements.len() >= MIN_QUANTIZED)
}

pub(super) fn whole(stored: &[u8]) -> Vec<u8> {
    [&[WHOLE], stored].concat()
}

pub(super) fn quantized(metric: Metric, features: &[f32], centroid: &[f32]) -> Vec<u8> {
    let offset: Vec<f32> = features.iter().zip(centroid).map(|(a, b)| a - b).collect();
    let (square, dimensions) = (product(&offset, &offset), offset.len() as f64);
    let step = (((square / dimensions).sqrt() * STEP) as f32).max(f32::MIN_POSITIVE);
    let level = |it: &f32| ((it / step + 8.0) as u8).min(15);
    let levels: Vec<u8> = offset.iter().map(level).collect();
    let rounded: Vec<f32> = levels.iter().map(|level| f32::from(*level) - MIDDLE).collect();
    let factor = match product(&rounded, &offset) {
        along if along > 0.0 => square / along,
        _ => 0.0,
    };
    let error = ((factor * factor * product(&rounded, &rounded) - square).max(0.0) / dimensions).sqrt();
    let numbers = match metric {
        Metric::InnerProduct => [0.0, factor, error],
        _ => [
            square + 2.0 * factor * product(&rounded, centroid),
            2.0 * factor,
            2.0 * error,
        ],
    };
    let mut code = vec![QUANTIZED];
    code.extend(numbers.into_iter().flat_map(|it| (it as f32).to_le_bytes()));
    // A byte has a level of each half, so that its readers go through both halves in order.
    let (low, high) = levels.split_at(levels.len().div_ceil(2));
    let high = high.iter().chain(&[0]);
    code.extend(low.iter().zip(high).map(|(low, high)| low | (high << 4)));
    code
}

/// What a code tells about a distance.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Score {
    /// The distance, or for a quantized code its estimate without the term of the list.
    pub value: f32,
    /// The standard deviation of that estimate, for a `y` of length 1.
    pub spread: f32,
}

impl Score {
    /// That of a code which does not suit the query. Its row is read first.
    const UNKNOWN: Self = Self {
        value: f32::MIN,
        spread: 0.0,
    };

    /// As a storage node returns it.
    pub fn to_bytes(self) -> [u8; 8] {
        (u64::from(self.value.to_bits()) | (u64::from(self.spread.to_bits()) << 32)).to_le_bytes()
    }

    /// The reverse of [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; 8]) -> Self {
        let both = u64::from_le_bytes(bytes);
        Self {
            value: f32::from_bits(both as u32),
            spread: f32::from_bits((both >> 32) as u32),
        }
    }
}

/// Scores codes for one query.
#[derive(Clone, Debug)]
pub struct Scorer(Form);

#[derive(Clone, Debug)]
enum Form {
    /// With an even number of steps, and their sum.
    Quantized(Point, f32),
    Whole(Metric, Oid, Arc<[u8]>, Vector),
}

impl Scorer {
    pub(super) fn quantized(mut point: Point) -> Self {
        point.steps.resize(point.steps.len().next_multiple_of(2), 0);
        let sum: i64 = point.steps.iter().map(|step| i64::from(*step)).sum();
        Self(Form::Quantized(point, sum as f32))
    }

    pub(super) fn whole(metric: Metric, query: &Datum) -> Option<Self> {
        let Datum::Opaque(ty, bytes) = query else {
            return None;
        };
        let vector = Vector::stored(*ty, bytes);
        Some(Self(Form::Whole(metric, *ty, bytes.clone(), vector)))
    }

    pub(super) fn is_quantized(&self) -> bool {
        matches!(self.0, Form::Quantized(..))
    }

    /// The score of a code.
    pub fn score(&self, code: &[u8]) -> Score {
        let found = match (&self.0, code) {
            (Form::Quantized(point, sum), [QUANTIZED, rest @ ..]) => estimate(point, *sum, rest),
            (Form::Whole(metric, ty, _, query), [WHOLE, stored @ ..]) => {
                let distance = metric.between(&Vector::stored(*ty, stored), query).ok();
                distance.map(|distance| Score {
                    // Rounding must not raise a lower bound.
                    value: (distance as f32).next_down(),
                    spread: 0.0,
                })
            }
            _ => None,
        };
        found.unwrap_or(Score::UNKNOWN)
    }

    /// About the steps of ten nanoseconds that [`Self::score`] takes.
    pub fn work(&self, code: &[u8]) -> usize {
        4 + match &self.0 {
            Form::Quantized(..) => code.len() / 32,
            Form::Whole(_, _, query, _) => (code.len() + query.len()) / 16,
        }
    }

    /// Appends it to a program for storage nodes.
    pub fn write(&self, out: &mut Vec<u8>) {
        match &self.0 {
            Form::Quantized(point, _) => {
                out.push(QUANTIZED);
                out.extend(point.scale.to_le_bytes());
                out.extend(point.steps.iter().flat_map(|step| step.to_le_bytes()));
            }
            Form::Whole(metric, ty, bytes, _) => {
                out.extend([WHOLE, *metric as u8]);
                out.extend(ty.0.to_le_bytes());
                out.extend_from_slice(bytes);
            }
        }
    }

    /// The reverse of [`Self::write`]. `None`: the bytes are something else.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        match *bytes {
            [QUANTIZED, a, b, c, d, ref steps @ ..] => {
                let steps = steps.as_chunks().0.iter();
                Some(Self::quantized(Point {
                    steps: steps.map(|step| i16::from_le_bytes(*step)).collect(),
                    scale: f32::from_le_bytes([a, b, c, d]),
                }))
            }
            [WHOLE, metric, a, b, c, d, ref stored @ ..] => {
                let query = Datum::Opaque(Oid(u32::from_le_bytes([a, b, c, d])), stored.into());
                Self::whole(*Metric::ALL.get(usize::from(metric))?, &query)
            }
            _ => None,
        }
    }
}

fn estimate(point: &Point, sum: f32, code: &[u8]) -> Option<Score> {
    let (constant, code) = code.split_first_chunk()?;
    let (weight, code) = code.split_first_chunk()?;
    let (spread, levels) = code.split_first_chunk()?;
    if 2 * levels.len() != point.steps.len() {
        return None;
    }
    let (low, high) = point.steps.split_at(levels.len());
    let steps = half_product(levels, low, 0).wrapping_add(half_product(levels, high, 4));
    let along = (steps as f32 - MIDDLE * sum) * point.scale;
    Some(Score {
        value: f32::from_le_bytes(*constant) - f32::from_le_bytes(*weight) * along,
        spread: f32::from_le_bytes(*spread),
    })
}

#[inline]
fn half_product(levels: &[u8], steps: &[i16], shift: u32) -> i32 {
    let terms = levels.iter().zip(steps);
    terms.fold(0, |sum: i32, (both, step)| {
        sum.wrapping_add(i32::from(both.wrapping_shr(shift) & 15).wrapping_mul(i32::from(*step)))
    })
}

//! The point in Euclidean space that stands for a value, so that near values have near points.

use crate::types::vector::{Metric, Vector};
use crate::{Oid, Type};

/// Longer sparse vectors and bit strings are folded into so many dimensions.
const FOLDED: usize = 1_024;
/// Larger elements are cut, so that no square overflows.
const MAX_MAGNITUDE: f64 = 1e12;
/// The greatest magnitude in a [`Point`]. Its products with 4,000 levels still fit an `i32`.
const MAX_STEPS: f32 = 16_383.0;

/// A point in integers, whose products are exact in any order, and so can be vectorized.
#[derive(Clone, Debug)]
pub(super) struct Point {
    pub(super) steps: Vec<i16>,
    /// The length of a step.
    pub(super) scale: f32,
}

impl Point {
    pub(super) fn new(features: &[f32]) -> Self {
        let (steps, scale) = in_steps(features, MAX_STEPS);
        Self { steps, scale }
    }
}

/// The nearest multiples of a step of which the greatest magnitude has `max_steps`, and that step.
pub(super) fn in_steps(features: &[f32], max_steps: f32) -> (Vec<i16>, f32) {
    let greatest = features.iter().fold(0.0, |max: f32, it| max.max(it.abs()));
    let scale = (greatest / max_steps).max(f32::MIN_POSITIVE);
    let nearest = |it: &f32| (it / scale + 0.5_f32.copysign(*it)) as i16;
    (features.iter().map(nearest).collect(), scale)
}

/// The inner product in double precision.
pub(super) fn product(a: &[f32], b: &[f32]) -> f64 {
    let terms = a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b));
    terms.fold(0.0, |sum, term| sum + term)
}

/// The output of SplitMix64 for the state with this number.
pub(super) fn mixed(number: u64) -> u64 {
    let mut bits = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// How many features the values of a type have, whose typmod is their dimensions.
pub fn feature_count(ty: Type) -> usize {
    let dimensions = usize::try_from(ty.modifier).unwrap_or(1);
    match ty.oid {
        Oid::VECTOR | Oid::HALFVEC => dimensions,
        _ => dimensions.min(FOLDED),
    }
}

/// The features of a value. `None`: it has no distance, as a zero vector has no angle.
pub fn features(metric: Metric, vector: &Vector) -> Option<Vec<f32>> {
    let factor = match metric {
        Metric::Cosine => 1.0 / Some(vector.norm()).filter(|norm| *norm > 0.0)?,
        Metric::Jaccard => 1.0 / vector.norm().max(1.0),
        _ => 1.0,
    };
    let scaled = |element: f32| (f64::from(element) * factor).clamp(-MAX_MAGNITUDE, MAX_MAGNITUDE) as f32;
    let mut point = match vector {
        Vector::Dense(_, elements) => elements.iter().map(|element| scaled(*element)).collect(),
        Vector::Sparse(dimensions, pairs) => folded(
            *dimensions,
            pairs.iter().map(|(at, element)| (*at as usize, scaled(*element))),
        ),
        Vector::Bits(length, groups) => {
            let ones = (0..*length).filter(|at| groups[at / 7] & (0x40 >> (at % 7)) != 0);
            folded(*length, ones.map(|at| (at, scaled(1.0))))
        }
    };
    rotate(&mut point);
    Some(point)
}

/// A count sketch, which keeps inner products on average.
fn folded(dimensions: usize, elements: impl Iterator<Item = (usize, f32)>) -> Vec<f32> {
    let mut point = vec![0.0; dimensions.clamp(1, FOLDED)];
    for (at, element) in elements {
        let hash = if dimensions > FOLDED {
            mixed(at as u64)
        } else {
            at as u64
        };
        if let Some(feature) = point.get_mut((hash % FOLDED as u64) as usize) {
            *feature += if hash >> 63 == 0 { element } else { -element };
        }
    }
    point
}

/// A fixed pseudo-random rotation. It spreads a few large elements over all dimensions, so that one
/// step size suits them all.
fn rotate(point: &mut [f32]) {
    let Some(block) = point.len().checked_ilog2().map(|bits| 1_usize << bits) else {
        return;
    };
    let last = point.len() - block;
    for (round, start) in (0_u64..).zip([0, last, 0, last]) {
        for (word, features) in (round << 32..).zip(point.chunks_mut(64)) {
            let signs = mixed(word);
            for (bit, feature) in features.iter_mut().enumerate() {
                *feature = f32::from_bits(feature.to_bits() ^ (((signs >> bit) as u32) << 31));
            }
        }
        hadamard(&mut point[start..start + block]);
        // The two blocks may hardly overlap.
        point.rotate_left(block / 3);
    }
}

/// The Walsh-Hadamard transform of a block whose length is a power of two. It keeps lengths.
fn hadamard(block: &mut [f32]) {
    for width in (0..block.len().ilog2()).map(|level| 1 << level) {
        for pair in block.chunks_exact_mut(2 * width) {
            let (low, high) = pair.split_at_mut(width);
            for (a, b) in low.iter_mut().zip(high) {
                (*a, *b) = (*a + *b, *a - *b);
            }
        }
    }
    let factor = 1.0 / (block.len() as f32).sqrt();
    block.iter_mut().for_each(|feature| *feature *= factor);
}

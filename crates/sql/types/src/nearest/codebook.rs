//! The centroids of the lists of a vector index. They are a part of its descriptor, so whoever has
//! a snapshot's catalog has the centroids of that snapshot's entries.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::UNDIRECTED_LIST;
use super::features::{Point, in_steps};
use crate::interrupt::tick;

/// A centroid is rounded to so many steps on each side of zero. Its error only makes the offsets of
/// the vectors a little longer.
const MAX_LEVEL: i16 = 28;
/// The character of the level 0. JSON needs no escape for any from `#` to `[`.
const ZERO: i16 = b'?' as i16;

/// Centroids, as offsets from the mean of all vectors.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Centroids {
    /// Those of one centroid after the other.
    levels: Vec<i16>,
    /// For each centroid, the length of its steps and the square of its length.
    sizes: Vec<(f32, f32)>,
}

#[inline]
fn product(a: &[i16], b: &[i16]) -> i32 {
    let terms = a.iter().zip(b);
    terms.fold(0, |sum: i32, (a, b)| {
        sum.wrapping_add(i32::from(*a).wrapping_mul(i32::from(*b)))
    })
}

impl Centroids {
    pub(super) fn len(&self) -> usize {
        self.sizes.len()
    }

    pub(super) fn push(&mut self, centroid: &[f32]) {
        let (levels, scale) = in_steps(centroid, MAX_LEVEL.into());
        self.push_levels(&levels, scale);
    }

    fn push_levels(&mut self, levels: &[i16], scale: f32) {
        self.sizes
            .push((scale, scale * scale * product(levels, levels) as f32));
        self.levels.extend_from_slice(levels);
    }

    fn levels(&self, list: usize) -> &[i16] {
        let dimensions = self.levels.len() / self.len();
        &self.levels[list * dimensions..][..dimensions]
    }

    /// The inner product of a centroid and a point.
    pub(super) fn product(&self, list: usize, point: &Point) -> f32 {
        self.sizes[list].0 * point.scale * product(self.levels(list), &point.steps) as f32
    }

    /// The square of their distance, less the square of the point's length.
    pub(super) fn remoteness(&self, list: usize, point: &Point) -> f32 {
        self.sizes[list].1 - 2.0 * self.product(list, point)
    }

    /// The first of the nearest centroids.
    pub(super) fn nearest(&self, point: &Point) -> usize {
        tick(self.levels.len() / 16);
        let all = (0..self.len()).map(|list| (self.remoteness(list, point), list));
        all.min_by(|a, b| a.0.total_cmp(&b.0)).map_or(0, |(_, list)| list)
    }
}

#[derive(PartialEq)]
struct Contents {
    rows: u64,
    mean: Vec<f32>,
    centroids: Centroids,
}

/// The centroids of one generation of an index's entries. It is immutable, and cheap to clone.
#[derive(Clone, Serialize, Deserialize)]
#[serde(into = "Stored", try_from = "Stored")]
pub struct Codebook(Arc<Contents>);

impl Codebook {
    pub(super) fn new(rows: u64, mean: Vec<f32>, centroids: Centroids) -> Self {
        Self(Arc::new(Contents {
            rows,
            mean,
            centroids,
        }))
    }

    /// About how many vectors the index had when it was trained.
    pub fn rows(&self) -> u64 {
        self.0.rows
    }

    /// How many lists have a centroid.
    pub fn lists(&self) -> usize {
        self.0.centroids.len()
    }

    pub(super) fn dimensions(&self) -> usize {
        self.0.mean.len()
    }

    pub(super) fn mean(&self) -> &[f32] {
        &self.0.mean
    }

    pub(super) fn centroids(&self) -> &Centroids {
        &self.0.centroids
    }

    /// Subtracts the mean from features. Returns their list and its centroid.
    pub(super) fn place(&self, features: &mut [f32]) -> (u16, Vec<f32>) {
        subtract(features, self.mean());
        let centroids = self.centroids();
        let list = centroids.nearest(&Point::new(features));
        let (levels, (scale, _)) = (centroids.levels(list).iter(), centroids.sizes[list]);
        (
            list as u16,
            levels.map(|level| f32::from(*level) * scale).collect(),
        )
    }
}

pub(super) fn subtract(features: &mut [f32], mean: &[f32]) {
    features.iter_mut().zip(mean).for_each(|(it, mean)| *it -= mean);
}

impl PartialEq for Codebook {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl fmt::Debug for Codebook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Codebook({} lists for {} rows)", self.lists(), self.rows())
    }
}

/// Floating-point numbers are stored as their bits, which every reader gets back exactly.
#[derive(Serialize, Deserialize)]
struct Stored {
    rows: u64,
    mean: Vec<u32>,
    scales: Vec<u32>,
    /// A character for each dimension of each centroid.
    levels: String,
}

impl From<Codebook> for Stored {
    fn from(book: Codebook) -> Self {
        let Centroids { levels, sizes } = book.centroids();
        Self {
            rows: book.rows(),
            mean: book.mean().iter().map(|mean| mean.to_bits()).collect(),
            scales: sizes.iter().map(|(scale, _)| scale.to_bits()).collect(),
            levels: levels.iter().map(|it| char::from((it + ZERO) as u8)).collect(),
        }
    }
}

impl TryFrom<Stored> for Codebook {
    type Error = &'static str;

    fn try_from(stored: Stored) -> Result<Self, Self::Error> {
        let (dimensions, lists) = (stored.mean.len(), stored.scales.len());
        let levels: Vec<i16> = stored.levels.bytes().map(|it| i16::from(it) - ZERO).collect();
        if levels.is_empty() || levels.len() != dimensions * lists || lists > UNDIRECTED_LIST.into() {
            return Err("the centroids of a vector index are incomplete");
        }
        let mut centroids = Centroids::default();
        for (levels, scale) in levels.chunks_exact(dimensions).zip(stored.scales) {
            centroids.push_levels(levels, f32::from_bits(scale));
        }
        let mean = stored.mean.into_iter().map(f32::from_bits).collect();
        Ok(Self::new(stored.rows, mean, centroids))
    }
}

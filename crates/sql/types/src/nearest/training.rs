//! Finds centroids by k-means. The same sample always gives the same ones.

use super::codebook::{Centroids, Codebook, subtract};
use super::features::{Point, mixed, product};
use crate::SqlResult;
use crate::interrupt::{self, tick};

/// Fewer vectors need no lists, because a search would read them all anyway.
pub const MIN_ROWS: u64 = 1_000;
/// So many vectors of a sample are used for each list, if it has them.
pub const SAMPLES_PER_LIST: usize = 32;
const MIN_SAMPLES_PER_LIST: usize = 4;
/// A shorter list costs more to find than to read.
const MIN_LIST_ROWS: u64 = 128;
/// Each insert compares its vector with all centroids.
const MAX_LISTS: usize = 2_048;
const ROUNDS: usize = 6;
/// A stored number with its comma.
const NUMBER_BYTES: usize = 11;

/// How many lists a codebook can have whose stored form has at most so many bytes.
pub fn max_lists(features: usize, bytes: usize) -> usize {
    (bytes.saturating_sub(features * NUMBER_BYTES) / (features + NUMBER_BYTES)).min(MAX_LISTS)
}

/// The codebook for so many vectors, from the features of some in random order. `None`: one list
/// will do.
pub fn train(mut sample: Vec<Vec<f32>>, rows: u64, max_lists: usize) -> SqlResult<Option<Codebook>> {
    let dimensions = sample.first().map_or(0, Vec::len);
    sample.retain(|features| features.len() == dimensions);
    let lists = ((rows / MIN_LIST_ROWS).min(2 * rows.isqrt()) as usize)
        .min(max_lists)
        .min(sample.len() / MIN_SAMPLES_PER_LIST);
    if rows < MIN_ROWS || lists < 2 || dimensions == 0 {
        return Ok(None);
    }
    sample.truncate(lists * SAMPLES_PER_LIST);
    interrupt::catch(|| {
        let mean = mean_of(&sample.iter().collect::<Vec<_>>());
        sample.iter_mut().for_each(|features| subtract(features, &mean));
        let points: Vec<Point> = sample.iter().map(|features| Point::new(features)).collect();
        let mut centroids = seeds(&sample, &points, lists);
        for _ in 0..ROUNDS {
            let mut members = vec![Vec::new(); centroids.len()];
            for (features, point) in sample.iter().zip(&points) {
                members[centroids.nearest(point)].push(features);
            }
            centroids = Centroids::default();
            for members in members.iter().filter(|members| !members.is_empty()) {
                centroids.push(&mean_of(members));
            }
        }
        Ok(Some(Codebook::new(rows, mean, centroids)))
    })
}

fn mean_of(members: &[&Vec<f32>]) -> Vec<f32> {
    let mut sums = vec![0.0; members.first().map_or(0, |first| first.len())];
    for features in members {
        tick(features.len());
        for (sum, feature) in sums.iter_mut().zip(features.iter()) {
            *sum += f64::from(*feature);
        }
    }
    let count = members.len() as f64;
    sums.into_iter().map(|sum| (sum / count) as f32).collect()
}

/// k-means++: the chance of a vector to be the next seed grows with the square of its distance from
/// the earlier ones.
fn seeds(sample: &[Vec<f32>], points: &[Point], lists: usize) -> Centroids {
    let squares: Vec<f64> = sample.iter().map(|it| product(it, it)).collect();
    let (mut seeds, mut chances, mut next) = (Centroids::default(), vec![f64::INFINITY; sample.len()], 0);
    for list in 0..lists {
        seeds.push(&sample[next]);
        for ((chance, point), square) in chances.iter_mut().zip(points).zip(&squares) {
            tick(4 + point.steps.len() / 16);
            *chance = chance.min((square + f64::from(seeds.remoteness(list, point))).max(0.0));
        }
        let fraction = (mixed(list as u64) >> 11) as f64 / (1_u64 << 53) as f64;
        let mut rest = fraction * chances.iter().sum::<f64>();
        let is_drawn = |chance: &f64| {
            rest -= chance;
            rest < 0.0
        };
        match chances.iter().position(is_drawn) {
            Some(drawn) => next = drawn,
            None => break,
        }
    }
    seeds
}

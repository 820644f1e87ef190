//! The distribution of a column's values, from those in a sample.

use meridian_sql_ir::statistics::ColumnStatistics;
use meridian_sql_types::Datum;
use meridian_sql_types::memory::size;
use meridian_sql_types::types::order::compare;

/// Wider values are neither compared nor kept. They count as distinct.
const MAX_WIDTH: usize = 1_024;
/// A value must be seen about so often for its frequency to be trusted.
const TRUSTED_COUNT: f64 = 10.0;
/// A common value is at least so many times as frequent as the average of the others.
const COMMON_FACTOR: f64 = 1.25;

/// The values of a column or an expression in a sample.
#[derive(Default)]
pub(super) struct Values {
    /// Each with the number of its block.
    ordered: Vec<(Datum, u32)>,
    nulls: usize,
    /// Those that are too wide, or have no order.
    others: usize,
    bytes: usize,
}

/// Equal values.
struct EqualValues<'a> {
    values: &'a [(Datum, u32)],
    /// In how many blocks they are. Neighbours tend to be alike, so they are evidence only once.
    blocks: usize,
    is_common: bool,
}

impl Values {
    /// Adds a value, and returns how much memory that has allocated for it.
    pub(super) fn add(&mut self, value: Datum, block: u32) -> usize {
        if value.is_null() {
            self.nulls += 1;
            return 0;
        }
        let (width, heap) = (width(&value), size::heap(&value));
        self.bytes += width;
        if width > MAX_WIDTH || !has_order(&value) {
            self.others += 1;
            return 0;
        }
        self.ordered.push((value, block));
        heap
    }

    /// Adds a value of which only the length is known.
    pub(super) fn add_large(&mut self, length: usize) {
        self.bytes += length;
        self.others += 1;
    }

    /// `rows`: of how many these are a sample. `target`: the limit of most common values, and of
    /// histogram buckets.
    pub(super) fn distribution(mut self, rows: f64, target: usize) -> Option<ColumnStatistics> {
        let present = (self.ordered.len() + self.others) as f64;
        let sampled = present + self.nulls as f64;
        if sampled == 0.0 || target == 0 {
            return None;
        }
        let fraction = (sampled / rows).min(1.0);
        self.ordered
            .sort_unstable_by(|a, b| compare(&a.0, &b.0).then(a.1.cmp(&b.1)));
        let equal = self.ordered.chunk_by(|a, b| compare(&a.0, &b.0).is_eq());
        let mut runs: Vec<EqualValues<'_>> = equal.map(EqualValues::new).collect();
        let distinct = distinct(&runs, self.others, fraction);
        let common = take_common(&mut runs, present, distinct, fraction, target);
        let common = common.into_iter().map(|(value, count)| (value, count / sampled));
        Some(ColumnStatistics {
            null_fraction: self.nulls as f64 / sampled,
            width: self.bytes as f64 / present.max(1.0),
            distinct,
            common: common.collect(),
            histogram: histogram(&runs, target),
        })
    }
}

impl<'a> EqualValues<'a> {
    fn new(values: &'a [(Datum, u32)]) -> Self {
        Self {
            values,
            blocks: values.chunk_by(|a, b| a.1 == b.1).count(),
            is_common: false,
        }
    }
}

/// The number of distinct values by Haas and Stokes' estimator Duj1, for a sample of this fraction
/// of the rows.
fn distinct(runs: &[EqualValues<'_>], others: usize, fraction: f64) -> f64 {
    let seen = (runs.len() + others) as f64;
    let once = (runs.iter().filter(|run| run.blocks == 1).count() + others) as f64;
    let size = (runs.iter().map(|run| run.blocks).sum::<usize>() + others) as f64;
    (seen / (1.0 - (1.0 - fraction) * once / size.max(1.0))).round()
}

/// Marks the most common values, and returns them with their counts.
fn take_common(
    runs: &mut [EqualValues<'_>],
    mut count: f64,
    mut distinct: f64,
    fraction: f64,
    target: usize,
) -> Vec<(Datum, f64)> {
    let is_complete = runs.len() <= target && runs.iter().all(|run| run.blocks > 1);
    let least_blocks = TRUSTED_COUNT * (1.0 - fraction);
    let mut candidates: Vec<_> = runs.iter_mut().filter(|run| run.blocks > 1).collect();
    candidates.sort_by_key(|run| std::cmp::Reverse(run.values.len()));
    let mut common = Vec::new();
    for run in candidates.into_iter().take(target) {
        let own = run.values.len() as f64;
        let stands_out = run.blocks as f64 >= least_blocks && own > COMMON_FACTOR * count / distinct;
        if is_complete || fraction == 1.0 || stands_out {
            run.is_common = true;
            common.extend(run.values.first().map(|(value, _)| (value.clone(), own)));
            (count, distinct) = (count - own, (distinct - 1.0).max(1.0));
        }
    }
    common
}

fn histogram(runs: &[EqualValues<'_>], target: usize) -> Vec<Datum> {
    let rest = || runs.iter().filter(|run| !run.is_common);
    let values: Vec<&Datum> = rest()
        .flat_map(|run| run.values)
        .map(|(value, _)| value)
        .collect();
    evenly(&values, rest().count().min(target + 1))
        .map(|value| (*value).clone())
        .collect()
}

/// So many values at equal distances, with the first and the last. None if that is less than two.
pub(super) fn evenly<T>(values: &[T], count: usize) -> impl Iterator<Item = &T> {
    let numbers = 0..if count < 2 { 0 } else { count };
    numbers.filter_map(move |number| values.get(number * values.len().saturating_sub(1) / (count - 1)))
}

fn has_order(value: &Datum) -> bool {
    match value {
        Datum::Json(_) => false,
        Datum::Array(array) => array.values.iter().all(has_order),
        _ => true,
    }
}

/// About how many bytes PostgreSQL needs for a value.
fn width(value: &Datum) -> usize {
    match value {
        Datum::Null => 0,
        Datum::Bool(_) => 1,
        Datum::Int2(_) => 2,
        Datum::Int4(_) | Datum::Float4(_) | Datum::Date(_) | Datum::Oid(_) | Datum::Enum(_) => 4,
        Datum::TimeTz(..) => 12,
        Datum::Interval(_) | Datum::Uuid(_) => 16,
        Datum::Text(text) | Datum::Json(text) => text.len() + 1,
        Datum::Bytea(bytes) => bytes.len() + 1,
        Datum::Opaque(_, bytes) => bytes.len(),
        Datum::Array(array) => {
            21 + array
                .values
                .iter()
                .map(|value| width(value).max(1))
                .sum::<usize>()
        }
        Datum::Numeric(_) | Datum::Jsonb(_) | Datum::Record(_) | Datum::Range(_) => {
            meridian_sql_executor::encode_value(value).len()
        }
        _ => 8,
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::random::Random;

    use super::*;

    /// From about 30,000 of a million rows, which are drawn in blocks of this size.
    fn sampled(block_rows: u32, value: fn(u32) -> Option<u32>) -> ColumnStatistics {
        let (mut values, random) = (Values::default(), Random::new(1, |_| {}));
        for block in (0..1_000_000 / block_rows).filter(|_| random.fraction() < 0.03) {
            for row in block * block_rows..(block + 1) * block_rows {
                values.add(value(row).map_or(Datum::Null, |n| Datum::Int8(n.into())), block);
            }
        }
        values.distribution(1e6, 100).unwrap()
    }

    #[test]
    fn distinct_values_are_estimated_also_if_neighbours_are_alike() {
        for block_rows in [1, 64] {
            for (found, expected) in [
                (sampled(block_rows, Some), 1e6),
                (sampled(block_rows, |row| Some(row / 4)), 250_000.0),
                (sampled(block_rows, |row| Some(row % 20_011)), 20_011.0),
                (sampled(block_rows, |row| Some(row % 7)), 7.0),
            ] {
                let ratio = found.distinct / expected;
                assert!((0.8..1.25).contains(&ratio), "{block_rows} {expected}: {ratio}");
                assert_eq!(found.common.len(), if expected == 7.0 { 7 } else { 0 });
            }
        }
    }

    #[test]
    fn nulls_and_common_values_are_not_in_the_histogram() {
        let found = sampled(1, |row| [None, Some(0), Some(0), Some(row)][row as usize % 4]);
        assert!((found.null_fraction - 0.25).abs() < 0.01);
        assert!(matches!(found.common[..], [(Datum::Int8(0), share)] if (share - 0.5).abs() < 0.01));
        assert_eq!(found.histogram.len(), 101);
        for (number, bound) in (0..).zip(&found.histogram) {
            assert!((bound.as_int().unwrap() - number * 10_000).abs() < 20_000);
        }
    }
}

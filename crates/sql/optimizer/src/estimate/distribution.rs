//! Selectivities for a column, from its most common values (MCVs) and its histogram.

use std::cmp::Ordering;

use meridian_sql_ir::collated::key_of;
use meridian_sql_ir::statistics::ColumnStatistics;
use meridian_sql_types::Datum;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::types::{numeric, order};

use super::{DEFAULT_DISTINCT, DEFAULT_ROWS};
use crate::cost::count;

/// The fraction of NULLs in a column without statistics.
const DEFAULT_NULLS: f64 = 0.005;

/// How the values of a column are distributed.
#[derive(Clone, Copy)]
pub struct Distribution<'a> {
    statistics: Option<&'a ColumnStatistics>,
    pub(super) rows: f64,
    pub(super) distinct: f64,
    pub(super) nulls: f64,
    /// The collation whose sort keys stand for the texts of the statistics.
    collation: Option<Collation>,
}

impl Default for Distribution<'_> {
    fn default() -> Self {
        Self::new(None, DEFAULT_ROWS, DEFAULT_DISTINCT, true)
    }
}

impl<'a> Distribution<'a> {
    /// The distribution of `distinct` values over `rows` rows.
    pub fn new(
        statistics: Option<&'a ColumnStatistics>,
        rows: f64,
        distinct: f64,
        is_nullable: bool,
    ) -> Self {
        let nulls = statistics.map_or(DEFAULT_NULLS, |known| known.null_fraction);
        Self {
            statistics,
            rows,
            distinct: distinct.min(rows).max(1.0),
            nulls: if is_nullable { nulls } else { 0.0 },
            collation: None,
        }
    }

    /// That of the sort keys of its texts.
    pub(super) fn of_sort_keys(self, collation: Collation) -> Self {
        Self {
            collation: Some(collation),
            ..self
        }
    }

    /// Compares a value of the statistics with another.
    fn compare(&self, known: &Datum, value: &Datum) -> Ordering {
        match (self.collation, known, value) {
            (Some(collation), Datum::Text(text), Datum::Bytea(key)) => {
                key_of(text, collation).as_slice().cmp(key)
            }
            _ => order::compare(known, value),
        }
    }

    fn common(&self) -> &'a [(Datum, f64)] {
        self.statistics.map_or(&[], |known| &known.common)
    }

    /// The fraction of the rows with a value that is not among the most common.
    fn rest(&self) -> f64 {
        let common: f64 = self.common().iter().map(|(_, fraction)| fraction).sum();
        (1.0 - self.nulls - common).max(0.0)
    }

    /// The selectivity of equality with a value, which may be unknown.
    pub fn equal(&self, value: Option<&Datum>) -> f64 {
        let Some(value) = value else {
            return (1.0 - self.nulls) / self.distinct;
        };
        let mut common = self.common().iter();
        match common.find(|(known, _)| self.compare(known, value).is_eq()) {
            Some((_, fraction)) => *fraction,
            None if value.is_null() => 0.0,
            None => self.rest() / (self.distinct - count(self.common().len())).max(1.0),
        }
    }

    /// The selectivity of equality with one of these values.
    pub fn any(&self, values: &[Datum]) -> f64 {
        // A long list is estimated from some of its elements.
        let tried = values.iter().step_by(values.len() / 32 + 1);
        let scale = count(values.len()) / count(tried.len().max(1));
        (tried.map(|value| self.equal(Some(value))).sum::<f64>() * scale).min(1.0)
    }

    /// The selectivity of `<` or `<=` with a value. `None`: unknown.
    pub fn below(&self, value: &Datum, is_included: bool) -> Option<f64> {
        let histogram = &self.statistics?.histogram;
        let is_below = |known: &Datum| match self.compare(known, value) {
            Ordering::Equal => is_included,
            order => order.is_lt(),
        };
        if self.collation.is_some() {
            // The histogram is in byte order, so it serves only as a sample.
            return self.passing(&mut |known| is_below(known));
        }
        let next = histogram.partition_point(is_below);
        let bucket = next.checked_sub(1).and_then(|previous| histogram.get(previous));
        let share = match (bucket, histogram.get(next)) {
            (None, None) => 0.5,
            (None, Some(_)) => 0.0,
            (Some(_), None) => 1.0,
            (Some(low), Some(high)) => {
                (count(next - 1) + position(low, high, value)) / count(histogram.len() - 1)
            }
        };
        Some(self.common_where(&mut |known| is_below(known)) + self.rest() * share)
    }

    /// Whether the sample has kept values that stand for most rows. It keeps no long ones.
    pub(super) fn has_examples(&self) -> bool {
        self.statistics
            .is_some_and(|known| known.histogram.len() >= 10 || self.rest() < 0.1)
    }

    /// The fraction of the rows whose values pass a test, which is tried on those of the sample.
    pub(super) fn passing(&self, test: &mut dyn FnMut(&Datum) -> bool) -> Option<f64> {
        let histogram = &self.statistics?.histogram;
        let passed = histogram.iter().filter(|value| test(value)).count();
        // That no value of a small sample passes does not mean that none does.
        let share = (count(passed) + 0.2) / (count(histogram.len()) + 1.0);
        Some(self.common_where(test) + self.rest() * share)
    }

    fn common_where(&self, test: &mut dyn FnMut(&Datum) -> bool) -> f64 {
        let passing = self.common().iter().filter(|(value, _)| test(value));
        passing.map(|(_, fraction)| fraction).sum()
    }
}

/// Where a value lies in its bucket, from 0 to 1.
fn position(low: &Datum, high: &Datum, value: &Datum) -> f64 {
    let shared = match (low.as_text(), high.as_text()) {
        (Some(low), Some(high)) => low.bytes().zip(high.bytes()).take_while(|(a, b)| a == b).count(),
        _ => 0,
    };
    let share = match [low, high, value].map(|value| scalar(value, shared)) {
        [Some(low), Some(high), Some(value)] => (value - low) / (high - low),
        _ => 0.5,
    };
    if share.is_finite() {
        share.clamp(0.0, 1.0)
    } else {
        0.5
    }
}

/// A number that grows with the value. Of a text, the first `shared` bytes do not count.
fn scalar(value: &Datum, shared: usize) -> Option<f64> {
    Some(match value {
        Datum::Float4(number) => (*number).into(),
        Datum::Float8(number) => *number,
        Datum::Numeric(number) => numeric::to_f64(number).ok()?,
        Datum::Date(days) => (*days).into(),
        Datum::Time(micros) | Datum::Timestamp(micros) | Datum::TimestampTz(micros) => *micros as f64,
        Datum::Text(text) => {
            let digits = text.bytes().skip(shared).take(6).zip(1..);
            digits
                .map(|(byte, place)| f64::from(byte) / 256_f64.powi(place))
                .sum()
        }
        _ => value.as_int()? as f64,
    })
}

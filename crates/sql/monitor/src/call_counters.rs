//! The calls, rows and times of a statement.

use serde::{Deserialize, Serialize};

/// Times are in microseconds. Those of several nodes add up to what one node would have counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CallCounters {
    /// How often the statement has succeeded.
    pub calls: u64,
    pub(crate) rows: u64,
    pub(crate) total: u64,
    pub(crate) min: u64,
    pub(crate) max: u64,
    /// The sum of the squared differences from the mean. A sum of squares would lose its precision.
    spread: f64,
}

impl CallCounters {
    pub(super) fn of_call(micros: u64, rows: u64) -> Self {
        Self {
            calls: 1,
            rows,
            total: micros,
            min: micros,
            max: micros,
            spread: 0.0,
        }
    }

    /// Adds those of other calls, with the pairwise update of the variance.
    pub(crate) fn add(&mut self, other: &Self) {
        if self.calls == 0 {
            *self = *other;
        } else if other.calls > 0 {
            let (own, others) = (self.calls as f64, other.calls as f64);
            let difference = other.mean() - self.mean();
            self.spread += other.spread + difference * difference * own * others / (own + others);
            self.calls = self.calls.saturating_add(other.calls);
            self.rows = self.rows.saturating_add(other.rows);
            self.total = self.total.saturating_add(other.total);
            (self.min, self.max) = (self.min.min(other.min), self.max.max(other.max));
        }
    }

    pub(crate) fn mean(&self) -> f64 {
        self.total as f64 / self.calls.max(1) as f64
    }

    /// Of the population, as in PostgreSQL.
    pub(crate) fn standard_deviation(&self) -> f64 {
        (self.spread / self.calls.max(1) as f64).sqrt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(times: &[u64]) -> CallCounters {
        let mut all = CallCounters::default();
        times
            .iter()
            .for_each(|micros| all.add(&CallCounters::of_call(*micros, 2)));
        all
    }

    #[test]
    fn it_does_not_matter_which_node_has_counted_a_call() {
        // The deviation stays the same when all times are long.
        for base in [0, 1_000_000_000] {
            let times = [2, 4, 4, 4, 5, 5, 7, 9].map(|time| base + time);
            for split in 0..=times.len() {
                let (here, there) = times.split_at(split);
                let mut all = of(there);
                all.add(&of(here));
                assert_eq!(
                    (all.calls, all.rows, all.min, all.max),
                    (8, 16, base + 2, base + 9)
                );
                assert_eq!(all.mean(), (base + 5) as f64);
                assert!((all.standard_deviation() - 2.0).abs() < 1e-5, "{all:?}");
            }
        }
    }
}

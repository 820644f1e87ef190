//! Measures the steps of a plan, for EXPLAIN ANALYZE.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use futures::{StreamExt, stream};

use super::{Rows, Run};

/// What a step has done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measure {
    /// How often it ran.
    pub loops: u64,
    /// How many rows it has returned, in all loops.
    pub rows: u64,
    /// The microseconds until it had rows, in all loops. Includes those of its inputs.
    pub first_micros: i64,
    /// The microseconds until it had ended.
    pub total_micros: i64,
}

/// What the steps of a running statement have done. They are known by their addresses, because a
/// plan does not move while it runs.
#[derive(Debug, Default)]
pub struct Measures(Mutex<HashMap<usize, Measure>>);

/// The key of a step.
pub(crate) fn key<T>(step: &T) -> usize {
    std::ptr::from_ref(step).addr()
}

impl Measures {
    /// What a step has done; `None` if it has not run.
    pub(crate) fn of(&self, key: usize) -> Option<Measure> {
        let steps = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        steps.get(&key).copied()
    }

    fn change(&self, key: usize, change: impl FnOnce(&mut Measure)) {
        let mut steps = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        change(steps.entry(key).or_default());
    }
}

impl Run {
    /// The rows of a step, which are counted for EXPLAIN ANALYZE.
    pub(crate) fn measured<'a, T>(&'a self, step: &T, rows: Rows<'a>) -> Rows<'a> {
        let Some(measures) = &self.measures else {
            return rows;
        };
        let key = key(step);
        let next = move |(mut rows, spent): (Rows<'a>, Option<i64>)| async move {
            let began = (self.clock)();
            let batch = rows.next().await;
            let micros = ((self.clock)() - began).max(0);
            measures.change(key, |measure| {
                measure.total_micros += micros;
                if spent.is_none() {
                    measure.loops += 1;
                    measure.first_micros += micros;
                }
                if let Some(Ok(batch)) = &batch {
                    measure.rows += u64::try_from(batch.len()).unwrap_or_default();
                }
            });
            batch.map(|batch| (batch, (rows, Some(micros))))
        };
        stream::unfold((rows, None), next).boxed()
    }
}

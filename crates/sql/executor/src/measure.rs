//! Measures the operators of a plan, for EXPLAIN ANALYZE.

use std::collections::{BTreeMap, HashMap};

use futures::{StreamExt, stream};
use parking_lot::Mutex;

use super::{ExecutionContext, Rows};

/// What an operator has done so far.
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

/// What the operators of a running statement have done. They are known by their addresses, because
/// a plan does not move while it runs.
#[derive(Debug, Default)]
pub struct Measures {
    operators: Mutex<HashMap<usize, Measure>>,
    /// By the names of the relation and of the trigger. A call is a loop.
    triggers: Mutex<BTreeMap<(String, String), Measure>>,
}

/// The key of an operator.
pub fn key<T>(operator: &T) -> usize {
    std::ptr::from_ref(operator).addr()
}

impl Measures {
    /// What an operator has done; `None` if it has not run.
    pub fn of(&self, key: usize) -> Option<Measure> {
        let operators = self.operators.lock();
        operators.get(&key).copied()
    }

    /// The triggers that have fired, each with the names of its relation and of itself.
    pub fn triggers(&self) -> BTreeMap<(String, String), Measure> {
        self.triggers.lock().clone()
    }

    /// Counts rows of a part of an operator.
    pub(crate) fn add_rows(&self, key: usize, rows: usize) {
        self.change(key, |measure| measure.rows += rows as u64);
    }

    fn change(&self, key: usize, change: impl FnOnce(&mut Measure)) {
        let mut operators = self.operators.lock();
        change(operators.entry(key).or_default());
    }
}

impl ExecutionContext {
    /// Counts a run of an operator whose rows were all read at once.
    pub(crate) fn count_loop<T>(&self, operator: &T, rows: usize, began: i64) {
        let Some(measures) = &self.measures else { return };
        let micros = (self.now() - began).max(0);
        measures.change(key(operator), |measure| {
            measure.loops += 1;
            measure.rows += u64::try_from(rows).unwrap_or_default();
            measure.first_micros += micros;
            measure.total_micros += micros;
        });
    }

    /// Awaits a call of a trigger, which is counted for EXPLAIN ANALYZE.
    pub(crate) async fn measured_trigger<T>(&self, names: (&str, &str), call: impl Future<Output = T>) -> T {
        let Some(measures) = &self.measures else {
            return call.await;
        };
        let began = self.now();
        let result = call.await;
        let mut triggers = measures.triggers.lock();
        let measure = triggers.entry((names.0.into(), names.1.into())).or_default();
        measure.loops += 1;
        measure.total_micros += (self.now() - began).max(0);
        result
    }

    /// The rows of an operator, which are counted for EXPLAIN ANALYZE.
    pub(crate) fn measured<'a, T>(&'a self, operator: &T, rows: Rows<'a>) -> Rows<'a> {
        let Some(measures) = &self.measures else {
            return rows;
        };
        let key = key(operator);
        let next = move |(mut rows, spent): (Rows<'a>, Option<i64>)| async move {
            let began = self.now();
            let batch = rows.next().await;
            let micros = (self.now() - began).max(0);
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
        stream::unfold((rows, None), next).fuse().boxed()
    }
}

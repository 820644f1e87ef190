//! Features that only a raised cluster version allows.

use meridian_sql_ir::features::Feature;
use meridian_sql_types::{Datum, SqlResult};

use crate::ExecutionContext;

impl ExecutionContext {
    /// Refuses a feature while older nodes, which would misread or ignore it, may be members.
    pub fn require_feature(&self, feature: Feature, what: &str) -> SqlResult<()> {
        feature.require(&*self.txn, what)
    }

    /// Refuses a row with an infinite interval while nodes may run that take it for a finite one.
    pub(crate) fn require_storable(&self, row: &[Datum]) -> SqlResult<()> {
        if row.iter().any(has_infinite_interval) {
            return self.require_feature(Feature::InfiniteIntervals, "storing an infinite interval");
        }
        Ok(())
    }
}

fn has_infinite_interval(value: &Datum) -> bool {
    match value {
        Datum::Interval(interval) => !interval.is_finite(),
        Datum::Array(array) => array.values.iter().any(has_infinite_interval),
        Datum::Record(record) => record.iter().any(has_infinite_interval),
        Datum::Range(range) => range.bounds().any(has_infinite_interval),
        _ => false,
    }
}

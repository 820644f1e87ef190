//! Features that only a raised cluster version allows.

use meridian_sql_ir::features::Feature;
use meridian_sql_types::types::jsonpath;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::ExecutionContext;

impl ExecutionContext {
    /// Refuses a feature while older nodes, which would misread or ignore it, may be members.
    pub fn require_feature(&self, feature: Feature, what: &str) -> SqlResult<()> {
        feature.require(&*self.txn, what)
    }

    /// Refuses a row with a value that nodes may misread: older ones take an infinite interval for
    /// a finite one, and print nothing for a deep jsonpath.
    pub(crate) fn require_storable(&self, row: &[Datum]) -> SqlResult<()> {
        for value in row {
            if matches!(
                value,
                Datum::Interval(_) | Datum::Opaque(..) | Datum::Array(_) | Datum::Record(_) | Datum::Range(_)
            ) {
                self.require_storable_value(value)?;
            }
        }
        Ok(())
    }

    fn require_storable_value(&self, value: &Datum) -> SqlResult<()> {
        match value {
            Datum::Interval(interval) if !interval.is_finite() => {
                self.require_feature(Feature::InfiniteIntervals, "storing an infinite interval")
            }
            Datum::Opaque(Oid::JSONPATH, path)
                if !Feature::WiderLimits.is_enabled(&*self.txn) && !jsonpath::is_portable(path) =>
            {
                Err(Feature::WiderLimits.refusal("storing a jsonpath of more than 32 levels"))
            }
            Datum::Array(array) => self.require_storable(&array.values),
            Datum::Record(record) => self.require_storable(record),
            Datum::Range(range) => range
                .bounds()
                .try_for_each(|bound| self.require_storable_value(bound)),
            _ => Ok(()),
        }
    }
}

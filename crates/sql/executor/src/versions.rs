//! Features that only a raised cluster version allows.

use meridian_sql_types::{Datum, SqlError, SqlResult};
use meridian_types::ClusterVersion;

use crate::Run;

impl Run {
    /// Refuses a feature while older nodes, which would misread or ignore it, may be members.
    pub fn require_extended_sql(&self, feature: &str) -> SqlResult<()> {
        self.require_version(ClusterVersion::EXTENDED_SQL, feature)
    }

    /// Like [`Self::require_extended_sql`], for what nodes of cluster version 6 would misread.
    pub fn require_further_sql(&self, feature: &str) -> SqlResult<()> {
        self.require_version(ClusterVersion::FURTHER_SQL, feature)
    }

    /// The same for any version.
    pub fn require_version(&self, needed: ClusterVersion, feature: &str) -> SqlResult<()> {
        match self.txn.validation() {
            Some(cluster) if cluster.cluster_version() < needed => Err(SqlError::unsupported(format!(
                "{feature} before cluster version {needed}"
            ))
            .hint("Upgrade all nodes, then run kv-cli raise-version.")),
            _ => Ok(()),
        }
    }

    /// Refuses a row with an infinite interval while nodes may run that take it for a finite one.
    pub(crate) fn require_storable(&self, row: &[Datum]) -> SqlResult<()> {
        if row.iter().any(has_infinite_interval) {
            return self.require_version(ClusterVersion::V9, "storing an infinite interval");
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

//! Features that only a raised cluster version allows.

use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::ClusterVersion;

use crate::Run;

impl Run {
    /// Refuses a feature while older nodes, which would misread or ignore it, may be members.
    pub fn require_extended_sql(&self, feature: &str) -> SqlResult<()> {
        let needed = ClusterVersion::EXTENDED_SQL;
        match self.txn.validation() {
            Some(cluster) if cluster.cluster_version() < needed => Err(SqlError::unsupported(format!(
                "{feature} before cluster version {needed}"
            ))
            .hint("Upgrade all nodes, then run kv-cli raise-version.")),
            _ => Ok(()),
        }
    }
}

//! The parameter that pins a table or a database to a region. A job of each node tells the cluster.

use meridian_sql_ir::features::Feature;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Ddl;

/// Its name among the parameters of a table, and among the settings of a database.
pub(crate) const REGION: &str = "meridian.region";

/// The region that the parameters of a table, or the settings of a database, name.
pub fn pinned_region(parameters: &[(String, String)]) -> Option<&str> {
    let found = parameters.iter().find(|(name, _)| name == REGION);
    found.map(|(_, region)| region.as_str())
}

impl Ddl<'_> {
    /// Checks the region among the `new` parameters. One that stays may have left the cluster.
    pub(crate) fn check_region(&self, old: &[(String, String)], new: &[(String, String)]) -> SqlResult<()> {
        let Some(region) = pinned_region(new).filter(|new| pinned_region(old) != Some(new)) else {
            return Ok(());
        };
        Feature::PinnedRegions.require(&*self.run.txn, REGION)?;
        let known = self.run.session.store.regions();
        if known.iter().any(|known| known == region) {
            return Ok(());
        }
        let hint = match known.is_empty() {
            true => "This server does not know the regions of its cluster.".to_owned(),
            false => format!("Available regions: {}.", known.join(", ")),
        };
        Err(SqlError::invalid_value(format!("region \"{region}\" has no adjudicator")).hint(hint))
    }
}

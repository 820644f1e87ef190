//! What only clusters below version 5 need. They have no layers, so a transaction must fit into one
//! of the store, and the lease of a bulk load has a fixed term.

use bytes::Bytes;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Workspace;
use crate::checks::Checked;
use crate::lease::{Lease, expired};
use crate::workspace::{Size, store_limits};

/// A lease that is not renewed: a day.
pub(crate) const FIXED_MICROS: i64 = 86_400_000_000;
/// Such a lease counts as expired an hour early, because of clock skew between processes.
const MARGIN_MICROS: i64 = 3_600_000_000;

impl Lease {
    /// For a lease that is not renewed.
    pub(crate) fn check_time(&self, now: i64) -> SqlResult<()> {
        match now < self.until - MARGIN_MICROS {
            true => Ok(()),
            false => Err(expired()),
        }
    }
}

impl Workspace {
    /// Counts the write set exactly, and fails if the store would refuse it.
    pub(crate) async fn check_size(&self) -> SqlResult<()> {
        let size = self.size_within(Size::MAX).await?.ok_or_else(too_many_writes)?;
        self.state().sizes.distinct = size;
        self.buffer.settle().await
    }
}

fn too_many_writes() -> SqlError {
    let version = Feature::LargeTransactions.version();
    let what = format!(
        "a transaction can write {} before cluster version {version}",
        store_limits()
    );
    SqlError::over_limit(what)
        .detail("Each changed row is one key, and so is each of its index entries.")
        .hint("Upgrade all nodes and run kv-cli raise-version, or write fewer rows in one transaction.")
}

/// Sends the checks for a cluster version whose transactions have one snapshot.
pub(crate) async fn send_plain_checks(
    txn: &dyn Transaction,
    fences: Vec<Bytes>,
    checks: &[(Checked, u64)],
) -> SqlResult<()> {
    let (mut keys, mut spans) = (fences, Vec::new());
    for ((start, end), _) in checks.iter().cloned() {
        match end {
            Some(end) => spans.push((start, end)),
            None => keys.push(start),
        }
    }
    if !keys.is_empty() {
        txn.get(keys, true).await?;
    }
    txn.check_ranges(spans).await
}

//! Refuses a commit whose tables have other publications than in its catalog.
//!
//! Up to the snapshot of an attempt, the commit compares the publications. From there on the owners
//! check its fences, which a change of publications *touches*: it writes them as they are.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Catalog, PG_CATALOG, decode_descriptor, keys};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;
use meridian_types::Write;

use super::Commit;
use super::partition::PartitionedWrites;
use crate::pipeline::rewrites;

impl PartitionedWrites {
    /// Takes out the fences, and returns their tables.
    pub(super) fn take_fences(&mut self) -> BTreeSet<u32> {
        let fences = self.writes.extract_if(.., |(key, _)| keys::is_fence(key));
        fences.filter_map(|(key, _)| keys::storage(&key)).collect()
    }
}

impl Commit {
    /// Adds the touched fences to the writes of an attempt, unless its own layers write them.
    pub(super) async fn touch_fences(&self, writes: &mut Vec<Write>) -> SqlResult<()> {
        let own = self.partitioned.fenced();
        let mut touched = Vec::new();
        for storage in &self.touched {
            if own.as_ref().is_none_or(|layer| !layer.covers(*storage)) {
                touched.push(keys::fence(*storage));
            }
        }
        // A commit with many tables checks this key instead of their fences.
        let list = keys::layers();
        touched.extend(writes.iter().all(|write| write.key.0 != list).then_some(list));
        writes.extend(rewrites(&*self.snapshot.txn, &touched).await?);
        Ok(())
    }

    /// Reports a conflict on the fence of a written table whose publications differ between `known`
    /// and the snapshot of the next attempt.
    pub(super) async fn compare_publications(&self, known: &Catalog) -> SqlResult<()> {
        let holder = vec![keys::descriptor(PG_CATALOG)];
        let Some(stored) = self.snapshot.txn.get(holder, false).await?.pop().flatten() else {
            return Ok(());
        };
        let mut latest = known.clone();
        latest.insert(decode_descriptor(&stored)?);
        let now = self.snapshot.timestamp.unwrap_or_default();
        let mut tables = known.republished_tables(&latest).into_iter();
        match tables.find(|table| self.checks_version(table.storage)) {
            Some(table) => Err(Refusal::Conflict(keys::fence(table.storage), now).error()),
            None => Ok(()),
        }
    }

    /// Every writer of a table does, but a full read set has merged keys into ranges.
    fn checks_version(&self, storage: u32) -> bool {
        let version = keys::table_version(storage);
        self.checks.iter().any(|((start, end), _)| match end {
            Some(end) => *start <= version && version < *end,
            None => *start == version,
        })
    }
}

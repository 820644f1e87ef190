//! Reads and writes the statistics in the store.

use std::sync::Arc;

use meridian_sql_ir::catalog::{self, Catalog, Table, keys};
use meridian_sql_ir::statistics::{Changes, TableStatistics};
use meridian_sql_ir::store::{Attempts, CommitOptions, Transaction};
use meridian_sql_types::SqlResult;

use super::Statistics;
use super::record::{Summary, decode_distributions, encode_distributions};

/// How often a write is tried while others write the same record.
const ATTEMPTS: usize = 3;

/// A sample that is not stored yet.
#[derive(Clone)]
pub(super) struct Sampled {
    pub(super) statistics: Arc<TableStatistics>,
    /// When it was begun.
    pub(super) time: i64,
    /// How many changed rows some of its columns do not reflect.
    pub(super) changed: i64,
}

/// The summaries of tables, in their order.
pub(super) async fn summaries(txn: &dyn Transaction, tables: &[&Table]) -> SqlResult<Vec<Option<Summary>>> {
    let keys = tables.iter().map(|table| keys::statistics_summary(table.storage));
    let found = txn.get(keys.collect(), false).await?.into_iter();
    Ok(found.map(|bytes| Summary::decode(&bytes?)).collect())
}

/// The statistics that belong to a summary of the same snapshot.
pub(super) async fn distributions(
    txn: &dyn Transaction,
    table: &Table,
    summary: &Summary,
    catalog: &Catalog,
) -> SqlResult<Option<TableStatistics>> {
    let found = txn.get(vec![keys::distributions(table.storage)], false).await?;
    let found = found.into_iter().flatten().next();
    Ok(found.and_then(|bytes| decode_distributions(summary, &bytes, catalog)))
}

impl Statistics {
    /// Brings the sample of a stored summary into the cache, unless that has it.
    pub(super) async fn follow(
        &self,
        txn: &dyn Transaction,
        table: &Table,
        summary: Option<Summary>,
    ) -> SqlResult<()> {
        let Some(summary) = summary.filter(|_| !self.cache().entry(table).rejects(summary)) else {
            return Ok(());
        };
        if self.cache().entry(table).has_sample_since(summary.time) {
            return Ok(());
        }
        if let Some(found) = distributions(txn, table, &summary, &self.catalog()).await? {
            let mut cache = self.cache();
            cache.entry(table).adopt(Arc::new(found), &summary);
            cache.trim();
        }
        Ok(())
    }

    /// Stores a sample, and lets this process use it. `start`: what the process had changed before
    /// it. Unless it was asked for, it does not replace a later one. Returns whether it is stored.
    pub(super) async fn publish(
        &self,
        table: &Table,
        sampled: Sampled,
        start: Changes,
        is_asked_for: bool,
    ) -> SqlResult<bool> {
        let summary = |old: Option<Summary>| {
            let earliest = old.map_or(i64::MIN, |old| old.time.saturating_add(1));
            (is_asked_for || sampled.time >= earliest).then_some(Summary {
                time: sampled.time.max(earliest),
                rows: sampled.statistics.rows,
                row_bytes: sampled.statistics.row_bytes,
                since: Changes {
                    added: 0,
                    changed: sampled.changed,
                },
            })
        };
        let written = self.write(table, Some(&sampled.statistics), &summary).await;
        let mut cache = self.cache();
        let entry = cache.entry(table);
        match &written {
            Ok(Some(summary)) => entry.set_stored(sampled.statistics, summary, start),
            // The background task stores one later.
            Ok(None) | Err(_) => entry.set_provisional(sampled.statistics, start),
        }
        cache.trim();
        written.map(|summary| summary.is_some())
    }

    /// Replaces the summary of a table by what `change` makes of it, and perhaps the distributions.
    /// `None`: nothing was written, because of `change`, a conflict, or the end of the table.
    pub(super) async fn write(
        &self,
        table: &Table,
        statistics: Option<&TableStatistics>,
        change: &(dyn Fn(Option<Summary>) -> Option<Summary> + Sync),
    ) -> SqlResult<Option<Summary>> {
        let mut attempts = Attempts::at_most(ATTEMPTS);
        loop {
            let txn = self.store.begin(attempts.begin).await?;
            let now = catalog::load(&*txn, &self.catalog()).await?;
            let exists = now
                .table(table.oid)
                .is_some_and(|now| now.storage == table.storage);
            let old = summaries(&*txn, &[table]).await?.pop().flatten();
            let Some(summary) = change(old).filter(|_| exists) else {
                break;
            };
            match commit(&*txn, table, &summary, statistics).await {
                Err(error) if attempts.retry_after(&error) => {}
                Err(error) if error.is_refusal() => break,
                result => return result.map(|()| Some(summary)),
            }
        }
        Ok(None)
    }
}

async fn commit(
    txn: &dyn Transaction,
    table: &Table,
    summary: &Summary,
    statistics: Option<&TableStatistics>,
) -> SqlResult<()> {
    // Nothing would delete a record that is written after its table was garbage-collected.
    txn.check_at_commit(keys::table_version(table.storage)).await?;
    txn.put(keys::statistics_summary(table.storage), summary.encode())
        .await?;
    if let Some(statistics) = statistics {
        txn.put(
            keys::distributions(table.storage),
            encode_distributions(statistics),
        )
        .await?;
    }
    if let Some(validation) = txn.validation() {
        // The holder of a lock on the table may be the session that waits for this commit.
        validation.set_commit_options(CommitOptions {
            fails_if_locked: true,
            ..CommitOptions::default()
        });
    }
    txn.commit().await
}

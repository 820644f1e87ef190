//! How many rows each table has now: those of its last sample, plus what the processes have
//! reported since, plus what they have not reported yet.
//!
//! Changes are reported only for a table with a sample, so a restart loses those of the others.
//! Such a table is nearly always tiny, and its rows are counted instead.

use std::collections::BTreeMap;

use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::statistics::Changes;
use meridian_sql_ir::store::Transaction;
use meridian_sql_monitor::database::{Commit, Range, RowEstimate};
use meridian_sql_types::{Oid, SqlResult};

use super::Statistics;
use super::record::Summary;
use super::sizes::range_size;
use super::stored::summaries;
use crate::engine::locks::rows_of;

/// How many summaries or tables are read in one batch.
const CHUNK: usize = 1_000;
/// A table with more rows is not counted to its end.
const FEW_ROWS: i64 = 1_000;
/// How much one estimate reads at most in order to count.
const MAX_COUNTED_BYTES: usize = 8 << 20;

/// A process may not know yet that the sample has seen some of its commits.
pub fn row_estimate(summary: Option<Summary>, unreported: &[Commit]) -> RowEstimate {
    let sampled = summary.map(|summary| summary.time);
    let later = unreported.iter().filter(|(time, ..)| Some(*time) >= sampled);
    let reported = summary.map_or_else(Changes::default, |summary| summary.since);
    let since = later.fold(reported, |sum, &(_, added, changed)| {
        sum + Changes { added, changed }
    });
    let rows = summary.map_or(0, |summary| summary.rows as i64);
    RowEstimate {
        live: rows.saturating_add(since.added).max(0),
        modified: since.changed,
        sampled,
    }
}

impl Statistics {
    /// `unreported`: the commits of all processes, by storage ids.
    pub(in crate::engine) async fn estimate_rows(
        &self,
        run: &ExecutionContext,
        mut tables: Vec<&Table>,
        unreported: &BTreeMap<u32, Vec<Commit>>,
    ) -> SqlResult<BTreeMap<Oid, RowEstimate>> {
        let txn = self.rows().await?;
        tables.sort_by_key(|table| table.storage);
        let (mut estimates, mut unsampled) = (BTreeMap::new(), Vec::new());
        for tables in tables.chunks(CHUNK) {
            let found = summaries(&*txn, tables).await?;
            for (table, summary) in tables.iter().zip(found) {
                let commits = unreported.get(&table.storage).map(Vec::as_slice);
                let mut estimate = row_estimate(summary, commits.unwrap_or_default());
                if table.is_partitioned() {
                    // As in PostgreSQL, so that a sum over all tables has each row once.
                    (estimate.live, estimate.modified) = (0, 0);
                } else if summary.is_none() && estimate.live <= FEW_ROWS {
                    unsampled.push(*table);
                }
                estimates.insert(table.oid, estimate);
            }
        }
        let counts = count_rows(&*txn, &unsampled).await?;
        for (table, count) in unsampled.into_iter().zip(counts) {
            let live = match count {
                Some(rows) => rows,
                None => range_size(Some(self), run, &*txn, rows_of(table)).await?.entries as i64,
            };
            estimates
                .entry(table.oid)
                .and_modify(|estimate| estimate.live = live);
        }
        Ok(estimates)
    }
}

/// The rows of the first of these tables, which are in the order of their storage ids. `None` for
/// one that has too many.
async fn count_rows(txn: &dyn Transaction, tables: &[&Table]) -> SqlResult<Vec<Option<i64>>> {
    let (mut counts, mut bytes) = (Vec::new(), 0);
    while counts.len() < tables.len() && bytes < MAX_COUNTED_BYTES {
        let chunk = &tables[counts.len()..tables.len().min(counts.len() + CHUNK)];
        let ranges: Vec<Range> = chunk.iter().copied().map(rows_of).collect();
        let mut pages = txn.scan_ranges(ranges).await?;
        let (mut rows, mut current) = (vec![0; chunk.len()], 0);
        let is_complete = loop {
            let page = pages.next().await?;
            for (key, value) in &page {
                while current + 1 < chunk.len() && Some(chunk[current].storage) != keys::storage(key) {
                    current += 1;
                }
                rows[current] += 1;
                bytes += key.len() + value.len();
            }
            if page.is_empty() || rows[current] > FEW_ROWS || bytes >= MAX_COUNTED_BYTES {
                break page.is_empty();
            }
        };
        if !is_complete {
            rows.truncate(current);
        }
        counts.extend(rows.into_iter().map(Some));
        counts.extend((!is_complete).then_some(None));
    }
    Ok(counts)
}

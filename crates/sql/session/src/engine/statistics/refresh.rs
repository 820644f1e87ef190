//! Keeps statistics current in the background.
//!
//! Each process looks only after the tables that it has lately planned for or written. It adds its
//! changes to their stored summaries, learns of those of others and of their samples, and samples a
//! table whose summary says that this is due.

use std::sync::Arc;

use futures::future::{Abortable, BoxFuture};
use meridian_sql_ir::catalog::{self, Catalog, Index, Table};
use meridian_sql_ir::statistics::Changes;
use meridian_sql_jobs::Job;
use meridian_sql_types::SqlResult;
use meridian_sql_types::settings::Settings;

use super::analyze::{Effort, analyze};
use super::record::Summary;
use super::stored::{Sampled, summaries};
use super::{Statistics, policy};
use crate::engine::Engine;

/// A table that keeps its size is sampled at most once in this time.
const PAUSE_MICROS: i64 = 60_000_000;
/// How many summaries are read in one batch, and how many tables one round samples at most.
const CHUNK: usize = 1_000;
const MAX_SAMPLES: usize = 100;
/// A process reports its changes when they are this part of those that make a sample stale.
const REPORTED_PART: f64 = 0.125;

/// Whether a table needs a new sample, with changes that its summary lacks.
fn is_due(table: &Table, summary: Option<Summary>, unreported: Changes, now: i64) -> bool {
    let Some(summary) = summary else {
        return unreported.changed as f64 > policy::threshold(table, 0.0);
    };
    let since = summary.since + unreported;
    let may_repeat = now.saturating_sub(summary.time) >= PAUSE_MICROS
        || policy::has_outgrown(summary.rows, summary.rows + since.added as f64);
    may_repeat && since.changed as f64 > policy::threshold(table, summary.rows)
}

impl Engine {
    /// Exchanges statistics with the other processes, and samples tables that have changed enough.
    /// An error for one table holds up no other.
    pub fn refresh_statistics(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            let job = &self.jobs.statistics;
            let statistics = &self.statistics;
            // An open transaction may add tables after this run.
            if self.has_open_transaction() {
                job.wake();
            }
            let followed = statistics.cache().begin_round();
            if followed.is_empty() {
                return Ok(());
            }
            job.wake_on_commit();
            let catalog = catalog::load(&*statistics.snapshot().await?, &self.known_catalog()).await?;
            self.learn(&catalog);
            let mut tables = Vec::new();
            for (oid, storage) in followed {
                match catalog.table(oid).filter(|table| table.storage == storage) {
                    Some(table) => tables.push(table),
                    None => statistics.cache().remove(storage),
                }
            }
            let (mut result, mut due) = (Ok(()), Vec::new());
            for tables in tables.chunks(CHUNK) {
                result = result.and(statistics.exchange(tables, &mut due, job).await);
            }
            for table in &tables {
                result = result.and(self.follow_vectors(table, &catalog).await);
            }
            due.retain(|(_, table)| {
                policy::is_automatic(table) && !catalog.is_temporary_schema(table.schema)
            });
            due.sort_by_key(|(time, _)| *time);
            job.show_progress(0, Some(due.len() as u64));
            for (_, table) in due.into_iter().take(MAX_SAMPLES) {
                result = result.and(self.sample(table, &catalog).await);
                job.advance();
            }
            result
        })
    }

    /// Lets the vector indexes of a table, or of its partitions, follow its growth.
    async fn follow_vectors(&self, table: &Table, catalog: &Catalog) -> SqlResult<()> {
        if !table.indexes.iter().any(Index::is_for_vectors) || catalog.is_temporary_schema(table.schema) {
            return Ok(());
        }
        for leaf in catalog.leaves(table) {
            let changed = self.statistics.cache().changed(leaf.storage);
            let recount_at = self.statistics.cache().entry(leaf).recount_at;
            if changed >= recount_at {
                let further = Box::pin(self.retrain(leaf)).await?;
                self.statistics.cache().entry(leaf).recount_at = changed.saturating_add_unsigned(further);
            }
        }
        Ok(())
    }

    async fn sample(&self, table: &Table, catalog: &Arc<Catalog>) -> SqlResult<()> {
        const TARGET: &str = "default_statistics_target";
        let mut configured = self.options.settings.iter().filter(|(name, _)| name == TARGET);
        let target = configured.next_back().and_then(|(_, value)| value.parse().ok());
        let target = target.unwrap_or_else(|| Settings::default().integer(TARGET) as usize);
        let (time, start) = ((self.clock)(), self.statistics.cache().entry(table).total);
        let effort = Effort::Full(target, self.statistics.cache().entry(table).expected_rows());
        let drawing = async {
            let (txn, roles) = (self.statistics.rows().await?, self.directory.0.roles());
            analyze(&*txn, table, catalog, roles, effort, &self.memory()).await
        };
        let registration = self.statistics.cache().entry(table).begin_background();
        let found = match registration {
            Some(registration) => Abortable::new(drawing, registration).await.ok(),
            None => None,
        };
        let Some(found) = found.transpose()? else {
            // ANALYZE has taken over, but it may fail.
            self.jobs.statistics.wake();
            return Ok(());
        };
        let sampled = Sampled {
            statistics: Arc::new(found),
            time,
            changed: 0,
        };
        if self.statistics.publish(table, sampled, start, false).await? {
            let tally = &self.statistics.tally;
            tally.count_run(table.oid, |totals| &mut totals.autoanalyzes, (self.clock)());
        }
        Ok(())
    }
}

impl Statistics {
    /// Adds the tables that need a sample to `due`, with the times of their last ones.
    async fn exchange<'a>(
        &self,
        tables: &[&'a Table],
        due: &mut Vec<(Option<i64>, &'a Table)>,
        job: &Job,
    ) -> SqlResult<()> {
        let (txn, mut result) = (self.snapshot().await?, Ok(()));
        for (table, summary) in tables.iter().zip(summaries(&*txn, tables).await?) {
            if self.cache().entry(table).known.is_some() {
                result = result.and(self.follow(&*txn, table, summary).await);
            }
            let (total, unreported, is_wanted) = {
                let mut cache = self.cache();
                let entry = cache.entry(table);
                summary.iter().for_each(|summary| entry.see(summary));
                let is_wanted = entry.is_provisional || entry.rejects(summary);
                (entry.total, entry.unreported(), is_wanted)
            };
            if is_wanted || is_due(table, summary, unreported, (self.clock)()) {
                due.push((summary.map(|summary| summary.time), table));
            } else if let Some(last) = summary.filter(|_| is_due(table, summary, unreported, i64::MAX)) {
                job.wake_in(PAUSE_MICROS.saturating_sub((self.clock)().saturating_sub(last.time)));
            }
            let least = summary.map(|summary| REPORTED_PART * policy::threshold(table, summary.rows));
            if least.is_some_and(|least| unreported.changed as f64 > least) {
                result = result.and(self.report(table, total, unreported).await);
            }
        }
        result
    }

    async fn report(&self, table: &Table, total: Changes, unreported: Changes) -> SqlResult<()> {
        let add = |old: Option<Summary>| {
            old.map(|old| Summary {
                since: old.since + unreported,
                ..old
            })
        };
        if let Some(summary) = self.write(table, None, &add).await? {
            self.cache().entry(table).set_reported(total, &summary);
        }
        Ok(())
    }
}

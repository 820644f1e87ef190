//! The statistics as one transaction sees them: those of the process, with its own changes, and the
//! samples of tables that it has created, altered or written. Its commit publishes those.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_ddl::{Done, Rewritten};
use meridian_sql_executor::TransactionScope;
use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::statistics::{Changes, TableStatistics};
use meridian_sql_types::SqlResult;
use meridian_sql_types::tally::RunKind;
use parking_lot::Mutex;

use super::analyze::{Effort, analyze};
use super::cache::Known;
use super::partitions::{changes_of, tables_above};
use super::stored::{Sampled, distributions, summaries};
use super::{Statistics, policy, record};
use crate::engine::Frame;

/// The statistics of a transaction.
pub(in crate::engine) struct TransactionStatistics {
    pub(super) shared: Arc<Statistics>,
    /// Its commit validates its read set, so it must not read others' tables for a sample.
    is_serializable: bool,
    own: Mutex<OwnSamples>,
}

/// By the storage ids of their tables.
#[derive(Clone, Default)]
pub(in crate::engine) struct OwnSamples(BTreeMap<u32, OwnSample>);

#[derive(Clone)]
struct OwnSample {
    known: Known,
    /// For a sample of ANALYZE: what to store, and which changes of the transaction it reflects.
    analyzed: Option<(Sampled, Changes)>,
}

/// What a plan lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lack {
    Sample,
    /// The table is far larger now.
    RecentSample,
    Index,
}

fn lack(table: &Table, known: Option<(Arc<TableStatistics>, f64)>) -> Option<Lack> {
    match known {
        None => Some(Lack::Sample),
        Some((sample, rows)) if policy::has_outgrown(sample.rows, rows) && policy::is_automatic(table) => {
            Some(Lack::RecentSample)
        }
        Some((sample, _)) => policy::lacks_index(table, &sample).then_some(Lack::Index),
    }
}

impl Lack {
    /// Fills the gap with a quick sample, which was begun at this count of added rows.
    fn fill(self, known: Option<&Known>, mut quick: TableStatistics, added: i64) -> Known {
        let Some(known) = known.filter(|_| self == Self::Index) else {
            return Known::new(Arc::new(quick), added);
        };
        let mut sample = (*known.sample).clone();
        quick.indexes.append(&mut sample.indexes);
        sample.indexes = quick.indexes;
        Known::new(Arc::new(sample), known.base)
    }
}

impl Statistics {
    /// Gives the process usable statistics of a committed table: stored ones, or a quick sample.
    async fn provide(&self, table: &Table, catalog: &Arc<Catalog>, frame: &Frame) -> SqlResult<()> {
        let lack = || {
            let mut cache = self.cache();
            let known = cache.known(table.storage);
            lack(
                table,
                known.map(|(known, added)| (known.sample.clone(), known.rows(added))),
            )
        };
        let gate = self.cache().entry(table).gate.clone();
        let _alone = gate.lock().await;
        if lack().is_none() {
            return Ok(());
        }
        let start = self.cache().entry(table).total;
        let txn = self.rows().await?;
        let summary = summaries(&*txn, &[table]).await?.pop().flatten();
        self.follow(&*txn, table, summary).await?;
        let Some(lack) = lack() else { return Ok(()) };
        let roles = frame.env.context.roles.clone();
        let quick = analyze(&*txn, table, catalog, roles, Effort::Quick, &frame.run.memory).await?;
        let mut cache = self.cache();
        let entry = cache.entry(table);
        entry.known = Some(lack.fill(entry.known.as_ref(), quick, start.added));
        entry.is_provisional = true;
        cache.trim();
        Ok(())
    }
}

impl TransactionStatistics {
    pub(in crate::engine) fn new(shared: Arc<Statistics>, is_serializable: bool) -> Self {
        Self {
            shared,
            is_serializable,
            own: Mutex::default(),
        }
    }

    /// For a savepoint, or another run of the transaction.
    pub(in crate::engine) fn own_samples(&self) -> OwnSamples {
        self.own.lock().clone()
    }

    pub(in crate::engine) fn restore(&self, samples: OwnSamples) {
        *self.own.lock() = samples;
    }

    /// What ANALYZE has found in this transaction, and not stored yet.
    pub(super) fn analyzed(&self, table: &Table) -> Option<Arc<TableStatistics>> {
        let own = self.own.lock();
        let (sampled, _) = own.0.get(&table.storage)?.analyzed.as_ref()?;
        Some(sampled.statistics.clone())
    }

    /// Calls `read` with the sample of a table and the number of its rows now.
    pub(super) fn with_known<T>(
        &self,
        table: &Table,
        frame: &Frame,
        read: impl FnOnce(&mut Known, f64) -> T,
    ) -> Option<T> {
        let added = own_changes(table, frame).added;
        let (mut own, mut cache) = (self.own.lock(), self.shared.cache());
        let (known, committed) = match own.0.get_mut(&table.storage) {
            Some(own) => (&mut own.known, 0),
            None => cache.known(table.storage)?,
        };
        let rows = known.rows(committed.saturating_add(added));
        Some(read(known, rows))
    }

    /// Whether others see a table differently, and whether a sample may then use the transaction.
    fn privacy(&self, table: &Table, frame: &Frame) -> (bool, bool) {
        let catalog = self.shared.catalog();
        let committed = catalog.table(table.oid);
        let is_own = committed != Some(table)
            || own_changes(table, frame).changed > 0
            || catalog.descendants(table) != frame.env.catalog.descendants(table);
        let is_shared = committed.is_some_and(|committed| committed.storage == table.storage);
        (is_own, is_own && !(self.is_serializable && is_shared))
    }

    fn lack(&self, table: &Table, frame: &Frame) -> Option<Lack> {
        lack(
            table,
            self.with_known(table, frame, |known, rows| (known.sample.clone(), rows)),
        )
    }

    /// Whether a plan can do with what is known of a table.
    pub(in crate::engine) fn suffice(&self, table: &Table, frame: &Frame) -> bool {
        self.lack(table, frame).is_none()
    }

    /// Finds out enough about a table to plan a statement.
    pub(in crate::engine) async fn provide(&self, table: &Table, frame: &Frame) -> SqlResult<()> {
        let (catalog, run) = (self.shared.catalog(), &frame.run);
        if let Some(committed) = catalog
            .table(table.oid)
            .filter(|found| found.storage == table.storage)
        {
            // The statement can run without, and may not need the keys whose read has failed.
            if let Err(error) = self.shared.provide(committed, &catalog, frame).await {
                tracing::debug!(table = %table.oid, sqlstate = error.code, "statistics cannot be read");
            }
        }
        let (_, reads_own) = self.privacy(table, frame);
        let Some(lack) = self.lack(table, frame).filter(|_| reads_own) else {
            return Ok(());
        };
        let roles = frame.env.context.roles.clone();
        let quick = analyze(
            &*run.txn,
            table,
            &frame.env.catalog,
            roles,
            Effort::Quick,
            &run.memory,
        )
        .await?;
        let added = own_changes(table, frame).added;
        let before = self.with_known(table, frame, |known, rows| Known::new(known.scaled(rows), added));
        let known = lack.fill(before.as_ref(), quick, added);
        let mut own = self.own.lock();
        let analyzed = own.0.remove(&table.storage).and_then(|own| own.analyzed);
        own.0.insert(table.storage, OwnSample { known, analyzed });
        Ok(())
    }

    /// ANALYZE. `columns`: the ids of those that it names, if any.
    pub(in crate::engine) async fn analyze(
        &self,
        table: &Table,
        columns: &[u32],
        frame: &Frame,
    ) -> SqlResult<()> {
        let (shared, run, env) = (&self.shared, &frame.run, &frame.env);
        let (is_own, reads_own) = self.privacy(table, frame);
        let (time, start) = ((shared.clock)(), shared.cache().entry(table).total);
        let _analyzing = (!is_own && columns.is_empty()).then(|| shared.cache().entry(table).begin_analyze());
        let snapshot = shared.rows().await?;
        let (txn, seen) = match reads_own {
            true => (&*run.txn, own_changes(table, frame)),
            false => (&*snapshot as _, Changes::default()),
        };
        let target = env.context.settings.integer("default_statistics_target");
        let expected = shared.cache().entry(table).expected_rows() + seen.added as f64;
        let effort = Effort::Full(target.try_into().unwrap_or_default(), expected);
        let roles = env.context.roles.clone();
        let mut statistics = analyze(txn, table, &env.catalog, roles, effort, &run.memory).await?;
        let mut changed = 0;
        if !columns.is_empty() {
            let summary = summaries(&*snapshot, &[table]).await?.pop().flatten();
            let stored = match &summary {
                Some(summary) => distributions(&*snapshot, table, summary, &env.catalog).await?,
                None => None,
            };
            let older = self.analyzed(table).or(stored.map(Arc::new)).unwrap_or_default();
            keep_other_columns(&mut statistics, columns, &older);
            let unreported = shared.cache().entry(table).unreported() + seen;
            changed = summary.map_or(statistics.rows as i64, |summary| {
                (summary.since + unreported).changed
            });
        }
        let sampled = Sampled {
            statistics: Arc::new(statistics),
            time,
            changed,
        };
        // If the transaction has locked the table, the sample is stored after its commit.
        if !is_own && shared.publish(table, sampled.clone(), start, true).await? {
            return Ok(());
        }
        let own = OwnSample {
            known: Known::new(sampled.statistics.clone(), seen.added),
            analyzed: Some((sampled, seen)),
        };
        self.own.lock().0.insert(table.storage, own);
        Ok(())
    }

    /// Spares the tables that a statement has rewritten a new sample.
    pub(in crate::engine) async fn follow_rewrites(&self, done: &Done, frame: &Frame) {
        for rewritten in &done.rewritten {
            // Without them, the table is sampled when a plan needs it.
            if let Err(error) = Box::pin(self.inherit(rewritten, &done.catalog, frame)).await {
                tracing::debug!(sqlstate = error.code, "statistics cannot be read");
            }
        }
    }

    /// Takes the stored sample of the old rows for one of the new ones, unless it is stale.
    async fn inherit(&self, rewritten: &Rewritten, catalog: &Catalog, frame: &Frame) -> SqlResult<()> {
        let Some(old) = frame.env.catalog.table_stored_at(rewritten.from) else {
            return Ok(());
        };
        let snapshot = self.shared.snapshot().await?;
        let Some(summary) = summaries(&*snapshot, &[old]).await?.pop().flatten() else {
            return Ok(());
        };
        let unreported = self.shared.cache().entry(old).unreported();
        let since = summary.since + unreported + frame.run.transaction.changes.of(old);
        let rows = rewritten.rows as f64;
        // Other processes may not have reported their changes yet.
        let is_stale = since.changed as f64 > policy::threshold(old, summary.rows)
            || policy::has_outgrown(summary.rows, rows)
            || policy::has_outgrown(rows, summary.rows);
        if is_stale {
            return Ok(());
        }
        let Some(mut sample) = distributions(&*snapshot, old, &summary, catalog).await? else {
            return Ok(());
        };
        // The rewrite has computed the expressions of indexes again, perhaps with other types.
        sample.indexes.retain(|_, index| index.expressions.is_empty());
        let mut sample = Known::new(Arc::new(sample), 0).scaled(rows);
        Arc::make_mut(&mut sample).rows = rows;
        let sampled = Sampled {
            statistics: sample.clone(),
            time: summary.time,
            changed: since.changed,
        };
        let own = OwnSample {
            known: Known::new(sample, 0),
            analyzed: Some((sampled, Changes::default())),
        };
        self.own.lock().0.insert(rewritten.to, own);
        Ok(())
    }

    /// Counts a run of VACUUM or ANALYZE, which no rollback undoes.
    pub(in crate::engine) fn count_run(&self, table: &Table, kind: RunKind, frame: &Frame) {
        if frame.env.context.track_counts && !frame.run.is_repeated {
            self.shared
                .tally
                .count_run(table.oid, kind, (self.shared.clock)());
        }
    }

    /// Counts the rows that the transaction has committed. Returns whether it has samples.
    pub(in crate::engine) fn count_committed(
        &self,
        scope: &TransactionScope,
        before: &Arc<Catalog>,
        after: &Arc<Catalog>,
    ) -> bool {
        if !scope.changes.is_empty() {
            let (time, mut cache) = ((self.shared.clock)(), self.shared.cache());
            scope.changes.for_each(|table, storage, changes| {
                cache.count(table, storage, changes, time);
                for above in tables_above(after, table, storage) {
                    cache.count(above.oid, above.storage, changes, time);
                }
            });
        }
        if !Arc::ptr_eq(before, after) {
            self.shared.follow_partitions(before, after);
        }
        !self.own.lock().0.is_empty()
    }

    /// Stores the samples of ANALYZE after the commit, which has left this catalog.
    pub(in crate::engine) async fn publish(&self, scope: &TransactionScope, catalog: &Catalog) {
        let samples = std::mem::take(&mut *self.own.lock());
        for (storage, own) in samples.0 {
            if let Some((table, (sampled, seen))) = catalog.table_stored_at(storage).zip(own.analyzed) {
                let later = changes_of(table, scope, catalog) - seen;
                let start = self.shared.cache().entry(table).total - later;
                // The transaction is committed, so it cannot fail. The background task catches up.
                if let Err(error) = self.shared.publish(table, sampled, start, true).await {
                    tracing::debug!(table = %table.oid, sqlstate = error.code, "statistics cannot be stored");
                }
            }
        }
    }
}

fn own_changes(table: &Table, frame: &Frame) -> Changes {
    changes_of(table, &frame.run.transaction, &frame.env.catalog)
}

fn keep_other_columns(statistics: &mut TableStatistics, named: &[u32], older: &TableStatistics) {
    statistics.columns.retain(|id, _| named.contains(id));
    let others = older.columns.iter().filter(|(id, _)| !named.contains(id));
    statistics
        .columns
        .extend(others.map(|(id, column)| (*id, column.clone())));
    record::make_fit(statistics);
}

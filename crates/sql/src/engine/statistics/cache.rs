//! What a process knows of the committed tables: their last samples, and its own changes since.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::statistics::{Changes, ColumnStatistics, TableStatistics};
use meridian_sql_types::memory::size;
use meridian_sql_types::{Datum, Oid};

use super::record::{Summary, columns_mut};

/// The most memory for the samples of a database. Those that were not used for longest go first.
const MAX_BYTES: usize = 64 << 20;
/// A table is no longer followed after so many rounds of the background task without a use.
const IDLE_ROUNDS: u32 = 120;
/// The optimizer is told a number of rows that is off by at most this fraction.
const TOLERANCE: f64 = 0.05;

/// By the storage numbers of the tables.
#[derive(Default)]
pub(super) struct Cache(BTreeMap<u32, Entry>);

/// What is known of one table.
#[derive(Default)]
pub(super) struct Entry {
    table: Oid,
    pub(super) known: Option<Known>,
    /// The time of the last stored sample that was seen.
    stored_time: Option<i64>,
    /// Whether `known` is only in this process, and waits to be replaced by a stored one.
    pub(super) is_provisional: bool,
    /// All that the process has committed, and the part that the store accounts for.
    pub(super) total: Changes,
    reported: Changes,
    changed_time: i64,
    idle_rounds: u32,
    /// Held while the table is loaded or sampled for a plan, so that many sessions do it once.
    pub(super) gate: Arc<futures::lock::Mutex<()>>,
}

/// A sample, and how to derive today's statistics from it.
#[derive(Clone)]
pub(super) struct Known {
    pub(super) sample: Arc<TableStatistics>,
    /// The table has the rows of the sample when its owner's count of added rows is this.
    pub(super) base: i64,
    /// The last result of [`Self::scaled`].
    scaled: Arc<TableStatistics>,
    pub(super) bytes: usize,
}

impl Known {
    pub(super) fn new(sample: Arc<TableStatistics>, base: i64) -> Self {
        let expressions = sample
            .indexes
            .values()
            .flat_map(|index| index.expressions.values());
        Self {
            // With the scaled copy.
            bytes: 2 * sample
                .columns
                .values()
                .chain(expressions)
                .map(bytes)
                .sum::<usize>(),
            scaled: sample.clone(),
            sample,
            base,
        }
    }

    /// How many rows the table has at this count of added ones.
    pub(super) fn rows(&self, added: i64) -> f64 {
        (self.sample.rows + added.saturating_sub(self.base) as f64).max(0.0)
    }

    /// The statistics for a table that has so many rows now.
    pub(super) fn scaled(&mut self, rows: f64) -> Arc<TableStatistics> {
        if (self.scaled.rows - rows).abs() > TOLERANCE * rows {
            let (mut scaled, before) = ((*self.sample).clone(), self.sample.rows);
            scaled.rows = rows;
            for column in columns_mut(&mut scaled) {
                if column.grows_with(before) {
                    column.distinct *= rows / before;
                }
                column.distinct = column.distinct.min(rows).ceil();
            }
            self.scaled = Arc::new(scaled);
        }
        self.scaled.clone()
    }
}

fn bytes(column: &ColumnStatistics) -> usize {
    let values = column
        .common
        .iter()
        .map(|(value, _)| value)
        .chain(&column.histogram);
    size_of::<ColumnStatistics>()
        + values
            .map(|value| size_of::<Datum>() + size::heap(value))
            .sum::<usize>()
}

impl Entry {
    /// What the process has changed and the store does not account for.
    pub(super) fn unreported(&self) -> Changes {
        self.total - self.reported
    }

    /// Whether the stored sample of this time would be no news.
    pub(super) fn has_sample_since(&self, time: i64) -> bool {
        self.known.is_some() && self.stored_time >= Some(time)
    }

    /// Takes in a stored summary, with the changes of other processes.
    pub(super) fn see(&mut self, summary: &Summary) {
        if self.changed_time < summary.time {
            self.reported = self.total;
        }
        let is_current = self.stored_time == Some(summary.time) && !self.is_provisional;
        if let Some(known) = self.known.as_mut().filter(|_| is_current) {
            known.base = self.reported.added.saturating_sub(summary.since.added);
        }
    }

    /// The store accounts for these changes now, in this summary.
    pub(super) fn set_reported(&mut self, total: Changes, summary: &Summary) {
        if total.changed > self.reported.changed {
            self.reported = total;
        }
        self.see(summary);
    }

    /// Uses a sample that was read from the store.
    pub(super) fn adopt(&mut self, sample: Arc<TableStatistics>, summary: &Summary) {
        self.set_stored(sample, summary, self.reported);
    }

    /// Uses a stored sample that reflects the changes up to `start`.
    pub(super) fn set_stored(&mut self, sample: Arc<TableStatistics>, summary: &Summary, start: Changes) {
        if !self.has_sample_since(summary.time) {
            self.known = Some(Known::new(sample, 0));
            (self.stored_time, self.is_provisional) = (Some(summary.time), false);
            self.set_reported(start, summary);
        }
    }

    /// The same for one that is not stored.
    pub(super) fn set_provisional(&mut self, sample: Arc<TableStatistics>, start: Changes) {
        (self.known, self.is_provisional) = (Some(Known::new(sample, start.added)), true);
    }

    fn forget_sample(&mut self) {
        (self.known, self.is_provisional) = (None, false);
    }
}

impl Cache {
    /// The entry of a table. This does not count as a use.
    pub(super) fn entry(&mut self, table: &Table) -> &mut Entry {
        self.entry_of(table.oid, table.storage)
    }

    fn entry_of(&mut self, table: Oid, storage: u32) -> &mut Entry {
        let new = || Entry {
            table,
            ..Entry::default()
        };
        self.0.entry(storage).or_insert_with(new)
    }

    /// The sample of a table for a plan, and the count of added rows.
    pub(super) fn known(&mut self, storage: u32) -> Option<(&mut Known, i64)> {
        let entry = self.0.get_mut(&storage)?;
        entry.idle_rounds = 0;
        Some((entry.known.as_mut()?, entry.total.added))
    }

    /// Counts what a transaction has committed.
    pub(super) fn count(&mut self, table: Oid, storage: u32, changes: Changes, time: i64) {
        let entry = self.entry_of(table, storage);
        (entry.total, entry.changed_time, entry.idle_rounds) = (entry.total + changes, time, 0);
    }

    /// Begins a round of the background task. Returns the tables to follow, with their storage.
    pub(super) fn begin_round(&mut self) -> Vec<(Oid, u32)> {
        let mut followed = Vec::new();
        for (storage, entry) in &mut self.0 {
            entry.idle_rounds = entry.idle_rounds.saturating_add(1);
            match entry.idle_rounds {
                ..=IDLE_ROUNDS => followed.push((entry.table, *storage)),
                // Often enough to notice that it was dropped.
                rounds if rounds % IDLE_ROUNDS == 0 => followed.push((entry.table, *storage)),
                _ => entry.forget_sample(),
            }
        }
        followed
    }

    /// Forgets a table that was dropped or has other storage now.
    pub(super) fn remove(&mut self, storage: u32) {
        self.0.remove(&storage);
    }

    /// Forgets samples until the others fit.
    pub(super) fn trim(&mut self) {
        let bytes = |entry: &Entry| entry.known.as_ref().map_or(0, |known| known.bytes);
        let mut total: usize = self.0.values().map(bytes).sum();
        while total > MAX_BYTES {
            let sampled = self.0.values_mut().filter(|entry| entry.known.is_some());
            let Some(entry) = sampled.max_by_key(|entry| (entry.idle_rounds, bytes(entry))) else {
                break;
            };
            total -= bytes(entry);
            entry.forget_sample();
        }
    }
}

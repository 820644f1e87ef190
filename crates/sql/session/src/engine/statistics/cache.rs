//! What a process knows of the committed tables: their last samples, and its own changes since.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::{AbortHandle, AbortRegistration};
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::statistics::{Changes, ColumnStatistics, TableStatistics};
use meridian_sql_monitor::database::Commit;
use meridian_sql_types::memory::size;
use meridian_sql_types::{Datum, Oid};

use super::record::{Summary, columns_mut};

/// The memory limit for the samples of a database. The longest idle are evicted first.
const MAX_BYTES: usize = 64 << 20;
/// A table is no longer followed after so many rounds of the background task without a use.
const IDLE_ROUNDS: u32 = 120;
/// The optimizer is told a cardinality that is off by at most this fraction.
const TOLERANCE: f64 = 0.05;
/// A table with fewer rows is small.
const SMALL_ROWS: f64 = 10_000.0;

/// How many unreported commits of a table are told apart.
const MAX_COMMITS: usize = 16;

/// By the storage ids of the tables.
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
    /// A sample that was begun before this time is one of other partitions.
    outdated_at: Option<i64>,
    /// All that the process has committed, and the part that the store accounts for.
    pub(super) total: Changes,
    reported: Changes,
    /// When `total` has reached which value since. Another process may sample between two commits.
    commits: Vec<(i64, Changes)>,
    idle_rounds: u32,
    /// Its vector indexes are counted again when `total` has so many changed rows.
    pub(super) recount_at: i64,
    /// Held while the table is loaded or sampled for a plan, so that concurrent sessions do it only
    /// once.
    pub(super) gate: Arc<futures::lock::Mutex<()>>,
    /// Each running ANALYZE that will replace the stored sample holds a clone.
    analyzing: Arc<()>,
    /// Ends the last sample that the background task has begun.
    background: Option<AbortHandle>,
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
    /// How many rows the table has, as far as this process knows.
    pub(super) fn expected_rows(&self) -> f64 {
        match &self.known {
            Some(known) => known.rows(self.total.added),
            None => self.unreported().added as f64,
        }
    }

    /// Keeps the background task from sampling the table too, until the result is dropped.
    pub(super) fn begin_analyze(&mut self) -> Arc<()> {
        if let Some(background) = self.background.take() {
            background.abort();
        }
        self.analyzing.clone()
    }

    /// Registers a sample of the background task. `None`: ANALYZE is drawing one.
    pub(super) fn begin_background(&mut self) -> Option<AbortRegistration> {
        let (handle, registration) = (Arc::strong_count(&self.analyzing) == 1).then(AbortHandle::new_pair)?;
        self.background = Some(handle);
        Some(registration)
    }

    /// What the process has changed and the store does not account for.
    pub(super) fn unreported(&self) -> Changes {
        self.total - self.reported
    }

    /// The same for each commit.
    fn unreported_commits(&self) -> impl Iterator<Item = Commit> {
        self.commits.iter().scan(self.reported, |before, (time, total)| {
            let Changes { added, changed } = *total - std::mem::replace(before, *total);
            Some((*time, added, changed))
        })
    }

    /// Counts a commit. If there are too many, the two smallest neighbours become one.
    fn count(&mut self, changes: Changes, time: i64) {
        let time = self.commits.last().map_or(time, |(last, _)| time.max(*last));
        (self.total, self.idle_rounds) = (self.total + changes, 0);
        self.commits.push((time, self.total));
        if self.commits.len() > MAX_COMMITS {
            let pairs = self.unreported_commits().zip(self.unreported_commits().skip(1));
            let sizes = pairs.map(|(first, second)| first.2 + second.2).enumerate();
            let smallest = sizes
                .min_by_key(|(_, size)| *size)
                .map_or(0, |(position, _)| position);
            self.commits.remove(smallest);
        }
    }

    /// Whether the stored sample of this time would be no news.
    pub(super) fn has_sample_since(&self, time: i64) -> bool {
        self.known.is_some() && self.stored_time >= Some(time)
    }

    /// Takes in a stored summary, with the changes of other processes.
    pub(super) fn see(&mut self, summary: &Summary) {
        let sampled = self.commits.iter().rfind(|(time, _)| *time < summary.time);
        if let Some((_, total)) = sampled.filter(|(_, total)| total.changed > self.reported.changed) {
            self.reported = *total;
        }
        let reported = self.reported.changed;
        self.commits.retain(|(_, total)| total.changed > reported);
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

    /// Asks the background task for a sample that is begun from now on. The old one serves until
    /// then, unless it shows a small table: plans for that may be very slow on a large one.
    pub(super) fn outdate(&mut self, now: i64) {
        if self.expected_rows() < SMALL_ROWS {
            self.forget_sample();
        }
        (self.outdated_at, self.idle_rounds) = (Some(now), 0);
    }

    /// Whether a later sample than the stored one was asked for.
    pub(super) fn rejects(&self, summary: Option<Summary>) -> bool {
        summary.map(|summary| summary.time) < self.outdated_at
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
        self.entry_of(table, storage).count(changes, time);
    }

    /// How many rows the process has changed under a storage id.
    pub(super) fn changed(&self, storage: u32) -> i64 {
        self.0.get(&storage).map_or(0, |entry| entry.total.changed)
    }

    /// The same for all tables.
    pub(super) fn all_changed(&self) -> i64 {
        self.0.values().map(|entry| entry.total.changed).sum()
    }

    /// The commits that the store does not account for, by storage ids.
    pub(super) fn unreported(&self) -> Vec<(u32, Vec<Commit>)> {
        let changed = self.0.iter().filter(|(_, entry)| !entry.commits.is_empty());
        changed
            .map(|(storage, entry)| (*storage, entry.unreported_commits().collect()))
            .collect()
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

    /// Evicts samples until the others fit.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn inserted(rows: i64) -> Changes {
        Changes {
            added: rows,
            changed: rows,
        }
    }

    fn sampled_at(time: i64) -> Summary {
        Summary {
            time,
            rows: 0.0,
            row_bytes: 0.0,
            since: Changes::default(),
        }
    }

    #[test]
    fn the_sample_of_another_process_accounts_for_the_commits_before_it() {
        let mut entry = Entry::default();
        entry.count(inserted(100), 10);
        entry.count(inserted(5), 30);
        entry.see(&sampled_at(20));
        assert_eq!(entry.unreported(), inserted(5));
        assert_eq!(Vec::from_iter(entry.unreported_commits()), [(30, 5, 5)]);
    }

    #[test]
    fn the_background_task_gives_way_to_analyze() {
        let mut entry = Entry::default();
        let background = entry.begin_background().unwrap().handle();
        let analyzing = entry.begin_analyze();
        assert!(background.is_aborted() && entry.begin_background().is_none());
        drop(analyzing);
        assert!(entry.begin_background().is_some());
    }

    #[test]
    fn many_commits_are_merged_evenly() {
        let mut entry = Entry::default();
        (0..10_000).for_each(|time| entry.count(inserted(1), time));
        assert_eq!(entry.commits.len(), MAX_COMMITS);
        entry.see(&sampled_at(5_000));
        let unreported = entry.unreported().added;
        assert!((5_000..6_500).contains(&unreported), "{unreported}");
    }
}

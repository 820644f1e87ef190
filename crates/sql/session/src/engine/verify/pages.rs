//! Checks one page of rows or of index entries, with whatever else they need of the same snapshot.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use meridian_sql_executor::{
    Entry, ExecutionContext, LargeReader, decode, deferrable_prefix, pause, row_key_of,
};
use meridian_sql_ir::catalog::{ForeignKey, Index, keys};
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::store::{KeyValue, Transaction};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{SqlError, SqlResult};

use super::report::{Report, is_transient};
use super::rules::{Rules, Stored};

/// Rows are checked together until their large values have so many bytes.
const BATCH_BYTES: usize = 4 << 20;
/// So many entries are read in one batch.
const BATCH_ENTRIES: usize = 1_000;
/// So many rows are read by their keys in one batch. Each can have half a megabyte.
const BATCH_ROWS: usize = 128;
/// It has an interrupt point after so many rows.
const PAUSE_ROWS: usize = 64;

pub(super) struct Checker<'a> {
    pub(super) txn: &'a dyn Transaction,
    pub(super) run: &'a ExecutionContext,
    pub(super) rules: &'a Rules<'a>,
    pub(super) report: Report<'a>,
}

impl Checker<'_> {
    /// Each row must be readable, obey the constraints, and have its entries.
    pub(super) async fn check_rows(&mut self, page: Vec<KeyValue>) -> SqlResult<()> {
        let (mut rows, mut held) = (Vec::new(), self.run.memory.hold());
        let mut reader = LargeReader::new(self.txn, self.rules.table);
        for (_, bytes) in &page {
            reader.announce_row(bytes, &|_| true);
        }
        for (key, bytes) in page {
            match self.read(&mut reader, &bytes, &mut held).await? {
                Ok(values) => rows.push(Stored { key, bytes, values }),
                Err(error) if matches!(error.code, state::DATA_CORRUPTED | state::INTERNAL_ERROR) => {
                    let what = format!("the row cannot be read: {}", error.message);
                    self.report.violation("row", what, (&key, Some(&bytes)), &key);
                }
                Err(error) => {
                    let row = self.report.other_row(&key);
                    self.report.failed("row", &row, &error);
                }
            }
            if held.bytes() >= BATCH_BYTES {
                self.check_batch(&std::mem::take(&mut rows)).await?;
                held.clear();
            }
        }
        self.check_batch(&rows).await
    }

    /// A row with its large values. The inner error is about the row, and is permanent.
    async fn read(
        &self,
        reader: &mut LargeReader<'_>,
        bytes: &Bytes,
        held: &mut Held,
    ) -> SqlResult<Result<Row, SqlError>> {
        let Rules { table, env, .. } = self.rules;
        match reader.load(bytes.clone(), &|_| true, held).await {
            Err(error) if is_transient(&error) => Err(error),
            loaded => Ok(loaded.and_then(|plain| decode(table, &plain, &env.catalog))),
        }
    }

    async fn check_batch(&mut self, rows: &[Stored]) -> SqlResult<()> {
        let (rules, mut wanted) = (self.rules, Vec::new());
        let (indexes, is_slow) = (rules.indexes(), rules.calls_routines());
        for (count, row) in rows.iter().enumerate() {
            rules.check(row, &mut self.report);
            for (position, index) in &indexes {
                match rules.entries(*position, &row.key, &row.values) {
                    Ok(entries) => wanted.extend(entries.into_iter().map(|entry| (row.key.clone(), entry))),
                    // The builder will fail at this row.
                    Err(_) if !rules.is_due(index, &row.key) => {}
                    Err(error) => self
                        .report
                        .failed("index", &format!("the index {}", index.name), &error),
                }
            }
            if wanted.len() >= BATCH_ENTRIES {
                self.find_entries(&std::mem::take(&mut wanted)).await?;
            } else if is_slow || count % PAUSE_ROWS == PAUSE_ROWS - 1 {
                pause().await;
            }
        }
        self.find_entries(&wanted).await?;
        for key in rules.foreign_keys() {
            let checked = self.find_parents(key, rows).await;
            self.report_permanent("foreign-key", &key.name, checked)?;
        }
        for (position, index) in indexes.into_iter().filter(|(_, index)| !index.is_building) {
            if index.is_exclusion() {
                let checked = self.find_excluded(position, index, rows).await;
                self.report_permanent("exclusion", &index.name, checked)?;
            } else if index.is_deferrable {
                self.find_duplicates(position, index, rows).await?;
            }
        }
        Ok(())
    }

    /// A permanent error leaves out only its own constraint.
    fn report_permanent(
        &mut self,
        rule: &'static str,
        constraint: &str,
        result: SqlResult<()>,
    ) -> SqlResult<()> {
        match result {
            Err(error) if !is_transient(&error) => {
                self.report
                    .failed(rule, &format!("the constraint {constraint}"), &error);
                Ok(())
            }
            result => result,
        }
    }

    /// `wanted`: entries with the keys of their rows. Reports each row once for each index.
    async fn find_entries(&mut self, wanted: &[(Bytes, Entry)]) -> SqlResult<()> {
        let mut reported = None;
        for wanted in wanted.chunks(BATCH_ENTRIES) {
            let keys: Vec<Bytes> = wanted.iter().map(|(_, entry)| entry.key.clone()).collect();
            let found = self.txn.get(keys, false).await?;
            for ((row, entry), found) in wanted.iter().zip(found) {
                let subject = Some((row, entry.index));
                if reported != subject && self.rules.compare(row, entry, found.as_ref(), &mut self.report) {
                    reported = subject;
                }
            }
        }
        Ok(())
    }

    async fn find_parents(&mut self, key: &ForeignKey, rows: &[Stored]) -> SqlResult<()> {
        let (table, env) = (self.rules.table, &self.rules.env);
        let parent = env.catalog.table(key.to);
        let parent = parent.ok_or_else(|| SqlError::internal("a foreign key refers to no table"))?;
        let (mut referring, mut wanted) = (Vec::new(), Vec::new());
        for row in rows {
            let values = key
                .columns
                .iter()
                .filter_map(|id| row.values.get(table.position(*id)?));
            let values: Row = values.cloned().collect();
            if !key.is_exempt(&values) {
                referring.push(row);
                wanted.push(values);
            }
        }
        let mut parts: Vec<_> = referring
            .chunks(BATCH_ROWS)
            .zip(wanted.chunks(BATCH_ROWS))
            .collect();
        while let Some((referring, wanted)) = parts.pop() {
            let orphan = self.run.first_orphan((table, parent), key, wanted, false, env);
            let Some(at) = orphan.await? else { continue };
            let what = format!(
                "the constraint {} finds no row in the table {}",
                key.name, parent.name
            );
            referring[at].breaks("foreign-key", what, &mut self.report);
            // Values that no row can have are named before any row is read.
            parts.push((&referring[..at], &wanted[..at]));
            parts.push((&referring[at + 1..], &wanted[at + 1..]));
        }
        Ok(())
    }

    async fn find_excluded(&mut self, position: usize, index: &Index, rows: &[Stored]) -> SqlResult<()> {
        let rules = self.rules;
        let keyed: Vec<(Bytes, Row)> = rows
            .iter()
            .map(|row| (row.key.clone(), row.values.clone()))
            .collect();
        let mut first = 0;
        while let Some((own, other)) = (self.run)
            .first_excluded(rules.table, &rules.writers, position, &keyed[first..], &rules.env)
            .await?
        {
            let (own, other) = (rules.key_of(&own)?, self.report.other_row(&rules.key_of(&other)?));
            let found = rows
                .iter()
                .enumerate()
                .skip(first)
                .find(|(_, row)| row.key == own);
            let (at, row) = found.ok_or_else(|| SqlError::internal("a row is stored under another key"))?;
            let what = format!(
                "the row conflicts with {other} under the constraint {}",
                index.name
            );
            row.breaks("exclusion", what, &mut self.report);
            first = at + 1;
        }
        Ok(())
    }

    /// The index of a DEFERRABLE constraint has an entry for each row with the same values.
    async fn find_duplicates(&mut self, position: usize, index: &Index, rows: &[Stored]) -> SqlResult<()> {
        let mut wanted: BTreeMap<Bytes, &Stored> = BTreeMap::new();
        for row in rows {
            wanted.extend(
                deferrable_prefix(self.rules.table, position, &row.values).map(|prefix| (prefix, row)),
            );
        }
        if wanted.is_empty() {
            return Ok(());
        }
        let ranges: Vec<_> = wanted
            .keys()
            .map(|start| (start.clone(), keys::prefix_end(start)))
            .collect();
        let mut pages = self.txn.scan_ranges(ranges).await?;
        while !wanted.is_empty()
            && let Some(page) = pages.try_next().await?
        {
            for (key, value) in page {
                // The key of an entry ends with that of its row.
                let prefix = key.slice(..key.len().saturating_sub(index.split_entry(&value).0.len()));
                let holder = row_key_of(self.rules.table, position, &value);
                if wanted.get(&prefix).is_some_and(|row| row.key != holder)
                    && let Some(row) = wanted.remove(&prefix)
                {
                    let other = self.report.other_row(&holder);
                    let what = format!("{other} has the same values in the unique index {}", index.name);
                    row.breaks("unique", what, &mut self.report);
                }
            }
        }
        Ok(())
    }

    /// Each entry of the index at this position must be one of its row's.
    pub(super) async fn check_entries(
        &mut self,
        position: usize,
        index: &Index,
        page: Vec<KeyValue>,
    ) -> SqlResult<()> {
        let mut by_row: BTreeMap<Bytes, Vec<KeyValue>> = BTreeMap::new();
        for (key, value) in page {
            let row = row_key_of(self.rules.table, position, &value);
            by_row.entry(row).or_default().push((key, value));
        }
        let (by_row, is_slow) = (Vec::from_iter(by_row), self.rules.calls_routines());
        for batch in by_row.chunks(BATCH_ROWS) {
            let keys: Vec<Bytes> = batch.iter().map(|(row, _)| row.clone()).collect();
            let found = self.txn.get(keys, false).await?;
            let mut reader = LargeReader::new(self.txn, self.rules.table);
            for bytes in found.iter().flatten() {
                reader.announce_row(bytes, &|_| true);
            }
            for ((row, entries), bytes) in batch.iter().zip(found) {
                let (due, problem) = match bytes {
                    None => (HashSet::new(), "names a row that does not exist"),
                    Some(bytes) => match self.due_keys(&mut reader, position, row, &bytes).await? {
                        Some(due) => (due, "does not match its row"),
                        // The check of the row says why.
                        None => continue,
                    },
                };
                for (key, value) in entries.iter().filter(|(key, _)| !due.contains(key)) {
                    let what = format!("an entry of the index {} {problem}", index.name);
                    self.report.violation("index", what, (key, Some(value)), row);
                }
                if is_slow || index.is_inverted() {
                    pause().await;
                }
            }
        }
        Ok(())
    }

    /// The keys of a row's entries, if they can be computed.
    async fn due_keys(
        &self,
        reader: &mut LargeReader<'_>,
        position: usize,
        key: &Bytes,
        bytes: &Bytes,
    ) -> SqlResult<Option<HashSet<Bytes>>> {
        let mut held = self.run.memory.hold();
        let values = self.read(reader, bytes, &mut held).await?;
        let entries = values.and_then(|values| self.rules.entries(position, key, &values));
        Ok(entries
            .ok()
            .map(|entries| entries.into_iter().map(|entry| entry.key).collect()))
    }
}

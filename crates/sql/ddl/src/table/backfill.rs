//! Brings the rows and index entries of a table in line with its new descriptor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_executor::{
    Acting, BATCH, BATCH_BYTES, Entry, ExecutionContext, KeySet, RowPacker, Writer, append_entries,
    check_entry, deferrable_prefix, index_entries, not_unique, pace, rest_of_key, rewritten_row, row_key,
};
use meridian_sql_ir::catalog::{Job, Table, keys};
use meridian_sql_ir::expr::{Expr, Row, eval_all};
use meridian_sql_ir::plan::{TableRules, TableScan};
use meridian_sql_types::SqlResult;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::memory::size;

use super::row_copier::RowCopier;
use super::validate::{Retyped, contains_null};
use crate::{Ddl, Rewritten};

/// Entries for more rows might not fit into the transaction.
const MANY_ROWS: usize = 2_000;

/// The same for the entries of inverted indexes.
const MANY_ENTRIES: usize = 20_000;

/// The values that a rewrite gives to columns, by id, as expressions over the old row.
pub(super) type NewValues = BTreeMap<u32, Expr>;

/// Writes the entries of new indexes, and refuses duplicates.
struct IndexLoader<'t> {
    table: &'t Table,
    rules: TableRules,
    env: Acting,
    /// The position of the first new index.
    first: usize,
    /// The unique keys that a bulk load cannot be asked for: those of a table that stays in its
    /// storage, and the prefixes of deferrable constraints.
    unique_keys: KeySet,
}

impl IndexLoader<'_> {
    /// A scan for the values from which the entries are made.
    fn scan(&self) -> TableScan {
        let indexes = [0].into_iter().chain(self.first..self.table.indexes.len());
        let used: Vec<usize> = indexes
            .flat_map(|index| self.rules.entry_columns(self.table, index))
            .collect();
        TableScan::using(Arc::new(self.table.clone()), &used)
    }

    fn append(
        &self,
        row: &Row,
        stored: Option<Bytes>,
        packer: &mut RowPacker,
        new: &mut Vec<Entry>,
    ) -> SqlResult<()> {
        let (table, rules, env) = (self.table, &self.rules, &self.env);
        let Some((primary, _)) = rules.indexes.first().filter(|_| self.first > 0) else {
            return append_entries(table, rules, row, stored, env, packer, new);
        };
        let rest = rest_of_key(&row_key(table, &eval_all(primary, row, env)?));
        for index in self.first..table.indexes.len() {
            new.extend(index_entries(table, rules, index, &rest, row, env)?);
        }
        Ok(())
    }

    /// Writes the entries of rows. `stored`: their new stored forms, in a rewrite.
    async fn add(&mut self, run: &ExecutionContext, rows: &[Row], stored: Vec<Bytes>) -> SqlResult<()> {
        let mut stored = stored.into_iter();
        let (mut asked, mut bytes) = (Vec::new(), 0);
        let (mut packer, mut entries) = (RowPacker::new(rows.len()), Vec::new());
        for row in rows {
            pace(1).await;
            self.append(row, stored.next(), &mut packer, &mut entries)?;
            for mut entry in entries.drain(..) {
                if entry.index == 0 {
                    entry.value = run.store_row(self.table, entry.value, &self.env).await?;
                }
                check_entry(self.table, &entry)?;
                let unique_key = match entry.is_unique {
                    true if self.first == 0 => {
                        bytes += entry.key.len() + entry.value.len();
                        asked.push((entry, row));
                        continue;
                    }
                    true => Some(entry.key.clone()),
                    false => deferrable_prefix(self.table, entry.index, row),
                };
                if let Some(key) = unique_key
                    && !self.unique_keys.insert(&key).await?
                {
                    return Err(not_unique(self.table, &self.rules, entry.index, row, &self.env));
                }
                run.txn.put(entry.key, entry.value).await?;
            }
            if asked.len() >= BATCH || bytes >= BATCH_BYTES {
                self.add_unique(run, &mut asked).await?;
                bytes = 0;
            }
        }
        self.add_unique(run, &mut asked).await
    }

    /// Writes unique entries of a rewrite. Its bulk load knows of nearly all keys that they are
    /// free, and of ascending ones by one comparison.
    async fn add_unique(&self, run: &ExecutionContext, entries: &mut Vec<(Entry, &Row)>) -> SqlResult<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let wanted: Vec<Bytes> = entries.iter().map(|(entry, _)| entry.key.clone()).collect();
        let repeated = first_repeated(&wanted);
        let taken = run.txn.get(wanted, false).await?.iter().position(Option::is_some);
        let first = taken.into_iter().chain(repeated).min();
        if let Some((entry, row)) = first.and_then(|at| entries.get(at)) {
            return Err(not_unique(self.table, &self.rules, entry.index, row, &self.env));
        }
        for (entry, _) in entries.drain(..) {
            run.txn.put(entry.key, entry.value).await?;
        }
        Ok(())
    }
}

/// The position of the first key that equals an earlier one.
fn first_repeated(keys: &[Bytes]) -> Option<usize> {
    if keys.is_sorted_by(|a, b| a < b) {
        return None;
    }
    let mut sorted: Vec<(&Bytes, usize)> = keys.iter().zip(0..).collect();
    sorted.sort_unstable();
    let pairs = sorted.iter().zip(sorted.iter().skip(1));
    pairs.filter(|(a, b)| a.0 == b.0).map(|(_, later)| later.1).min()
}

impl Ddl<'_> {
    /// Shows other sessions what the statement begins to do with the rows of a table.
    pub(super) fn show_phase(&self, table: &Table, phase: &'static str) {
        self.context.progress.update(|shown| {
            shown.table = table.oid;
            shown.enter(phase, None);
        });
    }

    /// The last phase of ALTER TABLE. `retyped`: the columns that were given a type.
    pub(super) async fn backfill(
        &mut self,
        old: &Table,
        values: &NewValues,
        retyped: BTreeSet<u32>,
    ) -> SqlResult<()> {
        let retyped = self.fill_rows(old, values, retyped).await?;
        self.validate_rows(old, !values.is_empty(), &retyped).await
    }

    /// Rewrites the rows, or adds the entries of new indexes.
    pub(super) async fn fill_rows(
        &mut self,
        old: &Table,
        values: &NewValues,
        retyped: BTreeSet<u32>,
    ) -> SqlResult<Retyped> {
        let mut table = self.current_table(old.oid)?;
        self.catalog
            .object(old.oid)
            .map_or(Ok(()), |object| self.check_nesting(object))?;
        let key = |table: &Table| table.primary().map(|index| index.oid);
        let mut retyped = Retyped {
            columns: retyped,
            with_new_values: BTreeSet::new(),
        };
        self.check_retyped_keys(&table, &retyped)?;
        if table.is_partitioned() {
            // Its statistics are kept under its storage id, and have values of the old types.
            if !values.is_empty() {
                self.discard(table.storage).await?;
                table.storage = self.oid().await?.0;
                // Plans take the forms of its partitions' keys from its own.
                let mut indexes = table.indexes.clone();
                for index in indexes.iter_mut().skip(1) {
                    self.choose_format(&table, index, false)?;
                }
                table.indexes = indexes;
                self.put_table(table);
            }
            return Ok(retyped);
        }
        if !values.is_empty() || key(old) != key(&table) {
            retyped.with_new_values = self.rewrite(old, &mut table, values).await?;
            // Without its nondeterministic collation, a value no longer equals all that it did.
            let has_lost_equality = |id: &&u32| {
                let [before, now] =
                    [old, &table].map(|table| Collation::named(table.column(**id)?.collation.as_ref()?));
                before != now && before.is_some_and(|collation| !collation.is_deterministic())
            };
            retyped
                .with_new_values
                .extend(values.keys().filter(has_lost_equality));
        } else {
            if let Some(first) = table.indexes.iter().position(|index| index.id >= old.next_index) {
                self.backfill_indexes(&mut table, first).await?;
            }
            if table.storage == old.storage {
                self.validate_not_null(old, &table).await?;
            }
        }
        self.put_table(table);
        Ok(retyped)
    }

    /// Checks the rows against the constraints that are new, or whose values are.
    pub(super) async fn validate_rows(
        &self,
        old: &Table,
        has_new_values: bool,
        retyped: &Retyped,
    ) -> SqlResult<()> {
        let table = self.current_table(old.oid)?;
        if !table.is_partitioned() {
            self.validate_exclusions(old, &table, has_new_values).await?;
            self.validate_constraints(old, &table, retyped).await?;
        }
        self.validate_keys(old, &table, retyped).await
    }

    /// Backfills the indexes from `first` on. For a large table, a job does that later if it may.
    /// Otherwise the commit fails if others write the table meanwhile.
    pub(super) async fn backfill_indexes(&mut self, table: &mut Table, first: usize) -> SqlResult<()> {
        self.train_indexes(table, first).await?;
        if !self.may_build && self.run.may_write_large() || !self.is_large(table, first).await? {
            self.add_entries(table, first).await
        } else if self.may_build {
            self.schedule_builds(table, first).await
        } else {
            self.rewrite(&table.clone(), table, &NewValues::new())
                .await
                .map(drop)
        }
    }

    /// Leaves the backfill of the indexes from `first` on to jobs.
    pub(super) async fn schedule_builds(&mut self, table: &mut Table, first: usize) -> SqlResult<()> {
        self.train_indexes(table, first).await?;
        for index in table.indexes.iter_mut().skip(first) {
            (index.is_building, index.is_announced) = (true, self.is_concurrent);
            self.building.push(index.oid);
            let mut job = Job::new(
                index.oid,
                table.oid,
                index.name.clone(),
                self.context.statement_time,
            );
            job.is_replacement = index.replaces.is_some();
            job.store(&*self.run.txn).await?;
        }
        Ok(())
    }

    /// Whether the entries of the indexes from `first` on are too many for the transaction.
    async fn is_large(&self, table: &Table, first: usize) -> SqlResult<bool> {
        let loader = self.index_loader(table, first)?;
        let scan = loader.scan();
        let mut rows = self.run.scan_online(&scan, self.env());
        let (mut read, mut count, mut bytes) = (0, 0, 0);
        while let Some(batch) = rows.try_next().await? {
            read += batch.len();
            for row in batch {
                let mut entries = Vec::new();
                loader.append(&row, None, &mut RowPacker::default(), &mut entries)?;
                for entry in entries {
                    count += 1;
                    bytes += entry.key.len() + entry.value.len();
                }
            }
            if read > MANY_ROWS || count > MANY_ENTRIES || self.run.txn.may_overflow(count, bytes) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn index_loader<'t>(&self, table: &'t Table, first: usize) -> SqlResult<IndexLoader<'t>> {
        // Whoever builds an index has not chosen to trust the functions of the table's owner.
        let env = Acting::restricted_owner(table, &self.env());
        Ok(IndexLoader {
            table,
            rules: self.binder().rules(table)?,
            env,
            first,
            unique_keys: KeySet::new(self.run, &self.env()),
        })
    }

    /// Writes the entries of the indexes from `first` on.
    pub(super) async fn add_entries(&self, table: &Table, first: usize) -> SqlResult<()> {
        let mut loader = self.index_loader(table, first)?;
        let scan = loader.scan();
        let mut rows = self.run.scan(&scan, self.env(), true);
        self.show_phase(table, "building index");
        while let Some(batch) = rows.try_next().await? {
            self.context.progress.advance(batch.len());
            loader.add(self.run, &batch, Vec::new()).await?;
        }
        Ok(())
    }

    /// Copies the rows with all indexes to new storage, which nobody else sees and which therefore
    /// takes any amount. Checks NOT NULL and uniqueness. Returns the columns in which a value has
    /// changed.
    pub(super) async fn rewrite(
        &mut self,
        old: &Table,
        new: &mut Table,
        values: &NewValues,
    ) -> SqlResult<BTreeSet<u32>> {
        // Old rows are read with the new columns after their own, to get the missing values.
        let mut source = old.clone();
        source.columns.extend(
            new.columns
                .iter()
                .filter(|column| column.id >= old.next_column)
                .cloned(),
        );
        new.storage = match self.run.txn.begin_bulk_load().await? {
            Some(number) => number,
            None => self.oid().await?.0,
        };
        for column in &mut new.columns {
            column.missing = None;
        }
        self.renew_indexes(new)?;
        let (rows, changed) = self.copy_rows(source, new, values).await?;
        if values.is_empty() {
            let (from, to) = (old.storage, new.storage);
            self.rewritten.push(Rewritten { from, to, rows });
        }
        self.discard(old.storage).await?;
        // Nobody knows the new storage yet, but the key must exist for those who will check it.
        self.run
            .txn
            .put(keys::table_version(new.storage), Bytes::new())
            .await?;
        Ok(changed)
    }

    /// Returns their number, and the columns in which a value has changed.
    async fn copy_rows(
        &self,
        old: Table,
        new: &Table,
        values: &NewValues,
    ) -> SqlResult<(usize, BTreeSet<u32>)> {
        let mut loader = self.index_loader(new, 0)?;
        let env = Acting::caller(self.env());
        let generator = self.generator(&old, &loader).await?;
        let mut copier = RowCopier::new(&old, new, &loader.rules, values, &env.catalog);
        // All batches use the memory of the same rows.
        let (mut rows, mut count, mut null_error) = (Vec::<Row>::new(), 0, None);
        let scan = TableScan::all(Arc::new(old));
        let mut batches = self.run.scan_to_rewrite(&scan, self.env());
        self.show_phase(new, "rewriting table");
        while let Some(batch) = batches.try_next().await? {
            self.context.progress.advance(batch.len());
            count += batch.len();
            rows.resize_with(rows.len().max(batch.len()), Row::new);
            let mut packer = RowPacker::new(batch.len());
            let mut batch = batch.into_iter();
            while batch.len() > 0 {
                let (mut copies, mut bytes) = (Vec::<Bytes>::with_capacity(batch.len()), 0);
                // New values, or the NULLs of a wide table, may take far more than the stored rows.
                while bytes < BATCH_BYTES
                    && let Some(stored) = batch.next()
                {
                    let row = &mut rows[copies.len()];
                    copier.copy(&stored, row, self.run, &env).await?;
                    generator.complete(row)?;
                    match rewritten_row(
                        new,
                        row,
                        &copier.is_carried,
                        &stored,
                        values.is_empty(),
                        &mut packer,
                    )? {
                        Ok(copy) => {
                            bytes +=
                                copy.len() + size::buffer(row) + row.iter().map(size::heap).sum::<usize>();
                            copies.push(copy);
                        }
                        // For a new key alone, PostgreSQL reports duplicates before NULLs.
                        Err(column) if values.is_empty() => {
                            null_error.get_or_insert_with(|| contains_null(new, column, &env));
                            row.clear();
                        }
                        Err(column) => return Err(contains_null(new, column, &env)),
                    }
                }
                let filled = &mut rows[..copies.len()];
                loader.add(self.run, filled, copies).await?;
                filled.iter_mut().for_each(Row::clear);
            }
        }
        null_error.map_or(Ok((count, copier.changed)), Err)
    }

    /// A writer that only computes hidden keys and new generated columns. It checks nothing, since
    /// old rows may violate NOT VALID constraints.
    async fn generator(&self, old: &Table, loader: &IndexLoader<'_>) -> SqlResult<Writer<'_>> {
        let mut table = loader.table.clone();
        table
            .columns
            .iter_mut()
            .for_each(|column| (column.not_null, column.not_null_constraint) = (false, None));
        let mut rules = loader.rules.clone();
        rules.checks.clear();
        table.partition_of = None;
        // The indexes have yet to be filled.
        rules.outdated_indexes.clear();
        rules.generated.retain(|(position, _)| {
            table
                .columns
                .get(*position)
                .is_some_and(|column| column.id >= old.next_column)
        });
        Writer::new(
            self.run,
            Acting::caller(self.env()),
            Arc::new(table),
            Arc::new(rules),
        )
        .await
    }
}

//! Finds the referencing rows of a foreign key. The commit validates what was read, so that no
//! phantom appears meanwhile.

mod access;
mod partitions;

use std::collections::HashSet;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{ForeignKey, IndexColumn, KeyForm, Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::{KeyValue, Pages, Scan, Transaction};
use meridian_sql_types::encoding::row::large::has_references;
use meridian_sql_types::{Datum, SqlResult};

use self::access::{Access, Range};
use super::batches::{Batch, Fetch};
use super::foreign_keys::{positions, values};
use super::key_types::KeyTypes;
use super::large::{LargeReader, has_large_rows};
use super::rows::{missing_row, row_keys_of};
use super::sort::HashKey;
use super::{BATCH, ExecutionContext, Output, Rows, produce};

/// The limit on the ranges of one scan. Each costs storage a seek, and a page has a deadline.
const MAX_RANGES: usize = 1_000;

/// A search for the rows that have certain values in the columns of a foreign key.
pub(super) struct Search<'a> {
    child: &'a Table,
    key: &'a ForeignKey,
    /// `None`: `wanted` has the types of the referencing columns.
    types: Option<&'a KeyTypes>,
    wanted: &'a [Row],
}

impl<'a> Search<'a> {
    /// For the rows that refer to one of these values of the parent.
    pub(super) fn referenced(
        child: &'a Table,
        key: &'a ForeignKey,
        types: &'a KeyTypes,
        wanted: &'a [Row],
    ) -> Self {
        Self {
            child,
            key,
            types: Some(types),
            wanted,
        }
    }

    /// For the rows that have these values themselves. NULLs count as equal.
    pub(super) fn exact(child: &'a Table, key: &'a ForeignKey, wanted: &'a Row) -> Self {
        Self {
            child,
            key,
            types: None,
            wanted: std::slice::from_ref(wanted),
        }
    }

    /// The ids of the columns whose wanted values can be looked up in an index.
    fn searchable(&self) -> Vec<u32> {
        let is_searchable = |at: usize| match self.types {
            Some(types) => types.is_alike(at),
            None => self
                .wanted
                .iter()
                .all(|values| values.get(at).is_some_and(|value| !value.is_null())),
        };
        let columns = self.key.columns.iter().enumerate();
        columns
            .filter(|(at, _)| is_searchable(*at))
            .map(|(_, id)| *id)
            .collect()
    }

    /// False for a column of an old index that has the padding which the parent's key ignores,
    /// and for one that tells apart what the parent's collation does not.
    fn finds_all_in(&self, part: &IndexColumn) -> bool {
        let position = self.key.columns.iter().position(|id| *id == part.column);
        let types = self.types.zip(position);
        let is_unpadded =
            part.form.ignores_padding() || !types.is_some_and(|(types, at)| types.ignores_padding(at));
        is_unpadded && (self.form_for(part).is_none_or(KeyForm::is_deterministic) || self.finds_only_in(part))
    }

    /// Whether a column of an index has the equality of the search.
    fn finds_only_in(&self, part: &IndexColumn) -> bool {
        let wanted = self
            .form_for(part)
            .into_iter()
            .flat_map(KeyForm::nondeterministic);
        part.form.nondeterministic().eq(wanted)
    }

    /// The form of the referenced key for a referencing column.
    fn form_for(&self, part: &IndexColumn) -> Option<&KeyForm> {
        self.types?
            .form(self.key.columns.iter().position(|id| *id == part.column)?)
    }

    /// Wanted values as they are compared.
    fn key_of(&self, values: Row) -> HashKey {
        match self.types {
            Some(types) => types.key(values),
            None => HashKey(values),
        }
    }

    /// The wanted values that a row would have to have.
    fn values_of(&self, row: &Row, positions: &[usize], env: &Env) -> HashKey {
        let own = values(row, positions);
        self.key_of(match self.types {
            Some(types) => types.referenced(&own, &env.context),
            None => own,
        })
    }

    /// Whether the rows that it finds may have NULLs in the columns of the foreign key.
    fn finds_nulls(&self) -> bool {
        self.types.is_none() && self.wanted.iter().flatten().any(Datum::is_null)
    }
}

/// What a search reads, and which columns its rows need.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    /// A frozen view of the transaction. `None`: the transaction itself.
    pub(super) view: Option<&'a dyn Transaction>,
    /// For whole rows: the positions of the columns whose large values are read. `None`: only the
    /// columns of the foreign key are decoded.
    pub(super) large: Option<&'a [usize]>,
}

/// Decodes entries, and sends the rows that have wanted values.
struct Matcher<'a> {
    run: &'a ExecutionContext,
    search: &'a Search<'a>,
    source: Source<'a>,
    env: &'a Env,
    /// Of the columns of the foreign key.
    positions: Vec<usize>,
    decoder: RowDecoder,
    has_rows: bool,
    wanted: HashSet<HashKey>,
    batch: Batch,
    out: Output,
}

impl Matcher<'_> {
    fn reader(&self) -> &dyn Transaction {
        self.source.view.unwrap_or(&*self.run.txn)
    }

    fn is_wanted(&self, row: &Row) -> bool {
        self.wanted
            .contains(&self.search.values_of(row, &self.positions, self.env))
    }

    async fn offer(&mut self, entries: Vec<KeyValue>) -> SqlResult<()> {
        if self.has_rows && has_large_rows(&entries) {
            return Box::pin(self.offer_large(entries)).await;
        }
        let mut row = Row::new();
        for (key, value) in entries {
            self.decoder.decode(&key, &value, &mut row)?;
            if self.is_wanted(&row) {
                self.batch.add(std::mem::take(&mut row), &mut self.out).await?;
            }
        }
        self.batch.send(&mut self.out).await
    }

    /// The same for rows with large values. Those of other columns are read only for wanted rows.
    async fn offer_large(&mut self, rows: Vec<KeyValue>) -> SqlResult<()> {
        let (run, child, env) = (self.run, self.search.child, self.env);
        let txn = self.source.view.unwrap_or(&*run.txn);
        let (compared, others) = (self.positions.clone(), self.source.large.unwrap_or_default());
        let is_compared = |at: usize| compared.contains(&at);
        let is_needed = |at: usize| compared.contains(&at) || others.contains(&at);
        let (mut reader, mut wanted, mut row) = (LargeReader::new(txn, child), Vec::new(), Row::new());
        for (key, stored) in rows {
            if has_references(&stored) {
                row = run
                    .read_row(txn, child, stored.clone(), &is_compared, env)
                    .await?;
            } else {
                self.decoder.decode(&key, &stored, &mut row)?;
            }
            if self.is_wanted(&row) {
                reader.announce_row(&stored, &is_needed);
                wanted.push(stored);
            }
        }
        for stored in wanted {
            let row = run.read_announced(&mut reader, stored, &is_needed, env).await?;
            self.batch.add(row, &mut self.out).await?;
        }
        self.batch.send(&mut self.out).await
    }

    async fn offer_pages(&mut self, access: &Access, mut pages: Box<dyn Pages>) -> SqlResult<()> {
        loop {
            let page = pages.next().await?;
            if page.is_empty() {
                return Ok(());
            }
            let rows = if self.has_rows { page.len() } else { 0 };
            access.count(self.run.reads(self.env), self.search.child, 0, page.len(), rows);
            self.offer(page).await?;
        }
    }

    /// Offers the rows that these entries name.
    async fn offer_rows(&mut self, access: &Access, mut pages: Box<dyn Pages>) -> SqlResult<()> {
        let child = self.search.child;
        // Unless the ranges are exact, a row can get the wanted values while its entry stays.
        let (mut fetch, mut is_checked, mut is_last) = (Fetch::new(), access.is_exact, false);
        while !is_last {
            let mut entries = Vec::new();
            while entries.len() < BATCH && !is_last {
                let page = pages.next().await?;
                is_last = page.is_empty();
                entries.extend(page.into_iter().map(|(_, value)| value));
            }
            access.count(self.run.reads(self.env), child, 0, entries.len(), entries.len());
            let keys = row_keys_of(child, access.index, &entries);
            is_checked = is_checked || self.run.check_rows(child, &keys).await?;
            let mut keys = keys.as_slice();
            while let Some(keys) = fetch.next(&mut keys) {
                let rows = self.reader().get(keys.to_vec(), false).await?;
                fetch.learn(rows.iter().flatten());
                let rows: Option<_> = rows.into_iter().map(|row| Some((Bytes::new(), row?))).collect();
                self.offer(rows.ok_or_else(|| missing_row(child))?).await?;
            }
        }
        Ok(())
    }
}

impl ExecutionContext {
    /// Those of the wanted values that some row has.
    pub(super) async fn referenced_values(
        &self,
        search: &Search<'_>,
        env: &Env,
    ) -> SqlResult<HashSet<HashKey>> {
        let (positions, mut found) = (positions(search.child, &search.key.columns), HashSet::new());
        let mut rows = self.referring(
            search,
            Source {
                view: None,
                large: None,
            },
            env,
        );
        while found.len() < search.wanted.len()
            && let Some(batch) = rows.try_next().await?
        {
            found.extend(batch.iter().map(|row| search.values_of(row, &positions, env)));
        }
        Ok(found)
    }

    /// Whether the search finds a row.
    pub(super) async fn has_referring(&self, search: &Search<'_>, env: &Env) -> SqlResult<bool> {
        Ok(!self.referenced_values(search, env).await?.is_empty())
    }

    /// The rows that the search finds. The reader may change those that it has got.
    pub(super) fn referring<'a>(
        &'a self,
        search: &'a Search<'a>,
        source: Source<'a>,
        env: &'a Env,
    ) -> Rows<'a> {
        if search.child.is_partitioned() {
            return self.referring_in_partitions(search, source, env);
        }
        produce(move |out| async move {
            let child = search.child;
            self.keep_definition(child).await?;
            self.transaction.locks.note_read(child.storage);
            let access = Access::choose(search, || self.session.definitions.rules(child, env))?;
            let mut ranges = access.ranges(search);
            access.count(self.reads(env), child, ranges.len(), 0, 0);
            // Later scans must not see what the reader has changed meanwhile.
            let needs_view = ranges.len() > MAX_RANGES && source.view.is_none();
            let frozen = needs_view.then(|| self.frozen_view()).transpose()?;
            let positions = positions(child, &search.key.columns);
            let needs_rows = source.large.is_some();
            let needed: Vec<bool> = (0..child.columns.len())
                .map(|at| needs_rows || positions.contains(&at))
                .collect();
            let is_covered = RowDecoder::covers(child, access.index, Some(&needed));
            let index = if is_covered { access.index } else { 0 };
            if needs_rows && index > 0 {
                self.expect_unread_rows(child);
            }
            let mut matcher = Matcher {
                run: self,
                search,
                source,
                env,
                positions,
                decoder: RowDecoder::of_index(child, index, Some(&needed), &env.catalog),
                has_rows: index == 0,
                wanted: search
                    .wanted
                    .iter()
                    .map(|values| search.key_of(values.clone()))
                    .collect(),
                batch: self.batch(),
                out,
            };
            // Others do not know its new foreign keys, so they check no guard keys for them.
            let is_guarded = search.types.is_some() && access.is_exact && self.committed.is_none();
            let parent = env
                .catalog
                .table(search.key.to)
                .filter(|table| is_guarded && !table.is_partitioned())
                .map(|table| table.storage);
            while !ranges.is_empty() {
                let later = ranges.split_off(ranges.len().min(MAX_RANGES));
                let first = std::mem::replace(&mut ranges, later);
                let pages = self
                    .checked_pages(first, parent, source.view.or(frozen.as_deref()))
                    .await?;
                match pages {
                    Some(pages) if is_covered => matcher.offer_pages(&access, pages).await?,
                    Some(pages) => matcher.offer_rows(&access, pages).await?,
                    None => {}
                }
            }
            Ok(())
        })
    }

    /// Lets the commit check ascending ranges of an index: too many as one. `parent`: the storage
    /// of a table, if they hold just the references to keys that the transaction removes from it.
    pub(super) async fn check_ranges(&self, ranges: &[Range], parent: Option<u32>) -> SqlResult<()> {
        let fit = self.transaction.locks.admit_parents(ranges.len());
        if let Some((parent, validation)) = parent.zip(self.txn.validation())
            && validation.check_references(parent, ranges, fit)
        {
            return Ok(());
        }
        match (ranges.first(), ranges.last()) {
            (Some((start, _)), Some((_, end))) if !fit => {
                self.txn.check_range(start.clone(), end.clone()).await
            }
            _ => self.txn.check_ranges(ranges.to_vec()).await,
        }
    }

    /// Reads ascending ranges, and lets the commit check them: too many as one. READ COMMITTED
    /// watches them instead until the statement has its locks, and reads them again at the commit.
    pub(super) async fn checked_pages(
        &self,
        ranges: Vec<Range>,
        parent: Option<u32>,
        view: Option<&dyn Transaction>,
    ) -> SqlResult<Option<Box<dyn Pages>>> {
        let (Some((start, _)), Some((_, end))) = (ranges.first().cloned(), ranges.last().cloned()) else {
            return Ok(None);
        };
        if self.locking.locks_writes {
            ranges.iter().for_each(|range| self.watch(range.clone()));
        } else if ranges.len() == 1 && view.is_none() {
            let scan = Scan {
                start,
                end,
                for_update: true,
                ..Scan::default()
            };
            return self.txn.scan(scan).await.map(Some);
        } else {
            self.check_ranges(&ranges, parent).await?;
        }
        view.unwrap_or(&*self.txn).scan_ranges(ranges).await.map(Some)
    }

    /// Lets the commit check these rows, or all of the table if they are too many. Returns whether
    /// it checks all.
    async fn check_rows(&self, table: &Table, rows: &[Bytes]) -> SqlResult<bool> {
        if self.locking.locks_writes {
            for key in rows {
                self.watch((key.clone(), [&key[..], &[0]].concat().into()));
            }
        } else if self.transaction.locks.admit_parents(rows.len()) {
            for key in rows {
                self.txn.check_at_commit(key.clone()).await?;
            }
        } else {
            let (start, end) = keys::entries(table.storage, table.primary().map_or(0, |index| index.id));
            self.txn.check_range(start, end).await?;
            return Ok(true);
        }
        Ok(false)
    }
}

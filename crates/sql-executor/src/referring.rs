//! Finds the rows that refer to others. The commit checks what was read, so that no further one
//! appears meanwhile.

mod access;

use std::collections::HashSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{ForeignKey, Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::{Pages, Scan};
use meridian_sql_types::{Datum, SqlResult};

use self::access::{Access, Range};
use super::batches::Fetch;
use super::foreign_keys::{positions, values};
use super::key_types::KeyTypes;
use super::rows::{missing_row, row_keys_of};
use super::sort::HashKey;
use super::{BATCH, Run};

/// A search for the rows that have certain values in the columns of a foreign key.
pub(super) struct Search<'a> {
    child: &'a Table,
    key: &'a ForeignKey,
    /// `None`: `wanted` has the types of the referring columns.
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

    /// Whether the rows that it finds may have NULLs in the columns of the foreign key.
    fn finds_nulls(&self) -> bool {
        self.types.is_none() && self.wanted.iter().flatten().any(Datum::is_null)
    }
}

impl Run {
    /// All rows that the search finds.
    pub(super) async fn referring(&self, search: &Search<'_>, env: &Env) -> SqlResult<Vec<Row>> {
        let (mut found, mut held) = (Vec::new(), self.memory.hold());
        let keep = |row: &mut Row, _| {
            held.add_rows(std::slice::from_ref(row))?;
            found.push(std::mem::take(row));
            Ok(ControlFlow::Continue(()))
        };
        self.search(search, true, env, keep).await?;
        Ok(found)
    }

    /// Those of the wanted values that some row has.
    pub(super) async fn referenced_values(
        &self,
        search: &Search<'_>,
        env: &Env,
    ) -> SqlResult<HashSet<HashKey>> {
        let mut found = HashSet::new();
        let note = |_: &mut Row, values| {
            found.insert(values);
            Ok(match found.len() < search.wanted.len() {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        };
        self.search(search, false, env, note).await?;
        Ok(found)
    }

    /// Whether the search finds a row.
    pub(super) async fn has_referring(&self, search: &Search<'_>, env: &Env) -> SqlResult<bool> {
        Ok(!self.referenced_values(search, env).await?.is_empty())
    }

    /// Calls `visit` with each row that the search finds, and with the wanted values that it has.
    /// Without `needs_rows`, only the columns of the foreign key are decoded.
    async fn search(
        &self,
        search: &Search<'_>,
        needs_rows: bool,
        env: &Env,
        mut visit: impl FnMut(&mut Row, HashKey) -> SqlResult<ControlFlow<()>> + Send,
    ) -> SqlResult<()> {
        let child = search.child;
        self.keep_definition(child).await?;
        self.transaction.locks.note_read(child.storage);
        let access = Access::choose(search, || self.session.definitions.rules(child, env))?;
        let Some(mut pages) = self.checked_pages(access.ranges(search)?).await? else {
            return Ok(());
        };
        let positions = positions(child, &search.key.columns);
        let needed: Vec<bool> = (0..child.columns.len())
            .map(|at| needs_rows || positions.contains(&at))
            .collect();
        let is_covered = RowDecoder::covers(child, access.index, Some(&needed));
        let source = if is_covered { access.index } else { 0 };
        let decoder = RowDecoder::of_index(child, source, Some(&needed), &env.catalog);
        let wanted: HashSet<HashKey> = search.wanted.iter().cloned().map(HashKey).collect();
        let mut row = Row::new();
        let mut offer = |key: &[u8], value: &[u8]| {
            decoder.decode(key, value, &mut row)?;
            let own = values(&row, &positions);
            let values = HashKey(match search.types {
                Some(types) => types.referenced(&own, &env.context),
                None => own,
            });
            match wanted.contains(&values) {
                true => visit(&mut row, values),
                false => Ok(ControlFlow::Continue(())),
            }
        };
        if !is_covered {
            return self.offer_rows(child, &access, pages, offer).await;
        }
        loop {
            let page = pages.next().await?;
            if page.is_empty() {
                return Ok(());
            }
            for (key, value) in &page {
                if offer(key, value)?.is_break() {
                    return Ok(());
                }
            }
        }
    }

    /// Calls `offer` with the rows that these entries name.
    async fn offer_rows(
        &self,
        child: &Table,
        access: &Access,
        mut pages: Box<dyn Pages>,
        mut offer: impl FnMut(&[u8], &[u8]) -> SqlResult<ControlFlow<()>> + Send,
    ) -> SqlResult<()> {
        // Unless the ranges are exact, a row can get the wanted values while its entry stays.
        let (mut fetch, mut is_checked, mut is_last) = (Fetch::new(), access.is_exact, false);
        while !is_last {
            let mut entries = Vec::new();
            while entries.len() < BATCH && !is_last {
                let page = pages.next().await?;
                is_last = page.is_empty();
                entries.extend(page.into_iter().map(|(_, value)| value));
            }
            let keys = row_keys_of(child, access.index, &entries);
            is_checked = is_checked || self.check_rows(child, &keys).await?;
            let mut keys = keys.as_slice();
            while let Some(keys) = fetch.next(&mut keys) {
                let rows = self.txn.get(keys.to_vec(), false).await?;
                let rows: Option<Vec<Bytes>> = rows.into_iter().collect();
                let rows = rows.ok_or_else(|| missing_row(child))?;
                fetch.learn(&rows);
                for value in &rows {
                    if offer(&[], value)?.is_break() {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads ascending ranges, and lets the commit check them: too many as one. READ COMMITTED
    /// watches them instead until the statement has its locks, and reads them again at the commit.
    async fn checked_pages(&self, ranges: Vec<Range>) -> SqlResult<Option<Box<dyn Pages>>> {
        let (Some((start, _)), Some((_, end))) = (ranges.first().cloned(), ranges.last().cloned()) else {
            return Ok(None);
        };
        if self.locking.locks_writes {
            ranges.iter().for_each(|range| self.watch(range.clone()));
        } else if ranges.len() == 1 {
            let scan = Scan {
                start,
                end,
                for_update: true,
                ..Scan::default()
            };
            return self.txn.scan(scan).await.map(Some);
        } else if self.transaction.locks.admit_parents(ranges.len()) {
            self.txn.check_ranges(ranges.clone()).await?;
        } else {
            self.txn.check_range(start, end).await?;
        }
        self.txn.scan_ranges(ranges).await.map(Some)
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

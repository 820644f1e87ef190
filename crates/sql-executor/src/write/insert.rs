//! Inserts rows, and resolves ON CONFLICT.

use std::collections::HashMap;

use bytes::Bytes;
use futures::future::try_join;
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::plan::{ConflictUpdate, OnConflict};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::size;
use meridian_sql_types::{SqlError, SqlResult};

use super::Writer;
use crate::rows::{Entry, decode, entries, missing_row, row_key_of};

/// What the unique keys of the rows to insert hold, including the writes so far.
type Holders = HashMap<Bytes, Option<Bytes>>;

impl Writer<'_> {
    /// Inserts rows, and returns those that were written.
    pub async fn insert(&mut self, mut rows: Vec<Row>, conflict: Option<&OnConflict>) -> SqlResult<Vec<Row>> {
        if conflict.is_some() {
            self.run.transaction.locks.note_read(self.table.storage);
        }
        let (mut prepared, mut keys) = (Vec::with_capacity(rows.len()), Vec::new());
        let (mut held, mut invalid) = (self.run.memory.hold(), Ok(()));
        for row in &mut rows {
            // A duplicate among the earlier rows is reported first.
            invalid = self.complete(row);
            if invalid.is_err() {
                break;
            }
            held.add(size::written_row(row))?;
            let entries = entries(&self.table, &self.rules, row, &self.env)?;
            keys.extend(
                entries
                    .iter()
                    .filter(|entry| entry.is_unique)
                    .map(|entry| entry.key.clone()),
            );
            prepared.push(entries);
        }
        let mut holders = Holders::new();
        let early = match conflict {
            None => self.early_checks(rows.get(..prepared.len()).unwrap_or_default()),
            Some(_) => Vec::new(),
        };
        if early.is_empty() {
            self.read_holders(keys, &mut holders).await?;
        } else {
            // One round trip for both.
            let unmet = Box::pin(self.run.without_present_parents(early, &self.env));
            let ((), unmet) = try_join(self.read_holders(keys, &mut holders), unmet).await?;
            self.checks.extend(unmet);
        }
        let update = conflict.and_then(|conflict| conflict.update.as_ref());
        let mut written = Vec::new();
        for (row, entries) in rows.into_iter().zip(prepared) {
            if update.is_some() {
                // A subquery of DO UPDATE may have started a WITH query that writes these keys.
                let stale = entries
                    .iter()
                    .map(|entry| &entry.key)
                    .filter(|key| self.run.snapshot.has_written(key))
                    .cloned()
                    .collect();
                self.read_holders(stale, &mut holders).await?;
            }
            match (self.conflicting_row(&row, &entries, conflict, &holders)?, update) {
                (None, _) => {
                    for entry in entries {
                        if entry.is_unique {
                            holders.insert(entry.key.clone(), Some(entry.value.clone()));
                        }
                        if entry.index == 0 && update.is_some() {
                            self.upserted.insert(entry.key.clone());
                        }
                        self.put(entry, None).await?;
                    }
                    self.run.transaction.count_rows(&self.table, 1, 1);
                    if conflict.is_some() {
                        self.check_parents(None, &row);
                    }
                    written.push(row);
                }
                (Some(key), Some(update)) => {
                    if let Some(new) = Box::pin(self.update_existing(key, row, update, &mut holders)).await? {
                        held.add(size::written_row(&new))?;
                        written.push(new);
                    }
                }
                (Some(_), None) => {}
            }
        }
        invalid.map(|()| written)
    }

    async fn read_holders(&self, keys: Vec<Bytes>, holders: &mut Holders) -> SqlResult<()> {
        if !keys.is_empty() {
            let found = self.run.txn.get(keys.clone(), false).await?;
            holders.extend(keys.into_iter().zip(found));
        }
        Ok(())
    }

    /// The key of the row that has the same values in an arbiter index. A duplicate in other
    /// indexes alone is an error.
    fn conflicting_row(
        &self,
        row: &Row,
        entries: &[Entry],
        conflict: Option<&OnConflict>,
        holders: &Holders,
    ) -> SqlResult<Option<Bytes>> {
        let is_arbiter = |index| {
            conflict.is_some_and(|conflict| {
                conflict
                    .indexes
                    .as_ref()
                    .is_none_or(|arbiters| arbiters.contains(&index))
            })
        };
        let unique = entries.iter().filter(|entry| entry.is_unique);
        let taken = unique.filter_map(|entry| Some((entry, holders.get(&entry.key)?.as_ref()?)));
        match taken.min_by_key(|(entry, _)| !is_arbiter(entry.index)) {
            None => Ok(None),
            Some((entry, _)) if !is_arbiter(entry.index) => Err(self.duplicate(entry, row)),
            Some((entry, _)) if entry.index == 0 => Ok(Some(entry.key.clone())),
            Some((entry, holder)) => Ok(Some(row_key_of(&self.table, entry.index, holder))),
        }
    }

    /// DO UPDATE for one row.
    async fn update_existing(
        &mut self,
        key: Bytes,
        excluded: Row,
        update: &ConflictUpdate,
        holders: &mut Holders,
    ) -> SqlResult<Option<Row>> {
        let run = self.run;
        if self.upserted.contains(&key) || run.snapshot.has_written(&key) {
            let message = "ON CONFLICT DO UPDATE command cannot affect row a second time";
            return Err(SqlError::new(state::CARDINALITY_VIOLATION, message)
                .hint("Insert at most one row for each value of the unique key."));
        }
        // As in PostgreSQL, the row is locked even if WHERE leaves it as it is.
        let mode = meridian_types::LockMode::ForNoKeyUpdate;
        run.transaction.locks.lock_row(key.clone(), mode, run.since());
        run.change_row(&key, mode);
        let stored = run.txn.get(vec![key.clone()], false).await?.pop().flatten();
        let old = decode(
            &self.table,
            &stored.ok_or_else(|| missing_row(&self.table))?,
            &self.env.catalog,
        )?;
        let mut both: Row = old.iter().cloned().chain(excluded).collect();
        if let Some(filter) = &update.filter
            && !run.holds(filter, &both, &self.env).await?
        {
            return Ok(None);
        }
        let shared = run.eval_all(&update.shared, &both, &self.env).await?;
        both.extend(shared);
        let new = self.assigned(&both, &update.set).await?;
        // A WITH query that these expressions have started was first.
        if run.snapshot.has_written(&key) {
            return Ok(None);
        }
        let mut claimed = Vec::new();
        for (row, is_new) in [(&old, false), (&new, true)] {
            for entry in entries(&self.table, &self.rules, row, &self.env)? {
                claimed.extend(self.is_claim(&entry).then(|| entry.key.clone()));
                holders.insert(entry.key, is_new.then_some(entry.value));
            }
        }
        self.upserted.insert(self.key(&new)?);
        self.update(vec![(old, new.clone())]).await?;
        self.read_holders(claimed, holders).await?;
        Ok(Some(new))
    }
}

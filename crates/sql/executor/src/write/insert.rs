//! Inserts rows, and resolves ON CONFLICT.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use meridian_sql_ir::catalog::Event;
use meridian_sql_ir::events::RowEvent;
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::logical::PolicyStage;
use meridian_sql_ir::plan::{ConflictUpdate, OnConflict, Plan};
use meridian_sql_ir::xmin;
use meridian_sql_types::encoding::key::MAX_KEY_BYTES;
use meridian_sql_types::encoding::row::large::split;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::{Results, Writer};
use crate::batches::Fetch;
use crate::chunks::CHUNK_BYTES;
use crate::large::{LARGE_BYTES, LargeReader, has_checksum};
use crate::packer::RowPacker;
use crate::rows::{Entry, append_ordered, is_same_row, missing_row, row_key, row_key_of};
use crate::spill::{KeySet, Probe};
use crate::{BATCH, Checks, PendingCheck, check_entry, pace};

/// What the unique keys of the rows to insert hold, including the writes so far. A row may be
/// left empty, and a free key may be left out.
type Holders = HashMap<Bytes, Option<Bytes>>;

/// Whether ON CONFLICT handles the duplicates in the unique index at this position.
fn is_arbiter(conflict: &OnConflict, index: usize) -> bool {
    conflict.indexes.as_ref().is_none_or(|all| all.contains(&index))
}

impl Writer<'_> {
    /// Inserts rows without ON CONFLICT and RETURNING.
    pub async fn load(&mut self, rows: Vec<Row>) -> SqlResult<()> {
        self.insert(rows, None, &mut Results::default()).await
    }

    /// Lets an INSERT read the epochs of its sequences together with its first unique keys, if no
    /// routine sees its rows before that.
    pub(crate) fn assume_epochs(&self, input: &Plan, results: &Results<'_>) -> bool {
        let is_observed = self.has_waiting_checks || results.has_policies() || self.before_rows().is_some();
        !is_observed
            && !self.table.is_partitioned()
            && self.run.committed.is_none()
            && self.run.sequence_calls().assume_epochs(input)
    }

    /// Comes after such an INSERT. Returns whether it has taken void values, and so has written
    /// nothing and must start again.
    pub(crate) async fn must_start_again(&mut self) -> SqlResult<bool> {
        let is_void = !self.run.end_assumption().await?;
        if is_void {
            (self.checks, self.queued) = (Checks::default(), 0);
        }
        Ok(is_void)
    }

    /// Inserts rows. `results` gets those that were written.
    pub(crate) async fn insert(
        &mut self,
        rows: Vec<Row>,
        conflict: Option<&OnConflict>,
        results: &mut Results<'_>,
    ) -> SqlResult<()> {
        self.run.expect_rows(rows.len());
        if self.table.is_partitioned() {
            return self.insert_routed(rows, conflict, results).await;
        }
        match self.before_rows().is_some() {
            true => Box::pin(self.insert_singly(rows, conflict, results)).await,
            false => self.insert_chunk(rows, conflict, None, results).await,
        }
    }

    /// The same after the BEFORE triggers. `free`: unique keys that need not be read, once.
    pub(crate) async fn insert_chunk(
        &mut self,
        mut rows: Vec<Row>,
        conflict: Option<&OnConflict>,
        free: Option<&mut HashSet<Bytes>>,
        results: &mut Results<'_>,
    ) -> SqlResult<()> {
        if conflict.is_some() {
            self.run.transaction.locks.note_read(self.table.storage);
        }
        let _handling = conflict.and_then(|_| self.run.handle_duplicates());
        let mut prepared: Vec<Entry> = Vec::with_capacity(rows.len() * self.table.indexes.len());
        let (mut remaining, mut keys) = (0_usize, Vec::<Bytes>::new());
        // Rows that ON CONFLICT skips would stay in memory with the others.
        let mut packer = RowPacker::new(if conflict.is_some() { 0 } else { rows.len() });
        let (mut held, mut invalid) = (self.run.memory.hold().transient(), Ok(()));
        for row in &mut rows {
            pace(1).await;
            // A duplicate among the earlier rows is reported first.
            invalid = self.complete(row);
            if results.has_policies() {
                // A policy comes before the constraints, which tell something about other rows.
                invalid = Box::pin(results.check_policies(PolicyStage::Insert, row, self))
                    .await
                    .and(invalid);
            }
            if self.has_waiting_checks && invalid.is_ok() {
                invalid = Box::pin(self.check_waiting(row, None)).await;
            }
            if invalid.is_err() {
                break;
            }
            held.add(size::stored_row(row))?;
            let first = prepared.len();
            append_ordered(
                &self.table,
                &self.rules,
                row,
                self.run.stamp(),
                &self.env,
                &mut packer,
                &mut prepared,
            )?;
            let entries = &prepared[first..];
            // The row itself has not lost its large values yet.
            let mut checked = entries
                .iter()
                .filter(|entry| entry.index > 0 || entry.key.len() > MAX_KEY_BYTES);
            checked.try_for_each(|entry| check_entry(&self.table, entry))?;
            keys.extend(
                entries
                    .iter()
                    .filter(|entry| entry.is_unique)
                    .map(|entry| entry.key.clone()),
            );
            remaining += 1;
        }
        // Rows whose unique keys ascend cannot be duplicates of each other.
        let may_collide = conflict.is_some() || !keys.is_sorted_by(|a, b| a < b);
        if let Some(free) = free {
            keys.retain(|key| !free.remove(key));
        }
        let mut holders = Holders::new();
        let places = self.places(rows.iter());
        let early = match conflict {
            None => self.early_checks(rows.get(..remaining).unwrap_or_default(), &places),
            Some(_) => Vec::new(),
        };
        if conflict.is_some() && keys.len() > BATCH {
            Box::pin(self.read_many_holders(&keys, &mut holders, &mut held)).await?;
            keys.clear();
        }
        self.read_together(keys, early, &mut holders).await?;
        let update = conflict.and_then(|conflict| conflict.update.as_ref());
        let table = (rows.len() > 1).then(|| self.table.clone());
        let mut reader = None;
        if let (Some(update), Some(table)) = (update, &table) {
            Box::pin(self.read_conflicting(&rows, &prepared, conflict, &mut holders, &mut held)).await?;
            let mut ahead = Box::new(LargeReader::new(&*self.run.txn, table));
            for (row, entries) in rows.iter().zip(prepared.chunk_by(is_same_row)) {
                if let Ok(Some(key)) = self.conflicting_row(row, entries, conflict, &holders)
                    && let Some(Some(stored)) = holders.get(&key)
                {
                    let read = self.large_to_read(stored, row, update);
                    ahead.announce_row(stored, &|position| read.contains(&position));
                }
            }
            reader = Some(ahead);
        }
        let (mut inserted, mut is_stale) = (0, false);
        if may_collide {
            holders.reserve(remaining.saturating_sub(1));
        }
        let valid = remaining;
        for (row, entries) in rows.into_iter().zip(prepared.chunk_by_mut(is_same_row)) {
            remaining -= 1;
            if is_stale {
                holders.clear();
                let unique = entries.iter().filter(|entry| entry.is_unique);
                self.read_holders(unique.map(|entry| entry.key.clone()).collect(), &mut holders)
                    .await?;
            }
            if let Some(conflict) = conflict.filter(|_| !self.rules.exclusions.is_empty())
                && Box::pin(self.is_excluded(&row, conflict)).await?
            {
                continue;
            }
            if let Some(conflict) = conflict {
                self.count_probes(entries, conflict, &holders);
            }
            // PostgreSQL stores a row before it finds that it is a duplicate.
            let found = (self.conflicting_row(&row, entries, conflict, &holders)).inspect_err(|_| {
                results.refused = Some(valid - remaining - 1);
                self.count_rows(inserted + 1, Event::Insert, &[]);
            })?;
            let mark = results.marks_updates.then_some(Datum::Bool(found.is_some()));
            let written = match (found, update) {
                (None, _) => {
                    if let Some(conflict) = conflict {
                        self.note_speculative(entries, conflict);
                    }
                    let holders = (may_collide && remaining > 0).then_some(&mut holders);
                    self.add_row(entries, update.is_some(), holders).await?;
                    if self.table.indexes.iter().any(|index| index.is_inverted()) {
                        Box::pin(self.add_items(&row)).await?;
                    }
                    // The rows that an upsert has updated meanwhile come first.
                    let place = update.map_or_else(|| places.at(inserted), |_| self.run.turns.next());
                    inserted += 1;
                    if self.rules.records(Event::Insert) {
                        Box::pin(self.record(RowEvent::Insert(&row))).await?;
                    }
                    self.after_row(Event::Insert, None, Some(&row), place).await?;
                    if conflict.is_some() {
                        self.check_parents(None, &row, place);
                    }
                    Some(row)
                }
                (Some(key), Some(update)) => {
                    let known = (&mut holders, reader.as_deref_mut());
                    let existing = self.update_existing(key, row, update, known, &mut is_stale, results);
                    Box::pin(existing).await?
                }
                (Some(key), None) => {
                    self.run.note_skipped(key, &self.env);
                    None
                }
            };
            if let Some(mut row) = written {
                results.check_views(&row, self).await?;
                row.extend(mark);
                results.add(|| row, self)?;
            }
        }
        self.count_rows(inserted, Event::Insert, &[]);
        self.end_chunk().await?;
        invalid.inspect_err(|_| results.refused = Some(valid))
    }

    /// Reads unique keys, the parents for some checks, and the assumed epochs in one request.
    async fn read_together(
        &mut self,
        unique: Vec<Bytes>,
        mut checks: Vec<PendingCheck>,
        holders: &mut Holders,
    ) -> SqlResult<()> {
        let run = self.run;
        let mut keys = run.sequence_calls().unread_epochs();
        let epochs = keys.len();
        keys.extend_from_slice(&unique);
        let found = if !checks.is_empty() {
            let found = Box::pin(run.find_parents(&mut checks, keys, &self.env)).await?;
            self.checks.extend(checks);
            found
        } else if keys.is_empty() {
            Vec::new()
        } else {
            run.txn.get(keys, false).await?
        };
        run.sequence_calls()
            .check_epochs(found.get(..epochs).unwrap_or_default())?;
        let read = unique.into_iter().zip(found.into_iter().skip(epochs));
        holders.extend(read.filter(|(_, holder)| holder.is_some()));
        Ok(())
    }

    /// Writes the entries of a new row. `holders`: those of later rows that may collide with it.
    async fn add_row(
        &mut self,
        entries: &mut [Entry],
        is_upsert: bool,
        mut holders: Option<&mut Holders>,
    ) -> SqlResult<()> {
        for entry in entries {
            let mut entry = std::mem::take(entry);
            if entry.index == 0 {
                entry.value = self.run.store_row(&self.table, entry.value, &self.env).await?;
                if is_upsert {
                    self.note_upserted(&entry.key)?;
                }
            }
            if entry.is_unique
                && let Some(holders) = &mut holders
            {
                holders.insert(entry.key.clone(), Some(entry.value.clone()));
            }
            self.put(entry, true).await?;
        }
        Ok(())
    }

    fn note_speculative(&self, entries: &[Entry], conflict: &OnConflict) {
        let unique = entries.iter().filter(|entry| entry.is_unique);
        let keys = unique.map(|entry| (&entry.key, is_arbiter(conflict, entry.index)));
        self.run.note_speculative(keys);
    }

    fn note_upserted(&mut self, key: &Bytes) -> SqlResult<()> {
        let new = || Box::new(KeySet::new(self.run, &self.env));
        self.upserted.get_or_insert_with(new).add(key)
    }

    /// Reads the rows that DO UPDATE finds through secondary indexes, in batches.
    async fn read_conflicting(
        &self,
        rows: &[Row],
        prepared: &[Entry],
        conflict: Option<&OnConflict>,
        holders: &mut Holders,
        held: &mut Held,
    ) -> SqlResult<()> {
        // An error is raised when its row has its turn.
        let found = rows.iter().zip(prepared.chunk_by(is_same_row));
        let found =
            found.filter_map(|(row, entries)| self.conflicting_row(row, entries, conflict, holders).ok()?);
        let keys: Vec<Bytes> = found.filter(|key| !holders.contains_key(key)).collect();
        self.read_many_holders(&keys, holders, held).await
    }

    /// Reads keys of which many may hold long rows. Beyond a few MiB, keeps only that they exist.
    async fn read_many_holders(
        &self,
        mut keys: &[Bytes],
        holders: &mut Holders,
        held: &mut Held,
    ) -> SqlResult<()> {
        let (mut fetch, limit) = (Fetch::new(), held.bytes() + 4 * CHUNK_BYTES);
        let rows = row_key(&self.table, &[]);
        while let Some(keys) = fetch.next(&mut keys) {
            let found = self.run.txn.get(keys.to_vec(), false).await?;
            fetch.learn(found.iter().flatten());
            for (key, mut value) in keys.iter().zip(found) {
                if held.bytes() > limit && key.starts_with(&rows) {
                    value = value.map(|_| Bytes::new());
                }
                held.add(value.as_ref().map_or(0, Bytes::len))?;
                holders.insert(key.clone(), value);
            }
        }
        Ok(())
    }

    async fn read_holders(&self, keys: Vec<Bytes>, holders: &mut Holders) -> SqlResult<()> {
        if !keys.is_empty() {
            let found = self.run.txn.get(keys.clone(), false).await?;
            holders.extend(keys.into_iter().zip(found));
        }
        Ok(())
    }

    /// Counts the searches of the arbiter indexes for a row, up to the first that finds one.
    fn count_probes(&self, entries: &[Entry], conflict: &OnConflict, holders: &Holders) {
        let is_probed = |entry: &&Entry| entry.is_unique && is_arbiter(conflict, entry.index);
        for entry in entries.iter().filter(is_probed) {
            let found = usize::from(matches!(holders.get(&entry.key), Some(Some(_))));
            let reads = self.run.reads(&self.env);
            reads.index(&self.table, entry.index, 1, found, found);
            if found > 0 {
                break;
            }
        }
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
        let is_arbiter = |index| conflict.is_some_and(|conflict| is_arbiter(conflict, index));
        let unique = entries.iter().filter(|entry| entry.is_unique);
        let taken = unique.filter_map(|entry| Some((entry, holders.get(&entry.key)?.as_ref()?)));
        match taken.min_by_key(|(entry, _)| !is_arbiter(entry.index)) {
            None => Ok(None),
            Some((entry, _)) if !is_arbiter(entry.index) => Err(self.duplicate(entry, row)),
            Some((entry, _)) if entry.index == 0 => Ok(Some(entry.key.clone())),
            Some((entry, holder)) => Ok(Some(row_key_of(&self.table, entry.index, holder))),
        }
    }

    /// The positions of the large values that DO UPDATE needs, or will most likely compare.
    fn large_to_read(&self, stored: &[u8], excluded: &[Datum], update: &ConflictUpdate) -> Vec<usize> {
        let (references, _) = split(stored).unwrap_or_default();
        let read = references.iter().filter_map(|large| {
            let at = self.table.position(large.column)?;
            let is_compared = large.length < LARGE_BYTES
                && update.set.iter().any(|(assigned, _)| *assigned == at)
                && excluded.get(at).is_some_and(|new| has_checksum(new, large));
            (is_compared || !update.unread.contains(&at)).then_some(at)
        });
        read.collect()
    }

    /// DO UPDATE for one row. Sets `is_stale` if a subquery has started a WITH query, which may
    /// have written the keys of `holders`.
    async fn update_existing(
        &mut self,
        key: Bytes,
        excluded: Row,
        update: &ConflictUpdate,
        (holders, reader): (&mut Holders, Option<&mut LargeReader<'_>>),
        is_stale: &mut bool,
        results: &Results<'_>,
    ) -> SqlResult<Option<Row>> {
        let run = self.run;
        let upserted = self
            .upserted
            .as_ref()
            .map_or(Probe::Known(false), |keys| keys.probe(&key));
        if upserted.finds(&key).await? || run.snapshot.has_written(&key).await? {
            let message = "ON CONFLICT DO UPDATE command cannot affect row a second time";
            return Err(SqlError::new(state::CARDINALITY_VIOLATION, message)
                .hint("Insert at most one row for each value of the unique key."));
        }
        // As in PostgreSQL, the row is locked even if WHERE leaves it as it is.
        let mode = meridian_types::LockMode::ForNoKeyUpdate;
        run.enforce_row(key.clone(), mode);
        let assigned = self.own_positions(update.set.iter().map(|(position, _)| *position).collect());
        if !self.key_columns().any(|position| assigned.contains(&position)) {
            run.reach_row(&key, mode, false);
        }
        let stored = match holders.get(&key) {
            Some(Some(stored)) if !stored.is_empty() => stored.clone(),
            _ => {
                let found = run.txn.get(vec![key.clone()], false).await?.pop().flatten();
                found.ok_or_else(|| missing_row(&self.table))?
            }
        };
        let read = self.large_to_read(&stored, &excluded, update);
        let is_needed = |position: usize| read.contains(&position);
        let old = match reader {
            Some(reader) => {
                run.read_announced(reader, stored.clone(), &is_needed, &self.env)
                    .await?
            }
            None => {
                run.read_row(&*run.txn, &self.table, stored.clone(), &is_needed, &self.env)
                    .await?
            }
        };
        let writes = run.snapshot.writes();
        // Before WHERE, which could show a row that the user may not see.
        results.check_policies(PolicyStage::Conflict, &old, self).await?;
        let xmin = match update.excluded.len() > update.existing.len() {
            true => Some(Datum::Oid(Oid(xmin::of_row(&stored, self.table.storage)?))),
            false => None,
        };
        let new = self.updated(&old, excluded, xmin, update, results).await;
        let new = new.inspect_err(|_| run.refuse_row(&key))?;
        *is_stale |= run.snapshot.writes() != writes || self.is_disturbed();
        let Some(new) = new else {
            run.change_row(&key, mode);
            return Ok(None);
        };
        // A WITH query that these expressions have started was first.
        if run.snapshot.has_written(&key).await? {
            return Ok(None);
        }

        let (new_key, indexes, mut claimed) = (self.key(&new)?, self.changed_indexes(&assigned), Vec::new());
        for (row, key, is_new) in [(&old, &key, false), (&new, &new_key, true)] {
            // No row is updated twice, so its value does not matter.
            holders.insert(key.clone(), is_new.then(Bytes::new));
            for index in &indexes {
                if let Some(entry) = self.entry(*index, key, row)? {
                    claimed.extend(self.is_claim(&entry).then(|| entry.key.clone()));
                    holders.insert(entry.key, is_new.then_some(entry.value));
                }
            }
        }
        self.note_upserted(&new_key)?;
        let change = [(old, new)];
        if run.has_met_large() && !*is_stale {
            self.next_update.get_or_insert_default().stored = Some(stored);
        }
        self.update(&change, &assigned, false).await?;
        self.read_holders(claimed, holders).await?;
        let [(_, new)] = change;
        Ok(Some(new))
    }

    /// The row that DO UPDATE makes of an existing one. `None`: its condition does not hold.
    async fn updated(
        &self,
        old: &Row,
        excluded: Row,
        xmin: Option<Datum>,
        update: &ConflictUpdate,
        results: &Results<'_>,
    ) -> SqlResult<Option<Row>> {
        let mut both: Row = match self.member() {
            Some(_) => [self.as_named(old), self.as_named(&excluded)].concat(),
            None => old.iter().cloned().chain(excluded).collect(),
        };
        both.extend(xmin);
        if let Some(filter) = &update.filter
            && !self.run.holds(filter, &both, &self.env).await?
        {
            return Ok(None);
        }
        let mut scratch = self.env.context.memory.scratch();
        for (_, shared) in &update.shared {
            let value = self.run.eval(shared, &both, &self.env).await?;
            scratch.add(size::owned(&value))?;
            both.push(value);
        }
        drop(scratch);
        let Some(member) = self.member() else {
            return self.assigned(&both, &update.set, results).await;
        };
        let mut new = both[..member.root.columns.len()].to_vec();
        for (position, value) in &update.set {
            new[*position] = self.run.eval(value, &both, &self.env).await?;
        }
        self.updated_row(old, self.as_own(&new), Some(results)).await
    }
}

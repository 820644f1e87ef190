//! Updates and deletes rows.
//!
//! A unique key must be free, or become free with the statement. While further chunks follow, a
//! key that is taken may belong to a row that changes later. A row that needs such a key gives up
//! its old keys immediately, and *waits* for its new ones until the statement has changed all rows.
//!
//! Invariant: the old entries of a row stay untouched until that row changes. So the input, which
//! shows the rows as they were before the statement, tells what to remove.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys::Move;
use meridian_sql_ir::catalog::{Catalog, Event};
use meridian_sql_ir::events::RowEvent;
use meridian_sql_ir::expr::Row;
use meridian_sql_types::encoding::row::large::{Reference, split};
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::{Datum, SqlError, SqlResult};
use meridian_types::LockMode;

use super::Writer;
use super::triggered::{changed_meanwhile, differs};
use crate::claims::Claims;
use crate::rows::{Entry, entry, has_hidden_key, primary_values, rest_of_key, stamped};
use crate::spill::Spool;
use crate::{Acting, check_entry, index_entries, pace, pause};

/// What the change of some rows does to the keys of their table.
#[derive(Default)]
struct Difference {
    removed: Vec<Entry>,
    /// Under keys that their rows did not have, each with the position of its row.
    added: Vec<(usize, Entry)>,
    claims: Claims,
}

impl Difference {
    fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.added.is_empty() && self.claims.is_empty()
    }
}

/// The rows that get the added entries.
#[derive(Clone, Copy)]
enum NewRows<'a> {
    Changed(&'a [(Row, Row)]),
    Waiting(&'a [Row]),
}

impl<'a> NewRows<'a> {
    fn at(self, position: usize) -> SqlResult<&'a Row> {
        let row = match self {
            Self::Changed(changes) => changes.get(position).map(|(_, new)| new),
            Self::Waiting(rows) => rows.get(position),
        };
        row.ok_or_else(|| SqlError::internal("an entry of a row that was not changed"))
    }
}

impl Writer<'_> {
    /// Replaces rows. The new ones are complete, and differ in the `assigned` columns and in
    /// generated ones. `may_wait`: further rows follow, and then [`Self::add_waiting`].
    pub(crate) async fn update(
        &mut self,
        changes: &[(Row, Row)],
        assigned: &[usize],
        may_wait: bool,
    ) -> SqlResult<()> {
        let mut known = self.next_update.take();
        let stamp = match std::mem::take(&mut self.is_adding) {
            true => None,
            false => self.run.stamp(),
        };
        let widened = self
            .before_rows()
            .map(|_| self.changed_columns(changes, assigned));
        let assigned = widened.as_deref().unwrap_or(assigned);
        if self.has_waiting_checks {
            for (_, new) in changes {
                boxed(|| self.check_waiting(new, Some(assigned))).await?;
            }
        }
        // No statement inside this one may meet a row that lacks entries.
        let may_wait = may_wait && widened.is_none() && !self.is_disturbed() && !self.is_row_by_row;
        if self.is_disturbed() {
            let old = changes.iter().map(|(old, _)| old.as_slice()).collect();
            boxed(|| self.require_unchanged(old, Some(assigned), "updated")).await?;
        }
        self.count_rows(changes.len(), Event::Update, assigned);
        let indexes = self.changed_indexes(assigned);
        let moves = self.rules.changes_entry(&self.table, assigned, 0);
        let is_followed = moves && self.is_followed();
        let mut kept = Vec::<Vec<Reference>>::new().into_iter();
        if self.run.may_have_large(changes.iter().map(|(old, _)| old)) {
            let stored = known.as_ref().and_then(|known| known.stored.as_ref());
            kept = boxed(|| self.kept_values(changes, assigned, stored))
                .await?
                .into_iter();
        }
        let is_recorded = self.rules.records(Event::Update);
        let unchanged = is_recorded.then(|| self.carried_values(kept.as_slice(), assigned));
        let (mut difference, mut is_referenced, mut step) = (Difference::default(), None, None);
        for (position, (old, new)) in changes.iter().enumerate() {
            pace(1).await;
            let old_key = self.key(old)?;
            let moved_key = if moves { Some(self.key(new)?) } else { None };
            let new_key = moved_key.as_ref().unwrap_or(&old_key);
            let mut loses_key = moves && old_key != *new_key;
            let row = self.row_entry(
                new_key.clone(),
                self.stored(new, stamp, kept.next().unwrap_or_default()).await?,
            );
            if let Some((column, addition)) = known.take().and_then(|known| known.addition) {
                self.place_addition(addition, column, &row.value);
            }
            if loses_key && is_followed {
                let key = primary_values(&self.rules, new, &self.env)?;
                self.run
                    .session
                    .routines
                    .row_moved(&mut self.mover, old_key.clone(), Some(key));
            }
            if loses_key {
                self.run
                    .transaction
                    .moves
                    .lock()
                    .note(&self.table, &old_key, new_key);
                if let Some(step) = *step.get_or_insert_with(|| self.next_step()) {
                    for pointer in Move::pointers(&old_key, new_key, step) {
                        self.run.txn.delete(pointer).await?;
                    }
                }
                difference
                    .removed
                    .push(self.row_entry(old_key.clone(), Bytes::new()));
                difference.added.push((position, row));
            } else {
                // The row itself is always written, so that two transactions that change it
                // conflict.
                self.put(row, false).await?;
                loses_key = moves && self.changes_key_column(0, old, new);
            }
            let (mut frees_entry, first_added) = (false, difference.added.len());
            for index in &indexes {
                if self.is_inverted(*index) {
                    let versions = [(&old_key, old), (new_key, new)];
                    boxed(|| self.compare_items(*index, versions, position, &mut difference)).await?;
                    continue;
                }
                let before = self.entry(*index, &old_key, old)?;
                let after = self.entry(*index, new_key, new)?;
                let frees = self.compare(before, after, position, &mut difference).await?;
                frees_entry |= frees;
                loses_key = loses_key
                    || self.can_be_referenced(*index) && (frees || self.changes_key_column(*index, old, new));
            }
            if loses_key {
                let is_referenced = *is_referenced.get_or_insert_with(|| self.is_referenced());
                self.lose_key(&old_key, is_referenced).await?;
            } else {
                self.run.change_row(&old_key, LockMode::ForNoKeyUpdate);
                if frees_entry {
                    // ON CONFLICT DO NOTHING waits for this lock before it skips a duplicate.
                    self.run.want_removal(&old_key);
                }
            }
            // PostgreSQL waits for the new keys of a row before it goes on to the next.
            for (_, entry) in difference.added.iter().skip(first_added) {
                if changes.len() > 1 && entry.is_unique && check_entry(&self.table, entry).is_ok() {
                    self.run.want_ahead(&entry.key, LockMode::ForUpdate);
                }
            }
        }
        let waiting = match difference.is_empty() {
            true => HashSet::new(),
            false => boxed(|| self.apply(difference, NewRows::Changed(changes), may_wait)).await?,
        };
        if let Some(unchanged) = unchanged {
            boxed(|| self.record_updates(changes, assigned, &unchanged, &waiting)).await?;
        }
        let places = self.places(changes.iter().map(|(old, _)| old));
        for (position, (old, new)) in changes.iter().enumerate() {
            let place = places.at(position);
            self.check_parents(Some(old), new, place);
            self.after_row(Event::Update, Some(old), Some(new), place).await?;
        }
        // Foreign keys refer only to the columns of an index.
        if moves || !indexes.is_empty() {
            self.children_of_updated(changes, &places)?;
        }
        self.end_chunk().await
    }

    /// Whether an index is a key for FOR KEY SHARE: it is unique, without expression or predicate.
    fn can_be_referenced(&self, index: usize) -> bool {
        let index = self.table.indexes.get(index);
        index.is_some_and(|index| index.is_unique && index.expressions().next().is_none())
    }

    /// The positions of the columns of all such keys.
    pub(super) fn key_columns(&self) -> impl Iterator<Item = usize> {
        let indexes = self.table.indexes.iter().enumerate();
        indexes
            .filter(|(at, _)| *at == 0 || self.can_be_referenced(*at))
            .flat_map(|(_, index)| &index.columns)
            .filter_map(|part| self.table.position(part.column))
    }

    /// Notes the lock of a row, before those of other writes that precede its change. Without a
    /// `new` row, it is to be deleted.
    pub(crate) fn reach(&self, old: &[Datum], new: Option<&[Datum]>) -> SqlResult<()> {
        if !self.run.locking.is_read_committed {
            return Ok(());
        }
        if self.table.is_partitioned() {
            let leaf = self.leaf_with(old)?;
            // A row without a locator is about to leave its partition.
            let new = new
                .filter(|new| self.locator(new).is_some())
                .map(|new| leaf.as_own(new));
            return leaf.reach(&leaf.as_own(old), new.as_deref());
        }
        let loses_key = new.is_none_or(|new| {
            let mut values = self.key_columns().filter_map(|at| old.get(at).zip(new.get(at)));
            values.any(|(old, new)| differs(old, new))
        });
        let mode = match loses_key {
            true => LockMode::ForUpdate,
            false => LockMode::ForNoKeyUpdate,
        };
        self.run
            .reach_row(&self.key(old)?, mode, loses_key && self.is_referenced());
        Ok(())
    }

    /// Gives a row that is written later its place now, and notes the locks on the unique keys that
    /// it gets. `assigned`: the columns of an update. An error is raised by the write.
    pub(crate) fn keep_order(&mut self, old: Option<&Row>, mut new: Option<&mut Row>, assigned: &[usize]) {
        if let (None, Some(new)) = (old, &mut new)
            && self.generate(new).is_err()
        {
            return;
        }
        let new = new.as_deref();
        if let Some(Ok(key)) = old.or(new).map(|row| self.key(row)) {
            self.placed.insert(key, self.run.turns.next());
        }
        let unique_key = |index: usize, row: Option<&Row>| {
            let (row, key) = (row?, self.key(row?).ok()?);
            let entry = match index {
                0 => self.row_entry(key, Bytes::new()),
                _ => self.entry(index, &key, row).ok()??,
            };
            (entry.is_unique && check_entry(&self.table, &entry).is_ok()).then_some(entry.key)
        };
        for (at, index) in self.table.indexes.iter().enumerate() {
            if (at == 0 || index.is_unique)
                && (old.is_none() || self.rules.changes_entry(&self.table, assigned, at))
                && let Some(key) = unique_key(at, new)
                && unique_key(at, old).as_ref() != Some(&key)
            {
                self.run.want_ahead(&key, LockMode::ForUpdate);
            }
        }
    }

    /// Compares as the commit of FOR KEY SHARE does. Entries do not tell: one with a NULL is not
    /// unique, and 1.0 and 1.00 have the same.
    fn changes_key_column(&self, index: usize, old: &Row, new: &Row) -> bool {
        self.table.indexes.get(index).is_some_and(|index| {
            let positions = index
                .columns
                .iter()
                .filter_map(|key| self.table.position(key.column));
            let mut values = positions.filter_map(|at| old.get(at).zip(new.get(at)));
            values.any(|(old, new)| differs(old, new))
        })
    }

    /// The step of the next [`Move`]s. `None`: no other transaction can follow its rows.
    ///
    /// It begins with the snapshot, since the writers of a key must each have seen the commit of
    /// the one before. A row that waits for a key moves in the same step as the row that frees it.
    fn next_step(&mut self) -> Option<u128> {
        let (run, table) = (self.run, &self.table);
        let is_committed = |catalog: &Catalog| catalog.table_stored_at(table.storage).is_some();
        let is_shared = run.committed.as_deref().is_none_or(is_committed)
            && Some(table.schema) != self.env.context.temporary_schema;
        let snapshot = run.txn.validation()?.snapshot();
        // Below version 16 too, because the commit may come after the version has risen.
        let snapshot = snapshot.filter(|_| is_shared && run.may_write_large())?;
        if self.waiting.is_none() || self.move_step == 0 {
            self.move_step = run.transaction.move_steps.fetch_add(1, Ordering::Relaxed) + 1;
        }
        Some((u128::from(snapshot) << 64) + u128::from(self.move_step))
    }

    /// Tells the cursors of others that these rows are not deleted, but go to another partition.
    /// Below version 23 too, because the commit may come after the version has risen.
    pub(crate) async fn note_exits(&mut self, rows: &[Row]) -> SqlResult<()> {
        if let Some(step) = self.next_step() {
            for row in rows {
                self.run.txn.delete(Move::exit(&self.key(row)?, step)).await?;
            }
        }
        Ok(())
    }

    /// Whether a cursor must learn which rows leave their keys.
    fn is_followed(&self) -> bool {
        self.run.session.routines.follows_rows(self.table.storage)
    }

    /// The positions of the secondary indexes whose entries may change with these columns.
    pub(super) fn changed_indexes(&self, assigned: &[usize]) -> Vec<usize> {
        let all = 1..self.table.indexes.len();
        all.filter(|index| self.rules.changes_entry(&self.table, assigned, *index))
            .collect()
    }

    pub(super) fn entry(&self, index: usize, row_key: &Bytes, row: &Row) -> SqlResult<Option<Entry>> {
        entry(
            &self.table,
            &self.rules,
            index,
            &rest_of_key(row_key),
            row,
            &self.env,
        )
    }

    fn row_entry(&self, key: Bytes, value: Bytes) -> Entry {
        Entry {
            index: 0,
            key,
            value,
            is_unique: !has_hidden_key(&self.table),
        }
    }

    /// Spares the next update a second read of the row that the statement has found by its key.
    /// That read would also keep an addition from commuting.
    pub(crate) fn reuse_only_row(&mut self, old: &Row) -> SqlResult<()> {
        let read = self
            .run
            .large
            .lock()
            .as_mut()
            .and_then(|notes| notes.only_row.take());
        if let Some((key, stored)) = read
            && key == self.key(old)?
        {
            self.next_update.get_or_insert_default().stored = Some(stored);
        }
        Ok(())
    }

    /// Deletes the large values that the rows lose, and returns the others. `stored`: the only row.
    async fn kept_values(
        &self,
        changes: &[(Row, Row)],
        assigned: &[usize],
        stored: Option<&Bytes>,
    ) -> SqlResult<Vec<Vec<Reference>>> {
        let references = match stored.filter(|_| changes.len() == 1 && !self.is_disturbed()) {
            Some(stored) => vec![split(stored)?.0],
            None => {
                let keys: Vec<Bytes> = changes
                    .iter()
                    .map(|(old, _)| self.key(old))
                    .collect::<SqlResult<_>>()?;
                self.run.references_of(&keys).await?
            }
        };
        let is_assigned = |position: usize| self.rules.changes(assigned, position);
        self.run
            .keep_unchanged(&self.table, changes, references, &is_assigned)
            .await
    }

    /// The stored form of a row that keeps these large values.
    async fn stored(&self, row: &Row, stamp: Option<u32>, kept: Vec<Reference>) -> SqlResult<Bytes> {
        let (table, env) = (&self.table, &self.env);
        if kept.is_empty() {
            return self.run.store_row(table, stamped(table, row, stamp), env).await;
        }
        let mut others = row.clone();
        for position in kept.iter().filter_map(|large| table.position(large.column)) {
            others.get_mut(position).map(std::mem::take);
        }
        boxed(|| {
            self.run
                .store_large(table, stamped(table, &others, stamp), kept, env)
        })
        .await
    }

    /// Handles the entries of a row in one index. Returns whether its unique key changes.
    async fn compare(
        &self,
        before: Option<Entry>,
        after: Option<Entry>,
        position: usize,
        difference: &mut Difference,
    ) -> SqlResult<bool> {
        match (before, after) {
            (Some(before), Some(after)) if before.key == after.key => {
                if self.is_claim(&after) {
                    difference.claims.leave(before);
                    difference.claims.come(after, position);
                } else if before.value != after.value {
                    self.put(after, false).await?;
                }
                Ok(false)
            }
            (before, after) => {
                let is_unique = before.iter().chain(&after).any(|entry| entry.is_unique);
                difference.removed.extend(before);
                difference.added.extend(after.map(|entry| (position, entry)));
                Ok(is_unique)
            }
        }
    }

    /// The same for an inverted index. Those of a row that moves wait like all others, because
    /// another row may still have its new key.
    async fn compare_items(
        &self,
        index: usize,
        [old, new]: [(&Bytes, &Row); 2],
        position: usize,
        difference: &mut Difference,
    ) -> SqlResult<()> {
        if old.0 == new.0 {
            return self.change_items(index, Some(old), Some(new)).await;
        }
        difference.removed.extend(self.item_entries(index, old)?);
        let added = self.item_entries(index, new)?.into_iter();
        difference.added.extend(added.map(|entry| (position, entry)));
        Ok(())
    }

    /// Removes and adds entries, unless there are duplicates. Returns the positions of the rows
    /// that wait.
    async fn apply(
        &mut self,
        difference: Difference,
        rows: NewRows<'_>,
        may_wait: bool,
    ) -> SqlResult<HashSet<usize>> {
        let Difference {
            mut removed,
            mut added,
            mut claims,
        } = difference;
        let (keys, mut taken) = (self.fresh_keys(&removed, &added, may_wait)?, HashSet::new());
        if !keys.is_empty() {
            let found = self.run.txn.get(keys.clone(), false).await?;
            taken.extend(
                keys.into_iter()
                    .zip(found)
                    .filter_map(|(key, found)| found.map(|_| key)),
            );
        }
        let mut blocked = HashSet::<usize>::new();
        if may_wait && !taken.is_empty() {
            let colliding = added.iter().filter(|(_, entry)| taken.contains(&entry.key));
            blocked.extend(colliding.map(|(position, _)| *position));
            let waiting: Vec<_> = added.extract_if(.., |(at, _)| blocked.contains(at)).collect();
            for entries in waiting.chunk_by(|a, b| a.0 == b.0) {
                let position = entries.first().map_or(0, |(position, _)| *position);
                self.wait(rows.at(position)?, entries)?;
            }
        }
        removed
            .extract_if(.., |entry| self.is_claim(entry))
            .for_each(|entry| claims.leave(entry));
        for (position, entry) in added.extract_if(.., |(_, entry)| self.is_claim(entry)) {
            claims.come(entry, position);
        }
        self.claim(claims, rows).await?;
        for (position, entry) in &added {
            if entry.is_unique && !taken.insert(entry.key.clone()) {
                return Err(self.duplicate(entry, rows.at(*position)?));
            }
        }
        for entry in removed {
            // Another row may take the key over.
            if !(entry.is_unique && taken.contains(&entry.key)) {
                self.remove(entry).await?;
            }
        }
        for (_, entry) in added {
            self.put(entry, true).await?;
        }
        Ok(blocked)
    }

    /// Those of the added unique keys that no row gives up in this chunk.
    fn fresh_keys(
        &self,
        removed: &[Entry],
        added: &[(usize, Entry)],
        with_claims: bool,
    ) -> SqlResult<Vec<Bytes>> {
        let unique = added.iter().map(|(_, entry)| entry);
        let mut unique = unique
            .filter(|entry| entry.is_unique && (with_claims || !self.is_claim(entry)))
            .peekable();
        if unique.peek().is_none() {
            return Ok(Vec::new());
        }
        let freed = removed.iter().filter(|entry| entry.is_unique);
        let freed: HashSet<&Bytes> = freed.map(|entry| &entry.key).collect();
        let fresh = unique.filter(|entry| !freed.contains(&entry.key));
        let keys = fresh.map(|entry| check_entry(&self.table, entry).map(|()| entry.key.clone()));
        keys.collect()
    }

    /// Keeps a new row, followed by four values for each entry that it lacks.
    fn wait(&mut self, row: &Row, entries: &[(usize, Entry)]) -> SqlResult<()> {
        let fields = entries.iter().flat_map(|(_, entry)| {
            [
                Datum::Int8(entry.index.try_into().unwrap_or_default()),
                Datum::Bool(entry.is_unique),
                Datum::Bytea(entry.key.clone()),
                Datum::Bytea(entry.value.clone()),
            ]
        });
        let waiting = self.waiting.get_or_insert_with(|| Box::new(Spool::new(self.run)));
        waiting.push(row.iter().cloned().chain(fields).collect(), self.run, &self.env)
    }

    /// Gives the waiting rows their keys, now that all others have changed.
    pub(crate) async fn add_waiting(&mut self) -> SqlResult<()> {
        if self.table.is_partitioned() {
            return self.add_waiting_in_leaves().await;
        }
        match self.waiting.take() {
            Some(_) if self.is_disturbed() => Err(changed_meanwhile("updated")),
            Some(waiting) => Box::pin(self.add_all(*waiting)).await,
            None => Ok(()),
        }
    }

    async fn add_all(&mut self, waiting: Spool) -> SqlResult<()> {
        let (mut chunks, mut is_last) = (self.run.chunks(waiting.rows(), &self.env), false);
        while !is_last {
            let (rows, mut difference);
            ((rows, is_last), difference) = (chunks.next().await?, Difference::default());
            for (position, row) in rows.iter().enumerate() {
                for fields in row.get(self.table.columns.len()..).unwrap_or_default().chunks(4) {
                    let entry = waiting_entry(fields);
                    let entry = entry.ok_or_else(|| SqlError::internal("a waiting entry is damaged"))?;
                    difference.added.push((position, entry));
                }
            }
            self.apply(difference, NewRows::Waiting(&rows), false).await?;
            if self.rules.records(Event::Update) {
                for row in &rows {
                    self.record(RowEvent::Reinsert(row)).await?;
                }
            }
            self.end_chunk().await?;
            pause().await;
        }
        Ok(())
    }

    /// Deletes rows, which may have further columns.
    pub(crate) async fn delete(&mut self, rows: &[Row]) -> SqlResult<()> {
        if self.table.is_partitioned() {
            return self.delete_routed(rows).await;
        }
        if self.is_disturbed() {
            let old = rows.iter().map(Vec::as_slice).collect();
            boxed(|| self.require_unchanged(old, None, "deleted")).await?;
        }
        self.count_rows(rows.len(), Event::Delete, &[]);
        if self.run.may_have_large(rows.iter()) {
            let keys = rows.iter().map(|row| self.key(row)).collect::<SqlResult<_>>()?;
            boxed(|| self.run.release_large(&self.table, keys)).await?;
        }
        let (mut claims, is_referenced) = (Claims::default(), self.is_referenced());
        let is_followed = self.is_followed();
        // PostgreSQL evaluates nothing to delete an entry, so the caller has no reason to trust
        // the routines of the indexes.
        let owner = self
            .rules
            .indexes_call_routines()
            .then(|| Acting::restricted_owner(&self.table, &self.env));
        let acting = owner.unwrap_or_else(|| self.env.clone());
        let places = self.places(rows.iter());
        for (position, row) in rows.iter().enumerate() {
            pace(1).await;
            let key = self.key(row)?;
            if is_followed {
                self.run
                    .session
                    .routines
                    .row_moved(&mut self.mover, key.clone(), None);
            }
            self.lose_key(&key, is_referenced).await?;
            if self.rules.records(Event::Delete) {
                boxed(|| self.record(RowEvent::Delete(row))).await?;
            }
            self.after_row(Event::Delete, Some(row), None, places.at(position))
                .await?;
            self.remove(self.row_entry(key.clone(), Bytes::new())).await?;
            for index in 1..self.table.indexes.len() {
                let rest = rest_of_key(&key);
                match entry(&self.table, &self.rules, index, &rest, row, &acting)? {
                    Some(entry) if self.is_claim(&entry) => claims.leave(entry),
                    Some(entry) => self.remove(entry).await?,
                    None if self.is_inverted(index) => {
                        for entry in index_entries(&self.table, &self.rules, index, &rest, row, &acting)? {
                            self.remove(entry).await?;
                            pace(1).await;
                        }
                    }
                    None => {}
                }
            }
        }
        self.claim(claims, NewRows::Changed(&[])).await?;
        self.children_of_deleted(rows, &places)?;
        self.end_chunk().await
    }

    /// Writes the entries of unique indexes that are being built.
    async fn claim(&self, claims: Claims, rows: NewRows<'_>) -> SqlResult<()> {
        let keys = claims.keys();
        if keys.is_empty() {
            return Ok(());
        }
        let found = self.run.txn.get(keys.clone(), false).await?;
        let holders = keys.into_iter().zip(found);
        let holders = holders.filter_map(|(key, row)| Some((key, row?))).collect();
        let writes = match claims.decide(&holders) {
            Ok(writes) => writes,
            Err((entry, position)) => return Err(self.duplicate(&entry, rows.at(position)?)),
        };
        for (key, row) in writes {
            self.run.want_lock(&key, LockMode::ForUpdate);
            match row {
                Some(row) => self.run.txn.put(key, row).await?,
                None => self.run.txn.delete(key).await?,
            }
        }
        Ok(())
    }
}

fn waiting_entry(fields: &[Datum]) -> Option<Entry> {
    let [
        Datum::Int8(index),
        Datum::Bool(is_unique),
        Datum::Bytea(key),
        Datum::Bytea(value),
    ] = fields
    else {
        return None;
    };
    Some(Entry {
        index: (*index).try_into().ok()?,
        key: key.clone(),
        value: value.clone(),
        is_unique: *is_unique,
    })
}

//! Writes rows while triggers and functions run statements of their own.

use std::collections::HashSet;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Event, Trigger};
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::logical::PolicyStage;
use meridian_sql_ir::plan::OnConflict;
use meridian_sql_types::encoding::key::MAX_KEY_BYTES;
use meridian_sql_types::encoding::row::large::split;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::{Results, Writer};
use crate::Place;
use crate::batches::Fetch;
use crate::packer::RowPacker;
use crate::referential_actions::is_identical;
use crate::rows::append_ordered;
use crate::triggers::Triggers;

/// `verb`: what the statement was about to do with the row.
pub(super) fn changed_meanwhile(verb: &str) -> SqlError {
    let what =
        format!("tuple to be {verb} was already modified by an operation triggered by the current command");
    SqlError::new(state::TRIGGERED_DATA_CHANGE_VIOLATION, what)
        .hint("Change other rows of the table in an AFTER trigger, and not in a BEFORE trigger.")
}

pub(super) fn differs(old: &Datum, new: &Datum) -> bool {
    !is_identical(std::slice::from_ref(old), std::slice::from_ref(new))
}

impl Writer<'_> {
    /// Its triggers, if one of them fires before rows.
    pub(crate) fn before_rows(&self) -> Option<&Triggers> {
        self.triggers
            .as_deref()
            .filter(|triggers| triggers.fire_before_rows())
    }

    /// Whether a trigger fires before rows, here or in a partition that it has reached.
    pub(crate) fn fires_before_rows(&self) -> bool {
        self.before_rows().is_some() || self.leaves().any(|leaf| leaf.before_rows().is_some())
    }

    /// Fires BEFORE UPDATE, and completes and checks the row. `None`: a trigger skips it.
    pub(crate) async fn updated_row(
        &self,
        old: &[Datum],
        new: Row,
        results: Option<&Results<'_>>,
    ) -> SqlResult<Option<Row>> {
        if self.table.is_partitioned() {
            return Box::pin(self.updated_in_leaf(old, new, results)).await;
        }
        let new = self.triggered_row(old, new, results).await?;
        if let Some(new) = &new {
            if self.partitions.is_some() {
                self.require_stay(new)?;
            }
            self.check_constraints(new)?;
        }
        Ok(new)
    }

    /// The same without the constraints.
    pub(crate) async fn triggered_row(
        &self,
        old: &[Datum],
        mut new: Row,
        results: Option<&Results<'_>>,
    ) -> SqlResult<Option<Row>> {
        if let Some(triggers) = self.before_rows() {
            self.reach(old, Some(new.as_slice()))?;
            for (position, _) in &self.rules.generated {
                new.get_mut(*position).map(std::mem::take);
            }
            match Box::pin(self.before_change(triggers, old, Some(new))).await? {
                Some(changed) => new = changed,
                None => return Ok(None),
            }
        }
        self.generate(&mut new)?;
        // A policy comes before the constraints, whose errors show the row.
        if let Some(results) = results.filter(|results| results.has_policies()) {
            Box::pin(results.check_policies(PolicyStage::Update, &new, self)).await?;
        }
        Ok(Some(new))
    }

    /// Fires BEFORE DELETE, and returns whether the row is to be deleted.
    pub(crate) async fn may_delete(&self, old: &[Datum]) -> SqlResult<bool> {
        if self.table.is_partitioned() {
            return self.may_delete_in_leaf(old).await;
        }
        let Some(triggers) = self.before_rows() else {
            return Ok(true);
        };
        self.reach(old, None)?;
        Ok(Box::pin(self.before_change(triggers, old, None)).await?.is_some())
    }

    async fn before_change(
        &self,
        triggers: &Triggers,
        old: &[Datum],
        new: Option<Row>,
    ) -> SqlResult<Option<Row>> {
        if self.is_disturbed() && self.table.triggers.iter().any(Trigger::sees_rows) {
            self.require_unchanged(vec![old], None, "updated").await?;
        }
        let event = if new.is_some() {
            Event::Update
        } else {
            Event::Delete
        };
        let changed = triggers.before_row(self.run, event, Some(old), new).await;
        if !matches!(changed, Ok(Some(_))) {
            self.run.refuse_row(&self.key(old)?);
        }
        changed
    }

    /// Deletes the rows that no trigger spares, and returns them.
    pub(crate) async fn delete_unspared(&mut self, rows: Vec<Row>) -> SqlResult<Vec<Row>> {
        self.open_homes(&rows).await?;
        if !self.fires_before_rows() && !self.is_row_by_row {
            return self.delete(&rows).await.map(|()| rows);
        }
        let mut deleted = Vec::new();
        for row in rows {
            if self.may_delete(&row).await? {
                Box::pin(self.delete(std::slice::from_ref(&row))).await?;
                deleted.push(row);
            }
        }
        Ok(deleted)
    }

    /// The assigned columns, and those that BEFORE triggers have changed.
    pub(super) fn changed_columns(&self, changes: &[(Row, Row)], assigned: &[usize]) -> Vec<usize> {
        let is_changed = |position: &usize| {
            let mut values = changes
                .iter()
                .filter_map(|(old, new)| old.get(*position).zip(new.get(*position)));
            assigned.contains(position) || values.any(|(old, new)| differs(old, new))
        };
        (0..self.table.columns.len()).filter(is_changed).collect()
    }

    /// Queues AFTER ROW.
    pub(super) async fn after_row(
        &self,
        event: Event,
        old: Option<&Row>,
        new: Option<&Row>,
        place: Place,
    ) -> SqlResult<()> {
        if self.partitions.is_some() {
            self.capture_for_statement(event, [old, new])?;
        }
        let Some(triggers) = &self.triggers else {
            return Ok(());
        };
        let (old, new) = (old.map(Vec::as_slice), new.map(Vec::as_slice));
        Box::pin(triggers.after_row(self.run, event, old, new, place)).await
    }

    /// Inserts each row right after its BEFORE triggers.
    pub(super) async fn insert_singly(
        &mut self,
        rows: Vec<Row>,
        conflict: Option<&OnConflict>,
        results: &mut Results<'_>,
    ) -> SqlResult<()> {
        let Some(triggers) = self.triggers.clone() else {
            return Ok(());
        };
        let mut free = HashSet::new();
        if rows.len() > 1 && conflict.is_none_or(|conflict| conflict.update.is_none()) {
            free = self.free_keys(&rows).await?;
        }
        for (position, row) in rows.into_iter().enumerate() {
            let changed = triggers
                .before_row(self.run, Event::Insert, None, Some(row))
                .await;
            if let Some(row) = changed.inspect_err(|_| results.refused = Some(position))? {
                let free = (!self.is_disturbed()).then_some(&mut free);
                let inserted = self.insert_chunk(vec![row], conflict, free, results).await;
                inserted.inspect_err(|_| results.refused = results.refused.and(Some(position)))?;
            }
        }
        Ok(())
    }

    /// Those unique keys of some rows that no row has. Triggers rarely change them, so this spares
    /// most rows a round trip.
    async fn free_keys(&self, rows: &[Row]) -> SqlResult<HashSet<Bytes>> {
        let all = rows.iter().filter_map(|row| {
            let (mut packer, mut entries) = (RowPacker::default(), Vec::new());
            // An error is raised when its row has its turn, if the triggers leave it so.
            append_ordered(
                &self.table,
                &self.rules,
                row,
                None,
                &self.env,
                &mut packer,
                &mut entries,
            )
            .ok()?;
            Some(entries)
        });
        let unique = all
            .flatten()
            .filter(|entry| entry.is_unique && entry.key.len() <= MAX_KEY_BYTES);
        let keys: Vec<Bytes> = unique.map(|entry| entry.key).collect();
        if keys.is_empty() {
            return Ok(HashSet::new());
        }
        let found = self.run.txn.get(keys.clone(), false).await?;
        let free = keys.into_iter().zip(found).filter(|(_, holder)| holder.is_none());
        Ok(free.map(|(key, _)| key).collect())
    }

    /// Whether a statement inside this one has written the table.
    pub(crate) fn is_disturbed(&self) -> bool {
        self.run.is_written_inside(self.table.storage)
    }

    /// Refuses rows that are no longer as the statement has read them: their entries are others
    /// now. `assigned`: as for `TableRules::needed_columns`.
    pub(super) async fn require_unchanged(
        &self,
        rows: Vec<&[Datum]>,
        assigned: Option<&[usize]>,
        verb: &str,
    ) -> SqlResult<()> {
        let (run, table) = (self.run, &self.table);
        let needed = self.rules.needed_columns(table, assigned);
        let is_needed = |position| needed.contains(&position);
        let keys = rows
            .iter()
            .map(|row| self.key(row))
            .collect::<SqlResult<Vec<_>>>()?;
        let (mut rows, mut rest, mut fetch) = (rows.into_iter(), keys.as_slice(), Fetch::new());
        while let Some(keys) = fetch.next(&mut rest) {
            let found = run.txn.get(keys.to_vec(), false).await?;
            fetch.learn(found.iter().flatten());
            for (stored, old) in found.into_iter().zip(&mut rows) {
                let stored = stored.ok_or_else(|| changed_meanwhile(verb))?;
                let (large, _) = split(&stored)?;
                let large: Vec<usize> = large
                    .iter()
                    .filter_map(|large| table.position(large.column))
                    .collect();
                let now = run
                    .read_row(&*run.txn, table, stored, &is_needed, &self.env)
                    .await?;
                let mut values = old.iter().zip(&now).enumerate();
                if values.any(|(at, (old, now))| (is_needed(at) || !large.contains(&at)) && differs(old, now))
                {
                    return Err(changed_meanwhile(verb));
                }
            }
        }
        Ok(())
    }
}

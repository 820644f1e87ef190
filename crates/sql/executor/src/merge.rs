//! MERGE: gives each row of the join to the first clause that applies.
//!
//! Unless row triggers, routines or RETURNING can tell in which order the rows of a chunk are
//! written, those of each command are written together. Their locks keep the order of the join.

use std::sync::Arc;

use meridian_sql_ir::expr::Row;
use meridian_sql_ir::logical::{MergeAction, MergeClause, PolicyStage};
use meridian_sql_ir::plan::Plan;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlError, SqlResult};

use crate::chunks::CHUNK_BYTES;
use crate::write::Results;
use crate::{KeySet, Writer, pause};

/// The positions of the columns that any clause updates.
pub(crate) fn updated_columns(clauses: &[MergeClause]) -> Vec<usize> {
    let updates = clauses
        .iter()
        .filter(|clause| clause.action == MergeAction::Update);
    updates
        .flat_map(|clause| &clause.set)
        .map(|(position, _)| *position)
        .collect()
}

/// A running MERGE.
struct Merger<'m, 'r> {
    writer: &'m mut Writer<'r>,
    results: &'m mut Results<'r>,
    clauses: &'m [MergeClause],
    assigned: Vec<usize>,
    /// It locks its writes, and these follow another order than the join.
    keeps_order: bool,
    /// The keys that the updated and deleted rows had.
    affected: KeySet,
    inserted: Vec<Row>,
    updated: Vec<(Row, Row)>,
    deleted: Vec<Row>,
    /// Accounts for the memory of the new rows among these.
    held: Held,
}

impl<'r> Writer<'r> {
    fn fires_for_rows(&self) -> bool {
        let mut all = self
            .leaves()
            .chain([self])
            .filter_map(|writer| writer.triggers.as_ref());
        all.any(|triggers| triggers.fire_for_rows())
    }

    /// Runs MERGE. The rows of `input` begin with the target's row, or with NULLs in its place.
    pub(crate) async fn merge(
        &mut self,
        input: &Plan,
        clauses: &[MergeClause],
        results: &mut Results<'r>,
    ) -> SqlResult<()> {
        let (run, env) = (self.run, Arc::clone(&self.env));
        run.freeze()?;
        let is_single = self.fires_for_rows() || results.returned.is_some();
        let is_partitioned = self.table.is_partitioned();
        let mut merger = Merger {
            writer: self,
            results,
            clauses,
            assigned: updated_columns(clauses),
            keeps_order: run.locking.locks_writes && !is_single && !is_partitioned,
            affected: KeySet::new(run, &env),
            inserted: Vec::new(),
            updated: Vec::new(),
            deleted: Vec::new(),
            held: run.memory.hold(),
        };
        let (mut chunks, mut is_last) = (merger.writer.chunks(run.rows(input, env.clone())), false);
        while !is_last {
            let rows;
            (rows, is_last) = chunks.next().await?;
            merger.writer.open_homes(&rows).await?;
            let is_single = merger.writer.fires_for_rows() || merger.results.returned.is_some();
            for row in rows {
                merger.take(row).await?;
                if is_single || merger.held.bytes() >= 2 * CHUNK_BYTES {
                    merger.write().await?;
                }
            }
            merger.write().await?;
            pause().await;
        }
        Ok(())
    }
}

impl<'m> Merger<'m, '_> {
    async fn clause_for(&self, row: &Row) -> SqlResult<Option<&'m MergeClause>> {
        let Writer { run, env, table, .. } = &*self.writer;
        let key = table
            .primary()
            .and_then(|index| table.position(index.columns.first()?.column));
        let is_matched = key
            .and_then(|at| row.get(at))
            .is_some_and(|value| !value.is_null());
        for clause in self.clauses {
            if clause.is_matched != is_matched {
                continue;
            }
            match &clause.condition {
                Some(condition) if !run.holds(condition, row, env).await? => {}
                _ => return Ok(Some(clause)),
            }
        }
        Ok(None)
    }

    /// Decides what becomes of a row of the join.
    async fn take(&mut self, mut row: Row) -> SqlResult<()> {
        let Some(clause) = self.clause_for(&row).await? else {
            return Ok(());
        };
        let (run, env, width) = (
            self.writer.run,
            self.writer.env.clone(),
            self.writer.table.columns.len(),
        );
        if self.results.returned.is_some() {
            let command = match clause.action {
                MergeAction::Insert => "INSERT",
                MergeAction::Update => "UPDATE",
                MergeAction::Delete | MergeAction::Nothing => "DELETE",
            };
            let others = row.iter().skip(width).take(self.results.others.saturating_sub(1));
            self.results.suffix = [Datum::text(command)]
                .into_iter()
                .chain(others.cloned())
                .collect();
        }
        match clause.action {
            MergeAction::Nothing => {}
            MergeAction::Insert => {
                let mut new = Row::with_capacity(width);
                for (_, value) in &clause.set {
                    new.push(run.eval(value, &row, &env).await?);
                }
                self.keep_order(None, Some(&mut new));
                self.held.add(size::owned_row(&new))?;
                self.inserted.push(new);
            }
            MergeAction::Update => {
                self.results
                    .check_policies(PolicyStage::MergeUpdate, &row, self.writer)
                    .await?;
                let key = self.unaffected_key(&row).await?;
                for (_, value) in &clause.shared {
                    let value = run.eval(value, &row, &env).await?;
                    row.push(value);
                }
                if let Some(mut new) = self.writer.assigned(&row, &clause.set, self.results).await? {
                    self.writer.reach(&row, Some(new.as_slice()))?;
                    self.results.check_views(&new, self.writer).await?;
                    self.affected.add(&key)?;
                    self.held
                        .add(size::owned_row(&new).saturating_add(size::stored_row(&new)))?;
                    row.truncate(width);
                    self.keep_order(Some(&row), Some(&mut new));
                    self.updated.push((row, new));
                }
            }
            MergeAction::Delete => {
                self.results
                    .check_policies(PolicyStage::MergeDelete, &row, self.writer)
                    .await?;
                let key = self.unaffected_key(&row).await?;
                row.truncate(width);
                if self.writer.may_delete(&row).await? {
                    self.writer.reach(&row, None)?;
                    self.affected.add(&key)?;
                    self.keep_order(Some(&row), None);
                    self.deleted.push(row);
                }
            }
        }
        Ok(())
    }

    fn keep_order(&mut self, old: Option<&Row>, new: Option<&mut Row>) {
        if self.keeps_order {
            self.writer.keep_order(old, new, &self.assigned);
        }
    }

    /// The key of a row that the statement has not changed yet.
    async fn unaffected_key(&self, row: &Row) -> SqlResult<bytes::Bytes> {
        let key = self.writer.key(row)?;
        if self.affected.probe(&key).finds(&key).await? || self.writer.run.snapshot.has_written(&key).await? {
            let what = "MERGE command cannot affect row a second time";
            return Err(SqlError::new(state::CARDINALITY_VIOLATION, what)
                .hint("Let at most one row of the source match each row of the target."));
        }
        Ok(key)
    }

    /// Writes first what frees unique keys.
    async fn write(&mut self) -> SqlResult<()> {
        if !self.deleted.is_empty() {
            let rows = std::mem::take(&mut self.deleted);
            self.writer.delete(&rows).await?;
            rows.into_iter()
                .try_for_each(|row| self.results.add(|| row, self.writer))?;
        }
        if !self.updated.is_empty() {
            let mut changes = std::mem::take(&mut self.updated);
            self.writer
                .update_or_move(&mut changes, &self.assigned, false, Some(self.results))
                .await?;
            changes
                .into_iter()
                .try_for_each(|(_, new)| self.results.add(|| new, self.writer))?;
        }
        if !self.inserted.is_empty() {
            let rows = std::mem::take(&mut self.inserted);
            self.writer.insert(rows, None, self.results).await?;
        }
        self.writer.placed.clear();
        self.held.clear();
        Ok(())
    }
}

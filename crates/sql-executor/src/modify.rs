//! The operator for INSERT, UPDATE and DELETE. The input must not see these writes, so it is read
//! completely first, unless it belongs to an INSERT and does not read the table.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::TryStreamExt;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{Modify, OnConflict, Operation, Plan};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::stack::with_stack;

use crate::prefetch::correlated_plans;
use crate::{BATCH, BATCH_BYTES, Rows, Run, Writer, produce};

/// How many rows are checked and inserted at once.
const CHUNK: usize = 1_000;

/// A running `Modify` operator.
struct Modifier<'a> {
    modify: &'a Modify,
    writer: Writer<'a>,
    /// The rows for RETURNING.
    returned: Vec<Row>,
    held: Held,
}

impl Run {
    pub(crate) fn modify<'a>(&'a self, modify: &'a Modify, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let writer = Writer::new(self, env.clone(), modify.table.clone(), modify.rules.clone()).await?;
            let mut modifier = Modifier {
                modify,
                writer,
                returned: Vec::new(),
                held: self.memory.hold(),
            };
            let count = match &modify.operation {
                Operation::Insert(conflict) if !may_read(&modify.input, modify.table.storage) => {
                    modifier
                        .insert_stream(self.rows(&modify.input, env), conflict.as_ref())
                        .await?
                }
                operation => {
                    let rows = self.all_rows(&modify.input, env, &mut modifier.held).await?;
                    match operation {
                        Operation::Insert(conflict) => modifier.insert(rows, conflict.as_ref()).await?,
                        Operation::Update(set) => modifier.update(rows, set).await?,
                        Operation::Delete => modifier.delete(rows).await?,
                    }
                }
            };
            if let Some(writer) = self.snapshot.defer(modifier.writer) {
                writer.finish().await?;
            }
            if modify.sets_tag {
                self.affected
                    .store(u64::try_from(count).unwrap_or(u64::MAX), Ordering::Relaxed);
            }
            out.send_held(modifier.returned, &mut modifier.held).await;
            Ok(())
        })
    }
}

/// False only if a plan certainly does not read the table with this number.
fn may_read(plan: &Plan, storage: u32) -> bool {
    let (mut has_inputs, mut reads) = (false, false);
    plan.for_each_input(&mut |input| {
        has_inputs = true;
        reads |= may_read(input, storage);
    });
    let mut subplans = plan.subplans().into_iter();
    reads |= subplans.any(|subplan| with_stack(|| may_read(&subplan.plan, storage)));
    reads
        || match plan {
            Plan::Scan(scan) => scan.table.storage == storage,
            Plan::Values(_) | Plan::Function(_) => false,
            _ => !has_inputs,
        }
}

/// The next rows of a stream, enough for one write. They count as long as `held` does. Also
/// returns whether the stream has ended.
pub async fn next_chunk(rows: &mut Rows<'_>, held: &mut Held) -> SqlResult<(Vec<Row>, bool)> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    while chunk.len() < CHUNK * 3 / 4 && bytes < BATCH_BYTES {
        let Some(batch) = rows.try_next().await? else {
            return Ok((chunk, true));
        };
        let added = batch.iter().map(size::owned_row).sum();
        held.add(added)?;
        bytes += added;
        chunk.extend(batch);
    }
    Ok((chunk, false))
}

impl Modifier<'_> {
    /// Inserts rows while they are computed. So a load needs little memory, and one that is too
    /// large for its transaction fails early.
    async fn insert_stream(&mut self, mut rows: Rows<'_>, conflict: Option<&OnConflict>) -> SqlResult<usize> {
        let (run, mut count) = (self.writer.run, 0);
        loop {
            let mut held = run.memory.hold();
            let (chunk, is_last) = next_chunk(&mut rows, &mut held).await?;
            if self.modify.returns_rows || conflict.is_some() || self.writer.checks_later() {
                // Something of each row stays until the statement ends.
                drop(held);
                self.held.add_rows(&chunk)?;
            }
            count += self.insert(chunk, conflict).await?;
            if is_last {
                return Ok(count);
            }
            if run.txn.may_overflow(0, 0) {
                // The store reports with a read that there were too many writes.
                run.txn.get(vec![keys::catalog_version()], false).await?;
            }
        }
    }

    async fn insert(&mut self, rows: Vec<Row>, conflict: Option<&OnConflict>) -> SqlResult<usize> {
        let (mut rows, mut count) = (rows.into_iter(), 0);
        while rows.len() > 0 {
            let written = self
                .writer
                .insert(rows.by_ref().take(CHUNK).collect(), conflict)
                .await?;
            count += written.len();
            for row in &written {
                self.check_options(row).await?;
            }
            if self.modify.returns_rows {
                if conflict.is_some() {
                    self.held.add_rows(&written)?;
                }
                self.returned.extend(written);
            }
        }
        Ok(count)
    }

    async fn update(&mut self, rows: Vec<Row>, set: &[(usize, Expr)]) -> SqlResult<usize> {
        let width = self.modify.table.columns.len();
        let mut changes = Vec::new();
        let correlated = correlated_plans(set.iter().map(|(_, value)| value));
        let mut targets = self.targets(rows)?.into_iter();
        loop {
            if changes.len().is_multiple_of(BATCH) {
                let next = targets.as_slice().chunks(BATCH).next().unwrap_or_default();
                for plan in &correlated {
                    self.writer.run.prefetch(plan, next, &self.writer.env).await?;
                }
            }
            let Some(row) = targets.next() else { break };
            let new = self.writer.assigned(&row, set).await?;
            self.check_options(&new).await?;
            // The new row, and later its entries.
            self.held
                .add(size::owned_row(&new).saturating_add(size::written_row(&new)))?;
            changes.push((row, new));
        }
        // A subquery in SET may have started a WITH query that writes these rows.
        let snapshot = &self.writer.run.snapshot;
        if snapshot.is_active() {
            changes.retain(|(old, _)| !self.writer.key(old).is_ok_and(|key| snapshot.has_written(&key)));
        }
        for (old, new) in &mut changes {
            let others = old.drain(width..).take(self.modify.others);
            if self.modify.returns_rows {
                self.returned.push(new.iter().cloned().chain(others).collect());
            }
        }
        if let [(old, new)] = changes.as_slice() {
            self.writer.note_addition(self.modify, set, old, new);
        }
        let count = changes.len();
        self.writer.update(changes).await.map(|()| count)
    }

    async fn delete(&mut self, rows: Vec<Row>) -> SqlResult<usize> {
        let width = self.modify.table.columns.len();
        let mut rows = self.targets(rows)?;
        for row in &mut rows {
            if self.modify.returns_rows {
                self.returned
                    .push(row.iter().take(width + self.modify.others).cloned().collect());
            }
            row.truncate(width);
        }
        let count = rows.len();
        self.writer.delete(rows).await.map(|()| count)
    }

    /// As in PostgreSQL, a statement changes a row once, although a join or several of its parts
    /// may find it repeatedly.
    fn targets(&self, rows: Vec<Row>) -> SqlResult<Vec<Row>> {
        let snapshot = &self.writer.run.snapshot;
        if rows.len() <= 1 && !snapshot.is_active() {
            return Ok(rows);
        }
        let (mut seen, mut targets) = (HashSet::new(), Vec::with_capacity(rows.len()));
        for row in rows {
            let key = self.writer.key(&row)?;
            if !snapshot.has_written(&key) && seen.insert(key) {
                targets.push(row);
            }
        }
        Ok(targets)
    }

    async fn check_options(&self, row: &Row) -> SqlResult<()> {
        for check in &self.modify.check_options {
            if !self
                .writer
                .run
                .holds(&check.condition, row, &self.writer.env)
                .await?
            {
                let message = format!("new row violates check option for view \"{}\"", check.view);
                return Err(self
                    .writer
                    .failing(state::WITH_CHECK_OPTION_VIOLATION, message, row));
            }
        }
        Ok(())
    }
}

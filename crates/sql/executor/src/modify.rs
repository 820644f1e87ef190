//! The operator for INSERT, UPDATE, DELETE and MERGE.
//!
//! It writes chunk by chunk. The input must not see these writes (the Halloween problem), so if
//! more of it follows, its scans read a [frozen](ExecutionContext::freeze) view of the transaction
//! from the first write on. Routines may need another [`WriteMode`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use meridian_sql_ir::catalog::Event;
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::logical::MergeAction;
use meridian_sql_ir::plan::{JoinKind, Modify, OnConflict, Operation, Plan, WriteMode};
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::memory::size;
use meridian_sql_types::progress::Activity;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{SqlError, SqlResult};

use crate::chunks::CHUNK_BYTES;
use crate::locks::LAST_TURN;
use crate::merge::updated_columns;
use crate::prefetch::correlated_plans;
use crate::scan::reads_one_row;
use crate::stream::Cursor;
use crate::triggers::Triggers;
use crate::write::Results;
use crate::{BATCH, ExecutionContext, Output, Rows, Writer, pause, produce};

/// A running `Modify` operator.
struct Modifier<'a> {
    modify: &'a Modify,
    writer: Writer<'a>,
    results: Results<'a>,
    /// `None`: the statement returns no rows.
    out: Option<Output>,
}

impl ExecutionContext {
    pub(crate) fn modify<'a>(&'a self, modify: &'a Modify, env: Arc<Env>) -> Rows<'a> {
        produce(move |out| self.run_modify(modify, env, Some(out)))
    }

    /// Runs a plan for its effects. A plain write then needs no stream of rows.
    pub async fn execute(&self, plan: &Plan, env: Arc<Env>) -> SqlResult<()> {
        let Some(modify) = plain_write(plan).filter(|_| self.measures.is_none()) else {
            return Self::drain(self.rows(plan, env)).await.map(drop);
        };
        let mut work: BoxFuture<'_, SqlResult<()>> = boxed(|| self.run_modify(modify, env, None));
        std::future::poll_fn(|context| with_stack(|| work.as_mut().poll(context))).await
    }

    async fn run_modify(&self, modify: &Modify, env: Arc<Env>, out: Option<Output>) -> SqlResult<()> {
        if let Some(published) = &modify.rules.published {
            for command in events(&modify.operation).0 {
                published.require_identity(&modify.table, command)?;
            }
        }
        let shown = env.context.progress.begin(activity(modify, &env));
        if modify.mode != WriteMode::Chunks {
            self.freeze()?;
        }
        if modify.rules.returns_xmin {
            self.transaction.held.stamp.show();
        }
        let acting = self.acting_on(&modify.table, &env);
        let mut modifier = Modifier {
            modify,
            writer: Writer::new(self, acting, modify.table.clone(), modify.rules.clone()).await?,
            results: Results::of(modify, self),
            out,
        };
        modifier.writer.is_row_by_row = modify.mode == WriteMode::RowByRow;
        if modify.table.is_partitioned() {
            let (events, assigned) = events(&modify.operation);
            modifier.writer.expect_commands(&events, &assigned);
        }
        match modify.table.triggers.is_empty() {
            true => modifier.write_all().await?,
            false => boxed(|| modifier.write_with_triggers()).await?,
        }
        let has_rest = !modifier.writer.checks.is_empty()
            || !modifier.writer.actions.is_empty()
            || !self.after_events.is_empty();
        if has_rest && let Some(writer) = self.snapshot.defer(modifier.writer) {
            boxed(|| writer.finish()).await?;
            if !self.after_events.is_empty() {
                boxed(|| self.fire_after(&env)).await?;
            }
        }
        self.reach_turn(LAST_TURN);
        if modify.sets_tag {
            self.affected.store(modifier.results.count, Ordering::Relaxed);
        }
        drop(shown);
        match (modifier.results.returned, &mut modifier.out) {
            (Some(returned), Some(out)) => returned.send(out).await,
            _ => Ok(()),
        }
    }

    /// An index-only scan does not show whether its rows have large values.
    fn expect_hidden_large(&self, modify: &Modify) {
        if !modify.table.is_partitioned() && reads_only_entries(&modify.input, modify.table.storage) {
            self.expect_unread_rows(&modify.table);
        }
    }

    /// The input of a statement. As in PostgreSQL, a row is changed once, although a join may find
    /// it repeatedly.
    fn targets<'a>(&'a self, modify: &'a Modify, env: Arc<Env>) -> Rows<'a> {
        if matches!(modify.operation, Operation::Insert(_)) {
            return self.rows(&modify.input, env);
        }
        self.expect_hidden_large(modify);
        match modify.rules.indexes.first() {
            Some((key, _)) if may_repeat(&modify.input) => self.distinct(&modify.input, key, env),
            _ => self.rows(&modify.input, env),
        }
    }
}

/// The write that a plan is, if it has neither WITH queries nor RETURNING.
fn plain_write(mut plan: &Plan) -> Option<&Modify> {
    loop {
        match plan {
            Plan::Project(input, _) => plan = input,
            Plan::Modify(modify) if !modify.returns_rows => return Some(modify),
            _ => return None,
        }
    }
}

/// If a plan computes one row: its projections from the top down, and then its VALUES.
fn steps_of_row(mut plan: &Plan) -> Option<Vec<&[Expr]>> {
    let mut steps = Vec::new();
    while let Plan::Project(input, exprs) = plan {
        steps.push(exprs.as_slice());
        plan = input;
    }
    match plan {
        Plan::Values(rows) if rows.len() == 1 => steps.push(rows.first()?.as_slice()),
        _ => return None,
    }
    Some(steps)
}

/// How other sessions see the statement at its beginning.
pub(crate) fn activity(modify: &Modify, env: &Env) -> Activity {
    let command = match modify.operation {
        Operation::Insert(_) => "INSERT",
        Operation::Update(_) => "UPDATE",
        Operation::Delete => "DELETE",
        Operation::Merge(_) => "MERGE",
    };
    Activity {
        command: command.into(),
        table: modify.table.oid,
        phase: "writing".into(),
        began: env.context.statement_time,
        ..Activity::default()
    }
}

/// The commands for which a statement fires triggers, and the positions of the columns it updates.
fn events(operation: &Operation) -> (Vec<Event>, Vec<usize>) {
    let positions = |set: &[(usize, Expr)]| set.iter().map(|(position, _)| *position).collect();
    match operation {
        Operation::Insert(conflict) => {
            match conflict.as_ref().and_then(|conflict| conflict.update.as_ref()) {
                Some(update) => (vec![Event::Insert, Event::Update], positions(&update.set)),
                None => (vec![Event::Insert], Vec::new()),
            }
        }
        Operation::Update(set) => (vec![Event::Update], positions(set)),
        Operation::Delete => (vec![Event::Delete], Vec::new()),
        Operation::Merge(clauses) => {
            let all = [
                (MergeAction::Insert, Event::Insert),
                (MergeAction::Update, Event::Update),
                (MergeAction::Delete, Event::Delete),
            ];
            let own = all
                .iter()
                .filter(|(action, _)| clauses.iter().any(|clause| clause.action == *action));
            (own.map(|(_, event)| *event).collect(), updated_columns(clauses))
        }
    }
}

/// False only if a plan certainly does not read the table with this storage id.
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
            Plan::Scan(scan) => scan.table.storage == storage || scan.table.is_partitioned(),
            Plan::Values(_) | Plan::Function(_) | Plan::Input => false,
            _ => !has_inputs,
        }
}

/// Whether a plan has the rows of COPY.
fn is_copied(plan: &Plan) -> bool {
    let mut found = matches!(plan, Plan::Input);
    plan.for_each_input(&mut |input| found |= is_copied(input));
    found
}

/// Whether a plan takes rows of the table with this storage id from an index-only scan.
fn reads_only_entries(plan: &Plan, storage: u32) -> bool {
    let mut found = matches!(plan, Plan::Scan(scan) if scan.is_index_only && scan.table.storage == storage);
    plan.for_each_input(&mut |input| found |= reads_only_entries(input, storage));
    found
}

/// False only if each row of a plan certainly comes from another row of one table.
fn may_repeat(mut plan: &Plan) -> bool {
    loop {
        plan = match plan {
            Plan::Scan(_) => return false,
            Plan::Project(input, _) | Plan::Filter(input, _) | Plan::OneTimeFilter(input, _) => input,
            Plan::Join(join) if matches!(join.kind, JoinKind::Semi | JoinKind::Anti) => &join.left,
            _ => return true,
        };
    }
}

impl Modifier<'_> {
    async fn write_with_triggers(&mut self) -> SqlResult<()> {
        let (modify, run) = (self.modify, self.writer.run);
        let (events, assigned) = events(&modify.operation);
        let triggers = Triggers::arm(
            (&modify.table, &modify.rules),
            &events,
            &assigned,
            &self.writer.env,
        );
        if let Some(triggers) = &triggers {
            run.freeze()?;
            triggers.begin(run).await?;
        }
        self.writer.triggers.clone_from(&triggers);
        match modify.table.stands_for_view() {
            true => self.write_view().await?,
            false => self.write_all().await?,
        }
        match triggers {
            Some(triggers) => triggers.end(run).await,
            None => Ok(()),
        }
    }

    /// Passes each row to the INSTEAD OF triggers.
    async fn write_view(&mut self) -> SqlResult<()> {
        let (modify, writer) = (self.modify, &self.writer);
        let mut rows = Cursor::new(writer.run.rows(&modify.input, Arc::clone(&writer.env)));
        while let Some(row) = rows.next().await? {
            let (event, old, new) = match &modify.operation {
                Operation::Insert(_) => (Event::Insert, None, Some(row.clone())),
                Operation::Update(set) => (
                    Event::Update,
                    Some(&row[..]),
                    Some(writer.with_values(&row, set).await?),
                ),
                Operation::Delete => (Event::Delete, Some(&row[..]), None),
                Operation::Merge(_) => return Err(SqlError::internal("MERGE into a view")),
            };
            let written = match &writer.triggers {
                Some(triggers) => triggers.before_row(writer.run, event, old, new).await?,
                None => new.or_else(|| Some(row.iter().take(modify.table.columns.len()).cloned().collect())),
            };
            if let Some(mut written) = written {
                self.results.check_views(&written, writer).await?;
                written.extend(
                    row.into_iter()
                        .skip(modify.table.columns.len())
                        .take(modify.others),
                );
                self.results.add(|| written, writer)?;
                self.results.return_early(writer, self.out.as_mut()).await?;
                writer.run.flush_spilled().await?;
            } else if is_copied(&modify.input) {
                // COPY counts every row that it hands to the triggers, as in PostgreSQL.
                self.results.count += 1;
            }
        }
        Ok(())
    }

    async fn write_all(&mut self) -> SqlResult<()> {
        let is_assuming = matches!(self.modify.operation, Operation::Insert(_))
            && self.writer.assume_epochs(&self.modify.input, &self.results);
        let result = self.write_chunks().await;
        if is_assuming && self.writer.must_start_again().await? {
            return boxed(|| self.write_chunks()).await;
        }
        result
    }

    async fn write_chunks(&mut self) -> SqlResult<()> {
        let (modify, run) = (self.modify, self.writer.run);
        if let Operation::Merge(clauses) = &modify.operation {
            run.expect_hidden_large(modify);
            return boxed(|| self.writer.merge(&modify.input, clauses, &mut self.results)).await;
        }
        if let Operation::Insert(conflict) = &modify.operation
            && run.measures.is_none()
            && !self.writer.is_row_by_row
            && let Some(steps) = steps_of_row(&modify.input)
        {
            return boxed(|| self.insert_row(steps, conflict.as_ref())).await;
        }
        if let Operation::Update(set) = &modify.operation
            && !self.writer.is_row_by_row
            && let Some(scan) = run.fusible(&modify.input)
            && reads_one_row(scan, &self.writer.env)
        {
            run.transaction.locks.note_read(scan.table.storage);
            let mut held = run.memory.hold().transient();
            let row = run.only_row(scan, &self.writer.env, false, &mut held).await?;
            return self
                .update(row.map_or_else(Vec::new, |row| vec![row]), set, true)
                .await;
        }
        // Boxed, so that a write of one row does not allocate and move the state of all operations.
        boxed(|| self.write_stream()).await
    }

    async fn write_stream(&mut self) -> SqlResult<()> {
        let (modify, run) = (self.modify, self.writer.run);
        let env = Arc::clone(&self.writer.env);
        let mut chunks = self.writer.chunks(run.targets(modify, env));
        let (mut is_first, mut earlier) = (true, 0);
        loop {
            let (rows, is_last) = chunks.next().await?;
            let is_insert = matches!(modify.operation, Operation::Insert(_));
            if is_first
                && !is_last
                && (!is_insert
                    || modify.table.is_partitioned() && !is_copied(&modify.input)
                    || may_read(&modify.input, modify.table.storage))
            {
                run.freeze()?;
            }
            match &modify.operation {
                Operation::Insert(conflict) => {
                    let count = rows.len();
                    let inserted = self
                        .writer
                        .insert(rows, conflict.as_ref(), &mut self.results)
                        .await;
                    inserted.inspect_err(|_| {
                        *run.refused_row.lock() = self.results.refused.map(|at| earlier + at)
                    })?;
                    earlier += count;
                }
                Operation::Update(set) => self.update(rows, set, is_last).await?,
                Operation::Delete => self.delete(rows).await?,
                Operation::Merge(_) => return Err(SqlError::internal("MERGE has a loop of its own")),
            }
            if is_last {
                return self.writer.add_waiting().await;
            }
            self.results.return_early(&self.writer, self.out.as_mut()).await?;
            is_first = false;
            pause().await;
        }
    }

    /// Inserts the row of [`steps_of_row`]. Starting operators would cost more than computing it.
    async fn insert_row(&mut self, mut steps: Vec<&[Expr]>, conflict: Option<&OnConflict>) -> SqlResult<()> {
        let run = self.writer.run;
        let (mut row, mut held) = (Row::new(), run.memory.hold().transient());
        while let Some(exprs) = steps.pop() {
            row = run.eval_all(exprs, &row, &self.writer.env).await?;
            held.set(size::owned_row(&row))?;
        }
        self.writer.insert(vec![row], conflict, &mut self.results).await
    }

    async fn update(&mut self, rows: Vec<Row>, set: &[(usize, Expr)], is_last: bool) -> SqlResult<()> {
        let run = self.writer.run;
        run.expect_rows(rows.len());
        let correlated = match self.modify.set_can_wait {
            true => correlated_plans(set.iter().map(|(_, value)| value)),
            false => Vec::new(),
        };
        self.writer.open_homes(&rows).await?;
        let mut targets = self.unwritten(rows, |row| row).await?.into_iter();
        let (mut changes, mut held) = (Vec::with_capacity(targets.len()), run.memory.hold().transient());
        for position in 0.. {
            if position % BATCH == 0 {
                let next = targets.as_slice().chunks(BATCH).next().unwrap_or_default();
                for plan in &correlated {
                    boxed(|| run.prefetch(plan, next, &self.writer.env)).await?;
                }
            }
            let Some(row) = targets.next() else { break };
            // New rows can be much larger than old ones, and a trigger sees the earlier ones.
            if held.bytes() >= 2 * CHUNK_BYTES || !changes.is_empty() && self.writer.fires_before_rows() {
                run.freeze()?;
                boxed(|| self.replace(std::mem::take(&mut changes), set, false)).await?;
                held.clear();
            }
            let new = match self.modify.set_can_wait {
                true => boxed(|| self.writer.with_values(&row, set)).await?,
                false => self.writer.with_ready_values(&row, set)?,
            };
            let Some(new) = self.writer.updated_row(&row, new, Some(&self.results)).await? else {
                continue;
            };
            // The new row, and later its entries.
            held.add(size::owned_row(&new).saturating_add(size::stored_row(&new)))?;
            changes.push((row, new));
        }
        // RETURNING never spills its first row, and counts it from here on.
        if let [(_, new)] = changes.as_slice()
            && self.results.returned.is_some()
            && self.results.count == 0
        {
            held.release(size::owned_row(new));
        }
        self.replace(changes, set, is_last).await
    }

    async fn replace(
        &mut self,
        changes: Vec<(Row, Row)>,
        set: &[(usize, Expr)],
        is_last: bool,
    ) -> SqlResult<()> {
        // A subquery in SET may have started a WITH query that writes these rows.
        let mut changes = self.unwritten(changes, |(old, _)| old).await?;
        if self.modify.table.is_partitioned() {
            return boxed(|| self.replace_in_partitions(changes, set, is_last)).await;
        }
        let (width, is_first) = (self.modify.table.columns.len(), self.results.count == 0);
        for (old, new) in &mut changes {
            let others = old.drain(width..).take(self.modify.others);
            self.results
                .add(|| new.iter().cloned().chain(others).collect(), &self.writer)?;
        }
        if let ([(old, new)], true) = (changes.as_slice(), is_first && is_last) {
            if self.writer.run.has_met_large()
                && matches!(&self.modify.input, Plan::Scan(scan) if reads_one_row(scan, &self.writer.env))
            {
                self.writer.reuse_only_row(old)?;
            }
            self.writer.note_addition(self.modify, set, old, new);
        }
        let several: Vec<usize>;
        let assigned = match set {
            [(only, _)] => std::slice::from_ref(only),
            _ => {
                several = set.iter().map(|(position, _)| *position).collect();
                several.as_slice()
            }
        };
        self.writer.update(&changes, assigned, !is_last).await?;
        for (_, new) in &changes {
            self.results.check_views(new, &self.writer).await?;
        }
        Ok(())
    }

    /// The same for a partitioned table. Only the write tells what becomes of a row that moves.
    async fn replace_in_partitions(
        &mut self,
        mut changes: Vec<(Row, Row)>,
        set: &[(usize, Expr)],
        is_last: bool,
    ) -> SqlResult<()> {
        let assigned = Vec::from_iter(set.iter().map(|(position, _)| *position));
        self.writer
            .update_or_move(&mut changes, &assigned, !is_last, Some(&self.results))
            .await?;
        for (old, mut new) in changes {
            self.results.check_views(&new, &self.writer).await?;
            new.extend(
                old.into_iter()
                    .skip(self.modify.table.columns.len())
                    .take(self.modify.others),
            );
            self.results.add(|| new, &self.writer)?;
        }
        Ok(())
    }

    async fn delete(&mut self, rows: Vec<Row>) -> SqlResult<()> {
        let width = self.modify.table.columns.len();
        let rows = self.unwritten(rows, |row| row).await?;
        for mut row in self.writer.delete_unspared(rows).await? {
            row.truncate(width + self.modify.others);
            self.results.add(|| row, &self.writer)?;
        }
        Ok(())
    }

    /// Leaves out the rows that another part of the statement has changed, as PostgreSQL does.
    async fn unwritten<T>(&self, all: Vec<T>, row_of: fn(&T) -> &Row) -> SqlResult<Vec<T>> {
        let snapshot = &self.writer.run.snapshot;
        if !snapshot.is_active() {
            return Ok(all);
        }
        let mut kept = Vec::with_capacity(all.len());
        for item in all {
            let key = self.writer.key(row_of(&item))?;
            if !snapshot.has_written(&key).await? {
                kept.push(item);
            }
        }
        Ok(kept)
    }
}

//! Writes the rows of a table: checks them, and maintains its indexes.

mod change;
mod events;
mod index_gaps;
mod insert;
mod refit;
mod results;
mod triggered;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_types::LockMode;
use meridian_types::mutation::{Rule, is_broken};

use self::events::Recorder;
pub use self::events::{RecordedTables, Records};
pub use self::index_gaps::IndexGaps;
pub use self::refit::{NetPass, Refit, RefitPass};
pub(crate) use self::results::Results;
use super::access::{failing_row, may_read_columns};
use super::duplicates::key_text;
use super::partitions::Partitions;
use super::referential_actions::Actions;
use super::rows::{Entry, key_of_row};
use super::spill::{KeySet, Spool};
use super::triggers::Triggers;
use super::{Acting, Checks, ExecutionContext, Place, check_entry};
use crate::{constraint_names, table_names};
use meridian_sql_ir::catalog::{Event, Table, WrittenBy, keys};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// Writes the rows of a table.
pub struct Writer<'r> {
    pub(crate) run: &'r ExecutionContext,
    pub(crate) env: Acting,
    pub(crate) table: Arc<Table>,
    pub(crate) rules: Arc<TableRules>,
    has_waiting_checks: bool,
    /// Whether a routine may look at the table between any two rows.
    pub(crate) is_row_by_row: bool,
    /// Those that fire for its rows.
    pub(crate) triggers: Option<Arc<Triggers>>,
    /// Checks of foreign keys at the end of the statement.
    pub(crate) checks: Checks,
    /// How many checks its inserted rows have needed.
    pub(crate) queued: usize,
    /// Referential actions, which run before the checks.
    pub(crate) actions: Actions,
    /// The places of upcoming rows that are not written in PostgreSQL's order, by their keys.
    pub(crate) placed: BTreeMap<Bytes, Place>,
    /// The keys of the rows that ON CONFLICT DO UPDATE has inserted or updated.
    upserted: Option<Box<KeySet>>,
    /// Updated rows whose new keys were not free yet.
    waiting: Option<Box<Spool>>,
    /// Its number among the writers whose rows cursors follow.
    mover: Option<usize>,
    /// The number of its last change of primary keys among those of the transaction; 0: none.
    move_step: u64,
    recorder: Option<Box<Recorder>>,
    pub(crate) next_update: Option<Box<NextUpdate>>,
    /// Whether its next update is an addition, whose row gets no stamp.
    pub(crate) is_adding: bool,
    /// Present if the table is partitioned, or a partition.
    pub(crate) partitions: Option<Box<Partitions<'r>>>,
}

/// What is known about the only row of a writer's next update, if it may have large values.
#[derive(Default)]
pub(crate) struct NextUpdate {
    /// The old row as it is stored, which need not be read again.
    pub(crate) stored: Option<Bytes>,
    /// An addition to the column with this id, which lacks its place in the new row.
    pub(crate) addition: Option<(u32, meridian_types::Addition)>,
}

/// A writer that has only its foreign keys left to do.
pub(crate) struct Unfinished {
    env: Acting,
    table: Arc<Table>,
    rules: Arc<TableRules>,
    checks: Checks,
    actions: Actions,
}

impl Unfinished {
    pub(crate) fn resume(self, run: &ExecutionContext) -> Writer<'_> {
        Writer {
            checks: self.checks,
            actions: self.actions,
            ..Writer::unregistered(run, self.env, self.table, self.rules)
        }
    }
}

impl<'r> Writer<'r> {
    /// A writer for a table. The commit fails if the table's descriptor has changed meanwhile.
    pub async fn new(
        run: &'r ExecutionContext,
        env: Acting,
        table: Arc<Table>,
        rules: Arc<TableRules>,
    ) -> SqlResult<Self> {
        let is_first = run.transaction.written_tables.lock().insert(table.storage);
        let recorded = &run.transaction.recorded_tables;
        recorded.note(table.storage, is_first, rules.published.is_some());
        run.note_writer(table.storage);
        run.targets.lock().add(table.oid);
        if run.locking.locks_writes {
            run.want_lock(&keys::table_version(table.storage), LockMode::RowExclusive);
        }
        run.use_table(&table, LockMode::RowExclusive).await?;
        let writer = Self::unregistered(run, env, table, rules);
        if writer.rules.outdated_indexes.is_empty() {
            return Ok(writer);
        }
        Box::pin(writer.with_gaps_found()).await
    }

    fn unregistered(
        run: &'r ExecutionContext,
        env: Acting,
        table: Arc<Table>,
        rules: Arc<TableRules>,
    ) -> Self {
        Self {
            partitions: Partitions::of(&table, run),
            has_waiting_checks: rules.checks.iter().any(|(_, condition)| condition.can_wait()),
            run,
            env,
            table,
            rules,
            checks: Checks::default(),
            actions: Actions::default(),
            is_row_by_row: false,
            triggers: None,
            queued: 0,
            placed: BTreeMap::new(),
            upserted: None,
            waiting: None,
            mover: None,
            move_step: 0,
            recorder: None,
            next_update: None,
            is_adding: false,
        }
    }

    pub(crate) fn suspend(self) -> Unfinished {
        Unfinished {
            env: self.env,
            table: self.table,
            rules: self.rules,
            checks: self.checks,
            actions: self.actions,
        }
    }

    /// Writes an entry. `is_new`: its row did not have this key.
    pub(crate) async fn put(&self, entry: Entry, is_new: bool) -> SqlResult<()> {
        check_entry(&self.table, &entry)?;
        if entry.is_unique && is_new {
            self.refuse_gap(&entry)?;
            self.run.note_unlocked(&entry.key, LockMode::ForUpdate);
        }
        // A row that keeps its key is locked together with its other changes.
        if entry.is_unique && (entry.index > 0 || is_new) {
            self.run.want_lock(&entry.key, LockMode::ForUpdate);
        }
        self.note_write(&entry, entry.value.len())?;
        self.run.txn.put(entry.key, entry.value).await
    }

    pub(crate) async fn remove(&self, entry: Entry) -> SqlResult<()> {
        if entry.is_unique && entry.index > 0 {
            self.run.want_lock(&entry.key, LockMode::ForUpdate);
        }
        self.note_write(&entry, 0)?;
        self.run.txn.delete(entry.key).await
    }

    /// Counts rows that are about to change. `assigned`: the positions of updated columns.
    fn count_rows(&self, rows: usize, event: Event, assigned: &[usize]) {
        // Their triggers may insert rows.
        self.run.expect_rows(rows);
        if rows > 0 {
            let by = WrittenBy::user(&self.env.context.user, &self.table, &self.env.context.roles);
            // UPDATE OF also fires for a column that is generated from an assigned one.
            let generated = self.rules.generated.iter().map(|(position, _)| position);
            let positions = assigned.iter().chain(generated);
            let ids = positions.filter_map(|at| self.table.columns.get(*at).map(|column| column.id));
            self.run
                .transaction
                .locks
                .note_rows(self.table.storage, event, by, &self.env.context, ids);
        }
        let changes = &self.run.transaction.changes;
        changes.add(&self.table, event, rows, &self.env.context);
        self.run.transaction.written.add_rows(rows);
        self.env.context.progress.advance(rows);
    }

    /// Applies the limits, and spills what is kept for later.
    async fn end_chunk(&mut self) -> SqlResult<()> {
        let (run, env) = (self.run, &self.env);
        run.transaction.written.check(&env.context)?;
        self.checks.limit(run, env)?;
        if run.locking.locks_writes {
            run.transaction.rechecks.lock().limit(run, env)?;
        }
        run.flush_spilled().await
    }

    /// Whether foreign keys refer to the table.
    fn is_referenced(&self) -> bool {
        self.env.catalog.references_to(self.table.oid).next().is_some()
    }

    /// Locks a row that is deleted, or whose key columns change. Rows may refer to it meanwhile, so
    /// its guard key is written too.
    async fn lose_key(&self, row: &Bytes, is_referenced: bool) -> SqlResult<()> {
        self.run.change_row(row, LockMode::ForUpdate);
        self.run.transaction.locks.note_removed_key(self.table.storage);
        if is_referenced {
            let guard = keys::guard(row);
            self.run.want_lock(&guard, LockMode::Exclusive);
            let left = self
                .run
                .transaction
                .locks
                .note_guard(guard, || self.run.may_write_large());
            if let Some(guard) = left.filter(|_| !is_broken(Rule::GuardKey)) {
                self.run.txn.delete(guard).await?;
            }
        }
        // This lock comes last, so that no duplicate waits for a remover that is itself waiting.
        self.run.want_removal(row);
        Ok(())
    }

    fn note_write(&self, entry: &Entry, value_bytes: usize) -> SqlResult<()> {
        self.run
            .transaction
            .written
            .add_bytes(entry.key.len() + value_bytes);
        if entry.index > 0 {
            return Ok(());
        }
        self.run.transaction.locks.note_written(&entry.key);
        self.run.snapshot.record(&entry.key)
    }

    /// The complete new row for SET. `row` begins with the old one. `None`: a trigger skips it.
    pub(crate) async fn assigned(
        &self,
        row: &[Datum],
        set: &[(usize, Expr)],
        results: &Results<'_>,
    ) -> SqlResult<Option<Row>> {
        let new = self.with_values(row, set).await?;
        self.updated_row(row, new, Some(results)).await
    }

    /// The old row with the values of SET.
    pub(crate) async fn with_values(&self, row: &[Datum], set: &[(usize, Expr)]) -> SqlResult<Row> {
        let mut new: Row = row.iter().take(self.table.columns.len()).cloned().collect();
        for (position, value) in set {
            if let Some(slot) = new.get_mut(*position) {
                *slot = self.run.eval(value, row, &self.env).await?;
            }
        }
        Ok(new)
    }

    /// The same if no value can wait.
    pub(crate) fn with_ready_values(&self, row: &[Datum], set: &[(usize, Expr)]) -> SqlResult<Row> {
        let mut new: Row = row.iter().take(self.table.columns.len()).cloned().collect();
        for (position, value) in set {
            if let Some(slot) = new.get_mut(*position) {
                *slot = value.eval(row, &self.env)?;
            }
        }
        Ok(new)
    }

    /// The key of a row.
    pub(crate) fn key(&self, row: &[Datum]) -> SqlResult<Bytes> {
        match self.locator(row) {
            Some(locator) => Ok(locator.clone()),
            None => key_of_row(&self.table, &self.rules, row, &self.env),
        }
    }

    /// Computes the columns that users do not give, and checks the row.
    pub fn complete(&self, row: &mut Row) -> SqlResult<()> {
        self.generate(row)?;
        self.check_constraints(row)?;
        match self.partitions {
            Some(_) => self.require_fit(row),
            None => Ok(()),
        }
    }

    pub(crate) fn generate(&self, row: &mut Row) -> SqlResult<()> {
        for (position, value) in &self.rules.generated {
            let value = value.eval(row, &self.env)?;
            if let Some(slot) = row.get_mut(*position) {
                *slot = value;
            }
        }
        for (column, value) in self.table.columns.iter().zip(row.iter_mut()) {
            if column.is_hidden && value.is_null() {
                *value = self.run.row_id(&self.env);
            }
        }
        Ok(())
    }

    pub(crate) fn check_constraints(&self, row: &Row) -> SqlResult<()> {
        self.run.require_storable(row)?;
        for (column, value) in self.table.columns.iter().zip(row.iter()) {
            if value.is_null() && column.refuses_null() {
                let what = format!(
                    "null value in column \"{}\" of relation \"{}\" violates not-null constraint",
                    column.name, self.table.name
                );
                let names = table_names(&self.table, Some(&column.name), &self.env.catalog);
                return Err(self.failing(state::NOT_NULL_VIOLATION, what, row).names(names));
            }
        }
        for (name, condition) in &self.rules.checks {
            if !(self.has_waiting_checks && condition.can_wait()) {
                self.require(name, &condition.eval(row, &self.env)?, row)?;
            }
        }
        Ok(())
    }

    /// Evaluates the checks that call routines, which [`Self::complete`] has left out. `assigned`:
    /// for an update, its columns. The values of the others have their domains already.
    async fn check_waiting(&self, row: &Row, assigned: Option<&[usize]>) -> SqlResult<()> {
        let is_new = |at: usize| assigned.is_none_or(|assigned| self.rules.changes(assigned, at));
        for (name, condition) in &self.rules.checks {
            if !condition.can_wait() || name.is_empty() && !condition.columns().into_iter().any(is_new) {
                continue;
            }
            let result = self.run.eval_rule(condition, row, &self.env).await?;
            self.require(name, &result, row)?;
        }
        Ok(())
    }

    /// Refuses a row for which a check is false. NULL is not.
    fn require(&self, check: &str, result: &Datum, row: &Row) -> SqlResult<()> {
        if result.as_bool() != Some(false) {
            return Ok(());
        }
        let what = format!(
            "new row for relation \"{}\" violates check constraint \"{check}\"",
            self.table.name
        );
        Err(self
            .failing(state::CHECK_VIOLATION, what, row)
            .names(constraint_names(&self.table, check, &self.env)))
    }

    pub(crate) fn failing(&self, code: &'static str, what: String, row: &Row) -> SqlError {
        let mut error = SqlError::new(code, what);
        // The privileges and policies of the table that the statement names decide what is shown.
        error.detail = match self.member() {
            Some(member) => failing_row(
                &member.root,
                &self.as_named(row).into(),
                &member.assigned,
                &self.env,
            ),
            None => failing_row(&self.table, row, &self.rules.assigned, &self.env),
        };
        error
    }

    /// Whether the entry belongs to a unique index that is being built.
    fn is_claim(&self, entry: &Entry) -> bool {
        let index = self.table.indexes.get(entry.index);
        entry.is_unique && index.is_some_and(|index| index.is_building)
    }

    fn unique_violation(&self, index: &str) -> SqlError {
        let what = format!("duplicate key value violates unique constraint \"{index}\"");
        SqlError::new(state::UNIQUE_VIOLATION, what).names(constraint_names(&self.table, index, &self.env))
    }

    /// The error for a key that exists already.
    fn duplicate(&self, entry: &Entry, row: &Row) -> SqlError {
        match entry.index {
            0 => self.run.note_duplicate_row(entry.key.clone()),
            _ => self.run.note_obstacle(entry.key.clone()),
        }
        let Some(index) = self.table.indexes.get(entry.index) else {
            return SqlError::internal("a duplicate key in an index that does not exist");
        };
        let error = self.unique_violation(&index.name);
        let ids: Vec<u32> = index.columns.iter().map(|part| part.column).collect();
        let has_expression = index.columns.iter().any(|part| part.expression.is_some());
        if !may_read_columns(&self.table, if has_expression { &[] } else { &ids }, &self.env) {
            return error;
        }
        let key = key_text(&self.table, &self.rules, entry.index, row, &self.env);
        error.detail(format!("Key {key} already exists."))
    }
}

impl ExecutionContext {
    /// Makes the commit fail if the table's definition has changed meanwhile. Its rows may then be
    /// elsewhere, where nothing that this transaction has read for update is checked.
    pub async fn keep_definition(&self, table: &Table) -> SqlResult<()> {
        self.use_table(table, LockMode::RowShare).await
    }

    async fn use_table(&self, table: &Table, mode: LockMode) -> SqlResult<()> {
        let is_new = self
            .transaction
            .locks
            .use_table(table.storage, mode, self.since());
        if is_new && self.locking.locks_writes && !self.transaction.locks.is_writer_of(table.storage) {
            self.want_lock(&keys::table_version(table.storage), LockMode::RowShare);
        }
        if is_new && !is_broken(Rule::TableVersion) {
            self.txn
                .check_at_commit(keys::table_version(table.storage))
                .await?;
        }
        Ok(())
    }

    /// The key of a row in a table without a primary key. Rows keep the order in which they were
    /// inserted.
    fn row_id(&self, env: &Env) -> Datum {
        let number = self.statement.next_row.fetch_add(1, Ordering::Relaxed);
        let mut id = [0; 16];
        let time = env.context.statement_time.to_be_bytes();
        let random = meridian_sql_types::random::identifier().to_be_bytes();
        for (slot, byte) in id
            .iter_mut()
            .zip(time.into_iter().chain(number.to_be_bytes()).chain(random))
        {
            *slot = byte;
        }
        Datum::Uuid(id)
    }
}

//! Writes the rows of a table: checks them, and maintains its indexes.

mod insert;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_types::LockMode;
use meridian_types::mutation::{Rule, is_broken};

use super::Run;
use super::access::{failing_row, may_read};
use super::claims::Claims;
use super::duplicates::key_text;
use super::foreign_keys::PendingCheck;
use super::referential_actions::PendingAction;
use super::rows::{Entry, entries};
use super::run::lock;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::error::{ErrorNames, state};
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// Writes the rows of a table.
pub struct Writer<'r> {
    pub(crate) run: &'r Run,
    pub(crate) env: Arc<Env>,
    pub(crate) table: Arc<Table>,
    pub(crate) rules: Arc<TableRules>,
    /// Checks of foreign keys at the end of the statement.
    pub(crate) checks: Vec<PendingCheck>,
    /// How many checks its inserted rows have needed.
    pub(crate) queued: usize,
    /// Referential actions, which run before the checks.
    pub(crate) actions: Vec<PendingAction>,
    /// The keys of the rows that ON CONFLICT DO UPDATE has inserted or updated.
    upserted: HashSet<Bytes>,
}

/// A writer that has only its foreign keys left to do.
pub(crate) struct Unfinished {
    table: Arc<Table>,
    rules: Arc<TableRules>,
    checks: Vec<PendingCheck>,
    actions: Vec<PendingAction>,
}

impl Unfinished {
    pub(crate) fn resume(self, run: &Run, env: Arc<Env>) -> Writer<'_> {
        let Self {
            table,
            rules,
            checks,
            actions,
        } = self;
        Writer {
            run,
            env,
            table,
            rules,
            checks,
            actions,
            queued: 0,
            upserted: HashSet::new(),
        }
    }
}

impl<'r> Writer<'r> {
    /// A writer for a table. The commit fails if the table's descriptor has changed meanwhile.
    pub async fn new(
        run: &'r Run,
        env: Arc<Env>,
        table: Arc<Table>,
        rules: Arc<TableRules>,
    ) -> SqlResult<Self> {
        lock(&run.transaction.written_tables).insert(table.storage);
        run.want_lock(&keys::table_version(table.storage), LockMode::RowExclusive);
        run.keep_definition(&table).await?;
        Ok(Self {
            run,
            env,
            table,
            rules,
            checks: Vec::new(),
            actions: Vec::new(),
            queued: 0,
            upserted: HashSet::new(),
        })
    }

    pub(crate) fn suspend(self) -> Unfinished {
        Unfinished {
            table: self.table,
            rules: self.rules,
            checks: self.checks,
            actions: self.actions,
        }
    }

    /// Writes an entry whose key had the value `before`.
    async fn put(&self, entry: Entry, before: Option<&Bytes>) -> SqlResult<()> {
        // A row that keeps its key is locked together with its other changes.
        if entry.is_unique && (entry.index > 0 || before.is_none()) {
            self.run.want_lock(&entry.key, LockMode::ForUpdate);
        }
        self.note_write(&entry, before)?;
        self.run.txn.put(entry.key, entry.value).await
    }

    async fn remove(&self, entry: &Entry) -> SqlResult<()> {
        if entry.is_unique && entry.index > 0 {
            self.run.want_lock(&entry.key, LockMode::ForUpdate);
        }
        self.note_write(entry, Some(&entry.value))?;
        self.run.txn.delete(entry.key.clone()).await
    }

    /// Whether foreign keys refer to the table.
    fn is_referenced(&self) -> bool {
        self.env.catalog.references_to(self.table.oid).next().is_some()
    }

    /// Locks a row that is deleted, or whose key columns change. Rows may refer to it meanwhile, so
    /// its guard key is written too.
    fn lose_key(&self, row: &Bytes, is_referenced: bool) {
        self.run.change_row(row, LockMode::ForUpdate);
        if is_referenced {
            let guard = keys::guard(row);
            self.run.want_lock(&guard, LockMode::Exclusive);
            self.run.transaction.locks.note_guard(guard);
        }
    }

    fn note_write(&self, entry: &Entry, before: Option<&Bytes>) -> SqlResult<()> {
        if entry.index == 0 {
            self.run.transaction.locks.note_written(&entry.key);
        }
        self.run.snapshot.record(&entry.key, before)
    }

    /// The complete new row for SET. `row` begins with the old one.
    pub(crate) async fn assigned(&self, row: &[Datum], set: &[(usize, Expr)]) -> SqlResult<Row> {
        let mut new: Row = row.iter().take(self.table.columns.len()).cloned().collect();
        for (position, value) in set {
            if let Some(slot) = new.get_mut(*position) {
                *slot = self.run.eval(value, row, &self.env).await?;
            }
        }
        self.complete(&mut new).map(|()| new)
    }

    /// The key of a row.
    pub(crate) fn key(&self, row: &[Datum]) -> SqlResult<Bytes> {
        let columns = self
            .rules
            .indexes
            .first()
            .map(|(columns, _)| columns.as_slice())
            .unwrap_or_default();
        Ok(super::rows::row_key(
            &self.table,
            &eval_all(columns, row, &self.env)?,
        ))
    }

    /// Computes the columns that users do not give, and checks the row.
    pub fn complete(&self, row: &mut Row) -> SqlResult<()> {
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
        for (column, value) in self.table.columns.iter().zip(row.iter()) {
            if column.not_null && value.is_null() {
                let what = format!(
                    "null value in column \"{}\" of relation \"{}\" violates not-null constraint",
                    column.name, self.table.name
                );
                let names = ErrorNames {
                    column: Some(column.name.clone()),
                    ..self.names(None)
                };
                return Err(self.failing(state::NOT_NULL_VIOLATION, what, row).names(names));
            }
        }
        for (name, condition) in &self.rules.checks {
            // A condition that is NULL does not refuse the row.
            if condition.eval(row, &self.env)?.as_bool() == Some(false) {
                let what = format!(
                    "new row for relation \"{}\" violates check constraint \"{name}\"",
                    self.table.name
                );
                return Err(self
                    .failing(state::CHECK_VIOLATION, what, row)
                    .names(self.names(Some(name))));
            }
        }
        Ok(())
    }

    pub(crate) fn names(&self, constraint: Option<&str>) -> ErrorNames {
        ErrorNames {
            schema: Some(self.env.catalog.schema_name(self.table.schema).to_owned()),
            table: Some(self.table.name.clone()),
            constraint: constraint.map(str::to_owned),
            ..ErrorNames::default()
        }
    }

    pub(crate) fn failing(&self, code: &'static str, what: String, row: &Row) -> SqlError {
        let mut error = SqlError::new(code, what);
        error.detail = failing_row(&self.table, row, &self.rules.assigned, &self.env);
        error
    }

    /// Whether the entry belongs to a unique index that is being built.
    fn is_claim(&self, entry: &Entry) -> bool {
        let index = self.table.indexes.get(entry.index);
        entry.is_unique && index.is_some_and(|index| index.is_building)
    }

    /// Writes the entries of unique indexes that are being built. `rows`: the changed rows.
    async fn claim(&self, claims: Claims, rows: &[(Row, Row)]) -> SqlResult<()> {
        let keys = claims.keys();
        if keys.is_empty() {
            return Ok(());
        }
        let found = self.run.txn.get(keys.clone(), false).await?;
        let holders = keys.into_iter().zip(found);
        let holders = holders.filter_map(|(key, row)| Some((key, row?))).collect();
        let writes = claims
            .decide(&holders)
            .map_err(|(entry, position)| match rows.get(position) {
                Some((_, row)) => self.duplicate(&entry, row),
                None => SqlError::internal("an entry of a row that was not changed"),
            })?;
        for (key, row) in writes {
            self.run.want_lock(&key, LockMode::ForUpdate);
            match row {
                Some(row) => self.run.txn.put(key, row).await?,
                None => self.run.txn.delete(key).await?,
            }
        }
        Ok(())
    }

    /// Replaces rows. The new ones are complete.
    pub(crate) async fn update(&mut self, changes: Vec<(Row, Row)>) -> SqlResult<()> {
        let (mut removed, mut added) = (BTreeMap::new(), Vec::new());
        let mut claims = Claims::default();
        let mut is_referenced = None;
        for (position, (old, new)) in changes.iter().enumerate() {
            let before = entries(&self.table, &self.rules, old, &self.env)?;
            let after = entries(&self.table, &self.rules, new, &self.env)?;
            if let Some(row) = before.first() {
                match unique_keys(&before).eq(unique_keys(&after)) {
                    true => self.run.change_row(&row.key, LockMode::ForNoKeyUpdate),
                    false => {
                        self.lose_key(
                            &row.key,
                            *is_referenced.get_or_insert_with(|| self.is_referenced()),
                        );
                    }
                }
            }
            for entry in before {
                if self.is_claim(&entry) {
                    claims.leave(entry);
                } else {
                    removed.insert(entry.key.clone(), entry);
                }
            }
            for entry in after {
                if self.is_claim(&entry) {
                    claims.come(entry, position);
                } else {
                    added.push((entry, new));
                }
            }
        }
        self.claim(claims, &changes).await?;
        // A unique key must be free, or become free with this statement.
        let mut taken = HashSet::new();
        let fresh = added
            .iter()
            .filter(|(entry, _)| entry.is_unique && !removed.contains_key(&entry.key));
        let keys: Vec<Bytes> = fresh.map(|(entry, _)| entry.key.clone()).collect();
        if !keys.is_empty() {
            let found = self.run.txn.get(keys.clone(), false).await?;
            taken.extend(
                keys.into_iter()
                    .zip(found)
                    .filter(|(_, found)| found.is_some())
                    .map(|(key, _)| key),
            );
        }
        for (entry, new) in &added {
            if entry.is_unique && !taken.insert(entry.key.clone()) {
                return Err(self.duplicate(entry, new));
            }
        }
        let kept: HashSet<Bytes> = added.iter().map(|(entry, _)| entry.key.clone()).collect();
        for (key, entry) in &removed {
            if !kept.contains(key) {
                self.remove(entry).await?;
            }
        }
        for (entry, _) in added {
            // Entries of other indexes are often unchanged. The row itself is always written, so
            // that two transactions that change it conflict.
            let before = removed.get(&entry.key).map(|old| &old.value);
            if entry.index == 0 || before != Some(&entry.value) {
                self.put(entry, before).await?;
            }
        }
        for (old, new) in &changes {
            self.check_parents(Some(old), new);
        }
        self.run.transaction.count_rows(&self.table, changes.len(), 0);
        self.children_of_updated(&changes);
        Ok(())
    }

    /// Deletes rows.
    pub(crate) async fn delete(&mut self, rows: Vec<Row>) -> SqlResult<()> {
        let mut claims = Claims::default();
        let is_referenced = self.is_referenced();
        for row in &rows {
            for entry in entries(&self.table, &self.rules, row, &self.env)? {
                if entry.index == 0 {
                    self.lose_key(&entry.key, is_referenced);
                }
                if self.is_claim(&entry) {
                    claims.leave(entry);
                } else {
                    self.remove(&entry).await?;
                }
            }
        }
        self.claim(claims, &[]).await?;
        self.run.transaction.count_rows(&self.table, rows.len(), -1);
        self.children_of_deleted(&rows);
        Ok(())
    }

    /// The error for a key that exists already.
    fn duplicate(&self, entry: &Entry, row: &Row) -> SqlError {
        let Some(index) = self.table.indexes.get(entry.index) else {
            return SqlError::internal("a duplicate key in an index that does not exist");
        };
        let what = format!(
            "duplicate key value violates unique constraint \"{}\"",
            index.name
        );
        let error = SqlError::new(state::UNIQUE_VIOLATION, what).names(self.names(Some(&index.name)));
        if !may_read(&self.table, &self.env) {
            return error;
        }
        let key = key_text(&self.table, &self.rules, entry.index, row, &self.env);
        error.detail(format!("Key {key} already exists."))
    }
}

fn unique_keys(entries: &[Entry]) -> impl Iterator<Item = &Bytes> {
    entries
        .iter()
        .filter(|entry| entry.is_unique)
        .map(|entry| &entry.key)
}

impl Run {
    /// Lets the commit fail if the table's definition has changed meanwhile. Its rows may then be
    /// elsewhere, where nothing that this transaction has read for update is checked.
    pub async fn keep_definition(&self, table: &Table) -> SqlResult<()> {
        let is_new = lock(&self.transaction.kept_tables).insert(table.storage);
        if is_new && !lock(&self.transaction.written_tables).contains(&table.storage) {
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

//! INSERT, UPDATE and DELETE: checks rows, and keeps the indexes of their table.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_types::mutation::{Rule, is_broken};

use super::access::{failing_row, may_read};
use super::claims::Claims;
use super::duplicates::key_text;
use super::foreign_keys::PendingCheck;
use super::rows::{Entry, decode, entries, row_key_of};
use super::{Run, eval_all};
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_types::error::{ErrorNames, state};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_ir::plan::{Modify, OnConflict, Operation, TableRules};
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// How many rows are checked and written at once.
const CHUNK: usize = 1_000;

/// Writes the rows of a table.
pub(crate) struct Writer<'r> {
    pub(crate) run: &'r Run,
    pub(crate) env: Arc<Env>,
    pub(crate) table: Arc<Table>,
    pub(crate) rules: Arc<TableRules>,
    /// Checks of foreign keys at the end of the statement.
    pub(crate) checks: Vec<PendingCheck>,
    /// Whether another part of the statement writes the table, too.
    shares_table: bool,
}

impl Run {
    /// Runs INSERT, UPDATE or DELETE, and returns its rows if the statement uses them.
    pub(crate) async fn modify(
        &self,
        modify: &Modify,
        env: Arc<Env>,
        held: &mut Held,
    ) -> SqlResult<Vec<Row>> {
        let mut writer = Writer::new(self, env.clone(), modify.table.clone(), modify.rules.clone()).await?;
        writer.shares_table = modify.shares_table;
        let mut returned = Vec::new();
        let width = modify.table.columns.len();
        let count = match &modify.operation {
            // All rows are read before the first one is written, so that the statement does not see
            // its own writes.
            Operation::Insert { input, conflict } => {
                let mut count = 0;
                let mut rows = self.all_rows(input, env, held).await?.into_iter();
                loop {
                    let chunk: Vec<Row> = rows.by_ref().take(CHUNK).collect();
                    if chunk.is_empty() {
                        break count;
                    }
                    let written = writer.insert(chunk, conflict.as_ref()).await?;
                    count += written.len();
                    if modify.returns_rows {
                        if conflict.is_some() {
                            held.add_rows(&written)?;
                        }
                        returned.extend(written);
                    }
                }
            }
            Operation::Update { input, set } => {
                let mut changes = Vec::new();
                let mut seen = HashSet::new();
                for row in self.all_rows(input, env.clone(), held).await? {
                    let key = writer.key(&row)?;
                    // A join may find a row several times. The first one counts.
                    if writer.is_written_elsewhere(&key) || !seen.insert(key) {
                        continue;
                    }
                    let mut new: Row = row.iter().take(width).cloned().collect();
                    for (place, value) in set {
                        let value = value.eval(&row, &env)?;
                        if let Some(slot) = new.get_mut(*place) {
                            *slot = value;
                        }
                    }
                    writer.complete(&mut new)?;
                    // The new row, and later its entries.
                    held.add(size::owned_row(&new).saturating_add(size::written_row(&new)))?;
                    if modify.returns_rows {
                        let others = row.iter().skip(width).take(modify.others);
                        returned.push(new.iter().chain(others).cloned().collect());
                    }
                    let mut old = row;
                    old.truncate(width);
                    changes.push((old, new));
                }
                let count = changes.len();
                writer.update(changes).await?;
                count
            }
            Operation::Delete { input } => {
                let mut rows = Vec::new();
                let mut seen = HashSet::new();
                for mut row in self.all_rows(input, env, held).await? {
                    let key = writer.key(&row)?;
                    if writer.is_written_elsewhere(&key) || !seen.insert(key) {
                        continue;
                    }
                    if modify.returns_rows {
                        returned.push(row.iter().take(width + modify.others).cloned().collect());
                    }
                    row.truncate(width);
                    rows.push(row);
                }
                let count = rows.len();
                writer.delete(rows).await?;
                count
            }
        };
        writer.finish().await?;
        self.affected
            .store(u64::try_from(count).unwrap_or(u64::MAX), Ordering::Relaxed);
        Ok(returned)
    }
}

impl<'r> Writer<'r> {
    /// A writer for a table. The commit fails if the table's descriptor has changed meanwhile.
    pub(crate) async fn new(
        run: &'r Run,
        env: Arc<Env>,
        table: Arc<Table>,
        rules: Arc<TableRules>,
    ) -> SqlResult<Self> {
        run.written_tables
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(table.storage);
        run.keep_definition(&table).await?;
        Ok(Self {
            run,
            env,
            table,
            rules,
            checks: Vec::new(),
            shares_table: false,
        })
    }

    /// Whether another part of the statement has written this row. As in PostgreSQL, only one of
    /// their changes takes place.
    fn is_written_elsewhere(&self, key: &Bytes) -> bool {
        self.shares_table && self.run.written_rows().contains(key)
    }

    fn note_written(&self, entry: &Entry) {
        if entry.index == 0 {
            self.run.held.note_written(&entry.key);
            if self.shares_table {
                self.run.written_rows().insert(entry.key.clone());
            }
        }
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
    pub(crate) fn complete(&self, row: &mut Row) -> SqlResult<()> {
        for (place, value) in &self.rules.generated {
            let value = value.eval(row, &self.env)?;
            if let Some(slot) = row.get_mut(*place) {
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

    fn failing(&self, code: &'static str, what: String, row: &Row) -> SqlError {
        let mut error = SqlError::new(code, what);
        error.detail = failing_row(&self.table, row, &self.rules.assigned, &self.env);
        error
    }

    /// Inserts rows, and returns those that were written.
    pub(crate) async fn insert(
        &mut self,
        mut rows: Vec<Row>,
        conflict: Option<&OnConflict>,
    ) -> SqlResult<Vec<Row>> {
        if conflict.is_some() {
            self.run.held.note_read(self.table.storage);
        }
        let mut prepared = Vec::with_capacity(rows.len());
        let mut wanted = Vec::new();
        let mut held = self.run.memory.hold();
        for row in &mut rows {
            self.complete(row)?;
            held.add(size::written_row(row))?;
            let entries = entries(&self.table, &self.rules, row, &self.env)?;
            wanted.extend(
                entries
                    .iter()
                    .filter(|entry| entry.is_unique)
                    .map(|entry| entry.key.clone()),
            );
            prepared.push(entries);
        }
        // What unique keys hold, with the writes of this statement.
        let mut known: HashMap<Bytes, Option<Bytes>> = HashMap::new();
        if !wanted.is_empty() {
            let found = self.run.txn.get(wanted.clone(), false).await?;
            known.extend(wanted.into_iter().zip(found));
        }
        let mut written = Vec::new();
        let mut updated = HashSet::new();
        for (row, entries) in rows.into_iter().zip(prepared) {
            let mut taken: Vec<_> = entries
                .iter()
                .filter(|entry| entry.is_unique && matches!(known.get(&entry.key), Some(Some(_))))
                .collect();
            // The indexes that ON CONFLICT names decide first.
            if let Some(indexes) = conflict.and_then(|conflict| conflict.indexes.as_ref()) {
                taken.sort_by_key(|entry| !indexes.contains(&entry.index));
            }
            let existing = taken.first().copied();
            if let Some(entry) = existing {
                let applies = conflict.filter(|conflict| {
                    conflict
                        .indexes
                        .as_ref()
                        .is_none_or(|indexes| indexes.contains(&entry.index))
                });
                let Some(conflict) = applies else {
                    return Err(self.duplicate(entry, &row));
                };
                let Some(set) = &conflict.set else { continue };
                let key = match (entry.index, known.get(&entry.key)) {
                    (0, _) => entry.key.clone(),
                    (_, Some(Some(rest))) => row_key_of(&self.table, rest),
                    _ => continue,
                };
                if !updated.insert(key.clone()) {
                    let what = "ON CONFLICT DO UPDATE command cannot affect row a second time";
                    return Err(SqlError::new(state::CARDINALITY_VIOLATION, what)
                        .hint("Ensure that no rows proposed for insertion within the same command have duplicate constrained values."));
                }
                if self.is_written_elsewhere(&key) {
                    continue;
                }
                if let Some(new) = self.update_existing(key, row, set, conflict, &mut known).await? {
                    held.add(size::written_row(&new))?;
                    written.push(new);
                }
                continue;
            }
            for entry in entries {
                if entry.is_unique {
                    known.insert(entry.key.clone(), Some(entry.value.clone()));
                    if entry.index == 0 {
                        updated.insert(entry.key.clone());
                        self.note_written(&entry);
                    }
                }
                self.run.txn.put(entry.key, entry.value).await?;
            }
            self.check_parents(None, &row);
            written.push(row);
        }
        Ok(written)
    }

    /// DO UPDATE for one row.
    async fn update_existing(
        &mut self,
        key: Bytes,
        row: Row,
        set: &[(usize, meridian_sql_ir::expr::Expr)],
        conflict: &OnConflict,
        known: &mut HashMap<Bytes, Option<Bytes>>,
    ) -> SqlResult<Option<Row>> {
        // As in PostgreSQL, the row is locked even if WHERE leaves it as it is.
        self.run.held.lock_row(self.table.storage, key.clone());
        let found = self.run.txn.get(vec![key], false).await?;
        let Some(bytes) = found.into_iter().next().flatten() else {
            return Err(SqlError::internal(format!(
                "an index of {} names a row that is missing",
                self.table.name
            )));
        };
        let old = decode(&self.table, &bytes, &self.env.catalog)?;
        let mut both: Row = old.iter().chain(&row).cloned().collect();
        for subquery in &conflict.subqueries {
            let value = self.run.subquery(subquery, &mut None, &both, &self.env).await?;
            both.push(value);
        }
        if let Some(filter) = &conflict.filter
            && !filter.holds(&both, &self.env)?
        {
            return Ok(None);
        }
        let mut new = old.clone();
        for (place, value) in set {
            let value = value.eval(&both, &self.env)?;
            if let Some(slot) = new.get_mut(*place) {
                *slot = value;
            }
        }
        self.complete(&mut new)?;
        let mut claimed = Vec::new();
        for entry in entries(&self.table, &self.rules, &old, &self.env)? {
            claimed.extend(self.is_claim(&entry).then(|| entry.key.clone()));
            known.insert(entry.key, None);
        }
        for entry in entries(&self.table, &self.rules, &new, &self.env)? {
            claimed.extend(self.is_claim(&entry).then(|| entry.key.clone()));
            known.insert(entry.key, Some(entry.value));
        }
        self.update(vec![(old, new.clone())]).await?;
        if !claimed.is_empty() {
            let found = self.run.txn.get(claimed.clone(), false).await?;
            known.extend(claimed.into_iter().zip(found));
        }
        Ok(Some(new))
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
            .map_err(|(entry, place)| match rows.get(place) {
                Some((_, row)) => self.duplicate(&entry, row),
                None => SqlError::internal("an entry of a row that was not changed"),
            })?;
        for (key, row) in writes {
            match row {
                Some(row) => self.run.txn.put(key, row).await?,
                None => self.run.txn.delete(key).await?,
            }
        }
        Ok(())
    }

    /// Replaces rows. The new ones are complete.
    pub(crate) async fn update(&mut self, changes: Vec<(Row, Row)>) -> SqlResult<()> {
        let (mut removed, mut added) = (HashMap::new(), Vec::new());
        let mut claims = Claims::default();
        for (place, (old, new)) in changes.iter().enumerate() {
            for entry in entries(&self.table, &self.rules, old, &self.env)? {
                if self.is_claim(&entry) {
                    claims.leave(entry);
                } else {
                    removed.insert(entry.key, entry.value);
                }
            }
            for entry in entries(&self.table, &self.rules, new, &self.env)? {
                if self.is_claim(&entry) {
                    claims.come(entry, place);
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
        for key in removed.keys().filter(|key| !kept.contains(*key)) {
            self.run.txn.delete(key.clone()).await?;
        }
        for (entry, _) in added {
            // Entries of other indexes are often unchanged. The row itself is always written, so
            // that two transactions that change it conflict.
            if entry.index == 0 || removed.get(&entry.key) != Some(&entry.value) {
                self.note_written(&entry);
                self.run.txn.put(entry.key, entry.value).await?;
            }
        }
        for (old, new) in &changes {
            self.check_parents(Some(old), new);
        }
        self.children_of_updated(&changes).await
    }

    /// Deletes rows.
    pub(crate) async fn delete(&mut self, rows: Vec<Row>) -> SqlResult<()> {
        let mut claims = Claims::default();
        for row in &rows {
            for entry in entries(&self.table, &self.rules, row, &self.env)? {
                if self.is_claim(&entry) {
                    claims.leave(entry);
                } else {
                    self.note_written(&entry);
                    self.run.txn.delete(entry.key).await?;
                }
            }
        }
        self.claim(claims, &[]).await?;
        self.children_of_deleted(&rows).await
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

impl Run {
    fn written_rows(&self) -> MutexGuard<'_, HashSet<Bytes>> {
        self.written_rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the commit fail if the table's definition has changed meanwhile. Its rows may then be
    /// elsewhere, where nothing that this transaction has read for update is checked.
    pub(crate) async fn keep_definition(&self, table: &Table) -> SqlResult<()> {
        let is_new = self
            .kept_tables
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(table.storage);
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
        let number = self.next_row.fetch_add(1, Ordering::Relaxed);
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

    /// Reads a stream to its end without keeping its rows.
    pub(crate) async fn drain(mut rows: super::Rows<'_>) -> SqlResult<u64> {
        let mut count = 0;
        while let Some(batch) = rows.try_next().await? {
            count += u64::try_from(batch.len()).unwrap_or_default();
        }
        Ok(count)
    }
}

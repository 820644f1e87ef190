//! Foreign keys.
//!
//! Both sides read what the other one writes with a check at the commit: a row that refers to
//! another one checks the key of that row, and a row that is deleted or gets another key checks the
//! range in which rows could refer to it. So two transactions cannot break the rule together.

use std::collections::HashSet;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;

use super::Run;
use super::duplicates::shown;
use super::key_types::KeyTypes;
use super::referring::referring_index;
use super::rows::{append, decode, row_key};
use super::sort::HashKey;
use super::write::Writer;
use meridian_sql_binder::rules;
use meridian_sql_ir::catalog::{Action, ForeignKey, Table, keys};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// A check that waits for the end of the statement or the transaction.
#[derive(Clone, Debug)]
pub enum PendingCheck {
    /// The row that these values refer to must exist, if the row that has them still does.
    Parent {
        /// The referring table.
        table: Oid,
        /// The foreign key.
        key: Oid,
        /// The values.
        values: Row,
        /// The primary key of the referring row.
        row: Row,
    },
    /// No row may refer to these values, unless a row has them again.
    Children {
        /// The referring table.
        table: Oid,
        /// The foreign key.
        key: Oid,
        /// The values.
        values: Row,
    },
}

impl PendingCheck {
    /// The referring table and the foreign key.
    pub(crate) fn key(&self) -> (Oid, Oid) {
        match self {
            Self::Parent { table, key, .. } | Self::Children { table, key, .. } => (*table, *key),
        }
    }
}

/// The places of columns in the rows of a table.
pub(super) fn places(table: &Table, ids: &[u32]) -> Vec<usize> {
    ids.iter()
        .filter_map(|id| table.columns.iter().position(|column| column.id == *id))
        .collect()
}

pub(super) fn values(row: &Row, places: &[usize]) -> Row {
    places
        .iter()
        .map(|place| row.get(*place).cloned().unwrap_or_default())
        .collect()
}

fn is_same(a: &Row, b: &Row) -> bool {
    HashKey(a.clone()) == HashKey(b.clone())
}

impl Writer<'_> {
    /// Remembers which rows a new row refers to.
    pub(crate) fn check_parents(&mut self, old: Option<&Row>, row: &Row) {
        let primary = self.table.primary().map(|index| {
            index
                .columns
                .iter()
                .map(|column| column.column)
                .collect::<Vec<_>>()
        });
        for key in &self.table.foreign_keys {
            let places = places(&self.table, &key.columns);
            let new = values(row, &places);
            let is_unchanged = old.is_some_and(|old| is_same(&values(old, &places), &new));
            if is_unchanged || key.is_exempt(&new) || self.table.disabled_keys.contains(&key.oid) {
                continue;
            }
            self.checks.push(PendingCheck::Parent {
                table: self.table.oid,
                key: key.oid,
                values: new,
                row: values(
                    row,
                    &self::places(&self.table, primary.as_deref().unwrap_or_default()),
                ),
            });
        }
    }

    /// What happens to the rows that refer to deleted ones.
    pub(crate) async fn children_of_deleted(&mut self, rows: &[Row]) -> SqlResult<()> {
        let catalog = self.env.catalog.clone();
        for (child, key) in catalog.references_to(self.table.oid) {
            let places = places(&self.table, &key.to_columns);
            let gone: Vec<Row> = rows.iter().map(|row| values(row, &places)).collect();
            self.children(child, key, gone, None, key.on_delete).await?;
        }
        Ok(())
    }

    /// What happens to the rows that refer to changed ones.
    pub(crate) async fn children_of_updated(&mut self, changes: &[(Row, Row)]) -> SqlResult<()> {
        let catalog = self.env.catalog.clone();
        for (child, key) in catalog.references_to(self.table.oid) {
            let places = places(&self.table, &key.to_columns);
            let (mut gone, mut new) = (Vec::new(), Vec::new());
            for (old, changed) in changes {
                let (before, after) = (values(old, &places), values(changed, &places));
                if !is_same(&before, &after) {
                    gone.push(before);
                    new.push(after);
                }
            }
            self.children(child, key, gone, Some(new), key.on_update).await?;
        }
        Ok(())
    }

    /// Applies the action of a foreign key to the rows that refer to values that are gone. `new`:
    /// the values that replace them.
    async fn children(
        &mut self,
        child: &Table,
        key: &ForeignKey,
        gone: Vec<Row>,
        new: Option<Vec<Row>>,
        action: Action,
    ) -> SqlResult<()> {
        let gone_values = gone.iter().filter(|values| !values.iter().any(Datum::is_null));
        if gone_values.clone().next().is_none() || self.table.disabled_keys.contains(&key.oid) {
            return Ok(());
        }
        if action == Action::NoAction || action == Action::Restrict {
            for values in gone_values {
                self.checks.push(PendingCheck::Children {
                    table: child.oid,
                    key: key.oid,
                    values: values.clone(),
                });
            }
            return Ok(());
        }
        let types = KeyTypes::new(child, &self.table, key);
        let found = self.run.referring(child, key, &types, &gone, &self.env).await?;
        if found.is_empty() {
            return Ok(());
        }
        let table = Arc::new(child.clone());
        let rules = Arc::new(rules(&self.env.catalog, &self.env.context, child)?);
        let mut writer = Writer::new(self.run, self.env.clone(), table, rules).await?;
        let places = places(child, &key.columns);
        if action == Action::SetDefault {
            // The default may be a value that is gone, too.
            self.checks
                .extend(gone_values.map(|values| PendingCheck::Children {
                    table: child.oid,
                    key: key.oid,
                    values: values.clone(),
                }));
        }
        if action == Action::Cascade && new.is_none() {
            writer.cascade(Vec::new(), found).await?;
        } else {
            let mut changes = Vec::new();
            for old in found {
                let before = types.referenced(&values(&old, &places), &self.env.context);
                let replacement = gone.iter().position(|values| is_same(values, &before));
                let replacement = match replacement.and_then(|at| new.as_ref()?.get(at)) {
                    Some(values) if action == Action::Cascade => {
                        types.referring(values, &self.env.context)?
                    }
                    _ => Row::new(),
                };
                let mut changed = old.clone();
                for (at, place) in places.iter().enumerate() {
                    let value = match action {
                        Action::Cascade => replacement.get(at).cloned().unwrap_or_default(),
                        Action::SetDefault => self.default_value(child, *place)?,
                        _ => Datum::Null,
                    };
                    if let Some(slot) = changed.get_mut(*place) {
                        *slot = value;
                    }
                }
                writer.complete(&mut changed)?;
                changes.push((old, changed));
            }
            writer.cascade(changes, Vec::new()).await?;
        }
        self.checks.append(&mut writer.checks);
        Ok(())
    }

    /// Boxed, because actions can lead to further actions.
    fn cascade(&mut self, changes: Vec<(Row, Row)>, deleted: Vec<Row>) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            if !changes.is_empty() {
                self.update(changes).await?;
            }
            if !deleted.is_empty() {
                self.delete(deleted).await?;
            }
            Ok(())
        })
    }

    fn default_value(&self, table: &Table, place: usize) -> SqlResult<Datum> {
        let Some(column) = table.columns.get(place) else {
            return Ok(Datum::Null);
        };
        let expr = meridian_sql_binder::constant_default(&self.env.catalog, &self.env.context, column)?;
        expr.eval(&[], &self.env)
    }

    /// Checks the foreign keys at the end of a statement.
    pub(crate) async fn finish(self) -> SqlResult<()> {
        let mut now = Vec::new();
        for check in self.checks {
            let (table, oid) = check.key();
            let key = self
                .env
                .catalog
                .table(table)
                .and_then(|table| table.foreign_keys.iter().find(|key| key.oid == oid));
            match key {
                Some(key) if self.run.is_deferred(key) => {
                    self.run
                        .deferred
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push(check);
                }
                _ => now.push(check),
            }
        }
        self.run.check(self.run.postpone(now), &self.env).await
    }
}

impl Run {
    fn is_deferred(&self, key: &ForeignKey) -> bool {
        match &*self.constraints.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(is_deferred) => *is_deferred && key.is_deferrable,
            None => key.is_deferred,
        }
    }

    /// Checks foreign keys.
    pub async fn check(&self, checks: Vec<PendingCheck>, env: &Arc<Env>) -> SqlResult<()> {
        let mut seen = HashSet::new();
        for check in self.check_in_bulk(checks, env).await? {
            let (table, oid) = check.key();
            // Tables and constraints may have been dropped since.
            let Some(child) = env.catalog.table(table) else {
                continue;
            };
            let Some(key) = child.foreign_keys.iter().find(|key| key.oid == oid) else {
                continue;
            };
            let Some(parent) = env.catalog.table(key.to) else {
                continue;
            };
            let types = KeyTypes::new(child, parent, key);
            match check {
                PendingCheck::Parent {
                    values: wanted, row, ..
                } => {
                    if seen.contains(&(oid, HashKey(wanted.clone())))
                        || self
                            .has_parent(parent, key, &types.referenced(&wanted, &env.context))
                            .await?
                    {
                        seen.insert((oid, HashKey(wanted)));
                        continue;
                    }
                    if !self.still_refers(child, key, &row, &wanted, env).await? {
                        continue;
                    }
                    let what = format!(
                        "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
                        child.name, key.name
                    );
                    if wanted.iter().any(Datum::is_null) {
                        let detail = "MATCH FULL does not allow mixing of null and nonnull key values.";
                        return Err(violation(what, detail.to_owned(), child, key, env));
                    }
                    let detail = format!(
                        "{} is not present in table \"{}\".",
                        named(child, &key.columns, &wanted, env),
                        parent.name
                    );
                    return Err(violation(what, detail, child, key, env));
                }
                PendingCheck::Children { values: gone, .. } => {
                    let children = self
                        .referring(child, key, &types, std::slice::from_ref(&gone), env)
                        .await?;
                    if children.is_empty() || self.has_parent(parent, key, &gone).await? {
                        continue;
                    }
                    let what = format!(
                        "update or delete on table \"{}\" violates foreign key constraint \"{}\" on table \"{}\"",
                        parent.name, key.name, child.name
                    );
                    let detail = format!(
                        "{} is still referenced from table \"{}\".",
                        named(parent, &key.to_columns, &gone, env),
                        child.name
                    );
                    return Err(violation(what, detail, child, key, env));
                }
            }
        }
        Ok(())
    }

    /// Whether a row still has these values. The one that was written, with the primary key `row`,
    /// may since have been changed, deleted or given another primary key.
    async fn still_refers(
        &self,
        child: &Table,
        key: &ForeignKey,
        row: &Row,
        wanted: &Row,
        env: &Arc<Env>,
    ) -> SqlResult<bool> {
        let found = self.txn.get(vec![row_key(child, row)], false).await?;
        if let Some(bytes) = found.into_iter().next().flatten() {
            let now = decode(child, &bytes, &env.catalog)?;
            if is_same(&values(&now, &places(child, &key.columns)), wanted) {
                return Ok(true);
            }
        }
        let others = match referring_index(child, key).filter(|_| !wanted.iter().any(Datum::is_null)) {
            Some(index) => self.through_index(child, key, index, vec![wanted], env).await?,
            None => {
                let is_wanted = |values: Row| is_same(&values, wanted);
                self.through_table(child, key, &is_wanted, env).await?
            }
        };
        Ok(!others.is_empty())
    }

    /// Whether the row that a foreign key means exists.
    async fn has_parent(&self, parent: &Table, key: &ForeignKey, wanted: &Row) -> SqlResult<bool> {
        let Some(key) = parent_key(parent, key, wanted)? else {
            return Ok(false);
        };
        self.keep_definition(parent).await?;
        let found = self.txn.get(vec![key], true).await?;
        Ok(found.into_iter().next().flatten().is_some())
    }

    /// The first of these values whose row does not exist. With `for_update`, the commit fails if
    /// one of the others is deleted meanwhile.
    pub(crate) async fn first_orphan(
        &self,
        (child, parent): (&Table, &Table),
        key: &ForeignKey,
        wanted: &[Row],
        for_update: bool,
        context: &Context,
    ) -> SqlResult<Option<usize>> {
        let types = KeyTypes::new(child, parent, key);
        let mut keys = Vec::with_capacity(wanted.len());
        for (place, wanted) in wanted.iter().enumerate() {
            match parent_key(parent, key, &types.referenced(wanted, context))? {
                Some(key) => keys.push(key),
                None => return Ok(Some(place)),
            }
        }
        if keys.is_empty() {
            return Ok(None);
        }
        if for_update {
            self.keep_definition(parent).await?;
        }
        let found = self.txn.get(keys, for_update).await?;
        Ok(found.iter().position(Option::is_none))
    }

    /// Lets the commit fail if others change which rows a foreign key can refer to.
    pub(crate) async fn lock_parents(&self, parent: &Table, key: &ForeignKey) -> SqlResult<()> {
        let index = parent.unique_over(&key.to_columns);
        let Some(index) = index.and_then(|place| parent.indexes.get(place)) else {
            return Ok(());
        };
        self.keep_definition(parent).await?;
        let (start, end) = keys::entries(parent.storage, index.id);
        self.txn.check_range(start, end).await
    }
}

/// The key under which the row must be that a foreign key means. `None`: no row can have these
/// values.
fn parent_key(parent: &Table, key: &ForeignKey, wanted: &Row) -> SqlResult<Option<Bytes>> {
    let place = parent.unique_over(&key.to_columns);
    let index = place.and_then(|place| Some((place, parent.indexes.get(place)?)));
    let Some((place, index)) = index else {
        let what = format!("no unique index for the foreign key {}", key.name);
        return Err(SqlError::internal(what));
    };
    if wanted.iter().any(Datum::is_null) {
        return Ok(None);
    }
    let mut ordered = Vec::new();
    for part in &index.columns {
        let at = key.to_columns.iter().position(|id| *id == part.column);
        let value = at.and_then(|at| wanted.get(at)).cloned().unwrap_or_default();
        let column = parent.columns.iter().find(|column| column.id == part.column);
        let ty = column.map_or(Oid::TEXT.into(), |column| column.ty);
        match super::rows::as_stored(value, ty)? {
            Some(value) => ordered.push(value),
            None => return Ok(None),
        }
    }
    let mut out = keys::index(parent.storage, index.id);
    append(&mut out, parent, place, &ordered);
    Ok(Some(out.into()))
}

fn named(table: &Table, ids: &[u32], values: &Row, env: &Env) -> String {
    if !super::may_read(table, env) {
        return "Key".to_owned();
    }
    let (mut names, mut shown_values) = (Vec::new(), Vec::new());
    for (id, value) in ids.iter().zip(values) {
        if let Some(column) = table.columns.iter().find(|column| column.id == *id) {
            names.push(column.name.clone());
            shown_values.push(shown(value, column.ty, env));
        }
    }
    format!("Key ({})=({})", names.join(", "), shown_values.join(", "))
}

fn violation(what: String, detail: String, child: &Table, key: &ForeignKey, env: &Env) -> SqlError {
    SqlError::new(state::FOREIGN_KEY_VIOLATION, what)
        .detail(detail)
        .names(meridian_sql_types::error::ErrorNames {
            schema: Some(env.catalog.schema_name(child.schema).to_owned()),
            table: Some(child.name.clone()),
            constraint: Some(key.name.clone()),
            ..meridian_sql_types::error::ErrorNames::default()
        })
}

//! ON DELETE and ON UPDATE.
//!
//! Actions are queued, and run breadth-first at the end of the statement. So a long chain of
//! cascades needs no stack.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use meridian_sql_ir::catalog::{Action, ForeignKey, Table};
use meridian_sql_ir::expr::Row;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::foreign_keys::{PendingCheck, positions, resolve, values};
use super::key_types::KeyTypes;
use super::referring::Search;
use super::rows::encode_value;
use super::sort::HashKey;
use super::write::Writer;

/// A change of the rows that refer to deleted or updated ones.
pub(crate) struct PendingAction {
    /// The referring table and the foreign key.
    key: (Oid, Oid),
    /// The referenced values that are gone.
    old: Vec<Row>,
    /// What has replaced each of them. `None`: their rows were deleted.
    new: Option<Vec<Row>>,
}

impl PendingAction {
    fn kind(&self, key: &ForeignKey) -> Action {
        if self.new.is_some() {
            key.on_update
        } else {
            key.on_delete
        }
    }
}

impl Writer<'_> {
    /// Queues what happens to the rows that refer to deleted ones.
    pub(crate) fn children_of_deleted(&mut self, rows: &[Row]) {
        let catalog = self.env.catalog.clone();
        for (child, key) in catalog.references_to(self.table.oid) {
            let positions = positions(&self.table, &key.to_columns);
            let old = rows.iter().map(|row| values(row, &positions));
            self.queue(child, key, old.filter(|old| is_referable(old)).collect(), None);
        }
    }

    /// Queues what happens to the rows that refer to updated ones.
    pub(crate) fn children_of_updated(&mut self, changes: &[(Row, Row)]) {
        let catalog = self.env.catalog.clone();
        for (child, key) in catalog.references_to(self.table.oid) {
            let positions = positions(&self.table, &key.to_columns);
            let (old, new) = changes
                .iter()
                .map(|(old, new)| (values(old, &positions), values(new, &positions)))
                .filter(|(old, new)| is_referable(old) && !is_identical(old, new))
                .unzip();
            self.queue(child, key, old, Some(new));
        }
    }

    fn queue(&mut self, child: &Table, key: &ForeignKey, old: Vec<Row>, new: Option<Vec<Row>>) {
        if old.is_empty() || !self.enforces(key) {
            return;
        }
        let action = PendingAction {
            key: (child.oid, key.oid),
            old,
            new,
        };
        let kind = action.kind(key);
        let (table, key) = action.key;
        let old = action.old.iter().cloned();
        match kind {
            Action::Restrict => {
                self.checks
                    .extend(old.map(|values| PendingCheck::Restrict { table, key, values }))
            }
            // The default may be a value that is gone, too.
            Action::NoAction | Action::SetDefault => {
                self.checks
                    .extend(old.map(|values| PendingCheck::Children { table, key, values }));
            }
            Action::Cascade | Action::SetNull => {
                self.run
                    .recheck(old.map(|values| PendingCheck::Children { table, key, values }));
            }
        }
        if !matches!(kind, Action::Restrict | Action::NoAction) {
            self.actions.push(action);
        }
    }

    /// Runs the queued actions, and those that they cause.
    pub(super) async fn run_actions(&mut self) -> SqlResult<()> {
        let env = self.env.clone();
        let mut queue = VecDeque::from(std::mem::take(&mut self.actions));
        while let Some(action) = queue.pop_front() {
            let Some((child, key, parent)) = resolve(&env.catalog, action.key) else {
                continue;
            };
            let types = KeyTypes::new(child, parent, key);
            let search = Search::referenced(child, key, &types, &action.old);
            let rows = self.run.referring(&search, &env).await?;
            if rows.is_empty() {
                continue;
            }
            let rules = self.run.session.definitions.rules(child, &env)?;
            let mut writer =
                Writer::new(self.run, env.clone(), Arc::new(child.clone()), Arc::new(rules)).await?;
            match (action.kind(key), action.new) {
                (Action::Cascade, None) => writer.delete(rows).await?,
                (Action::Cascade, Some(new)) => {
                    let replacements = action.old.into_iter().map(HashKey).zip(new).collect();
                    writer.cascade_update(rows, key, &types, &replacements).await?;
                }
                (kind, None) if !key.on_delete_columns.is_empty() => {
                    writer.reset(rows, &key.on_delete_columns, kind).await?;
                }
                (kind, _) => writer.reset(rows, &key.columns, kind).await?,
            }
            self.checks.append(&mut writer.checks);
            queue.extend(writer.actions);
        }
        Ok(())
    }

    /// ON UPDATE CASCADE.
    async fn cascade_update(
        &mut self,
        rows: Vec<Row>,
        key: &ForeignKey,
        types: &KeyTypes,
        replacements: &HashMap<HashKey, Row>,
    ) -> SqlResult<()> {
        let positions = positions(&self.table, &key.columns);
        let context = &self.env.context;
        let mut changes = Vec::new();
        for row in rows {
            let old = types.referenced(&values(&row, &positions), context);
            if let Some(new) = replacements.get(&HashKey(old)) {
                changes.push(self.assign(row, &positions, types.referring(new, context)?)?);
            }
        }
        self.update(changes).await
    }

    /// SET NULL or SET DEFAULT.
    async fn reset(&mut self, rows: Vec<Row>, columns: &[u32], kind: Action) -> SqlResult<()> {
        let positions = positions(&self.table, columns);
        let mut defaults = Vec::new();
        if kind == Action::SetDefault {
            for column in columns.iter().filter_map(|id| self.table.column(*id)) {
                defaults.push(
                    self.run
                        .session
                        .definitions
                        .default(&self.table, column, &self.env)?,
                );
            }
        }
        let mut changes = Vec::new();
        for row in rows {
            let mut new = vec![Datum::Null; positions.len()];
            for (value, default) in new.iter_mut().zip(&defaults) {
                *value = self.run.eval(default, &row, &self.env).await?;
            }
            changes.push(self.assign(row, &positions, new)?);
        }
        self.update(changes).await
    }

    /// A row before and after it gets these values.
    fn assign(&self, old: Row, positions: &[usize], values: Row) -> SqlResult<(Row, Row)> {
        let mut new = old.clone();
        for (position, value) in positions.iter().zip(values) {
            if let Some(slot) = new.get_mut(*position) {
                *slot = value;
            }
        }
        self.complete(&mut new)?;
        Ok((old, new))
    }
}

fn is_referable(values: &[Datum]) -> bool {
    !values.iter().any(Datum::is_null)
}

/// Stricter than equality: a change from 1.0 to 1.00 cascades.
fn is_identical(old: &[Datum], new: &[Datum]) -> bool {
    old.iter().map(encode_value).eq(new.iter().map(encode_value))
}

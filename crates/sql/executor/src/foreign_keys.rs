//! Foreign keys.
//!
//! Both sides read what the other one writes with a check at the commit: a row that refers to
//! another one checks the guard key of that row, and a row that is deleted or gets another key
//! writes its guard key and checks the range in which rows could refer to it. So two transactions
//! cannot violate the constraint by write skew, and an update of the other columns conflicts with
//! neither.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::catalog::{Action, Catalog, ForeignKey, Table};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlResult};
use meridian_types::LockMode;

use super::ExecutionContext;
use super::duplicates::{shown, violation};
use super::key_types::KeyTypes;
use super::locks::{Place, has_firm_locks};
use super::parents::{CHUNK, parent_key, referenced_keys};
use super::referring::{Search, Source};
use super::rows::row_key;
use super::sort::HashKey;
use super::tables::is_same_key;
use super::write::Writer;

/// A check that waits for the end of the statement or the transaction.
#[derive(Clone, Debug)]
pub struct PendingCheck {
    /// What is checked.
    pub kind: CheckKind,
    /// The table, and its foreign key, index or trigger.
    pub id: (Oid, Oid),
    /// The values, whose meaning depends on the kind.
    pub values: Row,
    /// For [`CheckKind::Parent`], the primary key of the referencing row.
    pub row: Row,
    /// The place of the written row, which orders the locks of its statement.
    pub place: Place,
}

/// What a [`PendingCheck`] requires of its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// The row that the values refer to must exist, if the row that has them still does.
    Parent,
    /// No row may refer to the values, unless a row has them again.
    Children,
    /// No row may refer to the values, even if a row has them again. Never deferred.
    Restrict,
    /// An AFTER trigger has to fire. The values are the command and the rows of its event.
    Trigger,
    /// At most one row may have these values of a deferrable unique constraint.
    Unique,
    /// No row may conflict with the one whose primary key the values are, if there still is one.
    Exclusion,
}

impl PendingCheck {
    pub(crate) fn new(kind: CheckKind, id: (Oid, Oid), values: Row) -> Self {
        Self {
            kind,
            id,
            values,
            row: Row::new(),
            place: Place::default(),
        }
    }

    /// The table whose change has caused the check of a foreign key.
    pub fn changed_table(&self, catalog: &Catalog) -> Option<Oid> {
        match self.kind {
            CheckKind::Parent => Some(self.id.0),
            CheckKind::Children | CheckKind::Restrict => Some(resolve(catalog, self.id)?.1.to),
            // Only the queue knows whether a trigger has fired.
            CheckKind::Trigger | CheckKind::Unique | CheckKind::Exclusion => None,
        }
    }
}

/// A transaction remembers the new primary keys of so many rows.
const MAX_MOVES: usize = 1_000;

/// Where the rows of deferred checks may have gone. A row that only gets another primary key has no
/// new check.
#[derive(Default)]
pub(crate) struct Moves {
    /// The old and the new keys of rows.
    rows: BTreeSet<(Bytes, Bytes)>,
    /// The tables with further ones.
    tables: BTreeSet<Oid>,
}

impl Moves {
    pub(crate) fn note(&mut self, table: &Table, old: &Bytes, new: &Bytes) {
        if self.rows.len() < MAX_MOVES && table.foreign_keys.iter().any(|key| key.is_deferrable) {
            self.rows.insert((old.clone(), new.clone()));
        } else {
            self.tables.insert(table.oid);
        }
    }

    /// The keys that rows have got in place of this one.
    fn successors(&self, old: &Bytes) -> Vec<Bytes> {
        let later = self.rows.range((old.clone(), Bytes::new())..);
        let own = later.take_while(|(known, _)| known == old);
        own.map(|(_, new)| new.clone()).collect()
    }
}

/// The positions of columns in the rows of a table.
pub(super) fn positions(table: &Table, ids: &[u32]) -> Vec<usize> {
    ids.iter().filter_map(|id| table.position(*id)).collect()
}

/// The table to which a foreign key refers, and the positions of its columns in a table that is
/// that one or one of its descendants.
pub(super) fn referenced_in<'a>(
    table: &'a Table,
    key: &ForeignKey,
    catalog: &'a Catalog,
) -> (&'a Table, Vec<usize>) {
    let named = catalog
        .table(key.to)
        .filter(|_| key.to != table.oid)
        .unwrap_or(table);
    let ids = key.to_columns.iter();
    (
        named,
        ids.filter_map(|id| table.position_like(named, *id)).collect(),
    )
}

pub(super) fn values(row: &Row, positions: &[usize]) -> Row {
    positions
        .iter()
        .map(|position| row.get(*position).cloned().unwrap_or_default())
        .collect()
}

/// The values of the columns with these ids.
fn values_of(table: &Table, ids: impl Iterator<Item = u32>, row: &[Datum]) -> Row {
    let positions = ids.filter_map(|id| table.position(id));
    positions
        .map(|at| row.get(at).cloned().unwrap_or_default())
        .collect()
}

pub(super) fn is_same(a: &Row, b: &Row) -> bool {
    a.len() == b.len() && is_same_key(a, b)
}

/// The referencing table, the foreign key and the referenced table, unless one was dropped.
pub(super) fn resolve(catalog: &Catalog, (table, key): (Oid, Oid)) -> Option<(&Table, &ForeignKey, &Table)> {
    let child = catalog.table(table)?;
    let key = child.foreign_keys.iter().find(|known| known.oid == key)?;
    Some((child, key, catalog.table(key.to)?))
}

/// Whether a foreign key applies to the session's changes of a table.
pub(super) fn is_enforced(table: &Table, key: &ForeignKey, env: &Env) -> bool {
    !key.is_not_enforced
        && !table.disabled_keys.contains(&key.oid)
        && env.context.settings.text("session_replication_role") != "replica"
}

impl Writer<'_> {
    /// Whether a foreign key applies to a change of this table. If not, it is noted as bypassed.
    pub(super) fn enforces(&self, key: &ForeignKey) -> bool {
        let applies = is_enforced(&self.table, key, &self.env);
        if !applies {
            self.run.transaction.bypassed_keys.lock().insert(key.oid);
        }
        applies
    }

    /// Queues the checks of a new or updated row: its foreign keys and deferrable unique keys.
    pub(crate) fn check_parents(&mut self, old: Option<&Row>, row: &Row, place: Place) {
        self.check_deferrable(old, row);
        self.check_exclusions(old, row);
        for key in &self.table.foreign_keys {
            let referring = |row: &Row| values_of(&self.table, key.columns.iter().copied(), row);
            let new = referring(row);
            let is_unchanged = old.is_some_and(|old| is_same(&referring(old), &new));
            if is_unchanged || key.is_exempt(&new) || !self.enforces(key) {
                continue;
            }
            let primary = self.table.primary().into_iter().flat_map(|index| &index.columns);
            self.checks.push(PendingCheck {
                kind: CheckKind::Parent,
                id: (self.table.oid, key.oid),
                values: new,
                row: values_of(&self.table, primary.map(|part| part.column), row),
                place,
            });
        }
    }

    /// Runs the referential actions, and the checks that are due at the end of the statement.
    pub(crate) async fn finish(mut self) -> SqlResult<()> {
        if !self.actions.is_empty() {
            Box::pin(self.run_actions()).await?;
        }
        if self.checks.is_empty() {
            return Ok(());
        }
        Box::pin(self.run.check_or_defer(self.checks, &self.env)).await
    }
}

impl ExecutionContext {
    /// Runs checks that are due.
    pub async fn check(&self, checks: Vec<PendingCheck>, env: &Arc<Env>) -> SqlResult<()> {
        let (mut seen, mut escalated) = (HashSet::new(), BTreeSet::new());
        self.recheck(checks.iter().cloned().filter_map(|check| match check.kind {
            CheckKind::Parent | CheckKind::Trigger => None,
            // A later statement may bring the values back, and refer to them.
            CheckKind::Restrict => Some(PendingCheck::new(CheckKind::Children, check.id, check.values)),
            _ => Some(check),
        }));
        self.transaction.rechecks.lock().limit(self, env)?;
        self.flush_spilled().await?;
        if checks.iter().any(|check| check.kind == CheckKind::Exclusion) {
            Box::pin(self.check_exclusions(&checks, env)).await?;
        }
        let checks = self.without_unreferenced(checks, env).await?;
        let checks = self.without_unique(checks, env).await?;
        for check in self.without_present_parents(checks, env).await? {
            let (key, values) = (check.id, &check.values);
            match check.kind {
                CheckKind::Parent => {
                    if seen.insert((key, HashKey(values.clone()))) {
                        self.check_parent(key, values, &check.row, env).await?;
                    }
                }
                // It has fired before the checks.
                CheckKind::Trigger => {}
                CheckKind::Children => self.check_children(key, values, Action::NoAction, env).await?,
                CheckKind::Restrict => self.check_children(key, values, Action::Restrict, env).await?,
                CheckKind::Unique => self.check_unique(key, values, &mut escalated, env).await?,
                CheckKind::Exclusion => {}
            }
        }
        Ok(())
    }

    /// Checks a foreign key of written rows. An orphan in `committed` may stay one. If the
    /// transaction has bypassed the key, no orphan is an error: it returns the keys that they miss.
    pub async fn check_references(
        &self,
        child: &Table,
        key: &ForeignKey,
        stored: Vec<Bytes>,
        committed: &dyn Transaction,
        env: &Arc<Env>,
    ) -> SqlResult<Vec<Bytes>> {
        let ids = child
            .primary()
            .map(|index| index.column_ids())
            .unwrap_or_default();
        let (primary, referring) = (positions(child, &ids), positions(child, &key.columns));
        let is_needed = |position| referring.contains(&position) || primary.contains(&position);
        let mut checks = Vec::new();
        for bytes in stored {
            crate::pace(1).await;
            let row = self.read_row(&*self.txn, child, bytes, &is_needed, env).await?;
            checks.push(PendingCheck {
                kind: CheckKind::Parent,
                id: (child.oid, key.oid),
                values: values(&row, &referring),
                row: values(&row, &primary),
                place: Place::default(),
            });
        }
        checks.retain(|check| !key.is_exempt(&check.values));
        let is_bypassed = self.transaction.bypassed_keys.lock().contains(&key.oid);
        let mut tolerated = Vec::new();
        for orphan in self.without_present_parents(checks, env).await? {
            let found = committed.get(vec![row_key(child, &orphan.row)], false).await?;
            if let Some(bytes) = found.into_iter().next().flatten() {
                let old = self.read_row(committed, child, bytes, &is_needed, env).await?;
                if is_same(&values(&old, &referring), &orphan.values) {
                    continue;
                }
            }
            match is_bypassed {
                true => tolerated.push(orphan),
                false => {
                    self.check_parent(orphan.id, &orphan.values, &orphan.row, env)
                        .await?
                }
            }
        }
        referenced_keys(&tolerated, env)
    }

    /// Leaves checks for the commit to repeat, if this statement's ranges are not validated.
    pub(crate) fn recheck(&self, checks: impl Iterator<Item = PendingCheck>) {
        if self.locking.locks_writes {
            self.transaction.rechecks.lock().extend(checks);
        }
    }

    /// Drops the checks of values that no row refers to, or that a row has again, with one search
    /// for each foreign key.
    pub(super) async fn without_unreferenced(
        &self,
        mut checks: Vec<PendingCheck>,
        env: &Arc<Env>,
    ) -> SqlResult<Vec<PendingCheck>> {
        let mut gone: BTreeMap<(Oid, Oid), Vec<Row>> = BTreeMap::new();
        for check in &checks {
            if matches!(check.kind, CheckKind::Children | CheckKind::Restrict) {
                gone.entry(check.id).or_default().push(check.values.clone());
            }
        }
        for (id, mut gone) in gone {
            let Some((child, key, parent)) = resolve(&env.catalog, id).filter(|_| gone.len() > 1) else {
                continue;
            };
            let types = KeyTypes::new(child, parent, key);
            let search = Search::referenced(child, key, &types, &gone);
            let referenced = self.referenced_values(&search, env).await?;
            gone.retain(|values| referenced.contains(&types.key(values.clone())));
            let are_back = self.have_parents(parent, key, &gone, env).await?;
            let missing = gone.into_iter().zip(are_back).filter(|(_, is_back)| !is_back);
            let missing: HashSet<HashKey> = missing.map(|(values, _)| HashKey(values)).collect();
            checks.retain(|check| match check.kind {
                _ if check.id != id => true,
                CheckKind::Children => missing.contains(&HashKey(check.values.clone())),
                CheckKind::Restrict => referenced.contains(&types.key(check.values.clone())),
                _ => true,
            });
        }
        Ok(checks)
    }

    async fn check_parent(&self, key: (Oid, Oid), wanted: &Row, row: &Row, env: &Arc<Env>) -> SqlResult<()> {
        let Some((child, key, parent)) = resolve(&env.catalog, key) else {
            return Ok(());
        };
        let referenced = KeyTypes::new(child, parent, key).referenced(wanted, &env.context);
        if self.has_parent(parent, key, &referenced, env).await?
            || !self.still_refers(child, key, row, wanted, env).await?
        {
            return Ok(());
        }
        if parent.is_partitioned() {
            self.note_definitions([(parent.oid, LockMode::RowShare)], env);
        }
        let what = format!(
            "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
            child.name, key.name
        );
        let detail = match wanted.iter().any(Datum::is_null) {
            true => "MATCH FULL does not allow mixing of null and nonnull key values.".to_owned(),
            false => format!(
                "{} is not present in table \"{}\".",
                described_key(child, &key.columns, wanted, env),
                parent.name
            ),
        };
        Err(violation(state::FOREIGN_KEY_VIOLATION, what, child, &key.name, env).detail(detail))
    }

    pub(super) async fn check_children(
        &self,
        key: (Oid, Oid),
        gone: &Row,
        action: Action,
        env: &Arc<Env>,
    ) -> SqlResult<()> {
        let Some((child, key, parent)) = resolve(&env.catalog, key) else {
            return Ok(());
        };
        let types = KeyTypes::new(child, parent, key);
        let search = Search::referenced(child, key, &types, std::slice::from_ref(gone));
        if !self.has_referring(&search, env).await?
            || action == Action::NoAction && self.has_parent(parent, key, gone, env).await?
        {
            return Ok(());
        }
        if has_firm_locks(&env.context) {
            Box::pin(self.note_referring(child, &search, env)).await?;
        }
        let leaf = parent_key(parent, key, gone, env)?.map_or(parent, |(leaf, ..)| leaf);
        let name = env.catalog.name_of_reference(child, key, leaf.oid);
        let what = format!(
            "update or delete on table \"{}\" violates foreign key constraint \"{name}\" on table \"{}\"",
            leaf.name, child.name
        );
        let detail = format!(
            "{} is still referenced from table \"{}\".",
            described_key(parent, &key.to_columns, gone, env),
            child.name
        );
        Err(violation(state::FOREIGN_KEY_VIOLATION, what, child, &name, env).detail(detail))
    }

    /// Notes the first row of a search as the obstacle, because a transaction may be deleting it.
    async fn note_referring(&self, child: &Table, search: &Search<'_>, env: &Env) -> SqlResult<()> {
        let ids = child
            .primary()
            .map(|index| index.column_ids())
            .unwrap_or_default();
        let primary = positions(child, &ids);
        let source = Source {
            view: None,
            large: Some(primary.as_slice()),
        };
        let mut rows = self.referring(search, source, env);
        while let Some(batch) = rows.try_next().await? {
            if let Some(row) = batch.first() {
                self.note_obstacle(row_key(child, &values(row, &primary)));
                break;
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
        let stored = found.into_iter().next().flatten();
        Ok(self.refers(child, key, stored, wanted, env).await?
            || self
                .has_referring(&Search::exact(child, key, wanted), env)
                .await?)
    }

    /// Whether a stored row exists, and has these values.
    async fn refers(
        &self,
        child: &Table,
        key: &ForeignKey,
        stored: Option<Bytes>,
        wanted: &Row,
        env: &Arc<Env>,
    ) -> SqlResult<bool> {
        let Some(bytes) = stored else { return Ok(false) };
        let referring = positions(child, &key.columns);
        let is_needed = |position| referring.contains(&position);
        let now = self.read_row(&*self.txn, child, bytes, &is_needed, env).await?;
        Ok(is_same(&values(&now, &referring), wanted))
    }

    /// Drops the deferred checks of rows that the transaction has since deleted, or given other
    /// values. They would wait for a row that nothing refers to.
    pub(crate) async fn without_retracted(
        &self,
        mut checks: Vec<PendingCheck>,
        env: &Arc<Env>,
    ) -> SqlResult<Vec<PendingCheck>> {
        let mut doubtful: BTreeMap<(Oid, Oid), Vec<usize>> = BTreeMap::new();
        for (position, check) in checks.iter().enumerate() {
            if check.kind == CheckKind::Parent {
                doubtful.entry(check.id).or_default().push(position);
            }
        }
        let mut retracted = BTreeSet::new();
        for (id, positions) in doubtful {
            let found = resolve(&env.catalog, id);
            let Some((child, key, _)) = found.filter(|(child, ..)| self.shows_retractions(child)) else {
                continue;
            };
            for batch in positions.chunks(CHUNK) {
                let keys = batch.iter().map(|at| row_key(child, &checks[*at].row)).collect();
                for (at, stored) in batch.iter().zip(self.txn.get(keys, false).await?) {
                    crate::pace(1).await;
                    let check = &checks[*at];
                    if !self.refers(child, key, stored, &check.values, env).await?
                        && !self.refers_after_move(child, key, check, env).await?
                    {
                        retracted.insert(*at);
                    }
                }
            }
        }
        let mut positions = 0..;
        checks.retain(|_| positions.next().is_none_or(|at| !retracted.contains(&at)));
        Ok(checks)
    }

    /// Whether a row has the values of a check under a key to which the check's row may have moved.
    async fn refers_after_move(
        &self,
        child: &Table,
        key: &ForeignKey,
        check: &PendingCheck,
        env: &Arc<Env>,
    ) -> SqlResult<bool> {
        let (mut pending, mut seen) = (vec![row_key(child, &check.row)], BTreeSet::new());
        while let Some(old) = pending.pop() {
            let found = self.transaction.moves.read(|moves| moves.successors(&old));
            let mut new = found.unwrap_or_default();
            new.retain(|new| seen.insert(new.clone()));
            if new.is_empty() {
                continue;
            }
            for stored in self.txn.get(new.clone(), false).await? {
                crate::pace(1).await;
                if self.refers(child, key, stored, &check.values, env).await? {
                    return Ok(true);
                }
            }
            pending.append(&mut new);
        }
        Ok(false)
    }

    /// Whether the transaction has updated or deleted rows of a table, and the others are certain
    /// to be where their checks and [`Moves`] say.
    fn shows_retractions(&self, child: &Table) -> bool {
        let (changes, moves) = (self.transaction.changes.of(child), &self.transaction.moves);
        let has_same_keys = |old: &Table| old.storage == child.storage && old.primary() == child.primary();
        changes.changed > changes.added
            && !moves.is_used_and(|moves| moves.tables.contains(&child.oid))
            && (child.primary()).is_some_and(|index| index.expressions().next().is_none())
            && (self.committed.as_ref())
                .is_none_or(|catalog| catalog.table(child.oid).is_some_and(has_same_keys))
    }

    /// Whether the row that a foreign key means exists.
    async fn has_parent(&self, parent: &Table, key: &ForeignKey, wanted: &Row, env: &Env) -> SqlResult<bool> {
        Ok(self
            .have_parents(parent, key, std::slice::from_ref(wanted), env)
            .await?
            == [true])
    }
}

/// `Key (a, b)=(1, 2)`, without the values for a user who may not read them.
pub(super) fn described_key(table: &Table, ids: &[u32], values: &Row, env: &Env) -> String {
    if !super::may_read_columns(table, ids, env) {
        return "Key".to_owned();
    }
    let (mut names, mut shown_values) = (Vec::new(), Vec::new());
    for (id, value) in ids.iter().zip(values) {
        if let Some(column) = table.column(*id) {
            names.push(column.name.as_str());
            shown_values.push(shown(value, column.ty, env));
        }
    }
    format!("Key ({})=({})", names.join(", "), shown_values.join(", "))
}

//! Finds the rows that foreign keys refer to.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_sql_ir::catalog::{ForeignKey, Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use super::ExecutionContext;
use super::foreign_keys::{CheckKind, PendingCheck, resolve};
use super::key_types::KeyTypes;
use super::rows::{as_stored, index_key, row_key_of};
use super::sort::HashKey;
use super::write::Writer;

/// How many referenced rows are read in one batch.
const CHUNK: usize = 1_000;

/// So many checks of a statement may run early. More are left for its end, and run in batches.
const MAX_EARLY: usize = 256;

impl Writer<'_> {
    /// Queues the checks of rows that an INSERT will write, unless it fails. Takes out those that
    /// need not wait for its end: it removes no row, so a referenced one that exists now will stay.
    pub(crate) fn early_checks(&mut self, rows: &[Row]) -> Vec<PendingCheck> {
        let known = self.checks.recent.len();
        rows.iter().for_each(|row| self.check_parents(None, row));
        self.queued += self.checks.recent.len() - known;
        if self.queued > MAX_EARLY
            || self.run.snapshot.is_active()
            || self.run.postponed.lock().is_some()
            || self.before_rows().is_some()
            || self.is_row_by_row
        {
            return Vec::new();
        }
        let table = &self.table;
        let is_early = |check: &mut PendingCheck| {
            check.kind == CheckKind::Parent && table.initially_deferred(check.id.1).is_none()
        };
        self.checks.recent.extract_if(known.., is_early).collect()
    }
}

impl ExecutionContext {
    /// Drops the checks whose referenced rows exist. All foreign keys read concurrently, and
    /// each in batches.
    pub(crate) async fn without_present_parents(
        &self,
        mut checks: Vec<PendingCheck>,
        env: &Env,
    ) -> SqlResult<Vec<PendingCheck>> {
        if checks.is_empty() {
            return Ok(checks);
        }
        let mut wanted: BTreeMap<(Oid, Oid), Vec<&Row>> = BTreeMap::new();
        let mut open = HashSet::new();
        for check in &checks {
            if check.kind == CheckKind::Parent && open.insert((check.id.1, HashKey(check.values.clone()))) {
                wanted.entry(check.id).or_default().push(&check.values);
            }
        }
        let reads = wanted.iter().map(|(id, values)| self.present(*id, values, env));
        for (((_, key), values), found) in wanted.iter().zip(try_join_all(reads).await?) {
            for (values, _) in values.iter().zip(found).filter(|(_, is_found)| *is_found) {
                open.remove(&(*key, HashKey((*values).clone())));
            }
        }
        checks.retain(|check| match check.kind {
            CheckKind::Parent => open.contains(&(check.id.1, HashKey(check.values.clone()))),
            _ => true,
        });
        Ok(checks)
    }

    /// For each of these values of the referencing columns, whether its row exists.
    async fn present(&self, id: (Oid, Oid), values: &[&Row], env: &Env) -> SqlResult<Vec<bool>> {
        let Some((child, key, parent)) = resolve(&env.catalog, id) else {
            return Ok(Vec::new());
        };
        let types = KeyTypes::new(child, parent, key);
        let mut found = Vec::with_capacity(values.len());
        for chunk in values.chunks(CHUNK) {
            let wanted: Vec<Row> = chunk
                .iter()
                .map(|values| types.referenced(values, &env.context))
                .collect();
            found.extend(self.have_parents(parent, key, &wanted, env).await?);
        }
        Ok(found)
    }

    /// For each of these values of the referenced columns, whether a row has them. The commit
    /// fails if such a row loses them meanwhile.
    pub(super) async fn have_parents(
        &self,
        parent: &Table,
        key: &ForeignKey,
        wanted: &[Row],
        env: &Env,
    ) -> SqlResult<Vec<bool>> {
        let (mut positions, mut keys) = (Vec::new(), Vec::new());
        for (position, values) in wanted.iter().enumerate() {
            if let Some(key) = parent_key(parent, key, values)? {
                positions.push(position);
                keys.push(key);
            }
        }
        let mut exists = vec![false; wanted.len()];
        if keys.is_empty() {
            return Ok(exists);
        }
        self.keep_definition(parent).await?;
        // Before the cluster version with locks, other nodes may not write guard keys.
        let has_guards = self.locking.snapshot.is_some() && !self.locking.has_new_parents;
        let found = self.txn.get(keys.clone(), !has_guards).await?;
        let index = parent.unique_over(&key.to_columns).unwrap_or_default();
        let rows = found.iter().flatten().count();
        self.reads(env).index(parent, index, keys.len(), rows, rows);
        let constraint = key.oid;
        for ((position, key), value) in positions.into_iter().zip(keys).zip(found) {
            let (Some(value), Some(exists)) = (value, exists.get_mut(position)) else {
                continue;
            };
            *exists = true;
            if has_guards {
                let row = if index == 0 {
                    key.clone()
                } else {
                    row_key_of(parent, index, &value)
                };
                let guard = keys::guard(&row);
                self.want_reference(constraint, key, (index > 0).then_some(&value[..]), &guard);
                self.txn.check_at_commit(guard).await?;
            }
        }
        Ok(exists)
    }

    /// The first of these values whose row does not exist. With `for_update`, the commit fails if
    /// one of the others is deleted meanwhile.
    pub async fn first_orphan(
        &self,
        (child, parent): (&Table, &Table),
        key: &ForeignKey,
        wanted: &[Row],
        for_update: bool,
        context: &Context,
    ) -> SqlResult<Option<usize>> {
        let types = KeyTypes::new(child, parent, key);
        let mut keys = Vec::with_capacity(wanted.len());
        for (position, wanted) in wanted.iter().enumerate() {
            match parent_key(parent, key, &types.referenced(wanted, context))? {
                Some(key) => keys.push(key),
                None => return Ok(Some(position)),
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
    pub async fn lock_parents(&self, parent: &Table, key: &ForeignKey) -> SqlResult<()> {
        let index = parent.unique_over(&key.to_columns);
        let Some(index) = index.and_then(|position| parent.indexes.get(position)) else {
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
    let position = parent.unique_over(&key.to_columns);
    let index = position.and_then(|position| Some((position, parent.indexes.get(position)?)));
    let Some((position, index)) = index else {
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
        let column = parent.column(part.column);
        let ty = column.map_or(Oid::TEXT.into(), |column| column.ty);
        match as_stored(value, ty) {
            Some(value) => ordered.push(value),
            None => return Ok(None),
        }
    }
    Ok(Some(index_key(parent, position, &ordered)))
}

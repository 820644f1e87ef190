//! Finds the rows that foreign keys refer to.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_sql_ir::catalog::{ForeignKey, Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use meridian_types::LockMode;

use super::ExecutionContext;
use super::foreign_keys::{CheckKind, PendingCheck, resolve};
use super::key_types::KeyTypes;
use super::locks::{Place, Places, Step};
use super::rows::{as_stored, index_key, row_key_of};
use super::write::Writer;

/// How many referenced rows are read in one batch.
pub(super) const CHUNK: usize = 1_000;

/// So many checks of a statement may run early. More are left for its end, and run in batches.
const MAX_EARLY: usize = 256;

impl Writer<'_> {
    /// Queues the checks of rows that an INSERT will write, unless it fails. Takes out those that
    /// need not wait for its end: it removes no row, so a referenced one that exists now will stay.
    pub(crate) fn early_checks(&mut self, rows: &[Row], places: &Places) -> Vec<PendingCheck> {
        let known = self.checks.recent.len();
        for (position, row) in rows.iter().enumerate() {
            self.check_parents(None, row, places.at(position));
        }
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
    /// Drops the checks whose referenced rows exist.
    pub(crate) async fn without_present_parents(
        &self,
        mut checks: Vec<PendingCheck>,
        env: &Env,
    ) -> SqlResult<Vec<PendingCheck>> {
        self.find_parents(&mut checks, Vec::new(), env).await?;
        Ok(checks)
    }

    /// The same, and returns the values of `others`. If one batch cannot hold all keys, `others`
    /// and each foreign key read concurrently.
    pub(crate) async fn find_parents(
        &self,
        checks: &mut Vec<PendingCheck>,
        others: Vec<Bytes>,
        env: &Env,
    ) -> SqlResult<Vec<Option<Bytes>>> {
        let mut wanted = wanted_parents(checks, env)?;
        let is_one_batch = wanted.len() + others.len() <= CHUNK;
        if self.locking.locks_writes {
            // The rows are locked in the order of their checks.
            let group = |parent: &Wanted<'_>| (!is_one_batch).then_some(parent.foreign_key);
            wanted.sort_unstable_by_key(|parent| (group(parent), parent.checks.first().copied()));
        }
        let values = if is_one_batch {
            self.read_parents(&mut wanted, others, env).await?
        } else {
            let mut reads = vec![self.read_parents(&mut [], others, env)];
            for parents in wanted.chunk_by_mut(|a, b| a.foreign_key == b.foreign_key) {
                reads.push(self.read_parents(parents, Vec::new(), env));
            }
            try_join_all(reads).await?.swap_remove(0)
        };
        let mut is_met = vec![false; checks.len()];
        for parent in &wanted {
            for position in &parent.checks {
                is_met[*position] = parent.exists;
            }
        }
        let mut is_met = is_met.into_iter();
        checks.retain(|_| is_met.next() != Some(true));
        Ok(values)
    }

    /// Holds back the locks that deferred checks would take, but leaves the checks for later.
    pub(crate) async fn want_parents(&self, checks: Vec<PendingCheck>, env: &Arc<Env>) -> SqlResult<()> {
        let mut wanted = wanted_parents(&self.without_retracted(checks, env).await?, env)?;
        wanted.sort_unstable_by_key(|parent| parent.checks.first().copied());
        for batch in wanted.chunks(CHUNK) {
            let secondary = batch.iter().filter(|parent| parent.index > 0);
            let entries = Vec::from_iter(secondary.map(|parent| parent.key.clone()));
            let mut found = match entries.is_empty() {
                true => Vec::new().into_iter(),
                false => self.txn.get(entries, false).await?.into_iter(),
            };
            for parent in batch {
                let row = match parent.index {
                    0 => Some(parent.key.clone()),
                    index => (found.next().flatten()).map(|entry| row_key_of(parent.table, index, &entry)),
                };
                let first = self.next_wanted();
                self.want_lock(&keys::table_version(parent.table.storage), LockMode::RowShare);
                row.inspect(|row| self.want_lock(&keys::guard(row), LockMode::RowShare));
                self.hold_back(first, |_| (parent.place, Step::Check));
            }
        }
        Ok(())
    }

    /// Finds out which of these rows exist, one batch after another. The first batch also reads
    /// `others`, whose values it returns.
    async fn read_parents(
        &self,
        wanted: &mut [Wanted<'_>],
        mut others: Vec<Bytes>,
        env: &Env,
    ) -> SqlResult<Vec<Option<Bytes>>> {
        if wanted.is_empty() && !others.is_empty() {
            return self.txn.get(others, false).await;
        }
        let mut values = Vec::new();
        for batch in wanted.chunks_mut(CHUNK) {
            let mut keys = std::mem::take(&mut others);
            let count = keys.len();
            keys.extend(batch.iter().map(|parent| parent.key.clone()));
            let mut found = self.txn.get(keys, false).await?.into_iter();
            values.extend(found.by_ref().take(count));
            for (parent, value) in batch.iter_mut().zip(found) {
                let first = self.next_wanted();
                parent.exists = self
                    .keep_parent(
                        parent.foreign_key,
                        parent.table,
                        parent.index,
                        parent.key.clone(),
                        value,
                        env,
                    )
                    .await?;
                if parent.place != Place::default() {
                    self.hold_back(first, |_| (parent.place, Step::Check));
                }
            }
        }
        Ok(values)
    }

    /// Takes what was read under a referenced key of the index at this position. Returns whether a
    /// row has that key. The commit fails if the row loses it meanwhile.
    async fn keep_parent(
        &self,
        constraint: Oid,
        parent: &Table,
        index: usize,
        key: Bytes,
        value: Option<Bytes>,
        env: &Env,
    ) -> SqlResult<bool> {
        self.keep_definition(parent).await?;
        let rows = usize::from(value.is_some());
        self.reads(env).index(parent, index, 1, rows, rows);
        // Before the cluster version with locks, other nodes may not write guard keys. A rehearsal
        // has no snapshot to lock in, but must note the same locks as the statement.
        let has_locks = self.locking.snapshot.is_some() || self.locking.locks_writes && self.since() > 0;
        let has_guards = has_locks && !self.locking.has_new_parents;
        if !has_guards {
            self.txn.check_at_commit(key).await?;
        } else if let Some(value) = value {
            let row = if index == 0 {
                key.clone()
            } else {
                row_key_of(parent, index, &value)
            };
            let guard = keys::guard(&row);
            self.want_reference(constraint, key, (index > 0).then_some(&value[..]), &guard);
            self.txn.check_at_commit(guard).await?;
        }
        Ok(rows > 0)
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
            if let Some((table, index, key)) = parent_key(parent, key, values, env)? {
                positions.push((position, table, index));
                keys.push(key);
            }
        }
        let mut exists = vec![false; wanted.len()];
        if keys.is_empty() {
            return Ok(exists);
        }
        let found = self.txn.get(keys.clone(), false).await?;
        let constraint = key.oid;
        for (((position, parent, index), key), value) in positions.into_iter().zip(keys).zip(found) {
            exists[position] = self
                .keep_parent(constraint, parent, index, key, value, env)
                .await?;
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
        env: &Env,
    ) -> SqlResult<Option<usize>> {
        let types = KeyTypes::new(child, parent, key);
        let (mut keys, mut holders) = (Vec::with_capacity(wanted.len()), BTreeMap::new());
        for (position, wanted) in wanted.iter().enumerate() {
            let Some((table, _, key)) =
                parent_key(parent, key, &types.referenced(wanted, &env.context), env)?
            else {
                return Ok(Some(position));
            };
            holders.insert(table.oid, table);
            keys.push(key);
        }
        if keys.is_empty() {
            return Ok(None);
        }
        for table in holders.into_values().filter(|_| for_update) {
            self.keep_definition(table).await?;
        }
        let found = self.txn.get(keys, for_update).await?;
        Ok(found.iter().position(Option::is_none))
    }

    /// The first of these values whose row exists in a partition of the referenced table.
    pub async fn first_found_in(
        &self,
        partition: Oid,
        (child, parent): (&Table, &Table),
        key: &ForeignKey,
        wanted: &[Row],
        env: &Env,
    ) -> SqlResult<Option<usize>> {
        let types = KeyTypes::new(child, parent, key);
        let (mut positions, mut keys) = (Vec::new(), Vec::new());
        for (position, wanted) in wanted.iter().enumerate() {
            if let Some((leaf, _, key)) =
                parent_key(parent, key, &types.referenced(wanted, &env.context), env)?
                && (leaf.oid == partition || env.catalog.is_below(leaf, partition))
            {
                positions.push(position);
                keys.push(key);
            }
        }
        if keys.is_empty() {
            return Ok(None);
        }
        let found = self.txn.get(keys, false).await?;
        Ok(found.iter().position(Option::is_some).map(|at| positions[at]))
    }

    /// Lets the commit fail if others change which rows a foreign key can refer to.
    pub async fn lock_parents(&self, parent: &Table, key: &ForeignKey, env: &Env) -> SqlResult<()> {
        for table in env.catalog.leaves(parent) {
            let index = table.unique_over(&table.ids_like(parent, &key.to_columns));
            if let Some(index) = index.and_then(|position| table.indexes.get(position)) {
                self.keep_definition(table).await?;
                let (start, end) = keys::entries(table.storage, index.id);
                self.txn.check_range(start, end).await?;
            }
        }
        Ok(())
    }
}

/// A row that one foreign key refers to.
struct Wanted<'a> {
    foreign_key: Oid,
    table: &'a Table,
    /// The position of the referenced index.
    index: usize,
    key: Bytes,
    /// The positions of the checks that need the row.
    checks: Vec<usize>,
    /// The first of their places.
    place: Place,
    exists: bool,
}

/// The keys under which the rows would be that checks refer to.
pub(crate) fn referenced_keys(checks: &[PendingCheck], env: &Env) -> SqlResult<Vec<Bytes>> {
    let wanted = wanted_parents(checks, env)?;
    Ok(wanted.into_iter().map(|parent| parent.key).collect())
}

/// The rows that checks refer to, once for each foreign key, and grouped by that.
fn wanted_parents<'a>(checks: &[PendingCheck], env: &'a Env) -> SqlResult<Vec<Wanted<'a>>> {
    let (mut wanted, mut types) = (BTreeMap::new(), BTreeMap::new());
    for (position, check) in checks.iter().enumerate() {
        if check.kind != CheckKind::Parent {
            continue;
        }
        let Some((child, foreign, table)) = resolve(&env.catalog, check.id) else {
            continue;
        };
        let types = types
            .entry(check.id)
            .or_insert_with(|| KeyTypes::new(child, table, foreign));
        if let Some((table, index, key)) = parent_key(
            table,
            foreign,
            &types.referenced(&check.values, &env.context),
            env,
        )? {
            let parent = wanted.entry((check.id, key.clone())).or_insert_with(|| Wanted {
                foreign_key: foreign.oid,
                table,
                index,
                key,
                checks: Vec::new(),
                place: check.place,
                exists: false,
            });
            parent.checks.push(position);
            parent.place = parent.place.min(check.place);
        }
    }
    Ok(wanted.into_values().collect())
}

/// Where the row must be that a foreign key means: its table or partition, the position of the
/// index, and the key. `None`: no row can have these values.
pub(crate) fn parent_key<'a>(
    root: &'a Table,
    key: &ForeignKey,
    wanted: &Row,
    env: &'a Env,
) -> SqlResult<Option<(&'a Table, usize, Bytes)>> {
    let (mut parent, mut to_columns) = (root, Cow::from(&key.to_columns));
    // A unique key has the columns of all partition keys.
    while let Some(partition_key) = &parent.partition_key {
        let places = partition_key
            .parts
            .iter()
            .map(|part| to_columns.iter().position(|id| *id == part.key.column));
        let values: Row = places
            .map(|at| at.and_then(|at| wanted.get(at)).cloned().unwrap_or_default())
            .collect();
        let Some(partition) = env.catalog.partition_for(parent, &values, &env.context)? else {
            return Ok(None);
        };
        (parent, to_columns) = (partition, partition.ids_like(root, &key.to_columns).into());
    }
    let position = parent.unique_over(&to_columns);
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
        let at = to_columns.iter().position(|id| *id == part.column);
        let value = at.and_then(|at| wanted.get(at)).cloned().unwrap_or_default();
        let column = parent.column(part.column);
        let ty = column.map_or(Oid::TEXT.into(), |column| column.ty);
        match as_stored(value, ty) {
            Some(value) => ordered.push(value),
            None => return Ok(None),
        }
    }
    Ok(Some((parent, position, index_key(parent, position, &ordered))))
}

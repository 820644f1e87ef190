//! Validates the existing rows of a table against its constraints.
//!
//! A constraint that was added with NOT VALID is known to all writers since its transaction has
//! committed. So VALIDATE CONSTRAINT reads one snapshot, and does not conflict with them. For any
//! other constraint, the commit fails if others write the table meanwhile.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_binder::DomainConstraints;
use meridian_sql_executor::{
    Acting, CheckKind, PendingCheck, Place, Rows, constraint_names, encode_value, table_names,
};
use meridian_sql_ir::catalog::{Check, Column, ForeignKey, Index, Object, Table, decode_descriptor, keys};
use meridian_sql_ir::expr::{Env, Expr, Kind, Row};
use meridian_sql_ir::plan::TableScan;
use meridian_sql_ir::store::Begin;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::column_error;
use crate::Ddl;

/// The limit of the cache of values whose referenced rows were found.
const MAX_SEEN: usize = 16_384;

/// What ALTER COLUMN … TYPE has done to a table.
pub(super) struct Retyped {
    pub(super) columns: BTreeSet<u32>,
    pub(super) with_new_values: BTreeSet<u32>,
}

/// The rows without a referenced one that a validation looks for.
#[derive(Clone, Copy)]
pub(super) enum Orphans {
    /// `for_update`: also those that others make until the commit.
    All { for_update: bool },
    /// Those that the statement makes by detaching this partition. NOT VALID allows older ones.
    Of(Oid),
}

impl Ddl<'_> {
    /// Checks the constraints that are new or newly valid, or whose columns have changed.
    pub(super) async fn validate_constraints(
        &self,
        old: &Table,
        table: &Table,
        retyped: &Retyped,
    ) -> SqlResult<()> {
        let is_new = |column: &Column| column.id >= old.next_column || retyped.columns.contains(&column.id);
        self.validate_domains(table, DomainConstraints::All, &is_new)
            .await?;
        for check in table.checks.iter().filter(|check| !check.is_unchecked) {
            let was_valid = old
                .checks
                .iter()
                .any(|known| known.oid == check.oid && !known.is_unchecked);
            let is_retyped = retyped
                .columns
                .iter()
                .any(|id| self.columns_read(table, &check.condition).contains(id));
            if is_retyped || !was_valid {
                let for_update = is_retyped || !self.is_committed(old, check.oid).await?;
                self.validate_check(table, check, for_update).await?;
            }
        }
        Ok(())
    }

    /// The same for the foreign keys from and to a table. Partitions check their own rows.
    pub(super) async fn validate_keys(&self, old: &Table, table: &Table, retyped: &Retyped) -> SqlResult<()> {
        let is_all_null = |id: &u32| {
            *id >= old.next_column
                && table.storage == old.storage
                && table.column(*id).is_some_and(|column| column.missing.is_none())
        };
        for (child, key) in self.keys_involving(table.oid, &retyped.with_new_values) {
            if key.is_unchecked || child.is_partitioned() {
                continue;
            }
            let was_valid = child.oid != table.oid
                || old
                    .foreign_keys
                    .iter()
                    .any(|known| known.oid == key.oid && !known.is_unchecked);
            if involves(child, key, table.oid, &retyped.with_new_values) {
                self.validate_references(child, key, Orphans::All { for_update: true })
                    .await?;
            } else if !was_valid && !key.columns.iter().all(is_all_null) {
                let for_update = !self.is_committed(old, key.oid).await?;
                self.validate_references(child, key, Orphans::All { for_update })
                    .await?;
            }
        }
        Ok(())
    }

    /// Refuses new types with which the two sides of a foreign key cannot be compared.
    pub(super) fn check_retyped_keys(&self, table: &Table, retyped: &Retyped) -> SqlResult<()> {
        for (child, key) in self.keys_involving(table.oid, &retyped.columns) {
            if involves(child, key, table.oid, &retyped.columns)
                && let Some(parent) = self.catalog.table(key.to)
            {
                self.check_comparable(child, parent, key)?;
                // Pending checks hold values of the old type.
                self.refuse_pending_checks(parent, "ALTER TABLE")?;
            }
        }
        Ok(())
    }

    /// The foreign keys from a table, and if any of its columns have changed, those to it.
    fn keys_involving(&self, table: Oid, changed: &BTreeSet<u32>) -> Vec<(&Table, &ForeignKey)> {
        let own = self.catalog.table(table).into_iter();
        let own = own.flat_map(|child| child.foreign_keys.iter().map(move |key| (child, key)));
        let others = (!changed.is_empty()).then(|| self.catalog.references_to(table));
        let others = others.into_iter().flatten();
        let others = others.filter(|(child, key)| child.oid != table && key.to == table);
        let mut all = Vec::from_iter(own.chain(others));
        all.sort_by_key(|(child, _)| child.oid);
        all
    }

    /// Whether other transactions know a constraint already. This one may have added it.
    async fn is_committed(&self, old: &Table, constraint: Oid) -> SqlResult<bool> {
        let has_it = |table: &Table| table.constraints().any(|(_, oid)| oid == constraint);
        if !has_it(old) {
            return Ok(false);
        }
        let txn = self.run.session.store.begin(Begin::only_reading()).await?;
        let found = txn.get(vec![keys::descriptor(old.oid)], false).await?;
        txn.rollback().await;
        let object = found
            .into_iter()
            .flatten()
            .find_map(|bytes| decode_descriptor(&bytes).ok());
        Ok(object.as_ref().and_then(Object::as_table).is_some_and(has_it))
    }

    /// Checks the columns that have become NOT NULL, unless the descriptors show that they are.
    pub(super) async fn validate_not_null(&self, old: &Table, table: &Table) -> SqlResult<()> {
        let is_known = |column: &Column| match old.column(column.id) {
            Some(before) => before.not_null || self.checks_exclude_null(old, column.id),
            None => column.missing.is_some(),
        };
        if table
            .columns
            .iter()
            .filter(|column| column.not_null)
            .all(is_known)
        {
            return Ok(());
        }
        let mut for_update = false;
        for column in table
            .columns
            .iter()
            .filter(|column| column.not_null && !is_known(column))
        {
            let known = old
                .column(column.id)
                .and_then(|old| old.not_null_constraint.as_ref());
            for_update |= match known {
                Some(known) => !self.is_committed(old, known.oid).await?,
                None => true,
            };
        }
        let env = self.env();
        let scan = TableScan::using(Arc::new(table.clone()), &[]);
        let mut rows = self.rows_to_check(&scan, &env, for_update);
        while let Some(batch) = rows.try_next().await? {
            if let Some(error) = batch.iter().find_map(|row| null_violation(table, row, &env)) {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Whether a valid CHECK constraint has the conjunct `column IS NOT NULL`.
    fn checks_exclude_null(&self, table: &Table, column: u32) -> bool {
        let valid = table.checks.iter().filter(|check| !check.is_unchecked);
        let conditions =
            valid.filter_map(|check| self.binder().stored_expression(&check.condition, table).ok());
        let conjuncts = conditions.flat_map(Expr::conjuncts);
        let mut tested = conjuncts.filter_map(|conjunct| tested_for_value(&conjunct));
        tested.any(|position| table.position(column) == Some(position))
    }

    pub(super) fn rows_to_check<'s>(
        &'s self,
        scan: &'s TableScan,
        env: &Arc<Env>,
        for_update: bool,
    ) -> Rows<'s> {
        self.show_phase(&scan.table, "checking constraints");
        let rows = match for_update {
            true => self.run.scan(scan, env.clone(), true),
            false => self.run.scan_online(scan, env.clone()),
        };
        Box::pin(rows.inspect_ok(|batch| self.context.progress.advance(batch.len())))
    }

    pub(super) async fn validate_check(
        &self,
        table: &Table,
        check: &Check,
        for_update: bool,
    ) -> SqlResult<()> {
        let rules = self.binder().rules(table)?;
        let Some((name, condition)) = rules.checks.iter().find(|(name, _)| *name == check.name) else {
            return Ok(());
        };
        let env = Acting::caller(self.env());
        let scan = TableScan::using(Arc::new(table.clone()), &condition.columns());
        let mut rows = self.rows_to_check(&scan, &env, for_update);
        while let Some(batch) = rows.try_next().await? {
            for row in batch {
                if self.run.eval_stored(condition, &row, &env).await?.as_bool() == Some(false) {
                    let what = format!(
                        "check constraint \"{name}\" of relation \"{}\" is violated by some row",
                        table.name
                    );
                    return Err(SqlError::new(state::CHECK_VIOLATION, what)
                        .names(constraint_names(table, name, &env)));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn validate_references(
        &self,
        table: &Table,
        key: &ForeignKey,
        orphans: Orphans,
    ) -> SqlResult<()> {
        let Some(parent) = self.catalog.table(key.to).filter(|_| !key.is_not_enforced) else {
            return Ok(());
        };
        let primary = table.primary().map(Index::column_ids).unwrap_or_default();
        let env = self.env();
        let used: Vec<usize> = key
            .columns
            .iter()
            .chain(&primary)
            .filter_map(|id| table.position(*id))
            .collect();
        let scan = TableScan::using(Arc::new(table.clone()), &used);
        let (for_update, keeps_parents) = match orphans {
            Orphans::All { for_update } => (for_update, for_update),
            Orphans::Of(_) => (true, false),
        };
        let mut rows = self.rows_to_check(&scan, &env, for_update);
        let mut seen: HashSet<Vec<Vec<u8>>> = HashSet::new();
        let mut locks_rows = keeps_parents;
        while let Some(batch) = rows.try_next().await? {
            if seen.len() > MAX_SEEN {
                seen.clear();
            }
            let (mut wanted, mut referring) = (Vec::new(), Vec::new());
            for row in &batch {
                let values = project(table, row, &key.columns);
                if !key.is_exempt(&values) && seen.insert(values.iter().map(encode_value).collect()) {
                    wanted.push(values);
                    referring.push(row);
                }
            }
            locks_rows = locks_rows && self.run.transaction.locks.admit_parents(wanted.len());
            let (run, tables) = (self.run, (table, parent));
            let orphan = match orphans {
                Orphans::All { .. } => run.first_orphan(tables, key, &wanted, locks_rows, &env).await?,
                Orphans::Of(partition) => {
                    let earlier = Env::new(env.context.clone(), self.before.clone());
                    run.first_found_in(partition, tables, key, &wanted, &earlier)
                        .await?
                }
            };
            if let Some(row) = orphan.and_then(|position| referring.get(position)) {
                let check = PendingCheck {
                    kind: CheckKind::Parent,
                    id: (table.oid, key.oid),
                    values: project(table, row, &key.columns),
                    row: project(table, row, &primary),
                    place: Place::default(),
                };
                // Fails, and says why.
                self.run.check(vec![check], &env).await?;
            }
        }
        if keeps_parents && !locks_rows {
            self.run.lock_parents(parent, key, &env).await?;
        }
        Ok(())
    }
}

/// The position of the column in `column IS NOT NULL`.
pub(super) fn tested_for_value(condition: &Expr) -> Option<usize> {
    if let Kind::Not(test) = &condition.kind
        && let Kind::IsNull(value) = &test.kind
        && let Kind::Column(position) = value.kind
    {
        return Some(position);
    }
    None
}

/// Whether either side of a foreign key has one of these columns of `table`.
fn involves(child: &Table, key: &ForeignKey, table: Oid, columns: &BTreeSet<u32>) -> bool {
    let overlaps = |ids: &[u32]| ids.iter().any(|id| columns.contains(id));
    child.oid == table && overlaps(&key.columns) || key.to == table && overlaps(&key.to_columns)
}

fn project(table: &Table, row: &Row, columns: &[u32]) -> Row {
    columns
        .iter()
        .filter_map(|id| row.get(table.position(*id)?).cloned())
        .collect()
}

/// The error for an existing row with NULL in a NOT NULL column.
fn null_violation(table: &Table, row: &Row, env: &Env) -> Option<SqlError> {
    let (column, _) = table
        .columns
        .iter()
        .zip(row)
        .find(|(column, value)| column.not_null && value.is_null())?;
    Some(contains_null(table, column, env))
}

pub(super) fn contains_null(table: &Table, column: &Column, env: &Env) -> SqlError {
    let error = column_error(
        state::NOT_NULL_VIOLATION,
        table,
        &column.name,
        "contains null values",
    );
    error.names(table_names(table, Some(&column.name), &env.catalog))
}

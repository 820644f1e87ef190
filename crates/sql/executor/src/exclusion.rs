//! Exclusion constraints.
//!
//! A writer searches the constraint's index for rows that conflict with its own, and its commit
//! fails if another transaction has added an entry there meanwhile. READ COMMITTED searches again
//! at its commit instead.
//!
//! An ordered index has only `=`, so the entries of conflicting rows share a prefix. An inverted
//! one has a further entry for each row, as if for a column 255: one item of the values that must
//! be equal, followed by the item of the first value that must overlap.

mod overlap;
mod search;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::catalog::{Index, Table};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::inverted::{ItemKind, entry_prefix};
use meridian_sql_ir::plan::{OnConflict, TableRules, TableScan};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlResult};

use self::search::{Conflict, Constraint};
use crate::batches::Fetch;
use crate::duplicates::{key_text, violation};
use crate::foreign_keys::{CheckKind, PendingCheck, is_same, positions, values};
use crate::items::column_prefix;
use crate::rows::{primary_values, row_key};
use crate::write::Writer;
use crate::{Acting, ExecutionContext, may_read};

/// The column of the entries for the constraint.
const COLUMN: usize = 255;

/// The columns of an inverted index: their kinds, operators and values.
fn parts<'a>(index: &'a Index, values: &'a [Datum]) -> impl Iterator<Item = (ItemKind, &'a str, &'a Datum)> {
    let all = index.columns.iter().zip(&index.exclusion).zip(values);
    all.filter_map(|((column, operator), value)| Some((column.items?, operator.as_str(), value)))
}

/// What the entries of rows with the same values for all `=` begin with.
fn equal_prefix(table: &Table, index: &Index, values: &[Datum]) -> Vec<u8> {
    let equal = parts(index, values).filter(|(_, operator, _)| *operator == "=");
    let item: Vec<u8> = equal.flat_map(|(kind, _, value)| kind.whole(value)).collect();
    entry_prefix(&column_prefix(table, index, COLUMN), &item)
}

/// The first column whose values conflict only if they meet.
fn overlapping<'a>(index: &'a Index, values: &'a [Datum]) -> Option<(ItemKind, &'a str, &'a Datum)> {
    parts(index, values).find(|(_, operator, _)| matches!(*operator, "&&" | "-|-" | "~="))
}

/// The key of a row's entry for the constraint of an inverted index, without the row's own key.
/// `None`: there is no constraint, or a value is NULL.
pub(crate) fn entry_start(table: &Table, index: &Index, values: &[Datum]) -> SqlResult<Option<Vec<u8>>> {
    if index.exclusion.is_empty() || values.iter().any(Datum::is_null) {
        return Ok(None);
    }
    let item = match overlapping(index, values) {
        Some((kind, _, value)) => kind.items(value)?.pop(),
        None => None,
    };
    Ok(Some(entry_prefix(
        &equal_prefix(table, index, values),
        &item.unwrap_or_default(),
    )))
}

impl Writer<'_> {
    /// Queues the checks of a new or updated row.
    pub(crate) fn check_exclusions(&mut self, old: Option<&Row>, row: &Row) {
        for (position, _) in &self.rules.exclusions {
            let (table, rules) = (&self.table, &self.rules);
            let primary = positions(table, &table.primary().map(Index::column_ids).unwrap_or_default());
            // A check finds its row by the primary key, so it is void when that changes.
            let used = [rules.entry_columns(table, *position), primary.clone()].concat();
            if let Some(index) = table.indexes.get(*position)
                && old.is_none_or(|old| !is_same(&values(old, &used), &values(row, &used)))
            {
                let (id, key) = ((table.oid, index.oid), values(row, &primary));
                self.checks.push(PendingCheck::new(CheckKind::Exclusion, id, key));
            }
        }
    }

    /// Whether ON CONFLICT leaves a new row out because of an exclusion constraint.
    pub(crate) async fn is_excluded(&self, row: &Row, conflict: &OnConflict) -> SqlResult<bool> {
        for (position, _) in &self.rules.exclusions {
            if conflict
                .indexes
                .as_ref()
                .is_none_or(|arbiters| arbiters.contains(position))
            {
                let constraint = Constraint::new(self.run, &self.table, &self.rules, *position, &self.env)?;
                // It is not stored yet, so a row with its key is another one.
                let rows = [(Bytes::new(), row.clone())];
                if constraint.first_conflict(&rows, &|_, _| true).await?.is_some() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

impl ExecutionContext {
    /// Runs those of the checks that are for exclusion constraints.
    pub(crate) async fn check_exclusions(&self, checks: &[PendingCheck], env: &Env) -> SqlResult<()> {
        let mut written: BTreeMap<(Oid, Oid), Vec<&Row>> = BTreeMap::new();
        for check in checks {
            if check.kind == CheckKind::Exclusion {
                written.entry(check.id).or_default().push(&check.values);
            }
        }
        for (id, written) in written {
            if let Some((table, position, _)) = crate::deferrable::resolve(env, id) {
                let keys: Vec<Bytes> = written.iter().map(|values| row_key(table, values)).collect();
                self.check_written(table, position, &keys, env).await?;
            }
        }
        Ok(())
    }

    /// Checks the rows that have these keys now.
    async fn check_written(
        &self,
        table: &Table,
        position: usize,
        keys: &[Bytes],
        env: &Env,
    ) -> SqlResult<()> {
        let rules = self.session.definitions.rules(table, env)?;
        // The check may come from a referential action, or from a statement of another user.
        let owner = Acting::restricted_owner(table, env);
        let constraint = Constraint::new(self, table, &rules, position, &owner)?;
        // Of two rows, the one that was written later is refused.
        let turns: HashMap<&Bytes, usize> = keys.iter().zip(0..).collect();
        let is_later = |own: &Bytes, other: &Bytes| turns.get(own) > turns.get(other);
        let (mut rest, mut fetch) = (keys, Fetch::new());
        while let Some(keys) = fetch.next(&mut rest) {
            let rows = constraint.read(keys, &mut fetch).await?;
            if let Some(Conflict { own, other }) = constraint.first_conflict(&rows, &is_later).await? {
                let name = &constraint.index.name;
                let what = format!("conflicting key value violates exclusion constraint \"{name}\"");
                let [own, other] = [own, other].map(|row| key_text(table, &rules, position, &row, &owner));
                let detail = match may_read(table, env) {
                    true => format!("Key {own} conflicts with existing key {other}."),
                    false => "Key conflicts with existing key.".to_owned(),
                };
                return Err(violation(state::EXCLUSION_VIOLATION, what, table, name, env).detail(detail));
            }
        }
        Ok(())
    }

    /// The first of these rows that conflicts with a row of a lower key, under the constraint of
    /// the index at this position, and that other row. Only reads the snapshot.
    pub async fn first_excluded(
        &self,
        table: &Table,
        rules: &TableRules,
        position: usize,
        rows: &[(Bytes, Row)],
        env: &Acting,
    ) -> SqlResult<Option<(Row, Row)>> {
        let mut constraint = Constraint::new(self, table, rules, position, env)?.without_writers();
        constraint.used.extend(rules.entry_columns(table, 0));
        let found = constraint.first_conflict(rows, &|own, other| own > other).await?;
        Ok(found.map(|Conflict { own, other }| (own, other)))
    }

    /// Checks all rows against the new constraint of the index at this position. The statement that
    /// has filled the index conflicts with all writers of the table.
    pub async fn validate_exclusion(
        &self,
        table: &Table,
        rules: &TableRules,
        position: usize,
        env: &Acting,
    ) -> SqlResult<()> {
        let constraint = Constraint::new(self, table, rules, position, env)?.without_writers();
        let used = [
            rules.entry_columns(table, 0),
            rules.entry_columns(table, position),
        ]
        .concat();
        let scan = TableScan::using(Arc::new(table.clone()), &used);
        let mut batches = self.scan(&scan, Arc::clone(env), false);
        while let Some(batch) = batches.try_next().await? {
            env.context.progress.advance(batch.len());
            let mut rows = Vec::with_capacity(batch.len());
            for row in batch {
                rows.push((row_key(table, &primary_values(rules, &row, env)?), row));
            }
            if let Some(Conflict { own, other }) = constraint.first_conflict(&rows, &|_, _| true).await? {
                let name = &constraint.index.name;
                let what = format!("could not create exclusion constraint \"{name}\"");
                let [own, other] = [own, other].map(|row| key_text(table, rules, position, &row, env));
                let detail = format!("Key {own} conflicts with key {other}.");
                return Err(violation(state::EXCLUSION_VIOLATION, what, table, name, env).detail(detail));
            }
        }
        Ok(())
    }
}

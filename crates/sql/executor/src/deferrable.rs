//! DEFERRABLE primary keys and unique constraints.
//!
//! Their indexes can hold duplicates. A writer counts the entries with its values when the
//! constraint is due, and its commit fails if another transaction has added one meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Action, Index, Table, keys};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::Scan;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use meridian_types::mutation::{Rule, is_broken};

use super::duplicates::constraint_names;
use super::foreign_keys::{CheckKind, PendingCheck, described_key, is_same, positions, values};
use super::locks::Obstacle;
use super::rows::{index_key, row_key_of};
use super::scan::under;
use super::write::Writer;
use super::{ConstraintModes, ExecutionContext};

/// More values than this are looked up together.
const MANY_VALUES: usize = 16;

/// The prefix that a row's entry in a deferrable index shares with its duplicates. `None`: it can
/// have none.
pub fn deferrable_prefix(table: &Table, position: usize, row: &Row) -> Option<Bytes> {
    let index = table.indexes.get(position)?;
    Some(index_key(table, position, &key_values(table, index, row)?))
}

fn key_values(table: &Table, index: &Index, row: &Row) -> Option<Row> {
    let key = (index.is_deferrable && index.exclusion.is_empty())
        .then(|| values(row, &positions(table, &index.column_ids())));
    key.filter(|key| index.nulls_not_distinct || !key.iter().any(Datum::is_null))
}

impl Writer<'_> {
    /// Queues the checks of a new or updated row.
    pub(super) fn check_deferrable(&mut self, old: Option<&Row>, row: &Row) {
        for index in &self.table.indexes {
            let Some(values) = key_values(&self.table, index, row) else {
                continue;
            };
            let old = old.and_then(|old| key_values(&self.table, index, old));
            if old.is_none_or(|old| !is_same(&old, &values)) {
                let id = (self.table.oid, index.oid);
                self.checks.push(PendingCheck::new(CheckKind::Unique, id, values));
            }
        }
    }
}

/// The table, and the index with its position, unless they were dropped.
pub(super) fn resolve(env: &Env, (table, index): (Oid, Oid)) -> Option<(&Table, usize, &Index)> {
    let table = env.catalog.table(table)?;
    let (position, index) = table
        .indexes
        .iter()
        .enumerate()
        .find(|(_, known)| known.oid == index)?;
    Some((table, position, index))
}

impl ExecutionContext {
    /// Waits for the remover of the first duplicate or referencing row that
    /// [`Self::check_deferred`] would report. If that commits, the snapshot is outdated.
    pub async fn await_deferred_duplicate(
        &self,
        modes: Option<&ConstraintModes>,
        env: &Arc<Env>,
        is_shared: impl Fn(u32) -> bool,
    ) -> SqlResult<()> {
        let mut chunks = self.transaction.deferred.lock().clone().into_chunks();
        let mut escalated = BTreeSet::new();
        while let Some(mut checks) = chunks.next().await? {
            checks.retain(|check| {
                matches!(check.kind, CheckKind::Unique | CheckKind::Children)
                    && modes.is_none_or(|modes| !modes.defers(check, &env.catalog))
            });
            let checks = self.without_unreferenced(checks, env).await?;
            for check in self.without_unique(checks, env).await? {
                let (id, values) = (check.id, &check.values);
                let checked = match check.kind {
                    CheckKind::Unique => self.check_unique(id, values, &mut escalated, env).await,
                    _ => self.check_children(id, values, Action::NoAction, env).await,
                };
                match checked {
                    Err(error) if error.code.starts_with("23") => {
                        return self.await_obstacles(env, is_shared).await;
                    }
                    checked => checked?,
                }
            }
        }
        Ok(())
    }

    /// Looks up many checks of an index at once, and keeps only those that will fail.
    pub(super) async fn without_unique(
        &self,
        mut checks: Vec<PendingCheck>,
        env: &Env,
    ) -> SqlResult<Vec<PendingCheck>> {
        let mut wanted: BTreeMap<(Oid, Oid), BTreeSet<Bytes>> = BTreeMap::new();
        for check in &checks {
            if check.kind == CheckKind::Unique
                && let Some((table, position, _)) = resolve(env, check.id)
            {
                wanted
                    .entry(check.id)
                    .or_default()
                    .insert(index_key(table, position, &check.values));
            }
        }
        for (id, prefixes) in wanted {
            let Some((table, position, index)) = resolve(env, id).filter(|_| prefixes.len() > MANY_VALUES)
            else {
                continue;
            };
            let repeated = self.repeated_prefixes(index, prefixes).await?;
            checks.retain(|check| match check.kind {
                CheckKind::Unique if check.id == id => {
                    repeated.contains(&index_key(table, position, &check.values))
                }
                _ => true,
            });
        }
        Ok(checks)
    }

    /// Those of these prefixes that several entries have.
    async fn repeated_prefixes(
        &self,
        index: &Index,
        prefixes: BTreeSet<Bytes>,
    ) -> SqlResult<BTreeSet<Bytes>> {
        let ranges: Vec<(Bytes, Bytes)> = prefixes.into_iter().map(under).collect();
        if !self.locking.locks_writes {
            self.check_ranges(&ranges, None).await?;
        }
        let mut pages = self.txn.scan_ranges(ranges).await?;
        let (mut repeated, mut previous) = (BTreeSet::new(), Bytes::new());
        while let Some(page) = pages.try_next().await? {
            for (mut key, value) in page {
                // The key of an entry ends with that of its row.
                let (row, _) = index.split_entry(&value);
                key.truncate(key.len().saturating_sub(row.len()));
                if key == previous {
                    repeated.insert(previous);
                }
                previous = key;
            }
        }
        Ok(repeated)
    }

    /// Refuses a second row with these values. `escalated`: the indexes that the commit checks as a
    /// whole.
    pub(super) async fn check_unique(
        &self,
        id: (Oid, Oid),
        values: &Row,
        escalated: &mut BTreeSet<Oid>,
        env: &Env,
    ) -> SqlResult<()> {
        let Some((table, position, index)) = resolve(env, id) else {
            return Ok(());
        };
        let is_checked = !self.locking.locks_writes && !is_broken(Rule::DeferredUnique);
        let for_update = is_checked && self.transaction.locks.admit_parents(1);
        if is_checked && !for_update && escalated.insert(index.oid) {
            let (start, end) = keys::entries(table.storage, index.id);
            self.txn.check_range(start, end).await?;
        }
        let start = index_key(table, position, values);
        let scan = Scan {
            end: keys::prefix_end(&start),
            start,
            limit: 2,
            reverse: false,
            for_update,
        };
        let (mut pages, mut found) = (self.txn.scan(scan).await?, Vec::new());
        while found.len() < 2 {
            let page = pages.next().await?;
            if page.is_empty() {
                return Ok(());
            }
            found.extend(page);
        }
        let rows = found.iter().map(|(_, value)| row_key_of(table, position, value));
        self.note_obstacles(rows.map(Obstacle::row).collect());
        let what = format!(
            "duplicate key value violates unique constraint \"{}\"",
            index.name
        );
        let key = described_key(table, &index.column_ids(), values, env);
        Err(SqlError::new(state::UNIQUE_VIOLATION, what)
            .detail(format!("{key} already exists."))
            .names(constraint_names(table, &index.name, env)))
    }
}

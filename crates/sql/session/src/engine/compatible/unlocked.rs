//! READ COMMITTED: checks keys and references again that no lock has protected, as after COPY.
//!
//! This stands in for a replay. The rows count as written in the snapshot of the redo, so they
//! either fit there, or fail with the violation that their statement would have met.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Compatibility, Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Begin, Scan, Transaction, read_key};
use meridian_sql_transaction::logged;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::mutation::{PATHS, Rule, is_broken};

use super::backfill::row_key;
use super::refit::changed_schema;
use crate::engine::Engine;
use crate::engine::conflict_queue::index_with;
use crate::engine::locks::rows_of;
use crate::engine::transaction::TransactionState;
use crate::engine::unawaited::duplicate;

/// How many written rows are checked in one batch.
const CHUNK: usize = 256;

impl Engine {
    /// For a unique key that it has added and another transaction has written: fails if the key is
    /// taken, and has it checked from the present snapshot if it is free again.
    pub(super) async fn recheck_new_key(
        &self,
        open: &TransactionState,
        key: &Bytes,
        context: &Arc<Context>,
    ) -> SqlResult<()> {
        let found = index_with(&open.catalog, key);
        // A floor would also weaken the other checks of the key.
        let is_checked = open.scope.locks.has_row(key)
            || open
                .workspace
                .checks_within(&(key.clone(), keys::prefix_end(key)));
        let since = open.workspace.usage(key).await?.since.filter(|_| !is_checked);
        let (Some((table, index)), Some(since), Some(_)) =
            (found, since, read_key(&*open.txn, key.clone(), false).await?)
        else {
            return Ok(());
        };
        let committed = open.workspace.committed();
        let taken = committed.get(vec![key.clone()], false).await?.pop().flatten();
        let mut added = vec![key.clone()];
        // The holder is no duplicate if this transaction updates or deletes that very row.
        if let Some(other) = &taken
            && !key.starts_with(&rows_of(table).0)
        {
            let holder = row_key(table, index, other);
            if open.workspace.usage(&holder).await?.is_written {
                added.push(holder);
            }
        }
        let earlier = self.read_in(Begin::reading_at(since), added).await;
        let earlier = logged(earlier, "look for a key in an earlier snapshot");
        if earlier.is_none_or(|found| found.iter().any(Option::is_some)) {
            return Ok(());
        }
        tracing::trace!(target: PATHS, path = "unlocked-rechecked");
        if taken.is_none() || is_broken(Rule::UnlockedKey) {
            open.workspace
                .set_floor(key.clone(), open.workspace.snapshot().unwrap_or_default());
        } else if !open.scope.premises.lock().may_handle(key) {
            let env = Env::new(context.clone(), open.catalog.clone());
            return Err(duplicate(table, &index.name, key, &env));
        }
        Ok(())
    }

    /// Checks all its references to the table of a guard key in the present snapshot. One guard
    /// would not do, because the checks of many are merged into ranges.
    pub(super) async fn recheck_references(
        &self,
        open: &TransactionState,
        guard: &Bytes,
        context: &Arc<Context>,
    ) -> SqlResult<()> {
        let Some(parent) = keys::storage(guard).and_then(|storage| open.catalog.table_stored_at(storage))
        else {
            return Ok(());
        };
        let references: Vec<_> = open.catalog.references_to(parent.oid).collect();
        tracing::trace!(target: PATHS, path = "unlocked-rechecked");
        let guards = keys::guard(&rows_of(parent).0);
        open.workspace
            .remove_checks(&(guards.clone(), keys::prefix_end(&guards)));
        if is_broken(Rule::UnlockedReference) {
            return Ok(());
        }
        let env = Arc::new(Env::new(context.clone(), open.catalog.clone()));
        let mut run = self.own_run(open);
        // The commit follows, and validates the guards.
        run.locking.locks_writes = false;
        let committed = open.workspace.committed();
        for (child, key) in references {
            let mut rest = rows_of(child);
            if open.shared_table(child.storage).is_some() {
                while let Some(written) = open.workspace.next_writes(&mut rest, CHUNK).await? {
                    let rows: Vec<Bytes> = written.into_iter().filter_map(|(_, row)| row).collect();
                    let missing = run.check_references(child, key, rows, &committed, &env).await?;
                    check_missing(open, parent, missing)?;
                }
                continue;
            }
            // All rows are its own, and those of a bulk load are not among its writes.
            let mut pages = open.txn.scan(Scan::of(rest)).await?;
            while let Some(page) = pages.try_next().await? {
                let rows: Vec<Bytes> = page.into_iter().map(|(_, row)| row).collect();
                let missing = run.check_references(child, key, rows, &committed, &env).await?;
                check_missing(open, parent, missing)?;
            }
        }
        Ok(())
    }
}

/// Nothing records which rows have bypassed a foreign key. An orphan is one of them unless another
/// transaction has removed the key that it misses, so the commit checks these keys.
fn check_missing(open: &TransactionState, parent: &Table, missing: Vec<Bytes>) -> SqlResult<()> {
    if missing.is_empty() {
        return Ok(());
    }
    let mut uses = open.scope.locks.uses();
    uses.retain(|used| used.lock.storage == parent.storage);
    // A rebuilt index would not show what was removed from the old one.
    let has_same_indexes = uses
        .iter()
        .all(|used| used.compatibility == Compatibility::Unchanged)
        && open
            .shared_table(parent.storage)
            .is_some_and(|shared| shared.indexes == parent.indexes);
    let first_use = uses.iter().map(|used| used.lock.since).min();
    let since = first_use
        .filter(|_| has_same_indexes)
        .ok_or_else(changed_schema)?;
    open.workspace.note_reads_after(since);
    for key in missing {
        open.workspace.check_key_since(key, since);
    }
    Ok(())
}

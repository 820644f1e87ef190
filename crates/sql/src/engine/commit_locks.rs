//! The locks that an optimistic transaction takes before it commits.
//!
//! Most take none, and queue only after an owner has refused their commit. But an owner lets a
//! commit pass the other holders of a key that its own session holds (R24), so such a lock has to
//! be upgraded first. Nor does ACCESS SHARE hold up a commit, so schema changes ask for their lock.

use std::collections::BTreeSet;

use meridian_sql_executor::{Tenure, Waiting, lock_on, share_gate, table_lock, wait_event};
use meridian_sql_ir::catalog::{FIRST_AHEAD, Table, keys};
use meridian_sql_types::{Context, SqlResult};
use meridian_types::limits::MAX_TXN_KEYS;
use meridian_types::{Lock, LockMode, LockWait};

use super::lock;
use super::locks::changed_tables;
use super::transaction::TransactionState;

impl TransactionState {
    /// Whether there may be such locks. Under READ COMMITTED, the statements have taken them.
    pub(super) fn needs_commit_locks(&self) -> bool {
        !self.is_read_committed
            && (self.scope.held.count() > 0 || self.changes_schema())
            && self.locking_snapshot().is_some()
    }

    /// Waits for them. The commit finds out what their holders have changed.
    pub(super) async fn take_commit_locks(&self, context: &Context) -> SqlResult<()> {
        let held = &self.scope.held;
        let mut locks = BTreeSet::new();
        let written = lock(&self.scope.written_tables).clone();
        for storage in written {
            let has_row_share = held.has(&table_lock(storage, LockMode::RowShare));
            // The check of a gate saves a round trip, but may be merged into a range that a large
            // commit checks, and no lock holds up a range.
            let checks_ranges = self.workspace.is_large();
            if held.has(&table_lock(storage, LockMode::Share)) || has_row_share && checks_ranges {
                locks.insert(table_lock(storage, LockMode::RowExclusive));
            } else if has_row_share {
                self.workspace
                    .check_key_since(share_gate(storage), self.workspace.snapshot().unwrap_or_default());
            }
        }
        for row in self.scope.locks.rows() {
            if row.mode == LockMode::ForUpdate
                && held.has(&lock_on(row.key.clone(), LockMode::ForNoKeyUpdate))
            {
                locks.insert(lock_on(row.key, LockMode::ForUpdate));
            }
        }
        if self.changes_schema() {
            locks.extend(self.schema_locks());
        }
        if !self.is_redoable && held.count() > 0 {
            locks.extend(self.write_locks());
        }
        if locks.is_empty() {
            return Ok(());
        }
        let locks: Vec<Lock> = locks.into_iter().collect();
        let timeout_ms = Waiting::of(context).timeout_ms;
        let waiting = Waiting {
            wait: if timeout_ms > 0 {
                LockWait::Patiently
            } else {
                LockWait::Together
            },
            tenure: Tenure::Firm,
            timeout_ms,
        };
        let _shown = context.backend.show_wait(wait_event(&locks));
        held.take(locks, Vec::new(), waiting).await?;
        Ok(())
    }

    /// The locks on what it writes. A commit with a token has one attempt, which waits in no queue,
    /// so a deadlock would not be found there.
    fn write_locks(&self) -> Vec<Lock> {
        let mut locks = Vec::new();
        for key in self.workspace.few_written(MAX_TXN_KEYS).unwrap_or_default() {
            if let Some(storage) = keys::storage(&key)
                && self.is_open_to_others(storage)
                && self.is_unique_key(&key)
            {
                let mode = if self.scope.locks.excludes_key_sharers(&key) {
                    LockMode::ForUpdate
                } else {
                    LockMode::ForNoKeyUpdate
                };
                locks.extend([table_lock(storage, LockMode::RowExclusive), lock_on(key, mode)]);
            }
        }
        locks
    }

    /// Whether it has dropped, truncated or renamed a table, or has changed its columns.
    fn excludes_readers(&self, old: &Table) -> bool {
        let Some(new) = self.catalog.table(old.oid) else {
            return true;
        };
        // A bulk load into an empty table changes the storage id too.
        let is_truncated = new.storage != old.storage
            && (new.storage < FIRST_AHEAD || self.discarded().any(|table| table.oid == old.oid));
        is_truncated || new.name != old.name || new.schema != old.schema || new.columns != old.columns
    }

    /// The locks on the tables whose definitions it has changed.
    fn schema_locks(&self) -> Vec<Lock> {
        let mut locks = Vec::new();
        for table in changed_tables(&self.before, &self.catalog) {
            let holds = |mode| self.scope.held.has(&table_lock(table.storage, mode));
            if self.excludes_readers(table) && self.is_open_to_others(table.storage) {
                locks.push(table_lock(table.storage, LockMode::AccessExclusive));
            } else if holds(LockMode::Share) || holds(LockMode::ShareRowExclusive) {
                locks.push(table_lock(table.storage, LockMode::Exclusive));
            }
        }
        locks
    }
}

//! Makes transactions conflict whose locks would exclude each other in PostgreSQL. Usually one has
//! waited for the other, but DSQL's mode takes no locks, and a fault can end one in mid-commit.
//!
//! Every writer of a table checks the table's version key at its commit. The holder of a lock adds,
//! from the snapshot in which it took the lock:
//!
//! | lock | writes | checks |
//! |---|---|---|
//! | a row, exclusively or by changing it | the row | the row's markers |
//! | a row, shared | a marker of the row | the row |
//! | more rows than it can write | the version key | the rows |
//! | ROW SHARE to SHARE UPDATE EXCLUSIVE | a marker | the version key |
//! | SHARE and stronger modes | the version key | all rows and markers |
//! | a schema change | the version key | all rows and markers, if it has read the table |
//!
//! So whichever of two such transactions commits second has a conflict. A schema change that has
//! not read its table has the same effect before and after a writer. Checking the rows would only
//! let it starve on a busy table.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_sql_executor::{LockedRow, LockedTable, Tenure, Waiting, table_lock};
use meridian_sql_ir::catalog::{Catalog, Table, keys};
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::SqlResult;
use meridian_sql_types::random::identifier;
use meridian_types::limits::{MAX_TXN_BYTES, MAX_TXN_KEYS};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{LockMode, LockWait};

use super::transaction::TransactionState;

/// How many locked rows are read in one batch.
const CHUNK: usize = 64;
/// Locked rows leave this much room for what else the commit writes.
const SPARE_KEYS: usize = 200;
const SPARE_BYTES: usize = 64 << 10;

impl TransactionState {
    /// Adds the writes and checks that stand for the locks. `is_block`: the client has ended the
    /// transaction with COMMIT, so it may have relied on the locks between its statements.
    pub(super) async fn enforce_locks(&self, is_block: bool) -> SqlResult<()> {
        if !is_block && self.workspace.write_totals().0 == 0 {
            // The locks end with the statement, and have protected no write.
            return Ok(());
        }
        // Locks from before SET TRANSACTION READ ONLY still count.
        self.workspace.set_read_only(self.begin.read_only);
        // R24 then refuses a commit that arrives when another session has got the lock.
        for key in self.scope.held.advisory_keys() {
            self.workspace
                .check_key_since(key, self.workspace.snapshot().unwrap_or_default());
        }
        let excluded = self.enforce_table_locks().await?;
        for (storage, since) in &excluded {
            if let Some(table) = self
                .shared_table(*storage)
                .filter(|_| !is_broken(Rule::TableLock))
            {
                for span in [keys::lock_markers(table.storage), rows_of(table)] {
                    self.workspace.check_span_since(span, *since);
                }
            }
        }
        let mut rows = self.scope.locks.rows();
        rows.retain(|row| {
            let storage = keys::storage(&row.key);
            let is_covered = |storage| excluded.get(&storage).is_some_and(|since| *since <= row.since);
            storage.is_some_and(|storage| !is_covered(storage) && self.shared_table(storage).is_some())
        });
        for (markers, since) in self.scope.locks.markers() {
            if keys::storage(&markers.0).is_some_and(|storage| self.is_open_to_others(storage)) {
                self.workspace.check_span_since(markers, since);
            }
        }
        // Under READ COMMITTED, the write of a locked row counts only from its own snapshot.
        for row in rows
            .iter()
            .filter(|row| row.is_written && !is_broken(Rule::RowLock))
        {
            let used = self.workspace.usage(&row.key).await?;
            if used.since.is_some_and(|since| since > row.since) {
                self.workspace.check_key_since(row.key.clone(), row.since);
            }
        }
        rows.retain(|row| !row.is_written);
        self.enforce_row_locks(&rows).await?;
        self.write_guards().await
    }

    /// Returns the tables whose rows must be unchanged, each since a snapshot.
    async fn enforce_table_locks(&self) -> SqlResult<BTreeMap<u32, u64>> {
        let mut excluded = BTreeMap::new();
        let mut exclude = |storage: u32, since: u64| {
            let known = excluded.entry(storage).or_insert(since);
            *known = since.min(*known);
        };
        for LockedTable { storage, mode, since } in self.scope.locks.tables() {
            let marker = match mode {
                _ if self.shared_table(storage).is_none() => continue,
                // A snapshot keeps what it reads.
                LockMode::AccessShare => continue,
                LockMode::RowShare | LockMode::RowExclusive => identifier().max(1),
                LockMode::ShareUpdateExclusive => 0,
                _ => {
                    self.write_version(storage, since).await?;
                    exclude(storage, since);
                    continue;
                }
            };
            self.workspace
                .write_since(keys::lock_marker(storage, marker), None, since)
                .await?;
            self.workspace
                .check_key_since(keys::table_version(storage), since);
        }
        if self.changes_schema() {
            let since = |table: &Table| {
                let locked = self.scope.locks.changed_since(table.storage);
                locked.unwrap_or(self.workspace.first_snapshot())
            };
            let parents = new_parents(&self.before, &self.catalog);
            for parent in parents.iter().filter(|_| !is_broken(Rule::NewParent)) {
                self.write_version(parent.storage, since(parent)).await?;
            }
            let changed = changed_tables(&self.before, &self.catalog).chain(parents);
            let read = changed.filter(|table| self.scope.locks.has_read(table.storage));
            let discarded = self.discarded().filter(|_| self.discardable.is_some());
            read.chain(discarded)
                .for_each(|table| exclude(table.storage, since(table)));
        }
        Ok(excluded)
    }

    /// The table that other transactions find under this number.
    pub(super) fn shared_table(&self, storage: u32) -> Option<&Table> {
        self.before.table_stored_at(storage)
    }

    async fn write_version(&self, storage: u32, since: u64) -> SqlResult<()> {
        let version = keys::table_version(storage);
        self.workspace
            .write_since(version, Some(Bytes::new()), since)
            .await
    }

    /// Whether the transaction has room for one more write of so many bytes.
    fn has_room(&self, more: usize) -> bool {
        let (keys, bytes) = self.workspace.write_totals();
        keys + SPARE_KEYS <= MAX_TXN_KEYS && bytes + more + SPARE_BYTES <= MAX_TXN_BYTES
    }

    /// Without the cluster version with locks, other nodes may not check markers, so a shared lock
    /// is enforced like an exclusive one.
    fn is_shared_lock(&self, row: &LockedRow) -> bool {
        row.mode <= LockMode::ForShare && self.workspace.snapshot().is_some()
    }

    /// Writes locked rows back as they are, or their markers, as long as they fit.
    async fn enforce_row_locks(&self, rows: &[LockedRow]) -> SqlResult<()> {
        let mut done = 0;
        'fitting: for chunk in rows.chunks(CHUNK).filter(|_| !is_broken(Rule::RowLock)) {
            let keys = chunk.iter().map(|row| row.key.clone()).collect();
            for (row, value) in chunk.iter().zip(self.workspace.get(keys, false).await?) {
                let LockedRow { key, since, .. } = row;
                if !self.has_room(key.len() + value.as_ref().map_or(0, Bytes::len)) {
                    break 'fitting;
                }
                if self.is_shared_lock(row) {
                    let marker = keys::share_marker(key, row.mode == LockMode::ForKeyShare, identifier());
                    if !is_broken(Rule::SharedMarker) {
                        self.workspace.delete(marker).await?;
                    }
                    self.workspace.check_key_since(key.clone(), *since);
                } else {
                    // Without a value, this transaction or a later one has deleted the row.
                    self.workspace.write_since(key.clone(), value, *since).await?;
                }
                done += 1;
            }
        }
        let mut tables = BTreeMap::new();
        for row in rows.iter().skip(done) {
            self.workspace.check_key_since(row.key.clone(), row.since);
            if let Some(storage) = keys::storage(&row.key).filter(|_| !is_broken(Rule::RowLock)) {
                let since = tables.entry(storage).or_insert(row.since);
                *since = row.since.min(*since);
            }
        }
        for (storage, since) in tables {
            self.write_version(storage, since).await?;
        }
        Ok(())
    }

    /// Where the guard keys do not fit, the version key serves: foreign keys check it too.
    async fn write_guards(&self) -> SqlResult<()> {
        if is_broken(Rule::GuardKey) {
            return Ok(());
        }
        let (guards, mut tables) = self.scope.locks.guards();
        for guard in guards {
            match self.workspace.is_unlimited() || self.has_room(guard.len()) {
                true => self.workspace.delete(guard).await?,
                false => tables.extend(keys::storage(&guard)),
            }
        }
        for storage in tables
            .into_iter()
            .filter(|storage| self.shared_table(*storage).is_some())
        {
            self.workspace
                .put(keys::table_version(storage), Bytes::new())
                .await?;
        }
        Ok(())
    }

    /// Waits until no other transaction uses these tables, for a change of their descriptors by the
    /// engine itself. Returns whether the snapshot is still current. If not, [`Engine::reopen`]
    /// gives one that is.
    ///
    /// [`Engine::reopen`]: super::Engine::reopen
    pub(super) async fn lock_for_change(&self, storages: &[u32]) -> SqlResult<bool> {
        let Some(snapshot) = self.locking_snapshot() else {
            return Ok(true);
        };
        let locks = storages
            .iter()
            .map(|storage| table_lock(*storage, LockMode::Exclusive));
        let waiting = Waiting {
            wait: LockWait::Briefly,
            tenure: Tenure::Firm,
            timeout_ms: 0,
        };
        let held = &self.scope.held;
        let grant = held.take(locks.collect(), Vec::new(), waiting).await?;
        held.prepare_commit(&*self.txn);
        let outdated = grant
            .map(|grant| grant.newest.0)
            .filter(|newest| *newest > snapshot);
        outdated.inspect(|newest| held.note_outdated(*newest));
        Ok(outdated.is_none())
    }

    /// Releases its locks at the owners.
    pub(super) async fn release_locks(&self) {
        self.scope.held.release_all().await;
    }
}

/// The range of a table's rows.
pub(super) fn rows_of(table: &Table) -> (Bytes, Bytes) {
    keys::entries(table.storage, table.primary().map_or(0, |index| index.id))
}

/// The tables of `before` that were altered or dropped, also if a later statement has undone that.
pub(super) fn changed_tables<'a>(before: &'a Catalog, after: &'a Catalog) -> impl Iterator<Item = &'a Table> {
    before.differing_tables(after)
}

/// The tables of `before` that new foreign keys refer to. Transactions that delete their rows
/// meanwhile do not know that they must look for referring ones.
pub(super) fn new_parents<'a>(before: &'a Catalog, after: &Catalog) -> Vec<&'a Table> {
    let mut parents = BTreeSet::new();
    for table in after.differing_tables(before) {
        let known = before.table(table.oid).map(|old| old.foreign_keys.as_slice());
        let is_new = |oid| known.unwrap_or_default().iter().all(|key| key.oid != oid);
        let new = table.foreign_keys.iter().filter(|key| is_new(key.oid));
        parents.extend(new.map(|key| key.to));
    }
    parents.into_iter().filter_map(|oid| before.table(oid)).collect()
}

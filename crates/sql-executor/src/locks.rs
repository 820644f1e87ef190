//! The row and table locks of a transaction.
//!
//! Taking one waits for nothing and sends nothing. The commit turns them into writes and checked
//! reads, so that transactions whose locks exclude each other conflict (`engine::locks`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use meridian_types::limits::{MAX_TXN_READ_BYTES, MAX_TXN_READS};

use super::Run;
use super::rows::row_key;
use meridian_sql_ir::expr::{Env, Row, eval_all};
use meridian_sql_ir::plan::{RowLock, TableMode};
use meridian_sql_types::{Datum, SqlResult};

/// Beyond these, row locks escalate to table locks. The commit must be able to check every locked
/// row, each with two bounds, beside the keys that it checks for other reasons.
const MAX_ROWS: usize = MAX_TXN_READS / 10 * 9;
const MAX_KEY_BYTES: usize = MAX_TXN_READ_BYTES / 3;
/// The same for the referenced rows of foreign keys that are validated.
const MAX_PARENTS: usize = MAX_TXN_READS / 2;

/// What a transaction has locked, and which tables it has read.
#[derive(Default)]
pub struct Locks(Mutex<State>);

#[derive(Default)]
struct State {
    rows: BTreeMap<Bytes, LockedRow>,
    key_bytes: usize,
    /// By the storage of the table, with the number of the lock.
    tables: BTreeMap<(u32, TableMode), usize>,
    /// Locks are numbered in the order in which they are first taken.
    next: usize,
    read: BTreeSet<u32>,
    /// How many referenced rows the validation of foreign keys has had checked one by one.
    parents: usize,
}

struct LockedRow {
    number: usize,
    /// The transaction has written the row since, which conflicts like the lock.
    is_written: bool,
}

impl State {
    fn lock_table(&mut self, storage: u32, mode: TableMode) {
        self.tables.entry((storage, mode)).or_insert(self.next);
        self.next += 1;
    }
}

impl Locks {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the table that is stored under this number.
    pub fn lock_table(&self, storage: u32, mode: TableMode) {
        self.state().lock_table(storage, mode);
    }

    /// Locks a row of this table.
    pub(super) fn lock_row(&self, storage: u32, key: Bytes) {
        let mut state = self.state();
        if state.rows.contains_key(&key) {
            return;
        }
        if state.rows.len() >= MAX_ROWS || state.key_bytes + key.len() > MAX_KEY_BYTES {
            return state.lock_table(storage, TableMode::Exclusive);
        }
        let row = LockedRow {
            number: state.next,
            is_written: false,
        };
        state.next += 1;
        state.key_bytes += key.len();
        state.rows.insert(key, row);
    }

    /// Whether the commit can check so many more referenced rows one by one.
    pub fn admit_parents(&self, count: usize) -> bool {
        let mut state = self.state();
        let fits = state.parents + count <= MAX_PARENTS;
        state.parents += if fits { count } else { 0 };
        fits
    }

    /// The transaction has written the row with this key.
    pub(super) fn note_written(&self, key: &Bytes) {
        if let Some(row) = self.state().rows.get_mut(key) {
            row.is_written = true;
        }
    }

    /// The transaction reads rows of this table.
    pub(super) fn note_read(&self, storage: u32) {
        self.state().read.insert(storage);
    }

    /// Whether the transaction has read rows of this table, also before a rollback to a savepoint:
    /// its client has seen them.
    pub fn has_read(&self, storage: u32) -> bool {
        self.state().read.contains(&storage)
    }

    /// Whether the row with this key is locked.
    pub fn has_row(&self, key: &Bytes) -> bool {
        self.state().rows.contains_key(key)
    }

    /// The locked rows that the transaction has not written.
    pub fn unwritten_rows(&self) -> Vec<Bytes> {
        let state = self.state();
        let rows = state.rows.iter().filter(|(_, row)| !row.is_written);
        rows.map(|(key, _)| key.clone()).collect()
    }

    /// The locked tables.
    pub fn tables(&self) -> Vec<(u32, TableMode)> {
        self.state().tables.keys().copied().collect()
    }

    /// What a savepoint keeps for [`Self::release_since`].
    pub fn mark(&self) -> usize {
        self.state().next
    }

    /// ROLLBACK TO SAVEPOINT: releases the later locks. Writes of the other rows may be undone.
    pub fn release_since(&self, mark: usize) {
        let mut state = self.state();
        state.tables.retain(|_, number| *number < mark);
        state.rows.retain(|_, row| {
            row.is_written = false;
            row.number < mark
        });
        state.key_bytes = state.rows.keys().map(Bytes::len).sum();
    }
}

impl Run {
    /// FOR UPDATE and FOR SHARE.
    pub(super) async fn lock_rows(&self, rows: &[Row], locks: &[RowLock], env: &Env) -> SqlResult<()> {
        for lock in locks {
            self.keep_definition(&lock.table).await?;
            for row in rows {
                let values = eval_all(&lock.key, row, env)?;
                // The row of an outer join may be missing.
                if !values.iter().any(Datum::is_null) {
                    self.transaction
                        .locks
                        .lock_row(lock.table.storage, row_key(&lock.table, &values));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_releases_later_locks_and_forgets_writes() {
        let locks = Locks::default();
        locks.lock_row(1, "early".into());
        locks.lock_table(2, TableMode::RowExclusive);
        let mark = locks.mark();
        locks.lock_row(1, "early".into());
        locks.lock_row(1, "late".into());
        locks.lock_table(2, TableMode::RowExclusive);
        locks.lock_table(2, TableMode::Exclusive);
        locks.note_written(&"early".into());
        assert_eq!(locks.unwritten_rows(), ["late"]);
        locks.release_since(mark);
        assert_eq!(locks.unwritten_rows(), ["early"]);
        assert_eq!(locks.tables(), [(2, TableMode::RowExclusive)]);
    }

    #[test]
    fn too_many_row_locks_become_a_table_lock() {
        let locks = Locks::default();
        for row in 0..MAX_ROWS {
            locks.lock_row(1, row.to_string().into());
        }
        assert_eq!(locks.tables(), []);
        locks.lock_row(7, "one more".into());
        assert_eq!(locks.tables(), [(7, TableMode::Exclusive)]);
        assert_eq!(locks.unwritten_rows().len(), MAX_ROWS);
    }
}

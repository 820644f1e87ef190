//! The locks that READ COMMITTED takes for what a statement writes.
//!
//! The statement runs first, and asks for all of them at its end, in one round trip. If one of
//! their keys has changed since its snapshot, it runs again while it holds them.
//!
//! One that changes many rows of a table locks the table instead. Many new keys are not locked at
//! all, so that loads run side by side. If two of them write the same key, the later commit fails.

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::SqlResult;
use meridian_types::{KeyRange, Lock, LockMode};

use super::{lock_on, span, table_lock};
use crate::Run;
use crate::run::lock;

/// A table is locked once a statement has changed more of its rows, or a transaction.
const MAX_STATEMENT_ROWS: usize = 4_096;
const MAX_TRANSACTION_ROWS: usize = 32_768;
/// A transaction with so many locks takes no more for new keys and referenced rows.
const MAX_LOCKS: usize = 32_768;
/// Further ranges are watched together with their whole tables.
const MAX_WATCHED: usize = 256;
/// A busy range could restart a statement for ever. The commit checks it in any case.
const WATCHED_ATTEMPTS: usize = 4;

/// The locks that a statement has yet to ask for.
#[derive(Default)]
pub(crate) struct WriteLocks {
    of_tables: Vec<Lock>,
    locks: Vec<Lock>,
    watched: Vec<KeyRange>,
    /// The tables that it changes.
    tables: Vec<Changed>,
}

struct Changed {
    storage: u32,
    rows: usize,
    /// How many of them it may lock one by one.
    allowed: usize,
}

impl WriteLocks {
    fn is_escalated(&self, key: &Bytes) -> bool {
        let is_table = |table: &&Changed| Some(table.storage) == keys::storage(key);
        self.tables
            .iter()
            .find(is_table)
            .is_some_and(|table| table.rows > table.allowed)
    }
}

impl Run {
    /// Notes a lock for the end of the statement.
    pub(crate) fn want_lock(&self, key: &Bytes, mode: LockMode) {
        if !self.locking.locks_writes {
            return;
        }
        let wanted = &mut *lock(&self.statement.write_locks);
        let has_room = || wanted.locks.len() + self.transaction.held.count() < MAX_LOCKS;
        let is_table = keys::index_of(key).is_none();
        // The locks of an earlier attempt must be asked for, or they end.
        let is_held = || self.transaction.held.has(&lock_on(key.clone(), mode));
        if is_table {
            // COPY and cascades ask for it again and again.
            let table = lock_on(key.clone(), mode);
            if !wanted.is_escalated(key) && !wanted.of_tables.contains(&table) {
                wanted.of_tables.push(table);
            }
        } else if !wanted.is_escalated(key) && (has_room() || self.attempt > 0 && is_held()) {
            wanted.locks.push(lock_on(key.clone(), mode));
        }
    }

    /// Notes the lock on a row that changes, or on its table if these are many.
    fn want_row_lock(&self, key: &Bytes, mode: LockMode) {
        let (wanted, storage) = (
            &mut *lock(&self.statement.write_locks),
            keys::storage(key).unwrap_or_default(),
        );
        if wanted.tables.iter().all(|table| table.storage != storage) {
            let earlier = lock(&self.transaction.locked_changes).get(&storage).copied();
            let allowed = MAX_TRANSACTION_ROWS
                .saturating_sub(earlier.unwrap_or(0))
                .min(MAX_STATEMENT_ROWS);
            wanted.tables.push(Changed {
                storage,
                rows: 0,
                allowed,
            });
        }
        let Some(table) = wanted.tables.iter_mut().find(|table| table.storage == storage) else {
            return;
        };
        table.rows += 1;
        if table.rows <= table.allowed {
            wanted.locks.push(lock_on(key.clone(), mode));
        } else if table.rows == table.allowed + 1 {
            // With the weaker lock on the table, two such statements would wait for each other.
            let is_elsewhere = |lock: &Lock| keys::storage(&lock.key.0) != Some(storage);
            wanted.locks.retain(is_elsewhere);
            wanted.of_tables.retain(is_elsewhere);
            wanted.of_tables.push(table_lock(storage, LockMode::Exclusive));
            wanted.watched.push(span(keys::table_contents(storage)));
        }
    }

    /// Notes that the statement changes a row.
    pub(crate) fn change_row(&self, key: &Bytes, mode: LockMode) {
        if self.locking.locks_writes {
            self.want_row_lock(key, mode);
        }
        // Without the cluster version with locks, holders of shared locks write the row instead.
        if self.locking.since > 0
            && let Some(markers) = self.transaction.locks.exclude_sharers(key, mode, self.since())
        {
            self.watch(markers);
        }
    }

    /// Notes keys whose change makes the statement outdated.
    pub(crate) fn watch(&self, (start, end): (Bytes, Bytes)) {
        if !self.locking.locks_writes || self.attempt >= WATCHED_ATTEMPTS {
            return;
        }
        let watched = &mut lock(&self.statement.write_locks).watched;
        if watched.len() < MAX_WATCHED {
            watched.push(span((start, end)));
        } else if let Some(table) = keys::storage(&start).map(|storage| span(keys::table_contents(storage)))
            && !watched.contains(&table)
        {
            watched.push(table);
        }
    }

    /// Waits for the locks that were noted. `is_shared`: whether other sessions can write the table
    /// with this number.
    pub async fn lock_writes(&self, env: &Env, is_shared: impl Fn(u32) -> bool) -> SqlResult<()> {
        let WriteLocks {
            of_tables: mut locks,
            locks: of_rows,
            watched,
            tables,
        } = std::mem::take(&mut *lock(&self.statement.write_locks));
        for table in tables
            .iter()
            .filter(|table| table.rows <= table.allowed && self.attempt == 0)
        {
            *lock(&self.transaction.locked_changes)
                .entry(table.storage)
                .or_default() += table.rows;
        }
        locks.extend(of_rows);
        let mut last = None;
        locks.retain(|lock| {
            let storage = keys::storage(&lock.key.0).unwrap_or_default();
            let known = last.filter(|(known, _)| *known == storage);
            last.insert(known.unwrap_or_else(|| (storage, is_shared(storage))))
                .1
        });
        self.wait_for(locks, watched, env).await
    }
}

//! The locks that READ COMMITTED takes for what a statement writes.
//!
//! The statement runs first, and asks for all of them at its end, in one round trip. If one of
//! their keys has changed since its snapshot, it runs again while it holds them.

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::SqlResult;
use meridian_types::limits::MAX_TXN_KEYS;
use meridian_types::{KeyRange, Lock, LockMode};

use super::{lock_on, span};
use crate::Run;
use crate::run::lock;

/// Only a bulk load, whose rows no other transaction sees, writes so much.
const MAX_LOCKS: usize = 3 * MAX_TXN_KEYS;
/// Further ranges are watched together with their whole tables.
const MAX_WATCHED: usize = 256;
/// A busy range could restart a statement for ever. The commit checks it in any case.
const WATCHED_ATTEMPTS: usize = 4;

/// The locks that a statement has yet to ask for.
#[derive(Default)]
pub(crate) struct WriteLocks {
    locks: Vec<Lock>,
    watched: Vec<KeyRange>,
}

impl Run {
    /// Notes a lock for the end of the statement.
    pub(crate) fn want_lock(&self, key: &Bytes, mode: LockMode) {
        if self.locking.locks_writes {
            let locks = &mut lock(&self.statement.write_locks).locks;
            if locks.len() < MAX_LOCKS {
                locks.push(lock_on(key.clone(), mode));
            }
        }
    }

    /// Notes that the statement changes a row.
    pub(crate) fn change_row(&self, key: &Bytes, mode: LockMode) {
        self.want_lock(key, mode);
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
        let WriteLocks { mut locks, watched } = std::mem::take(&mut *lock(&self.statement.write_locks));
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

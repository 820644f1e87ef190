//! Advisory locks.
//!
//! A session holds a lock in the store, until it releases it or ends. Its process prolongs that
//! every few seconds, so the lock of a process that has died ends soon after.
//!
//! ```text
//! take      holder = session, until = now + LEASE     one transaction, which conflicts with others
//! prolong   until = now + LEASE                       if the holder is still the session
//! release   neither
//! ```
//! A process may stand still for so long that another session gets the lock. Therefore each
//! transaction of a session that changes data also checks at its commit that nobody else has taken
//! the session's locks.
//!
//! Locks of transactions need no waiting: transactions with the same lock conflict, so that only
//! one of them commits on each snapshot.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::Run;
use super::waiting::{WaitingFunction, declare, void};
use meridian_sql_ir::catalog::keys::{self, AdvisoryLock};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Begin, Store};
use meridian_sql_types::error::state;
use meridian_sql_types::random::Random;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// How long a lock is held after it was taken or prolonged.
const LEASE_MICROS: i64 = 30_000_000;
/// The clocks of processes may differ by so much.
const MARGIN_MICROS: i64 = 5_000_000;
/// How often a session tries to get a lock that another one holds.
const WAIT_MS: u64 = 50;

/// The locks of a session.
pub struct SessionLocks {
    /// A random number, which names the session.
    owner: [u8; 16],
    held: Mutex<BTreeMap<AdvisoryLock, Held>>,
    /// Where locks go that the session has not released when it ends.
    left: Arc<Mutex<Vec<LeftLock>>>,
}

/// How often a session has taken a lock, and until when it has it.
#[derive(Clone, Copy, Debug)]
struct Held {
    count: u64,
    until: i64,
}

/// A lock of a session that has ended.
pub struct LeftLock {
    owner: [u8; 16],
    lock: AdvisoryLock,
}

/// Whether a session can take a lock, given who holds it until when.
fn is_free(owner: &[u8], holder: Option<&Bytes>, until: Option<&Bytes>, now: i64) -> bool {
    let until = until.and_then(|until| until.as_ref().try_into().ok());
    let until = until.map_or(0, i64::from_be_bytes);
    match holder {
        None => true,
        Some(holder) => **holder == *owner || until.saturating_add(MARGIN_MICROS) < now,
    }
}

impl SessionLocks {
    /// For a new session. `left`: where its locks go when it ends.
    pub fn new(left: Arc<Mutex<Vec<LeftLock>>>) -> Self {
        Self {
            owner: Random::default().bytes(),
            held: Mutex::default(),
            left,
        }
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<AdvisoryLock, Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The locks that the session holds now.
    pub fn all(&self) -> Vec<AdvisoryLock> {
        self.held().keys().copied().collect()
    }

    /// Lets the process release all locks soon.
    pub fn leave_all(&self) {
        let held = std::mem::take(&mut *self.held());
        let owner = self.owner;
        let left = held.into_keys().map(|lock| LeftLock { owner, lock });
        self.left
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(left);
    }

    /// Fails if another session has taken one of these locks from this one.
    pub async fn check(
        &self,
        txn: &dyn meridian_sql_ir::store::Transaction,
        locks: &[AdvisoryLock],
    ) -> SqlResult<()> {
        let held: Vec<AdvisoryLock> = {
            let held = self.held();
            locks
                .iter()
                .filter(|lock| held.contains_key(lock))
                .copied()
                .collect()
        };
        if held.is_empty() {
            return Ok(());
        }
        let keys = held.iter().map(|lock| keys::advisory(*lock, b'h')).collect();
        let holders = txn.get(keys, true).await?;
        match holders
            .iter()
            .all(|holder| holder.as_deref() == Some(&self.owner[..]))
        {
            true => Ok(()),
            false => Err(SqlError::new(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "another session has got an advisory lock of this one",
            )
            .detail("This server could not reach the cluster for too long to keep the lock.")
            .hint("Begin again with a new connection.")),
        }
    }

    /// Takes a lock. Returns whether it was free.
    async fn take(&self, store: &dyn Store, lock: AdvisoryLock, now: i64) -> SqlResult<bool> {
        if let Some(held) = self.held().get_mut(&lock) {
            held.count += 1;
            return Ok(true);
        }
        let (holder, until) = (keys::advisory(lock, b'h'), keys::advisory(lock, b'u'));
        let end = now.saturating_add(LEASE_MICROS);
        loop {
            let txn = store.begin(Begin::default()).await?;
            let found = txn.get(vec![holder.clone(), until.clone()], true).await?;
            let known = |position: usize| found.get(position).and_then(Option::as_ref);
            if !is_free(&self.owner, known(0), known(1), now) {
                txn.rollback().await;
                return Ok(false);
            }
            txn.put(holder.clone(), self.owner.to_vec().into()).await?;
            txn.put(until.clone(), end.to_be_bytes().to_vec().into()).await?;
            match txn.commit().await {
                Ok(()) => break,
                Err(error) if error.code == state::SERIALIZATION_FAILURE => {}
                Err(error) => return Err(error),
            }
        }
        self.held().insert(lock, Held { count: 1, until: end });
        Ok(true)
    }

    /// Gives a lock back. Returns whether the session had it.
    async fn release(&self, store: &dyn Store, lock: AdvisoryLock) -> SqlResult<bool> {
        {
            let mut held = self.held();
            let Some(found) = held.get_mut(&lock) else {
                return Ok(false);
            };
            found.count -= 1;
            if found.count > 0 {
                return Ok(true);
            }
            held.remove(&lock);
        }
        release(store, &self.owner, lock).await?;
        Ok(true)
    }

    /// Gives all locks back.
    async fn release_all(&self, store: &dyn Store) -> SqlResult<()> {
        let held = std::mem::take(&mut *self.held());
        for lock in held.into_keys() {
            release(store, &self.owner, lock).await?;
        }
        Ok(())
    }

    /// Whether no other session holds a lock.
    async fn is_free(&self, store: &dyn Store, lock: AdvisoryLock, now: i64) -> SqlResult<bool> {
        let txn = store.begin(Begin::default()).await?;
        let parts = vec![keys::advisory(lock, b'h'), keys::advisory(lock, b'u')];
        let found = txn.get(parts, false).await?;
        txn.rollback().await;
        let known = |position: usize| found.get(position).and_then(Option::as_ref);
        Ok(is_free(&self.owner, known(0), known(1), now))
    }

    /// Prolongs the locks that would end soon.
    pub async fn prolong(&self, store: &dyn Store, now: i64) -> SqlResult<()> {
        let due: Vec<AdvisoryLock> = {
            let held = self.held();
            let due = held
                .iter()
                .filter(|(_, held)| held.until < now + LEASE_MICROS / 3 * 2);
            due.map(|(lock, _)| *lock).collect()
        };
        for lock in due {
            let end = now.saturating_add(LEASE_MICROS);
            let txn = store.begin(Begin::default()).await?;
            let holder = txn.get(vec![keys::advisory(lock, b'h')], true).await?;
            if holder.first().and_then(Option::as_deref) != Some(&self.owner[..]) {
                // Lost. Transactions of the session find out at their commit.
                txn.rollback().await;
                continue;
            }
            txn.put(keys::advisory(lock, b'u'), end.to_be_bytes().to_vec().into())
                .await?;
            txn.commit().await?;
            if let Some(held) = self.held().get_mut(&lock) {
                held.until = end;
            }
        }
        Ok(())
    }
}

impl Drop for SessionLocks {
    fn drop(&mut self) {
        self.leave_all();
    }
}

async fn release(store: &dyn Store, owner: &[u8; 16], lock: AdvisoryLock) -> SqlResult<()> {
    let (holder, until) = (keys::advisory(lock, b'h'), keys::advisory(lock, b'u'));
    loop {
        let txn = store.begin(Begin::default()).await?;
        let found = txn.get(vec![holder.clone()], true).await?;
        if found.first().and_then(Option::as_deref) != Some(&owner[..]) {
            txn.rollback().await;
            return Ok(());
        }
        txn.delete(holder.clone()).await?;
        txn.delete(until.clone()).await?;
        match txn.commit().await {
            Ok(()) => return Ok(()),
            Err(error) if error.code == state::SERIALIZATION_FAILURE => {}
            Err(error) => return Err(error),
        }
    }
}

/// Releases the locks of sessions that have ended.
pub async fn release_left(store: &dyn Store, left: &Mutex<Vec<LeftLock>>) -> SqlResult<()> {
    loop {
        let next = left.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let Some(next) = next else { return Ok(()) };
        if let Err(error) = release(store, &next.owner, next.lock).await {
            // Otherwise it ends by itself.
            left.lock().unwrap_or_else(PoisonError::into_inner).push(next);
            return Err(error);
        }
    }
}

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("pg_advisory_lock", &[Oid::INT8], Oid::VOID),
        call: |run, env, args| Box::pin(run.advisory_lock(named_lock(args), env)),
    },
    WaitingFunction {
        descriptor: declare("pg_advisory_lock", &[Oid::INT4, Oid::INT4], Oid::VOID),
        call: |run, env, args| Box::pin(run.advisory_lock(named_lock(args), env)),
    },
    WaitingFunction {
        descriptor: declare("pg_advisory_xact_lock", &[Oid::INT8], Oid::VOID),
        call: |run, env, args| Box::pin(run.advisory_xact_lock(named_lock(args), env)),
    },
    WaitingFunction {
        descriptor: declare("pg_advisory_xact_lock", &[Oid::INT4, Oid::INT4], Oid::VOID),
        call: |run, env, args| Box::pin(run.advisory_xact_lock(named_lock(args), env)),
    },
    WaitingFunction {
        descriptor: declare("pg_try_advisory_lock", &[Oid::INT8], Oid::BOOL),
        call: |run, _, args| Box::pin(run.try_advisory_lock(named_lock(args))),
    },
    WaitingFunction {
        descriptor: declare("pg_try_advisory_lock", &[Oid::INT4, Oid::INT4], Oid::BOOL),
        call: |run, _, args| Box::pin(run.try_advisory_lock(named_lock(args))),
    },
    WaitingFunction {
        descriptor: declare("pg_advisory_unlock", &[Oid::INT8], Oid::BOOL),
        call: |run, _, args| Box::pin(run.advisory_unlock(named_lock(args))),
    },
    WaitingFunction {
        descriptor: declare("pg_advisory_unlock", &[Oid::INT4, Oid::INT4], Oid::BOOL),
        call: |run, _, args| Box::pin(run.advisory_unlock(named_lock(args))),
    },
    WaitingFunction {
        descriptor: declare("pg_advisory_unlock_all", &[], Oid::VOID),
        call: |run, _, _| Box::pin(run.advisory_unlock_all()),
    },
];

/// The lock that one `bigint` or two `integer`s name.
fn named_lock(args: &[Datum]) -> AdvisoryLock {
    let numbers = args.iter().filter_map(Datum::as_int);
    AdvisoryLock {
        has_two_parts: args.len() == 2,
        number: numbers
            .reduce(|high, low| (high << 32) | (low & 0xffff_ffff))
            .unwrap_or_default(),
    }
}

// A transaction that is replayed has already changed the locks of its session.
impl Run {
    async fn take_advisory(&self, lock: AdvisoryLock) -> SqlResult<bool> {
        Ok(self.is_repeated
            || self
                .session
                .locks
                .take(&*self.session.store, lock, self.now())
                .await?)
    }

    async fn try_advisory_lock(&self, lock: AdvisoryLock) -> SqlResult<Datum> {
        self.take_advisory(lock).await.map(Datum::Bool)
    }

    async fn advisory_lock(&self, lock: AdvisoryLock, env: &Env) -> SqlResult<Datum> {
        let began = self.now();
        while !self.take_advisory(lock).await? {
            self.wait_for_lock(began, env).await?;
        }
        Ok(void())
    }

    async fn advisory_xact_lock(&self, lock: AdvisoryLock, env: &Env) -> SqlResult<Datum> {
        let began = self.now();
        while !self
            .session
            .locks
            .is_free(&*self.session.store, lock, self.now())
            .await?
        {
            self.wait_for_lock(began, env).await?;
        }
        self.txn.get(vec![keys::advisory(lock, b'h')], true).await?;
        self.txn.delete(keys::advisory(lock, b'x')).await?;
        Ok(void())
    }

    /// Waits before the next attempt, unless `lock_timeout` has passed since `began`.
    async fn wait_for_lock(&self, began: i64, env: &Env) -> SqlResult<()> {
        let timeout_ms = env.context.settings.integer("lock_timeout");
        if timeout_ms > 0 && (self.now() - began) / 1_000 >= timeout_ms {
            return Err(SqlError::new(
                state::LOCK_NOT_AVAILABLE,
                "canceling statement due to lock timeout",
            ));
        }
        self.session.store.sleep(WAIT_MS).await;
        Ok(())
    }

    async fn advisory_unlock(&self, lock: AdvisoryLock) -> SqlResult<Datum> {
        Ok(Datum::Bool(
            self.is_repeated || self.session.locks.release(&*self.session.store, lock).await?,
        ))
    }

    async fn advisory_unlock_all(&self) -> SqlResult<Datum> {
        if !self.is_repeated {
            self.session.locks.release_all(&*self.session.store).await?;
        }
        Ok(void())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_end_after_their_lease() {
        let free = |holder: Option<u8>, until: i64, now: i64| {
            let holder = holder.map(|owner| Bytes::from(vec![owner; 16]));
            let until = Bytes::from(until.to_be_bytes().to_vec());
            is_free(&[1; 16], holder.as_ref(), Some(&until), now)
        };
        assert!(free(None, 100, 0));
        assert!(free(Some(1), 100, 0));
        assert!(!free(Some(2), 100, 0));
        assert!(!free(Some(2), 100, 100 + MARGIN_MICROS));
        assert!(free(Some(2), 100, 101 + MARGIN_MICROS));
    }
}

//! The advisory locks of a session.
//!
//! They often protect work outside of the database, so they must outlast the loss of an owner. A
//! session therefore also records each in the store, as a [`Claim`] of its node: one transaction
//! writes the holder and the stamp, and conflicts with others that take the lock.
//!
//! A process may stall or be cut off for so long that another session gets the lock. So a session
//! is terminated when a claim has expired, a second before others may take the lock. That relies on
//! clocks, so each commit that changes data also checks that the records are still the session's.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures::task::AtomicWaker;
use meridian_sql_ir::catalog::keys::{self, AdvisoryLock};
use meridian_sql_ir::liveness::{Claim, Liveness, OldRecord, Stamp};
use meridian_sql_ir::store::{Begin, Observer, Store, Transaction, read_range};
use meridian_sql_types::backends::Backend;
use meridian_sql_types::error::state;
use meridian_sql_types::random::Random;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Seldom, SqlError, SqlResult};
use meridian_types::{KeyRange, Lock, LockMode, LockWait, LockerId};
use parking_lot::Mutex;

use crate::locks::{HeldLocks, Tenure, Waiting, lock_on};
use crate::slots::Slots;

/// The term of a lock's claim.
const TERM_MICROS: i64 = 7_000_000;
/// A node with so many claims takes no further lock, because its lease must fit into one value.
const MAX_CLAIMS: usize = 100_000;
/// The allowance for clock skew between processes.
const MARGIN_MICROS: i64 = 2_000_000;
/// How often a session with locks looks at their claims.
const WATCH_MS: u64 = 250;
/// How many records one transaction deletes.
const CHUNK: usize = 1_000;
/// How many warnings wait for the client.
const MAX_WARNINGS: usize = 100;

/// Takes one lock if it is free.
pub(super) const TRY: LockWait = LockWait::Never {
    wanted: 1,
    unchanged_since: None,
};

/// An advisory lock in one of its two modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionLock {
    pub(super) name: AdvisoryLock,
    pub(super) is_shared: bool,
}

/// A random number, which names a session in records.
type Owner = [u8; 16];

impl SessionLock {
    pub(super) fn at_owner(self) -> Lock {
        let mode = if self.is_shared {
            LockMode::Share
        } else {
            LockMode::Exclusive
        };
        lock_on(keys::advisory(self.name, b'q'), mode)
    }

    /// The keys of its record: the holder, and the stamp.
    fn record_keys(self, owner: &[u8]) -> [Bytes; 2] {
        match self.is_shared {
            true => [b's', b't'].map(|part| [&keys::advisory(self.name, part), owner].concat().into()),
            false => [b'h', b'u'].map(|part| keys::advisory(self.name, part)),
        }
    }
}

/// The locks of a session.
pub struct SessionLocks {
    /// Those on replication slots.
    pub slots: Slots,
    store: Arc<dyn Store>,
    liveness: Arc<Liveness>,
    session: u64,
    /// Learns what the locks and commits of the session meet.
    pub observer: Option<Arc<dyn Observer>>,
    /// What is terminated if the session loses a lock.
    pub backend: Option<Arc<Backend>>,
    /// Wakes [`Self::lost`] when the session has a lock.
    watcher: AtomicWaker,
    /// Of the next locker: each transaction has one, and each advisory lock of the session.
    next_scope: AtomicU64,
    owner: Owner,
    held: Seldom<BTreeMap<SessionLock, Held>>,
    /// The locks that it has taken and released in one snapshot, with the timestamps of the
    /// releases. Taking such a lock again must not mistake these for the work of another holder.
    released: Mutex<(u64, BTreeMap<AdvisoryLock, u64>)>,
    warnings: Seldom<Vec<Notice>>,
    /// Where locks go that the session has not released when it ends.
    left: Arc<Mutex<Vec<LeftLock>>>,
}

/// How often a session has taken a lock, and what keeps it.
struct Held {
    count: u64,
    claim: Claim,
    /// The snapshot of the statement that took it.
    snapshot: u64,
    at_owner: HeldLocks,
}

/// A lock at the owner that has no record yet. Dropping it releases the lock.
pub(super) struct UnrecordedLock {
    at_owner: HeldLocks,
    /// The newest write of an earlier holder.
    newest: u64,
}

/// A lock of a session that has ended.
pub struct LeftLock {
    owner: Owner,
    lock: SessionLock,
}

/// Whether a claim has been without a renewal for half of its term.
pub(super) fn is_stale(claim: &Claim, now: i64) -> bool {
    claim.silence(now) > TERM_MICROS / 2
}

impl SessionLocks {
    /// For a new session. `left`: where its locks go when it ends.
    pub fn new(
        store: Arc<dyn Store>,
        liveness: Arc<Liveness>,
        session: u64,
        left: Arc<Mutex<Vec<LeftLock>>>,
    ) -> Self {
        Self {
            slots: Slots::new(store.clone(), session),
            store,
            liveness,
            session,
            observer: None,
            backend: None,
            watcher: AtomicWaker::new(),
            next_scope: AtomicU64::new(1),
            owner: Random::default().bytes(),
            held: Seldom::default(),
            released: Mutex::default(),
            warnings: Seldom::default(),
            left,
        }
    }

    /// A further holder of locks for this session.
    pub fn new_holder(&self) -> HeldLocks {
        let id = LockerId {
            session: self.session,
            scope: self.next_scope.fetch_add(1, Ordering::Relaxed),
        };
        HeldLocks::new(self.store.clone(), id, self.observer.clone())
    }

    /// The locks that the session holds now.
    pub fn all(&self) -> Vec<SessionLock> {
        self.held
            .read(|held| held.keys().copied().collect())
            .unwrap_or_default()
    }

    pub(super) fn warn(&self, notice: Notice) {
        let mut warnings = self.warnings.lock();
        if warnings.len() < MAX_WARNINGS {
            warnings.push(notice);
        }
    }

    /// The warnings for the client since the last call.
    pub fn take_warnings(&self) -> Vec<Notice> {
        self.warnings.take()
    }

    pub(super) fn holder_key(&self, named: SessionLock) -> Bytes {
        let [holder, _] = named.record_keys(&self.owner);
        holder
    }

    /// Terminates the session and fails, if the claim of one of its locks has expired.
    pub fn check_leases(&self, now: impl FnOnce() -> i64) -> SqlResult<()> {
        let now = LazyCell::new(now);
        let is_safe = |held: &Held| held.claim.silence(*now) <= TERM_MICROS + MARGIN_MICROS / 2;
        if self.held.read(|held| held.values().all(is_safe)).unwrap_or(true) {
            return Ok(());
        }
        let what = "terminating connection because it has lost an advisory lock";
        let error = SqlError::new(state::CONNECTION_FAILURE, what)
            .detail("This server could not renew the lock in time, so another session may have it.")
            .hint("Connect again, and take the lock again.");
        if let Some(backend) = &self.backend {
            backend.terminate_with(error.clone());
        }
        Err(error)
    }

    /// Returns when the session has lost a lock. Renewals cannot tell, because they hang while the
    /// process is cut off.
    pub async fn lost(&self, now: impl Fn() -> i64) -> SqlError {
        loop {
            let has_locks = poll_fn(|task| {
                self.watcher.register(task.waker());
                if self.held.read(BTreeMap::is_empty).unwrap_or(true) {
                    Poll::Pending
                } else {
                    Poll::Ready(())
                }
            });
            has_locks.await;
            if let Err(error) = self.check_leases(&now) {
                return error;
            }
            self.store.sleep(WATCH_MS).await;
        }
    }

    /// Fails if another session has taken one of these locks from this one.
    pub async fn check(&self, txn: &dyn Transaction, locks: &[SessionLock]) -> SqlResult<()> {
        if locks.is_empty() {
            return Ok(());
        }
        let keys: Vec<Bytes> = {
            let held = self.held.lock();
            let still_held = locks.iter().filter(|named| held.contains_key(named));
            still_held.map(|named| self.holder_key(*named)).collect()
        };
        if keys.is_empty() {
            return Ok(());
        }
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

    /// Takes a lock once more, if the session holds it.
    pub(super) fn take_again(&self, named: SessionLock) -> bool {
        self.held
            .lock()
            .get_mut(&named)
            .map(|held| held.count += 1)
            .is_some()
    }

    /// Takes the lock at its owner. `None`: it is not free.
    pub(super) async fn queue(
        &self,
        named: SessionLock,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Option<UnrecordedLock>> {
        let at_owner = self.new_holder();
        let grant = at_owner.take(vec![named.at_owner()], watched, waiting).await?;
        let is_busy = waiting.wait == TRY && grant.as_ref().is_some_and(|grant| grant.taken.is_empty());
        let newest = grant.map_or(0, |grant| grant.newest.0);
        Ok((!is_busy).then_some(UnrecordedLock { at_owner, newest }))
    }

    pub(super) async fn leave(&self, granted: UnrecordedLock) {
        granted.at_owner.release_all().await;
    }

    /// Keeps a lock that is recorded. Returns the newest write of an earlier holder.
    pub(super) fn hold(
        &self,
        named: SessionLock,
        granted: UnrecordedLock,
        claim: Claim,
        snapshot: u64,
    ) -> u64 {
        let held = Held {
            count: 1,
            claim,
            snapshot,
            at_owner: granted.at_owner,
        };
        self.held.lock().insert(named, held);
        self.watcher.wake();
        let (_, released) = &*self.released.lock();
        if released.get(&named.name) == Some(&granted.newest) {
            0
        } else {
            granted.newest
        }
    }

    /// The keys and stamps of the expired records in the way. `None`: one has not expired.
    async fn obstacles(
        &self,
        txn: &dyn Transaction,
        named: SessionLock,
        now: i64,
    ) -> SqlResult<Option<Vec<([Bytes; 2], Stamp)>>> {
        let [exclusive, shared] = [false, true].map(|is_shared| SessionLock { is_shared, ..named });
        let part = |part| keys::advisory(named.name, part);
        let (mut others, record) = (Vec::new(), exclusive.record_keys(&[]));
        if let [Some(holder), stamp] = txn.get(record.to_vec(), false).await?.as_slice()
            && **holder != self.owner
        {
            others.push((record, Stamp::decode(stamp.as_deref().unwrap_or_default())));
        }
        if !named.is_shared {
            for (key, stamp) in read_range(txn, (part(b't'), part(b'u'))).await? {
                let holder = key.get(part(b't').len()..).unwrap_or_default();
                if *holder != self.owner {
                    others.push((shared.record_keys(holder), Stamp::decode(&stamp)));
                }
            }
        }
        for (_, stamp) in &others {
            if !stamp.has_expired(txn, TERM_MICROS, now - MARGIN_MICROS).await? {
                return Ok(None);
            }
        }
        Ok(Some(others))
    }

    /// Whether no other session has a record that excludes this lock.
    pub(super) async fn is_free(&self, named: SessionLock, now: i64) -> SqlResult<bool> {
        let txn = self.store.begin(Begin::default()).await?;
        Ok(self.obstacles(&*txn, named, now).await?.is_some())
    }

    /// Writes the record of a lock, and returns its claim and whether it has replaced an expired
    /// one. `None`: the lock is not free.
    pub(super) async fn record(&self, named: SessionLock, now: i64) -> SqlResult<Option<(Claim, bool)>> {
        if self.liveness.claim_count() >= MAX_CLAIMS {
            return Err(SqlError::new(
                state::OUT_OF_MEMORY,
                "too many session advisory locks on this server",
            )
            .hint("Release some, or use pg_advisory_xact_lock."));
        }
        let part = |part| keys::advisory(named.name, part);
        let mut begin = Begin::default();
        loop {
            let txn = self.store.begin(begin).await?;
            let Some(expired) = self.obstacles(&*txn, named, now).await? else {
                return Ok(None);
            };
            let was_expired = !expired.is_empty();
            for (record, stamp) in expired {
                stamp.revoke(&*txn).await?;
                for key in record {
                    txn.delete(key).await?;
                }
            }
            match named.is_shared {
                true => txn.check_at_commit(part(b'h')).await?,
                false => txn.check_range(part(b's'), part(b't')).await?,
            }
            let [holder, stamp] = named.record_keys(&self.owner);
            let owner = Bytes::copy_from_slice(&self.owner);
            let claim = self.liveness.claim(&*txn, TERM_MICROS);
            txn.put(holder.clone(), owner.clone()).await?;
            txn.put(stamp.clone(), claim.stamp.encode()).await?;
            let record = OldRecord {
                holder: Some((holder, owner)),
                ..OldRecord::new(&self.store, stamp)
            };
            match txn.commit().await {
                Err(error) if error.is_refusal() => begin = Begin::after(&error),
                result => return result.map(|()| Some((claim.or_renewing(record), was_expired))),
            }
        }
    }

    /// Releases a lock once. Returns whether the session had it.
    pub(super) async fn release(&self, named: SessionLock, snapshot: u64) -> SqlResult<bool> {
        let released = {
            let mut held = self.held.lock();
            let Some(found) = held.get_mut(&named) else {
                return Ok(false);
            };
            found.count -= 1;
            if found.count > 0 {
                return Ok(true);
            }
            held.remove(&named)
        };
        let Some(released) = released else {
            return Ok(false);
        };
        // The record goes first, so that the next in the queue finds none.
        delete_records(&*self.store, &[(self.owner, named)]).await?;
        if snapshot > 0 && released.snapshot == snapshot {
            let waiting = Waiting {
                wait: TRY,
                tenure: Tenure::Firm,
                timeout_ms: 0,
            };
            let asked = released
                .at_owner
                .take(vec![named.at_owner()], super::traces(named.name), waiting);
            let newest = asked.await.ok().flatten().map(|grant| grant.newest.0);
            let (known, all) = &mut *self.released.lock();
            if std::mem::replace(known, snapshot) != snapshot {
                all.clear();
            }
            all.extend(newest.map(|newest| (named.name, newest)));
        }
        released.at_owner.release_all().await;
        Ok(true)
    }

    /// Releases all locks.
    pub async fn release_all(&self) -> SqlResult<()> {
        let locks = self.held.take();
        let records: Vec<_> = locks.keys().map(|named| (self.owner, *named)).collect();
        delete_records(&*self.store, &records).await?;
        futures::future::join_all(locks.values().map(|held| held.at_owner.release_all())).await;
        Ok(())
    }
}

impl Drop for SessionLocks {
    fn drop(&mut self) {
        let (held, owner) = (self.held.take(), self.owner);
        self.left
            .lock()
            .extend(held.into_keys().map(|lock| LeftLock { owner, lock }));
    }
}

/// Deletes records, except those that another session has taken.
async fn delete_records(store: &dyn Store, records: &[(Owner, SessionLock)]) -> SqlResult<()> {
    for chunk in records.chunks(CHUNK) {
        let keys: Vec<[Bytes; 2]> = chunk
            .iter()
            .map(|(owner, named)| named.record_keys(owner))
            .collect();
        let mut begin = Begin::default();
        loop {
            let txn = store.begin(begin).await?;
            // Taking a record over writes both of its keys, so that conflicts with this.
            let holders = txn.get(keys.iter().map(|[holder, _]| holder.clone()).collect(), false);
            for (((owner, _), [holder, stamp]), found) in chunk.iter().zip(&keys).zip(holders.await?) {
                if found.as_deref() == Some(&owner[..]) {
                    txn.delete(holder.clone()).await?;
                    txn.delete(stamp.clone()).await?;
                }
            }
            match txn.commit().await {
                Err(error) if error.is_refusal() => begin = Begin::after(&error),
                result => break result?,
            }
        }
    }
    Ok(())
}

/// Releases the locks of sessions that have ended. After an error, their claims expire. A
/// cancelled call leaves them to the next. Calls must not overlap.
pub async fn release_left(store: &dyn Store, left: &Mutex<Vec<LeftLock>>) -> SqlResult<()> {
    let records: Vec<_> = left.lock().iter().map(|left| (left.owner, left.lock)).collect();
    let result = delete_records(store, &records).await;
    left.lock().drain(..records.len());
    result
}

//! The advisory locks of a session.
//!
//! They often protect work outside of the database, so they must outlast the loss of an owner. A
//! session therefore also records each in the store, as a [`Claim`] of its node: one transaction
//! writes the holder and the stamp, and conflicts with others that take the lock.
//!
//! A process may stall or be cut off for so long that another session gets the lock. So a session
//! is terminated when a claim has expired, a second before others may take the lock. That relies on
//! clocks, so each commit that changes data also checks that the records are still the session's.
//!
//! A lock that is only held costs no writes: its claim lets a guarded lease rest, and the renewals
//! of its lasting locker wake no range (R23e).
//!
//! The first attempt to write a record travels beside the request for the lock, so a free lock
//! takes one round trip. That *early* commit must not disturb a holder:
//!
//! | if | then |
//! |---|---|
//! | another session has the lock, or may reclaim it from a new owner | the owner refuses the commit, which is cautious and checks the lock's key (R24) |
//! | the commit passes, but the lock is not granted | the session deletes the record, for which the holder may be waiting |
//! | another holder has ended since the statement's snapshot | the commit conflicts, because the grant may name the record instead of that holder's work |
//!
//! In these cases the record is written after the grant.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, join, select};
use futures::task::AtomicWaker;
use meridian_sql_ir::catalog::keys::{self, AdvisoryLock};
use meridian_sql_ir::liveness::{Claim, Liveness, OldRecord, Stamp};
use meridian_sql_ir::store::{Attempts, Begin, CommitOptions, Observer, Store, Transaction, read_range};
use meridian_sql_types::backends::Backend;
use meridian_sql_types::error::state;
use meridian_sql_types::random::Random;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Seldom, SqlError, SqlResult};
use meridian_types::{KeyRange, Lock, LockMode, LockOutcome, LockRequest, LockWait, LockerId};

use super::handover::{NO_SNAPSHOT, excluding_traces};
use super::release::{Release, Releases, delete_records};
use crate::locks::{HeldLocks, Waiting, lock_on};
use crate::slots::{Claimant, Slots};

/// The term of a lock's claim.
const TERM_MICROS: i64 = 7_000_000;
/// A node with so many claims takes no further lock, because its lease must fit into one value.
const MAX_CLAIMS: usize = 100_000;
/// The allowance for clock skew between processes.
const MARGIN_MICROS: i64 = 2_000_000;
/// The longest silence of a claim that its session survives.
const SAFE_MICROS: i64 = TERM_MICROS + MARGIN_MICROS / 2;
/// The shortest and the longest pause before a session with locks looks at their claims again. The
/// longest is less than what a new claim has left.
const MIN_WATCH_MS: i64 = 250;
const MAX_WATCH_MS: i64 = 2_000;
/// For how long an early record waits for the grant, which normally comes first.
const GRANT_MS: u64 = 50;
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
pub(super) type Owner = [u8; 16];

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
    pub(super) fn record_keys(self, owner: &[u8]) -> [Bytes; 2] {
        match self.is_shared {
            true => b"st".map(|part| [&keys::advisory(self.name, part), owner].concat().into()),
            false => b"hu".map(|part| keys::advisory(self.name, part)),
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
    pub(super) owner: Owner,
    held: Seldom<BTreeMap<SessionLock, Held>>,
    warnings: Seldom<Vec<Notice>>,
    /// Those of all sessions of its database.
    pub(crate) releases: Releases,
}

/// How often a session has taken a lock, and what keeps it.
struct Held {
    count: u64,
    claim: Claim,
    /// A snapshot that has the work of its earlier holders.
    seen_from: u64,
    at_owner: AtOwner,
}

/// Holds one lock at its owner.
pub(super) struct AtOwner {
    pub(super) id: LockerId,
    pub(super) held: HeldLocks,
}

impl AtOwner {
    /// Whether the owner is in another region, so that a further request for the lock is not
    /// awaited (R23b). This waits if an owner in this region has lost the lock to another session.
    pub(super) async fn is_far(&self, named: SessionLock) -> bool {
        let Some(locker) = self.held.commit_options().locker else {
            return false;
        };
        let request = LockRequest {
            locks: vec![named.at_owner()],
            watched: Vec::new(),
            wait: LockWait::Patiently,
            is_firm: true,
        };
        let outcome = locker.lock_unawaited(request, None, &|_, _| ()).await;
        matches!(outcome, Ok(LockOutcome::Granted(grant)) if !grant.taken.is_empty())
    }
}

/// A lock at the owner that has no record yet. Dropping it releases the lock.
pub(super) struct UnrecordedLock {
    at_owner: AtOwner,
    /// The newest write of an earlier holder.
    pub(super) newest: u64,
}

/// The record of a lock.
pub(super) struct Record {
    pub(super) claim: Claim,
    /// It has replaced an expired one.
    pub(super) has_followed: bool,
    /// Its commit has proven that the statement's snapshot lacks no work of earlier holders.
    pub(super) proves_snapshot: bool,
    /// The timestamp of its commit. That snapshot has the work of all earlier holders.
    pub(super) at: Option<u64>,
}

fn committed_at(txn: &dyn Transaction) -> Option<u64> {
    txn.validation()?.committed_at()
}

/// Whether a claim has been without a renewal for half of its term.
pub(super) fn is_stale(claim: &Claim, now: i64) -> bool {
    claim.silence(now) > TERM_MICROS / 2
}

impl SessionLocks {
    /// For a new session.
    pub fn new(store: Arc<dyn Store>, claimant: Arc<Claimant>, session: u64, releases: Releases) -> Self {
        Self {
            liveness: claimant.liveness.clone(),
            slots: Slots::new(store.clone(), claimant, session),
            store,
            session,
            observer: None,
            backend: None,
            watcher: AtomicWaker::new(),
            next_scope: AtomicU64::new(1),
            owner: Random::default().bytes(),
            held: Seldom::default(),
            warnings: Seldom::default(),
            releases,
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

    fn new_at_owner(&self) -> AtOwner {
        let id = LockerId::lasting(self.session, self.next_scope.fetch_add(1, Ordering::Relaxed));
        let held = HeldLocks::new(self.store.clone(), id, self.observer.clone());
        AtOwner { id, held }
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

    /// The longest [`Claim::silence`] of its locks.
    fn silence(&self, now: impl FnOnce() -> i64) -> i64 {
        let now = LazyCell::new(now);
        let silence = |held: &Held| held.claim.silence(*now);
        let longest = self.held.read(|held| held.values().map(silence).max());
        longest.flatten().unwrap_or_default()
    }

    /// Terminates the session and fails, if the claim of one of its locks has expired.
    pub fn check_leases(&self, now: impl FnOnce() -> i64) -> SqlResult<()> {
        if self.silence(now) <= SAFE_MICROS {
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
            let left_ms = SAFE_MICROS.saturating_sub(self.silence(&now)) / 1_000;
            let pause_ms = left_ms.clamp(MIN_WATCH_MS, MAX_WATCH_MS);
            self.store.sleep(pause_ms.unsigned_abs()).await;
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

    /// A commit of the session may yet take effect, so no snapshot is known to have its work.
    pub fn note_doubtful_commit(&self) {
        for held in self.held.lock().values_mut() {
            held.seen_from = NO_SNAPSHOT;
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

    pub(super) fn has(&self, named: SessionLock) -> bool {
        self.held.is_used_and(|held| held.contains_key(&named))
    }

    /// Takes the lock at its owner. `None`: it is not free.
    pub(super) async fn queue(
        &self,
        named: SessionLock,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Option<UnrecordedLock>> {
        let at_owner = self.new_at_owner();
        let grant = at_owner
            .held
            .take(vec![named.at_owner()], watched, waiting)
            .await?;
        let is_busy = waiting.wait == TRY && grant.as_ref().is_some_and(|grant| grant.taken.is_empty());
        let newest = grant.map_or(0, |grant| grant.newest.0);
        Ok((!is_busy).then_some(UnrecordedLock { at_owner, newest }))
    }

    pub(super) async fn leave(&self, granted: UnrecordedLock) {
        granted.at_owner.held.release_all().await;
    }

    /// Keeps a lock that is recorded. The snapshot `seen_from` has the work of its earlier holders.
    pub(super) fn hold(&self, named: SessionLock, granted: UnrecordedLock, claim: Claim, seen_from: u64) {
        claim.allow_guarded_rest();
        let held = Held {
            count: 1,
            claim,
            seen_from,
            at_owner: granted.at_owner,
        };
        self.held.lock().insert(named, held);
        self.watcher.wake();
    }

    /// Deletes the records in the way. Returns whether there are any. `None`: one has not expired.
    async fn delete_expired(
        &self,
        txn: &dyn Transaction,
        named: SessionLock,
        now: i64,
    ) -> SqlResult<Option<bool>> {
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
        let has_expired = !others.is_empty();
        for (record, stamp) in others {
            stamp.revoke(txn).await?;
            for key in record {
                txn.delete(key).await?;
            }
        }
        Ok(Some(has_expired))
    }

    /// Deletes the expired records that exclude a lock, so that their holders leave a trace.
    /// Returns the timestamp of that, or 0 if there are none. `None`: the lock is not free.
    pub(super) async fn clear_expired(&self, named: SessionLock, now: i64) -> SqlResult<Option<u64>> {
        let mut attempts = Attempts::unlimited();
        loop {
            let txn = self.store.begin(attempts.begin).await?;
            match self.delete_expired(&*txn, named, now).await? {
                None => return Ok(None),
                Some(false) => return Ok(Some(0)),
                Some(true) => {}
            }
            match txn.commit().await {
                Err(error) if attempts.retry_after(&error) => {}
                result => break result.map(|()| Some(committed_at(&*txn).unwrap_or_default())),
            }
        }
    }

    /// Writes the record of a lock in a transaction. `None`: the lock is not free.
    async fn write_record(
        &self,
        txn: &dyn Transaction,
        named: SessionLock,
        now: i64,
    ) -> SqlResult<Option<Record>> {
        if self.liveness.claim_count() >= MAX_CLAIMS {
            return Err(SqlError::new(
                state::OUT_OF_MEMORY,
                "too many session advisory locks on this server",
            )
            .hint("Release some, or use pg_advisory_xact_lock."));
        }
        let Some(has_followed) = self.delete_expired(txn, named, now).await? else {
            return Ok(None);
        };
        let part = |part| keys::advisory(named.name, part);
        match named.is_shared {
            true => txn.check_at_commit(part(b'h')).await?,
            false => txn.check_range(part(b's'), part(b't')).await?,
        }
        let [holder, stamp] = named.record_keys(&self.owner);
        let claim = self.liveness.claim(txn, TERM_MICROS);
        txn.put(holder, Bytes::copy_from_slice(&self.owner)).await?;
        txn.put(stamp, claim.stamp.encode()).await?;
        Ok(Some(Record {
            claim,
            has_followed,
            proves_snapshot: false,
            at: None,
        }))
    }

    /// Records a lock that its owner has granted. `None`: the lock is not free.
    pub(super) async fn record(&self, named: SessionLock, now: i64) -> SqlResult<Option<Record>> {
        let mut attempts = Attempts::unlimited();
        let (record, at) = loop {
            let txn = self.store.begin(attempts.begin).await?;
            let Some(record) = self.write_record(&*txn, named, now).await? else {
                return Ok(None);
            };
            match txn.commit().await {
                Err(error) if attempts.retry_after(&error) => {}
                result => break result.map(|()| (record, committed_at(&*txn)))?,
            }
        };
        let [holder, stamp] = named.record_keys(&self.owner);
        let old = OldRecord {
            holder: Some((holder, Bytes::copy_from_slice(&self.owner))),
            ..OldRecord::new(&self.store, stamp)
        };
        Ok(Some(Record {
            claim: record.claim.or_renewing(old),
            at,
            ..record
        }))
    }

    /// Tries once to record a lock that may not be granted. It fails if a holder that excludes this
    /// one has ended after `since`. The cluster version must have cautious commits.
    async fn record_early(
        &self,
        named: SessionLock,
        since: Option<u64>,
        now: i64,
    ) -> SqlResult<Option<Record>> {
        let cautious = LockerId {
            session: self.session,
            scope: LockerId::CAUTIOUS_SCOPE,
        };
        let begin = Begin {
            min_start: since,
            ..Begin::default()
        };
        let txn = self.store.begin(begin).await?;
        let (Some(locker), Some(validation)) = (self.store.locker(cautious), txn.validation()) else {
            return Ok(None);
        };
        let Some(record) = self.write_record(&*txn, named, now).await? else {
            return Ok(None);
        };
        let Some(checked_since) = since.or(validation.snapshot()) else {
            return Ok(None);
        };
        let (mut single, ranges) = excluding_traces(named);
        single.push(named.at_owner().key.0);
        single.sort();
        validation.set_commit_options(CommitOptions {
            locker: Some(locker),
            fails_if_locked: true,
            ..CommitOptions::default()
        });
        let checks = vec![(checked_since, (single, ranges))];
        validation.commit_with(Vec::new(), checks, &|| ()).await?;
        Ok(Some(Record {
            proves_snapshot: since.is_some(),
            at: committed_at(&*txn),
            ..record
        }))
    }

    /// Awaits [`Self::queue`], and meanwhile tries [`Self::record_early`]. Only a granted lock
    /// keeps its record.
    pub(super) async fn record_beside(
        &self,
        queued: impl Future<Output = SqlResult<Option<UnrecordedLock>>>,
        named: SessionLock,
        since: Option<u64>,
        now: i64,
    ) -> (SqlResult<Option<UnrecordedLock>>, Option<Record>) {
        let (on_grant, is_granted) = oneshot::channel();
        let granted = async move {
            let granted = queued.await;
            if matches!(granted, Ok(Some(_))) {
                _ = on_grant.send(());
            }
            granted
        };
        let recorded = async {
            // An error that lasts is reported by the attempt after the grant.
            let record = self
                .record_early(named, since, now)
                .await
                .inspect_err(|error| tracing::debug!(%error, "a lock is recorded only after its grant"))
                .ok()??;
            if let Either::Left((Ok(()), _)) = select(is_granted, self.store.sleep(GRANT_MS)).await {
                return Some(record);
            }
            drop(record);
            if let Err(error) = delete_records(&*self.store, self.owner, &[named]).await {
                tracing::warn!(%error, "the record of an advisory lock is left to expire");
            }
            None
        };
        join(granted, recorded).await
    }

    fn release_of(&self, locks: BTreeMap<SessionLock, Held>, snapshot: Option<u64>) -> Release {
        Release {
            store: self.store.clone(),
            owner: self.owner,
            records: locks.keys().copied().collect(),
            seen_from: locks.values().map(|held| held.seen_from).collect(),
            at_owners: locks.into_values().map(|held| held.at_owner).collect(),
            snapshot,
        }
    }

    /// Releases a lock once. Returns whether the session had it. `snapshot`: a fresh one.
    pub(super) async fn release(&self, named: SessionLock, snapshot: Option<u64>) -> SqlResult<bool> {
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
        let release = self.release_of([(named, released)].into(), snapshot);
        self.releases.start(release).await.map(|()| true)
    }

    /// Releases all locks. `snapshot`: a fresh one.
    pub async fn release_all(&self, snapshot: Option<u64>) -> SqlResult<()> {
        let locks = self.held.take();
        if locks.is_empty() {
            return Ok(());
        }
        self.releases.start(self.release_of(locks, snapshot)).await
    }
}

impl Drop for SessionLocks {
    fn drop(&mut self) {
        let locks = self.held.take();
        if !locks.is_empty() {
            // A commit of the session may still be under way.
            let mut release = self.release_of(locks, Some(NO_SNAPSHOT));
            // The owners must not keep the locks until a job has started the release.
            release.at_owners.clear();
            self.releases.leave(release);
        }
    }
}

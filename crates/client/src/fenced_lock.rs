//! Locks with fencing tokens, and leader election. Both are a key with a lease, whose commit
//! timestamp is the token; kv.proto has the steps for other clients.

use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::shorten::ShortKey;
use meridian_rpc::{Backoff, KvError};
use meridian_types::{Key, KeyRange, Timestamp};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::execute::Execute;
use crate::lease::{Expiry, LeaseId, OUTAGE_PAUSE, is_temporary};
use crate::txn::{Txn, Versioned};

/// The initial and the maximum backoff for polling a key. It has jitter, so that few waiters race
/// for a lock that has become free.
const POLL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// A lock, or the leadership of an election, that this program has won. A task renews its lease.
/// Dropping it releases the lock in the background.
///
/// A holder can lose it at any moment without noticing, for example while its process is paused. So
/// let each transaction check it with [`Self::guard`], and give other systems the
/// [token](Self::token). It has nothing to do with the row locks of a [`Locker`](crate::Locker).
///
/// ```no_run
/// # use meridian_client::{Client, Error};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let lock = client.fenced_lock("locks/report", std::time::Duration::from_secs(10)).await?;
/// let held = &lock;
/// client
///     .transact(|txn| async move {
///         held.guard(&txn).await?;
///         txn.put("report", "done").await
///     })
///     .await?;
/// lock.release().await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub struct FencedLock {
    key: Key,
    token: Timestamp,
    lease: LeaseId,
    /// The lease cannot expire before this. Closed when the lock is certainly lost.
    valid_until: watch::Receiver<Instant>,
    stops_keeper: DropGuard,
    keeper: JoinHandle<Result<bool>>,
}

impl FencedLock {
    /// The key of the lock.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The fencing token: higher than those of all earlier holders. Another system can refuse a
    /// request whose token is below the highest that it has seen.
    pub fn token(&self) -> Timestamp {
        self.token
    }

    /// Its lease. Further keys that are attached to it end together with the lock.
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// Lets the transaction commit only while the lock is held. Its commit timestamp then lies
    /// below the token of every later holder.
    ///
    /// # Errors
    /// [`KvError::PreconditionFailed`] if the lock is lost.
    pub async fn guard(&self, txn: &Txn) -> Result<()> {
        txn.check_version(self.key.clone(), self.token).await
    }

    /// An [`Execute`] with the same guard, as its first precondition.
    pub fn guarded(&self) -> Execute {
        Execute::new().if_version(self.key.clone(), self.token)
    }

    /// Returns when the lock is lost, or may be because no renewal has succeeded for a period. In
    /// that case the renewals go on, and guards still decide exactly.
    pub async fn lost(&self) {
        let mut valid_until = self.valid_until.clone();
        loop {
            let until = *valid_until.borrow_and_update();
            if !matches!(timeout_at(until, valid_until.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Releases the lock, or resigns. After an error it ends when its lease expires.
    pub async fn release(self) -> Result<()> {
        drop(self.stops_keeper);
        let stopped = |error| KvError::internal(format!("the task that renews a lock has stopped: {error}"));
        self.keeper.await.map_err(stopped)?.map(drop)
    }
}

impl Client {
    /// Waits until the key has no value, and takes it as a lock. If this program dies, the lock
    /// ends after `ttl`: at least a second. Waiters are served in no particular order.
    ///
    /// It has no deadline, and keeps trying during an outage: drop the future to give up.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the user may not read and write the key, or it has a value that
    /// never expires.
    pub async fn fenced_lock(&self, key: impl Into<Key>, ttl: Duration) -> Result<FencedLock> {
        self.campaign(key, Bytes::new(), ttl).await
    }

    /// Like [`Self::fenced_lock`], but returns `None` if the lock is held.
    pub async fn try_fenced_lock(&self, key: impl Into<Key>, ttl: Duration) -> Result<Option<FencedLock>> {
        self.try_campaign(key.into(), Bytes::new(), ttl).await
    }

    /// Waits until this program is the leader of the election at `key`: like [`Self::fenced_lock`],
    /// with a value that others can read, such as an address.
    pub async fn campaign(
        &self,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<FencedLock> {
        let (key, value): (Key, Bytes) = (key.into(), value.into());
        loop {
            match self.try_campaign(key.clone(), value.clone(), ttl).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => {
                    if let Ok(Some(leader)) = self.leader(key.clone()).await {
                        self.leader_change(key.clone(), Some(leader.timestamp)).await?;
                    }
                }
                Err(error) if is_temporary(&error) => sleep(OUTAGE_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// The value of the leader or holder of a key, with its fencing token as the timestamp.
    pub async fn leader(&self, key: impl Into<Key>) -> Result<Option<Versioned>> {
        let read = Execute::new().get(key);
        Ok(self.execute(&read).await?.values.pop().flatten())
    }

    /// Waits until the token of [`Self::leader`] differs from `known`, and returns the leader then.
    /// It has no deadline, and can miss a leader that lasts for less than half a second.
    pub async fn leader_change(
        &self,
        key: impl Into<Key>,
        known: Option<Timestamp>,
    ) -> Result<Option<Versioned>> {
        let key: Key = key.into();
        let mut backoff = Backoff::full_jitter(POLL.0, POLL.1);
        loop {
            match self.leader(key.clone()).await {
                Ok(leader) if leader.as_ref().map(|leader| leader.timestamp) != known => return Ok(leader),
                Err(error) if !is_temporary(&error) => return Err(error),
                _ => sleep(self.inner.random.delay(&mut backoff, None)).await,
            }
        }
    }

    async fn try_campaign(&self, key: Key, value: Bytes, ttl: Duration) -> Result<Option<FencedLock>> {
        if let Some(holder) = self.leader(key.clone()).await? {
            return self.check_expires(key, holder.timestamp).await.map(|()| None);
        }
        let began = Instant::now();
        let lease = self.grant_lease(ttl).await?;
        let take = Execute::new()
            .if_exists(key.clone(), false)
            .put(key.clone(), value);
        let take = take.expire(key.clone(), Expiry::Lease(lease));
        let token = match self.execute(&take).await {
            Ok(taken) => taken.committed.timestamp,
            Err(error) => {
                // This also releases a lock whose commit has an unknown outcome.
                let revoked = self.revoke_lease(lease).await;
                let is_held = matches!(error, Error::Kv(KvError::PreconditionFailed { .. }));
                return match (is_held, revoked) {
                    (true, _) => Ok(None),
                    (_, Ok(false)) => {
                        Err(KvError::unavailable("the lease ended before the lock was taken").into())
                    }
                    // The lease may have ended too, so the refusal need not be final.
                    (_, Err(outage)) if error.is_definite() && is_temporary(&outage) => Err(outage),
                    _ => Err(error),
                };
            }
        };
        let (sender, valid_until) = watch::channel(began + ttl);
        let stop = CancellationToken::new();
        let keeper = Keeper {
            client: self.clone(),
            key: key.clone(),
            token,
            lease,
            ttl,
        };
        Ok(Some(FencedLock {
            key,
            token,
            lease,
            valid_until,
            keeper: tokio::spawn(keeper.run(began, sender, stop.clone())),
            stops_keeper: stop.drop_guard(),
        }))
    }

    /// Refuses to wait for a value that would stay for ever, such as a lock from an import.
    async fn check_expires(&self, key: Key, version: Timestamp) -> Result<()> {
        if !self
            .expiring_keys(KeyRange::point(key.clone()), 1)
            .await?
            .is_empty()
        {
            return Ok(());
        }
        match self.leader(key.clone()).await? {
            Some(holder) if holder.timestamp == version => Err(KvError::invalid(format!(
                "key {} has a value that never expires: delete it, or use another key for the lock",
                ShortKey(&key)
            ))
            .into()),
            _ => Ok(()),
        }
    }
}

/// Keeps a lock until it is lost or released, and then revokes its lease.
struct Keeper {
    client: Client,
    key: Key,
    token: Timestamp,
    lease: LeaseId,
    ttl: Duration,
}

impl Keeper {
    async fn run(
        self,
        granted: Instant,
        valid_until: watch::Sender<Instant>,
        stop: CancellationToken,
    ) -> Result<bool> {
        let first = granted + self.ttl / 3;
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = self.client.renew_from(self.lease, first, Some(self.ttl), &valid_until) => {}
            () = self.overwritten() => {}
        }
        drop(valid_until);
        self.client.revoke_lease(self.lease).await
    }

    /// Returns when the key was deleted or overwritten, which leaves the lease alone.
    async fn overwritten(&self) {
        loop {
            sleep(self.ttl / 3).await;
            let read = self.client.leader(self.key.clone()).await;
            if let Ok(holder) =
                read.inspect_err(|error| tracing::debug!(%error, "a held lock cannot be read"))
                && holder.is_none_or(|holder| holder.timestamp != self.token)
            {
                return;
            }
        }
    }
}

//! Times to live (TTLs) and leases.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::v1::lease_request::Action;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{self, LeaseRequest, LeaseResponse};
use meridian_types::{Key, KeyRange};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::execute::Execute;
use crate::locker::CallRetries;
use crate::scan::wrong_answer;
use crate::session::{Failure, is_unknown_operation};
use crate::transaction::Committed;

/// The delay of a call that retries through outages, after its retries have failed.
pub(crate) const OUTAGE_PAUSE: Duration = Duration::from_millis(200);
/// The shortest wait for the answer to a renewal. The longest is the time between two.
const MIN_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Names a lease. As text it has 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for LeaseId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// When a value is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// A time to live (TTL), counted from its commit: up to ten years.
    Ttl(Duration),
    /// When this lease ends, together with its other keys.
    Lease(LeaseId),
}

impl Expiry {
    pub(crate) fn to_request(self, key: Key) -> v1::ExpireRequest {
        let (ttl_ms, lease) = match self {
            Self::Ttl(ttl) => (millis(ttl), 0),
            Self::Lease(lease) => (0, lease.0),
        };
        v1::ExpireRequest {
            transaction: Bytes::new(),
            key: key.0,
            ttl_ms,
            lease,
        }
    }
}

/// A lease, as the cluster has reported it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// Its name.
    pub id: LeaseId,
    /// Its time to live (TTL) after each renewal.
    pub ttl: Duration,
    /// How long it lasts without another one. Zero if it is overdue.
    pub remaining: Duration,
    /// The user to whom it belongs. Empty if no user had logged in.
    pub user: String,
}

impl Lease {
    fn from_proto(lease: v1::LeaseInfo) -> Self {
        Self {
            id: LeaseId(lease.id),
            ttl: Duration::from_millis(lease.ttl_ms),
            remaining: Duration::from_millis(lease.remaining_ms),
            user: lease.user,
        }
    }
}

/// A key whose value expires.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExpiringKey {
    /// The key.
    pub key: Key,
    /// Until it expires, unless its lease is renewed. Zero if it is overdue.
    pub remaining: Duration,
    /// `None` if it has a time to live of its own.
    pub lease: Option<LeaseId>,
}

impl Client {
    /// Sets a key to a value that expires, as with [`Txn::expire`](crate::Txn::expire).
    pub async fn put_expiring(
        &self,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
        expiry: Expiry,
    ) -> Result<Committed> {
        let key = key.into();
        let put = Execute::new().put(key.clone(), value).expire(key, expiry);
        Ok(self.execute(&put).await?.committed)
    }

    /// Creates a lease, which ends unless it is renewed within `ttl`: at least a second. After an
    /// outage of the cluster there is one more period for that. Only this user and administrators
    /// can use it.
    ///
    /// ```no_run
    /// # use meridian_client::{Client, Error, Expiry};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let lease = client.grant_lease(std::time::Duration::from_secs(10)).await?;
    /// client.put_expiring("servers/a", "10.0.0.1", Expiry::Lease(lease)).await?;
    /// // The key stays as long as this runs.
    /// Err(client.keep_alive(lease).await)
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the cluster version is below 8, or the user may write no key.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId> {
        let request = LeaseRequest {
            ttl_ms: millis(ttl),
            ..request(Action::Grant, LeaseId(0))
        };
        let granted = only(self.call_lease(request, None).await?);
        Ok(granted.ok_or_else(|| wrong_answer("a request for a lease"))?.id)
    }

    /// Renews a lease for another TTL. `None` if it has ended.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the user may not write all its keys.
    pub async fn renew_lease(&self, lease: LeaseId) -> Result<Option<Lease>> {
        Ok(only(self.call_lease(request(Action::Renew, lease), None).await?))
    }

    /// Renews a lease three times per TTL, until the future is dropped. It has no deadline,
    /// and keeps trying during an outage. It returns only when the lease has ended or the user may
    /// no longer renew it, with the reason.
    pub async fn keep_alive(&self, lease: LeaseId) -> Error {
        let now = Instant::now();
        self.renew_from(lease, now, None, &watch::Sender::new(now)).await
    }

    /// Renews from `next` on, and reports the time before which the lease cannot expire.
    pub(crate) async fn renew_from(
        &self,
        lease: LeaseId,
        mut next: Instant,
        mut ttl: Option<Duration>,
        valid_until: &watch::Sender<Instant>,
    ) -> Error {
        loop {
            sleep_until(next).await;
            let began = Instant::now();
            let max_wait = ttl.map(|ttl| MIN_RENEWAL_TIMEOUT.max(ttl / 3));
            match self
                .call_lease(request(Action::Renew, lease), max_wait)
                .await
                .map(only)
            {
                Ok(Some(renewed)) => {
                    valid_until.send_replace(began + renewed.ttl);
                    (next, ttl) = (began + renewed.ttl / 3, Some(renewed.ttl));
                }
                Ok(None) => {
                    return KvError::invalid(format!("lease {lease} has ended: get a new one")).into();
                }
                Err(error) if is_temporary(&error) => sleep(OUTAGE_PAUSE).await,
                Err(error) => return error,
            }
        }
    }

    /// Ends a lease, and deletes its keys in one commit. Returns `false` if it had ended already,
    /// perhaps by a try of this call whose answer was lost.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the user may not write all its keys.
    pub async fn revoke_lease(&self, lease: LeaseId) -> Result<bool> {
        Ok(only(self.call_lease(request(Action::Revoke, lease), None).await?).is_some())
    }

    /// A lease, and those of its keys that the user may read. `None` if it has ended.
    pub async fn inspect_lease(&self, lease: LeaseId) -> Result<Option<(Lease, Vec<Key>)>> {
        let answer = self.call_lease(request(Action::Inspect, lease), None).await?;
        let keys = answer.keys.iter().map(|found| Key(found.key.clone())).collect();
        Ok(only(answer).map(|lease| (lease, keys)))
    }

    /// The leases of this user; for an administrator, all.
    pub async fn leases(&self) -> Result<Vec<Lease>> {
        let mut leases: Vec<Lease> = Vec::new();
        loop {
            let after = leases.last().map_or(LeaseId(0), |lease| lease.id);
            let page = self.call_lease(request(Action::List, after), None).await?.leases;
            if page.is_empty() {
                return Ok(leases);
            }
            leases.extend(page.into_iter().map(Lease::from_proto));
        }
    }

    /// The first keys of a range whose values expire, up to `limit`.
    pub async fn expiring_keys(&self, mut range: KeyRange, limit: usize) -> Result<Vec<ExpiringKey>> {
        let mut keys = Vec::new();
        while keys.len() < limit && !range.is_empty() {
            let request = LeaseRequest {
                keys: Some(range.clone().into()),
                ..request(Action::FindKeys, LeaseId(0))
            };
            let page = self.call_lease(request, None).await?;
            keys.extend(page.keys.into_iter().map(|found| ExpiringKey {
                key: Key(found.key),
                remaining: Duration::from_millis(found.remaining_ms),
                lease: (found.lease != 0).then_some(LeaseId(found.lease)),
            }));
            if page.resume.is_empty() {
                break;
            }
            range.start = Key(page.resume);
        }
        keys.truncate(limit);
        Ok(keys)
    }

    /// Retries the request even if its outcome is unknown: at worst that grants a second lease,
    /// which expires unused. `max_wait`: the timeout of one attempt.
    async fn call_lease(&self, request: LeaseRequest, max_wait: Option<Duration>) -> Result<LeaseResponse> {
        let mut retries = CallRetries::new(&self.inner);
        loop {
            let longest = retries.next_deadline();
            let deadline = max_wait.map_or(longest, |max_wait| longest.min(Instant::now() + max_wait));
            let failure = match self.inner.pool.call(deadline, Op::Lease(request.clone())).await {
                Ok(Reply::Lease(answer)) => {
                    self.inner.pool.health.reset();
                    return Ok(answer);
                }
                Ok(_) => return Err(wrong_answer("a request about a lease")),
                Err(Failure::Kv(error)) if is_unknown_operation(&error) => return Err(expiry_unsupported()),
                Err(Failure::Kv(KvError::OutcomeUnknown { .. }) | Failure::Timeout | Failure::NotSent) => {
                    Failure::Kv(KvError::DeadlineExceeded {
                        waiting_for: "asking about a lease".to_owned(),
                    })
                }
                Err(failure) => failure,
            };
            retries.pause(failure).await?;
        }
    }
}

fn request(action: Action, lease: LeaseId) -> LeaseRequest {
    LeaseRequest {
        action: action.into(),
        lease: lease.0,
        ..LeaseRequest::default()
    }
}

fn only(answer: LeaseResponse) -> Option<Lease> {
    answer.leases.into_iter().next().map(Lease::from_proto)
}

/// Rounded up, so that nothing expires early.
fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Whether the error is transient, so that a retry can succeed.
pub(crate) fn is_temporary(error: &Error) -> bool {
    error.is_retryable() || !error.is_definite()
}

/// The error if the server is from before leases.
pub(crate) fn expiry_unsupported() -> Error {
    KvError::invalid("the server knows neither leases nor keys that expire: upgrade all nodes").into()
}

//! Takes, renews and releases the locks of one holder.
//!
//! | module | purpose |
//! |---|---|
//! | `acquire` | repeats a request until its locks are granted |
//! | `searches` | when a waiter searches for a deadlock |
//! | `held` | what the locker holds, and its renewals and releases |
//! | `promises` | since when promised locks are unconfirmed, and whether one is lost |
//! | `calls` | single calls about locks |
//!
//! Owners keep the locks and queues, so a locker survives the loss of its session. A client in
//! another language must do the same as this module:
//!
//! | the client | because |
//! |---|---|
//! | repeats a request that is answered WAITING, after `pause_ms` | a request waits for a second at most; its position in the queue stays |
//! | sets `seeks_deadlock` after its deadlock timeout, and then at least once per second | only then are cycles across ranges found |
//! | sends RENEW with all held locks every 1.5 s | locks end after 6 s of silence, and at a takeover |
//! | confirms promised locks instead of renewing them, and never asks for one again | a renewal or request would hide that another session has had the lock |
//! | relies on a promised lock for 2 s from its last request, and gives it up after 6 s | a new owner waits only so long for its holder |
//! | sends RELEASE in the session of its last request | there it interrupts that request, and cannot overtake it |
//! | repeats a release that was not awaited, and releases such locks after its commit | the query processor sends them only once |
//! | names the locker in its commit | its locks then let the commit pass; those in `unlocked` have ended |
//!
//! A commit that meets another session's lock is retried until its deadline. After a second,
//! only firm locks still block it. At the deadline, or immediately with `fails_if_locked`, it gets
//! CONFLICT with the timestamp 0.
//!
//! | | limit |
//! |---|---|
//! | one request | 10,000 locks with 4 MiB of keys, and as many watched ranges; this library splits larger sets of locks |
//! | requests that wait at an owner | a quarter of a session's operations; 8,192 per query processor, besides its other operations. Further ones are answered immediately, with a pause of up to 100 ms |
//! | commits that wait | half of a session's operations, together with those that may wait for a turn; 4,096 per query processor. Further ones get that CONFLICT immediately |
//! | permissions | `write` on each key; `admin` for firm locks, watched ranges, the keys of SQL and `list_locks` |

mod acquire;
mod calls;
mod held;
mod promises;
mod searches;

use std::sync::Arc;
use std::time::Duration;

use meridian_types::{Key, Lock, LockEntry, LockOutcome, LockRequest, LockerId};

use crate::client::{Client, Inner};
use crate::error::Result;

use acquire::Assurance;
pub(crate) use calls::CallRetries;
use held::Holder;

/// A holder of locks. Made by [`Client::locker`].
///
/// Locks only decide which transaction waits: commits check for conflicts as without them. A fault
/// can end them without notice, unless they are [promised](Self::lock_promised). The library renews
/// them in the background, so those of a program that has died end after a few seconds.
///
/// It is cheap to clone. Dropping the last clone releases all locks in the background.
#[derive(Clone)]
pub struct Locker(Arc<ReleaseOnDrop>);

/// Background tasks share the holder too, so its own end would come too late.
struct ReleaseOnDrop(Arc<Holder>);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        self.0.abandon_all();
        self.0.release_in_background();
    }
}

impl Client {
    /// A holder of locks. It sends nothing until it is asked for one.
    pub fn locker(&self, id: LockerId) -> Locker {
        Locker::new(self.inner.clone(), id)
    }

    /// All locks of the cluster that are held or waited for. Empty if the cluster version has no
    /// locks.
    ///
    /// # Errors
    /// If the user is no administrator, or the owner of a range does not answer before the
    /// deadline.
    pub async fn locks(&self) -> Result<Vec<LockEntry>> {
        calls::list(&self.inner).await
    }
}

impl Locker {
    pub(crate) fn new(client: Arc<Inner>, id: LockerId) -> Self {
        Self(Arc::new(ReleaseOnDrop(Arc::new(Holder::new(client, id)))))
    }

    pub(crate) fn holder(&self) -> &Arc<Holder> {
        &self.0.0
    }

    /// The name under which it holds its locks.
    pub fn id(&self) -> LockerId {
        self.holder().id
    }

    /// Sets how long later requests wait before they search for a deadlock across ranges: by
    /// default and at most a second. A cycle within one range is found at once.
    pub fn set_deadlock_timeout(&self, timeout: Duration) {
        *self.holder().deadlock_timeout.lock() = Some(timeout);
    }

    /// Takes locks. Waits without a deadline, also while a range gets another owner.
    ///
    /// If the future is dropped, or the result is no grant, the locker leaves the queues and
    /// releases the locks that it did not hold before. So two calls must not ask for one lock at
    /// the same time.
    ///
    /// # Errors
    /// If the user may not write a key, or no owner answers within the client's deadline. Firm
    /// locks, watched keys and the keys of SQL tables need an administrator.
    pub async fn lock(&self, request: LockRequest) -> Result<LockOutcome> {
        acquire::acquire(self.holder(), &request, Assurance::Granted, None, &|_, _| {}).await
    }

    /// Like [`Self::lock`], and tells `waited` for how long the request has waited for which key. A
    /// long wait is reported in parts, about once per second. A caller that gives up sooner can
    /// have the first part after `first_report`.
    pub async fn lock_reporting(
        &self,
        request: LockRequest,
        first_report: Option<Duration>,
        waited: &(dyn Fn(Key, Duration) + Sync),
    ) -> Result<LockOutcome> {
        acquire::acquire(self.holder(), &request, Assurance::Granted, first_report, waited).await
    }

    /// Like [`Self::lock_reporting`], but the locks are firm, and are not silently taken again
    /// after a fault: [`Self::confirm`] reports their loss. A lock that the locker holds without
    /// being firm must be released first.
    pub async fn lock_promised(
        &self,
        mut request: LockRequest,
        first_report: Option<Duration>,
        waited: &(dyn Fn(Key, Duration) + Sync),
    ) -> Result<LockOutcome> {
        request.is_firm = true;
        acquire::acquire(self.holder(), &request, Assurance::Promised, first_report, waited).await
    }

    /// Like [`Self::lock_reporting`], but does not await owners in other regions. If there are any,
    /// the grant's `taken` is not empty and the grant says nothing else: the locker gets only the
    /// free locks, and learns which by asking again. It must not rely on any of these locks yet.
    pub async fn lock_unawaited(
        &self,
        request: LockRequest,
        first_report: Option<Duration>,
        waited: &(dyn Fn(Key, Duration) + Sync),
    ) -> Result<LockOutcome> {
        acquire::acquire(self.holder(), &request, Assurance::Sent, first_report, waited).await
    }

    /// Whether its promised locks were confirmed so recently that no other session can have been
    /// promised one. It sends nothing, and is normally true. If not, [`Self::confirm`] decides.
    pub fn is_certain(&self) -> bool {
        self.holder().is_certain()
    }

    /// Asks the owners whether it has held its promised locks without a gap. Locks whose owner has
    /// not answered for six seconds count as lost. After a loss, the answer stays `false` until
    /// [`Self::unlock_all`].
    pub async fn confirm(&self) -> bool {
        self.holder().confirm().await
    }

    /// Releases those of these locks that it holds. Returns when their owners have answered, or
    /// after two seconds.
    pub async fn unlock(&self, locks: &[Lock]) {
        self.holder().abandon_held(locks);
        self.holder().release().await;
    }

    /// Like [`Self::unlock`], but does not await owners in other regions. Later requests through
    /// the same query processor arrive after the release. `None` stands for all locks.
    pub async fn unlock_unawaited(&self, locks: Option<&[Lock]>) {
        self.holder().release_unawaited(locks).await;
    }

    /// Releases all locks, like [`Self::unlock`]. The locker can be used again.
    pub async fn unlock_all(&self) {
        self.holder().abandon_all();
        self.holder().release().await;
    }
}

impl std::fmt::Debug for Locker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Locker").field(&self.id()).finish()
    }
}

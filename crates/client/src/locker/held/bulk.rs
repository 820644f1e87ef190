//! R23d: how a bulk locker renews, confirms and releases its locks without naming them.
//!
//! A renewal names their tables, and the owners answer with the digest of what they have. Only if
//! that differs from the locker's own does it name the locks, like any other locker.

use std::mem::DropGuard;

use meridian_rpc::locks::CONFIRMING;
use meridian_rpc::v1::{self, lock_request::Action, lock_response::Status};
use meridian_types::{KeyPage, LOCK_CERTAIN_FOR, LOCK_LEASE, Lock, LockMode, PackedLocks};
use tokio::time::{Instant, sleep};

use super::{Holder, RENEW_EVERY, RENEWAL_TIMEOUT, RETRY_AFTER, Renewed, parts};
use crate::session::Failure;

/// So many pages have about as many locks as a request takes.
const PAGES_AT_ONCE: usize = 32;

#[derive(Default)]
pub(super) struct Bulk {
    pub(super) locks: PackedLocks,
    /// The keys whose owners have yet to release all its locks.
    pub(super) abandoned: Vec<v1::KeySpan>,
    /// How many requests for locks are under way.
    asking: usize,
    promise: Promise,
    /// By how much the owners' digest still differed after it took lost locks again. 0 if they are
    /// promised.
    difference: u64,
}

/// The times are those of the last request that has granted or confirmed all locks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Promise {
    #[default]
    None,
    /// It has taken no lock a second time since, so an equal digest proves that there was no gap.
    Kept(Instant),
    /// It may have reclaimed locks since, which is valid only within their lease (R23a).
    Doubted(Instant),
    Broken,
}

impl Promise {
    fn doubted(self) -> Self {
        match self {
            Self::Kept(at) => Self::Doubted(at),
            other => other,
        }
    }

    fn confirmed(self, asked_at: Instant, now: Instant) -> Self {
        match self {
            Self::Doubted(at) if now >= at + LOCK_LEASE => Self::Broken,
            Self::Kept(_) | Self::Doubted(_) => Self::Kept(asked_at),
            Self::None | Self::Broken => self,
        }
    }
}

impl Bulk {
    pub(super) fn hold(&mut self, lock: &Lock, promised_at: Option<Instant>) {
        if let Some(new) = promised_at {
            self.difference = 0;
            match &mut self.promise {
                Promise::Broken => {}
                Promise::Kept(at) | Promise::Doubted(at) if !self.locks.is_empty() => *at = new.min(*at),
                promise => *promise = Promise::Kept(new),
            }
        }
        self.locks.insert(lock);
    }

    pub(super) fn is_promised(&self, lock: &Lock) -> bool {
        self.promise != Promise::None && self.locks.contains(lock)
    }

    pub(super) fn is_certain(&self, now: Instant) -> bool {
        match self.promise {
            Promise::None => true,
            Promise::Kept(at) | Promise::Doubted(at) => self.locks.is_empty() || now < at + LOCK_CERTAIN_FOR,
            Promise::Broken => false,
        }
    }

    fn spans(&self) -> Vec<v1::KeySpan> {
        let tables = self.locks.tables().into_iter();
        tables.map(|(_, keys)| keys.into()).collect()
    }

    pub(super) fn abandon_all(&mut self) {
        let spans = self.spans();
        self.abandoned.extend(spans);
        (self.locks, self.promise, self.difference) = (PackedLocks::default(), Promise::None, 0);
    }
}

impl Holder {
    pub(super) fn with_bulk<T>(&self, work: impl FnOnce(&mut Bulk) -> T) -> T {
        let mut state = self.state.lock();
        work(state.bulk.get_or_insert_default())
    }

    /// Precedes each request for locks. Until the result is dropped, owners may have granted locks
    /// of which a bulk locker has not heard.
    pub(in crate::locker) fn begin_asking(&self) -> Option<impl Sized> {
        self.id.is_bulk().then(|| {
            self.with_bulk(|bulk| bulk.asking += 1);
            DropGuard::new(self, |holder| holder.with_bulk(|bulk| bulk.asking -= 1))
        })
    }

    fn request_for_all(&self, action: Action, watched: Vec<v1::KeySpan>) -> v1::LockRequest {
        v1::LockRequest {
            watched,
            ..self.request(action, std::iter::empty(), true)
        }
    }

    /// Tries once, because a repetition could end later locks.
    pub(super) async fn release_bulk(&self, deadline: Instant) {
        let spans = self.with_bulk(|bulk| bulk.abandoned.clone());
        if spans.is_empty() {
            return;
        }
        if let Err(failure) = self
            .call(self.request_for_all(Action::Release, spans), deadline)
            .await
        {
            tracing::debug!(locker = ?self.id, ?failure, "locks stay until their lease ends");
        }
        self.with_bulk(|bulk| bulk.abandoned.clear());
    }

    /// Whether it has held its promised locks without a gap.
    pub(super) async fn confirm_bulk(&self) -> bool {
        let deadline = Instant::now() + LOCK_LEASE;
        while self.with_bulk(|bulk| matches!(bulk.promise, Promise::Kept(_) | Promise::Doubted(_)))
            && self.holds_any()
            && !self.renew(Renewed::Promised).await
        {
            if Instant::now() >= deadline {
                self.with_bulk(|bulk| bulk.promise = Promise::Broken);
            }
            sleep(RETRY_AFTER).await;
        }
        self.with_bulk(|bulk| bulk.promise != Promise::Broken)
    }

    /// Renews the lease. Returns whether it has also learnt what became of its locks.
    pub(super) async fn renew_bulk(&self) -> Result<bool, Failure> {
        let asked_at = Instant::now();
        let Some(difference) = self.compare_digests().await? else {
            return Ok(false);
        };
        let (promise, known) = self.with_bulk(|bulk| (bulk.promise, bulk.difference));
        if difference != known && promise != Promise::Broken {
            self.with_bulk(|bulk| bulk.promise = bulk.promise.doubted());
            if !self.name_locks(promise != Promise::None).await? {
                return Ok(false);
            }
            if promise == Promise::None {
                let left = self.compare_digests().await?;
                self.with_bulk(|bulk| bulk.difference = left.unwrap_or_default());
            }
        }
        self.with_bulk(|bulk| bulk.promise = bulk.promise.confirmed(asked_at, Instant::now()));
        Ok(true)
    }

    /// Renews the lease, and returns by how much the owners' digest differs. `None`: its own
    /// requests may be the cause.
    async fn compare_digests(&self) -> Result<Option<u64>, Failure> {
        let is_quiet = || self.with_bulk(|bulk| bulk.asking == 0) && !self.state.lock().has_abandoned();
        let was_quiet = is_quiet();
        let (digest, spans) = self.with_bulk(|bulk| (bulk.locks.digest(), bulk.spans()));
        let renewal = self.request_for_all(Action::Renew, spans);
        let answer = self.call(renewal, Instant::now() + RENEWAL_TIMEOUT).await?;
        let is_comparable = answer.status() == Status::Done
            && self.with_bulk(|bulk| bulk.locks.digest() == digest)
            && (answer.newest == digest || was_quiet && is_quiet());
        Ok(is_comparable.then_some(answer.newest.wrapping_sub(digest)))
    }

    /// Confirms or renews its locks by name. Returns whether all owners have answered.
    async fn name_locks(&self, is_promised: bool) -> Result<bool, Failure> {
        let pages: Vec<(LockMode, KeyPage)> = self.with_bulk(|bulk| {
            bulk.locks
                .pages()
                .map(|(mode, page)| (mode, page.clone()))
                .collect()
        });
        let mut renewed_at = Instant::now();
        for pages in pages.chunks(PAGES_AT_ONCE) {
            // The owners of the other pages must hear from it too.
            if renewed_at.elapsed() >= RENEW_EVERY {
                renewed_at = Instant::now();
                self.compare_digests().await?;
            }
            let _order = self.order.lock().await;
            let mut locks: Vec<Lock> = pages.iter().flat_map(|(mode, page)| page.locks(*mode)).collect();
            locks.retain(|lock| self.holds(lock));
            for part in parts(&locks) {
                let renewal = v1::LockRequest {
                    wanted: if is_promised { CONFIRMING } else { 0 },
                    ..self.request(Action::Renew, part.iter(), true)
                };
                let answer = self.call(renewal, Instant::now() + RENEWAL_TIMEOUT).await?;
                if answer.status() != Status::Done {
                    return Ok(false);
                }
                if is_promised && !answer.taken.is_empty() {
                    self.with_bulk(|bulk| bulk.promise = Promise::Broken);
                    return Ok(true);
                }
            }
        }
        Ok(true)
    }
}

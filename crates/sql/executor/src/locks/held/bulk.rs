//! R23d: the row locks of a transaction that has many.
//!
//! Bulk lockers try them, a request at a time. The first one that is not free is awaited by the
//! transaction's own locker, after the later ones are released. So waits keep their order, their
//! timeouts and their treatment of guard keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::Locker;
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::Budget;
use meridian_sql_types::random::identifier;
use meridian_types::limits::MAX_BATCH_KEYS;
use meridian_types::{Grant, KeyRange, Lock, LockList, LockWait, LockerId, PackedLocks, TableKey, Timestamp};

use super::guarded::guarded_rows;
use super::offer::Offer;
use super::take::free_prefix;
use super::{HeldLocks, State, Tenure, Waiting, covers};

/// The memory of a grant, besides its locks.
const GRANT_BYTES: usize = 128;

/// The packed locks of one tenure.
pub(super) struct Bulk {
    pub(super) tenure: Tenure,
    pub(super) locker: Arc<dyn Locker>,
    pub(super) count: usize,
    /// An owner has answered [`Grant::CROWDED`].
    is_crowded: bool,
    locks: PackedLocks,
    /// The same locks, by the ascending numbers of their requests.
    grants: Vec<(usize, LockList)>,
}

impl Bulk {
    fn hold<'a>(&mut self, number: usize, locks: impl IntoIterator<Item = &'a Lock>) {
        let mut new = LockList::default();
        for lock in locks {
            if self.locks.insert(lock) {
                new.push(lock);
                self.count += 1;
            }
        }
        if !new.is_empty() {
            self.grants.push((number, new));
        }
    }

    /// Forgets its last grant, unless that precedes the mark. Returns its number and its locks.
    fn pop_since(&mut self, mark: usize) -> Option<(usize, Vec<Lock>)> {
        let (number, list) = self.grants.pop_if(|(number, _)| *number >= mark)?;
        let locks: Vec<Lock> = list.locks().collect();
        for lock in &locks {
            self.locks.remove(lock);
        }
        self.count -= locks.len();
        Some((number, locks))
    }

    /// Forgets and returns those of these locks that were taken since a mark.
    fn forget(&mut self, locks: &[Lock], mark: usize) -> Vec<Lock> {
        let mut sought: BTreeSet<&Lock> = locks.iter().filter(|lock| self.locks.contains(lock)).collect();
        let (mut released, mut kept) = (Vec::new(), Vec::new());
        while !sought.is_empty()
            && let Some((number, mut granted)) = self.pop_since(mark)
        {
            released.extend(granted.extract_if(.., |lock| sought.remove::<Lock>(lock)));
            kept.push((number, granted));
        }
        for (number, granted) in kept.iter().rev() {
            self.hold(*number, granted);
        }
        released
    }

    pub(super) fn has_grant_since(&self, mark: usize) -> bool {
        self.grants.last().is_some_and(|(number, _)| *number >= mark)
    }

    pub(super) fn covers(&self, wanted: &Lock, tenure: Tenure) -> bool {
        self.tenure >= tenure
            && self
                .locks
                .modes_of(&wanted.key)
                .any(|mode| covers(mode, wanted.mode))
    }
}

/// Control keys have mirrors, which would count twice in a digest.
fn is_packable(lock: &Lock) -> bool {
    keys::index_of(&lock.key.0).is_some() && TableKey::parse(&lock.key.0).is_some_and(|key| !key.is_control())
}

impl State {
    pub(super) fn has_packed(&self, wanted: &Lock, tenure: Tenure) -> bool {
        self.bulk
            .iter()
            .any(|bulk| bulk.tenure >= tenure && bulk.locks.contains(wanted))
    }

    pub(super) fn count_packed(&self) -> usize {
        self.bulk.iter().map(|bulk| bulk.count).sum()
    }

    fn hold_packed<'a>(&mut self, locks: impl IntoIterator<Item = &'a Lock>, tenure: Tenure) {
        if let Some(bulk) = self.bulk.iter_mut().find(|bulk| bulk.tenure == tenure) {
            bulk.hold(self.next, locks);
        }
        self.next += 1;
    }

    /// Splits locks into those for its own locker, and those to pack.
    fn divide(&self, mut locks: Vec<Lock>, tenure: Tenure) -> (Vec<Lock>, Vec<Lock>) {
        let is_single = |lock: &mut Lock| {
            !is_packable(lock) || self.held.contains_key(&*lock) || self.ahead.contains(&*lock)
        };
        locks.retain(|lock| !self.has_packed(lock, tenure));
        let mut single = self.unconfirmed.clone();
        single.extend(locks.extract_if(.., is_single));
        (single, locks)
    }
}

impl HeldLocks {
    /// Reserves memory for its packed locks, for so many bytes of further ones, and for those that
    /// the commit enforces. Returns whether they fit.
    pub fn reserve_packed(&self, budget: &Arc<Budget>, further: usize, enforced: usize) -> bool {
        let held = self.packed_bytes() + further;
        let mut state = self.state.lock();
        state.memory.get_or_insert_default().grow(budget, held, enforced)
    }

    /// About how much memory one copy of its packed locks takes.
    fn packed_bytes(&self) -> usize {
        let bytes = |bulk: &Bulk| bulk.locks.size_bytes() + bulk.grants.len() * GRANT_BYTES;
        self.state.lock().bulk.iter().map(bytes).sum()
    }

    /// Whether it holds this lock packed.
    pub(crate) fn has_packed(&self, wanted: &Lock) -> bool {
        self.state.lock().has_packed(wanted, Tenure::Firm)
    }

    /// [`Self::count`] without the packed locks of large changes and locking clauses, which must
    /// leave room for later inserts.
    pub(crate) fn count_limited(&self) -> usize {
        let state = self.state.lock();
        let firm = state.bulk.iter().find(|bulk| bulk.tenure == Tenure::Firm);
        let packed = firm.map_or(0, |bulk| {
            bulk.count.saturating_sub(self.of_large_changes.load(Relaxed))
        });
        state.held.len() + state.unconfirmed.len() + packed
    }

    /// The locker of its packed locks that are promised.
    pub fn promised_bulk_locker(&self) -> Option<Arc<dyn Locker>> {
        let state = self.state.lock();
        let promised = state.bulk.iter().find(|bulk| bulk.tenure == Tenure::Promised);
        promised.map(|bulk| bulk.locker.clone())
    }

    fn bulk_locker(&self, tenure: Tenure) -> Option<Arc<dyn Locker>> {
        let all = &mut self.state.lock().bulk;
        if let Some(bulk) = all.iter().find(|bulk| bulk.tenure == tenure) {
            return Some(bulk.locker.clone());
        }
        let locker = self.store.locker(LockerId::bulk(self.id.session, identifier()))?;
        all.push(Bulk {
            tenure,
            locker: locker.clone(),
            count: 0,
            is_crowded: false,
            locks: PackedLocks::default(),
            grants: Vec::new(),
        });
        Some(locker)
    }

    /// Like [`Self::take`], but it packs the locks on rows, which are at least firm then.
    pub fn take_packed(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> impl Future<Output = SqlResult<Option<Grant>>> {
        self.take_packed_under(locks, watched, waiting, None)
    }

    /// The same, but it also returns `None` once it has given up an `offer`.
    pub(super) async fn take_packed_under(
        &self,
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        mut offer: Option<&mut Offer>,
    ) -> SqlResult<Option<Grant>> {
        let tenure = waiting.tenure.max(Tenure::Firm);
        let trying = |wait| Waiting {
            wait,
            tenure,
            timeout_ms: 0,
        };
        let Some(locker) = self.bulk_locker(tenure) else {
            return Ok(None);
        };
        if matches!(waiting.wait, LockWait::Never { .. }) {
            if !locks.iter().all(is_packable) {
                return self.take(locks, watched, waiting).await;
            }
            let grant = self
                .try_packed(&*locker, &locks, watched, trying(waiting.wait))
                .await?;
            let positions = grant.iter().flat_map(|grant| &grant.taken);
            self.state
                .lock()
                .hold_packed(positions.filter_map(|at| locks.get(*at)), tenure);
            return Ok(grant);
        }
        let (mut awaited, mut rest) = self.state.lock().divide(locks, tenure);
        let mut whole = Grant::default();
        loop {
            let granted = self.take_under(awaited, watched.clone(), waiting, offer.as_deref_mut());
            let Some(grant) = granted.await? else {
                return Ok(None);
            };
            whole.newest = whole.newest.max(grant.newest);
            if rest.is_empty() {
                return Ok(Some(whole));
            }
            let tried = &rest[..rest.len().min(MAX_BATCH_KEYS)];
            let wait = LockWait::Never {
                wanted: tried.len(),
                unchanged_since: None,
            };
            let Some(grant) = self
                .try_packed(&*locker, tried, watched.clone(), trying(wait))
                .await?
            else {
                return Ok(None);
            };
            whole.newest = whole.newest.max(grant.newest);
            let (free, busy) = free_and_busy(tried, &grant.taken);
            let mut later = tried[free..].to_vec();
            {
                let mut state = self.state.lock();
                state.hold_packed(&tried[..free], tenure);
                later.retain(|lock| !state.has_packed(lock, tenure));
            }
            if !later.is_empty() {
                locker.unlock(later).await;
            }
            awaited = rest.drain(..free + busy).skip(free).collect();
        }
    }

    /// Sends a try of a bulk locker, and notes whether an owner is crowded.
    async fn try_packed(
        &self,
        locker: &dyn Locker,
        locks: &[Lock],
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<Option<Grant>> {
        let mut answer = self.ask(locker, locks, watched, waiting, true).await?;
        if let Some(grant) = &mut answer
            && grant.newest_skipped == Grant::CROWDED
        {
            grant.newest_skipped = Timestamp::ZERO;
            for bulk in &mut self.state.lock().bulk {
                bulk.is_crowded = true;
            }
        }
        Ok(answer)
    }

    /// Whether an owner is short of memory for its packed locks, so that further ones escalate.
    pub fn is_crowded(&self) -> bool {
        self.state.lock().bulk.iter().any(|bulk| bulk.is_crowded)
    }

    /// Releases the packed locks that were taken since a mark: these, or all.
    pub(super) async fn release_packed(&self, locks: Option<&[Lock]>, mark: usize) {
        while let Some((locker, released)) = self.forget_packed(locks, mark) {
            locker.unlock(released).await;
        }
    }

    /// Releases the packed locks that the client has not asked for.
    pub async fn release_packed_unpromised(&self) {
        let firm = {
            let all = &mut self.state.lock().bulk;
            let position = all.iter().position(|bulk| bulk.tenure == Tenure::Firm);
            position.map(|at| all.remove(at))
        };
        if let Some(bulk) = firm {
            bulk.locker.unlock_all().await;
        }
    }

    /// Releases all its rows, if earlier attempts of the running statement have taken them and have
    /// packed some. Returns whether it has, so that it may wait for their tables.
    pub(crate) async fn give_up_rows(&self) -> bool {
        let is_first = self.state.lock().restart_mark == 0;
        if !is_first || self.packed_bytes() == 0 || self.has_promised() {
            return false;
        }
        self.release_packed(None, 0).await;
        self.release_if(|held, _| is_packable(held)).await;
        true
    }

    /// Forgets the next part of them.
    fn forget_packed(&self, locks: Option<&[Lock]>, mark: usize) -> Option<(Arc<dyn Locker>, Vec<Lock>)> {
        self.state.lock().bulk.iter_mut().find_map(|bulk| {
            let mut released = locks.map_or_else(Vec::new, |locks| bulk.forget(locks, mark));
            while locks.is_none()
                && released.len() < MAX_BATCH_KEYS
                && let Some((_, granted)) = bulk.pop_since(mark)
            {
                released.extend(granted);
            }
            (!released.is_empty()).then(|| (bulk.locker.clone(), released))
        })
    }
}

/// How many of the tried locks to keep, and how many of the next ones to wait for. A row and its
/// guard key stay together.
fn free_and_busy(tried: &[Lock], taken: &[usize]) -> (usize, usize) {
    let free = free_prefix(taken);
    if free >= tried.len() {
        return (tried.len(), 0);
    }
    let pair = guarded_rows(tried).find(|(at, _)| (*at..at + 2).contains(&free));
    pair.map_or((free, 1), |(at, _)| (at, 2))
}

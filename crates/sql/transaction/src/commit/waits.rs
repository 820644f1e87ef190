//! What a commit waits for. The data would be right without these waits, but commits would be
//! refused more often, and a layer would change rows that others have locked.
//!
//! A commit that holds fences waits for nothing but further fences, in their order. One that
//! holds only their *turns* stops no writer, and may also validate, or wait for a fold.

mod all_rows;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Either, select};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{Begin, LockWatch, Locker};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::memory::Held;
use meridian_sql_types::random::identifier;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::{
    Key, KeyRange, Lock, LockEntry, LockMode, LockOutcome, LockRequest, LockWait, LockerId,
};

use super::{Commit, CommitPhase};
use crate::layer::{Fold, Layer};
use crate::workspace::is_row_key;
use crate::{Workspace, logged};

/// After so many waits for the holders of its rows, a large commit sees whether it has lost anyway.
const UNVALIDATED_ROUNDS: usize = 3;
/// After so many, it locks all its rows, so that new holders cannot starve it.
const ROW_LOCK_ROUNDS: usize = 16;
/// So often it gives up its tables or turns to wait for a fold. Each time, a layer can get ahead.
const UNLOCKED_FOLDS: usize = 3;
/// An owner cuts its listing off at 4 MiB without saying so. A listing below this size is whole.
const WHOLE_LISTING_BYTES: usize = 3 << 20;

#[derive(Default)]
pub(super) struct Waits {
    /// Has the transaction's session, but ends with the commit, or before it waits for rows.
    pub(super) locker: Option<Arc<dyn Locker>>,
    session: u64,
    /// It was refused because of a fence, so it queues for them.
    pub(super) needs_fences: bool,
    fences: Vec<Lock>,
    /// The turns that it has asked for.
    turns: Vec<Lock>,
    /// An attempt has failed since it locked them.
    pub(super) was_refused: bool,
    /// The newest write of the keys that it has locked, or a later start that an owner demands.
    pub(super) newest: u64,
    row_lock_rounds: usize,
    /// How often it has given up its tables to wait for a fold, and how often only its turns.
    unlocked_folds: usize,
    folds_without_turns: usize,
    /// It has locked the rows whose holders it has waited for.
    has_rows: bool,
    /// It has locked all rows of its layer, or their tables.
    has_all_rows: bool,
    /// Holds these rows.
    bulk_locker: Option<Arc<dyn Locker>>,
    bulk_memory: Option<Box<Held>>,
}

impl Waits {
    pub(super) fn has_fences(&self) -> bool {
        !self.fences.is_empty()
    }

    pub(super) async fn unlock_fences(&mut self) {
        let fences = std::mem::take(&mut self.fences);
        self.unlock(fences).await;
    }

    /// Lets other layers be published on its tables.
    pub(super) async fn give_up_turns(&mut self) {
        let turns = std::mem::take(&mut self.turns);
        self.unlock(turns).await;
    }

    async fn unlock(&self, locks: Vec<Lock>) {
        if let Some(locker) = self.locker.as_ref().filter(|_| !locks.is_empty()) {
            locker.unlock(locks).await;
        }
    }

    fn has_tables(&self) -> bool {
        self.has_all_rows && self.bulk_locker.is_none()
    }

    /// Releases what stops the writers of other rows, unless holders of its rows would starve it.
    pub(super) async fn admit_writers(&mut self) {
        match self.has_tables() && self.row_lock_rounds < ROW_LOCK_ROUNDS {
            true => self.end().await,
            false => self.unlock_fences().await,
        }
    }

    /// The same for other publishers too, unless their layers would starve it.
    async fn admit_writers_during_fold(&mut self) {
        self.unlock_fences().await;
        if self.has_tables() {
            if self.unlocked_folds < UNLOCKED_FOLDS {
                self.unlocked_folds += 1;
                self.end().await;
            }
        } else if !self.turns.is_empty() && self.folds_without_turns < UNLOCKED_FOLDS {
            self.folds_without_turns += 1;
            self.give_up_turns().await;
        }
    }

    pub(super) async fn end(&mut self) {
        self.fences.clear();
        self.turns.clear();
        (self.has_rows, self.has_all_rows) = (false, false);
        // The fences come first, because the rows may be millions.
        if let Some(locker) = self.locker.take() {
            locker.unlock_all().await;
        }
        if let Some(locker) = self.bulk_locker.take() {
            locker.unlock_all().await;
        }
        drop(self.bulk_memory.take());
    }
}

/// A locker of a session that has no locks yet. The session counts its own scopes up from 0.
pub(super) fn new_scope(session: u64) -> LockerId {
    let scope = identifier() | 1 << 63;
    LockerId { session, scope }
}

fn lock_timeout() -> SqlError {
    SqlError::new(
        state::LOCK_NOT_AVAILABLE,
        "canceling statement due to lock timeout",
    )
}

impl Workspace {
    /// Waits, but no longer than `lock_timeout`.
    async fn within_timeout(&self, fold: Fold, timeout_ms: u64) -> SqlResult<()> {
        let timeout = async {
            match timeout_ms {
                0 => std::future::pending().await,
                millis => self.shared.store().sleep(millis).await,
            }
        };
        match select(fold.ended, pin!(timeout)).await {
            Either::Left((done, _)) => done,
            Either::Right(_) => Err(lock_timeout()),
        }
    }

    /// Helps to fold the layers of its snapshot whose tables it is about to lock against writers.
    /// Its commit would do that under these locks. `timeout_ms`: the `lock_timeout`.
    pub async fn await_folds(&self, locks: &[Lock], timeout_ms: u64) -> SqlResult<()> {
        let snapshot = self.state().snapshot.clone();
        for layer in &snapshot.layers {
            let is_locked = locks.iter().any(|lock| {
                lock.mode.excludes_checks()
                    && keys::storage(&lock.key.0)
                        .is_some_and(|at| layer.covers(at) && lock.key.0 == keys::table_version(at))
            });
            if !is_locked || !Feature::LargeData.is_enabled(&*snapshot.txn) {
                continue;
            }
            // The transaction of its snapshot may have ended.
            let reader = self.shared.store().begin(Begin::only_reading()).await?;
            if !layer.is_open(&*reader).await? {
                drop(reader);
                self.within_timeout(Fold::awaited(&self.shared, layer), timeout_ms)
                    .await?;
            }
        }
        Ok(())
    }
}

impl Commit {
    /// Returns `false` if the store has locks, but has not granted these.
    async fn lock(&mut self, request: LockRequest, is_promised: bool) -> SqlResult<bool> {
        if self.waits.locker.is_none() {
            let known = Some(self.settings.session).filter(|session| *session != 0);
            self.waits.session = known.unwrap_or_else(|| identifier().max(1));
            self.waits.locker = self
                .workspace
                .shared
                .store()
                .locker(new_scope(self.waits.session));
        }
        let Some(locker) = self.waits.locker.clone() else {
            return Ok(true);
        };
        self.lock_with(locker, request, is_promised).await
    }

    async fn lock_with(
        &mut self,
        locker: Arc<dyn Locker>,
        request: LockRequest,
        is_promised: bool,
    ) -> SqlResult<bool> {
        let wait = request.wait;
        let observer = self.options.observer.clone();
        let watch = LockWatch::new(observer.as_deref());
        let store = self.workspace.shared.store();
        let timeout_ms = match request.locks == self.waits.turns {
            true => self.timeout_for_layers_ms(),
            false => self.settings.lock_timeout_ms,
        };
        let asked = watch.lock(&*locker, request, is_promised, timeout_ms);
        self.workspace.enter(CommitPhase::Waiting, &Arc::default(), 0);
        let outcome = watch
            .within_timeout(asked, &**store, timeout_ms)
            .await
            .ok_or_else(lock_timeout)?;
        match logged(outcome, "take the locks of a commit") {
            Some(LockOutcome::Granted(grant)) => self.waits.newest = self.waits.newest.max(grant.newest.0),
            // A brief wait deadlocks only with firm locks on rows, which the commit must not pass.
            Some(LockOutcome::Deadlock { .. }) if self.settings.is_patient || wait == LockWait::Briefly => {
                return Err(SqlError::new(state::DEADLOCK_DETECTED, "deadlock detected")
                    .detail("The commit waits for a row that it has changed, and whose holder waits for it.")
                    .hint("Run the transaction again."));
            }
            Some(LockOutcome::Deadlock { .. } | LockOutcome::Unsupported) | None => return Ok(false),
        }
        Ok(true)
    }

    /// Keeps writers from the tables of its layer, and layers from its other tables.
    pub(super) async fn lock_fences(&mut self) -> SqlResult<()> {
        let fenced = self.partitioned.fenced();
        let own = fenced.as_ref();
        if own.is_none() && !self.waits.needs_fences {
            return Ok(());
        }
        if !std::mem::take(&mut self.waits.was_refused) && self.waits.has_fences() {
            return Ok(());
        }
        let leases = Vec::from_iter(self.overtaking_leases());
        // The footprint lists no tables if there are very many.
        let layered = self.snapshot.layers.iter().flat_map(|layer| &layer.tables);
        let tables: BTreeSet<u32> = (self.footprint.tables().iter())
            .chain(layered.filter(|storage| self.workspace.has_written_version(**storage)))
            .chain(own.iter().flat_map(|layer| &layer.tables))
            .chain(&self.touched)
            .chain(&leases)
            .copied()
            .collect();
        let fence = |storage| Lock {
            key: Key(keys::fence(storage)),
            mode: match own.is_some_and(|layer| layer.covers(storage))
                || self.touched.contains(&storage)
                || leases.contains(&storage)
            {
                true => LockMode::Exclusive,
                false => LockMode::RowShare,
            },
        };
        let fences: Vec<Lock> = tables.into_iter().map(fence).collect();
        // A refused commit may have lost some, and must not wait for these while it has others.
        self.waits.unlock_fences().await;
        Box::pin(self.take_turns(&fences, &leases)).await?;
        self.waits.fences.clone_from(&fences);
        if fences.is_empty() {
            return Ok(());
        }
        let request = LockRequest {
            locks: fences,
            watched: Vec::new(),
            wait: LockWait::Patiently,
            is_firm: true,
        };
        // After an error, the commit decides without the locks.
        self.lock(request, false).await.map(drop)
    }

    /// Waits for the other commits that write these fences, in a mode that holds up nobody else.
    /// Shorter ones could otherwise revoke its announcement until it validates behind its fences.
    /// A schema change takes turns too, because its table might otherwise never be without a layer.
    /// The fences of `leases` get no turns: a turn outlasts the lock on its fence, so the next
    /// attempt would lock the fences out of order.
    async fn take_turns(&mut self, fences: &[Lock], leases: &[u32]) -> SqlResult<()> {
        let needs_turn = |fence: &&Lock| {
            keys::storage(&fence.key.0).is_some_and(|storage| {
                !leases.contains(&storage)
                    && (fence.mode == LockMode::Exclusive || self.workspace.has_written_version(storage))
            })
        };
        let locks: Vec<Lock> = (fences.iter())
            .filter(needs_turn)
            .map(|fence| Lock {
                key: fence.key.clone(),
                mode: LockMode::ShareUpdateExclusive,
            })
            .collect();
        // An older node would queue for the fence itself, with the writers behind it.
        if !self.waits.turns.is_empty()
            || locks.is_empty()
            || !Feature::OrderedLayers.is_enabled(&*self.snapshot.txn)
        {
            return Ok(());
        }
        self.waits.turns.clone_from(&locks);
        let request = LockRequest {
            locks,
            watched: Vec::new(),
            wait: LockWait::Patiently,
            is_firm: true,
        };
        self.lock(request, false).await.map(drop)
    }

    /// PostgreSQL has no waits for folds and turns, so `lock_timeout` ends them only if writers may
    /// be waiting for this commit.
    fn timeout_for_layers_ms(&self) -> u64 {
        match self.settings.stops_writers || self.waits.has_rows || self.waits.has_all_rows {
            true => self.settings.lock_timeout_ms,
            false => 0,
        }
    }

    /// Waits until a layer is removed, and helps to fold it.
    pub(super) async fn wait_for_fold(&mut self, layer: &Layer) -> SqlResult<()> {
        let (shared, mut timeout_ms) = (&self.workspace.shared, self.settings.lock_timeout_ms);
        // In older cluster versions, a fold never pauses, and no writer passes it.
        let fold = if Feature::LargeData.is_enabled(&*self.snapshot.txn) {
            self.waits.admit_writers_during_fold().await;
            timeout_ms = self.timeout_for_layers_ms();
            Fold::awaited(shared, layer)
        } else {
            self.waits.unlock_fences().await;
            Fold::of(shared, layer)
        };
        self.waits.needs_fences = true;
        let watch = LockWatch::new(self.options.observer.as_deref());
        let mut tables = layer.tables.iter().copied();
        watch.blame(
            tables
                .find(|table| self.footprint.tables().contains(table))
                .map(keys::fence),
        );
        self.workspace.enter(CommitPhase::Waiting, &Arc::default(), 0);
        self.workspace.within_timeout(fold, timeout_ms).await
    }

    /// The transaction is committed. The client waits for the fold all the same, so that its next
    /// transaction meets no layer. It leaves a slow fold behind, with two exceptions. Beside
    /// another layer, the wait is backpressure. And with a `lock_timeout`, its next commit could
    /// fail on this fold.
    pub(super) async fn fold_own(&self) {
        if let Some(staged) = &self.partitioned.staged {
            let fold = Fold::of(&self.workspace.shared, &staged.layer);
            fold.is_contended.store(self.has_met_writers, Relaxed);
            self.workspace
                .enter(CommitPhase::Folding, &fold.done, staged.keys);
            // After a failure, the job `layers` goes on with it.
            let ended = fold.ended.map(|ended| {
                logged(ended, "fold a committed layer");
                Ok(())
            });
            let ended = self.workspace.shared.store().spawn(ended.boxed());
            match !self.has_other_layer() && self.settings.lock_timeout_ms == 0 {
                true => drop(select(ended, fold.slowed).await),
                false => drop(ended.await),
            }
        }
    }

    /// The owners do not see the keys of a layer, so it waits for their locks itself (R24). Returns
    /// whether it had to, and has given up its earlier locks.
    pub(super) async fn wait_for_row_locks(&mut self) -> SqlResult<bool> {
        let Some(layer) = self.partitioned.fenced() else {
            return Ok(false);
        };
        if !self.waits.has_all_rows {
            self.hold_back_grants(&layer).await?;
            if self.wait_for_listed(&layer).await? {
                return Ok(true);
            }
        }
        for locker in [self.waits.locker.clone(), self.waits.bulk_locker.clone()] {
            let Some(locker) = locker.filter(|locker| !locker.is_certain()) else {
                continue;
            };
            if logged(locker.confirm().await, "keep the locks of a commit").is_none() {
                // The next attempt takes all of them anew.
                self.waits.end().await;
                return Err(Refusal::LocksUnavailable.error());
            }
        }
        Ok(false)
    }

    /// Upgrades its fences, so that a row lock which the next listing lacks is granted only after
    /// the commit (R29).
    async fn hold_back_grants(&mut self, layer: &Layer) -> SqlResult<()> {
        let fences = locks_on(layer, keys::fence, LockMode::AccessExclusive);
        self.waits.fences.extend_from_slice(&fences);
        // A new owner answers for these keys only when their holders have reclaimed them (R23a).
        let contents = layer.tables.iter().copied().map(keys::table_contents);
        let watched = contents
            .map(|(start, end)| KeyRange::new(Key(start), Key(end)))
            .collect();
        self.require(fences, watched, LockWait::Patiently).await
    }

    /// Waits for the present holders of its rows. Returns whether there may have been any.
    async fn wait_for_listed(&mut self, layer: &Layer) -> SqlResult<bool> {
        let shared = &self.workspace.shared;
        let listed = logged(shared.store().locks().await, "list the locks");
        let may_list = self.waits.row_lock_rounds < ROW_LOCK_ROUNDS;
        let Some(entries) = listed.filter(|entries| may_list && is_whole(entries)) else {
            match Feature::LargeData.is_enabled(&*self.snapshot.txn) {
                true => Box::pin(self.lock_all_rows(layer)).await?,
                false => self.lock_tables(layer).await?,
            }
            return Ok(true);
        };
        if all_rows::meets_packed(&entries, shared.resources.database, self.waits.session, layer) {
            return Box::pin(self.lock_all_rows(layer)).await.map(|()| true);
        }
        let locked = locked_by_others(&entries, shared.resources.database, self.waits.session, layer);
        let written = self.workspace.buffer.get(&locked, None, false).await?;
        let wanted: Vec<Lock> = locked
            .into_iter()
            .zip(written)
            .filter_map(|(key, written)| written.map(|version| write_lock(key, version.value.is_none())))
            .collect();
        if wanted.is_empty() {
            return Ok(false);
        }
        self.waits.row_lock_rounds += 1;
        self.needs_storage |= self.waits.row_lock_rounds >= UNVALIDATED_ROUNDS;
        self.wait_for_holders(wanted).await.map(|()| true)
    }

    /// Locks rows or tables.
    async fn wait_for_holders(&mut self, locks: Vec<Lock>) -> SqlResult<()> {
        // The holders may be waiting for its fences, or for its rows of earlier rounds.
        self.waits.end().await;
        self.waits.has_rows = true;
        self.require(locks, Vec::new(), self.wait_for_rows()).await
    }

    fn wait_for_rows(&self) -> LockWait {
        if self.settings.is_patient {
            LockWait::Patiently
        } else {
            LockWait::Briefly
        }
    }

    async fn lock_tables(&mut self, layer: &Layer) -> SqlResult<()> {
        let tables = locks_on(layer, keys::table_version, LockMode::Exclusive);
        self.wait_for_holders(tables).await?;
        self.waits.has_all_rows = true;
        Ok(())
    }

    /// Takes locks without which it must not commit.
    async fn require(&mut self, locks: Vec<Lock>, watched: Vec<KeyRange>, wait: LockWait) -> SqlResult<()> {
        let request = LockRequest {
            locks,
            watched,
            wait,
            is_firm: true,
        };
        if self.lock(request, true).await? {
            return Ok(());
        }
        Err(Refusal::LocksUnavailable.error())
    }
}

/// The lock that the write of a key of a layer needs.
fn write_lock(key: Bytes, is_deleted: bool) -> Lock {
    let mode = if keys::index_of(&key) == Some(0) {
        LockMode::Exclusive
    } else if is_deleted {
        LockMode::ForUpdate
    } else {
        LockMode::ForNoKeyUpdate
    };
    Lock { key: Key(key), mode }
}

/// Whether no owner can have cut its part of a listing off. Entries count as they do for owners.
fn is_whole(entries: &[LockEntry]) -> bool {
    let bytes = |entry: &LockEntry| {
        let sessions = entry.waiting.as_ref().map_or(0, |wait| wait.blocked_by.len());
        48 + entry.lock.key.0.len() + 16 * sessions
    };
    entries.iter().map(bytes).sum::<usize>() < WHOLE_LISTING_BYTES
}

/// A lock on one key of each table of a layer.
fn locks_on(layer: &Layer, key: fn(u32) -> Bytes, mode: LockMode) -> Vec<Lock> {
    let lock = |storage: &u32| Lock {
        key: Key(key(*storage)),
        mode,
    };
    layer.tables.iter().map(lock).collect()
}

/// The keys in the tables of a layer whose locks hold up a write of this session, ascending.
fn locked_by_others(entries: &[LockEntry], database: u32, session: u64, layer: &Layer) -> Vec<Bytes> {
    let (mut others, mut own) = (BTreeSet::new(), BTreeSet::new());
    for entry in entries.iter().filter(|entry| entry.waiting.is_none()) {
        let (number, key) = keys::split_database(&entry.lock.key.0);
        if number != database || !is_row_key(&key) || !keys::storage(&key).is_some_and(|at| layer.covers(at))
        {
            continue;
        }
        match entry.locker.session == session {
            true if entry.lock.mode.permits_writes() => own.insert(key),
            false if entry.lock.mode.excludes_writes() => others.insert(key),
            _ => false,
        };
    }
    others.difference(&own).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_commit_that_layers_keep_overtaking_keeps_its_tables() {
        let mut waits = Waits::default();
        for round in 0..=UNLOCKED_FOLDS {
            // Waits with only a turn are counted apart.
            waits.turns = vec![write_lock(keys::fence(7), false)];
            waits.admit_writers_during_fold().await;
            assert_eq!(waits.turns.is_empty(), round < UNLOCKED_FOLDS);
            waits.has_all_rows = true;
            waits.admit_writers_during_fold().await;
            assert_eq!(waits.has_tables(), round == UNLOCKED_FOLDS);
        }
    }
}

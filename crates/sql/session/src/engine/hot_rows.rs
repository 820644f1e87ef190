//! Lets an optimistic transaction block lock a hot row at the statement that changes it.
//!
//! If the row has changed, the snapshot advances as for FOR UPDATE. The client has not seen the old
//! value yet, and only the earlier statements are replayed. The locks are tentative, so they close
//! no cycle of waits. If they fail, the transaction goes on, and its commit decides.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_sql_executor::{Waiting, lock_on};
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_transaction::hot_rows::{Change, Finding};
use meridian_sql_transaction::logged;
use meridian_sql_types::SqlResult;
use meridian_types::{Lock, LockWait};

use super::Engine;
use super::client::EngineSession;
use super::frame::Frame;
use super::snapshots::StatementStart;
use super::transaction::{Concurrency, TransactionState};

/// Each lock may cost a round trip and a restart of its statement.
const MAX_LOCKS: usize = 16;
/// A transaction with more writes does not search them for outdated rows.
const MAX_COMPARED: usize = 64;

/// What a transaction has done about hot rows.
#[derive(Default)]
pub(super) struct HotLocks {
    /// Those that it has asked for. They may have expired, or ended with a wait for another lock.
    locks: Vec<Lock>,
    /// How many statements it has replayed for them.
    replayed: usize,
    has_given_up: bool,
    /// It gave up over rows that have only just become hot. The client's retry will lock all rows
    /// in the order of its statements, so it must not queue for a later one first.
    pub(super) has_found_earlier_rows: bool,
}

impl TransactionState {
    fn change_of(&self, key: &Bytes) -> Change {
        let is_added = self
            .scope
            .additions
            .lock()
            .iter()
            .any(|added| added.key.0 == *key);
        if is_added { Change::Addition } else { Change::Other }
    }

    /// Whether the owner may repeat its change of this row (R26).
    fn commutes_on(&self, key: &Bytes) -> bool {
        let mut additions = self.scope.additions.lock().clone();
        self.workspace.independent(&mut additions);
        additions.iter().any(|added| added.key.0 == *key)
    }
}

impl Engine {
    /// After the locks `late` could not advance the snapshot: makes the transaction's other
    /// outdated rows hot. A refused commit names only one row, so conflicts alone might never do
    /// that. Returns whether the next transaction can do better.
    async fn heat_earlier_rows(
        &self,
        open: &TransactionState,
        late: &[Lock],
        min_start: Option<u64>,
        asked_at: i64,
    ) -> SqlResult<bool> {
        let mut rows = Vec::from_iter(open.workspace.few_written(MAX_COMPARED).unwrap_or_default());
        rows.retain(|key| {
            late.iter().all(|lock| lock.key.0 != *key) && open.is_unique_key(key) && !open.commutes_on(key)
        });
        if rows.is_empty() {
            return Ok(false);
        }
        let old = open.workspace.committed().get(rows.clone(), false).await?;
        let begin = Begin {
            min_start,
            ..Begin::only_reading()
        };
        let new = self.read_in(begin, rows.clone()).await?;
        let mut has_found = false;
        for ((key, old), new) in rows.iter().zip(old).zip(new) {
            if old.zip(new).is_some_and(|(old, new)| old != new) {
                has_found |=
                    self.hot_rows
                        .note_earlier_row(key, open.change_of(key), asked_at, (self.clock)());
            }
        }
        Ok(has_found)
    }
}

impl EngineSession {
    /// Whether a statement that has succeeded must end with [`Self::lock_hot_rows`].
    pub(super) fn may_have_hot_rows(&self, frame: &Frame) -> bool {
        frame.run.locking.notes_changed_rows && !self.block.is_autocommit() && !self.block.hot.has_given_up
    }

    /// Whether its snapshot can advance, and an earlier wait can bring no deadlock or timeout.
    fn can_lock_early(&self, open: &TransactionState) -> bool {
        open.concurrency == Concurrency::Optimistic
            && open.locking_snapshot().is_some()
            && open.log.obstacle().is_none()
            && !open.changes_schema()
            && !open.workspace.is_large()
            && !open.has_requested_locks()
            && !self.has_unread_result()
            && Waiting::of(&self.context).wait == LockWait::Briefly
    }

    /// The locks that a statement lacks on the hot rows that it has changed.
    fn missing_hot_locks(&self, frame: &Frame) -> Vec<Lock> {
        let (hot, mut changed) = (&self.block.hot, frame.run.take_changed_rows());
        // This keeps all replays together below twice the length of the transaction.
        let is_affordable = |open: &&TransactionState| hot.replayed <= open.log.steps.len();
        let Some(open) = self.open.as_ref().filter(is_affordable) else {
            return Vec::new();
        };
        changed.retain(|lock| {
            // An addition that is refused at the commit could cost it the locks that it has.
            let change = match hot.locks.is_empty() {
                true => open.change_of(&lock.key.0),
                false => Change::Other,
            };
            self.engine
                .hot_rows
                .should_lock(&lock.key.0, change, (self.engine.clock)())
                && !open.scope.held.has(lock)
        });
        // A client's retry holds the rows of its last conflict, so its wait could close a cycle.
        if changed.is_empty() || !self.can_lock_early(open) || !open.scope.held.has_only_tentative() {
            return Vec::new();
        }
        let room = MAX_LOCKS.saturating_sub(hot.locks.len());
        BTreeSet::from_iter(changed).into_iter().take(room).collect()
    }

    /// Locks the hot rows that a statement has changed, and then does what [`Self::restarts`] does.
    pub(super) async fn lock_hot_rows(&mut self, frame: &Frame, start: StatementStart) -> SqlResult<bool> {
        let new = self.missing_hot_locks(frame);
        if new.is_empty() {
            return self.restarts(start).await;
        }
        let held = &frame.run.transaction.held;
        let kept = self.block.hot.locks.iter().filter(|lock| held.has(lock));
        let mut all: Vec<Lock> = kept.chain(&new).cloned().collect();
        // Ranges are waited for one by one, so all transactions need the same order.
        all.sort_unstable();
        self.block.hot.locks.extend_from_slice(&new);
        let asked_at = (self.engine.clock)();
        // A wait releases the earlier rows, whose values the client may have seen.
        if all.len() > new.len() && self.engine.hot_rows.may_poll(asked_at) {
            let polled = Box::pin(frame.run.poll_tentatively(&new, &frame.env)).await;
            if logged(polled, "poll for a hot row") != Some(true) {
                self.engine.hot_rows.note_stall((self.engine.clock)());
            }
        }
        let taken = Box::pin(frame.run.lock_tentatively(all.clone(), &frame.env)).await;
        let newest = held.take_outdated().inspect(|newest| held.note_outdated(*newest));
        let is_outdated = logged(taken, "lock a hot row").map(|()| newest.is_some());
        let restarts = self.restarts(start).await?;
        let finding = if restarts {
            self.block.hot.replayed += self.open.as_ref().map_or(0, |open| open.log.steps.len());
            Finding::Contended
        } else if is_outdated == Some(false) {
            Finding::Uncontended
        } else {
            // Its commit will probably lose, so others should not wait for it.
            held.release_tentative(&all).await;
            self.block.hot.locks.clear();
            self.block.hot.has_given_up = true;
            if is_outdated == Some(true)
                && let Some(open) = &self.open
            {
                let found = Box::pin(self.engine.heat_earlier_rows(open, &new, newest, asked_at)).await;
                self.block.hot.has_found_earlier_rows = logged(found, "find outdated rows") == Some(true);
            }
            match self.block.hot.has_found_earlier_rows {
                true => Finding::Contended,
                false => Finding::Futile,
            }
        };
        for lock in &new {
            self.note_hot_row(&lock.key.0, finding);
        }
        Ok(restarts)
    }

    /// Before the commit: notes whether its additions have needed their locks, and releases locks
    /// that the commit must not have.
    pub(super) async fn settle_hot_locks(&mut self) {
        let Some(open) = self.open.as_ref().filter(|_| !self.block.hot.locks.is_empty()) else {
            return;
        };
        // A large commit waits for its fences without giving up other locks.
        let mut must_release = open.workspace.is_large();
        for Lock { key, mode } in &self.block.hot.locks {
            if open.change_of(&key.0) == Change::Addition {
                let finding = match open.commutes_on(&key.0) {
                    true => Finding::Commutes,
                    false => Finding::DoesNotCommute,
                };
                self.note_hot_row(&key.0, finding);
            }
            // With the lock of an update, a later deletion would pass FOR KEY SHARE (R24).
            let needed = lock_on(key.0.clone(), open.scope.locks.write_mode(&key.0));
            must_release |= needed.mode > *mode && !open.scope.held.has(&needed);
        }
        if must_release {
            Box::pin(open.scope.held.release_tentative(&[])).await;
        }
    }

    /// The first commit of a transaction block was refused on a key that it has written.
    pub(super) async fn note_lost_row(&mut self, key: &Bytes) {
        let Some(open) = &self.open else { return };
        if self.block.hot.locks.iter().any(|lock| lock.key.0 == *key) {
            // The lock has yielded or ended, so the transaction has to queue for it again.
            self.note_hot_row(key, Finding::Futile);
            open.scope.held.release_tentative(&[]).await;
        } else if self.can_lock_early(open) && open.is_unique_key(key) && !open.commutes_on(key) {
            let (session, now) = (open.scope.held.session(), (self.engine.clock)());
            self.engine
                .hot_rows
                .note_conflict(key, open.change_of(key), session, now);
        }
    }

    fn note_hot_row(&self, key: &Bytes, finding: Finding) {
        self.engine.hot_rows.note(key, finding, (self.engine.clock)());
    }
}

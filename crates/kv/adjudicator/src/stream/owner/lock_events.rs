//! Logs what happens to locks, for the checks of the simulation ([`events`]).

use meridian_protocol::adjudication::EarlierCheck;
use meridian_protocol::events;
use meridian_protocol::locks::{CommitKeys, LockChange, LockEvent};
use meridian_types::{Attempt, Key, KeyRange, Timestamp};

use super::Owner;
use crate::request::LockCall;

impl Owner {
    pub(super) fn log_lock_changes(&mut self) {
        let (stream, epoch) = (self.stream.0, self.log.epoch().0);
        for LockEvent { locker, lock, change } in self.locks.take_events() {
            let (session, scope, key) = (locker.session, locker.scope, lock.key);
            let mode = u64::from(lock.mode.to_wire().unsigned_abs());
            let event = match change {
                LockChange::Queued => "lock_queued",
                LockChange::Left => "lock_left",
                LockChange::Yielded => "lock_yielded",
                LockChange::Released => "lock_released",
                LockChange::Granted { is_firm, is_ahead } => {
                    tracing::trace!(
                        target: events::TARGET, event = "lock_granted", stream, epoch, session, scope, ?key, mode,
                        firm = is_firm, ahead = is_ahead, mirror = self.locks.is_mirrored(&key)
                    );
                    continue;
                }
                LockChange::Deadlock(cycle) => {
                    tracing::trace!(
                        target: events::TARGET, event = "lock_deadlock", stream, epoch, session, scope, ?cycle
                    );
                    continue;
                }
            };
            tracing::trace!(target: events::TARGET, event, stream, epoch, session, scope, ?key, mode);
        }
    }

    pub(super) fn log_locks_dropped(&self) {
        tracing::trace!(
            target: events::TARGET, event = "locks_dropped", stream = self.stream.0, epoch = self.log.epoch().0
        );
    }

    pub(super) fn log_awaited_votes(&self, call: &LockCall) {
        tracing::trace!(
            target: events::TARGET, event = "lock_awaits_votes", stream = self.stream.0,
            epoch = self.log.epoch().0, session = call.request.locker.session
        );
    }

    pub(super) fn log_lock_answer<'a>(
        &self,
        call: &LockCall,
        keys: impl Iterator<Item = &'a Key>,
        newest: Timestamp,
    ) {
        let locker = call.request.locker;
        tracing::trace!(
            target: events::TARGET, event = "lock_answered", stream = self.stream.0, epoch = self.log.epoch().0,
            session = locker.session, scope = locker.scope, keys = ?keys.collect::<Vec<_>>(),
            watched = ?call.watched, newest = newest.0
        );
    }

    /// A commit, a vote or an attempt at its home has passed R24.
    pub(super) fn log_locks_passed(&self, attempt: &Attempt, commit: &CommitKeys<'_>) {
        if !self.locks.is_empty() {
            tracing::trace!(
                target: events::TARGET, event = "locks_passed", stream = self.stream.0,
                epoch = self.log.epoch().0, txn = attempt.txn.0.as_u128(), attempt = attempt.number,
                session = commit.locker.unwrap_or_default().session, written = ?commit.written,
                deleted = ?commit.deleted, checked = ?commit.reads, added = ?commit.added
            );
        }
    }
}

/// Earlier checks as events name them.
pub(super) fn spans(earlier: &[EarlierCheck]) -> Vec<(u64, KeyRange)> {
    let spans = earlier.iter().flat_map(|check| {
        let keys = check.keys.iter().cloned().map(KeyRange::point);
        keys.chain(check.ranges.iter().cloned())
            .map(|span| (check.since.0, span))
    });
    spans.collect()
}

//! Lets `nextval` and `setval` wait for an open ALTER SEQUENCE, although they take no lock.
//!
//! Under READ COMMITTED, the change locks the [gate](keys::sequence_gate) of its sequence, and a
//! restart then voids all blocks. The commit of a reservation checks the gate, so the lock refuses
//! it (R24). Only then does the caller queue, in its own session, so that deadlocks are found.
//!
//! A transaction that has used the sequence passes, because the change is to wait for it. If it
//! writes the table that owns the sequence, it holds the [`keys::sequence_users`] for that.
//! It may go on to change the sequence itself, so changes share the gate, and exclude each other
//! only after that wait, by the [`sequence_lock`]. Its holder is awaited too, so it also passes.

use futures::future::try_join_all;
use meridian_sql_ir::catalog::{Catalog, Sequence, keys};
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use meridian_types::{Key, KeyRange, Lock, LockMode};

use super::blocks::{CONCURRENT_RELEASES, Next, Request};
use super::pending::{Pending, PendingSequences};
use super::record::{Record, dropped};
use crate::locks::{lock_on, sequence_lock};
use crate::{ExecutionContext, SessionScope, Tenure, Waiting};

/// What a caller knows about the gate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    /// Its call may fail with [`closed`].
    Unknown,
    /// No other session can close it during the call.
    Open,
    /// It may be closed, but not for this caller.
    Passed,
}

/// The error of a call that may have to wait.
pub(super) fn closed(sequence: &Sequence) -> SqlError {
    Refusal::Locked(keys::sequence_gate(sequence.oid)).error()
}

pub(super) fn is_closed(error: &SqlError, sequence: &Sequence) -> bool {
    error.refusal() == Some(&Refusal::Locked(keys::sequence_gate(sequence.oid)))
}

fn gate_lock(sequence: &Sequence, mode: LockMode) -> Lock {
    lock_on(keys::sequence_gate(sequence.oid), mode)
}

/// The storage id of the table that owns a sequence.
fn owner(catalog: &Catalog, sequence: Oid) -> Option<u32> {
    let (table, _) = catalog.sequence(sequence)?.owned_by?;
    Some(catalog.table(table)?.storage)
}

impl PendingSequences {
    /// The locks that wait for the users of these sequences. `has_writers`: whether others may be
    /// writing the table with this storage id.
    pub fn against_users(catalog: &Catalog, changed: &[Oid], has_writers: impl Fn(u32) -> bool) -> Vec<Lock> {
        let lock = |oid: &Oid| {
            let storage = owner(catalog, *oid).filter(|storage| has_writers(*storage))?;
            Some(lock_on(keys::sequence_users(storage, *oid), LockMode::Exclusive))
        };
        changed.iter().filter_map(lock).collect()
    }

    /// Voids the blocks of those of these locked sequences that the transaction has restarted.
    /// Other changes repeat no value, and must leave no gap.
    pub async fn void_restarted(
        &self,
        session: &SessionScope,
        catalog: &Catalog,
        locked: Vec<Oid>,
    ) -> SqlResult<()> {
        for some in locked.chunks(CONCURRENT_RELEASES) {
            let mut voided = Vec::new();
            for oid in some {
                if let Some(sequence) = catalog.sequence(*oid)
                    && matches!(self.get(sequence), Some(Pending::Private(_)))
                {
                    voided.push(session.sequences.void(&*session.store, sequence));
                }
            }
            try_join_all(voided).await?;
        }
        Ok(())
    }
}

impl ExecutionContext {
    /// Adds the locks of used sequences to a request for rows of the tables that own them.
    pub(crate) fn add_sequence_locks(&self, locks: &mut Vec<Lock>, catalog: &Catalog) {
        let held = &self.transaction.held;
        for oid in held.used_sequences.lock().iter() {
            let Some(storage) = owner(catalog, *oid) else {
                continue;
            };
            let is_row = |lock: &Lock| {
                lock.mode >= LockMode::ForNoKeyUpdate && keys::storage(&lock.key.0) == Some(storage)
            };
            if let Some(at) = locks.iter().position(is_row) {
                let mut wanted = vec![lock_on(keys::sequence_users(storage, *oid), LockMode::RowShare)];
                held.retain_uncovered(&mut wanted, Tenure::Firm);
                locks.splice(at..at, wanted);
            }
        }
    }

    /// Repeats a call that has met the gate.
    pub(super) async fn next_after_gate(
        &self,
        sequence: &Sequence,
        mut request: Request,
        context: &Context,
    ) -> SqlResult<Next> {
        let store = &self.session.store;
        let (gate, changed_at) = self.await_gate(sequence, context).await?;
        request.gate = gate;
        if request.gate == Gate::Passed {
            return self.session.sequences.next(store, sequence, request).await;
        }
        let record = Record::read_after(&**store, sequence.oid, changed_at).await?;
        request.seen = record.ok_or_else(|| dropped(sequence))?.version();
        self.sequence_calls().renew_version(sequence.oid, request.seen);
        let next = self.session.sequences.next(store, sequence, request).await;
        self.leave_gate(sequence).await;
        next
    }

    /// Waits until the transaction may use a sequence, and keeps the gate open if it has queued.
    /// It then returns the timestamp of the last change too, whose locks end before it is visible.
    pub(super) async fn await_gate(
        &self,
        sequence: &Sequence,
        context: &Context,
    ) -> SqlResult<(Gate, Option<u64>)> {
        // A rehearsal cannot wait, so it leaves the call to its statement.
        if self.locking.locks_writes && self.locking.snapshot.is_none() {
            return Err(closed(sequence));
        }
        if self.may_pass_gate(sequence) {
            return Ok((Gate::Passed, None));
        }
        let _shown = context.backend.show_wait(WaitEvent::Relation);
        let (held, lock) = (
            &self.transaction.held,
            gate_lock(sequence, LockMode::RowExclusive),
        );
        let watched = vec![KeyRange::point(Key(keys::descriptor(sequence.oid)))];
        let grant = held.take(vec![lock], watched, Waiting::of(context)).await?;
        let newest = grant.map(|grant| grant.newest.0);
        Ok((Gate::Open, newest.filter(|newest| *newest > 0)))
    }

    pub(super) async fn leave_gate(&self, sequence: &Sequence) {
        let lock = gate_lock(sequence, LockMode::RowExclusive);
        self.transaction.held.release(&[lock], 0).await;
    }

    fn may_pass_gate(&self, sequence: &Sequence) -> bool {
        let held = &self.transaction.held;
        self.locking.snapshot.is_none()
            || held.has(&gate_lock(sequence, LockMode::Share))
            || [LockMode::ShareRowExclusive, LockMode::AccessExclusive]
                .into_iter()
                .any(|mode| held.has(&sequence_lock(sequence.oid, mode)))
            || held.used_sequences.lock().contains(&sequence.oid)
    }
}

//! The locks of the rows that ON CONFLICT inserts into tables with several unique keys.
//!
//! PostgreSQL waits for the writers of such a row's arbiter keys before it inserts anything. So a
//! request must hold no key of the row while it waits for an arbiter, whose holder may go on to
//! write the others. It tries all its locks, waits for one alone, and tries again:
//!
//! | busy in the first row with a busy key | it keeps of that row | it waits for |
//! |---|---|---|
//! | an arbiter | nothing | that arbiter |
//! | only other keys | the keys before the first of them | that one |

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::likeliest_key;
use meridian_sql_types::SqlResult;
use meridian_types::{KeyRange, Lock, LockMode};

use super::writes::MAX_LOCKS;
use super::{Tenure, Waiting, lock_on, watch_fences};
use crate::ExecutionContext;

/// Two requests could exchange their keys for ever. After so many waits, one waits in order.
const MAX_WAITS: usize = 16;
/// A statement with many busy keys could restart for each. Later attempts take all their locks.
const PARTIAL_ATTEMPTS: usize = 2;

/// A row that ON CONFLICT inserts, unless another transaction commits one of its arbiters first.
#[derive(Clone)]
pub(super) struct SpeculativeRow {
    /// Those on its unique keys, in their order.
    locks: Vec<Lock>,
    arbiters: Vec<Lock>,
}

impl SpeculativeRow {
    /// Which of the `busy` locks to wait for, and which of its own to give up meanwhile. `first`:
    /// the first busy one. `None`: that is not its own.
    fn next_wait<'a>(&'a self, first: &'a Lock, busy: &[Lock]) -> Option<(&'a Lock, &'a [Lock])> {
        let position = self.locks.iter().position(|lock| lock == first)?;
        match self.arbiters.iter().find(|arbiter| busy.contains(arbiter)) {
            Some(arbiter) => Some((arbiter, self.locks.as_slice())),
            None => Some((first, self.locks.get(position..)?)),
        }
    }
}

impl ExecutionContext {
    /// Notes the unique keys of a row that ON CONFLICT inserts, each with whether it is an arbiter.
    pub(crate) fn note_speculative<'a>(&self, keys: impl Iterator<Item = (&'a Bytes, bool)> + Clone) {
        if !self.locking.locks_writes || keys.clone().nth(1).is_none() {
            return;
        }
        let rows = &mut self.statement.write_locks.lock().speculative;
        // Each has at least two locks, so those of further rows are packed or left out.
        if rows.len() < MAX_LOCKS / 2 {
            let lock = |(key, _): (&Bytes, bool)| lock_on(key.clone(), LockMode::ForUpdate);
            rows.push(SpeculativeRow {
                locks: keys.clone().map(lock).collect(),
                arbiters: keys.filter(|(_, is_arbiter)| *is_arbiter).map(lock).collect(),
            });
        }
    }

    /// Waits for locks that include those of these rows. Unless the client has asked for one, it
    /// stops once the statement is outdated, whose next attempt may insert none of the rows.
    pub(super) async fn take_speculative(
        &self,
        rows: &[SpeculativeRow],
        locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
    ) -> SqlResult<()> {
        if self.locking.snapshot.is_none() || self.packs(locks.len(), waiting) {
            return self.take(locks, watched, waiting, true).await.map(drop);
        }
        let held = &self.transaction.held;
        let may_stop = waiting.tenure != Tenure::Promised && self.attempt < PARTIAL_ATTEMPTS;
        let has_guards = locks
            .iter()
            .any(|lock| lock.mode == LockMode::Exclusive && keys::is_guard(&lock.key.0));
        let (mark, mut with_fences) = (held.mark(), watched.clone());
        watch_fences(locks.iter(), &mut with_fences);
        for _ in 0..MAX_WAITS {
            if may_stop && held.is_outdated() {
                return Ok(());
            }
            let (grant, busy) = held
                .try_in_order(locks.clone(), with_fences.clone(), waiting)
                .await?;
            self.note_grant(&grant, likeliest_key(&locks));
            let Some(first) = busy.first() else { return Ok(()) };
            let (awaited, released) = match rows.iter().find_map(|row| row.next_wait(first, &busy)) {
                Some(wait) => wait,
                // Only a whole request knows how to wait for a row and its guard.
                None if has_guards => break,
                None => (first, &[][..]),
            };
            held.release(released, mark).await;
            self.take(vec![awaited.clone()], watched.clone(), waiting, true)
                .await?;
        }
        held.release(&locks, mark).await;
        self.take(locks, watched, waiting, true).await.map(drop)
    }
}

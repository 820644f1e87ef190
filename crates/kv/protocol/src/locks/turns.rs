//! Lets transactions that lost a conflict run again one after the other.
//!
//! ```text
//! conflict ──> waits for all keys that it writes ──granted──> refusal with a turn: run again at once
//!                └── waited too long, or the turn before it was not used ──> refusal without one
//! ```
//! A turn is a wait of an anonymous locker. It holds up only other turns, and never a commit or a
//! lock. It ends with any commit of one of its keys, because its transaction is then about to lose
//! again. Turns form no cycle: one that waits holds no key.
//!
//! Locking contended keys instead avoids the conflicts but commits no more: a transaction that
//! waits for its second key blocks its first.

use std::time::Duration;

use meridian_types::{Key, Lock, LockMode, LockerId};

use super::queues::Requester;
use super::{LockTable, WaitId};

/// A transaction that writes more keys takes no turn.
pub const MAX_TURN_KEYS: usize = 16;
/// As long as the client library's longest delay.
pub const LONGEST_TURN_WAIT: Duration = Duration::from_millis(500);
/// A turn lasts this many times as long as the run that lost, within these bounds.
const RUNS_IN_A_TURN: u32 = 3;
const SHORTEST_TURN: Duration = Duration::from_millis(10);
const LONGEST_TURN: Duration = Duration::from_millis(250);
const MODE: LockMode = LockMode::ForNoKeyUpdate;

pub(super) fn is_turn(locker: LockerId) -> bool {
    locker.session == 0
}

impl LockTable {
    /// Queues a transaction that has lost a conflict on `contended`, and whose next run should take
    /// `run_time`. The wait may be in [`Self::take_ended`] immediately.
    ///
    /// `None` if it takes no turn. Turns would not help if it has only read the key: such
    /// transactions do not conflict with each other.
    pub fn join_turn(&mut self, written: &[Key], contended: &Key, run_time: Duration) -> Option<WaitId> {
        if written.len() > MAX_TURN_KEYS || !written.contains(contended) {
            return None;
        }
        let lock = |key: &Key| Lock {
            key: key.clone(),
            mode: MODE,
        };
        let mut locks: Vec<Lock> = written.iter().map(lock).collect();
        locks.sort_unstable();
        locks.dedup();
        let locker = LockerId {
            session: 0,
            scope: self.last_wait.0,
        };
        let requester = Requester {
            locker,
            is_patient: true,
            is_firm: false,
            since: self.now,
            goes_ahead: false,
        };
        let length = run_time
            .saturating_mul(RUNS_IN_A_TURN)
            .clamp(SHORTEST_TURN, LONGEST_TURN);
        let id = self.enqueue(requester, &locks, Some(length))?;
        self.expire_after(locker, LONGEST_TURN_WAIT);
        self.try_grant(id);
        self.move_queues();
        Some(id)
    }

    /// A commit has written these keys: ends their turns, and begins the next ones.
    pub fn end_turns(&mut self, written: &[Key]) {
        let holders = written.iter().filter_map(|key| self.holders.get(key));
        let lockers = holders.flat_map(|holders| holders.of(|mode| mode == MODE));
        let turns: Vec<LockerId> = lockers
            .map(|(_, hold)| hold.locker)
            .filter(|id| is_turn(*id))
            .collect();
        turns.into_iter().for_each(|turn| self.remove_locker(turn));
        self.move_queues();
    }

    /// If this locker has a turn that was not used, ends the waits of other turns for its keys:
    /// these transactions may write nothing either, as after a race for one key.
    pub(super) fn end_waits_behind_turn(&mut self, id: LockerId) {
        let Some(turn) = self.lockers.get(&id).filter(|_| is_turn(id)) else {
            return;
        };
        let entries = turn
            .held
            .iter()
            .filter_map(|lock| self.queues.get(&lock.key))
            .flatten();
        let waits = entries.filter_map(|(wait, _)| self.waits.get(wait));
        let behind: Vec<LockerId> = waits
            .map(|wait| wait.requester.locker)
            .filter(|id| is_turn(*id))
            .collect();
        behind.into_iter().for_each(|turn| self.remove_locker(turn));
    }
}

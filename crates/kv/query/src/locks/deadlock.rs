//! Deadlock detection: decides from listings of all waits whether a session is the victim.
//!
//! Each waiter decides only for itself, and gives up if it is the last member of a cycle that began
//! to wait. The others come to the same order from their own listings, and go on waiting.
//!
//! Caveat: unlike within one range, it gives up even if another order of a queue would have helped.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use meridian_rpc::v1::LockEntry;

/// Waits whose durations differ by less began at the same time, as far as a listing can tell.
const TIE_MS: u64 = 50;
/// Two listings can disagree on whether waits are tied, so that no member sees itself as the last.
/// Among waits that have lasted this long, only the sessions count, on which all agree.
const OVERDUE_MS: u64 = 4_000;

/// A node of the waits-for graph.
struct Waiter {
    session: u64,
    /// Of its newest wait.
    waited_ms: u64,
    waits_for: Vec<u64>,
}

impl Waiter {
    fn began_before(&self, other: &Self) -> bool {
        let is_tie = self.waited_ms.abs_diff(other.waited_ms) < TIE_MS
            || self.waited_ms.min(other.waited_ms) >= OVERDUE_MS;
        match is_tie {
            true => self.session < other.session,
            false => self.waited_ms > other.waited_ms,
        }
    }
}

fn graph(waits: &[LockEntry]) -> BTreeMap<u64, Waiter> {
    let mut waiters = BTreeMap::new();
    for wait in waits.iter().filter(|wait| !wait.waits_for.is_empty()) {
        let Some(locker) = wait.locker else { continue };
        let waiter = waiters.entry(locker.session).or_insert(Waiter {
            session: locker.session,
            waited_ms: wait.waited_ms,
            waits_for: Vec::new(),
        });
        waiter.waited_ms = waiter.waited_ms.min(wait.waited_ms);
        waiter.waits_for.extend(&wait.waits_for);
    }
    waiters
}

/// A shortest cycle in which `session` began to wait last, beginning with `session`.
pub(super) fn cycle_ended_by(session: u64, waits: &[LockEntry]) -> Option<Vec<u64>> {
    let waiters = graph(waits);
    let own = waiters.get(&session)?;
    let mut reached_from = BTreeMap::new();
    let mut queue = VecDeque::from([own]);
    while let Some(waiter) = queue.pop_front() {
        if waiter.session != session && waiter.waits_for.contains(&session) {
            let back = std::iter::successors(Some(waiter.session), |at| reached_from.get(at).copied());
            let mut cycle: Vec<u64> = back.collect();
            cycle.reverse();
            return Some(cycle);
        }
        let next = waiter.waits_for.iter().filter_map(|next| waiters.get(next));
        for next in next.filter(|next| next.began_before(own)) {
            if let Entry::Vacant(entry) = reached_from.entry(next.session) {
                entry.insert(waiter.session);
                queue.push_back(next);
            }
        }
    }
    None
}

/// The waits and edges of `second` that were in `first` already. Ranges are listed at different
/// moments, so one listing can show a phantom deadlock: a cycle that never existed. These all
/// existed between the two.
pub(super) fn lasting(first: &[LockEntry], mut second: Vec<LockEntry>) -> Vec<LockEntry> {
    let name = |wait: &LockEntry| {
        let locker = wait.locker.map(|locker| (locker.session, locker.scope));
        (locker, wait.lock.clone().map(|lock| (lock.key, lock.mode)))
    };
    let earlier: BTreeMap<_, _> = first.iter().map(|wait| (name(wait), wait)).collect();
    second.retain_mut(|wait| {
        let Some(earlier) = earlier.get(&name(wait)) else {
            return false;
        };
        wait.waits_for
            .retain(|session| earlier.waits_for.contains(session));
        wait.waited_ms.saturating_add(TIE_MS) >= earlier.waited_ms
    });
    second
}

#[cfg(test)]
mod tests {
    use meridian_rpc::v1::Locker;

    use super::*;

    fn wait(session: u64, waited_ms: u64, waits_for: &[u64]) -> LockEntry {
        LockEntry {
            lock: None,
            locker: Some(Locker { session, scope: 1 }),
            is_waiting: true,
            waited_ms,
            blocked_by: vec![1, 2, 3],
            waits_for: waits_for.to_vec(),
        }
    }

    /// The cycles of all victims.
    fn given_up(waits: &[LockEntry]) -> Vec<Vec<u64>> {
        (1..=5)
            .filter_map(|session| cycle_ended_by(session, waits))
            .collect()
    }

    #[test]
    fn only_the_member_that_began_to_wait_last_gives_up() {
        let outsider = wait(4, 1_000, &[1]);
        let waits = [
            wait(1, 3_000, &[2]),
            wait(2, 1_500, &[3, 5]),
            wait(3, 2_000, &[1]),
            outsider,
        ];
        assert_eq!(given_up(&waits), [[2, 3, 1]]);
    }

    #[test]
    fn chains_and_locks_that_will_yield_are_no_deadlocks() {
        let waits = [wait(1, 3_000, &[2]), wait(2, 2_000, &[3]), wait(3, 1_000, &[])];
        assert!(given_up(&waits).is_empty());
    }

    #[test]
    fn among_tied_or_overdue_waits_the_highest_session_gives_up() {
        assert_eq!(given_up(&[wait(1, 1_000, &[2]), wait(2, 1_020, &[1])]), [[2, 1]]);
        // Each of these is tied with or earlier than another, until all are overdue.
        let ring = |ms| [wait(1, ms, &[2]), wait(2, ms + 40, &[3]), wait(3, ms + 80, &[1])];
        assert!(given_up(&ring(1_000)).is_empty());
        assert_eq!(given_up(&ring(OVERDUE_MS)), [[3, 1, 2]]);
    }

    #[test]
    fn each_of_two_cycles_loses_a_member() {
        let waits = [
            wait(1, 3_000, &[2, 3]),
            wait(2, 2_000, &[1]),
            wait(3, 1_000, &[1]),
        ];
        assert_eq!(given_up(&waits), [[2, 1], [3, 1]]);
    }

    #[test]
    fn a_cycle_counts_only_if_the_same_waits_form_it_twice() {
        let first = [wait(1, 2_000, &[2]), wait(2, 1_000, &[1])];
        let confirmed = |second| given_up(&lasting(&first, second));
        assert_eq!(
            confirmed(vec![wait(1, 2_060, &[2]), wait(2, 1_060, &[1])]),
            [[2, 1]]
        );
        assert!(confirmed(vec![wait(2, 1_060, &[1])]).is_empty());
        assert!(confirmed(vec![wait(1, 5, &[2]), wait(2, 1_060, &[1])]).is_empty());
        let other_edges = vec![wait(1, 2_060, &[3]), wait(2, 1_060, &[1]), wait(3, 9_000, &[2])];
        assert!(confirmed(other_edges).is_empty());
    }
}

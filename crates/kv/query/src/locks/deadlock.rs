//! Deadlock detection: decides from listings of all waits whether a session is the victim.
//!
//! Each waiter decides only for itself, and gives up if it is the last member of a cycle that began
//! to wait. The others come to the same order from their own listings, and go on waiting.
//!
//! A cycle is no deadlock if it needs a *soft edge*: a wait for a session that is only ahead in the
//! queue. That session goes to the end of the queue instead.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use meridian_rpc::v1::{Lock, LockEntry};
use meridian_types::LockMode;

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

/// What a member of a cycle does about it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// It is the victim of this deadlock.
    GiveUp(Vec<u64>),
    /// It lets those behind it pass.
    Requeue,
}

/// `None`: the session goes on waiting. `all`: the locks that are held or waited for on the
/// [contested keys](contested_keys). Without them, no edge is soft.
pub(super) fn remedy(session: u64, waits: &[LockEntry], all: &[LockEntry]) -> Option<Remedy> {
    let mut by_session: BTreeMap<u64, Vec<&LockEntry>> = BTreeMap::new();
    for entry in all {
        by_session
            .entry(entry.locker.unwrap_or_default().session)
            .or_default()
            .push(entry);
    }
    let is_soft = |wait: &LockEntry, other: u64| {
        let entries = by_session.get(&other).into_iter().flatten();
        let mut obstacles = entries.filter(|entry| conflict(wait, entry)).peekable();
        obstacles.peek().is_some() && obstacles.all(|entry| entry.is_waiting)
    };
    let hard = with_edges(waits, |wait, other| !is_soft(wait, other));
    if is_in_cycle(session, &hard) {
        return cycle_ended_by(session, &hard).map(Remedy::GiveUp);
    }
    let behind = with_edges(waits, |wait, other| other != session || is_soft(wait, other));
    is_in_cycle(session, &behind).then_some(Remedy::Requeue)
}

fn with_edges(waits: &[LockEntry], is_kept: impl Fn(&LockEntry, u64) -> bool) -> Vec<LockEntry> {
    let mut kept = waits.to_vec();
    for (copy, wait) in kept.iter_mut().zip(waits) {
        copy.waits_for.retain(|other| is_kept(wait, *other));
    }
    kept
}

fn conflict(one: &LockEntry, other: &LockEntry) -> bool {
    let (Some(one), Some(other)) = (&one.lock, &other.lock) else {
        return false;
    };
    let modes = LockMode::from_wire(one.mode).zip(LockMode::from_wire(other.mode));
    one.key == other.key && modes.is_some_and(|(one, other)| one.conflicts_with(other))
}

/// The keys with several waiters. Only their edges can be soft.
pub(super) fn contested_keys(waits: &[LockEntry]) -> BTreeSet<&[u8]> {
    let mut seen = BTreeSet::new();
    let locks = waits.iter().filter_map(|wait| wait.lock.as_ref());
    locks
        .map(|Lock { key, .. }| &key[..])
        .filter(|key| !seen.insert(*key))
        .collect()
}

pub(super) fn is_in_cycle(session: u64, waits: &[LockEntry]) -> bool {
    shortest_cycle(session, waits, |_, _| true).is_some()
}

/// A shortest cycle in which `session` began to wait last, beginning with `session`.
fn cycle_ended_by(session: u64, waits: &[LockEntry]) -> Option<Vec<u64>> {
    shortest_cycle(session, waits, Waiter::began_before)
}

/// `may_join`: whether a waiter can be a member, given the one of `session`.
fn shortest_cycle(
    session: u64,
    waits: &[LockEntry],
    may_join: fn(&Waiter, &Waiter) -> bool,
) -> Option<Vec<u64>> {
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
        for next in next.filter(|next| next.session != session && may_join(next, own)) {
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
    fn a_cycle_through_the_order_of_a_queue_has_no_victim() {
        let on = |key: &'static str, mode: LockMode, entry: LockEntry| LockEntry {
            lock: Some(Lock {
                key: key.into(),
                mode: mode.to_wire(),
            }),
            is_waiting: !entry.waits_for.is_empty(),
            ..entry
        };
        let waits = [
            on("table", LockMode::AccessExclusive, wait(1, 3_000, &[3])),
            on("table", LockMode::RowExclusive, wait(2, 2_000, &[1])),
            on("row", LockMode::ForUpdate, wait(3, 1_000, &[2])),
        ];
        let remedies = |all: &[LockEntry]| [1, 2, 3].map(|session| remedy(session, &waits, all));
        let mut all = waits.to_vec();
        all.push(on("table", LockMode::RowShare, wait(3, 0, &[])));
        assert_eq!(remedies(&all), [Some(Remedy::Requeue), None, None]);
        all.push(on("table", LockMode::Share, wait(1, 0, &[])));
        assert_eq!(remedies(&all), [None, None, Some(Remedy::GiveUp(vec![3, 2, 1]))]);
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

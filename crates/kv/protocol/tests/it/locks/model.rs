//! Random requests: against a deliberately simple reference model, and against the invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_protocol::locks::{
    CommitKeys, LockAction, LockChange, LockEvent, LockStep, LockTable, LockerRequest,
};
use meridian_types::{
    Key, LOCK_CERTAIN_FOR, LOCK_LEASE, LOCK_YIELDS_AFTER, Lock, LockEntry, LockMode, LockWait, LockerId,
    Timestamp,
};

use super::{Range, locker};
use crate::rng::{Rng, for_each_seed};

const SESSIONS: usize = 7;

fn random_lock(rng: &mut Rng, key: usize) -> Lock {
    Lock {
        key: Key::from(&[b'a' + key as u8]),
        mode: LockMode::ALL[rng.below(8)],
    }
}

fn conflict(a: &Lock, b: &Lock) -> bool {
    a.key == b.key && a.mode.conflicts_with(b.mode)
}

fn content(table: &LockTable) -> BTreeSet<(u64, Lock, bool)> {
    let entries = table.list(false, usize::MAX).into_iter();
    entries
        .map(|entry| (entry.locker.session, entry.lock, entry.waiting.is_none()))
        .collect()
}

/// Sessions lock keys in ascending order, so no exception from the order of arrival applies: a
/// request has its lock exactly if no earlier one that is still there conflicts with it.
#[test]
fn without_cycles_locks_are_granted_in_the_order_of_arrival() {
    for_each_seed(50, |seed| {
        let (mut rng, mut range) = (Rng::new(seed), Range::new());
        let mut requests: Vec<(u64, Lock)> = Vec::new();
        let mut next_key = BTreeMap::new();
        for _ in 0..300 {
            let session = 1 + rng.below(SESSIONS) as u64;
            let waits = content(&range.table)
                .iter()
                .any(|entry| entry.0 == session && !entry.2);
            let key = next_key.get(&session).unwrap_or(&0) + rng.below(2);
            if key > 3 || rng.one_in(5) {
                range.release(session);
                requests.retain(|(other, _)| *other != session);
                next_key.remove(&session);
            } else if !waits {
                let lock = random_lock(&mut rng, key);
                let action = LockAction::Take(LockWait::Patiently);
                range.apply(locker(session), action, vec![lock.key.clone()], lock.mode);
                requests.push((session, lock));
                next_key.insert(session, key + 1);
            }
            let expected = requests.iter().enumerate().map(|(position, (session, lock))| {
                let is_free = !requests[..position]
                    .iter()
                    .any(|(_, other)| conflict(lock, other));
                (*session, lock.clone(), is_free)
            });
            assert_eq!(content(&range.table), expected.collect());
        }
    });
}

/// What the events say about the table.
#[derive(Default)]
struct Shadow {
    /// Whether each lock is firm, and since when it is held.
    held: BTreeMap<(u64, Lock), (bool, Duration)>,
    /// In the order of arrival.
    places: Vec<(u64, Lock)>,
    /// The last request of each session that takes locks, and when it was sent.
    asked: BTreeMap<u64, (LockerRequest, Duration)>,
}

impl Shadow {
    fn is_brief(&self, session: u64) -> bool {
        let action = self.asked[&session].0.action;
        matches!(action, LockAction::Take(LockWait::Briefly | LockWait::Together))
    }

    fn holders(&self, session: u64, lock: &Lock) -> Vec<(u64, bool, Duration)> {
        let held = self.held.iter();
        held.filter(|((other, held), _)| *other != session && conflict(lock, held))
            .map(|((other, _), (is_firm, since))| (*other, *is_firm, *since))
            .collect()
    }

    fn waits_for(&self, session: u64, other: u64) -> bool {
        let places = self.places.iter().filter(|(waiter, _)| *waiter == session);
        let mut holders = places.flat_map(|(_, lock)| self.holders(session, lock));
        holders.any(|(holder, is_firm, _)| holder == other && (is_firm || !self.is_brief(session)))
    }

    fn apply(&mut self, LockEvent { locker, lock, change }: LockEvent, now: Duration) {
        let (session, entry) = (locker.session, (locker.session, lock.clone()));
        match change {
            LockChange::Queued => self.places.push(entry),
            LockChange::Left => self.places.retain(|other| *other != entry),
            LockChange::Released => assert!(self.held.remove(&entry).is_some()),
            LockChange::Yielded => assert!(!self.held[&entry].0),
            LockChange::Granted { is_firm, is_ahead } => {
                for (_, is_firm, since) in self.holders(session, &lock) {
                    assert!(!is_firm && self.is_brief(session) && since + LOCK_YIELDS_AFTER <= now);
                }
                let mut earlier = self.places.iter().take_while(|other| **other != entry);
                assert!(is_ahead || !earlier.any(|other| other.0 != session && conflict(&lock, &other.1)));
                self.places.retain(|other| *other != entry);
                self.held.insert(entry, (is_firm, now));
            }
            LockChange::Deadlock(cycle) => {
                let mut edges = cycle.iter().zip(cycle.iter().cycle().skip(1));
                assert!(cycle[0] == session && edges.all(|(from, to)| self.waits_for(*from, *to)));
            }
        }
    }

    fn check(&self, table: &LockTable, now: Duration) {
        let held = self
            .held
            .keys()
            .map(|(session, lock)| (*session, lock.clone(), true));
        let places = self
            .places
            .iter()
            .map(|(session, lock)| (*session, lock.clone(), false));
        assert_eq!(content(table), held.chain(places).collect());
        for (session, ..) in content(table) {
            assert!(now < self.asked[&session].1 + LOCK_LEASE, "{session} is silent");
        }
        let waits = table.list(true, usize::MAX);
        let of = |session: u64| {
            let own = waits.iter().filter(move |entry| entry.locker.session == session);
            own.filter_map(|entry: &LockEntry| entry.waiting.as_ref())
        };
        let mut waiting: BTreeSet<u64> = self.places.iter().map(|(session, _)| *session).collect();
        for session in &waiting {
            assert!(
                of(*session).any(|wait| !wait.blocked_by.is_empty()),
                "{session} waits for nothing"
            );
        }
        while let Some(&free) = waiting.iter().find(|session| {
            !of(**session).any(|wait| wait.waits_for.iter().any(|other| waiting.contains(other)))
        }) {
            waiting.remove(&free);
        }
        assert_eq!(waiting, BTreeSet::new(), "a cycle was missed");
    }
}

fn random_request(rng: &mut Rng, session: u64) -> LockerRequest {
    let never = LockWait::Never {
        wanted: 2,
        unchanged_since: None,
    };
    let waits = [LockWait::Patiently, LockWait::Briefly, LockWait::Together, never];
    let keys: Vec<usize> = (0..=rng.below(3)).map(|_| rng.below(5)).collect();
    LockerRequest {
        locker: locker(session),
        action: waits
            .get(rng.below(5))
            .map_or(LockAction::Renew, |wait| LockAction::Take(*wait)),
        locks: keys.into_iter().map(|key| random_lock(rng, key)).collect(),
        is_firm: rng.one_in(2),
    }
}

#[test]
fn random_requests_keep_exclusion_and_order_and_leave_no_cycle() {
    for_each_seed(100, |seed| {
        let mut rng = Rng::new(seed);
        let (mut table, mut shadow) = (LockTable::new(usize::MAX, true), Shadow::default());
        let mut now = Duration::ZERO;
        for _ in 0..400 {
            let session = 1 + rng.below(SESSIONS) as u64;
            let waits = shadow.places.iter().any(|(waiter, _)| *waiter == session);
            match rng.below(8) {
                0 => table.release_all(locker(session)),
                1 | 2 => {
                    now += Duration::from_millis(rng.below(700) as u64);
                    table.advance(now);
                }
                _ => {
                    let repeated = shadow.asked.get(&session).filter(|_| waits);
                    let request =
                        repeated.map_or_else(|| random_request(&mut rng, session), |asked| asked.0.clone());
                    table.apply(&request, |_| Timestamp::ZERO);
                    shadow.asked.insert(session, (request, now));
                }
            }
            table
                .take_events()
                .into_iter()
                .for_each(|event| shadow.apply(event, now));
            shadow.check(&table, now);
        }
        table.advance(now + LOCK_LEASE);
        assert!(table.is_empty() && table.size_bytes() == 0 && table.next_due().is_none());
    });
}

/// Each lock yields a second after it was met, so brief waits end although nothing is released.
#[test]
fn brief_waits_for_locks_that_are_not_firm_all_end_in_time() {
    for_each_seed(100, |seed| {
        let (mut rng, mut range) = (Rng::new(seed), Range::new());
        for session in 1..=5 {
            let request = LockerRequest {
                action: LockAction::Take(LockWait::Together),
                is_firm: false,
                ..random_request(&mut rng, session)
            };
            range.table.apply(&request, |_| Timestamp::ZERO);
            range.pass(Duration::from_millis(rng.below(150) as u64));
        }
        range.pass(5 * LOCK_YIELDS_AFTER);
        assert_eq!(range.table.list(true, usize::MAX), []);
    });
}

#[test]
fn a_successor_has_the_same_locks_and_queues() {
    for_each_seed(100, |seed| {
        let (mut rng, mut range) = (Rng::new(seed), Range::new());
        for session in 1..=20 {
            let request = LockerRequest {
                action: LockAction::Take(LockWait::Patiently),
                locks: vec![random_lock(&mut rng, session as usize % 3)],
                ..random_request(&mut rng, session)
            };
            range.table.apply(&request, |_| Timestamp::ZERO);
        }
        let mut successor = LockTable::new(usize::MAX, false);
        for request in range.table.hand_over() {
            successor.apply(&request, |_| Timestamp::ZERO);
        }
        // Only waits have an order. The modes of a key are listed as they have arrived.
        assert_eq!(content(&successor), content(&range.table));
        assert_eq!(
            successor.list(true, usize::MAX),
            range.table.list(true, usize::MAX)
        );
    });
}

/// Two tables get the same firm requests, but in one of them half of the lockers are bulk lockers.
#[test]
fn bulk_lockers_wait_and_exclude_like_others() {
    #[cfg(feature = "mutation")]
    crate::broken_rules::arm();
    let mixed: fn(u64) -> LockerId = |session| match session % 2 {
        0 => LockerId::bulk(session, 0),
        _ => locker(session),
    };
    for_each_seed(40, |seed| {
        let run = |name: fn(u64) -> LockerId| {
            let (mut rng, mut table) = (Rng::new(seed), LockTable::new(usize::MAX, false));
            let mut seen = Vec::new();
            for _ in 0..150 {
                let session = 1 + rng.below(SESSIONS) as u64;
                let mut request = random_request(&mut rng, session);
                (request.locker, request.is_firm) = (name(session), true);
                // With several modes held on a key, their order would decide which of two cycles is
                // found first.
                for lock in &mut request.locks {
                    lock.mode = if session < 4 {
                        LockMode::ForShare
                    } else {
                        LockMode::ForUpdate
                    };
                }
                let waits = table.list(true, usize::MAX);
                if waits.iter().any(|wait| wait.locker.session == session) || rng.one_in(4) {
                    table.release_all(request.locker);
                } else if rng.one_in(5) {
                    request.action = LockAction::Release;
                }
                table.apply(&request, |_| Timestamp::ZERO);
                if rng.one_in(10) && table.list(true, usize::MAX).len() < 2 {
                    let handed = table.hand_over();
                    table = LockTable::new(usize::MAX, false);
                    for request in &handed {
                        table.apply(request, |_| Timestamp::ZERO);
                    }
                }
                request.action = LockAction::Confirm;
                let lacking = table.apply(&request, |_| Timestamp::ZERO);
                let locked = table.locked_key(&CommitKeys {
                    locker: Some(locker(session)),
                    written: std::slice::from_ref(&request.locks[0].key),
                    ..CommitKeys::default()
                });
                let waits = table.list(true, usize::MAX).into_iter();
                let waits: Vec<_> = waits
                    .map(|wait| (wait.locker.session, wait.lock, wait.waiting))
                    .collect();
                seen.push((lacking, locked, waits));
            }
            table.advance(LOCK_LEASE);
            assert!(table.is_empty() && table.size_bytes() == 0);
            seen
        };
        for (found, expected) in run(mixed).into_iter().zip(run(locker)) {
            assert_eq!(found, expected);
        }
    });
}

#[test]
fn a_lock_is_reclaimed_only_while_nobody_else_can_have_had_it() {
    for_each_seed(200, |seed| {
        let (mut rng, mut range) = (Rng::new(seed), Range::new());
        let key = |number: usize| Key::from(&[number as u8]);
        let (lease_left, may_reclaim) = (Duration::from_secs(seed % 3), !rng.one_in(8));
        let (ends, mut written) = (lease_left + LOCK_CERTAIN_FOR, BTreeSet::new());
        range.table.begin_grace(ends, may_reclaim);
        for number in 0..100 {
            range.pass(Duration::from_millis(50 * rng.below(5) as u64));
            if rng.one_in(6) {
                let unclaimed = [key(number + rng.below(20))];
                let commit = CommitKeys {
                    written: &unclaimed,
                    ..CommitKeys::default()
                };
                assert_eq!(range.table.locked_key(&commit), None);
                written.extend(unclaimed);
            }
            let holder = if rng.one_in(5) {
                locker(1)
            } else {
                LockerId::bulk(2, 0)
            };
            let [take, confirm] =
                [LockAction::Take(LockWait::Patiently), LockAction::Confirm].map(|action| LockerRequest {
                    locker: holder,
                    action,
                    locks: vec![Lock {
                        key: key(number),
                        mode: LockMode::ForUpdate,
                    }],
                    is_firm: true,
                });
            assert_eq!(range.table.is_too_early(&take), range.now < ends);
            assert_eq!(range.table.is_too_early(&confirm), range.now < lease_left);
            if range.now < lease_left {
                continue;
            }
            let LockStep::Done(lost) = range.table.apply(&confirm, |_| Timestamp::ZERO) else {
                panic!("a confirmation waits");
            };
            let is_kept = may_reclaim && range.now < ends && !written.contains(&key(number));
            assert_eq!(lost.taken.is_empty(), is_kept);
        }
    });
}

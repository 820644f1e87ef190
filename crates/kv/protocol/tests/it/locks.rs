//! The lock table, one rule at a time (R23, R24).

mod bystanders;
mod mirrors;
mod model;
mod turns;

use std::time::Duration;

use meridian_protocol::locks::{CommitKeys, LockAction, LockStep, LockTable, LockerRequest, OVERTAKEN_FOR};
use meridian_types::LockMode::{self, *};
use meridian_types::LockWait::{self, Briefly, Patiently, Together};
use meridian_types::{
    Grant, Key, KeyRange, LOCK_LEASE, LOCK_YIELDS_AFTER, Lock, LockerId, TABLES_PREFIX, Timestamp,
};

const MOMENT: Duration = Duration::from_millis(1);

/// A table with its time. Each letter of a text is a key.
struct Range {
    table: LockTable,
    now: Duration,
    /// Of the following requests.
    is_firm: bool,
}

fn keys(letters: &str) -> Vec<Key> {
    letters.bytes().map(|letter| Key::from(&[letter])).collect()
}

fn locker(session: u64) -> LockerId {
    LockerId { session, scope: 0 }
}

impl Range {
    fn with_limit(bytes: usize) -> Self {
        Self {
            table: LockTable::new(bytes, false),
            now: Duration::ZERO,
            is_firm: true,
        }
    }

    fn new() -> Self {
        Self::with_limit(usize::MAX)
    }

    fn apply(&mut self, locker: LockerId, action: LockAction, keys: Vec<Key>, mode: LockMode) -> LockStep {
        let request = LockerRequest {
            locker,
            action,
            locks: keys.into_iter().map(|key| Lock { key, mode }).collect(),
            is_firm: self.is_firm,
        };
        // Key "a" was written at 97, and so on.
        self.table.apply(&request, |key| Timestamp(key.0[0].into()))
    }

    fn ask(&mut self, session: u64, wait: LockWait, letters: &str, mode: LockMode) -> LockStep {
        self.apply(locker(session), LockAction::Take(wait), keys(letters), mode)
    }

    fn gets(&mut self, session: u64, wait: LockWait, letters: &str, mode: LockMode) -> bool {
        match self.ask(session, wait, letters, mode) {
            LockStep::Done(_) => true,
            LockStep::Queued(_) => false,
            other => panic!("{other:?}"),
        }
    }

    fn tries(&mut self, session: u64, letters: &str, wanted: usize, since: Option<u64>) -> Grant {
        let unchanged_since = since.map(Timestamp);
        match self.ask(
            session,
            LockWait::Never {
                wanted,
                unchanged_since,
            },
            letters,
            ForUpdate,
        ) {
            LockStep::Done(grant) => grant,
            other => panic!("{other:?}"),
        }
    }

    fn release(&mut self, session: u64) {
        self.table.release_all(locker(session));
    }

    /// Lets time pass, and wakes the table only when it asks for that.
    fn pass(&mut self, time: Duration) {
        self.now += time;
        while let Some(due) = self.table.next_due().filter(|due| *due <= self.now) {
            self.table.advance(due);
        }
        self.table.advance(self.now);
    }

    fn holders(&self, letter: &str) -> Vec<u64> {
        let entries = self.table.list(false, usize::MAX).into_iter();
        let held = entries.filter(|entry| entry.waiting.is_none() && entry.lock.key == Key::from(letter));
        let mut sessions: Vec<u64> = held.map(|entry| entry.locker.session).collect();
        sessions.sort_unstable();
        sessions.dedup();
        sessions
    }

    fn may_write(&mut self, session: Option<u64>, letters: &str) -> bool {
        let commit = CommitKeys {
            locker: session.map(locker),
            written: &keys(letters),
            ..CommitKeys::default()
        };
        self.table.locked_key(&commit).is_none()
    }
}

#[test]
fn the_awaited_key_is_the_first_that_another_session_holds_or_waits_for() {
    for wait in [Patiently, Together] {
        let mut range = Range::new();
        assert!(range.gets(1, Patiently, "bc", ForShare));
        assert!(!range.gets(2, Patiently, "c", ForUpdate));
        for (session, mode, awaited) in [(3, ForShare, "c"), (4, ForUpdate, "b")] {
            let locks = keys("abc").into_iter().map(|key| Lock { key, mode });
            let request = LockerRequest {
                locker: locker(session),
                action: LockAction::Take(wait),
                locks: locks.collect(),
                is_firm: true,
            };
            let step = range.table.apply(&request, |_| Timestamp::ZERO);
            assert!(matches!(step, LockStep::Queued(_)), "{step:?}");
            assert_eq!(range.table.awaited_key(&request), Some(&Key::from(awaited)));
            range.release(session);
        }
    }
}

#[test]
fn shared_requests_do_not_overtake_an_exclusive_one() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", ForShare));
    assert!(!range.gets(2, Patiently, "a", ForUpdate));
    assert!(!range.gets(3, Patiently, "a", ForShare));
    assert!(!range.gets(4, Patiently, "a", ForShare));
    assert!(!range.gets(2, Patiently, "a", ForUpdate), "it keeps its place");
    range.release(1);
    assert_eq!(range.holders("a"), [2]);
    range.release(2);
    assert_eq!(range.holders("a"), [3, 4]);
}

#[test]
fn the_lockers_of_a_session_do_not_conflict_and_end_apart() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", Exclusive));
    assert!(!range.gets(2, Patiently, "a", Exclusive));
    let other = LockerId { session: 1, scope: 1 };
    let step = range.apply(other, LockAction::Take(Patiently), keys("a"), Exclusive);
    assert_eq!(step, LockStep::Done(Grant::default()));
    range.release(1);
    assert_eq!(range.holders("a"), [1]);
    range.apply(other, LockAction::Release, keys("a"), Exclusive);
    assert_eq!(range.holders("a"), [2]);
}

#[test]
fn an_upgrade_goes_ahead_and_a_second_one_is_a_deadlock() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", ForShare) && range.gets(2, Patiently, "a", ForShare));
    assert!(!range.gets(3, Patiently, "a", ForUpdate));
    assert!(!range.gets(1, Patiently, "a", ForUpdate));
    assert_eq!(
        range.ask(2, Patiently, "a", ForUpdate),
        LockStep::Deadlock(vec![2, 1])
    );
    assert_eq!(range.holders("a"), [1, 2], "the loser keeps what it has");
    range.release(2);
    assert!(range.gets(1, Patiently, "a", ForUpdate));
}

#[test]
fn a_cycle_that_depends_on_the_order_of_a_queue_is_no_deadlock() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", AccessShare) && range.gets(3, Patiently, "b", ForUpdate));
    assert!(!range.gets(2, Patiently, "a", AccessExclusive));
    assert!(!range.gets(3, Patiently, "a", AccessShare));
    assert!(!range.gets(1, Patiently, "b", ForUpdate));
    assert_eq!(range.holders("a"), [1, 3]);
}

#[test]
fn a_wait_goes_ahead_of_all_that_wait_for_its_session() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", AccessExclusive) && range.gets(2, Patiently, "b", AccessShare));
    assert!(!range.gets(2, Patiently, "a", AccessShare));
    assert!(!range.gets(3, Patiently, "b", AccessExclusive));
    assert!(!range.gets(4, Patiently, "b", AccessExclusive));
    range.ask(1, Patiently, "b", AccessShare);
    assert_eq!(range.holders("b"), [1, 2]);
}

#[test]
fn of_two_waits_that_could_go_ahead_the_newest_stays() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", AccessShare) && range.gets(2, Patiently, "b", AccessShare));
    assert!(!range.gets(3, Patiently, "a", AccessExclusive));
    assert!(!range.gets(4, Patiently, "b", AccessExclusive));
    assert!(!range.gets(1, Patiently, "b", AccessShare));
    assert!(!range.gets(2, Patiently, "a", AccessShare));
    assert_eq!((range.holders("a"), range.holders("b")), (vec![1], vec![1, 2]));
}

#[test]
fn a_lock_that_is_not_firm_yields_only_to_brief_waits_and_commits() {
    let mut range = Range::new();
    range.is_firm = false;
    assert!(range.gets(1, Briefly, "ab", ForUpdate));
    assert!(!range.gets(2, Patiently, "a", ForUpdate));
    range.pass(LOCK_YIELDS_AFTER);
    assert!(!range.gets(3, Briefly, "a", ForUpdate));
    assert!(!range.gets(4, Briefly, "a", ForUpdate));
    assert!(!range.may_write(None, "b"));
    range.pass(LOCK_YIELDS_AFTER - MOMENT);
    assert_eq!(range.holders("a"), [1]);
    assert!(!range.may_write(None, "b"));
    range.pass(MOMENT);
    assert_eq!(range.holders("a"), [1, 3]);
    assert!(range.may_write(None, "b"));
    assert_eq!(range.tries(5, "b", 1, None).taken, [0; 0]);
    range.pass(LOCK_YIELDS_AFTER);
    assert_eq!(range.holders("a"), [1, 3, 4]);
}

#[test]
fn a_brief_wait_for_many_keys_lasts_no_longer_than_that_for_one() {
    let mut range = Range::new();
    range.is_firm = false;
    assert!(range.gets(1, Briefly, "abcd", ForUpdate));
    assert!(!range.gets(2, Briefly, "abc", ForUpdate));
    range.pass(LOCK_YIELDS_AFTER);
    assert!(range.gets(2, Briefly, "abc", ForUpdate));
    assert!(!range.may_write(None, "d"), "nobody has asked for this key");
}

#[test]
fn brief_waits_are_a_deadlock_only_if_no_lock_of_the_cycle_yields() {
    for is_firm in [false, true] {
        let mut range = Range::new();
        assert!(range.gets(1, Briefly, "a", ForUpdate));
        range.is_firm = is_firm;
        assert!(range.gets(2, Briefly, "b", ForUpdate));
        assert!(!range.gets(1, Briefly, "b", ForUpdate));
        let step = range.ask(2, Briefly, "a", ForUpdate);
        assert_eq!(step == LockStep::Deadlock(vec![2, 1]), is_firm);
    }
}

#[test]
fn a_request_for_all_at_once_holds_nothing_and_is_overtaken_only_for_a_while() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", ForUpdate));
    assert!(!range.gets(2, Together, "ab", ForUpdate));
    assert!(range.gets(3, Patiently, "b", ForUpdate));
    range.release(3);
    range.pass(OVERTAKEN_FOR);
    assert!(!range.gets(3, Patiently, "b", ForUpdate));
    range.release(1);
    assert_eq!((range.holders("a"), range.holders("b")), (vec![2], vec![2]));
}

#[test]
fn a_try_takes_the_first_keys_that_are_free_and_unchanged() {
    let mut range = Range::new();
    assert_eq!(range.tries(1, "abcd", 1, None).taken, [0]);
    assert_eq!(range.tries(1, "abcd", 1, None).taken, [0]);
    assert!(range.gets(9, Patiently, "z", ForUpdate));
    let grant = range.tries(2, "azybcd", 2, Some(b'd'.into()));
    assert_eq!(
        (grant.taken, grant.newest_skipped),
        (vec![3, 4], Timestamp(b'y'.into()))
    );
    assert_eq!(range.holders("y"), [0; 0]);
}

#[test]
fn silence_ends_locks_and_a_renewal_restores_only_free_ones() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "ab", ForUpdate));
    range.pass(LOCK_LEASE - MOMENT);
    range.apply(locker(1), LockAction::Renew, keys("ab"), ForUpdate);
    range.pass(LOCK_LEASE - MOMENT);
    assert!(!range.gets(2, Patiently, "a", ForUpdate));
    range.pass(MOMENT);
    assert_eq!((range.holders("a"), range.holders("b")), (vec![2], vec![]));
    range.apply(locker(1), LockAction::Renew, keys("ab"), ForUpdate);
    assert_eq!((range.holders("a"), range.holders("b")), (vec![2], vec![1]));
}

#[test]
fn commits_wait_for_the_locks_of_other_sessions_that_exclude_them() {
    let mut range = Range::new();
    for (letter, mode) in [
        ("u", ForUpdate),
        ("k", ForKeyShare),
        ("n", ForAddition),
        ("t", Share),
    ] {
        assert!(range.gets(1, Patiently, letter, mode));
    }
    assert!(range.gets(2, Patiently, "n", ForAddition));
    assert!(range.may_write(None, "kx") && range.may_write(Some(1), "uknt"));
    assert!(!range.may_write(None, "n") && !range.may_write(Some(2), "xu"));
    let mut locked = |commit| range.table.locked_key(&commit);
    let (none, added) = (CommitKeys::default(), keys("n"));
    assert_eq!(
        locked(CommitKeys {
            written: &added,
            added: &added,
            ..none
        }),
        None
    );
    let deleted = [KeyRange::new("o".into(), "u".into())];
    assert_eq!(
        locked(CommitKeys {
            deleted: &deleted,
            ..none
        }),
        Some("t".into())
    );
    let reads = [
        KeyRange::all(),
        KeyRange::point("u".into()),
        KeyRange::point("t".into()),
    ];
    assert_eq!(
        locked(CommitKeys {
            reads: &reads[..2],
            ..none
        }),
        None
    );
    assert_eq!(
        locked(CommitKeys {
            reads: &reads,
            ..none
        }),
        Some("t".into())
    );
}

#[test]
fn a_cautious_commit_passes_no_lock_of_another_session_and_no_grace_period() {
    let locked = |range: &mut Range, session, letters: &str| {
        let (scope, written) = (LockerId::CAUTIOUS_SCOPE, keys(letters));
        range.table.locked_key(&CommitKeys {
            locker: Some(LockerId { session, scope }),
            written: &written,
            ..CommitKeys::default()
        })
    };
    for mode in LockMode::ALL {
        let mut range = Range::new();
        assert!(range.gets(1, Patiently, "b", mode));
        assert_eq!(locked(&mut range, 2, "ab"), Some("b".into()), "{mode:?}");
        assert_eq!(locked(&mut range, 1, "ab"), None, "{mode:?}");
        assert_eq!(locked(&mut range, 2, "a"), None, "{mode:?}");
    }
    let mut range = Range::new();
    range.table.begin_grace(MOMENT, true);
    assert_eq!(locked(&mut range, 2, "a"), Some("a".into()));
    assert!(range.may_write(Some(2), "a"));
}

#[test]
fn a_commit_that_has_waited_passes_all_but_firm_locks() {
    let mut range = Range::new();
    for (letter, is_firm) in [("s", false), ("f", true)] {
        let request = LockerRequest {
            locker: locker(1),
            action: LockAction::Take(Together),
            locks: vec![Lock {
                key: letter.into(),
                mode: ForUpdate,
            }],
            is_firm,
        };
        range.table.apply(&request, |_| Timestamp::ZERO);
        assert!(!range.may_write(None, letter));
        let commit = CommitKeys {
            has_waited: true,
            written: &keys(letter),
            ..CommitKeys::default()
        };
        assert_eq!(range.table.locked_key(&commit).is_some(), is_firm);
    }
}

#[test]
fn other_keys_leave_room_for_the_locks_of_tables() {
    let mut range = Range::with_limit(1 << 20);
    for session in 1..5_000 {
        let key = Key::from(format!("key {session}"));
        range.apply(locker(session), LockAction::Take(Patiently), vec![key], ForUpdate);
    }
    let table = vec![Key::from(TABLES_PREFIX)];
    let mut take = |session| {
        range.apply(
            locker(session),
            LockAction::Take(Patiently),
            table.clone(),
            ForUpdate,
        )
    };
    assert_eq!(take(5_000), LockStep::Done(Grant::default()));
    assert!(matches!(take(5_001), LockStep::Queued(_)));
}

#[test]
fn a_locker_has_few_places_in_queues() {
    let mut range = Range::new();
    let steps: Vec<LockStep> = (0..20)
        .map(|number| {
            let key = vec![Key::from(format!("{number}"))];
            range.apply(locker(1), LockAction::Take(Patiently), key.clone(), ForUpdate);
            range.apply(locker(2), LockAction::Take(Patiently), key, ForUpdate)
        })
        .collect();
    assert!(matches!(steps[15..17], [LockStep::Queued(_), LockStep::Full]));
}

#[test]
fn a_full_table_grants_without_recording_and_one_locker_cannot_fill_it() {
    let mut range = Range::with_limit(1 << 20);
    let many = |prefix: u64, count| (0..count).map(|n| Key::from(format!("{prefix}/{n}"))).collect();
    range.apply(locker(1), LockAction::Take(Patiently), many(1, 10_000), ForUpdate);
    assert!(range.gets(2, Patiently, "a", ForUpdate));
    assert_eq!(range.holders("a"), [2]);
    for session in 3..10 {
        let step = range.apply(
            locker(session),
            LockAction::Take(Together),
            many(session, 500),
            ForUpdate,
        );
        assert_eq!(step, LockStep::Done(Grant::default()));
    }
    assert!(range.table.size_bytes() <= 1 << 20);
    let wanted = [keys("a"), many(10, 1)].concat();
    assert_eq!(
        range.apply(locker(10), LockAction::Take(Together), wanted, ForUpdate),
        LockStep::Full
    );
}

#[test]
fn a_long_queue_is_served_in_order_and_listed_briefly() {
    let mut range = Range::new();
    for session in 1..=1_000 {
        assert!(range.gets(session, Patiently, "t", RowExclusive));
        assert_eq!(range.gets(session, Patiently, "a", ForUpdate), session == 1);
    }
    let waits = range.table.list(true, usize::MAX).into_iter();
    let blockers: Vec<usize> = waits
        .map(|entry| entry.waiting.unwrap().blocked_by.len())
        .collect();
    assert_eq!((blockers.len(), blockers.iter().max()), (999, Some(&17)));
    for session in 1..=1_000 {
        assert!(range.gets(session, Patiently, "a", ForUpdate));
        range.release(session);
    }
    assert!(range.table.is_empty());
}

#[test]
fn mirrors_of_locks_overlap_hold_up_only_checks_and_are_not_listed() {
    let mut range = Range::new();
    range.table = LockTable::new(usize::MAX, false).of_range(from_m());
    let version = [KeyRange::point("a".into())];
    let check = CommitKeys {
        reads: &version,
        ..CommitKeys::default()
    };
    range.table.clear();
    for session in [1, 2] {
        range.apply(locker(session), LockAction::Renew, keys("ax"), Exclusive);
    }
    assert_eq!((range.holders("a"), range.holders("x")), (vec![], vec![1]));
    range.release(1);
    assert_eq!(range.table.locked_key(&check), Some("a".into()));
    assert!(range.may_write(None, "a"));

    let mut successor = LockTable::new(usize::MAX, false).of_range(from_m());
    for request in range.table.hand_over() {
        successor.apply(&request, |_| Timestamp::ZERO);
    }
    assert_eq!(successor.locked_key(&check), Some("a".into()));
    range.release(2);
    assert_eq!(range.table.locked_key(&check), None);
}

#[test]
fn only_firm_locks_on_rows_join_the_holders_ahead_of_a_waiter() {
    let table: &[u8] = b"\xffSt\0\0\x40\0";
    let row = [table, b"\0\0\0\x01r"].concat();
    for (key, is_firm, passes) in [
        (&row[..], true, true),
        (&row[..], false, false),
        (table, true, false),
    ] {
        let mut range = Range::new();
        range.is_firm = is_firm;
        let granted = [(1, RowShare), (2, Exclusive), (3, RowShare)].map(|(session, mode)| {
            let step = range.apply(
                locker(session),
                LockAction::Take(Patiently),
                vec![Key::from(key)],
                mode,
            );
            matches!(step, LockStep::Done(_))
        });
        assert_eq!(granted, [true, false, passes]);
    }
}

#[test]
fn a_tentative_wait_is_no_edge_until_it_has_lasted() {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", ForUpdate));
    range.is_firm = false;
    assert!(!range.gets(2, Together, "a", ForUpdate));
    for edges in [vec![], vec![1]] {
        range.pass(Duration::from_millis(750));
        let wait = range.table.list(true, usize::MAX).remove(0).waiting.unwrap();
        assert_eq!((wait.blocked_by, wait.waits_for), (vec![1], edges));
    }
}

#[test]
fn a_crowded_range_warns_bulk_lockers_before_it_loses_locks() {
    let (mut range, bulk) = (Range::with_limit(4 << 10), LockerId::bulk(1, 0));
    let key = |number: u32| Key::from(number.to_be_bytes().repeat(8));
    let action = LockAction::Take(LockWait::Never {
        wanted: 1,
        unchanged_since: None,
    });
    let mut is_warned = |id: LockerId, number: u32| {
        let step = range.apply(id, action, vec![key(number)], ForUpdate);
        matches!(step, LockStep::Done(grant) if grant.newest_skipped == Grant::CROWDED)
    };
    let last = (0..10_000).find(|number| is_warned(bulk, *number)).unwrap();
    assert!(last > 0 && !is_warned(locker(2), last + 1));
    let confirmed = range.apply(
        bulk,
        LockAction::Confirm,
        (0..=last).map(key).collect(),
        ForUpdate,
    );
    assert_eq!(confirmed, LockStep::Done(Grant::default()));
}

#[test]
fn a_full_range_keeps_the_grant_with_which_it_warns() {
    const LIMIT: usize = 32 << 10;
    let mut range = Range::with_limit(LIMIT);
    let mut keeps = |session: u64, count: usize| {
        let key = |number: usize| Key::from(format!("{session:03}{number:05}").repeat(16).into_bytes());
        let (id, rows) = (
            LockerId::bulk(session, 0),
            (0..count).map(key).collect::<Vec<_>>(),
        );
        let action = LockAction::Take(LockWait::Never {
            wanted: count,
            unchanged_since: None,
        });
        let step = range.apply(id, action, rows.clone(), ForUpdate);
        assert!(matches!(step, LockStep::Done(grant) if grant.newest_skipped == Grant::CROWDED));
        range.apply(id, LockAction::Confirm, rows, ForUpdate) == LockStep::Done(Grant::default())
    };
    assert!(!keeps(1, 3_000));
    assert!(keeps(2, 3));
    assert!((3..60).all(|session| !keeps(session, 100)));
    assert!(range.table.size_bytes() < 10 * LIMIT);
}

fn from_m() -> meridian_types::KeySet {
    let (start, end) = ("m".into(), None);
    KeyRange { start, end }.into()
}

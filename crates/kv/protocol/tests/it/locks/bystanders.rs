//! Waits for the present holders of a key (R23c).

use super::*;

/// Whether session 9 has outlasted the writers of "a".
fn has_outlasted(range: &mut Range) -> bool {
    let step = range.apply(
        LockerId::bystander(9, 1),
        LockAction::Take(Patiently),
        keys("a"),
        Share,
    );
    matches!(step, LockStep::Done(_))
}

/// Session 1 is an older writer, and session 2 a newer one.
fn between_writers() -> Range {
    let mut range = Range::new();
    assert!(range.gets(1, Patiently, "a", RowExclusive));
    assert!(!has_outlasted(&mut range));
    assert!(range.gets(2, Patiently, "a", RowExclusive));
    range
}

#[test]
fn it_awaits_only_older_holders_even_after_a_handover() {
    let (first, mut next) = (between_writers(), Range::new());
    for request in first.table.hand_over() {
        next.table.apply(&request, |_| Timestamp::ZERO);
    }
    for mut range in [first, next] {
        assert!(!has_outlasted(&mut range));
        let waits = range.table.list(true, usize::MAX);
        assert_eq!(waits[0].waiting.as_ref().unwrap().blocked_by, [1]);
        range.release(1);
        assert!(has_outlasted(&mut range));
        assert!(range.gets(3, Patiently, "a", RowExclusive));
        assert_eq!(range.holders("a"), [2, 3]);
        range.pass(LOCK_LEASE);
        assert_eq!(range.table.size_bytes(), 0);
    }
}

#[test]
fn only_an_older_holder_can_deadlock_with_it() {
    let mut range = between_writers();
    assert!(range.gets(9, Patiently, "b", ForUpdate));
    assert!(!range.gets(2, Patiently, "b", ForUpdate));
    assert_eq!(
        range.ask(1, Patiently, "b", ForUpdate),
        LockStep::Deadlock(vec![1, 9])
    );
}

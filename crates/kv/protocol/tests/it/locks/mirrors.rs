//! Table locks at a mirror (R36).

use meridian_protocol::adjudication::HandedOver;
use meridian_protocol::locks::{CommitKeys, LockAction, LockStep, LockTable};
use meridian_types::LockMode::{self, *};
use meridian_types::LockWait::Patiently;
use meridian_types::{Key, KeyRange, KeySet, KnownKeys, LOCK_CERTAIN_FOR, LockerId, Lsn, Mirror, Timestamp};

use super::{Range, locker};

fn key(rest: &[u8]) -> Key {
    [b"\xffSt\0\0\x40\0", rest].concat().into()
}

fn rows(from: u8, to: u8) -> KeySet {
    KeyRange::new(key(&[0, 0, 0, 1, from]), key(&[0, 0, 0, 1, to])).into()
}

fn mirror(keys: KeySet) -> Range {
    Range {
        table: LockTable::new(usize::MAX, false).of_range(keys),
        ..Range::new()
    }
}

fn gets(range: &mut Range, session: u64, mode: LockMode) -> bool {
    let step = range.apply(locker(session), LockAction::Take(Patiently), vec![key(b"")], mode);
    matches!(step, LockStep::Done(_))
}

fn is_confirmed(range: &mut Range, session: u64, mode: LockMode) -> bool {
    let step = range.apply(locker(session), LockAction::Confirm, vec![key(b"")], mode);
    matches!(step, LockStep::Done(grant) if grant.taken.is_empty())
}

#[test]
fn a_weak_lock_holds_up_writes_of_the_version_as_at_its_owner() {
    let mut range = mirror(rows(1, 2));
    let may_write = |range: &mut Range, scope| {
        let commit = CommitKeys {
            locker: Some(LockerId { session: 2, scope }),
            written: &[key(b"")],
            ..CommitKeys::default()
        };
        range.table.locked_key(&commit).is_none()
    };
    assert!(gets(&mut range, 1, AccessShare));
    assert!(may_write(&mut range, 0));
    assert!(!may_write(&mut range, LockerId::CAUTIOUS_SCOPE));
    assert!(gets(&mut range, 1, RowExclusive));
    assert!(!may_write(&mut range, 0));
    assert!(gets(&mut range, 2, ShareUpdateExclusive));
    assert!(may_write(&mut range, 0));
}

#[test]
fn a_search_for_a_weak_lock_reclaims_nothing() {
    let mut range = mirror(rows(1, 2));
    range.table.begin_grace(LOCK_CERTAIN_FOR, true);
    for is_firm in [false, true] {
        range.is_firm = is_firm;
        assert_eq!(is_confirmed(&mut range, 1, RowShare), is_firm);
    }
}

#[test]
fn after_a_merge_a_strong_lock_still_waits_for_the_weak_one_of_the_other_mirror() {
    let own = &rows(1, 3);
    let (mirrored, mut inherited) = (Mirror::of(own), HandedOver::default());
    for (keys, session, mode) in [(rows(1, 2), 1, Exclusive), (rows(2, 3), 2, RowShare)] {
        let mut source = mirror(keys.clone());
        assert!(gets(&mut source, session, mode));
        let sealed = HandedOver {
            locks: source.table.hand_over(),
            ..HandedOver::default()
        };
        inherited.add_source(
            &sealed,
            Lsn::default(),
            &keys,
            &KnownKeys {
                own,
                mirror: mirrored,
            },
        );
    }
    let mut heir = mirror(own.clone());
    for request in &inherited.locks {
        heir.table.apply(request, |_| Timestamp::ZERO);
    }
    assert!(is_confirmed(&mut heir, 2, RowShare));
    assert!(!gets(&mut heir, 1, Exclusive));
}

#[test]
fn a_renewal_names_the_copy_or_weak_lock_that_it_skips() {
    for (held, renewed) in [(RowExclusive, AccessExclusive), (AccessExclusive, RowExclusive)] {
        let mut range = mirror(rows(1, 2));
        assert!(gets(&mut range, 1, held));
        for skipped in [vec![0], vec![]] {
            let step = range.apply(locker(2), LockAction::Renew, vec![key(b"")], renewed);
            assert!(matches!(step, LockStep::Done(grant) if grant.taken == skipped));
            range.release(1);
        }
    }
}

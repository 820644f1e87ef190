//! Conflicts with promised writes (R11), and the search for conflicts in ranges compared with a
//! plain search.

use std::collections::{BTreeMap, BTreeSet};

use meridian_protocol::conflict::{Conflict, RecentWrite, RecentWrites};
use meridian_types::{Attempt, Epoch, Key, KeyRange, StreamId, Timestamp, TxnId};
use uuid::Uuid;

use crate::rng::{Rng, for_each_seed};

fn txn(number: u128) -> TxnId {
    TxnId(Uuid::from_u128(number))
}

fn attempt(number: u128) -> Attempt {
    Attempt {
        txn: txn(number),
        number: 1,
        home: StreamId(2),
        home_epoch: Epoch(3),
    }
}

#[test]
fn a_promise_conflicts_with_older_starts_and_is_not_final() {
    let mut recent = RecentWrites::new(10_000, Timestamp(10));
    let (a, b) = (Key::from("a"), Key::from("b"));
    recent.promise([&a], attempt(1), Timestamp(50));
    let with = RecentWrite::Promised {
        attempt: attempt(1),
        promise: Timestamp(50),
    };
    let conflict = Conflict::With { key: a.clone(), with };
    assert_eq!(
        recent.check(txn(2), Timestamp(49), false, std::slice::from_ref(&a), &[], &[]),
        Some(conflict)
    );
    assert_eq!(
        recent.check(txn(2), Timestamp(50), false, std::slice::from_ref(&a), &[], &[]),
        None
    );
    assert_eq!(
        recent.check(txn(1), Timestamp(49), false, std::slice::from_ref(&a), &[], &[]),
        Some(Conflict::SameTxn)
    );

    // A committed write counts before an open vote: there is no use in trying the same attempt
    // again.
    recent.commit([&b], txn(9), Timestamp(40));
    let conflict = Conflict::With {
        key: b.clone(),
        with: RecentWrite::Committed {
            at: Timestamp(40),
            txn: txn(9),
        },
    };
    assert_eq!(
        recent.check(txn(2), Timestamp(30), false, &[a.clone(), b], &[], &[]),
        Some(conflict)
    );
}

#[test]
fn a_blind_transaction_conflicts_only_with_promises() {
    let mut recent = RecentWrites::new(10_000, Timestamp(10));
    let a = Key::from("a");
    recent.commit([&a], txn(9), Timestamp(40));
    let check = |recent: &RecentWrites, number, is_blind| {
        recent.check(
            txn(number),
            Timestamp(30),
            is_blind,
            std::slice::from_ref(&a),
            &[],
            &[],
        )
    };
    assert!(check(&recent, 2, false).is_some());
    assert_eq!(check(&recent, 2, true), None);
    assert_eq!(
        check(&recent, 9, true),
        Some(Conflict::SameTxn),
        "it may be there already"
    );
    recent.promise([&a], attempt(1), Timestamp(50));
    let with = RecentWrite::Promised {
        attempt: attempt(1),
        promise: Timestamp(50),
    };
    let conflict = Conflict::With { key: a.clone(), with };
    assert_eq!(check(&recent, 2, true), Some(conflict));
}

#[test]
fn forgetting_a_promise_raises_window_low_to_it() {
    let mut recent = RecentWrites::new(400, Timestamp(10));
    let (a, b) = (Key::from("a"), Key::from("b"));
    recent.promise([&a], attempt(1), Timestamp(50));
    recent.commit([&b], txn(9), Timestamp(60));
    assert_eq!((recent.len(), recent.get(&a)), (1, None));
    assert_eq!(recent.window_low(), Timestamp(50));
}

#[test]
fn an_old_start_can_be_checked_away_from_forgotten_keys() {
    let mut recent = RecentWrites::new(400, Timestamp(10));
    for row in 0..100 {
        recent.commit(
            [&Key::from(format!("load/{row:02}").as_str())],
            txn(9),
            Timestamp(60 + row),
        );
    }
    let can_check = |start, key: &str, prefix: &str| {
        recent.can_check(
            Timestamp(start),
            &[key.into()],
            [&[], &[KeyRange::prefix(prefix.into())]],
        )
    };
    assert!(can_check(10, "catalog", "other") && can_check(158, "load/07", "l"));
    assert!(!can_check(9, "catalog", "other"));
    assert!(!can_check(10, "load/07", "other") && !can_check(10, "catalog", "l"));
}

#[test]
fn a_transaction_larger_than_the_memory_is_forgotten_safely() {
    let mut recent = RecentWrites::new(100, Timestamp(10));
    recent.commit([&Key::from("a"), &Key::from("b")], txn(9), Timestamp(60));
    assert!(recent.is_empty() && recent.size_bytes() == 0);
    assert_eq!(recent.window_low(), Timestamp(60));
}

/// Wide and narrow ranges, old and new starts: each of the two walks ends the search in some cases.
#[test]
fn searching_a_range_finds_a_conflict_exactly_when_there_is_one() {
    for_each_seed(200, |seed| {
        let mut rng = Rng::new(seed);
        let mut recent = RecentWrites::new(1 << 20, Timestamp(0));
        let mut plain: BTreeMap<Key, Timestamp> = BTreeMap::new();
        for time in 1..=200_u64 {
            let key = Key::from(format!("{:03}", rng.below(120)).as_str());
            recent.commit([&key], txn(9), Timestamp(time));
            plain.insert(key, Timestamp(time));
            let start = Timestamp(time.saturating_sub(rng.below(60) as u64));
            let from = rng.below(120);
            let to = from + rng.below(40);
            let range = KeyRange::new(
                Key::from(format!("{from:03}").as_str()),
                Key::from(format!("{to:03}").as_str()),
            );
            let is_hit =
                |key: &Key| plain.get(key).is_some_and(|at| *at > start) && range.contains(key.as_ref());
            match recent.check(txn(1), start, false, &[], std::slice::from_ref(&range), &[]) {
                None => assert!(!plain.keys().any(is_hit), "missed one in {range:?} after {start}"),
                Some(Conflict::With { key, with }) => {
                    assert!(
                        is_hit(&key) && plain.get(&key) == Some(&with.timestamp()),
                        "{key} is none"
                    );
                }
                Some(Conflict::SameTxn) => panic!("nothing was promised"),
            }
        }
    });
}

fn keys(start: &str, end: &str) -> KeyRange {
    KeyRange::new(start.into(), end.into())
}

#[test]
fn a_deleted_range_conflicts_with_writes_and_reads_of_its_keys() {
    let mut recent = RecentWrites::new(10_000, Timestamp(10));
    recent.commit_deletions(&[keys("b", "d")], txn(9), Timestamp(40));
    let check = |start, key: &str| {
        let key = Key::from(key);
        recent.check(txn(2), Timestamp(start), false, &[key], &[], &[])
    };
    let with = RecentWrite::Committed {
        at: Timestamp(40),
        txn: txn(9),
    };
    let key = Key::from("c");
    assert_eq!(check(39, "c"), Some(Conflict::With { key, with }));
    assert_eq!(
        (check(40, "c"), check(39, "a"), check(39, "d")),
        (None, None, None)
    );
    let read = |range| recent.check(txn(2), Timestamp(39), false, &[], &[range], &[]);
    assert!(read(keys("a", "c")).is_some() && read(keys("d", "e")).is_none());
    let delete = |range| recent.check(txn(2), Timestamp(39), false, &[], &[], &[range]);
    assert!(delete(keys("c", "x")).is_some() && delete(keys("a", "b")).is_none());
    assert_eq!(
        recent.written_since(Timestamp(39), 10),
        None,
        "no list names its keys"
    );
    assert_eq!(recent.written_since(Timestamp(40), 10), Some(Vec::new()));
    assert_eq!(
        recent.newest_commits(1_000).1,
        Timestamp(40),
        "a successor refuses older starts"
    );
}

#[test]
fn a_deletion_conflicts_with_newer_writes_in_its_range() {
    let mut recent = RecentWrites::new(10_000, Timestamp(10));
    recent.commit([&Key::from("c")], txn(9), Timestamp(40));
    recent.promise([&Key::from("e")], attempt(1), Timestamp(60));
    recent.hold(
        &[keys("g", "i"), KeyRange::point("k".into())],
        attempt(3),
        Timestamp(60),
    );
    let delete =
        |is_blind, start, range| recent.check(txn(2), Timestamp(start), is_blind, &[], &[], &[range]);
    assert!(delete(false, 39, keys("a", "d")).is_some());
    assert!(delete(false, 40, keys("a", "d")).is_none());
    assert!(
        delete(true, 39, keys("a", "d")).is_none(),
        "it begins just before it commits"
    );
    for promised in [keys("a", "f"), keys("h", "j"), keys("j", "l")] {
        for is_blind in [false, true] {
            assert!(delete(is_blind, 50, promised.clone()).is_some(), "{promised:?}");
            assert!(delete(is_blind, 60, promised.clone()).is_none(), "{promised:?}");
        }
    }
}

#[test]
fn a_promised_deletion_holds_its_range_until_it_ends() {
    let mut recent = RecentWrites::new(10_000, Timestamp(10));
    let range = [keys("b", "d")];
    let writes = |recent: &RecentWrites, is_blind, start| {
        let key = Key::from("c");
        let conflict = recent.check(txn(2), Timestamp(start), is_blind, &[key], &[], &[]);
        conflict.is_some()
    };
    recent.promise_deletions(&range, attempt(1), Timestamp(50));
    assert!(writes(&recent, true, 49) && writes(&recent, false, 49) && !writes(&recent, false, 50));
    recent.end_deletions(&range, &attempt(1), None);
    assert!(!writes(&recent, false, 20));
    recent.promise_deletions(&range, attempt(3), Timestamp(50));
    recent.end_deletions(&range, &attempt(3), Some(Timestamp(45)));
    assert!(writes(&recent, false, 44) && !writes(&recent, false, 45) && !writes(&recent, true, 44));
}

#[test]
fn forgetting_deletions_raises_window_low_above_them() {
    let mut recent = RecentWrites::new(10_000, Timestamp(10));
    for number in 0..3_000_u64 {
        let range = keys(&format!("{number:04}a"), &format!("{number:04}b"));
        recent.commit_deletions(&[range], txn(9), Timestamp(100 + number));
    }
    let low = recent.window_low();
    assert!(low > Timestamp(100), "it remembers a limited number");
    let check = |number: u64| {
        let key = Key::from(format!("{number:04}a").as_str());
        recent.check(txn(2), low, false, &[key], &[], &[]).is_some()
    };
    assert!((0..3_000).all(|number| check(number) == (100 + number > low.0)));
}

fn commit_sorted(recent: &mut RecentWrites, keys: &[Key], time: u64, is_across_ranges: bool) {
    if is_across_ranges {
        recent.promise(keys, attempt(9), Timestamp(time));
        recent.end_all(keys, &attempt(9), Some(Timestamp(time)));
    } else {
        recent.commit_all(keys, txn(9), Timestamp(time));
    }
}

#[test]
fn a_load_evicts_its_own_keys_and_not_those_of_others() {
    let loaded = |row: u64| Key::from(format!("load/{row:05}").as_str());
    let other = |row: u64| Key::from(format!("other/{row:05}").as_str());
    for is_across_ranges in [false, true] {
        let mut recent = RecentWrites::new(100_000, Timestamp(0));
        let earlier: Vec<Key> = (0..100).map(|row| other(2 * row)).chain([loaded(0)]).collect();
        recent.commit(&earlier, txn(8), Timestamp(10));
        for chunk in 0..50 {
            let keys: Vec<Key> = (0..50).map(|row| loaded(100 * chunk + 2 * row)).collect();
            commit_sorted(&mut recent, &keys, 20 + chunk, is_across_ranges);
        }
        let conflicts = |start, key: Key| {
            let (start, keys) = (Timestamp(start), [key]);
            let can_check = recent.can_check(start, &keys, [&[], &[]]);
            can_check.then(|| recent.check(txn(1), start, false, &keys, &[], &[]).is_some())
        };
        assert_eq!(conflicts(5, other(50)), Some(true));
        assert_eq!(conflicts(5, other(51)), Some(false));
        assert_eq!(conflicts(5, loaded(4_950)), Some(true));
        assert_eq!(conflicts(5, loaded(4_951)), Some(false));
        assert_ne!(
            conflicts(15, loaded(0)),
            Some(false),
            "its older entry hides nothing"
        );
        assert!(recent.newest([&loaded(0)], &[]).at >= Timestamp(20));
    }
}

#[test]
fn commits_across_ranges_that_rewrite_the_same_keys_evict_nothing() {
    let keys: Vec<Key> = (10..60)
        .map(|row| Key::from(format!("row/{row}").as_str()))
        .collect();
    let mut recent = RecentWrites::new(100_000, Timestamp(0));
    for time in 1..=50 {
        commit_sorted(&mut recent, &keys, time, true);
        assert_eq!(recent.committed_at(&keys[7]), Some(Timestamp(time)));
    }
    assert_eq!(recent.window_low(), Timestamp(0));
}

/// Commits of up to 12 keys, of which the larger ones become runs.
#[test]
fn large_commits_are_checked_like_single_keys() {
    let key = |number: usize| Key::from(format!("{number:03}").as_str());
    let some_keys = |rng: &mut Rng, limit: usize| {
        let keys: BTreeSet<Key> = (0..=rng.below(limit)).map(|_| key(rng.below(200))).collect();
        Vec::from_iter(keys)
    };
    for_each_seed(60, |seed| {
        let mut rng = Rng::new(seed);
        let limit = [5_000, 30_000, 1 << 19][rng.below(3)];
        let mut recent = RecentWrites::new(limit, Timestamp(0));
        let mut plain: BTreeMap<Key, Timestamp> = BTreeMap::new();
        for time in 1..=60_u64 {
            let written = some_keys(&mut rng, 12);
            commit_sorted(&mut recent, &written, time, time.is_multiple_of(3));
            plain.extend(written.into_iter().map(|key| (key, Timestamp(time))));
            assert!(recent.size_bytes() <= limit);

            let start = Timestamp(time.saturating_sub(rng.below(12) as u64));
            let own = some_keys(&mut rng, 2);
            let mut range = || {
                let from = rng.below(200);
                KeyRange::new(key(from), key(from + rng.below(6)))
            };
            let ranges = [range(), range(), range()];
            let is_used =
                |key: &Key| own.contains(key) || ranges.iter().any(|range| range.contains(key.as_ref()));
            let used = plain.iter().filter(|(key, _)| is_used(key));
            let newest = used.map(|(_, at)| *at).max().unwrap_or_default();
            let known = recent.newest(&own, &ranges).at;
            assert!(known == newest || known > newest && known <= recent.window_low());
            if recent.can_check(start, &own, [&ranges, &[]]) {
                for found in [
                    recent.check(txn(1), start, false, &own, &ranges, &[]),
                    recent.check(txn(1), start, false, &own, &[], &ranges),
                    recent.check_reads(txn(1), start, &own, &ranges),
                ] {
                    assert_eq!(found.is_some(), newest > start);
                    assert!(!matches!(&found, Some(Conflict::With { key, .. }) if !is_used(key)));
                }
                assert_eq!(recent.check(txn(1), start, true, &own, &[], &ranges), None);
            }

            let after = |since| plain.iter().filter(move |(_, at)| **at > since);
            if let Some(mut keys) = recent.written_since(start, 30) {
                keys.sort();
                assert!(keys.iter().eq(after(start).map(|(key, _)| key)));
            }
            let (handed, low) = recent.newest_commits(1_000);
            for (key, at) in after(low) {
                assert!(handed.iter().any(|write| (&write.key, write.at) == (key, *at)));
                assert_eq!(recent.committed_at(key), Some(*at));
            }
        }
    });
}

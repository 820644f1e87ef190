//! A reader that lacks the end of a stream learns which keys those entries may write, and reads all
//! others without waiting.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_protocol::adjudication::{Adjudication, AdjudicationLimits, CommitRequest, Decision, Opening};
use meridian_protocol::closing::ClosedMap;
use meridian_types::{Attempt, Epoch, Interval, Key, KeyRange, Lsn, RangeId, StreamId, Timestamp, TxnId};
use proptest::collection::vec;
use proptest::prelude::*;
use uuid::Uuid;

const OPENED: u64 = 7;

fn owner(recent_writes_bytes: usize, recent_commits: usize) -> Adjudication {
    let opening = Opening {
        range: RangeId(1),
        stream: StreamId(1),
        epoch: Epoch(1),
        floor: Timestamp(100),
        lease_end: Timestamp(1_000_000),
        opened: Lsn(OPENED),
        outcome_low: Timestamp::ZERO,
    };
    let limits = AdjudicationLimits {
        recent_writes_bytes,
        recent_commits,
        ..AdjudicationLimits::default()
    };
    Adjudication::open(opening, limits)
}

/// Commits a write of each key, in transactions of their own that begin now. Returns the written
/// keys by lsn.
fn commit_all(owner: &mut Adjudication, keys: &[u8]) -> Vec<(Lsn, Key)> {
    let keys = keys.iter().enumerate();
    let commits = keys.map(|(number, key)| {
        let now = 200 + 10 * number as u64;
        let written = [Key::from(&[*key])];
        let attempt = Attempt {
            txn: TxnId(Uuid::from_u128(number as u128)),
            number: 1,
            home: StreamId(1),
            home_epoch: Epoch(1),
        };
        let request = CommitRequest {
            attempt,
            start: Timestamp(now),
            is_blind: false,
            written: &written,
            reads: &[],
            deleted: &[],
            extras: Default::default(),
        };
        let now = Interval {
            earliest: Timestamp(now),
            latest: Timestamp(now),
        };
        match owner.decide(&request, now, Duration::ZERO) {
            Decision::Commit { lsn, .. } => (lsn, written[0].clone()),
            other => panic!("nothing is in its way: {other:?}"),
        }
    });
    commits.collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// The owner names every key that a later entry writes, however little it remembers. It always
    /// answers for entries that it has room for.
    #[test]
    fn every_key_of_the_entries_that_follow_is_named(
        keys in vec(0..6_u8, 0..30), bytes in 300..2_000_usize, commits in 1..40_usize, limit in 0..8_usize
    ) {
        for (bytes, commits) in [(bytes, commits), (1 << 20, 1_000)] {
            let mut owner = owner(bytes, commits);
            let written = commit_all(&mut owner, &keys);
            for applied in OPENED - 1..=OPENED + keys.len() as u64 {
                let later = written.iter().filter(|(lsn, _)| *lsn > Lsn(applied)).map(|(_, key)| key.clone());
                let later: BTreeSet<Key> = later.collect();
                match owner.in_flight(Lsn(applied), limit) {
                    Some(named) => {
                        prop_assert!(applied >= OPENED, "what came before the owner is not known to it");
                        prop_assert!(named.len() <= limit);
                        let named: BTreeSet<Key> = named.into_iter().collect();
                        prop_assert!(named.is_superset(&later), "{:?} lacks some of {:?}", named, later);
                    }
                    None => prop_assert!(bytes < 1 << 20 || applied < OPENED || later.len() > limit),
                }
            }
        }
    }
}

#[test]
fn a_range_is_complete_except_for_keys_in_flight() {
    const RANGE: RangeId = RangeId(1);
    let in_flight = |names: &[&str]| Arc::new(names.iter().map(|name| Key::from(*name)).collect());
    let mut closed = ClosedMap::new();
    assert!(closed.close(RANGE, Timestamp(10)));
    assert!(closed.close_except(RANGE, Timestamp(20), in_flight(&["b", "d"])));
    let covers = |closed: &ClosedMap, s, key: &str| closed.covers_key(RANGE, Timestamp(s), key.as_bytes());
    assert!(covers(&closed, 10, "b") && !covers(&closed, 11, "b"));
    assert!(covers(&closed, 20, "c") && !covers(&closed, 21, "c"));
    let covers_all = |closed: &ClosedMap, s, from: &str, to: &str| {
        closed.covers_keys(RANGE, Timestamp(s), &KeyRange::new(from.into(), to.into()))
    };
    assert!(covers_all(&closed, 20, "c", "d") && !covers_all(&closed, 20, "c", "e"));
    assert_eq!(
        (closed.closed(RANGE), closed.reach(RANGE)),
        (Timestamp(10), Timestamp(20))
    );
    assert!(
        !closed.close_except(RANGE, Timestamp(20), in_flight(&[])),
        "nothing new"
    );
    // A lower closed timestamp changes nothing; one that reaches as far replaces the partial one.
    assert!(closed.close(RANGE, Timestamp(15)));
    assert!(covers(&closed, 15, "b") && !covers(&closed, 16, "b") && covers(&closed, 20, "c"));
    assert!(closed.close(RANGE, Timestamp(20)));
    assert!(covers(&closed, 20, "b") && !covers(&closed, 21, "c"));
}

proptest! {
    /// Storage declines a shortcut beyond `furthest`, so it must be neither too low nor too high.
    #[test]
    fn furthest_is_the_highest_reach_of_all_ranges(
        closed_timestamps in vec((0..3_u64, 1..50_u64, any::<bool>()), 1..20),
    ) {
        let mut closed = ClosedMap::new();
        for (range, x, is_partial) in closed_timestamps {
            match is_partial {
                true => closed.close_except(RangeId(range), Timestamp(x), Arc::default()),
                false => closed.close(RangeId(range), Timestamp(x)),
            };
            let highest = (0..3).map(|range| closed.reach(RangeId(range))).max();
            prop_assert_eq!(Some(closed.furthest()), highest);
        }
    }
}

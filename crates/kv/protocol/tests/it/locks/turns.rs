//! Transactions that have lost a conflict run again one after the other.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_protocol::locks::{LONGEST_TURN_WAIT, MAX_TURN_KEYS, OVERTAKEN_FOR, WaitId};
use meridian_types::{LockMode, LockWait};

use super::{Range, keys};
use crate::rng::{Rng, for_each_seed};

const SHORTEST_TURN: Duration = Duration::from_millis(10);

/// A range whose turns have numbers as names. Each call returns the waits that it has ended, and
/// whether each has a turn.
struct Turns {
    range: Range,
    names: BTreeMap<WaitId, usize>,
}

impl Turns {
    fn new() -> Self {
        Self {
            range: Range::new(),
            names: BTreeMap::new(),
        }
    }

    fn ended(&mut self) -> Vec<(usize, bool)> {
        let ended = self.range.table.take_ended().into_iter();
        ended
            .map(|(id, has_turn)| (self.names.remove(&id).expect("a wait ends once"), has_turn))
            .collect()
    }

    fn join_for(&mut self, name: usize, letters: &str, run_time: Duration) -> Vec<(usize, bool)> {
        let written = keys(letters);
        let id = self.range.table.join_turn(&written, &written[0], run_time);
        self.names.insert(id.expect("it takes a turn"), name);
        self.ended()
    }

    fn join(&mut self, name: usize, letters: &str) -> Vec<(usize, bool)> {
        self.join_for(name, letters, Duration::ZERO)
    }

    fn commit(&mut self, letters: &str) -> Vec<(usize, bool)> {
        self.range.table.end_turns(&keys(letters));
        self.ended()
    }

    fn pass(&mut self, time: Duration) -> Vec<(usize, bool)> {
        self.range.pass(time);
        self.ended()
    }
}

#[test]
fn the_losers_of_one_key_get_their_turns_in_order() {
    let mut turns = Turns::new();
    assert_eq!(turns.join(1, "a"), [(1, true)]);
    assert_eq!(turns.join(2, "a"), []);
    assert_eq!(turns.join(3, "a"), []);
    assert_eq!(turns.commit("x"), []);
    assert_eq!(turns.commit("a"), [(2, true)]);
    assert_eq!(turns.commit("a"), [(3, true)]);
    assert_eq!(turns.commit("a"), []);
    assert!(turns.range.table.is_empty());
}

#[test]
fn a_waiter_is_overtaken_only_for_a_while() {
    let mut turns = Turns::new();
    turns.join_for(1, "a", Duration::from_secs(1));
    assert_eq!(turns.join(2, "ab"), []);
    assert_eq!(turns.join(3, "bc"), [(3, true)]);
    assert_eq!(turns.commit("c"), []);
    assert_eq!(turns.pass(OVERTAKEN_FOR), []);
    assert_eq!(turns.join(4, "b"), []);
    assert_eq!(turns.commit("a"), [(2, true)]);
    assert_eq!(turns.commit("a"), [(4, true)], "one key ends the whole turn");
}

#[test]
fn an_unused_turn_ends_all_waits_for_its_keys() {
    let mut turns = Turns::new();
    for (name, letters) in [(1, "a"), (2, "a"), (3, "ab")] {
        turns.join(name, letters);
    }
    assert_eq!(turns.pass(SHORTEST_TURN / 2), []);
    assert_eq!(turns.pass(SHORTEST_TURN / 2), [(2, false), (3, false)]);
}

#[test]
fn only_small_transactions_take_turns_and_only_for_keys_that_they_write() {
    let (mut range, many) = (Range::new(), keys("abcdefghijklmnopq"));
    let mut joins = |written| range.table.join_turn(written, &many[0], Duration::ZERO).is_some();
    assert!(joins(&many[..MAX_TURN_KEYS]));
    assert!(!joins(&many) && !joins(&many[1..2]));
}

#[test]
fn a_turn_waits_for_a_lock_but_holds_up_no_lock_and_no_commit() {
    let mut turns = Turns::new();
    turns.join(1, "a");
    turns.join(2, "a");
    assert!(turns.range.may_write(None, "a"));
    assert!(turns.range.gets(7, LockWait::Patiently, "a", LockMode::ForUpdate));
    assert_eq!(turns.range.table.list(false, usize::MAX).len(), 1);
    assert_eq!(turns.commit("a"), []);
    turns.range.release(7);
    assert_eq!(turns.ended(), [(2, true)]);
}

#[test]
fn every_wait_ends_once_and_in_time_and_nothing_stays() {
    for_each_seed(50, |seed| {
        let (mut rng, mut turns) = (Rng::new(seed), Turns::new());
        let mut waiting = BTreeMap::new();
        for name in 0..500 {
            let letters: String = (0..3).map(|_| char::from(b'a' + rng.below(7) as u8)).collect();
            let time = Duration::from_millis(rng.below(60) as u64);
            let ended = match rng.below(5) {
                0..=2 => {
                    waiting.insert(name, turns.range.now);
                    turns.join_for(name, &letters, 3 * time)
                }
                3 => turns.commit(&letters),
                _ => turns.pass(time),
            };
            assert!(ended.iter().all(|(name, _)| waiting.remove(name).is_some()));
            assert!(
                waiting
                    .values()
                    .all(|since| turns.range.now < *since + LONGEST_TURN_WAIT)
            );
        }
        turns.range.table.clear();
        assert!(
            turns
                .ended()
                .into_iter()
                .eq(waiting.into_keys().map(|name| (name, false)))
        );
        assert!(turns.range.table.is_empty() && turns.range.table.next_due().is_none());
    });
}

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::Semaphore;

use super::*;

const PLACES: usize = 1_000;

/// Turns whose replies are numbers. Each letter of a text is a key.
struct Range {
    turns: Turns<u32>,
    places: Arc<Semaphore>,
    now: Instant,
}

fn keys(letters: &str) -> Vec<Key> {
    let key = |letter: char| Key::from(letter.to_string().as_str());
    letters.chars().map(key).collect()
}

fn loser(written: &[Key]) -> Loser<'_> {
    Loser {
        written,
        conflict: Conflict {
            key: written[0].clone(),
            with: Timestamp(1),
        },
        run_time: Duration::ZERO,
        deadline: None,
    }
}

impl Range {
    fn new() -> Self {
        Self {
            turns: Turns::default(),
            places: Arc::new(Semaphore::new(PLACES)),
            now: Instant::now(),
        }
    }

    /// The refusals that are due, and whether each has a turn.
    fn due(&mut self) -> Vec<(u32, bool)> {
        let due = self.turns.take_due().into_iter();
        due.map(|due| (due.reply, due.has_turn)).collect()
    }

    fn join_as(&mut self, reply: u32, loser: &Loser<'_>) -> Vec<(u32, bool)> {
        let place = self.places.clone().try_acquire_owned().unwrap();
        self.turns.join(loser, reply, place, self.now);
        self.due()
    }

    fn join(&mut self, reply: u32, letters: &str) -> Vec<(u32, bool)> {
        self.join_as(reply, &loser(&keys(letters)))
    }

    fn commit(&mut self, letters: &str) -> Vec<(u32, bool)> {
        self.turns.on_commit(&keys(letters), Timestamp(2), self.now);
        self.due()
    }

    fn pass(&mut self, time: Duration) -> Vec<(u32, bool)> {
        self.now += time;
        self.turns.expire(self.now);
        self.due()
    }
}

#[test]
fn the_losers_of_one_key_get_their_turns_in_order() {
    let mut range = Range::new();
    assert_eq!(range.join(1, "a"), [(1, true)]);
    assert_eq!(range.join(2, "a"), []);
    assert_eq!(range.join(3, "a"), []);
    assert_eq!(range.commit("x"), []);
    assert_eq!(range.commit("a"), [(2, true)]);
    assert_eq!(range.commit("a"), [(3, true)]);
    assert_eq!(range.commit("a"), []);
    assert!(range.turns.is_empty());
}

#[test]
fn a_waiter_is_overtaken_only_for_a_while() {
    let mut range = Range::new();
    let written = keys("a");
    let slow = Loser {
        run_time: LONGEST_TURN,
        ..loser(&written)
    };
    range.join_as(1, &slow);
    assert_eq!(range.join(2, "ab"), []);
    assert_eq!(range.join(3, "bc"), [(3, true)]);
    assert_eq!(range.commit("c"), []);
    assert_eq!(range.pass(OVERTAKEN_FOR), []);
    assert_eq!(range.join(4, "b"), []);
    assert_eq!(range.commit("a"), [(2, true)]);
    assert_eq!(range.commit("a"), [(4, true)], "one key ends the whole turn");
}

#[test]
fn a_refusal_names_the_newest_write_of_its_keys() {
    let mut range = Range::new();
    range.join(1, "b");
    range.join(2, "ab");
    range.turns.on_commit(&keys("b"), Timestamp(9), range.now);
    let Conflict { key, with } = range.turns.take_due().remove(0).conflict;
    assert_eq!((key, with), (Key::from("b"), Timestamp(9)));
}

#[test]
fn an_unused_turn_ends_all_waits_for_its_keys() {
    let mut range = Range::new();
    for (reply, letters) in [(1, "a"), (2, "a"), (3, "ab")] {
        range.join(reply, letters);
    }
    assert_eq!(range.pass(SHORTEST_TURN / 2), []);
    assert_eq!(range.pass(SHORTEST_TURN / 2), [(2, false), (3, false)]);
}

#[test]
fn only_small_transactions_with_time_left_take_turns_for_keys_that_they_write() {
    let (many, now) = (keys("abcdefghijklmnopq"), Instant::now());
    let (one, other) = (&many[..1], &many[1..2]);
    assert!(loser(&many[..MAX_KEYS]).can_take_turn(now));
    assert!(!loser(&many).can_take_turn(now));
    let reader = Loser {
        written: other,
        ..loser(one)
    };
    assert!(!reader.can_take_turn(now));
    let hurried = Loser {
        deadline: Some(now + LEAST_TIME_LEFT),
        ..loser(one)
    };
    assert!(hurried.can_take_turn(now));
    assert!(!hurried.can_take_turn(now + Duration::from_millis(1)));
}

/// No key has two holders, and no transaction waits without a reason.
fn assert_consistent(turns: &Turns<u32>, now: Instant) {
    let (waiters, holders): (Vec<_>, Vec<_>) = turns.turns.values().partition(|turn| turn.waiting.is_some());
    let mut taken = BTreeSet::new();
    for key in holders.iter().flat_map(|turn| &turn.keys) {
        assert!(taken.insert(key), "{key:?} has two holders");
    }
    for waiter in waiters {
        assert!(waiter.keys.iter().any(|key| taken.contains(key)));
        if now >= waiter.joined + OVERTAKEN_FOR {
            taken.extend(&waiter.keys);
        }
    }
}

#[test]
fn every_refusal_is_sent_once_and_in_time_and_nothing_stays() {
    for seed in 0..100 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut range = Range::new();
        let mut waiting = BTreeMap::new();
        for reply in 0..500 {
            let letters: BTreeSet<char> = (0..3).map(|_| rng.random_range('a'..'h')).collect();
            let letters: String = letters.into_iter().collect();
            let due = match rng.random_range(0..5) {
                0..=2 => {
                    waiting.insert(reply, range.now);
                    let written = keys(&letters);
                    let run_time = Duration::from_millis(rng.random_range(0..200));
                    range.join_as(
                        reply,
                        &Loser {
                            run_time,
                            ..loser(&written)
                        },
                    )
                }
                3 => range.commit(&letters),
                _ => range.pass(Duration::from_millis(rng.random_range(0..60))),
            };
            for (reply, _) in due {
                assert!(waiting.remove(&reply).is_some(), "seed {seed}");
            }
            assert!(waiting.values().all(|since| range.now < *since + LONGEST_WAIT));
            assert_consistent(&range.turns, range.now);
        }
        range.turns.clear(range.now);
        let rest: BTreeSet<_> = range.due().into_iter().collect();
        assert!(
            rest.into_iter()
                .eq(waiting.into_keys().map(|reply| (reply, false)))
        );
        assert!(range.turns.queues.is_empty() && range.turns.next_due().is_none());
        assert_eq!(range.places.available_permits(), PLACES);
    }
}

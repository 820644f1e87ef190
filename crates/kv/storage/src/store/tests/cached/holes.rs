//! Scans skip the tombstones that earlier scans have stepped over.

use proptest::prelude::*;

use super::*;

const DIRECTIONS: [Direction; 2] = [Direction::Forward, Direction::Reverse];
const CHUNK: usize = 512;

fn key(number: u64) -> Key {
    Key::from(&number.to_be_bytes())
}

fn writes(numbers: impl IntoIterator<Item = u64>, timestamp: u64, exists: bool) -> AppliedBatch {
    let versions = numbers.into_iter().map(|number| VersionWrite {
        key: key(number),
        timestamp: Timestamp(timestamp),
        value: exists.then(Bytes::new),
    });
    AppliedBatch {
        versions: versions.collect(),
        ..AppliedBatch::default()
    }
}

#[derive(Default)]
struct Scanned {
    keys: Vec<Key>,
    /// The tombstones and holes that were stepped over.
    stepped: usize,
    newest: u64,
}

fn scan(
    store: &dyn VersionStore,
    mut rest: KeyRange,
    (at, direction): (u64, Direction),
    max_steps: usize,
    limit: usize,
) -> Scanned {
    let mut scanned = Scanned::default();
    loop {
        let resume = store.walk_values(&rest, Timestamp(at), direction, max_steps, &mut |key, version| {
            scanned.newest = scanned.newest.max(version.timestamp.0);
            match version.value {
                Some(_) => scanned.keys.push(key.clone()),
                None => scanned.stepped += 1,
            }
            stop_if(scanned.keys.len() == limit)
        });
        let before = rest.clone();
        match (resume.unwrap().filter(|_| scanned.keys.len() < limit), direction) {
            (Some(start), Direction::Forward) => rest.start = start,
            (Some(end), Direction::Reverse) => rest.end = Some(end),
            (None, _) => return scanned,
        }
        assert!(rest != before && before.includes(&rest), "no progress");
    }
}

fn head(store: &dyn VersionStore, at: u64, direction: Direction) -> (Option<Key>, usize) {
    let mut scanned = scan(store, KeyRange::all(), (at, direction), CHUNK, 1);
    (scanned.keys.pop(), scanned.stepped)
}

#[test]
fn one_scan_after_a_start_makes_the_head_cheap_also_beyond_the_cache() {
    let engine = Arc::new(MemoryStore::new());
    engine.apply(&writes([0, 30_000, 60_000], 1, true)).unwrap();
    engine
        .apply(&writes((0..30_000).chain(30_001..60_001), 2, false))
        .unwrap();
    let cached = CachedStore::new(engine, SMALL, Arc::default());
    let store = HidingStore::new(Arc::new(cached)).unwrap();
    for (direction, earlier) in DIRECTIONS.into_iter().zip([0, 60_000]) {
        assert_eq!(head(&store, 2, direction), (Some(key(30_000)), 30_000));
        let (first, stepped) = head(&store, 2, direction);
        assert_eq!(first, Some(key(30_000)));
        assert!(stepped <= 16, "{stepped}");
        assert_eq!(head(&store, 1, direction).0, Some(key(earlier)));
    }
}

#[test]
fn the_head_of_a_busy_queue_is_cheap_also_in_recent_snapshots() {
    for (direction, mask) in DIRECTIONS.into_iter().zip([0, u64::MAX]) {
        let (store, _) = Engine::cached(1 << 20);
        for job in 1..3_000_u64 {
            store.apply(&writes([job ^ mask], job, true)).unwrap();
            store.apply(&writes([(job - 1) ^ mask], job, false)).unwrap();
            for (at, most) in [(job, 20), (job.saturating_sub(50).max(1), 200)] {
                let (first, stepped) = head(&*store, at, direction);
                assert_eq!(first, Some(key(at ^ mask)));
                assert!(stepped <= most, "{stepped} at {at} of {job}");
            }
        }
    }
}

#[test]
fn jobs_between_old_tombstones_are_found_and_their_holes_close_again() {
    let (store, _) = Engine::cached(1 << 20);
    store
        .apply(&writes((0..5_000).map(|number| 2 * number), 1, false))
        .unwrap();
    head(&*store, 1, Direction::Forward);
    let mut stepped = 0;
    for job in 1..=500 {
        let number = job * 3_779 % 10_000;
        for (at, exists) in [(2 * job, true), (2 * job + 1, false)] {
            store.apply(&writes([number], at, exists)).unwrap();
            let found = head(&*store, at, Direction::Forward);
            assert_eq!(found.0, exists.then(|| key(number)));
            stepped += found.1;
        }
    }
    assert!(stepped < 1_000 * 100, "{stepped}");
}

#[test]
fn only_a_write_among_its_keys_voids_a_survey() {
    for (written, expected) in [(50, (vec![key(50)], 50)), (200, (vec![], 1))] {
        // No span fits, so the survey asks the engine.
        let (store, engine) = Engine::cached(1 << 10);
        store.apply(&writes(0..100, 1, false)).unwrap();
        let (keys, forward) = (KeyRange::new(key(0), key(100)), Direction::Forward);
        let write = Meanwhile::AppliedWhileRead(writes([written], 2, true));
        engine.next(Meanwhile::AfterRead(Box::new(write)));
        scan(&*store, keys.clone(), (1, forward), CHUNK, 1);
        let scanned = scan(&*store, keys, (2, forward), CHUNK, 1);
        assert_eq!((scanned.keys, scanned.stepped), expected);
    }
}

#[test]
fn small_holes_are_evicted_before_a_large_one() {
    let (store, _) = Engine::cached(SMALL);
    store.apply(&writes(0..12_000, 1, false)).unwrap();
    store
        .apply(&writes((2_000..12_000).step_by(20), 2, true))
        .unwrap();
    let all = || {
        scan(
            &*store,
            KeyRange::all(),
            (2, Direction::Forward),
            CHUNK,
            usize::MAX,
        )
    };
    assert_eq!(all().stepped, 11_500);
    assert!(all().stepped > 5_000, "the memory does not hold 500 holes");
    assert!(head(&*store, 2, Direction::Forward).1 <= 16);
}

#[test]
fn polling_an_empty_range_up_to_the_present_takes_no_more_steps_each_time() {
    for direction in DIRECTIONS {
        let (store, _) = Engine::cached(1 << 20);
        for now in 1..100 {
            let due = KeyRange::new(key(0), key(now));
            let resume = store.walk_values(&due, Timestamp(now), direction, 4, &mut |_, _| stop_if(false));
            assert_eq!(resume.unwrap(), None, "{now}");
        }
    }
}

#[derive(Clone, Debug)]
enum Turn {
    Put,
    Delete,
    CollectGarbage,
    Restore,
    Scan(Direction, usize, usize),
}

fn turn() -> impl Strategy<Value = Turn> {
    let steps = prop::sample::select(vec![1, 20, 50, CHUNK]);
    let scans = (prop::sample::select(DIRECTIONS.to_vec()), steps, 1..9_usize);
    prop_oneof![
        12 => Just(Turn::Put),
        10 => Just(Turn::Delete),
        1 => Just(Turn::CollectGarbage),
        1 => Just(Turn::Restore),
        30 => scans.prop_map(|(direction, steps, limit)| Turn::Scan(direction, steps, limit)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]
    /// The ascents of a batch overlap, and have more or fewer keys than the cache.
    #[test]
    fn bulk_writes_leave_no_stale_key_or_hole(
        capacity in prop::sample::select(vec![SMALL, 1 << 20]),
        read in prop::collection::vec(0..800_u64, 1..200),
        batches in prop::collection::vec(
            prop::collection::vec((0..500_u64, 1..3_usize, 1..2 * BULK_ASCENT, 0..4_u64, any::<bool>()), 1..4),
            2..6,
        ),
    ) {
        let ((cached, _), plain) = (Engine::cached(capacity), MemoryStore::new());
        let both: [&dyn VersionStore; 2] = [&*cached, &plain];
        let (mut now, at) = (20_u64, 10_000_u64);
        for ascents in batches {
            let mut batch = AppliedBatch::default();
            for (start, step, count, back, exists) in ascents {
                now += 1;
                let numbers = (start..).step_by(step).take(count);
                batch.versions.extend(writes(numbers, (now - back) * 100 + now, exists).versions);
            }
            for store in both {
                store.apply(&batch).unwrap();
            }
            for number in &read {
                let [got, wanted] = both.map(|store| store.newest(&key(*number).0, Timestamp(at)).unwrap());
                prop_assert_eq!(got, wanted);
            }
            let forward = (at, Direction::Forward);
            let [got, wanted] = both.map(|store| scan(store, KeyRange::all(), forward, CHUNK, usize::MAX));
            prop_assert_eq!(got.keys, wanted.keys);
        }
    }

    #[test]
    fn skipping_holes_changes_no_answer(
        capacity in prop::sample::select(vec![SMALL, 1 << 20]),
        turns in prop::collection::vec((turn(), 0..400_u64, 0..400_u64, 0..12_u64), 1..80),
    ) {
        let ((cached, _), plain) = (Engine::cached(capacity), MemoryStore::new());
        let both: [&dyn VersionStore; 2] = [&*cached, &plain];
        let mut horizon = 0_u64;
        for (now, (turn, start, length, back)) in (1_u64..).zip(turns) {
            let at = horizon.max(now.saturating_sub(back) * 100);
            // Writes arrive in any order, but no two have the same timestamp.
            let written = at + now;
            let apply = |batch: AppliedBatch| both.iter().for_each(|store| store.apply(&batch).unwrap());
            match turn {
                Turn::Put => apply(writes([start, length + 400], written, true)),
                Turn::Delete => apply(writes(start..start + length, written, false)),
                Turn::CollectGarbage => {
                    horizon = at;
                    for store in both {
                        collect_garbage(store, horizon, CHUNK);
                    }
                }
                Turn::Restore => {
                    for store in both {
                        store.begin_restore().unwrap();
                        while !store.clear(CHUNK).unwrap() {}
                        store.load(&writes([start], written, true).versions).unwrap();
                        store.end_restore(&BTreeMap::new(), Timestamp(horizon)).unwrap();
                    }
                }
                Turn::Scan(direction, steps, limit) => {
                    let keys = KeyRange {
                        start: key(start),
                        end: (length < 300).then(|| key(start + length)),
                    };
                    let [got, wanted] = both.map(|store| scan(store, keys.clone(), (at, direction), steps, limit));
                    prop_assert_eq!(got.keys, wanted.keys);
                    // R4 must cover the tombstones that were skipped.
                    prop_assert!((wanted.newest..=at).contains(&got.newest));
                }
            }
        }
    }
}

#[test]
fn a_long_write_cuts_the_holes_on_both_sides_of_its_other_keys() {
    let cached = CachedStore::new(Arc::new(MemoryStore::new()), SMALL, Arc::default());
    cached.apply(&writes(1_000..3_000, 1, false)).unwrap();
    let holed = KeyRange::new(key(1_000), key(3_000));
    let keys = |at| {
        scan(
            &cached,
            holed.clone(),
            (at, Direction::Forward),
            CHUNK,
            usize::MAX,
        )
        .keys
    };
    assert!(keys(1).is_empty());
    let numbers = (0..100).chain([1_500]).chain(4_000..4_100).chain([2_500]);
    cached.apply(&writes(numbers, 2, true)).unwrap();
    assert_eq!(keys(2), [key(1_500), key(2_500)]);
}

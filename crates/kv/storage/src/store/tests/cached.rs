//! The cache of newest versions: races with concurrent writes, failures, and memory.

mod beside;
mod engine;
mod holes;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::*;
use engine::{Engine, Meanwhile};

const SMALL: u64 = 16 << 10;

fn found(store: &dyn VersionStore, at: u64) -> Option<u64> {
    let version = store.newest(b"k", Timestamp(at)).unwrap();
    version.map(|version| version.timestamp.0)
}

fn write(timestamp: u64) -> AppliedBatch {
    batch(&[("k", timestamp, Some("x"))])
}

fn counts(cached: &CachedStore) -> (u64, u64) {
    let lookups = cached.lookups();
    (
        lookups.hits.load(Ordering::Relaxed),
        lookups.misses.load(Ordering::Relaxed),
    )
}

#[test]
fn reads_fill_the_cache_and_writes_update_it() {
    let (cached, engine) = Engine::cached(SMALL);
    cached.apply(&write(10)).unwrap();
    assert_eq!((found(&*cached, 15), counts(&cached)), (Some(10), (0, 1)));
    assert_eq!((found(&*cached, 10), counts(&cached)), (Some(10), (1, 1)));
    cached.apply(&write(20)).unwrap();
    assert_eq!((found(&*cached, 25), counts(&cached)), (Some(20), (2, 1)));
    // An older version than the cached one, which stays.
    assert_eq!((found(&*cached, 15), counts(&cached)), (Some(10), (2, 2)));
    assert_eq!(found(&*cached, 9), None);
    assert_eq!((found(&*cached, 20), counts(&cached)), (Some(20), (3, 3)));
    // An older write of another stream, and a repeated one.
    cached.apply(&write(15)).unwrap();
    cached.apply(&write(10)).unwrap();
    assert_eq!((found(&*cached, 25), found(&*cached, 17)), (Some(20), Some(15)));
    cached
        .apply(&batch(&[
            ("k", 30, Some("x")),
            ("k", 32, None),
            ("k", 31, Some("x")),
        ]))
        .unwrap();
    assert_eq!(
        cached.newest(b"k", Timestamp(40)).unwrap(),
        engine.inner.newest(b"k", Timestamp(40)).unwrap()
    );
    assert_eq!(counts(&cached), (5, 4));
}

#[test]
fn a_bulk_write_updates_cached_keys_and_outdates_lookups() {
    let bulk = |at: u64| {
        let keys: Vec<String> = (0..BULK_ASCENT).map(|row| format!("j{row:03}")).collect();
        let keys = keys.iter().map(String::as_str).chain(["k"]);
        let writes: Vec<_> = keys.map(|key| (key, at, Some("x"))).collect();
        batch(&writes)
    };
    let (cached, engine) = Engine::cached(SMALL);
    engine.next(Meanwhile::AppliedWhileRead(bulk(20)));
    assert_eq!((found(&*cached, 15), found(&*cached, 25)), (None, Some(20)));
    cached.apply(&bulk(30)).unwrap();
    assert!(cached.is_cached(b"k", Timestamp(35)));
    assert_eq!(found(&*cached, 35), Some(30));
}

#[test]
fn missing_keys_are_cached_too() {
    let (cached, _) = Engine::cached(SMALL);
    assert_eq!((found(&*cached, 5), found(&*cached, 9)), (None, None));
    assert_eq!(counts(&cached), (1, 1));
    cached.apply(&write(7)).unwrap();
    assert_eq!((found(&*cached, 9), found(&*cached, 6)), (Some(7), None));
}

/// A read of the past must not cache its result as the newest version.
#[test]
fn a_read_of_the_past_caches_the_newest_version() {
    let (cached, _) = Engine::cached(SMALL);
    cached.apply(&write(10)).unwrap();
    cached.apply(&write(20)).unwrap();
    assert_eq!(found(&*cached, 15), Some(10));
    assert_eq!((found(&*cached, 25), counts(&cached)), (Some(20), (1, 1)));
}

#[test]
fn a_write_during_a_lookup_is_not_missed() {
    for before in [None, Some(10)] {
        let (cached, engine) = Engine::cached(SMALL);
        if let Some(before) = before {
            cached.apply(&write(before)).unwrap();
        }
        engine.next(Meanwhile::AppliedWhileRead(write(20)));
        assert_eq!(found(&*cached, 15), before);
        assert_eq!(found(&*cached, 25), Some(20));
    }
}

#[test]
fn read_ahead_caches_the_newest_versions_unless_a_write_overtakes_it() {
    for is_overtaken in [false, true] {
        let (cached, engine) = Engine::cached(SMALL);
        cached.apply(&batch(&[("j", 10, Some("x"))])).unwrap();
        cached.apply(&write(10)).unwrap();
        match is_overtaken {
            true => engine.next(Meanwhile::AppliedWhileRead(write(20))),
            false => cached.apply(&write(20)).unwrap(),
        }
        assert!(visited(&*cached, b"j", Timestamp(15)).is_some());
        assert_eq!(cached.is_cached(b"k", Timestamp(25)), !is_overtaken);
        assert_eq!((found(&*cached, 25), found(&*cached, 15)), (Some(20), Some(10)));
    }
}

#[test]
fn read_ahead_answers_with_the_visible_version_of_its_own_key() {
    // Only a missing key or an older version needs a second read of the engine.
    for (key, at, expected, reads) in [
        (b"j", 25, None, 2),
        (b"k", 15, Some(10), 2),
        (b"k", 25, Some(20), 1),
    ] {
        let (cached, engine) = Engine::cached(SMALL);
        cached.apply(&write(10)).unwrap();
        cached.apply(&write(20)).unwrap();
        engine.next(Meanwhile::AppliedWhileRead(write(30)));
        let version = visited(&*cached, key, Timestamp(at));
        assert_eq!(version.map(|version| version.timestamp.0), expected);
        assert_eq!(engine.reads.load(Ordering::Relaxed), reads, "{key:?} at {at}");
    }
}

#[test]
fn read_ahead_ends_before_the_cache_is_full() {
    let (cached, _) = Engine::cached(SMALL);
    let key = |number: u32| format!("{number:03}");
    for number in 0..200 {
        cached
            .apply(&batch(&[(key(number).as_str(), 10, Some("x"))]))
            .unwrap();
    }
    let caches_next = |number: u32| {
        assert!(visited(&*cached, key(number).as_bytes(), Timestamp(10)).is_some());
        cached.is_cached(key(number + 1).as_bytes(), Timestamp(10))
    };
    let [first, .., last] = [0, 50, 100, 150].map(caches_next);
    assert!(first && !last);
}

#[test]
fn scans_are_cached_unless_a_write_overtakes_them() {
    let (cached, engine) = Engine::cached(SMALL);
    let count = |at| {
        let mut count = 0;
        let visit = &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        };
        cached
            .walk(&KeyRange::all(), Timestamp(at), Direction::Forward, 9, visit)
            .unwrap();
        count
    };
    engine.next(Meanwhile::AppliedWhileRead(write(20)));
    assert_eq!((count(15), count(25)), (0, 1));
    engine.inner.clear(9).unwrap();
    assert_eq!(count(25), 1, "the engine is not asked again");
    cached.apply(&batch(&[("k", 30, None)])).unwrap();
    assert_eq!(count(35), 1);
    collect_garbage(&*cached, 35, 9);
    assert_eq!(count(35), 0, "a collected tombstone leaves the cache too");
}

#[test]
fn a_version_cached_during_a_write_is_updated() {
    for meanwhile in [Meanwhile::ReadBeforeApplied(15), Meanwhile::ReadAfterApplied(15)] {
        let (cached, engine) = Engine::cached(SMALL);
        cached.apply(&write(10)).unwrap();
        engine.next(meanwhile);
        cached.apply(&write(20)).unwrap();
        assert_eq!((found(&*cached, 25), found(&*cached, 15)), (Some(20), Some(10)));
    }
}

#[test]
fn a_version_read_while_the_store_is_cleared_is_not_cached() {
    let (cached, engine) = Engine::cached(SMALL);
    cached.apply(&write(10)).unwrap();
    assert_eq!(found(&*cached, 15), Some(10));
    cached.begin_restore().unwrap();
    while !cached.clear(9).unwrap() {}
    assert_eq!(found(&*cached, 15), None);
    cached.apply(&write(12)).unwrap();
    cached.end_restore(&BTreeMap::new(), Timestamp(1)).unwrap();
    assert_eq!((found(&*cached, 15), found(&*engine, 15)), (Some(12), Some(12)));
}

#[test]
fn a_failed_change_turns_the_cache_off() {
    for meanwhile in [Meanwhile::Failure, Meanwhile::LateFailure] {
        let (cached, engine) = Engine::cached(SMALL);
        cached.apply(&write(10)).unwrap();
        assert_eq!(found(&*cached, 25), Some(10));
        engine.next(meanwhile);
        cached.apply(&write(20)).unwrap_err();
        let (_, misses) = counts(&cached);
        for _ in 0..2 {
            assert_eq!(found(&*cached, 25), found(&*engine, 25));
        }
        assert_eq!(counts(&cached).1, misses + 2);
    }
    let (cached, engine) = Engine::cached(SMALL);
    cached.apply(&write(10)).unwrap();
    assert_eq!(found(&*cached, 25), Some(10));
    engine.next(Meanwhile::LateFailure);
    cached.clear(9).unwrap_err();
    assert_eq!(found(&*cached, 25), None);
}

#[test]
fn memory_is_bounded_and_values_are_copied() {
    let (cached, _) = Engine::cached(SMALL);
    let message = Bytes::from(vec![b'x'; 1 << 10]);
    let apply = |length: usize, timestamp: u64| {
        for key in 0..200 {
            let versions = vec![VersionWrite {
                key: format!("{key:03}").into(),
                timestamp: Timestamp(timestamp),
                value: Some(message.slice(..length)),
            }];
            let progress = BTreeMap::new();
            cached
                .apply(&AppliedBatch {
                    versions,
                    progress,
                    ..AppliedBatch::default()
                })
                .unwrap();
        }
    };
    let read = || {
        for key in 0..200 {
            let value = cached
                .newest(format!("{key:03}").as_bytes(), Timestamp::MAX)
                .unwrap();
            let value = value.unwrap().value.unwrap();
            assert!(value.iter().all(|byte| *byte == b'x'));
        }
    };
    for (length, timestamp) in [(10, 1), (500, 2), (1_000, 3), (10, 4)] {
        // Cached values grow and shrink.
        apply(length, timestamp);
        assert!(cached.bytes() <= SMALL, "{length}");
        read();
        let bytes = cached.bytes();
        assert!(bytes <= SMALL / 2 && bytes > SMALL * 3 / 8, "{length}: {bytes}");
    }
    let (before, _) = counts(&cached);
    let mut value = None;
    for _ in 0..3 {
        value = cached.newest(b"007", Timestamp::MAX).unwrap().unwrap().value;
    }
    assert!(counts(&cached).0 >= before + 2);
    assert!(!message.as_ptr_range().contains(&value.unwrap().as_ptr()));
    // Too large for the cache: the engine is asked each time.
    let large = Bytes::from(vec![b'x'; 5 << 10]);
    let versions = vec![VersionWrite {
        key: "007".into(),
        timestamp: Timestamp(9),
        value: Some(large),
    }];
    let progress = BTreeMap::new();
    cached
        .apply(&AppliedBatch {
            versions,
            progress,
            ..AppliedBatch::default()
        })
        .unwrap();
    let (hits, _) = counts(&cached);
    for _ in 0..3 {
        let version = cached.newest(b"007", Timestamp::MAX).unwrap().unwrap();
        assert_eq!(version.timestamp, Timestamp(9));
    }
    assert_eq!(counts(&cached).0, hits);
}

/// Some threads read closed timestamps while others apply. Key `k` of `KEYS` is written at every
/// timestamp `t` with `t % KEYS == k`.
#[test]
fn readers_see_everything_applied_before_they_began() {
    const KEYS: u64 = 7;
    let last: u64 = if cfg!(debug_assertions) { 5_000 } else { 40_000 };
    // Room for some of the keys, so that lookups keep filling it.
    let cached = CachedStore::new(Arc::new(MemoryStore::new()), 2 << 10, Arc::default());
    let (closed, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let key = |index: u64| [b'a' + u8::try_from(index).unwrap()];
    std::thread::scope(|scope| {
        for salt in 0..2 {
            let (cached, closed, is_over) = (&cached, &closed, &is_over);
            scope.spawn(move || {
                let mut turn = salt;
                while !is_over.load(Ordering::SeqCst) {
                    turn += 1;
                    let at = closed.load(Ordering::SeqCst).saturating_sub(turn % 3);
                    let index = turn % KEYS;
                    let found = cached.newest(&key(index), Timestamp(at)).unwrap();
                    let found = found.map(|version| version.timestamp.0);
                    let expected = (at.saturating_sub(KEYS - 1)..=at)
                        .rev()
                        .find(|t| *t > 0 && t % KEYS == index);
                    assert_eq!(found, expected, "key {index} at {at}");
                }
            });
        }
        for timestamp in 1..=last {
            let versions = vec![VersionWrite {
                key: key(timestamp % KEYS).to_vec().into(),
                timestamp: Timestamp(timestamp),
                value: Some(Bytes::from_static(b"x")),
            }];
            let progress = BTreeMap::new();
            cached
                .apply(&AppliedBatch {
                    versions,
                    progress,
                    ..AppliedBatch::default()
                })
                .unwrap();
            closed.store(timestamp, Ordering::SeqCst);
        }
        is_over.store(true, Ordering::SeqCst);
    });
    cached.newest(&key(0), Timestamp(last)).unwrap();
    assert!(cached.bytes() > 0, "the cache is too small to take part");
}

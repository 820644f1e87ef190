//! Applies, collects some garbage, flushes and crashes in any order.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    /// Applies this many more entries of the log in one batch.
    Apply(usize),
    /// Collects the garbage below this fraction of the applied entries, in chunks of this many
    /// steps, but runs only the first few chunks.
    CollectGarbage {
        below: prop::sample::Index,
        max_steps: usize,
        chunks: usize,
    },
    /// Raises the horizon to this fraction of the applied entries.
    Expire(prop::sample::Index),
    /// Lets the engine compact its files, if it does that.
    Compact,
    Flush,
    /// Crashes. This many changes since the last flush survive.
    Crash {
        kept: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..8_usize).prop_map(Step::Apply),
        3 => (any::<prop::sample::Index>(), 1..6_usize, 1..8_usize)
            .prop_map(|(below, max_steps, chunks)| Step::CollectGarbage { below, max_steps, chunks }),
        2 => any::<prop::sample::Index>().prop_map(Step::Expire),
        1 => Just(Step::Compact),
        1 => Just(Step::Flush),
        2 => (0..6_usize).prop_map(|kept| Step::Crash { kept }),
    ]
}

/// Runs the steps. After each one, every read from the horizon up to the position must be answered
/// as if nothing had been removed.
fn run_steps(store: &dyn VersionStore, act: impl Fn(&Step), log: &[(bool, bool)], steps: &[Step]) {
    let keys = ["a", "b"];
    let stream = StreamId(1);
    let timestamp = |lsn: u64| Timestamp(100 + lsn);
    let value = |lsn: u64| log[lsn as usize - 1].1.then(|| Bytes::from(lsn.to_string()));
    let key = |lsn: u64| keys[usize::from(log[lsn as usize - 1].0)];
    let applied = || {
        store
            .progress()
            .unwrap()
            .get(&stream)
            .map_or(0, |it| it.position.lsn.0)
    };
    for step in steps {
        match step {
            Step::Apply(count) => {
                let mut batch = AppliedBatch::default();
                for lsn in (applied() + 1..=log.len() as u64).take(*count) {
                    batch.versions.push(VersionWrite {
                        key: key(lsn).into(),
                        timestamp: timestamp(lsn),
                        value: value(lsn),
                    });
                    let progress = Progress {
                        position: Position::new(1, lsn),
                        last_commit: timestamp(lsn),
                    };
                    batch.progress.insert(stream, progress);
                }
                store.apply(&batch).unwrap();
            }
            Step::CollectGarbage {
                below,
                max_steps,
                chunks,
            } => {
                let below = timestamp(below.index(applied() as usize + 1) as u64);
                let mut range = KeyRange {
                    start: Key::default(),
                    end: None,
                };
                for _ in 0..*chunks {
                    match store.sweep(&range, below, below, *max_steps).unwrap().1 {
                        Some(start) => range.start = start,
                        None => break,
                    }
                }
            }
            Step::Expire(below) => {
                let below = timestamp(below.index(applied() as usize + 1) as u64);
                store.expire(below).unwrap();
            }
            Step::Flush => store.flush().unwrap(),
            Step::Compact | Step::Crash { .. } => act(step),
        }
        let first = store.horizon().unwrap().max(timestamp(0));
        for at in (first.0..=timestamp(applied()).0).map(Timestamp) {
            for name in keys {
                let is_visible = |lsn: &u64| timestamp(*lsn) <= at && key(*lsn) == name;
                let expected = (1..=applied()).rev().find(is_visible).and_then(value);
                let found = store.newest(name.as_bytes(), at).unwrap();
                assert_eq!(
                    found.and_then(|version| version.value),
                    expected,
                    "{name} at {at}"
                );
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    /// Positions, horizon and versions match after any crash and after partial garbage collection.
    #[test]
    fn positions_horizon_and_versions_always_match(
        log in prop::collection::vec((prop::bool::weighted(0.2), any::<bool>()), 1..60),
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let store = MemoryStore::new();
        let crash = |step: &Step| {
            if let Step::Crash { kept } = step {
                store.crash(*kept);
            }
        };
        run_steps(&store, crash, &log, &steps);
        let dir = tempfile::tempdir().unwrap();
        run_steps(&SledStore::open(dir.path(), CACHE_BYTES, FLUSH_INTERVAL_MS).unwrap(), |_| {}, &log, &steps);
        let dir = tempfile::tempdir().unwrap();
        let cached = CachedStore::new(Arc::new(MemoryStore::new()), 4 << 10, Arc::default());
        run_steps(&cached, |_| {}, &log, &steps);
        let fjall = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
        let merge = |step: &Step| {
            if matches!(step, Step::Compact) {
                fjall.compact_all();
            }
        };
        run_steps(&fjall, merge, &log, &steps);
    }
}

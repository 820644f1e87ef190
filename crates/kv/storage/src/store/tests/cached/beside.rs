//! Compares a cached store with an uncached one, under any order of changes and reads.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Turn {
    /// The writes of a batch: the key, how far below the newest timestamp, and the length of the
    /// value.
    Apply(Vec<(u8, u64, Option<usize>)>),
    /// Applies the last batch again.
    Again,
    CollectGarbage {
        back: u64,
        max_steps: usize,
        chunks: usize,
    },
    Read {
        key: u8,
        back: u64,
    },
    Scan {
        keys: (u8, u8),
        back: u64,
        max_steps: usize,
        limit: usize,
        way: Way,
    },
    Fill {
        max_steps: usize,
    },
}

fn turn() -> impl Strategy<Value = Turn> {
    let value = prop::option::weighted(0.8, prop::sample::select(vec![0_usize, 10, 100, 3_000, 20_000]));
    let writes = prop::collection::vec((0..8_u8, 0..6_u64, value), 1..5);
    let [forward, reverse] = [Direction::Forward, Direction::Reverse].map(Way::Owned);
    let way = prop::sample::select(vec![forward, reverse, Way::Borrowed]);
    prop_oneof![
        6 => writes.prop_map(Turn::Apply),
        1 => Just(Turn::Again),
        2 => (0..20_u64, 1..9_usize, 1..4_usize)
            .prop_map(|(back, max_steps, chunks)| Turn::CollectGarbage { back, max_steps, chunks }),
        9 => (0..8_u8, 0..12_u64).prop_map(|(key, back)| Turn::Read { key, back }),
        9 => ((0..8_u8, 0..10_u8), 0..12_u64, 1..12_usize, 1..9_usize, way)
            .prop_map(|(keys, back, max_steps, limit, way)| Turn::Scan { keys, back, max_steps, limit, way }),
        1 => (1..9_usize).prop_map(|max_steps| Turn::Fill { max_steps }),
    ]
}

/// A store with a cache, and one without.
struct StorePair {
    cached: CachedStore,
    plain: MemoryStore,
    now: u64,
    /// Nothing at or below this timestamp is applied any more.
    horizon: u64,
    last: AppliedBatch,
}

impl StorePair {
    fn new(capacity: u64) -> Self {
        Self {
            cached: CachedStore::new(Arc::new(MemoryStore::new()), capacity, Arc::default()),
            plain: MemoryStore::new(),
            now: 10,
            horizon: 0,
            last: AppliedBatch::default(),
        }
    }

    fn both(&self, change: impl Fn(&dyn VersionStore)) {
        change(&self.plain);
        change(&self.cached);
    }

    fn run(&mut self, turn: &Turn) {
        match turn {
            Turn::Apply(writes) => {
                self.now += 2;
                let versions = writes.iter().map(|(key, back, value)| VersionWrite {
                    key: vec![*key].into(),
                    timestamp: Timestamp(self.now.saturating_sub(*back).max(self.horizon + 1)),
                    value: value.map(|length| Bytes::from(vec![*key; length])),
                });
                let mut versions: Vec<VersionWrite> = versions.collect();
                // A key has one value per timestamp.
                versions.retain(|write| {
                    let there = self.plain.newest(write.key.as_ref(), write.timestamp).unwrap();
                    there.is_none_or(|there| there.timestamp < write.timestamp)
                });
                versions.sort_by_key(|write| (write.key.clone(), write.timestamp));
                versions.dedup_by_key(|write| (write.key.clone(), write.timestamp));
                self.last.versions = versions;
                self.both(|store| store.apply(&self.last).unwrap());
            }
            Turn::Again => {
                let horizon = self.horizon;
                self.last.versions.retain(|write| write.timestamp.0 > horizon);
                self.both(|store| store.apply(&self.last).unwrap());
            }
            Turn::CollectGarbage {
                back,
                max_steps,
                chunks,
            } => {
                self.horizon = self.horizon.max(self.now.saturating_sub(*back));
                let below = Timestamp(self.horizon);
                self.both(|store| {
                    let mut range = KeyRange::all();
                    for _ in 0..*chunks {
                        match store.sweep(&range, below, below, *max_steps).unwrap().1 {
                            Some(start) => range.start = start,
                            None => break,
                        }
                    }
                });
            }
            Turn::Read { key, back } => self.read(&[*key], self.now.saturating_sub(*back)),
            Turn::Scan {
                keys,
                back,
                max_steps,
                limit,
                way,
            } => {
                let keys = KeyRange {
                    start: vec![keys.0].into(),
                    end: (keys.1 < 8).then(|| vec![keys.1].into()),
                };
                let at = Timestamp(self.now.saturating_sub(*back).max(self.horizon));
                let scan = |store| first_values(store, keys.clone(), (at, *way), *max_steps, *limit);
                assert_eq!(scan(&self.cached), scan(&self.plain), "{keys:?} at {at}");
            }
            Turn::Fill { max_steps } => {
                self.both(|store| {
                    store.begin_restore().unwrap();
                    while !store.clear(*max_steps).unwrap() {}
                    store.apply(&self.last).unwrap();
                    store
                        .end_restore(&BTreeMap::new(), Timestamp(self.horizon))
                        .unwrap();
                });
            }
        }
    }

    /// Old tombstones may be gone in one of them.
    fn read(&self, key: &[u8], at: u64) {
        let at = at.max(self.horizon);
        let read = |store: &dyn VersionStore| {
            let found = store.newest(key, Timestamp(at)).unwrap();
            found.filter(|version| version.value.is_some() || version.timestamp.0 > self.horizon)
        };
        assert_eq!(read(&self.cached), read(&self.plain), "{key:?} at {at}");
    }
}

/// How a scan walks.
#[derive(Clone, Copy, Debug)]
enum Way {
    Owned(Direction),
    Borrowed,
}

fn first_values(
    store: &dyn VersionStore,
    mut keys: KeyRange,
    (at, way): (Timestamp, Way),
    max_steps: usize,
    limit: usize,
) -> Vec<(Key, Version<Bytes>)> {
    let mut rows = Vec::new();
    loop {
        let mut visit = |key, version: Version<Bytes>| {
            rows.extend(version.value.is_some().then_some((key, version)));
            if rows.len() < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let resume = match way {
            Way::Owned(direction) => store.walk(&keys, at, direction, max_steps, &mut visit),
            Way::Borrowed => store.walk_borrowed(&keys, at, max_steps, &mut |version| {
                let VersionWrite {
                    key,
                    timestamp,
                    value,
                } = version.into();
                visit(key, Version { timestamp, value })
            }),
        };
        let before = keys.clone();
        match (resume.unwrap().filter(|_| rows.len() < limit), way) {
            (Some(end), Way::Owned(Direction::Reverse)) => keys.end = Some(end),
            (Some(start), _) => keys.start = start,
            (None, _) => return rows,
        }
        assert!(keys != before && before.includes(&keys), "no progress");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn a_cached_store_answers_like_an_uncached_one(
        capacity in prop::sample::select(vec![1_u64 << 10, 2 << 10, SMALL, 4 << 20]),
        turns in prop::collection::vec(turn(), 1..120),
    ) {
        let mut pair = StorePair::new(capacity);
        for turn in &turns {
            pair.run(turn);
            prop_assert!(pair.cached.bytes() <= capacity);
        }
        for key in 0..8 {
            pair.read(&[key], u64::MAX);
            pair.read(&[key], pair.horizon);
        }
    }
}

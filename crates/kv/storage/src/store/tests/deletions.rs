//! Deletions of key ranges: what reads see, and that nothing returns when the deletions are
//! forgotten.

use meridian_protocol::deletions::{RangeDeletion, newest_of};

use super::*;

/// Versions and deletions as they were applied.
#[derive(Default)]
pub(super) struct Model {
    pub versions: Vec<VersionWrite>,
    pub deletions: Vec<RangeDeletion>,
}

impl Model {
    /// The value of a key, and its timestamp.
    fn read(&self, key: &Key, at: Timestamp) -> Option<(Timestamp, Bytes)> {
        let of_key = self.versions.iter().filter(|write| write.key == *key);
        let newest = of_key
            .filter(|write| write.timestamp <= at)
            .max_by_key(|write| write.timestamp)?;
        let mut later = self
            .deletions
            .iter()
            .filter(|deletion| deletion.timestamp > newest.timestamp && deletion.timestamp <= at);
        let is_deleted = later.any(|deletion| deletion.keys.contains(key.as_ref()));
        newest
            .value
            .clone()
            .filter(|_| !is_deleted)
            .map(|value| (newest.timestamp, value))
    }
}

pub(super) fn key(number: u8) -> Key {
    (&[b'k', number][..]).into()
}

pub(super) fn keys(from: u8, to: u8) -> KeyRange {
    KeyRange::new(key(from), key(to))
}

#[derive(Clone, Debug)]
enum Step {
    /// Writes and perhaps a deletion of one transaction.
    Commit(Vec<(u8, bool)>, Option<(u8, u8)>),
    /// Removes what is hidden from reads after this many more transactions back.
    Purge(u64, usize),
}

fn step() -> impl Strategy<Value = Step> {
    let writes = prop::collection::vec((0..8_u8, any::<bool>()), 0..4);
    let deletion = prop::option::weighted(0.4, (0..8_u8, 0..9_u8));
    prop_oneof![
        5 => (writes, deletion).prop_map(|(writes, deletion)| Step::Commit(writes, deletion)),
        1 => (0..6_u64, 1..5_usize).prop_map(|(back, chunk)| Step::Purge(back, chunk)),
    ]
}

/// Removes what deletions up to `below` hide, as retention does.
pub(super) fn purge(store: &dyn VersionStore, below: Timestamp, chunk: usize) {
    let mut expired = store.deletions().unwrap();
    expired.retain(|deletion| deletion.is_expired(below, below));
    for (mut keys, before) in newest_of(&expired).segments() {
        while let (_, Some(resume)) = store.purge(&keys, before, chunk).unwrap() {
            keys.start = resume;
        }
    }
    store.forget_deletions(&expired).unwrap();
}

pub(super) fn check(name: &str, store: &dyn VersionStore, model: &Model, at: Timestamp) {
    let expected: Vec<Row> = (0..8)
        .filter_map(|number| {
            let (timestamp, value) = model.read(&key(number), at)?;
            Some((key(number), timestamp.0, Some(value)))
        })
        .collect();
    let mut found = Vec::new();
    for number in 0..8 {
        let version = visited(store, key(number).as_ref(), at);
        assert_eq!(version, store.newest(key(number).as_ref(), at).unwrap(), "{name}");
        let version = version.filter(|version| version.value.is_some());
        found.extend(version.map(|version| (key(number), version.timestamp.0, version.value)));
    }
    assert_eq!(found, expected, "{name} at {at}");
    for direction in [Direction::Forward, Direction::Reverse] {
        let mut rows = walk_all(store, KeyRange::all(), at.0, direction, 3, 2);
        rows.retain(|(_, _, value)| value.is_some());
        rows.sort();
        assert_eq!(rows, expected, "{name} at {at}, {direction:?}");
    }
}

fn run(name: &str, store: Arc<dyn VersionStore>, steps: &[Step]) {
    // The cache must not keep what was purged.
    let cached = CachedStore::new(store, 1 << 20, Arc::default());
    let store = HidingStore::new(Arc::new(cached)).unwrap();
    let (mut model, mut now, mut horizon) = (Model::default(), 0, 0);
    for step in steps {
        match step {
            Step::Commit(writes, deletion) => {
                now += 1;
                let timestamp = Timestamp(now);
                let written: BTreeMap<u8, bool> = writes.iter().copied().collect();
                let versions = written.into_iter().map(|(number, is_value)| VersionWrite {
                    key: key(number),
                    timestamp,
                    value: is_value.then(|| Bytes::from(now.to_string())),
                });
                let deletions = deletion.iter().map(|(from, to)| RangeDeletion {
                    timestamp,
                    keys: keys(*from, *to),
                });
                let batch = AppliedBatch {
                    versions: versions.collect(),
                    deletions: deletions.filter(|deletion| !deletion.keys.is_empty()).collect(),
                    progress: BTreeMap::new(),
                };
                store.apply(&batch).unwrap();
                model.versions.extend(batch.versions);
                model.deletions.extend(batch.deletions);
            }
            Step::Purge(back, chunk) => {
                horizon = horizon.max(now.saturating_sub(*back));
                purge(&store, Timestamp(horizon), *chunk);
            }
        }
        for at in horizon..=now + 1 {
            check(name, &store, &model, Timestamp(at));
        }
    }
    purge(&store, Timestamp(now), 2);
    assert!(store.deletions().unwrap().is_empty());
    check(name, &store, &model, Timestamp(now));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn reads_agree_with_a_plain_search_before_and_after_purges(steps in prop::collection::vec(step(), 1..25)) {
        run("memory", Arc::new(MemoryStore::new()), &steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]

    #[test]
    fn engines_agree_too(steps in prop::collection::vec(step(), 10..40)) {
        let dir = tempfile::tempdir().unwrap();
        run("fjall", Arc::new(FjallStore::open(dir.path(), CACHE_BYTES).unwrap()), &steps);
        let dir = tempfile::tempdir().unwrap();
        run("sled", Arc::new(SledStore::open(dir.path(), CACHE_BYTES, FLUSH_INTERVAL_MS).unwrap()), &steps);
    }
}

#[test]
fn deletions_survive_a_restart_and_end_with_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        data_dir: dir.path().to_owned(),
        ..Config::default()
    };
    let deletion = RangeDeletion {
        timestamp: Timestamp(20),
        keys: KeyRange::prefix("a\0".into()),
    };
    let all = RangeDeletion {
        timestamp: Timestamp(30),
        keys: KeyRange::all(),
    };
    let store = open_when_free(&config).unwrap();
    store.apply(&batch(&[("a\0b", 10, Some("x"))])).unwrap();
    let deletions = AppliedBatch {
        deletions: vec![deletion.clone(), all.clone()],
        ..AppliedBatch::default()
    };
    store.apply(&deletions).unwrap();
    drop(store);
    let store = open_when_free(&config).unwrap();
    assert_eq!(store.deletions().unwrap(), [deletion.clone(), all]);
    let hiding = HidingStore::new(store.clone()).unwrap();
    let newest = |at| hiding.newest(b"a\0b", Timestamp(at)).unwrap().unwrap();
    assert_eq!(
        (
            newest(19).timestamp.0,
            newest(20).timestamp.0,
            newest(99).timestamp.0
        ),
        (10, 20, 30)
    );
    assert_eq!(newest(20).value, None);
    hiding.begin_restore().unwrap();
    assert!(
        store.deletions().unwrap().is_empty(),
        "another history may not have them"
    );
    assert_eq!(newest(99).timestamp.0, 10);
}

#[test]
fn reads_stay_fast_with_thousands_of_deletions() {
    let store = HidingStore::new(Arc::new(MemoryStore::new())).unwrap();
    store.apply(&batch(&[("live", 1, Some("x"))])).unwrap();
    for number in 0..5_000 {
        let deletion = RangeDeletion {
            timestamp: Timestamp(number + 10),
            keys: KeyRange::new("log/".into(), format!("log/{number:06}").as_str().into()),
        };
        let batch = AppliedBatch {
            deletions: vec![deletion],
            ..AppliedBatch::default()
        };
        store.apply(&batch).unwrap();
    }
    let began = std::time::Instant::now();
    for _ in 0..20_000 {
        assert!(store.newest(b"live", Timestamp(9_999)).unwrap().is_some());
    }
    // A search through all deletions would take many times as long, also in a slow build.
    assert!(
        began.elapsed() < std::time::Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
}

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_protocol::deletions::RangeDeletion;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::*;
use crate::store::{AppliedBatch, Engine, HidingStore, MemoryStore, VersionWrite, cached, engine};

const KEYS: u8 = 200;

fn key(number: u8) -> Key {
    vec![number].into()
}

/// Most keys are old. The others are written, deleted, or in a deleted range, at 2 to 29.
fn history() -> AppliedBatch {
    let write = |number: u8, timestamp: u8, has_value: bool| VersionWrite {
        key: key(number),
        timestamp: Timestamp(timestamp.into()),
        value: has_value.then(Bytes::new),
    };
    let old = (0..KEYS).filter(|number| number % 7 != 0);
    let new = (2..30).map(|timestamp: u8| {
        write(
            timestamp.wrapping_mul(37) % KEYS,
            timestamp,
            !timestamp.is_multiple_of(3),
        )
    });
    let deletion = |start, end, timestamp| RangeDeletion {
        timestamp: Timestamp(timestamp),
        keys: KeyRange::new(key(start), key(end)),
    };
    AppliedBatch {
        versions: old.map(|number| write(number, 1, true)).chain(new).collect(),
        deletions: vec![deletion(49, 50, 9), deletion(100, 104, 20)],
        ..AppliedBatch::default()
    }
}

/// Asks until there is no rest, as clients do.
fn first_change(
    store: &dyn VersionStore,
    mut request: FirstChangeRequest,
    at: u64,
    steps: usize,
) -> Option<(u8, u64)> {
    let config = Config {
        page_keys: 40,
        ..Config::default()
    };
    loop {
        let mut changes = Changes::new(request.clone(), &config).unwrap();
        let answer = loop {
            if let Step::Done(Answer::Changed(answer), _) = changes.step(store, Timestamp(at), steps).unwrap()
            {
                break answer;
            }
        };
        if answer.resume.is_empty() {
            return answer.key.first().map(|key| (*key, answer.timestamp));
        }
        request.keys.clear();
        request.spans.retain(|span| span.end > answer.resume);
        request.spans[0].start = answer.resume;
    }
}

fn agrees_with_the_history(engine: Arc<dyn VersionStore>) {
    let cached = cached::CachedStore::new(engine, 4 << 10, Arc::default());
    let store = HidingStore::new(Arc::new(cached)).unwrap();
    let history = history();
    store.apply(&history).unwrap();
    let written = history
        .versions
        .iter()
        .map(|write| (write.key.0[0], write.timestamp.0));
    let deleted = history.deletions.iter().flat_map(|deletion| {
        let keys = (0..KEYS).filter(|number| deletion.keys.contains(&[*number]));
        keys.map(|number| (number, deletion.timestamp.0))
    });
    let all: BTreeSet<(u8, u64)> = written.chain(deleted).collect();
    let keys = prop_oneof![
        prop::collection::btree_set(0..KEYS, 0..6),
        prop::collection::btree_set(0..KEYS, 0..150)
    ];
    let cases = (
        keys,
        prop::collection::btree_set(0..KEYS, 0..7),
        1..30_u64,
        0..3_u64,
        1..60_usize,
    );
    let result = TestRunner::default().run(&cases, |(keys, bounds, since, later, steps)| {
        let bounds: Vec<u8> = bounds.into_iter().collect();
        let ranges: Vec<_> = bounds
            .as_chunks()
            .0
            .iter()
            .map(|[start, end]| KeyRange::new(key(*start), key(*end)))
            .collect();
        let is_asked =
            |number: u8| keys.contains(&number) || ranges.iter().any(|range| range.contains(&[number]));
        let changes = all
            .iter()
            .filter(|(number, at)| is_asked(*number) && (since + 1..=since + later).contains(at));
        let changes: Vec<_> = changes.copied().collect();
        let request = FirstChangeRequest {
            since,
            keys: keys.iter().map(|number| key(*number).0).collect(),
            spans: ranges.iter().cloned().map(Into::into).collect(),
        };
        match first_change(&store, request, since + later, steps) {
            Some(change) => prop_assert!(changes.contains(&change), "{change:?} is not in {changes:?}"),
            None => prop_assert_eq!(changes, []),
        }
        Ok(())
    });
    result.unwrap();
}

#[test]
fn every_engine_finds_a_change_exactly_if_there_is_one() {
    agrees_with_the_history(Arc::new(MemoryStore::default()));
    for kind in [Engine::Fjall, Engine::Sled] {
        let dir = tempfile::tempdir().unwrap();
        let config = Config {
            data_dir: dir.path().to_owned(),
            engine: Some(kind),
            ..Config::default()
        };
        agrees_with_the_history(engine::open(&config).unwrap());
    }
}

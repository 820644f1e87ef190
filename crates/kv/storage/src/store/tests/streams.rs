//! Long scans: what streams read, and which scans are streamed.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fjall::AbstractTree;

use super::*;

fn key(number: u32) -> Key {
    Key::from(&number.to_be_bytes()[..])
}

fn writes(numbers: impl Iterator<Item = u32>, timestamp: u64, exists: bool) -> AppliedBatch {
    let versions = numbers.map(|number| VersionWrite {
        key: key(number),
        timestamp: Timestamp(timestamp),
        value: exists.then(|| format!("{number:50}{timestamp:50}").into()),
    });
    AppliedBatch {
        versions: versions.collect(),
        ..AppliedBatch::default()
    }
}

fn stepped(dir: &Path) -> FjallStore {
    let store = FjallStore::open_stepped(dir, 64 << 20, Duration::from_secs(60)).unwrap();
    // Until then, compactions move no superseded versions.
    store.release(Timestamp::ZERO, Timestamp::ZERO).unwrap();
    store
}

pub(super) fn streamed(store: &dyn VersionStore, mut rest: KeyRange, at: u64, max_steps: usize) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    loop {
        let resume = store.stream(&rest, Timestamp(at), max_steps, &mut |version| {
            let write = VersionWrite::from(version);
            rows.push((write.key, write.timestamp.0, write.value));
            stop_if(rows.len() % 250 == 7)
        });
        match resume.unwrap() {
            Some(start) => rest.start = start,
            None => return rows,
        }
    }
}

#[test]
fn a_stream_reads_what_a_walk_reads_wherever_the_versions_are() {
    let dir = tempfile::tempdir().unwrap();
    let store = stepped(dir.path());
    let compare = || {
        for (keys, max_steps) in [(KeyRange::all(), 500), (KeyRange::new(key(250), key(310)), 9)] {
            for at in [25, 200] {
                let walked = walk_all(&store, keys.clone(), at, Direction::Forward, 500, usize::MAX);
                assert!(!walked.is_empty());
                assert_eq!(streamed(&store, keys.clone(), at, max_steps), walked);
            }
        }
    };
    store.load(&writes(0..300, 10, true).versions).unwrap();
    store.load(&writes(300..600, 10, true).versions).unwrap();
    compare();
    store.apply(&writes((0..700).step_by(3), 20, true)).unwrap();
    store.apply(&writes((0..700).step_by(7), 30, false)).unwrap();
    for timestamp in 40..140 {
        store.apply(&writes(280..281, timestamp, true)).unwrap();
    }
    let purged = KeyRange::new(key(290), key(305));
    assert_eq!(store.purge(&purged, Timestamp(15), 500).unwrap().0, 15);
    compare();
    store.flush().unwrap();
    compare();
    store.write_out().unwrap();
    compare();
    // The first compaction asks for runs of superseded versions, and the next write allows them.
    for timestamp in [150, 160] {
        store
            .apply(&writes((0..700).step_by(50), timestamp, true))
            .unwrap();
        store.compact().unwrap();
    }
    let list_and_runs = fs::read_dir(dir.path().join("fjall/superseded")).unwrap();
    assert!(list_and_runs.count() > 1);
    compare();
}

#[test]
fn an_ingested_file_hides_earlier_removals() {
    let dir = tempfile::tempdir().unwrap();
    let store = stepped(dir.path());
    for _ in 0..2 {
        store.load(&writes(0..50, 10, true).versions).unwrap();
        assert_eq!(streamed(&store, KeyRange::all(), 10, 500).len(), 50);
        store.purge(&KeyRange::all(), Timestamp(15), 500).unwrap();
        store.write_out().unwrap();
        assert!(streamed(&store, KeyRange::all(), 10, 500).is_empty());
    }
}

#[test]
fn a_stream_outlasts_flushes_ingestions_and_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let store = stepped(dir.path());
    store.load(&writes(0..200, 10, true).versions).unwrap();
    store.load(&writes(200..400, 10, true).versions).unwrap();
    store.apply(&writes(400..500, 10, true)).unwrap();
    store.flush().unwrap();
    store.apply(&writes(500..700, 10, true)).unwrap();
    let mut rows: Vec<VersionWrite> = Vec::new();
    let resume = store.stream(&KeyRange::all(), Timestamp(10), usize::MAX, &mut |version| {
        if rows.len() < 3 {
            let later = 20 + 2 * rows.len() as u64;
            store.apply(&writes((0..700).step_by(3), later, false)).unwrap();
            store.write_out().unwrap();
            store.load(&writes(100..600, later + 1, true).versions).unwrap();
            store.compact().unwrap();
        }
        rows.push(version.into());
        stop_if(false)
    });
    assert_eq!(resume.unwrap(), None);
    assert_eq!(rows, writes(0..700, 10, true).versions);
}

/// Loads 600 rows as two files, and returns the second one.
fn load_two_files(store: &FjallStore) -> PathBuf {
    store.load(&writes(0..300, 10, true).versions).unwrap();
    store.load(&writes(300..600, 10, true).versions).unwrap();
    let version = store.tree.engine().versions.tree.current_version();
    let last = version.iter_tables().max_by_key(|table| table.global_seqno());
    last.unwrap().path.to_path_buf()
}

#[test]
fn a_stream_that_cannot_open_a_file_leaves_its_rest_to_the_engine() {
    let dir = tempfile::tempdir().unwrap();
    let store = stepped(dir.path());
    let file = load_two_files(&store);
    let walked = walk_all(&store, KeyRange::all(), 10, Direction::Forward, 500, usize::MAX);
    fs::remove_file(file).unwrap();
    assert_eq!(streamed(&store, KeyRange::all(), 10, 500), walked);
}

#[test]
fn a_stream_reports_a_damaged_block() {
    let dir = tempfile::tempdir().unwrap();
    let store = stepped(dir.path());
    let file = load_two_files(&store);
    let mut bytes = fs::read(&file).unwrap();
    bytes[100] ^= 1;
    fs::write(file, bytes).unwrap();
    let read = store.stream(&KeyRange::all(), Timestamp(10), 1_000, &mut |_| stop_if(false));
    assert!(matches!(read, Err(StoreError::Damaged { .. })), "{read:?}");
}

#[test]
fn a_stream_caches_no_data_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let store = stepped(dir.path());
    store.load(&writes(0..5_000, 10, true).versions).unwrap();
    let cache = &store.tree.engine().versions.tree.tree_config().cache;
    assert_eq!(streamed(&store, KeyRange::all(), 10, 500).len(), 5_000);
    assert!(cache.size() < 25_000, "{}", cache.size());
    walk_all(&store, KeyRange::all(), 10, Direction::Forward, 500, usize::MAX);
    assert!(cache.size() > 250_000, "{}", cache.size());
}

/// Scans as a read does, with each chunk so many times. Returns how many chunks were streamed.
fn streamed_chunks(store: &dyn VersionStore, start: u32, end: u32, times: usize) -> usize {
    let (mut rest, mut count) = (KeyRange::new(key(start), key(end)), 0);
    loop {
        count += usize::from(store.is_streamed(&rest.start));
        let mut resume = None;
        for _ in 0..times {
            let walked = match store.is_streamed(&rest.start) {
                true => store.walk_borrowed(&rest, Timestamp(20), 250, &mut |_| stop_if(false)),
                false => store.walk_values(&rest, Timestamp(20), Direction::Forward, 250, &mut |_, _| {
                    stop_if(false)
                }),
            };
            resume = walked.unwrap();
        }
        match resume {
            Some(start) => rest.start = start,
            None => return count,
        }
    }
}

/// The cache has room for nearly 3,000 of these rows.
fn cached_rows(count: u32) -> CachedStore {
    let store = CachedStore::new(Arc::new(MemoryStore::new()), 1 << 20, Arc::default());
    store.apply(&writes(0..count, 10, true)).unwrap();
    store
}

#[test]
fn a_scan_beyond_the_cache_fills_about_a_quarter_of_it() {
    let store = cached_rows(5_000);
    for times in [1, 2, 1] {
        let count = streamed_chunks(&store, 0, 5_000, times);
        assert!((15..=18).contains(&count), "{count}");
        assert!(store.bytes() < 240 << 10, "{}", store.bytes());
    }
    assert_eq!(streamed_chunks(&store, 4_500, 5_000, 1), 0);
}

#[test]
fn a_long_scan_that_fits_is_cached_when_it_is_repeated() {
    let store = cached_rows(2_500);
    assert!(streamed_chunks(&store, 0, 2_500, 1) > 0);
    for _ in 0..2 {
        assert_eq!(streamed_chunks(&store, 0, 2_500, 1), 0);
    }
    assert!(store.bytes() > 400 << 10, "{}", store.bytes());
}

#[test]
fn a_long_scan_stops_streaming_among_tombstones() {
    let store = cached_rows(1_500);
    store.apply(&writes(1_500..5_000, 10, false)).unwrap();
    let count = streamed_chunks(&store, 0, 5_000, 1);
    assert!((2..=5).contains(&count), "{count}");
}

#[test]
fn borders_divide_the_versions_of_all_files_evenly() {
    let dir = tempfile::tempdir().unwrap();
    let store = stepped(dir.path());
    for first in [0, 1] {
        store
            .load(&writes((first..12_000).step_by(2), 10, true).versions)
            .unwrap();
    }
    let range = KeyRange::new(key(1_000), key(8_500));
    let borders = store.borders(&range, 2_000, 7);
    assert_eq!(borders.len(), 3, "{borders:?}");
    for (border, near) in borders.iter().zip([3_000, 5_000, 7_000]) {
        assert!((key(near - 700)..key(near + 700)).contains(border), "{borders:?}");
    }
    assert_eq!(store.borders(&range, 2_000, 2), borders[..2]);
}

#[test]
fn a_part_of_a_long_scan_is_streamed_from_its_start() {
    let store = cached_rows(1_000);
    store.expect_part(&key(500));
    assert_eq!(streamed_chunks(&store, 500, 900, 1), 2);
    assert_eq!(streamed_chunks(&store, 500, 900, 1), 0);
}

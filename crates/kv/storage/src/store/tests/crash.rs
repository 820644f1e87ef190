//! Kills a process while it applies, and checks what it leaves: whole batches, and none without its
//! predecessors.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use meridian_types::ClusterVersion;

use super::*;
use crate::store::budget::Budget;

/// The directory of the process that will be killed. Set only in that process.
const DIR: &str = "MERIDIAN_TEST_CRASH_DIR";
const ENGINE: &str = "MERIDIAN_TEST_CRASH_ENGINE";
const STREAM: StreamId = StreamId(1);
const KEYS: u64 = 7;
/// The versions in one batch.
const WIDTH: u64 = 5;

fn open(engine: &str, dir: &Path) -> Box<dyn VersionStore> {
    match engine {
        "sled" => Box::new(SledStore::open(dir, CACHE_BYTES, 50).unwrap()),
        _ => Box::new(FjallStore::open(dir, CACHE_BYTES).unwrap()),
    }
}

/// Runs a test of this module in a process of its own.
fn spawn(test: &str, engine: &str, dir: &Path) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("store::tests::crash::{test}")])
        .env(DIR, dir)
        .env(ENGINE, engine)
        .stdout(Stdio::null())
        .spawn()
        .unwrap()
}

fn key(at: u64) -> Key {
    format!("key {}", at % KEYS).as_str().into()
}

fn value(at: u64) -> Bytes {
    format!("{at:08}").repeat(200).into()
}

/// Batch `lsn`: five versions at five timestamps. They are large, so that memtables are flushed
/// during the test.
fn entry(lsn: u64) -> AppliedBatch {
    let versions = (lsn * WIDTH..(lsn + 1) * WIDTH).map(|at| VersionWrite {
        key: key(at),
        timestamp: Timestamp(at),
        value: Some(value(at)),
    });
    let progress = Progress {
        position: Position::new(1, lsn),
        last_commit: Timestamp((lsn + 1) * WIDTH - 1),
    };
    AppliedBatch {
        versions: versions.collect(),
        progress: [(STREAM, progress)].into(),
        ..AppliedBatch::default()
    }
}

fn applied(store: &dyn VersionStore) -> u64 {
    let progress = store.progress().unwrap();
    progress.get(&STREAM).map_or(0, |it| it.position.lsn.0)
}

/// Checks that the readable versions match the stored position and horizon.
fn check(store: &dyn VersionStore, what: &str) -> u64 {
    let last = applied(store);
    let end = (last + 1) * WIDTH;
    let horizon = store.horizon().unwrap().0;
    for at in horizon.max(WIDTH)..end {
        let found = store.newest(key(at).as_ref(), Timestamp(at)).unwrap();
        let found = found.unwrap_or_else(|| panic!("{what}: {at} of {end} is missing, horizon {horizon}"));
        assert_eq!(found.timestamp, Timestamp(at), "{what}, of {end}");
        assert_eq!(found.value, Some(value(at)), "{what}");
    }
    for version in all_versions(store, 1_000) {
        assert!(version.timestamp.0 < end, "{what}: a batch without one before it");
    }
    last
}

/// Runs in the process that is killed.
#[test]
fn applies_until_it_is_killed() {
    let (Some(dir), Ok(engine)) = (std::env::var_os(DIR), std::env::var(ENGINE)) else {
        return;
    };
    let store = open(&engine, &PathBuf::from(dir));
    for lsn in applied(&*store) + 1..u64::MAX {
        store.apply(&entry(lsn)).unwrap();
        if lsn % 500 == 0 {
            collect_garbage(&*store, (lsn - 400) * WIDTH, 100);
        }
    }
}

#[test]
fn a_killed_process_leaves_whole_batches_without_gaps() {
    for engine in ["sled", "fjall"] {
        let dir = tempfile::tempdir().unwrap();
        let mut last = 0;
        for round in 0..4 {
            let mut child = spawn("applies_until_it_is_killed", engine, dir.path());
            sleep(Duration::from_millis(700 + 130 * round));
            child.kill().unwrap();
            child.wait().unwrap();
            let store = open(engine, dir.path());
            let now = check(&*store, &format!("{engine}, round {round}"));
            assert!(now >= last, "{engine}: what was read once is not lost");
            last = now;
        }
        assert!(last > 0, "{engine} has applied something");
        println!("{engine}: {last} batches");
    }
}

/// Runs in the process that is killed. It spends most of its time in compactions that write runs.
#[test]
fn merges_until_it_is_killed() {
    let Some(dir) = std::env::var_os(DIR) else {
        return;
    };
    let store = FjallStore::open_eager(Path::new(&dir)).unwrap();
    let first = applied(&store) + 1;
    store.release(Timestamp::ZERO, Timestamp(first * WIDTH)).unwrap();
    for lsn in first..u64::MAX {
        store.apply(&entry(lsn)).unwrap();
        if lsn % 8 == 0 {
            store.compact_all();
        }
    }
}

/// Every third batch is a bulk write, so that ingested files and the log take turns.
fn loading_entry(lsn: u64) -> AppliedBatch {
    let mut batch = entry(lsn);
    if lsn.is_multiple_of(3) {
        batch.versions.extend((0..BULK_ASCENT).map(|row| VersionWrite {
            key: format!("row {lsn:08} {row:04}").as_str().into(),
            timestamp: Timestamp(lsn * WIDTH),
            value: Some(vec![0; 300].into()),
        }));
        assert!(batch.is_bulk());
    }
    batch
}

fn open_ingesting(dir: &Path) -> FjallStore {
    let limits = BufferLimits {
        table_bytes: 1,
        ..BufferLimits::default()
    };
    FjallStore::open_within(dir, &Budget::new(CACHE_BYTES), limits).unwrap()
}

fn check_load(dir: &Path, what: &str) -> u64 {
    let store = open_ingesting(dir);
    let last = check(&store, what);
    let expected: usize = (1..=last).map(|lsn| loading_entry(lsn).versions.len()).sum();
    assert_eq!(all_versions(&store, 1_000).len(), expected, "{what}");
    last
}

/// Runs in the process that is killed.
#[test]
fn ingests_until_it_is_killed() {
    let Some(dir) = std::env::var_os(DIR) else {
        return;
    };
    let store = open_ingesting(Path::new(&dir));
    if std::env::var(ENGINE).unwrap() == "behind" {
        store.allow_formats(ClusterVersion::WIDER_LIMITS);
    }
    for lsn in applied(&store) + 1..u64::MAX {
        store.apply(&loading_entry(lsn)).unwrap();
    }
}

#[test]
fn a_process_that_is_killed_in_a_load_leaves_whole_batches_without_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let mut last = check_load(dir.path(), "empty");
    for round in 0..6 {
        let way = if matches!(round, 0 | 4) { "fjall" } else { "behind" };
        let mut child = spawn("ingests_until_it_is_killed", way, dir.path());
        for _ in 0..=round {
            let before = version_of_files(dir.path());
            while version_of_files(dir.path()) == before {
                assert_eq!(child.try_wait().unwrap(), None);
                sleep(Duration::from_micros(100));
            }
        }
        sleep(Duration::from_micros(300 * round));
        child.kill().unwrap();
        child.wait().unwrap();
        last = check_load(dir.path(), &format!("round {round}"));
    }
    assert!(last >= 3, "{last}");
}

/// After a power loss, the log may end before the batches that an ingestion has flushed.
#[test]
fn an_ingested_file_needs_nothing_of_the_log_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_ingesting(dir.path());
    (1..=4).for_each(|lsn| store.apply(&loading_entry(lsn)).unwrap());
    store.close();
    assert_eq!(check_load(dir.path(), "the whole log"), 4);
    // Within the second batch, and before the first.
    for length in [12_000, 0] {
        let log = fs::File::options()
            .write(true)
            .open(dir.path().join("fjall/0.jnl"));
        log.unwrap().set_len(length).unwrap();
        assert_eq!(check_load(dir.path(), &format!("{length} bytes")), 3);
    }
}

/// The name of fjall's current list of files.
fn version_of_files(dir: &Path) -> Vec<u8> {
    fs::read(dir.join("fjall/keyspaces/1/current")).unwrap()
}

#[test]
fn a_process_that_is_killed_in_a_compaction_loses_no_superseded_version() {
    let dir = tempfile::tempdir().unwrap();
    let files = || fs::read_dir(dir.path().join("fjall/superseded")).map_or(0, Iterator::count);
    for round in 0..12 {
        // The list, and one more run than before.
        let expected = files().max(1) + 1;
        let mut child = spawn("merges_until_it_is_killed", "fjall", dir.path());
        while files() < expected {
            assert_eq!(child.try_wait().unwrap(), None);
            sleep(Duration::from_micros(100));
        }
        // In odd rounds, until fjall has replaced its files: the run must count by then.
        let before = version_of_files(dir.path());
        while round % 2 == 1 && version_of_files(dir.path()) == before {
            assert_eq!(child.try_wait().unwrap(), None);
        }
        sleep(Duration::from_micros(round * round * round));
        child.kill().unwrap();
        child.wait().unwrap();
        check(&*open("fjall", dir.path()), &format!("round {round}"));
    }
}

fn config(engine: &str, dir: &Path) -> Config {
    Config {
        data_dir: dir.to_owned(),
        engine: Some(if engine == "sled" {
            Engine::Sled
        } else {
            Engine::Fjall
        }),
        ..Config::default()
    }
}

/// Runs in the process that is killed during its start.
#[test]
fn creates_a_store_and_is_killed() {
    let (Some(dir), Ok(engine)) = (std::env::var_os(DIR), std::env::var(ENGINE)) else {
        return;
    };
    let store = open_when_free(&config(&engine, &PathBuf::from(dir)));
    store.unwrap().apply(&entry(1)).unwrap();
    sleep(Duration::from_secs(10));
}

#[test]
fn a_node_starts_after_it_was_killed_during_its_first_start() {
    for engine in ["sled", "fjall"] {
        let mut begun = 0;
        for millis in (0..80).step_by(4) {
            let dir = tempfile::tempdir().unwrap();
            let mut child = spawn("creates_a_store_and_is_killed", engine, dir.path());
            sleep(Duration::from_millis(millis));
            child.kill().unwrap();
            child.wait().unwrap();
            begun += usize::from(fs::read_dir(dir.path()).unwrap().next().is_some());
            let store = open_when_free(&config(engine, dir.path()))
                .map_err(|error| format!("{engine}, killed after {millis} ms: {error}"))
                .unwrap();
            assert!(applied(&*store) <= 1);
            assert_eq!(aside::count(dir.path()), 0, "{engine}, killed after {millis} ms");
        }
        println!("{engine}: {begun} were killed after they had begun");
    }
}

/// The state that `be86747` leaves when it is killed during its first start.
#[test]
fn a_half_created_fjall_store_is_moved_aside() {
    let dir = tempfile::tempdir().unwrap();
    let config = config("fjall", dir.path());
    drop(open_when_free(&config).unwrap());
    fs::remove_file(dir.path().join("fjall/version")).unwrap();
    let store = open_when_free(&config).unwrap();
    store.apply(&entry(1)).unwrap();
    assert_eq!(aside::count(dir.path()), 1);
}

/// Otherwise the applying thread would hang for ever, and the process could not end.
#[test]
fn a_commit_does_not_block_on_an_engine_without_progress() {
    let dir = tempfile::tempdir().unwrap();
    let store = FjallStore::open_stuck(dir.path(), Duration::from_millis(50));
    let failed = (1..9).find_map(|lsn| {
        let failed = store.apply(&entry(lsn)).err();
        store.rotate();
        failed
    });
    let failed = failed.expect("no memtable is flushed").to_string();
    assert!(failed.contains("no memtable was flushed"), "{failed}");
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let path = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &path);
        } else {
            fs::copy(entry.path(), path).unwrap();
        }
    }
}

/// A power loss truncates the log anywhere, or leaves zeros from there on.
#[test]
fn a_torn_log_of_fjall_leaves_whole_batches_without_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    for lsn in 1..=30 {
        store.apply(&entry(lsn)).unwrap();
        store.flush().unwrap();
    }
    store.close();
    let log = Path::new("fjall/0.jnl");
    let whole = fs::read(dir.path().join(log)).unwrap();
    let used = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    // Drop the zeros at the end, which fill fjall's logs up to 32 MiB, so that the copies are
    // small.
    fs::write(dir.path().join(log), &whole[..used]).unwrap();
    let mut opened = 0;
    for (part, zeros) in (1..=12).flat_map(|part| [(part, false), (part, true)]) {
        let torn = tempfile::tempdir().unwrap();
        copy(dir.path(), torn.path());
        let mut left = whole[..used * part / 12 - part % 7].to_vec();
        if zeros {
            left.resize(used + (1 << 16), 0);
        }
        fs::write(torn.path().join(log), left).unwrap();
        let store = match FjallStore::open(torn.path(), CACHE_BYTES) {
            // fjall cannot distinguish a torn checksum from damage, so the store reports damage.
            Err(StoreError::Damaged { .. }) if zeros => continue,
            opened => opened.unwrap(),
        };
        opened += 1;
        let last = check(&store, &format!("part {part}, zeros: {zeros}"));
        let expected = 30 * part as u64 / 12;
        assert!(
            (expected.saturating_sub(2)..=expected).contains(&last),
            "{last} of {expected}"
        );
        // The store accepts new batches.
        store.apply(&entry(last + 1)).unwrap();
        store.close();
        let store = FjallStore::open(torn.path(), CACHE_BYTES).unwrap();
        assert_eq!(check(&store, "afterwards"), last + 1);
    }
    assert!(opened >= 20, "{opened} of 24");
}

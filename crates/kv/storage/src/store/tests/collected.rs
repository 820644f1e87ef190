//! Kills a process while fjall's own threads compact concurrently with garbage collection and the
//! expiry of runs, and compares what is left with a model. Simulations run all this too, but one
//! step at a time.

use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use meridian_protocol::deletions::RangeDeletion;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::deletions::{Model, check, key, keys, purge};
use super::*;
use crate::store::superseded::PERIOD;

/// The directory of the process that will be killed. Set only in that process.
const DIR: &str = "MERIDIAN_TEST_COLLECTED_DIR";
/// The process creates this file when it has done enough in its life.
const BUSY: &str = "busy";
const STREAM: StreamId = StreamId(1);
/// In entries.
const RETENTION: u64 = 24;

fn at(lsn: u64) -> Timestamp {
    Timestamp(lsn * (PERIOD / 16))
}

/// The same in every process.
fn entry(lsn: u64) -> AppliedBatch {
    let (rng, timestamp) = (&mut StdRng::seed_from_u64(lsn), at(lsn));
    let version = |number: u8| VersionWrite {
        key: key(number + rng.random_range(0..2)),
        timestamp,
        value: rng.random_bool(0.7).then(|| lsn.to_string().into()),
    };
    let versions = [0, 2].map(version).into();
    let deletion = rng.random_bool(0.1).then(|| RangeDeletion {
        timestamp,
        keys: keys(1, 3),
    });
    let progress = Progress {
        position: Position::new(1, lsn),
        last_commit: timestamp,
    };
    AppliedBatch {
        versions,
        deletions: deletion.into_iter().collect(),
        progress: [(STREAM, progress)].into(),
    }
}

fn applied(store: &dyn VersionStore) -> u64 {
    let progress = store.progress().unwrap();
    progress.get(&STREAM).map_or(0, |it| it.position.lsn.0)
}

/// Runs in the process that is killed.
#[test]
fn collects_until_it_is_killed() {
    let Some(dir) = std::env::var_os(DIR) else {
        return;
    };
    let store = FjallStore::open_eager(Path::new(&dir)).unwrap();
    let first = applied(&store) + 1;
    store.release(store.horizon().unwrap(), at(first)).unwrap();
    for lsn in first..u64::MAX {
        store.apply(&entry(lsn)).unwrap();
        if lsn % 3 == 0 {
            // fjall's threads flush the memtable, and compact when they see fit.
            store.rotate();
        }
        if lsn % 7 == 0 {
            let horizon = at(lsn.saturating_sub(RETENTION)).max(store.horizon().unwrap());
            store.expire(horizon).unwrap();
            let removable = store.release(horizon, at(lsn)).unwrap();
            store.sweep(&KeyRange::all(), removable, horizon, 1_000).unwrap();
            purge(&store, removable, 3);
        }
        if lsn == first + 2 * RETENTION {
            std::fs::write(Path::new(&dir).join(BUSY), "").unwrap();
        }
    }
}

#[test]
fn a_process_that_is_killed_while_it_collects_garbage_loses_and_revives_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (mut model, mut known) = (Model::default(), 0);
    for round in 0..4 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "store::tests::collected::collects_until_it_is_killed"])
            .env(DIR, dir.path())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        while std::fs::remove_file(dir.path().join(BUSY)).is_err() {
            assert_eq!(child.try_wait().unwrap(), None);
            sleep(Duration::from_millis(1));
        }
        sleep(Duration::from_millis(round * round));
        child.kill().unwrap();
        child.wait().unwrap();
        let engine = Arc::new(FjallStore::open_eager(dir.path()).unwrap());
        let store = HidingStore::new(engine).unwrap();
        let (last, horizon) = (applied(&store), store.horizon().unwrap());
        assert!(last > known && horizon > Timestamp::ZERO, "round {round}");
        for batch in (known + 1..=last).map(entry) {
            model.versions.extend(batch.versions);
            model.deletions.extend(batch.deletions);
        }
        known = last;
        for at in (0..=last).map(at).filter(|at| *at >= horizon) {
            check(&format!("round {round}"), &store, &model, at);
        }
        let left = all_versions(&store, 1_000).len();
        assert!(round == 0 || left < model.versions.len(), "nothing was collected");
    }
}

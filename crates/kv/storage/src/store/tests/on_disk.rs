//! The directory of an engine: what it contains, and what the store refuses to open.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::*;
use crate::store::tree::{Result, Tree, TreeStore};

fn open_sled(dir: &Path) -> Result<SledStore> {
    SledStore::open(dir, CACHE_BYTES, FLUSH_INTERVAL_MS)
}

fn open_fjall(dir: &Path) -> Result<FjallStore> {
    FjallStore::open(dir, CACHE_BYTES)
}

/// Writes to the engine directly, without the store's checks.
fn put<T: Tree>(store: &TreeStore<T>, key: &[u8], value: &[u8]) {
    let mut batch = store.tree.batch();
    store.tree.insert(&mut batch, key, value.into());
    assert!(store.tree.commit(batch).is_ok());
}

fn keeps_applied_versions<T: Tree>(open: impl Fn(&Path) -> Result<TreeStore<T>>) {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let store = open(dir).unwrap();
    store.apply(&batch(&[("a", 1, Some("1"))])).unwrap();
    store.flush().unwrap();
    assert!(
        matches!(open(dir), Err(StoreError::Locked { .. })),
        "two processes at once"
    );
    store.close();
    let store = open(dir).unwrap();
    let found = store.newest(b"a", Timestamp(1)).unwrap();
    assert_eq!(found.unwrap().value.unwrap(), "1");
    put(&store, encoding::FORMAT_KEY, &9_u32.to_be_bytes());
    store.close();
    let refused = open(dir).map(|_| ()).unwrap_err().to_string();
    assert!(
        refused.contains("format 9") && refused.contains(dir.to_str().unwrap()),
        "{refused}"
    );
}

#[test]
fn an_engine_keeps_its_versions_and_refuses_an_unknown_format() {
    keeps_applied_versions(open_sled);
    keeps_applied_versions(open_fjall);
}

/// The removals of `clear` are in the engine's log, and name the same versions.
fn keeps_loaded_versions<T: Tree>(open: impl Fn(&Path) -> Result<TreeStore<T>>) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let all = batch(&[
        ("a", 2, None),
        ("a", 1, Some("1")),
        ("a\0", 1, Some("2")),
        ("b", 3, Some("3")),
    ]);
    store.apply(&all).unwrap();
    store.begin_restore().unwrap();
    while !store.clear(9).unwrap() {}
    for run in [&all.versions[..1], &[], &all.versions[1..]] {
        store.load(run).unwrap();
    }
    assert_eq!(all_versions(&store, 9), all.versions);
    store.flush().unwrap();
    store.close();
    let store = open(dir.path()).unwrap();
    assert!(store.is_incomplete().unwrap());
    assert_eq!(all_versions(&store, 9), all.versions);
    while !store.clear(9).unwrap() {}
    assert_eq!(all_versions(&store, 9), []);
}

#[test]
fn loaded_versions_survive_a_restart_and_can_be_removed() {
    keeps_loaded_versions(open_sled);
    keeps_loaded_versions(open_fjall);
}

fn refuses_foreign_content<T: Tree>(open: impl Fn(&Path) -> Result<TreeStore<T>>) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    put(&store, b"something", b"else");
    let mut unmarked = store.tree.batch();
    store.tree.remove(&mut unmarked, encoding::FORMAT_KEY);
    assert!(store.tree.commit(unmarked).is_ok());
    store.close();
    assert!(matches!(open(dir.path()), Err(StoreError::UnknownFormat { .. })));
}

#[test]
fn foreign_content_is_refused() {
    refuses_foreign_content(open_sled);
    refuses_foreign_content(open_fjall);
}

#[test]
fn the_marks_of_an_undone_first_ingestion_are_no_foreign_content() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fjall(dir.path()).unwrap();
    put(&store, encoding::BATCH_MARK_KEY, b"");
    put(&store, encoding::CLEARED_KEY, &7_u64.to_be_bytes());
    let mut unmarked = store.tree.batch();
    store.tree.remove(&mut unmarked, encoding::FORMAT_KEY);
    assert!(store.tree.commit(unmarked).is_ok());
    store.close();
    assert!(all_versions(&open_fjall(dir.path()).unwrap(), 10).is_empty());
}

fn is_moved_aside_after_damage<T: Tree>(open: impl Fn(&Path) -> Result<TreeStore<T>>) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("not-a-directory");
    fs::write(&file, b"x").unwrap();
    let refused = open(&file).map(|_| ()).unwrap_err();
    assert!(
        matches!(refused, StoreError::Unusable { .. }),
        "no damage: {refused}"
    );
    let versions = dir.path().join("versions");
    let store = open(&versions).unwrap();
    put(&store, &encoding::version(b"a", Timestamp(1)), b"\x07 is no tag");
    store.close();
    let store = open(&versions).unwrap();
    let is_damaged = |error: StoreError| {
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    };
    is_damaged(store.newest(b"a", Timestamp(1)).unwrap_err());
    let all = KeyRange::all();
    let walked = store.walk(&all, Timestamp(1), Direction::Forward, 9, &mut |_, _| {
        ControlFlow::Break(())
    });
    is_damaged(walked.unwrap_err());
    is_damaged(store.sweep(&all, Timestamp(1), Timestamp(1), 9).unwrap_err());
    store.close();
    let config = Config {
        data_dir: versions.clone(),
        ..Config::default()
    };
    for _ in 0..2 {
        let store = open_when_free(&config).unwrap();
        assert_eq!(store.newest(b"a", Timestamp(1)).unwrap(), None);
        assert_eq!(aside::count(&versions), 1);
    }
}

#[test]
fn the_next_start_moves_a_damaged_store_aside() {
    is_moved_aside_after_damage(open_sled);
    is_moved_aside_after_damage(open_fjall);
}

/// fjall would open it, hide what its files hold, and number new records below them.
#[test]
fn a_store_of_fjall_without_its_log_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_fjall(dir.path()).unwrap();
    for timestamp in 1..20 {
        store.apply(&batch(&[("a", timestamp, Some("1"))])).unwrap();
        store.flush().unwrap();
    }
    store.compact_all();
    store.close();
    fs::remove_file(dir.path().join("fjall/0.jnl")).unwrap();
    let refused = open_fjall(dir.path()).map(|_| ()).unwrap_err();
    assert!(matches!(refused, StoreError::Damaged { .. }), "{refused}");
}

/// The files of a directory with their contents.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.display().to_string(), fs::read(&path).unwrap());
        }
    }
    found
}

#[test]
fn files_of_another_engine_are_refused_and_unchanged() {
    for (ours, other) in [(Engine::Sled, Engine::Fjall), (Engine::Fjall, Engine::Sled)] {
        let dir = tempfile::tempdir().unwrap();
        let config = |engine| Config {
            data_dir: dir.path().to_owned(),
            engine,
            ..Config::default()
        };
        // Without a configured engine, the one whose files exist is used.
        match ours {
            Engine::Sled => open_sled(dir.path()).unwrap().close(),
            Engine::Fjall => open_fjall(dir.path()).unwrap().close(),
        }
        let before = files(dir.path());
        let refused = engine::open(&config(Some(other))).map(|_| ()).unwrap_err();
        assert!(
            matches!(refused, StoreError::OtherEngine { found, wanted, .. } if (found, wanted) == (ours, other))
        );
        let text = refused.to_string();
        for part in [
            dir.path().to_str().unwrap(),
            &format!("kept by {ours}"),
            &format!("asks for {other}"),
            &format!("engine = \"{ours}\""),
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert!(
            files(dir.path()) == before,
            "the files of {ours} are as they were"
        );
        for asked in [Some(ours), None] {
            open_when_free(&config(asked)).map(|_| ()).unwrap();
            let changed = other.is_in(dir.path());
            assert!(!changed, "{ours} goes on where {asked:?} is asked for");
        }
    }
}

#[test]
fn fjall_is_the_default_in_an_empty_directory() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        data_dir: dir.path().to_owned(),
        ..Config::default()
    };
    open_when_free(&config).map(|_| ()).unwrap();
    assert!(Engine::Fjall.is_in(dir.path()) && !Engine::Sled.is_in(dir.path()));
}

#[test]
fn other_users_cannot_read_a_store() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        data_dir: dir.path().join("node/storage"),
        ..Config::default()
    };
    let mode = |path: &str| fs::metadata(dir.path().join(path)).unwrap().permissions().mode() & 0o777;
    drop(open_when_free(&config).unwrap());
    assert_eq!((mode("node"), mode("node/storage")), (0o700, 0o700));
    // The permissions that earlier versions left.
    fs::set_permissions(&config.data_dir, fs::Permissions::from_mode(0o755)).unwrap();
    drop(open_when_free(&config).unwrap());
    assert_eq!(mode("node/storage"), 0o700);
    assert_eq!(
        (mode("node/storage/fjall"), mode("node/storage/fjall/version")),
        (0o700, 0o600)
    );
}

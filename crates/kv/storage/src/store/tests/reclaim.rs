//! A store gives the space of removed versions back, without further writes.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

const MIB: u64 = 1 << 20;

/// Writes 2 MiB that cannot be compressed.
fn load(store: &FjallStore, prefix: &str, at: u64) {
    let mut value = vec![0; 64 << 10];
    StdRng::seed_from_u64(at).fill_bytes(&mut value);
    let versions = (0..32).map(|number| VersionWrite {
        key: format!("{prefix}{number}").as_str().into(),
        timestamp: Timestamp(at),
        value: Some(value.clone().into()),
    });
    store
        .apply(&AppliedBatch {
            versions: versions.collect(),
            ..AppliedBatch::default()
        })
        .unwrap();
    store.flush().unwrap();
}

fn remove(store: &FjallStore, prefix: &str, before: u64) {
    let purged = store.purge(&KeyRange::prefix(Key::from(prefix)), Timestamp(before), 1_000);
    assert_eq!(purged.unwrap(), (32, None));
    store.flush().unwrap();
}

fn reclaim(store: &FjallStore, spare_bytes: u64) -> bool {
    store
        .reclaim(&Reclaim {
            spare_bytes,
            is_urgent: true,
            stop: CancellationToken::new(),
        })
        .unwrap()
}

#[test]
fn removed_versions_leave_the_files_and_the_log_and_later_writes_survive() {
    let dir = tempfile::tempdir().unwrap();
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    // fjall has found the log of the first round, and created that of the second.
    for at in [10, 20] {
        load(&store, "dropped", at);
        remove(&store, "dropped", at + 1);
        assert!(store.disk_bytes() > 2 * MIB);
        assert!(reclaim(&store, u64::MAX));
        assert!(store.disk_bytes() < MIB / 4, "{}", store.disk_bytes());
        assert!(!reclaim(&store, u64::MAX), "an idle store compacts once");
        store.apply(&batch(&[("kept", at + 2, Some("value"))])).unwrap();
    }
    store.close();
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    assert_eq!(all_versions(&store, 1_000).len(), 2);
}

#[test]
fn a_compaction_waits_for_room_for_what_it_keeps_also_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    load(&store, "dropped", 10);
    load(&store, "kept", 11);
    assert!(!reclaim(&store, u64::MAX));
    remove(&store, "dropped", 12);
    assert!(!reclaim(&store, MIB));
    store.close();
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    assert!(reclaim(&store, 3 * MIB));
    assert!(store.disk_bytes() < 3 * MIB, "{}", store.disk_bytes());
    assert_eq!(all_versions(&store, 1_000).len(), 32);
}

#[test]
fn a_compaction_needs_room_only_for_the_compressed_size_of_what_it_keeps() {
    let dir = tempfile::tempdir().unwrap();
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    let value = " ".repeat(64 << 10);
    for number in 0..20 {
        let key = format!("kept{number}");
        store
            .apply(&batch(&[(key.as_str(), 9, Some(value.as_str()))]))
            .unwrap();
    }
    load(&store, "dropped", 10);
    remove(&store, "dropped", 11);
    assert!(reclaim(&store, MIB / 2));
    assert!(store.disk_bytes() < MIB / 2, "{}", store.disk_bytes());
    assert_eq!(all_versions(&store, 1_000).len(), 20);
}

#[test]
fn a_store_that_compresses_well_is_rewritten_only_for_a_tenth_of_its_records() {
    let dir = tempfile::tempdir().unwrap();
    let store = FjallStore::open(dir.path(), CACHE_BYTES).unwrap();
    let key = |number: u32| Key::from(format!("{number:05}").as_str());
    let value = Bytes::from(" ".repeat(500));
    let rows = (0..20_000).map(|number| VersionWrite {
        key: key(number),
        timestamp: Timestamp(10),
        value: Some(value.clone()),
    });
    store.load(&Vec::from_iter(rows)).unwrap();
    let compacts_without = |rows| {
        let keys = KeyRange::new(key(0), key(rows));
        assert_eq!(store.purge(&keys, Timestamp(11), 10_000).unwrap().1, None);
        store.flush().unwrap();
        let conditions = Reclaim {
            spare_bytes: u64::MAX,
            is_urgent: false,
            stop: CancellationToken::new(),
        };
        store.reclaim(&conditions).unwrap()
    };
    // The first look also ends the time in which the load counts as heavy writes.
    assert!(!compacts_without(1));
    assert!(!compacts_without(1_000));
    assert!(compacts_without(3_000));
}

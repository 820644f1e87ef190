//! Scans of an index that ask for the rows of its entries.

use std::time::Duration;

use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{ScanKeys, ScannedPage, StorageRead};
use meridian_storage::Config;
use meridian_types::{FoundRow, KeyRange};

use crate::owner::Manner;
use crate::ranges::split_at_m;
use crate::world::{BOUND, NOW, World, eventually, get};

/// Old enough that R4 needs no wait.
const AGO: u64 = NOW - 10_000_000;

fn fill(world: &World) {
    let entries = [("i1", "b"), ("i2", "c"), ("i3", "a")];
    let rows = [("ra", "A"), ("rb", "B"), ("rc", "C")];
    let writes = entries
        .into_iter()
        .chain(rows)
        .map(|(key, value)| (key, Some(value)));
    world.commit(AGO, &writes.collect::<Vec<_>>());
}

fn index() -> ScanKeys {
    ScanKeys {
        start: "i".into(),
        end: "j".into(),
        row_prefix: "r".into(),
        ..ScanKeys::default()
    }
}

/// The rows of a page, and then the values of its unresolved entries.
fn shown(page: ScannedPage) -> String {
    let mut output = &page.output[..];
    let mut all: Vec<&[u8]> = std::iter::from_fn(|| Some(FoundRow::take(&mut output)?.row)).collect();
    assert_eq!(all.len() as u64, page.evaluated);
    all.extend(page.rows.iter().map(|entry| &entry.value[..]));
    String::from_utf8(all.concat()).unwrap()
}

#[tokio::test]
async fn a_page_has_the_rows_of_its_snapshot_within_its_limits() {
    let world = World::new();
    let node = world.start(Config {
        prefetch_threads: 0,
        ..world.config()
    });
    fill(&world);
    let long = "L".repeat(200);
    world.commit(AGO + 1, &[("rc", None)]);
    world.commit(AGO + 2, &[("rb", Some(long.as_str())), ("rc", Some("C"))]);
    let mut reader = node.reader().await;
    for (at, limit, reverse, expected) in [
        (AGO, 0, false, "BCA"),
        (AGO, 2, true, "AC"),
        (AGO + 1, 0, false, "Bca"),
        (AGO + 2, 0, false, format!("{long}ca").as_str()),
    ] {
        let scan = ScanKeys {
            limit,
            reverse,
            page_bytes: 200,
            ..index()
        };
        assert_eq!(shown(reader.scan(at, scan).await.unwrap()), expected);
    }
}

#[tokio::test]
async fn rows_of_another_shard_stay_unresolved() {
    let world = World::new();
    let keys = KeyRange::new("".into(), "rc".into());
    let node = world.start(Config {
        keys,
        ..world.config()
    });
    fill(&world);
    let mut reader = node.reader().await;
    assert_eq!(shown(reader.scan(AGO, index()).await.unwrap()), "Bca");
}

#[tokio::test]
async fn rows_stay_unresolved_until_their_range_is_closed() {
    let world = World::new();
    split_at_m(&world);
    world.owners[0].manner.send_replace(Manner::Waits);
    let node = world.start(world.config());
    fill(&world);
    world.close(AGO);
    eventually("closed", || node.closed() == AGO).await;
    let mut reader = node.reader().await;
    assert_eq!(shown(reader.scan(AGO, index()).await.unwrap()), "bca");
    world.owners[0].manner.send_replace(Manner::Closes);
    reader.get("ra", AGO).await.unwrap();
    assert_eq!(shown(reader.scan(AGO, index()).await.unwrap()), "BCA");
}

#[tokio::test]
async fn the_shortcut_answers_with_rows_once_their_timestamps_have_passed() {
    let world = World::new();
    let node = world.start(world.config());
    world.owners[0].manner.send_replace(Manner::Waits);
    fill(&world);
    world.commit(NOW - 200, &[("rc", Some("D"))]);
    world.close(NOW - 150);
    eventually("closed", || node.closed() == NOW - 150).await;
    let shortcut = node.shortcut().await.unwrap();
    let read = StorageRead {
        read: Some(Read::Scan(index())),
        ..get("", NOW - 150)
    };
    assert!(shortcut(&read).is_none(), "a row may be in the future (R4)");
    world.clock.advance(Duration::from_nanos(2 * BOUND));
    let Some(Answer::Page(page)) = shortcut(&read).unwrap().result else {
        panic!("no page")
    };
    assert_eq!(shown(page), "BDA");
}

//! Scans of several ranges, and with a program.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{ScanKeys, ScannedPage, WriteRecord, WriteSet};
use meridian_rpc::v1::KeySpan;
use meridian_storage::{Config, TakeTurns};
use meridian_types::{Program, TABLES_PREFIX};
use prost::Message;

use crate::world::{NOW, Node, Reader, World};

/// Old enough that R4 needs no wait.
const AGO: u64 = NOW - 10_000_000;

/// Lists the values, which are single bytes. What it does at the value 7 is its name.
struct Listing {
    name: Vec<u8>,
    output: Vec<u8>,
}

impl Program for Listing {
    fn add(&mut self, _: &[u8], value: &[u8]) -> Option<usize> {
        if value == [7] && self.name == b"dawdle" {
            std::thread::sleep(Duration::from_millis(2));
        }
        assert!(value != [7] || self.name != b"panic", "as the test wants");
        (value != [7] || self.name != b"decline").then(|| self.output.extend(value))?;
        Some(1_000)
    }

    fn rejects(&mut self, _: &[u8], value: &[u8]) -> (bool, usize) {
        (value == [9], 1)
    }

    fn rows(&self) -> u64 {
        self.output.len() as u64
    }

    fn bytes(&self) -> usize {
        self.output.len()
    }

    fn finish(self: Box<Self>) -> Option<Vec<u8>> {
        (self.name != b"fail").then_some(self.output)
    }
}

fn start(name: &[u8]) -> Option<Box<dyn Program>> {
    let (name, output) = (name.to_vec(), Vec::new());
    (name != b"unknown").then(|| Box::new(Listing { name, output }) as _)
}

fn key(number: u8) -> Bytes {
    [TABLES_PREFIX, &[number]].concat().into()
}

async fn filled(page_keys: usize) -> (World, Node, Reader) {
    let world = World::new();
    let node = world.start(Config {
        programs: Some(start),
        page_keys,
        ..world.config()
    });
    fill(&world);
    let reader = node.reader().await;
    (world, node, reader)
}

/// Each of the SQL keys 0 to 199 has its number as its value. The key 3 is deleted at AGO + 1.
fn fill(world: &World) {
    let commit = |timestamp, writes| {
        let set = WriteSet {
            writes,
            ..WriteSet::default()
        };
        world.append(Kind::Commit, timestamp, set.encode_to_vec());
    };
    let write = |number, exists: bool| WriteRecord {
        key: key(number),
        value: exists.then(|| vec![number].into()),
    };
    world.commit(AGO - 1, &[("other", Some("x"))]);
    commit(AGO, (0..200).map(|number| write(number, true)).collect());
    commit(AGO + 1, vec![write(3, false)]);
}

fn scan(ranges: &[(u8, u8)], program: &'static str) -> ScanKeys {
    let mut spans = ranges.iter().map(|(start, end)| KeySpan {
        start: key(*start),
        end: key(*end),
    });
    let KeySpan { start, end } = spans.next().unwrap();
    ScanKeys {
        start,
        end,
        further: spans.collect(),
        program: Bytes::from(program),
        ..ScanKeys::default()
    }
}

fn values(page: &ScannedPage) -> Vec<u8> {
    page.rows.iter().map(|row| row.value[0]).collect()
}

#[tokio::test]
async fn a_program_sees_the_snapshot_also_from_the_cache() {
    let (_world, _node, mut reader) = filled(1_000).await;
    for (at, expected) in [
        (AGO, &[2, 3, 4][..]),
        (AGO + 1, &[2, 4]),
        (AGO, &[2, 3, 4]),
        (AGO - 1, &[]),
    ] {
        let page = reader.scan(at, scan(&[(2, 5)], "list")).await.unwrap();
        assert_eq!(
            (&page.output[..], page.rows.len(), page.more),
            (expected, 0, false)
        );
    }
}

#[tokio::test]
async fn what_a_program_does_not_compute_is_returned_as_rows() {
    let (_world, _node, mut reader) = filled(1_000).await;
    let all = [5, 6, 7, 8];
    for (program, computed) in [
        ("list", 4),
        ("decline", 2),
        ("panic", 0),
        ("fail", 0),
        ("unknown", 0),
    ] {
        let page = reader.scan(AGO, scan(&[(5, 7), (7, 9)], program)).await.unwrap();
        assert_eq!(
            (&page.output[..], &values(&page)[..]),
            all.split_at(computed),
            "{program}"
        );
        assert_eq!(page.evaluated, computed as u64, "{program}");
    }
    let page = reader.scan(AGO, scan(&[(6, 11)], "decline")).await.unwrap();
    assert_eq!((values(&page), page.evaluated), (vec![7, 8, 10], 2));
    let other_keys = ScanKeys {
        start: "a".into(),
        end: "z".into(),
        ..scan(&[(0, 1)], "list")
    };
    let page = reader.scan(AGO, other_keys).await.unwrap();
    assert_eq!((&page.output[..], &values(&page)[..]), (&b""[..], &b"x"[..]));
}

#[tokio::test]
async fn pages_go_on_where_the_last_one_has_ended() {
    let ranges: Vec<(u8, u8)> = (0..20)
        .map(|number| (10 * number, 10 * number + 1 + number % 9))
        .collect();
    let expected: Vec<u8> = ranges.iter().flat_map(|(start, end)| *start..*end).collect();
    for (page_keys, limit, is_one_page) in [(50_000, 0, true), (30, 0, false), (50_000, 4, false)] {
        let (_world, _node, mut reader) = filled(page_keys).await;
        for program in ["", "list"] {
            let (mut request, mut found, mut pages) = (scan(&ranges, program), Vec::new(), 0);
            request.limit = limit;
            loop {
                let page = reader.scan(AGO, request.clone()).await.unwrap();
                found.extend([page.output.to_vec(), values(&page)].concat());
                pages += 1;
                let passed = page.further_begun as usize + usize::from(!page.more);
                if passed > request.further.len() {
                    break;
                }
                if let Some(next) = request.further.drain(..passed).next_back() {
                    (request.start, request.end) = (next.start, next.end);
                }
                if page.more {
                    request.start = page.resume;
                }
            }
            assert_eq!(
                (&found, pages == 1),
                (&expected, is_one_page),
                "{page_keys} {limit} {program}"
            );
        }
    }
}

#[tokio::test]
async fn ranges_in_another_order_are_refused() {
    let (_world, _node, mut reader) = filled(1_000).await;
    let refused = reader.scan(AGO, scan(&[(5, 9), (1, 2)], "")).await;
    assert!(matches!(refused, Err(KvError::Invalid { .. })));
}

#[tokio::test]
async fn a_long_page_waits_for_its_turn_while_others_are_answered() {
    let (asks, mut asked) = tokio::sync::mpsc::unbounded_channel();
    let turns: TakeTurns = Arc::new(move |step| {
        let (turn, granted) = mpsc::channel::<()>();
        drop(asks.send(turn));
        granted.recv().unwrap_err();
        while step().is_continue() {}
    });
    let world = World::new();
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        programs: Some(start),
        data_dir: dir.path().into(),
        ..world.config()
    };
    let node = world.start_scheduled(Some(turns), "st1", config).await.unwrap();
    fill(&world);
    let mut reader = node.reader().await;
    let long = tokio::spawn(async move { reader.scan(AGO, scan(&[(0, 200)], "dawdle")).await });
    let turn = tokio::time::timeout(Duration::from_secs(60), asked.recv())
        .await
        .unwrap();

    let short = node.reader().await.scan(AGO, scan(&[(2, 5)], "list")).await;
    assert_eq!(short.unwrap().output[..], [2, 3, 4]);
    assert!(!long.is_finished());
    drop((asked, turn));
    let page = long.await.unwrap().unwrap();
    assert_eq!(page.output, Vec::from_iter(0..200_u8));
    assert!(page.rows.is_empty() && !page.more);
}

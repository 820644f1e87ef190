//! Scans of several ranges, and with a program. That of the fake storage nodes writes `key=value;`
//! for each row. The node `st-2` is older: it knows neither programs nor further ranges.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::v1::{BeginRequest, Isolation, KeySpan, ScanRequest};
use meridian_types::{Key, KeyRange, RowLookup};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, Txn};

fn key(number: u32) -> String {
    format!("k{number:02}")
}

async fn sharded() -> Cluster {
    let parts = [("", "k25"), ("k20", "k40"), ("k40", "")].map(|(start, end)| KeyRange {
        start: start.into(),
        end: Some(end).filter(|end| !end.is_empty()).map(Key::from),
    });
    Cluster::with_storage(&parts).await
}

async fn begin(cluster: &Cluster, isolation: Isolation) -> Txn {
    let request = BeginRequest {
        changes_tables: true,
        isolation: isolation.into(),
        ..BeginRequest::default()
    };
    cluster.begin_with(request).await
}

fn request(ranges: &[(u32, u32)], program: &'static str) -> ScanRequest {
    let mut spans = ranges.iter().map(|(start, end)| KeySpan {
        start: key(*start).into(),
        end: key(*end).into(),
    });
    let KeySpan { start, end } = spans.next().unwrap();
    ScanRequest {
        start,
        end,
        further: spans.collect(),
        program: Bytes::from(program),
        ..ScanRequest::default()
    }
}

/// All outputs and rows as one text, and how many bytes of it storage has written.
async fn scanned(txn: &mut Txn, request: ScanRequest) -> (String, usize) {
    let (transaction, has_further) = (txn.handle(), !request.further.is_empty());
    let request = ScanRequest {
        transaction,
        ..request
    };
    let has_program = !request.program.is_empty();
    let mut pages = txn.client.scan(request).await.unwrap().into_inner();
    let (mut text, mut computed, mut resume) = (Vec::new(), 0, Bytes::new());
    while let Some(page) = pages.message().await.unwrap() {
        assert_eq!(page.reads_further, has_further);
        computed += page.outputs.iter().map(Bytes::len).sum::<usize>();
        let before = text.len();
        text.extend(page.outputs.concat());
        for row in page.rows {
            text.extend([&row.key[..], b"=", &row.value, b";"].concat());
        }
        if has_program {
            // Each page has exactly the keys between two places at which the scan could resume.
            let entries = text[before..].split(|byte| *byte == b';');
            let mut keys = entries.filter_map(|entry| entry.get(..3));
            assert!(keys.all(|key| key >= &resume[..] && (page.last || key < &page.resume[..])));
            resume = page.resume;
        }
    }
    (String::from_utf8(text).unwrap(), computed)
}

fn random_ranges(rng: &mut StdRng) -> Vec<(u32, u32)> {
    let (mut ranges, mut start, longest) = (Vec::new(), rng.random_range(0..30), rng.random_range(2..60));
    while start < 60 {
        let end = start + rng.random_range(1..longest).min(60 - start);
        ranges.push((start, end));
        start = end + rng.random_range(0..4);
    }
    ranges
}

async fn change(txn: &mut Txn, model: &mut BTreeMap<String, String>, rng: &mut StdRng) {
    let number = rng.random_range(0..60);
    match rng.random_range(0..12) {
        0 => {
            let cleared = key(number)..key(number + rng.random_range(1..9));
            txn.clear_range(&cleared.start, &cleared.end, "").await.unwrap();
            model.retain(|key, _| !cleared.contains(key));
        }
        1..5 => {
            txn.delete(&key(number)).await.unwrap();
            model.remove(&key(number));
        }
        _ => {
            txn.put(key(number), "own").await.unwrap();
            model.insert(key(number), "own".to_owned());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outputs_and_rows_show_each_key_once_and_in_order() {
    let mut computed = 0;
    for seed in 0..30 {
        let mut rng = StdRng::seed_from_u64(seed);
        let cluster = sharded().await;
        cluster.world.core().page_rows = rng.random_range(1..12);
        let mut model = BTreeMap::new();
        for number in (0..60).filter(|_| rng.random_bool(0.7)) {
            cluster.world.put(&key(number), "stored");
            model.insert(key(number), "stored".to_owned());
        }
        let mut txn = begin(&cluster, Isolation::Serializable).await;
        for _ in 0..12 {
            let ranges = random_ranges(&mut rng);
            let rows = ranges
                .iter()
                .flat_map(|(start, end)| model.range(key(*start)..key(*end)));
            let expected: String = rows.map(|(key, value)| format!("{key}={value};")).collect();
            for (program, first_page_rows) in [("", 0), ("list", 0), ("list", 1)] {
                let request = ScanRequest {
                    first_page_rows,
                    ..request(&ranges, program)
                };
                let (text, bytes) = scanned(&mut txn, request).await;
                assert_eq!(text, expected, "seed {seed}: {program} {ranges:?}");
                computed += bytes;
            }
            change(&mut txn, &mut model, &mut rng).await;
        }
    }
    assert!(computed > 10_000, "{computed}");
}

#[tokio::test(start_paused = true)]
async fn a_scan_that_wants_all_rows_takes_the_parts_that_storage_offers() {
    let cluster = sharded().await;
    cluster.world.core().page_rows = 3;
    for number in 0..20 {
        cluster.world.put(&key(number), "v");
    }
    let mut txn = begin(&cluster, Isolation::Snapshot).await;
    for (first_page_rows, in_parts) in [(0, 17), (1, 0)] {
        let request = ScanRequest {
            first_page_rows,
            ..request(&[(0, 20)], "mark parts")
        };
        let (text, _) = scanned(&mut txn, request).await;
        assert_eq!(
            (text.matches(';').count(), text.matches("part").count()),
            (20, in_parts)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn many_ranges_take_one_request() {
    let cluster = Cluster::start().await;
    cluster.world.core().page_rows = 100;
    (0..60).for_each(|number| {
        cluster.world.put(&key(number), "v");
    });
    let mut txn = cluster.begin().await;
    txn.get("k00").await.unwrap();
    let requests = || cluster.world.core().answered.values().sum::<usize>();
    let before = requests();
    let ranges: Vec<_> = (0..30).map(|number| (2 * number, 2 * number + 1)).collect();
    let (text, _) = scanned(&mut txn, request(&ranges, "")).await;
    assert_eq!((text.matches(';').count(), requests() - before), (30, 1));
}

#[tokio::test(start_paused = true)]
async fn the_commit_checks_the_ranges_and_not_the_keys_between_them() {
    for (written, conflicts) in [
        (2, true),
        (7, false),
        (11, true),
        (30, true),
        (44, false),
        (51, true),
    ] {
        let cluster = sharded().await;
        let mut txn = begin(&cluster, Isolation::Serializable).await;
        scanned(&mut txn, request(&[(1, 4), (10, 12), (18, 42), (50, 52)], "list")).await;
        cluster.world.put(&key(written), "later");
        txn.put("a", "own").await.unwrap();
        let committed = txn.commit().await;
        assert_eq!(
            matches!(committed, Err(KvError::Conflict { .. })),
            conflicts,
            "{written}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_ranges_and_programs_of_other_clients_are_refused() {
    let cluster = Cluster::start().await;
    let mut txn = cluster.begin().await;
    let reverse = ScanRequest {
        reverse: true,
        ..request(&[(1, 2), (3, 4)], "")
    };
    let overlapping = request(&[(1, 5), (4, 6)], "");
    for wrong in [
        reverse,
        overlapping,
        request(&[(1, 2), (4, 3)], ""),
        request(&[(1, 2)], "list"),
    ] {
        let refused = txn.scan(wrong.clone()).await;
        assert!(matches!(refused, Err(KvError::Invalid { .. })), "{wrong:?}");
    }
}

/// An index with the values `a` to `g`, and a scan that asks for their rows.
async fn indexed() -> (Cluster, ScanRequest) {
    let entry = |rest: &str| Bytes::from([&b"\xffSt\0\0\0\x07\0\0\0\x02"[..], rest.as_bytes()].concat());
    let cluster = Cluster::start().await;
    let mut txn = begin(&cluster, Isolation::Snapshot).await;
    for value in ["a", "b", "c", "d", "e", "f", "g"] {
        txn.put(entry(value), value).await.unwrap();
    }
    txn.commit().await.unwrap();
    let lookup = RowLookup {
        index: 1,
        has_included: false,
    };
    let request = ScanRequest {
        start: entry("a"),
        end: entry("z"),
        program: lookup.to_program(),
        ..ScanRequest::default()
    };
    (cluster, request)
}

/// Other clients may have the right to read an index, but not its table.
#[tokio::test(start_paused = true)]
async fn rows_are_looked_up_only_for_sql_engines_without_checks_or_writes() {
    let (cluster, request) = indexed().await;
    let mut writer = begin(&cluster, Isolation::Snapshot).await;
    writer.put("k", "own").await.unwrap();
    let of_other_client = BeginRequest {
        isolation: Isolation::Snapshot.into(),
        ..BeginRequest::default()
    };
    for (mut txn, unresolved) in [
        (begin(&cluster, Isolation::Snapshot).await, 2),
        (cluster.begin_with(of_other_client).await, 7),
        (begin(&cluster, Isolation::Serializable).await, 7),
        (writer, 7),
    ] {
        assert_eq!(txn.scan(request.clone()).await.unwrap().0.len(), unresolved);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backward_lookup_can_resume_after_each_page() {
    let (cluster, request) = indexed().await;
    // Pages end with an output, or with an unresolved entry.
    for page_rows in [2, 3] {
        cluster.world.core().page_rows = page_rows;
        let (mut values, mut end) = (Vec::<u8>::new(), request.end.clone());
        loop {
            let mut txn = begin(&cluster, Isolation::Snapshot).await;
            let rest = ScanRequest {
                transaction: txn.handle(),
                end,
                reverse: true,
                limit: 5 - values.len() as u64,
                ..request.clone()
            };
            let mut pages = txn.client.scan(rest).await.unwrap().into_inner();
            let page = pages.message().await.unwrap().unwrap();
            assert!(page.evaluated > 0);
            values.extend(page.outputs.concat());
            values.extend(page.rows.into_iter().flat_map(|row| row.value));
            if page.last {
                break;
            }
            end = page.resume;
        }
        assert_eq!(values, b"gfedc");
    }
}

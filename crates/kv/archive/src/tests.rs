//! Archives of random histories, compared with a replay of these histories.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use meridian_protocol::deletions::Deleted;
use meridian_rpc::internal::{WriteRecord, WriteSet};
use meridian_rpc::write_set;
use meridian_types::{ClusterId, Key, KeyRange, Timestamp, TxnId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::layer::LayerWriter;
use crate::objects::{MemoryObjects, Objects};
use crate::*;

const SIZES: Sizes = Sizes {
    log_bytes: 1 << 20,
    log_files: 3,
    part_bytes: 400,
    fan_in: 2,
};
const KEY: SecretKey = SecretKey([7; 32]);
/// One transaction commits at each timestamp up to here.
const END: u64 = 60;

fn span(from: u64, to: u64) -> Span {
    Span {
        from: Timestamp(from),
        to: Timestamp(to),
    }
}

fn key(number: u64) -> Key {
    format!("{:02}", number % 23).into()
}

/// Needs no random numbers, so that the released archive below can be compared with it.
fn history(seed: u64) -> Vec<Transaction> {
    let transaction = |commit: u64| {
        let mixed = (commit + seed * END).pow(2) % 1_009;
        let write = |number: u64| WriteRecord {
            key: key(number).0,
            value: (!number.is_multiple_of(5)).then(|| "v".repeat(number as usize % 4).into()),
        };
        let cleared = KeyRange::new(key(mixed), key(mixed + 6));
        let cleared = Some(cleared).filter(|keys| mixed.is_multiple_of(7) && !keys.is_empty());
        let set = WriteSet {
            writes: vec![write(mixed), write(mixed + 9)],
            deleted: cleared.into_iter().map(Into::into).collect(),
        };
        let id = TxnId::from_slice(&u128::from(commit).to_be_bytes()).unwrap();
        Transaction {
            id,
            commit: Timestamp(commit),
            payload: write_set::encode(&set),
        }
    };
    (1..=END).map(transaction).collect()
}

fn replay(history: &[Transaction], at: u64, keys: &KeyRange) -> Vec<Row> {
    let mut rows = BTreeMap::<Key, Row>::new();
    for txn in &history[..at as usize] {
        let Changes { cleared, writes } = txn.changes().unwrap();
        rows.retain(|key, _| !cleared.iter().any(|range| range.contains(&key.0)));
        for write in writes {
            rows.insert(
                write.key.clone(),
                Row {
                    key: write.key.0,
                    commit: txn.commit.0,
                    value: write.value,
                },
            );
        }
    }
    rows.into_values()
        .filter(|row| row.value.is_some() && keys.contains(&row.key))
        .collect()
}

async fn open(objects: &MemoryObjects) -> Result<Archive> {
    Archive::open(Arc::new(objects.clone()), Some(KEY)).await
}

/// Recent files that overlap, and checkpoints whose halves were read at different moments.
async fn archived(seed: u64) -> (MemoryObjects, Archive, Vec<Transaction>) {
    let (objects, history, mut rng) = (
        MemoryObjects::default(),
        history(seed),
        StdRng::seed_from_u64(seed),
    );
    Archive::create(&objects, Some(&KEY), ClusterId::default(), Timestamp::ZERO)
        .await
        .unwrap();
    let archive = open(&objects).await.unwrap();
    let mut head = 0_u64;
    while head < END {
        let from = head.saturating_sub(rng.random_range(0..3));
        head = END.min(head + rng.random_range(1..6));
        let transactions = history[from as usize..head as usize].to_vec();
        archive
            .write_log(Kind::Recent, span(from, head), "a", transactions)
            .await
            .unwrap();
    }
    for from in [2, 22, 42] {
        let mut writer = LayerWriter::new(
            &archive,
            format!("c{from}"),
            SIZES.part_bytes,
            &Deleted::default(),
        );
        writer
            .extend(replay(&history, from + 4, &KeyRange::new(key(0), key(10))))
            .unwrap();
        writer
            .extend(replay(
                &history,
                from + 1,
                &KeyRange {
                    start: key(10),
                    end: None,
                },
            ))
            .unwrap();
        writer
            .finish(Kind::Checkpoint, span(from, from + 4))
            .await
            .unwrap();
    }
    (objects, archive, history)
}

async fn compact(archive: &Archive) -> Result<()> {
    static TAGS: AtomicUsize = AtomicUsize::new(0);
    let tag = || format!("d{}", TAGS.fetch_add(1, Ordering::Relaxed));
    while archive.pack(SIZES, tag()).await? || archive.merge_deltas(Timestamp::ZERO, SIZES, tag()).await? {}
    Ok(())
}

async fn assert_restores(archive: &Archive, history: &[Transaction], at: u64) {
    let view = archive.view(Some(Timestamp(at))).await.unwrap();
    assert_eq!(
        view.scan(KeyRange::all()).collect().await.unwrap(),
        replay(history, at, &KeyRange::all()),
        "at {at}"
    );
}

async fn assert_whole(archive: &Archive, history: &[Transaction]) {
    assert_eq!(
        archive.contents(Timestamp::ZERO).await.unwrap().windows(),
        [span(6, END)]
    );
    for at in 6..=END {
        assert_restores(archive, history, at).await;
        let later = archive.transactions(Timestamp(at), None).await.unwrap();
        assert_eq!(later.collect().await.unwrap(), history[at as usize..]);
    }
    for outside in [5, END + 1] {
        assert!(matches!(
            archive.view(Some(Timestamp(outside))).await,
            Err(Error::Invalid(_))
        ));
    }
}

#[tokio::test]
async fn every_moment_is_restored_before_and_after_compaction() {
    for seed in 0..6 {
        let (_, archive, history) = archived(seed).await;
        assert_whole(&archive, &history).await;
        let listed = archive.list(&[Kind::Recent], Timestamp::ZERO).await.unwrap();
        let overtaken = Transactions::new(&archive, span(0, END), listed.chain(span(0, END), |_| true));
        compact(&archive).await.unwrap();
        let contents = archive.contents(Timestamp::ZERO).await.unwrap();
        assert!(
            contents.of(Kind::Recent).count() <= SIZES.log_files && contents.of(Kind::Delta(1)).count() > 0
        );
        assert_whole(&archive, &history).await;
        assert_eq!(overtaken.collect().await.unwrap(), history);
    }
}

#[tokio::test]
async fn pages_of_any_range_and_size_add_up_in_both_orders() {
    let (_, archive, history) = archived(1).await;
    compact(&archive).await.unwrap();
    let view = archive.view(Some(Timestamp(41))).await.unwrap();
    for (number, order) in (0..23 * 23).zip([Order::Ascending, Order::Descending].into_iter().cycle()) {
        let keys = KeyRange::new(key(number / 23), key(number));
        let (mut rows, mut rest) = (Vec::new(), Some(keys.clone()));
        while let Some(range) = rest {
            let page = view.page(&range, order, number as usize % 5).await.unwrap();
            rows.extend(page.rows);
            rest = page.rest;
        }
        if order == Order::Descending {
            rows.reverse();
        }
        assert_eq!(rows, replay(&history, 41, &keys), "{keys:?}");
    }
}

#[tokio::test]
async fn compaction_and_pruning_continue_after_a_crash_at_any_step() {
    let settings = Settings {
        keep: Duration::from_nanos(10),
        ..Settings::default()
    };
    let maintain = async |objects: &MemoryObjects| {
        let archive = open(objects).await?;
        compact(&archive).await?;
        archive.prune(&settings).await
    };
    // Each operation asks twice, and dying before one equals dying after the one before.
    for last_step in (1..).step_by(2) {
        let (objects, archive, history) = archived(2).await;
        archive
            .view(Some(Timestamp(9)))
            .await
            .unwrap()
            .pin("fork")
            .await
            .unwrap();
        let steps = AtomicUsize::new(0);
        let dying = objects.with_fault(move || {
            let is_alive = steps.fetch_add(1, Ordering::Relaxed) < last_step;
            Box::pin(async move {
                is_alive
                    .then_some(())
                    .ok_or(Error::Unavailable("killed".to_owned()))
            })
        });
        let has_survived = maintain(&dying).await.is_ok();
        for _ in 0..2 {
            let windows = archive.contents(Timestamp::ZERO).await.unwrap().windows();
            for at in windows
                .iter()
                .flat_map(|window| [window.from.0, window.to.0])
                .chain([9, END - 10])
            {
                assert_restores(&archive, &history, at).await;
            }
            maintain(&objects).await.unwrap();
        }
        assert!(matches!(
            archive.view(Some(Timestamp(30))).await,
            Err(Error::Gap(_))
        ));
        if has_survived {
            assert!(last_step > 100);
            assert_eq!(archive.verify(&mut |_| {}).await, Ok(vec![]));
            assert_eq!(archive.unpin("fork").await, Ok(true));
            maintain(&objects).await.unwrap();
            assert_eq!(
                archive.contents(Timestamp::ZERO).await.unwrap().windows(),
                [span(46, END)]
            );
            return;
        }
    }
}

#[tokio::test]
async fn parts_without_an_index_go_only_when_they_are_old() {
    let (objects, archive, _) = archived(0).await;
    let now = Timestamp(100).saturating_add(retention::ABANDONED_AFTER);
    archive
        .write_log(Kind::Recent, span(END, now.0), "a", Vec::new())
        .await
        .unwrap();
    let paths = [99, 101].map(|begun| name::part_path(&name::new_tag(Timestamp(begun), 1), 0));
    for path in &paths {
        objects.put(path, "".into()).await.unwrap();
    }
    archive.prune(&Settings::default()).await.unwrap();
    assert_eq!(
        paths.map(|path| objects.files().contains_key(&path)),
        [false, true]
    );
}

#[tokio::test]
async fn each_truncated_altered_or_swapped_file_is_named() {
    let (objects, archive, _) = archived(3).await;
    compact(&archive).await.unwrap();
    let files = objects.files().clone();
    let errors = async || match open(&objects).await {
        Ok(archive) => archive.verify(&mut |_| {}).await.unwrap(),
        Err(error) => vec![error],
    };
    for ((path, sound), other) in files.iter().zip(files.values().cycle().skip(1)) {
        let mut altered = sound.to_vec();
        altered[sound.len() / 2] ^= 4;
        for damaged in [
            sound.slice(..sound.len() - 1),
            sound.slice(..0),
            altered.into(),
            other.clone(),
        ] {
            objects.put(path, damaged).await.unwrap();
            assert!(
                matches!(&errors().await[..], [Error::Damaged { file, .. }] if file == path),
                "{path}"
            );
        }
        objects.delete(path).await.unwrap();
        if path.starts_with("parts/") {
            assert_eq!(errors().await, [Error::Missing { file: path.clone() }]);
        }
        objects.put(path, sound.clone()).await.unwrap();
    }
}

#[tokio::test]
async fn the_latest_moment_is_refused_if_transactions_before_it_are_missing() {
    let (objects, archive, _) = archived(4).await;
    for file in archive.contents(Timestamp(50)).await.unwrap().files() {
        if file.span.from < Timestamp(50) {
            objects.delete(&file.to_string()).await.unwrap();
        }
    }
    let gap = archive.view(None).await.unwrap_err();
    assert!(matches!(gap, Error::Gap(_)), "{gap}");
    assert_eq!(
        archive.verify(&mut |_| {}).await.unwrap(),
        std::slice::from_ref(&gap)
    );
    assert_eq!(
        archive
            .transactions(Timestamp(40), None)
            .await
            .unwrap()
            .next()
            .await,
        Err(gap)
    );
}

#[tokio::test]
async fn packing_sets_a_damaged_file_aside_and_goes_on() {
    let (objects, archive, history) = archived(5).await;
    let first = archive
        .contents(Timestamp::ZERO)
        .await
        .unwrap()
        .chain(span(0, END), |file| file.kind == Kind::Recent)
        .remove(0);
    objects.put(&first.to_string(), "torn".into()).await.unwrap();
    compact(&archive).await.unwrap();
    assert_restores(&archive, &history, END).await;
    let errors = archive.verify(&mut |_| {}).await.unwrap();
    assert!(errors[0].to_string().starts_with(&format!("damaged/{first}")));
    objects.files().retain(|path, _| !path.starts_with("checkpoint"));
    assert!(
        archive.verify(&mut |_| {}).await.unwrap()[1]
            .to_string()
            .contains("nothing can be restored")
    );
}

/// The fixture has a line for each file: its path, and its bytes as keys are escaped.
#[tokio::test]
async fn an_archive_of_format_1_is_read_whole() {
    let objects = MemoryObjects::default();
    for line in include_str!("../fixtures/format-1.txt").lines() {
        let (path, escaped) = line.split_once(' ').unwrap();
        objects
            .put(path, Key::from_escaped(escaped).unwrap().0)
            .await
            .unwrap();
    }
    assert_whole(&open(&objects).await.unwrap(), &history(0)).await;
    for key in [None, Some(SecretKey([8; 32]))] {
        let refused = Archive::open(Arc::new(objects.clone()), key).await;
        assert!(refused.unwrap_err().to_string().contains("encrypted"));
    }
}

/// The report after so many rounds that every file was read, for a retention without end.
async fn audited(archive: &Archive) -> audit::Report {
    let mut audit = audit::Audit::default();
    for _ in 0..5 {
        audit.round(archive, Duration::MAX).await.unwrap();
    }
    audit.round(archive, Duration::MAX).await.unwrap()
}

#[tokio::test]
async fn the_audit_finds_damaged_files_and_lost_moments() {
    let (objects, archive, _) = archived(1).await;
    for step in 0.. {
        if !archive.pack(SIZES, format!("p{step}")).await.unwrap() {
            break;
        }
    }
    let is_content =
        |report: audit::Report| report.damaged == 0 && report.gaps.is_empty() && !report.lacks_present;
    assert!(is_content(audited(&archive).await));
    let windows = async || archive.contents(Timestamp::ZERO).await.unwrap().windows();
    let sound = objects.files().clone();
    let promised = windows().await;
    // The first and the last file of each directory stand for the others.
    let mut chosen = BTreeMap::new();
    for dir in ["checkpoint/", "delta-0/", "log/", "parts/", "recent/"] {
        let mut files = sound.iter().filter(|(path, _)| path.starts_with(dir));
        chosen.extend(files.next().into_iter().chain(files.next_back()));
    }
    for (path, content) in chosen {
        objects.files().insert(path.clone(), content.slice(1..));
        assert_eq!(audited(&archive).await.damaged, 1, "{path}");
        objects.files().remove(path);
        // The archiver writes the newest transactions again.
        let ends = archive.head().await.unwrap();
        let is_whole = windows().await
            == [Span {
                to: ends,
                ..promised[0]
            }]
            && !path.starts_with("parts");
        assert_eq!(is_content(audited(&archive).await), is_whole, "without {path}");
        objects.files().clone_from(&sound);
    }
}

#[tokio::test]
async fn what_retention_has_removed_is_no_gap_under_a_longer_retention() {
    let (_, archive, _) = archived(2).await;
    for step in 0.. {
        if !archive.pack(SIZES, format!("p{step}")).await.unwrap() {
            break;
        }
    }
    let settings = Settings {
        keep: Duration::from_nanos(10),
        ..Settings::default()
    };
    archive.prune(&settings).await.unwrap();
    assert!(archive.view(Some(Timestamp(30))).await.is_err());
    let report = audited(&archive).await;
    assert_eq!((report.damaged, report.gaps), (0, Vec::new()));
}

//! Transactions that are suspended and resumed, and their pins.

use std::time::Duration;

use bytes::Bytes;
use meridian_client::fake::FakeCluster;
use meridian_client::{
    Builder, Client, Error, Key, KeyRange, KvError, RangesRequest, Resumable, ResumableScan, ScanOptions,
    Timestamp, TxnOptions,
};
use meridian_types::ClusterVersion;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// The keys `a` to `g` have the value `old`. Pages have two rows.
async fn filled() -> (FakeCluster, Client) {
    let cluster = FakeCluster::new();
    cluster.set_page_rows(2);
    let client = cluster.client_with(Builder::default().changes_tables());
    set_all(&client, "old").await;
    (cluster, client)
}

async fn set_all(client: &Client, value: &'static str) {
    for key in 'a'..='g' {
        client.put(key.to_string(), value).await.unwrap();
    }
}

async fn get(txn: &Resumable) -> Result<Bytes, Error> {
    Ok(txn.batch_get(&["a".into()]).await?.remove(0).unwrap())
}

/// A transaction that has its snapshot.
async fn begun(client: &Client) -> Resumable {
    let txn = client.begin_resumable(TxnOptions::default()).await.unwrap();
    get(&txn).await.unwrap();
    txn
}

fn is_aborted<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Kv(KvError::Aborted { .. })))
}

/// The keys of a scan that loses its transaction before each page. All values must be `old`.
async fn interrupted(cluster: &FakeCluster, mut scan: ResumableScan) -> String {
    let mut keys = String::new();
    for round in 0.. {
        match round % 3 {
            0 => sleep(7 * SECOND).await,
            1 => cluster.kill_sessions(),
            _ => cluster.forget_transactions(),
        }
        let Some(page) = scan.next_page().await.unwrap() else {
            break;
        };
        assert!(page.rows.iter().all(|row| row.value == "old"));
        keys.extend(page.rows.iter().map(|row| row.key.to_string()));
    }
    keys
}

#[tokio::test(start_paused = true)]
async fn scans_resume_after_their_last_key_in_their_own_snapshot() {
    let (cluster, client) = filled().await;
    let txn = client.begin_resumable(TxnOptions::default()).await.unwrap();
    let mut request = RangesRequest::default();
    request.ranges = [("a", "d"), ("e", "f"), ("g", "")]
        .map(|(start, end)| (start.into(), end.into()))
        .to_vec();
    let mut scans = vec![(txn.scan_ranges(request).await.unwrap(), "abceg")];
    for (limit, keys) in [(0, "fedcb"), (3, "fed"), (4, "fedc")] {
        let mut request = RangesRequest::default();
        request.ranges = vec![("b".into(), "g".into())];
        (request.limit, request.reverse) = (limit, true);
        scans.push((txn.scan_ranges(request).await.unwrap(), keys));
    }
    let plain = ScanOptions::default;
    for (options, keys) in [
        (plain(), "abcdefg"),
        (plain().limit(5), "abcde"),
        (plain().limit(4), "abcd"),
        (plain().reverse().limit(5), "gfedc"),
    ] {
        scans.push((txn.scan(KeyRange::all(), options).await.unwrap(), keys));
    }
    txn.refresh(Timestamp::ZERO).await.unwrap();
    set_all(&client, "new").await;
    assert_eq!(get(&txn).await.unwrap(), "new");
    for (scan, keys) in scans {
        assert_eq!(interrupted(&cluster, scan).await, keys);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_old_or_lost_transaction_reads_on_but_cannot_commit() {
    for cause in ["idle", "old", "lost"] {
        let (cluster, client) = filled().await;
        let txn = begun(&client).await;
        let since = txn.snapshot().unwrap();
        let written = client.put("a", "new").await.unwrap().timestamp;
        assert!(!txn.is_suspended());
        match cause {
            "idle" => sleep(7 * SECOND).await,
            "lost" => cluster.kill_sessions(),
            _ => {
                for _ in 0..50 {
                    sleep(3 * SECOND).await;
                    get(&txn).await.unwrap();
                }
            }
        }
        assert_eq!(get(&txn).await.unwrap(), "old");
        assert!(txn.is_suspended() && is_aborted(txn.attach().await), "{cause}");

        // Without a read, the commit of the next transaction would check nothing.
        txn.refresh(Timestamp::ZERO).await.unwrap();
        assert!(is_aborted(txn.attach().await));
        let change = txn
            .first_change(since, vec!["b".into(), "a".into()], Vec::new())
            .await;
        assert_eq!(change.unwrap(), Some((Key::from("a"), written)));
        txn.attach().await.unwrap().put("b", "mine").await.unwrap();
        txn.commit().await.unwrap();
        assert_eq!(client.get("b").await.unwrap().unwrap(), "mine");
    }
}

#[tokio::test(start_paused = true)]
async fn an_attached_transaction_is_neither_suspended_nor_replaced() {
    let (cluster, client) = filled().await;
    let txn = begun(&client).await;
    txn.attach().await.unwrap().put("a", "mine").await.unwrap();
    sleep(20 * SECOND).await;
    assert_eq!(get(&txn).await.unwrap(), "mine");
    cluster.kill_sessions();
    assert!(is_aborted(get(&txn).await) && is_aborted(txn.refresh(Timestamp::ZERO).await));
    assert!(!txn.is_suspended() && is_aborted(txn.commit().await));
    assert_eq!(client.get("a").await.unwrap().unwrap(), "old");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_without_a_read_begins_again() {
    let (_cluster, client) = filled().await;
    let txn = client.begin_resumable(TxnOptions::default()).await.unwrap();
    sleep(7 * SECOND).await;
    txn.attach().await.unwrap().put("a", "mine").await.unwrap();
    txn.commit().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_older_cluster_suspends_and_pins_nothing() {
    let (cluster, client) = filled().await;
    cluster.disable_locks();
    let txn = begun(&client).await;
    sleep(100 * SECOND).await;
    assert!(!txn.is_suspended() && cluster.pins().is_empty());
    txn.attach().await.unwrap().put("a", "mine").await.unwrap();
    txn.commit().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_pins_its_oldest_first_snapshot_that_storage_still_has() {
    let (cluster, client) = filled().await;
    let [first, second, third] = [begun(&client).await, begun(&client).await, begun(&client).await];
    let snapshots = [&first, &second, &third].map(|txn| txn.snapshot().unwrap());
    first.refresh(Timestamp::ZERO).await.unwrap();
    get(&first).await.unwrap();
    sleep(58 * SECOND).await;
    assert_eq!(cluster.pins(), []);
    sleep(4 * SECOND).await;
    first.rollback().await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(cluster.pins(), [snapshots[0]]);
    drop(first);
    sleep(2 * SECOND).await;
    assert_eq!(cluster.pins(), [snapshots[1]]);

    cluster.set_horizon(snapshots[2]);
    sleep(35 * SECOND).await;
    assert_eq!(cluster.pins(), [snapshots[2]]);
    assert!(matches!(
        get(&second).await,
        Err(Error::Kv(KvError::SnapshotTooOld { .. }))
    ));
    third.close().await;
    assert_eq!(cluster.pins(), []);
}

#[tokio::test(start_paused = true)]
async fn a_search_for_changes_takes_any_number_of_keys_and_overlapping_ranges() {
    let (_cluster, client) = filled().await;
    let since = begun(&client).await.snapshot().unwrap();
    let deleted = Some((Key::from("f"), client.delete("f").await.unwrap().timestamp));
    let txn = client.begin(TxnOptions::default()).await.unwrap();
    let mut keys: Vec<Key> = (0..10_001).map(|number| number.to_string().into()).collect();
    let range = |start: &str, end: &str| KeyRange::new(start.into(), end.into());
    let ranges = vec![range("b", "f"), range("a", "c"), range("c", "d")];
    assert_eq!(txn.first_change(since, keys.clone(), ranges).await.unwrap(), None);
    keys.push("f".into());
    assert_eq!(txn.first_change(since, keys, Vec::new()).await.unwrap(), deleted);
    let ranges = vec![range("b", "g"), range("a", "c"), range("c", "d")];
    assert_eq!(
        txn.first_change(since, Vec::new(), ranges).await.unwrap(),
        deleted
    );
}

#[tokio::test(start_paused = true)]
async fn an_id_that_would_end_the_session_is_not_sent_again() {
    let client = FakeCluster::new().client_with(Builder::default().sessions(1).changes_tables());
    let first = client.begin_resumable(TxnOptions::default()).await.unwrap();
    let id = first.attach().await.unwrap().token().txn;
    first.rollback().await.unwrap();
    for expected in [[false, false], [true, false], [true, true]] {
        sleep(100 * SECOND).await;
        let again = |version| client.begin_again(TxnOptions::default(), id, version);
        let beside_older = is_aborted(again(ClusterVersion::WEAK_LOCKS).await);
        let upgraded = is_aborted(again(ClusterVersion::ONLINE_CHANGES).await);
        assert_eq!([beside_older, upgraded], expected);
    }
}

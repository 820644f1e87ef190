//! Transactions of a local SQL engine that read before the query processor begins them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_client::{Client, KvError, Resumable, ScanOptions, Timestamp, TxnOptions, Write};
use meridian_clock::ManualClock;
use meridian_types::{ClusterVersion, Key, KeyRange};
use tonic::service::Routes;

use crate::cluster::{Cluster, test_config};

async fn connect(cluster: Cluster) -> (Cluster, Client) {
    cluster.world.core().has_shortcut = true;
    connect_as_is(cluster).await
}

/// A stream to storage keeps the shortcut that it was opened with.
async fn connect_as_is(cluster: Cluster) -> (Cluster, Client) {
    let cluster = cluster.with_version(ClusterVersion::LARGE_TRANSACTIONS);
    let client = client_of(&cluster).await;
    (cluster, client)
}

async fn client_of(cluster: &Cluster) -> Client {
    let mut routes = Routes::builder();
    cluster.started.service.register(&mut routes);
    let builder = Client::builder().sessions(1).changes_tables();
    builder.transport("qp", routes.routes()).connect().await.unwrap()
}

/// A deferred transaction that has found no key `a`, which another one has written since.
async fn overtaken() -> (Cluster, Resumable) {
    let (cluster, client) = connect(Cluster::with_storage(&[KeyRange::all()]).await).await;
    assert_eq!(client.get("a").await.unwrap(), None);
    let txn = client.begin_deferred(TxnOptions::default()).unwrap();
    assert_eq!(txn.get_now(&[Bytes::from("a")]), Some(vec![None]));
    assert_eq!(cluster.figure("transactions_open"), 0);
    let start = txn.snapshot().unwrap();
    cluster.world.until(|_| cluster.clock.now().latest > start).await;
    client.put("a", "1").await.unwrap();
    (cluster, txn)
}

fn deletion() -> Vec<Write> {
    vec![Write {
        key: "a".into(),
        value: None,
    }]
}

#[tokio::test]
async fn a_deferred_transaction_commits_from_the_last_snapshot_that_it_has_read() {
    for is_refreshed in [false, true] {
        let (_cluster, txn) = overtaken().await;
        let start = txn.snapshot().unwrap();
        if is_refreshed {
            txn.refresh(Timestamp::ZERO).await.unwrap();
        } else {
            assert_eq!(txn.batch_get(&[Bytes::from("a")]).await.unwrap(), [None::<Bytes>]);
        }
        assert_eq!(txn.attach().await.unwrap().token().start, start);
        let refused = txn.commit_with(deletion(), Vec::new()).await.unwrap_err();
        assert!(
            matches!(refused.kv(), Some(KvError::Conflict { .. })),
            "{refused}"
        );
    }
}

#[tokio::test]
async fn a_first_read_that_waits_begins_no_transaction_and_fixes_the_start() {
    let (cluster, client) = connect_as_is(Cluster::with_storage(&[KeyRange::all()]).await).await;
    let txn = client.begin_deferred(TxnOptions::default()).unwrap();
    let keys = [Bytes::from("a")];
    assert_eq!(txn.get_soon(&keys).await, Some(vec![None]));
    assert_eq!(
        txn.get_soon(&keys).await,
        None,
        "a later read may be that of a cursor"
    );
    assert_eq!(cluster.figure("transactions_open"), 0);
    let start = txn.snapshot().unwrap();
    cluster.world.until(|_| cluster.clock.now().latest > start).await;
    client.put("a", "1").await.unwrap();
    let refused = txn.commit_with(deletion(), Vec::new()).await.unwrap_err();
    assert!(
        matches!(refused.kv(), Some(KvError::Conflict { .. })),
        "{refused}"
    );
}

#[tokio::test]
async fn a_deferred_transaction_reads_the_present_after_a_refresh() {
    for is_stateless in [false, true] {
        let (_cluster, txn) = overtaken().await;
        txn.refresh(Timestamp::ZERO).await.unwrap();
        let keys = [Bytes::from("a")];
        let found = match is_stateless {
            true => txn.get_now(&keys).unwrap(),
            false => txn.batch_get(&keys).await.unwrap(),
        };
        assert_eq!(found, [Some(Bytes::from("1"))]);
        txn.commit_with(deletion(), Vec::new()).await.unwrap();
    }
}

#[tokio::test]
async fn a_deferred_transaction_keeps_its_min_start_and_is_suspended_by_a_drain() {
    let (cluster, txn) = overtaken().await;
    txn.refresh(Timestamp::MAX).await.unwrap();
    assert_eq!(txn.get_now(&[Bytes::from("a")]), None);
    assert!(!txn.is_suspended());
    cluster.shutdown.cancel();
    cluster.world.until(|_| txn.is_suspended()).await;
}

#[tokio::test]
async fn a_scan_continues_after_its_stateless_page_in_the_same_snapshot() {
    enum Then {
        Nothing,
        Refresh,
        Put,
    }
    for (reverse, limit, then, expected) in [
        (false, None, Then::Nothing, "abcdefg"),
        (true, None, Then::Refresh, "gfedcba"),
        (false, Some(5), Then::Put, "abcde"),
        (true, Some(4), Then::Nothing, "gfed"),
        (false, Some(3), Then::Nothing, "abc"),
    ] {
        let (cluster, client) = connect(Cluster::with_storage(&[KeyRange::all()]).await).await;
        for key in ["a", "b", "c", "d", "e", "f", "g"] {
            client.put(key, "1").await.unwrap();
        }
        // The shortcut comes with the stream to storage, which this opens.
        client.get("a").await.unwrap();
        cluster
            .world
            .until(|_| cluster.figure("transactions_open") == 0)
            .await;
        let txn = client.begin_deferred(TxnOptions::default()).unwrap();
        let range = KeyRange::new(Key::from("a"), Key::from("z"));
        let options = ScanOptions {
            limit,
            reverse,
            ..ScanOptions::default()
        };
        let mut scan = txn.scan(range, options).await.unwrap();
        let mut rows = scan.next_page().await.unwrap().unwrap().rows;
        assert_eq!((rows.len(), cluster.figure("transactions_open")), (3, 0));

        let start = txn.snapshot().unwrap();
        cluster.world.until(|_| cluster.clock.now().latest > start).await;
        client.put("d1", "1").await.unwrap();
        match then {
            Then::Nothing => {}
            Then::Refresh => txn.refresh(start).await.unwrap(),
            Then::Put => txn.attach().await.unwrap().put("d2", "1").await.unwrap(),
        }
        while let Some(page) = scan.next_page().await.unwrap() {
            rows.extend(page.rows);
        }
        let keys: Vec<u8> = rows.into_iter().flat_map(|row| row.key.0).collect();
        assert_eq!(keys, expected.as_bytes());
    }
}

#[tokio::test]
async fn a_deferred_transaction_that_can_no_longer_begin_is_aborted() {
    let clock = Arc::new(ManualClock::new(
        Timestamp(10_000_000_000),
        Duration::from_millis(1),
    ));
    let (_cluster, client) = connect(Cluster::with_clock(test_config(), clock.clone()).await).await;
    let txn = client.begin_deferred(TxnOptions::default()).unwrap();
    txn.get_now(&[]);
    assert!(txn.snapshot().is_some());
    // A clock that is set back keeps its `latest`, so its error grows beyond the limit.
    clock.set(Timestamp(1_000_000_000));
    let refused = txn.commit_with(deletion(), Vec::new()).await.unwrap_err();
    assert!(matches!(refused.kv(), Some(KvError::Aborted { .. })), "{refused}");
}

#[tokio::test]
async fn a_further_run_has_other_attempts_and_counts_as_begun_with_its_id() {
    let (cluster, txn) = overtaken().await;
    let id = txn.attach().await.unwrap().token().txn;
    txn.commit_with(deletion(), Vec::new()).await.unwrap_err();
    let refused = cluster.world.core().requests.0.pop().unwrap();
    let made_at = id.made_at().unwrap();
    cluster
        .world
        .until(|_| cluster.clock.now().latest > made_at)
        .await;

    let client = client_of(&cluster).await;
    let again = client.begin_again(TxnOptions::default(), id, ClusterVersion::FIRST);
    again
        .await
        .unwrap()
        .commit_with(deletion(), Vec::new())
        .await
        .unwrap();
    let committed = cluster.world.core().requests.0.pop().unwrap();
    assert_ne!(committed.attempt, refused.attempt);
    assert_eq!(committed.first_start, made_at.0);
}

#[tokio::test]
async fn a_first_run_does_not_count_as_begun_with_its_id() {
    let (cluster, client) = connect(Cluster::with_storage(&[KeyRange::all()]).await).await;
    let txn = client.begin_resumable(TxnOptions::default()).await.unwrap();
    txn.commit_with(deletion(), Vec::new()).await.unwrap();
    let committed = cluster.world.core().requests.0.pop().unwrap();
    assert_eq!((committed.first_start, committed.attempt.unwrap().number), (0, 1));
}

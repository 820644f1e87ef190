//! Watches continue by themselves, and never skip or repeat a transaction.

use std::time::Duration;

use meridian_client::fake::FakeCluster;
use meridian_client::{Client, Error, KeyRange, KvError, Timestamp, Watch, WatchEvent, WatchOptions};

async fn watch(client: &Client, prefix: &str, options: WatchOptions) -> Watch {
    client
        .watch(KeyRange::prefix(prefix.into()), options)
        .await
        .unwrap()
}

/// The first key of the next transaction.
async fn next_key(watch: &mut Watch) -> String {
    loop {
        if let WatchEvent::Transaction(txn) = watch.next().await.unwrap() {
            return txn.writes[0].key.to_string();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_followed_by_what_was_committed_while_it_was_read() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    cluster.set_page_rows(1);
    for key in ["a/1", "a/2", "b"] {
        client.put(key, "old").await.unwrap();
    }
    let mut watch = watch(&client, "a/", WatchOptions::snapshot()).await;
    let began = watch.position();
    client.put("a/3", "new").await.unwrap();
    let mut keys = Vec::new();
    let end = loop {
        match watch.next().await.unwrap() {
            WatchEvent::Rows(rows) => keys.extend(rows.iter().map(|row| row.key.to_string())),
            other => break other,
        }
    };
    assert_eq!(keys, ["a/1", "a/2"]);
    assert_eq!(end, WatchEvent::Progress(began));
    assert_eq!(next_key(&mut watch).await, "a/3");
}

#[tokio::test(start_paused = true)]
async fn a_watch_continues_after_its_call_has_broken() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let mut watch = watch(&client, "", WatchOptions::default()).await;
    for key in ["a", "b", "c"] {
        client.put(key, "").await.unwrap();
        cluster.kill_sessions();
        assert_eq!(next_key(&mut watch).await, key);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unread_watch_delays_no_other_and_loses_nothing() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let mut unread = watch(&client, "", WatchOptions::default()).await;
    let mut read = watch(&client, "", WatchOptions::default()).await;
    for number in 0..12 {
        client.put(number.to_string(), vec![0; 1 << 20]).await.unwrap();
        assert_eq!(next_key(&mut read).await, number.to_string());
    }
    for number in 0..12 {
        assert_eq!(next_key(&mut unread).await, number.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_too_far_behind_fails_instead_of_skipping() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let mut watch = watch(&client, "", WatchOptions::default()).await;
    cluster.set_down(Some(KvError::unavailable("down")));
    cluster.kill_sessions();
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.set_horizon(Timestamp::MAX);
    cluster.set_down(None);
    let error = loop {
        if let Err(error) = watch.next().await {
            break error;
        }
    };
    assert!(
        matches!(error, Error::Kv(KvError::SnapshotTooOld { .. })),
        "{error}"
    );
    assert_eq!(watch.next().await, Err(error));
}

//! More operations in flight than the server accepts.

use std::time::Duration;

use meridian_client::fake::{FakeCluster, Fault};
use meridian_client::{Client, Error, KvError, RetryBudget, TxnOptions};

/// A client with a queue timeout of zero, whose only slot is taken by an operation that is never
/// answered.
async fn busy(cluster: &FakeCluster, budget: RetryBudget) -> (Client, tokio::task::JoinHandle<()>) {
    cluster.set_operations(1);
    cluster.inject([Fault::Silence]);
    let builder = Client::builder().patience(Duration::ZERO).retry_budget(budget);
    let client = cluster.client_with(builder);
    let silent = client.clone();
    let task = tokio::spawn(async move {
        let _ = silent.put("silent", "1").await;
    });
    while cluster.counters().commits < 1 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    (client, task)
}

fn is_refused(error: &Error) -> bool {
    matches!(error, Error::Refused(KvError::Overloaded { .. })) && error.is_definite() && error.is_retryable()
}

#[tokio::test]
async fn without_patience_an_operation_is_refused_at_once_and_neither_sent_nor_retried() {
    let cluster = FakeCluster::new();
    let budget = RetryBudget {
        capacity: 1.0,
        per_success: 0.0,
        per_second: 0.0,
    };
    let (client, silent) = busy(&cluster, budget).await;
    let mut runs = 0;
    for _ in 0..20 {
        let error = client.put("k", "1").await.unwrap_err();
        assert!(is_refused(&error), "{error:?}");
        let error = client.transact(|txn| {
            runs += 1;
            async move { txn.put("k", "2").await }
        });
        assert!(is_refused(&error.await.unwrap_err()));
    }
    assert_eq!(runs, 0, "no transaction was begun");
    assert_eq!((cluster.counters().commits, cluster.counters().begun), (1, 0));
    // The retry budget is still there for refusals by the server.
    silent.abort();
    let _ = silent.await;
    let again = KvError::overloaded("commits", Duration::from_millis(1));
    cluster.inject([Fault::Refuse(again)]);
    client.put("k", "3").await.unwrap();
    assert_eq!(client.get("k").await.unwrap().as_deref(), Some(&b"3"[..]));
}

#[tokio::test]
async fn an_open_transaction_waits_for_a_slot_and_commits() {
    let cluster = FakeCluster::new();
    let client = cluster.client_with(Client::builder().patience(Duration::ZERO));
    client.put("k", "1").await.unwrap();
    drop(client);
    cluster.set_operations(1);
    let client = cluster.client_with(Client::builder().patience(Duration::ZERO));
    let txn = client.begin(TxnOptions::default()).await.unwrap();
    txn.put("k", "2").await.unwrap();
    assert!(txn.get("k").await.unwrap().is_some());
    cluster.inject([Fault::Silence]);
    let before = cluster.counters().commits;
    let silent = client.clone();
    let silent = tokio::spawn(async move { silent.put("silent", "1").await });
    while cluster.counters().commits == before {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(is_refused(&client.get("k").await.unwrap_err()));
    let (committed, ()) = tokio::join!(
        async {
            assert!(txn.get("k").await.unwrap().is_some());
            txn.commit().await
        },
        async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            silent.abort();
        }
    );
    committed.unwrap();
    assert_eq!(client.get("k").await.unwrap().as_deref(), Some(&b"2"[..]));
}

#[tokio::test]
async fn a_caller_that_retries_in_a_loop_lets_other_tasks_run() {
    let cluster = FakeCluster::new();
    let (client, silent) = busy(&cluster, RetryBudget::default()).await;
    let stubborn = tokio::spawn(async move {
        for _ in 0..1_000_000 {
            if client.put("k", "1").await.is_ok() {
                return true;
            }
        }
        false
    });
    // This runs in the same thread.
    tokio::time::sleep(Duration::from_millis(5)).await;
    silent.abort();
    assert!(stubborn.await.unwrap(), "no slot came back");
}

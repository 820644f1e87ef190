//! Transactions of a local SQL engine that read before the query processor begins them.

use bytes::Bytes;
use meridian_client::{Client, KvError, Resumable, Timestamp, TxnOptions, Write};
use meridian_types::{ClusterVersion, KeyRange};
use tonic::service::Routes;

use crate::cluster::Cluster;

/// A deferred transaction that has found no key `a`, which another one has written since.
async fn overtaken() -> (Cluster, Resumable) {
    let cluster = Cluster::with_storage(&[KeyRange::all()]).await;
    let cluster = cluster.with_version(ClusterVersion::LARGE_TRANSACTIONS);
    cluster.world.core().has_shortcut = true;
    let mut routes = Routes::builder();
    cluster.started.service.register(&mut routes);
    let builder = Client::builder().sessions(1).changes_tables();
    let client = builder.transport("qp", routes.routes()).connect().await.unwrap();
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

//! Commits that carry their writes and checks. A remote client, which sends them one by one, must
//! get the same results.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures::poll;
use meridian_client::{Client, KvError, Resumable, Timestamp, TxnOptions, Write};
use meridian_query::Config;
use meridian_rpc::v1::CheckRequest;
use meridian_types::limits::{MAX_TXN_KEYS, MAX_VALUE_BYTES};
use tonic::Request;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::cluster::{Cluster, test_config};

async fn begin(cluster: &Cluster, is_local: bool, options: TxnOptions) -> Resumable {
    let mut routes = Routes::builder();
    cluster.started.service.register(&mut routes);
    let transport = InterceptedService::new(routes.routes(), move |mut request: Request<()>| {
        if !is_local {
            request.extensions_mut().clear();
        }
        Ok(request)
    });
    let builder = Client::builder().sessions(1).changes_tables();
    let client = builder.transport("qp", transport).connect().await.unwrap();
    client.begin_resumable(options).await.unwrap()
}

fn put(key: &str, value: &str) -> Write {
    Write {
        key: key.into(),
        value: Some(value.to_owned().into()),
    }
}

fn check(since: Timestamp, key: &'static str) -> Vec<CheckRequest> {
    vec![CheckRequest {
        since: since.0,
        keys: vec![key.into()],
        spans: Vec::new(),
    }]
}

#[tokio::test(start_paused = true)]
async fn the_last_write_of_each_key_counts() {
    for is_local in [true, false] {
        for (buffered, carried) in [
            (vec![], vec![put("a", "1"), put("z", "2")]),
            (vec![], vec![put("z", "2"), put("a", "1")]),
            (vec![], vec![put("a", "0"), put("a", "1"), put("z", "2")]),
            (vec!["a", "z"], vec![put("z", "2")]),
        ] {
            let cluster = Cluster::with_ranges(&["m"]).await.with_locks();
            let txn = begin(&cluster, is_local, TxnOptions::default()).await;
            for key in buffered {
                txn.attach().await.unwrap().put(key, "1").await.unwrap();
            }
            let at = txn.commit_with(carried, Vec::new()).await.unwrap().timestamp;
            let stored = [b"a", b"z"].map(|key| cluster.world.core().read(key, at).value.unwrap());
            assert_eq!(stored, ["1", "2"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_keeps_its_checks_while_it_waits_behind_a_read() {
    for is_local in [true, false] {
        let cluster = Cluster::start().await.with_locks();
        let txn = begin(&cluster, is_local, TxnOptions::default()).await;
        let reader = txn.attach().await.unwrap();
        let mut read = pin!(reader.get("a"));
        assert!(poll!(&mut read).is_pending());
        txn.commit_with(vec![put("a", "1")], check(Timestamp(7), "b"))
            .await
            .unwrap();
        assert_eq!(read.await.unwrap(), None);
        let earlier = cluster.world.core().requests.0.pop().unwrap().earlier.remove(0);
        assert_eq!((earlier.since, earlier.keys), (7, vec!["b".into()]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_write_or_check_fails_the_whole_commit() {
    let config = Config {
        max_buffered_bytes: 4 * MAX_VALUE_BYTES,
        ..test_config()
    };
    let cluster = Cluster::with(config).await.with_locks();
    let many = |count: usize, bytes: usize| -> Vec<_> {
        (0..count)
            .map(|key| put(&format!("{key:06}"), &"v".repeat(bytes)))
            .collect()
    };
    for is_local in [true, false] {
        let refusal = async |options, writes, checked| {
            let txn = begin(&cluster, is_local, options).await;
            let committed = txn.commit_with(writes, check(Timestamp(7), checked)).await;
            committed.unwrap_err().kv().unwrap().clone()
        };
        let usual = TxnOptions::default();
        for writes in [many(MAX_TXN_KEYS + 1, 1), many(1, MAX_VALUE_BYTES + 1)] {
            let error = refusal(usual, writes, "b").await;
            assert!(matches!(error, KvError::LimitExceeded { .. }), "{error}");
        }
        for (written, checked) in [("", "b"), ("a", "")] {
            let error = refusal(usual, vec![put(written, "1")], checked).await;
            assert!(matches!(error, KvError::Invalid { .. }), "{error}");
        }
        let error = refusal(usual, many(5, MAX_VALUE_BYTES), "b").await;
        assert!(matches!(error, KvError::Overloaded { .. }), "{error}");
        let error = refusal(TxnOptions::read_only(), many(1, 1), "b").await;
        assert!(matches!(error, KvError::ReadOnly), "{error}");
    }
    assert_eq!(cluster.world.core().records, 0);
}

#[tokio::test(start_paused = true)]
async fn a_remote_commit_can_be_dropped_while_its_writes_are_sent() {
    let cluster = Cluster::start().await.with_locks();
    let is_reported = AtomicBool::new(false);
    let report = || is_reported.store(true, Relaxed);
    // More than the session's queue holds.
    let writes = (0..2_000).map(|key| put(&format!("{key:04}"), "1")).collect();
    let txn = begin(&cluster, false, TxnOptions::default()).await;
    let mut commit = Box::pin(txn.commit_reporting(writes, Vec::new(), &report));
    assert!(poll!(&mut commit).is_pending());
    drop(commit);
    assert!(!is_reported.load(Relaxed));
    assert!(txn.commit().await.is_err(), "some of its writes are missing");
    assert_eq!(cluster.world.core().records, 0);

    for is_local in [true, false] {
        let txn = begin(&cluster, is_local, TxnOptions::default()).await;
        let mut commit = Box::pin(txn.commit_reporting(vec![put("a", "1")], Vec::new(), &report));
        assert!(poll!(&mut commit).is_pending());
        assert!(is_reported.swap(false, Relaxed));
        commit.await.unwrap();
    }
}

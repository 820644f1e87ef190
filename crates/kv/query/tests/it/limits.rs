//! Tests that every limit is enforced and named in the error, and that resources are returned.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_clock::ManualClock;
use meridian_query::Config;
use meridian_rpc::KvError;
use meridian_rpc::v1::{BeginRequest, ExecuteRequest, Mutation, PutRequest};
use meridian_types::{ClusterVersion, Timestamp};

use crate::cluster::{Cluster, Txn, execute, outcome, test_config};

async fn put(txn: &mut Txn, key: usize, value: usize) -> Result<(), KvError> {
    let request = PutRequest {
        transaction: txn.handle(),
        key: Bytes::from(vec![b'k'; key]),
        value: Bytes::from(vec![b'v'; value]),
    };
    let put = txn.client.put(request).await;
    put.map(drop)
        .map_err(|status| KvError::from_status(&status).expect("ours"))
}

fn limit(error: &KvError) -> (&str, u64, u64) {
    match error {
        KvError::LimitExceeded { limit, allowed, got } => (limit, *allowed, *got),
        other => panic!("{other}"),
    }
}

#[tokio::test(start_paused = true)]
async fn limits_are_named() {
    let cluster = Cluster::start().await;
    let mut txn = cluster.begin().await;
    assert!(matches!(put(&mut txn, 0, 1).await, Err(KvError::Invalid { .. })));
    put(&mut txn, 16_384, 1 << 20).await.unwrap();
    let error = put(&mut txn, 16_385, 1).await.unwrap_err();
    assert_eq!(limit(&error), ("key length in bytes", 16_384, 16_385));
    let error = put(&mut txn, 1, (1 << 20) + 1).await.unwrap_err();
    assert_eq!(limit(&error), ("value length in bytes", 1 << 20, (1 << 20) + 1));
    for key in 10..18 {
        put(&mut txn, key, 1 << 20).await.unwrap();
    }
    let error = put(&mut txn, 20, 1 << 20).await.unwrap_err();
    assert_eq!(limit(&error).0, "bytes written by the transaction");
    // A refused write changes nothing, and the transaction continues.
    txn.commit().await.unwrap();
    assert_eq!(cluster.world.core().versions.len(), 9);
    assert_eq!(cluster.figure("bytes_held"), 0);
}

#[tokio::test(start_paused = true)]
async fn values_may_have_2_mib_from_cluster_version_15() {
    let mut cluster = Cluster::start().await;
    for (version, bytes) in [(14, 1 << 20), (15, 2 << 20)] {
        cluster = cluster.with_version(ClusterVersion(version));
        let mut txn = cluster.begin().await;
        put(&mut txn, 1, bytes).await.unwrap();
        let error = put(&mut txn, 1, bytes + 1).await.unwrap_err();
        assert_eq!(limit(&error).1, bytes as u64);
    }
}

/// gRPC clients accept 4 MiB in one message by default, and reads may return more. A client that
/// cannot receive the answer would not learn that its writes were committed.
#[tokio::test(start_paused = true)]
async fn writes_are_not_committed_when_their_client_cannot_receive_the_answer() {
    let cluster = Cluster::start().await;
    let mut txn = cluster.begin().await;
    for key in 1..=5 {
        put(&mut txn, key, 1 << 20).await.unwrap();
    }
    txn.commit().await.unwrap();
    let request = |reads: usize, max_answer_bytes| ExecuteRequest {
        reads: (1..=reads).map(|key| Bytes::from(vec![b'k'; key])).collect(),
        mutations: vec![Mutation {
            key: "written".into(),
            value: Some("1".into()),
        }],
        max_answer_bytes,
        ..ExecuteRequest::default()
    };
    let mut client = cluster.client();
    for (reads, max_bytes) in [(4, 0), (5, 0), (5, 5 << 20)] {
        let refused = execute(&mut client, request(reads, max_bytes)).await.unwrap_err();
        let KvError::Invalid { what } = &refused else {
            panic!("{refused}");
        };
        assert!(what.contains("nothing was written"), "{what}");
        assert!(what.contains("max_answer_bytes"), "{what}");
        assert_eq!(cluster.world.core().records, 1);
    }
    // The message suggests reading fewer keys or accepting a larger message. Both work.
    execute(&mut client, request(3, 0)).await.unwrap();
    let max_bytes = 6 << 20;
    let mut client = client.max_decoding_message_size(max_bytes);
    let executed = execute(&mut client, request(5, max_bytes as u64)).await.unwrap();
    assert_eq!(executed.values.len(), 5);
    let told = outcome(&mut client, executed.token.unwrap()).await.unwrap();
    assert_eq!(told.commit_timestamp, executed.commit_timestamp);
}

#[tokio::test(start_paused = true)]
async fn transactions_and_memory_are_limited_over_all_clients() {
    let config = Config {
        max_open_transactions: 3,
        max_buffered_bytes: 1 << 20,
        ..test_config()
    };
    let cluster = Cluster::with(config).await;
    let mut txns = Vec::new();
    for _ in 0..3 {
        txns.push(cluster.begin().await);
    }
    let status = cluster.client().begin(BeginRequest::default()).await.unwrap_err();
    let error = KvError::from_status(&status).unwrap();
    assert!(matches!(error, KvError::Overloaded { .. }) && error.retry_after() > Some(Duration::ZERO));
    txns.pop().unwrap().rollback().await.unwrap();
    txns.push(cluster.begin().await);

    put(&mut txns[0], 1, 600_000).await.unwrap();
    assert!(matches!(
        put(&mut txns[1], 1, 600_000).await,
        Err(KvError::Overloaded { .. })
    ));
    txns[0].rollback().await.unwrap();
    put(&mut txns[1], 1, 600_000).await.unwrap();
    txns[1].commit().await.unwrap();
    assert_eq!(cluster.figure("bytes_held"), 0);
}

#[tokio::test(start_paused = true)]
async fn idle_and_old_transactions_are_rolled_back_with_the_reason() {
    let config = Config {
        idle_timeout_ms: 100,
        max_age_ms: 400,
        ..test_config()
    };
    let cluster = Cluster::with(config).await;
    let mut idle = cluster.begin().await;
    let mut busy = cluster
        .begin_with(BeginRequest {
            idle_timeout_ms: 10_000,
            ..BeginRequest::default()
        })
        .await;
    idle.put("a", "1").await.unwrap();
    tokio::time::sleep(Duration::from_millis(250)).await;
    let error = idle.commit().await.unwrap_err();
    assert!(
        matches!(&error, KvError::Aborted { why } if why.contains("it was not used")),
        "{error}"
    );
    assert!(matches!(idle.get("a").await, Err(KvError::Aborted { .. })));
    busy.put("a", "1").await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    let error = busy.put("b", "1").await.unwrap_err();
    assert!(
        matches!(&error, KvError::Aborted { why } if why.contains("begin again")),
        "{error}"
    );
    assert_eq!(cluster.figure("transactions_open"), 0);
    assert_eq!(cluster.figure("bytes_held"), 0);
    assert_eq!(cluster.world.core().records, 0);
}

#[tokio::test(start_paused = true)]
async fn a_limited_number_of_ended_transactions_is_remembered() {
    let cluster = Cluster::with(Config {
        finished_transactions: 2,
        ..test_config()
    })
    .await;
    let mut txns = Vec::new();
    for _ in 0..4 {
        let mut txn = cluster.begin().await;
        txn.put("a", "1").await.unwrap();
        txn.commit().await.unwrap();
        txns.push(txn);
    }
    assert!(matches!(
        txns[0].commit().await,
        Err(KvError::TransactionNotFound { .. })
    ));
    assert!(txns[3].commit().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_execute_is_remembered_by_its_token_unless_it_has_failed() {
    let cluster = Cluster::with(Config {
        finished_transactions: 1,
        ..test_config()
    })
    .await;
    let run = async |id: u8, key: &'static str| {
        let request = ExecuteRequest {
            txn_id: vec![id; 16].into(),
            mutations: vec![Mutation {
                key: key.into(),
                value: None,
            }],
            ..Default::default()
        };
        execute(&mut cluster.client(), request).await
    };
    let first = run(1, "a").await.unwrap();
    assert!(matches!(run(2, "").await, Err(KvError::Invalid { .. })));
    let Err(KvError::OutcomeUnknown { token }) = run(1, "a").await else {
        panic!("the failed call has displaced the commit");
    };
    assert_eq!(Some(token.into()), first.token);
    run(2, "a").await.unwrap();
    assert!(
        matches!(run(1, "").await, Err(KvError::Invalid { .. })),
        "forgotten"
    );
}

#[tokio::test(start_paused = true)]
async fn calls_that_only_read_displace_no_remembered_transaction() {
    let cluster = Cluster::with(Config {
        finished_transactions: 1,
        ..test_config()
    })
    .await;
    let mut txn = cluster.begin().await;
    txn.put("a", "1").await.unwrap();
    txn.commit().await.unwrap();
    let read = ExecuteRequest {
        txn_id: vec![7; 16].into(),
        reads: vec!["a".into()],
        ..Default::default()
    };
    for _ in 0..2 {
        let answer = cluster.client().execute(read.clone()).await.unwrap().into_inner();
        assert_eq!(answer.values[0].value.as_deref(), Some(&b"1"[..]));
    }
    assert!(txn.commit().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn new_transactions_are_refused_while_the_clock_is_not_trusted() {
    let clock = Arc::new(ManualClock::new(
        Timestamp(10_000_000_000),
        Duration::from_secs(2),
    ));
    let cluster = Cluster::with_clock(test_config(), clock).await;
    let status = cluster.client().begin(BeginRequest::default()).await.unwrap_err();
    assert!(
        matches!(KvError::from_status(&status), Some(KvError::Unavailable { what, .. }) if what.contains("clock"))
    );
    assert!(!cluster.started.service.is_ready());
}

#[tokio::test(start_paused = true)]
async fn handles_of_other_nodes_are_refused() {
    let cluster = Cluster::start().await;
    let mut txn = cluster.begin().await;
    let other = meridian_rpc::handle::TxnHandle {
        node: "elsewhere".into(),
        ..meridian_rpc::handle::TxnHandle::decode(&txn.handle()).unwrap()
    };
    txn.begun.transaction = other.encode();
    assert!(matches!(
        txn.get("a").await,
        Err(KvError::TransactionNotFound { .. })
    ));
    txn.begun.transaction = "rubbish".into();
    assert!(matches!(txn.get("a").await, Err(KvError::Invalid { .. })));
}

#[tokio::test(start_paused = true)]
async fn shutdown_refuses_new_transactions_and_lets_open_ones_end() {
    let mut cluster = Cluster::start().await;
    let mut txn = cluster.begin().await;
    let mut left = cluster.begin().await;
    txn.put("a", "1").await.unwrap();
    cluster.shutdown.cancel();
    tokio::time::sleep(Duration::from_millis(20)).await;
    let status = cluster.client().begin(BeginRequest::default()).await.unwrap_err();
    assert!(matches!(
        KvError::from_status(&status),
        Some(KvError::Unavailable { .. })
    ));
    txn.commit().await.unwrap();
    tokio::time::timeout(Duration::from_secs(2), &mut cluster.started.stopped)
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(matches!(left.commit().await, Err(KvError::Aborted { .. })));
}

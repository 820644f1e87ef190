//! Tests sessions whose client is in the same process, and runs operations in its own tasks.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{FutureExt, poll};
use meridian_client::{Client, KvError, Locker, TxnOptions};
use meridian_query::Config;
use meridian_rpc::v1::lock_request::Action;
use meridian_types::{ClusterVersion, Key, KeyRange, Lock, LockMode, LockRequest, LockWait, LockerId};
use tokio::task::unconstrained;
use tonic::service::Routes;

use crate::cluster::{Cluster, test_config};
use crate::world::ReadScript;

async fn connect(cluster: &Cluster) -> Client {
    let mut routes = Routes::builder();
    cluster.started.service.register(&mut routes);
    let builder = Client::builder().sessions(1).transport("qp", routes.routes());
    builder.connect().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn operations_that_need_not_wait_need_no_other_task() {
    let cluster = Cluster::start().await;
    let client = connect(&cluster).await;
    let work = async {
        let txn = client.begin(TxnOptions::default()).await.unwrap();
        txn.put("a", "1").await.unwrap();
        assert_eq!(txn.get("a").await.unwrap().unwrap(), "1");
        assert_eq!(cluster.figure("transactions_open"), 1);
    };
    assert!(work.now_or_never().is_some());
    assert_eq!(cluster.figure("transactions_open"), 0);
}

#[tokio::test(start_paused = true)]
async fn loops_of_ready_operations_yield() {
    let cluster = Cluster::start().await;
    let txn = connect(&cluster)
        .await
        .begin(TxnOptions::default())
        .await
        .unwrap();
    for writes in [true, false] {
        let other = tokio::spawn(async {});
        for _ in 0..500 {
            if writes {
                txn.put("a", "1").await.unwrap();
            } else {
                txn.get("a").await.unwrap();
            }
        }
        assert!(other.is_finished(), "writes: {writes}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_its_caller_does_not_poll_ends_before_the_commit() {
    let cluster = Cluster::start().await;
    cluster.world.put("a", "old");
    let txn = connect(&cluster)
        .await
        .begin(TxnOptions::default())
        .await
        .unwrap();
    let reader = txn.clone();
    let mut read = pin!(reader.get("a"));
    assert!(poll!(&mut read).is_pending());
    txn.put("a", "new").await.unwrap();
    txn.commit().await.unwrap();
    assert_eq!(read.now_or_never().unwrap().unwrap().unwrap(), "old");
}

#[tokio::test(start_paused = true)]
async fn the_backlog_of_a_full_session_is_bounded_and_keeps_its_order() {
    let config = Config {
        session_operations: 1,
        ..test_config()
    };
    let cluster = Cluster::with(config).await;
    let txn = connect(&cluster)
        .await
        .begin(TxnOptions::default())
        .await
        .unwrap();
    assert!(txn.get("a").now_or_never().is_none());
    let is_queued = |number: &u32| {
        unconstrained(txn.put("a", number.to_string()))
            .now_or_never()
            .is_some()
    };
    assert_eq!((1..5_000).take_while(is_queued).count(), 1_024);
    assert_eq!(txn.get("a").await.unwrap().unwrap(), "1024");
}

#[tokio::test(start_paused = true)]
async fn the_end_of_the_query_processor_fails_waiting_and_later_operations() {
    let config = Config {
        drain_ms: 0,
        ..test_config()
    };
    let cluster = Cluster::with(config).await;
    for node in ["st-1", "st-2"] {
        let script = [ReadScript::Slow(Duration::from_secs(600))];
        cluster.world.core().reads.insert(node, script.into());
    }
    let client = connect(&cluster).await;
    let reader = client.begin(TxnOptions::default()).await.unwrap();
    let writer = client.begin(TxnOptions::default()).await.unwrap();
    writer.put("a", "1").await.unwrap();
    cluster.shutdown.cancel();
    for error in [
        reader.get("a").await.unwrap_err(),
        writer.commit().await.unwrap_err(),
    ] {
        assert!(matches!(error.kv(), Some(KvError::Aborted { .. })), "{error}");
    }
    assert_eq!(cluster.world.core().records, 0);
}

/// Each caller has a session of its own, whose task nothing else would wake.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_answer_that_arrives_during_the_handover_is_not_lost() {
    let cluster = Cluster::start().await;
    cluster.world.put("a", "1");
    let mut callers = Vec::new();
    for _ in 0..4 {
        let txn = connect(&cluster)
            .await
            .begin(TxnOptions::default())
            .await
            .unwrap();
        let reads = async move {
            for _ in 0..300 {
                assert_eq!(txn.get("a").await.unwrap().unwrap(), "1");
            }
        };
        // A worker would keep the tasks that it wakes until the handover has ended.
        let runtime = tokio::runtime::Handle::current();
        callers.push(tokio::task::spawn_blocking(move || runtime.block_on(reads)));
    }
    try_join_all(callers).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stateless_read_counts_against_the_limit_of_transactions() {
    let config = Config {
        max_open_transactions: 1,
        ..test_config()
    };
    let cluster = Cluster::with(config).await;
    cluster.world.put("a", "1");
    let client = connect(&cluster).await;
    let mut read = pin!(client.get("a"));
    assert!(poll!(&mut read).is_pending());
    assert_eq!(cluster.figure("transactions_open"), 1);
    let _refused = client.get("a").now_or_never();
    assert_eq!(cluster.figure("refused_overloaded"), 1);
    assert_eq!(read.await.unwrap().unwrap(), "1");
    assert_eq!(cluster.figure("transactions_open"), 0);
}

#[tokio::test(start_paused = true)]
async fn an_immediate_read_sees_the_present_or_an_earlier_snapshot_until_the_node_drains() {
    let cluster = Cluster::with_storage(&[KeyRange::all()]).await;
    cluster.world.core().has_shortcut = true;
    let client = connect(&cluster).await;
    let read = |at| client.read_now(&[Bytes::from("a")], at);
    // The shortcut comes with the stream to storage, which this opens.
    assert_eq!(client.get("a").await.unwrap(), None);
    let (_, before) = read(None).unwrap();
    cluster.world.until(|_| cluster.clock.now().latest > before).await;
    client.put("a", "1").await.unwrap();
    assert_eq!(read(None).unwrap().0, [Some(Bytes::from("1"))]);
    assert_eq!(read(Some(before)), Some((vec![None], before)));
    assert_eq!(client.read_now(&[Bytes::new()], None), None);
    cluster.shutdown.cancel();
    assert_eq!(read(None), None);
}

#[tokio::test(start_paused = true)]
async fn a_request_about_locks_overtakes_none_of_its_locker() {
    // A release does not await a far owner, so it can end in the caller's task.
    let config = Config {
        far_adjudicators: vec!["adj".into()],
        await_far_owners: false,
        ..test_config()
    };
    let cluster = Cluster::with(config).await.with_locks();
    let client = connect(&cluster).await;
    let [locker, other] = [1, 2].map(|session| client.locker(LockerId { session, scope: 0 }));
    let request = |key: &'static str| LockRequest {
        locks: vec![Lock {
            key: Key::from(key),
            mode: LockMode::ForUpdate,
        }],
        watched: Vec::new(),
        wait: LockWait::Patiently,
        is_firm: false,
    };
    let releases_at_once = |locker: &Locker| {
        unconstrained(locker.unlock_unawaited(None))
            .now_or_never()
            .is_some()
    };
    locker.lock(request("a")).await.unwrap();
    other.lock(request("b")).await.unwrap();

    let mut earlier = Box::pin(unconstrained(locker.lock(request("c"))));
    assert!(poll!(&mut earlier).is_pending());
    assert!(releases_at_once(&other));
    assert!(!releases_at_once(&locker));
    locker.lock(request("a")).await.unwrap();

    let received = cluster.world.core().locks.clone();
    let actions: Vec<Action> = received
        .iter()
        .filter(|(_, sent)| sent.action() != Action::Renew && sent.locks.iter().any(|lock| lock.key == "a"))
        .map(|(_, sent)| sent.action())
        .collect();
    assert_eq!(
        actions,
        [Action::WaitPatiently, Action::Release, Action::WaitPatiently]
    );
}

#[tokio::test(start_paused = true)]
async fn an_immediate_read_of_a_transaction_needs_a_fixed_snapshot_and_no_writes() {
    let cluster = Cluster::with_storage(&[KeyRange::all()])
        .await
        .with_version(ClusterVersion::LARGE_TRANSACTIONS);
    cluster.world.core().has_shortcut = true;
    let mut routes = Routes::builder();
    cluster.started.service.register(&mut routes);
    let builder = Client::builder().sessions(1).transport("qp", routes.routes());
    let client = builder.changes_tables().connect().await.unwrap();
    let txn = client.begin_resumable(TxnOptions::default()).await.unwrap();
    let keys = [Bytes::from("a")];
    assert_eq!(txn.get_now(&keys), None);
    txn.batch_get(&keys).await.unwrap();
    let first = txn.snapshot().unwrap();
    cluster.world.until(|_| cluster.clock.now().latest > first).await;
    client.put("a", "1").await.unwrap();
    assert_eq!(txn.get_now(&keys), Some(vec![None]));

    txn.refresh(first).await.unwrap();
    assert_eq!(txn.get_now(&keys), None);
    txn.batch_get(&keys).await.unwrap();
    assert_eq!(txn.get_now(&keys), Some(vec![Some(Bytes::from("1"))]));
    txn.attach().await.unwrap().put("a", "2").await.unwrap();
    assert_eq!(txn.get_now(&keys), None);
}

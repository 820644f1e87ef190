//! Transactions of a local SQL engine that read before the query processor begins them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::poll;
use meridian_client::{
    Client, CommitOptions, KvError, Outcome, Resumable, ScanOptions, Timestamp, TxnOptions, Write,
};
use meridian_clock::ManualClock;
use meridian_query::Config;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::{CheckRequest, KeySpan};
use meridian_types::limits::MAX_TXN_READS;
use meridian_types::{ClusterVersion, Key, KeyRange, Lock, LockMode, LockRequest, LockWait, LockerId};
use tonic::service::Routes;

use crate::cluster::{Cluster, test_config};
use crate::world::{ReadScript, Script, Then};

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

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
async fn a_deferred_transaction_keeps_its_min_start_and_is_suspended_by_a_drain() {
    let (cluster, txn) = overtaken().await;
    txn.refresh(Timestamp::MAX).await.unwrap();
    assert_eq!(txn.get_now(&[Bytes::from("a")]), None);
    assert!(!txn.is_suspended());
    cluster.shutdown.cancel();
    cluster.world.until(|_| txn.is_suspended()).await;
}

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
async fn a_first_run_does_not_count_as_begun_with_its_id() {
    let (cluster, client) = connect(Cluster::with_storage(&[KeyRange::all()]).await).await;
    let txn = client.begin_resumable(TxnOptions::default()).await.unwrap();
    txn.commit_with(deletion(), Vec::new()).await.unwrap();
    let committed = cluster.world.core().requests.0.pop().unwrap();
    assert_eq!((committed.first_start, committed.attempt.unwrap().number), (0, 1));
}

/// A deferred transaction with a snapshot, so that its commit carries its `Begin`.
fn with_snapshot(client: &Client, options: TxnOptions) -> Resumable {
    let txn = client.begin_deferred(options).unwrap();
    txn.get_now(&[]);
    assert!(txn.snapshot().is_some());
    txn
}

#[tokio::test(start_paused = true)]
async fn a_deferred_commit_in_doubt_is_applied_once_under_the_id_of_its_token() {
    for script in [Script::LoseRequest, Script::LoseReply, Script::Unknown] {
        let (cluster, client) = connect_as_is(Cluster::start().await).await;
        cluster.world.script([script]);
        let txn = with_snapshot(&client, TxnOptions::default());
        let start = txn.snapshot().unwrap();
        let committed = txn.commit_with(deletion(), Vec::new()).await.unwrap();
        let outcome = client.outcome(committed.token).await.unwrap();
        assert!(matches!(outcome, Outcome::Committed(at) if at == committed.timestamp));
        let core = cluster.world.core();
        assert_eq!((core.records, committed.token.start), (1, start));
        for (attempt, from) in &core.attempts {
            assert_eq!((attempt.txn, *from), (committed.token.txn, start));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_deferred_commit_outlives_its_caller() {
    let (cluster, client) = connect_as_is(Cluster::start().await).await;
    let txn = with_snapshot(&client, TxnOptions::default());
    let mut commit = Box::pin(txn.commit_with(deletion(), Vec::new()));
    assert!(poll!(&mut commit).is_pending());
    assert_eq!(cluster.figure("transactions_open"), 1);
    drop(commit);
    drop(txn);
    cluster
        .world
        .until(|_| cluster.figure("transactions_open") == 0)
        .await;
    assert_eq!(cluster.world.core().records, 1);
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_a_deferred_commit() {
    let config = Config {
        drain_ms: 60_000,
        ..test_config()
    };
    let (cluster, client) = connect_as_is(Cluster::with(config).await).await;
    cluster.world.script([Script::Slow(Duration::from_millis(100))]);
    let txn = with_snapshot(&client, TxnOptions::default());
    let mut commit = Box::pin(txn.commit_with(deletion(), Vec::new()));
    assert!(poll!(&mut commit).is_pending());
    cluster.shutdown.cancel();
    commit.await.unwrap();
    assert_eq!(cluster.world.core().records, 1);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_does_not_report_an_applied_deferred_commit_as_aborted() {
    let config = Config {
        drain_ms: 0,
        ..test_config()
    };
    let (cluster, client) = connect_as_is(Cluster::with(config).await).await;
    cluster.world.script([Script::Decided(Then::Silent)]);
    let options = TxnOptions {
        deadline: Some(Duration::from_secs(1)),
        ..TxnOptions::default()
    };
    let txn = with_snapshot(&client, options);
    let mut commit = Box::pin(txn.commit_with(deletion(), Vec::new()));
    assert!(poll!(&mut commit).is_pending());
    cluster.world.until(|core| core.records == 1).await;
    cluster.shutdown.cancel();
    let token = match commit.await {
        Ok(committed) => committed.token,
        Err(error) => error.token().unwrap_or_else(|| panic!("{error}")),
    };
    let (attempt, start) = cluster.world.core().attempts[0];
    assert_eq!((token.txn, token.start), (attempt.txn, start));
}

#[tokio::test(start_paused = true)]
async fn a_deferred_commit_ends_its_locks_only_if_it_succeeds() {
    for conflicts in [false, true] {
        let (cluster, client) = connect_as_is(Cluster::start().await).await;
        let txn = with_snapshot(&client, TxnOptions::default());
        if conflicts {
            let start = txn.snapshot().unwrap();
            cluster.world.until(|_| cluster.clock.now().latest > start).await;
            cluster.world.put("a", "1");
        }
        let locker = client.locker(LockerId { session: 1, scope: 0 });
        let request = LockRequest {
            locks: vec![Lock {
                key: Key::from("a"),
                mode: LockMode::ForUpdate,
            }],
            watched: Vec::new(),
            wait: LockWait::Patiently,
            is_firm: false,
        };
        locker.lock(request).await.unwrap();
        let mut options = CommitOptions::default();
        options.locker = Some(locker.clone());
        txn.set_commit_options(options);
        assert_eq!(txn.commit_with(deletion(), Vec::new()).await.is_err(), conflicts);
        locker.unlock_all().await;
        let core = cluster.world.core();
        let was_sent = |action: Action| core.locks.iter().any(|(_, sent)| sent.action() == action);
        // A renewal may have taken the lock again.
        assert!(was_sent(Action::Release) == conflicts || was_sent(Action::Renew));
    }
}

#[tokio::test(start_paused = true)]
async fn many_checks_fit_if_a_later_range_covers_them() {
    let (cluster, client) = connect_as_is(Cluster::start().await).await;
    let txn = with_snapshot(&client, TxnOptions::default());
    let narrow = (0..=MAX_TXN_READS).map(|number| KeySpan {
        start: format!("k{number:06}a").into(),
        end: format!("k{number:06}b").into(),
    });
    let wide = KeySpan {
        start: "k".into(),
        end: "l".into(),
    };
    let check = CheckRequest {
        since: txn.snapshot().unwrap().0,
        keys: Vec::new(),
        spans: narrow.chain([wide]).collect(),
    };
    txn.commit_with(deletion(), vec![check]).await.unwrap();
    assert_eq!(cluster.world.core().requests.0[0].reads.len(), 1);
}

const STALL: ReadScript = ReadScript::Slow(Duration::from_secs(600));

/// Two storage nodes that hold key `a`. The preferred one treats its next reads as the script says.
async fn with_faulty_storage(read_attempt_ms: u64, script: ReadScript) -> (Cluster, Client) {
    let config = Config {
        read_attempt_ms,
        hedge_percent: 0,
        ..test_config()
    };
    let (cluster, client) = connect_as_is(Cluster::with(config).await).await;
    client.put("a", "1").await.unwrap();
    client.get("a").await.unwrap();
    let preferred = *cluster.world.core().answered.keys().next().unwrap();
    cluster.world.core().reads.insert(preferred, [script; 10].into());
    (cluster, client)
}

#[tokio::test(start_paused = true)]
async fn a_first_read_fails_over_without_a_transaction() {
    for script in [ReadScript::Break, ReadScript::Unavailable, STALL] {
        let (cluster, client) = with_faulty_storage(300, script).await;
        let txn = client.begin_deferred(TxnOptions::default()).unwrap();
        let found = txn.get_soon(&[Bytes::from("a")]).await;
        assert_eq!(found, Some(vec![Some(Bytes::from("1"))]), "{script:?}");
        assert_eq!(cluster.world.core().answered.len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_of_a_first_read_counts_towards_the_attempt_at_a_stalled_node() {
    let (_cluster, client) = with_faulty_storage(2_000, STALL).await;
    let (began, keys) = (tokio::time::Instant::now(), [Bytes::from("a")]);
    let txn = client.begin_deferred(TxnOptions::default()).unwrap();
    assert_eq!(txn.get_soon(&keys).await, None);
    assert_eq!(began.elapsed().as_secs(), 1);
    assert_eq!(txn.batch_get(&keys).await.unwrap(), [Some(Bytes::from("1"))]);
    assert_eq!(began.elapsed().as_secs(), 2);
}

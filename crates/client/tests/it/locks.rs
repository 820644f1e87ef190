//! Lockers, and the locks of reads for update. The clock is paused, so waits take no real time.

use std::sync::atomic::{AtomicU32, Ordering};

use futures::future::join_all;
use meridian_client::fake::FakeCluster;
use meridian_client::{
    Builder, Client, CommitOptions, Lock, LockMode, LockOutcome, LockRequest, LockWait, Locker, LockerId,
    Txn, TxnOptions,
};
use meridian_types::{LOCK_LEASE, LOCK_YIELDS_AFTER};
use tokio::time::{Instant, sleep, timeout};

fn locker(client: &Client, session: u64) -> Locker {
    client.locker(LockerId { session, scope: 0 })
}

fn request<K: ToString>(keys: impl IntoIterator<Item = K>, wait: LockWait) -> LockRequest {
    let lock = |key: K| Lock {
        key: key.to_string().into(),
        mode: LockMode::ForUpdate,
    };
    LockRequest {
        locks: keys.into_iter().map(lock).collect(),
        watched: Vec::new(),
        wait,
        is_firm: true,
    }
}

async fn take(locker: &Locker, keys: &[&str]) -> LockOutcome {
    locker.lock(request(keys, LockWait::Patiently)).await.unwrap()
}

/// The keys and sessions of all locks, after background tasks have run.
async fn listed(client: &Client) -> Vec<String> {
    sleep(LOCK_YIELDS_AFTER / 10).await;
    let entries = client.locks().await.unwrap().into_iter();
    entries
        .map(|entry| format!("{}{}", entry.lock.key, entry.locker.session))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn locks_survive_the_lease_their_session_and_their_table() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let holder = locker(&client, 1);
    take(&holder, &["a"]).await;
    cluster.kill_sessions();
    cluster.forget_locks();
    sleep(3 * LOCK_LEASE).await;
    assert_eq!(listed(&client).await, ["a1"]);
    drop(holder);
    assert!(listed(&client).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_request_releases_only_what_it_has_taken() {
    let client = FakeCluster::new().client();
    let (holder, waiter) = (locker(&client, 1), locker(&client, 2));
    take(&holder, &["c"]).await;
    take(&waiter, &["a"]).await;
    let longer_than_the_deadline = 2 * LOCK_LEASE;
    assert!(
        timeout(longer_than_the_deadline, take(&waiter, &["a", "b", "c"]))
            .await
            .is_err()
    );
    assert_eq!(listed(&client).await, ["a2", "c1"]);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_holds_nothing_repeats_a_failed_release() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let holder = locker(&client, 1);
    let waiter = locker(&client, 2);
    take(&waiter, &["a"]).await;
    cluster.set_down(Some(meridian_rpc::KvError::unavailable("down")));
    cluster.kill_sessions();
    sleep(LOCK_YIELDS_AFTER / 10).await;
    waiter.unlock_all().await;
    cluster.set_down(None);
    take(&holder, &["b"]).await;
    assert_eq!(listed(&client).await, ["a2", "b1"]);

    // The request stays open, because its cancellation would release the lock too.
    let mut waiting = Box::pin(take(&waiter, &["b"]));
    assert!(timeout(2 * LOCK_LEASE, &mut waiting).await.is_err());
    assert!(!listed(&client).await.contains(&"a2".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn more_locks_than_fit_into_a_request_keep_their_positions() {
    let client = FakeCluster::new().client();
    let (holder, other) = (locker(&client, 1), locker(&client, 2));
    holder
        .lock(request(1..10_002, LockWait::Patiently))
        .await
        .unwrap();
    let free = LockWait::Never {
        wanted: 2,
        unchanged_since: None,
    };
    let outcome = other.lock(request(0..10_005, free)).await.unwrap();
    assert!(matches!(outcome, LockOutcome::Granted(grant) if grant.taken == [0, 10_002]));
    holder.unlock_all().await;
    assert_eq!(listed(&client).await, ["02", "100022"]);
}

#[tokio::test(start_paused = true)]
async fn locks_that_a_commit_has_ended_are_not_renewed() {
    let client = FakeCluster::new().client();
    let holder = locker(&client, 1);
    take(&holder, &["a"]).await;
    let txn = client.begin(TxnOptions::default()).await.unwrap();
    txn.put("a", "1").await.unwrap();
    let mut options = CommitOptions::default();
    options.locker = Some(holder.clone());
    txn.set_commit_options(options);
    txn.commit().await.unwrap();
    sleep(LOCK_LEASE / 2).await;
    assert!(listed(&client).await.is_empty());
    drop(holder);
}

#[tokio::test(start_paused = true)]
async fn reads_for_update_in_opposite_orders_do_not_wait_for_a_lock_to_yield() {
    let client = FakeCluster::new().client_with(Builder::default().seed(1));
    let (began, runs) = (Instant::now(), &AtomicU32::new(0));
    let transfer = |keys: [&'static str; 2]| {
        client.transact(move |txn: Txn| async move {
            runs.fetch_add(1, Ordering::Relaxed);
            for key in keys {
                let before = txn.get_for_update(key).await?.unwrap_or_default();
                sleep(LOCK_YIELDS_AFTER / 100).await;
                txn.put(key, [&before[..], b"x"].concat()).await?;
            }
            Ok(())
        })
    };
    for result in join_all([["a", "b"], ["b", "a"]].repeat(3).into_iter().map(transfer)).await {
        result.unwrap();
    }
    assert!(began.elapsed() < LOCK_YIELDS_AFTER);
    assert!(runs.load(Ordering::Relaxed) <= 12, "each runs at most twice");
    assert_eq!(client.get("a").await.unwrap().unwrap(), "xxxxxx");
}

#[tokio::test(start_paused = true)]
async fn without_locks_a_read_for_update_is_only_checked() {
    let cluster = FakeCluster::new();
    cluster.disable_locks();
    let client = cluster.client();
    assert_eq!(take(&locker(&client, 1), &["a"]).await, LockOutcome::Unsupported);
    let txn = client.begin(TxnOptions::default()).await.unwrap();
    txn.get_for_update("a").await.unwrap();
    assert!(listed(&client).await.is_empty());
    client.put("a", "1").await.unwrap();
    txn.put("b", "1").await.unwrap();
    assert!(txn.commit().await.unwrap_err().is_retryable());
}

#[tokio::test(start_paused = true)]
async fn the_fake_refreshes_snapshots_of_engines() {
    let client = FakeCluster::new().client_with(Builder::default().changes_tables());
    for (checked, commits) in [("b", true), ("a", false)] {
        let txn = client.begin(TxnOptions::default()).await.unwrap();
        txn.get("a").await.unwrap();
        let first = txn.snapshot().unwrap().timestamp;
        let written = client.put("a", checked).await.unwrap();
        txn.check_since(first, vec![checked.into()], Vec::new())
            .await
            .unwrap();
        txn.refresh(written.timestamp).await.unwrap();
        assert_eq!(txn.get("a").await.unwrap().unwrap(), checked);
        txn.put("a", "mine").await.unwrap();
        assert_eq!(txn.commit().await.is_ok(), commits);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_holders_delay_a_batch_and_a_put_by_one_second() {
    let client = FakeCluster::new().client();
    let mut holders = Vec::new();
    for _ in 0..2 {
        let (txn, began) = (client.begin(TxnOptions::default()).await.unwrap(), Instant::now());
        txn.batch_get_for_update(["a", "b", "c"]).await.unwrap();
        assert_eq!(began.elapsed().as_secs(), holders.len() as u64);
        holders.push(txn);
    }
    let began = Instant::now();
    client.put("a", "1").await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 1);
}

async fn promise(locker: &Locker, keys: &[&str], wait: LockWait) -> LockOutcome {
    locker
        .lock_promised(request(keys, wait), None, &|_, _| {})
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_promised_lock_is_not_taken_again_and_its_loss_is_reported() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let holder = locker(&client, 1);
    promise(&holder, &["b"], LockWait::Patiently).await;
    cluster.kill_sessions();
    sleep(3 * LOCK_LEASE).await;
    assert!(holder.is_certain() && holder.confirm().await);

    cluster.forget_locks();
    let free = LockWait::Never {
        wanted: 2,
        unchanged_since: None,
    };
    let outcome = promise(&holder, &["a", "b", "c"], free).await;
    assert!(matches!(outcome, LockOutcome::Granted(grant) if grant.taken == [0, 1]));
    assert!(!holder.confirm().await && !holder.is_certain());
    assert_eq!(listed(&client).await, ["a1"]);
    holder.unlock_all().await;
    assert!(holder.confirm().await);
}

#[tokio::test(start_paused = true)]
async fn a_promised_lock_is_lost_while_the_cluster_does_not_answer() {
    let cluster = FakeCluster::new();
    let holder = locker(&cluster.client(), 1);
    promise(&holder, &["a"], LockWait::Patiently).await;
    cluster.set_down(Some(meridian_client::KvError::unavailable("down")));
    cluster.kill_sessions();
    sleep(LOCK_LEASE / 2).await;
    assert!(!holder.is_certain() && !holder.confirm().await);
    holder.unlock(&request(["a"], LockWait::Patiently).locks).await;
    assert!(!holder.confirm().await, "a release hides no loss");
}

#[tokio::test(start_paused = true)]
async fn a_bulk_locker_takes_lost_locks_again_unless_they_are_promised() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let [firm, promised] = [1, 2].map(|session| client.locker(LockerId::bulk(session, 0)));
    take(&firm, &["a", "b"]).await;
    let wanted = request(["c", "d", "e"], LockWait::Patiently);
    promised
        .lock_promised(wanted.clone(), None, &|_, _| {})
        .await
        .unwrap();
    promised.unlock(&wanted.locks[..1]).await;
    sleep(2 * LOCK_LEASE).await;
    assert!(promised.is_certain() && promised.confirm().await);
    assert_eq!(listed(&client).await, ["a1", "d2"]);
    cluster.forget_locks();
    sleep(LOCK_LEASE).await;
    assert!(!promised.is_certain() && !promised.confirm().await);
    assert_eq!(listed(&client).await, ["a1"]);
    drop(firm);
    assert!(listed(&client).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_bulk_locker_learns_that_its_promised_locks_are_lost() {
    let cluster = FakeCluster::new();
    let client = cluster.client();
    let holder = client.locker(LockerId::bulk(1, 0));
    let wait = LockWait::Never {
        wanted: 100,
        unchanged_since: None,
    };
    holder
        .lock_promised(request(0..100, wait), None, &|_, _| {})
        .await
        .unwrap();
    assert!(holder.confirm().await);
    cluster.forget_locks();
    assert!(!holder.confirm().await && !holder.is_certain());
}

//! Locks and atomic operations of key-value clients, in an embedded cluster with two ranges.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use meridian::embedded::{Cluster, Options};
use meridian_client::{
    Client, CommitOptions, KvError, Lock, LockMode, LockOutcome, LockRequest, LockWait, Locker, LockerId,
    RangeChange, Timestamp, Txn, TxnOptions,
};

const CLIENTS: u64 = 8;
const ROUNDS: u64 = 10;
/// For conditions that must become true.
const PATIENCE: Duration = Duration::from_secs(60);

async fn start() -> (Cluster, Client, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).split_at(["m"]);
    let cluster = Cluster::start(options.listen(([127, 0, 0, 1], 0).into()))
        .await
        .unwrap();
    let builder = Client::builder().endpoint(cluster.address().unwrap().to_string());
    let client = builder.deadline(PATIENCE).connect().await.unwrap();
    (cluster, client, dir)
}

fn number(value: Option<Bytes>) -> u64 {
    value.map_or(0, |value| str::from_utf8(&value).unwrap().parse().unwrap())
}

/// Runs `ROUNDS` transactions in each of `CLIENTS` concurrent loops. Returns the number of runs.
async fn contend(client: &Client, work: impl AsyncFn(u64, &Txn) -> meridian_client::Result<()>) -> u64 {
    let (runs, work) = (&AtomicU64::new(0), &work);
    let run = |index| async move {
        for _ in 0..ROUNDS {
            let counted = |txn| async move {
                runs.fetch_add(1, Ordering::Relaxed);
                work(index, &txn).await
            };
            client.transact(counted).await.unwrap();
        }
    };
    join_all((0..CLIENTS).map(run)).await;
    runs.load(Ordering::Relaxed)
}

async fn increment(txn: &Txn, key: &'static str) -> meridian_client::Result<()> {
    let before = number(txn.get_for_update(key).await?);
    txn.put(key, (before + 1).to_string()).await
}

fn locker(client: &Client, session: u64) -> Locker {
    client.locker(LockerId { session, scope: 0 })
}

fn lock(key: &str) -> Lock {
    Lock {
        key: key.into(),
        mode: LockMode::ForUpdate,
    }
}

fn firmly(keys: &[&str]) -> LockRequest {
    LockRequest {
        locks: keys.iter().copied().map(lock).collect(),
        watched: Vec::new(),
        wait: LockWait::Patiently,
        is_firm: true,
    }
}

async fn take(locker: &Locker, keys: &[&str]) {
    let outcome = locker.lock(firmly(keys)).await.unwrap();
    assert!(matches!(outcome, LockOutcome::Granted(_)), "{outcome:?}");
}

/// Waits until the cluster lists exactly these keys. `?` marks one that is waited for.
async fn until_listed(client: &Client, expected: &[&str]) {
    let mut listed = Vec::new();
    let waited = tokio::time::timeout(PATIENCE, async {
        loop {
            let entries = client.locks().await.unwrap().into_iter();
            let shown =
                entries.map(|entry| format!("{}{}", entry.lock.key, entry.waiting.map_or("", |_| "?")));
            listed = shown.collect();
            listed.sort();
            if listed == expected {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    assert!(waited.await.is_ok(), "{listed:?} instead of {expected:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contended_transactions_take_turns_or_commute() {
    let (cluster, client, _dir) = start().await;
    let commits = CLIENTS * ROUNDS;
    // Without locks and hints, each commit makes most other clients retry. With them, only a
    // holder that stalls for a second does.
    let runs = contend(&client, async |_, txn| increment(txn, "locked").await).await;
    assert!(runs < commits * 3 / 2, "{runs} runs with a lock");
    let runs = contend(&client, async |_, txn| txn.add("added", 1).await).await;
    assert!(runs < commits * 3 / 2, "{runs} runs with additions");
    contend(&client, async |index, txn| {
        let [first, second] = if index % 2 == 0 { ["b", "y"] } else { ["y", "b"] };
        increment(txn, first).await?;
        increment(txn, second).await
    })
    .await;
    for added in join_all((0..commits).map(|_| client.add("executed", 1))).await {
        added.unwrap();
    }
    for key in ["locked", "added", "b", "y", "executed"] {
        assert_eq!(number(client.get(key).await.unwrap()), commits, "{key}");
    }
    until_listed(&client, &[]).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_for_update_delays_other_commits_but_does_not_prevent_them() {
    let (cluster, client, _dir) = start().await;
    let holder = client.begin(TxnOptions::default()).await.unwrap();
    increment(&holder, "k").await.unwrap();
    until_listed(&client, &["k"]).await;
    client.put("k", "7").await.unwrap();
    let lost = holder.commit().await.unwrap_err();
    assert_eq!(lost.kv().map(KvError::reason), Some("CONFLICT"));

    let dropped = client.begin(TxnOptions::default()).await.unwrap();
    let handle = Txn::clone(&dropped);
    handle.batch_get_for_update(["z", "a"]).await.unwrap();
    until_listed(&client, &["a", "z"]).await;
    drop(dropped);
    until_listed(&client, &[]).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lockers_wait_cancel_and_keep_their_locks_through_a_split() {
    let (cluster, client, _dir) = start().await;
    let (holder, waiter) = (locker(&client, 1), locker(&client, 2));
    holder
        .lock_promised(firmly(&["d", "z"]), None, &|_, _| {})
        .await
        .unwrap();
    tokio::select! {
        outcome = waiter.lock(firmly(&["a", "z"])) => panic!("{outcome:?}"),
        () = until_listed(&client, &["a", "d", "z", "z?"]) => {}
    }
    until_listed(&client, &["d", "z"]).await;

    client
        .change_ranges(RangeChange::Split("c".into()))
        .await
        .unwrap();
    client.put("after the split", "").await.unwrap();
    assert!(
        holder.confirm().await,
        "only inherited locks are confirmed after a split"
    );
    until_listed(&client, &["d", "z"]).await;

    let commit = async |locker: &Locker| {
        let txn = client.begin(TxnOptions::default()).await.unwrap();
        txn.put("d", "1").await.unwrap();
        let mut options = CommitOptions::default();
        (options.locker, options.fails_if_locked) = (Some(locker.clone()), true);
        txn.set_commit_options(options);
        txn.commit().await
    };
    let locked = KvError::Conflict {
        key: "d".into(),
        with: Timestamp::ZERO,
    };
    assert_eq!(commit(&waiter).await.unwrap_err(), locked.into());
    let committed = commit(&holder).await.unwrap();
    let (outcome, ()) = tokio::join!(waiter.lock(firmly(&["z", "d"])), holder.unlock_all());
    assert!(matches!(outcome, Ok(LockOutcome::Granted(grant)) if grant.newest >= committed.timestamp));
    waiter.unlock(&[lock("z")]).await;
    until_listed(&client, &["d"]).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_of_a_deadlock_across_ranges_gives_up() {
    let (cluster, client, _dir) = start().await;
    let (first, second) = (locker(&client, 1), locker(&client, 2));
    take(&first, &["a"]).await;
    take(&second, &["z"]).await;
    let is_granted = async |locker: Locker, key| {
        let outcome = locker.lock(firmly(&[key])).await.unwrap();
        matches!(outcome, LockOutcome::Granted(_))
    };
    let both = async { tokio::join!(is_granted(first, "z"), is_granted(second, "a")) };
    let (first, second) = tokio::time::timeout(PATIENCE, both).await.unwrap();
    assert_ne!(first, second);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refreshed_transaction_conflicts_only_on_keys_checked_from_earlier() {
    let (cluster, client, _dir) = start().await;
    let builder = Client::builder().endpoint(cluster.address().unwrap().to_string());
    let engine = builder.changes_tables().connect().await.unwrap();
    for (checked, commits) in [("untouched", true), ("a", false), ("z", false)] {
        let txn = engine.begin(TxnOptions::default()).await.unwrap();
        txn.get("a").await.unwrap();
        let first = txn.snapshot().unwrap().timestamp;
        client.put("z", checked).await.unwrap();
        let written = client.put("a", checked).await.unwrap();
        txn.check_since(first, vec![checked.into()], Vec::new())
            .await
            .unwrap();
        txn.refresh(written.timestamp).await.unwrap();
        assert_eq!(txn.get("a").await.unwrap().unwrap(), checked);
        txn.put("a", "mine").await.unwrap();
        assert_eq!(txn.commit().await.is_ok(), commits, "{checked}");
    }
    cluster.shutdown().await;
}

//! Keys that expire, leases, and locks with fencing tokens.

use std::time::Duration;

use meridian::embedded::{Cluster, Options};
use meridian_client::{Client, Execute, Expiry, Key, KeyRange, ScanOptions, TxnOptions};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
/// Does not pass during a test.
const HOUR: Duration = Duration::from_secs(3_600);
/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn until_gone(client: &Client, key: &str) {
    let gone = async {
        while client.get(key).await.unwrap().is_some() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, gone).await.unwrap();
}

async fn keys(client: &Client) -> Vec<String> {
    let rows = client
        .scan(KeyRange::all(), ScanOptions::default())
        .await
        .unwrap();
    rows.iter().map(|row| row.key.to_string()).collect()
}

fn reason<T>(result: meridian_client::Result<T>) -> &'static str {
    result.err().unwrap().kv().unwrap().reason()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_expires_unless_it_is_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path()).split_at(["n"]))
        .await
        .unwrap();
    let client = cluster.client().unwrap();
    let ttl = Expiry::Ttl(SECOND);
    for key in ["overwritten", "renewed"] {
        client.put_expiring(key, "1", ttl).await.unwrap();
    }
    client.put("overwritten", "2").await.unwrap();
    client
        .put_expiring("renewed", "2", Expiry::Ttl(HOUR))
        .await
        .unwrap();
    let written = client.transact(|txn| async move {
        for key in ["cancelled", "restored"] {
            txn.put(key, "1").await?;
            txn.expire(key, ttl).await?;
        }
        txn.put("cancelled", "2").await?;
        txn.savepoint("s").await?;
        txn.put("restored", "2").await?;
        txn.rollback_to("s").await
    });
    written.await.unwrap();
    let count = Execute::new().add("counter", 1).expire("counter", ttl);
    let committed = client.execute(&count).await.unwrap().committed.timestamp;

    until_gone(&client, "restored").await;
    until_gone(&client, "counter").await;
    assert_eq!(keys(&client).await, ["cancelled", "overwritten", "renewed"]);
    let expiring = client.expiring_keys(KeyRange::all(), 10).await.unwrap();
    assert!(matches!(&expiring[..], [only] if only.key == "renewed".into() && only.lease.is_none()));
    let past = client
        .begin(TxnOptions::at(committed.saturating_add(SECOND)))
        .await
        .unwrap();
    assert_eq!(past.get("counter").await.unwrap().unwrap(), "1", "never early");

    assert_eq!(
        reason(client.execute(&Execute::new().expire("renewed", ttl)).await),
        "INVALID"
    );
    assert_eq!(reason(client.put_expiring(b"\xffSx", "1", ttl).await), "INVALID");
    assert_eq!(
        reason(client.put_expiring("k", "1", Expiry::Ttl(Duration::ZERO)).await),
        "INVALID"
    );
    assert_eq!(
        reason(client.put_expiring(vec![1_u8; 2_049], "1", ttl).await),
        "LIMIT_EXCEEDED"
    );
    drop(past);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_takes_the_keys_that_it_still_holds() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
    let client = cluster.client().unwrap();
    let lease = client.grant_lease(HOUR).await.unwrap();
    let expiry = Expiry::Lease(lease);
    let full = (0..1_000).fold(Execute::new(), |full, number| {
        let key = format!("k/{number}");
        full.put(key.as_str(), "1").expire(key, expiry)
    });
    client.execute(&full).await.unwrap();
    assert_eq!(
        reason(client.put_expiring("more", "1", expiry).await),
        "LIMIT_EXCEEDED"
    );
    client.put("k/1", "2").await.unwrap();
    client.put_expiring("more", "1", expiry).await.unwrap();
    client.put("k/2", "2").await.unwrap();
    assert_eq!(client.inspect_lease(lease).await.unwrap().unwrap().1.len(), 999);
    assert_eq!(client.leases().await.unwrap()[0].id, lease);

    // The key would stay for ever if this committed after the end of its lease.
    let late = client.begin(TxnOptions::default()).await.unwrap();
    late.put("late", "1").await.unwrap();
    late.expire("late", expiry).await.unwrap();
    assert!(client.revoke_lease(lease).await.unwrap());
    assert_eq!(reason(late.commit().await), "CONFLICT");
    assert_eq!(keys(&client).await, ["k/1", "k/2"]);
    assert_eq!(client.renew_lease(lease).await.unwrap(), None);
    assert_eq!(reason(client.put_expiring("more", "1", expiry).await), "INVALID");
    assert!(client.leases().await.unwrap().is_empty());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scans_skip_the_records_of_leases_and_no_other_key() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
    let client = cluster.client().unwrap();
    let lease = client.grant_lease(HOUR).await.unwrap();
    let (first, last) = (Key::from("a"), Key::from(vec![0xff_u8; 64]));
    client.put(last.clone(), "1").await.unwrap();
    let txn = client.begin(TxnOptions::default()).await.unwrap();
    txn.put(first.clone(), "1").await.unwrap();
    txn.expire(first.clone(), Expiry::Lease(lease)).await.unwrap();
    let checked = ScanOptions {
        for_update: true,
        ..ScanOptions::default()
    };
    for (options, expected) in [
        (checked, [&first, &last]),
        (ScanOptions::default().reverse().limit(2), [&last, &first]),
    ] {
        let rows = txn
            .scan(KeyRange::all(), options)
            .await
            .unwrap()
            .collect()
            .await
            .unwrap();
        assert_eq!(rows.iter().map(|row| &row.key).collect::<Vec<_>>(), expected);
    }
    // This is no conflict with the checked scan.
    client.renew_lease(lease).await.unwrap().unwrap();
    txn.commit().await.unwrap();
    assert_eq!(client.count(KeyRange::all()).await.unwrap(), 2);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_gets_one_more_period_after_an_outage() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
    let client = cluster.client().unwrap();
    let lease = client.grant_lease(2 * SECOND).await.unwrap();
    client.put_expiring("k", "1", Expiry::Lease(lease)).await.unwrap();
    cluster.shutdown().await;
    sleep(2 * SECOND).await;

    let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
    let client = cluster.client().unwrap();
    let extended = async {
        while client
            .inspect_lease(lease)
            .await
            .unwrap()
            .unwrap()
            .0
            .remaining
            .is_zero()
        {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, extended).await.unwrap();
    until_gone(&client, "k").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_renewed_and_passes_on_with_a_higher_token() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
    let client = cluster.client().unwrap();
    let first = client.campaign("lock", "first", 2 * SECOND).await.unwrap();
    // This outlasts the first period of the lock.
    client
        .put_expiring("timer", "", Expiry::Ttl(3 * SECOND))
        .await
        .unwrap();
    until_gone(&client, "timer").await;
    assert!(client.try_fenced_lock("lock", HOUR).await.unwrap().is_none());
    let (token, write) = (first.token(), first.guarded().put("k", "first"));
    client.execute(&write).await.unwrap();

    let (second, released) = tokio::join!(client.campaign("lock", "second", 3 * SECOND), first.release());
    let second = released.and(second).unwrap();
    assert!(second.token() > token);
    assert_eq!(client.leader("lock").await.unwrap().unwrap().value, "second");
    assert_eq!(reason(client.execute(&write).await), "PRECONDITION_FAILED");

    client.put("lock", "for ever").await.unwrap();
    timeout(TIMEOUT, second.lost()).await.unwrap();
    assert_eq!(reason(client.fenced_lock("lock", HOUR).await), "INVALID");
    second.release().await.unwrap();
    assert_eq!(keys(&client).await, ["k", "lock"]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_paused_and_cut_off_cannot_commit_after_its_successor() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Options::new(dir.path()).regions(3).split_at(["n"]))
        .await
        .unwrap();
    let (a, b) = (cluster.client_in("a").unwrap(), cluster.client_in("b").unwrap());
    // The steps of a candidate, without the renewals.
    let lease = a.grant_lease(2 * SECOND).await.unwrap();
    let elected = a.put_expiring("leader", "a", Expiry::Lease(lease)).await.unwrap();
    let paused = a.begin(TxnOptions::default()).await.unwrap();
    paused.check_version("leader", elected.timestamp).await.unwrap();
    paused.put("written/by/a", "1").await.unwrap();

    let place = cluster.place("a").unwrap();
    cluster.cut(&place).unwrap();
    let successor = timeout(TIMEOUT, b.campaign("leader", "b", HOUR))
        .await
        .unwrap()
        .unwrap();
    assert!(successor.token() > elected.timestamp);
    b.execute(&successor.guarded().put("written/by/b", "1"))
        .await
        .unwrap();
    cluster.heal(&place).unwrap();

    assert!(paused.commit().await.is_err());
    assert_eq!(keys(&b).await, ["leader", "written/by/b"]);
    successor.release().await.unwrap();
    cluster.shutdown().await;
}

//! An unused cluster stops writing, and still does what becomes due.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use meridian_client::Expiry;
use meridian_client::proto::permission::Action;
use meridian_e2e::Cluster;
use meridian_e2e::pgbench::psql;
use tokio::time::sleep;

use crate::security::{add_user, grant, permission, reason};

const NODES: [&str; 3] = ["main", "n2", "n3"];
/// Two rounds of the periodic tasks of a quiescent process.
const QUIET: Duration = Duration::from_secs(30);
/// Published changes are deleted after some minutes.
const QUIET_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(500);

/// The size and the last change of each journal file; `None` if it has just been deleted.
fn journal_files(cluster: &Cluster) -> BTreeMap<PathBuf, Option<(u64, SystemTime)>> {
    let mut files = BTreeMap::new();
    for node in NODES {
        for entry in fs::read_dir(cluster.directory().join(node).join("journal")).unwrap() {
            let path = entry.unwrap().path();
            let found = fs::metadata(&path).ok();
            files.insert(path, found.map(|file| (file.len(), file.modified().unwrap())));
        }
    }
    files
}

async fn wait_until_journals_rest(cluster: &Cluster) {
    let deadline = Instant::now() + QUIET_TIMEOUT;
    let (mut before, mut changed_at) = (journal_files(cluster), Instant::now());
    while changed_at.elapsed() < QUIET {
        sleep(POLL).await;
        let files = journal_files(cluster);
        if files != before {
            assert!(
                Instant::now() + QUIET < deadline,
                "the journals still change, from {before:?} to {files:?}"
            );
            (before, changed_at) = (files, Instant::now());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and needs psql and pg_recvlogical: .ci/run slow-tests"]
async fn an_idle_cluster_stops_writing_and_still_notices_a_revocation() {
    let mut cluster = Cluster::start_alone(true).await;
    cluster.wait_until_ready("main").await;
    cluster.join("n2", "local");
    cluster.join("n3", "local");
    for node in NODES {
        cluster.wait_until_ready(node).await;
    }
    let deadline = Instant::now() + TIMEOUT;
    while cluster.wait_until_grouped(1).await[0].len() < NODES.len() {
        assert!(Instant::now() < deadline, "the journal does not grow");
        sleep(POLL).await;
    }
    psql(
        &cluster.postgres("main"),
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);
         ALTER DATABASE meridian CONNECTION LIMIT 9; CREATE PUBLICATION p FOR TABLE t",
    );
    psql(
        &cluster.postgres("main"),
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
    );
    let received = cluster.directory().join("received");
    // It ends with its connection, and so at the latest with the cluster.
    let mut consumer = Command::new("pg_recvlogical")
        .args(["--dbname", &cluster.postgres("n2"), "--slot=s", "--start"])
        .args(["--option=proto_version=1", "--option=publication_names=p"])
        .args(["--no-loop", "--file"])
        .arg(&received)
        .spawn()
        .unwrap();
    psql(&cluster.postgres("main"), "UPDATE t SET id = 1");
    // This session has claims, for which the other nodes ask its node.
    let mut pooled = Command::new("psql")
        .args(["-XAtq", &cluster.postgres("n3")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = pooled.stdin.take().unwrap();
    writeln!(input, "LISTEN x; CREATE TEMP TABLE mine AS SELECT 7;").unwrap();
    writeln!(input, "SELECT FROM pg_advisory_lock(7);").unwrap();
    writeln!(
        input,
        "SELECT FROM pg_create_logical_replication_slot('mine', 'pgoutput', true);"
    )
    .unwrap();
    let admin = cluster.client().await;
    let day = Expiry::Ttl(Duration::from_secs(24 * 60 * 60));
    admin.put_expiring("ann/key", "value", day).await.unwrap();
    add_user(&admin, "ann").await;
    grant(&admin, "ann", permission(Action::Read, "ann/")).await;
    cluster.meridian(&["cert", "client", "ann"]);
    let ann = cluster.builder_as("ann").endpoint(cluster.address("n2"));
    let (ann, deadline) = (ann.connect_lazy().unwrap(), Instant::now() + TIMEOUT);
    while let Err(error) = ann.get("ann/key").await {
        assert!(Instant::now() < deadline, "the grant has no effect: {error}");
        sleep(POLL).await;
    }

    wait_until_journals_rest(&cluster).await;

    let at_rest = journal_files(&cluster);
    // `kv_cli` calls the region's last router, n3.
    cluster.kv_cli("local", &["user", "revoke", "ann", "read", "ann/"]);
    assert_ne!(journal_files(&cluster), at_rest, "the files must show a commit");
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let read = ann.get("ann/key").await;
        if reason(&read) == "PERMISSION_DENIED" {
            break;
        }
        assert!(Instant::now() < deadline, "ann is not refused: {read:?}");
        sleep(POLL).await;
    }
    assert!(admin.get("ann/key").await.unwrap().is_some());
    assert_eq!(psql(&cluster.postgres("n2"), "SELECT id FROM t"), "1");
    let active = "SELECT count(*) FROM pg_replication_slots WHERE active";
    assert_eq!(psql(&cluster.postgres("main"), active), "2");
    let rival =
        "SELECT pg_try_advisory_lock(7), count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted";
    assert_eq!(psql(&cluster.postgres("main"), rival), "f|1");
    writeln!(input, "TABLE mine;").unwrap();
    drop(input);
    assert_eq!(pooled.wait_with_output().unwrap().stdout.trim_ascii(), b"7");

    psql(&cluster.postgres("main"), "INSERT INTO t VALUES (4711)");
    let deadline = Instant::now() + TIMEOUT;
    while !String::from_utf8_lossy(&fs::read(&received).unwrap()).contains("4711\n") {
        assert!(Instant::now() < deadline, "the consumer misses a change");
        sleep(POLL).await;
    }
    consumer.kill().unwrap();
    consumer.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for two minutes: .ci/run slow-tests"]
async fn a_key_expires_after_the_reaper_has_gone_idle() {
    // The reaper is active for 60 s after the write, and again from 20 s before the key is due.
    let ttl = Duration::from_secs(120);
    let cluster = Cluster::start_alone(false).await;
    let client = cluster.client().await;
    client
        .put_expiring("key", "value", Expiry::Ttl(ttl))
        .await
        .unwrap();
    assert!(client.get("key").await.unwrap().is_some());
    // Polling before the key is due would keep the node awake.
    sleep(ttl).await;
    let deadline = Instant::now() + TIMEOUT;
    while client.get("key").await.unwrap().is_some() {
        assert!(Instant::now() < deadline, "the key is not deleted");
        sleep(POLL).await;
    }
}

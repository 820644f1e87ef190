//! Nodes join a running cluster and are decommissioned, while no other node restarts.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use meridian_e2e::load::Load;
use meridian_e2e::{Cluster, Layout, ledger};

const RANGES: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(60);
const ROLES: [&str; 4] = ["router", "query", "adjudicator", "storage"];

async fn started(journals: usize, is_secure: bool) -> Cluster {
    let layout = Layout {
        journals,
        ranges: RANGES,
        ..Layout::one_of_each()
    };
    Cluster::start_growing(layout, is_secure).await
}

async fn join(cluster: &mut Cluster, node: &str) {
    cluster.start_node(node);
    cluster.wait_until_ready(node).await;
}

fn assert_refused(cluster: &Cluster, node: &str, reason: &str) {
    let said = cluster
        .try_kv_cli("", &["node", "decommission", node])
        .expect_err(node);
    assert!(said.contains(reason), "{said}");
}

/// Repeats the command while the successors are not ready, as an operator does.
async fn decommission(cluster: &Cluster, node: &str) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(why) = cluster.try_kv_cli("", &["node", "decommission", node]) {
        assert!(Instant::now() < deadline, "{why}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn assert_does_not_start(cluster: &mut Cluster, node: &str, reason: &str) {
    cluster.start_node(node);
    assert_eq!(cluster.exit_code(node).await, Some(1), "{node}");
    let log = cluster.log(node);
    assert!(log.lines().last().unwrap().contains(reason), "{log}");
}

fn trimmings(cluster: &Cluster) -> [usize; 3] {
    [1, 2, 3].map(|number| {
        cluster
            .log(&format!("journal-{number}"))
            .matches("log trimmed")
            .count()
    })
}

async fn wait_until_trimmed(cluster: &Cluster) {
    let (before, deadline) = (trimmings(cluster), Instant::now() + TIMEOUT);
    while trimmings(cluster)
        .iter()
        .zip(before)
        .any(|(now, before)| *now == before)
    {
        assert!(Instant::now() < deadline, "the journal is not trimmed");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Kills all processes, and starts the successors, and the journal nodes without their records of
/// the members.
async fn cold_start(cluster: &mut Cluster) {
    cluster.kill_all();
    for node in cluster.nodes() {
        if node.starts_with("journal") {
            std::fs::remove_file(cluster.directory().join(format!("{node}/{node}.members"))).unwrap();
        }
        if node.starts_with("journal") || node.ends_with("-2") {
            cluster.start_node(&node);
        }
    }
    cluster.wait_until_writable().await;
}

#[tokio::test]
async fn unsafe_changes_are_refused_with_their_reasons() {
    let mut cluster = started(1, false).await;
    for (node, reason) in [
        ("journal-1", "no other journal node"),
        ("storage-1", "no other storage node of region local"),
        ("adjudicator-1", "the role adjudicator"),
        ("nobody", "there is no node nobody"),
    ] {
        assert_refused(&cluster, node, reason);
    }
    assert!(
        !cluster.kv_cli("", &["status"]).contains("\nmembers"),
        "nothing is stored"
    );
    cluster.prepare_to_join("query-2", "query", "storage-1", "");
    assert_does_not_start(&mut cluster, "query-2", "is no router").await;

    cluster.prepare_to_join("query-3", "query", "router-1", "");
    join(&mut cluster, "query-3").await;
    let status = cluster.kv_cli("", &["status"]);
    let is_listed = |line: &str| {
        line.split_whitespace()
            .eq(["query-3", "local", "query", "active"])
    };
    assert!(status.lines().any(is_listed), "{status}");
    assert!(
        cluster
            .try_kv_cli("", &["adopt"])
            .unwrap_err()
            .contains("stored its members")
    );
}

/// Replaces all nodes but the journal nodes, under load.
async fn replace_every_role(is_secure: bool) {
    let mut cluster = started(3, is_secure).await;
    for role in ROLES {
        cluster.prepare_to_join(&format!("{role}-2"), role, "router-1", "");
    }
    if is_secure {
        cluster.certify("query-2", &[]);
        assert_does_not_start(&mut cluster, "query-2", "meridian cert node query-2 --join").await;
        ROLES
            .iter()
            .for_each(|role| cluster.certify(&format!("{role}-2"), &["--join"]));
    }
    let client = cluster.client().await;
    let load = Load::start(std::slice::from_ref(&client), RANGES);
    let began = Instant::now();
    // The new storage node has to copy a checkpoint.
    wait_until_trimmed(&cluster).await;
    for role in ROLES {
        join(&mut cluster, &format!("{role}-2")).await;
    }
    assert!(cluster.log("storage-2").contains("the store is restored"));
    assert_refused(&cluster, "router-2", "cannot decommission itself");
    for role in ROLES {
        let node = format!("{role}-1");
        decommission(&cluster, &node).await;
        assert_eq!(cluster.exit_code(&node).await, Some(0), "{node}");
    }
    wait_until_trimmed(&cluster).await;
    let results = load.stop().await;
    results.assert_no_errors();
    let gap = results.explicit.longest_gap(began);
    println!(
        "{} appends, longest gap {gap:?}",
        results.written.acknowledged.len()
    );

    cold_start(&mut cluster).await;
    ledger::check(
        &ledger::read(&cluster.client().await, RANGES).await,
        &results.written,
    );
    for role in ROLES {
        assert_does_not_start(&mut cluster, &format!("{role}-1"), "was decommissioned").await;
    }
    // The file of the journal nodes names only the storage node that is gone.
    let client = cluster.client().await;
    let fill = async {
        loop {
            client.put("filler", vec![0; 4_000]).await.unwrap();
        }
    };
    tokio::select! {
        () = wait_until_trimmed(&cluster) => {}
        () = fill => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn every_role_is_replaced_without_an_error() {
    replace_every_role(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn every_role_of_a_secured_cluster_is_replaced_without_an_error() {
    replace_every_role(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn changes_survive_kills_and_a_dead_storage_node_blocks_trimming_until_it_is_removed() {
    let mut cluster = started(3, false).await;
    for role in ROLES {
        cluster.prepare_to_join(&format!("{role}-2"), role, "router-1", "");
    }
    let client = cluster.client().await;
    let load = Load::start(std::slice::from_ref(&client), RANGES);
    wait_until_trimmed(&cluster).await;

    // Its only source is paused, so it stays joining until everything that takes part is killed.
    cluster.pause("storage-1");
    cluster.start_node("storage-2");
    while !cluster.log("storage-2").contains("joined") {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.wait_until_member("storage-2", Some("joining")).await;
    assert_refused(&cluster, "storage-1", "storage-2 copies its store");
    let involved = ["storage-1", "storage-2", "router-1", "adjudicator-1"].map(str::to_owned);
    cluster.kill_at_once(&involved);
    involved.iter().for_each(|node| cluster.start_node(node));
    for role in ROLES {
        join(&mut cluster, &format!("{role}-2")).await;
    }

    cluster.kill("storage-2");
    assert_refused(&cluster, "storage-1", "storage-2 does not answer");
    let refused = client.decommission_node("storage-1").await.unwrap_err();
    assert!(refused.is_retryable(), "{refused}");
    assert!(
        refused.to_string().contains("storage-2 does not answer"),
        "{refused}"
    );
    join(&mut cluster, "storage-2").await;

    cluster.kill("storage-1");
    // What its last checkpoint holds is trimmed within this time.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let blocked = trimmings(&cluster);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(trimmings(&cluster), blocked);
    decommission(&cluster, "storage-1").await;
    wait_until_trimmed(&cluster).await;
    // It has never heard of its removal.
    cluster.start_node("storage-1");
    assert_eq!(cluster.exit_code("storage-1").await, Some(0));
    assert_does_not_start(&mut cluster, "storage-1", "was decommissioned").await;

    // The node, and the router that has begun its removal, die before that is complete.
    while client.decommission_node("adjudicator-1").await.is_err() {}
    cluster.kill_at_once(&["adjudicator-1", "router-1"].map(str::to_owned));
    cluster.wait_until_member("adjudicator-1", None).await;
    for node in ["router-1", "query-1"] {
        decommission(&cluster, node).await;
    }
    let results = load.stop().await;
    cold_start(&mut cluster).await;
    ledger::check(
        &ledger::read(&cluster.client().await, RANGES).await,
        &results.written,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_sql_session_outlives_the_query_processor_that_its_node_began_with() {
    let mut cluster = started(1, false).await;
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    cluster.prepare_to_join(
        "sql-1",
        "sql",
        "router-1",
        &format!("postgres = \"127.0.0.1:{port}\""),
    );
    join(&mut cluster, "sql-1").await;
    let address = format!("host=127.0.0.1 port={port} user=postgres dbname=postgres");
    let (sql, connection) = tokio_postgres::connect(&address, tokio_postgres::NoTls)
        .await
        .unwrap();
    tokio::spawn(connection);
    sql.batch_execute("create table t (n int primary key)")
        .await
        .unwrap();

    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let inserts = tokio::spawn(async move {
        let mut count = 0_i64;
        while stopped.try_recv().is_err() {
            let insert = format!("begin; insert into t values ({count}); commit");
            sql.batch_execute(&insert).await.unwrap();
            count += 1;
        }
        let stored: i64 = sql.query_one("select count(*) from t", &[]).await.unwrap().get(0);
        assert_eq!(stored, count);
    });
    cluster.prepare_to_join("query-2", "query", "router-1", "");
    join(&mut cluster, "query-2").await;
    decommission(&cluster, "query-1").await;
    assert_eq!(cluster.exit_code("query-1").await, Some(0));
    stop.send(()).unwrap();
    inserts.await.unwrap();
    decommission(&cluster, "sql-1").await;
    assert_eq!(cluster.exit_code("sql-1").await, Some(0));
}

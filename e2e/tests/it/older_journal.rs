//! An operator puts back older directories of all journal nodes, and leaves newer records of the
//! range map on other nodes.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use meridian_client::Client;
use meridian_e2e::{Cluster, Layout, Replicas};

/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(90);

fn key(number: usize) -> String {
    format!("key/{number:04}")
}

/// Two hundred of them are worth spreading.
fn value(number: usize) -> Vec<u8> {
    vec![number as u8; 2_000]
}

async fn write(client: &Client, keys: usize) {
    for number in 0..keys {
        client.put(key(number), value(number)).await.unwrap();
    }
}

async fn assert_all_are_read(client: &Client, keys: usize) {
    for number in 0..keys {
        assert_eq!(client.get(key(number)).await.unwrap().unwrap(), value(number));
    }
}

async fn stop_all(cluster: &mut Cluster) {
    for node in cluster.nodes() {
        cluster.stop(&node).await;
    }
}

fn start(cluster: &mut Cluster, nodes: &[String]) {
    nodes.iter().for_each(|node| cluster.start_node(node));
}

/// Copies these directories of the stopped cluster, and starts it again.
async fn back_up(cluster: &mut Cluster, dirs: &[&str]) {
    stop_all(cluster).await;
    for dir in dirs {
        let mut copy = Command::new("cp");
        copy.current_dir(cluster.directory());
        copy.arg("-a").arg(dir).arg(format!("{dir}.older"));
        assert!(copy.status().unwrap().success());
    }
    cluster.start_all();
    cluster.wait_until_writable().await;
}

/// Stops the cluster, and replaces these directories by their copies.
async fn put_back(cluster: &mut Cluster, dirs: &[&str]) {
    stop_all(cluster).await;
    for dir in dirs {
        let (older, dir) = (format!("{dir}.older"), cluster.directory().join(dir));
        fs::remove_dir_all(&dir).unwrap();
        fs::rename(cluster.directory().join(older), dir).unwrap();
    }
}

fn delete_record(cluster: &Cluster, node: &str) {
    let record = cluster.directory().join(node).join(format!("{node}.members"));
    if record.exists() {
        fs::remove_file(record).unwrap();
    }
}

/// Waits until `stopping` has stopped, does what its message says, and starts `nodes` again.
async fn follow_advice(cluster: &mut Cluster, stopping: &str, nodes: &[String]) {
    let code = cluster.exit_code(stopping).await;
    let log = cluster.log(stopping);
    assert!(code.is_some_and(|code| code != 0), "{log}");
    assert!(
        log.contains("of the range map, which the journal has lost"),
        "{log}"
    );
    assert!(
        log.contains("stop all nodes, and delete the file NAME.members of each"),
        "{log}"
    );
    cluster.kill_all();
    nodes.iter().for_each(|node| delete_record(cluster, node));
    start(cluster, nodes);
    cluster.wait_until_writable().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_knows_a_lost_map_stops_and_its_advice_brings_the_older_data_back() {
    const KEYS: usize = 20;
    const JOURNALS: [&str; 3] = ["journal-1", "journal-2", "journal-3"];
    let mut cluster = Cluster::start(Layout {
        journals: JOURNALS.len(),
        ..Layout::one_of_each()
    })
    .await;
    // Nodes record the map only once the members have changed.
    cluster.join_all(&[("query-2", "", "query")]).await;
    cluster.wait_until_member("query-2", Some("active")).await;
    write(&cluster.client().await, KEYS).await;
    back_up(&mut cluster, &JOURNALS).await;

    cluster.kv_cli("", &["split", &key(KEYS / 2)]);
    let client = cluster.client().await;
    for number in [0, KEYS - 1] {
        client.put(key(number), "lost").await.unwrap();
    }
    put_back(&mut cluster, &JOURNALS).await;
    cluster.start_all();
    // Other nodes can read the meta stream to its end only while the adjudicator runs.
    let nodes = cluster.nodes();
    follow_advice(&mut cluster, "adjudicator-1", &nodes).await;
    assert_all_are_read(&cluster.client().await, KEYS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_lost_map_does_not_delete_the_only_replica_that_fits_the_older_journal() {
    const KEYS: usize = 200;
    /// The record of the storage node lies beside the directory `storage`.
    const DIRS: [&str; 2] = ["journal-1", "storage-1/storage"];
    let mut cluster = Cluster::start_placing(Layout::one_of_each()).await;
    let (first, client) = (cluster.nodes(), cluster.client().await);
    write(&client, KEYS).await;
    let trimmings = || cluster.log("journal-1").matches("log trimmed").count();
    let (before, began) = (trimmings(), Instant::now());
    while trimmings() == before {
        assert!(began.elapsed() < TIMEOUT, "the journal is not trimmed");
        client.put("other", value(0)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    back_up(&mut cluster, &DIRS).await;

    for node in ["storage-2", "storage-3", "storage-4"] {
        cluster.prepare_to_join(node, "storage", "router-1", "");
        cluster.start_node(node);
        cluster.wait_until_member(node, Some("active")).await;
    }
    let has_lost_first_replica = |replicas: &Replicas| {
        let held = replicas.get("storage-1");
        held.is_some_and(|held| held.iter().all(|replica| replica.id != 0))
    };
    cluster.wait_until_placed(has_lost_first_replica).await;
    put_back(&mut cluster, &DIRS).await;
    for node in first.iter().filter(|node| *node != "storage-1") {
        delete_record(&cluster, node);
    }
    start(&mut cluster, &first);
    follow_advice(&mut cluster, "storage-1", &first).await;
    assert_all_are_read(&cluster.client().await, KEYS).await;
}

//! Shards spread over storage nodes that join, and are copied again when one dies.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_client::Client;
use meridian_client::proto::ReplicaStatus;
use meridian_e2e::{Cluster, Layout};
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(90);
const KEYS: usize = 400;
const WRITERS: usize = 20;
const VALUE_BYTES: usize = 2_000;

/// The replicas of each storage node that answers.
type Replicas = BTreeMap<String, Vec<ReplicaStatus>>;

fn key(number: usize) -> String {
    format!("key/{number:04}")
}

fn value(number: usize) -> Vec<u8> {
    vec![number as u8; VALUE_BYTES]
}

fn keys_of(replicas: &[ReplicaStatus]) -> usize {
    let holds = |replica: &ReplicaStatus, key: &[u8]| {
        replica.start[..] <= *key && (replica.end.is_empty() || *key < replica.end[..])
    };
    let held = (0..KEYS).map(|number| {
        replicas
            .iter()
            .filter(|replica| holds(replica, key(number).as_bytes()))
            .count()
    });
    held.sum()
}

/// Waits until every key has exactly three replicas, all ready, and they are as wanted.
async fn wait_until_placed(client: &Client, what: &str, is_wanted: impl Fn(&Replicas) -> bool) {
    let began = Instant::now();
    loop {
        let nodes = client.cluster_status().await.unwrap().nodes.into_iter();
        let storage = nodes.filter_map(|node| {
            let service = node
                .services
                .into_iter()
                .find(|service| service.role == "storage")?;
            Some((node.node, service.replicas))
        });
        let replicas: Replicas = storage.collect();
        let counts: BTreeMap<_, _> = replicas
            .iter()
            .map(|(node, held)| (node, keys_of(held)))
            .collect();
        let are_ready = replicas.values().flatten().all(|replica| replica.ready);
        if are_ready && counts.values().sum::<usize>() == 3 * KEYS && is_wanted(&replicas) {
            return println!("{what} after {:?}: keys by node {counts:?}", began.elapsed());
        }
        assert!(began.elapsed() < TIMEOUT, "not {what}: {counts:?} {replicas:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn assert_all_keys_are_read(client: &Client) {
    for number in (0..KEYS).step_by(7) {
        assert_eq!(client.get(key(number)).await.unwrap().unwrap(), value(number));
    }
}

/// Three storage nodes with data, which three more have joined.
async fn doubled(journals: usize) -> (Cluster, Client) {
    let layout = Layout {
        journals,
        storages: 3,
        ..Layout::one_of_each()
    };
    let mut cluster = Cluster::start_placing(layout).await;
    let client = cluster.client().await;
    let mut puts = JoinSet::new();
    for first in 0..WRITERS {
        let client = client.clone();
        puts.spawn(async move {
            for number in (first..KEYS).step_by(WRITERS) {
                client.put(key(number), value(number)).await.unwrap();
            }
        });
    }
    puts.join_all().await;
    for node in ["storage-4", "storage-5", "storage-6"] {
        cluster.prepare_to_join(node, "storage", "router-1", "");
        cluster.start_node(node);
    }
    let is_halved = |replicas: &Replicas| replicas.values().all(|held| keys_of(held) * 10 <= KEYS * 6);
    wait_until_placed(&client, "halved", is_halved).await;
    assert_all_keys_are_read(&client).await;
    (cluster, client)
}

/// Writes until the journal node has trimmed so many times more.
async fn write_until_trimmed(cluster: &Cluster, client: &Client, times: usize) {
    let trimmings = || cluster.log("journal-1").matches("log trimmed").count();
    let (wanted, began) = (trimmings() + times, Instant::now());
    while trimmings() < wanted {
        assert!(began.elapsed() < TIMEOUT, "the journal is not trimmed");
        client.put(key(0), value(0)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twice_the_nodes_hold_half_as_much_each_and_a_dead_one_is_replaced() {
    let (mut cluster, client) = doubled(1).await;
    cluster.kill("storage-1");
    wait_until_placed(&client, "repaired", |replicas| replicas.len() == 5).await;
    let status = cluster.kv_cli("", &["status"]);
    assert!(
        status.contains("\nshards\n") && !status.contains("lack replicas"),
        "{status}"
    );
    assert_all_keys_are_read(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn trimming_resumes_without_a_storage_and_a_journal_node_and_the_cluster_shrinks_again() {
    let (mut cluster, client) = doubled(3).await;
    cluster.kill_at_once(&["storage-1", "journal-3"].map(str::to_owned));
    wait_until_placed(&client, "repaired", |replicas| replicas.len() == 5).await;
    // What the dead node's last checkpoints hold is gone after the first.
    write_until_trimmed(&cluster, &client, 2).await;
    cluster.start_node("storage-1");
    let has_share = |replicas: &Replicas| {
        replicas
            .get("storage-1")
            .is_some_and(|held| keys_of(held) > KEYS / 5)
    };
    wait_until_placed(&client, "used again", has_share).await;
    for node in ["storage-2", "storage-3", "storage-4"] {
        let began = Instant::now();
        while let Err(why) = cluster.try_kv_cli("", &["node", "decommission", node]) {
            assert!(began.elapsed() < TIMEOUT, "{why}");
        }
        assert_eq!(cluster.exit_code(node).await, Some(0));
    }
    wait_until_placed(&client, "shrunk", |replicas| replicas.len() == 3).await;
    assert_all_keys_are_read(&client).await;
}

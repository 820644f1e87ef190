//! What the overview says about an embedded cluster is true: its verdicts hold when the nodes are
//! killed, and its figures follow the delays and the load.

use std::time::Duration;

use meridian::embedded::{Cluster, Delay, Options};
use meridian_client::proto::NodeStatus;
use meridian_client::{Client, TxnOptions};
use meridian_health::round_trips::between_regions;
use meridian_health::survivability::Survivability;
use tokio::time::{Instant, sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(30);
/// Longer than a takeover.
const OUTAGE: Duration = Duration::from_secs(2);
/// One key of each range.
const KEYS: [&str; 2] = ["apple", "pear"];

/// Waits for a status that is accepted.
async fn until(client: &Client, is_accepted: impl Fn(&[NodeStatus]) -> bool) -> Vec<NodeStatus> {
    let end = Instant::now() + PATIENCE;
    loop {
        match client.cluster_status().await {
            Ok(status) if is_accepted(&status.nodes) => return status.nodes,
            Ok(status) => assert!(Instant::now() < end, "{:#?}", Survivability::of(&status.nodes)),
            Err(error) => assert!(Instant::now() < end, "{error}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

async fn until_summary(client: &Client, summary: &str) -> Survivability {
    Survivability::of(&until(client, |nodes| Survivability::of(nodes).summary() == summary).await)
}

/// Whether a new client of the region reads what was written before, and commits, in every range.
async fn serves(cluster: &Cluster, region: &str, patience: Duration) -> bool {
    let client = cluster.client_in(region).unwrap();
    let options = TxnOptions {
        deadline: Some(patience),
        ..TxnOptions::default()
    };
    let done = client.transact_with(options, |txn| async move {
        for key in KEYS {
            assert_eq!(txn.get(key).await?.as_deref(), Some(&b"kept"[..]));
            txn.put(key, "kept").await?;
        }
        Ok(())
    });
    matches!(timeout(patience, done).await, Ok(Ok(())))
}

async fn start(options: Options) -> (Cluster, Client) {
    let cluster = Cluster::start(options.split_at(["n"])).await.unwrap();
    let client = cluster.client().unwrap();
    for key in KEYS {
        client.put(key, "kept").await.unwrap();
    }
    (cluster, client)
}

/// Waits for the summary, kills a node or region, and compares its verdict with what a client of
/// `region` then finds. Starts the nodes again.
async fn assert_verdict_holds(cluster: &Cluster, summary: &str, lost: &str, region: &str) {
    let found = until_summary(&cluster.client_in(region).unwrap(), summary).await;
    let verdict = found.nodes.get(lost).or(found.regions.get(lost)).unwrap();
    let place = cluster.place(lost).unwrap();
    cluster.crash(&place).await.unwrap();
    let patience = if verdict.stays_available { PATIENCE } else { OUTAGE };
    let is_served = serves(cluster, region, patience).await;
    assert_eq!(is_served, verdict.stays_available, "without {lost}: {verdict:?}");
    cluster.revive(&place).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_regions_survive_the_loss_of_one_and_then_only_what_they_claim() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, _) = start(Options::new(dir.path()).regions(3)).await;
    let healthy = "the cluster survives the loss of any one node or region";
    for (lost, region) in [("a", "b"), ("w", "a"), ("storage-b1", "a")] {
        assert_verdict_holds(&cluster, healthy, lost, region).await;
    }

    until_summary(&cluster.client().unwrap(), healthy).await;
    cluster.crash(&cluster.place("b").unwrap()).await.unwrap();
    let weakened = "the cluster does not survive the loss of node journal-a1, journal-w1, query-a1, router-a1 \
                    or storage-a1, nor of region a or w";
    for lost in ["adjudicator-a1", "w"] {
        assert_verdict_holds(&cluster, weakened, lost, "a").await;
    }
    assert!(serves(&cluster, "a", PATIENCE).await);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_region_survives_the_loss_of_the_nodes_that_have_a_stand_in() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, _) = start(Options::new(dir.path())).await;
    let summary =
        "the cluster does not survive the loss of node query-1, router-1 or storage-1, nor of region local";
    for lost in ["journal-1", "adjudicator-1", "storage-1"] {
        assert_verdict_holds(&cluster, summary, lost, "local").await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn round_trips_and_latencies_show_the_delays() {
    let dir = tempfile::tempdir().unwrap();
    let delays = ["a-b=60ms", "a-w=15ms", "b-w=35ms"].map(|delay| delay.parse::<Delay>().unwrap());
    let (cluster, client) = start(Options::new(dir.path()).regions(3).delays(delays)).await;
    // A busy machine adds to a round trip, so only its lower bound and the order are certain.
    until(&client, |nodes| {
        let all = between_regions(nodes).into_values();
        let all: Vec<u128> = all.map(|took| took.as_millis()).collect();
        matches!(all[..], [a_b, a_w, b_w] if (30..70).contains(&a_w) && (70..120).contains(&b_w) && a_b >= 120)
    })
    .await;

    let counters = async || {
        let status = client.cluster_status().await.unwrap();
        meridian_health::overview(&status, &|_| None)["kv"][0].clone()
    };
    let before = counters().await;
    for _ in 0..7 {
        client.get(KEYS[0]).await.unwrap();
    }
    let after = counters().await;
    assert!(after["reads"].as_u64().unwrap() >= before["reads"].as_u64().unwrap() + 7);
    assert_ne!(after["read_latency"], before["read_latency"]);
    // Every commit has waited at least for the witness.
    let histogram = &after["commit_latency"];
    let (bounds, counts) = (histogram["bounds_ms"].as_array(), histogram["counts"].as_array());
    let buckets = bounds.unwrap().iter().zip(counts.unwrap());
    let slow = buckets.filter(|(bound, _)| bound.as_f64().unwrap() >= 30.0);
    let slow: u64 = slow.map(|(_, count)| count.as_u64().unwrap()).sum();
    assert!(slow >= 2 && after["commits"] == slow, "{after}");
    drop(client);
    cluster.shutdown().await;
}

//! Nodes are added to a cluster and removed from it under load, with a new configuration and a
//! rolling restart. No call of a client fails.

use std::time::{Duration, Instant};

use meridian_client::Client;
use meridian_e2e::load::Load;
use meridian_e2e::{Cluster, RegionLayout, until_owned};

const RANGES: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The roles for which region a gets a second node and then loses the first.
const ROLES: [&str; 2] = ["storage", "query"];

/// Restarts all configured nodes one by one, so that they read the new configuration.
async fn rolling_restart(cluster: &mut Cluster) {
    for role in ["journal", "storage", "adjudicator", "query", "router"] {
        for region in ["a", "b", "w"] {
            for node in cluster.nodes_of(region, role) {
                cluster.restart(&node).await;
            }
        }
    }
}

/// Waits until the storage node has applied all streams up to their current committed position.
async fn wait_until_caught_up(client: &Client, node: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let status = client.cluster_status().await.expect("the cluster's status");
        let services = || {
            status
                .nodes
                .iter()
                .flat_map(|node| node.services.iter().map(move |service| (node, service)))
        };
        let streams = services().flat_map(|(_, service)| &service.streams);
        let mut committed = streams
            .map(|stream| (stream.stream, stream.committed_lsn))
            .filter(|(stream, _)| *stream > 0);
        let of_node = services().filter(|(of, _)| of.node == node);
        let applied: Vec<_> = of_node.flat_map(|(_, service)| &service.applied).collect();
        // Under load it is always slightly behind.
        let is_there = |(stream, lsn): (u64, u64)| {
            applied
                .iter()
                .any(|applied| applied.stream == stream && applied.applied_lsn + 50 >= lsn)
        };
        if !applied.is_empty() && committed.all(is_there) {
            return;
        }
        assert!(Instant::now() < deadline, "{node} is behind: {applied:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_added_and_removed_without_an_error() {
    let mut cluster = Cluster::start_regions(RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    })
    .await;
    let clients = [cluster.client_in("a"), cluster.client_in("b")];
    let load = Load::start(&clients, RANGES);
    tokio::time::sleep(Duration::from_secs(1)).await;

    for role in ROLES {
        cluster.add_node(&format!("{role}-a2"), "a", role);
    }
    // The running nodes still use the old configuration; the new nodes work beside them.
    for role in ROLES {
        let node = format!("{role}-a2");
        cluster.start_node(&node);
        cluster.wait_until_ready(&node).await;
    }
    rolling_restart(&mut cluster).await;
    wait_until_caught_up(&clients[1], "storage-a2").await;
    println!("grown");

    for role in ROLES {
        cluster.remove_node(&format!("{role}-a1"));
    }
    rolling_restart(&mut cluster).await;
    for role in ROLES {
        let node = format!("{role}-a1");
        assert_eq!(cluster.stop(&node).await, Some(0), "{node}");
    }
    println!("shrunk");
    tokio::time::sleep(Duration::from_secs(1)).await;
    let results = load.stop().await;
    println!(
        "{} appends, {} reads, {} explicit transactions",
        results.written.acknowledged.len(),
        results.reads.succeeded,
        results.explicit.succeeded
    );
    results.assert_no_errors();
}

/// `adopt` writes the range map down before the nodes have different configurations, so all nodes
/// use the same map.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn an_adjudicator_is_replaced_without_an_error() {
    let mut cluster = Cluster::start_regions(RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    })
    .await;
    let clients = [cluster.client_in("a"), cluster.client_in("b")];
    let load = Load::start(&clients, RANGES);
    tokio::time::sleep(Duration::from_secs(1)).await;
    println!("adopt: {}", cluster.kv_cli("a", &["adopt"]).trim());

    cluster.add_node("adjudicator-a2", "a", "adjudicator");
    cluster.start_node("adjudicator-a2");
    cluster.wait_until_ready("adjudicator-a2").await;
    rolling_restart(&mut cluster).await;
    println!("adopt: {}", cluster.kv_cli("a", &["adopt"]).trim());
    for range in 1..=RANGES {
        cluster.kv_cli("a", &["move", &range.to_string(), "adjudicator-a2"]);
    }
    until_owned(&clients[1], RANGES, |_, node| node == "adjudicator-a2").await;
    println!("grown");

    // Stop it before it leaves the configuration: the adjudicators that take over its ranges have
    // to call it.
    assert_eq!(cluster.stop("adjudicator-a1").await, Some(0));
    cluster.remove_node("adjudicator-a1");
    rolling_restart(&mut cluster).await;
    println!("adopt: {}", cluster.kv_cli("a", &["adopt"]).trim());
    tokio::time::sleep(Duration::from_secs(1)).await;
    let results = load.stop().await;
    println!("{} appends", results.written.acknowledged.len());
    results.assert_no_errors();
}

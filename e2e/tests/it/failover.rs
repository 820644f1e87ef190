//! Clients prefer their own region. While its routers are down they use the other one, and then
//! they return.

use std::time::{Duration, Instant};

use meridian_client::{Client, Outcome, TxnOptions};
use meridian_e2e::{Cluster, RegionLayout};

/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Writes until the client's calls go through the region. Every write must succeed.
async fn wait_for_region(client: &Client, region: &str) {
    let deadline = Instant::now() + TIMEOUT;
    for count in 0_u32.. {
        let key = format!("{}/failover", count % 2);
        client
            .put(key, count.to_string())
            .await
            .expect("every put succeeds");
        if client.region().as_deref() == Some(region) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "the client does not use region {region}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn clients_go_to_the_other_region_and_back() {
    let layout = RegionLayout {
        ranges: 2,
        routers: 2,
        ..RegionLayout::default()
    };
    let mut cluster = Cluster::start_regions(layout).await;
    for (home, other) in [("a", "b"), ("b", "a")] {
        let (client, elsewhere) = (cluster.client_in(home), cluster.client_in(other));
        wait_for_region(&client, home).await;
        let routers = cluster.nodes_of(home, "router");
        // The region still has a second router, so the client stays.
        cluster.kill(&routers[0]);
        for count in 0..20 {
            client
                .put("0/failover", count.to_string())
                .await
                .expect("there is another router");
            assert_eq!(client.region().as_deref(), Some(home));
        }
        cluster.kill(&routers[1]);
        wait_for_region(&client, other).await;
        wait_for_region(&elsewhere, other).await;
        for router in &routers {
            cluster.start_node(router);
        }
        wait_for_region(&client, home).await;
    }
    outcomes_are_known_after_the_loss_of_the_home_region(&mut cluster).await;
}

async fn outcomes_are_known_after_the_loss_of_the_home_region(cluster: &mut Cluster) {
    let client = cluster.client_in("b");
    // The home range of this transaction is in region a.
    let committed = client.put("0/outcome", "there").await.expect("a put");
    // This transaction never commits, as if its query processor had died with the region.
    let options = TxnOptions::default();
    let open = cluster
        .client_in("a")
        .begin(options)
        .await
        .expect("a transaction");
    open.put("0/never", "there").await.expect("a write");
    let never = open.token();
    cluster.kill_at_once(&cluster.nodes_of("a", ""));
    drop(open);
    let deadline = Instant::now() + TIMEOUT;
    for (token, expected) in [(committed.token, "committed"), (never, "aborted")] {
        let outcome = loop {
            match client.outcome(token).await {
                Ok(outcome) => break outcome,
                Err(error) => assert!(Instant::now() < deadline, "{expected}: {error}"),
            }
        };
        match outcome {
            Outcome::Committed(at) => assert_eq!((expected, at), ("committed", committed.timestamp)),
            Outcome::Aborted => assert_eq!(expected, "aborted"),
            Outcome::Forgotten => panic!("outcomes are kept for longer than this test runs"),
        }
    }
    let value = client.get("0/outcome").await.expect("a read");
    assert_eq!(value.as_deref(), Some(&b"there"[..]));
    assert_eq!(client.get("0/never").await.expect("a read"), None);
}

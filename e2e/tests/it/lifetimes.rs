//! Connections and sessions may live for one second only. All are renewed repeatedly under load,
//! and no call fails.

use std::time::Duration;

use meridian_e2e::load::Load;
use meridian_e2e::{Cluster, RegionLayout};

const RANGES: usize = 4;
const LOAD: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn sessions_and_connections_are_renewed_without_an_error() {
    let cluster = Cluster::start_regions(RegionLayout {
        ranges: RANGES,
        routers: 2,
        connection_age_ms: Some(1_000),
        ..RegionLayout::default()
    })
    .await;
    let clients = [cluster.client_in("a"), cluster.client_in("b")];
    let load = Load::start(&clients, RANGES);
    tokio::time::sleep(LOAD).await;
    let results = load.stop().await;
    let status = clients[0].cluster_status().await.expect("the cluster's status");
    let services = status.nodes.iter().flat_map(|node| &node.services);
    let sessions: u64 = services
        .filter_map(|service| service.figures.get("sessions_served"))
        .sum();
    println!(
        "{sessions} sessions for {} clients; {} appends, {} reads, {} explicit transactions",
        clients.len(),
        results.written.acknowledged.len(),
        results.reads.succeeded,
        results.explicit.succeeded
    );
    results.assert_no_errors();
    assert!(
        sessions > 2 * clients.len() as u64,
        "{sessions} sessions: sessions are not renewed"
    );
}

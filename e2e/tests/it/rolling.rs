//! A rolling restart of all processes under load: no call of a client fails. For contrast, a second
//! test kills a process without a drain and expects errors from the same load.

use std::time::{Duration, Instant};

use meridian_e2e::load::{Load, Results};
use meridian_e2e::{Cluster, RegionLayout};

const RANGES: usize = 4;
/// How long the load runs before and after the restarts. The pause between two restarts is a
/// quarter of it.
const STEADY: Duration = Duration::from_secs(2);

/// The order recommended in docs/operations.md.
const ROLES: [&str; 5] = ["journal", "storage", "adjudicator", "query", "router"];

async fn restart_all(cluster: &mut Cluster) -> Results {
    let clients = [cluster.client_in("a"), cluster.client_in("b")];
    let load = Load::start(&clients, RANGES);
    tokio::time::sleep(STEADY).await;
    for role in ROLES {
        for region in ["a", "b", "w"] {
            for node in cluster.nodes_of(region, role) {
                let at = Instant::now();
                cluster.restart(&node).await;
                println!("{node}: ready again after {:.2?}", at.elapsed());
                tokio::time::sleep(STEADY / 4).await;
            }
        }
    }
    tokio::time::sleep(STEADY).await;
    let before = load.acknowledged();
    tokio::time::sleep(STEADY).await;
    assert!(
        load.acknowledged() > before,
        "nothing is acknowledged after the restarts"
    );
    load.stop().await
}

async fn no_call_fails(layout: RegionLayout) {
    let mut cluster = Cluster::start_regions(layout).await;
    let began = Instant::now();
    let results = restart_all(&mut cluster).await;
    println!(
        "{} appends, {} reads, {} explicit transactions; longest gap of a writer {:.2?}, of a reader {:.2?}, of explicit transactions {:.2?}",
        results.written.acknowledged.len(),
        results.reads.succeeded,
        results.explicit.succeeded,
        results.written.longest_gap,
        results.reads.longest_gap(began),
        results.explicit.longest_gap(began),
    );
    results.assert_no_errors();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_rolling_restart_with_one_node_per_role_fails_no_call() {
    no_call_fails(RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_rolling_restart_with_two_nodes_per_role_fails_no_call() {
    no_call_fails(RegionLayout {
        ranges: RANGES,
        adjudicators: 2,
        storages: 2,
        queries: 2,
        routers: 2,
        ..RegionLayout::default()
    })
    .await;
}

/// How often the region's only query processor is killed, at most, until a client sees an error.
/// Each kill finds several open transactions, but one that has neither read nor written yet may
/// silently begin again elsewhere.
const KILLS: usize = 10;

/// The contrast: SIGKILL ends open transactions, and this load detects it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_drain_open_transactions_fail() {
    let mut cluster = Cluster::start_regions(RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    })
    .await;
    let clients = [cluster.client_in("a"), cluster.client_in("b")];
    let load = Load::start(&clients, RANGES);
    tokio::time::sleep(STEADY).await;
    let node = cluster.nodes_of("a", "query").remove(0);
    for _ in 0..KILLS {
        cluster.kill(&node);
        tokio::time::sleep(STEADY / 4).await;
        cluster.start_node(&node);
        cluster.wait_until_ready(&node).await;
        tokio::time::sleep(STEADY / 4).await;
        if load.failed() > 0 {
            break;
        }
    }
    let errors = load.stop().await.errors();
    for (_, error) in &errors {
        println!("{error}");
    }
    assert!(
        !errors.is_empty(),
        "{KILLS} kills, and no open transaction failed"
    );
}

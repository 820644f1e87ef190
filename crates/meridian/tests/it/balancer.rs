//! Ranges follow their load, and no client notices.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use meridian::config::Balance;
use meridian::embedded::{Cluster, Delay, Options};
use meridian_client::proto::OwnedRangeStatus;
use meridian_client::{Client, RangeChange};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_secs(1);

fn options(dir: &std::path::Path, busy_commits_per_s: u64) -> Options {
    let delays = ["a-b=5ms", "a-w=2ms", "b-w=2ms"].map(|delay| delay.parse::<Delay>().unwrap());
    let mut options = Options::new(dir).regions(3).delays(delays);
    options.settings.balance = Balance {
        interval_ms: 1_000,
        merge_after_s: 2,
        busy_commits_per_s,
        ..Balance::default()
    };
    options
}

/// The ranges in the order of their keys, as one adjudicator knows them.
async fn ranges(client: &Client) -> Vec<OwnedRangeStatus> {
    let nodes = client.cluster_status().await.unwrap().nodes.into_iter();
    let services = nodes
        .filter(|node| node.node == "adjudicator-a1")
        .flat_map(|node| node.services);
    let mut ranges: Vec<_> = services.flat_map(|service| service.ranges).collect();
    ranges.retain(|range| range.stream > 0 && !range.retired);
    ranges.sort_by_key(|range| range.start.clone());
    ranges
}

async fn until(client: &Client, is_done: impl Fn(&[OwnedRangeStatus]) -> bool) {
    let done = async {
        while !is_done(&ranges(client).await) {
            sleep(INTERVAL / 10).await;
        }
    };
    assert!(
        timeout(PATIENCE, done).await.is_ok(),
        "{:?}",
        ranges(client).await
    );
}

/// Runs `test` while each of these regions writes keys that begin with its name.
async fn under_load(cluster: &Cluster, regions: &[&str], test: impl Future<Output = ()>) {
    let clients: Vec<_> = regions
        .iter()
        .map(|region| (region, cluster.client_in(region).unwrap()))
        .collect();
    let writers = clients.iter().cycle().take(24).map(async |(region, client)| {
        loop {
            client
                .put(format!("{region}/{:05}", rand::random::<u16>()), "x")
                .await
                .unwrap();
            sleep(Duration::from_millis(50)).await;
        }
    });
    tokio::select! {
        _ = join_all(writers) => {}
        () = test => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_go_to_the_region_that_writes_them_unless_they_are_pinned() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(options(dir.path(), u64::MAX)).await.unwrap();
    let client = cluster.client().unwrap();
    client.change_ranges(RangeChange::Pin(1)).await.unwrap();
    under_load(&cluster, &["a", "b"], async {
        sleep(5 * INTERVAL).await;
        until(
            &client,
            |ranges| matches!(ranges, [only] if only.pinned && only.range == 1 && only.load.len() == 2),
        )
        .await;
        client.change_ranges(RangeChange::Unpin(1)).await.unwrap();
        until(
            &client,
            |ranges| matches!(ranges, [_, b] if b.start == "b" && b.candidates[0] == "adjudicator-b1"),
        )
        .await;
    })
    .await;
    until(
        &client,
        |ranges| matches!(ranges, [only] if only.start.is_empty() && only.end.is_empty()),
    )
    .await;

    let nodes = client.cluster_status().await.unwrap().nodes;
    let logs = nodes
        .iter()
        .flat_map(|node| &node.services)
        .map(|service| &service.balancer_log);
    let log = logs.max_by_key(|log| log.len()).unwrap();
    let changes: Vec<_> = log
        .iter()
        .filter_map(|note| note.reason.split(':').next())
        .collect();
    assert_eq!(
        changes,
        ["split r1 at b", "moved r3 to adjudicator-b1", "merged r2 and r3"]
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_range_spreads_over_the_adjudicators_of_its_region() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(options(dir.path(), 10)).await.unwrap();
    let client = cluster.client().unwrap();
    let is_spread = |ranges: &[OwnedRangeStatus]| {
        let owners: BTreeSet<_> = ranges.iter().map(|range| range.candidates[0].as_str()).collect();
        owners == ["adjudicator-a1", "adjudicator-a2"].into()
    };
    under_load(&cluster, &["a"], until(&client, is_spread)).await;
    cluster.shutdown().await;
}

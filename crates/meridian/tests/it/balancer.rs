//! Ranges follow their load, and no client notices.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::join_all;
use meridian::config::Balance;
use meridian::embedded::{Cluster, Delay, Options};
use meridian_client::proto::OwnedRangeStatus;
use meridian_client::{Client, RangeChange};
use tokio::time::{sleep, timeout};

use crate::pins::{connect, keys_of};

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

const SHOP: &str = "CREATE TABLE shop (id int PRIMARY KEY, sold int);
    CREATE TABLE sale (shop int REFERENCES shop, id uuid DEFAULT gen_random_uuid(), item int, PRIMARY KEY (shop, id));
    CREATE INDEX ON sale (shop, item);
    INSERT INTO shop SELECT generate_series(1, 4), 0";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_region_gets_its_tenants_in_all_tables_and_indexes() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path(), u64::MAX).postgres((Ipv4Addr::LOCALHOST, 0).into());
    options.settings.balance.interval_ms = 500;
    let cluster = Cluster::start(options).await.unwrap();
    let a = connect(&cluster, 0, "meridian").await;
    let b = connect(&cluster, 1, "meridian").await;
    a.batch_execute(SHOP).await.unwrap();
    // The shops 1 and 3 are in region a.
    let mut wanted = Vec::new();
    for (table, index) in [("shop", 1_u32), ("sale", 1), ("sale", 2)] {
        let table = keys_of(&a, b"", table).await.start.0;
        for (shop, owner) in (0x12..).zip(["a1", "b1", "a1", "b1"]) {
            let key = [&table[..], &index.to_be_bytes(), &[shop]].concat();
            wanted.push((key, format!("adjudicator-{owner}")));
        }
    }
    let map = cluster.range_map();
    let is_divided = || {
        let owner = |key: &[u8]| map.borrow().lookup_bytes(key).unwrap().candidates[0].0.clone();
        wanted.iter().all(|(key, wanted)| owner(key) == *wanted)
    };
    let sell = async |client: &tokio_postgres::Client, first: u32| {
        let mut sales = 0_u32;
        // A few more follow the division.
        let mut left = 10;
        while left > 0 {
            let shop = first + sales % 2 * 2;
            let sale = format!(
                "INSERT INTO sale (shop, item) VALUES ({shop}, {sales}); UPDATE shop SET sold = sold + 1 WHERE id = {shop}"
            );
            client.batch_execute(&sale).await.unwrap();
            (sales, left) = (sales + 1, left - u32::from(is_divided()));
        }
        i64::from(sales)
    };
    let sold = timeout(PATIENCE, futures::future::join(sell(&a, 1), sell(&b, 2))).await;
    let (in_a, in_b) = sold.unwrap_or_else(|_| panic!("{:#?}", map.borrow()));
    assert_eq!(map.borrow().entries.len(), 2, "{:#?}", map.borrow());
    let counts = "SELECT (SELECT sum(sold) FROM shop), (SELECT count(*) FROM sale),
        (SELECT count(item) FROM sale WHERE shop IN (1, 2, 3, 4) AND item >= 0)";
    for client in [a, b] {
        let counts = client.query_one(counts, &[]).await.unwrap();
        assert_eq!([0, 1, 2].map(|at| counts.get::<_, i64>(at)), [in_a + in_b; 3]);
    }
    cluster.shutdown().await;
}

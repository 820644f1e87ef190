//! Loses region `a` under load, in a cluster of two active regions and a witness.
//!
//! Writers run in both regions. `a` is lost, until `b` commits to every range. Then `a` returns,
//! until every range is back in its preferred region.

use std::future::Future;
use std::time::{Duration, Instant};

use meridian::embedded::Place;
use meridian_client::proto::OwnedRangeStatus;
use meridian_client::{Client, TxnOptions};

use crate::ledger::{self, Writers};
use crate::{Cluster, preferred};

/// How long the load runs before the loss, while the region is away, and after the placement is
/// restored.
const STEADY: Duration = Duration::from_secs(2);
/// How long any step may take before the run fails. It only detects a cluster that hangs.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// A cluster that can lose region `a`.
pub trait RegionOutage {
    /// A client in a region.
    fn client(&self, region: &str) -> Client;
    /// Takes region `a` away.
    fn lose(&mut self) -> impl Future<Output = ()>;
    /// Brings region `a` back.
    fn restore(&mut self) -> impl Future<Output = ()>;
}

/// Loss by SIGKILL: all processes of `a` are killed simultaneously, and started again.
pub struct Killed(pub Cluster);

impl RegionOutage for Killed {
    fn client(&self, region: &str) -> Client {
        self.0.client_in(region)
    }

    async fn lose(&mut self) {
        let nodes = self.0.nodes_of("a", "");
        self.0.kill_at_once(&nodes);
    }

    async fn restore(&mut self) {
        for node in self.0.nodes_of("a", "") {
            self.0.start_node(&node);
        }
    }
}

/// Loss by SIGSTOP: all processes of `a` are paused, and resumed later. As with a region that is
/// cut off, no connection reports its end.
pub struct Paused(pub Cluster);

impl RegionOutage for Paused {
    fn client(&self, region: &str) -> Client {
        self.0.client_in(region)
    }

    async fn lose(&mut self) {
        for node in self.0.nodes_of("a", "") {
            self.0.pause(&node);
        }
    }

    async fn restore(&mut self) {
        for node in self.0.nodes_of("a", "") {
            self.0.resume(&node);
        }
    }
}

/// A network partition: all links of `a` are cut, and healed later. Its nodes keep running.
pub struct CutOff(pub meridian::embedded::Cluster);

impl CutOff {
    fn links(
        &self,
        change: impl FnOnce(&meridian::embedded::Cluster, &Place) -> Result<(), meridian::Error>,
    ) {
        let region = self.0.place("a").expect("the region");
        change(&self.0, &region).expect("links can be cut and healed");
    }
}

impl RegionOutage for CutOff {
    fn client(&self, region: &str) -> Client {
        self.0.client_in(region).expect("the region has routers")
    }

    async fn lose(&mut self) {
        self.links(meridian::embedded::Cluster::cut);
    }

    async fn restore(&mut self) {
        self.links(meridian::embedded::Cluster::heal);
    }
}

/// Loses the region and brings it back, under load, and checks the ledger.
///
/// # Panics
/// If an acknowledged append is lost or applied twice, if the regions do not agree on the ledger,
/// if a writer has an error after the return, or if the cluster hangs.
pub async fn run(cluster: &mut impl RegionOutage, ranges: usize) {
    let clients = [cluster.client("a"), cluster.client("b")];
    let probes = [cluster.client("a"), cluster.client("b")];
    // A range gets an owner when it is used.
    for client in &clients {
        writable(client, ranges, "before").await;
    }
    until_placed(&probes[1], ranges).await;
    let writers = Writers::start(&clients, ranges, PAUSE);
    tokio::time::sleep(STEADY).await;

    cluster.lose().await;
    tokio::join!(
        writable(&probes[0], ranges, "a"),
        writable(&probes[1], ranges, "b")
    );
    tokio::time::sleep(STEADY).await;
    wait_for_progress(&writers).await;

    let returned = Instant::now();
    cluster.restore().await;
    until_placed(&probes[1], ranges).await;
    tokio::time::sleep(STEADY).await;
    wait_for_progress(&writers).await;

    let written = writers.stop().await;
    assert!(!written.acknowledged.is_empty());
    let in_a = ledger::read(&cluster.client("a"), ranges).await;
    let in_b = ledger::read(&cluster.client("b"), ranges).await;
    assert_eq!(in_a, in_b, "the regions differ");
    ledger::check(&in_a, &written);
    let late = Vec::from_iter(written.errors.iter().filter(|(at, _)| *at >= returned));
    assert!(late.is_empty(), "errors after the return: {late:?}");
}

/// Writes to all ranges in parallel, until each has acknowledged one commit.
async fn writable(client: &Client, ranges: usize, who: &str) {
    let began = Instant::now();
    let puts = (0..ranges).map(|range| {
        let (client, key) = (client.clone(), format!("{range}/probe/{who}"));
        tokio::spawn(async move {
            while let Err(error) = put(&client, &key).await {
                assert!(began.elapsed() < TIMEOUT, "{key} cannot be written: {error}");
                tokio::time::sleep(PAUSE).await;
            }
        })
    });
    for put in puts.collect::<Vec<_>>() {
        put.await.expect("every range is written again");
    }
}

async fn put(client: &Client, key: &str) -> Result<(), meridian_client::Error> {
    let options = TxnOptions {
        deadline: Some(Duration::from_secs(20)),
        ..TxnOptions::default()
    };
    let put = client.transact_with(options, |txn| async move { txn.put(key, "x").await });
    put.await.map(|_| ())
}

/// Waits until a further append is acknowledged.
async fn wait_for_progress(writers: &Writers) {
    let (before, deadline) = (writers.acknowledged(), Instant::now() + TIMEOUT);
    while writers.acknowledged() == before {
        assert!(Instant::now() < deadline, "no append is acknowledged in time");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits until every range is owned in its preferred region.
async fn until_placed(client: &Client, ranges: usize) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Ok(owners) = owners(client).await
            && (0..ranges).all(|range| owners.get(range).is_some_and(|owner| owner == preferred(range)))
        {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "a range is not in its preferred region"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The region of each range's owner, in the order of the ranges; empty for a range without an
/// owner.
pub async fn owners(client: &Client) -> Result<Vec<String>, meridian_client::Error> {
    let status = client.cluster_status().await?;
    let mut owners: std::collections::BTreeMap<u64, (u64, String)> = std::collections::BTreeMap::new();
    for node in &status.nodes {
        let ranges = node.services.iter().flat_map(|service| &service.ranges);
        for range in ranges.filter(|range| range.stream != 0) {
            let OwnedRangeStatus { epoch, role, .. } = range;
            let known = owners.entry(range.range).or_default();
            if role == "owner" && *epoch >= known.0 {
                *known = (*epoch, node.region.clone());
            }
        }
    }
    Ok(owners.into_values().map(|(_, region)| region).collect())
}

//! Measures the loss of region `a` under load, in a cluster of two active regions and a witness.
//!
//! Writers run in both regions. `a` is lost, until `b` commits to every range. Then `a` returns,
//! until every range is back in its preferred region.

use std::future::Future;
use std::time::{Duration, Instant};

use meridian::embedded::Place;
use meridian_client::proto::{OwnedRangeStatus, RangeMove};
use meridian_client::{Client, RangeChange, TxnOptions};

use crate::ledger::{self, Writers, Written};
use crate::{Cluster, preferred};

/// How long the load runs before the loss, while the region is away, and after the placement is
/// restored.
const STEADY: Duration = Duration::from_secs(2);
/// How long any step may take before the run fails. It only detects a cluster that hangs.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a manual move before repeating it.
const MOVE_AGAIN: Duration = Duration::from_secs(3);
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

/// How the ranges return to their preferred regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// By the cluster itself.
    Automatic,
    /// By an operator, who moves each range as soon as the region is back.
    Manual,
}

/// The results of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The time from the loss until a client of `b` had committed to every range.
    pub all_writable: Duration,
    /// The same for a client of `a`, which uses the other region, or its own once that is back.
    pub all_writable_from_a: Duration,
    /// The time from the return of `a` until every range was owned in its preferred region; `None`
    /// if that took too long.
    pub placed: Option<Duration>,
    /// The results of the writers; the ledger was checked against them.
    pub written: Written,
    /// The errors of the writers after the return of `a`.
    pub errors_after_return: Vec<String>,
    /// The number of their errors between the loss and the return.
    pub errors_while_lost: usize,
}

/// Loses the region and brings it back, under load, and checks the ledger. Waits for the preferred
/// placement until `placed_within` after the return, and then continues the load for a moment.
///
/// # Panics
/// If an acknowledged append is lost or applied twice, if the regions do not agree on the ledger,
/// or if the cluster hangs.
pub async fn run(
    cluster: &mut impl RegionOutage,
    ranges: usize,
    placement: Placement,
    placed_within: Duration,
) -> Outcome {
    let clients = [cluster.client("a"), cluster.client("b")];
    let probes = [cluster.client("a"), cluster.client("b")];
    // Use every range once before the measurement, so that only the loss is measured.
    for client in &clients {
        writable(client, ranges, "before").await;
    }
    placed(&probes[1], ranges, TIMEOUT)
        .await
        .expect("placed at first");
    let writers = Writers::start(&clients, ranges, PAUSE);
    tokio::time::sleep(STEADY).await;

    cluster.lose().await;
    let lost = Instant::now();
    let (all_writable_from_a, all_writable) = tokio::join!(
        writable(&probes[0], ranges, "a"),
        writable(&probes[1], ranges, "b")
    );
    tokio::time::sleep(STEADY).await;
    wait_for_progress(&writers).await;

    let returned = Instant::now();
    cluster.restore().await;
    let until = returned + placed_within;
    let mut at = None;
    while at.is_none() && Instant::now() < until {
        let mut timeout = until.saturating_duration_since(Instant::now());
        if placement == Placement::Manual {
            // If a move fails halfway, the range stays where it was taken over. An operator would
            // notice and repeat the move.
            move_to_preferred(&probes[1], ranges).await;
            timeout = timeout.min(MOVE_AGAIN);
        }
        at = placed(&probes[1], ranges, timeout).await;
    }
    let placed = at.map(|at| at - returned);
    tokio::time::sleep(STEADY).await;
    wait_for_progress(&writers).await;

    let written = writers.stop().await;
    assert!(!written.acknowledged.is_empty());
    let in_a = ledger::read(&cluster.client("a"), ranges).await;
    let in_b = ledger::read(&cluster.client("b"), ranges).await;
    assert_eq!(in_a, in_b, "the regions differ");
    ledger::check(&in_a, &written);
    let after = |(at, error): &(Instant, String)| (*at >= returned).then(|| error.clone());
    Outcome {
        all_writable,
        all_writable_from_a,
        placed,
        errors_after_return: written.errors.iter().filter_map(after).collect(),
        errors_while_lost: written
            .errors
            .iter()
            .filter(|(at, _)| *at >= lost && *at < returned)
            .count(),
        written,
    }
}

/// Writes to all ranges in parallel and returns how long it took until each had acknowledged one
/// commit.
async fn writable(client: &Client, ranges: usize, who: &str) -> Duration {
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
    began.elapsed()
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

/// Waits until every range is owned in its preferred region, and returns when that was; `None` if
/// it took too long.
async fn placed(client: &Client, ranges: usize, within: Duration) -> Option<Instant> {
    let deadline = Instant::now() + within;
    loop {
        if let Ok(owners) = owners(client).await
            && (0..ranges).all(|range| owners.get(range).is_some_and(|owner| owner == preferred(range)))
        {
            return Some(Instant::now());
        }
        if Instant::now() >= deadline {
            return None;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Moves each range that is owned elsewhere to its preferred region.
async fn move_to_preferred(client: &Client, ranges: usize) {
    for range in 0..ranges {
        let region = preferred(range);
        let deadline = Instant::now() + TIMEOUT;
        let owner = loop {
            match owners(client).await.map(|owners| owners.get(range).cloned()) {
                Ok(Some(owner)) if !owner.is_empty() => break owner,
                _ => assert!(Instant::now() < deadline, "range {range} has no owner"),
            }
            tokio::time::sleep(PAUSE).await;
        };
        if owner == region {
            continue;
        }
        // The range map still names the preferred owner, so asking for it again would change
        // nothing: move the range to its current owner first.
        for target in [owner.as_str(), region] {
            let wanted = RangeMove {
                range: range as u64 + 1,
                node: format!("adjudicator-{target}1"),
            };
            while let Err(error) = client.change_ranges(RangeChange::Move(wanted.clone())).await {
                assert!(
                    Instant::now() < deadline,
                    "range {range} cannot be moved: {error}"
                );
                tokio::time::sleep(PAUSE).await;
            }
        }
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

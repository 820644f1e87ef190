//! One node grows to nine, or to two regions and a witness, while `pgbench` runs. Each phase prints
//! its longest pause: run them with `--nocapture`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_e2e::Cluster;
use meridian_e2e::pgbench::{self, ACCOUNTS, Pgbench};
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The load goes on for so long after a change, which may have late effects.
const AFTERWARDS: Duration = Duration::from_secs(2);

/// The transactions of all phases.
#[derive(Default)]
struct Totals {
    committed: usize,
    in_doubt: usize,
}

impl Totals {
    /// Ends a phase. In a planned one no transaction may fail.
    async fn end(&mut self, phase: &str, load: Pgbench, is_planned: bool) {
        sleep(AFTERWARDS).await;
        let run = load.stop();
        println!(
            "{phase}: {} transactions, {} failed, longest pause {:?}",
            run.committed, run.failed, run.longest
        );
        assert!(run.committed > 0, "{phase}: {run:?}");
        assert!(
            !is_planned || (run.failed == 0 && run.error.is_none()),
            "{phase}: {run:?}"
        );
        self.committed += run.committed;
        self.in_doubt += run.error.map_or(0, |_| Pgbench::CLIENTS);
    }

    fn check(&self, url: &str) {
        let count = pgbench::checked_count(url);
        let possible = self.committed..=self.committed + self.in_doubt;
        assert!(possible.contains(&count), "{count} is not in {possible:?}");
    }
}

/// One node with the tables, of which the accounts lie in three ranges.
async fn started(is_secure: bool) -> Cluster {
    let cluster = Cluster::start_alone(is_secure).await;
    cluster.wait_until_ready("main").await;
    pgbench::initialise(&cluster.postgres("main"));
    for part in 1..=2 {
        let row = (ACCOUNTS / 3 * part).to_string();
        cluster.kv_cli("local", &["split", "--table", "pgbench_accounts", &row]);
    }
    // The first use of the new ranges must not count as a pause of a later phase.
    pgbench::psql(
        &cluster.postgres("main"),
        "update pgbench_accounts set abalance = 0 where aid % 500 = 0",
    );
    sleep(AFTERWARDS).await;
    cluster
}

async fn join(cluster: &mut Cluster, nodes: &[(&str, &str)]) {
    for (name, region) in nodes {
        cluster.join(name, region);
    }
    for (name, _) in nodes {
        cluster.wait_until_ready(name).await;
    }
}

/// Waits until the streams are in so many groups of three, and none moves. Returns their nodes.
async fn groups(cluster: &Cluster, count: usize) -> Vec<Vec<String>> {
    let (client, deadline) = (cluster.client().await, Instant::now() + TIMEOUT);
    loop {
        let nodes = client.cluster_status().await.unwrap().nodes.into_iter();
        let groups = nodes.flat_map(|node| node.journal_groups);
        let groups: BTreeMap<_, _> = groups.map(|group| (group.group, group)).collect();
        let mut all = groups.values();
        if groups.len() == count && all.all(|group| group.nodes.len() == 3 && group.arriving.is_empty()) {
            return groups.into_values().map(|group| group.nodes).collect();
        }
        assert!(Instant::now() < deadline, "{groups:?}");
        sleep(Duration::from_millis(200)).await;
    }
}

async fn wait_until_healthy(cluster: &Cluster, region: &str) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(why) = cluster.try_kv_cli(region, &["doctor"]) {
        assert!(
            Instant::now() < deadline,
            "{why}{}",
            cluster.kv_cli(region, &["status"])
        );
        sleep(Duration::from_millis(500)).await;
    }
}

/// Kills the node as soon as the router of `main` has begun the next moves of streams.
async fn kill_during_move(cluster: &mut Cluster, last_to_join: &str, node: &str) {
    let changes = |cluster: &Cluster| cluster.log("main").matches("Add(").count();
    let (before, deadline) = (changes(cluster), Instant::now() + TIMEOUT);
    cluster.join(last_to_join, "local");
    while changes(cluster) == before {
        assert!(Instant::now() < deadline, "no stream moves");
        sleep(Duration::from_millis(2)).await;
    }
    cluster.kill(node);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and needs pgbench: .ci/run slow-tests"]
async fn one_node_grows_to_nine_and_shrinks_to_three_others() {
    let (mut cluster, mut totals) = (started(false).await, Totals::default());
    let local = |name| (name, "local");
    let load = Pgbench::start(&cluster.postgres("main"));
    totals.end("1 node", load, true).await;

    let load = Pgbench::start(&cluster.postgres("main"));
    join(&mut cluster, &["n2", "n3"].map(local)).await;
    groups(&cluster, 1).await;
    totals.end("1 to 3 nodes", load, true).await;
    let refused = cluster.try_kv_cli("local", &["node", "decommission", "main"]);
    assert!(refused.unwrap_err().contains("never shrinks"));

    let url = cluster.postgres("n3");
    let load = Pgbench::start(&url);
    join(&mut cluster, &["n4", "n5", "n6", "n7", "n8"].map(local)).await;
    groups(&cluster, 2).await;
    totals.end("3 to 8 nodes", load, true).await;

    let load = Pgbench::start(&url);
    kill_during_move(&mut cluster, "n9", "n8").await;
    sleep(AFTERWARDS).await;
    cluster.start_node("n8");
    groups(&cluster, 3).await;
    totals
        .end("8 to 9 nodes, one killed during a move", load, false)
        .await;

    let load = Pgbench::start(&url);
    for node in ["main", "n2", "n4", "n5", "n7", "n8"] {
        cluster.decommission("local", node).await;
    }
    assert_eq!(groups(&cluster, 1).await, [["n3", "n6", "n9"]]);
    totals.end("9 to 3 nodes", load, true).await;
    totals.check(&url);

    // No file names a node that is left but its own, and `--join` one that is gone.
    cluster.kill_all();
    ["n3", "n6", "n9"]
        .iter()
        .for_each(|node| cluster.start_node(node));
    wait_until_healthy(&cluster, "local").await;
    totals.check(&url);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and needs pgbench: .ci/run slow-tests"]
async fn a_secured_node_grows_to_two_regions_and_a_witness_and_the_first_is_lost() {
    let (mut cluster, mut totals) = (started(true).await, Totals::default());
    let load = Pgbench::start(&cluster.postgres("main"));
    join(&mut cluster, &[("south", "south"), ("witness", "witness")]).await;
    assert_eq!(groups(&cluster, 1).await, [["main", "south", "witness"]]);
    // The new region must have its own replica of every shard by then.
    wait_until_healthy(&cluster, "south").await;
    totals.end("1 region to 2 and a witness", load, true).await;

    let url = cluster.postgres("south");
    let load = Pgbench::start(&url);
    sleep(AFTERWARDS).await;
    cluster.kill("main");
    cluster.wait_until_writable().await;
    totals.end("the first region is killed", load, false).await;
    totals.end("without it", Pgbench::start(&url), true).await;
    totals.check(&url);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and needs pgbench: .ci/run slow-tests"]
async fn an_empty_disk_gets_no_vote_and_a_dead_node_is_decommissioned() {
    let mut cluster = Cluster::start_alone(false).await;
    cluster.kv_cli("local", &["put", "key", "kept"]);
    join(&mut cluster, &[("n2", "local"), ("n3", "local")]).await;
    groups(&cluster, 1).await;
    wait_until_healthy(&cluster, "local").await;

    cluster.kill("n2");
    std::fs::remove_dir_all(cluster.directory().join("n2")).unwrap();
    for _ in 0..2 {
        cluster.start_node("n2");
        assert_eq!(cluster.exit_code("n2").await, Some(1));
        assert!(
            cluster
                .log("n2")
                .lines()
                .last()
                .unwrap()
                .contains("--replace-lost-disk n2")
        );
    }
    cluster.replace_lost_disk("n2");
    cluster.start_node("n2");
    wait_until_healthy(&cluster, "local").await;

    join(&mut cluster, &[("n4", "local")]).await;
    cluster.kill("main");
    cluster.decommission("local", "main").await;
    assert_eq!(groups(&cluster, 1).await, [["n2", "n3", "n4"]]);
    cluster.kill("n3");
    cluster.wait_until_writable().await;
    assert_eq!(
        cluster.kv_cli("local", &["get", "key", "--format", "raw"]).trim(),
        "kept"
    );
}

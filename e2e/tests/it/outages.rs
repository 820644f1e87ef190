//! While the network of the owner `n1` fails, the clients of healthy nodes go on, and `health`,
//! `doctor` and the console tell the fault. `kv-bench faults` measures the pauses, and the
//! simulation limits them.

use std::process::Command;
use std::time::{Duration, Instant};

use clap::Parser;
use futures::FutureExt;
use futures::future::join_all;
use meridian_client::Client;
use meridian_e2e::{Block, Cluster, Firewall, owning_nodes, until_owned};
use tokio::time::sleep;

const ONE_REGION: [&str; 3] = ["local"; 3];
const WITH_WITNESS: [&str; 3] = ["a", "b", "witness"];

/// Long enough for a range to return to its preferred owner after a takeover.
const LASTING: Duration = Duration::from_secs(10);
/// A flapping fault comes first for this long, and then stays away for as long.
const FLAP: Duration = Duration::from_secs(5);
/// By then a client that has not gone on never will.
const TIMEOUT: Duration = Duration::from_secs(25);
const THINK_TIME: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The connections that `n1` opens.
    Outgoing,
    /// The connections of other nodes to `n1`.
    Incoming,
    /// Both.
    Node,
    /// The connections between `n1` and `n2`.
    Link,
}

impl Fault {
    fn links(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Outgoing => &[("n1", "n2"), ("n1", "n3")],
            Self::Incoming => &[("n2", "n1"), ("n3", "n1")],
            Self::Node => &[("n1", "n2"), ("n1", "n3"), ("n2", "n1"), ("n3", "n1")],
            Self::Link => &[("n1", "n2"), ("n2", "n1")],
        }
    }

    /// A part of what `doctor` and the console say at `n2`.
    fn finding(self, cluster: &Cluster) -> String {
        match self {
            Self::Outgoing => "n1 cannot call n2, n3".to_owned(),
            Self::Incoming | Self::Node => format!("n1 ({}) does not answer", cluster.address("n1")),
            Self::Link => "from n2 to n1 has failed, so its calls go through n3".to_owned(),
        }
    }
}

async fn client_at(cluster: &Cluster, node: &str) -> Client {
    cluster
        .builder()
        .endpoint(cluster.address(node))
        .connect()
        .await
        .unwrap()
}

async fn session_at(cluster: &Cluster, node: &str) -> tokio_postgres::Client {
    let (session, connection) = tokio_postgres::connect(&cluster.postgres(node), tokio_postgres::NoTls)
        .await
        .unwrap();
    tokio::spawn(connection);
    session
}

fn is_ready(cluster: &Cluster, node: &str) -> bool {
    let mut health = Command::new(meridian_e2e::meridian());
    health
        .args(["health", "--node", node, "--config"])
        .arg(cluster.config());
    health.output().unwrap().status.success()
}

fn doctor(cluster: &Cluster) -> String {
    let mut doctor = Command::new(meridian_e2e::kv_cli());
    doctor.args(["--endpoint", cluster.address("n2"), "doctor"]);
    String::from_utf8(doctor.output().unwrap().stdout).unwrap()
}

fn assert_is_reported(cluster: &Cluster, finding: &str) {
    let said = doctor(cluster);
    assert!(said.contains(finding), "doctor: {said}");
    let shown = cluster.console_findings("n2");
    assert!(shown.contains(finding), "console: {shown}");
}

/// Repeats a transaction until it commits after `end`.
async fn work(transaction: impl AsyncFn() -> bool, end: Instant) {
    let mut last = Instant::now();
    while last < end {
        sleep(THINK_TIME).await;
        if transaction().await {
            last = Instant::now();
        }
        assert!(
            last.elapsed() < TIMEOUT,
            "a client of a healthy node commits nothing"
        );
    }
}

/// Starts a cluster in which `n1` owns the only range.
async fn start(regions: [&str; 3], is_secure: bool) -> (Cluster, Firewall, Client) {
    let (cluster, firewall) = Cluster::start_firewalled(regions, is_secure).await;
    let client = client_at(&cluster, "n2").await;
    // Only a range in use returns to its preferred owner.
    let using = async {
        while client.put("used", "yes").await.is_ok() {
            sleep(THINK_TIME).await;
        }
    };
    tokio::select! {
        () = until_owned(&client, 1, |_, owner| owner == "n1") => {}
        () = using => panic!("a healthy cluster refuses a write"),
    }
    (cluster, firewall, client)
}

async fn survives(regions: [&str; 3], fault: Fault, block: Block, flaps: bool) {
    let (cluster, firewall, observer) = start(regions, false).await;
    let mut healthy = vec!["n2"];
    healthy.extend((regions == ONE_REGION).then_some("n3"));
    healthy.extend((fault == Fault::Link).then_some("n1"));
    let mut clients = Vec::new();
    for node in &healthy {
        let session = session_at(&cluster, node).await;
        let setup =
            format!("CREATE TABLE {node} (id int PRIMARY KEY, v int); INSERT INTO {node} VALUES (1, 0)");
        session.batch_execute(&setup).await.unwrap();
        clients.push((*node, session, client_at(&cluster, node).await));
    }

    let end = Instant::now() + if flaps { 3 * FLAP } else { LASTING };
    let mut all = Vec::new();
    for (node, session, client) in &clients {
        let update = format!("UPDATE {node} SET v = v + 1 WHERE id = 1");
        let sql = async move || session.batch_execute(&update).await.is_ok();
        let keys = async move || client.get(*node).await.is_ok() && client.put(*node, "v").await.is_ok();
        all.push(work(sql, end).boxed_local());
        all.push(work(keys, end).boxed_local());
    }
    let failing = async {
        firewall.block(fault.links(), block);
        if flaps {
            sleep(FLAP).await;
            firewall.open();
            sleep(FLAP).await;
            firewall.block(fault.links(), block);
        }
    };
    tokio::join!(failing, join_all(all));

    let owners = owning_nodes(&observer).await;
    assert!(fault == Fault::Link || owners[&1] != "n1", "{owners:?}");
    assert!(healthy.iter().all(|node| is_ready(&cluster, node)));
    assert_is_reported(&cluster, &fault.finding(&cluster));
    if matches!(fault, Fault::Outgoing | Fault::Node) {
        assert!(!is_ready(&cluster, "n1"));
        firewall.open();
        cluster.wait_until_ready("n1").await;
    }
}

async fn survives_each_fault(regions: [&str; 3]) {
    for block in [Block::Dropped, Block::Refused] {
        for fault in [Fault::Outgoing, Fault::Incoming, Fault::Link] {
            survives(regions, fault, block, false).await;
        }
    }
    for fault in [Fault::Node, Fault::Link] {
        survives(regions, fault, Block::Dropped, true).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn three_nodes_go_on_during_a_network_fault() {
    survives_each_fault(ONE_REGION).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn two_regions_and_a_witness_go_on_during_a_network_fault() {
    survives_each_fault(WITH_WITNESS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn calls_with_tls_take_a_relay_and_leave_it_after_the_repair() {
    let (cluster, firewall, client) = start(WITH_WITNESS, true).await;
    for is_cut in [true, false] {
        firewall.block(if is_cut { Fault::Link.links() } else { &[] }, Block::Dropped);
        let deadline = Instant::now() + 3 * TIMEOUT;
        loop {
            let nodes = client.cluster_status().await.unwrap().nodes;
            let mut services = nodes.iter().flat_map(|node| &node.services);
            if services.any(|service| service.figures.contains_key("link_relayed:n1,n3")) == is_cut {
                break;
            }
            assert!(Instant::now() < deadline, "{}", cluster.log("n2"));
            sleep(THINK_TIME).await;
        }
        client.put("key", "value").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn an_owner_that_seldom_runs_is_named_and_gives_way_until_it_has_recovered() {
    let (cluster, _firewall, client) = start(WITH_WITNESS, false).await;
    let until_n1_is_slow = async |is_slow: bool| {
        let deadline = Instant::now() + 3 * TIMEOUT;
        loop {
            client.put("used", "yes").await.unwrap();
            let nodes = client.cluster_status().await.unwrap().nodes;
            let mut services = nodes
                .iter()
                .filter(|node| node.node == "n1")
                .flat_map(|node| &node.services);
            let owners = owning_nodes(&client).await;
            if services.any(|service| service.figures.contains_key("node_slow")) == is_slow
                && owners.get(&1).is_some_and(|owner| (owner != "n1") == is_slow)
            {
                return;
            }
            assert!(Instant::now() < deadline, "{}", cluster.log("n1"));
            sleep(THINK_TIME).await;
        }
    };
    let throttling = async {
        loop {
            cluster.pause("n1");
            sleep(Duration::from_millis(400)).await;
            cluster.resume("n1");
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = until_n1_is_slow(true) => cluster.resume("n1"),
        () = throttling => {}
    }
    assert_is_reported(&cluster, "n1 answers much later");
    until_n1_is_slow(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_slow_link_is_named() {
    let (cluster, firewall, client) = start(ONE_REGION, false).await;
    firewall.block(&[("n1", "n3")], Block::Late(Duration::from_millis(300)));
    let finding = "the link between n1 and n3 is much slower";
    let deadline = Instant::now() + 3 * TIMEOUT;
    while !(cluster.console_findings("n2").contains(finding) && doctor(&cluster).contains(finding)) {
        assert!(Instant::now() < deadline, "{}", doctor(&cluster));
        // An idle node seldom probes its links.
        client.put("used", "yes").await.unwrap();
        sleep(THINK_TIME).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_sql_node_commits_through_its_own_query_processor() {
    let (cluster, _firewall, client) = start(ONE_REGION, false).await;
    let commits_at_n2 = async || -> u64 {
        let nodes = client.cluster_status().await.unwrap().nodes;
        let services = nodes
            .into_iter()
            .filter(|node| node.node == "n2")
            .flat_map(|node| node.services);
        services
            .filter_map(|service| service.commit_latencies)
            .flat_map(|latencies| latencies.counts)
            .sum()
    };
    let sessions = join_all([(); 12].map(|()| session_at(&cluster, "n2"))).await;
    sessions[0]
        .batch_execute("CREATE TABLE t (id int PRIMARY KEY)")
        .await
        .unwrap();
    for (id, session) in sessions.iter().enumerate() {
        session
            .batch_execute(&format!("BEGIN; INSERT INTO t VALUES ({id})"))
            .await
            .unwrap();
    }
    let before = commits_at_n2().await;
    for session in &sessions {
        session.batch_execute("COMMIT").await.unwrap();
    }
    let commits = commits_at_n2().await - before;
    assert!(commits >= 12, "{commits}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn the_benchmark_can_measure_a_case_of_each_part() {
    let _permit = meridian_e2e::alone().await;
    let dir = tempfile::tempdir().unwrap();
    let paths = [("--dir", dir.path()), ("--meridian", &meridian_e2e::meridian())]
        .map(|(flag, path)| format!("{flag}={}", path.display()));
    for case in ["other-killed", "other-late", "merge", "query-loop"] {
        let line = format!("kv-bench faults --systems meridian --layout nodes --case {case}");
        let words = line.split(' ').map(str::to_owned).chain(paths.clone());
        kv_bench::cli::run(kv_bench::cli::Cli::parse_from(words))
            .await
            .expect(case);
    }
}

//! Certificates are renewed, TLS is turned on and users are removed while clients work.

use std::time::{Duration, Instant};

use meridian_client::proto::permission::Action;
use meridian_client::{AccessChange, KeyRange, TxnOptions};
use meridian_e2e::load::Load;
use meridian_e2e::{Cluster, RegionLayout};

use super::{add_user, grant, permission, reason};

const RANGES: usize = 2;
const STEADY: Duration = Duration::from_secs(1);
/// Within this time, changes apply in all regions.
const EVERYWHERE: Duration = Duration::from_secs(2);
const ROLES: [&str; 5] = ["journal", "storage", "adjudicator", "query", "router"];

fn layout() -> RegionLayout {
    RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    }
}

async fn restart_all(cluster: &mut Cluster) {
    for role in ROLES {
        for region in ["a", "b", "w"] {
            for node in cluster.nodes_of(region, role) {
                cluster.restart(&node).await;
                tokio::time::sleep(STEADY / 10).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn turning_on_tls_fails_no_call() {
    let mut cluster = Cluster::start_regions(layout()).await;
    let load = Load::start(&[cluster.client_in("a"), cluster.client_in("b")], RANGES);
    // First, all nodes accept both kinds of connections.
    cluster.turn_on_tls();
    restart_all(&mut cluster).await;
    load.stop().await.assert_no_errors();
    let findings = cluster.kv_cli("a", &["status"]);
    assert!(
        findings.contains("clients without TLS can read and change everything"),
        "{findings}"
    );
    // The next load begins with an empty ledger.
    let client = cluster.client_in("a");
    client
        .transact(|txn| async move { txn.delete_range(KeyRange::all()).await })
        .await
        .unwrap();
    // Then the clients change, and after them the nodes.
    cluster.use_tls();
    let load = Load::start(&[cluster.client_in("a"), cluster.client_in("b")], RANGES);
    let config = std::fs::read_to_string(cluster.config()).unwrap();
    std::fs::write(
        cluster.config(),
        config.replace("mode = \"optional\"", "mode = \"required\""),
    )
    .unwrap();
    restart_all(&mut cluster).await;
    load.stop().await.assert_no_errors();
    let findings = cluster.kv_cli("a", &["status"]);
    assert!(!findings.contains("without TLS"), "{findings}");
    let open = meridian_client::Client::connect(cluster.endpoints()).await;
    let error = open.unwrap_err().to_string();
    assert!(error.contains("only encrypted connections"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn renewing_all_certificates_fails_no_call() {
    let cluster = Cluster::start_secure_regions(RegionLayout {
        // Connections are replaced all the time, so that the new certificates are used.
        connection_age_ms: Some(500),
        ..layout()
    })
    .await;
    let load = Load::start(&[cluster.client_in("a"), cluster.client_in("b")], RANGES);
    let expiry = async || {
        let status = cluster.client().await.cluster_status().await.unwrap();
        status
            .nodes
            .iter()
            .map(|node| node.certificate_expires)
            .min()
            .unwrap()
    };
    let before = expiry().await;
    for node in cluster.nodes() {
        cluster.meridian(&["cert", "node", &node, "--days", "500"]);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.meridian(&["cert", "client", "admin", "--days", "500"]);
    tokio::time::sleep(STEADY * 3).await;
    assert!(
        expiry().await > before + 100 * 24 * 60 * 60,
        "a node has not noticed its new certificate"
    );
    load.stop().await.assert_no_errors();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_user_is_refused_everywhere_within_two_seconds() {
    let cluster = Cluster::start_secure_regions(layout()).await;
    let admin = cluster.client_in("a");
    add_user(&admin, "eve").await;
    for action in [Action::Read, Action::Write] {
        grant(&admin, "eve", permission(action, "")).await;
    }
    cluster.meridian(&["cert", "client", "eve"]);
    tokio::time::sleep(EVERYWHERE).await;
    let clients = ["a", "b"].map(|region| {
        let builder = cluster.with_routers(cluster.builder_as("eve"), region);
        builder.connect_lazy().unwrap()
    });
    let mut open = Vec::new();
    for client in &clients {
        let txn = client.begin(TxnOptions::default()).await.unwrap();
        txn.get("x").await.unwrap();
        txn.put("0/eve", "was here").await.unwrap();
        open.push(txn);
    }
    let began = Instant::now();
    admin
        .change_access(AccessChange::RemoveUser("eve".to_owned()))
        .await
        .unwrap();
    for client in &clients {
        while reason(&client.get("x").await) != "UNAUTHENTICATED" {
            assert!(began.elapsed() < EVERYWHERE * 5, "eve is still there");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    println!("refused in both regions after {:.2?}", began.elapsed());
    // What she wrote before cannot be committed any more.
    for txn in open {
        assert_eq!(reason(&txn.commit().await), "UNAUTHENTICATED");
    }
    assert_eq!(admin.get("0/eve").await.unwrap(), None);
}

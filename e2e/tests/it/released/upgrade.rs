//! Rolling upgrades of clusters from released versions to this one: under load, after which they
//! grow (`growth`), and with SQL data and an archive (`data`).
//!
//! `cargo test -p meridian-e2e --test end_to_end released::upgrade -- --ignored`. The first run
//! builds the older programs from the history of this repository, which takes some minutes each.

mod data;
mod growth;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use meridian_client::{KeyRange, Txn};
use meridian_e2e::load::Load;
use meridian_e2e::{Cluster, RegionLayout};
use meridian_types::ClusterVersion;

/// The oldest version whose nodes work together with this one: be86747, plus two commits that
/// change only how it is built.
const OLDEST: &str = "52514a6dff796f4bfcb9b646c847dd3583f286b5";
/// The last version without a cluster version.
const UNVERSIONED: &str = "892bf714a8a4525e76702629c29220073676edf8";
/// Release 0.1.12, the last one with cluster version 7.
const UNGROUPED: &str = "0936a62ab9cddabb4d6c36ad4652b48037521c52";
/// Release 0.1.15, the last one with cluster version 8.
const ELASTIC: &str = "e7cd7c388716c1cc41f2202520a0626e99cf662c";
/// Release 0.1.19, the last one with cluster version 10.
const UNGUARDED: &str = "77381f8952da21f98a5b66396990341522bde394";
const SUPPORTED: u32 = ClusterVersion::SUPPORTED.0;
const RANGES: usize = 4;
const STEADY: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(50);

/// The server of a released version. All are built before any test starts a cluster, because a
/// build moves this version's program aside.
fn released(commit: &str) -> PathBuf {
    static BUILT: LazyLock<BTreeMap<&str, PathBuf>> = LazyLock::new(|| {
        [OLDEST, UNVERSIONED, UNGROUPED, ELASTIC, UNGUARDED]
            .map(|commit| (commit, build(commit)))
            .into()
    });
    BUILT[commit].clone()
}

fn build(commit: &str) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/released/build.sh");
    let built = Command::new(script).arg(commit).output().expect("bash runs");
    let why = String::from_utf8_lossy(&built.stderr);
    assert!(built.status.success(), "{why}");
    String::from_utf8(built.stdout).expect("a path").trim().into()
}

/// All nodes, in the order recommended in docs/operations.md.
fn nodes_in_order(cluster: &Cluster) -> Vec<String> {
    let roles = ["journal", "storage", "adjudicator", "query", "router"];
    let of_role = |role| {
        ["a", "b", "w"]
            .into_iter()
            .flat_map(move |region| cluster.nodes_of(region, role))
    };
    roles.into_iter().flat_map(of_role).collect()
}

/// Deletes keys in several ranges of the cluster, as ranges. No node may miss a part of that: nodes
/// of older versions refuse it.
async fn clears_a_range(cluster: &Cluster) -> bool {
    let client = cluster.client_in("a");
    let keys = ["0/~cleared", "1/~cleared", "2/~cleared"];
    for key in keys {
        client.put(key, "x").await.expect("a write");
    }
    let clear = |txn: Txn| async move {
        // The load writes between these keys.
        for key in keys {
            txn.clear_range(KeyRange::prefix(key.into())).await?;
        }
        Ok(())
    };
    let cleared = client.transact(clear).await;
    if let Err(error) = &cleared {
        println!("  no range can be deleted yet: {error}");
    }
    for region in ["a", "b"] {
        let client = cluster.client_in(region);
        for key in keys {
            let is_gone = client.get(key).await.expect("a read").is_none();
            assert_eq!(is_gone, cleared.is_ok(), "{key} in {region}");
        }
    }
    cleared.is_ok()
}

/// Starts the node with the older program, which must end immediately. Returns what it has printed.
async fn refusal(program: &Path, config: &Path, node: &str) -> String {
    let mut serve = tokio::process::Command::new(program);
    serve
        .arg("serve")
        .arg("--config")
        .arg(config)
        .args(["--node", node]);
    let ended = tokio::time::timeout(TIMEOUT, serve.kill_on_drop(true).output()).await;
    let ended = ended
        .unwrap_or_else(|_| panic!("{node} runs with the older program"))
        .unwrap();
    assert!(!ended.status.success(), "{node}");
    String::from_utf8(ended.stderr).unwrap()
}

/// With a configuration from before the raise, the older program still refuses the directories.
async fn assert_directories_refused(cluster: &mut Cluster, program: &Path, config_before: &str) {
    cluster.kill_all();
    let older = cluster.directory().join("older.toml");
    std::fs::write(&older, config_before).unwrap();
    for node in ["journal-b1", "journal-w1", "storage-b1"] {
        let said = refusal(program, &older, node).await;
        assert!(said.contains("CLUSTER_ID"), "{node}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds the released versions first, and needs git: .ci/run upgrade"]
async fn a_cluster_of_the_oldest_version_is_upgraded_under_load() {
    upgrade_under_load(OLDEST, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds the released versions first, and needs git: .ci/run upgrade"]
async fn a_cluster_without_a_cluster_version_is_upgraded_under_load() {
    let (mut cluster, config_before) = upgrade_under_load(UNVERSIONED, 1).await;
    assert_directories_refused(&mut cluster, &released(UNVERSIONED), &config_before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds the released versions first, and needs git: .ci/run upgrade"]
async fn a_cluster_without_journal_groups_is_upgraded_under_load() {
    upgrade_under_load(UNGROUPED, 7).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds the released versions first, and needs git: .ci/run upgrade"]
async fn a_cluster_with_journal_groups_is_upgraded_under_load() {
    upgrade_under_load(ELASTIC, 8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds the released versions first, and needs git: .ci/run upgrade"]
async fn a_cluster_of_version_10_is_upgraded_under_load() {
    upgrade_under_load(UNGUARDED, 10).await;
}

/// Upgrades a cluster of this commit and cluster version, and lets it grow. Returns it, and the
/// configuration that the older program has written.
async fn upgrade_under_load(commit: &str, version: u32) -> (Cluster, String) {
    let layout = RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    };
    let mut cluster = Cluster::start_regions_with(layout, released(commit)).await;
    let config_before = std::fs::read_to_string(cluster.config()).unwrap();
    let clients = [cluster.client_in("a"), cluster.client_in("b")];
    let load = Load::start(&clients, RANGES);
    tokio::time::sleep(STEADY).await;
    let mut is_cleared = false;
    for node in nodes_in_order(&cluster) {
        match cluster.client_in("a").raise_cluster_version().await {
            // An older router knows no higher one.
            Ok(raised) => assert!(raised == version && version > 1, "{raised} before {node}"),
            Err(refused) => assert!(
                refused.to_string().contains("an older program"),
                "before {node}: {refused}"
            ),
        }
        cluster.set_program(&node, None);
        cluster.restart(&node).await;
        println!("{node}: upgraded");
        let before = load.acknowledged();
        tokio::time::sleep(STEADY).await;
        let continues = async {
            while load.acknowledged() == before {
                tokio::time::sleep(POLL).await;
            }
        };
        let continues = tokio::time::timeout(TIMEOUT, continues).await;
        assert!(
            continues.is_ok(),
            "no write is acknowledged after the upgrade of {node}"
        );
        is_cleared = clears_a_range(&cluster).await;
    }
    assert!(is_cleared, "a cluster of new nodes deletes ranges");
    let status = cluster.kv_cli("a", &["status"]);
    let offer = format!("cluster version {version} (can be raised to {SUPPORTED})");
    assert!(status.contains(&offer), "{status}");
    assert_eq!(
        cluster.kv_cli("a", &["raise-version"]).trim(),
        SUPPORTED.to_string()
    );
    let status = cluster.kv_cli("b", &["status"]);
    assert!(
        status.contains(&format!("cluster version {SUPPORTED}")),
        "{status}"
    );
    let reason = if version == 1 {
        "unknown field `version`"
    } else {
        &format!("version {SUPPORTED}")
    };
    for node in nodes_in_order(&cluster) {
        let said = refusal(&released(commit), cluster.config(), &node).await;
        assert!(said.contains(reason), "{node}: {said}");
    }
    assert!(clears_a_range(&cluster).await, "commits go on after the raise");
    growth::grow(&mut cluster).await;
    assert_understood(load).await;
    (cluster, config_before)
}

/// Stops the load, which checks the ledger, and looks at its errors.
async fn assert_understood(load: Load) {
    let results = load.stop().await;
    // On a busy machine calls may time out and ranges may change owners. Errors that indicate a
    // misunderstanding between versions must not occur.
    let errors: Vec<String> = results.errors().into_iter().map(|(_, error)| error).collect();
    let written = results.written.acknowledged.len();
    println!(
        "{written} appends, {} reads, errors: {errors:#?}",
        results.reads.succeeded
    );
    let signs = ["internal", "invalid", "wrong cluster", "format"];
    let misunderstood = errors
        .iter()
        .filter(|error| signs.iter().any(|sign| error.contains(sign)));
    assert_eq!(misunderstood.collect::<Vec<_>>(), Vec::<&String>::new());
}

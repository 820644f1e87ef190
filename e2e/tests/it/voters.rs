//! A cluster gets other journal nodes by a restore too, and never by a changed file.

use std::fs;
use std::process::Command;

use meridian_e2e::{Cluster, Layout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_journal_node_grows_by_a_restore() {
    let mut cluster = Cluster::start(Layout::one_of_each()).await;
    let archive = cluster.directory().join("archive").display().to_string();
    cluster.kv_cli("", &["put", "key", "kept"]);
    cluster.kv_cli("", &["--timeout", "60", "archive", "start", &archive]);
    cluster.kill_all();
    cluster.add_node("journal-2", "", "journal");
    cluster.add_node("journal-3", "", "journal");
    let mut init = Command::new(meridian_e2e::meridian());
    init.args(["init", "--node", "journal-2", "--config"])
        .arg(cluster.config());
    let refused = String::from_utf8(init.output().unwrap().stderr).unwrap();
    assert!(refused.contains("`meridian serve --join`"), "{refused}");
    assert!(!cluster.directory().join("journal-2/journal").exists());

    let grown = fs::read_to_string(cluster.config()).unwrap();
    let is_id = |line: &&str| line.starts_with("id ") || line.starts_with("disk_id ");
    let without_ids: Vec<&str> = grown.lines().filter(|line| !is_id(line)).collect();
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("cluster.toml");
    fs::write(&config, without_ids.join("\n")).unwrap();
    let config = config.display().to_string();
    cluster.kv_cli(
        "",
        &[
            "archive",
            "restore",
            "--archive",
            &archive,
            "--at",
            "latest",
            "--config",
            &config,
        ],
    );
    drop(cluster);

    let mut larger = Cluster::found(directory).await;
    larger.start_all();
    larger.wait_until_writable().await;
    assert_eq!(
        larger.kv_cli("", &["get", "key", "--format", "raw"]).trim(),
        "kept"
    );
    let status = larger.client().await.cluster_status().await.unwrap();
    assert!(status.nodes.iter().any(|node| node.voters.len() == 3));
}

//! Archives of clusters with many processes, and a restore into another shape.

use std::fmt::Write;
use std::fs;

use meridian_client::RangeChange;
use meridian_e2e::ledger::Writers;
use meridian_e2e::{Cluster, Layout, RegionLayout};

use super::*;

/// One region, in which one storage node holds only some keys, and an archiver runs by itself.
fn other_shape() -> String {
    let mut text = "[cluster]\narchive = \"own-archive\"\n".to_owned();
    let names = "journal-1 journal-2 journal-3 adjudicator-1 storage-1 storage-2 query-1 router-1 archive-1";
    for (port, name) in (1..).zip(names.split(' ')) {
        let role = name.split_once('-').unwrap().0;
        writeln!(
            text,
            "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\nroles = [\"{role}\"]"
        )
        .unwrap();
        writeln!(text, "data_dir = \"{name}\"").unwrap();
        if name == "storage-2" {
            text.push_str("storage_keys = { from = \"2/\" }\n");
        }
    }
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn the_archive_survives_either_region_and_restores_into_another_shape() {
    let kept = tempfile::tempdir().unwrap();
    let url = kept.path().display().to_string();
    let mut cluster = Cluster::start_regions(RegionLayout::default()).await;
    let client = cluster.client_in("a");
    let writers = Writers::start(
        &[client.clone(), cluster.client_in("b")],
        4,
        Duration::from_millis(50),
    );
    cluster.kv_cli("a", &["archive", "start", &url, "--interval", "200ms"]);
    for region in ["a", "b"] {
        let mut nodes = cluster.nodes();
        nodes.retain(|name| name.ends_with(&format!("-{region}1")));
        cluster.kill_at_once(&nodes);
        let before = writers.acknowledged();
        until("the other region commits", async || {
            writers.acknowledged() > before + 20
        })
        .await;
        until_archived(kept.path(), everything(&client).await.1).await;
        nodes.iter().for_each(|name| cluster.start_node(name));
        for name in &nodes {
            cluster.wait_until_ready(name).await;
        }
    }
    let (expected, at) = everything(&client).await;
    client
        .change_ranges(RangeChange::Split("1/m".into()))
        .await
        .unwrap();
    client.put("1/z", "later").await.unwrap();
    writers.stop().await;
    assert!(
        cluster
            .kv_cli("b", &["archive", "check", "--all"])
            .contains("equals the cluster")
    );
    assert!(cluster.kv_cli("b", &["status"]).contains("archive lag (RPO)"));
    assert_eq!(
        cluster
            .kv_cli("b", &["archive", "list"])
            .matches("transactions")
            .count(),
        1,
        "a gap"
    );
    let restore = format!("archive restore --archive {url} --at {at} --config cluster.toml");
    expect(cluster.directory(), &restore, false, "exists already");
    drop(cluster);

    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("cluster.toml"), other_shape()).unwrap();
    let mut cluster = Cluster::found(dir).await;
    let dir = cluster.directory().to_owned();
    expect(
        &dir,
        &restore,
        true,
        &format!("storage-1: {} keys restored", expected.len()),
    );
    cluster.start_all();
    for name in cluster.nodes() {
        cluster.wait_until_ready(&name).await;
    }
    let client = cluster.client().await;
    assert_eq!(everything(&client).await.0, expected);
    client.put("3/new", "after the restore").await.unwrap();
    let (expected, _) = everything(&client).await;

    // The journal alone would fill new disks without the restored keys.
    cluster.kill_all();
    for name in ["storage-1", "storage-2"] {
        fs::remove_dir_all(dir.join(name)).unwrap();
    }
    cluster.start_all();
    until("storage-1 gives up", async || {
        cluster
            .log("storage-1")
            .contains("`kv-cli archive restore` again")
    })
    .await;
    cluster.kill("storage-1");
    expect(
        &dir,
        &format!("{restore} --node storage-1"),
        true,
        "keys restored",
    );
    cluster.start_node("storage-1");
    for name in cluster.nodes() {
        cluster.wait_until_ready(&name).await;
    }
    assert_eq!(everything(&client).await.0, expected);
    let here = format!("--endpoint {}", cluster.endpoints()[0]);
    expect(&dir, &format!("{here} archive check"), true, "equals the cluster");
    expect(
        &dir,
        &format!("{here} archive stop"),
        false,
        "the configuration file names the archive",
    );
    cluster.kill("storage-1");
    let copied = client
        .scan(KeyRange::prefix("3/".into()), ScanOptions::default())
        .await
        .unwrap();
    assert!(
        copied.len() > 1
            && copied
                .iter()
                .eq(expected.iter().filter(|row| row.key.0.starts_with(b"3/")))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_permission_archive_suffices_and_files_are_encrypted() {
    let cluster = Cluster::start_secure(Layout::one_of_each()).await;
    let dir = cluster.directory();
    let as_user = |user: &str, line: &str, succeeds, expected: &str| {
        let line = format!(
            "--endpoint {} --certs certs --user {user} {line}",
            cluster.endpoints()[0]
        );
        expect(dir, &line, succeeds, expected)
    };
    cluster.meridian(&["cert", "client", "backup"]);
    fs::write(dir.join("key"), "0f".repeat(32)).unwrap();
    for line in ["put secret plaintext", "user add backup --no-password"] {
        as_user("admin", line, true, "");
    }
    let start = "archive start files --key-file key";
    // Nodes follow a change of the users within two seconds.
    let backup = cluster
        .builder_as("backup")
        .endpoint(&cluster.endpoints()[0])
        .connect_lazy()
        .unwrap();
    let is_known = async || {
        let refusals = [backup.archive().await.err(), backup.get("secret").await.err()];
        refusals
            .iter()
            .flatten()
            .all(|error| error.to_string().contains("needs"))
    };
    until("the router and the query processor know the user", is_known).await;
    as_user("backup", start, false, "backup needs archive");
    as_user("admin", "user grant backup archive", true, "");
    let is_granted = async || backup.archive().await.is_ok() && backup.get("secret").await.is_ok();
    until("the nodes know the permission", is_granted).await;
    as_user("backup", start, true, "encrypted");
    as_user("backup", "put secret other", false, "backup");
    as_user("backup", "archive check", true, "equals the cluster");
    as_user("backup", "archive stop", true, "the archive reaches");
    as_user("backup", start, false, "name --keep");
    let found = Command::new("grep")
        .args(["-rq", "plaintext", "files"])
        .current_dir(dir)
        .status()
        .unwrap();
    assert_eq!(found.code(), Some(1));
    as_user("backup", &format!("{start} --keep 30d"), true, "can be restored");
    let restore = "archive restore --archive files --at latest --data new";
    expect(dir, restore, false, "--key-file");
    expect(dir, &format!("{restore} --key-file key"), true, "");
    let restored = meridian::embedded::Options::new(dir.join("new")).secure();
    let restored = meridian::embedded::Cluster::start(restored).await.unwrap();
    let client = restored.client().unwrap();
    assert_eq!(client.get("secret").await.unwrap().unwrap(), "plaintext");
    assert!(
        client
            .access()
            .await
            .unwrap()
            .users
            .iter()
            .any(|user| user.name == "backup")
    );
    restored.shutdown().await;
}

//! The disk of the owner `n1` stalls. Its runtime has one thread, which a single wait would stop.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use meridian_client::Client;
use meridian_e2e::Cluster;

/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server whose disk stalls while the file `flag` exists.
fn stalling_program(dir: &Path, flag: &Path) -> PathBuf {
    fs::write(dir.join("stall.c"), include_str!("stalled_disk.c")).unwrap();
    let mut compiler = Command::new("cc");
    compiler
        .current_dir(dir)
        .arg(format!("-DSTALL_FLAG=\"{}\"", flag.display()));
    compiler.args(["-shared", "-fPIC", "-o", "stall.so", "stall.c", "-ldl"]);
    assert!(compiler.status().unwrap().success());
    let script = format!(
        "#!/bin/sh\nLD_PRELOAD='{}/stall.so' exec '{}' \"$@\" --threads 1\n",
        dir.display(),
        meridian_e2e::meridian().display()
    );
    let program = dir.join("stalling");
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    program
}

fn health(cluster: &Cluster, service: &str) -> Output {
    let mut health = Command::new(meridian_e2e::meridian());
    health.args(["health", "--node", "n1", "--service", service, "--config"]);
    health.arg(cluster.config()).output().unwrap()
}

async fn until_doctor_says(cluster: &Cluster, words: &[&str]) {
    let began = Instant::now();
    loop {
        let mut doctor = Command::new(meridian_e2e::kv_cli());
        doctor.args(["--endpoint", cluster.address("n2"), "doctor"]);
        let said = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
        if words.iter().all(|part| said.contains(part)) {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "never {words:?}: {said}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Writes a key and reads it back for five seconds, and prints how often.
async fn work(client: &Client, when: &str) {
    let began = Instant::now();
    let mut count = 0;
    while began.elapsed() < Duration::from_secs(5) {
        let key = format!("{when} {count}");
        client.put(key.clone(), "v").await.unwrap();
        assert!(client.get(key).await.unwrap().is_some());
        count += 1;
    }
    println!("{when}: {count} writes and reads");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_node_with_a_stalled_disk_says_so_and_stops_no_client() {
    let (mut cluster, _firewall) = Cluster::start_firewalled(["local"; 3], false).await;
    let flag = cluster.directory().join("stalled");
    cluster.set_program("n1", Some(stalling_program(cluster.directory(), &flag)));
    cluster.restart("n1").await;
    let connect = async |node| {
        cluster
            .builder()
            .endpoint(cluster.address(node))
            .connect()
            .await
            .unwrap()
    };
    let client = connect("n2").await;
    until_doctor_says(&cluster, &["no problems found"]).await;
    meridian_e2e::until_owned(&client, 1, |_, owner| owner == "n1").await;
    work(&client, "before").await;

    fs::write(&flag, "").unwrap();
    work(&client, "stalled").await;
    let findings = [
        "the disk of n1 has stalled",
        "if one more fails",
        "does not survive the loss of node n2 or n3",
    ];
    until_doctor_says(&cluster, &findings).await;
    let shown = cluster.console_findings("n2");
    assert!(shown.contains(findings[0]), "{shown}");
    // More than the store's write buffer and the owner's connection to the journal node hold.
    for number in 0..100 {
        client
            .put(format!("large {number}"), vec![7; 256 << 10])
            .await
            .unwrap();
    }
    work(&client, "buffers full").await;
    work(&connect("n1").await, "at the stalled node").await;
    for (service, is_serving) in [
        ("live", true),
        ("ready", false),
        ("journal", false),
        ("storage", false),
    ] {
        assert_eq!(
            health(&cluster, service).status.success(),
            is_serving,
            "{service}"
        );
    }

    fs::remove_file(&flag).unwrap();
    until_doctor_says(&cluster, &["no problems found"]).await;
    cluster.kill("n3");
    work(&client, "recovered").await;
}

//! `kv-cli verify` finds planted faults, and says what it could not check.

mod journal;
mod tables;

use std::process::{Command, Stdio};
use std::time::Duration;

use meridian_client::proto::permission::Action;
use meridian_e2e::{Cluster, Layout};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::security::{add_user, grant, permission};

/// What one run has printed.
#[derive(Debug)]
struct Verified {
    code: i32,
    lines: Vec<Value>,
    errors: String,
}

impl Verified {
    fn of_kind(&self, kind: &str) -> Vec<&Value> {
        self.lines.iter().filter(|line| line["kind"] == kind).collect()
    }

    /// These fields of the findings of a kind, sorted.
    fn summary(&self, kind: &str, fields: &[&str]) -> Vec<String> {
        let show = |line: &Value| {
            fields
                .iter()
                .map(|field| text(&line[field]))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let mut lines: Vec<String> = self.of_kind(kind).into_iter().map(show).collect();
        lines.sort();
        lines
    }

    fn checked(&self, check: &str) -> u64 {
        let total = self
            .of_kind("total")
            .into_iter()
            .find(|total| total["check"] == check);
        total.and_then(|total| total["checked"].as_u64()).unwrap()
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Array(parts) => {
            let mut parts: Vec<String> = parts.iter().map(text).collect();
            parts.sort();
            parts.join(",")
        }
        other => other.as_str().unwrap_or("-").to_owned(),
    }
}

fn kv_cli(cluster: &Cluster) -> Command {
    let mut command = Command::new(meridian_e2e::kv_cli());
    command.args(["--endpoint", &cluster.endpoints().join(","), "--format", "json"]);
    command
}

fn parse(output: std::process::Output) -> Verified {
    let lines = String::from_utf8(output.stdout).unwrap();
    Verified {
        code: output.status.code().unwrap(),
        lines: lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect(),
        errors: String::from_utf8(output.stderr).unwrap(),
    }
}

fn verify(cluster: &Cluster, args: &[&str]) -> Verified {
    parse(kv_cli(cluster).arg("verify").args(args).output().unwrap())
}

/// A counter of the journal's check at a router.
async fn counted(cluster: &Cluster, router: &str, what: &str) -> u64 {
    let mut socket = TcpStream::connect(cluster.metrics_address(router)).await.unwrap();
    let request = "GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
    socket.write_all(request.as_bytes()).await.unwrap();
    let (name, mut text) = (format!("meridian_verify_{what}_total"), String::new());
    socket.read_to_string(&mut text).await.unwrap();
    let line = text
        .lines()
        .find(|line| line.starts_with(&name) && line.contains("\"journal\""));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .unwrap()
}

async fn until_checked(cluster: &Cluster, router: &str, commits: u64) {
    let reached = async {
        while counted(cluster, router, "checked").await < commits {
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(Duration::from_secs(60), reached)
        .await
        .expect("the commits are checked");
}

#[test]
fn the_shell_of_dev_verifies_its_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(meridian_e2e::kv_cli());
    command.args([
        "--format",
        "json",
        "dev",
        "--postgres",
        "127.0.0.1:0",
        "-e",
        "put a 1; add a 2; verify",
    ]);
    let verified = parse(
        command
            .arg("--data")
            .arg(directory.path().join("data"))
            .output()
            .unwrap(),
    );
    assert_eq!(verified.code, 0, "{verified:?}");
    assert!(verified.checked("journal") >= 2, "{verified:?}");
    assert_eq!(
        verified.summary("note", &["check", "rule"]),
        ["storage replica"],
        "it has one storage node"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_pass_may_have_more_pages_than_a_connection_has_streams() {
    const PAGES: u64 = 4_200;
    let cluster = Cluster::start(Layout {
        storages: 2,
        storage_setting: Some("page_bytes = 1"),
        ..Layout::one_of_each()
    })
    .await;
    let client = cluster.client().await;
    let filled = client.transact(|txn| async move {
        for number in 0..PAGES {
            txn.put(number.to_string(), "x").await?;
        }
        Ok(())
    });
    filled.await.unwrap();
    let verified = verify(&cluster, &["--check", "storage", "--cpu-percent", "100"]);
    assert_eq!(verified.code, 0, "{verified:?}");
    assert!(verified.checked("storage") >= PAGES, "{verified:?}");
    // Other nodes relay the calls of a connection that is full, until theirs are full too.
    let log = cluster.log("router-1");
    assert!(!log.contains("route=Via"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn dead_nodes_are_named_and_a_continuous_run_outlives_its_router() {
    let mut cluster = Cluster::start(Layout {
        storages: 3,
        ranges: 2,
        metrics: true,
        ..Layout::default()
    })
    .await;
    let client = cluster.client().await;
    // More than one page of storage, and more than one answer of a journal node.
    for number in 0..40 {
        let key = format!("{}{number}", meridian_e2e::key_in(number % 2));
        client.put(key, vec![b'x'; 200_000]).await.unwrap();
    }
    let sound = verify(&cluster, &[]);
    assert_eq!((sound.code, sound.lines.len()), (0, 3), "{sound:?}");
    assert!(
        sound.checked("journal") >= 40 && sound.checked("storage") >= 40,
        "{sound:?}"
    );

    let mut command = kv_cli(&cluster);
    command.args([
        "verify",
        "--check",
        "journal",
        "--continuous",
        "--cpu-percent",
        "100",
    ]);
    let mut command = tokio::process::Command::from(command);
    let running = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    until_checked(&cluster, "router-1", 2 * sound.checked("journal")).await;
    cluster.kill("router-1");
    for number in 0..100 {
        client.put(format!("later/{number}"), "x").await.unwrap();
    }
    until_checked(&cluster, "router-2", 100).await;
    // The metric is ahead of the answers, and the last position may not have arrived in time.
    sleep(Duration::from_secs(3)).await;
    let pid = Pid::from_raw(running.id().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    let continuous = parse(running.wait_with_output().await.unwrap());
    assert_eq!(continuous.code, 0, "{continuous:?}");
    assert!(
        continuous.checked("journal") >= sound.checked("journal") + 100,
        "{continuous:?}"
    );

    cluster.kill("journal-3");
    cluster.kill("storage-2");
    let partial = verify(&cluster, &[]);
    assert_eq!(partial.code, 4, "{partial:?}");
    assert_eq!(
        partial.summary("unchecked", &["check", "nodes"]),
        ["journal journal-3", "storage storage-2"]
    );
    assert!(
        partial.checked("storage") >= 140,
        "the other two are compared: {partial:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn only_administrators_verify_a_secured_cluster() {
    let cluster = Cluster::start_secure(Layout {
        storages: 2,
        ..Layout::one_of_each()
    })
    .await;
    let admin = cluster.client().await;
    cluster.meridian(&["cert", "client", "alice"]);
    add_user(&admin, "alice").await;
    for action in [Action::Read, Action::Write, Action::Status, Action::Archive] {
        grant(&admin, "alice", permission(action, "")).await;
    }
    // Until then, a node may not know the user at all.
    sleep(Duration::from_secs(3)).await;
    let certificates = cluster.certificates();
    let as_user = |user: &str| {
        verify(
            &cluster,
            &["--certs", certificates.to_str().unwrap(), "--user", user],
        )
    };
    let refused = as_user("alice");
    assert!(
        refused.code == 1 && refused.lines.is_empty() && refused.errors.contains("admin"),
        "{refused:?}"
    );
    let verified = as_user("admin");
    assert!(
        verified.code == 0 && verified.checked("storage") > 0,
        "{verified:?}"
    );
}

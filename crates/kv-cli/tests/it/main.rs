//! Runs the binary against an in-memory cluster on the loopback interface.
#![allow(clippy::unwrap_used)]

mod arguments;
mod backups;
mod commands;
mod dev;
mod files;
mod migrate;
mod migrate_parts;
mod parser;
mod printer;
mod reader;
mod reports;
mod scripts;
#[cfg(target_os = "linux")]
mod secured;
mod statement_log;
mod tables;
mod terminal;
mod transfers;
mod typing;
mod words;

use std::path::Path;
use std::process::{Output, Stdio};

use meridian_client::fake::FakeCluster;
use meridian_client::{Client, KeyRange, ScanOptions};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/files");

/// A cluster and the address where it listens.
struct Server {
    cluster: FakeCluster,
    address: String,
}

/// The result of a run of the binary.
#[derive(Debug)]
struct Run {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Server {
    async fn start() -> Self {
        let cluster = FakeCluster::new();
        let address = cluster.listen().await.to_string();
        Self { cluster, address }
    }

    fn client(&self) -> Client {
        self.cluster.client()
    }

    /// Everything in the cluster: `a=1 b=2`.
    async fn stored(&self) -> String {
        let rows = self
            .client()
            .scan(KeyRange::all(), ScanOptions::default())
            .await
            .unwrap();
        let shown = rows
            .iter()
            .map(|row| format!("{}={}", row.key, String::from_utf8_lossy(&row.value)));
        shown.collect::<Vec<_>>().join(" ")
    }

    /// Runs the binary with an empty standard input.
    async fn run(&self, args: &[&str]) -> Run {
        self.run_with(args, b"").await
    }

    /// Runs the binary with this on its standard input.
    async fn run_with(&self, args: &[&str], input: &[u8]) -> Run {
        run_at(&self.address, args, input).await
    }
}

async fn run_at(endpoint: &str, args: &[&str], input: &[u8]) -> Run {
    let mut child = Command::new(env!("CARGO_BIN_EXE_kv-cli"))
        .args(args)
        .env("MERIDIAN_ENDPOINT", endpoint)
        .env_remove("MERIDIAN_TIMEOUT")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    // A program that does not read its input closes it early.
    let _ = stdin.write_all(input).await;
    drop(stdin);
    finished(child.wait_with_output().await.unwrap())
}

/// Runs a script of the Unix shell, in which `$KV` is the binary. It must name its endpoint.
async fn sh(dir: &Path, script: &str) -> Run {
    let mut command = Command::new("sh");
    command
        .args(["-ec", script])
        .current_dir(dir)
        .stdin(Stdio::null());
    command.envs([
        ("KV", env!("CARGO_BIN_EXE_kv-cli")),
        ("MERIDIAN_ENDPOINT", "none:0"),
    ]);
    finished(command.output().await.unwrap())
}

/// What a message suggests after these words and a colon.
#[track_caller]
fn advice<'a>(message: &'a str, when: &str) -> &'a str {
    let (_, rest) = message.split_once(&format!("{when}: ")).expect(message);
    rest.lines().next().unwrap()
}

fn finished(output: Output) -> Run {
    Run {
        code: output.status.code().unwrap(),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

impl Run {
    /// Asserts the exit code and standard output, and returns standard error.
    #[track_caller]
    fn expect(&self, code: i32, stdout: &str) -> &str {
        assert_eq!(
            (self.code, self.stdout.as_str()),
            (code, stdout),
            "stderr: {}",
            self.stderr
        );
        &self.stderr
    }
}

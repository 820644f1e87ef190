//! Runs PostgreSQL's `pgbench` with its TPC-B-like transaction, on small tables and at a low rate.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// The number of accounts.
pub const ACCOUNTS: u32 = 3_000;

/// Runs statements, and returns what they print.
///
/// # Panics
/// If one fails.
pub fn psql(url: &str, sql: &str) -> String {
    let output = Command::new("psql").args(["-XAtq", "-c", sql, url]).output();
    let output = output.expect("psql is installed");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Creates and fills the tables. Transactions then wait for each other, so none has to fail.
pub fn initialise(url: &str) {
    let created = Command::new("pgbench").args(["-i", "-I", "tp", url]).output();
    let created = created.expect("pgbench is installed");
    assert!(
        created.status.success(),
        "{}",
        String::from_utf8_lossy(&created.stderr)
    );
    for (table, letter, count) in [
        ("accounts", 'a', ACCOUNTS),
        ("tellers", 't', 100),
        ("branches", 'b', 10),
    ] {
        let rows = format!("select n, 0 from generate_series(1, {count}) n");
        psql(
            url,
            &format!("insert into pgbench_{table} ({letter}id, {letter}balance) {rows}"),
        );
    }
    psql(url, "alter database meridian set meridian.read_committed = on");
}

/// The number of transactions in the history.
///
/// # Panics
/// Unless accounts, tellers, branches and history have the same total.
pub fn checked_count(url: &str) -> usize {
    let sums = psql(
        url,
        "select (select sum(abalance) from pgbench_accounts), (select sum(tbalance) from pgbench_tellers), \
         (select sum(bbalance) from pgbench_branches), sum(delta), count(*) from pgbench_history",
    );
    let (sums, count) = sums.rsplit_once('|').expect("five columns");
    let sums: Vec<&str> = sums.split('|').collect();
    assert!(sums.iter().all(|sum| *sum == sums[0]), "{sums:?}");
    count.parse().expect("a number")
}

/// What one run has done.
#[derive(Debug)]
pub struct Run {
    /// Transactions that committed.
    pub committed: usize,
    /// Transactions that failed. None is retried.
    pub failed: usize,
    /// The latency of the slowest transaction.
    pub longest: Duration,
    /// What `pgbench` has printed, if a client gave up.
    pub error: Option<String>,
}

/// A running `pgbench`. Dropping it kills it.
pub struct Pgbench {
    process: Child,
    directory: TempDir,
}

impl Pgbench {
    /// The number of its connections.
    pub const CLIENTS: usize = 2;

    /// Starts 20 transactions per second.
    pub fn start(url: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let builtin = Command::new("pgbench").arg("--show-script=tpcb-like").output();
        let builtin = builtin.expect("pgbench is installed");
        let script = String::from_utf8_lossy(&[builtin.stdout, builtin.stderr].concat())
            .replace("100000 * :scale", &ACCOUNTS.to_string())
            .replace(":scale", "10");
        fs::write(directory.path().join("script"), script).expect("the script is written");
        let said = fs::File::create(directory.path().join("said")).expect("a file");
        let process = Command::new("pgbench")
            .args(["-n", "-f", "script", "-R", "20", "-T", "3600", "--log"])
            .args(["-c", &Self::CLIENTS.to_string(), url])
            .current_dir(directory.path())
            .stdout(Stdio::null())
            .stderr(said)
            .spawn();
        let process = process.expect("pgbench starts");
        Self { process, directory }
    }

    /// Ends the run as its time limit would.
    pub fn stop(mut self) -> Run {
        let id = self.process.id().to_string();
        kill_process(Pid::from_child(&self.process), Signal::ALARM).expect("the signal is sent");
        let status = self.process.wait().expect("pgbench ends");
        let read = |name: PathBuf| fs::read_to_string(self.directory.path().join(name)).unwrap_or_default();
        let log = read(Path::new("pgbench_log").with_extension(id));
        // The third field counts from when the transaction was due, the seventh up to its start.
        let times: Vec<Option<u64>> = log
            .lines()
            .map(|line| {
                let field = |index| line.split(' ').nth(index)?.parse::<u64>().ok();
                Some(field(2)?.saturating_sub(field(6)?))
            })
            .collect();
        let committed = times.iter().flatten().count();
        Run {
            committed,
            failed: times.len() - committed,
            longest: Duration::from_micros(times.into_iter().flatten().max().unwrap_or_default()),
            error: (!status.success()).then(|| read("said".into())),
        }
    }
}

impl Drop for Pgbench {
    fn drop(&mut self) {
        // It is fine if it has ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

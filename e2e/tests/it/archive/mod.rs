//! The archive, restores and forks, through `kv-cli` and real processes.

mod accidents;
mod alarms;
mod cluster;
mod layers;
mod past;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use meridian::archive::Location;
use meridian_client::{Client, Execute, KeyRange, Row, ScanOptions, Timestamp, TxnOptions};

/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(120);

/// `kv-cli` with the words of `line`, in this directory.
fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(meridian_e2e::kv_cli());
    command
        .current_dir(dir)
        .args(line.split(' '))
        .stdin(Stdio::null());
    command
}

/// Asserts whether it succeeds, and that it prints `expected`. Returns all that it printed.
#[track_caller]
fn expect(dir: &Path, line: &str, succeeds: bool, expected: &str) -> String {
    let output = command(dir, line).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.success() == succeeds && said.contains(expected),
        "kv-cli {line}: {said}"
    );
    said
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// All rows, and their snapshot.
async fn everything(client: &Client) -> (Vec<Row>, Timestamp) {
    let read = async || {
        let at = client
            .execute(&Execute::new().get("any"))
            .await?
            .committed
            .token
            .start;
        let txn = client.begin(TxnOptions::at(at)).await?;
        let rows = txn
            .scan(KeyRange::all(), ScanOptions::default())
            .await?
            .collect()
            .await?;
        Ok::<_, meridian_client::Error>((rows, at))
    };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match read().await {
            Ok(read) => return read,
            // Nodes are killed in these tests.
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn until_archived(dir: &Path, at: Timestamp) {
    let location = Location::new(dir.display().to_string());
    let is_restorable = async || match location.open().await {
        Ok(archive) => archive.view(Some(at)).await.is_ok(),
        Err(_) => false,
    };
    until("the moment is archived", is_restorable).await;
}

/// A process that gets SIGKILL when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A running `kv-cli dev` or `kv-cli fork`.
struct Dev {
    _process: Process,
    client: Client,
    /// The option that names its endpoint.
    here: String,
    postgres: String,
}

impl Dev {
    async fn start(dir: &Path, line: &str) -> Self {
        let line = format!("{line} --no-shell --listen 127.0.0.1:0 --postgres 127.0.0.1:0");
        let mut process = Process(command(dir, &line).stderr(Stdio::piped()).spawn().unwrap());
        let lines = BufReader::new(process.0.stderr.take().unwrap()).lines();
        let said: Vec<_> = lines
            .map(Result::unwrap)
            .take_while(|line| !line.contains("^C"))
            .collect();
        let after = |words| {
            let found = said.iter().find_map(|line| line.split_once(words));
            found
                .unwrap_or_else(|| panic!("kv-cli {line}: {said:?}"))
                .1
                .to_owned()
        };
        let endpoint = after("serving other clients at ");
        Self {
            _process: process,
            client: Client::connect([&endpoint]).await.unwrap(),
            here: format!("--endpoint {endpoint}"),
            postgres: after("psql "),
        }
    }

    /// Writes `k/00000` and the following keys, with values of a kilobyte.
    async fn fill(&self, thousands: usize) {
        for first in (0..thousands * 1_000).step_by(500) {
            let written = self.client.transact(|txn| async move {
                for number in first..first + 500 {
                    txn.put(format!("k/{number:05}"), format!("{number:1000}"))
                        .await?;
                }
                Ok(())
            });
            written.await.unwrap();
        }
    }

    fn sql(&self, database: &str, statements: &str) -> String {
        let url = self.postgres.replace("/meridian", &format!("/{database}"));
        let output = Command::new("psql")
            .args([&url, "-XAtqc", statements])
            .output()
            .unwrap();
        assert!(output.status.success(), "{statements}: {output:?}");
        String::from_utf8(output.stdout)
            .unwrap()
            .trim()
            .replace('\n', " ")
    }
}

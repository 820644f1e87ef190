//! A node is slow: which share of their rate the clients of the others keep.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::cases::{Links, Slowness};
use super::clients::Clients;
use super::cluster::{Cluster, Log};
use super::result::Figures;
use crate::error::{Error, Result};
use crate::system::{Block, Region};

/// With this, a round that takes some 15 ms longer misses the target in one region.
const THINK_TIME: Duration = Duration::from_millis(50);
const WARM_UP: Duration = Duration::from_secs(2);
/// Each rate is measured for so long.
const WINDOW: Duration = Duration::from_secs(3);
/// The time that the cluster has to adapt.
const ADAPTING: Duration = Duration::from_secs(15);
const LATE: Duration = Duration::from_millis(300);
/// A starved process runs and stands still in turns.
const TURNS: [(Signal, Duration); 2] = [
    (Signal::STOP, Duration::from_millis(480)),
    (Signal::CONT, Duration::from_millis(20)),
];

pub(super) async fn measure(cluster: &mut Cluster, node: Region, slowness: Slowness) -> Result<Figures> {
    let doctor = cluster
        .is_meridian()
        .then(|| cluster.kv_cli("--format json doctor"))
        .transpose()?;
    let log = cluster.log.clone();
    let clients = Clients::start(cluster, THINK_TIME).await?;
    sleep(WARM_UP + WINDOW).await;
    let began = Instant::now();
    log.write("the fault begins");
    let observing = async {
        sleep(ADAPTING + WINDOW).await;
        let findings = match doctor {
            Some(doctor) => Some(findings_about(node.node(), &ask(doctor, &log).await?)?),
            None => None,
        };
        let history = clients.stop().await;
        let before = began - WINDOW..began;
        let during = began + ADAPTING..began + ADAPTING + WINDOW;
        let rates = history.worst_rates(&before, &during);
        let (before_per_s, during_per_s) = rates.ok_or_else(|| {
            Error::Usage("a client stood still before the fault: lower --at-once".to_owned())
        })?;
        Ok(Figures::Gray {
            share: during_per_s / before_per_s,
            unpaced_share: history.unpaced_share(&before, &during),
            before_per_s,
            findings,
            errors: history.errors,
        })
    };
    tokio::select! {
        Err(error) = inject(cluster, node, slowness) => Err(error),
        figures = observing => figures,
    }
}

async fn inject(cluster: &mut Cluster, node: Region, slowness: Slowness) -> Result<!> {
    match slowness {
        Slowness::Late => cluster
            .nodes()
            .firewall
            .block(&Links::From(node).pairs(), Block::Late(LATE)),
        Slowness::Starved => {
            for (signal, lasting) in TURNS.into_iter().cycle() {
                cluster.nodes().process(node.node())?.signal(signal)?;
                sleep(lasting).await;
            }
        }
        Slowness::HangingDisk => {
            let disk = cluster
                .disk
                .as_mut()
                .ok_or_else(|| Error::Usage("no disk is mounted".to_owned()))?;
            disk.hang().await?;
        }
    }
    std::future::pending().await
}

/// The output of `doctor`, whose exit code is 1 if it finds something.
async fn ask(doctor: Command, log: &Log) -> Result<String> {
    let output = tokio::process::Command::from(doctor)
        .kill_on_drop(true)
        .output()
        .await;
    let output = output.map_err(Error::system("kv-cli", "it does not start"))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    log.write(&format!(
        "doctor: {said}{}",
        String::from_utf8_lossy(&output.stderr)
    ));
    Ok(said)
}

#[derive(Deserialize)]
struct Finding {
    severity: String,
    kind: String,
    what: String,
}

/// The kinds of the warnings and problems that name the node.
fn findings_about(node: &str, said: &str) -> Result<Vec<String>> {
    let mut kinds = Vec::new();
    for line in said.lines() {
        let finding: Finding =
            serde_json::from_str(line).map_err(Error::system("kv-cli", "not a finding"))?;
        if finding.severity != "note" && finding.what.contains(node) && !kinds.contains(&finding.kind) {
            kinds.push(finding.kind);
        }
    }
    Ok(kinds)
}

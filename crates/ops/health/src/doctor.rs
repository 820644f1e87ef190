//! The rules of `kv-cli doctor`: finds problems in the status of all nodes, and advises what to do.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use meridian_client::proto::{NodeStatus, ServiceStatus};
use meridian_rpc::disk_stall;
use meridian_rpc::figure;

use crate::ranges;
use crate::status::{answering, committed, services};
use crate::text::grouped;

pub mod archive;
mod clocks;
mod disk_stalls;
pub(crate) mod journal;
pub(crate) mod links;
mod lost_commits;
pub mod members;
mod replication;
mod shards;
mod sql;
mod tls;
mod verify;

/// A disk is nearly full when its free space is below this part of its size and below this many
/// bytes. Below a tenth of that limit it is a problem and not just a warning.
const LOW_DISK_PART: u64 = 10;
const LOW_DISK_BYTES: u64 = 2 << 30;
/// Reads wait at a storage node that is this many entries behind.
const STORAGE_LAG: u64 = 10_000;

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// For information. No action is necessary.
    Note,
    /// Everything works now, but one more failure, or time, may change that.
    Warning,
    /// Something does not work.
    Problem,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Problem => "problem",
        })
    }
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// How serious it is.
    pub severity: Severity,
    /// Its name. Stable, for programs.
    pub kind: &'static str,
    /// What is wrong, and where.
    pub what: String,
    /// What to do.
    pub advice: String,
}

/// Collects findings.
pub struct Findings(pub Vec<Finding>);

impl Findings {
    /// Adds one.
    pub fn add(&mut self, severity: Severity, kind: &'static str, what: String, advice: &str) {
        let advice = advice.to_owned();
        self.0.push(Finding {
            severity,
            kind,
            what,
            advice,
        });
    }
}

/// The findings in the status of all nodes, the most serious first.
pub fn examine(nodes: &[NodeStatus]) -> Vec<Finding> {
    let mut found = Findings(Vec::new());
    lost_commits::examine(&mut found, nodes);
    disk_stalls::examine(&mut found, nodes);
    reachable(&mut found, nodes);
    links::examine(&mut found, nodes);
    versions(&mut found, nodes);
    members::examine(&mut found, nodes);
    regions(&mut found, nodes);
    drained(&mut found, nodes);
    clocks::examine(&mut found, nodes);
    journal::examine(&mut found, nodes);
    disks(&mut found, nodes);
    tls::examine(&mut found, nodes);
    storage(&mut found, nodes);
    shards::examine(&mut found, nodes);
    sql::examine(&mut found, nodes);
    replication::examine(&mut found, nodes);
    archive::examine(&mut found, nodes);
    verify::examine(&mut found, nodes);
    found.0.sort_by_key(|finding| Reverse(finding.severity));
    found.0
}

fn reachable(found: &mut Findings, nodes: &[NodeStatus]) {
    for node in nodes.iter().filter(|node| !node.unreachable.is_empty()) {
        let NodeStatus {
            node,
            address,
            unreachable,
            ..
        } = node;
        let is_foreign = unreachable.starts_with("wrong cluster");
        let (kind, advice) = if is_foreign {
            (
                "wrong-cluster",
                "a node of another cluster uses this address, or the node has the configuration of another cluster: compare `id` in both files",
            )
        } else {
            (
                "unreachable",
                "start it, or check its address and the network; its log says why it stopped",
            )
        };
        found.add(
            Severity::Problem,
            kind,
            format!("{node} ({address}) does not answer: {unreachable}"),
            advice,
        );
    }
    let drained = ranges::drained(nodes);
    let is_drained_router = |region: &str, role: &str| role == "router" && drained.contains(region);
    for (node, service) in services(nodes).filter(|(_, service)| service.state != "ready") {
        let has_own_finding = [lost_commits::DIVERGED, disk_stall::STATE].contains(&service.state.as_str());
        if is_drained_router(&node.region, &service.role) || has_own_finding {
            continue;
        }
        let what = format!(
            "the {} service of {} is not ready: {}",
            service.role, node.node, service.state
        );
        found.add(
            Severity::Warning,
            "not-ready",
            what,
            "it becomes ready when the reason is gone; if that takes long, read its log",
        );
    }
}

fn versions(found: &mut Findings, nodes: &[NodeStatus]) {
    let mut by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in answering(nodes) {
        by_version.entry(&node.version).or_default().push(&node.node);
    }
    if by_version.len() < 2 {
        return;
    }
    let versions: Vec<String> = by_version
        .iter()
        .map(|(version, nodes)| format!("{version}: {}", nodes.join(", ")))
        .collect();
    found.add(
        Severity::Note,
        "version-mix",
        format!("nodes run different versions ({})", versions.join("; ")),
        "finish the upgrade: different versions should run together only during an upgrade",
    );
}

/// Reports drained regions.
fn drained(found: &mut Findings, nodes: &[NodeStatus]) {
    for region in ranges::drained(nodes) {
        let left = ranges::owned(nodes).filter(|(owner, _)| *owner == region).count();
        let what = match left {
            0 => format!("region {region} is drained: you can stop it"),
            _ => format!("region {region} is being drained; ranges that it still owns: {left}"),
        };
        found.add(
            Severity::Note,
            "region-drained",
            what,
            &format!(
                "to use it again, run: kv-cli region undrain {region}; until then the loss of another region \
                 stops commits"
            ),
        );
    }
}

/// Checks that every active region has all services that its clients need.
fn regions(found: &mut Findings, nodes: &[NodeStatus]) {
    let drained = ranges::drained(nodes);
    let mut roles: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (node, service) in services(nodes).filter(|(_, service)| service.state == "ready") {
        roles.entry(&node.region).or_default().insert(&service.role);
    }
    for (region, has) in roles
        .iter()
        .filter(|(_, has)| has.contains("query") || has.contains("router"))
        .filter(|(region, _)| !drained.contains(*region))
    {
        for role in ["router", "query", "storage"] {
            if !has.contains(role) {
                found.add(
                    Severity::Warning,
                    "region-incomplete",
                    format!("region {region} has no {role} service that is ready"),
                    "until it has one, other regions serve its clients",
                );
            }
        }
    }
    let owners =
        services(nodes).filter(|(_, service)| service.role == "adjudicator" && service.state == "ready");
    if owners.count() == 1 {
        found.add(
            Severity::Warning,
            "one-adjudicator",
            "only one adjudicator is ready".to_owned(),
            "if it stops, nothing can be committed until it is back; run at least two",
        );
    }
}

/// A figure about a node's disk. Older programs report none.
fn disk_figure(node: &NodeStatus, name: &str) -> Option<u64> {
    node.services
        .iter()
        .find_map(|service| service.figures.get(name).copied())
}

/// Whether only the reserve of a node's disk is left.
pub(crate) fn is_disk_full(node: &NodeStatus) -> bool {
    disk_figure(node, figure::DISK_ROOM_BYTES) == Some(0)
}

/// How serious the lack of space on a node's disk is, if there is any and it is not full yet.
pub(crate) fn lack_of_space(node: &NodeStatus) -> Option<Severity> {
    let low = (node.disk_bytes / LOW_DISK_PART).min(LOW_DISK_BYTES);
    let is_near_reserve =
        disk_figure(node, figure::DISK_ROOM_BYTES) < disk_figure(node, figure::DISK_RESERVE_BYTES);
    match node.disk_free_bytes {
        _ if is_disk_full(node) => None,
        free if free < low / 10 => Some(Severity::Problem),
        free if free < low || is_near_reserve => Some(Severity::Warning),
        _ => None,
    }
}

fn disks(found: &mut Findings, nodes: &[NodeStatus]) {
    for node in answering(nodes) {
        let name = &node.node;
        let free = grouped(node.disk_free_bytes >> 20);
        let all = grouped(node.disk_bytes >> 20);
        if is_disk_full(node) {
            found.add(
                Severity::Problem,
                "disk-full",
                format!("the disk of {name} is full: the {free} of {all} MiB that are free are its reserve"),
                "delete data, remove other files, or enlarge the disk; until then, new data that needs this node is refused",
            );
        } else if let Some(severity) = lack_of_space(node) {
            found.add(
                severity,
                "disk-nearly-full",
                format!("the disk of {name} is nearly full: {free} of {all} MiB free"),
                "free space or enlarge the disk; new data is refused when only the reserve is left",
            );
        }
    }
}

/// The streams in which a storage service is far behind, each with the entries that it lacks.
pub(crate) fn storage_lags(nodes: &[NodeStatus], service: &ServiceStatus) -> Vec<(u64, u64)> {
    let lags = service.applied.iter().map(|applied| {
        let behind = committed(nodes, applied.stream).saturating_sub(applied.applied_lsn);
        (applied.stream, behind)
    });
    lags.filter(|(_, behind)| *behind > STORAGE_LAG).collect()
}

fn storage(found: &mut Findings, nodes: &[NodeStatus]) {
    for (node, service) in services(nodes) {
        for (stream, behind) in storage_lags(nodes, service) {
            let what = format!(
                "storage node {} is {} log entries behind in stream {stream}",
                node.node,
                grouped(behind)
            );
            found.add(
                Severity::Warning,
                "storage-behind",
                what,
                "strong reads wait there; a new node catches up by itself; for any other, check its disk and processor",
            );
        }
    }
}

/// A duration in milliseconds.
fn shown(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}

#[cfg(test)]
mod tests;

//! Findings about who is a member: the voters and the cluster version.

use std::collections::BTreeMap;
use std::fmt;

use meridian_client::proto::NodeStatus;

use super::{Findings, Severity, answering};

/// The first cluster version with locks.
const LOCKS: u32 = 3;

/// The cluster version, and the highest that every answering node supports.
pub struct Versions {
    cluster: u32,
    supported: u32,
}

impl Versions {
    /// `None` if no node knows about cluster versions.
    pub fn of(nodes: &[NodeStatus]) -> Option<Self> {
        let cluster = answering(nodes).map(|node| node.cluster_version).max()?;
        let supported = answering(nodes).map(supported).min()?;
        (cluster > 0).then_some(Self { cluster, supported })
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster version {}", self.cluster)?;
        if self.supported > self.cluster {
            write!(f, " (can be raised to {})", self.supported)?;
        }
        Ok(())
    }
}

/// Programs that support only version 1 report none.
pub(crate) fn supported(node: &NodeStatus) -> u32 {
    node.supported_version.max(1)
}

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    voters(found, nodes);
    versions(found, nodes);
}

fn voters(found: &mut Findings, nodes: &[NodeStatus]) {
    let mut by_voters: BTreeMap<&[String], Vec<&str>> = BTreeMap::new();
    for node in answering(nodes).filter(|node| !node.voters.is_empty()) {
        by_voters.entry(&node.voters).or_default().push(&node.node);
    }
    if by_voters.len() < 2 {
        return;
    }
    let sets: Vec<String> = by_voters
        .iter()
        .map(|(voters, nodes)| format!("[{}] at {}", voters.join(", "), nodes.join(", ")))
        .collect();
    found.add(
        Severity::Problem,
        "voters-differ",
        format!("nodes count different journal nodes, and refuse each other: {}", sets.join("; ")),
        "restart every node with the line `voters` that `meridian init` wrote. Further journal nodes are added with \
         `meridian serve --join`",
    );
}

fn versions(found: &mut Findings, nodes: &[NodeStatus]) {
    let Some(versions) = Versions::of(nodes) else {
        return;
    };
    let below = |version: u32| {
        let old = answering(nodes).filter(|node| supported(node) < version);
        old.map(|node| node.node.as_str()).collect::<Vec<_>>().join(", ")
    };
    let newest = answering(nodes).map(supported).max().unwrap_or_default();
    let Versions { cluster, supported } = versions;
    if supported < cluster {
        found.add(
            Severity::Problem,
            "version-unsupported",
            format!(
                "the program on {} does not support cluster version {cluster}",
                below(cluster)
            ),
            "the other nodes refuse its calls: install the new program there, and restart it",
        );
    } else if supported < newest {
        found.add(
            Severity::Note,
            "upgrade-unfinished",
            format!("an older program runs on {}", below(newest)),
            "finish the upgrade, then run `kv-cli raise-version`",
        );
    } else if supported > cluster {
        let effect = match cluster < LOCKS && supported >= LOCKS {
            true => ": locks have no effect, and READ COMMITTED is refused",
            false => "",
        };
        let (nodes, advice) = match answering(nodes).count() == nodes.len() {
            true => ("all nodes", "run"),
            false => ("the nodes that answer", "when all nodes answer, run"),
        };
        found.add(
            Severity::Note,
            "version-not-raised",
            format!("the cluster has version {cluster}, and {nodes} support {supported}{effect}"),
            &format!("{advice} `kv-cli raise-version` to turn on the new features; older programs refuse to start afterwards"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings for nodes with these cluster versions, supported versions and voters.
    fn kinds(nodes: &[(u32, u32, &[&str])]) -> Vec<&'static str> {
        let node = |(cluster_version, supported_version, voters): &(u32, u32, &[&str])| NodeStatus {
            cluster_version: *cluster_version,
            supported_version: *supported_version,
            voters: voters.iter().map(|name| (*name).to_owned()).collect(),
            ..NodeStatus::default()
        };
        let mut found = Findings(Vec::new());
        examine(&mut found, &nodes.iter().map(node).collect::<Vec<_>>());
        found.0.iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn each_step_of_an_upgrade_has_its_finding() {
        let old = (0, 0, &[][..]);
        assert_eq!(kinds(&[old, old]), [""; 0]);
        assert_eq!(kinds(&[(1, 2, &["a"]), old]), ["upgrade-unfinished"]);
        assert_eq!(kinds(&[(1, 2, &["a"]), (1, 2, &["a"])]), ["version-not-raised"]);
        assert_eq!(kinds(&[(2, 2, &["a"]), (1, 2, &["a"])]), [""; 0]);
        assert_eq!(kinds(&[(2, 2, &["a"]), old]), ["version-unsupported"]);
        assert_eq!(kinds(&[(2, 2, &["a"]), (2, 2, &["a", "b"])]), ["voters-differ"]);
    }

    #[test]
    fn a_cluster_without_locks_is_told_so() {
        let behind = NodeStatus {
            cluster_version: 2,
            supported_version: LOCKS,
            ..NodeStatus::default()
        };
        let silent = NodeStatus {
            unreachable: "refused".to_owned(),
            ..NodeStatus::default()
        };
        for nodes in [vec![behind.clone()], vec![behind, silent]] {
            let mut found = Findings(Vec::new());
            examine(&mut found, &nodes);
            assert!(found.0[0].what.contains("locks have no effect"));
        }
    }
}

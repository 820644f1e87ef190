//! Raises the cluster version, once every member supports it.
//!
//! A node may be replaced by an older program between the check and the raise. The others refuse
//! its calls from then on, and it cannot read the range map any more.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::v1::NodeStatus;
use meridian_types::{ClusterVersion, RangeMap};

use crate::admin::ask_all;
use crate::ranges;
use crate::router::Router;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How long the operator's call waits for all nodes to record the new version.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Raises the cluster version to the highest that this program supports, and returns it.
pub(crate) async fn raise(router: &Arc<Router>) -> KvResult<ClusterVersion> {
    let (map, wanted) = (router.map.borrow().clone(), ClusterVersion::SUPPORTED);
    if map.cluster_version >= wanted {
        return Ok(map.cluster_version);
    }
    let obstacles = obstacles(&ask_all(router).await, &map, wanted, router.config.raises_version);
    if !obstacles.is_empty() {
        let obstacles = obstacles.join("; ");
        return Err(KvError::invalid(format!(
            "the cluster version was not raised to {wanted}: {obstacles}"
        )));
    }
    let unconfirmed =
        |last| format!("no adjudicator confirmed that the cluster version was raised ({last}); try again");
    ranges::send(router, Change::RaiseVersion(wanted.0), unconfirmed).await?;
    tracing::info!(cluster_version = %wanted, "the cluster version is raised");
    Ok(wanted)
}

/// Why the version cannot be raised, each with what to do. `is_configured`: the configuration names
/// the version already, so a node that starts later cannot run an older program.
fn obstacles(
    nodes: &[NodeStatus],
    map: &RangeMap,
    wanted: ClusterVersion,
    is_configured: bool,
) -> Vec<String> {
    let named = |is_one: &dyn Fn(&NodeStatus) -> bool| -> Vec<&str> {
        let found = nodes.iter().filter(|node| is_one(node));
        found.map(|node| node.node.as_str()).collect()
    };
    let is_silent = |node: &NodeStatus| !node.unreachable.is_empty();
    let is_old =
        |node: &NodeStatus| !is_silent(node) && ClusterVersion::from_wire(node.supported_version) < wanted;
    let voters = nodes
        .iter()
        .map(|node| &node.voters)
        .find(|voters| !voters.is_empty());
    let differs = |node: &NodeStatus| !node.voters.is_empty() && Some(&node.voters) != voters;
    let owners = map.adjudicators().into_iter().map(|node| node.0.as_str());
    let unlisted = owners.filter(|name| nodes.iter().all(|node| node.node != *name));
    let found = [
        ("an older program runs on", named(&is_old), "upgrade them"),
        (
            "there is no answer from",
            named(&|node| is_silent(node) && !is_configured),
            "start them, or remove them",
        ),
        (
            "other journal nodes are configured at",
            named(&differs),
            "see `kv-cli doctor`",
        ),
        (
            "the router's configuration lacks",
            unlisted.collect(),
            "add them, or run `kv-cli adopt`",
        ),
    ];
    let found = found.into_iter().filter(|(_, names, _)| !names.is_empty());
    found
        .map(|(what, names, advice)| format!("{what} {} ({advice})", names.join(", ")))
        .collect()
}

/// Waits for a while until all nodes have recorded the version, so that none can be started with an
/// older program when the operator's command returns.
pub(crate) async fn wait_until_known(router: &Arc<Router>, version: ClusterVersion) {
    let is_behind = |node: &NodeStatus| node.unreachable.is_empty() && node.cluster_version < version.0;
    let known = async {
        while ask_all(router).await.iter().any(is_behind) {
            tokio::time::sleep(FIRST_PAUSE).await;
        }
    };
    if tokio::time::timeout(RECORD_TIMEOUT, known).await.is_err() {
        tracing::warn!(
            version = version.0,
            "the cluster version is raised, but some nodes will record it only later"
        );
    }
}

/// In a cluster that this program has created, raises the version as soon as the meta stream has an
/// owner.
pub(crate) async fn raise_when_possible(router: &Arc<Router>) -> ! {
    let mut pause = FIRST_PAUSE;
    while router.config.raises_version
        && let Err(error) = raise(router).await
    {
        tracing::debug!(%error, "the cluster version cannot be raised yet");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_must_answer_and_support_the_version() {
        let node = |name: &str| NodeStatus {
            node: name.to_owned(),
            supported_version: 2,
            voters: vec!["a".to_owned()],
            ..NodeStatus::default()
        };
        let map = RangeMap::single(vec!["b".into()]);
        let with =
            |other: NodeStatus| obstacles(&[node("a"), other], &map, ClusterVersion(2), false).join("; ");
        assert_eq!(with(node("b")), "");
        let old = NodeStatus {
            supported_version: 0,
            voters: Vec::new(),
            ..node("b")
        };
        assert!(with(old.clone()).starts_with("an older program runs on b"));
        let unreachable = "refused".to_owned();
        assert!(with(NodeStatus { unreachable, ..old }).starts_with("there is no answer from b"));
        let voters = vec!["b".to_owned()];
        assert!(with(NodeStatus { voters, ..node("b") }).starts_with("other journal nodes"));
        assert!(with(node("c")).contains("lacks b"));
    }

    #[test]
    fn a_configured_version_waits_for_older_programs_but_not_for_silent_nodes() {
        let map = RangeMap::single(vec!["a".into()]);
        let count = |unreachable: &str| {
            let node = NodeStatus {
                node: "a".to_owned(),
                supported_version: 2,
                unreachable: unreachable.to_owned(),
                ..NodeStatus::default()
            };
            obstacles(&[node], &map, ClusterVersion::LOCKS, true).len()
        };
        assert_eq!((count("refused"), count("")), (0, 1));
    }
}

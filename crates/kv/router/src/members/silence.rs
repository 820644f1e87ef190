//! Failure detection: tells nodes that stay dead from those that only restart, and chooses the
//! router that acts on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::v1::NodeStatus;
use meridian_types::{NodeName, Role};
use tokio::time::Instant;

use crate::admin::ask;
use crate::router::Router;

/// Since when nodes have not answered this router.
pub(crate) struct Silence {
    limit: Duration,
    since: BTreeMap<NodeName, Instant>,
}

impl Silence {
    pub(crate) fn new(router: &Router) -> Self {
        Self {
            limit: Duration::from_millis(router.config.replace_after_ms),
            since: BTreeMap::new(),
        }
    }

    /// Notes the answers of a survey, and forgets the nodes that were not asked.
    pub(crate) fn note(&mut self, nodes: &[NodeStatus]) {
        let silent = nodes.iter().filter(|node| !node.unreachable.is_empty());
        let since = silent.map(|node| {
            let name = NodeName(node.node.clone());
            let since = self.since.get(&name).copied().unwrap_or_else(Instant::now);
            (name, since)
        });
        self.since = since.collect();
    }

    /// Whether the node has been silent for so long that it is to be replaced.
    pub(crate) fn is_dead(&self, node: &NodeName) -> bool {
        self.since
            .get(node)
            .is_some_and(|since| since.elapsed() >= self.limit)
    }
}

/// Whether this is the first active router that answers. Two may act concurrently without harm, but
/// they would undo each other's changes if they reach different nodes.
pub(crate) async fn acts(router: &Arc<Router>) -> bool {
    let members = router.members();
    for other in members.serving(Role::Router) {
        if other.name == *router.env.network.node() {
            return true;
        }
        if ask(router.clone(), other.clone()).await.unreachable.is_empty() {
            return false;
        }
    }
    false
}

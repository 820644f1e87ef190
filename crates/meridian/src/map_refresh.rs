//! Asks routers for the range map now and then. Nodes learn it from the journal nodes, but one that
//! was away may know only some that have left since.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::Network;
use meridian_rpc::timeout::answer_within;
use meridian_types::{ClusterVersion, MemberState, NodeName, RangeMap, Role, StreamId};
use tokio::sync::watch;
use tonic::Response;

use crate::join::newer_map;

const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks one router after the other: the members that the map lists, and `named`, those of the
/// configuration and of `--join`. `known`: the cluster version in the node's files.
pub(crate) async fn run(
    network: Network,
    named: Vec<NodeName>,
    known: ClusterVersion,
    map: watch::Sender<Arc<RangeMap>>,
) {
    for turn in 0..usize::MAX {
        network.activity().sleep(INTERVAL).await;
        let own = map.borrow().clone();
        let is_unlisted = |router: &&NodeName| own.members.state(router).is_none();
        let listed = own.members.serving(Role::Router).map(|router| &router.name);
        let mut routers: Vec<&NodeName> = listed.chain(named.iter().filter(is_unlisted)).collect();
        routers.retain(|router| *router != network.node());
        if routers.is_empty() || known.max(own.cluster_version) < ClusterVersion::ELASTIC {
            continue;
        }
        let router = routers[turn % routers.len()];
        let asked = async { newer_map(&network, router, own.version).await.map(Response::new) };
        if let Some(Some(newer)) = answer_within(TIMEOUT, router, asked).await
            && is_needed(&own, &newer, network.node())
        {
            map.send_if_modified(|map| map.updated(&newer).map(|next| *map = Arc::new(next)).is_some());
        }
    }
}

/// Whether the journal may never tell this node the newer map. Otherwise the node waits for that:
/// after a restore of older journal directories, a router may have recorded a map that they lack.
fn is_needed(own: &RangeMap, newer: &RangeMap, node: &NodeName) -> bool {
    own.journal.voters(StreamId::META) != newer.journal.voters(StreamId::META)
        || newer.members.state(node) == Some(MemberState::Removed)
}

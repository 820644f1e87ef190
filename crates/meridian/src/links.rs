//! The failure detector of a process (R38, R39). It probes the nodes that this one calls, and tells
//! the services through [`meridian_rpc::network::links`] what it has found.
//!
//! ```text
//! probe ── no answer ──> probe through the journal nodes ── answer ──> calls take that relay
//!                               └── none, but a majority can call this node ──> the peer has failed
//! no majority of the journal nodes answers on any route ──> this node has failed, and says so
//! ```
//! The indirect probes are those of SWIM (Das, Gupta and Motivala). Probes write nothing.

mod peers;
mod probe;
mod readiness;
mod server;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_rpc::Network;
use meridian_rpc::network::links::{Fitness, Route};
use meridian_types::{Members, NodeName, RangeMap, Role, StreamId};
use tokio::time::{Instant, sleep, sleep_until};

use peers::{Group, Peers};
use probe::Finding;

pub(crate) use server::LinkServer;

/// The time from one probe of a peer to the next.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Watches the links of one node.
pub(crate) struct Detector {
    network: Network,
    /// The members until the range map has them.
    configured: Members,
    /// The journal group until the range map has groups.
    founders: Group,
    peers: Mutex<Peers>,
}

impl Detector {
    pub(crate) fn new(network: Network, configured: Members, founders: &[NodeName]) -> Arc<Self> {
        Arc::new(Self {
            peers: Mutex::new(Peers::new(network.node().clone())),
            founders: founders.iter().cloned().collect(),
            network,
            configured,
        })
    }

    fn peers(&self) -> MutexGuard<'_, Peers> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn map(&self) -> Arc<RangeMap> {
        self.network.map().borrow().clone()
    }

    fn members<'a>(&'a self, map: &'a RangeMap) -> &'a Members {
        map.members.stored().unwrap_or(&self.configured)
    }

    /// Probes for a node with these roles, until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>, roles: Vec<Role>) {
        if roles == [Role::Journal] {
            // A journal node only answers.
            return;
        }
        let mut watched = BTreeSet::new();
        let mut watches = FuturesUnordered::new();
        loop {
            for node in self.needed(&roles) {
                if watched.insert(node.clone()) {
                    watches.push(self.watch(node));
                }
            }
            tokio::select! {
                biased;
                Some(removed) = watches.next() => { watched.remove(&removed); }
                () = sleep(PROBE_INTERVAL) => {}
            }
        }
    }

    /// The members that this node has called, and those that it would call after a failure.
    fn needed(&self, roles: &[Role]) -> Vec<NodeName> {
        let map = self.map();
        let called = self.network.links().called();
        let others = self
            .members(&map)
            .present()
            .filter(|member| member.name != *self.network.node());
        let needed = others.filter(|member| {
            member.has(Role::Journal)
                || (member.has(Role::Adjudicator) && roles.contains(&Role::Adjudicator))
                || (member.has(Role::Query) && roles.contains(&Role::Sql))
                || called.contains(&member.name)
        });
        needed.map(|member| member.name.clone()).collect()
    }

    /// Probes one node, and returns its name when it is no member any more.
    async fn watch(&self, node: NodeName) -> NodeName {
        loop {
            let next = Instant::now() + PROBE_INTERVAL;
            let map = self.map();
            if self.members(&map).present().all(|member| member.name != node) {
                self.forget(&node);
                return node;
            }
            let relays = map.journal.voters(StreamId::META).unwrap_or(&self.founders);
            let route = self.peers().route(&node);
            let finding = probe::examine(&self.network, &node, &route, relays).await;
            self.publish(&node, finding);
            sleep_until(next).await;
        }
    }

    /// Withdraws what was published about a node. One that only the configuration has listed may
    /// join later, and its probes then assume a direct route.
    fn forget(&self, node: &NodeName) {
        let links = self.network.links();
        let route = self.peers().route(node);
        self.peers().remove(node);
        links.set_fitness(node, Fitness::Steady);
        if route != Route::Direct {
            links.reroute(node, Route::Direct);
        }
    }

    fn publish(&self, node: &NodeName, finding: Finding) {
        let map = self.map();
        let mut groups = Vec::from_iter(map.journal.groups.values());
        if groups.is_empty() {
            groups.push(&self.founders);
        }
        let decision = self.peers().note(node, finding, &groups, Instant::now());
        let links = self.network.links();
        // The fitness comes first, so that the callers whose calls end choose another node.
        for (of, fitness) in [
            (node, decision.fitness),
            (self.network.node(), decision.own_fitness),
        ] {
            if links.set_fitness(of, fitness) {
                tracing::info!(%of, ?fitness, "the fitness of a node has changed");
            }
        }
        if let Some(route) = decision.reroute {
            tracing::warn!(to = %node, ?route, "ending the open calls to a node");
            links.reroute(node, route);
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use meridian_rpc::{Identity, LocalNodes, TcpDialer};
    use meridian_types::ClusterId;
    use tonic::Status;
    use tonic::body::Body;
    use tower::Service;
    use uuid::Uuid;

    use super::*;

    /// The node `a`, which knows no address.
    pub(super) fn lone_node() -> (Identity, Network) {
        let identity = Identity {
            cluster: ClusterId(Uuid::from_u128(1)),
            node: "a".into(),
            region: "north".to_owned(),
        };
        let network = Network::new(&identity, LocalNodes::default(), Arc::new(TcpDialer::default()));
        (identity, network)
    }

    async fn is_closed(network: &Network, node: &NodeName) -> bool {
        let answer = network.transport(node).call(Request::new(Body::empty())).await;
        let status = Status::from_header_map(answer.unwrap().headers()).unwrap();
        status.message().contains("answers neither directly")
    }

    #[tokio::test]
    async fn a_silent_node_that_is_no_member_yet_can_be_called_when_it_joins() {
        let (_, network) = lone_node();
        let detector = Detector::new(network.clone(), Members::default(), &["a".into()]);
        let node = NodeName::from("b");
        let silent = Finding::Lost {
            is_silent: true,
            is_confirmed: true,
        };
        detector.publish(&node, silent);
        assert!(is_closed(&network, &node).await);
        detector.watch(node.clone()).await;
        assert!(!is_closed(&network, &node).await);
        assert_eq!(network.links().fitness(&node), Fitness::Steady);
    }
}

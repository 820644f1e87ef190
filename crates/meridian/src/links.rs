//! The failure detector of a process (R38, R39, R41). It probes the nodes that this one calls, and
//! tells the services through [`meridian_rpc::network::links`] what it has found.
//!
//! ```text
//! probe ── no answer ──> probe through the journal nodes ── answer ──> calls take that relay
//!                               └── none, but a majority can call this node ──> the peer has failed
//! no majority of the journal nodes answers on any route ──> this node has failed, and says so
//! most peers answer late, but not to each other ──> this node is slow, and says so
//! ```
//! The indirect probes are those of SWIM (Das, Gupta and Motivala). Probes write nothing.

mod outliers;
mod peers;
mod probe;
mod readiness;
mod server;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_rpc::Env;
use meridian_rpc::network::links::{Fitness, Route};
use meridian_types::{Member, Members, NodeName, RangeMap, Role, StreamId};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::time::{Instant, sleep_until};

use outliers::{MIN_DELAY, Outliers};
use peers::{Group, Peers, Reroute};
use probe::Finding;

pub(crate) use server::LinkServer;

/// The mean time from one probe of a peer to the next.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A quiescent node reports so rarely that a shorter silence does not show its death (R34).
const SAFE_SILENCE: Duration = Duration::from_secs(60);

/// Watches the links of one node.
pub(crate) struct Detector {
    env: Env,
    roles: Vec<Role>,
    /// Nodes that share a process have no links.
    is_probing: bool,
    /// The members until the range map has them.
    configured: Members,
    /// The journal group until the range map has groups.
    founders: Group,
    peers: Mutex<Peers>,
    outliers: Mutex<Outliers>,
}

impl Detector {
    pub(crate) fn new(
        env: Env,
        roles: &[Role],
        is_probing: bool,
        configured: Members,
        founders: &[NodeName],
    ) -> Arc<Self> {
        Arc::new(Self {
            peers: Mutex::new(Peers::new(env.node.clone())),
            outliers: Mutex::default(),
            founders: founders.iter().cloned().collect(),
            env,
            roles: roles.to_vec(),
            is_probing,
            configured,
        })
    }

    fn map(&self) -> Arc<RangeMap> {
        self.env.network.map().borrow().clone()
    }

    fn members<'a>(&'a self, map: &'a RangeMap) -> &'a Members {
        map.members.stored().unwrap_or(&self.configured)
    }

    fn groups<'a>(&'a self, map: &'a RangeMap) -> Vec<&'a Group> {
        if map.journal.groups.is_empty() {
            return vec![&self.founders];
        }
        map.journal.groups.values().collect()
    }

    /// Probes until the future is dropped. Routers replace a node that is silent for
    /// `replace_after`.
    pub(crate) async fn run(self: Arc<Self>, replace_after: Duration) {
        let mut watched = BTreeSet::new();
        let mut watches = FuturesUnordered::new();
        let activity = self.env.network.activity();
        // Such a node is ready only while its probes find a query processor.
        let needs_remote_processor = (self.roles.contains(&Role::Router) || self.roles.contains(&Role::Sql))
            && !self.roles.contains(&Role::Query);
        loop {
            if needs_remote_processor || replace_after < SAFE_SILENCE {
                activity.note();
            }
            for node in self.needed() {
                if watched.insert(node.clone()) {
                    watches.push(self.watch(node));
                }
            }
            tokio::select! {
                biased;
                Some(removed) = watches.next() => { watched.remove(&removed); }
                () = activity.sleep(PROBE_INTERVAL) => {}
            }
        }
    }

    /// The members that this node has called, and those that it would call after a failure.
    fn needed(&self) -> Vec<NodeName> {
        let map = self.map();
        let called = self.env.network.links().called();
        let others = self
            .members(&map)
            .present()
            .filter(|member| member.name != self.env.node);
        let needed = others.filter(|member| {
            member.has(Role::Journal)
                || (member.has(Role::Adjudicator) && self.roles.contains(&Role::Adjudicator))
                || (member.has(Role::Query) && self.roles.contains(&Role::Sql))
                || called.contains(&member.name)
        });
        needed.map(|member| member.name.clone()).collect()
    }

    /// Probes one node, and returns its name when it is no member any more.
    async fn watch(&self, node: NodeName) -> NodeName {
        let mut rng = self.env.rng();
        let mut due = Instant::now();
        loop {
            // A process that seldom runs may get its answers at once, but wakes up late.
            let overslept = due.elapsed();
            // A fixed interval could always meet such a process while it runs.
            let next = Instant::now() + PROBE_INTERVAL.mul_f64(rng.random_range(0.6..1.4));
            let map = self.map();
            let Some(member) = self.members(&map).present().find(|member| member.name == node) else {
                self.forget(&node);
                return node;
            };
            let relays = map.journal.voters(StreamId::META).unwrap_or(&self.founders);
            let route = self.peers.lock().route(&node);
            let usual = self.outliers.lock().usual_without(&node).unwrap_or_default();
            let finding = probe::examine(&self.env, &node, &route, relays, usual).await;
            self.measure(member, &finding, overslept);
            self.publish(&node, finding);
            self.env.network.activity().rest().await;
            due = next.max(Instant::now());
            sleep_until(due).await;
        }
    }

    fn measure(&self, peer: &Member, finding: &Finding, overslept: Duration) {
        let mut outliers = self.outliers.lock();
        let Finding::Direct(answer, timing) = finding else {
            self.env.network.activity().note();
            outliers.note_silence(&peer.name);
            return;
        };
        let now = Instant::now();
        let delay = if peer.region == self.env.region {
            timing.round_trip
        } else {
            outliers.beyond_distance(&peer.region, *timing, now)
        };
        if delay + overslept > MIN_DELAY {
            self.env.network.activity().note();
        }
        outliers.note(&peer.name, delay + overslept, answer.report, now);
    }

    /// Withdraws what was published about a node. One that only the configuration has listed may
    /// join later, and its probes then assume a direct route.
    fn forget(&self, node: &NodeName) {
        let links = self.env.network.links();
        let route = self.peers.lock().route(node);
        self.peers.lock().remove(node);
        self.outliers.lock().remove(node);
        links.set_fitness(node, Fitness::Steady);
        if route != Route::Direct {
            links.reroute(node, Route::Direct);
        }
    }

    fn publish(&self, node: &NodeName, finding: Finding) {
        let map = self.map();
        let decision = self
            .peers
            .lock()
            .note(node, finding, &self.groups(&map), Instant::now());
        let fitness = self.outliers.lock().fitness(node).max(decision.fitness);
        let mut own_fitness = self.outliers.lock().own_fitness();
        // A journal node does its work without calling others.
        if self.roles != [Role::Journal] {
            own_fitness = own_fitness.max(decision.own_fitness);
        }
        if fitness.max(own_fitness) != Fitness::Steady {
            self.env.network.activity().note();
        }
        let links = self.env.network.links();
        // The fitness comes first, so that the callers whose calls end choose another node.
        for (of, fitness) in [(node, fitness), (&self.env.node, own_fitness)] {
            if links.set_fitness(of, fitness) {
                tracing::info!(%of, ?fitness, "the fitness of a node has changed");
            }
        }
        match decision.reroute {
            Some(Reroute::AllCalls(route)) => {
                tracing::warn!(to = %node, ?route, "ending the open calls to a node");
                links.reroute(node, route);
            }
            Some(Reroute::NewCalls(route)) => {
                tracing::info!(to = %node, ?route, "new calls to a node take another route");
                links.redirect(node, route);
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use meridian_clock::ManualClock;
    use meridian_rpc::{Identity, LocalNodes, Network, TcpDialer};
    use meridian_types::{ClusterId, Timestamp};
    use tonic::Status;
    use tonic::body::Body;
    use tower::Service;
    use uuid::Uuid;

    use super::*;

    /// The node `a`, which knows no address.
    pub(super) fn lone_node(founders: &[&str]) -> (Identity, Arc<Detector>) {
        let identity = Identity {
            cluster: ClusterId(Uuid::from_u128(1)),
            node: "a".into(),
            region: "north".to_owned(),
        };
        let network = Network::new(&identity, LocalNodes::default(), Arc::new(TcpDialer::default()));
        let clock = Arc::new(ManualClock::new(Timestamp(1_000_000), Duration::from_micros(1)));
        let env = Env::new("a".into(), identity.region.clone(), clock, network, 1);
        let founders = Vec::from_iter(founders.iter().copied().map(NodeName::from));
        (
            identity,
            Detector::new(env, &Role::ALL, true, Members::default(), &founders),
        )
    }

    async fn is_closed(network: &Network, node: &NodeName) -> bool {
        let answer = network.transport(node).call(Request::new(Body::empty())).await;
        let status = Status::from_header_map(answer.unwrap().headers()).unwrap();
        status.message().contains("answers neither directly")
    }

    #[tokio::test]
    async fn a_silent_node_that_is_no_member_yet_can_be_called_when_it_joins() {
        let (_, detector) = lone_node(&["a"]);
        let network = detector.env.network.clone();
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

    #[tokio::test]
    async fn a_node_is_not_ready_before_the_journal_has_answered() {
        let (_, detector) = lone_node(&["a", "b", "c"]);
        let ready = || {
            [Role::Journal, Role::Query, Role::Router, Role::Sql]
                .map(|role| detector.obstacle(role).is_none())
        };
        assert_eq!(ready(), [true, false, false, false]);
        detector.publish(
            &"b".into(),
            Finding::Direct(probe::Answer::default(), outliers::Timing::default()),
        );
        assert_eq!(ready(), [true; 4]);
    }
}

//! Tracks which query processors are ready and how many sessions each has, and chooses among them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use meridian_rpc::activity::Activity;
use meridian_rpc::network::links::Fitness;
use meridian_rpc::v1::node_client::NodeClient;
use meridian_rpc::{Connection, Network, Transport};
use meridian_types::{Members, NodeName, Role};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tonic::Code;

use crate::status::{SafeTransport, status_request};

/// The role in a query processor's status, and the state that means ready.
const ROLE: &str = "query";
const READY: &str = "ready";

/// A query processor.
pub(crate) struct Backend {
    pub(crate) node: NodeName,
    transport: Transport,
    /// The result of the last probe or call.
    ready: AtomicBool,
    pub(crate) sessions: AtomicUsize,
}

impl Backend {
    /// The transport for a client's calls. `client` is `None` for clients in this process.
    pub(crate) fn transport_for(&self, client: Option<&Connection>) -> Transport {
        match client {
            Some(client) => self.transport.clone().for_client(client.clone()),
            None => self.transport.clone(),
        }
    }

    /// Whether it was ready at the last probe or call.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
    }

    fn set_ready(&self, ready: bool, why: &str) {
        if self.ready.swap(ready, Ordering::Relaxed) != ready {
            tracing::info!(node = %self.node, ready, why, "query processor");
        }
    }

    /// Marks it as not ready, because a call failed or was refused. It gets no new work until a
    /// probe finds it ready.
    pub(crate) fn mark_down(&self, why: &str) {
        self.set_ready(false, why);
    }

    async fn probe(&self, timeout: Duration) {
        let mut client = NodeClient::new(SafeTransport(self.transport.clone()));
        let answer = tokio::time::timeout(timeout, client.status(status_request(&[Role::Query]))).await;
        match answer {
            Ok(Ok(status)) => {
                let services = status.into_inner().services;
                match services.iter().find(|service| service.role == ROLE) {
                    Some(service) => self.set_ready(service.state == READY, &service.state),
                    None => self.set_ready(false, "the node runs no query processor"),
                }
            }
            // A node without the status call is alive. Calls will show whether it is ready.
            Ok(Err(status)) if status.code() == Code::Unimplemented => self.set_ready(true, "alive"),
            Ok(Err(status)) => self.set_ready(false, status.message()),
            Err(_) => self.set_ready(false, "no answer in time"),
        }
    }
}

/// The query processors at one moment.
#[derive(Default)]
struct Listed {
    /// Those that get new work.
    serving: Vec<Arc<Backend>>,
    /// Also those that join or leave, which may have open transactions.
    by_name: BTreeMap<NodeName, Arc<Backend>>,
}

/// All query processors that the router may use.
pub(crate) struct Backends {
    network: Network,
    listed: watch::Sender<Listed>,
    turn: AtomicUsize,
    rng: Mutex<StdRng>,
}

impl Backends {
    pub(crate) fn new(network: &Network, nodes: &[NodeName], mut rng: StdRng) -> Self {
        let backends = Self {
            network: network.clone(),
            listed: watch::Sender::default(),
            turn: AtomicUsize::new(rng.random_range(0..nodes.len().max(1))),
            rng: Mutex::new(rng),
        };
        backends.list(nodes.iter().map(|node| (node, true)));
        backends
    }

    /// Uses the query processors of this region from now on.
    pub(crate) fn set_members(&self, members: &Members, region: &str) {
        let near = members
            .present()
            .filter(|node| node.has(Role::Query) && node.region == region);
        self.list(near.map(|node| (&node.name, node.serves(Role::Query))));
    }

    /// Replaces the nodes, each given with whether it gets new work.
    fn list<'a>(&self, nodes: impl Iterator<Item = (&'a NodeName, bool)>) {
        let mut listed = Listed::default();
        for (node, serves) in nodes {
            let backend = self.named(node).unwrap_or_else(|| {
                Arc::new(Backend {
                    node: node.clone(),
                    transport: self.network.transport(node),
                    // Assumed until the first probe or call.
                    ready: AtomicBool::new(true),
                    sessions: AtomicUsize::new(0),
                })
            });
            listed.serving.extend(serves.then(|| backend.clone()));
            listed.by_name.insert(node.clone(), backend);
        }
        self.listed.send_replace(listed);
    }

    fn serving(&self) -> Vec<Arc<Backend>> {
        self.listed.borrow().serving.clone()
    }

    /// The query processor that a transaction's handle names.
    pub(crate) fn named(&self, node: &NodeName) -> Option<Arc<Backend>> {
        self.listed.borrow().by_name.get(node).cloned()
    }

    /// All query processors in the order in which to try them for new work: ready ones first, among
    /// them the fittest, then those with the fewest sessions, otherwise round robin. The others
    /// come last, because their own refusal says more than the router's.
    pub(crate) fn by_preference(&self) -> Vec<Arc<Backend>> {
        let first = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut order = self.serving();
        let by = first.checked_rem(order.len()).unwrap_or_default();
        order.rotate_left(by);
        order.sort_by_cached_key(|backend| {
            let fitness = match self.network.links().fitness(&backend.node) {
                // From a slow node, the way to any other is slower still.
                Fitness::Slow if backend.transport.is_to_itself() => Fitness::Steady,
                fitness => fitness,
            };
            (
                !backend.is_ready(),
                fitness,
                backend.sessions.load(Ordering::Relaxed),
            )
        });
        order
    }

    /// The number of ready query processors.
    pub(crate) fn ready(&self) -> usize {
        self.serving().iter().filter(|backend| backend.is_ready()).count()
    }

    /// The number of sessions of each query processor.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = (NodeName, usize)> {
        let serving = self.serving().into_iter();
        serving.map(|backend| (backend.node.clone(), backend.sessions.load(Ordering::Relaxed)))
    }

    /// A random duration between one and two times `duration`, so that refused clients do not all
    /// retry simultaneously.
    pub(crate) fn jitter(&self, duration: Duration) -> Duration {
        let mut rng = self.rng.lock();
        duration.mul_f64(rng.random_range(1.0..=2.0))
    }

    /// Probes all query processors periodically.
    pub(crate) async fn probe(&self, interval: Duration, timeout: Duration, activity: &Activity) {
        loop {
            let serving = self.serving();
            futures::future::join_all(serving.iter().map(|backend| backend.probe(timeout))).await;
            if !serving.iter().all(|backend| backend.is_ready()) {
                activity.note();
            }
            let pause = self.jitter(interval / 2);
            activity.sleep(pause.max(Duration::from_millis(1))).await;
        }
    }
}

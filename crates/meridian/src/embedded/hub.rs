//! Connects the nodes of an embedded cluster: directly within a region, and between regions over
//! real HTTP/2 through pipes with a delay.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::StreamExt;
use meridian_rpc::listen::Io;
use meridian_rpc::network::{Connect, channel_over, tuned};
use meridian_rpc::{Dialer, Identity, Listener, LocalNodes, Network};
use meridian_types::{ClusterId, NodeName};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint};

use super::links::Links;
use super::pipe;

/// How many connections may wait for a node to accept them.
const BACKLOG: usize = 64;

/// All running nodes. Clones share them.
#[derive(Clone)]
pub(super) struct Hub {
    cluster: ClusterId,
    /// The region of each node, running or not.
    regions: Arc<BTreeMap<NodeName, String>>,
    pub(super) links: Links,
    state: Arc<Mutex<HubState>>,
}

#[derive(Default)]
struct HubState {
    /// The running nodes of each region.
    local: BTreeMap<String, LocalNodes>,
    acceptors: BTreeMap<NodeName, Acceptor>,
    /// For each node that was started: cancelled when its connections to other regions break.
    power: BTreeMap<NodeName, CancellationToken>,
}

/// Accepts connections from other regions for one node.
struct Acceptor {
    connections: mpsc::Sender<io::Result<Io>>,
    stop: CancellationToken,
}

impl Hub {
    pub(super) fn new(cluster: ClusterId, regions: BTreeMap<NodeName, String>, links: Links) -> Self {
        Self {
            cluster,
            regions: Arc::new(regions),
            links,
            state: Arc::default(),
        }
    }

    /// The network of a node that is about to start.
    pub(super) fn node_network(&self, node: &NodeName) -> Network {
        let power = CancellationToken::new();
        self.state.lock().power.insert(node.clone(), power.clone());
        let region = self.regions.get(node).cloned().unwrap_or_default();
        self.network(node.clone(), region, power, true)
    }

    /// The network of a client in the region. Cut links do not affect clients.
    pub(super) fn client_network(&self, region: &str) -> Network {
        self.network(
            "client".into(),
            region.to_owned(),
            CancellationToken::new(),
            false,
        )
    }

    fn network(&self, node: NodeName, region: String, power: CancellationToken, can_be_cut: bool) -> Network {
        let identity = Identity {
            cluster: self.cluster,
            node,
            region: region.clone(),
        };
        let local = self.state.lock().local(&region);
        let dialer = HubDialer {
            hub: self.clone(),
            region,
            power,
            can_be_cut,
        };
        Network::new(&identity, local, Arc::new(dialer))
    }

    /// Makes a node reachable.
    pub(super) fn register(&self, node: &NodeName, routes: Routes) {
        let region = self.regions.get(node).cloned().unwrap_or_default();
        let mut state = self.state.lock();
        state.local(&region).register(node.clone(), routes.clone());
        if self.regions.values().all(|other| *other == region) {
            return;
        }
        let (connections, incoming) = mpsc::channel(BACKLOG);
        let stop = CancellationToken::new();
        let incoming = Listener::Incoming(ReceiverStream::new(incoming).boxed());
        // The task ends when it is stopped or when `connections` is dropped.
        tokio::spawn(meridian_rpc::serve(incoming, routes, stop.clone()));
        state
            .acceptors
            .insert(node.clone(), Acceptor { connections, stop });
    }

    /// Makes a node unreachable.
    pub(super) fn remove(&self, node: &NodeName) {
        let mut state = self.state.lock();
        if let Some(region) = self.regions.get(node) {
            state.local(region).remove(node);
        }
        if let Some(acceptor) = state.acceptors.remove(node) {
            acceptor.stop.cancel();
        }
    }

    /// Breaks all connections between the node and other regions. It makes no new ones until it is
    /// started again.
    pub(super) fn cut_power(&self, node: &NodeName) {
        if let Some(power) = self.state.lock().power.get(node) {
            power.cancel();
        }
    }
}

impl HubState {
    fn local(&mut self, region: &str) -> LocalNodes {
        self.local.entry(region.to_owned()).or_default().clone()
    }
}

/// Opens connections from one region to nodes of the others.
#[derive(Clone)]
struct HubDialer {
    hub: Hub,
    region: String,
    power: CancellationToken,
    can_be_cut: bool,
}

impl Dialer for HubDialer {
    fn dial(&self, node: &NodeName) -> Option<Channel> {
        // Running nodes of the same region are called directly. The others there cannot be called.
        let region = self
            .hub
            .regions
            .get(node)
            .filter(|region| **region != self.region)?;
        let endpoint = Endpoint::from_shared(format!("http://{node}")).ok()?;
        let (dialer, node, region) = (self.clone(), node.clone(), region.clone());
        let connect: Connect = Box::new(move |_| {
            let (dialer, node, region) = (dialer.clone(), node.clone(), region.clone());
            Box::pin(async move { Ok(dialer.connect(&node, &region).await?) })
        });
        Some(channel_over(&tuned(endpoint), connect))
    }
}

impl HubDialer {
    /// Connects to a node. Takes a round trip, as with TCP.
    async fn connect(&self, node: &NodeName, region: &str) -> io::Result<Io> {
        if self.power.is_cancelled() {
            return Err(io::ErrorKind::NetworkDown.into());
        }
        let links = &self.hub.links;
        let mut there = links.one_way(&self.region, region, self.can_be_cut);
        let mut back = links.one_way(region, &self.region, self.can_be_cut);
        there.arrival(there.due()).await;
        let found = {
            let state = self.hub.state.lock();
            let acceptor = state.acceptors.get(node);
            let connections = acceptor.map(|acceptor| acceptor.connections.clone());
            connections.zip(state.power.get(node).cloned())
        };
        let end = found.and_then(|(connections, power)| {
            let (near, far) = pipe::connect(there, back.clone(), [self.power.clone(), power]);
            connections.try_send(Ok(far)).ok()?;
            Some(near)
        });
        back.arrival(back.due()).await;
        end.ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
    }
}

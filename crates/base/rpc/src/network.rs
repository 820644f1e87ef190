//! The network layer: how a node calls other nodes.
//!
//! A [`Network`] turns a node's name into a [`Transport`], on which every generated client runs.
//! Nodes of the same process are called directly, without a socket; others through a [`Dialer`]
//! (TCP or a simulated network). All connections between nodes are opened here.

mod connector;
pub mod links;
mod silence;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::BodyExt;
use meridian_types::{NodeName, RangeMap, Role};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint};
use tower::Service;

use crate::activity::Activity;
use crate::error::KvError;
use crate::guard::{ADDRESS, CALLEE, Identity, JOURNAL_PATH, VOTERS, listed};
use crate::listen::Connection;
use crate::members;
use links::{Links, Route};

pub use connector::{Connect, Encryption, again_if_unsent, channel_over};
pub use silence::{Silence, with_probes};

/// A connection that answers no ping for this long counts as broken. Without pings, a stream would
/// stay silent forever after a partition.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Flow-control windows: one full transaction per stream, several per connection.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The windows of a connection that carries one client's calls. Answers that the client does not
/// read stay in them, so they bound the memory that it can fill on this node. They leave room for
/// its other calls besides a dozen unread answers.
const CLIENT_STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CLIENT_CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// The calls of clients, which routers and SQL nodes pass on to a query processor.
const KV_PATH: &str = "/meridian.v1.Kv/";

/// Opens connections to nodes of other processes.
pub trait Dialer: Send + Sync + 'static {
    /// A channel to the node that connects on first use and reconnects after a break. `None` if the
    /// node's address is not known.
    fn dial(&self, node: &NodeName) -> Option<Channel>;

    /// A channel that carries only one client's calls.
    fn dial_for_client(&self, node: &NodeName) -> Option<Channel> {
        self.dial(node)
    }

    /// A channel whose connections break when they leave a probe unanswered ([`Silence::channel`]).
    fn dial_probed(&self, node: &NodeName, _silence: &Silence) -> Option<Channel> {
        self.dial(node)
    }

    /// A dialer that reaches a node, which this one does not know, at this address.
    fn with_address(&self, _node: &NodeName, _address: &str) -> Option<Box<dyn Dialer>> {
        None
    }
}

/// Dials over TCP, using a map of addresses.
#[derive(Clone, Debug, Default)]
pub struct TcpDialer {
    addresses: BTreeMap<NodeName, String>,
    encryption: Option<Encryption>,
}

impl TcpDialer {
    /// Creates a dialer for these addresses (`host:port`).
    pub fn new(addresses: BTreeMap<NodeName, String>) -> Self {
        Self {
            addresses,
            encryption: None,
        }
    }

    /// Encrypts the connections.
    #[must_use]
    pub fn encrypted(self, encryption: Option<Encryption>) -> Self {
        Self { encryption, ..self }
    }

    fn connector(&self) -> Connect {
        connector::tcp(self.encryption.clone())
    }

    fn endpoint(&self, node: &NodeName) -> Option<Endpoint> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.addresses.get(node)?)).ok()?;
        Some(match self.encryption {
            Some(_) => tuned(endpoint),
            // This time includes the lookup of the name, which can be slow. The connector limits
            // the rest.
            None => tuned(endpoint).connect_timeout(LOOKUP_TIMEOUT),
        })
    }
}

impl Dialer for TcpDialer {
    fn dial(&self, node: &NodeName) -> Option<Channel> {
        Some(channel_over(&self.endpoint(node)?, self.connector()))
    }

    fn dial_for_client(&self, node: &NodeName) -> Option<Channel> {
        let endpoint = self
            .endpoint(node)?
            .initial_stream_window_size(CLIENT_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CLIENT_CONNECTION_WINDOW_BYTES);
        Some(channel_over(&endpoint, self.connector()))
    }

    fn dial_probed(&self, node: &NodeName, silence: &Silence) -> Option<Channel> {
        Some(silence.channel(self.endpoint(node)?, self.connector()))
    }

    fn with_address(&self, node: &NodeName, address: &str) -> Option<Box<dyn Dialer>> {
        let addresses = BTreeMap::from([(node.clone(), address.to_owned())]);
        Some(Box::new(Self::new(addresses).encrypted(self.encryption.clone())))
    }
}

/// Applies the settings that all connections share.
pub fn tuned(endpoint: Endpoint) -> Endpoint {
    endpoint
        .executor(crate::carry::Executor)
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // Frames that still arrive for cancelled calls are not the peer's fault. They must not
        // accumulate until the connection is closed.
        .http2_max_local_error_reset_streams(None)
        .tcp_nodelay(true)
}

/// How one node reaches the others. Cheap to clone.
#[derive(Clone)]
pub struct Network {
    inner: Arc<Inner>,
}

struct Inner {
    identity: Identity,
    headers: HeaderMap,
    /// Has the members, and so the addresses of nodes that have joined.
    map: watch::Receiver<Arc<RangeMap>>,
    local: LocalNodes,
    dialer: Arc<dyn Dialer>,
    /// Whether a failure detector probes the nodes that are called.
    has_probes: bool,
    channels: Mutex<BTreeMap<NodeName, (Channel, Silence)>>,
    links: Links,
}

impl Network {
    /// The network as used by the node `identity`.
    pub fn new(identity: &Identity, local: LocalNodes, dialer: Arc<dyn Dialer>) -> Self {
        let headers = identity.headers();
        Self {
            inner: Arc::new(Inner {
                identity: identity.clone(),
                headers,
                map: watch::channel(Arc::default()).1,
                local,
                dialer,
                has_probes: false,
                links: Links::new(identity.node.clone()),
                channels: Mutex::default(),
            }),
        }
    }

    /// The same network, but calls also carry this node's address. Receivers use it to detect a
    /// copy of the cluster ([`CopyDetector`](crate::guard::CopyDetector)).
    #[must_use]
    pub fn with_caller_address(&self, address: &str) -> Self {
        self.with_header(ADDRESS, address)
    }

    /// The same network, but calls also name the journal nodes that this node counts, sorted.
    /// Receivers that count others refuse them ([`Membership`](crate::guard::Membership)).
    #[must_use]
    pub fn with_voters(&self, voters: &[NodeName]) -> Self {
        self.with_header(VOTERS, &listed(voters))
    }

    fn with_header(&self, name: &'static str, value: &str) -> Self {
        let mut headers = self.inner.headers.clone();
        // Names of nodes fit into a header, and nobody could call an address that does not.
        if let Ok(value) = HeaderValue::from_str(value) {
            headers.insert(name, value);
        }
        self.with(|inner| inner.headers = headers)
    }

    /// The same network, but it also reaches the members in this map that the dialer does not know.
    #[must_use]
    pub fn with_members(&self, map: watch::Receiver<Arc<RangeMap>>) -> Self {
        self.with(|inner| inner.map = map)
    }

    fn with(&self, change: impl FnOnce(&mut Inner)) -> Self {
        let mut inner = Inner {
            identity: self.inner.identity.clone(),
            headers: self.inner.headers.clone(),
            map: self.map(),
            local: self.inner.local.clone(),
            dialer: self.inner.dialer.clone(),
            has_probes: self.inner.has_probes,
            links: Links::new(self.node().clone()),
            channels: Mutex::default(),
        };
        change(&mut inner);
        Self {
            inner: Arc::new(inner),
        }
    }

    /// The node that calls.
    pub fn node(&self) -> &NodeName {
        &self.inner.identity.node
    }

    /// The region of the node that calls.
    pub fn region(&self) -> &str {
        &self.inner.identity.region
    }

    /// What this node knows about its links to the others.
    pub fn links(&self) -> &Links {
        &self.inner.links
    }

    /// Whether the nodes of this process have work.
    pub fn activity(&self) -> &Activity {
        &self.inner.local.activity
    }

    /// Fails while this node cannot call a majority of the journal nodes (R39).
    pub fn check_reaches_journal(&self) -> Result<(), KvError> {
        if self.links().has_failed(self.node()) {
            let what = format!("{} cannot call a majority of the journal nodes", self.node());
            return Err(KvError::unavailable(what));
        }
        Ok(())
    }

    /// Names this node as the caller of a request for [`Transport::send`].
    pub fn identify(&self, headers: &mut HeaderMap) {
        self.inner.identify(headers);
    }

    /// The range map that has the members.
    pub fn map(&self) -> watch::Receiver<Arc<RangeMap>> {
        self.inner.map.clone()
    }

    /// The active members with the role, the nearest first and slow ones last. `configured` until
    /// members are stored.
    pub fn nearest(&self, role: Role, configured: &[NodeName]) -> Vec<NodeName> {
        let (map, own) = (self.inner.map.borrow(), &self.inner.identity);
        let Some(stored) = map.members.stored() else {
            return self.links().slow_last(configured.to_vec());
        };
        let (near, far) = stored.near_and_far(role, &own.node, &own.region);
        self.links()
            .slow_last(members::names(near.into_iter().chain(far)))
    }

    /// The members that write the archive. `configured` until members are stored.
    pub fn archivers(&self, configured: &[NodeName]) -> Vec<NodeName> {
        match self.inner.map.borrow().members.stored() {
            Some(stored) => stored.with_role(stored.archiving_role()),
            None => configured.to_vec(),
        }
    }

    /// The address with which a node is a member.
    pub(crate) fn stored_address(&self, node: &NodeName) -> Option<String> {
        self.inner.stored_address(node)
    }

    /// The transport for clients of a service of `node`. Always succeeds: a node that cannot be
    /// reached answers each call with an error.
    pub fn transport(&self, node: &NodeName) -> Transport {
        Transport {
            target: node.clone(),
            network: self.inner.clone(),
            client: None,
        }
    }
}

impl Inner {
    fn identify(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.headers {
            headers.insert(name, value.clone());
        }
    }

    fn stored_address(&self, node: &NodeName) -> Option<String> {
        let map = self.map.borrow();
        map.members.nodes.get(node).map(|member| member.address.clone())
    }

    /// The configuration comes first, so that a node can be moved, and a cluster copied.
    fn dial(&self, node: &NodeName, dial: impl Fn(&dyn Dialer) -> Option<Channel>) -> Option<Channel> {
        dial(&*self.dialer).or_else(|| dial(&*self.dialer.with_address(node, &self.stored_address(node)?)?))
    }

    fn channel(&self, node: &NodeName) -> Option<Channel> {
        let mut channels = self.channels.lock();
        if let Some((channel, _)) = channels.get(node) {
            return Some(channel.clone());
        }
        let silence = Silence::default();
        let channel = if self.has_probes {
            self.dial(node, |dialer| dialer.dial_probed(node, &silence))?
        } else {
            self.dial(node, |dialer| dialer.dial(node))?
        };
        channels.insert(node.clone(), (channel.clone(), silence));
        Some(channel)
    }

    fn note_probe(&self, node: &NodeName) {
        if let Some((_, silence)) = self.channels.lock().get(node) {
            silence.begin();
        }
    }
}

/// The nodes of this process. Cheap to clone: all clones share the same nodes.
#[derive(Clone, Default)]
pub struct LocalNodes {
    nodes: Arc<watch::Sender<BTreeMap<NodeName, Local>>>,
    activity: Activity,
}

#[derive(Clone)]
enum Local {
    Starting,
    Running(Routes),
}

impl LocalNodes {
    /// Announces a node that will be registered soon: calls to it wait until then. A node's
    /// services call each other while they start, over streams that last as long as the process.
    /// Without this, those streams would go through a socket.
    pub fn announce(&self, node: NodeName) {
        self.nodes.send_modify(|nodes| {
            nodes.insert(node, Local::Starting);
        });
    }

    /// Makes a node's services callable.
    pub fn register(&self, node: NodeName, routes: Routes) {
        self.nodes.send_modify(|nodes| {
            nodes.insert(node, Local::Running(routes));
        });
    }

    /// Makes a node's services unreachable. Open streams end when the services stop.
    pub fn remove(&self, node: &NodeName) {
        self.nodes.send_modify(|nodes| {
            nodes.remove(node);
        });
    }

    fn get(&self, node: &NodeName) -> Option<Local> {
        self.nodes.borrow().get(node).cloned()
    }

    /// Waits until a starting node is registered. `None` if it was removed instead.
    async fn started(&self, node: &NodeName) -> Option<Routes> {
        let mut nodes = self.nodes.subscribe();
        let is_settled = |nodes: &BTreeMap<_, _>| !matches!(nodes.get(node), Some(Local::Starting));
        match nodes.wait_for(is_settled).await.ok()?.get(node)? {
            Local::Running(routes) => Some(routes.clone()),
            Local::Starting => None,
        }
    }
}

/// Marks a request that was made in this process, without a connection.
#[derive(Clone, Copy, Debug)]
pub struct LocalCall;

/// Calls to one node. Each call looks the node up again, so the node may restart.
#[derive(Clone)]
pub struct Transport {
    target: NodeName,
    network: Arc<Inner>,
    /// The client connection whose calls these are, if they use connections of their own.
    client: Option<Connection>,
}

impl Transport {
    /// The called node.
    pub fn target(&self) -> &NodeName {
        &self.target
    }

    /// The same transport for calls that arrived over a client's connection, which use a connection
    /// of their own. HTTP/2 bounds unread bytes, small frames and cancelled streams per connection,
    /// and stalls or closes the connection at the bound. This way a client affects only its own
    /// calls.
    #[must_use]
    pub fn for_client(self, client: Connection) -> Self {
        Self {
            client: Some(client),
            ..self
        }
    }

    /// Whether the called node is the one that calls.
    pub fn is_to_itself(&self) -> bool {
        self.target == self.network.identity.node
    }

    /// Returns when new calls take another route than they do now. The caller of a lasting stream
    /// then opens another one, and lets the requests on the old one finish.
    #[doc(hidden)]
    pub fn route_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.network.links.outdated(&self.target).cancelled_owned()
    }

    /// Sends a request as it is, on this route, for probes and relays. `None` if nothing is sent,
    /// because the route is closed or has no address.
    pub fn send(
        &self,
        route: &Route,
        mut request: Request<Body>,
    ) -> Option<BoxFuture<'static, Result<Response<Body>, tonic::transport::Error>>> {
        let mut channel = match route {
            Route::Direct => self.channel(&self.target)?,
            Route::Via(relay) => {
                links::wrap_for_relay(&mut request, &self.target)?;
                self.channel(relay)?
            }
            Route::Closed => return None,
        };
        // A probe that goes to a relay has another path by now. The relay passes it on from here.
        if request.uri().path() == links::PROBE_PATH {
            self.network.note_probe(&self.target);
        }
        Some(Box::pin(async move {
            std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
            channel.call(request).await
        }))
    }

    fn channel(&self, target: &NodeName) -> Option<Channel> {
        let dial = || self.network.dial(target, |dialer| dialer.dial_for_client(target));
        let apart = self
            .client
            .as_ref()
            .and_then(|client| client.channel(target, dial));
        // While descriptors are short, clients share one connection.
        apart.or_else(|| self.network.channel(target))
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // `call` waits until the channel is ready, because only `call` decides which channel to
        // use.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        self.network.identify(request.headers_mut());
        if request.uri().path().starts_with(JOURNAL_PATH)
            && let Ok(callee) = HeaderValue::from_str(&self.target.0)
        {
            request.headers_mut().insert(CALLEE, callee);
        }
        let local = self.network.local.get(&self.target);
        if local.is_some() {
            request.extensions_mut().insert(LocalCall);
        }
        if let Some(client) = &self.client
            && local.is_some()
        {
            // Between processes, the separate connection identifies the client.
            request.extensions_mut().insert(client.clone());
        }
        match local {
            Some(Local::Running(mut routes)) => {
                let answer = routes.call(request);
                return async move { Ok(answer.await.unwrap_or_else(|never| match never {})) }.boxed();
            }
            Some(Local::Starting) => {
                let (network, target) = (self.network.clone(), self.target.clone());
                return async move {
                    match network.local.started(&target).await {
                        Some(mut routes) => {
                            Ok(routes.call(request).await.unwrap_or_else(|never| match never {}))
                        }
                        None => Ok(unreachable(&target)),
                    }
                }
                .boxed();
            }
            None => {}
        }
        let is_of_client = request.uri().path().starts_with(KV_PATH);
        if is_of_client {
            request = request.map(|body| noting(body, self.network.local.activity.clone()));
        }
        let (route, calls) = self.network.links.for_call(&self.target, request.uri().path());
        let sent = self.send(&route, request);
        match sent.map(|answer| answer.map(silence::as_unavailable)) {
            // The client of a watch may send nothing for a long time.
            Some(answer) if is_of_client => {
                let activity = self.network.local.activity.clone();
                links::until_stopped(answer, calls)
                    .map_ok(move |response| response.map(|body| noting(body, activity)))
                    .boxed()
            }
            Some(answer) => links::until_stopped(answer, calls).boxed(),
            None if route == Route::Closed => {
                let error = KvError::unavailable(format!(
                    "node {} answers neither directly nor through other nodes",
                    self.target
                ));
                std::future::ready(Ok(Status::from(error).into_http())).boxed()
            }
            None => std::future::ready(Ok(unreachable(&self.target))).boxed(),
        }
    }
}

/// Notes a call and each of its messages. A process that only passes them on has no other work, but
/// must notice as quickly that their receiver has failed.
fn noting(body: Body, activity: Activity) -> Body {
    activity.note();
    Body::new(body.map_frame(move |frame| {
        activity.note();
        frame
    }))
}

/// Nothing was sent, so this error may promise that nothing was applied.
fn unreachable(node: &NodeName) -> Response<Body> {
    let error = KvError::unavailable(format!("node {node} is not running or has no address"));
    Status::from(error).into_http()
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use meridian_types::ClusterId;
    use tonic::Code;
    use uuid::Uuid;

    use super::*;

    fn call(nodes: &LocalNodes) -> BoxFuture<'static, Result<Response<Body>, tonic::transport::Error>> {
        let identity = Identity {
            cluster: ClusterId(Uuid::from_u128(1)),
            node: "a".into(),
            region: "north".to_owned(),
        };
        let network = Network::new(&identity, nodes.clone(), Arc::new(TcpDialer::default()));
        network.transport(&"a".into()).call(Request::new(Body::empty()))
    }

    async fn code(answer: BoxFuture<'static, Result<Response<Body>, tonic::transport::Error>>) -> Code {
        let answer = answer.await.unwrap();
        Status::from_header_map(answer.headers()).unwrap().code()
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_in_an_old_session_ends_quiescence() {
        let activity = Activity::default();
        let mut session = noting(Body::new("begin".to_owned()), activity.clone());
        assert!(!activity.is_quiescent());
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(activity.is_quiescent());
        session.frame().await.unwrap().unwrap();
        assert!(!activity.is_quiescent());
    }

    #[tokio::test]
    async fn calls_to_a_starting_node_wait_for_it() {
        let nodes = LocalNodes::default();
        assert_eq!(code(call(&nodes)).await, Code::Unavailable, "no such node");

        nodes.announce("a".into());
        let mut early = call(&nodes);
        assert!(poll!(&mut early).is_pending());
        nodes.register("a".into(), Routes::default());
        // This answer comes from the node itself, which has no services.
        assert_eq!(code(early).await, Code::Unimplemented);
        assert_eq!(code(call(&nodes)).await, Code::Unimplemented);
    }

    #[tokio::test]
    async fn calls_to_a_node_that_failed_to_start_get_an_error() {
        let nodes = LocalNodes::default();
        nodes.announce("a".into());
        let mut early = call(&nodes);
        assert!(poll!(&mut early).is_pending());
        nodes.remove(&"a".into());
        assert_eq!(code(early).await, Code::Unavailable);
    }
}

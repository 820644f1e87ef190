//! Connects fake query processors, routers and clients.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use meridian_clock::SystemClock;
use meridian_router::Config;
use meridian_rpc::handle::TxnHandle;
use meridian_rpc::v1::kv_client::KvClient;
use meridian_rpc::v1::{BeginRequest, GetRequest};
use meridian_rpc::{
    Dialer, Env, Identity, KvError, Listener, LocalNodes, Network, Service, ServiceFailure, TcpDialer,
    Transport,
};
use meridian_types::{ClusterId, KeyRange, Member, MemberState, NodeName, RangeMap, Role, TxnId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::Service as _;
use uuid::Uuid;

use crate::backend::Backend;

/// Longer than any step should take, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// How the nodes are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    Local,
    Tcp,
}

pub const WIRES: [Wire; 2] = [Wire::Local, Wire::Tcp];

pub type Client = KvClient<Transport>;

/// Fake query processors, each behind a link that can be cut.
pub struct World {
    wire: Wire,
    local: LocalNodes,
    addresses: BTreeMap<NodeName, String>,
    lines: BTreeMap<NodeName, CancellationToken>,
    /// Whether the links forward bytes.
    flows: watch::Sender<bool>,
    /// The range map that all routers receive.
    pub map: watch::Sender<Arc<RangeMap>>,
    pub backends: Vec<Backend>,
}

impl World {
    pub async fn new(wire: Wire, names: &[&str]) -> Self {
        let mut world = Self {
            wire,
            local: LocalNodes::default(),
            addresses: BTreeMap::new(),
            lines: BTreeMap::new(),
            flows: watch::Sender::new(true),
            map: watch::Sender::default(),
            backends: names.iter().map(|name| Backend::new(name)).collect(),
        };
        for backend in world.backends.clone() {
            world.connect(&backend).await;
        }
        world
    }

    async fn connect(&mut self, backend: &Backend) {
        if self.wire == Wire::Local {
            self.local.register(backend.name.clone(), backend.routes());
            return;
        }
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
        let served = meridian_rpc::serve(Listener::Tcp(server), backend.routes(), CancellationToken::new());
        tokio::spawn(served);
        let line = CancellationToken::new();
        let entry = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = entry.local_addr().unwrap().to_string();
        self.addresses.insert(backend.name.clone(), address);
        self.lines.insert(backend.name.clone(), line.clone());
        let flows = self.flows.subscribe();
        tokio::spawn(line.clone().run_until_cancelled_owned(async move {
            loop {
                let (near, _) = entry.accept().await.unwrap();
                tokio::spawn(
                    line.clone()
                        .run_until_cancelled_owned(relay(near, target, flows.clone())),
                );
            }
        }));
    }

    /// Makes a backend unreachable. Over sockets, open connections to it break too.
    pub fn cut(&self, backend: usize) {
        let name = &self.backends[backend].name;
        self.local.remove(name);
        if let Some(line) = self.lines.get(name) {
            line.cancel();
        }
    }

    /// Over sockets: pauses the links between routers and backends. When they resume, they deliver
    /// everything at once.
    pub fn hold_lines(&self, hold: bool) {
        self.flows.send_replace(!hold);
    }

    /// Over sockets: a client with a connection of its own. Like most gRPC clients, it buffers many
    /// unread answers.
    pub fn another_client(&self, router: &RouterNode) -> Client {
        let address = router.address.clone().expect("a router with a socket");
        let network = Network::new(
            &identity("client"),
            LocalNodes::default(),
            Arc::new(Other(address)),
        );
        client(network.transport(router.transport.target()))
    }

    /// In process only: makes the backend reachable again.
    pub fn restore(&self, backend: usize) {
        let backend = &self.backends[backend];
        self.local.register(backend.name.clone(), backend.routes());
    }

    fn network(&self, node: &str, router: Option<(&str, String)>) -> Network {
        let mut addresses = self.addresses.clone();
        addresses.extend(router.map(|(name, address)| (name.into(), address)));
        Network::new(
            &identity(node),
            self.local.clone(),
            Arc::new(TcpDialer::new(addresses)),
        )
    }

    fn env(&self, name: &str) -> Env {
        let clock = SystemClock::new(Duration::from_micros(100), Duration::from_millis(250));
        let network = self.network(name, None);
        Env::new(name.into(), "here".to_owned(), Arc::new(clock), network, 7)
    }

    fn queries(&self) -> Vec<NodeName> {
        self.backends.iter().map(|backend| backend.name.clone()).collect()
    }

    /// Starts a router, and returns how clients reach it.
    pub async fn router(&self, name: &str, config: Config) -> RouterNode {
        let shutdown = CancellationToken::new();
        let nodes = self.queries().into_iter().map(|name| Member {
            address: format!("{name}:1"),
            name,
            region: "here".to_owned(),
            roles: [Role::Query].into(),
            keys: KeyRange::all(),
            disk: None,
            state: MemberState::Active,
        });
        let env = self.env(name);
        let started = meridian_router::start(
            config,
            env.clone(),
            self.queries(),
            nodes.collect(),
            self.map.subscribe(),
            shutdown.clone(),
        )
        .await
        .unwrap();
        let mut routes = tonic::service::Routes::builder();
        started.service.register(&mut routes);
        let routes = routes.routes();
        let (network, address) = match self.wire {
            Wire::Local => {
                self.local.register(name.into(), routes);
                (self.network("client", None), None)
            }
            Wire::Tcp => {
                let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let address = socket.local_addr().unwrap().to_string();
                let served = meridian_rpc::serve(Listener::Tcp(socket), routes, CancellationToken::new());
                tokio::spawn(served);
                let network = self.network("client", Some((name, address.clone())));
                (network, Some(address))
            }
        };
        RouterNode {
            network: env.network,
            address,
            transport: network.transport(&name.into()),
            service: started.service,
            stopped: started.stopped,
            shutdown,
        }
    }

    /// Starts a router as a separate server.
    pub async fn router_alone(
        &self,
        config: Config,
        shutdown: CancellationToken,
    ) -> (Client, JoinHandle<Result<(), ServiceFailure>>) {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let network = self.network("client", Some(("alone", address)));
        let (env, queries) = (self.env("alone"), self.queries());
        let started = meridian_router::start(config, env, queries, vec![], self.map.subscribe(), shutdown);
        let run = async move {
            let started = started.await?;
            let mut routes = tonic::service::Routes::builder();
            started.service.register(&mut routes);
            let drained = CancellationToken::new();
            let served = tokio::spawn(meridian_rpc::serve(
                Listener::Tcp(socket),
                routes.routes(),
                drained.clone(),
            ));
            let ended = started.stopped.await.unwrap();
            drained.cancel();
            // Connections that take longer are dropped.
            let _ = tokio::time::timeout(Duration::from_secs(1), AbortOnDropHandle::new(served)).await;
            ended
        };
        (client(network.transport(&"alone".into())), tokio::spawn(run))
    }
}

fn identity(node: &str) -> Identity {
    Identity {
        cluster: ClusterId(Uuid::from_u128(1)),
        node: node.into(),
        region: String::new(),
    }
}

/// Dials this address for every node.
struct Other(String);

impl Dialer for Other {
    fn dial(&self, _: &NodeName) -> Option<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.0)).unwrap();
        let endpoint = endpoint.initial_stream_window_size(64 << 10);
        Some(endpoint.initial_connection_window_size(4 << 20).connect_lazy())
    }
}

async fn relay(near: TcpStream, target: std::net::SocketAddr, flows: watch::Receiver<bool>) {
    if let Ok(far) = TcpStream::connect(target).await {
        let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
        // When one side ends, both connections end.
        tokio::select! {
            _ = pass(from_near, to_far, flows.clone()) => {}
            _ = pass(from_far, to_near, flows) => {}
        }
    }
}

async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut flows: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let mut bytes = vec![0; 1 << 20];
    loop {
        let read = from.read(&mut bytes).await?;
        if read == 0 {
            return Ok(());
        }
        let _ = flows.wait_for(|flows| *flows).await;
        to.write_all(&bytes[..read]).await?;
    }
}

/// A running router.
pub struct RouterNode {
    /// How the router calls the backends.
    pub network: Network,
    /// The address of its socket, if it has one.
    address: Option<String>,
    pub transport: Transport,
    pub service: Arc<dyn Service>,
    pub stopped: JoinHandle<Result<(), ServiceFailure>>,
    pub shutdown: CancellationToken,
}

impl RouterNode {
    pub fn client(&self) -> Client {
        client(self.transport.clone())
    }

    pub fn figure(&self, name: &str) -> u64 {
        self.service.status().figures[name]
    }

    /// Sends a body unchanged.
    pub async fn raw(&self, method: &str, body: Body) -> Result<http::Response<Body>, Status> {
        let request = http::Request::post(format!("/meridian.v1.Kv/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(body)
            .unwrap();
        let mut transport = self.transport.clone();
        within(transport.call(request))
            .await
            .map_err(|error| Status::from_error(error.into()))
    }
}

fn client(transport: Transport) -> Client {
    KvClient::new(transport)
        .max_decoding_message_size(64 << 20)
        .max_encoding_message_size(64 << 20)
}

/// Short intervals, so that the tests are fast.
pub fn config() -> Config {
    Config {
        probe_interval_ms: 20,
        drain_ms: 100,
        ..Config::default()
    }
}

/// Disables probes, so that only the results of calls count.
pub fn config_without_probes() -> Config {
    Config {
        probe_interval_ms: 3_600_000,
        ..config()
    }
}

/// A body that contains what is sent to the channel.
pub fn open_body() -> (mpsc::Sender<Result<Frame<Bytes>, Status>>, Body) {
    let (sender, receiver) = mpsc::channel(16);
    (sender, Body::new(StreamBody::new(ReceiverStream::new(receiver))))
}

pub fn handle(node: &str) -> Bytes {
    TxnHandle {
        node: node.into(),
        txn: TxnId(Uuid::from_u128(1)),
    }
    .encode()
}

pub fn get(node: &str) -> GetRequest {
    GetRequest {
        transaction: handle(node),
        key: "k".into(),
        for_update: false,
    }
}

/// Returns the backend that answers a call of this transaction.
pub async fn who(client: &Client, transaction: &Bytes) -> Result<String, Status> {
    let request = GetRequest {
        transaction: transaction.clone(),
        ..get("")
    };
    let got = within(client.clone().get(request)).await?.into_inner();
    Ok(String::from_utf8(got.value.unwrap().to_vec()).unwrap())
}

pub async fn begin(client: &Client) -> Result<Bytes, Status> {
    let begun = within(client.clone().begin(BeginRequest::default())).await?;
    Ok(begun.into_inner().transaction)
}

/// The error in a status; `None` if the status does not say whether the request was applied.
pub fn error(status: &Status) -> Option<KvError> {
    KvError::from_status(status)
}

/// Checks that the status does not say whether the request was applied.
pub fn assert_unknown(status: &Status) {
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    assert_eq!(error(status), None, "{status:?}");
}

/// Checks that the request was not applied and may be tried elsewhere.
pub fn assert_not_applied(status: &Status) {
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    let error = error(status).unwrap_or_else(|| panic!("bare: {status:?}"));
    assert!(error.is_definite(), "{error:?}");
    assert!(
        error.retry_after().is_some_and(|delay| !delay.is_zero()),
        "{error:?}"
    );
}

/// Fails the test if the future hangs.
pub async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(PATIENCE, future)
        .await
        .expect("the call is open")
}

/// Waits until a condition holds.
pub async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let waited = tokio::time::timeout(PATIENCE, waiting).await;
    assert!(waited.is_ok(), "never: {what}");
}

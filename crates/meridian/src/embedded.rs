//! Runs a whole cluster in one process, durable under one directory: three journal nodes, two
//! adjudicators, a storage node, a query processor and a router. They are the same services as in
//! separate processes, and call each other without sockets.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use meridian::embedded::{Cluster, Options};
//!
//! let cluster = Cluster::start(Options::new("data")).await?;
//! let client = cluster.client()?;
//! client.put("greeting", "hello").await?;
//! cluster.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! With [`Options::regions`] the cluster has several regions: their nodes talk over real HTTP/2
//! through pipes that delay messages ([`Delay`]) and can be cut ([`Cluster::cut`]).
//!
//! Limits: a crash of the process stops the whole cluster (and loses nothing), and all nodes share
//! one clock.

mod client_routes;
mod cluster_file;
mod console;
mod faults;
mod fork;
mod hub;
mod links;
mod listen;
mod options;
mod pipe;
mod postgres;
mod security;
mod sql_peers;
mod timer;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_client::{Builder, Client};
use meridian_clock::SharedClock;
use meridian_console::SqlServer;
use meridian_rpc::{Listener, ServiceFailure};
use meridian_types::{ClusterId, ClusterVersion, NodeName, RangeMap};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) use cluster_file::{Past, begin, past};
pub use faults::Place;
pub use fork::fork;
pub use links::{Between, DEFAULT_DELAY, Delay, Link};
pub use options::Options;
pub use timer::Timer;

use crate::config::{ClockSource, File, NodeSection, RegionKind, Role};
use crate::error::Error;
use crate::lock::DirectoryLock;
use crate::memory;
use crate::node::{self, Node, NodeStart};
use crate::{init, serve};
use hub::Hub;
use links::Links;
use listen::{BoundSocket, Listening, bind_all};
use security::Security;

/// All nodes read the same clock, so they practically agree on the time.
const CLOCK: ClockSource = ClockSource::Fixed { bound_us: 1 };

/// How long the files of a killed node may stay in use, and how often a restart retries.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_INTERVAL: Duration = Duration::from_millis(50);

/// How long a start waits for the router to raise the cluster version, and how often it looks.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
const RAISE_INTERVAL: Duration = Duration::from_millis(2);

/// A running embedded cluster. Dropping it stops everything immediately, like a crash, and loses
/// nothing that was acknowledged. [`Self::shutdown`] stops it cleanly, which makes the next start
/// faster.
pub struct Cluster {
    inner: Arc<Inner>,
    listening: Vec<Listening>,
    postgres: Vec<Listening>,
    sql_servers: Vec<SqlServer>,
    console: Option<Listening>,
    _lock: DirectoryLock,
}

struct Inner {
    file: File,
    cluster: ClusterId,
    clock: SharedClock,
    hub: Hub,
    nodes: Mutex<BTreeMap<String, Arc<Node>>>,
    /// The newest range map that a node has learnt. The SQL servers are no nodes.
    map: watch::Sender<Arc<RangeMap>>,
    seeds: Mutex<StdRng>,
    start_timeout: Duration,
    /// `None`: other processes need neither TLS nor a login.
    security: Option<Security>,
}

impl Cluster {
    /// Starts the cluster and waits until it is ready. Creates it first if the directory is new.
    ///
    /// # Errors
    /// [`Error::InUse`] if another process uses the directory; a failed file operation or address;
    /// regions or ranges that differ from those that the directory was created with.
    pub fn start(options: Options) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(Self::launch(options, None, None))
    }

    /// Like [`Self::start`], with this clock in place of the machine's. For tests.
    #[doc(hidden)]
    pub fn start_with_clock(options: Options, clock: SharedClock) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(Self::launch(options, None, Some(clock)))
    }

    /// Like [`Self::start`], and serves the web console at this address. Port 0 chooses a free
    /// port: see [`Self::console_address`].
    ///
    /// # Errors
    /// Like [`Self::start`], and if the options have no address for PostgreSQL clients.
    pub fn start_with_console(
        options: Options,
        address: SocketAddr,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(Self::launch(options, Some(address), None))
    }

    async fn launch(
        options: Options,
        console_address: Option<SocketAddr>,
        clock: Option<SharedClock>,
    ) -> Result<Self, Error> {
        for (name, value) in &options.sql_settings {
            meridian_sql_gateway::check_default(name, value)
                .map_err(|error| Error::Usage(error.message.clone()))?;
        }
        init::create_dir(&options.data_dir)?;
        let lock = DirectoryLock::acquire(&options.data_dir)?;
        let seed = options.seed.unwrap_or_else(rand::random);
        let mut seeds = StdRng::seed_from_u64(seed);
        let clock = clock.map_or_else(|| serve::clock(CLOCK, &options.settings), Ok)?;
        let (mut file, cluster) = cluster_file::open(&options, None, &clock, &mut seeds)?;
        fork::attach(&options, &mut file).await?;
        fit_memory(&mut file, options.postgres.is_some());
        let regions: Vec<String> = file.regions().into_iter().map(str::to_owned).collect();
        let links = Links::new(&regions, &options.delays)?;
        file.cluster.settings = options.settings_for(regions.len(), links.longest());
        for node in &mut file.nodes {
            // Without delays, awaiting another region costs nothing.
            node.settings.query.await_far_owners |= links.longest().is_zero();
        }
        // Binding comes first, because an address in use is the most likely reason for a failed
        // start. Each active region has one router.
        let active = active_regions(&file);
        let sockets = bind_all(&active, options.listen).await?;
        let routers = file.nodes.iter_mut().filter(|node| node.has(Role::Router));
        for (router, bound) in routers.zip(&sockets) {
            router.address = bound.address.to_string();
        }
        let postgres = bind_all(&active, options.postgres).await?;
        let console = console::bind_console(&options, console_address).await?;
        let of_nodes = file
            .nodes
            .iter()
            .map(|node| (node.node_name(), node.region.clone()));
        let security = options
            .secure
            .then(|| security::open(&options, console_address, &clock))
            .transpose()?;
        let hub = Hub::new(cluster, of_nodes.collect(), links);
        let inner = Inner {
            map: watch::Sender::new(Arc::new(file.range_map())),
            file,
            cluster,
            clock,
            hub,
            nodes: Mutex::default(),
            seeds: Mutex::new(seeds),
            start_timeout: options.start_timeout,
            security,
        };
        let mut started = Self {
            inner: Arc::new(inner),
            listening: Vec::new(),
            postgres: Vec::new(),
            sql_servers: Vec::new(),
            console: None,
            _lock: lock,
        };
        let ready = started.start_all(sockets).await;
        if let Err(error) = ready.and_then(|()| started.serve_postgres(postgres, &options.data_dir)) {
            started.shutdown().await;
            return Err(error);
        }
        if let Some(BoundSocket { socket, address, .. }) = console {
            started.serve_console(socket, address);
        }
        Ok(started)
    }

    async fn start_all(&mut self, sockets: Vec<BoundSocket>) -> Result<(), Error> {
        for name in self.nodes() {
            self.inner.start_node(&name.0).await?;
        }
        for node in self.inner.running() {
            tokio::select! {
                biased;
                ready = node::wait_ready(&node.health, self.inner.start_timeout) => ready?,
                failure = node.failed() => return Err(ServiceFailure::clone(&failure).into()),
            }
        }
        self.inner.wait_for_version().await;
        if let Some(security) = &self.inner.security {
            security.wait_for_users(self.inner.start_timeout).await;
        }
        for BoundSocket {
            region,
            socket,
            address,
        } in sockets
        {
            let router = self.inner.with_role(&region, Role::Router).remove(0);
            let router = self.inner.hub.client_network(&region).transport(&router);
            let routes = client_routes::routes(router, Arc::downgrade(&self.inner), false);
            let stop = CancellationToken::new();
            let (listener, routes) = match &self.inner.security {
                Some(Security { tls, access, .. }) => (
                    Listener::Tls(socket, tls.clone()),
                    meridian_access::protect(routes, access.clone()),
                ),
                None => (Listener::Tcp(socket), routes),
            };
            let served = meridian_rpc::serve(listener, routes, stop.clone());
            self.listening.push(Listening {
                region,
                address,
                stop,
                task: tokio::spawn(served),
            });
        }
        Ok(())
    }

    /// A client in the first region, in this process. It connects at its first call.
    pub fn client(&self) -> Result<Client, meridian_client::Error> {
        let first = self.regions().into_iter().next().unwrap_or_default();
        self.client_in(&first)
    }

    /// A client in the given region, in this process. It uses the region's router; while that does
    /// not answer, it uses those of the other regions, with their delay. It connects at its first
    /// call.
    ///
    /// # Errors
    /// If there is no such region, or it is a witness.
    pub fn client_in(&self, region: &str) -> Result<Client, meridian_client::Error> {
        self.builder_in(region, Role::Router).connect_lazy()
    }

    /// A client of a region that calls the nodes with this role, to be set up further.
    fn builder_in(&self, region: &str, role: Role) -> Builder {
        let network = self.inner.hub.client_network(region);
        // SQL calls the query processors as a node, because it also changes the users.
        let is_client = role != Role::Query;
        let target = |node: &NodeName| {
            client_routes::routes(network.transport(node), Arc::downgrade(&self.inner), is_client)
        };
        let mut builder = Client::builder();
        let lease = self.inner.file.cluster.settings.lease();
        if lease > meridian_types::limits::DEFAULT_DEADLINE {
            // A range can pause for as long as its lease.
            builder = builder.deadline(lease).patience(lease);
        }
        for node in self.inner.with_role(region, role) {
            builder = builder.transport(node.0.clone(), target(&node));
        }
        for other in self.regions().iter().filter(|other| *other != region) {
            for node in self.inner.with_role(other, role) {
                builder = builder.far_transport(node.0.clone(), target(&node));
            }
        }
        builder
    }

    /// The newest range map, for tests.
    #[doc(hidden)]
    pub fn range_map(&self) -> watch::Receiver<Arc<RangeMap>> {
        self.inner.map.subscribe()
    }

    /// The regions that clients can be in: the active ones.
    pub fn regions(&self) -> Vec<String> {
        active_regions(&self.inner.file)
    }

    /// The address at which other processes reach the first region's router.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listening.first().map(|listening| listening.address)
    }

    /// The addresses at which other processes reach the routers, by region.
    pub fn addresses(&self) -> Vec<(String, SocketAddr)> {
        self.listening.iter().map(Listening::region_and_address).collect()
    }

    /// The directory with the certificates that other processes need, if they need any: `ca.crt`,
    /// and `users/admin.crt` with its key for the first administrator.
    pub fn certificates(&self) -> Option<PathBuf> {
        self.inner.security.as_ref().map(|security| security.dir.clone())
    }

    /// The links between the regions, by (from, to).
    pub fn links(&self) -> BTreeMap<(String, String), Link> {
        self.inner.hub.links.all()
    }

    /// The cluster's id.
    pub fn id(&self) -> ClusterId {
        self.inner.cluster
    }

    /// The names of all nodes, running or not.
    pub fn nodes(&self) -> Vec<NodeName> {
        self.inner.file.nodes.iter().map(NodeSection::node_name).collect()
    }

    /// Stops a node and makes it unreachable. Returns when it has stopped. Does nothing if the node
    /// is not running. For tests.
    ///
    /// This is not a crash: the node may still act while it stops, and an adjudicator hands over
    /// its ranges. [`Self::crash`] is the closest to a crash that one process can do.
    pub async fn kill(&self, name: &str) {
        if let Some(node) = self.inner.remove_node(name) {
            node.cancel();
            node.stop().await;
            self.inner.hub.cut_power(&name.into());
        }
    }

    /// Starts a killed node again.
    ///
    /// # Errors
    /// If there is no such node, it is running, or it fails to start.
    pub async fn restart(&self, name: &str) -> Result<(), Error> {
        if self.inner.node(name).is_some() {
            return Err(Error::Usage(format!("{name} is running")));
        }
        self.inner.start_again(name).await
    }

    /// Returns the reason when a service fails. The other services continue.
    pub async fn failed(&self) -> Arc<ServiceFailure> {
        // Do not hold the nodes themselves here: a node that is killed later would keep its files
        // in use.
        let mut failures: FuturesUnordered<_> =
            self.inner.running().iter().map(|node| node.failed()).collect();
        match failures.next().await {
            Some(failure) => failure,
            None => std::future::pending().await,
        }
    }

    /// Stops everything cleanly, the services that face clients first.
    pub async fn shutdown(mut self) {
        // Heal all links, because a clean shutdown needs the other regions.
        self.inner.hub.links.set(|_| true, false);
        let listening = std::mem::take(&mut self.listening);
        let console = self.console.take().into_iter();
        for listening in console.chain(std::mem::take(&mut self.postgres)) {
            listening.close().await;
        }
        let nodes = self.inner.running();
        for role in node::STOP_ORDER {
            let stops: FuturesUnordered<_> = nodes.iter().map(|node| node.stop_role(role)).collect();
            stops.collect::<()>().await;
        }
        for listening in listening {
            listening.close().await;
        }
    }
}

/// Ends with the node.
async fn pass_on_maps(mut learnt: watch::Receiver<Arc<RangeMap>>, newest: watch::Sender<Arc<RangeMap>>) {
    let age = |map: &RangeMap| (map.version, map.cluster_version);
    learnt.mark_changed();
    while learnt.changed().await.is_ok() {
        let map = learnt.borrow_and_update().clone();
        newest.send_if_modified(|known| {
            let is_newer = age(&map) > age(known);
            if is_newer {
                *known = map;
            }
            is_newer
        });
    }
}

impl Inner {
    async fn start_node(&self, name: &str) -> Result<(), Error> {
        let section = self.file.node(name)?;
        let seed = self.seeds.lock().next_u64();
        let node = Node::start(NodeStart {
            file: &self.file,
            node: section,
            cluster: self.cluster,
            roles: &section.roles,
            clock: self.clock.clone(),
            network: self.hub.node_network(&section.node_name()),
            access: self.security.as_ref().map(|security| security.access.clone()),
            tls: None,
            seed,
        })
        .await?;
        tokio::spawn(pass_on_maps(node.range_map(), self.map.clone()));
        self.hub.register(&section.node_name(), node.routes.clone());
        self.nodes.lock().insert(name.to_owned(), Arc::new(node));
        Ok(())
    }

    /// Waits until all nodes have recorded this program's cluster version, so that the features
    /// that need it work from the first call on. Only the first start of a version has to wait.
    async fn wait_for_version(&self) {
        let is_behind = |node: &Arc<Node>| node.cluster_version() < ClusterVersion::SUPPORTED;
        let raised = async {
            while self.running().iter().any(is_behind) {
                tokio::time::sleep(RAISE_INTERVAL).await;
            }
        };
        if tokio::time::timeout(RAISE_TIMEOUT, raised).await.is_err() {
            tracing::warn!("the cluster version is not raised yet; the router keeps trying");
        }
    }

    /// Starts a node that ran before. Retries for a while, because connections that break shortly
    /// after the node stopped may still hold its files.
    async fn start_again(&self, name: &str) -> Result<(), Error> {
        let end = tokio::time::Instant::now() + RELEASE_TIMEOUT;
        loop {
            match self.start_node(name).await {
                Err(_) if tokio::time::Instant::now() < end => tokio::time::sleep(RELEASE_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// The nodes of a region with this role, running or not.
    fn with_role(&self, region: &str, role: Role) -> Vec<NodeName> {
        let nodes = self.file.nodes.iter();
        nodes
            .filter(|node| node.region == region && node.has(role))
            .map(NodeSection::node_name)
            .collect()
    }

    /// Makes a node unreachable and returns it, if it was running.
    fn remove_node(&self, name: &str) -> Option<Arc<Node>> {
        let removed = self.nodes.lock().remove(name);
        if removed.is_some() {
            self.hub.remove(&name.into());
        }
        removed
    }

    fn node(&self, name: &str) -> Option<Arc<Node>> {
        self.nodes.lock().get(name).cloned()
    }

    fn running(&self) -> Vec<Arc<Node>> {
        self.nodes.lock().values().cloned().collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for listening in self.listening.iter().chain(&self.postgres).chain(&self.console) {
            listening.stop.cancel();
        }
        // The services can call each other through the hub, and would keep each other alive.
        for name in self.nodes() {
            self.inner.hub.remove(&name);
            self.inner.hub.cut_power(&name);
        }
    }
}

fn active_regions(file: &File) -> Vec<String> {
    let active = |region: &&str| file.region_kind(region) == RegionKind::Active;
    file.regions()
        .into_iter()
        .filter(active)
        .map(str::to_owned)
        .collect()
}

/// Divides the memory among all nodes, because they share the process, also with SQL.
fn fit_memory(file: &mut File, serves_sql: bool) {
    let Some(memory_bytes) = memory::available() else {
        return;
    };
    let memory_bytes = memory_bytes - memory::sql_bytes(memory_bytes, serves_sql);
    let (ranges, nodes) = (file.cluster.ranges.len() as u64, file.nodes.len() as u64);
    for node in &mut file.nodes {
        let process = memory::Process {
            memory_bytes: memory_bytes / nodes,
            roles: &node.roles,
            ranges,
        };
        memory::fit(&mut node.settings, &process, |_, _| false);
    }
}

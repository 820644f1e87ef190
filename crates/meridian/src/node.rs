//! Runs the services of one node: starts them in order behind one set of routes, and stops them,
//! those that face clients first.

use std::collections::BTreeSet;
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_access::{Access, AccessService};
use meridian_archive::archiver::public_service;
use meridian_clock::SharedClock;
use meridian_rpc::network::with_probes;
use meridian_rpc::owner::Owners;
use meridian_rpc::{Env, Identity, Network, Service, ServiceFailure, Started, guard, meta};
use meridian_types::{ClusterId, ClusterVersion, Member, Members, NodeName, RangeMap, millis};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::service::{Routes, RoutesBuilder};

use crate::cluster_version::Records;
use crate::config::{File, NodeSection, Role};
use crate::disk::{DiskMonitor, Source, Volume};
use crate::error::Error;
use crate::front;
use crate::health::NodeHealth;
use crate::links::{Detector, LinkServer};
use crate::lost_map::MapCheck;
use crate::map_refresh;
use crate::members::{self, Dismissal};
use crate::services::{self, SharedParts};
use crate::simulated::Simulated;
use crate::status::{NodeReport, TlsStatus};
use crate::version_gate::VersionGate;

/// How long one service may take to stop. After that the node continues without it.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Each service outlives those that need it. The archiver stops when no client commits any more, so
/// that its last file has the transactions that ended during the drain.
pub(crate) const STOP_ORDER: [Role; Role::ALL.len()] = [
    Role::Sql,
    Role::Router,
    Role::Query,
    Role::Archive,
    Role::Storage,
    Role::Adjudicator,
    Role::Journal,
];

/// What a node needs to start.
pub struct NodeStart<'a> {
    /// The whole configuration.
    pub file: &'a File,
    /// The section of this node.
    pub node: &'a NodeSection,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The roles to run: all of the node's, or some.
    pub roles: &'a [Role],
    /// The node's clock.
    pub clock: SharedClock,
    /// How it calls other nodes.
    pub network: Network,
    /// The access control. `None`: everyone has full access.
    pub access: Option<Access>,
    /// The node's certificates, for its status.
    pub tls: Option<TlsStatus>,
    /// Seed for all randomness of the node.
    pub seed: u64,
}

/// A running node.
pub struct Node {
    /// The services of the node. They refuse calls from other clusters.
    pub routes: Routes,
    /// Answers whether the node is alive and whether it is ready.
    pub health: NodeHealth,
    /// Reports the node's status.
    pub report: NodeReport,
    membership: Arc<guard::Membership>,
    configured: Member,
    draining: CancellationToken,
    services: Vec<RunningService>,
    /// Must live as long as the node: the services watch it.
    map: watch::Sender<Arc<RangeMap>>,
    map_check: MapCheck,
    /// Follows the journal's commits until it is dropped.
    _following: DropGuard,
}

struct RunningService {
    role: Role,
    service: Arc<dyn Service>,
    stop: CancellationToken,
    /// How the service ended, once it has.
    ended: watch::Receiver<Option<Result<(), Arc<ServiceFailure>>>>,
}

impl Node {
    /// Starts the services. If one fails to start, stops those that did start.
    pub fn start(start: NodeStart<'_>) -> BoxFuture<'_, Result<Self, Error>> {
        let map = start.file.range_map();
        Box::pin(Self::launch(start, None, map, None, None, None))
    }

    /// [`Self::start`] for a node whose configuration is in the file `config`, and which knows this
    /// map. `router`: the one that `--join` names.
    pub(crate) fn start_process(
        start: NodeStart<'_>,
        config: PathBuf,
        map: RangeMap,
        router: Option<NodeName>,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(Self::launch(start, Some(config), map, router, None, None))
    }

    /// [`Self::start`] on a simulated machine.
    pub fn start_simulated(start: NodeStart<'_>, machine: Simulated) -> BoxFuture<'_, Result<Self, Error>> {
        Self::start_simulated_with_sql(start, machine, None)
    }

    /// [`Self::start_simulated`] for a node that may have the role `sql`. It is internal to
    /// Meridian's own simulation.
    #[doc(hidden)]
    pub fn start_simulated_with_sql(
        start: NodeStart<'_>,
        machine: Simulated,
        sql: Option<meridian_sql_gateway::Simulated>,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        let map = machine.map.clone().unwrap_or_else(|| start.file.range_map());
        Box::pin(Self::launch(start, None, map, None, Some(machine), sql))
    }

    async fn launch(
        start: NodeStart<'_>,
        config: Option<PathBuf>,
        mut map: RangeMap,
        router: Option<NodeName>,
        simulated: Option<Simulated>,
        simulated_sql: Option<meridian_sql_gateway::Simulated>,
    ) -> Result<Self, Error> {
        let is_process = config.is_some() || simulated.is_some();
        // `start.node` may have only some of the roles.
        let configured = start.file.node(&start.node.name).unwrap_or(start.node).member();
        let (written, file) = (
            start.file,
            start.file.with_members(&map.members, &start.node.name),
        );
        let start = NodeStart { file: &file, ..start };
        if map.version == RangeMap::CONFIGURED && map.members.stored().is_none() {
            // Without the nodes that have not joined yet.
            map = file.range_map();
        }
        let (map, map_receiver) = watch::channel(Arc::new(map));
        let keeps_files = start.roles.iter().any(|role| role.keeps_files());
        let data_dir = start.node.data_dir.clone().filter(|_| keeps_files);
        let volumes = data_dir
            .as_ref()
            .map(|dir| Volume::open_all(dir, start.roles, is_process));
        let records = Records { data_dir, config };
        let journals = start.file.founders();
        let membership = guard::Membership::new(journals.clone(), records.read()?);
        let membership = Arc::new(membership.with_members(map.subscribe()));
        let identity = Identity {
            cluster: start.cluster,
            node: start.node.node_name(),
            region: start.node.region.clone(),
        };
        let without_address = start.network.with_members(map.subscribe());
        let network = without_address
            .with_caller_address(&start.node.address)
            .with_voters(&journals);
        let network = if is_process {
            with_probes(&network)
        } else {
            network
        };
        let mut env = Env::new(
            identity.node.clone(),
            start.node.region.clone(),
            start.clock.clone(),
            network.clone(),
            start.seed,
        );
        if let Some(machine) = &simulated {
            env = env.with_fault_points(machine.fault_points.clone());
        }
        let following = CancellationToken::new();
        let stops_following = following.clone().drop_guard();
        let logged = if start.roles.iter().any(|role| *role != Role::Journal) {
            let named = journals.iter().cloned().chain(written.with_role(Role::Journal));
            meta::follow(
                &env,
                &Vec::from_iter(BTreeSet::from_iter(named)),
                &map,
                &following,
            )
        } else {
            // It needs only the cluster version and the members, and has the stream itself.
            meta::follow(&env, std::slice::from_ref(&env.node), &map, &following)
        };
        let map_check = MapCheck {
            network: network.clone(),
            founders: journals.to_vec(),
            map: map.subscribe(),
            logged: logged.clone(),
        };
        let named = ClusterVersion::from_wire(start.file.cluster.version.unwrap_or_default());
        if is_process {
            let routers = written
                .with_role(Role::Router)
                .into_iter()
                .chain(router)
                .collect();
            let known = named.max(membership.version());
            let refreshing = map_refresh::run(network.clone(), routers, known, map.clone());
            tokio::spawn(following.clone().run_until_cancelled_owned(refreshing));
        }
        let common = SharedParts {
            known_version: named.max(membership.version()),
            owners: Owners::new(network, map_receiver.clone()),
            map: map_receiver,
            logged,
            committed: services::follow_committed(&start, &env, following.clone()),
            env,
            is_process,
            scheduler: simulated.is_none().then(|| services::scheduler(&start)),
            configured: Members::configured(written.nodes.iter().map(NodeSection::member)),
            simulated,
            simulated_sql,
        };
        let queries = start.file.nearest(Role::Query, start.node);
        if let Some(access) = &start.access {
            meridian_access::follow(
                access,
                &common.env,
                queries.clone(),
                journals.clone(),
                following.clone(),
            );
        }
        let draining = CancellationToken::new();
        let mut services = Vec::new();
        let mut roles = start.roles.to_vec();
        if roles.contains(&start.file.archiving_role()) {
            roles.push(Role::Archive);
        }
        roles.sort();
        roles.dedup();
        for role in roles {
            let stop = CancellationToken::new();
            match services::start(role, &start, &common, stop.clone()).await {
                Ok(started) => services.push(RunningService::new(role, started, stop)),
                Err(error) => {
                    draining.cancel();
                    stop_all(&services).await;
                    return Err(error);
                }
            }
        }
        let disk = if keeps_files {
            let source = disk_source(volumes.unwrap_or_default(), &services, &common);
            Some(DiskMonitor::start(&common.env, source, draining.clone()).await)
        } else {
            None
        };
        let verifier = (start.roles.contains(&Role::Router))
            .then(|| services::verifier(&start, &common, draining.clone()));
        let detector = Detector::new(
            common.env.clone(),
            start.roles,
            is_process,
            common.configured.clone(),
            &journals,
        );
        if is_process {
            let nodes = start.file.nodes.iter().chain([start.node]);
            let replace_after_ms = nodes.map(|node| node.settings.router.replace_after_ms).min();
            let probes = detector
                .clone()
                .run(Duration::from_millis(replace_after_ms.unwrap_or_default()));
            tokio::spawn(following.run_until_cancelled_owned(probes));
        }
        let link_server = LinkServer {
            identity: identity.clone(),
            detector: detector.clone(),
            process: start.clock.now().latest.0,
            has_tls: start.access.is_some(),
            is_relay: start.roles.contains(&Role::Journal),
            draining: draining.clone(),
        };
        let observed = |running: &RunningService| detector.observed(running.role, running.service.clone());
        let mut all: Vec<Arc<dyn Service>> = services.iter().map(observed).collect();
        let mut health = NodeHealth::new(all.clone(), draining.clone());
        // Routers and SQL nodes pass their calls on to query processors.
        let is_gated = start.roles.contains(&Role::Query) && named >= ClusterVersion::LOCKS;
        let gate = is_gated.then(VersionGate::default);
        if let Some(gate) = &gate {
            tokio::spawn(gate.clone().open_in_time(
                named,
                common.map.clone(),
                health.clone(),
                map_check.clone().caught_up(),
                draining.clone(),
            ));
            health = health.behind(gate.clone());
        }
        let health = health
            .with_members(identity.node.clone(), map.subscribe())
            .with_disk(disk.clone());
        let address = start.node.address.clone();
        let is_router = start.roles.contains(&Role::Router);
        let mut public = RoutesBuilder::default();
        if let Some(disk) = &disk {
            public.add_service(disk.server());
        }
        if let Some(verifier) = verifier {
            verifier.register(&mut public);
            all.push(Arc::new(verifier));
        }
        let report = NodeReport::new(
            identity.clone(),
            start.node.region.clone(),
            address,
            start.clock,
            all,
        )
        .with_files(start.node.data_dir.clone())
        .with_disk(disk)
        .with_membership(membership.clone())
        .with_configured_archive(start.file.cluster.archive.is_some())
        .with_storage_keys(configured.keys.clone())
        .with_tls(start.tls);
        if is_router {
            public.add_service(public_service(common.env.network.clone(), start.file.archivers()));
            if let Some(access) = &start.access {
                public.add_service(AccessService::new(access, &common.env, queries).server());
            }
        }
        let mut routes = routes(&services, &health, &report, public);
        if let Some(gate) = &gate {
            routes = gate.hold(routes);
        }
        let nodes = start.file.nodes.iter();
        let addresses = nodes.map(|node| (node.node_name(), node.address.clone()));
        let copy_detector = guard::CopyDetector::new(without_address, addresses.collect());
        routes = guard::guarded(routes, identity, copy_detector, membership.clone());
        if let Some(access) = start.access {
            routes = meridian_access::protect(routes, access);
        }
        if is_process {
            routes = routes.add_service(link_server);
        }
        tokio::spawn(records.follow(common.map.clone(), membership.clone()));
        Ok(Self {
            routes,
            health,
            report,
            membership,
            configured,
            draining,
            services,
            map,
            map_check,
            _following: stops_following,
        })
    }

    /// The cluster version, as far as this node has recorded it.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.membership.version()
    }

    /// The range map, as this node learns it.
    pub fn range_map(&self) -> watch::Receiver<Arc<RangeMap>> {
        self.map.subscribe()
    }

    /// The service of a role, if the node has it.
    pub fn service(&self, role: Role) -> Option<Arc<dyn Service>> {
        let running = self.services.iter().find(|running| running.role == role)?;
        Some(running.service.clone())
    }

    /// Returns when the members say that this node has to stop. The returned future does not keep
    /// the node alive.
    pub fn dismissed(&self) -> impl Future<Output = Dismissal> + Send + use<> {
        let (mut map, configured) = (self.map.subscribe(), self.configured.clone());
        async move {
            loop {
                let dismissal = members::dismissal(&map.borrow_and_update(), &configured);
                if let Some(dismissal) = dismissal {
                    return dismissal;
                }
                if map.changed().await.is_err() {
                    return pending().await;
                }
            }
        }
    }

    /// Returns what to do when the journal has lost the range map that this node knows.
    pub(crate) fn map_lost(&self) -> impl Future<Output = String> + Send + use<> {
        self.map_check.clone().lost()
    }

    /// Returns when a service fails. The returned future does not keep the node alive.
    pub fn failed(&self) -> impl Future<Output = Arc<ServiceFailure>> + Send + use<> {
        let mut ends: FuturesUnordered<_> = self.services.iter().map(RunningService::failure).collect();
        async move {
            match ends.next().await {
                Some(failure) => failure,
                None => pending().await,
            }
        }
    }

    /// Waits until all services are ready. After `timeout` it returns an error that names those
    /// that are not.
    pub async fn wait_ready(&self, timeout: Duration) -> Result<(), Error> {
        wait_ready(&self.health, timeout).await
    }

    /// Stops everything, the services that face clients first. Returns when each service has
    /// stopped or reached its timeout.
    pub async fn stop(&self) {
        self.draining.cancel();
        stop_all(&self.services).await;
    }

    /// Drains the node: makes it refuse new work and report itself as not ready, before it stops.
    pub fn drain(&self) {
        self.draining.cancel();
    }

    /// Cancels all services immediately, without waiting for any of them.
    pub fn cancel(&self) {
        self.draining.cancel();
        for running in &self.services {
            running.stop.cancel();
        }
    }

    /// Stops one role, if the node has it. A cluster in one process stops all nodes role by role.
    pub(crate) async fn stop_role(&self, role: Role) {
        self.draining.cancel();
        for running in self.services.iter().filter(|running| running.role == role) {
            running.stop().await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// Polls every 5 ms: a process calls this only a few times.
pub(crate) async fn wait_ready(health: &NodeHealth, timeout: Duration) -> Result<(), Error> {
    let ready = async {
        while !health.is_ready() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(timeout, ready)
        .await
        .map_err(|_| Error::NotReady {
            waited_ms: millis(timeout),
            what: health.not_ready().join(", "),
        })
}

fn disk_source(volumes: Vec<Volume>, services: &[RunningService], common: &SharedParts) -> Source {
    let with_service = |volume: Volume| {
        let running = services.iter().find(|running| running.role == volume.role)?;
        Some((volume, running.service.clone()))
    };
    match &common.simulated {
        Some(machine) => Source::Simulated(machine.journal.clone()),
        None => Source::Real(volumes.into_iter().filter_map(with_service).collect()),
    }
}

async fn stop_all(services: &[RunningService]) {
    for role in STOP_ORDER {
        for running in services.iter().filter(|running| running.role == role) {
            running.stop().await;
        }
    }
}

impl RunningService {
    fn new(role: Role, started: Started, stop: CancellationToken) -> Self {
        let (sender, ended) = watch::channel(None);
        let token = stop.clone();
        tokio::spawn(async move {
            let result = end_of(role, started.stopped, &token).await;
            sender.send_replace(Some(result.map_err(Arc::new)));
        });
        Self {
            role,
            service: started.service,
            stop,
            ended,
        }
    }

    fn failure(&self) -> impl Future<Output = Arc<ServiceFailure>> + Send + use<> {
        let mut ended = self.ended.clone();
        async move {
            let end = ended
                .wait_for(Option::is_some)
                .map(|end| end.ok().and_then(|end| end.clone()))
                .await;
            match end {
                Some(Err(failure)) => failure,
                _ => pending().await,
            }
        }
    }

    async fn stop(&self) {
        self.stop.cancel();
        let mut ended = self.ended.clone();
        let end = ended.wait_for(Option::is_some);
        let timeout = match self.role {
            Role::Sql => meridian_sql_gateway::DRAIN + STOP_TIMEOUT,
            _ => STOP_TIMEOUT,
        };
        if tokio::time::timeout(timeout, end).await.is_err() {
            tracing::warn!(role = %self.role, "did not stop within {timeout:?}, continuing without it");
        }
    }
}

/// How a service ended. It has failed if it ended without being asked to, even with `Ok`.
async fn end_of(
    role: Role,
    stopped: JoinHandle<Result<(), ServiceFailure>>,
    stop: &CancellationToken,
) -> Result<(), ServiceFailure> {
    let failure = |what: String| ServiceFailure {
        role: role.name(),
        what,
    };
    match stopped.await {
        Ok(Ok(())) if !stop.is_cancelled() => Err(failure("ended unexpectedly".to_owned())),
        Ok(result) => result,
        Err(error) => Err(failure(format!("its task ended: {error}"))),
    }
}

fn routes(
    services: &[RunningService],
    health: &NodeHealth,
    report: &NodeReport,
    mut routes: RoutesBuilder,
) -> Routes {
    let is_also_query = services.iter().any(|running| running.role == Role::Query);
    let mut front = None;
    for running in services {
        if running.role == Role::Router && is_also_query {
            let mut public = RoutesBuilder::default();
            running.service.register(&mut public);
            front = Some(public.routes());
        } else {
            running.service.register(&mut routes);
        }
    }
    routes.add_service(health.server());
    routes.add_service(report.server());
    crate::reflection::register(&mut routes);
    let routes = routes.routes();
    match front {
        Some(front) => front::combine(front, routes),
        None => routes,
    }
}

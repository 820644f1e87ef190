//! The role `sql` of a node.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_access::Access;
use meridian_client::{Builder, Client, Error};
use meridian_postgres::Listener;
use meridian_rpc::internal::sql_peer_server::SqlPeerServer;
use meridian_rpc::v1::ServiceStatus;
use meridian_rpc::{Env, Service, ServiceFailure, Started, members};
use meridian_sql::engine::{Clock, Engines};
use meridian_sql::memory::Budget;
use meridian_tls::NodeTls;
use meridian_types::{NodeName, Role};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;

use crate::peers::{MemberPeers, PeerService};
use crate::tasks::Tasks;
use crate::{Options, Responder};

/// The name of the role.
const ROLE: &str = "sql";
/// How many streams to a query processor all sessions share.
const STREAMS: usize = 4;
/// The memory for the large values of the rows that are verified.
const VERIFYING_BYTES: usize = 512 << 20;

/// What a node with the role `sql` serves, and how it reaches the cluster.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where PostgreSQL clients connect: `host:port`.
    pub listen: String,
    /// The query processors of this region, the preferred one first.
    pub near: Vec<NodeName>,
    /// Those of the other regions, which are used while no near one answers.
    pub far: Vec<NodeName>,
}

struct SqlService {
    tasks: Arc<Tasks>,
    for_peers: PeerService,
    shutdown: CancellationToken,
}

impl Service for SqlService {
    fn role(&self) -> &'static str {
        ROLE
    }

    /// PostgreSQL clients have a port of their own.
    fn register(&self, routes: &mut RoutesBuilder) {
        routes.add_service(SqlPeerServer::new(self.for_peers.clone()));
    }

    fn status(&self) -> ServiceStatus {
        let state = if self.is_ready() { "ready" } else { "shutting down" };
        let mut figures = self.tasks.figures();
        figures.extend(self.tasks.engines.figures());
        figures.push((
            "sessions_open".to_owned(),
            self.tasks.engines.open_sessions() as u64,
        ));
        ServiceStatus {
            role: ROLE.to_owned(),
            state: state.to_owned(),
            figures: figures.into_iter().collect(),
            ..ServiceStatus::default()
        }
    }

    fn is_ready(&self) -> bool {
        !self.shutdown.is_cancelled()
    }
}

/// Starts to serve PostgreSQL clients. `access` and `tls`: the cluster's users and the node's
/// certificate, if it has any.
pub fn start(
    options: Options,
    config: Config,
    env: Env,
    access: Option<Access>,
    tls: Option<Arc<NodeTls>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Started, ServiceFailure>> {
    launch(options, config, env, access, tls, shutdown).boxed()
}

fn failed(what: String) -> ServiceFailure {
    ServiceFailure { role: ROLE, what }
}

async fn bind(address: &str) -> Result<TcpListener, ServiceFailure> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|error| failed(format!("PostgreSQL clients cannot connect to {address}: {error}")))
}

async fn launch(
    options: Options,
    config: Config,
    env: Env,
    access: Option<Access>,
    tls: Option<Arc<NodeTls>>,
    shutdown: CancellationToken,
) -> Result<Started, ServiceFailure> {
    let socket = match &options.simulated {
        Some(machine) => Listener::Pipes(machine.pipes.clone()),
        None => bind(&config.listen).await?.into(),
    };
    let builder = Client::builder().sessions(STREAMS);
    let builder = builder.pin_holder(format!("SQL node {}", env.node));
    let client =
        connect(builder, &config.near, &config.far, &env).map_err(|error| failed(error.to_string()))?;
    let following = follow_members(client.clone(), config, env.clone());
    let peers = MemberPeers::new(env.network.clone(), options.configured.clone());
    let responder = Responder::default();
    let options = options.peers(peers.clone(), responder.clone());
    tokio::spawn(peers.clone().greet());
    let (tasks, served) = super::assemble(
        options,
        socket,
        client,
        clock(&env),
        access,
        tls,
        shutdown.clone(),
    );
    let service = SqlService {
        tasks,
        for_peers: PeerService { peers, responder },
        shutdown,
    };
    Ok(Started {
        service: Arc::new(service),
        stopped: tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                never = following => match never {},
                ended = served => ended,
            };
            ended.map_err(|error| failed(format!("connections can no longer be accepted: {error}")))
        }),
    })
}

/// Engines without sessions and background tasks, for verification. `queries`: all query
/// processors, the nearest first.
///
/// # Errors
/// If there is none.
pub fn verifying_engines(env: &Env, queries: &[NodeName]) -> Result<Arc<Engines>, Error> {
    let builder = Client::builder().sessions(1);
    let builder = builder.pin_holder(format!("verification at {}", env.node));
    let (near, far) = queries.split_at(queries.len().min(1));
    let client = connect(builder, near, far, env)?;
    let options = Options::without_files(Arc::new(Budget::new(VERIFYING_BYTES)));
    Ok(super::engines(client, None, clock(env), options))
}

fn clock(env: &Env) -> Clock {
    let clock = env.clock.clone();
    Arc::new(move || super::since_2000(Duration::from_nanos(clock.now().latest.0)))
}

/// A client that calls the query processors as this node, so that it may change tables. The one in
/// the same process is called directly.
fn connect(mut builder: Builder, near: &[NodeName], far: &[NodeName], env: &Env) -> Result<Client, Error> {
    for node in near {
        builder = builder.transport(node.0.clone(), env.network.transport(node));
    }
    for node in far {
        builder = builder.far_transport(node.0.clone(), env.network.transport(node));
    }
    builder.changes_tables().connect_lazy()
}

/// Lets the client call the query processors among the members, whenever these, their fitness or
/// the routes to them change.
async fn follow_members(client: Client, config: Config, env: Env) -> ! {
    let links = env.network.links();
    let mut map = env.network.map();
    let mut fitness = links.fitness_changes();
    let mut used = None;
    let transports =
        |nodes: &[NodeName]| -> Vec<_> { nodes.iter().map(|node| env.network.transport(node)).collect() };
    loop {
        let (mut near, mut far) = match map.borrow_and_update().members.stored() {
            Some(stored) => {
                let (near, far) = stored.near_and_far(Role::Query, &env.node, &env.region);
                (members::names(near), members::names(far))
            }
            None => (config.near.clone(), config.far.clone()),
        };
        // A query processor without the journal still accepts sessions, which would wait there.
        let best = near.iter().map(|node| links.fitness(node)).min();
        let spare =
            Vec::from_iter(near.extract_if(.., |node| *node != env.node && Some(links.fitness(node)) > best));
        far.extend(spare);
        far.retain(|node| !links.has_failed(node));
        if near.iter().all(|node| links.is_slow_peer(node)) && !near.is_empty() {
            let faster = Vec::from_iter(far.extract_if(.., |node| !links.is_slow(node)));
            if !faster.is_empty() {
                far.extend(std::mem::replace(&mut near, faster));
            }
        }
        // Sessions at the node's own query processor take no route.
        let mut route_changes = FuturesUnordered::new();
        if !near.contains(&env.node) {
            route_changes.extend(
                near.iter()
                    .map(|node| env.network.transport(node).route_changed()),
            );
        }
        let wanted = (near, far);
        if used.as_ref() != Some(&wanted) {
            client.set_nodes(transports(&wanted.0), transports(&wanted.1));
            used = Some(wanted);
        }
        tokio::select! {
            biased;
            Some(()) = route_changes.next() => used = None,
            Ok(()) = map.changed() => {}
            Ok(()) = fitness.changed() => {}
            else => std::future::pending::<()>().await,
        }
    }
}

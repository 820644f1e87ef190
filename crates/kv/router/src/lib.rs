//! The router: clients connect to it, and it forwards their calls to query processors without
//! changing them. It limits concurrent calls and sessions (admission control), and drains when it
//! stops.
//!
//! | module | purpose |
//! |---|---|
//! | `proxy` | chooses the query processor for each call, and handles broken calls |
//! | `head` | determines which call a request is |
//! | `peek` | finds the transaction handle in the first bytes of a request |
//! | `call`, `upload`, `answer` | the two directions of a call, which end together |
//! | `closing_notice` | asks the client of a session to open another one |
//! | `frames` | finds the boundaries between messages |
//! | `status` | makes statuses of other nodes safe to read |
//! | `backends` | tracks which query processors are ready |
//! | `admin`, `ranges`, `figures` | the status of the cluster and the router, changes of ranges |
//! | `members` | lets nodes join, and decommissions them |
//! | `journal_groups` | forms groups of journal nodes, and spreads the streams over them |
//! | `placement` | splits shards, and places their replicas on the storage nodes |
//! | `version` | raises the cluster version |
//!
//! Invariant: the router is stateless, and does not know what a transaction means.
#![forbid(unsafe_code)]

mod admin;
mod answer;
mod backends;
mod call;
mod closing_notice;
mod config;
mod figures;
mod frames;
mod head;
mod journal_groups;
mod members;
mod peek;
mod placement;
mod proxy;
mod ranges;
mod router;
mod status;
mod upload;
mod version;

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_rpc::figure;
use meridian_rpc::internal::joining_server::JoiningServer;
use meridian_rpc::v1::ServiceStatus;
use meridian_rpc::v1::admin_server::AdminServer;
use meridian_rpc::{Env, Service, ServiceFailure, Started};
use meridian_types::{Member, NodeName, RangeMap};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;

pub use config::Config;
pub use members::RESTORED_HEADER;
pub use placement::PlacementSettings;
pub use status::ROLE_HEADER;

use admin::AdminService;
use proxy::Proxy;
use router::Router;

/// The role's name in failures and in the status.
const ROLE: &str = "router";

/// Starts a router and returns immediately.
///
/// `queries`: the query processors that it may use. `nodes`: all nodes of the cluster. Both count
/// until the range map lists the members. `map` also lists drained regions; a router in one sends
/// its clients to others. After `shutdown`, it refuses new sessions and transactions, and cuts what
/// is still open after `drain_ms`.
pub fn start(
    config: Config,
    env: Env,
    queries: Vec<NodeName>,
    nodes: Vec<Member>,
    map: watch::Receiver<Arc<RangeMap>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Started, ServiceFailure>> {
    Box::pin(async move {
        let failure = |what| ServiceFailure { role: ROLE, what };
        if queries.is_empty() {
            return Err(failure("no query processor is configured".to_owned()));
        }
        config.check().map_err(failure)?;
        let router = Arc::new(Router::new(config, env, &queries, nodes, map, shutdown));
        let service = RouterService {
            router: router.clone(),
        };
        let stopped = tokio::spawn(async move {
            tokio::select! {
                biased;
                never = members::follow(&router) => match never {},
                () = router.run() => {}
                never = members::complete_changes(&router) => match never {},
                never = journal_groups::run(&router) => match never {},
                never = placement::run(&router) => match never {},
                never = version::raise_when_possible(&router) => match never {},
            }
            Ok(())
        });
        Ok(Started {
            service: Arc::new(service),
            stopped,
        })
    })
}

struct RouterService {
    router: Arc<Router>,
}

impl Service for RouterService {
    fn role(&self) -> &'static str {
        ROLE
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        routes.add_service(Proxy(self.router.clone()));
        routes.add_service(JoiningServer::new(AdminService(self.router.clone())));
        routes.add_service(AdminServer::new(AdminService(self.router.clone())));
    }

    fn status(&self) -> ServiceStatus {
        let router = &self.router;
        let mut figures = router.figures.by_name();
        let sessions = router.backends.sessions();
        figures.extend(sessions.map(|(node, sessions)| (format!("sessions_at_{node}"), sessions as u64)));
        figures.insert(figure::SESSIONS.to_owned(), router.open_sessions() as u64);
        figures.insert(figure::REQUESTS.to_owned(), router.open_requests() as u64);
        figures.insert(
            figure::QUERY_PROCESSORS_READY.to_owned(),
            router.backends.ready() as u64,
        );
        figures.insert(
            figure::REPLICAS_WANTED.to_owned(),
            placement::replicas_wanted(router) as u64,
        );
        figures.insert(figure::REGION_DRAINED.to_owned(), u64::from(router.is_drained()));
        let state = if router.shutdown.is_cancelled() {
            "shutting down"
        } else if router.is_drained() {
            "its region is drained: clients are sent to others"
        } else if router.backends.ready() == 0 {
            "no query processor is ready"
        } else {
            "ready"
        };
        ServiceStatus {
            role: ROLE.to_owned(),
            state: state.to_owned(),
            figures,
            ..ServiceStatus::default()
        }
    }

    fn is_ready(&self) -> bool {
        !self.router.shutdown.is_cancelled() && self.router.backends.ready() > 0
    }
}

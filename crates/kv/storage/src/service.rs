//! Runs a storage node: its replicas, its RPCs and its status.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_clock::SharedClock;
use meridian_rpc::disk::DiskUse;
use meridian_rpc::internal::storage_server::StorageServer;
use meridian_rpc::owner::Owners;
use meridian_rpc::v1::ServiceStatus;
use meridian_rpc::{Env, Service, ServiceFailure, Started};
use meridian_types::{NodeName, limits};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;

use crate::config::Config;
use crate::disk_check;
use crate::disks::{Disks, OpenError, RealDisks};
use crate::error::StoreError;
use crate::node::{Common, Node};
use crate::reads::{Offload, Reads, TakeTurns};
use crate::supervisor::{Keeper, Supervisor};
use crate::{space, status};

const ROLE: &str = "storage";
/// How long to wait for a previous instance to release the directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// Starts a storage node in `config.data_dir`. Returns when the store of its configured replica is
/// open; the node then catches up with the journal. `journals` are the journal nodes, the nearest
/// first.
///
/// With `turns`, the programs of long scans run on threads of their own.
pub fn start(
    turns: Option<TakeTurns>,
    config: Config,
    env: Env,
    owners: Owners,
    journals: Vec<NodeName>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Started, ServiceFailure>> {
    Box::pin(async move {
        config.check().map_err(failure)?;
        let disks = Arc::new(RealDisks::new(&config, &env.node));
        let mut time_left = LOCK_TIMEOUT;
        loop {
            match launch(
                &config,
                &env,
                &owners,
                &journals,
                disks.clone(),
                turns.clone(),
                &shutdown,
            ) {
                Err(OpenError::Store(StoreError::Locked { .. }))
                    if !time_left.is_zero() && !shutdown.is_cancelled() => {}
                started => return started.map_err(failure),
            }
            time_left = time_left.saturating_sub(LOCK_PAUSE);
            sleep(LOCK_PAUSE).await;
        }
    })
}

/// Starts a storage node on the given disks, as simulations do.
pub fn start_on(
    config: Config,
    env: Env,
    owners: Owners,
    journals: Vec<NodeName>,
    disks: Arc<dyn Disks>,
    shutdown: CancellationToken,
) -> Result<Started, ServiceFailure> {
    config.check().map_err(failure)?;
    launch(&config, &env, &owners, &journals, disks, None, &shutdown).map_err(failure)
}

fn launch(
    config: &Config,
    env: &Env,
    owners: &Owners,
    journals: &[NodeName],
    disks: Arc<dyn Disks>,
    turns: Option<TakeTurns>,
    shutdown: &CancellationToken,
) -> Result<Started, OpenError> {
    let common = Arc::new(Common {
        offload: turns.map(Offload::new),
        activity: env.network.activity().clone(),
        ..Common::new(config)
    });
    let own = shutdown.child_token();
    let node = Arc::new(Node::new(
        env.node.clone(),
        config.clone(),
        owners.clone(),
        common,
        own,
    ));
    let supervisor = Supervisor::start(Keeper {
        node: node.clone(),
        env: env.clone(),
        journals: journals.to_vec(),
        disks,
    })?;
    disk_check::start(&node);
    let reports = node.common.reports.clone();
    tokio::spawn(reports.run(
        env.network.clone(),
        owners.clone(),
        journals.to_vec(),
        node.shutdown.clone(),
    ));
    if config.disk_space.is_some() {
        tokio::spawn(
            node.shutdown
                .clone()
                .run_until_cancelled_owned(space::run(node.clone())),
        );
    }
    let stopped = tokio::spawn(async move { supervisor.run().await.map_or(Ok(()), |why| Err(failure(why))) });
    let clock = env.clock.clone();
    Ok(Started {
        service: Arc::new(StorageService { node, clock }),
        stopped,
    })
}

fn failure(what: impl ToString) -> ServiceFailure {
    ServiceFailure {
        role: ROLE,
        what: what.to_string(),
    }
}

struct StorageService {
    node: Arc<Node>,
    clock: SharedClock,
}

impl Service for StorageService {
    fn role(&self) -> &'static str {
        ROLE
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        let server = StorageServer::new(Reads(self.node.clone()))
            .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
            .max_encoding_message_size(limits::MAX_MESSAGE_BYTES);
        routes.add_service(server);
    }

    fn status(&self) -> ServiceStatus {
        let status = status::of(&self.node, self.clock.now().latest);
        ServiceStatus {
            role: ROLE.to_owned(),
            ..self.node.disk.stall.added_to(status)
        }
    }

    fn disk_use(&self) -> DiskUse {
        space::disk_use(&self.node)
    }

    fn is_ready(&self) -> bool {
        status::is_ready(&self.node) && self.node.disk.stall.stalled_for().is_none()
    }
}

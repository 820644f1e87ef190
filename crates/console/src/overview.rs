//! The cluster's status and what follows from it. All users who may see it share one copy, so open
//! tabs do not load the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use meridian_client::Client;
use meridian_rpc::Transport;
use meridian_rpc::v1::admin_client::AdminClient;
use meridian_rpc::v1::{ClusterStatusRequest, ClusterStatusResponse};
use meridian_sql_gateway::KeyNames;
use meridian_types::{Role, limits};
use tokio::time::timeout;

use crate::Cluster;
use crate::cached::Cached;
use crate::failure::{Failure, Kind};

const STATUS_LIFETIME: Duration = Duration::from_millis(500);
/// Reading the names takes whole catalogs.
const NAMES_LIFETIME: Duration = Duration::from_secs(10);
/// When the next router is asked, too. A router waits two seconds for nodes that do not answer.
const HEDGE_DELAY: Duration = Duration::from_millis(2_500);
const TIMEOUT: Duration = Duration::from_secs(10);

/// The overview as JSON.
pub(crate) struct Overview {
    cluster: Arc<dyn Cluster>,
    with_keys: Cached<Result<Bytes, Failure>>,
    with_names: Cached<Result<Bytes, Failure>>,
    names: Arc<Cached<Arc<KeyNames>>>,
}

impl Overview {
    pub(crate) fn new(cluster: Arc<dyn Cluster>) -> Self {
        Self {
            cluster,
            with_keys: Cached::new(STATUS_LIFETIME),
            with_names: Cached::new(STATUS_LIFETIME),
            names: Arc::new(Cached::new(NAMES_LIFETIME)),
        }
    }

    /// `has_names`: the borders of ranges and shards name their tables and primary keys.
    pub(crate) async fn get(&self, has_names: bool) -> Result<Bytes, Failure> {
        let (cached, names) = match has_names {
            true => (&self.with_names, Some(self.names.clone())),
            false => (&self.with_keys, None),
        };
        let cluster = self.cluster.clone();
        cached.get(move || document(cluster, names).boxed()).await
    }

    /// After a fault, the next answer shows it.
    pub(crate) fn forget(&self) {
        self.with_keys.forget();
        self.with_names.forget();
    }
}

async fn document(
    cluster: Arc<dyn Cluster>,
    names: Option<Arc<Cached<Arc<KeyNames>>>>,
) -> Result<Bytes, Failure> {
    let status = timeout(TIMEOUT, first_status(cluster.nodes(Role::Router))).await;
    let status = Arc::new(status.map_err(|_| no_router("none has answered in time"))??);
    let names = match names {
        Some(names) => {
            let status = status.clone();
            names.get(move || read_names(cluster, status).boxed()).await
        }
        None => Arc::default(),
    };
    let overview = meridian_health::overview(&status, &|key: &[u8]| names.name(key));
    Ok(overview.to_string().into())
}

fn no_router(why: &str) -> Failure {
    Failure::new(Kind::Unavailable, format!("no router reports the status: {why}"))
}

/// Asks the routers in turn: the next one when the last has failed, or is late.
async fn first_status(routers: Vec<Transport>) -> Result<ClusterStatusResponse, Failure> {
    let mut routers = routers.into_iter();
    let mut asked = FuturesUnordered::new();
    let mut why = "none is running".to_owned();
    loop {
        if let Some(router) = routers.next() {
            asked.push(ask(router).boxed());
        }
        match timeout(HEDGE_DELAY, asked.next()).await {
            Ok(Some(Ok(status))) => return Ok(status),
            Ok(Some(Err(failure))) => why = failure.message,
            Ok(None) => return Err(no_router(&why)),
            Err(_) => {}
        }
    }
}

async fn ask(router: Transport) -> Result<ClusterStatusResponse, Failure> {
    let mut admin = AdminClient::new(router).max_decoding_message_size(limits::MAX_MESSAGE_BYTES);
    Ok(admin.cluster_status(ClusterStatusRequest {}).await?.into_inner())
}

async fn read_names(cluster: Arc<dyn Cluster>, status: Arc<ClusterStatusResponse>) -> Arc<KeyNames> {
    match client(cluster.nodes(Role::Query)) {
        Some(client) => Arc::new(KeyNames::of(&client, &status.nodes).await),
        None => Arc::default(),
    }
}

/// `None` if there is no query processor.
fn client(queries: Vec<Transport>) -> Option<Client> {
    let mut builder = Client::builder();
    for node in queries {
        builder = builder.transport(node.target().0.clone(), node);
    }
    builder.connect_lazy().ok()
}

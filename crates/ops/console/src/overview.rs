//! The cluster's status and what follows from it. All users who may see it share one copy, so open
//! tabs do not load the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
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
/// The delay before the request is hedged. A router waits two seconds for nodes that do not answer.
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

    /// `has_names`: the boundaries of ranges and shards name their tables and primary keys.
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
    let questions = Vec::from_iter(cluster.nodes(Role::Router).into_iter().map(ask));
    let status = timeout(TIMEOUT, first_status(questions)).await;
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

/// Asks a router for the status, once it is polled.
type Question = BoxFuture<'static, Result<ClusterStatusResponse, Failure>>;

/// Hedged requests: asks the next router when one has failed, and twice as many whenever they are
/// late, because all routers of a region may be silent.
async fn first_status(questions: Vec<Question>) -> Result<ClusterStatusResponse, Failure> {
    let (mut questions, mut further) = (questions.into_iter(), 1);
    let mut asked = FuturesUnordered::<Question>::new();
    let mut why = "none is running".to_owned();
    loop {
        asked.extend(questions.by_ref().take(further));
        match timeout(HEDGE_DELAY, asked.next()).await {
            Ok(Some(Ok(status))) => return Ok(status),
            Ok(Some(Err(failure))) => (why, further) = (failure.message, 1),
            Ok(None) => return Err(no_router(&why)),
            Err(_) => further = 2 * asked.len(),
        }
    }
}

fn ask(router: Transport) -> Question {
    let mut admin = AdminClient::new(router).max_decoding_message_size(limits::MAX_MESSAGE_BYTES);
    Box::pin(async move { Ok(admin.cluster_status(ClusterStatusRequest {}).await?.into_inner()) })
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

#[cfg(test)]
mod tests {
    use futures::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_silent_routers_do_not_hide_one_that_answers() {
        let mut questions: Vec<Question> = vec![Box::pin(ready(Err(no_router("refused"))))];
        for _ in 0..8 {
            questions.push(Box::pin(pending()));
        }
        questions.push(Box::pin(ready(Ok(ClusterStatusResponse::default()))));
        assert!(timeout(TIMEOUT, first_status(questions)).await.unwrap().is_ok());
        assert!(first_status(Vec::new()).await.is_err());
    }
}

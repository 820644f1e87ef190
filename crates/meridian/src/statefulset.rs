//! `meridian statefulset`: what the Helm chart runs before a pod starts, and before pods are
//! deleted.
//!
//! Kubernetes uses the name of a pod again, with or without its volume. A member's name is never
//! used again, and an empty disk must not inherit a vote. So the volume decides who the pod is:
//!
//! | the volume | the member at the pod's address | the pod |
//! |---|---|---|
//! | holds a node | is that node, or the cluster does not answer | starts it |
//! | is empty, or its node was removed | none | joins under a new name |
//! | is empty | joining or active | replaces that member's lost disk |
//! | is empty, as those of all other pods | there is no cluster | creates it, if it is the first pod |

mod identity;
mod prepare;
mod volume;

use std::path::PathBuf;
use std::time::Duration;

use meridian_client::proto::ClusterStatusResponse;
use meridian_client::{Client, KvError};
use tokio::time::{sleep, timeout};

pub use prepare::{PrepareOptions, prepare};

use crate::error::Error;

/// The port of every node.
const PORT: u16 = 7400;
const PAUSE: Duration = Duration::from_secs(1);
/// A router waits for the nodes that do not answer, and the caller may be one of them.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The pods of one Helm release.
#[derive(Clone, Debug)]
pub struct Release {
    /// The names of all pods that it is to have.
    pub pods: Vec<String>,
    /// The DNS domain of its pods.
    pub domain: String,
    /// The address of the Service of its routers.
    pub router: String,
    /// A directory with `ca.crt`, and `tls.crt` and `tls.key` of an administrator. `None` without
    /// TLS.
    pub admin_secret: Option<PathBuf>,
}

impl Release {
    fn address(&self, pod: &str) -> String {
        format!("{pod}.{}:{PORT}", self.domain)
    }

    /// Each client has a connection of its own, so the Service may choose another router.
    fn client(&self) -> Result<Client, Error> {
        let mut builder = Client::builder().endpoint(&self.router);
        if let Some(dir) = &self.admin_secret {
            builder = builder
                .tls(dir.join("ca.crt"))
                .certificate(dir.join("tls.crt"), dir.join("tls.key"));
        }
        builder
            .connect_lazy()
            .map_err(|error| Error::Usage(error.to_string()))
    }

    /// The status of the cluster, or why there is none.
    async fn status(&self) -> Result<Result<ClusterStatusResponse, String>, Error> {
        Ok(
            match timeout(STATUS_TIMEOUT, self.client()?.cluster_status()).await {
                Ok(answer) => answer.map_err(|error| error.to_string()),
                Err(_) => Err(format!("{} does not answer", self.router)),
            },
        )
    }
}

/// Logs what a loop waits for, when that changes.
#[derive(Default)]
struct Waiting(String);

impl Waiting {
    async fn pause(&mut self, why: String) {
        if why != self.0 {
            tracing::info!(why, "waiting");
            self.0 = why;
        }
        sleep(PAUSE).await;
    }
}

/// Decommissions the members that run in other pods than those of the release, and waits until all
/// are removed.
pub async fn shrink(release: &Release) -> Result<(), Error> {
    let mut waiting = Waiting::default();
    let mut surplus = loop {
        match release.status().await? {
            Ok(status) => break identity::surplus(release, &status.members),
            Err(why) => waiting.pause(why).await,
        }
    };
    // All together, so that no data moves to a node that leaves next.
    loop {
        let (mut left, mut reasons) = (Vec::new(), Vec::new());
        for node in surplus {
            let why = match release.client()?.decommission_node(&node).await {
                Ok(true) => {
                    tracing::info!(node, "removed");
                    continue;
                }
                Ok(false) => format!("{node} hands over its work"),
                Err(meridian_client::Error::Kv(error @ KvError::Invalid { .. })) => {
                    return Err(Error::Usage(format!(
                        "{error}. No pod was deleted: upgrade again with more replicas. If a node has left already, \
                         delete its pod to let it join again"
                    )));
                }
                Err(error) => error.to_string(),
            };
            left.push(node);
            reasons.push(why);
        }
        if left.is_empty() {
            return Ok(());
        }
        surplus = left;
        waiting.pause(reasons.join("; ")).await;
    }
}

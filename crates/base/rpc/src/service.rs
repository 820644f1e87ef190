//! The interface between a process and the services that it runs.

use std::sync::Arc;

use tokio::task::JoinHandle;
use tonic::service::RoutesBuilder;

use crate::disk::DiskUse;
use crate::v1::ServiceStatus;

/// A running service of any role.
pub trait Service: Send + Sync + 'static {
    /// `journal`, `adjudicator`, `storage`, `query` or `router`.
    fn role(&self) -> &'static str;

    /// Adds the service's RPCs to the routes of the process.
    fn register(&self, routes: &mut RoutesBuilder);

    /// The status that `kv-cli status` shows. Must be cheap, because it may be requested at any
    /// time.
    fn status(&self) -> ServiceStatus;

    /// Whether the service can do its work now. One that is starting, recovering or draining is
    /// alive but not ready.
    fn is_ready(&self) -> bool;

    /// Whether it is switched off. The status of the node then leaves it out.
    fn is_off(&self) -> bool {
        false
    }

    /// What it has on its disk. May block briefly.
    #[doc(hidden)]
    fn disk_use(&self) -> DiskUse {
        DiskUse::default()
    }
}

/// A service and the tasks behind it.
pub struct Started {
    /// The service.
    pub service: Arc<dyn Service>,
    /// Ends when the service has stopped: with `Ok` after a requested shutdown, with an error if
    /// the service cannot continue, for example because a journal node's disk failed. The process
    /// must then stop serving it.
    pub stopped: JoinHandle<Result<(), ServiceFailure>>,
}

/// Why a service cannot start or continue: what happened, to which file or node, and what to do.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{role}: {what}")]
pub struct ServiceFailure {
    /// The role of the service.
    pub role: &'static str,
    /// What happened.
    pub what: String,
}

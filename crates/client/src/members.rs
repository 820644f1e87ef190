//! Calls that concern the members of a cluster.

use std::sync::Arc;

use meridian_rpc::members::DECOMMISSION_DELAY;
use meridian_rpc::v1::DecommissionNodeRequest;
use meridian_rpc::v1::admin_client::AdminClient;
use meridian_rpc::{KvError, Transport};
use tonic::{Code, Response, Status};

use crate::Client;
use crate::error::Result;
use crate::pool::Targets;
use crate::transport::Target;

fn waits_for_members(error: &KvError) -> bool {
    matches!(error, KvError::Unavailable { retry_after, .. } if *retry_after >= DECOMMISSION_DELAY)
}

impl Client {
    /// Decommissions a node: removes it from the cluster permanently, whether it runs or not.
    /// Returns `false` while the node still finishes its work, and `true` once it is removed. The
    /// cluster continues by itself; call it again to find out.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if no other nodes could do its work. [`KvError::Unavailable`] if those
    /// are not ready, or if the cluster did not confirm it: call it again. Routers before 0.1.13
    /// answer `Invalid` also if they are not ready.
    pub async fn decommission_node(&self, node: &str) -> Result<bool> {
        let answer = self.call_endpoints("decommissioning a node", async |transport| {
            let request = DecommissionNodeRequest {
                node: node.to_owned(),
            };
            match AdminClient::new(transport).decommission_node(request).await {
                Ok(answer) => Ok(Response::new(Ok(answer.into_inner().removed))),
                Err(status) if status.code() == Code::Unimplemented => Err(Status::from(KvError::invalid(
                    "the router runs an older program: upgrade all nodes first",
                ))),
                Err(status) => match KvError::from_status(&status).filter(waits_for_members) {
                    // Every router says the same, and a dead one would hide the reason.
                    Some(error) => Ok(Response::new(Err(error))),
                    None => Err(status),
                },
            }
        });
        let removed: Result<bool, KvError> = answer.await?;
        Ok(removed?)
    }

    /// For services of a node: replaces the endpoints by these nodes, unless none is near. Open
    /// transactions keep their sessions.
    #[doc(hidden)]
    pub fn set_nodes(&self, near: Vec<Transport>, far: Vec<Transport>) {
        if near.is_empty() {
            return;
        }
        let target = |node: Transport| {
            let is_local = node.is_to_itself();
            let mut target = Target::new(node.target().0.clone(), node);
            target.is_local = is_local;
            target
        };
        self.inner.pool.targets.send_replace(Arc::new(Targets {
            near: near.into_iter().map(target).collect(),
            far: far.into_iter().map(target).collect(),
        }));
    }
}

//! Calls that concern the members of a cluster.

use std::sync::Arc;

use meridian_rpc::v1::DecommissionNodeRequest;
use meridian_rpc::v1::admin_client::AdminClient;
use meridian_rpc::{KvError, Transport};

use crate::Client;
use crate::error::Result;
use crate::pool::Targets;
use crate::transport::Target;

impl Client {
    /// Removes a node from the cluster for good, whether it runs or not. Returns `false` while the
    /// node still finishes its work, and `true` once it is removed. The cluster continues by
    /// itself; call it again to find out.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if no other nodes are ready to do its work. [`KvError::Unavailable`] if
    /// the cluster did not confirm it: call it again.
    pub async fn decommission_node(&self, node: &str) -> Result<bool> {
        let answer = self.call_endpoints("decommissioning a node", async |transport| {
            let request = DecommissionNodeRequest {
                node: node.to_owned(),
            };
            let answer = AdminClient::new(transport).decommission_node(request).await;
            answer.map_err(|status| match status.code() {
                tonic::Code::Unimplemented => {
                    KvError::invalid("the router runs an older program: upgrade all nodes first").into()
                }
                _ => status,
            })
        });
        Ok(answer.await?.removed)
    }

    /// For services of a node: replaces the endpoints by these nodes, unless none is near. Open
    /// transactions keep their sessions.
    #[doc(hidden)]
    pub fn set_nodes(&self, near: Vec<Transport>, far: Vec<Transport>) {
        if near.is_empty() {
            return;
        }
        let target = |node: Transport| Target::new(node.target().0.clone(), node);
        self.inner.pool.targets.send_replace(Arc::new(Targets {
            near: near.into_iter().map(target).collect(),
            far: far.into_iter().map(target).collect(),
        }));
    }
}

//! Passes a pin on to the storage nodes of all regions (R27). Its holder may continue in another
//! region, and a node may be restored from the checkpoint of any other.

use std::sync::Arc;

use futures::future::join_all;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::{StorageRead, UserPin, storage_read, storage_read_reply};
use meridian_rpc::v1::PinResponse;
use meridian_types::NodeName;
use tokio::time::Instant;

use super::{Read, StorageNodes, unexpected};
use crate::mux::Mux;

impl StorageNodes {
    /// Adds the nodes of the other regions.
    pub(crate) fn with_far(mut self, names: &[NodeName]) -> Self {
        let stream = |name: &NodeName| (name.clone(), (self.connect)(name));
        self.far = names.iter().map(stream).collect();
        self
    }

    /// Fails only if no node accepts the pin. The others get it with a renewal.
    pub(crate) async fn pin(&self, pin: UserPin, deadline: Instant) -> KvResult<PinResponse> {
        let until = deadline.min(Instant::now() + self.attempt);
        let far = self.far.iter().map(|far| &far.1);
        let nodes = self.nodes.iter().map(|node| &node.reads).chain(far);
        let answers = join_all(nodes.map(|node| pin_at(node, pin.clone(), until))).await;
        let lowest = answers.into_iter().reduce(|one, other| match (one, other) {
            (Ok(one), Ok(other)) => Ok(PinResponse {
                horizon: one.horizon.min(other.horizon),
                lease_ms: one.lease_ms.min(other.lease_ms),
            }),
            (one, other) => one.or(other),
        });
        lowest.unwrap_or_else(|| Err(unexpected()))
    }
}

async fn pin_at(node: &Arc<Mux<Read>>, pin: UserPin, until: Instant) -> KvResult<PinResponse> {
    let request = StorageRead {
        read: Some(storage_read::Read::Pin(pin)),
        ..StorageRead::default()
    };
    match node.call(request, until).await.map(|reply| reply.result) {
        Ok(Some(storage_read_reply::Result::Pinned(answer))) => Ok(answer),
        Ok(Some(storage_read_reply::Result::Error(error))) => Err(KvError::from_proto(&error)),
        Ok(_) => Err(unexpected()),
        Err(error) => Err(KvError::unavailable(format!("storage node {}", error.what()))),
    }
}

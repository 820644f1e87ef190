//! Passes a pin on to the storage nodes of all regions (R27). Its holder may continue in another
//! region, and a replica may be restored from the checkpoint of any other.

use futures::future::join_all;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::{StorageRead, UserPin, storage_read, storage_read_reply};
use meridian_rpc::v1::PinResponse;
use tokio::time::Instant;

use super::attempts::answer_of;
use super::routes::Node;
use super::{StorageNodes, unexpected};

impl StorageNodes {
    /// Fails only if no node accepts the pin. The others get it with a renewal.
    pub(crate) async fn pin(&self, pin: UserPin, deadline: Instant) -> KvResult<PinResponse> {
        let until = deadline.min(Instant::now() + self.attempt);
        let routes = self.routes();
        let asked: Vec<_> = routes
            .nodes
            .values()
            .map(|node| pin_at(node, pin.clone(), until))
            .collect();
        let lowest = join_all(asked)
            .await
            .into_iter()
            .reduce(|one, other| match (one, other) {
                (Ok(one), Ok(other)) => Ok(PinResponse {
                    horizon: one.horizon.min(other.horizon),
                    lease_ms: one.lease_ms.min(other.lease_ms),
                }),
                (one, other) => one.or(other),
            });
        lowest.unwrap_or_else(|| Err(unexpected()))
    }
}

async fn pin_at(node: &Node, pin: UserPin, until: Instant) -> KvResult<PinResponse> {
    let request = StorageRead {
        read: Some(storage_read::Read::Pin(pin)),
        ..StorageRead::default()
    };
    match answer_of(node.reads.call(request, until).await)? {
        storage_read_reply::Result::Pinned(answer) => Ok(answer),
        _ => Err(unexpected()),
    }
}

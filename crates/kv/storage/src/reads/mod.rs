//! Answers reads (R4 to R6).

mod changes;
mod connection;
mod dispatch;
mod evaluation;
mod job;
mod lane;
mod offload;
mod open;
mod prefetch;
mod row_lookup;
mod scan;
mod shortcut;
mod waiting;

use std::sync::Arc;

use meridian_rpc::direct::{self, Messages};
use meridian_rpc::internal::storage_server::Storage;
use meridian_rpc::internal::{CheckpointRequest, StorageReadBatch, StorageReadReplyBatch};
use meridian_types::ReplicaId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::checkpoint::{self, PartStream};
use crate::config::Origin;
use crate::node::Node;
use connection::Connection;

pub(crate) use offload::Offload;
pub use offload::TakeTurns;
pub(crate) use prefetch::Pace;

/// The most batches of answers that wait for a slow reader. Beyond it, the node stops working on
/// its reads (backpressure).
const OUT_BATCHES: usize = 4;

/// The RPC service.
#[derive(Clone)]
pub(crate) struct Reads(pub Arc<Node>);

#[tonic::async_trait]
impl Storage for Reads {
    type ReadStream = Messages<StorageReadReplyBatch>;

    async fn read(
        &self,
        request: Request<Streaming<StorageReadBatch>>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let (out, answers) = mpsc::channel(OUT_BATCHES);
        let connection = Connection::new(self.0.clone(), out);
        let (requests, responder) = direct::accept(request);
        self.0.connections.spawn(connection.run(requests));
        let answers = Box::pin(ReceiverStream::new(answers));
        if matches!(self.0.config.origin, Origin::Fork(_)) {
            // A read may wait for the archive, which must not hold up the task of its caller.
            return Ok(responder.respond(answers));
        }
        Ok(responder.respond_with(answers, shortcut::to(&self.0)))
    }

    type CheckpointStream = PartStream;

    async fn checkpoint(
        &self,
        request: Request<CheckpointRequest>,
    ) -> Result<Response<Self::CheckpointStream>, Status> {
        let source = self.0.replica(ReplicaId(request.get_ref().replica))?;
        checkpoint::serve(&source, request.into_inner()).map(Response::new)
    }
}

//! Answers reads (R4 to R6).

mod changes;
mod connection;
mod evaluation;
mod job;
mod open;
mod prefetch;
mod scan;
mod shortcut;
mod waiting;

use std::sync::Arc;

use meridian_rpc::direct::{self, Messages};
use meridian_rpc::internal::storage_server::Storage;
use meridian_rpc::internal::{CheckpointRequest, StorageReadBatch, StorageReadReplyBatch};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

use crate::checkpoint::{self, PartStream};
use crate::config::Origin;
use crate::shared::Shared;
use connection::Connection;

pub(crate) use prefetch::Pace;

/// The most batches of answers that wait for a slow reader. Beyond it, the node stops working on
/// its reads.
const OUT_BATCHES: usize = 4;

/// The RPC service.
#[derive(Clone)]
pub(crate) struct Reads {
    pub shared: Arc<Shared>,
    /// The tasks of all connections. The node ends after them.
    pub tasks: TaskTracker,
}

#[tonic::async_trait]
impl Storage for Reads {
    type ReadStream = Messages<StorageReadReplyBatch>;

    async fn read(
        &self,
        request: Request<Streaming<StorageReadBatch>>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let (out, answers) = mpsc::channel(OUT_BATCHES);
        let connection = Connection::new(self.shared.clone(), self.tasks.clone(), out);
        let (requests, responder) = direct::accept(request);
        self.tasks.spawn(connection.run(requests));
        let answers = Box::pin(ReceiverStream::new(answers));
        if matches!(self.shared.config.origin, Origin::Fork(_)) {
            // A read may wait for the archive, which must not hold up the task of its caller.
            return Ok(responder.respond(answers));
        }
        Ok(responder.respond_with(answers, shortcut::to(&self.shared)))
    }

    type CheckpointStream = PartStream;

    async fn checkpoint(
        &self,
        request: Request<CheckpointRequest>,
    ) -> Result<Response<Self::CheckpointStream>, Status> {
        checkpoint::serve(&self.shared, request.into_inner()).map(Response::new)
    }
}

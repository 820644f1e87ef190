//! The journal's RPCs.

mod append;
mod feed;
mod push;
mod read;
mod watch;

use std::sync::Arc;

use futures::stream::BoxStream;
use meridian_rpc::activity::Activity;
use meridian_rpc::direct::{self, Responder};
use meridian_rpc::disk::DiskUse;
use meridian_rpc::error::check_limit;
use meridian_rpc::internal::commit_log_server::{CommitLog, CommitLogServer};
use meridian_rpc::internal::divergence_server::{Divergence as DivergenceRpc, DivergenceServer};
use meridian_rpc::internal::journal_server::{Journal as JournalRpc, JournalServer};
use meridian_rpc::internal::{
    AppendBatch, AppendReplyBatch, CheckpointedRequest, CheckpointedResponse, Comparison, FeedBatch,
    FeedRequest, FenceRequest, FenceResponse, FetchRequest, FetchResponse, HoldRequest, HoldResponse,
    MeasureHoldsRequest, MeasureHoldsResponse, ReadRequest, ReadResponse, SlotHoldRequest, StateRequest,
    StateResponse, WatchBatch, WatchRequest,
};
use meridian_rpc::v1::ServiceStatus;
use meridian_rpc::{KvError, Service};
use meridian_types::limits::MAX_MESSAGE_BYTES;
use meridian_types::{Position, StreamId};
use tokio::sync::oneshot;
use tonic::service::RoutesBuilder;
use tonic::{Request, Response, Status, Streaming};

use crate::divergence::Divergence;
use crate::journal::Journal;

/// Serves one journal node.
#[derive(Clone)]
pub struct JournalService {
    pub(crate) journal: Arc<Journal>,
    pub(crate) divergence: Arc<Divergence>,
    pub(crate) activity: Activity,
}

impl Service for JournalService {
    fn role(&self) -> &'static str {
        crate::ROLE
    }

    fn disk_use(&self) -> DiskUse {
        DiskUse {
            stored_bytes: self.journal.log_bytes(),
            needed_bytes: 0,
        }
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        let server = JournalServer::new(self.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        routes.add_service(server);
        routes.add_service(DivergenceServer::new(self.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES));
        routes.add_service(CommitLogServer::new(self.clone()));
    }

    fn status(&self) -> ServiceStatus {
        let mut status = self.journal.status(crate::ROLE);
        status.figures.extend(self.divergence.figures());
        self.journal.stall.added_to(status)
    }

    fn is_ready(&self) -> bool {
        // A supervisor must not restart or replace a node for its quarantine.
        let runs = self.journal.check_serving().is_ok() || self.journal.has_diverged();
        runs && self.journal.stall.stalled_for().is_none()
    }
}

/// The error for callers of a node that failed or shut down.
fn stopped_status(journal: &Journal) -> Status {
    match journal.check_serving() {
        Err(error) => error.into(),
        Ok(()) => KvError::unavailable("the journal node is shutting down").into(),
    }
}

#[tonic::async_trait]
impl JournalRpc for JournalService {
    type AppendStream = BoxStream<'static, Result<AppendReplyBatch, Status>>;
    type ReadStream = BoxStream<'static, Result<ReadResponse, Status>>;
    type FeedStream = BoxStream<'static, Result<FeedBatch, Status>>;
    type WatchStream = BoxStream<'static, Result<WatchBatch, Status>>;

    async fn fence(&self, request: Request<FenceRequest>) -> Result<Response<FenceResponse>, Status> {
        let (sender, answer) = oneshot::channel();
        let stream = StreamId(request.get_ref().stream);
        self.divergence.compare_if_isolated().await;
        self.journal.check_undisputed(&[stream.0])?;
        if let Some(refused) = self.journal.fence(request.into_inner(), sender)? {
            return Ok(Response::new(refused));
        }
        // The sender is dropped if the node fails.
        let mut promise = answer.await.map_err(|_| stopped_status(&self.journal))??;
        let last = promise.last.map(Position::from).unwrap_or_default();
        (promise.voters, promise.voters_unknown) = self.journal.voters_at(stream, last);
        Ok(Response::new(promise))
    }

    async fn state(&self, request: Request<StateRequest>) -> Result<Response<StateResponse>, Status> {
        self.divergence.compare_if_isolated().await;
        self.journal.check_undisputed(&request.get_ref().streams)?;
        self.journal.check_serving()?;
        let (asked, limit) = (request.get_ref().streams.len(), self.journal.config().max_streams);
        check_limit("streams of one state request", asked, limit)?;
        Ok(Response::new(self.journal.state(request.get_ref())))
    }

    async fn append(
        &self,
        request: Request<Streaming<AppendBatch>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.journal.check_serving()?;
        let (batches, responder) = direct::accept(request);
        Ok(responder.respond(append::serve(self.clone(), batches)))
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let batches = read::serve(self.journal.clone(), request.get_ref())?;
        Ok(Responder::to(&request).respond(batches))
    }

    async fn feed(&self, request: Request<FeedRequest>) -> Result<Response<Self::FeedStream>, Status> {
        self.journal.check_serving()?;
        let batches = feed::serve(self.journal.clone(), request.get_ref())?;
        Ok(Responder::to(&request).respond(batches))
    }

    async fn checkpointed(
        &self,
        request: Request<CheckpointedRequest>,
    ) -> Result<Response<CheckpointedResponse>, Status> {
        self.divergence.compare_if_isolated().await;
        Ok(Response::new(self.journal.checkpointed(request.into_inner())?))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        self.journal.check_serving()?;
        let batches = watch::serve(self.journal.clone(), request.get_ref())?;
        Ok(Responder::to(&request).respond(batches))
    }
}

#[tonic::async_trait]
impl DivergenceRpc for JournalService {
    async fn compare(&self, request: Request<Comparison>) -> Result<Response<Comparison>, Status> {
        let answer = self.divergence.answer(request.into_inner()).await;
        // A node that stops has no histories, which must not count as empty logs.
        if self.journal.ended().is_cancelled() {
            return Err(stopped_status(&self.journal));
        }
        Ok(Response::new(answer))
    }
}

#[tonic::async_trait]
impl CommitLog for JournalService {
    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<FetchResponse>, Status> {
        if self.journal.stall.stalled_for().is_some() {
            // After an empty answer, the reader would wait for this node before it asks another
            // one.
            return Err(KvError::unavailable(
                "the disk of the journal node has stalled: run `kv-cli doctor`",
            )
            .into());
        }
        Ok(Response::new(self.journal.fetch_commits(request.get_ref())?))
    }

    async fn hold(&self, request: Request<HoldRequest>) -> Result<Response<HoldResponse>, Status> {
        self.journal.hold(request.into_inner())?;
        Ok(Response::new(HoldResponse {}))
    }

    async fn measure_holds(
        &self,
        request: Request<MeasureHoldsRequest>,
    ) -> Result<Response<MeasureHoldsResponse>, Status> {
        let holds = self.journal.measure_holds(&request.get_ref().needed_from);
        Ok(Response::new(holds))
    }

    async fn hold_for_slots(
        &self,
        request: Request<SlotHoldRequest>,
    ) -> Result<Response<HoldResponse>, Status> {
        self.journal.hold_for_slots(request.into_inner());
        Ok(Response::new(HoldResponse {}))
    }
}

//! The unary calls of the public interface.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http::Extensions;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::kv_server::Kv;
use meridian_rpc::v1::{
    AtomicRequest, AtomicResponse, BatchGetRequest, BatchGetResponse, BeginRequest, BeginResponse,
    ClearRangeRequest, ClearRangeResponse, CommitRequest, CommitResponse, DeleteRangeRequest,
    DeleteRangeResponse, DeleteRequest, ExecuteRequest, ExecuteResponse, ExpireRequest, ExpireResponse,
    GetRequest, GetResponse, KeySpan, LeaseRequest, LeaseResponse, OutcomeRequest, OutcomeResponse,
    PutRequest, RollbackRequest, RollbackResponse, SavepointRequest, ScanPage, ScanRequest, SessionRequest,
    SessionResponse, WatchRequest, WatchResponse, WriteResponse,
};
use meridian_rpc::{KvError, convert};
use meridian_types::CommitToken;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use crate::atomic::Atomic;
use crate::buffer::check_bound;
use crate::client::Client;
use crate::commit::CommitOptions;
use crate::execute::DEFAULT_ANSWER_BYTES;
use crate::processor::Processor;
use crate::retry::{call_deadline, deadline_in_ms, named_deadline};
use crate::scan::{Scan, ScanSpec, requested_range};
use crate::txn::{Committed, Txn};

/// The Kv service.
#[derive(Clone)]
pub(crate) struct KvService(pub(crate) Arc<Processor>);

/// The answer to a commit.
pub(crate) fn commit_response(
    processor: &Processor,
    txn: &Txn,
    committed: Committed,
    has_locker: bool,
) -> CommitResponse {
    // A home that was split or merged meanwhile does not have the locks any more.
    let unlocked = committed.token.home.filter(|_| has_locker).and_then(|home| {
        let map = processor.owners.map();
        // The copies of a lock at its mirrors end only when the client releases it (R36).
        map.unmirrored_keys(map.by_stream(home)?).map(KeySpan::from)
    });
    CommitResponse {
        unlocked,
        commit_timestamp: committed.commit.0,
        token: Some(committed.token.into()),
        trace: txn.trace(),
        repeated_keys: txn.repeated_keys(),
    }
}

/// Reads the token of an `Outcome` request.
pub(crate) fn outcome_token(request: &OutcomeRequest) -> KvResult<CommitToken> {
    let token = request.token.as_ref();
    CommitToken::try_from(token.ok_or_else(|| KvError::invalid("the request has no token"))?)
}

/// Reads and checks the range of a deletion.
pub(crate) fn delete_range_spec(request: DeleteRangeRequest) -> KvResult<ScanSpec> {
    check_bound(&request.start)?;
    check_bound(&request.end)?;
    Ok(ScanSpec {
        range: convert::range_from_bytes(request.start, request.end),
        ..ScanSpec::default()
    })
}

/// Deletes a range without reading it.
pub(crate) fn clear_range(txn: &Txn, request: ClearRangeRequest) -> KvResult<ClearRangeResponse> {
    let ClearRangeRequest {
        start, end, prefix, ..
    } = request;
    [&start, &end, &prefix]
        .into_iter()
        .try_for_each(|bound| check_bound(bound))?;
    txn.clear(requested_range(start, end, prefix))?;
    Ok(ClearRangeResponse {})
}

impl KvService {
    /// Applies a write or a savepoint change immediately. The answer contains the commit token as
    /// far as it is known.
    fn change(
        &self,
        handle: &[u8],
        extensions: &Extensions,
        change: impl FnOnce(&Txn) -> KvResult<()>,
    ) -> Result<Response<WriteResponse>, Status> {
        let txn = self.0.find(handle, extensions)?;
        change(&txn)?;
        Ok(Response::new(WriteResponse {
            token: Some(txn.token().into()),
        }))
    }

    /// Finds the transaction of a call that reads, and admits the call.
    fn admit<T>(
        &self,
        call: &Request<T>,
        handle: &[u8],
    ) -> KvResult<(Arc<Txn>, Instant, OwnedSemaphorePermit)> {
        let txn = self.0.find(handle, call.extensions())?;
        Ok((txn, call_deadline(call.metadata()), self.0.admit()?))
    }
}

/// The pages of a unary scan. Each is read when the client has room for it.
fn pages(
    processor: Arc<Processor>,
    scan: Scan,
    named: Option<Instant>,
) -> BoxStream<'static, Result<ScanPage, Status>> {
    stream::unfold(Some(scan), move |scan| {
        let processor = processor.clone();
        async move {
            let mut scan = scan?;
            // A scan may take long, so each page has its own deadline unless the client sets one
            // for the whole call.
            let deadline = named.unwrap_or_else(|| deadline_in_ms(0));
            let page = tokio::select! {
                biased;
                () = processor.closed.cancelled() => Err(KvError::unavailable("the node is shutting down")),
                page = scan.next_page(&processor, deadline) => page,
            };
            match page {
                Ok(page) => {
                    let rest = (!page.last).then_some(scan);
                    Some((Ok(page), rest))
                }
                Err(error) => Some((Err(Status::from(error)), None)),
            }
        }
    })
    .boxed()
}

#[tonic::async_trait]
impl Kv for KvService {
    type SessionStream = BoxStream<'static, Result<SessionResponse, Status>>;
    type ScanStream = BoxStream<'static, Result<ScanPage, Status>>;
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let client = Client::of(request.extensions());
        let (requests, responder) = meridian_rpc::direct::accept(request);
        let opened = crate::watch::open(self.0.clone(), client, requests)?;
        Ok(responder.respond(opened))
    }

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        crate::session::open(self.0.clone(), request)
    }

    async fn begin(&self, request: Request<BeginRequest>) -> Result<Response<BeginResponse>, Status> {
        self.0.check_ready()?;
        let client = Client::of(request.extensions());
        let txn = self.0.begin(request.get_ref(), &client)?;
        Ok(Response::new(self.0.begin_response(&txn)))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let (txn, deadline, _permit) = self.admit(&request, &request.get_ref().transaction)?;
        let GetRequest { key, for_update, .. } = request.into_inner();
        let issued = txn.issue_get(vec![key], for_update)?;
        Ok(Response::new(issued.run_one(&self.0, deadline).await?))
    }

    async fn batch_get(
        &self,
        request: Request<BatchGetRequest>,
    ) -> Result<Response<BatchGetResponse>, Status> {
        let (txn, deadline, _permit) = self.admit(&request, &request.get_ref().transaction)?;
        let BatchGetRequest { keys, for_update, .. } = request.into_inner();
        let issued = txn.issue_get(keys, for_update)?;
        Ok(Response::new(issued.run_batch(&self.0, deadline).await?))
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Result<Response<Self::ScanStream>, Status> {
        let named = named_deadline(request.metadata());
        let (_, extensions, request) = request.into_parts();
        let txn = self.0.find(&request.transaction, &extensions)?;
        let _permit = self.0.admit()?;
        let scan = txn.issue_scan(self.0.without_leases(ScanSpec::new(request)?))?;
        Ok(Response::new(pages(self.0.clone(), scan, named)))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<WriteResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let PutRequest {
            transaction,
            key,
            value,
        } = request;
        self.change(&transaction, &extensions, |txn| txn.write(key, Some(value)))
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Result<Response<WriteResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let DeleteRequest { transaction, key } = request;
        self.change(&transaction, &extensions, |txn| txn.write(key, None))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let (txn, deadline, _permit) = self.admit(&request, &request.get_ref().transaction)?;
        let request = request.into_inner();
        let deleted = self
            .0
            .delete_range(&txn, delete_range_spec(request)?, deadline)
            .await?;
        Ok(Response::new(DeleteRangeResponse { deleted }))
    }

    async fn clear_range(
        &self,
        request: Request<ClearRangeRequest>,
    ) -> Result<Response<ClearRangeResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let txn = self.0.find(&request.transaction, &extensions)?;
        Ok(Response::new(clear_range(&txn, request)?))
    }

    async fn atomic(&self, request: Request<AtomicRequest>) -> Result<Response<AtomicResponse>, Status> {
        let (txn, deadline, _permit) = self.admit(&request, &request.get_ref().transaction)?;
        let request = request.into_inner();
        txn.run_atomic(&self.0, Atomic::new(request)?, deadline).await?;
        Ok(Response::new(AtomicResponse {}))
    }

    async fn expire(&self, request: Request<ExpireRequest>) -> Result<Response<ExpireResponse>, Status> {
        let (txn, deadline, _permit) = self.admit(&request, &request.get_ref().transaction)?;
        let request = request.into_inner();
        self.0.expire(&txn, &[request], deadline).await?;
        Ok(Response::new(ExpireResponse {}))
    }

    async fn lease(&self, request: Request<LeaseRequest>) -> Result<Response<LeaseResponse>, Status> {
        let deadline = call_deadline(request.metadata());
        self.0.check_ready()?;
        let _permit = self.0.admit()?;
        let client = Client::of(request.extensions());
        let answer = self.0.lease(request.into_inner(), &client, deadline).await?;
        Ok(Response::new(answer))
    }

    async fn savepoint(&self, request: Request<SavepointRequest>) -> Result<Response<WriteResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let SavepointRequest { transaction, name } = request;
        self.change(&transaction, &extensions, |txn| txn.savepoint(name))
    }

    async fn rollback_to(
        &self,
        request: Request<SavepointRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let SavepointRequest { transaction, name } = request;
        self.change(&transaction, &extensions, |txn| txn.rollback_to(&name))
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Result<Response<CommitResponse>, Status> {
        let deadline = call_deadline(request.metadata());
        let txn = self
            .0
            .find(&request.get_ref().transaction, request.extensions())?;
        // No admission check: refusing a commit would waste the work already done. Adjudicators
        // refuse commits when they are overloaded.
        let options = CommitOptions::new(request.into_inner(), false);
        let has_locker = options.locker().is_some();
        let committed = self.0.commit(&txn, Vec::new(), options, deadline).await?;
        Ok(Response::new(commit_response(
            &self.0, &txn, committed, has_locker,
        )))
    }

    async fn rollback(
        &self,
        request: Request<RollbackRequest>,
    ) -> Result<Response<RollbackResponse>, Status> {
        self.0
            .find(&request.get_ref().transaction, request.extensions())?
            .rollback()?;
        Ok(Response::new(RollbackResponse {}))
    }

    async fn execute(&self, request: Request<ExecuteRequest>) -> Result<Response<ExecuteResponse>, Status> {
        let deadline = call_deadline(request.metadata());
        self.0.check_ready()?;
        let _permit = self.0.admit()?;
        let client = Client::of(request.extensions());
        let mut request = request.into_inner();
        let executed = self
            .0
            .execute(&mut request, &client, DEFAULT_ANSWER_BYTES, deadline);
        Ok(Response::new(executed.await?))
    }

    async fn outcome(&self, request: Request<OutcomeRequest>) -> Result<Response<OutcomeResponse>, Status> {
        let deadline = call_deadline(request.metadata());
        let token = outcome_token(request.get_ref())?;
        let _permit = self.0.admit()?;
        Ok(Response::new(self.0.outcome(token, deadline).await?))
    }
}

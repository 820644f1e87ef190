//! A fake owner whose answers a test controls.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{Stream, StreamExt, TryStreamExt};
use meridian_rpc::closure_streams::CloseNow;
use meridian_rpc::direct::Messages;
use meridian_rpc::internal::adjudicator_server::Adjudicator;
use meridian_rpc::internal::closures_server::Closures;
use meridian_rpc::internal::{
    AttemptQuery, CloseThroughRequest, CloseThroughResponse, Closure, DecideBatch, DecisionBatch,
    LocateRequest, LocateResponse, OutcomeAnswer, OutcomeQuery, StreamLsn,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use crate::journal::{Fact, Log};

/// How an owner answers a request to close.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Manner {
    /// Closes as requested, and sends the closed timestamp to the journal too, as periodic closing
    /// soon would.
    Closes,
    /// Closes as requested, but only answers the caller.
    Answers,
    /// Does not answer.
    Waits,
    /// Cannot close beyond this timestamp yet.
    OnlyThrough(u64),
    /// Reports that it has closed the range, but the closed timestamp is lost.
    Loses,
    /// Names another owner.
    Deposed(&'static str),
    /// Fails.
    Fails,
}

/// One adjudicator.
#[derive(Clone)]
pub struct FakeOwner {
    pub name: &'static str,
    pub log: Log,
    pub manner: Arc<watch::Sender<Manner>>,
    pub asked: Arc<Mutex<Vec<u64>>>,
    /// The journal node that the last request named.
    pub read_through: Arc<Mutex<String>>,
    under_way: Arc<AtomicU64>,
    pub max_in_flight: Arc<AtomicU64>,
    /// How many streams of requests were opened, and how many requests came on them.
    pub streamed: Arc<Mutex<(u64, u64)>>,
    /// The answer of its shortcut.
    pub at_once: Arc<Mutex<Option<CloseThroughResponse>>>,
}

impl FakeOwner {
    pub fn new(name: &'static str, log: Log) -> Self {
        Self {
            name,
            log,
            manner: Arc::new(watch::Sender::new(Manner::Closes)),
            asked: Arc::default(),
            read_through: Arc::default(),
            under_way: Arc::default(),
            max_in_flight: Arc::default(),
            streamed: Arc::default(),
            at_once: Arc::default(),
        }
    }

    pub fn asked(&self) -> Vec<u64> {
        self.asked.lock().clone()
    }
}

#[tonic::async_trait]
impl Closures for FakeOwner {
    type CloseThroughStream = Messages<CloseThroughResponse>;

    async fn close_through(
        &self,
        request: Request<Streaming<CloseThroughRequest>>,
    ) -> Result<Response<Self::CloseThroughStream>, Status> {
        self.streamed.lock().0 += 1;
        let owner = self.clone();
        let answers = request.into_inner().and_then(move |request| {
            owner.streamed.lock().1 += 1;
            let owner = owner.clone();
            async move {
                let answer = Adjudicator::close_through(&owner, Request::new(request)).await;
                answer.map(Response::into_inner)
            }
        });
        let at_once = self.at_once.clone();
        let shortcut: CloseNow = Arc::new(move |_| at_once.lock().clone());
        let mut response = Response::new(answers.boxed());
        response.extensions_mut().insert(shortcut);
        Ok(response)
    }
}

#[tonic::async_trait]
impl Adjudicator for FakeOwner {
    type DecideStream = Pin<Box<dyn Stream<Item = Result<DecisionBatch, Status>> + Send>>;

    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<LocateResponse>, Status> {
        Ok(Response::new(LocateResponse {
            stream: request.into_inner().stream,
            owner: self.name.to_owned(),
            epoch: 1,
        }))
    }

    async fn close_through(
        &self,
        request: Request<CloseThroughRequest>,
    ) -> Result<Response<CloseThroughResponse>, Status> {
        let CloseThroughRequest {
            stream,
            timestamp: asked,
            journal,
            ..
        } = request.into_inner();
        self.asked.lock().push(asked);
        *self.read_through.lock() = journal;
        let under_way = self.under_way.fetch_add(1, Ordering::SeqCst) + 1;
        self.max_in_flight.fetch_max(under_way, Ordering::SeqCst);
        let mut changes = self.manner.subscribe();
        let manner = changes
            .wait_for(|manner| *manner != Manner::Waits)
            .await
            .unwrap()
            .clone();
        self.under_way.fetch_sub(1, Ordering::SeqCst);
        let mut response = CloseThroughResponse::default();
        let x = match manner {
            Manner::Fails => return Err(Status::unavailable("owner failed")),
            Manner::Deposed(owner) => {
                response.owner = owner.to_owned();
                response.epoch = 2;
                response.not_owner = true;
                return Ok(Response::new(response));
            }
            Manner::OnlyThrough(x) => x.min(asked),
            _ => asked,
        };
        response.closed = x;
        if manner != Manner::Loses {
            let after = StreamLsn {
                stream,
                lsn: self.log.last_lsn(),
            };
            response.closure = Some(Closure {
                range: stream,
                epoch: 1,
                closed: x,
                after: vec![after],
            });
        }
        if !matches!(manner, Manner::Loses | Manner::Answers) {
            self.log.push(Fact::Closed {
                range: stream,
                x,
                after: self.log.last_lsn(),
            });
        }
        Ok(Response::new(response))
    }

    async fn decide(
        &self,
        _: Request<Streaming<DecideBatch>>,
    ) -> Result<Response<Self::DecideStream>, Status> {
        Err(Status::unimplemented("not played in these tests"))
    }

    async fn outcome(&self, _: Request<OutcomeQuery>) -> Result<Response<OutcomeAnswer>, Status> {
        Err(Status::unimplemented("not played in these tests"))
    }

    async fn attempt_outcome(&self, _: Request<AttemptQuery>) -> Result<Response<OutcomeAnswer>, Status> {
        Err(Status::unimplemented("not played in these tests"))
    }
    async fn ready(
        &self,
        _: Request<meridian_rpc::internal::ReadyRequest>,
    ) -> Result<Response<meridian_rpc::internal::ReadyResponse>, Status> {
        Err(Status::unimplemented("not asked in these tests"))
    }

    async fn hand_over(
        &self,
        _: Request<Streaming<meridian_rpc::internal::HandOverPart>>,
    ) -> Result<Response<meridian_rpc::internal::HandOverAnswer>, Status> {
        Err(Status::unimplemented("not asked in these tests"))
    }

    async fn exchange(
        &self,
        _: Request<Streaming<meridian_rpc::internal::ExchangeBatch>>,
    ) -> Result<Response<meridian_rpc::internal::ExchangeEnd>, Status> {
        Err(Status::unimplemented("not asked by storage nodes"))
    }

    async fn raise_floor(
        &self,
        _: Request<meridian_rpc::internal::RaiseFloorRequest>,
    ) -> Result<Response<meridian_rpc::internal::RaiseFloorResponse>, Status> {
        Err(Status::unimplemented("not asked by storage nodes"))
    }
}

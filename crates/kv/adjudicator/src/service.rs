//! The RPCs of an adjudicator, and its status.

mod range_map;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt};
use meridian_protocol::adjudication::HandedOver;
use meridian_rpc::batch::Batches;
use meridian_rpc::carry;
use meridian_rpc::direct::Messages;
use meridian_rpc::error::KvError;
use meridian_rpc::figure;
use meridian_rpc::guard::caller_region;
use meridian_rpc::internal::adjudicator_server::{Adjudicator, AdjudicatorServer};
use meridian_rpc::internal::closures_server::{Closures, ClosuresServer};
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::internal::{
    AttemptQuery, CloseThroughRequest, CloseThroughResponse, DecideBatch, Decision, DecisionBatch,
    ExchangeBatch, ExchangeEnd, HandOverAnswer, HandOverPart, LocateRequest, LocateResponse, OutcomeAnswer,
    OutcomeQuery, RaiseFloorRequest, RaiseFloorResponse, ReadyRequest, ReadyResponse,
};
use meridian_rpc::v1::{OwnedRangeStatus, ServiceStatus};
use meridian_rpc::{Service, convert, direct, meta};
use meridian_types::{
    Attempt, CommitToken, Lsn, NodeName, RangeId, StreamId, Stripes, Timestamp, limits, millis,
};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::service::RoutesBuilder;
use tonic::{Request, Response, Status, Streaming};

use meridian_rpc::internal::meta_server::MetaServer;

use crate::context::Context;
use crate::handover_parts::Assembly;
use crate::log_ahead::in_words;
use crate::registry::{Registry, StreamHandle};
use crate::request::{AttemptQuestion, CloseQuestion, Question};
use crate::{connection, exchange};

/// The service's role, as status and errors name it.
pub const ROLE: &str = "adjudicator";

/// The limit on answers in one message.
const MAX_ANSWERS: usize = 512;
/// The limit on votes in a handover, in bytes, in addition to the recent writes.
const VOTE_BYTES: usize = 128 << 20;
/// The same for packed locks.
const PACKED_LOCK_BYTES: usize = 512 << 20;
/// How long a question may wait for a takeover. Then the caller has to ask again.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(1_800);

/// Serves the RPCs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AdjudicatorService {
    pub(crate) ctx: Arc<Context>,
    pub(crate) registry: Arc<Registry>,
}

impl AdjudicatorService {
    pub(crate) fn stream(&self, stream: u64) -> Result<Arc<StreamHandle>, Status> {
        self.registry
            .stream(StreamId(stream))
            .ok_or_else(|| KvError::invalid(format!("stream {stream} is not in the range map")).into())
    }

    /// Sends a question to a stream's task; `None` without an answer in time.
    pub(crate) async fn ask<T>(
        &self,
        stream: &StreamHandle,
        question: impl FnOnce(oneshot::Sender<T>) -> Question,
    ) -> Result<Option<T>, Status> {
        let (reply, answer) = oneshot::channel();
        match stream.questions.try_send(question(reply)) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                let what = "too many questions wait for an answer";
                return Err(KvError::overloaded(what, Duration::from_millis(50)).into());
            }
            Err(TrySendError::Closed(_)) => {
                return Err(KvError::unavailable("this adjudicator is shutting down").into());
            }
        }
        Ok(tokio::time::timeout(QUESTION_TIMEOUT, answer)
            .await
            .ok()
            .and_then(Result::ok))
    }

    /// R15: asks the stream's owner for a closed timestamp.
    async fn close(&self, request: CloseThroughRequest) -> Result<CloseThroughResponse, Status> {
        let CloseThroughRequest {
            stream,
            timestamp,
            journal,
            applied,
            follower,
        } = request;
        let handle = self.stream(stream)?;
        let question = CloseQuestion {
            at: Timestamp(timestamp),
            journal: NodeName(journal),
            applied: Lsn(applied),
            follower: NodeName(follower),
        };
        let question = |reply| Question::CloseThrough(question, reply);
        match self.ask(&handle, question).await? {
            Some(answer) => Ok(answer),
            None => Err(KvError::unavailable(format!("stream {stream} has no owner yet")).into()),
        }
    }

    /// How long it takes until the clock has passed the end of every log; `None` if no log is
    /// ahead.
    fn ahead(&self) -> Option<Duration> {
        let handles = self.registry.streams();
        handles.iter().filter_map(|(_, handle)| handle.ahead.left()).max()
    }

    /// The stream's owner as far as this process knows without asking others: itself, or the node
    /// to which it has just handed the stream over.
    fn locate_passively(&self, handle: &StreamHandle, stream: u64) -> LocateResponse {
        let successor = handle.successor.lock();
        if let Some((successor, until)) = successor.as_ref()
            && Instant::now() < *until
        {
            return LocateResponse {
                stream,
                owner: successor.node.0.clone(),
                epoch: successor.epoch.0,
            };
        }
        // While this process reads the log for a takeover it counts as the owner: another candidate
        // would have to read as much, and could be interrupted in the same way.
        let fenced_epoch = handle.fenced_epoch.load(Ordering::Relaxed);
        let status = handle.status.lock();
        let owner = match status.role == OWNER || fenced_epoch > 0 {
            true => self.ctx.env.node.0.clone(),
            false => String::new(),
        };
        LocateResponse {
            stream,
            owner,
            epoch: status.epoch.max(fenced_epoch),
        }
    }
}

/// [`OwnedRangeStatus::role`] of an owner that serves.
const OWNER: &str = "owner";

#[tonic::async_trait]
impl Adjudicator for AdjudicatorService {
    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<LocateResponse>, Status> {
        let LocateRequest { stream, passive } = request.into_inner();
        let handle = self.stream(stream)?;
        handle.ahead.check()?;
        self.ctx.env.network.check_reaches_journal()?;
        if passive {
            return Ok(Response::new(self.locate_passively(&handle, stream)));
        }
        let answer = self.ask(&handle, Question::Locate).await?;
        handle.ahead.check()?;
        Ok(Response::new(answer.unwrap_or(LocateResponse {
            stream,
            ..LocateResponse::default()
        })))
    }

    type DecideStream = Pin<Box<dyn Stream<Item = Result<DecisionBatch, Status>> + Send>>;

    async fn decide(
        &self,
        request: Request<Streaming<DecideBatch>>,
    ) -> Result<Response<Self::DecideStream>, Status> {
        let region = caller_region(request.metadata().as_ref()).to_owned();
        let (requests, responder) = direct::accept(request);
        let (answers, queue) = mpsc::channel(self.ctx.config.connection_requests);
        let (ctx, registry) = (self.ctx.clone(), self.registry.clone());
        let (requests, shortcut) = connection::with_shortcut(&ctx, &registry, requests);
        carry::spawn(connection::run(ctx, registry, requests, answers, region));
        let size = |_: &Decision| 1;
        let batches = Batches::new(queue, MAX_ANSWERS, MAX_ANSWERS, size);
        let replies = batches.map(|decisions| Ok(DecisionBatch { decisions }));
        Ok(responder.respond_with(replies.boxed(), shortcut))
    }

    async fn close_through(
        &self,
        request: Request<CloseThroughRequest>,
    ) -> Result<Response<CloseThroughResponse>, Status> {
        self.close(request.into_inner()).await.map(Response::new)
    }

    async fn outcome(&self, request: Request<OutcomeQuery>) -> Result<Response<OutcomeAnswer>, Status> {
        let query = request.into_inner();
        let handle = self.stream(query.stream)?;
        let token = CommitToken {
            txn: convert::txn_id(&query.txn)?,
            start: Timestamp(query.start),
            home: (!query.home_unknown).then_some(StreamId(query.stream)),
        };
        let answer = self.ask(&handle, |reply| Question::Outcome(token, reply)).await?;
        Ok(Response::new(answer.unwrap_or_else(pending)))
    }

    async fn attempt_outcome(
        &self,
        request: Request<AttemptQuery>,
    ) -> Result<Response<OutcomeAnswer>, Status> {
        let query = request.into_inner();
        let name = query
            .attempt
            .as_ref()
            .ok_or_else(|| KvError::invalid("the attempt is not named"))?;
        let attempt = Attempt::try_from(name)?;
        let handle = self.stream(attempt.home.0)?;
        let question = AttemptQuestion {
            attempt,
            start: Timestamp(query.start),
            give_up: query.give_up,
            any_attempt: query.any_attempt,
        };
        let question = |reply| Question::AttemptOutcome(question, reply);
        let answer = self.ask(&handle, question).await?;
        Ok(Response::new(answer.unwrap_or_else(pending)))
    }

    async fn exchange(
        &self,
        request: Request<Streaming<ExchangeBatch>>,
    ) -> Result<Response<ExchangeEnd>, Status> {
        let mut batches = request.into_inner();
        loop {
            let batch = tokio::select! {
                biased;
                () = self.ctx.shutdown.cancelled() => None,
                batch = batches.message() => batch?,
            };
            let Some(batch) = batch else {
                return Ok(Response::new(ExchangeEnd {}));
            };
            for message in batch.messages {
                if !exchange::deliver(&self.registry, message) {
                    return Err(KvError::unavailable("this adjudicator is shutting down").into());
                }
            }
        }
    }

    async fn raise_floor(
        &self,
        request: Request<RaiseFloorRequest>,
    ) -> Result<Response<RaiseFloorResponse>, Status> {
        let RaiseFloorRequest { stream, floor } = request.into_inner();
        let handle = self.stream(stream)?;
        let question = |reply| Question::RaiseFloor(Timestamp(floor), reply);
        match self.ask(&handle, question).await? {
            Some(answer) => Ok(Response::new(answer)),
            None => Err(KvError::unavailable(format!("stream {stream} has no owner yet")).into()),
        }
    }

    async fn ready(&self, request: Request<ReadyRequest>) -> Result<Response<ReadyResponse>, Status> {
        let stream = request.into_inner().stream;
        let is_known = self.stream(stream).is_ok();
        // The stream may be handed over soon.
        self.ctx.journals.connect(self.ctx.replicas(StreamId(stream)));
        let nearest = self.ctx.nearest_voter(StreamId(stream));
        let is_connected = self.registry.is_connected(nearest);
        Ok(Response::new(ReadyResponse {
            ready: is_known && is_connected && self.is_ready(),
            journal: self.ctx.journals.name(nearest).0,
        }))
    }

    async fn hand_over(
        &self,
        request: Request<Streaming<HandOverPart>>,
    ) -> Result<Response<HandOverAnswer>, Status> {
        let handed = self.assemble(request.into_inner()).await?;
        let handle = self.stream(handed.stream.0)?;
        if handed.is_sealed {
            self.ctx.inheritance.keep(Arc::new(handed));
            return Ok(Response::new(HandOverAnswer { accepted: true }));
        }
        let question = |reply| Question::HandOver(Arc::new(handed), reply);
        let answer = self.ask(&handle, question).await?;
        Ok(Response::new(answer.unwrap_or_default()))
    }
}

#[tonic::async_trait]
impl Closures for AdjudicatorService {
    type CloseThroughStream = Messages<CloseThroughResponse>;

    async fn close_through(
        &self,
        request: Request<Streaming<CloseThroughRequest>>,
    ) -> Result<Response<Self::CloseThroughStream>, Status> {
        let (requests, responder) = direct::accept(request);
        let service = self.clone();
        let answers = requests.and_then(move |request| {
            let service = service.clone();
            async move { service.close(request).await }
        });
        // An idle stream must not delay the end of the process.
        let shutdown = self.ctx.shutdown.clone().cancelled_owned();
        Ok(responder.respond_with(answers.take_until(shutdown).boxed(), self.registry.shortcut()))
    }
}

impl AdjudicatorService {
    /// Puts the parts of a handover together. Refuses more than [`VOTE_BYTES`] in addition to the
    /// recent writes.
    async fn assemble(&self, mut parts: Streaming<HandOverPart>) -> Result<HandedOver, Status> {
        let max_bytes = self
            .ctx
            .config
            .recent_bytes
            .saturating_add(VOTE_BYTES + PACKED_LOCK_BYTES);
        let mut assembly = Assembly::default();
        while let Some(part) = parts.message().await? {
            if let Some(whole) = assembly.add(part, max_bytes)? {
                return Ok(whole);
            }
        }
        Err(KvError::invalid("the state that was handed over is incomplete").into())
    }
}

fn pending() -> OutcomeAnswer {
    OutcomeAnswer {
        outcome: Outcome::Pending.into(),
        ..OutcomeAnswer::default()
    }
}

impl Service for AdjudicatorService {
    fn role(&self) -> &'static str {
        ROLE
    }

    fn register(&self, routes: &mut RoutesBuilder) {
        let server = AdjudicatorServer::new(self.clone())
            .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
            .max_encoding_message_size(limits::MAX_MESSAGE_BYTES);
        routes.add_service(server);
        routes.add_service(ClosuresServer::new(self.clone()));
        routes.add_service(MetaServer::new(self.clone()));
    }

    fn status(&self) -> ServiceStatus {
        let handles = self.registry.streams();
        // The meta stream has no range: only its owner shows it, after the others.
        // A map that exists only in the configuration has no owner to show.
        let is_stored = self.ctx.map.borrow().version > meridian_types::RangeMap::CONFIGURED;
        let is_shown = |status: &OwnedRangeStatus| {
            status.stream != StreamId::META.0 || (status.role == OWNER && is_stored)
        };
        let map = self.ctx.map.borrow().clone();
        let status_of = |(_, handle): &(StreamId, Arc<StreamHandle>)| {
            let status = handle.status.lock().clone();
            OwnedRangeStatus {
                load: handle.meter.by_region(),
                pinned: map.balance.pinned.contains(&RangeId(status.range)),
                ..status
            }
        };
        let mut ranges: Vec<OwnedRangeStatus> = handles.iter().map(status_of).filter(is_shown).collect();
        ranges.sort_by_key(|status| (status.stream == StreamId::META.0, status.stream));
        let queued: usize = handles
            .iter()
            .map(|(_, handle)| handle.commits.max_capacity() - handle.commits.capacity())
            .sum();
        let ahead = self.ahead();
        let state = match ahead {
            _ if self.ctx.shutdown.is_cancelled() => "draining".to_owned(),
            Some(left) => format!("waits: the log is {} ahead of its clock", in_words(left)),
            None if !self.registry.knows_logs() => "waits for a majority of the journal nodes".to_owned(),
            None => "ready".to_owned(),
        };
        let ahead_ms = ahead.map_or(0, millis);
        let figures = [
            (figure::QUEUED_REQUESTS, queued as u64),
            ("log_ahead_ms", ahead_ms),
            (
                "checked_keys",
                handles
                    .iter()
                    .map(|(_, handle)| handle.meter.checked_keys())
                    .sum(),
            ),
        ];
        let stripes = map.entries.iter().filter_map(|range| {
            let stripes = range.set.spans().first()?.stripes;
            let byte = (1..=u8::MAX).find(|byte| stripes != Stripes::ALL && stripes.contains(&[*byte]))?;
            Some((format!("{}{}", figure::STRIPE_OF, range.stream.0), byte.into()))
        });
        let figures = figures.into_iter().map(|(name, value)| (name.to_owned(), value));
        ServiceStatus {
            role: ROLE.to_owned(),
            state,
            ranges,
            balancer_log: meta::balancer_log(&map),
            round_trips_ns: self.ctx.round_trips.by_name(&self.ctx.journals),
            figures: figures.chain(stripes).collect(),
            ..ServiceStatus::default()
        }
    }

    /// A standby is ready too: it can take over.
    fn is_ready(&self) -> bool {
        !self.ctx.shutdown.is_cancelled() && self.registry.knows_logs() && self.ahead().is_none()
    }
}

//! Calls to adjudicators. Commit attempts, prepares and requests for locks share one stream per
//! node; questions about outcomes are single calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use meridian_rpc::direct::Shortcut;
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::{
    AttemptQuery, DecideBatch, DecideRequest, LocateRequest, OutcomeAnswer, OutcomeQuery, PrepareRequest,
    RangeLockRequest, decision,
};
use meridian_rpc::timeout::answer_within;
use meridian_rpc::v1::LockResponse;
use meridian_rpc::{Network, Transport, direct};
use meridian_types::{NodeName, StreamId, limits};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::delays::Delays;
use crate::mux::{CallError, Mux, MuxLimits, Opened, Outgoing, Protocol};
use crate::retry::Retry;

/// Timeout of a call that only measures the round trip.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);

/// The stream `Adjudicator.Decide`.
struct Decide;

/// The messages sent over it. Boxed, because each future of a call would have room for a copy.
pub(crate) enum DecideMessage {
    Decide(Box<DecideRequest>),
    Prepare(Box<PrepareRequest>),
    Lock(Box<RangeLockRequest>),
}

impl Protocol for Decide {
    type Request = DecideMessage;
    type Reply = Option<decision::Result>;

    fn set_id(request: &mut DecideMessage, id: u64) {
        match request {
            DecideMessage::Decide(request) => request.id = id,
            DecideMessage::Prepare(request) => request.id = id,
            DecideMessage::Lock(request) => request.id = id,
        }
    }

    fn id(request: &DecideMessage) -> u64 {
        match request {
            DecideMessage::Decide(request) => request.id,
            DecideMessage::Prepare(request) => request.id,
            DecideMessage::Lock(request) => request.id,
        }
    }

    fn size(request: &DecideMessage) -> usize {
        match request {
            DecideMessage::Decide(request) => request.encoded_len(),
            DecideMessage::Prepare(request) => request.encoded_len(),
            DecideMessage::Lock(request) => request.encoded_len(),
        }
    }

    fn is_answer(reply: &Self::Reply) -> bool {
        !matches!(reply, Some(decision::Result::Decided(_)))
    }

    fn open(
        transport: Transport,
        requests: Outgoing<DecideMessage>,
    ) -> BoxFuture<'static, Result<Opened<Self>, Status>> {
        let batches = requests.map(|messages| {
            let mut batch = DecideBatch::default();
            let commits = messages
                .iter()
                .filter(|message| matches!(message, DecideMessage::Decide(_)));
            batch.requests.reserve_exact(commits.count());
            for message in messages {
                match message {
                    DecideMessage::Decide(request) => batch.requests.push(*request),
                    DecideMessage::Prepare(request) => batch.prepares.push(*request),
                    DecideMessage::Lock(request) => batch.locks.push(*request),
                }
            }
            batch
        });
        let request = direct::request(batches.boxed());
        async move {
            let response = client(transport).decide(request).await?;
            let shortcut = direct::shortcut(&response).map(for_locks);
            let replies = direct::replies(response);
            let replies = replies.map(|batch| {
                let decisions = batch?.decisions.into_iter();
                Ok(decisions.map(|decision| (decision.id, decision.result)).collect())
            });
            Ok(Opened {
                incoming: replies.boxed(),
                shortcut,
            })
        }
        .boxed()
    }
}

/// The shortcut of an adjudicator of this process, which only grants locks.
fn for_locks(
    lock_now: Shortcut<RangeLockRequest, LockResponse>,
) -> Shortcut<DecideMessage, Option<decision::Result>> {
    Arc::new(move |message| match message {
        DecideMessage::Lock(request) => Some(Some(decision::Result::Locked(lock_now(request)?))),
        DecideMessage::Decide(_) | DecideMessage::Prepare(_) => None,
    })
}

/// A question about an outcome.
#[derive(Clone)]
pub(crate) enum Question {
    /// About one attempt, or any. Bars nothing.
    Attempt(AttemptQuery),
    /// About any attempt in a retired stream.
    Retired(AttemptQuery),
    /// Bars the transaction if it has not committed.
    Transaction(OutcomeQuery),
}

/// All adjudicators that this node has called.
pub(crate) struct Adjudicators {
    network: Network,
    limits: MuxLimits,
    retry: Retry,
    shutdown: CancellationToken,
    outcome_attempt: Duration,
    pub(crate) delays: Delays,
    streams: Mutex<BTreeMap<NodeName, Arc<Mux<Decide>>>>,
}

impl Adjudicators {
    pub(crate) fn new(
        network: Network,
        limits: MuxLimits,
        retry: Retry,
        shutdown: CancellationToken,
        outcome_attempt: Duration,
    ) -> Self {
        Self {
            network,
            limits,
            retry,
            shutdown,
            outcome_attempt,
            delays: Delays::default(),
            streams: Mutex::default(),
        }
    }

    /// Sends a commit attempt to `node`, the home's owner. `early` receives the decision before the
    /// final answer.
    pub(crate) async fn decide(
        &self,
        node: &NodeName,
        request: Box<DecideRequest>,
        deadline: Instant,
        early: oneshot::Sender<Option<decision::Result>>,
    ) -> Result<Option<decision::Result>, CallError> {
        let request = DecideMessage::Decide(request);
        self.stream(node)
            .call_with(request, deadline, Some(early), true)
            .await
    }

    /// Sends `node` the part of an attempt that touches its range.
    pub(crate) async fn prepare(
        &self,
        node: &NodeName,
        request: PrepareRequest,
        deadline: Instant,
    ) -> Result<Option<decision::Result>, CallError> {
        self.stream(node)
            .call(DecideMessage::Prepare(Box::new(request)), deadline)
            .await
    }

    /// Sends `node` a request about the locks of one of its ranges.
    pub(crate) async fn lock(
        &self,
        node: &NodeName,
        request: RangeLockRequest,
        deadline: Instant,
    ) -> Result<Option<decision::Result>, CallError> {
        let (stream, message) = (self.stream(node), DecideMessage::Lock(Box::new(request)));
        if let Some(answer) = stream.shortcut_in_order().and_then(|lock_now| lock_now(&message)) {
            return Ok(answer);
        }
        stream.call(message, deadline).await
    }

    /// Like [`Self::lock`], but its first poll puts the request into the stream, or fails.
    pub(crate) async fn lock_at_once(
        &self,
        node: &NodeName,
        request: RangeLockRequest,
        deadline: Instant,
    ) -> Result<Option<decision::Result>, CallError> {
        self.stream(node)
            .call_with(DecideMessage::Lock(Box::new(request)), deadline, None, false)
            .await
    }

    /// Measures the round trip to `node` in the background, at most every few seconds.
    pub(crate) fn measure(self: &Arc<Self>, node: &NodeName, stream: StreamId) {
        let begun = Instant::now();
        if !self.delays.is_due(node, begun) {
            return;
        }
        let (adjudicators, node) = (self.clone(), node.clone());
        tokio::spawn(async move {
            let mut client = client(adjudicators.network.transport(&node));
            let question = LocateRequest {
                stream: stream.0,
                passive: true,
            };
            let asked = answer_within(MEASURE_TIMEOUT, &node, client.locate(question));
            if asked.await.is_some() {
                adjudicators.delays.note(&node, begun.elapsed());
            }
        });
    }

    fn stream(&self, node: &NodeName) -> Arc<Mux<Decide>> {
        let mut streams = self.streams.lock();
        if let Some(stream) = streams.get(node) {
            return stream.clone();
        }
        let transport = self.network.transport(node);
        let stream = Mux::new(transport, self.limits, self.retry.clone(), self.shutdown.clone());
        streams.insert(node.clone(), stream.clone());
        stream
    }

    /// Asks `node` about an outcome.
    pub(crate) async fn ask(
        &self,
        node: &NodeName,
        question: Question,
        deadline: Instant,
    ) -> Result<OutcomeAnswer, String> {
        let mut client = client(self.network.transport(node));
        let call = async move {
            match question {
                Question::Attempt(query) | Question::Retired(query) => client.attempt_outcome(query).await,
                Question::Transaction(query) => client.outcome(query).await,
            }
        };
        let deadline = deadline.min(Instant::now() + self.outcome_attempt);
        match tokio::time::timeout_at(deadline, call).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(format!("{node}: {}", status.message())),
            Err(_) => Err(format!("{node} did not answer in time")),
        }
    }
}

fn client(transport: Transport) -> AdjudicatorClient<Transport> {
    AdjudicatorClient::new(transport)
        .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
        .max_encoding_message_size(limits::MAX_MESSAGE_BYTES)
}

//! Messages between adjudicators: votes, and decisions about attempts. Each process keeps one link
//! to each other one.
//!
//! ```text
//! stream task ──ExchangeMessage──> queue ──ExchangeBatch──> the other process ──> its stream task
//! ```
//! Messages get no answers and are not repeated: an adjudicator that misses one asks for the
//! outcome, or aborts the attempt. A link opens with the first message.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use meridian_rpc::batch::Batches;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::adjudicator_client::AdjudicatorClient;
use meridian_rpc::internal::{ExchangeBatch, ExchangeMessage};
use meridian_rpc::{Backoff, Env};
use meridian_types::{NodeName, StreamId, limits};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::peer_message::PeerMessage;
use crate::registry::Registry;

/// Messages that may wait for one process. More are dropped.
const QUEUE_MESSAGES: usize = 8_192;
/// Messages, and bytes, that one batch on the wire carries at most.
const BATCH_MESSAGES: usize = 512;
const BATCH_BYTES: usize = 1 << 20;
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The links of this process to the other adjudicators.
pub(crate) struct Exchange {
    env: Env,
    registry: Arc<Registry>,
    queues: Mutex<BTreeMap<NodeName, mpsc::Sender<ExchangeMessage>>>,
}

impl Exchange {
    /// No links yet.
    pub(crate) fn new(env: Env, registry: Arc<Registry>) -> Self {
        Self {
            env,
            registry,
            queues: Mutex::default(),
        }
    }

    /// Sends a message to a node, which may be this one. The message may get lost; it does if the
    /// map does not name the node.
    pub(crate) fn send(&self, node: &NodeName, message: ExchangeMessage) {
        if *node == self.env.node {
            deliver(&self.registry, message);
            return;
        }
        let sent = match self.queues.lock().get(node) {
            Some(queue) => queue.try_send(message).is_ok(),
            None => false,
        };
        if !sent {
            tracing::debug!(%node, "a message to another adjudicator was dropped");
        }
    }

    /// The task that keeps the link to `node`; `None` if there is one already. It ends when `stop`
    /// is cancelled.
    pub(crate) fn link(
        &self,
        node: &NodeName,
        stop: &CancellationToken,
    ) -> Option<impl Future<Output = ()> + Send + 'static> {
        let mut queues = self.queues.lock();
        if *node == self.env.node || queues.contains_key(node) {
            return None;
        }
        let (sender, queue) = mpsc::channel(QUEUE_MESSAGES);
        queues.insert(node.clone(), sender);
        let (link, stop) = (run(self.env.clone(), node.clone(), queue), stop.clone());
        Some(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = link => {}
            }
        })
    }
}

/// Hands a message to its stream's task. `false` if the task has ended, because the process shuts
/// down.
pub(crate) fn deliver(registry: &Registry, message: ExchangeMessage) -> bool {
    let stream = StreamId(message.to_stream);
    let Some(handle) = registry.stream(stream) else {
        tracing::debug!(%stream, "a message for a stream that is not here");
        return true;
    };
    let message = match PeerMessage::try_from(message) {
        Ok(message) => message,
        Err(error) => {
            tracing::warn!(%stream, %error, "a message of another adjudicator cannot be read");
            return true;
        }
    };
    match handle.peer_messages.try_send(message) {
        Ok(()) => true,
        Err(TrySendError::Full(_)) => {
            tracing::debug!(%stream, "too many messages of other adjudicators wait; one was dropped");
            true
        }
        Err(TrySendError::Closed(_)) => false,
    }
}

async fn run(env: Env, node: NodeName, mut queue: mpsc::Receiver<ExchangeMessage>) {
    let mut rng = env.rng();
    let first_pauses = Backoff::half_jitter(FIRST_PAUSE, LONGEST_PAUSE);
    let mut pauses = first_pauses.clone();
    while let Some(first) = queue.recv().await {
        let began = Instant::now();
        let Some(why) = serve(&env, &node, first, &mut queue).await else {
            return;
        };
        tracing::debug!(%node, why, "the link to another adjudicator ended");
        if began.elapsed() > LONGEST_PAUSE {
            pauses = first_pauses.clone();
        }
        tokio::time::sleep(pauses.next(&mut rng)).await;
    }
}

/// Sends queued messages until the link breaks or its route changes. Returns the reason, or `None`
/// if no more messages can come. Messages that were handed to a broken link are lost.
async fn serve(
    env: &Env,
    node: &NodeName,
    first: ExchangeMessage,
    queue: &mut mpsc::Receiver<ExchangeMessage>,
) -> Option<String> {
    let (outgoing, batches) = mpsc::channel(BATCH_MESSAGES);
    let sender = env.node.0.clone();
    let batches =
        Batches::new(batches, BATCH_MESSAGES, BATCH_BYTES, Message::encoded_len).map(move |messages| {
            ExchangeBatch {
                sender: sender.clone(),
                messages,
            }
        });
    let transport = env.network.transport(node);
    let mut route_changed = Dormant::new(transport.route_changed());
    let mut client = AdjudicatorClient::new(transport).max_encoding_message_size(limits::MAX_MESSAGE_BYTES);
    let call = client.exchange(batches);
    tokio::pin!(call);
    let mut first = Some(first);
    let ended = loop {
        let sent = async {
            let Ok(permit) = outgoing.reserve().await else {
                // The receiver is gone: the call is about to end.
                return std::future::pending().await;
            };
            let message = match first.take() {
                Some(first) => first,
                None => queue.recv().await?,
            };
            permit.send(message);
            Some(())
        };
        tokio::select! {
            biased;
            ended = &mut call => break Some(ended),
            () = &mut route_changed => break None,
            sent = sent => sent?,
        }
    };
    // The other side ends the call when it has all messages.
    drop(outgoing);
    let ended = match ended {
        Some(ended) => ended,
        None => call.await,
    };
    Some(ended.map_or_else(|status| status.to_string(), |_| "closed".to_owned()))
}
